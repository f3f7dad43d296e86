//! Applies a HorizontalPodAutoscaler's `spec.behavior`: tolerances, stabilization windows and rate limits. An
//! autoscaler without that field has older rules, which differ from the field's defaults.

use std::ops::RangeInclusive;

use corten_api::quantity::Quantity;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules as Rules, HorizontalPodAutoscalerSpec as Spec,
};

const TOLERANCE_DEFAULT: f64 = 0.1;
const DOWN_WINDOW_DEFAULT_SECONDS: i32 = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Up,
    Down,
}

/// The replica counts that an autoscaler has recently proposed, and the changes that it has made. The history exists
/// only in the leader's memory.
#[derive(Debug, Default)]
pub(super) struct History {
    proposals: Vec<(Timestamp, i32)>,
    /// The time of each recent scaling, with the number of replicas added, which is negative if replicas were removed.
    changes: Vec<(Timestamp, i32)>,
}

/// The range of ratios of usage to target within which the autoscaler does not scale, from the tolerances in
/// `spec.behavior` or the default.
pub(super) fn tolerated(spec: &Spec) -> RangeInclusive<f64> {
    let tolerance = |direction| {
        let own: Quantity = rules(spec, direction)?.tolerance.as_ref()?.0.parse().ok()?;
        // The value is multiplied by 1e-3, because dividing by 1000 rounds differently from upstream
        // (`pkg/controller/podautoscaler/horizontal.go`). That shows when a ratio is exactly at the limit.
        Some(if own == own.up_to_milli() {
            own.milli_value() as f64 * 1e-3
        } else {
            own.as_f64()
        })
    };
    let [down, up] =
        [Direction::Down, Direction::Up].map(|it| tolerance(it).unwrap_or(TOLERANCE_DEFAULT));
    1.0 - down..=1.0 + up
}

impl History {
    /// Starts an empty history with the current size, so that a new leader does not scale down at once. If the clock
    /// was set back, also moves the entries that lie in the future to `now`, so that their windows end on time.
    pub(super) fn begin(&mut self, current: i32, now: Timestamp) {
        for (at, _) in self.proposals.iter_mut().chain(&mut self.changes) {
            *at = now.min(*at);
        }
        if self.proposals.is_empty() {
            self.proposals.push((now, current));
        }
    }

    /// Records a proposed replica count, and returns the count to scale to. The target is scaled up or down only as far
    /// as all proposals within the stabilization window of that direction agree.
    pub(super) fn stabilize(
        &mut self,
        spec: &Spec,
        current: i32,
        proposal: i32,
        now: Timestamp,
    ) -> i32 {
        let window = |direction| rules(spec, direction)?.stabilization_window_seconds;
        let up = window(Direction::Up).unwrap_or(0);
        let down = window(Direction::Down).unwrap_or(DOWN_WINDOW_DEFAULT_SECONDS);
        self.proposals
            .retain(|(at, _)| now.duration_since(*at) <= seconds(up.max(down)));
        let size = match spec.behavior {
            None => self
                .proposals
                .iter()
                .map(|(_, size)| *size)
                .fold(proposal, i32::max),
            Some(_) => current.clamp(
                within(&self.proposals, up, now).fold(proposal, i32::min),
                within(&self.proposals, down, now).fold(proposal, i32::max),
            ),
        };
        self.proposals.push((now, proposal));
        size
    }

    /// The range of replica counts that the scaling policies allow now. It includes `current`.
    pub(super) fn reachable(
        &self,
        spec: &Spec,
        current: i32,
        now: Timestamp,
    ) -> RangeInclusive<i32> {
        let limit = |direction| {
            let rules = rules(spec, direction)?;
            let limits = rules.policies.iter().flatten().map(|policy| {
                let before = within(&self.changes, policy.period_seconds, now)
                    .fold(current, i32::saturating_sub);
                limit_of(policy, direction, before)
            });
            match rules.select_policy.as_deref() {
                Some("Disabled") => Some(current),
                select if (select == Some("Min")) == (direction == Direction::Up) => limits.min(),
                _ => limits.max(),
            }
        };
        let lowest = limit(Direction::Down).unwrap_or(0);
        let highest = limit(Direction::Up).unwrap_or(current.saturating_mul(2).max(4));
        lowest.min(current)..=highest.max(current)
    }

    /// Records a scaling by `change` replicas, for the scaling policies. As upstream
    /// (`pkg/controller/podautoscaler/horizontal.go`), the record replaces an earlier change in the same direction that
    /// is older than all policies of that direction, even if a policy of the other direction still counts that change.
    pub(super) fn changed(&mut self, spec: &Spec, change: i32, now: Timestamp) {
        let direction = if change > 0 {
            Direction::Up
        } else {
            Direction::Down
        };
        let Some(rules) = rules(spec, direction) else {
            return;
        };
        let periods = rules
            .policies
            .iter()
            .flatten()
            .map(|policy| policy.period_seconds);
        let longest = seconds(periods.max().unwrap_or(0));
        let expired = |(at, old): &&mut (Timestamp, i32)| {
            old.signum() == change.signum() && now.duration_since(*at) > longest
        };
        match self.changes.iter_mut().rfind(expired) {
            Some(slot) => *slot = (now, change),
            None => self.changes.push((now, change)),
        }
    }
}

/// The furthest replica count that one scaling policy allows in `direction`. `before` is the replica count at the start
/// of the policy's period.
fn limit_of(policy: &HPAScalingPolicy, direction: Direction, before: i32) -> i32 {
    let fraction = f64::from(policy.value) / 100.0;
    match (policy.type_.as_str(), direction) {
        ("Pods", Direction::Up) => before.saturating_add(policy.value),
        ("Pods", Direction::Down) => before.saturating_sub(policy.value),
        (_, Direction::Up) => (f64::from(before) * (1.0 + fraction)).ceil() as i32,
        (_, Direction::Down) => (f64::from(before) * (1.0 - fraction)) as i32,
    }
}

fn rules(spec: &Spec, direction: Direction) -> Option<&Rules> {
    let behavior = spec.behavior.as_ref()?;
    match direction {
        Direction::Up => behavior.scale_up.as_ref(),
        Direction::Down => behavior.scale_down.as_ref(),
    }
}

fn within(entries: &[(Timestamp, i32)], period: i32, now: Timestamp) -> impl Iterator<Item = i32> {
    let recent = entries
        .iter()
        .filter(move |(at, _)| now.duration_since(*at) < seconds(period));
    recent.map(|(_, value)| *value)
}

fn seconds(count: i32) -> SignedDuration {
    SignedDuration::from_secs(count.into())
}
