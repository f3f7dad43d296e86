//! Reads the CPU, memory, network and disk usage of the node and its pods from cgroups and /proc. `server::stats`
//! formats it.

pub mod rates;
pub mod sandboxed;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;

use self::rates::{Rate, Rates};
use self::sandboxed::SandboxedUsage;
use super::disk::PodDisk;
use crate::cgroup::counters::Details;
use crate::cgroup::{Cgroups, ContainerStats};
use crate::container::runtime::container_of;
use crate::host;
use crate::host::pressure::Availability;
use crate::paths::Paths;
use crate::supervisor::text;
use crate::traits::{ClaimUsage, PodRef, PodView};

/// The CPU and memory usage of one cgroup.
#[derive(Clone, Copy, Debug, Default)]
pub struct CgroupUsage {
    pub stats: ContainerStats,
    /// The cgroup's recent CPU usage rate. `None` in the cgroup's first seconds.
    pub rate: Option<Rate>,
    pub memory_limit_bytes: Option<u64>,
}

/// The resource usage of one running container.
#[derive(Clone, Debug, Default)]
pub struct ContainerUsage {
    pub name: String,
    /// The cgroup's path; its last part is the container's ID.
    pub cgroup: String,
    pub image: String,
    /// The container's further cgroup statistics, if `Extra::Details` was requested. Block devices are named by path
    /// here, as in `/dev/sda`.
    pub details: Option<Details>,
    pub started_at: Timestamp,
    pub used: CgroupUsage,
}

/// The traffic counters of a network interface of a pod or of the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub received_bytes: u64,
    pub received_packets: u64,
    pub receive_errors: u64,
    pub receive_drops: u64,
    pub sent_bytes: u64,
    pub sent_packets: u64,
    pub send_errors: u64,
    pub send_drops: u64,
}

/// The resource usage of a pod that has at least one running container.
#[derive(Clone, Debug)]
pub struct PodUsage {
    pub pod_ref: PodRef,
    pub started_at: Timestamp,
    pub used: CgroupUsage,
    pub containers: Vec<ContainerUsage>,
    /// The traffic counters of the pod's `eth0`. `None` for pods on the host's network.
    pub traffic: Option<Traffic>,
    pub disk: Option<Arc<PodDisk>>,
    /// The usage of the pod's claims. Empty unless disks were asked for.
    pub claims: Vec<ClaimUsage>,
}

/// The resource usage of the node and its pods at one moment.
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
    pub cores: usize,
    /// The traffic counters of the host's network interfaces by name, without the pods' veth interfaces. The interface
    /// of the default route is first.
    pub interfaces: Vec<(String, Traffic)>,
}

/// Which resource usage to read in addition to CPU, memory and network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extra {
    Nothing,
    /// Also read each pod's disk usage, [`PodUsage::disk`].
    Disk,
    /// Also read each container's detailed cgroup statistics, [`ContainerUsage::details`].
    Details,
}

/// What the agent samples periodically, so that a request for usage can be answered at once.
#[derive(Default)]
pub struct Samples {
    pub rates: Rates,
    pub sandboxed: SandboxedUsage,
}

/// Records a sample of the CPU counters of the node and of its running pods and containers in `rates`. Blocks while it
/// reads the cgroups.
pub fn sample(paths: &Paths, cgroups: &Cgroups, rates: &Rates, pods: &[PodView]) {
    rates.record("", host::usage().cpu_usage_nanos, Instant::now());
    let record = |group: &str| rates.record(group, cgroups.cpu_nanos(group), Instant::now());
    for view in pods
        .iter()
        .filter(|view| view.containers.iter().any(|c| c.running))
    {
        let group = paths.pod_cgroup(&view.pod);
        record(&group);
        for container in view.containers.iter().filter(|c| c.running) {
            record(&format!("{group}/{}", container.id));
        }
    }
    rates.forget(Instant::now());
}

/// Reads the current resource usage of the node and of `pods`. Blocks while it reads cgroups and `/proc`.
pub fn read(
    node: &str,
    paths: &Paths,
    cgroups: &Cgroups,
    samples: &Samples,
    disks: &HashMap<String, Arc<PodDisk>>,
    pods: &[PodView],
    extra: Extra,
) -> NodeUsage {
    let rates = &samples.rates;
    let used = |group: &str| of_cgroup(cgroups, rates, group);
    let of_pod = |view: &PodView| {
        let uid = &view.pod_ref.uid;
        let group = paths.pod_cgroup(&view.pod);
        let disk = disks.get(uid);
        let mut traffic = None;
        let mut containers = Vec::new();
        for container in view.containers.iter().filter(|c| c.running) {
            let attempt = u32::try_from(container.restart_count).unwrap_or(0);
            let run = container_of(&paths.pod_dir(uid), uid, &container.name, attempt);
            let Some(started) = run.dir.started() else {
                continue;
            };
            if !view.host_network && traffic.is_none() {
                let file = started.process().and_then(|it| it.open("net/dev").ok());
                let table = file.and_then(|file| text::read_from(file).ok());
                traffic = table.and_then(|table| traffic_of(&table, "eth0"));
            }
            let cgroup = format!("{group}/{}", container.id);
            let files = disk.and_then(|it| it.containers.get(&container.name));
            let written = files.map_or(0, |it| it.root.bytes.unsigned_abs());
            let mut of_container = used(&cgroup);
            if view.gvisor.is_some() {
                (of_container.stats, of_container.rate) = samples.sandboxed.of(&container.id);
            }
            containers.push(ContainerUsage {
                name: container.name.clone(),
                started_at: started.started_at,
                used: of_container,
                image: image_of(view, &container.name),
                details: (extra == Extra::Details).then(|| details(cgroups, &cgroup, written)),
                cgroup,
            });
        }
        let status = view.pod.status.as_ref();
        let started = status.and_then(|status| status.start_time.as_ref());
        (!containers.is_empty()).then(|| PodUsage {
            pod_ref: view.pod_ref.clone(),
            claims: Vec::new(),
            started_at: started.map_or(Timestamp::UNIX_EPOCH, |time| time.0),
            used: used(&group),
            containers,
            traffic,
            disk: disk.cloned(),
        })
    };
    let (space, inodes) = host::disk_and_inodes(&paths.data_dir);
    let whole = host::usage();
    NodeUsage {
        node: node.to_owned(),
        at: Timestamp::now(),
        booted_at: host::booted_at(),
        used: CgroupUsage {
            stats: whole,
            rate: rates.of("", whole.cpu_usage_nanos, Instant::now()),
            memory_limit_bytes: u64::try_from(host::memory_bytes()).ok(),
        },
        pods: pods.iter().filter_map(of_pod).collect(),
        disk: space,
        inodes,
        process_ids: host::process_ids(),
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        interfaces: host_interfaces(),
    }
}

fn of_cgroup(cgroups: &Cgroups, rates: &Rates, group: &str) -> CgroupUsage {
    let stats = cgroups.stats(group);
    let limit = cgroups.limits(group).memory_bytes;
    CgroupUsage {
        stats,
        rate: rates.of(group, stats.cpu_usage_nanos, Instant::now()),
        memory_limit_bytes: limit.and_then(|bytes| u64::try_from(bytes).ok()),
    }
}

fn host_interfaces() -> Vec<(String, Traffic)> {
    let [table, routes] =
        ["dev", "route"].map(|it| text::read(format!("/proc/net/{it}")).unwrap_or_default());
    let names = table
        .lines()
        .filter_map(|line| Some(line.split_once(':')?.0.trim()));
    let mut all: Vec<_> = names
        .filter(|it| *it != "lo" && !it.starts_with("ve"))
        .filter_map(|it| Some((it.to_owned(), traffic_of(&table, it)?)))
        .collect();
    all.sort_by_key(|(name, _)| !routes.contains(&format!("\n{name}\t00000000\t")));
    all
}

fn image_of(view: &PodView, container: &str) -> String {
    let status = crate::stats::metrics::container_statuses(&view.pod)
        .find(|status| status.name == container);
    status
        .map(|status| status.image.clone())
        .unwrap_or_default()
}

fn details(cgroups: &Cgroups, cgroup: &str, disk_bytes: u64) -> Details {
    let path_of = |number: &str| {
        let link = std::fs::read_link(format!("/sys/dev/block/{number}")).ok()?;
        Some(format!("/dev/{}", link.file_name()?.display()))
    };
    let mut details = cgroups.details(cgroup);
    (details.oom_kills, details.limits) = (cgroups.oom_kills(cgroup), cgroups.limits(cgroup));
    details.disk_bytes = disk_bytes;
    let devices = std::mem::take(&mut details.io).into_iter();
    details.io = devices
        .map(|(number, io)| (path_of(&number).unwrap_or(number), io))
        .collect();
    details
}

/// Parses the counters of `interface` from a table in the format of `/proc/net/dev`.
fn traffic_of(table: &str, interface: &str) -> Option<Traffic> {
    let mut lines = table.lines().filter_map(|line| line.split_once(':'));
    let (_, numbers) = lines.find(|(name, _)| name.trim() == interface)?;
    let numbers: Vec<u64> = numbers
        .split_whitespace()
        .filter_map(|number| number.parse().ok())
        .collect();
    // The table has eight columns for received traffic and then eight for sent traffic. Each group begins with bytes,
    // packets, errors and drops.
    Some(Traffic {
        received_bytes: *numbers.first()?,
        received_packets: *numbers.get(1)?,
        receive_errors: *numbers.get(2)?,
        receive_drops: *numbers.get(3)?,
        sent_bytes: *numbers.get(8)?,
        sent_packets: *numbers.get(9)?,
        send_errors: *numbers.get(10)?,
        send_drops: *numbers.get(11)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
            received_packets: 20,
            sent_packets: 30,
            ..Traffic::default()
        };
        assert_eq!(traffic_of(table, "eth0"), Some(expected));
        assert_eq!(traffic_of(table, "eth1"), None);
    }
}
