//! The choice of one DRA device for one request, and the check that it is compatible with the devices chosen before.
//! Invariant: admin access neither needs nor takes a device, a capacity or a counter.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use corten_api::quantity::Quantity;
use corten_api::rules::devices::attributes::{Scalar, short_name};
use corten_api::rules::devices::capacity::{amount, consumed, is_large_enough, is_shared};
use corten_api::rules::devices::{DeviceId, taints};
use k8s_openapi::api::resource::v1::DeviceTaintRule;

use super::inventory::Candidate;
use super::request::{Alternative, Constraint};

/// A device that suits a request. It may still be taken or tainted.
#[derive(Clone)]
pub(super) struct Pick<'d> {
    pub(super) alternative: &'d Alternative<'d>,
    pub(super) candidate: Candidate<'d>,
    /// How much the request consumes of each of the device's capacities. `None` if the device is not shared, and for
    /// admin access.
    pub(super) share: Option<Rc<BTreeMap<&'d str, Quantity>>>,
    is_tainted: bool,
}

/// The devices that the search has chosen so far, with the shared counters that they consume on top of existing
/// allocations.
pub(super) struct Earlier<'p, 'd> {
    picks: &'p [Pick<'d>],
    /// How much the chosen devices consume of each counter, by the index of the pool and the counter's name.
    counters: HashMap<(usize, &'d str), Quantity>,
    /// The devices whose counters are already counted. A shared device consumes its counters only once.
    counted: HashSet<DeviceId<'d>>,
}

impl<'d> Pick<'d> {
    /// Pairs the device `candidate` with a request's `alternative`. `None` if the device does not have the capacities
    /// that the alternative asks for.
    pub(super) fn new(
        alternative: &'d Alternative<'d>,
        candidate: Candidate<'d>,
        rules: &[&DeviceTaintRule],
    ) -> Option<Self> {
        let device = candidate.device;
        let driver = candidate.id.0;
        let share = if alternative.admin_access {
            if !is_large_enough(driver, device, alternative.capacity) {
                return None;
            }
            None
        } else {
            let share = consumed(driver, device, alternative.capacity)?;
            is_shared(device).then(|| Rc::new(share))
        };
        let ruled = rules.iter().filter(|it| taints::selects(it, candidate.id));
        let mut all = ruled
            .map(|it| &it.spec.taint)
            .chain(device.taints.iter().flatten());
        Some(Pick {
            alternative,
            candidate,
            share,
            is_tainted: all.any(|taint| taints::blocks(taint, alternative.tolerations)),
        })
    }

    fn needs_counters(&self) -> bool {
        !self.candidate.prepared.counters.is_empty()
            && self.candidate.held.is_none()
            && !self.alternative.admin_access
    }

    /// The device's values of the attribute that `constraint` is about, sorted.
    fn values(&self, constraint: &Constraint<'_>) -> &'d [Scalar] {
        let prepared = self.candidate.prepared;
        prepared.attributes.values(constraint.attribute)
    }

    /// How many attribute values the request's constraints compare with each device that was chosen before.
    pub(super) fn constrained_values(&self) -> usize {
        let constraints = self.alternative.constraints.iter();
        constraints
            .map(|constraint| self.values(constraint).len().max(1))
            .sum()
    }

    /// Whether both this request and the request of `other` can have their devices.
    fn goes_with(&self, other: &Self) -> bool {
        let ours = self.alternative;
        let theirs = other.alternative;
        self.candidate.id != other.candidate.id
            || is_shared(self.candidate.device)
            || (ours.claim != theirs.claim && (ours.admin_access || theirs.admin_access))
    }
}

impl<'p, 'd> Earlier<'p, 'd> {
    pub(super) fn new(picks: &'p [Pick<'d>]) -> Self {
        let mut counters = HashMap::new();
        let mut counted = HashSet::new();
        for pick in picks
            .iter()
            .filter(|it| it.needs_counters() && counted.insert(it.candidate.id))
        {
            for (name, consumed) in &pick.candidate.prepared.counters {
                let sum = counters
                    .entry((pick.candidate.pool, name.as_str()))
                    .or_insert(Quantity::ZERO);
                *sum = sum.plus(*consumed);
            }
        }
        Earlier {
            picks,
            counters,
            counted,
        }
    }

    pub(super) fn allow(&self, pick: &Pick<'d>) -> bool {
        let alternative = pick.alternative;
        let candidate = &pick.candidate;
        let mut constraints = alternative.constraints.iter();
        let is_free =
            || !candidate.is_taken() && self.leave_counters(pick) && self.leave_capacity(pick);
        !pick.is_tainted
            && (alternative.admin_access || is_free())
            && constraints.all(|constraint| self.satisfy(constraint, pick))
            && self.picks.iter().all(|other| pick.goes_with(other))
    }

    /// Whether `constraint` still holds if `pick` joins the chosen devices. For `matchAttribute`, one value must be common
    /// to all devices that the constraint covers. For `distinctAttribute`, no two of them may have a value in common.
    fn satisfy(&self, constraint: &Constraint<'d>, pick: &Pick<'d>) -> bool {
        let covered = || {
            self.picks.iter().filter(|other| {
                other.alternative.claim == pick.alternative.claim
                    && other.alternative.constraints.contains(constraint)
            })
        };
        let has = |other: &Pick<'d>, value: &Scalar| {
            other.values(constraint).binary_search(value).is_ok()
        };
        let values = pick.values(constraint);
        if constraint.distinct {
            let is_used = |value: &Scalar| covered().any(|other| has(other, value));
            !values.is_empty() && !values.iter().any(is_used)
        } else {
            let is_common = |value: &Scalar| covered().all(|other| has(other, value));
            values.iter().any(is_common)
        }
    }

    fn leave_counters(&self, pick: &Pick<'d>) -> bool {
        let candidate = &pick.candidate;
        if !pick.needs_counters() || self.counted.contains(&candidate.id) {
            return true;
        }
        candidate.prepared.counters.iter().all(|(name, wanted)| {
            let picked = self.counters.get(&(candidate.pool, name.as_str()));
            Some(&picked.map_or(*wanted, |it| it.plus(*wanted)))
                <= candidate.free.get(name.as_str())
        })
    }

    fn leave_capacity(&self, pick: &Pick<'d>) -> bool {
        let (Some(share), candidate) = (&pick.share, &pick.candidate) else {
            return true;
        };
        let others = self
            .picks
            .iter()
            .filter(|it| it.candidate.id == candidate.id);
        let earlier = Vec::from_iter(others.filter_map(|other| other.share.as_deref()));
        let capacities = candidate.device.capacity.as_ref();
        share.iter().all(|(name, wanted)| {
            let picked = earlier.iter().filter_map(|share| share.get(name).copied());
            let short = short_name(candidate.id.0, name);
            let held = candidate.held.and_then(|held| held.capacity.get(short));
            let used: Quantity = picked.chain(held.copied()).sum();
            let total = capacities.and_then(|capacities| capacities.get(*name));
            total.is_some_and(|total| used.plus(*wanted) <= amount(&total.value))
        })
    }
}
