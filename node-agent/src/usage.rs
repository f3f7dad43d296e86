//! Reads the CPU, memory, network and disk usage of the node and its pods from cgroups and /proc. `server::stats`
//! formats it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;

use crate::cgroup::ContainerStats;
use crate::context::NodeContext;
use crate::disk::PodDisk;
use crate::host;
use crate::pressure::Availability;
use crate::traits::{PodRef, PodView};
use crate::worker::container_of;

/// Rates are averages over at least this long.
const WINDOW: Duration = Duration::from_secs(10);

/// One control group.
#[derive(Clone, Copy, Debug, Default)]
pub struct CgroupUsage {
    pub stats: ContainerStats,
    /// Average nanocores since the previous sample; `None` for the first.
    pub nano_cores: Option<u64>,
    pub memory_limit_bytes: Option<u64>,
}

/// One running container.
#[derive(Clone, Debug)]
pub struct ContainerUsage {
    pub name: String,
    pub started_at: Timestamp,
    pub used: CgroupUsage,
}

/// Counters of the pod's interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub received_bytes: u64,
    pub receive_errors: u64,
    pub sent_bytes: u64,
    pub send_errors: u64,
}

/// One pod of which something runs.
#[derive(Clone, Debug)]
pub struct PodUsage {
    pub pod_ref: PodRef,
    pub started_at: Timestamp,
    pub used: CgroupUsage,
    pub containers: Vec<ContainerUsage>,
    /// None for pods on the host's network.
    pub traffic: Option<Traffic>,
    pub disk: Option<PodDisk>,
}

/// The node and its pods.
#[derive(Clone, Debug, Default)]
pub struct NodeUsage {
    pub node: String,
    pub at: Timestamp,
    pub booted_at: Timestamp,
    pub used: CgroupUsage,
    pub pods: Vec<PodUsage>,
    pub disk: Availability,
    pub inodes: Availability,
    pub process_ids: Availability,
}

/// Remembers what was used before, by control group.
#[derive(Default)]
pub struct Rates(Mutex<HashMap<String, Sample>>);

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    cpu_nanos: u64,
    rate: Option<u64>,
}

impl Rates {
    /// A cgroup's average nanocores since its previous sample.
    fn of(&self, group: &str, cpu_nanos: u64, now: Instant) -> Option<u64> {
        let mut known = self.0.lock();
        let fresh = Sample {
            at: now,
            cpu_nanos,
            rate: None,
        };
        let sample = known.entry(group.to_owned()).or_insert(fresh);
        let passed = now.saturating_duration_since(sample.at);
        if passed >= WINDOW {
            let used = u128::from(cpu_nanos.saturating_sub(sample.cpu_nanos));
            let rate = used * 1_000_000_000 / passed.as_nanos().max(1);
            *sample = Sample {
                rate: u64::try_from(rate).ok(),
                ..fresh
            };
        }
        sample.rate
    }

    /// Drops the samples of cgroups that are no longer read.
    fn forget(&self, now: Instant) {
        let old = |sample: &Sample| now.saturating_duration_since(sample.at) > WINDOW * 360;
        self.0.lock().retain(|_, sample| !old(sample));
    }
}

/// Reads everything. Blocking, with `disk` for as long as the pods have files.
pub fn read(context: &NodeContext, rates: &Rates, pods: &[PodView], disk: bool) -> NodeUsage {
    let now = Instant::now();
    rates.forget(now);
    let used = |group: &str| {
        let stats = context.cgroups.stats(group);
        let limit = context.cgroups.limits(group).memory_bytes;
        CgroupUsage {
            stats,
            nano_cores: rates.of(group, stats.cpu_usage_nanos, now),
            memory_limit_bytes: limit.and_then(|bytes| u64::try_from(bytes).ok()),
        }
    };
    let of_pod = |view: &PodView| {
        let uid = &view.pod_ref.uid;
        let group = context.pod_cgroup(uid);
        let mut traffic = None;
        let mut containers = Vec::new();
        for container in view.containers.iter().filter(|c| c.running) {
            let attempt = u32::try_from(container.restart_count).unwrap_or(0);
            let run = container_of(&context.pod_dir(uid), uid, &container.name, attempt);
            let Some(started) = run.dir.started() else {
                continue;
            };
            if !view.host_network && traffic.is_none() {
                let table = std::fs::read_to_string(format!("/proc/{}/net/dev", started.pid));
                traffic = table.ok().and_then(|table| traffic_of(&table, "eth0"));
            }
            containers.push(ContainerUsage {
                name: container.name.clone(),
                started_at: started.started_at,
                used: used(&format!("{group}/{}", container.id)),
            });
        }
        let status = view.pod.status.as_ref();
        let started = status.and_then(|status| status.start_time.as_ref());
        (!containers.is_empty()).then(|| PodUsage {
            pod_ref: view.pod_ref.clone(),
            started_at: started.map_or(Timestamp::UNIX_EPOCH, |time| time.0),
            used: used(&group),
            containers,
            traffic,
            disk: disk.then(|| PodDisk::measure(context, &view.pod)),
        })
    };
    let (space, inodes) = host::disk_and_inodes(&context.data_dir);
    let whole = host::usage();
    NodeUsage {
        node: context.node_name.clone(),
        at: Timestamp::now(),
        booted_at: host::booted_at(),
        used: CgroupUsage {
            stats: whole,
            nano_cores: rates.of("", whole.cpu_usage_nanos, now),
            memory_limit_bytes: u64::try_from(host::memory_bytes()).ok(),
        },
        pods: pods.iter().filter_map(of_pod).collect(),
        disk: space,
        inodes,
        process_ids: host::process_ids(),
    }
}

/// One interface of a table like `/proc/net/dev`.
fn traffic_of(table: &str, interface: &str) -> Option<Traffic> {
    let mut lines = table.lines().filter_map(|line| line.split_once(':'));
    let (_, numbers) = lines.find(|(name, _)| name.trim() == interface)?;
    let numbers: Vec<u64> = numbers
        .split_whitespace()
        .filter_map(|number| number.parse().ok())
        .collect();
    // Eight columns for each direction: bytes, packets, errors, ...
    Some(Traffic {
        received_bytes: *numbers.first()?,
        receive_errors: *numbers.get(2)?,
        sent_bytes: *numbers.get(8)?,
        send_errors: *numbers.get(10)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_the_average_since_the_last_sample() {
        let rates = Rates::default();
        let start = Instant::now();
        let at = |seconds: u64, cpu_millis: u64| {
            let now = start + Duration::from_secs(seconds);
            rates.of("/pod", cpu_millis * 1_000_000, now)
        };
        assert_eq!(at(0, 1000), None);
        assert_eq!(at(5, 9000), None, "too soon");
        assert_eq!(at(20, 11_000), Some(500_000_000));
        assert_eq!(at(21, 99_000), Some(500_000_000));
        rates.forget(start + Duration::from_secs(36_000));
        assert_eq!(at(36_000, 0), None);
    }

    #[test]
    fn counters_of_an_interface() {
        let table = "Inter-|   Receive                                                |  Transmit\n \
             face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls\n    \
             lo:     100       1    0    0    0     0          0         0      100       1    0    0    0     0\n  \
             eth0:    2345      20    1    0    0     0          0         0     6789      30    2    0    0     0\n";
        let expected = Traffic {
            received_bytes: 2345,
            receive_errors: 1,
            sent_bytes: 6789,
            send_errors: 2,
        };
        assert_eq!(traffic_of(table, "eth0"), Some(expected));
        assert_eq!(traffic_of(table, "eth1"), None);
    }
}
