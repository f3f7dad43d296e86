//! The sync loop: keeps the nftables table equal to the caches. Changes are batched; a failed transaction causes a full
//! rebuild.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use corten_base::backoff::Backoff;
use corten_base::shutdown::Shutdown;
use corten_client::ObjectName;
use corten_client::cache::{Cache, Change, Changes};
use corten_client::object::Cached;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::watch;

use crate::affinity;
use crate::conntrack;
use crate::health::{self, HealthPorts};
use crate::host;
use crate::model::{Model, PortName, SERVICE_NAME_LABEL, is_skipped, service_ports};
use crate::nft;
use crate::ruleset::{Ruleset, Scope, compute, diff, full};

/// Index of slices by their Service, as `namespace/name`.
pub const BY_SERVICE: &str = "service";
/// Changes within this time make one transaction.
const SETTLE: Duration = Duration::from_millis(5);
/// Interval of full rebuilds. The table is never read back, so this is what repairs an external flush.
const REBUILD: Duration = Duration::from_secs(15 * 60);

/// The key of [`BY_SERVICE`].
pub fn service_of(slice: &EndpointSlice) -> Vec<String> {
    let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
    let label = slice
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(SERVICE_NAME_LABEL));
    label
        .map(|service| vec![format!("{namespace}/{service}")])
        .unwrap_or_default()
}

/// The task that owns the table.
pub struct Sync {
    /// Name of the table.
    pub table: String,
    /// This node.
    pub node: String,
    /// This node's object, for its zone.
    pub nodes: Cache<Node>,
    /// What the rules know of the cluster.
    pub scope: Scope,
    /// All Services.
    pub services: Cache<Service>,
    /// All slices, indexed by [`BY_SERVICE`].
    pub slices: Cache<EndpointSlice>,
    /// Publishes whether the kernel's rules are up to date.
    pub synced: watch::Sender<bool>,
    /// Duration of each sync, in seconds.
    pub durations: Histogram,
}

#[derive(Default)]
struct State {
    model: Model,
    /// What the kernel holds; None when the table must be built anew.
    applied: Option<Ruleset>,
    /// The model at the last conntrack cleanup; `None` forces a cleanup.
    followed: Option<Model>,
    dirty: BTreeSet<ObjectName>,
    health: HealthPorts,
}

impl Sync {
    /// Runs until `shutdown`. The table stays: traffic goes on without this process.
    pub async fn run(self, shutdown: Shutdown) {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            () = async { self.services.wait_synced().await; self.slices.wait_synced().await } => {}
        }
        let (mut services, mut slices) = (self.services.subscribe(), self.slices.subscribe());
        let mut nodes = self.nodes.subscribe();
        let mut state = State {
            dirty: self
                .services
                .list()
                .iter()
                .map(|s| ObjectName::of(&**s))
                .collect(),
            ..State::default()
        };
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let mut rebuild = tokio::time::interval_at(tokio::time::Instant::now() + REBUILD, REBUILD);
        loop {
            let started = tokio::time::Instant::now();
            let applied = self.apply(&mut state).await;
            self.durations.observe(started.elapsed().as_secs_f64());
            let retry = if applied {
                backoff.reset();
                None
            } else {
                Some(backoff.next_delay())
            };
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                () = tokio::time::sleep(retry.unwrap_or_default()), if retry.is_some() => {}
                change = services.next() => match change {
                    Some(change) => note(&mut state.dirty, &change, named),
                    None => return, // the cache has stopped: so does the process
                },
                change = nodes.next() => match change {
                    Some(change) => if change.old().is_none_or(|old| zone(old) != zone(change.object())) {
                        let all = self.services.list();
                        state.dirty.extend(all.iter().map(|service| ObjectName::of(&**service)));
                    },
                    None => return,
                },
                change = slices.next() => match change {
                    Some(change) => note(&mut state.dirty, &change, owner),
                    None => return,
                },
                _ = rebuild.tick() => (state.applied, state.followed) = (None, None),
            }
            tokio::time::sleep(SETTLE).await;
            drain(&mut state.dirty, &mut services, named);
            drain(&mut state.dirty, &mut slices, owner);
        }
    }

    /// Brings the kernel to the caches' state; false when that failed.
    async fn apply(&self, state: &mut State) -> bool {
        for name in std::mem::take(&mut state.dirty) {
            self.update(&mut state.model, &name);
        }
        state.health.follow(health::pages(&state.model)).await;
        let wanted = compute(&state.model, &self.scope);
        let mut script = match &state.applied {
            Some(applied) => diff(&self.table, applied, &wanted),
            None => full(&self.table, &wanted, &self.scope),
        };
        let emptied = affinity::emptied(state.applied.as_ref(), &wanted);
        if !emptied.is_empty() {
            let entries = affinity::read(&self.table).await;
            script.push_str(&affinity::restore(&self.table, &entries, &emptied));
        }
        if !script.is_empty()
            && let Err(error) = nft::apply(&script).await
        {
            tracing::error!(%error, "cannot apply Service rules; building the table anew");
            state.applied = None;
            self.synced.send_replace(false);
            return false;
        }
        state.applied = Some(wanted);
        // Flows can become stale without a change of rules.
        self.delete_stale_flows(state.followed.as_ref(), &state.model)
            .await;
        state.followed = Some(state.model.clone());
        self.synced.send_replace(true);
        true
    }

    /// Deletes UDP conntrack entries of removed endpoints.
    async fn delete_stale_flows(&self, before: Option<&Model>, now: &Model) {
        if before.is_some_and(|before| !conntrack::may_make_flows_stale(before, now)) {
            return;
        }
        let listing = match conntrack::list().await {
            Ok(listing) => listing,
            Err(error) => {
                tracing::warn!(%error, "stale UDP flows may linger");
                return;
            }
        };
        let context = conntrack::Context {
            scope: &self.scope,
            node_addresses: host::addresses(),
            others: self.addresses_of_others(),
        };
        let nothing = Model::new();
        let before = before.unwrap_or(&nothing);
        conntrack::delete(&conntrack::stale(&listing, before, now, &context)).await;
    }

    fn addresses_of_others(&self) -> BTreeSet<Ipv4Addr> {
        let services = self.services.list();
        let theirs = services.iter().filter(|s| is_skipped(&s.metadata));
        let address =
            |service: &Arc<Service>| service.spec.as_ref()?.cluster_ip.as_ref()?.parse().ok();
        theirs.filter_map(address).collect()
    }

    fn update(&self, model: &mut Model, name: &ObjectName) {
        let first = PortName {
            namespace: name.namespace.clone(),
            service: name.name.clone(),
            port: String::new(),
        };
        let old: Vec<PortName> = model
            .range(first..)
            .map(|(port, _)| port)
            .take_while(|port| port.namespace == name.namespace && port.service == name.name)
            .cloned()
            .collect();
        for port in old {
            model.remove(&port);
        }
        let Some(service) = self.services.get_named(name) else {
            return;
        };
        let slices = self
            .slices
            .by_index(BY_SERVICE, &format!("{}/{}", name.namespace, name.name));
        let slices: Vec<&EndpointSlice> = slices.iter().map(|slice| &**slice).collect();
        let own = self.nodes.get("", &self.node);
        let place = crate::hints::Topology {
            node: &self.node,
            zone: own.as_deref().and_then(zone).unwrap_or_default(),
        };
        let ports: BTreeMap<_, _> = service_ports(&service, &slices, &self.node)
            .into_iter()
            .map(|(name, mut port)| {
                port.preferred = crate::hints::preferred(&slices, &name.port, place);
                (name, port)
            })
            .collect();
        model.extend(ports);
    }
}

/// The zone that a node is in.
fn zone(node: &Node) -> Option<&str> {
    let labels = node.metadata.labels.as_ref()?;
    labels
        .get("topology.kubernetes.io/zone")
        .map(String::as_str)
}

fn named(service: &Service) -> Vec<ObjectName> {
    vec![ObjectName::of(service)]
}

fn owner(slice: &EndpointSlice) -> Vec<ObjectName> {
    let split = |key: String| {
        key.split_once('/')
            .map(|(ns, name)| ObjectName::new(ns, name))
    };
    service_of(slice).into_iter().filter_map(split).collect()
}

fn note<T: Cached>(
    dirty: &mut BTreeSet<ObjectName>,
    change: &Change<T>,
    names: fn(&T) -> Vec<ObjectName>,
) {
    dirty.extend(names(change.object()));
    if let Some(old) = change.old() {
        dirty.extend(names(old));
    }
}

fn drain<T: Cached>(
    dirty: &mut BTreeSet<ObjectName>,
    changes: &mut Changes<T>,
    names: fn(&T) -> Vec<ObjectName>,
) {
    while let Some(change) = changes.try_next() {
        note(dirty, &change, names);
    }
}
