//! What `corten config` does before and to begin a change: it checks the new document as far as one server can, says
//! which units would restart, and hands the change to the coordinators.
//!
//! Invariant: a document that is refused changes nothing, and at most one change is in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_client::Client;
use k8s_openapi::api::core::v1::Node;

use super::objects::{self, Record};
use super::plan;
use super::state::Change;
use crate::cluster::ports;
use crate::host::config::{ClusterConfig, FILES, Installation, Kind, Labels};
use crate::host::{remove_path, render};

/// How long a unit may take to become healthy after a restart with new settings, unless `--ready-timeout` is given.
///
/// Beyond this limit, the change of the configuration is taken back.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// Checks that each role would accept its settings and files from `document`, for all hosts and for each override.
/// `server` is the host that runs the check.
pub fn check_roles(server: &Installation, document: &ClusterConfig) -> Result<()> {
    let name = format!("config-check-{}", std::process::id());
    let directory = server.layout.run_dir().join(name);
    // One file may name another by its absolute path, which does not exist before the change.
    let installed = server.layout.config_dir().join(FILES).display().to_string();
    let temporary = directory.join(FILES).display().to_string();
    let check = || {
        for (name, content) in &document.files {
            let content = content.replace(&installed, &temporary);
            corten_base::pki::write_private(&directory.join(name), &content)?;
        }
        let everywhere = Labels::new();
        let selections = document.overrides.iter().map(|entry| &entry.labels);
        for labels in std::iter::once(&everywhere).chain(selections) {
            let host = Installation {
                cluster: document.part(Kind::Server, labels),
                ..server.clone()
            };
            for role in host.roles() {
                let checked = render::check(&host, *role, &directory);
                checked.with_context(|| format!("roles.{}", role.name()))?;
            }
        }
        anyhow::Ok(())
    };
    let checked = check();
    remove_path(&directory)?;
    checked
}

/// Checks that clients could reach the API under a new address or virtual IP of `next`.
pub async fn check_addresses(
    server: &Installation,
    current: &ClusterConfig,
    next: &ClusterConfig,
) -> Result<()> {
    if let Some(address) = next
        .address
        .as_ref()
        .filter(|_| next.address != current.address)
    {
        // The administrator's kubeconfig on each server has this address, so an unknown name would lock `kubectl` out.
        let found = tokio::net::lookup_host((address.as_str(), ports::API)).await;
        ensure!(
            found.is_ok(),
            "address: the name {address} is unknown; create its DNS record first, or only add it to api_names"
        );
    }
    if let Some(vip) = next.vip.filter(|_| next.vip != current.vip) {
        let ip = server.host.ip;
        ensure!(
            vip.contains(&ip) && vip.addr() != ip,
            "vip must be an unused address in the network of {ip}, with that network's prefix length"
        );
    }
    Ok(())
}

/// Whether an upstream kubelet runs the pods of `node`, which then names another container runtime than Corten's own.
fn has_kubelet(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|it| it.node_info.as_ref());
    let runtime = info.map_or("", |info| &info.container_runtime_version);
    !runtime.is_empty() && !runtime.starts_with(corten_node_agent::pod::status::ID_SCHEME)
}

/// The units that a change from `current` to `next` restarts. The key is a list of unit names, and the value has the
/// hosts on which exactly those restart. Hosts on which nothing restarts are left out.
pub fn restarts(
    server: &Installation,
    nodes: &[Node],
    current: &ClusterConfig,
    next: &ClusterConfig,
) -> Result<BTreeMap<Vec<&'static str>, Vec<String>>> {
    let affected = |node: &Node| {
        let mut before = server.clone();
        before.host.kind = objects::kind_of(node);
        before.host.has_kubelet = has_kubelet(node);
        let mut after = before.clone();
        before.cluster = objects::part_for(node, current);
        after.cluster = objects::part_for(node, next);
        let mut units = Vec::new();
        for unit in after.all_units() {
            let old = render::shared_fingerprint(&before, unit).ok();
            if old != Some(render::shared_fingerprint(&after, unit)?) {
                units.push(unit.name());
            }
        }
        anyhow::Ok(units)
    };
    let mut by_class = BTreeMap::new();
    let mut found = BTreeMap::<_, Vec<String>>::new();
    for node in nodes {
        let class = [current, next].map(|document| objects::class_of(node, document));
        let class = (class, has_kubelet(node));
        if !by_class.contains_key(&class) {
            by_class.insert(class.clone(), affected(node)?);
        }
        let units = &by_class[&class];
        if !units.is_empty() {
            let hosts = found.entry(units.clone()).or_default();
            hosts.extend(node.metadata.name.clone());
        }
    }
    Ok(found)
}

/// Begins the change to `document`, and returns its ID. `record` is the state from which the document was made. Fails
/// if the state has changed since, if a change is in progress, or if a server that is not in `without` is down.
pub async fn begin(
    client: &Client,
    mut record: Record,
    document: &ClusterConfig,
    without: BTreeSet<String>,
    ready_timeout: Duration,
) -> Result<String> {
    const BUSY: &str = "follow it with `corten config status --wait`, and then try again";
    ensure!(
        record.status.change.is_none(),
        "another change is in progress; {BUSY}"
    );
    let hosts = objects::hosts(&objects::nodes(client).await?, document);
    for name in &without {
        let is_known = hosts.iter().any(|host| host.name == *name);
        ensure!(is_known, "--without: there is no host {name}");
    }
    let mut servers = hosts.iter().filter(|host| host.is_server);
    if let Some(host) = servers.find(|host| !host.is_ready && !without.contains(&host.name)) {
        bail!(
            "the server {0} is not Ready; repair it first, or give --without {0} to let it catch up later",
            host.name
        );
    }
    let id = format!("{:016x}", rand::random::<u64>());
    record.status.change = Some(Change {
        id: id.clone(),
        to: record.add(client, document).await?,
        ready_timeout,
        without,
        ..Change::default()
    });
    let expired = record.expire();
    ensure!(
        record.save(client).await?,
        "somebody else has changed the configuration meanwhile; {BUSY}"
    );
    for revision in expired {
        if let Err(error) = objects::delete_document(client, &revision).await {
            tracing::warn!(revision, "cannot delete an old revision: {error:#}");
        }
    }
    Ok(id)
}

/// Fails while a change is in progress. An upgrade or a rotation of the CAs must not restart servers at the same time.
pub async fn ensure_none(client: &Client) -> Result<()> {
    let record = Record::load(client).await?.unwrap_or_default();
    ensure!(
        record.status.change.is_none(),
        "a change of the configuration is in progress; wait for it with `corten config status --wait`"
    );
    Ok(())
}

/// Takes back the change that is in progress, and returns its ID. Hosts that are in a step finish it first.
pub async fn abort(client: &Client) -> Result<String> {
    loop {
        let mut record = Record::load(client).await?.unwrap_or_default();
        let change = record.status.change.as_mut().context(
            "no change is in progress; to go back to an earlier revision, see `corten config get --revision`",
        )?;
        let id = change.id.clone();
        plan::take_back(change, "`corten config abort` was run".to_owned());
        if record.save(client).await? {
            return Ok(id);
        }
    }
}
