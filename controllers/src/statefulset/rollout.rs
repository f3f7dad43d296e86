//! Plans a StatefulSet's pods in this order: desired replicas, scale-down, rolling update. `OrderedReady` stops at the
//! first pod that it must wait for; `Parallel` does not wait. With the strategy `Recreate`, all of that waits until the
//! pods of old revisions are gone. Pure.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::int_or_percent::scaled;
use corten_api::rules::{self, PodPhase};
use corten_client::events::EventKind;
use corten_client::runner::{Action, Plan};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};

use super::{
    Claims, UpdateStrategy, View, identity, min_ready_seconds, name_of, retention, storage,
    update_strategy,
};
use crate::history::{self, data};
use crate::rejections::Delayed;

/// The most missing pods of a StatefulSet that one plan handles, with the same limit as for a ReplicaSet. Creating
/// those pods triggers the next plan.
pub(super) fn creates_max(set: &StatefulSet) -> usize {
    crate::pods::burst(500, &set.spec)
}

/// A revision's name and pod template.
pub(super) struct PodRevision {
    pub(super) name: String,
    pub(super) template: PodTemplateSpec,
}

impl PodRevision {
    /// Reads the name and the pod template of `revision`. Falls back to the StatefulSet's own template if the revision
    /// cannot be decoded.
    pub(super) fn of(revision: &ControllerRevision, set: &StatefulSet) -> Self {
        let template = data::template_of(revision);
        Self {
            name: history::name_of(revision).to_owned(),
            template: template.unwrap_or_else(|| set.spec.template.clone()),
        }
    }
}

/// Whether the controller may go on to the next pod of a StatefulSet with the `OrderedReady` policy, or must wait for
/// the current pod.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    GoOn,
    Wait,
}

/// The state for planning one reconcile of a StatefulSet's pods: creation, scale-down and rolling update.
pub(super) struct Rollout<'a> {
    set: &'a StatefulSet,
    current: &'a PodRevision,
    update: &'a PodRevision,
    claims: &'a Claims,
    delayed: &'a Delayed,
    now: Timestamp,
    ordered: bool,
    /// The pod of each desired ordinal. Of the desired ordinals without a pod, the first [`creates_max`] are included
    /// with `None`.
    replicas: BTreeMap<i32, Option<&'a Arc<Pod>>>,
    /// The pods to delete on scale-down, because their ordinals are outside the desired range. Sorted by ordinal,
    /// highest first.
    condemned: Vec<(i32, &'a Arc<Pod>)>,
}

fn pod_name(pod: &Pod) -> &str {
    pod.metadata.name()
}

fn is_deleting(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

impl<'a> Rollout<'a> {
    pub(super) fn new(
        set: &'a StatefulSet,
        current: &'a PodRevision,
        update: &'a PodRevision,
        pods: &'a [Arc<Pod>],
        view: &'a View,
        now: Timestamp,
    ) -> Self {
        let ordinals = identity::ordinals(set);
        let mut replicas = BTreeMap::new();
        let mut condemned = Vec::new();
        for pod in pods {
            let Some(ordinal) = identity::ordinal(pod) else {
                continue; // ignore a pod without a valid ordinal
            };
            if ordinals.contains(&ordinal) {
                replicas.insert(ordinal, Some(pod));
            } else {
                condemned.push((ordinal, pod));
            }
        }
        let missing = ordinals.filter(|ordinal| !replicas.contains_key(ordinal));
        // Limit the number of new pods by the size of the current revision's template too. Pods below the partition are
        // created from that template, which may be larger than the StatefulSet's own.
        let count = crate::pods::burst(creates_max(set), &current.template);
        for ordinal in Vec::from_iter(missing.take(count)) {
            replicas.insert(ordinal, None);
        }
        condemned.sort_by_key(|(ordinal, _)| std::cmp::Reverse(*ordinal));
        let policy = set.spec.pod_management_policy.as_deref();
        Self {
            set,
            current,
            update,
            claims: &view.claims,
            delayed: &view.delayed,
            now,
            ordered: policy != Some("Parallel"),
            replicas,
            condemned,
        }
    }

    /// Plans all creations, repairs and deletions of the StatefulSet's pods. Returns how many pods the rolling update
    /// deletes because they are out of date.
    pub(super) fn run(&self, plan: &mut Plan) -> i32 {
        let strategy = update_strategy(self.set);
        if strategy == UpdateStrategy::Recreate && self.delete_old(plan) == Next::Wait {
            return 0;
        }
        plan.begin_group();
        for (ordinal, pod) in &self.replicas {
            let next = match pod {
                Some(pod) => self.keep(*ordinal, pod, plan),
                None => self.create(*ordinal, plan),
            };
            if self.stops(next, plan) {
                return 0;
            }
        }
        if self.ordered {
            for (_, pod) in &self.condemned {
                retention::enforce(self.set, pod, self.claims, plan);
            }
        }
        for (_, pod) in &self.condemned {
            let next = self.condemn(pod, plan);
            if self.stops(next, plan) {
                return 0;
            }
        }
        if strategy == UpdateStrategy::RollingUpdate {
            self.replace_outdated(plan)
        } else {
            0
        }
    }

    /// Deletes all pods of old revisions at once, whatever the pod management policy is. The StatefulSet must wait as
    /// long as such a pod exists, even if that pod is terminating.
    fn delete_old(&self, plan: &mut Plan) -> Next {
        let desired = self.replicas.values().flatten();
        let pods = desired.chain(self.condemned.iter().map(|(_, pod)| pod));
        let mut next = Next::GoOn;
        for pod in pods.filter(|pod| identity::revision(pod) != self.update.name) {
            next = Next::Wait;
            if plan.is_full() {
                break;
            }
            plan.begin_group();
            // The garbage collector deletes the claims that a pod owns, so their owners must be right before it goes.
            retention::enforce(self.set, pod, self.claims, plan);
            if !is_deleting(pod) {
                self.delete(pod, plan);
            }
        }
        next
    }

    /// Whether planning must stop after the pod just handled, because the plan is full or an `OrderedReady` StatefulSet
    /// has to wait for that pod. For a `Parallel` StatefulSet, also begins a new group of actions, so that no pod waits
    /// for another.
    fn stops(&self, next: Next, plan: &mut Plan) -> bool {
        if !self.ordered {
            plan.begin_group();
        }
        plan.is_full() || (self.ordered && next == Next::Wait)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        rules::pod::is_available(pod, min_ready_seconds(self.set), self.now)
    }

    fn is_unavailable(&self, pod: &Pod) -> bool {
        !self.is_available(pod) || is_deleting(pod)
    }

    /// Whether the pod is running and available, so that pods with higher ordinals need not wait for it.
    fn is_up(&self, pod: &Pod) -> bool {
        rules::pod::phase(pod) == PodPhase::Running && self.is_available(pod)
    }

    /// Reconciles an existing pod.
    fn keep(&self, ordinal: i32, pod: &Pod, plan: &mut Plan) -> Next {
        if rules::pod::is_terminal(pod) {
            // Delete a finished pod so that it is replaced, even if it has succeeded, because an evicted pod may exit
            // with 0. The replacement is created once the finished pod is gone. A rejected pod stays until the end
            // of the back-off, which also lets the user read why it was rejected.
            if !is_deleting(pod) && !self.delayed.pods.contains(pod.metadata.uid()) {
                self.delete(pod, plan);
            }
            return Next::Wait;
        }
        let pending = rules::pod::phase(pod) == PodPhase::Pending;
        if pending {
            // A pending pod may be waiting for a PersistentVolumeClaim that somebody deleted, so create any missing
            // claims again.
            if !self.make_claims(ordinal, pod_name(pod), plan).is_empty() {
                return Next::Wait;
            }
            retention::enforce(self.set, pod, self.claims, plan);
        }
        if self.ordered && (is_deleting(pod) || !self.is_up(pod)) {
            return Next::Wait;
        }
        self.repair_identity(ordinal, pod, !pending, plan);
        Next::GoOn
    }

    /// Plans to restore a StatefulSet pod's identity labels and claim volumes and, if `with_owners` is set, the owners
    /// of its claims. A pod's volumes are immutable, so the API server rejects a change to them, and the failure is
    /// recorded as an event. Because that update never succeeds, it does no harm that the cached pod lacks parts of its
    /// spec.
    fn repair_identity(&self, ordinal: i32, pod: &Pod, with_owners: bool, plan: &mut Plan) {
        let mounted = storage::is_mounted(self.set, pod, ordinal);
        let labelled = identity::is_labelled(pod);
        if !mounted {
            self.make_claims(ordinal, pod_name(pod), plan);
        }
        let owned = with_owners && retention::enforce(self.set, pod, self.claims, plan);
        if !mounted {
            let mut changed = pod.clone();
            let spec = changed.spec.get_or_insert_default();
            storage::mount(self.set, spec, ordinal);
            plan.push(Action::update(&changed));
        } else if !labelled {
            plan.push(Action::merge(pod, identity::label_patch(pod, ordinal)));
        }
        if !mounted || !labelled || owned {
            self.record_event("SuccessfulUpdate", "Update", pod_name(pod), plan);
        }
    }

    fn record_event(&self, reason: &str, verb: &str, pod: &str, plan: &mut Plan) {
        let set = name_of(self.set);
        let message = format!("{verb} Pod {pod} in StatefulSet {set} successful");
        plan.push(Action::event(self.set, EventKind::Normal, reason, message));
    }

    fn delete(&self, pod: &Pod, plan: &mut Plan) {
        plan.push(Action::delete(pod));
        self.record_event("SuccessfulDelete", "Delete", pod_name(pod), plan);
    }

    /// Plans to create the missing PersistentVolumeClaims of `ordinal`. Returns the names of the ordinal's claims that
    /// are being deleted.
    fn make_claims(&self, ordinal: i32, pod: &str, plan: &mut Plan) -> Vec<String> {
        let mut going = Vec::new();
        let set = name_of(self.set);
        for template in storage::templates(self.set) {
            let name = storage::claim_name(self.set, template, ordinal);
            match self.claims.get(&name) {
                Some(present) if present.metadata.deletion_timestamp.is_some() => going.push(name),
                Some(_) => {}
                None if plan.is_full() => break,
                None => {
                    let claim = storage::claim(self.set, template, ordinal);
                    plan.push(Action::create(&claim));
                    let message =
                        format!("Create Claim {name} Pod {pod} in StatefulSet {set} success");
                    let reason = "SuccessfulCreate";
                    plan.push(Action::event(self.set, EventKind::Normal, reason, message));
                }
            }
        }
        going
    }

    /// Plans to create the pod of `ordinal`, after its missing PersistentVolumeClaims.
    fn create(&self, ordinal: i32, plan: &mut Plan) -> Next {
        if retention::is_stale(self.set, ordinal, self.claims) {
            return Next::Wait;
        }
        let pod = identity::new_pod(self.set, self.release_of(ordinal), ordinal);
        let name = pod_name(&pod);
        let going = self.make_claims(ordinal, name, plan);
        if going.is_empty() {
            // Set the claims' owners before creating the pod. The claims must be deleted with the StatefulSet even if
            // their pod is never admitted.
            retention::enforce(self.set, &pod, self.claims, plan);
            plan.push(Action::create(&pod));
            self.record_event("SuccessfulCreate", "Create", name, plan);
        } else {
            let why: Vec<String> = going
                .iter()
                .map(|claim| format!("pvc {claim} is being deleted"))
                .collect();
            let set = name_of(self.set);
            let why = why.join(", ");
            let message = format!("Create Pod {name} in StatefulSet {set} failed error: {why}");
            let reason = "FailedCreate";
            plan.push(Action::event(self.set, EventKind::Warning, reason, message));
        }
        Next::Wait
    }

    /// The revision for a new pod: the current one below the partition, else the update revision.
    fn release_of(&self, ordinal: i32) -> &PodRevision {
        let start = identity::start(self.set);
        let strategy = self.set.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let keeps = match rolling {
            Some(rolling) => rolling.partition.unwrap_or(0),
            None if update_strategy(self.set) == UpdateStrategy::RollingUpdate => {
                let status = self.set.status.as_ref();
                status.and_then(|s| s.current_replicas).unwrap_or(0)
            }
            None => 0,
        };
        if ordinal < start.saturating_add(keeps) {
            self.current
        } else {
            self.update
        }
    }

    /// Deletes a pod on scale-down.
    fn condemn(&self, pod: &Arc<Pod>, plan: &mut Plan) -> Next {
        if !self.ordered {
            retention::enforce(self.set, pod, self.claims, plan);
        }
        if is_deleting(pod) {
            return Next::Wait;
        }
        if self.ordered && !self.is_up(pod) && !self.is_first_unavailable(pod) {
            return Next::Wait;
        }
        self.delete(pod, plan);
        Next::Wait
    }

    /// Whether `pod` is the unavailable pod with the lowest ordinal. Scale-down may delete such a pod although it is
    /// unavailable, because the only pod that it would wait for is that pod itself.
    fn is_first_unavailable(&self, pod: &Arc<Pod>) -> bool {
        let replicas = self.replicas.values();
        let lowest_first = self.condemned.iter().rev().map(|(_, pod)| Some(*pod));
        let mut unavailable = replicas
            .copied()
            .chain(lowest_first)
            .filter(|pod| pod.is_none_or(|pod| self.is_unavailable(pod)));
        unavailable
            .next()
            .flatten()
            .is_some_and(|first| Arc::ptr_eq(first, pod))
    }

    /// Deletes outdated pods within `maxUnavailable`, highest ordinal first. Returns how many.
    fn replace_outdated(&self, plan: &mut Plan) -> i32 {
        let strategy = self.set.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let partition = rolling.and_then(|rolling| rolling.partition).unwrap_or(0);
        let first = identity::start(self.set).saturating_add(partition);
        // `maxUnavailable` applies only to the ordinals from the partition upwards.
        let updated = first..identity::ordinals(self.set).end;
        let total = i32::try_from(updated.len()).unwrap_or(i32::MAX);
        let allowed = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        // Allow at least one unavailable pod. A small `maxUnavailable` percentage may round down to zero, which would
        // stall the rollout.
        let allowed = allowed.map_or(1, |allowed| scaled(allowed, total, false).max(1));
        let outdated = self.outdated_within(usize::try_from(allowed).unwrap_or(1), updated);
        for pod in &outdated {
            if !self.ordered {
                plan.begin_group();
            }
            self.delete(pod, plan);
        }
        i32::try_from(outdated.len()).unwrap_or(i32::MAX)
    }

    /// Whether the pod has an old revision, and its replacement has not begun.
    fn is_outdated(&self, pod: &Pod) -> bool {
        identity::revision(pod) != self.update.name
            && !is_deleting(pod)
            && !rules::pod::is_terminal(pod)
    }

    /// Selects the outdated pods to replace among `ordinals`, so that at most `allowed` of those ordinals are
    /// unavailable at once. Outdated pods that are already unavailable are all selected, because replacing them costs
    /// no availability and waiting for them may never end.
    fn outdated_within(&self, allowed: usize, ordinals: Range<i32>) -> Vec<&'a Arc<Pod>> {
        let highest_first = self.replicas.range(ordinals.start..).rev();
        let (mut broken, mut available): (Vec<_>, Vec<_>) = highest_first
            .filter_map(|(_, pod)| pod.filter(|pod| self.is_outdated(pod)))
            .partition(|pod| self.is_unavailable(pod));
        let up = self
            .replicas
            .range(ordinals.start..)
            .filter(|(_, pod)| pod.is_some_and(|pod| !self.is_unavailable(pod)));
        let down = ordinals.len() - up.count();

        available.truncate(allowed.saturating_sub(down));
        broken.append(&mut available);
        broken
    }
}
