//! Preemption: finds a minimal set of low-priority victims on each candidate node, then picks the cheapest node.
//! Invariant: victims have a lower priority than the pod, and without them the pod passes every filter on the node.
//! A PodGroup with the disruption mode `all` is a victim as a whole, on whichever nodes its pods are.

pub mod resize;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;

use super::cluster::Cluster;
use super::context::Context;
use super::disruption::{Budget, violations};
use super::explain::{NoFit, Reason, summary};
use super::filter::Filter;
use super::node::NodeInfo;
use super::pod::PodInfo;

const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NEVER: &str = "not eligible due to preemptionPolicy=Never.";

/// A decision to preempt: the node for a pod, and the pods to evict for it.
#[derive(Clone, Debug)]
pub struct Preemption {
    pub node: String,
    /// The pods to evict, highest priority first.
    pub victims: Vec<Arc<PodInfo>>,
    /// How many of the victims violate a PodDisruptionBudget. Violating a budget is a last resort.
    pub violations: usize,
}

impl Preemption {
    /// The cost of this preemption, for choosing among nodes. Lower is better. Compares budget violations, highest
    /// victim priority, sum of priorities, victim count, then running time.
    fn cost(&self) -> impl Ord + use<> {
        let top = self
            .victims
            .first()
            .map_or(i32::MIN, |victim| victim.priority);
        // Offset the priorities, so that more victims with negative priority never cost less.
        let sum: i64 = self
            .victims
            .iter()
            .map(|v| i64::from(v.priority) - i64::from(i32::MIN))
            .sum();
        let started = self
            .victims
            .iter()
            .filter(|victim| victim.priority == top)
            .map(|victim| start_time(victim))
            .min();
        (
            self.violations,
            top,
            sum,
            self.victims.len(),
            Reverse(started),
        )
    }
}

/// The pod's start time, for ranking preemption victims. A pod that has not started has the least work to lose, so it
/// counts as the newest.
fn start_time(pod: &PodInfo) -> Timestamp {
    pod.started.unwrap_or(Timestamp::MAX)
}

/// What a pod's message says about the result of [`preempt`].
pub fn describe(result: &Result<Preemption, String>) -> String {
    match result {
        Ok(Preemption { node, victims, .. }) => format!(
            "found a potential placement for pod on node {node}, preempting {} victims",
            victims.len()
        ),
        Err(cause) => cause.clone(),
    }
}

/// Finds the cheapest preemption that makes room for `pod`, or returns a message that explains why there is none.
/// `offset` is the position in the list of candidate nodes at which the search starts. The caller checks that the pod's
/// profile has preemption.
pub fn preempt(
    cluster: &mut Cluster,
    pod: &Arc<PodInfo>,
    no_fit: &NoFit,
    budgets: &[&Budget],
    offset: usize,
) -> Result<Preemption, String> {
    if let Some(why) = ineligible(cluster, pod, no_fit) {
        return Err(why);
    }
    let nodes: Vec<usize> = no_fit.resolvable().collect();
    let total = no_fit.nodes.len();
    let mut refusals = BTreeMap::from([(NOT_HELPFUL.to_owned(), total - nodes.len())]);
    if nodes.is_empty() || !cluster.has_lower_priority(pod.priority) {
        refusals.insert(NO_VICTIMS.to_owned(), nodes.len());
        return Err(summary(total, refusals));
    }
    let limits = pod.profile.preemption;
    let enough = (nodes.len() * limits.candidates_percentage / 100).max(limits.candidates_min);
    let mut without_victims = 0;
    let mut context = Context::build(cluster, pod);
    let mut best: Option<Preemption> = None;
    let mut found = 0;
    for step in 0..nodes.len() {
        let slot = nodes[(offset + step) % nodes.len()];
        let candidate = match on_node(cluster, pod, &mut context, slot, budgets) {
            Ok(candidate) => candidate,
            Err(reasons) => {
                without_victims += usize::from(reasons.is_empty());
                for reason in reasons {
                    *refusals.entry(reason.text()).or_default() += 1;
                }
                continue;
            }
        };
        if best
            .as_ref()
            .is_none_or(|best| candidate.cost() < best.cost())
        {
            best = Some(candidate);
        }
        found += 1;
        // The search ends early only with a candidate that violates no PodDisruptionBudget, so a budget is violated
        // only if every node requires that.
        if found >= enough && best.as_ref().is_some_and(|best| best.violations == 0) {
            break;
        }
    }
    refusals.insert(NO_VICTIMS.to_owned(), without_victims);
    best.ok_or_else(|| summary(total, refusals))
}

/// Whether an unschedulable pod keeps its nominated node although this scheduling attempt chose no preemption victims
/// for it. That is so while its earlier victims are still terminating and the node could still fit it, or if the pod
/// or its profile may not preempt at all.
pub fn still_waits(cluster: &Cluster, pod: &PodInfo, no_fit: &NoFit) -> bool {
    !cluster.is_empty()
        && (!pod.profile.preemption.for_pods || ineligible(cluster, pod, no_fit).is_some())
}

fn ineligible(cluster: &Cluster, pod: &PodInfo, no_fit: &NoFit) -> Option<String> {
    if !pod.may_preempt {
        return Some(NEVER.to_owned());
    }
    let slot = cluster.slot(pod.nominated.as_deref()?);
    let still_helps = no_fit.resolvable().any(|other| Some(other) == slot);
    (still_helps && has_leaving_victims(cluster, pod))
        .then(|| "not eligible due to a terminating pod on the nominated node.".to_owned())
}

/// Whether preempted pods of lower priority are terminating on the pod's nominated node.
pub(super) fn has_leaving_victims(cluster: &Cluster, pod: &PodInfo) -> bool {
    let node = pod
        .nominated
        .as_deref()
        .and_then(|it| cluster.node_named(it));
    node.is_some_and(|node| has_victims_below(node, pod.priority))
}

/// Whether preempted pods below `priority` are terminating on `node`.
fn has_victims_below(node: &NodeInfo, priority: i32) -> bool {
    node.pods
        .values()
        .any(|other| other.preempted && other.priority < priority)
}

/// Finds the fewest victims that make room for `pod` on the node in `slot`. The error lists what stands in the way even
/// without all pods of lower priority. That list is empty if the node has no pod of lower priority.
fn on_node(
    cluster: &Cluster,
    pod: &Arc<PodInfo>,
    context: &mut Context,
    slot: usize,
    budgets: &[&Budget],
) -> Result<Preemption, Vec<Reason>> {
    let lower = candidates(cluster, slot, pod.priority);
    if lower.is_empty() {
        return Err(Vec::new());
    }
    let mut trial = Trial {
        cluster,
        pod,
        context,
        slot,
        node: cluster.nodes[slot].clone(),
    };
    for other in &lower {
        trial.take_away(other);
    }
    let mut reasons = Vec::new();
    if let Some((first, further)) = trial.filter().reasons(slot, &trial.node) {
        reasons.push(first);
        reasons.extend(further);
    }
    if reasons.is_empty()
        && !trial
            .node
            .spec
            .as_ref()
            .is_some_and(|spec| pod.statics.has_features(spec))
    {
        reasons.push(Reason::Features);
    }
    let victims = reasons
        .is_empty()
        .then(|| spare(&lower, budgets, |other| trial.try_put_back(other)));
    // Put the lower-priority pods that were removed back into the simulation, so that its precomputed filter state can
    // be reused for the next node.
    for other in &lower {
        trial.put_back(other);
    }
    let (victims, violations) = victims.ok_or(reasons)?;
    Ok(Preemption {
        node: cluster.nodes[slot].name.clone(),
        victims,
        violations,
    })
}

/// The pods that preemption either evicts together or leaves together: one pod, or all pods of a PodGroup. The first
/// pod is on the node that is being examined.
type Candidate<'a> = Vec<&'a Arc<PodInfo>>;

/// The possible preemption victims on the node in `slot`: its pods below `priority`, each with the pods that would have
/// to go with it. Those that most deserve to be spared come first.
fn candidates(cluster: &Cluster, slot: usize, priority: i32) -> Vec<Candidate<'_>> {
    let mut lower = Vec::from_iter(
        cluster.nodes[slot]
            .pods
            .values()
            .filter(|it| it.priority < priority),
    );
    let group_of = |pod| cluster.pod_groups.preempted_with(pod);
    lower.sort_by_key(|pod| {
        (
            Reverse(pod.priority),
            group_of(*pod).is_none(),
            start_time(pod),
            &pod.uid,
        )
    });
    let mut seen = HashSet::new();
    let whole = lower.into_iter().filter_map(|pod| {
        let Some(group) = group_of(pod) else {
            return Some(vec![pod]);
        };
        let others = cluster
            .pod_groups
            .placed(group)
            .filter(|it| it.uid != pod.uid && it.priority < priority);
        seen.insert(group)
            .then(|| Vec::from_iter(std::iter::once(pod).chain(others)))
    });
    whole.collect()
}

/// A simulation of a node without some of its pods.
struct Trial<'a> {
    cluster: &'a Cluster,
    pod: &'a Arc<PodInfo>,
    context: &'a mut Context,
    slot: usize,
    node: NodeInfo,
}

impl Trial<'_> {
    /// Removes the candidate's pods from the simulated node. Pods of the candidate that are on other nodes stay in the
    /// simulation.
    fn take_away(&mut self, candidate: &Candidate<'_>) {
        for other in candidate {
            if self.node.remove(&other.uid).is_some() {
                self.context
                    .adjust(other, self.slot, -1, &self.cluster.namespaces);
            }
        }
    }

    fn put_back(&mut self, candidate: &Candidate<'_>) {
        let real = &self.cluster.nodes[self.slot].pods;
        for other in candidate.iter().filter(|it| real.contains_key(&it.uid)) {
            if !self.node.pods.contains_key(&other.uid) {
                self.node.add(other);
                self.context
                    .adjust(other, self.slot, 1, &self.cluster.namespaces);
            }
        }
    }

    fn filter(&self) -> Filter<'_> {
        Filter {
            pod: self.pod,
            context: self.context,
            reservations: &self.cluster.reservations,
            namespaces: &self.cluster.namespaces,
            storage: &self.cluster.storage,
        }
    }

    /// Puts the candidate's pods back if the preemptor still fits then. Returns whether it does.
    fn try_put_back(&mut self, candidate: &Candidate<'_>) -> bool {
        self.put_back(candidate);
        let fits = self.filter().passes(self.slot, &self.node);
        if !fits {
            self.take_away(candidate);
        }
        fits
    }
}

/// Puts back as many of the removed `lower` pods as still lets the preemptor fit, starting with those that a
/// PodDisruptionBudget protects. `try_put_back` returns a candidate to the simulated node if there is room for it.
/// Returns the remaining victims, and how many of them violate a budget.
fn spare(
    lower: &[Candidate<'_>],
    budgets: &[&Budget],
    mut try_put_back: impl FnMut(&Candidate<'_>) -> bool,
) -> (Vec<Arc<PodInfo>>, usize) {
    let mut each = violations(lower.iter().flatten().map(|pod| &***pod), budgets).into_iter();
    let count =
        |candidate: &Candidate<'_>| each.by_ref().take(candidate.len()).filter(|it| *it).count();
    let violating = Vec::from_iter(lower.iter().map(count));
    let mut victims = Vec::new();
    let mut broken = 0;
    for wanted in [true, false] {
        for (other, count) in lower
            .iter()
            .zip(&violating)
            .filter(|(_, it)| (**it > 0) == wanted)
        {
            if !try_put_back(other) {
                victims.extend(other.iter().copied().cloned());
                broken += count;
            }
        }
    }
    victims.sort_by_key(|victim| Reverse(victim.priority));
    (victims, broken)
}
