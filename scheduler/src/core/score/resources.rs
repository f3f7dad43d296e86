//! The scores that depend on how much of a node's resources is requested: upstream's NodeResourcesFit with its three
//! strategies, and NodeResourcesBalancedAllocation (`pkg/scheduler/framework/plugins/noderesources`).
//!
//! A resource is left out of a node's score if the node does not offer it. So is an extended resource that the pod does
//! not request.

use std::collections::BTreeMap;

use super::{SCORE_MAX, percent};
use crate::core::cluster::Cluster;
use crate::core::devices::census::{self, Census};
use crate::core::pod::PodInfo;
use crate::core::profile::{CPU_AND_MEMORY, Plugin, ResourceName, ScoredResource, Strategy};

/// The weighted sum of both scores for each candidate node, in the order of `candidates`.
pub(super) fn totals(cluster: &Cluster, pod: &PodInfo, candidates: &[usize]) -> Vec<i64> {
    let profile = &*pod.profile;
    let fit = &profile.fit;
    let mut scorer = Scorer {
        cluster,
        pod,
        devices: BTreeMap::new(),
        fit_weight: profile.weight(Plugin::NodeResourcesFit),
        balance_weight: profile.weight(Plugin::NodeResourcesBalancedAllocation),
    };
    if profile
        .balanced
        .iter()
        .all(|resource| pod.requests.of(&resource.name) == 0)
    {
        // A pod that requests none of the resources changes no node's balance.
        scorer.balance_weight = 0;
    }
    let slots = candidates.iter();
    if fit.strategy == Strategy::LeastAllocated
        && fit.resources == CPU_AND_MEMORY
        && profile.balanced == CPU_AND_MEMORY
    {
        // The default arguments are passed as constants, so that the compiler can unroll the loops over resources.
        let total = |slot: &usize| {
            scorer.total(
                *slot,
                &Strategy::LeastAllocated,
                CPU_AND_MEMORY,
                CPU_AND_MEMORY,
            )
        };
        return slots.map(total).collect();
    }
    for resource in fit.resources.iter().chain(&profile.balanced) {
        if let ResourceName::Other(name) = &resource.name
            && pod.requests.extended.contains_key(name)
        {
            let count = || census::by_slot(cluster, name, candidates);
            scorer.devices.entry(name.as_str()).or_insert_with(count);
        }
    }
    slots
        .map(|slot| scorer.total(*slot, &fit.strategy, &fit.resources, &profile.balanced))
        .collect()
}

/// The inputs of the scores for resources that are the same for every node.
struct Scorer<'a> {
    cluster: &'a Cluster,
    pod: &'a PodInfo,
    /// The DRA devices that can serve an extended resource, by the resource's name and the node's slot.
    devices: BTreeMap<&'a str, BTreeMap<usize, Census>>,
    fit_weight: i64,
    balance_weight: i64,
}

/// The amounts of one resource on one node, in millicores, bytes or counts.
#[derive(Clone, Copy)]
struct Usage {
    /// What the node offers. It is above 0.
    total: i64,
    /// What the node's pods request.
    before: i64,
    /// What the node's pods request together with the pod that is being placed.
    after: i64,
}

impl Scorer<'_> {
    #[inline(always)]
    fn total(
        &self,
        slot: usize,
        strategy: &Strategy,
        fitted: &[ScoredResource],
        balanced: &[ScoredResource],
    ) -> i64 {
        let fit = self.fit_weight * self.fit(slot, strategy, fitted);
        if self.balance_weight == 0 {
            return fit;
        }
        fit + self.balance_weight * self.balance_gain(slot, balanced)
    }

    /// The score of NodeResourcesFit: the weighted mean of what `strategy` gives for each resource.
    #[inline(always)]
    fn fit(&self, slot: usize, strategy: &Strategy, resources: &[ScoredResource]) -> i64 {
        let is_ratio = matches!(strategy, Strategy::RequestedToCapacityRatio(_));
        let mut sum = 0;
        let mut weights = 0;
        for resource in resources {
            let Some(usage) = self.usage_with_defaults(slot, &resource.name) else {
                continue;
            };
            let total = usage.total;
            let used = usage.after.min(total);
            let score = match strategy {
                Strategy::LeastAllocated => (total - used) * SCORE_MAX / total,
                Strategy::MostAllocated => used * SCORE_MAX / total,
                Strategy::RequestedToCapacityRatio(shape) => shape.at(used * 100 / total),
            };
            // Upstream's RequestedToCapacityRatio leaves a resource with the score 0 out of the mean, and rounds the
            // mean. The other strategies truncate it.
            if score > 0 || !is_ratio {
                sum += score * resource.weight;
                weights += resource.weight;
            }
        }
        match weights {
            0 => 0,
            _ if is_ratio => (2 * sum + weights) / (2 * weights),
            _ => sum / weights,
        }
    }

    /// The score of NodeResourcesBalancedAllocation: how much closer the pod brings the used shares of the node's
    /// resources. It is from 50 to 100, and 75 for no change.
    #[inline(always)]
    fn balance_gain(&self, slot: usize, resources: &[ScoredResource]) -> i64 {
        let mut before = Shares::default();
        let mut after = Shares::default();
        for resource in resources {
            if let Some(usage) = self.usage(slot, &resource.name) {
                before.add(usage.before, usage.total);
                after.add(usage.after, usage.total);
            }
        }
        SCORE_MAX / 2 + (SCORE_MAX / 2 + after.balance() - before.balance()) / 2
    }

    /// Like [`Self::usage`], but containers without requests for CPU or memory count with default amounts.
    #[inline(always)]
    fn usage_with_defaults(&self, slot: usize, name: &ResourceName) -> Option<Usage> {
        let total = self.usage(slot, name)?.total;
        let placed = self.cluster.nodes[slot].score_requested;
        let pending = self.pod.score_requests;
        match name {
            ResourceName::Cpu => Usage::new(total, placed.0, pending.0),
            ResourceName::Memory => Usage::new(total, placed.1, pending.1),
            _ => self.usage(slot, name),
        }
    }

    /// The amounts of a resource on the node in `slot`. `None` if the resource is left out of the node's scores.
    #[inline(always)]
    fn usage(&self, slot: usize, name: &ResourceName) -> Option<Usage> {
        let node = &self.cluster.nodes[slot];
        let total = node.spec.as_ref()?.allocatable.of(name);
        let wanted = self.pod.requests.of(name);
        match name {
            ResourceName::Other(_) if wanted == 0 => None,
            ResourceName::Other(name) if total == 0 => {
                let devices = self.devices.get(name.as_str())?.get(&slot)?;
                Usage::new(devices.total, devices.allocated, wanted)
            }
            _ => Usage::new(total, node.requested.of(name), wanted),
        }
    }
}

impl Usage {
    /// `None` if the node offers none of the resource.
    #[inline(always)]
    fn new(total: i64, before: i64, wanted: i64) -> Option<Self> {
        (total > 0).then_some(Self {
            total,
            before,
            after: before + wanted,
        })
    }
}

/// The used shares of a node's resources, each from 0 to 1. The first two need no allocation.
#[derive(Default)]
struct Shares {
    first: Option<f64>,
    second: Option<f64>,
    further: Vec<f64>,
}

impl Shares {
    #[inline(always)]
    fn add(&mut self, used: i64, total: i64) {
        let share = (used as f64 / total as f64).min(1.0);
        match (self.first, self.second) {
            (None, _) => self.first = Some(share),
            (_, None) => self.second = Some(share),
            _ => self.further.push(share),
        }
    }

    /// How alike the shares are, from 50 to 100: one minus their standard deviation, in percent.
    #[inline(always)]
    fn balance(&self) -> i64 {
        let (Some(first), Some(second)) = (self.first, self.second) else {
            return SCORE_MAX;
        };
        if self.further.is_empty() {
            // The standard deviation of two values is half their difference.
            return percent(1.0 - (first - second).abs() / 2.0);
        }
        let shares = || {
            [first, second]
                .into_iter()
                .chain(self.further.iter().copied())
        };
        let count = (2 + self.further.len()) as f64;
        let mean = shares().sum::<f64>() / count;
        let squares: f64 = shares().map(|share| (share - mean) * (share - mean)).sum();
        percent(1.0 - (squares / count).sqrt())
    }
}
