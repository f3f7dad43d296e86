//! Tracks the resources allocated to each pod on the node, and decides requests for in-place resizes. One task owns
//! this state, so two requests cannot claim the same capacity.
//!
//! Invariant: an allocation is on disk before the pod's worker receives it, and before the pod spec that requests it
//! is.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::pod::{is_active, is_terminal};
use corten_api::rules::qos::QosClass;
use corten_api::rules::resize::{Reason, decide, grows};
use corten_client::events::EventKind;
use k8s_openapi::api::core::v1::Pod;

use super::Workers;
use crate::cpus;
use crate::pod::Event;
use crate::pod::resize::{Allocation, Pending, Verdict, message};
use crate::traits::PodRef;
use crate::worker;
use crate::worker::context::NodeContext;

/// How often deferred resizes are retried when no pod changes.
pub(super) const RETRY: Duration = Duration::from_secs(10);

/// The resource allocations of this node.
pub(super) struct Allocator {
    context: Arc<NodeContext>,
    workers: Workers,
    admitted: BTreeMap<String, AdmittedPod>,
}

/// An admitted pod and its allocation.
struct AdmittedPod {
    /// The pod as the API has it, with the desired resources in its spec.
    pod: Arc<Pod>,
    allocation: Allocation,
    /// Whether the pod's spec asks for other resources than are allocated. The value is cached, because each event of
    /// any pod needs it for all pods.
    differs: bool,
    pending: Option<Pending>,
    /// When the pod's pending resize was requested, on the agent's monotonic clock.
    since: Duration,
}

impl AdmittedPod {
    fn needs_resize(&self) -> bool {
        self.differs && is_active(&self.pod)
    }

    fn set_pod(&mut self, pod: &Arc<Pod>) {
        self.differs = Allocation::of(pod) != self.allocation;
        self.pod = pod.clone();
    }
}

impl Allocator {
    pub(super) fn new(context: Arc<NodeContext>, workers: Workers) -> Self {
        Self {
            context,
            workers,
            admitted: BTreeMap::new(),
        }
    }

    /// Adds a pod with its checkpointed allocation or, for a new pod, its desired resources.
    pub(super) fn hold(&mut self, pod: &Arc<Pod>, allocation: Allocation) {
        let admitted = AdmittedPod {
            differs: Allocation::of(pod) != allocation,
            allocation,
            pending: Pending::shown(pod),
            since: self.context.now().mono,
            pod: pod.clone(),
        };
        self.admitted.insert(PodRef::of(pod).uid, admitted);
    }

    /// The last recorded version of an admitted pod.
    pub(super) fn pod(&self, uid: &str) -> Option<&Pod> {
        self.admitted.get(uid).map(|admitted| &*admitted.pod)
    }

    pub(super) fn forget(&mut self, uid: &str) {
        self.admitted.remove(uid);
    }

    /// Records a new version of an admitted pod. The next [`Allocator::settle`] evaluates its resize.
    pub(super) fn record(&mut self, pod: &Arc<Pod>) {
        if let Some(admitted) = self.admitted.get_mut(&PodRef::of(pod).uid) {
            if !admitted.needs_resize() {
                admitted.since = self.context.now().mono;
            }
            admitted.set_pod(pod);
        }
    }

    /// Whether any resize is pending.
    pub(super) fn has_waiting(&self) -> bool {
        self.admitted.values().any(AdmittedPod::needs_resize)
    }

    /// All pods on the node that hold resources, except the pod with this `uid`. Each has its allocated resources in
    /// place of the desired ones.
    pub(super) fn others(&self, uid: &str) -> Vec<Arc<Pod>> {
        let workers = self.workers.read();
        let counted = workers
            .iter()
            .filter(|(other, _)| *other != uid)
            .filter_map(|(other, worker)| Some((other, worker.counted()?)));
        counted
            .filter(|(_, pod)| !is_terminal(pod))
            // Skip a pod whose API object is gone. It no longer has an allocation, though its worker may still be
            // stopping it.
            .filter_map(|(other, pod)| Some(self.admitted.get(other)?.allocation.onto(&pod)))
            .collect()
    }

    /// Evaluates all pending resizes in priority order and notifies the workers.
    pub(super) async fn settle(&mut self) {
        let mut uids: Vec<(Rank, String)> = self
            .admitted
            .iter()
            .filter(|(_, admitted)| admitted.needs_resize() || admitted.pending.is_some())
            .map(|(uid, admitted)| (rank(admitted), uid.clone()))
            .collect();
        uids.sort();
        for (_, uid) in uids {
            if let Some(verdict) = self.evaluate(&uid) {
                let worker = self.workers.read().get(&uid).cloned();
                if let Some(worker) = worker {
                    worker.send(Event::Resize(verdict)).await;
                }
            }
        }
    }

    /// Decides the requested resize of the pod with this `uid`. Returns `None` if the verdict has not changed, or the
    /// new allocation could not be saved.
    fn evaluate(&mut self, uid: &str) -> Option<Verdict> {
        let others = self.others(uid);
        let admitted = self.admitted.get_mut(uid)?;
        if !admitted.needs_resize() {
            return admitted.pending.take().map(|_| Verdict::Settled);
        }
        let context = self.context.clone();
        let pod = admitted.pod.clone();
        let now = admitted.allocation.onto(&pod);
        let others: Vec<&Pod> = others.iter().map(|other| &**other).collect();
        let generation = pod.metadata.generation;
        let pinned = context
            .cpus
            .as_ref()
            .map(|_| cpus::check_resize(&now, &pod));
        let decision = match pinned {
            Some(Err(why)) => Err((Reason::Infeasible, why)),
            _ => decide(&context.allocatable, &others, &now, &pod),
        };
        match decision {
            Ok(()) => {
                let allocation = Allocation::of(&pod);
                if !keep(&context, &pod, &allocation) {
                    return None;
                }
                admitted.allocation = allocation.clone();
                admitted.differs = false;
                admitted.pending = None;
                let text = message("started", &pod, generation, None);
                let api = &context.api;
                api.event(&pod, None, EventKind::Normal, "ResizeStarted", &text);
                Some(Verdict::Allocated {
                    allocation,
                    generation,
                })
            }
            Err((reason, why)) => {
                let pending = Pending {
                    reason,
                    message: why,
                    generation,
                };
                if admitted.pending.as_ref() == Some(&pending) {
                    return None;
                }
                keep(&context, &pod, &admitted.allocation);
                let why = Some(pending.message.as_str());
                let text = message(reason.name(), &pod, generation, why);
                let api = &context.api;
                api.event(&pod, None, EventKind::Warning, reason.event(), &text);
                admitted.pending = Some(pending.clone());
                Some(Verdict::Pending(pending))
            }
        }
    }
}

/// Saves a pod's resource allocation to disk. Returns `false` on failure, and the allocation must then not be granted.
fn keep(context: &NodeContext, pod: &Pod, allocation: &Allocation) -> bool {
    let reference = PodRef::of(pod);
    let written = worker::write_allocation(&context.paths.pod_dir(&reference.uid), allocation);
    if let Err(error) = &written {
        tracing::error!(pod = %reference, %error, "cannot checkpoint the pod's resource allocation");
    }
    written.is_ok()
}

/// The sort key for pending pod resizes. Resizes that do not grow come first, and the rest is ordered by priority,
/// preemption policy, QoS class and waiting time. A pod that never preempts comes later, so that it does not take the
/// room that the scheduler has freed for another pod.
type Rank = (bool, Reverse<i32>, bool, bool, Duration);

fn rank(admitted: &AdmittedPod) -> Rank {
    let pod = &admitted.pod;
    let spec = pod.spec.as_ref();
    let priority = spec.and_then(|spec| spec.priority);
    let policy = spec.and_then(|spec| spec.preemption_policy.as_deref());
    (
        grows(&admitted.allocation.onto(pod), pod),
        Reverse(priority.unwrap_or(0)),
        policy == Some("Never"),
        QosClass::of(pod) != QosClass::Guaranteed,
        admitted.since,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(cpu: &str, memory: &str) -> Pod {
        let requests = json!({"cpu": cpu, "memory": memory});
        let container = json!({"name": "c", "resources": {"requests": requests}});
        serde_json::from_value(json!({"metadata": {}, "spec": {"containers": [container]}}))
            .expect("a pod")
    }

    #[test]
    fn pending_resizes_are_ranked() {
        let admitted = |cpu: &str, priority: i32, seconds: u64| {
            let mut desired = pod(cpu, "100");
            if let Some(spec) = &mut desired.spec {
                spec.priority = Some(priority);
            }
            AdmittedPod {
                allocation: Allocation::of(&pod("200m", "100")),
                differs: true,
                pod: Arc::new(desired),
                pending: None,
                since: Duration::from_secs(seconds),
            }
        };
        let mut guaranteed = admitted("300m", 5, 9);
        let mut pod = (*guaranteed.pod).clone();
        for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
            let resources = container.resources.get_or_insert_default();
            resources.limits = resources.requests.clone();
        }
        guaranteed.pod = Arc::new(pod);
        let mut never_preempts = admitted("300m", 5, 0);
        let spec = Arc::make_mut(&mut never_preempts.pod).spec.as_mut();
        spec.expect("a spec").preemption_policy = Some("Never".to_owned());
        let order = [
            admitted("100m", 0, 9), // shrinks
            admitted("300m", 7, 9),
            guaranteed,
            admitted("300m", 5, 1),
            admitted("300m", 5, 2),
            never_preempts,
            admitted("300m", 0, 0),
        ];
        let ranks: Vec<Rank> = order.iter().map(rank).collect();
        assert!(ranks.is_sorted(), "{ranks:?}");
        assert!(order.iter().all(AdmittedPod::needs_resize));
    }

    #[test]
    fn each_version_of_a_pod_decides_whether_it_needs_a_resize() {
        let first = Arc::new(pod("200m", "100"));
        let mut admitted = AdmittedPod {
            allocation: Allocation::of(&first),
            differs: false,
            pod: first.clone(),
            pending: None,
            since: Duration::ZERO,
        };
        admitted.set_pod(&Arc::new(pod("300m", "100")));
        assert!(admitted.needs_resize());
        admitted.set_pod(&first);
        assert!(!admitted.needs_resize());
    }
}
