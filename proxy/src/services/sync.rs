//! The sync loop for Services: keeps the nftables table of each IP family up to date with the informer caches. Changes
//! are batched, namespaces take turns in the batches, and a failed transaction causes a full rebuild.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::ip::{Family, cluster_ips};
use corten_api::rules::keys::LABEL_ZONE;
use corten_base::backoff::Backoff;
use corten_base::shutdown::Shutdown;
use corten_base::ticks;
use corten_client::ObjectName;
use corten_client::cache::{Cache, Change, Changes};
use corten_client::events::{EventKind, Recorder};
use corten_client::object::Cached;
use corten_proxy_core::services::slices::{BY_SERVICE, service_of};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::watch;
use tokio::time::Interval;

use super::budget::{Budget, Cut};
use super::claims::{IndexedModel, Part};
use super::dirty::Dirty;
use super::health::{self, Health, HealthPorts};
use super::model::{Cost, Model, by_port, is_skipped, service_ports};
use super::node_health::Freshness;
use super::ruleset::{Ruleset, Scope, Table, compute, diff, full};
use super::{affinity, balancer, conntrack};
use crate::{host, nft};

/// The name of the cache index that finds Services by those load balancer addresses whose unused ports must be closed.
const BY_BALANCER_IP: &str = "balancer-ip";
/// How long the sync loop waits after a change, so that further changes go into the same nft transaction.
const SETTLE: Duration = Duration::from_millis(5);
/// The most changed Services in one nft transaction. The change of another namespace waits for the running transaction.
const BATCH_MAX: usize = 250;
/// How often the Service tables are rebuilt in full. Rules are never read back from the kernel, so this is what repairs
/// edits by other programs.
const REBUILD: Duration = Duration::from_secs(15 * 60);
/// Interval of checks that the tables exist: reloading a host firewall often flushes the whole rule set.
const CHECK: Duration = Duration::from_secs(1);

/// Whether the nftables table `name` has rules in the IP family of each scope. If the kernel cannot be asked, the table
/// counts as present.
pub fn has_tables(name: &str, scopes: &[Scope]) -> bool {
    scopes.iter().all(|scope| {
        corten_net::nftables::has_rules(scope.family().nft(), name, "nat-prerouting")
            .unwrap_or(true)
    })
}

/// The inputs and outputs of the task that keeps the nftables tables for Services up to date.
pub struct Sync {
    /// The name of the nftables table for Services.
    pub table: String,
    /// The name of this node.
    pub node: String,
    /// A cache that holds this node's Node object, for its zone and addresses.
    pub nodes: Cache<Node>,
    /// The cluster's address ranges and settings, one entry for each IP family.
    pub scopes: Vec<Scope>,
    /// All Services.
    pub services: Cache<Service>,
    /// All EndpointSlices, indexed by [`BY_SERVICE`].
    pub slices: Cache<EndpointSlice>,
    /// Publishes whether the kernel's rules are up to date.
    pub synced: watch::Sender<bool>,
    /// Tells the health checks of load balancers for how long the rules have been out of date.
    pub freshness: Freshness,
    /// How long syncs take.
    pub durations: Durations,
    /// Records the events that tell a namespace that it is over its share of the rules.
    pub recorder: Recorder,
}

/// Histograms of how long it takes to apply Service rules, in seconds.
pub struct Durations {
    /// The duration of one attempt to apply the Service rules.
    pub apply: Histogram,
    /// The time from seeing a change until its rules are applied, including batching and retries.
    pub programming: Histogram,
}

#[derive(Default)]
struct State {
    tables: BTreeMap<Family, TableState>,
    dirty: Dirty,
    /// When the oldest change that is not applied yet was seen.
    changed: Option<tokio::time::Instant>,
    health: HealthPorts,
}

#[derive(Default)]
struct TableState {
    model: IndexedModel,
    budget: Budget,
    /// Whether the kernel holds the model's rules. If not, the table is built anew.
    is_applied: bool,
    /// [`Ruleset::announced`] as last applied. It is kept here because it cannot be recomputed from `model`, which
    /// leaves some Services out.
    announced: BTreeSet<IpAddr>,
    pages: BTreeMap<u16, Health>,
    /// The UDP Service ports at the last cleanup of stale conntrack entries. `None` forces a cleanup.
    followed: Option<Model>,
}

impl Sync {
    /// Keeps the Service rules up to date until `shutdown`. The nftables tables stay afterwards, so traffic keeps
    /// flowing without this process.
    pub async fn run(self, shutdown: Shutdown) {
        tokio::select! {
            biased;
            () = shutdown.wait() => return,
            () = async { self.services.wait_synced().await; self.slices.wait_synced().await; self.nodes.wait_synced().await } => {}
        }
        let mut services = self.services.subscribe();
        let mut slices = self.slices.subscribe();
        let mut nodes = self.nodes.subscribe();
        let mut state = State {
            health: HealthPorts::new(self.freshness.clone()),
            ..State::default()
        };
        self.mark_all(&mut state.dirty);
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let mut rebuild = tokio::time::interval_at(tokio::time::Instant::now() + REBUILD, REBUILD);
        let mut checks = ticks::every(CHECK);
        loop {
            let started = tokio::time::Instant::now();
            let applied = self.apply(&mut state).await;
            self.durations
                .apply
                .observe(started.elapsed().as_secs_f64());
            let retry = if applied {
                backoff.reset();
                if let Some(since) = state.changed.take_if(|_| state.dirty.is_empty()) {
                    self.durations
                        .programming
                        .observe(since.elapsed().as_secs_f64());
                }
                (!state.dirty.is_empty()).then_some(Duration::ZERO)
            } else {
                Some(backoff.next_delay())
            };
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                () = tokio::time::sleep(retry.unwrap_or_default()), if retry.is_some() => {}
                change = services.next() => match change {
                    Some(change) => mark_dirty(&mut state.dirty, &change, named),
                    None => return, // the cache has stopped: so does the process
                },
                change = nodes.next() => match change {
                    Some(change) => if change.old().is_none_or(|old| zone(old) != zone(change.object())) {
                        self.mark_all(&mut state.dirty);
                    },
                    None => return,
                },
                change = slices.next() => match change {
                    Some(change) => mark_dirty(&mut state.dirty, &change, owner),
                    None => return,
                },
                () = self.rebuild_due(&mut rebuild, &mut checks), if applied => for table in state.tables.values_mut() {
                    (table.is_applied, table.followed) = (false, None);
                },
            }
            if !state.dirty.is_empty() {
                state.changed.get_or_insert_with(tokio::time::Instant::now);
            }
            tokio::time::sleep(SETTLE).await;
            drain(&mut state.dirty, &mut services, named);
            drain(&mut state.dirty, &mut slices, owner);
        }
    }

    fn mark_all(&self, dirty: &mut Dirty) {
        let all = self.services.list();
        dirty.extend(all.iter().map(|service| ObjectName::of(&**service)));
    }

    /// Waits until the next periodic rebuild of the Service tables is due, or until a check finds a table missing.
    async fn rebuild_due(&self, rebuild: &mut Interval, checks: &mut Interval) {
        loop {
            tokio::select! {
                biased;
                _ = rebuild.tick() => return,
                _ = checks.tick() => {}
            }
            if !has_tables(&self.table, &self.scopes) {
                return tracing::warn!(
                    "another program has removed the Service rules; restoring them"
                );
            }
        }
    }

    /// Updates the kernel's Service rules and the health check node ports to match the caches. Returns `false` if the
    /// rules could not be applied.
    async fn apply(&self, state: &mut State) -> bool {
        self.freshness.begin();
        // A table that is built anew must get all Services at once, or it would lack some that the kernel has.
        let is_update = !state.tables.is_empty() && state.tables.values().all(|it| it.is_applied);
        let dirty = state
            .dirty
            .take(if is_update { BATCH_MAX } else { usize::MAX });
        let mut applied = true;
        let mut pages = Vec::new();
        for scope in &self.scopes {
            let table = state.tables.entry(scope.family()).or_default();
            let part = self.update_model(table, &dirty, scope.family());
            for port in health::pages(&part.before).keys() {
                table.pages.remove(port);
            }
            table.pages.extend(health::pages(&part.after));
            pages.extend(table.pages.clone());
            applied &= self.apply_table(table, scope, &part).await;
        }
        // Each IP family has its own health response for a port. The family with more ready pods sorts last and wins,
        // so a dual-stack pod counts once.
        pages.sort_by_key(|(_, health)| health.pods);
        let family = self
            .scopes
            .iter()
            .map(Scope::family)
            .max()
            .unwrap_or(Family::V4);
        state
            .health
            .follow(family, pages.into_iter().collect())
            .await;
        if applied {
            self.freshness.succeed();
        }
        self.synced.send_replace(applied);
        applied
    }

    /// Reads the `dirty` Services into the table's model, together with the Services that they push out of a budget or
    /// let back in.
    fn update_model(
        &self,
        table: &mut TableState,
        dirty: &BTreeSet<ObjectName>,
        family: Family,
    ) -> Part {
        for name in dirty {
            let service = self.services.get_named(name);
            let slices = self.slices_of(name);
            let slices = Vec::from_iter(slices.iter().map(|slice| &**slice));
            let with_cost = |service| (service, Cost::of(service, &slices, family));
            table.budget.set(name, service.as_deref().map(with_cost));
        }
        let mut changed = table.budget.divide();
        changed.extend(dirty.iter().cloned());
        let mut ports = Model::new();
        for name in &changed {
            if let Some((reason, message)) = table.budget.take_event(name)
                && let Some(service) = self.services.get_named(name)
            {
                tracing::warn!(service = %name, reason, "the Service's namespace is over its share");
                self.recorder
                    .event(&*service, EventKind::Warning, reason, message);
            }
            let cut = table.budget.cut(name);
            if cut == Some(Cut::Rules) {
                continue;
            }
            for (name, mut port) in self.ports_of(name, family) {
                port.affinity_seconds
                    .take_if(|_| cut == Some(Cut::Affinity));
                ports.insert(name, port);
            }
        }
        table.model.update(&changed, ports)
    }

    async fn apply_table(&self, state: &mut TableState, scope: &Scope, part: &Part) -> bool {
        let table = Table {
            family: scope.family(),
            name: &self.table,
        };
        let applied = state.is_applied.then(|| Ruleset {
            announced: state.announced.clone(),
            ..compute(&part.before, scope)
        });
        let model = if state.is_applied {
            &part.after
        } else {
            state.model.ports()
        };
        let mut wanted = compute(model, scope);
        let ips = self.balancer_ips(scope.family());
        if !ips.is_empty()
            && let Some(own) = self.own_addresses()
        {
            wanted.close_announced(&ips, scope, &own);
        }
        let mut script = match &applied {
            Some(applied) => diff(table, applied, &wanted),
            None => full(table, &wanted, scope),
        };
        let emptied = affinity::emptied(applied.as_ref(), &wanted);
        if !emptied.is_empty() {
            let entries = affinity::read(table).await;
            script.push_str(&affinity::restore(table, &entries, &emptied));
        }
        if !script.is_empty()
            && let Err(error) = nft::apply(&script).await
        {
            tracing::error!(%error, %table, "cannot apply Service rules; building the table anew");
            state.is_applied = false;
            return false;
        }
        state.is_applied = true;
        state.announced.clone_from(&wanted.announced);
        // UDP flows can become stale even if no rule changed, so they are checked even after an empty script.
        let [before, after] = [&part.before, &part.after].map(conntrack::udp_ports);
        if applied.is_some()
            && !conntrack::may_make_flows_stale(&before, &after)
            && let Some(followed) = &mut state.followed
        {
            followed.extend(after);
        } else {
            self.delete_stale_flows(scope, state.followed.as_ref(), state.model.ports())
                .await;
            state.followed = Some(conntrack::udp_ports(state.model.ports()));
        }
        true
    }

    /// Deletes UDP conntrack entries of removed endpoints.
    async fn delete_stale_flows(&self, scope: &Scope, before: Option<&Model>, now: &Model) {
        if before.is_some_and(|before| !conntrack::may_make_flows_stale(before, now)) {
            return;
        }
        let context = conntrack::Context {
            scope: scope.clone(),
            node_addresses: host::addresses(),
            others: self.addresses_of_others(),
        };
        let before = before.cloned().unwrap_or_default();
        let now = conntrack::udp_ports(now);
        let deleted =
            corten_base::tasks::blocking(move || conntrack::delete_stale(&before, &now, &context));
        if let Ok(Err(error)) = deleted.await {
            tracing::warn!(%error, "stale UDP flows may linger");
        }
    }

    fn addresses_of_others(&self) -> BTreeSet<IpAddr> {
        let services = self.services.list();
        let theirs = services.iter().filter(|s| is_skipped(&s.metadata));
        theirs.flat_map(|service| cluster_ips(service)).collect()
    }

    fn balancer_ips(&self, family: Family) -> Vec<IpAddr> {
        let services = self.services.indexed(BY_BALANCER_IP, balancer::guarded);
        let keys = services.index_keys(BY_BALANCER_IP);
        let ips = keys.iter().filter_map(|key| key.parse::<IpAddr>().ok());
        ips.filter(|ip| Family::of(*ip) == family).collect()
    }

    /// The addresses that belong to the host itself; `None` while its Node lists none.
    fn own_addresses(&self) -> Option<BTreeSet<IpAddr>> {
        let node = self.nodes.get("", &self.node)?;
        let listed = node.status.as_ref()?.addresses.as_ref()?.iter();
        Some(
            listed
                .filter_map(|it| it.address.parse().ok())
                .chain(host::subnet_addresses())
                .collect(),
        )
    }

    fn slices_of(&self, name: &ObjectName) -> Vec<Arc<EndpointSlice>> {
        self.slices
            .by_index(BY_SERVICE, &format!("{}/{}", name.namespace, name.name))
    }

    fn ports_of(&self, name: &ObjectName, family: Family) -> Model {
        let Some(service) = self.services.get_named(name) else {
            return Model::new();
        };
        let slices = self.slices_of(name);
        let slices: Vec<&EndpointSlice> = slices.iter().map(|slice| &**slice).collect();
        let own = self.nodes.get("", &self.node);
        let place = crate::services::hints::Topology {
            node: &self.node,
            zone: own.as_deref().and_then(zone).unwrap_or_default(),
        };
        let by_port = by_port(&slices, family);
        service_ports(&service, &slices, &self.node, family)
            .into_iter()
            .map(|(name, mut port)| {
                let listed = by_port.listed(&name.port, Some(family));
                port.preferred = crate::services::hints::preferred(&listed, place);
                (name, port)
            })
            .collect()
    }
}

/// The zone that a node is in.
fn zone(node: &Node) -> Option<&str> {
    let labels = node.metadata.labels.as_ref()?;
    labels.get(LABEL_ZONE).map(String::as_str)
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

fn mark_dirty<T: Cached>(dirty: &mut Dirty, change: &Change<T>, names: fn(&T) -> Vec<ObjectName>) {
    dirty.extend(names(change.object()));
    if let Some(old) = change.old() {
        dirty.extend(names(old));
    }
}

fn drain<T: Cached>(dirty: &mut Dirty, changes: &mut Changes<T>, names: fn(&T) -> Vec<ObjectName>) {
    while let Some(change) = changes.try_next() {
        mark_dirty(dirty, &change, names);
    }
}

#[cfg(test)]
mod tests {
    use corten_client::cache::CacheOptions;
    use serde_json::{from_value, json};

    use super::*;

    /// The sync task for one Service with affinity in each of `namespaces`, with this number of ports and 100 endpoints.
    fn sync(namespaces: &[(&str, u16)]) -> Sync {
        let mut services = Vec::<Service>::new();
        let mut slices = Vec::<EndpointSlice>::new();
        for &(namespace, count) in namespaces {
            let labels = json!({"kubernetes.io/service-name": "web"});
            let metadata = json!({"namespace": namespace, "name": "web", "labels": labels});
            let ports = Vec::from_iter(
                (1..=count).map(|port| json!({"name": format!("p{port}"), "port": port})),
            );
            let spec = json!({"clusterIP": format!("10.96.0.{count}"), "sessionAffinity": "ClientIP", "ports": ports});
            let endpoints = Vec::from_iter(
                (0..100).map(|last| json!({"addresses": [format!("10.244.0.{last}")]})),
            );
            let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
            services.push(from_value(json!({"metadata": metadata, "spec": spec})).unwrap());
            slices.push(from_value(slice).unwrap());
        }
        Sync {
            table: String::new(),
            node: String::new(),
            nodes: Cache::fixed(Vec::new(), CacheOptions::all()),
            scopes: Vec::new(),
            services: Cache::fixed(services, CacheOptions::all()),
            slices: Cache::fixed(slices, CacheOptions::all()).with_index(BY_SERVICE, service_of),
            synced: watch::channel(false).0,
            freshness: Freshness::default(),
            durations: Durations {
                apply: Histogram::new([1.0]),
                programming: Histogram::new([1.0]),
            },
            recorder: Recorder::none(),
        }
    }

    #[test]
    fn a_service_that_is_pushed_out_of_a_budget_changes_in_the_same_transaction() {
        let mut table = TableState::default();
        let mut with_affinity = |namespaces: &[(&str, u16)], changed: &str| {
            let dirty = [ObjectName::new(changed, "web")].into();
            let part = sync(namespaces).update_model(&mut table, &dirty, Family::V4);
            let sticky = part.after.values().filter_map(|port| port.affinity_seconds);
            (sticky.count(), part.after.len())
        };
        assert_eq!(with_affinity(&[("large", 50)], "large"), (50, 50));
        assert_eq!(
            with_affinity(&[("large", 50), ("small", 1)], "small"),
            (1, 51)
        );
        assert_eq!(with_affinity(&[("large", 50)], "small"), (50, 50));
    }
}
