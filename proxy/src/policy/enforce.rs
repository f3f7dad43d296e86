//! The task that keeps the NetworkPolicy tables in nftables up to date with the informer caches. The tables exist only
//! while the cluster has a policy. Invariant: nothing is written from caches that are not synced, so a restart leaves
//! the rules in force.

use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::ip::pod_cidrs;
use corten_api::rules::network_policy::TABLE;
use corten_base::admin::AdminServer;
use corten_base::backoff::Backoff;
use corten_base::command::CommandError;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::Cache;
use corten_client::events::{EventKind, Recorder};
use corten_client::options::ListOptions;
use corten_proxy_core::policy::PodInfo;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::peers::Peers;
use super::relevant::{Relevant, Selection};
use super::sources::{follow, snapshot};
use super::table::FAMILIES;
use super::{Sources, Tables, compile};
use crate::nft;

/// How often the proxy checks that its NetworkPolicy tables are still in the kernel. A reload of the host's firewall
/// flushes them.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The name of the readiness check that reports whether the NetworkPolicy rules are applied.
const READINESS: &str = "policies";

/// What the running [`Enforcer`] tells the rest of the proxy.
pub struct Enforcement {
    /// Is signalled whenever a verdict may have changed.
    pub changes: watch::Receiver<()>,
    /// The tables that the kernel was last given. They are empty while the cluster has no policy.
    pub tables: watch::Receiver<Arc<Tables>>,
}

/// The state of the task that writes the NetworkPolicy tables to nftables and keeps them up to date.
pub struct Enforcer {
    sources: Sources,
    admin: AdminServer,
    durations: Histogram,
    /// Tells subscribers about each change of the caches that may change a NetworkPolicy verdict.
    changed: watch::Sender<()>,
    /// Wakes the enforcing task when the nftables rules may have to change.
    dirty: Arc<Notify>,
    peers: Peers,
    /// The tables that the kernel should hold: the last ones that were compiled from synced caches.
    wanted: Option<Arc<Tables>>,
    /// The tables that the kernel holds. `None` if it holds none, or if its state is unknown.
    applied: Option<Arc<Tables>>,
    published: watch::Sender<Arc<Tables>>,
    recorder: Recorder,
}

impl Enforcer {
    /// Enforces policies for the node's pods until `shutdown`; the rules stay afterwards.
    pub fn start(sources: &Sources, admin: &AdminServer, shutdown: &Shutdown) -> Enforcement {
        let durations = Histogram::new(exponential_buckets(0.001, 2.0, 15));
        admin.with_registry(|registry| {
            let help = "Time to compute and apply the NetworkPolicy rules";
            registry.register(
                "corten_proxy_policy_sync_duration_seconds",
                help,
                durations.clone(),
            );
        });
        admin
            .readiness()
            .set(READINESS, Err("not listed yet".to_owned()));
        let (changed, changes) = watch::channel(());
        let (published, tables) = watch::channel(Arc::default());
        let dirty = Arc::default();
        let enforcer = Self {
            sources: sources.clone(),
            admin: admin.clone(),
            durations,
            changed,
            peers: Peers::new(&dirty, shutdown),
            dirty,
            wanted: None,
            applied: None,
            published,
            recorder: Recorder::start(&sources.client, "corten-proxy", &sources.node, shutdown),
        };
        let shutdown = shutdown.clone();
        spawn("policy-rules", TaskKind::Critical, async move {
            tokio::select! {
                biased;
                () = shutdown.wait() => {}
                // Cancelling the enforcer is safe, because an nft transaction is applied whole or not at all.
                () = enforcer.run() => {}
            }
        });
        Enforcement { changes, tables }
    }

    async fn run(mut self) {
        let dirty = Arc::clone(&self.dirty);
        let stop = self.sources.shutdown.clone();
        self.sources.policies.wait_synced().await;
        follow(
            &self.sources.policies,
            &dirty,
            |old, new| old.spec == new.spec,
            &stop,
        );
        let mut follows_inputs = false;
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let mut check = tokio::time::interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut removed = false;
        loop {
            let needed = !self.sources.policies.is_empty();
            if needed && !std::mem::replace(&mut follows_inputs, true) {
                self.follow_inputs().await;
            }
            if needed || !removed {
                self.changed.send_replace(());
                let result = if needed {
                    self.apply().await
                } else {
                    self.remove().await.map(|()| true)
                };
                let result = result.map_err(|error| error.to_string());
                if result != Ok(false) {
                    self.admin
                        .readiness()
                        .set(READINESS, result.clone().map(drop));
                }
                if let Err(error) = result {
                    tracing::error!(
                        error,
                        "cannot apply NetworkPolicy rules; the previous ones stay in force"
                    );
                    tokio::time::sleep(backoff.next_delay()).await;
                    removed = false;
                    continue;
                }
                backoff.reset();
                removed = !needed;
            }
            loop {
                tokio::select! {
                    biased;
                    // Both `tick` and `notified` are cancel-safe.
                    _ = check.tick(), if self.applied.is_some() => if intact_tables() < FAMILIES.len() {
                        tracing::warn!("the NetworkPolicy rules were flushed; restoring them");
                        self.applied = None;
                        break;
                    },
                    () = dirty.notified() => break,
                }
            }
        }
    }

    async fn follow_inputs(&self) {
        let inputs = self.sources.inputs();
        let dirty = &self.dirty;
        let stop = &self.sources.shutdown;
        inputs.wait_synced().await;
        follow(&inputs.local, dirty, PodInfo::is_equivalent, stop);
        follow(
            &inputs.namespaces,
            dirty,
            |old, new| old.metadata.labels == new.metadata.labels,
            stop,
        );
        follow(
            &inputs.nodes,
            dirty,
            |old, new| pod_cidrs(old) == pod_cidrs(new) && old.status == new.status,
            stop,
        );
    }

    /// Compiles the policies and loads the changes into nftables. Returns `false` if there are no rules yet, because
    /// the peer pods are still being listed. If there are earlier rules, they stay in force during such a listing, and
    /// are restored if they are flushed.
    async fn apply(&mut self) -> Result<bool, CommandError> {
        let started = Instant::now();
        let sources = &self.sources;
        let inputs = self.sources.inputs();
        let relevant = Relevant::of(inputs.local.list(), &sources.policies, &inputs.namespaces);
        let relevant = Arc::new(relevant);
        let start = |selection: &Selection, stop: &Shutdown| {
            sources.pods(
                ListOptions::namespace(&selection.namespace).labels(&selection.labels),
                stop,
            )
        };
        if let Some(peers) = self.peers.watch(&relevant, start) {
            let node = sources.node.clone();
            let nodes = inputs.nodes.clone();
            let cni_cidrs = sources.cni_cidrs.clone();
            let cni_bridge = sources.cni_bridge.clone();
            let compiled = blocking(move || {
                let peers = peers.iter().flat_map(Cache::list).collect();
                let now = snapshot(&node, &relevant, peers, &nodes, cni_cidrs, cni_bridge);
                let mut tables = (!now.pod_cidrs.is_empty()).then(|| compile(&now))?;
                tables
                    .over_budget
                    .extend(relevant.too_large.iter().cloned());
                Some(tables)
            });
            // The node has no pod CIDRs: its Node is not registered yet, or was deleted while its pods still run.
            let Some(tables) = compiled.await else {
                return Ok(true);
            };
            self.warn_over_budget(&tables);
            self.wanted = Some(Arc::new(tables));
        }
        let Some(wanted) = self.wanted.clone() else {
            return Ok(false);
        };
        let applied = self.applied.take();
        let tables = Arc::clone(&wanted);
        let script = blocking(move || tables.script(applied.as_deref())).await;
        if !script.is_empty() {
            nft::apply(&script).await?;
        }
        self.applied.clone_from(&self.wanted);
        self.published.send_replace(wanted);
        self.durations.observe(started.elapsed().as_secs_f64());
        Ok(true)
    }

    /// Tells each namespace that is over its policy budget in the `new` tables, but was not in the previous ones. The
    /// event is recorded on one of the namespace's policies.
    fn warn_over_budget(&self, new: &Tables) {
        let old = self.wanted.as_deref();
        for namespace in &new.over_budget {
            if old.is_some_and(|old| old.over_budget.contains(namespace)) {
                continue;
            }
            let message = format!(
                "The NetworkPolicies of this namespace allow nothing on the node {}. They have more peers and ports \
                 than the namespace's share of that node's rules.",
                self.sources.node
            );
            tracing::warn!(%namespace, "the namespace's NetworkPolicies have too many peers and ports; on this node they allow nothing");
            if let Some(policy) = self.sources.policies.list_namespace(namespace).first() {
                self.recorder
                    .event(&**policy, EventKind::Warning, "PoliciesTooLarge", message);
            }
        }
    }

    async fn remove(&mut self) -> Result<(), CommandError> {
        self.peers = Peers::new(&self.dirty, &self.sources.shutdown);
        self.wanted = None;
        self.published.send_replace(Arc::default());
        match self.applied.take() {
            Some(_) => nft::apply(&Tables::removal()).await,
            None => remove_tables().await,
        }
    }
}

/// Removes the NetworkPolicy tables that an earlier proxy process left in nftables, if there are any.
pub async fn remove_tables() -> Result<(), CommandError> {
    // `nft` runs only if a table exists, so that a cluster without policies does not need the kernel's support for
    // bridge tables.
    match intact_tables() {
        0 => Ok(()),
        _ => nft::apply(&Tables::removal()).await,
    }
}

/// How many of the NetworkPolicy tables exist in the kernel and have rules.
fn intact_tables() -> usize {
    FAMILIES
        .iter()
        .filter(|family| corten_net::nftables::has_rules(family, TABLE, "forward").unwrap_or(false))
        .count()
}

/// Runs `work` on the blocking thread pool. With many peers, compiling policies takes long enough to delay DNS answers
/// on the async runtime.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.expect("compiling does not panic")
}
