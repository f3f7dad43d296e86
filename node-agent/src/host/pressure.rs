//! Detects memory, disk, inode and PID pressure. `eviction` acts on it.

use std::time::Duration;

use crate::cgroup::Cgroups;
use crate::host;

/// Eviction thresholds, with upstream's defaults where it has any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The bytes of memory that must be available, or the node is under memory pressure.
    pub memory_bytes: i64,
    /// The percentage of disk space that must be free, or the node is under disk pressure.
    pub disk_percent: i64,
    /// The percentage of inodes that must be free, or the node is under disk pressure.
    pub inodes_percent: i64,
    /// The percentage of process IDs that must be free, or the node is under PID pressure.
    pub pids_percent: i64,
    /// How long a pressure condition stays true after the shortage was last seen, so that the condition does not flap.
    pub hold: Duration,
}

/// The total and available quantity of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Availability {
    pub all: i64,
    pub left: i64,
}

impl Availability {
    /// Whether less than `percent` of the resource is left. A resource with a total of 0 cannot be counted, and is
    /// never short.
    fn is_short(self, percent: i64) -> bool {
        self.all > 0 && self.left.saturating_mul(100) < self.all.saturating_mul(percent)
    }
}

/// How much memory, disk space, inodes and process IDs the node has available at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The available memory in bytes: what the host could still give, or what pods have left of their allocatable
    /// memory, whichever is less.
    pub memory_available: i64,
    pub disk: Availability,
    pub inodes: Availability,
    pub pids: Availability,
}

impl Observed {
    /// Measures the host's available memory and process IDs, and adds the `disk` space and `inodes` that the caller has
    /// measured. `pods` is the cgroup of all pods, and `allocatable` the bytes of memory that they may use together.
    pub fn now(
        (disk, inodes): (Availability, Availability),
        cgroups: &Cgroups,
        pods: &str,
        allocatable: i64,
    ) -> Self {
        let used = cgroups.stats(pods).memory_working_set_bytes;
        let left = allocatable.saturating_sub(i64::try_from(used).unwrap_or(i64::MAX));
        Self {
            memory_available: host::memory_available_bytes().min(left),
            disk,
            inodes,
            pids: host::process_ids(),
        }
    }
}

/// A resource whose shortage causes evictions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Memory,
    Disk,
    Inodes,
    ProcessIds,
}

impl Resource {
    /// The resource name, as in pod specs or upstream's messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::ProcessIds => "pids",
        }
    }

    /// Formats a quantity for messages.
    pub fn text(self, amount: i64) -> String {
        match self {
            Self::Memory | Self::Disk => format!("{}Mi", amount / (1 << 20)),
            Self::Inodes | Self::ProcessIds => amount.to_string(),
        }
    }
}

impl Observed {
    /// The available quantity of a resource, and its threshold.
    pub fn share_of(&self, resource: Resource, limits: &Limits) -> (i64, i64) {
        let part = |share: Availability, percent: i64| (share.left, share.all / 100 * percent);
        match resource {
            Resource::Memory => (self.memory_available, limits.memory_bytes),
            Resource::Disk => part(self.disk, limits.disk_percent),
            Resource::Inodes => part(self.inodes, limits.inodes_percent),
            Resource::ProcessIds => part(self.pids, limits.pids_percent),
        }
    }

    /// The first resource under pressure. Memory comes first, because exhausting it is the most urgent.
    pub fn first_short(&self, limits: &Limits) -> Option<Resource> {
        let short = [
            (
                self.memory_available < limits.memory_bytes,
                Resource::Memory,
            ),
            (self.disk.is_short(limits.disk_percent), Resource::Disk),
            (
                self.inodes.is_short(limits.inodes_percent),
                Resource::Inodes,
            ),
            (
                self.pids.is_short(limits.pids_percent),
                Resource::ProcessIds,
            ),
        ];
        let mut short = short.into_iter().filter(|(is, _)| *is);
        short.next().map(|(_, resource)| resource)
    }
}

/// The node's pressure conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressures {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

impl Pressures {
    /// The pressure conditions that follow from one observation and the eviction thresholds, without any hold time.
    pub fn of(observed: &Observed, limits: &Limits) -> Self {
        Self {
            memory: observed.memory_available < limits.memory_bytes,
            disk: observed.disk.is_short(limits.disk_percent)
                || observed.inodes.is_short(limits.inodes_percent),
            pids: observed.pids.is_short(limits.pids_percent),
        }
    }
}

/// Remembers when the node was last short of memory, disk and process IDs, so that its pressure conditions do not flap.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gauge {
    seen: [Option<Duration>; 3],
}

impl Gauge {
    /// Records the current shortages `short`, and returns the pressure conditions to report. These include any pressure
    /// seen within the last `hold`.
    pub fn shown(&mut self, short: Pressures, hold: Duration, now: Duration) -> Pressures {
        let mut one = |at: usize, short: bool| {
            if short {
                self.seen[at] = Some(now);
            }
            self.seen[at].is_some_and(|seen| short || now.saturating_sub(seen) < hold)
        };
        Pressures {
            memory: one(0, short.memory),
            disk: one(1, short.disk),
            pids: one(2, short.pids),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const LIMITS: Limits = Limits {
        memory_bytes: 100,
        disk_percent: 10,
        inodes_percent: 5,
        pids_percent: 5,
        hold: Duration::from_secs(300),
    };

    fn share(all: i64, left: i64) -> Availability {
        Availability { all, left }
    }

    #[test]
    fn each_kind_of_pressure_is_detected_separately() {
        let fine = Observed {
            memory_available: 100,
            disk: share(1000, 100),
            inodes: share(1000, 50),
            pids: share(100, 5),
        };
        assert_eq!(Pressures::of(&fine, &LIMITS), Pressures::default());
        assert_eq!(fine.first_short(&LIMITS), None);
        let poor = Observed {
            inodes: share(1000, 0),
            pids: share(100, 0),
            ..fine
        };
        assert_eq!(poor.first_short(&LIMITS), Some(Resource::Inodes));
        let of = |change: fn(&mut Observed)| {
            let mut observed = fine;
            change(&mut observed);
            let short = Pressures::of(&observed, &LIMITS);
            (short.memory, short.disk, short.pids)
        };
        assert_eq!(of(|o| o.memory_available = 99), (true, false, false));
        assert_eq!(of(|o| o.disk.left = 99), (false, true, false));
        assert_eq!(of(|o| o.inodes.left = 49), (false, true, false));
        assert_eq!(of(|o| o.pids.left = 4), (false, false, true));
        // A file system without a fixed number of inodes, such as btrfs, reports 0 free inodes of 0 in total. That must
        // not count as disk pressure.
        assert_eq!(of(|o| o.inodes = share(0, 0)), (false, false, false));
    }

    #[test]
    fn a_shortage_is_shown_a_while_longer() {
        let mut gauge = Gauge::default();
        let short = Pressures {
            memory: true,
            ..Pressures::default()
        };
        let at = Duration::from_secs;
        let mut shown = |short, now| gauge.shown(short, LIMITS.hold, at(now)).memory;
        assert!(!shown(Pressures::default(), 1));
        assert!(shown(short, 10));
        assert!(shown(Pressures::default(), 309));
        assert!(!shown(Pressures::default(), 310));
    }

    #[test]
    fn this_host_can_be_read() {
        let (disk, _) = host::disk_and_inodes(Path::new("/"));
        let pids = host::process_ids();
        assert!(disk.all > disk.left && disk.left > 0, "{disk:?}");
        assert!(pids.all > pids.left && pids.left > 0, "{pids:?}");
    }
}
