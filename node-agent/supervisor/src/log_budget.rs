//! Counts the CPU time that a supervisor spends on its container's output toward the container's CPU limit.
//!
//! The supervisor stays outside the pod's cgroup, where the pod's OOM kill would end it and the pod's throttling would
//! delay its signals. Instead it stops reading the output for a while. A container that keeps writing then blocks on
//! its full pipe, and no output is lost.
//!
//! Invariant: a pause is never longer than the limit needs to pay for the supervisor's own CPU time.

use std::time::{Duration, Instant};

use nix::time::ClockId;

use crate::cgroup::{Cgroups, PERIOD_US};

/// The supervisor's CPU time after which it compares the usage with the limit. Each comparison reads several cgroup
/// files, so a container with little output causes nearly none.
const BATCH: Duration = Duration::from_millis(10);

/// The CPU time of a supervisor and its container since the last comparison with the limit.
pub(crate) struct LogBudget {
    cgroups: Cgroups,
    /// The path of the container's cgroup.
    cgroup: String,
    /// When the current period of accounting begins. It lies in the future during a pause.
    begins: Instant,
    /// The supervisor's total CPU time at the last comparison.
    own: Duration,
    /// The total CPU time of the limited cgroup at the last comparison.
    workload: Duration,
}

impl LogBudget {
    /// Begins the accounting for the container whose cgroup has the path `cgroup`.
    pub(crate) fn new(cgroups: Cgroups, cgroup: String) -> Self {
        Self {
            cgroups,
            cgroup,
            begins: Instant::now(),
            own: own_cpu_time(),
            workload: Duration::ZERO,
        }
    }

    /// The time until the container's output may be read again. `None` if it may be read now.
    pub(crate) fn pause_left(&self) -> Option<Duration> {
        self.begins.checked_duration_since(Instant::now())
    }

    /// Accounts for output that was just handled, and begins a pause if the limit is exceeded.
    pub(crate) fn charge(&mut self) {
        let own_total = own_cpu_time();
        let own = own_total.saturating_sub(self.own);
        if own < BATCH {
            return;
        }
        self.own = own_total;
        let elapsed = self.begins.elapsed();
        self.begins = Instant::now();
        if let Some((quota_us, workload_total)) = self.limit_and_usage() {
            let workload = workload_total.saturating_sub(self.workload);
            self.workload = workload_total;
            self.begins += pause(own, workload, elapsed, quota_us);
        }
    }

    /// The CPU quota in microseconds per `PERIOD_US` and the total CPU time of the container, or of its pod if only the
    /// pod has a limit. The quota is read each time, because a resize can change it. `None` without any limit.
    fn limit_and_usage(&self) -> Option<(u32, Duration)> {
        let (pod, _) = self.cgroup.rsplit_once('/')?;
        [self.cgroup.as_str(), pod].into_iter().find_map(|cgroup| {
            let quota_us = u32::try_from(self.cgroups.limits(cgroup).cpu_quota_us?).ok()?;
            let nanos = self.cgroups.stats(cgroup).cpu_usage_nanos;
            Some((quota_us, Duration::from_nanos(nanos)))
        })
    }
}

/// How long to pause, so that the CPU time of the supervisor (`own`) and of the `workload` during `elapsed` stays
/// within a quota of `quota_us` microseconds per `PERIOD_US`.
fn pause(own: Duration, workload: Duration, elapsed: Duration, quota_us: u32) -> Duration {
    let time_to_earn = |cpu: Duration| cpu.saturating_mul(PERIOD_US as u32) / quota_us.max(1);
    let overdrawn = time_to_earn(own + workload).saturating_sub(elapsed);
    overdrawn.min(time_to_earn(own))
}

fn own_cpu_time() -> Duration {
    let time = ClockId::CLOCK_PROCESS_CPUTIME_ID.now();
    time.map_or(Duration::ZERO, Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_pauses_only_for_what_the_limit_does_not_cover() {
        let millis = Duration::from_millis;
        // The limit is 100m, which earns 1 ms of CPU time in 10 ms.
        for (own, workload, elapsed, expected) in [
            (10, 2, 12, 100),
            (10, 2, 50, 70),
            (10, 50, 1000, 0),
            (10, 500, 1000, 100),
        ] {
            let found = pause(millis(own), millis(workload), millis(elapsed), 10_000);
            assert_eq!(found, millis(expected), "{own} {workload} {elapsed}");
        }
    }
}
