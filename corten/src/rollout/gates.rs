//! The health checks ("gates") of a step of an upgrade or a CA rotation. They run on the host that restarts a unit, and
//! decide whether the unit is safe to stop and whether it is healthy after the restart.
//!
//! Invariant: a restarted unit passes only if one and the same process, of the wanted release, passed every check for
//! the whole `min_ready` time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use corten_client::Target;
use corten_client::options::ListOptions;
use corten_proto::etcd::etcdserverpb::Member;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Node, Pod, PodStatus};
use tokio::time::{Instant, sleep};

use crate::cluster::roles::Role;
use crate::host::config::Installation;
use crate::host::release::{Version, installed};
use crate::host::seed::NAMESPACE;
use crate::host::units::Unit;
use crate::host::{listing, probe};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const API_TIMEOUT: Duration = Duration::from_secs(5);
const LIST_TIMEOUT: Duration = Duration::from_secs(15);
/// A suffix for a pod field selector that selects only running pods. A tenant can bind any number of pods to a node,
/// but the node agent limits how many run.
const RUNNING: &str = ",status.phase=Running";
const ANY_PHASE: &str = "";
/// How many health checks may find no process of the restarted unit before the step fails, about 8 s in all. A
/// release that crashes thus fails well before the ready timeout.
const ABSENCES_MAX: u32 = 40;
/// How many processes of the restarted unit may fail their health check before the step fails. On a busy host, a unit
/// that keeps exiting takes so long to start that it is rarely found absent.
const PROCESSES_MAX: usize = 4;
/// The number of Raft entries by which a store member may lag behind the leader and still count as caught up.
const LAG_MAX: u64 = 1000;
/// How long a container must have run since its last restart to count as stable. A container that restarted more
/// recently may do so again by itself, which says nothing about the upgraded node agent.
const STABLE_AFTER: SignedDuration = SignedDuration::from_mins(30);

/// Container ids by `namespace/pod/container (pod uid)`.
pub(crate) type Containers = BTreeMap<String, String>;

/// What a unit must meet to pass the health checks of its restart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Criteria {
    /// The release that the unit must run after the restart.
    pub(crate) version: Version,
    /// How long the restarted unit must stay healthy.
    pub(crate) min_ready: Duration,
    /// How long the unit may take to become safe to stop, and then again to become healthy.
    pub(crate) ready_timeout: Duration,
}

/// Waits until `unit` may be stopped. Returns the containers that must survive its restart.
pub(crate) async fn before(
    installation: &Installation,
    unit: Unit,
    criteria: Criteria,
) -> Result<Containers> {
    let deadline = Instant::now() + criteria.ready_timeout;
    loop {
        let checked = match unit {
            Unit::Role(Role::Store) => may_stop_member(installation)
                .await
                .map(|()| Containers::new()),
            Unit::Role(Role::NodeAgent) => containers(installation, RUNNING, is_stable).await,
            _ => Ok(Containers::new()),
        };
        if checked.is_ok() || Instant::now() >= deadline {
            return checked.context("it is not safe to restart");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the restarted `unit` has been healthy for the `min_ready` time, and checks that the containers in
/// `survivors` were not restarted. The error is that of the last check that failed.
pub(crate) async fn after(
    installation: &Installation,
    unit: Unit,
    criteria: Criteria,
    survivors: &Containers,
) -> Result<()> {
    let deadline = Instant::now() + criteria.ready_timeout;
    let mut absences = 0;
    let mut processes = BTreeSet::new();
    loop {
        let checked = match installation.units().pid(unit).await? {
            Some(pid) => {
                processes.insert(pid);
                stays_healthy(installation, unit, criteria, pid).await
            }
            None => {
                absences += 1;
                Err(anyhow!("the process keeps exiting; see its log"))
            }
        };
        let keeps_exiting = absences >= ABSENCES_MAX || processes.len() > PROCESSES_MAX;
        match checked {
            Ok(()) => break,
            Err(error) if keeps_exiting || Instant::now() >= deadline => {
                return Err(error);
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
    if survivors.is_empty() {
        return Ok(());
    }
    // A pod whose containers do not start again may be Pending, so list the pods of all phases. Fall back to running
    // pods only if that list fails, as it does when there are too many pods.
    let mut now = containers(installation, ANY_PHASE, |_| true).await;
    if now.is_err() {
        now = containers(installation, RUNNING, |_| true).await;
    }
    check_survivors(survivors, &now?)
}

/// Fails if containers were restarted together with the node agent, judging by their ids in `before` and `now`.
///
/// Whoever may create pods can make them exit at any moment. So restarts count against the node agent only in
/// `kube-system`, or in more than one namespace.
fn check_survivors(before: &Containers, now: &Containers) -> Result<()> {
    let is_restarted = |name: &&String| now.get(*name).is_some_and(|id| *id != before[*name]);
    let mut first_of_namespace = BTreeMap::new();
    for name in before.keys().filter(is_restarted) {
        let namespace = name.split('/').next().unwrap_or_default();
        first_of_namespace.entry(namespace).or_insert(name.as_str());
    }
    let names = Vec::from_iter(first_of_namespace.values().copied().take(3)).join(", ");
    ensure!(
        first_of_namespace.len() <= 1 && !first_of_namespace.contains_key(NAMESPACE),
        "containers were restarted: {names}"
    );
    if !names.is_empty() {
        tracing::warn!(
            container = names,
            "a container has restarted together with the node agent"
        );
    }
    Ok(())
}

/// Waits until `unit` serves from `version`, ready or not.
pub(crate) async fn started(
    installation: &Installation,
    unit: Unit,
    version: Version,
    timeout: Duration,
) -> Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        let up = match running_version(installation, unit).await {
            Ok(running) => running == version,
            // If `/version` cannot be read, a successful `/livez` counts as started. An API server that cannot reach
            // the store is unable to authorize requests for `/version`.
            Err(_) => probe::get(installation, unit, "/livez").await.is_ok(),
        };
        if up {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "{} {version} does not start; see its log",
            unit.name()
        );
        sleep(POLL_INTERVAL).await;
    }
}

/// Restarts a role on its present release once that is safe, and waits until it is healthy. Each wait lasts up to `timeout`.
pub(crate) async fn restart(
    installation: &Installation,
    role: Role,
    timeout: Duration,
) -> Result<()> {
    let unit = Unit::from(role);
    let version = installed::active(&installation.layout, unit)?.parse()?;
    // Check first that the role's configuration renders. A role with invalid overrides would stop and not come back.
    crate::host::render::render(installation, role)?;
    let criteria = Criteria {
        version,
        min_ready: Duration::ZERO,
        ready_timeout: timeout,
    };
    let survivors = before(installation, unit, criteria).await?;
    installation.units().restart(unit).await?;
    after(installation, unit, criteria, &survivors).await
}

async fn stays_healthy(
    installation: &Installation,
    unit: Unit,
    criteria: Criteria,
    pid: i32,
) -> Result<()> {
    check(installation, unit, criteria.version).await?;
    let until = Instant::now() + criteria.min_ready;
    while Instant::now() < until {
        sleep(POLL_INTERVAL).await;
        check(installation, unit, criteria.version).await?;
    }
    ensure!(
        installation.units().pid(unit).await? == Some(pid),
        "the process exited; see its log"
    );
    Ok(())
}

async fn check(installation: &Installation, unit: Unit, version: Version) -> Result<()> {
    let running = running_version(installation, unit).await?;
    ensure!(running == version, "the process reports release {running}");
    probe::get(installation, unit, probe::path_of_health(unit)).await?;
    match unit {
        Unit::Role(Role::Store) => {
            let members = installation.store().members().await?;
            let own = members
                .iter()
                .find(|member| member.name == installation.host.name);
            check_member(installation, own.context("it is not a member")?).await
        }
        Unit::Role(Role::Apiserver) => check_api_server(installation).await,
        Unit::Role(Role::NodeAgent) => check_node(installation, version).await,
        _ => Ok(()),
    }
}

/// Checks that the local API server answers a few typical reads. Its error rate for other clients is ignored, because
/// any client can cause a 5xx for itself.
async fn check_api_server(installation: &Installation) -> Result<()> {
    let own_node = format!(
        "/api/v1/nodes?fieldSelector=metadata.name%3D{}",
        installation.host.name
    );
    for path in ["/api/v1/namespaces/default", &own_node, "/apis/apps/v1"] {
        probe::get(installation, Role::Apiserver.into(), path).await?;
    }
    Ok(())
}

/// The release that the running process of `unit` reports at `/version`.
pub(crate) async fn running_version(installation: &Installation, unit: Unit) -> Result<Version> {
    let document: serde_json::Value =
        serde_json::from_str(&probe::get(installation, unit, "/version").await?)?;
    // The API server's `/version` has upstream's format, with Corten's release as a suffix of `gitVersion`.
    let upstream = || Some(document["gitVersion"].as_str()?.split_once("+corten.")?.1);
    document["version"]
        .as_str()
        .or_else(upstream)
        .context("/version names no release")?
        .parse()
}

async fn may_stop_member(installation: &Installation) -> Result<()> {
    // If this host's store member is not running, it may always be stopped, because that does not reduce the quorum.
    if installation
        .units()
        .pid(Role::Store.into())
        .await?
        .is_none()
    {
        return Ok(());
    }
    for member in installation.store().members().await? {
        if member.name != installation.host.name {
            let checked = check_member(installation, &member).await;
            checked.with_context(|| format!("store member {:?}", member.name))?;
        }
    }
    Ok(())
}

/// Checks that a store member is a voter, has no alarm, knows a leader and has caught up with that leader.
async fn check_member(installation: &Installation, member: &Member) -> Result<()> {
    ensure!(!member.is_learner, "it is a learner");
    let store = installation.store();
    let leader = store.status_of(member).await?.leader;
    let members = store.members().await?;
    let leader = members
        .iter()
        .find(|member| member.id == leader)
        .context("it knows no leader")?;
    // Ask the leader before the member, or writes between the two calls would count as lag.
    let committed = store.status_of(leader).await?.raft_index;
    let status = store.status_of(member).await?;
    ensure!(
        status.errors.is_empty(),
        "it reports {}",
        status.errors.join(", ")
    );
    let lag = committed.saturating_sub(status.raft_applied_index);
    ensure!(lag <= LAG_MAX, "it lags by {lag} entries");
    Ok(())
}

async fn check_node(installation: &Installation, version: Version) -> Result<()> {
    let client = installation.client()?.with_timeout(API_TIMEOUT);
    let node: Node = client.get("", &installation.host.name).await?;
    ensure!(crate::host::is_node_up(&node), "the Node is not Ready");
    let shown = node
        .status
        .and_then(|status| status.node_info)
        .unwrap_or_default()
        .kubelet_version;
    ensure!(
        shown.ends_with(&format!("-{version}")),
        "the Node still shows {shown}"
    );
    Ok(())
}

async fn containers(
    installation: &Installation,
    phase: &str,
    wanted: fn(&ContainerStatus) -> bool,
) -> Result<Containers> {
    let client = installation.client()?;
    let here = format!("spec.nodeName={}{phase}", installation.host.name);
    let select = ListOptions::default().fields(&here);
    let pods = listing::list(
        &client,
        Target::of::<Pod>(),
        select,
        strip_pod,
        LIST_TIMEOUT,
    )
    .await?;
    let mut found = Containers::new();
    for pod in pods {
        if pod.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let metadata = &pod.metadata;
        let [namespace, pod_name, uid] = [&metadata.namespace, &metadata.name, &metadata.uid]
            .map(|it| it.as_deref().unwrap_or_default());
        let statuses = pod
            .status
            .iter()
            .flat_map(|it| it.container_statuses.iter().flatten());
        for container in statuses.filter(|it| wanted(it)) {
            let name = format!("{namespace}/{pod_name}/{} ({uid})", container.name);
            found.insert(name, container.container_id.clone().unwrap_or_default());
        }
    }
    Ok(found)
}

fn strip_pod(pod: &mut Pod) {
    listing::strip_metadata(&mut pod.metadata);
    pod.spec = None;
    pod.status = pod.status.take().map(|status| PodStatus {
        container_statuses: status.container_statuses,
        ..PodStatus::default()
    });
}

fn is_stable(container: &ContainerStatus) -> bool {
    let started = container
        .state
        .as_ref()
        .and_then(|state| state.running.as_ref()?.started_at.as_ref());
    let is_old = started.is_some_and(|time| Timestamp::now().duration_since(time.0) > STABLE_AFTER);
    container.ready && (container.restart_count == 0 || is_old)
}

/// The state of the local store member, as read from its metrics.
pub(crate) struct StoreFacts {
    pub(crate) is_leader: bool,
    pub(crate) level: u32,
    pub(crate) bytes: Option<u64>,
}

pub(crate) async fn store_facts(installation: &Installation) -> Result<StoreFacts> {
    let metrics = probe::get(installation, Role::Store.into(), "/metrics").await?;
    let gauge = |name| {
        samples(&metrics, name)
            .next()
            .map(|(_, value)| value)
            .context("the store member is starting")
    };
    Ok(StoreFacts {
        is_leader: gauge("etcd_server_is_leader")? == 1,
        level: gauge("corten_store_cluster_level")?.try_into()?,
        bytes: gauge("etcd_mvcc_db_total_size_in_bytes").ok(),
    })
}

/// The labels and integer values of one metric in Prometheus' text format.
pub(crate) fn samples<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    metrics.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
    })
}

/// When the last successful backup began, according to the `metrics` of a host daemon.
pub(crate) fn last_backup(metrics: &str) -> Option<Timestamp> {
    let mut samples = samples(metrics, "corten_backup_last_success_timestamp_seconds");
    let (_, seconds) = samples.find(|(_, seconds)| *seconds > 0)?;
    Timestamp::from_second(seconds.try_into().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restarts_of_one_tenant_do_not_count_against_the_agent() {
        let names = ["a/p/c", "a/q/c", "b/p/c", "kube-system/p/c"];
        let containers = |restarted: &[&str]| {
            let id = |name| restarted.contains(&name).to_string();
            Containers::from(names.map(|name| (name.to_owned(), id(name))))
        };
        for (restarted, passes) in [
            (&names[..0], true),
            (&names[..2], true),
            (&names[1..3], false),
            (&names[3..], false),
        ] {
            let checked = check_survivors(&containers(&[]), &containers(restarted));
            assert_eq!(checked.is_ok(), passes, "{restarted:?}");
        }
        assert!(check_survivors(&containers(&[]), &Containers::new()).is_ok());
    }
}
