//! DaemonSet controller: runs one pod on every eligible node, versioned by ControllerRevisions. Watches DaemonSets,
//! pods, revisions and nodes; creates, deletes, adopts and releases pods, writes `daemonsets/status`.
//!
//! ```text
//!  pods, revisions ── keep ── current revision ── manage: missing, failed, surplus and misplaced pods
//!                                              └─ nothing of that to do: rolling update
//!                         ── prune history ── status
//! ```
//!
//! A reconcile visits the nodes that have changed or lack an available pod, and counts the others: see `coverage`.
//!
//! Invariant: each pod names its target node in `spec.nodeName` or in its node affinity. The scheduler binds it.

mod coverage;
mod failures;
mod manage;
mod placement;
mod pod;
mod rolling;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules;
use corten_api::rules::MetaExt;
use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::events::EventKind;
use corten_client::runner::{Action, Controller, Failed, Plan};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::json;

pub use self::coverage::Coverage;
pub use self::failures::FailedPods;
use self::placement::{Placement, Verdict};
use crate::history::{self, History, Revisions, Versioned};
use crate::node::taints;
use crate::ownership;
use crate::pods;
use crate::starter::{Starter, WORKLOAD_PERIOD};

/// The controller and the caches that it reads.
pub struct DaemonSets {
    /// All DaemonSets.
    pub sets: Cache<DaemonSet>,
    /// All pods.
    pub pods: Cache<Pod>,
    /// All nodes.
    pub nodes: Cache<Node>,
    /// All ControllerRevisions.
    pub revisions: Cache<ControllerRevision>,
    /// Back-off for replacing failed pods.
    pub failures: FailedPods,
    /// The nodes that need no visit.
    pub coverage: Coverage,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = DaemonSets {
        sets: caches.of(),
        pods: caches.of(),
        nodes: caches.of(),
        revisions: caches.of(),
        failures: FailedPods::default(),
        coverage: Coverage::default(),
    };
    let runner = starter
        .runner(controller)
        .coalesce(WORKLOAD_PERIOD)
        .watch(&caches.of::<DaemonSet>(), DaemonSets::of_set)
        .watch(&caches.of::<Pod>(), DaemonSets::of_pod)
        .watch(&caches.of::<Node>(), DaemonSets::of_node)
        .watch(&caches.of::<ControllerRevision>(), DaemonSets::of_revision);
    starter.spawn(runner);
}

/// The inputs of one plan.
#[derive(Default)]
pub struct View {
    /// The set; `None` if it is deleted.
    pub set: Option<Arc<DaemonSet>>,
    /// Pods that it manages.
    pub owned: Vec<Arc<Pod>>,
    /// Matching pods without a controller.
    pub orphans: Vec<Arc<Pod>>,
    /// Its revisions.
    pub revisions: Revisions,
    /// The nodes to visit. `owned` has only their pods.
    pub nodes: Vec<Arc<Node>>,
    /// The other nodes that run a pod, which is available: for each version one such pod, and their number.
    pub omitted: Vec<(Arc<Pod>, usize)>,
    /// Remaining back-off of failed pods, by uid.
    pub waits: BTreeMap<String, Duration>,
}

impl Versioned for DaemonSet {
    const HASH_LABEL: &'static str = pod::HASH_LABEL;

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }

    fn selector(&self) -> &LabelSelector {
        &self.spec.selector
    }

    fn collisions(&self) -> i32 {
        let status = self.status.as_ref();
        status
            .and_then(|status| status.collision_count)
            .unwrap_or(0)
    }
}

fn min_ready_seconds(set: &DaemonSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

fn matches(set: &DaemonSet, pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    rules::selector::selects(&set.spec.selector, labels)
}

fn selects_all(set: &DaemonSet) -> bool {
    set.spec.selector == LabelSelector::default()
}

/// The pods grouped by target node, and the placement verdict for each node.
struct Snapshot<'a> {
    set: &'a DaemonSet,
    omitted: &'a [(Arc<Pod>, usize)],
    /// The nodes of the view, by name.
    verdicts: BTreeMap<&'a str, Verdict>,
    /// Pods that count, by the node that they are for; that node may be gone.
    by_node: BTreeMap<&'a str, Vec<&'a Arc<Pod>>>,
    /// Marks pods of the current template.
    hash: &'a str,
    waits: &'a BTreeMap<String, Duration>,
    now: Timestamp,
}

impl Snapshot<'_> {
    fn is_available(&self, pod: &Pod) -> bool {
        rules::pod::is_available(pod, min_ready_seconds(self.set), self.now)
    }

    fn is_updated(&self, pod: &Pod) -> bool {
        pod::is_updated(pod, self.set, self.hash)
    }

    fn pods_on(&self, node: &str) -> &[&Arc<Pod>] {
        self.by_node.get(node).map_or(&[], Vec::as_slice)
    }

    /// The number of omitted nodes whose pod is such.
    fn omitted(&self, is_counted: impl Fn(&Pod) -> bool) -> usize {
        self.omitted
            .iter()
            .filter(|it| is_counted(&it.0))
            .map(|it| it.1)
            .sum()
    }

    /// Nodes that ought to have a pod.
    fn wanted(&self) -> impl Iterator<Item = &str> {
        let all = self.verdicts.iter();
        all.filter(|(_, verdict)| **verdict == Verdict::ShouldRun)
            .map(|(name, _)| *name)
    }
}

impl DaemonSets {
    /// Keys to enqueue for a changed DaemonSet.
    pub fn of_set(&self, change: &Change<DaemonSet>) -> Vec<ObjectName> {
        let set = change.object();
        if change.is_removed() {
            let uid = set.metadata.uid();
            self.failures.forget(uid);
        }
        vec![ObjectName::of(&**set)]
    }

    /// Keys to enqueue for a changed pod: its old and new controller, or the owners that may adopt it.
    pub fn of_pod(&self, change: &Change<Pod>) -> Vec<ObjectName> {
        let keys = ownership::affected_keys(&self.sets, change, matches);
        for pod in change.old().into_iter().chain([change.object()]) {
            self.coverage.mark(&keys, coverage::target(pod));
        }
        keys
    }

    /// Keys to enqueue for a changed revision.
    pub fn of_revision(&self, change: &Change<ControllerRevision>) -> Vec<ObjectName> {
        history::affected_keys(&self.sets, change)
    }

    /// Keys to enqueue for a node that was added or deleted, or whose eligibility changed.
    pub fn of_node(&self, change: &Change<Node>) -> Vec<ObjectName> {
        let node = change.object();
        let old = change.old();
        // Most node updates are heartbeats, which do not affect placement.
        if old.is_some_and(|old| {
            old.metadata.labels == node.metadata.labels && taints(old).eq(taints(node))
        }) {
            return Vec::new();
        }
        let concerned = |set: &Arc<DaemonSet>| {
            let placement = Placement::of(set);
            old.is_none_or(|old| placement.evaluate(old) != placement.evaluate(node))
        };
        let sets = self.sets.list();
        let concerned = sets.iter().filter(|set| concerned(set));
        let keys: Vec<_> = concerned.map(|set| ObjectName::of(&**set)).collect();
        self.coverage.mark(&keys, node.metadata.name());
        keys
    }
}

impl Controller for DaemonSets {
    type Key = ObjectName;
    type View = View;

    fn name(&self) -> &'static str {
        "daemonset-controller"
    }

    fn view(&self, key: &ObjectName) -> View {
        let Some(set) = self.sets.get_named(key) else {
            self.coverage.forget(key);
            return View::default();
        };
        let uid = set.metadata.uid();
        let mut view = View {
            orphans: ownership::free(&self.pods, &key.namespace, |pod| matches(&set, pod)),
            revisions: Revisions::of(&*set, &self.revisions),
            ..View::default()
        };
        self.coverage.read(self, &set, &mut view);
        let failed = view.owned.iter().filter(|pod| {
            rules::pod::phase(pod) == "Failed" && pod.metadata.deletion_timestamp.is_none()
        });
        let waits = failed
            .map(|pod| {
                let wait = self.failures.wait(uid, pod);
                (pod.metadata.uid().to_owned(), wait)
            })
            .collect();
        View {
            waits,
            set: Some(set),
            ..view
        }
    }

    fn plan(&self, view: &View, now: Timestamp) -> Plan {
        let Some(set) = view.set.as_deref() else {
            return Plan::nothing();
        };
        let mut plan = Plan::nothing();
        if selects_all(set) {
            let message =
                "This daemon set is selecting all pods. A non-empty selector is required.";
            let event = Action::event(set, EventKind::Warning, "SelectingAll", message);
            return Plan::of([event]);
        }
        if set.metadata.deletion_timestamp.is_some() {
            // A terminating set's revisions may be deleted before its pods, which would make the counts wrong.
            return plan;
        }
        let history = History::keep(set, &view.revisions, &mut plan);
        let fits = |pod: &Pod| matches(set, pod);
        let mine = ownership::keep(set, &view.owned, &view.orphans, fits, &mut plan);
        label(&history, &mut plan);
        let current = history.current(set, &mut plan);
        if merge_equal(&history, &current, &mine, &view.omitted, &mut plan) {
            // Continue in the next reconcile, once the pods are relabelled.
            return plan;
        }
        let nodes = view.nodes.iter();
        let placement = Placement::of(set);
        let snapshot = Snapshot {
            set,
            verdicts: nodes
                .map(|node| (placement::name(node), placement.evaluate(node)))
                .collect(),
            by_node: by_node(&mine),
            hash: hash_of(&current),
            waits: &view.waits,
            omitted: &view.omitted,
            now,
        };
        if !manage::manage(&snapshot, &mut plan) {
            rolling::roll(&snapshot, &mut plan);
        }
        plan.begin_group();
        prune(set, &history, &current, &mine, &mut plan);
        plan.begin_group();
        status::update(&snapshot, &mut plan);
        plan
    }

    fn after_create(&self, view: &View, name: &str) -> Option<Action> {
        Some(pods::created_event(view.set.as_deref()?, name))
    }

    fn after_failure(&self, view: &View, failed: &[Failed], _now: Timestamp) -> Plan {
        let Some(set) = view.set.as_deref() else {
            return Plan::nothing();
        };
        if let Some(counted) = history::collision(set, failed, &self.revisions) {
            return Plan::of([counted]);
        }
        let mut plan = Plan::nothing();
        for failure in failed {
            let (target, reason, verb) = match &failure.tried {
                Action::Create { target, .. } => (target, "FailedCreate", "creating"),
                Action::Delete { target, .. } => (target, "FailedDelete", "deleting"),
                _ => continue,
            };
            // Failures in a terminating namespace are expected and need no event.
            if target.resource == "pods" && !failure.error.has_cause("NamespaceTerminating") {
                let message = format!("Error {verb}: {}", failure.error);
                plan.push(Action::event(set, EventKind::Warning, reason, message));
            }
        }
        plan
    }
}

/// Groups pods by target node, ignoring those that are both finished and terminating.
fn by_node(mine: &[Arc<Pod>]) -> BTreeMap<&str, Vec<&Arc<Pod>>> {
    let mut by_node: BTreeMap<&str, Vec<&Arc<Pod>>> = BTreeMap::new();
    for pod in mine {
        if rules::pod::is_terminal(pod) && pod.metadata.deletion_timestamp.is_some() {
            continue;
        }
        if let Some(node) = pod::target_node(pod) {
            by_node.entry(node).or_default().push(pod);
        }
    }
    by_node
}

/// The hash that pods of a revision carry; its name where an earlier writer left none.
fn hash_of(revision: &ControllerRevision) -> &str {
    let labels = revision.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(pod::HASH_LABEL))
        .map_or_else(|| history::name_of(revision), String::as_str)
}

/// Gives revisions their hash as a label where it is missing.
fn label(history: &History, plan: &mut Plan) {
    for revision in history.all() {
        let labels = revision.metadata.labels.as_ref();
        if !labels.is_some_and(|labels| labels.contains_key(pod::HASH_LABEL)) {
            let labels = json!({pod::HASH_LABEL: history::name_of(revision)});
            plan.push(Action::merge(
                &**revision,
                json!({"metadata": {"labels": labels}}),
            ));
        }
    }
}

/// Keeps one of several identical revisions and relabels the others' pods. Returns whether there were duplicates.
fn merge_equal(
    history: &History,
    current: &ControllerRevision,
    mine: &[Arc<Pod>],
    omitted: &[(Arc<Pod>, usize)],
    plan: &mut Plan,
) -> bool {
    let others = history.all().iter().filter(|other| {
        other.metadata.name != current.metadata.name && history::data::is_equal(other, current)
    });
    let mut any = false;
    for other in others {
        any = true;
        for pod in mine.iter().filter(|pod| pod::hash(pod) == hash_of(other)) {
            let labels = json!({pod::HASH_LABEL: hash_of(current)});
            plan.push(Action::merge(
                &**pod,
                json!({"metadata": {"labels": labels}}),
            ));
        }
        if omitted.iter().all(|it| pod::hash(&it.0) != hash_of(other)) {
            plan.push(Action::delete(&**other));
        }
    }
    any
}

/// Deletes unused revisions beyond `revisionHistoryLimit`.
fn prune(
    set: &DaemonSet,
    history: &History,
    current: &ControllerRevision,
    mine: &[Arc<Pod>],
    plan: &mut Plan,
) {
    let limit = set.spec.revision_history_limit;
    let limit = usize::try_from(limit.unwrap_or(history::LIMIT)).unwrap_or(0);
    let live: BTreeSet<&str> = mine.iter().map(|pod| pod::hash(pod)).collect();
    let is_current = |other: &ControllerRevision| other.metadata.name == current.metadata.name;
    let old = history.all().iter().filter(|other| !is_current(other));
    let excess = old.count().saturating_sub(limit);
    let is_live = |other: &ControllerRevision| is_current(other) || live.contains(hash_of(other));
    history.prune(excess, is_live, plan);
}

#[cfg(test)]
mod tests;
