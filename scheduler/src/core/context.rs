//! The scheduler's pre-filter state for one pod: required affinity, anti-affinity (its own and that of placed pods) and
//! hard spread constraints. It is built once per attempt from per-node counts and checked once per node. Preemption
//! simulates removing a pod with `adjust`. Invariant: opposite calls of `adjust` cancel out.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::cluster::Cluster;
use super::devices;
use super::explain::Reason;
use super::groups::{Kind, Namespaces, PerNode};
use super::hashed::Hashed;
use super::node::{NodeInfo, Site};
use super::pod::{PodInfo, PodSelector, Spread, Term};
use super::profile::Plugin;
use super::topology::{NONE, Topologies};
use super::volumes::Storage;
use super::volumes::filter::{Conflict, Verdicts};

/// A count of pods for each domain of one topology key, such as each zone.
#[derive(Clone, Debug)]
struct Domains {
    ids: Arc<Vec<u32>>,
    counts: Vec<i64>,
}

impl Domains {
    /// The domain of a node, if it is in any.
    fn id(&self, slot: usize) -> Option<usize> {
        self.ids
            .get(slot)
            .copied()
            .filter(|id| *id != NONE)
            .map(|id| id as usize)
    }

    fn count(&self, slot: usize) -> Option<i64> {
        self.id(slot).map(|id| self.counts[id])
    }

    fn change(&mut self, slot: usize, by: i64) {
        if let Some(id) = self.id(slot) {
            self.counts[id] += by;
        }
    }
}

/// The weighted pod counts of many affinity terms, summed per topology key and domain. Placed pods can have any number
/// of terms, so adding a term must cost only as much as the nodes on which it has pods.
#[derive(Clone, Debug, Default)]
pub(super) struct Sums(HashMap<String, Domains>);

impl Sums {
    pub(super) fn add(
        &mut self,
        key: &str,
        weight: i32,
        per_node: &PerNode,
        topologies: &mut Topologies,
        nodes: &[NodeInfo],
    ) {
        // Skip a topology key that none of the counted nodes has, because terms can name any number of such keys.
        let mut specs = per_node
            .keys()
            .filter_map(|slot| nodes[*slot].spec.as_ref());
        if !specs.any(|spec| spec.labels.contains_key(key)) {
            return;
        }
        let domains = self.0.entry(key.to_owned()).or_insert_with(|| {
            let topology = topologies.of(key, nodes);
            Domains {
                ids: Arc::clone(&topology.ids),
                counts: vec![0; topology.domains()],
            }
        });
        for (slot, count) in per_node {
            domains.change(*slot, i64::from(weight) * i64::from(*count));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The sum of the counts of all topology domains that contain the node in `slot`.
    pub(super) fn at(&self, slot: usize) -> i64 {
        self.0.values().filter_map(|it| it.count(slot)).sum()
    }
}

/// The pre-filter state for a pod's required pod affinity. A placed pod counts only if it matches all terms.
#[derive(Clone, Debug)]
struct Affinity {
    selectors: Vec<Hashed<PodSelector>>,
    domains: Vec<Domains>,
    /// The sum of the counts over all topology domains. A matching pod on a node without the topology labels is not
    /// counted.
    total: i64,
    /// Whether the pod matches its own affinity terms. It may then go anywhere as the first pod of its group.
    matches_itself: bool,
}

/// The pre-filter state for one topology spread constraint with `whenUnsatisfiable: DoNotSchedule`.
#[derive(Clone, Debug)]
struct HardSpread {
    constraint: Spread,
    domains: Domains,
    /// Whether each topology domain has an eligible node, by domain ID.
    present: Vec<bool>,
    /// Whether the spread constraint considers each node, by slot.
    eligible: Vec<bool>,
    counts_itself: bool,
    minimum: i64,
}

impl HardSpread {
    fn find_minimum(&mut self) {
        self.minimum = self.minimum_with(0, 0);
    }

    /// The lowest count among the domains, if the domain `id` had `extra` more pods.
    fn minimum_with(&self, id: usize, extra: i64) -> i64 {
        let counts = self.domains.counts.iter().zip(&self.present).enumerate();
        let counts = counts
            .filter(|(_, (_, present))| **present)
            .map(|(other, (count, _))| count + if other == id { extra } else { 0 });
        if i64::try_from(counts.clone().count())
            .is_ok_and(|domains| domains < self.constraint.min_domains)
        {
            return 0;
        }
        counts.min().unwrap_or(0)
    }

    /// Whether the spread constraint counts the pod `other` on the node in `slot`.
    fn counts(&self, other: &PodInfo, slot: usize) -> bool {
        self.eligible.get(slot) == Some(&true)
            && !other.terminating
            && self.constraint.siblings.include(other)
    }

    #[inline(always)]
    fn check(&self, site: Site<'_>) -> Option<Reason> {
        let Some(id) = self.domains.id(site.slot) else {
            return Some(Reason::SpreadLabel);
        };
        let placed = self.domains.counts[id];
        let nominated: i64 = site
            .nominees
            .iter()
            .map(|nominee| i64::from(self.counts(nominee, site.slot)))
            .sum();
        let minimum = if nominated > 0 && placed == self.minimum {
            self.minimum_with(id, nominated)
        } else {
            self.minimum
        };
        let skew = placed + nominated + i64::from(self.counts_itself) - minimum;
        (skew > self.constraint.max_skew).then_some(Reason::Spread)
    }
}

/// The inter-pod, volume and device constraints on one pod.
#[derive(Clone, Debug, Default)]
pub struct Context {
    /// Whether any of the other fields has a constraint.
    constrains: bool,
    has_too_many_terms: bool,
    affinity: Option<Affinity>,
    /// The pod's own anti-affinity terms; domains with matching pods are excluded.
    avoid: Vec<(Term, Domains)>,
    /// Anti-affinity terms of placed pods that match this pod.
    avoided_terms: HashSet<Term>,
    /// How many anti-affinity terms of placed pods keep this pod out of each topology domain.
    avoided: Sums,
    spread: Vec<HardSpread>,
    volumes: Option<Verdicts>,
    pub(super) devices: Option<devices::filter::Verdicts>,
}

impl Context {
    /// Computes the pre-filter state for `pod`: its inter-pod, volume and device constraints.
    pub fn build(cluster: &mut Cluster, pod: &PodInfo) -> Self {
        let (avoided_terms, avoided) = avoided(cluster, pod);
        let volumes = Verdicts::of(cluster, pod);
        let devices = devices::filter::Verdicts::of(cluster, pod);
        let spread = pod.filtering_spread();
        Self {
            constrains: pod.has_too_many_terms
                || !pod.affinity.is_empty()
                || !pod.anti_affinity.is_empty()
                || !spread.is_empty()
                || !avoided.is_empty()
                || volumes.is_some()
                || devices.is_some(),
            has_too_many_terms: pod.has_too_many_terms,
            affinity: affinity(cluster, pod),
            avoid: pod
                .anti_affinity
                .iter()
                .map(|term| {
                    let kind = Kind::Selected(vec![term.pods.clone()]);
                    (term.clone(), count(cluster, &kind, &term.topology_key))
                })
                .collect(),
            avoided_terms,
            avoided,
            volumes,
            devices,
            spread: spread
                .iter()
                .map(|constraint| hard_spread(cluster, pod, constraint, &spread))
                .collect(),
        }
    }

    /// The pod's extended resources that a DeviceClass serves.
    pub fn claimable(&self) -> &[String] {
        self.devices.as_ref().map_or(&[], |it| &it.claimable)
    }

    /// Whether the pod has no inter-pod, volume or device constraints.
    pub fn is_empty(&self) -> bool {
        !self.constrains
    }

    /// Why the pod cannot go to the node in `site`, or `None` if these constraints allow it. The filters run in the
    /// same order as in upstream's scheduler.
    #[inline(always)]
    pub(super) fn check(
        &self,
        pod: &PodInfo,
        site: Site<'_>,
        namespaces: &Namespaces,
        storage: &Storage,
    ) -> Option<Reason> {
        if self.has_too_many_terms {
            return Some(Reason::TooManyTerms);
        }
        if let Some(conflict) = self
            .volumes
            .as_ref()
            .and_then(|volumes| volumes.check(pod, site, storage))
        {
            return Some(Reason::Volumes(conflict));
        }
        for spread in &self.spread {
            if let Some(reason) = spread.check(site) {
                return Some(reason);
            }
        }
        if let Some(reason) = self.check_affinities(pod, site, namespaces)
            && pod.profile.filters.has(Plugin::InterPodAffinity)
        {
            return Some(reason);
        }
        self.devices.as_ref()?.check(site.slot).map(Reason::Devices)
    }

    #[inline(always)]
    fn check_affinities(
        &self,
        pod: &PodInfo,
        site: Site<'_>,
        namespaces: &Namespaces,
    ) -> Option<Reason> {
        let Site {
            slot,
            node,
            nominees,
        } = site;
        if let Some(affinity) = &self.affinity
            && !affinity.holds(
                slot,
                nominees
                    .iter()
                    .any(|nominee| affinity.selects(nominee, namespaces)),
            )
        {
            return Some(Reason::Affinity);
        }
        for (term, domains) in &self.avoid {
            if let Some(placed) = domains.count(slot)
                && (placed > 0
                    || nominees
                        .iter()
                        .any(|nominee| term.pods.selects(nominee, namespaces)))
            {
                return Some(Reason::AntiAffinity);
            }
        }
        let labels = &node.spec.as_ref()?.labels;
        let mut of_nominees = nominees.iter().flat_map(|nominee| &nominee.anti_affinity);
        let is_avoided = self.avoided.at(slot) > 0
            || of_nominees.any(|term| {
                labels.contains_key(&term.topology_key) && term.pods.selects(pod, namespaces)
            });
        is_avoided.then_some(Reason::ExistingAntiAffinity)
    }

    /// The further reasons against the node in `slot` from the same filter that has rejected the node with the reason
    /// `first`. Only the volume filter can have several reasons, because bound and unbound claims can both rule out a
    /// node.
    pub(super) fn further_reasons(&self, slot: usize, first: &Reason) -> Vec<Reason> {
        match (first, &self.volumes) {
            (Reason::Volumes(Conflict::Affinity), Some(volumes)) => volumes
                .lasting(slot)
                .skip(1)
                .cloned()
                .map(Reason::Volumes)
                .collect(),
            _ => Vec::new(),
        }
    }

    /// The reason why the pod is unschedulable if a volume claim or resource claim that it names is missing or not
    /// ready. This reason takes precedence over all reasons that concern the node.
    pub(super) fn unusable_claim(&self, pod: &PodInfo, slot: usize) -> Option<Reason> {
        match (self.volume_conflict(slot), self.device_conflict(slot)) {
            (Some(conflict @ Conflict::Claim(_)), _) => Some(Reason::Volumes(conflict.clone())),
            (_, Some(conflict @ devices::filter::Conflict::Claim(_)))
                if !pod.device_claims.is_empty() =>
            {
                Some(Reason::Devices(conflict))
            }
            _ => None,
        }
    }

    /// Whether the pod's affinity, spread constraints, volumes or devices require a different node than the one in
    /// `slot`.
    pub(super) fn points_elsewhere(&self, slot: usize) -> bool {
        self.has_too_many_terms
            || self
                .affinity
                .as_ref()
                .is_some_and(|affinity| !affinity.holds(slot, false))
            || self
                .spread
                .iter()
                .any(|spread| spread.domains.id(slot).is_none())
            || matches!(
                self.volume_conflict(slot),
                Some(Conflict::Affinity | Conflict::Zone)
            )
            || self.device_conflict(slot) == Some(devices::filter::Conflict::AllocatedElsewhere)
    }

    fn volume_conflict(&self, slot: usize) -> Option<&Conflict> {
        self.volumes.as_ref()?.lasting(slot).next()
    }

    fn device_conflict(&self, slot: usize) -> Option<devices::filter::Conflict> {
        self.devices.as_ref()?.check(slot)
    }

    /// Updates the counts as if the placed pod `other` left the node in `slot` (`by` is -1) or came back to it (`by` is 1).
    pub fn adjust(&mut self, other: &PodInfo, slot: usize, by: i64, namespaces: &Namespaces) {
        if let Some(affinity) = &mut self.affinity
            && affinity.selects(other, namespaces)
        {
            for domains in &mut affinity.domains {
                domains.change(slot, by);
                affinity.total += domains.id(slot).map_or(0, |_| by);
            }
        }
        for (term, domains) in &mut self.avoid {
            if term.pods.selects(other, namespaces) {
                domains.change(slot, by);
            }
        }
        for term in &other.anti_affinity {
            if self.avoided_terms.contains(term)
                && let Some(domains) = self.avoided.0.get_mut(&term.topology_key)
            {
                domains.change(slot, by);
            }
        }
        if let Some(volumes) = &mut self.volumes {
            volumes.adjust(other, by);
        }
        for spread in &mut self.spread {
            if spread.counts(other, slot) {
                spread.domains.change(slot, by);
                spread.find_minimum();
            }
        }
    }
}

impl Affinity {
    fn selects(&self, other: &PodInfo, namespaces: &Namespaces) -> bool {
        self.selectors
            .iter()
            .all(|selector| selector.selects(other, namespaces))
    }

    /// Whether the node in `slot` satisfies the required pod affinity. `has_nominee` tells whether a matching pod is
    /// nominated to that node.
    fn holds(&self, slot: usize, has_nominee: bool) -> bool {
        let mut all_near = true;
        for domains in &self.domains {
            match domains.count(slot) {
                // A node without the topology label never satisfies affinity.
                None => return false,
                Some(count) => all_near &= count > 0,
            }
        }
        // The first pod of a group with affinity to itself may go anywhere.
        all_near || has_nominee || (self.total == 0 && self.matches_itself)
    }
}

/// Counts the placed pods that `kind` describes, for each domain of the topology key `key`.
fn count(cluster: &mut Cluster, kind: &Kind, key: &str) -> Domains {
    let Cluster {
        nodes,
        groups,
        topologies,
        namespaces,
        ..
    } = cluster;
    let topology = topologies.of(key, nodes);
    let per_node = groups.count(kind, nodes, namespaces);
    Domains {
        ids: Arc::clone(&topology.ids),
        counts: topology.sum(per_node),
    }
}

fn affinity(cluster: &mut Cluster, pod: &PodInfo) -> Option<Affinity> {
    if pod.affinity.is_empty() {
        return None;
    }
    let Cluster {
        nodes,
        groups,
        topologies,
        namespaces,
        ..
    } = cluster;
    // A placed pod counts only if it matches all terms, so one count per node serves every topology key.
    let selectors: Vec<_> = pod.affinity.iter().map(|term| term.pods.clone()).collect();
    let per_node = groups.count(&Kind::Selected(selectors.clone()), nodes, namespaces);
    let domains: Vec<Domains> = pod
        .affinity
        .iter()
        .map(|term| {
            let topology = topologies.of(&term.topology_key, nodes);
            Domains {
                ids: Arc::clone(&topology.ids),
                counts: topology.sum(per_node),
            }
        })
        .collect();
    let matches_itself = selectors
        .iter()
        .all(|selector| selector.selects(pod, namespaces));
    Some(Affinity {
        selectors,
        total: domains.iter().flat_map(|domains| &domains.counts).sum(),
        domains,
        matches_itself,
    })
}

fn avoided(cluster: &mut Cluster, pod: &PodInfo) -> (HashSet<Term>, Sums) {
    let Cluster {
        nodes,
        groups,
        topologies,
        namespaces,
        ..
    } = cluster;
    let mut terms = HashSet::new();
    let mut sums = Sums::default();
    for (kind, per_node) in groups.declared(pod) {
        if let Kind::Avoiding(term) = kind
            && term.pods.selects(pod, namespaces)
            && terms.insert(term.clone())
        {
            sums.add(&term.topology_key, 1, per_node, topologies, nodes);
        }
    }
    (terms, sums)
}

/// The pre-filter state for `spread`, which is one of `all` constraints that filter nodes for the pod.
fn hard_spread(
    cluster: &mut Cluster,
    pod: &PodInfo,
    spread: &Spread,
    all: &[Spread],
) -> HardSpread {
    let eligible = eligible(cluster, pod, spread, all);
    let Cluster {
        nodes,
        groups,
        topologies,
        namespaces,
        ..
    } = cluster;
    let topology = topologies.of(&spread.topology_key, nodes);
    let per_node = groups.count(&Kind::Siblings(spread.siblings.clone()), nodes, namespaces);
    let counts = topology.sum(per_node.iter().filter(|(slot, _)| eligible[**slot]));
    let mut present = vec![false; topology.domains()];
    for (slot, id) in topology.ids.iter().enumerate() {
        if *id != NONE && eligible.get(slot).copied().unwrap_or(false) {
            present[*id as usize] = true;
        }
    }
    let mut state = HardSpread {
        constraint: spread.clone(),
        domains: Domains {
            ids: Arc::clone(&topology.ids),
            counts,
        },
        present,
        eligible,
        counts_itself: spread.siblings.include(pod),
        minimum: 0,
    };
    state.find_minimum();
    state
}

/// Whether each node, by slot, counts for the constraint `spread`. A node must have the topology keys of `all`
/// constraints, and satisfy the pod's node affinity and tolerations if `spread` honors them.
pub(super) fn eligible(
    cluster: &mut Cluster,
    pod: &PodInfo,
    spread: &Spread,
    all: &[Spread],
) -> Vec<bool> {
    let Cluster {
        nodes,
        statics,
        topologies,
        ..
    } = cluster;
    let keys: Vec<Arc<Vec<u32>>> = all
        .iter()
        .map(|constraint| Arc::clone(&topologies.of(&constraint.topology_key, nodes).ids))
        .collect();
    let mut verdicts = statics.of(&pod.statics);
    nodes
        .iter()
        .enumerate()
        .map(|(slot, node)| {
            let in_all = keys
                .iter()
                .all(|ids| ids.get(slot).is_some_and(|id| *id != NONE));
            let verdict = verdicts.of(slot, node);
            in_all
                && node.spec.is_some()
                && (!spread.honor_affinity || verdict.selected)
                && (!spread.honor_taints || verdict.tolerated)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::core::tests::{node, pod};

    #[test]
    fn the_terms_of_placed_pods_share_one_count_per_key_that_their_nodes_have() {
        let mut cluster = Cluster::new();
        cluster.set_node("n", node("n", &[("label", "zone=a")]));
        for (name, key) in [("a", "zone"), ("b", "zone"), ("c", "rack")] {
            let term =
                json!({"topologyKey": key, "labelSelector": {}, "namespaces": [name, "default"]});
            let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
            let spec = json!({"affinity": {"podAntiAffinity": terms}}).to_string();
            cluster.add_pod(&pod(name, &[("spec", spec.as_str())]).0, "n");
        }
        let context = Context::build(&mut cluster, &pod("p", &[]).0);
        assert_eq!((context.avoided.0.len(), context.avoided.at(0)), (1, 2));
    }
}
