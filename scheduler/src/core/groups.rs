//! Per-node counts of matching pods, which the scheduler maintains incrementally for affinity and topology spread. A
//! group is the set of pods that match one criterion. It is counted on first use, and evicted when it is idle or many
//! newer groups are in use.
//!
//! Invariant: a group's counts equal those of a fresh scan. Index keys of namespace and label (anchors) avoid the scan:
//! counting visits only the nodes that have a pod with the group's rarest anchor, and a pod visits only the groups that
//! are indexed under one of its anchors.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::Hash;

use corten_api::rules::selector::LabelMap;

use super::anchor::Anchor;
use super::eviction;
use super::hashed::Hashed;
use super::node::NodeInfo;
use super::pod::{PodInfo, PodSelector, Siblings, Term};

/// The most groups of matching pods whose per-node counts the scheduler caches.
const GROUPS_LIMIT: usize = 1_024;

/// How many pods each node has, by slot. Nodes without any are left out.
pub type PerNode = BTreeMap<usize, u32>;

/// Labels of namespaces, for terms that select namespaces.
pub type Namespaces = HashMap<String, LabelMap>;

/// The criterion by which pods belong to a group that is counted per node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Pods that match all of these selectors. Terminating pods count, because they are still on the node.
    Selected(Vec<Hashed<PodSelector>>),
    /// Pods counted for topology spread, which ignores terminating pods.
    Siblings(Siblings),
    /// Pods that have this required anti-affinity term.
    Avoiding(Term),
    /// Pods that have this required affinity term. Its weight in the score depends on the profile of the pending pod.
    Requiring(Term),
    /// Pods that have this weighted affinity or anti-affinity term.
    Preferring(i32, Term),
}

impl PodSelector {
    /// Whether the selector matches the namespace and the labels of `pod`.
    pub fn selects(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        let named = self.namespaces.binary_search(&pod.namespace).is_ok();
        let in_scope = named
            || self.namespace_selector.as_ref().is_some_and(|selector| {
                selector.is_everything()
                    || namespaces
                        .get(&pod.namespace)
                        .is_some_and(|labels| selector.matches(labels))
            });
        in_scope && self.selector.matches(&pod.labels)
    }
}

impl Siblings {
    /// Whether `pod` is among the pods that this topology spread constraint counts.
    pub fn include(&self, pod: &PodInfo) -> bool {
        match self {
            Self::Selected {
                namespace,
                selector,
            } => *namespace == pod.namespace && selector.matches(&pod.labels),
            Self::Owned { uid } => pod.owner.as_ref() == Some(uid),
        }
    }
}

impl Kind {
    /// Roughly how many bytes of memory the selectors of this criterion take.
    fn bytes(&self) -> usize {
        match self {
            Self::Selected(all) => all.iter().map(Hashed::bytes).sum(),
            Self::Siblings(Siblings::Selected { selector, .. }) => selector.bytes(),
            Self::Siblings(Siblings::Owned { .. }) => 0,
            Self::Avoiding(term) | Self::Requiring(term) | Self::Preferring(_, term) => {
                term.pods.bytes()
            }
        }
    }

    /// Returns the index keys (anchors, made of namespace and label) under which this criterion's pods can be found.
    /// Every pod that the criterion's selectors match has all of these keys. There is at least one.
    fn anchors(&self) -> Vec<Anchor> {
        match self {
            Self::Selected(all) if !all.is_empty() => {
                all.iter().flat_map(|it| Anchor::of_selector(it)).collect()
            }
            Self::Siblings(Siblings::Selected {
                namespace,
                selector,
            }) => Anchor::of_labels(Some(namespace), selector),
            Self::Avoiding(term) | Self::Requiring(term) | Self::Preferring(_, term) => {
                Anchor::of_selector(&term.pods)
            }
            Self::Selected(_) | Self::Siblings(Siblings::Owned { .. }) => vec![Anchor::of_all()],
        }
    }
}

#[derive(Clone, Debug)]
struct Group {
    per_node: PerNode,
    last_used: u64,
    anchor: Anchor,
}

/// Groups of counted pods by their criterion. Each group is also indexed under one of its anchors (keys of namespace
/// and label).
#[derive(Clone, Debug, Default)]
struct Filed {
    groups: HashMap<Kind, Group>,
    by_anchor: HashMap<Anchor, HashSet<Kind>>,
}

impl Filed {
    fn entry(&mut self, kind: &Kind) -> &mut Group {
        if !self.groups.contains_key(kind) {
            // Index the group under its least used anchor, because the selectors of a Helm release share most of their
            // labels.
            let filed = |anchor: &Anchor| self.by_anchor.get(anchor).map_or(0, HashSet::len);
            let anchor = kind
                .anchors()
                .into_iter()
                .min_by_key(filed)
                .expect("a kind has an anchor");
            self.by_anchor
                .entry(anchor)
                .or_default()
                .insert(kind.clone());
            let group = Group {
                per_node: PerNode::new(),
                last_used: 0,
                anchor,
            };
            self.groups.insert(kind.clone(), group);
        }
        self.groups.get_mut(kind).expect("just made sure of it")
    }

    fn remove(&mut self, kind: &Kind) {
        let Some(Group { anchor, .. }) = self.groups.remove(kind) else {
            return;
        };
        let kinds = self.by_anchor.entry(anchor).or_default();
        kinds.remove(kind);
        if kinds.is_empty() {
            self.by_anchor.remove(&anchor);
        }
    }

    fn retain(&mut self, keep: impl Fn(&Kind, &Group) -> bool) {
        self.groups.retain(|kind, group| keep(kind, group));
        self.by_anchor.retain(|_, kinds| {
            kinds.retain(|kind| self.groups.contains_key(kind));
            !kinds.is_empty()
        });
    }
}

/// The scheduler's per-node counts for all groups of pods that affinity terms and spread constraints refer to.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    counted: Filed,
    /// For each affinity or anti-affinity term of placed pods, how many pods on each node have it. An entry is never
    /// evicted while a pod has the term.
    declared: Filed,
    /// Per-node counts of the pods that are not terminating, by the UID of their controller. They are kept apart
    /// because nearly every pod is spread by them, and a large cluster has more controllers than the cache of groups
    /// holds.
    owned: HashMap<String, PerNode>,
    /// Per-node counts of all pods by anchor (a key of namespace and label). `None` until the first group is counted,
    /// so a cluster without selectors does not pay for this index.
    anchored: Option<HashMap<Anchor, PerNode>>,
    clock: u64,
    /// The value of `clock` at the last call of `forget_idle`.
    swept: u64,
    /// How often a selector was matched against a pod.
    #[cfg(test)]
    pub(super) matches: usize,
}

impl Groups {
    /// How many placed pods on each node match `kind`. The counts are computed on first use and then cached.
    pub fn count(&mut self, kind: &Kind, nodes: &[NodeInfo], namespaces: &Namespaces) -> &PerNode {
        static NONE: PerNode = PerNode::new();
        if let Kind::Siblings(Siblings::Owned { uid }) = kind {
            return self.owned.get(uid).unwrap_or(&NONE);
        }
        if !self.counted.groups.contains_key(kind) {
            self.make_room();
            let anchored = self.anchored.get_or_insert_with(|| by_anchor(nodes));
            let each = kind
                .anchors()
                .into_iter()
                .map(|it| anchored.get(&it).unwrap_or(&NONE));
            let group = self.counted.entry(kind);
            for slot in each.min_by_key(|it| it.len()).unwrap_or(&NONE).keys() {
                for pod in nodes[*slot].pods.values() {
                    #[cfg(test)]
                    {
                        self.matches += 1;
                    }
                    if counts(kind, pod, namespaces) {
                        change(&mut group.per_node, *slot, 1);
                    }
                }
            }
        }
        self.clock += 1;
        let group = self.counted.entry(kind);
        group.last_used = self.clock;
        &group.per_node
    }

    /// Terms of placed pods that may select `pod`, and how many pods on each node have them.
    pub fn declared(&self, pod: &PodInfo) -> impl Iterator<Item = (&Kind, &PerNode)> + use<'_> {
        let Filed { groups, by_anchor } = &self.declared;
        let anchors = (!groups.is_empty()).then(|| Anchor::of_pod(pod));
        let kinds = anchors
            .into_iter()
            .flatten()
            .filter_map(|it| by_anchor.get(&it));
        kinds.flatten().map(|kind| (kind, &groups[kind].per_node))
    }

    /// Updates all counts after `pod` was added to the node in `slot` (`sign` is 1) or removed from it (`sign` is -1).
    pub fn adjust(&mut self, pod: &PodInfo, slot: usize, sign: i32, namespaces: &Namespaces) {
        if let Some(uid) = pod.owner.as_ref().filter(|_| !pod.terminating) {
            change_in(&mut self.owned, uid, slot, sign);
        }
        if let Some(anchored) = &mut self.anchored {
            let Filed { groups, by_anchor } = &mut self.counted;
            for anchor in Anchor::of_pod(pod) {
                change_in(anchored, &anchor, slot, sign);
                for kind in by_anchor.get(&anchor).into_iter().flatten() {
                    #[cfg(test)]
                    {
                        self.matches += 1;
                    }
                    if counts(kind, pod, namespaces)
                        && let Some(group) = groups.get_mut(kind)
                    {
                        change(&mut group.per_node, slot, sign);
                    }
                }
            }
        }
        for kind in declared_kinds(pod) {
            let per_node = &mut self.declared.entry(&kind).per_node;
            change(per_node, slot, sign);
            if per_node.is_empty() {
                self.declared.remove(&kind);
            }
        }
    }

    /// Drops the cached pod counts that depend on namespace labels. Call it after the labels of a namespace changed.
    pub fn forget_namespace_selectors(&mut self) {
        self.counted.retain(|kind, _| match kind {
            Kind::Selected(selectors) => selectors
                .iter()
                .all(|selector| selector.namespace_selector.is_none()),
            _ => true,
        });
    }

    /// Drops the cached pod counts that were not asked for since the last call.
    pub fn forget_idle(&mut self) {
        let swept = std::mem::replace(&mut self.swept, self.clock);
        self.counted.retain(|_, group| group.last_used > swept);
    }

    fn make_room(&mut self) {
        let groups = self.counted.groups.iter();
        let entries = groups.map(|(kind, group)| (group.last_used, kind.bytes()));
        if let Some(cutoff) = eviction::cutoff(entries, GROUPS_LIMIT) {
            self.counted.retain(|_, group| group.last_used > cutoff);
        }
    }
}

fn by_anchor(nodes: &[NodeInfo]) -> HashMap<Anchor, PerNode> {
    let mut anchored = HashMap::new();
    for (slot, node) in nodes.iter().enumerate() {
        for anchor in node.pods.values().flat_map(|pod| Anchor::of_pod(pod)) {
            change_in(&mut anchored, &anchor, slot, 1);
        }
    }
    anchored
}

fn change(per_node: &mut PerNode, slot: usize, sign: i32) {
    let count = per_node.entry(slot).or_default();
    *count = count.saturating_add_signed(sign);
    if *count == 0 {
        per_node.remove(&slot);
    }
}

fn change_in<K: Clone + Eq + Hash>(all: &mut HashMap<K, PerNode>, key: &K, slot: usize, sign: i32) {
    let per_node = all.entry(key.clone()).or_default();
    change(per_node, slot, sign);
    if per_node.is_empty() {
        all.remove(key);
    }
}

pub(super) fn counts(kind: &Kind, pod: &PodInfo, namespaces: &Namespaces) -> bool {
    match kind {
        Kind::Selected(selectors) => selectors
            .iter()
            .all(|selector| selector.selects(pod, namespaces)),
        Kind::Siblings(siblings) => !pod.terminating && siblings.include(pod),
        Kind::Avoiding(_) | Kind::Requiring(_) | Kind::Preferring(..) => false,
    }
}

/// The terms of a placed pod that affect the scheduling of other pods.
pub fn declared_kinds(pod: &PodInfo) -> impl Iterator<Item = Kind> {
    let avoiding = pod
        .anti_affinity
        .iter()
        .map(|term| Kind::Avoiding(term.clone()));
    let needing = pod
        .affinity
        .iter()
        .map(|term| Kind::Requiring(term.clone()));
    let preferring = pod
        .preferred
        .iter()
        .map(|(weight, term)| Kind::Preferring(*weight, term.clone()));
    avoiding.chain(needing).chain(preferring)
}
