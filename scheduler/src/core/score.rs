//! Scores feasible nodes: 0 to 100 per criterion, times its weight in the pod's profile. Criteria and formulas match
//! upstream's score plugins. Floating point is used where upstream uses it, since rounding decides between close nodes.

#![expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "amounts are far below 2^53, and scores are truncated as upstream's are"
)]

mod resources;

use std::sync::Arc;

use corten_api::rules::keys::LABEL_HOSTNAME;

use super::cluster::Cluster;
use super::context::{Sums, eligible};
use super::groups::Kind;
use super::pod::{PodInfo, Spread};
use super::profile::Plugin;
use super::topology::NONE;

const SCORE_MAX: i64 = 100;

/// The thresholds of the image locality score, in bytes. A node with less than `IMAGE_MIN` of the pod's images scores
/// 0, and the score saturates at `IMAGE_MAX` per container.
const IMAGE_MIN: i64 = 23 << 20;
const IMAGE_MAX: i64 = 1_000 << 20;

/// The total score for `pod` of each candidate node, in the order of `candidates`.
pub(super) fn totals(cluster: &mut Cluster, pod: &PodInfo, candidates: &[usize]) -> Vec<i64> {
    let mut totals = resources::totals(cluster, pod, candidates);
    // A score is computed only if the profile has it.
    let mut add = |plugin: Plugin, scores: &mut dyn FnMut() -> Option<Vec<i64>>| {
        let weight = pod.profile.weight(plugin);
        let scores = if weight == 0 { None } else { scores() };
        for (total, score) in totals.iter_mut().zip(scores.into_iter().flatten()) {
            *total += weight * score;
        }
    };
    let (mut taints, mut preferences) = by_statics(cluster, pod, candidates);
    add(Plugin::TaintToleration, &mut || taints.take());
    add(Plugin::NodeAffinity, &mut || preferences.take());
    add(Plugin::InterPodAffinity, &mut || {
        pod_affinity(cluster, pod, candidates)
    });
    add(Plugin::PodTopologySpread, &mut || {
        spread(cluster, pod, candidates)
    });
    add(Plugin::VolumeBinding, &mut || {
        super::volumes::score::by_capacity(cluster, pod, candidates)
    });
    add(Plugin::ImageLocality, &mut || {
        images(cluster, pod, candidates)
    });
    totals
}

fn percent(share: f64) -> i64 {
    (share * SCORE_MAX as f64) as i64
}

/// Two scores for each candidate node: for untolerated `PreferNoSchedule` taints (fewer is better), and for preferred
/// node affinity. Each is `None` if no candidate has such a taint or matches a preference.
fn by_statics(
    cluster: &mut Cluster,
    pod: &PodInfo,
    candidates: &[usize],
) -> (Option<Vec<i64>>, Option<Vec<i64>>) {
    let Cluster { nodes, statics, .. } = cluster;
    let mut verdicts = statics.of(&pod.statics);
    let verdicts: Vec<_> = candidates
        .iter()
        .map(|slot| verdicts.of(*slot, &nodes[*slot]))
        .collect();
    let taints_max = verdicts
        .iter()
        .map(|verdict| i64::from(verdict.soft_taints))
        .max()
        .unwrap_or(0);
    let preference_max = verdicts
        .iter()
        .map(|verdict| i64::from(verdict.preference))
        .max()
        .unwrap_or(0);
    let taints = (taints_max > 0).then(|| {
        verdicts
            .iter()
            .map(|verdict| SCORE_MAX - i64::from(verdict.soft_taints) * SCORE_MAX / taints_max)
            .collect()
    });
    let preferences = (preference_max > 0).then(|| {
        verdicts
            .iter()
            .map(|verdict| i64::from(verdict.preference) * SCORE_MAX / preference_max)
            .collect()
    });
    (taints, preferences)
}

/// Scores candidate nodes by the pod's preferred affinity to placed pods, and by the affinity of placed pods to this
/// pod. `None` if all candidates score alike.
fn pod_affinity(cluster: &mut Cluster, pod: &PodInfo, candidates: &[usize]) -> Option<Vec<i64>> {
    if pod.profile.ignores_terms_of_placed_pods && pod.preferred.is_empty() {
        return None;
    }
    let Cluster {
        nodes,
        groups,
        topologies,
        namespaces,
        ..
    } = cluster;
    let mut sums = Sums::default();
    for (weight, term) in &pod.preferred {
        let kind = Kind::Selected(vec![term.pods.clone()]);
        let per_node = groups.count(&kind, nodes, namespaces);
        sums.add(&term.topology_key, *weight, per_node, topologies, nodes);
    }
    for (kind, per_node) in groups.declared(pod) {
        let (weight, term) = match kind {
            Kind::Preferring(weight, term) => (*weight, term),
            Kind::Requiring(term) => (pod.profile.hard_pod_affinity_weight, term),
            _ => continue,
        };
        if term.pods.selects(pod, namespaces) {
            sums.add(&term.topology_key, weight, per_node, topologies, nodes);
        }
    }
    if sums.is_empty() {
        return None;
    }
    let raw: Vec<i64> = candidates.iter().map(|slot| sums.at(*slot)).collect();
    let low = raw.iter().copied().min()?;
    let high = raw.iter().copied().max()?;
    (high > low).then(|| {
        raw.iter()
            .map(|score| percent((score - low) as f64 / (high - low) as f64))
            .collect()
    })
}

/// Scores candidate nodes by soft topology spread constraints: the pod's own, or else those of its profile.
/// `None` if none apply or all candidates score alike.
fn spread(cluster: &mut Cluster, pod: &PodInfo, candidates: &[usize]) -> Option<Vec<i64>> {
    let constraints = &*pod.scoring_spread();
    if constraints.is_empty() {
        return None;
    }
    // A node that lacks a topology label scores worst, except under the built-in default constraints.
    let requires_labels = pod.has_own_spread() || pod.profile.default_spread.requires_labels;
    let required = if requires_labels { constraints } else { &[] };
    let raw = crowding(cluster, pod, candidates, constraints, required);
    let low = raw.iter().flatten().copied().min()?;
    let high = raw.iter().flatten().copied().max()?;
    if low == high && raw.iter().all(Option::is_some) {
        return None;
    }
    let scale = |score: i64| {
        if high == 0 {
            SCORE_MAX
        } else {
            SCORE_MAX * (high + low - score) / high
        }
    };
    Some(
        raw.into_iter()
            .map(|score| score.map_or(0, scale))
            .collect(),
    )
}

/// The raw topology spread score of each candidate node: a weighted sum of the matching pods in its domains. Lower is
/// better. `None` for a candidate that lacks the label of a `required` constraint.
fn crowding(
    cluster: &mut Cluster,
    pod: &PodInfo,
    candidates: &[usize],
    constraints: &[Spread],
    required: &[Spread],
) -> Vec<Option<i64>> {
    let mut raw = vec![Some(0.0); candidates.len()];
    for constraint in required {
        let ids = &cluster
            .topologies
            .of(&constraint.topology_key, &cluster.nodes)
            .ids;
        for (score, slot) in raw.iter_mut().zip(candidates) {
            score.take_if(|_| ids[*slot] == NONE);
        }
    }
    for constraint in constraints {
        let counts = sibling_counts(cluster, pod, constraint, required);
        let ids = &cluster
            .topologies
            .of(&constraint.topology_key, &cluster.nodes)
            .ids;
        let scored = candidates
            .iter()
            .zip(&raw)
            .filter_map(|(slot, score)| score.map(|_| ids[*slot]));
        let is_by_node = constraint.topology_key == LABEL_HOSTNAME;
        let size = if is_by_node {
            scored.count()
        } else {
            distinct(scored, counts.len())
        };
        // Topologies with more domains weigh more.
        let weight = (size as f64 + 2.0).ln();
        for (score, slot) in raw.iter_mut().zip(candidates) {
            if let Some(score) = score
                && ids[*slot] != NONE
            {
                let count = counts[if is_by_node {
                    *slot
                } else {
                    ids[*slot] as usize
                }];
                *score += count as f64 * weight + (constraint.max_skew - 1) as f64;
            }
        }
    }
    // Adding 0.5 and truncating rounds to the nearest integer, because no score is negative.
    raw.into_iter()
        .map(|score| score.map(|score: f64| (score + 0.5) as i64))
        .collect()
}

/// The number of different topology domain IDs in `ids`. Each ID must be below `domains`, or be `NONE`.
fn distinct(ids: impl Iterator<Item = u32>, domains: usize) -> usize {
    let mut seen = vec![false; domains + 1];
    for id in ids {
        seen[domains.min(id as usize)] = true;
    }
    seen.into_iter().filter(|seen| *seen).count()
}

/// The number of pods that a spread constraint counts, by topology domain ID. Only nodes with the labels of all
/// `required` constraints take part. For the hostname label the counts are by node slot instead, because each node is
/// then its own domain, even if two share a value.
fn sibling_counts(
    cluster: &mut Cluster,
    pod: &PodInfo,
    constraint: &Spread,
    required: &[Spread],
) -> Vec<i64> {
    let kind = Kind::Siblings(constraint.siblings.clone());
    let is_by_node = constraint.topology_key == LABEL_HOSTNAME;
    let has_policy = constraint.honor_taints
        || (constraint.honor_affinity && !pod.statics.required.is_unconstrained());
    let eligible = (has_policy && !is_by_node).then(|| eligible(cluster, pod, constraint, &[]));
    let Cluster {
        nodes,
        groups,
        topologies,
        namespaces,
        ..
    } = cluster;
    let per_node = groups.count(&kind, nodes, namespaces);
    if is_by_node {
        let mut counts = vec![0; nodes.len()];
        for (slot, count) in per_node {
            counts[*slot] = i64::from(*count);
        }
        return counts;
    }
    let labels = Vec::from_iter(
        required
            .iter()
            .map(|other| Arc::clone(&topologies.of(&other.topology_key, nodes).ids)),
    );
    let takes_part = |slot: usize| {
        eligible.as_ref().is_none_or(|eligible| eligible[slot])
            && labels
                .iter()
                .all(|ids| ids.get(slot).is_some_and(|id| *id != NONE))
    };
    topologies
        .of(&constraint.topology_key, nodes)
        .sum(per_node.iter().filter(|(slot, _)| takes_part(**slot)))
}

/// The image locality score of each candidate node. An image's size is scaled by the share of nodes that have it, so
/// that pods do not pile up on one node. `None` if no node has any of the pod's images.
fn images(cluster: &Cluster, pod: &PodInfo, candidates: &[usize]) -> Option<Vec<i64>> {
    let known: Vec<(String, usize)> = pod
        .images
        .iter()
        .map(|image| normal_image(image))
        .filter_map(|image| cluster.images.get(&image).map(|count| (image, *count)))
        .collect();
    if known.is_empty() {
        return None;
    }
    let nodes = cluster.len() as f64;
    let high = IMAGE_MAX * i64::try_from(pod.images.len()).unwrap_or(1).max(1);
    let score = |slot: &usize| {
        let spec = cluster.nodes[*slot].spec.as_ref();
        let there = known.iter().filter_map(|(image, count)| {
            let size = spec?.images.get(image)?;
            Some((*size as f64 * (*count as f64 / nodes)) as i64)
        });
        let sum = there.fold(0, i64::saturating_add);
        SCORE_MAX * (sum.clamp(IMAGE_MIN, high) - IMAGE_MIN) / (high - IMAGE_MIN)
    };
    Some(candidates.iter().map(score).collect())
}

/// Appends `:latest` to an image name that has neither a tag nor a digest.
fn normal_image(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    if last.contains(':') || last.contains('@') {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}
