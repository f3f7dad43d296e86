//! Caches label and taint checks per (`StaticSpec`, node) until the node changes, because the pods of a workload repeat
//! the same checks. Invariant: a cached verdict equals the current result of `evaluate`.

use std::collections::HashMap;

use corten_api::rules::TaintEffect;
use corten_api::rules::keys::TAINT_UNSCHEDULABLE;
use corten_api::rules::taint::is_tolerated;
use k8s_openapi::api::core::v1::Taint;

use super::eviction;
use super::hashed::Hashed;
use super::node::{NodeInfo, NodeSpec};
use super::pod::StaticSpec;
use super::profile::Plugin;

/// The most distinct `StaticSpec`s (a pod's node affinity, tolerations, required features and profile) whose results
/// are cached. Each costs 16 bytes per node.
const CLASSES_LIMIT: usize = 512;

/// The result of the label and taint checks for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the node matches the pod's node selector and required node affinity.
    pub selected: bool,
    /// No untolerated taint forbids scheduling.
    pub tolerated: bool,
    /// The first filter on the cordon, taints or labels that the pod's profile has and that refuses the node.
    pub refusal: Option<Refusal>,
    /// The node declares the features that the pod needs.
    pub capable: bool,
    /// The number of the node's `PreferNoSchedule` taints that the pod does not tolerate.
    pub soft_taints: u16,
    /// The sum of the weights of the preferred node affinity terms that the node matches: the pod's and its profile's.
    pub preference: i32,
}

/// Why a node's cordon, taints or labels keep a pod off it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Cordon,
    Taint,
    /// The node does not match the node affinity that the pod's profile adds.
    AddedAffinity,
    NodeAffinity,
}

impl Verdict {
    /// Whether the node's labels, taints, cordon and declared features let the pod run on it.
    pub fn allows(&self) -> bool {
        self.refusal.is_none() && self.capable
    }
}

impl StaticSpec {
    /// Checks a node's labels and taints.
    pub fn evaluate(&self, name: &str, node: &NodeSpec) -> Verdict {
        let cordon = || Taint {
            key: TAINT_UNSCHEDULABLE.to_owned(),
            effect: TaintEffect::NoSchedule.to_string(),
            ..Taint::default()
        };
        let added = self.added_affinity.as_deref();
        let is_open = !node.unschedulable || self.tolerates(&cordon());
        let tolerated = self.untolerated(node).is_none();
        let is_selected_by_profile = added
            .and_then(|added| added.required.as_ref())
            .is_none_or(|terms| terms.iter().any(|term| term.matches(name, &node.labels)));
        let selected = self.required.matches(name, &node.labels);
        let checks = [
            (is_open, Plugin::NodeUnschedulable, Refusal::Cordon),
            (tolerated, Plugin::TaintToleration, Refusal::Taint),
            (
                is_selected_by_profile,
                Plugin::NodeAffinity,
                Refusal::AddedAffinity,
            ),
            (selected, Plugin::NodeAffinity, Refusal::NodeAffinity),
        ];
        let failed = checks
            .into_iter()
            .find(|(passes, plugin, _)| !passes && self.filters.has(*plugin));
        let preferences = self
            .preferred
            .iter()
            .chain(added.into_iter().flat_map(|added| &added.preferred))
            .filter(|(_, term)| term.matches(name, &node.labels));
        Verdict {
            selected,
            tolerated,
            refusal: failed.map(|(.., refusal)| refusal),
            capable: self.has_features(node),
            soft_taints: self.soft_taints(node),
            preference: preferences
                .map(|(weight, _)| *weight)
                .fold(0, i32::saturating_add),
        }
    }

    /// Whether a node declares the features that the pod needs, or the pod's profile does not check that.
    pub fn has_features(&self, node: &NodeSpec) -> bool {
        let is_declared = |wanted: &&str| node.features.iter().any(|declared| declared == wanted);
        self.features.iter().all(is_declared) || !self.filters.has(Plugin::NodeDeclaredFeatures)
    }

    /// The first `NoSchedule` or `NoExecute` taint of the node that the pod does not tolerate.
    pub fn untolerated<'a>(&self, node: &'a NodeSpec) -> Option<&'a Taint> {
        node.taints.iter().find(|taint| {
            matches!(
                TaintEffect::parse(&taint.effect),
                TaintEffect::NoSchedule | TaintEffect::NoExecute
            ) && !self.tolerates(taint)
        })
    }

    fn soft_taints(&self, node: &NodeSpec) -> u16 {
        let soft = node.taints.iter().filter(|taint| {
            taint.effect == TaintEffect::PreferNoSchedule && !self.tolerates(taint)
        });
        u16::try_from(soft.count()).unwrap_or(u16::MAX)
    }

    fn tolerates(&self, taint: &Taint) -> bool {
        is_tolerated(&self.tolerations.0, taint)
    }
}

#[derive(Clone, Debug, Default)]
struct Class {
    verdicts: Vec<Option<Verdict>>,
    last_used: u64,
}

/// A cache of the results of label and taint checks, for each node and each distinct set of pod constraints.
#[derive(Clone, Debug, Default)]
pub struct Statics {
    classes: HashMap<Hashed<StaticSpec>, Class>,
    clock: u64,
    /// The value of `clock` at the last call of `forget_idle`.
    swept: u64,
}

/// The cached results of the label and taint checks on all nodes, for pods that have the same `StaticSpec`.
pub struct Verdicts<'a> {
    spec: &'a StaticSpec,
    class: &'a mut Class,
}

impl Verdicts<'_> {
    /// The result of the label and taint checks for the node in `slot`, from the cache if possible. A node that does
    /// not exist fails every check.
    pub fn of(&mut self, slot: usize, node: &NodeInfo) -> Verdict {
        if let Some(Some(verdict)) = self.class.verdicts.get(slot) {
            return *verdict;
        }
        let verdict = match &node.spec {
            Some(spec) => self.spec.evaluate(&node.name, spec),
            None => Verdict {
                selected: false,
                tolerated: false,
                refusal: Some(Refusal::NodeAffinity),
                capable: false,
                soft_taints: 0,
                preference: 0,
            },
        };
        if self.class.verdicts.len() <= slot {
            self.class.verdicts.resize(slot + 1, None);
        }
        self.class.verdicts[slot] = Some(verdict);
        verdict
    }
}

impl Statics {
    /// The cached label and taint checks for pods with the constraints `spec`. Adds a cache entry if there is none.
    pub fn of<'a>(&'a mut self, spec: &'a Hashed<StaticSpec>) -> Verdicts<'a> {
        self.clock += 1;
        if !self.classes.contains_key(spec) {
            self.make_room();
            self.classes.insert(spec.clone(), Class::default());
        }
        let class = self.classes.get_mut(spec).expect("just made sure of it");
        class.last_used = self.clock;
        Verdicts { spec, class }
    }

    /// Invalidates the cached label and taint checks for the node in `slot`, after that node changed.
    pub fn forget_node(&mut self, slot: usize) {
        for class in self.classes.values_mut() {
            if let Some(verdict) = class.verdicts.get_mut(slot) {
                *verdict = None;
            }
        }
    }

    /// Drops the cached label and taint checks that no pod has used since the last call.
    pub fn forget_idle(&mut self) {
        let swept = std::mem::replace(&mut self.swept, self.clock);
        self.classes.retain(|_, class| class.last_used > swept);
    }

    fn make_room(&mut self) {
        let classes = self.classes.iter();
        let entries = classes.map(|(spec, class)| (class.last_used, spec.bytes()));
        if let Some(cutoff) = eviction::cutoff(entries, CLASSES_LIMIT) {
            self.classes.retain(|_, class| class.last_used > cutoff);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_spec_is_dropped() {
        let mut statics = Statics::default();
        statics.of(&Hashed::new(StaticSpec::default()));
        for kept in [1, 0] {
            statics.forget_idle();
            assert_eq!(statics.classes.len(), kept);
        }
    }
}
