//! The task that keeps the policy tables equal to the caches. They exist only while the cluster has a policy.
//! Invariant: nothing is written from caches that are not synced, so a restart leaves the rules in force.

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
use corten_client::object::Cached;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::relevant::Relevant;
use super::table::FAMILIES;
use super::{PodInfo, Sources, Tables, compile};
use crate::nft;

/// How often the kernel is asked whether the tables are still there. A reload of the host's firewall flushes them.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The name of the readiness check.
const READINESS: &str = "policies";

/// The owner of the tables.
pub struct Enforcer {
    node: String,
    sources: Sources,
    admin: AdminServer,
    durations: Histogram,
    /// Signalled after each change of the caches that may change a verdict.
    changed: watch::Sender<()>,
    /// What the kernel holds; `None` if that is nothing, or unknown.
    applied: Option<Tables>,
    /// What the rules depend on; `None` before the first are made.
    relevant: watch::Sender<Option<Arc<Relevant>>>,
}

impl Enforcer {
    /// Enforces policies for the pods of `node` until `shutdown`; the rules stay afterwards. The receiver is signalled
    /// whenever a verdict of `sources` may have changed.
    pub fn start(
        node: &str,
        sources: &Sources,
        admin: &AdminServer,
        shutdown: &Shutdown,
    ) -> watch::Receiver<()> {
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
        let (changed, receiver) = watch::channel(());
        let enforcer = Self {
            node: node.to_owned(),
            sources: sources.clone(),
            admin: admin.clone(),
            durations,
            changed,
            applied: None,
            relevant: watch::Sender::new(None),
        };
        let shutdown = shutdown.clone();
        spawn("policy-rules", TaskKind::Critical, async move {
            tokio::select! {
                biased;
                () = shutdown.wait() => {}
                // Cancel-safe: a transaction is applied whole or not at all.
                () = enforcer.run() => {}
            }
        });
        receiver
    }

    async fn run(mut self) {
        let dirty = Arc::new(Notify::new());
        self.sources.policies.wait_synced().await;
        follow(&self.sources.policies, &dirty, |old, new| {
            old.spec == new.spec
        });
        let mut follows_peers = false;
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let mut check = tokio::time::interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut removed = false;
        loop {
            let needed = !self.sources.policies.is_empty();
            if needed && !std::mem::replace(&mut follows_peers, true) {
                let peers = self.sources.peers();
                peers.wait_synced().await;
                let (relevant, changed) = (self.relevant.subscribe(), self.changed.clone());
                follow_if(&peers.pods, &dirty, PodInfo::is_equivalent, move |pod| {
                    // The ingress has backends on all nodes.
                    changed.send_replace(());
                    relevant.borrow().as_ref().is_none_or(|it| it.includes(pod))
                });
                follow(&peers.namespaces, &dirty, |old, new| {
                    old.metadata.labels == new.metadata.labels
                });
                follow(&peers.nodes, &dirty, |old, new| {
                    pod_cidrs(old) == pod_cidrs(new) && old.status == new.status
                });
            }
            if needed || !removed {
                self.changed.send_replace(());
                let result = if needed {
                    self.apply().await
                } else {
                    self.remove().await
                };
                let result = result.map_err(|error| error.to_string());
                self.admin.readiness().set(READINESS, result.clone());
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
                    // Both are cancel-safe.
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

    async fn apply(&mut self) -> Result<(), CommandError> {
        let started = Instant::now();
        let peers = self.sources.peers();
        let relevant = Arc::new(Relevant::of(
            &self.node,
            &self.sources.policies,
            &peers.pods,
            &peers.namespaces,
        ));
        // Before the peers are read, so that each later change is judged by it.
        self.relevant.send_replace(Some(Arc::clone(&relevant)));
        let snapshot = self.sources.snapshot(&self.node, &relevant);
        // The Node is not registered yet, or was deleted while its pods still run.
        if snapshot.pod_cidrs.is_empty() {
            return Ok(());
        }
        let applied = self.applied.take();
        // In a large cluster this takes long enough to delay DNS answers.
        let compiled = tokio::task::spawn_blocking(move || {
            let wanted = compile(&snapshot);
            (wanted.script(applied.as_ref()), wanted)
        });
        let (script, wanted) = compiled.await.expect("compiling does not panic");
        if !script.is_empty() {
            nft::apply(&script).await?;
        }
        self.applied = Some(wanted);
        self.durations.observe(started.elapsed().as_secs_f64());
        Ok(())
    }

    async fn remove(&mut self) -> Result<(), CommandError> {
        // A cluster without policies must not need the kernel's bridge tables.
        if self.applied.take().is_none() && intact_tables() == 0 {
            return Ok(());
        }
        nft::apply(&Tables::removal()).await
    }
}

/// How many of the tables exist and have rules.
fn intact_tables() -> usize {
    FAMILIES
        .iter()
        .filter(|family| corten_net::nftables::has_rules(family, TABLE, "forward").unwrap_or(false))
        .count()
}

/// Notifies `dirty` of every change except updates that are `equivalent`.
fn follow<T: Cached>(cache: &Cache<T>, dirty: &Arc<Notify>, equivalent: fn(&T, &T) -> bool) {
    follow_if(cache, dirty, equivalent, |_| true);
}

/// The same, but only if the state before or after `matters`.
fn follow_if<T: Cached>(
    cache: &Cache<T>,
    dirty: &Arc<Notify>,
    equivalent: fn(&T, &T) -> bool,
    matters: impl Fn(&T) -> bool + Send + 'static,
) {
    let (mut changes, dirty) = (cache.subscribe(), Arc::clone(dirty));
    spawn("policy-watch", TaskKind::Critical, async move {
        while let Some(change) = changes.next().await {
            if !change
                .old()
                .is_some_and(|old| equivalent(old, change.object()))
                && change
                    .old()
                    .into_iter()
                    .chain([change.object()])
                    .any(|it| matters(it))
            {
                dirty.notify_one();
            }
        }
    });
}
