//! Preemption for a running pod whose in-place resize its node has deferred. Only CPU and memory count, because no other
//! resource can be resized. The messages are upstream's (`pkg/scheduler/framework/preemption/preemption.go`).
//!
//! Invariant: other pods with a deferred resize count with what their node has granted, as they do when the node decides.
//! So no pod is evicted for a resize that the node could already grant.

use std::sync::Arc;

use corten_api::rules::ConditionStatus;
use corten_api::rules::pod::{RESIZE_PENDING, SCHEDULER_EVALUATION_COMPLETED, condition};
use corten_api::rules::resize::Reason;
use k8s_openapi::api::core::v1::Pod;

use super::{Candidate, NEVER, candidates, has_victims_below, spare};
use crate::core::cluster::Cluster;
use crate::core::disruption::Budget;
use crate::core::explain::summary;
use crate::core::node::NodeInfo;
use crate::core::pod::PodInfo;
use crate::core::profile::Plugin;
use crate::core::resources::{Resources, Shortage, pod_granted_requests};

/// The `reason` of the condition `SchedulerEvaluationCompleted` for a deferred resize that fits.
pub const EVALUATED: &str = "DeferredPodResize";
const DISABLED: &str = "node had resize preemption disabled";
const NO_VICTIMS: &str = "No preemption victims found for pod resize";
const NOT_HELPFUL: &str = "Preemption is not helpful for pod resize";

/// A resize that a pod's node has deferred, because other pods hold the resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeferredResize {
    /// The requests that the pod holds until its node grants the resize.
    pub granted: Resources,
    /// Whether the pod's status says that the scheduler has found room for the resize.
    pub is_evaluated: bool,
}

/// What the scheduler decides about a deferred resize.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// The pod's node has room for the resize.
    Fits,
    /// The pod's node lacks room. `victims` is empty unless preempting them makes enough.
    NoRoom {
        node: String,
        message: String,
        victims: Vec<Arc<PodInfo>>,
    },
}

/// A simulation of the node of a resizing pod.
struct Room<'a> {
    pod: &'a PodInfo,
    node: &'a NodeInfo,
    allocatable: &'a Resources,
    /// The requests of the node's other pods, including those that are nominated to it.
    used: Resources,
}

impl DeferredResize {
    /// The deferred resize of `pod`. `None` if it has none, or has no node.
    pub fn of(pod: &Pod) -> Option<Self> {
        let reason = condition(pod, RESIZE_PENDING)?.reason.as_deref()?;
        let node = pod.spec.as_ref()?.node_name.as_deref()?;
        if reason != Reason::Deferred.name() || node.is_empty() {
            return None;
        }
        let evaluation = condition(pod, SCHEDULER_EVALUATION_COMPLETED);
        Some(Self {
            granted: pod_granted_requests(pod),
            is_evaluated: evaluation.is_some_and(|evaluation| {
                evaluation.status == ConditionStatus::True
                    && evaluation.reason.as_deref() == Some(EVALUATED)
                    && evaluation.observed_generation.unwrap_or(0)
                        == pod.metadata.generation.unwrap_or(0)
            }),
        })
    }
}

/// Decides whether the deferred resize of the placed `pod` fits its node, and otherwise which pods to preempt for it.
/// `None` if the node does not exist.
pub fn evaluate(cluster: &Cluster, pod: &PodInfo, budgets: &[&Budget]) -> Option<Verdict> {
    let node = cluster.node_of(&pod.uid)?;
    let slot = cluster.slot(&node.name)?;
    let spec = node.spec.as_ref()?;
    let mut room = Room {
        pod,
        node,
        allocatable: &spec.allocatable,
        used: Resources::default(),
    };
    for other in node.pods.values().filter(|other| other.uid != pod.uid) {
        room.used.add(held_by(other), 1);
    }
    for nominee in cluster.reservations.before(node, pod) {
        room.used.add(&nominee.requests, 1);
    }
    let mut message = if spec.disables_resize_preemption {
        refusal(DISABLED)
    } else if room.fits() || !pod.profile.filters.has(Plugin::NodeResourcesFit) {
        return Some(Verdict::Fits);
    } else {
        room.describe_shortages()
    };
    let mut victims = Vec::new();
    if pod.profile.preemption.for_pods {
        let is_too_large = room.shortages().any(|short| short.wanted > short.total);
        let found = if !pod.may_preempt {
            Err(NEVER.to_owned())
        } else if has_victims_below(node, pod.priority) {
            Err("not eligible due to a terminating pod on the assigned node.".to_owned())
        } else if spec.disables_resize_preemption || is_too_large {
            Err(refusal(NOT_HELPFUL))
        } else {
            room.find_victims(&candidates(cluster, slot, pod.priority), budgets)
        };
        let outcome = match found {
            Ok(chosen) => {
                victims = chosen;
                format!(
                    "found potential victims for pod resize on node {}, preempting {} victims",
                    node.name,
                    victims.len()
                )
            }
            Err(why) => why,
        };
        message = format!("{message} preemption: {outcome}");
    }
    Some(Verdict::NoRoom {
        node: node.name.clone(),
        message,
        victims,
    })
}

impl Room<'_> {
    fn shortages(&self) -> impl Iterator<Item = Shortage<'_>> {
        self.pod
            .requests
            .exceeding(self.allocatable, &self.used, &[])
            .filter(|short| matches!(short.name, "cpu" | "memory"))
    }

    fn fits(&self) -> bool {
        self.shortages().next().is_none()
    }

    fn describe_shortages(&self) -> String {
        let reasons = self
            .shortages()
            .map(|short| (format!("Insufficient {}", short.name), 1));
        summary(1, reasons)
    }

    /// Finds the fewest victims among `lower` that make room for the resize, or says why there are none.
    fn find_victims(
        &mut self,
        lower: &[Candidate<'_>],
        budgets: &[&Budget],
    ) -> Result<Vec<Arc<PodInfo>>, String> {
        if lower.is_empty() {
            return Err(refusal(NO_VICTIMS));
        }
        for candidate in lower {
            self.adjust(candidate, -1);
        }
        if !self.fits() {
            return Err(self.describe_shortages());
        }
        let (victims, _) = spare(lower, budgets, |candidate| {
            self.adjust(candidate, 1);
            let fits = self.fits();
            if !fits {
                self.adjust(candidate, -1);
            }
            fits
        });
        Ok(victims)
    }

    /// Adds the requests of the candidate's pods on this node, or subtracts them if `sign` is -1.
    fn adjust(&mut self, candidate: &Candidate<'_>, sign: i64) {
        for other in candidate {
            if self.node.pods.contains_key(&other.uid) {
                self.used.add(held_by(other), sign);
            }
        }
    }
}

/// The requests with which `pod` counts against the resize of another pod.
fn held_by(pod: &PodInfo) -> &Resources {
    match &pod.deferred_resize {
        Some(resize) => &resize.granted,
        None => &pod.requests,
    }
}

/// The summary for a resize whose only possible node is refused for `reason`.
fn refusal(reason: &str) -> String {
    summary(1, [(reason.to_owned(), 1)])
}
