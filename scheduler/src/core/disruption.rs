//! PodDisruptionBudgets as the scheduler's preemption sees them. The allowed disruptions are read from each budget's
//! status, which is never written here.

use std::collections::HashSet;

use corten_api::rules::MetaExt;
use corten_api::rules::selector;
use corten_api::selector::LabelSelector;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::pod::PodInfo;

/// A PodDisruptionBudget and its remaining allowed disruptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Budget {
    pub namespace: String,
    pub selector: LabelSelector,
    pub allowed: i32,
    /// The names of the pods in `status.disruptedPods`, whose disruption the budget has already counted.
    pub disrupted: HashSet<String>,
}

impl Budget {
    /// Converts a PodDisruptionBudget. A budget without a selector protects no pod, and one with an empty selector
    /// protects all pods of its namespace.
    pub fn read(budget: &PodDisruptionBudget) -> Self {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let status = budget.status.as_ref();
        let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
        Self {
            namespace: budget.metadata.namespace().to_owned(),
            selector: selector::compile(selector),
            allowed: status
                .and_then(|status| status.disruptions_allowed)
                .unwrap_or(0),
            disrupted: disrupted
                .into_iter()
                .flat_map(|pods| pods.keys().cloned())
                .collect(),
        }
    }

    /// Counts the eviction of a pod that the budget's status does not show yet.
    pub(super) fn charge(&mut self, pod: &PodInfo) {
        self.allowed -= i32::from(self.covers(pod));
    }

    fn covers(&self, pod: &PodInfo) -> bool {
        self.namespace == pod.namespace
            && self.selector.matches(&pod.labels)
            && !self.disrupted.contains(&pod.name)
    }
}

/// For each pod, whether evicting it after the preceding ones would violate a budget.
pub(super) fn violations<'a>(
    pods: impl Iterator<Item = &'a PodInfo>,
    budgets: &[&Budget],
) -> Vec<bool> {
    let mut left: Vec<i32> = budgets.iter().map(|budget| budget.allowed).collect();
    pods.map(|pod| {
        let mut violates = false;
        for (budget, left) in budgets.iter().zip(&mut left) {
            if budget.covers(pod) {
                *left -= 1;
                violates |= *left < 0;
            }
        }
        violates
    })
    .collect()
}
