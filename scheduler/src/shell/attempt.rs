//! One scheduling attempt: assume and bind the pod, or report it unschedulable and try preemption.

use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;

use super::Shell;
use super::report::Report;
use crate::core::disruption::Budget;
use crate::core::explain::{NoFit, waits};
use crate::core::place::place;
use crate::core::pod::PodInfo;
use crate::core::preempt::{Preemption, preempt, still_waits};
use crate::queue::QueuedPod;

impl Shell {
    pub(super) fn attempt(&mut self, turn: &QueuedPod) {
        let begin = Instant::now();
        let state = &mut self.state;
        let placement = place(
            &mut state.cluster,
            &turn.pod,
            &state.options,
            &mut state.rng,
        );
        self.metrics.algorithm(begin.elapsed());
        match placement {
            Ok(slot) => {
                // Volumes first: if they fail, no allocation ties the pod to this node.
                let mut pre_binds = Vec::from_iter(self.assume_volumes(&turn.pod, slot));
                pre_binds.extend(self.assume_devices(&turn.pod, slot));
                let state = &mut self.state;
                let node = state.cluster.node(slot).name.clone();
                state.cluster.add_pod(&turn.pod, &node);
                state.assumed.insert(turn.pod.uid.clone());
                self.metrics.attempt("scheduled", begin.elapsed());
                self.binder.bind(&turn.pod, &node, turn.added, pre_binds);
            }
            Err(no_fit) => {
                self.no_fit(&turn.pod, &no_fit);
                self.release_devices(&turn.pod, &no_fit);
                if turn.attempt == 1 && no_fit.unusable_claim().is_some() {
                    // A claim that is created together with its pod often arrives a moment later.
                    self.state.queue.skip_backoff(&turn.pod.uid);
                }
                self.metrics.attempt("unschedulable", begin.elapsed());
            }
        }
    }

    fn no_fit(&mut self, pod: &Arc<PodInfo>, no_fit: &NoFit) {
        let now = Instant::now();
        let state = &mut self.state;
        let budgets: Vec<&Budget> = state.budgets.values().collect();
        let offset = state.cluster.next_search_offset();
        let preemption = preempt(&mut state.cluster, pod, no_fit, &budgets, offset);
        let gives_up = preemption.is_err()
            && pod.nominated.is_some()
            && !still_waits(&state.cluster, pod, no_fit);
        if gives_up {
            // Otherwise the node would stay reserved for a pod that cannot use it.
            state.cluster.clear_nomination(&pod.uid);
            state.queue.set_nominated(&pod.uid, None);
            state.queue.wake(waits::ROOM | waits::PODS, now);
        }
        state.queue.wait_for(&pod.uid, no_fit.waits_for(), now);
        let mut report = Report {
            pod: Arc::clone(pod),
            message: no_fit.message(
                &state.cluster,
                preemption.as_ref().err().map(String::as_str),
            ),
            nominated: None,
            victims: Vec::new(),
            gives_up,
            already_reported: false,
        };
        match preemption {
            Ok(preemption) => {
                self.metrics.preempted(preemption.victims.len());
                self.reserve(pod, &preemption);
                report.nominated = Some(preemption.node);
                report.victims = preemption.victims;
            }
            Err(_) => {
                report.already_reported = !gives_up && self.was_reported(pod, &report.message)
            }
        }
        let why = format!("{}: {}", pod.full_name(), report.message);
        self.log.failed(Timestamp::now(), why);
        if !self.reporter.send(report) {
            self.metrics.dropped();
        }
    }

    /// Nominates the pod to the node and clears lower-priority nominations there.
    fn reserve(&mut self, pod: &Arc<PodInfo>, preemption: &Preemption) {
        let state = &mut self.state;
        let displaced: Vec<Arc<PodInfo>> = state
            .cluster
            .nominated_to(&preemption.node)
            .iter()
            .filter(|other| other.priority < pod.priority)
            .cloned()
            .collect();
        for other in displaced {
            state.cluster.clear_nomination(&other.uid);
            state.queue.set_nominated(&other.uid, None);
            self.reporter.clear_nomination(&other);
        }
        let nominated = state.queue.set_nominated(&pod.uid, Some(&preemption.node));
        state
            .cluster
            .nominate(nominated.as_ref().unwrap_or(pod), &preemption.node);
    }

    /// Whether the pod's condition already has this message.
    fn was_reported(&self, pod: &PodInfo, message: &str) -> bool {
        let cached = self.caches.pods.get(&pod.namespace, &pod.name);
        cached.is_some_and(|cached| cached.unschedulable.as_deref() == Some(message))
    }
}
