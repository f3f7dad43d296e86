//! Finding a node for a pod: filter until there are enough candidates, score them, take the best. Invariant: a node that
//! is returned passes every filter against the cluster as it is.

use std::borrow::Cow;
use std::sync::Arc;

use rand::Rng;
use rand::seq::IndexedRandom;

use super::cluster::{Cluster, Reservations};
use super::context::Context;
use super::explain::{NoFit, NodeReasons, Reason};
use super::node::{NodeInfo, NodeSpec};
use super::pod::PodInfo;
use super::score;
use super::statics::Verdict;

/// Clusters up to this size are searched whole; upstream's number.
const SEARCH_WHOLE: usize = 100;
/// Never fewer candidates than this share, in percent.
const SHARE_MIN: usize = 5;
/// The insufficient resources that are reported per node. A pod may request any number of extended resources.
const SHORTAGES_MAX: usize = 8;

/// How to place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The share of nodes, in percent, after which the search for candidates ends; 0 adapts to the size.
    pub percentage_of_nodes_to_score: u8,
}

impl Options {
    /// How many candidates are enough.
    fn enough(&self, nodes: usize) -> usize {
        if nodes <= SEARCH_WHOLE {
            return nodes;
        }
        let share = match usize::from(self.percentage_of_nodes_to_score) {
            0 => (50_usize.saturating_sub(nodes / 125)).max(SHARE_MIN),
            share => share.min(100),
        };
        (nodes * share / 100).max(SEARCH_WHOLE)
    }
}

/// Returns the best node's slot (its index in the cluster's node list), or each node's reason for not fitting.
pub fn place(
    cluster: &mut Cluster,
    pod: &Arc<PodInfo>,
    options: &Options,
    rng: &mut impl Rng,
) -> Result<usize, NoFit> {
    let Ranking { slots, scores } = rank(cluster, pod, options)?;
    if let [only] = slots[..] {
        return Ok(only);
    }
    let highest = scores.iter().copied().max().unwrap_or(0);
    let best: Vec<usize> = slots
        .into_iter()
        .zip(scores)
        .filter(|(_, score)| *score == highest)
        .map(|(slot, _)| slot)
        .collect();
    Ok(*best.choose(rng).expect("the maximum is among the scores"))
}

/// The nodes among which [`place`] chooses.
#[derive(Clone, Debug)]
pub struct Ranking {
    /// At least one feasible node. A pod that fits its nominated node has only that one.
    pub slots: Vec<usize>,
    /// The total score for each of `slots`. Only their differences have a meaning.
    pub scores: Vec<i64>,
}

/// Filters and scores the nodes. The error has each node's reason for not fitting.
pub fn rank(
    cluster: &mut Cluster,
    pod: &Arc<PodInfo>,
    options: &Options,
) -> Result<Ranking, NoFit> {
    let context = Context::build(cluster, pod);
    let slots = match nominated(cluster, pod, &context) {
        Some(slot) => vec![slot],
        None => candidates(cluster, pod, &context, options.enough(cluster.len())),
    };
    let scores = match slots.len() {
        0 => return Err(explain(cluster, pod, &context)),
        1 => vec![0],
        _ => {
            let mut totals = score::totals(cluster, pod, &slots);
            if let Some(devices) = &context.devices {
                devices.add_scores(&slots, &mut totals);
            }
            totals
        }
    };
    Ok(Ranking { slots, scores })
}

/// The pod's nominated node, if the pod now fits there.
fn nominated(cluster: &mut Cluster, pod: &Arc<PodInfo>, context: &Context) -> Option<usize> {
    let slot = cluster.slot(pod.nominated.as_deref()?)?;
    fits(cluster, pod, context, slot).then_some(slot)
}

/// Nodes that pass all filters, at most `enough`; the search goes on where the last one ended.
fn candidates(
    cluster: &mut Cluster,
    pod: &Arc<PodInfo>,
    context: &Context,
    enough: usize,
) -> Vec<usize> {
    let Cluster {
        nodes,
        statics,
        reservations,
        next_start,
        ..
    } = cluster;
    let mut verdicts = statics.of(&pod.statics);
    let slots = nodes.len();
    let start = *next_start;
    let mut found = Vec::with_capacity(enough.min(slots));
    let (plain, claimable) = (context.is_empty(), context.claimable());
    for step in 0..slots {
        let slot = (start + step) % slots;
        let node = &nodes[slot];
        let free = verdicts.of(slot, node).allows() && has_room(node, reservations, pod, claimable);
        if free && (plain || context.check(slot).is_none()) {
            found.push(slot);
            if found.len() >= enough {
                *next_start = (slot + 1) % slots;
                break;
            }
        }
    }
    found
}

/// Whether a node passes all filters.
pub(super) fn fits(
    cluster: &mut Cluster,
    pod: &Arc<PodInfo>,
    context: &Context,
    slot: usize,
) -> bool {
    let Cluster {
        nodes,
        statics,
        reservations,
        ..
    } = cluster;
    statics.of(&pod.statics).of(slot, &nodes[slot]).allows()
        && has_room(&nodes[slot], reservations, pod, context.claimable())
        && context.check(slot).is_none()
}

/// Whether resources and host ports suffice, counting placed and nominated pods.
fn has_room(
    node: &NodeInfo,
    reservations: &Reservations,
    pod: &PodInfo,
    claimable: &[String],
) -> bool {
    let reserved = reservations.before(node, pod);
    let port_reserved = || {
        reserved
            .as_ref()
            .is_some_and(|extra| extra.ports.conflicts(&pod.ports))
    };
    node.fits(pod, reserved.as_ref(), claimable)
        && (pod.ports.is_empty() || !(node.port_taken(pod) || port_reserved()))
}

/// Collects the filter failures of every node.
fn explain(cluster: &mut Cluster, pod: &Arc<PodInfo>, context: &Context) -> NoFit {
    let Cluster {
        nodes,
        statics,
        reservations,
        ..
    } = cluster;
    let mut verdicts = statics.of(&pod.statics);
    let nodes = nodes
        .iter()
        .enumerate()
        .filter_map(|(slot, node)| {
            let spec = node.spec.as_ref()?;
            let (verdict, by_context) = (verdicts.of(slot, node), context.check(slot));
            let is_offered = |name| {
                spec.allocatable.extended.contains_key(name) || context.claimable().contains(name)
            };
            let is_wanted = verdict.selected
                && pod.requests.extended.keys().all(is_offered)
                && !by_context.as_ref().is_some_and(Reason::points_elsewhere);
            if let Some(first) = by_statics(pod, spec, verdict) {
                return Some(NodeReasons {
                    slot,
                    first,
                    more: Vec::new(),
                    is_wanted,
                });
            }
            let mut reasons =
                by_room(pod, node, spec, reservations, context.claimable()).into_iter();
            // If nothing else failed, the cause is a host port reserved by a nominated pod.
            let first = reasons.next().or(by_context).unwrap_or(Reason::Ports);
            Some(NodeReasons {
                slot,
                first,
                more: reasons.collect(),
                is_wanted,
            })
        })
        .collect();
    NoFit { nodes }
}

/// The failure caused by the node's labels or taints, if any.
fn by_statics(pod: &PodInfo, node: &NodeSpec, verdict: Verdict) -> Option<Reason> {
    if verdict.allows() {
        return None;
    }
    if !verdict.open {
        return Some(Reason::Unschedulable);
    }
    if let Some(taint) = pod.statics.untolerated(node) {
        return Some(Reason::Taint {
            key: taint.key.clone(),
            value: taint.value.clone().unwrap_or_default(),
        });
    }
    Some(if verdict.selected {
        Reason::Features
    } else {
        Reason::NodeAffinity
    })
}

/// The failures caused by resources and host ports.
fn by_room(
    pod: &PodInfo,
    node: &NodeInfo,
    spec: &NodeSpec,
    reservations: &Reservations,
    claimable: &[String],
) -> Vec<Reason> {
    if !pod.ports.is_empty() && node.port_taken(pod) {
        return vec![Reason::Ports];
    }
    let mut reasons = Vec::new();
    let reserved = reservations.before(node, pod);
    let count = node.pods.len() + reserved.as_ref().map_or(0, |extra| extra.count);
    if count + 1 > spec.pods_limit {
        reasons.push(Reason::TooManyPods);
    }
    let used = match &reserved {
        None => Cow::Borrowed(&node.requested),
        Some(extra) => {
            let mut used = node.requested.clone();
            used.add(&extra.requests, 1);
            Cow::Owned(used)
        }
    };
    reasons.extend(
        pod.requests
            .exceeding(&spec.allocatable, &used, claimable)
            .take(SHORTAGES_MAX)
            .map(|short| Reason::Insufficient {
                resource: match short.name {
                    "cpu" => Cow::Borrowed("cpu"),
                    "memory" => Cow::Borrowed("memory"),
                    "ephemeral-storage" => Cow::Borrowed("ephemeral-storage"),
                    other => Cow::Owned(other.to_owned()),
                },
                wanted: short.wanted,
                free: short.total - short.used,
                total: short.total,
            }),
    );
    reasons
}
