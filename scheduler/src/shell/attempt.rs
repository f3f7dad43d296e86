//! One scheduling attempt: assume and bind the pod, or report it unschedulable and try preemption. For a running
//! pod with a deferred resize, the attempt only makes room on its node.

use std::sync::Arc;

use corten_api::rules::conditions;
use corten_base::clock::{self, Instant};

use super::bind::PreBind;
use super::report::{Report, UNSCHEDULABLE};
use super::{Shell, devices};
use crate::core::assume::{Assumed, assume};
use crate::core::disruption::Budget;
use crate::core::explain::{NoFit, waits};
use crate::core::place::place;
use crate::core::pod::PodInfo;
use crate::core::preempt::resize::{self, Verdict};
use crate::core::preempt::{describe, preempt, still_waits};
use crate::queue::QueuedPod;

impl Shell {
    /// Tries to schedule the pod in `turn`. Returns how many pods were attempted, which is more than one if the pod's
    /// gang is attempted with it.
    pub(super) fn attempt(&mut self, turn: QueuedPod) -> usize {
        if turn.pod.deferred_resize.is_some() {
            self.attempt_resize(&turn.pod);
            return 1;
        }
        let Some(group) = turn.pod.group.clone() else {
            self.attempt_pod(&turn);
            return 1;
        };
        self.attempt_group(&group, turn)
    }

    /// Tries to schedule a single pod: starts its binding, or reports it as unschedulable. Returns whether it got a
    /// node.
    pub(super) fn attempt_pod(&mut self, turn: &QueuedPod) -> bool {
        let begin = Instant::now();
        let state = &mut self.state;
        let placement = place(&mut state.cluster, &turn.pod, &mut state.rng);
        self.metrics.algorithm(begin.elapsed());
        match &placement {
            Ok(slot) => {
                let assumed = assume(&mut state.cluster, &turn.pod, *slot, devices::complete);
                let (node, pre_binds) = self.pre_binds(assumed);
                self.metrics.attempt("scheduled", begin.elapsed());
                self.bind(turn, &node, pre_binds);
            }
            Err(no_fit) => {
                self.no_fit(&turn.pod, no_fit);
                self.release_devices(&turn.pod, no_fit);
                self.wait_for_change(std::slice::from_ref(turn), no_fit, no_fit.waits_for());
                self.metrics.attempt("unschedulable", begin.elapsed());
            }
        }
        placement.is_ok()
    }

    /// Evaluates the deferred resize of a running pod: reports that it fits, or tries to preempt pods on its node.
    fn attempt_resize(&mut self, pod: &Arc<PodInfo>) {
        let budgets: Vec<&Budget> = self.state.budgets.values().collect();
        match resize::evaluate(&self.state.cluster, pod, &budgets) {
            Some(Verdict::Fits) => {
                self.reporter.send_resize_fits(pod);
                // The pod leaves the queue when the watch shows its condition, so a write that fails is repeated.
                self.state.queue.retry(&pod.uid, Instant::now());
                return;
            }
            Some(Verdict::NoRoom {
                node,
                message,
                victims,
            }) => {
                if !victims.is_empty() {
                    self.metrics.preempted(victims.len());
                    self.displace_nominees(&node, pod.priority);
                }
                self.reporter.send_for_resize(Report {
                    nominated: Some(node),
                    victims,
                    ..self.report(pod, UNSCHEDULABLE, message)
                });
            }
            None => {}
        }
        let queue = &mut self.state.queue;
        queue.wait_for(&pod.uid, waits::ROOM, Instant::now());
    }

    /// Returns the assumed pod's node, and the pre-bind steps that write its volumes and devices.
    pub(super) fn pre_binds(&self, assumed: Assumed) -> (String, Vec<PreBind>) {
        let Assumed {
            pod,
            node,
            volumes,
            devices,
        } = assumed;
        // Volumes are bound before devices are reserved. If binding a volume fails, there is then no device allocation
        // that ties the pod to this node.
        let mut steps = Vec::from_iter(self.bind_volumes(&pod, &node, volumes));
        steps.extend(self.reserve_devices(&pod, &node, devices));
        (node, steps)
    }

    pub(super) fn bind(&mut self, turn: &QueuedPod, node: &str, pre_binds: Vec<PreBind>) {
        self.state.assumed.insert(turn.pod.uid.clone());
        self.binder.bind(&turn.pod, node, turn.added, pre_binds);
    }

    /// Puts the pods back in the queue as unschedulable, until one of the cluster changes in `events` occurs. `events`
    /// are `waits` flags.
    pub(super) fn wait_for_change(&mut self, turns: &[QueuedPod], no_fit: &NoFit, events: u8) {
        let queue = &mut self.state.queue;
        let now = Instant::now();
        let lacks_claim = no_fit.unusable_claim().is_some();
        for turn in turns {
            queue.wait_for(&turn.pod.uid, events, now);
            if turn.attempt == 1 && lacks_claim {
                // A pod whose first attempt failed because of a missing or unusable claim is retried without back-off.
                // A claim that is created together with its pod often arrives a moment later.
                queue.skip_backoff(&turn.pod.uid);
            }
        }
    }

    fn no_fit(&mut self, pod: &Arc<PodInfo>, no_fit: &NoFit) {
        let state = &mut self.state;
        let budgets: Vec<&Budget> = state.budgets.values().collect();
        let offset = state.cluster.next_search_offset();
        let may_preempt = pod.profile.preemption.for_pods;
        let preemption =
            may_preempt.then(|| preempt(&mut state.cluster, pod, no_fit, &budgets, offset));
        let message = no_fit.message(&state.cluster, preemption.as_ref().map(describe).as_deref());
        let mut report = self.report(pod, UNSCHEDULABLE, message);
        match preemption {
            Some(Ok(preemption)) => {
                self.metrics.preempted(preemption.victims.len());
                self.reserve(&mut report, preemption.node, preemption.victims);
            }
            _ if still_waits(&self.state.cluster, pod, no_fit) => {}
            _ => report.gives_up = self.give_up_nomination(pod),
        }
        let why = format!("{}: {}", pod.full_name(), report.message);
        self.log.failed(clock::host_now(), why);
        self.send(report);
    }

    /// Clears the pod's nomination, which would keep a node reserved for a pod that cannot use it. Returns whether the
    /// pod had a nominated node.
    pub(super) fn give_up_nomination(&mut self, pod: &PodInfo) -> bool {
        let state = &mut self.state;
        if state.cluster.clear_nomination(&pod.uid).is_some() {
            state.queue.wake(waits::ROOM | waits::PODS, Instant::now());
        }
        pod.nominated.is_some() && state.queue.set_nominated(&pod.uid, None).is_some()
    }

    /// Builds the report that sets an unscheduled pod's `PodScheduled` condition to `reason` and `message`. The report
    /// leaves the pod's nomination as it is.
    pub(super) fn report(
        &self,
        pod: &Arc<PodInfo>,
        reason: &'static str,
        message: String,
    ) -> Report {
        let message = corten_client::message::shortened(message);
        let cached = self.caches.pods.get(&pod.namespace, &pod.name);
        let old = cached
            .as_ref()
            .and_then(|cached| conditions::find(&cached.conditions, "PodScheduled"));
        let is_current = old.is_some_and(|old| {
            old.message.as_ref() == Some(&message)
                && old.observed_generation == Some(pod.generation)
        });
        // A pod whose ResourceClaims do not exist yet gets no condition, since kube-scheduler does not try such a pod
        // (`pkg/scheduler/framework/plugins/dynamicresources/dynamicresources.go`). Autoscalers would add nodes for a
        // pod that is marked unschedulable, and the write would conflict with the controller that creates the claims.
        let is_marked = old.is_some_and(|old| old.reason.as_deref() == Some(UNSCHEDULABLE));
        let is_untried =
            !is_marked && pod.group.is_none() && self.state.cluster.devices.lacks_claim_of(pod);
        Report {
            pod: Arc::clone(pod),
            reason,
            keeps_condition: is_current || is_untried,
            message,
            nominated: None,
            gives_up: false,
            victims: Vec::new(),
            gang: None,
        }
    }

    pub(super) fn send(&self, report: Report) {
        if !self.reporter.send(report) {
            self.metrics.dropped();
        }
    }

    /// Nominates the pod of `report` to `node`, where `victims` are to be preempted for it. Pods of lower priority lose
    /// their nominations to that node.
    pub(super) fn reserve(
        &mut self,
        report: &mut Report,
        node: String,
        victims: Vec<Arc<PodInfo>>,
    ) {
        let pod = &report.pod;
        self.displace_nominees(&node, pod.priority);
        let state = &mut self.state;
        let nominated = state.queue.set_nominated(&pod.uid, Some(&node));
        state
            .cluster
            .nominate(nominated.as_ref().unwrap_or(pod), &node);
        (report.nominated, report.victims) = (Some(node), victims);
    }

    /// Clears the nominations to `node` of the pods below `priority`.
    fn displace_nominees(&mut self, node: &str, priority: i32) {
        let state = &mut self.state;
        let displaced: Vec<Arc<PodInfo>> = state
            .cluster
            .nominated_to(node)
            .iter()
            .filter(|other| other.priority < priority)
            .cloned()
            .collect();
        for other in displaced {
            state.cluster.clear_nomination(&other.uid);
            state.queue.set_nominated(&other.uid, None);
            self.reporter.clear_nomination(&other);
        }
    }
}
