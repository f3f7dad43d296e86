//! StatefulSet controller: manages pods with stable identities, their PersistentVolumeClaims and ControllerRevisions.
//! Watches all of these; creates, deletes, adopts, releases and labels pods, creates claims and sets their owners,
//! writes `statefulsets/status`. `plan` shows the order of the steps.
//!
//! ```text
//!  pods, revisions ── keep ── current and update revision ──┬── replicas: replace, create, repair   ┐ one by one when
//!                                                           ├── condemned: delete, highest first    │ ordered, else
//!                                                           └── rolling update: delete, highest first ┘ all at once
//!                         ── status ── prune history
//! ```
//!
//! Invariant: a pod is found by its name; there is never more than one pod of an ordinal.

mod identity;
mod retention;
mod rollout;
mod status;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::rules;
use corten_api::rules::MetaExt;
use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::events::EventKind;
use corten_client::runner::{Action, Controller, Failed, Plan};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use self::rollout::{PodRevision, Rollout};
use crate::history::{self, History, Revisions, Versioned};
use crate::ownership;
use crate::rejections::{Delayed, Rejections};
use crate::starter::Starter;

/// The index of StatefulSets by the namespace and name of their PersistentVolumeClaims, without the ordinal at the end
/// of the name.
const BY_CLAIM_PREFIX: &str = "claim-prefix";

/// Claims by their name.
type Claims = BTreeMap<String, Arc<PersistentVolumeClaim>>;

/// The StatefulSet controller and the caches that it reads.
pub struct StatefulSets {
    /// All StatefulSets.
    pub sets: Cache<StatefulSet>,
    /// All pods.
    pub pods: Cache<Pod>,
    /// All PersistentVolumeClaims.
    pub claims: Cache<PersistentVolumeClaim>,
    /// All ControllerRevisions.
    pub revisions: Cache<ControllerRevision>,
    /// The back-offs for replacing rejected pods.
    pub rejections: Rejections,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = StatefulSets {
        sets: caches.of(),
        pods: caches.of(),
        claims: caches.of(),
        revisions: caches.of(),
        rejections: Rejections::default(),
    };
    let runner = starter
        .runner(controller)
        .watch(&caches.of::<StatefulSet>(), StatefulSets::of_set)
        .watch(&caches.of::<Pod>(), StatefulSets::of_pod)
        .watch(
            &caches.of::<PersistentVolumeClaim>(),
            StatefulSets::of_claim,
        )
        .watch(
            &caches.of::<ControllerRevision>(),
            StatefulSets::of_revision,
        );
    starter.spawn(runner);
}

/// The cached objects from which the plan for one StatefulSet is computed.
#[derive(Default)]
pub struct View {
    /// The StatefulSet, or `None` if it has been deleted.
    pub set: Option<Arc<StatefulSet>>,
    /// The pods that the StatefulSet controls.
    pub owned: Vec<Arc<Pod>>,
    /// The pods that match the StatefulSet by labels and by name and have no controller, so that it may adopt them.
    pub orphans: Vec<Arc<Pod>>,
    /// The StatefulSet's ControllerRevisions.
    pub revisions: Revisions,
    /// The existing PersistentVolumeClaims of the StatefulSet's pods, by name.
    pub claims: Claims,
    /// The rejected pods that must not be replaced yet.
    pub delayed: Delayed,
}

impl Versioned for StatefulSet {
    // A StatefulSet's ControllerRevisions hold their hash in this label. The label `controller-revision-hash` is used
    // on its pods instead, and holds the revision's whole name.
    const HASH_LABEL: &'static str = "controller.kubernetes.io/hash";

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

/// How many pods are wanted.
fn replicas(set: &StatefulSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

fn min_ready_seconds(set: &StatefulSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

/// How a StatefulSet replaces its pods when its template changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UpdateStrategy {
    /// A few pods are replaced at a time.
    RollingUpdate,
    /// All old pods are deleted before the first new pod is created.
    Recreate,
    /// A pod is replaced only after somebody else has deleted it.
    OnDelete,
}

fn update_strategy(set: &StatefulSet) -> UpdateStrategy {
    let strategy = set.spec.update_strategy.as_ref();
    match strategy.and_then(|strategy| strategy.type_.as_deref()) {
        None | Some("RollingUpdate") => UpdateStrategy::RollingUpdate,
        Some("Recreate") => UpdateStrategy::Recreate,
        Some(_) => UpdateStrategy::OnDelete,
    }
}

fn name_of(set: &StatefulSet) -> &str {
    set.metadata.name()
}

/// Whether `pod` belongs to the StatefulSet: its labels match the selector, and its name is the StatefulSet's name
/// followed by an ordinal.
fn matches(set: &StatefulSet, pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    rules::selector::selects(&set.spec.selector, labels) && identity::is_member(set, pod)
}

impl StatefulSets {
    /// Keys to enqueue for a changed StatefulSet.
    pub fn of_set(&self, change: &Change<StatefulSet>) -> Vec<ObjectName> {
        if change.is_removed() {
            self.rejections.forget(&change.object().metadata);
        }
        vec![ObjectName::of(&**change.object())]
    }

    /// Keys to enqueue for a changed pod: its old and new controller, or the owners that may adopt it.
    pub fn of_pod(&self, change: &Change<Pod>) -> Vec<ObjectName> {
        ownership::affected_keys(&self.sets, change, matches)
    }

    /// Keys to enqueue for a changed revision.
    pub fn of_revision(&self, change: &Change<ControllerRevision>) -> Vec<ObjectName> {
        history::affected_keys(&self.sets, change)
    }

    /// Returns the StatefulSets to reconcile when a PersistentVolumeClaim changes: those that would give one of their
    /// claims that name.
    pub fn of_claim(&self, change: &Change<PersistentVolumeClaim>) -> Vec<ObjectName> {
        let meta = &change.object().metadata;
        let name = meta.name();
        let sets = self.sets.indexed(BY_CLAIM_PREFIX, |set| {
            let names = storage::names(set, 0).into_iter();
            names
                .map(|name| storage::prefix(set.metadata.namespace(), &name))
                .collect()
        });
        let sets = sets.by_index(BY_CLAIM_PREFIX, &storage::prefix(meta.namespace(), name));
        let using = sets.iter().filter(|set| storage::uses(set, name));
        using.map(|set| ObjectName::of(&**set)).collect()
    }

    /// The existing PersistentVolumeClaims of the StatefulSet's `pods`, and of the pods that its next plan may create.
    fn claims_of(&self, set: &StatefulSet, pods: &[&[Arc<Pod>]]) -> Claims {
        let present = pods.iter().flat_map(|pods| pods.iter());
        let present = Vec::from_iter(present.filter_map(|pod| identity::ordinal(pod)));
        let wanted = identity::ordinals(set).take(present.len() + rollout::creates_max(set));
        let ordinals: BTreeSet<i32> = wanted.chain(present).collect();
        let namespace = set.metadata.namespace();
        ordinals
            .into_iter()
            .flat_map(|ordinal| storage::names(set, ordinal))
            .filter_map(|name| Some((name.clone(), self.claims.get(namespace, &name)?)))
            .collect()
    }
}

impl Controller for StatefulSets {
    type Key = ObjectName;
    type View = View;

    fn name(&self) -> &'static str {
        "statefulset-controller"
    }

    fn view(&self, key: &ObjectName) -> View {
        let Some(set) = self.sets.get_named(key) else {
            return View::default();
        };
        let owned = ownership::controlled_by(&self.pods, &set.metadata);
        let orphans = ownership::free(&self.pods, &key.namespace, |pod| matches(&set, pod));
        View {
            claims: self.claims_of(&set, &[&owned, &orphans]),
            revisions: Revisions::of(&*set, &self.revisions),
            delayed: self.rejections.observe(&set.metadata, &owned),
            owned,
            orphans,
            set: Some(set),
        }
    }

    fn plan(&self, view: &View, now: Timestamp) -> Plan {
        let Some(set) = view.set.as_deref() else {
            return Plan::nothing();
        };
        let mut plan = Plan::nothing();
        let history = History::keep(set, &view.revisions, &mut plan);
        let fits = |pod: &Pod| matches(set, pod);
        let pods = ownership::keep(set, &view.owned, &view.orphans, fits, &mut plan);
        if set.metadata.deletion_timestamp.is_some() {
            // Take the revision names from the status, because the garbage collector may already have deleted the
            // ControllerRevisions of a terminating StatefulSet.
            let status = set.status.clone().unwrap_or_default();
            let [current, update] =
                [status.current_revision, status.update_revision].map(Option::unwrap_or_default);
            status::update(set, &pods, (&current, &update), 0, now, &mut plan);
            return plan;
        }
        let update = history.current(set, &mut plan);
        let reported = set
            .status
            .as_ref()
            .and_then(|s| s.current_revision.as_deref());
        let current = reported
            .and_then(|name| history.find(name))
            .unwrap_or(&update);
        let current = PodRevision::of(current, set);
        let update = PodRevision::of(&update, set);
        let rollout = Rollout::new(set, &current, &update, &pods, view, now);
        let replaced = rollout.run(&mut plan);
        // The status update gets its own group of actions, so that a failed pod creation does not block it.
        plan.begin_group();
        view.delayed.report(set, &mut plan);
        let revisions = (current.name.as_str(), update.name.as_str());
        status::update(set, &pods, revisions, replaced, now, &mut plan);
        plan.begin_group();
        prune(set, &history, &pods, revisions, &mut plan);
        plan
    }

    fn after_failure(&self, view: &View, failed: &[Failed], _now: Timestamp) -> Plan {
        let Some(set) = view.set.as_deref() else {
            return Plan::nothing();
        };
        if let Some(counted) = history::collision(set, failed, &self.revisions) {
            return Plan::of([counted]);
        }
        let mut plan = Plan::nothing();
        for (reason, message) in failed
            .iter()
            .flat_map(|failure| failure_events(set, failure))
        {
            plan.push(Action::event(set, EventKind::Warning, reason, message));
        }
        plan
    }
}

/// Drops revisions beyond `revisionHistoryLimit` that neither the status nor a pod names.
fn prune(
    set: &StatefulSet,
    history: &History,
    pods: &[Arc<Pod>],
    (current, update): (&str, &str),
    plan: &mut Plan,
) {
    let limit = set.spec.revision_history_limit;
    let Ok(limit) = usize::try_from(limit.unwrap_or(history::LIMIT)) else {
        return; // a negative limit means unlimited
    };
    let mut live: BTreeSet<&str> = pods.iter().map(|pod| identity::revision(pod)).collect();
    live.extend([current, update]);
    let is_live = |revision: &ControllerRevision| live.contains(history::name_of(revision));
    let dead = history.all().iter().filter(|revision| !is_live(revision));
    let excess = dead.count().saturating_sub(limit);
    history.prune(excess, is_live, plan);
}

/// The reason and message of each event for a failed write.
fn failure_events(set: &StatefulSet, failure: &Failed) -> Vec<(&'static str, String)> {
    let name = name_of(set);
    let error = &failure.error;
    let pod_event = |verb: &str, pod: &str, why: &str| {
        format!("{verb} Pod {pod} in StatefulSet {name} failed error: {why}")
    };
    match &failure.tried {
        // A create that fails with `AlreadyExists` gets no event. The object either belongs to another owner or is not
        // cached yet.
        Action::Create { .. } if error.is_already_exists() => Vec::new(),
        Action::Create { target, object } if target.resource == "pods" => {
            let pod = object["metadata"]["name"].as_str().unwrap_or_default();
            vec![("FailedCreate", pod_event("Create", pod, &error.to_string()))]
        }
        Action::Create { target, object } if target.resource == "persistentvolumeclaims" => {
            let claim = object["metadata"]["name"].as_str().unwrap_or_default();
            let ordinal = claim.rsplit_once('-').map_or("", |(_, ordinal)| ordinal);
            let pod = format!("{name}-{ordinal}");
            let of_claim = format!(
                "Create Claim {claim} for Pod {pod} in StatefulSet {name} failed error: {error}"
            );
            let why = format!("failed to create PVC {claim}: {error}");
            vec![
                ("FailedCreate", of_claim),
                ("FailedCreate", pod_event("Create", &pod, &why)),
            ]
        }
        Action::Delete { target, .. } if target.resource == "pods" => {
            let message = pod_event("Delete", &target.name, &error.to_string());
            vec![("FailedDelete", message)]
        }
        Action::Update { target, .. } if target.resource == "pods" => {
            let message = pod_event("Update", &target.name, &error.to_string());
            vec![("FailedUpdate", message)]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
