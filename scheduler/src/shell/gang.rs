//! Scheduling attempts for the pods of a PodGroup (a gang). Invariant: no binding is sent until `minCount` pods have a
//! node, their volumes and their devices. A gang that a failure has left partly bound keeps the nodes of its other
//! pods, and is scheduled first.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::ConditionStatus;
use corten_api::rules::pod_group::{self, SCHEDULER_ERROR};
use corten_base::clock::{self, Instant};
use corten_client::ObjectName;
use k8s_openapi::api::scheduling::v1beta1::PodGroup;

use super::barrier::{self, IsActive};
use super::bind::BindResult;
use super::report::{GroupReport, SCHEDULED, UNSCHEDULABLE};
use super::{Shell, State, devices};
use crate::core::assume::Assumed;
use crate::core::disruption::Budget;
use crate::core::gang::{Failure, Gang};
use crate::core::pod::PodInfo;
use crate::queue::QueuedPod;

/// How long a gang waits for its preemption victims to be evicted before it may preempt again. Victims have a deletion
/// timestamp within this time, unless their eviction has failed.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(30);

/// What the scheduler's event loop remembers about PodGroups in addition to its cache.
#[derive(Default)]
pub(super) struct Gangs {
    /// The PodGroups whose scheduled condition may have become true since the last pass of the event loop.
    pub(super) changed: BTreeSet<ObjectName>,
    /// The PodGroups whose waiting pods may have become schedulable since the last pass of the event loop.
    pub(super) to_wake: BTreeSet<ObjectName>,
    /// For each gang, the UIDs of its assumed pods whose bindings are held back until the pre-bind steps of enough pods
    /// succeed. They do not count as bound for the group's other pods.
    starting: HashMap<ObjectName, HashSet<String>>,
    /// The uids of each gang's recent victims, and when they were chosen. Their evictions may still be queued.
    victims: HashMap<ObjectName, (Vec<String>, Instant)>,
}

impl Gangs {
    /// Records that the binding of a pod of the gang `name` has ended. The gang stops counting as starting once one of
    /// its held-back pods is bound, or all have failed.
    pub(super) fn bind_ended(&mut self, name: &ObjectName, bound: &BindResult) {
        if let Some(pods) = self.starting.get_mut(name)
            && pods.remove(&bound.pod.uid)
            && (bound.result.is_ok() || pods.is_empty())
        {
            self.starting.remove(name);
        }
    }
}

impl Shell {
    /// Tries to schedule a pod of the PodGroup `name`, together with as many other pods of the group as must start with
    /// it. Returns the number of pods attempted.
    pub(super) fn attempt_group(&mut self, name: &ObjectName, turn: QueuedPod) -> usize {
        let groups = &self.state.cluster.pod_groups;
        let queue = &mut self.state.queue;
        let needed = groups
            .spec(name)
            .map(|it| it.min_count.saturating_sub(groups.count(name)));
        let mut turns = vec![turn];
        match needed {
            _ if self.state.gangs.starting.contains_key(name) => {
                queue.retry(&turns[0].pod.uid, Instant::now())
            }
            Some(needed) if needed <= queue.group_size(name) => {
                if needed > 1 {
                    turns.extend(queue.take_group(name));
                }
                self.attempt_together(name, &turns, needed);
            }
            _ => self.wait_for_group(name, &turns),
        }
        turns.len()
    }

    /// Schedules the remaining pods of each gang that has some pods bound but fewer than `minCount`, as an earlier
    /// leader may have left it. This must happen before other pods take the room that the gang needs.
    pub(super) fn complete_partial_gangs(&mut self) {
        let groups = &self.state.cluster.pod_groups;
        for name in Vec::from_iter(groups.names().filter(|it| groups.is_partial(it)).cloned()) {
            if let Some(turn) = self.state.queue.take_member(&name) {
                self.attempt_group(&name, turn);
            }
        }
    }

    /// Sets the group's condition once the watch has shown `minCount` of its pods as bound.
    pub(super) fn report_if_scheduled(&self, name: &ObjectName) {
        let groups = &self.state.cluster.pod_groups;
        let mut bound = groups
            .placed(name)
            .filter(|it| !self.state.assumed.contains(&it.uid));
        if groups.spec(name).is_some_and(|spec| {
            groups.count(name) >= spec.min_count
                && self.is_open(name)
                && bound.nth(spec.min_count.saturating_sub(1)).is_some()
        }) {
            self.report_group(name, SCHEDULED, String::new());
        }
    }

    fn attempt_together(&mut self, name: &ObjectName, turns: &[QueuedPod], needed: usize) {
        let begin = Instant::now();
        let state = &mut self.state;
        let pods = Vec::from_iter(turns.iter().map(|it| Arc::clone(&it.pod)));
        if let Some(message) = state.cluster.pod_groups.contradiction(name, &pods) {
            return self.refuse(name, turns, message);
        }
        if needed <= 1 {
            if !self.attempt_pod(&turns[0]) && needed == 1 {
                self.report_group(name, UNSCHEDULABLE, "pod group is unschedulable".to_owned());
            }
            return;
        }
        let Some(gang) = Gang::new(&state.cluster, name, pods) else {
            return self.wait_for_group(name, turns);
        };
        let result = match gang.place(&mut state.cluster, &mut state.rng, devices::complete) {
            Ok(assumed) => {
                self.bind_gang(name, turns, assumed, needed);
                "scheduled"
            }
            Err(failure) => {
                self.gang_does_not_fit(name, &gang, &failure);
                self.release_devices(&failure.pod, &failure.no_fit);
                self.release_claims(name, turns);
                self.wait_for_change(turns, &failure.no_fit, failure.waits_for);
                "unschedulable"
            }
        };
        self.metrics
            .gang_attempt(result, turns.len(), begin.elapsed());
    }

    fn bind_gang(
        &mut self,
        name: &ObjectName,
        turns: &[QueuedPod],
        assumed: Vec<Assumed>,
        needed: usize,
    ) {
        let mut rest: HashMap<&str, &QueuedPod> =
            turns.iter().map(|it| (it.pod.uid.as_str(), it)).collect();
        let mut placed = Vec::new();
        let mut steps = Vec::new();
        for assumed in assumed {
            let turn = rest
                .remove(assumed.pod.uid.as_str())
                .expect("the gang has the pods of the turns");
            let (node, pre_binds) = self.pre_binds(assumed);
            placed.push((turn, node));
            steps.push((Arc::clone(&turn.pod), pre_binds));
        }
        let pods = self.caches.pods.clone();
        let is_active: IsActive = Arc::new(move |pod| {
            let cached = pods.get(&pod.namespace, &pod.name);
            cached.is_some_and(|it| it.info.uid == pod.uid && !it.info.terminating)
        });
        if barrier::add(&mut steps, needed, &is_active) {
            let uids = steps.iter().map(|(pod, _)| pod.uid.clone()).collect();
            self.state.gangs.starting.insert(name.clone(), uids);
        }
        for ((turn, node), (_, steps)) in placed.into_iter().zip(steps) {
            self.bind(turn, &node, steps);
        }
        // Pods beyond `minCount` that did not fit are retried one by one, and get their condition then.
        for uid in rest.into_keys() {
            self.state.queue.retry(uid, Instant::now());
        }
    }

    fn gang_does_not_fit(&mut self, name: &ObjectName, gang: &Gang, failure: &Failure) {
        let state = &mut self.state;
        state
            .gangs
            .victims
            .retain(|_, (_, since)| since.elapsed() < EVICTION_TIMEOUT);
        let mut recent = state
            .gangs
            .victims
            .get(name)
            .into_iter()
            .flat_map(|(uids, _)| uids);
        let awaits_victims = recent.any(|uid| state.cluster.node_of(uid).is_some())
            || gang.awaits_victims(&state.cluster);
        let budgets: Vec<&Budget> = state.budgets.values().collect();
        let preemption = if awaits_victims {
            Err("ongoing preemption on nominated nodes.".to_owned())
        } else {
            gang.preempt(&mut state.cluster, &mut state.rng, &budgets)
        };
        let lead = format!("{}: ", failure.shortfall);
        let summary = failure.shortfall.for_other_pods(&name.name);
        let in_vain = preemption.as_ref().err().map(String::as_str);
        let details = failure.no_fit.message_after(&lead, &state.cluster, in_vain);
        let uid = state.cluster.pod_groups.spec(name).map(|it| it.uid.clone());
        if let Ok(nominations) = &preemption {
            let victims = Vec::from_iter(
                nominations
                    .iter()
                    .flat_map(|it| &it.victims)
                    .map(|it| it.uid.clone()),
            );
            self.metrics.preempted(victims.len());
            state
                .gangs
                .victims
                .insert(name.clone(), (victims, Instant::now()));
        }
        let nominations = preemption.into_iter().flatten();
        let mut nominations: HashMap<_, _> =
            nominations.map(|it| (it.pod.uid.clone(), it)).collect();
        for pod in &gang.pods {
            // The detailed failure message can differ at each attempt. Only the pod that failed to fit gets it, so that
            // a retry does not write the status of every pod in the gang.
            let is_cause = pod.uid == failure.pod.uid;
            let mut report = self.report(
                pod,
                UNSCHEDULABLE,
                if is_cause { &details } else { &summary }.clone(),
            );
            report.gang.clone_from(&uid);
            match nominations.remove(&pod.uid) {
                Some(it) => self.reserve(&mut report, it.node, it.victims),
                None if awaits_victims => {}
                None => report.gives_up = self.give_up_nomination(pod),
            }
            if is_cause || report.changes_status() {
                self.send(report);
            }
        }
        self.log
            .failed(clock::host_now(), format!("podgroup {name}: {details}"));
        self.report_group(name, UNSCHEDULABLE, details);
    }

    /// Reports a scheduler error for the pods of a PodGroup that contradict each other or their group. The pods are
    /// retried after their back-off, because deleting one of them can resolve the contradiction.
    fn refuse(&mut self, name: &ObjectName, turns: &[QueuedPod], message: String) {
        self.release_claims(name, turns);
        for turn in turns {
            let mut report = self.report(&turn.pod, SCHEDULER_ERROR, message.clone());
            report.gives_up = self.give_up_nomination(&turn.pod);
            if report.changes_status() {
                self.send(report);
            }
            self.state.queue.retry(&turn.pod.uid, Instant::now());
        }
        self.metrics
            .gang_attempt("error", turns.len(), Duration::ZERO);
        self.report_group(name, SCHEDULER_ERROR, message);
    }

    /// Puts pods back in the queue to wait, because their PodGroup does not exist or has too few pods. As in upstream
    /// (`pkg/scheduler/framework/plugins/gangscheduling/gangscheduling.go`), they get no `PodScheduled` condition: the
    /// group's missing pods usually follow at once, and `Unschedulable` would make an autoscaler add nodes.
    fn wait_for_group(&mut self, name: &ObjectName, turns: &[QueuedPod]) {
        self.release_claims(name, turns);
        for turn in turns {
            if self.give_up_nomination(&turn.pod) {
                self.reporter.clear_nomination(&turn.pod);
            }
            self.state.queue.wait_for(&turn.pod.uid, 0, Instant::now());
            self.state.queue.skip_backoff(&turn.pod.uid);
        }
    }

    /// Releases the ResourceClaims that a gang's pods still hold from an attempt whose pre-bind steps failed, unless
    /// some pod of the gang has a node. Two gangs could otherwise each hold a part of the devices.
    fn release_claims(&self, name: &ObjectName, turns: &[QueuedPod]) {
        if self.state.cluster.pod_groups.count(name) == 0 {
            for turn in turns {
                self.release(&turn.pod, |_| true);
            }
        }
    }

    /// Whether the PodGroup exists and its scheduled condition is not yet `True`, so that the condition can still
    /// change.
    fn is_open(&self, name: &ObjectName) -> bool {
        let group = self.caches.storage.caches.of::<PodGroup>().get_named(name);
        group.is_some_and(|group| {
            pod_group::scheduled(&group)
                .is_none_or(|condition| condition.status != ConditionStatus::True)
        })
    }

    fn report_group(&self, name: &ObjectName, reason: &'static str, message: String) {
        if let Some(spec) = self.state.cluster.pod_groups.spec(name) {
            self.reporter.send_for_group(GroupReport {
                name: name.clone(),
                uid: spec.uid.clone(),
                reason,
                message: corten_client::message::shortened(message),
            });
        }
    }
}

impl State {
    /// After a failed binding, nominates the pod to `node` if its gang is partly bound, which keeps the node for it. If
    /// no pod of the gang has a node any more, clears the gang's nominations. Returns the pods whose `nominatedNodeName`
    /// must be cleared. `has_nominated` says whether the binding has written that field.
    pub(super) fn hold_node_for_gang(
        &mut self,
        pod: &Arc<PodInfo>,
        node: &str,
        has_nominated: bool,
    ) -> Vec<Arc<PodInfo>> {
        let mut released = Vec::new();
        match &pod.group {
            Some(name) if self.cluster.pod_groups.is_partial(name) => {
                if let Some(pod) = self.queue.set_nominated(&pod.uid, Some(node)) {
                    self.cluster.nominate(&pod, node);
                }
            }
            Some(name) if self.cluster.pod_groups.count(name) == 0 => {
                for uid in self.queue.members(name) {
                    self.cluster.clear_nomination(&uid);
                    released.extend(self.queue.set_nominated(&uid, None));
                }
            }
            _ if has_nominated => released.push(Arc::clone(pod)),
            _ => {}
        }
        released
    }
}
