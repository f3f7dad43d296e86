//! The cores, sockets and NUMA nodes of a host's CPUs, and the choice of CPUs that lie close together.
//!
//! Invariant: on a host whose cores are all alike, the choice equals the kubelet's
//! (`pkg/kubelet/cm/cpumanager/cpu_assignment.go`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use super::set::CpuSet;

/// The place of one logical CPU in its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub numa_node: u32,
    pub socket: i64,
    /// The lowest CPU number among the hardware threads of the CPU's core.
    pub core: u32,
}

/// The online CPUs of a host, by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology(pub BTreeMap<u32, Place>);

/// One level of the hierarchy of CPUs. It gives the ID of the group that a CPU belongs to.
type Level = fn(&Place) -> i64;

const NUMA_NODE: Level = |place| place.numa_node.into();
const SOCKET: Level = |place| place.socket;
const CORE: Level = |place| place.core.into();

impl Topology {
    /// Reads the topology from `system`, which is `/sys/devices/system` on a real host.
    pub fn read(system: &Path) -> io::Result<Self> {
        let text = |path: &str| {
            let file = system.join(path);
            std::fs::read_to_string(&file)
                .map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
        };
        let list = |path: &str| text(path)?.parse::<CpuSet>().map_err(io::Error::other);
        // A kernel without NUMA has no directory `node`. All CPUs then count as those of node 0.
        let mut numa_nodes = BTreeMap::new();
        for node in list("node/online").unwrap_or_default().iter() {
            let cpus = list(&format!("node/node{node}/cpulist"))?;
            numa_nodes.extend(cpus.iter().map(|cpu| (*cpu, *node)));
        }
        let mut places = BTreeMap::new();
        for cpu in list("cpu/online")?.iter() {
            let socket = text(&format!("cpu/cpu{cpu}/topology/physical_package_id"))?;
            let threads = list(&format!("cpu/cpu{cpu}/topology/thread_siblings_list"))?;
            let place = Place {
                numa_node: numa_nodes.get(cpu).copied().unwrap_or(0),
                socket: socket.trim().parse().map_err(io::Error::other)?,
                core: *threads.first().unwrap_or(cpu),
            };
            places.insert(*cpu, place);
        }
        Ok(Self(places))
    }

    /// All online CPUs.
    pub fn cpus(&self) -> CpuSet {
        self.0.keys().copied().collect()
    }

    /// The CPUs among `cpus` that lie in one of `numa_nodes`.
    pub fn in_numa_nodes(&self, cpus: &CpuSet, numa_nodes: &BTreeSet<u32>) -> CpuSet {
        let is_near = |cpu: &&u32| {
            let place = self.0.get(cpu);
            place.is_some_and(|place| numa_nodes.contains(&place.numa_node))
        };
        cpus.iter().filter(is_near).copied().collect()
    }

    /// Chooses `count` of the CPUs in `available`, or all of them if there are fewer.
    ///
    /// Whole NUMA nodes, sockets and cores are taken first, as long as they fit. The rest comes from the groups that
    /// have the fewest free CPUs, which leaves the other groups whole for later containers.
    pub fn choose(&self, available: &CpuSet, count: usize) -> CpuSet {
        let levels = self.levels();
        let mut chosen = CpuSet::default();
        for depth in 1..=levels.len() {
            let level = levels[depth - 1];
            let whole = self.groups(&self.cpus(), level);
            for (id, free) in self.fullest_first(&(available - &chosen), &levels[..depth]) {
                if whole.get(&id) == Some(&free) && chosen.len() + free.len() <= count {
                    chosen = &chosen | &free;
                }
            }
        }
        let cores = self.fullest_first(&(available - &chosen), &levels);
        let singles = cores.iter().flat_map(|(_, free)| free.iter().copied());
        &chosen | &singles.take(count - chosen.len()).collect()
    }

    /// The levels of the hierarchy, from the largest groups to the smallest. Some hosts have several sockets in a NUMA
    /// node, and others several NUMA nodes in a socket.
    fn levels(&self) -> [Level; 3] {
        let count = |level| self.groups(&self.cpus(), level).len();
        if count(SOCKET) >= count(NUMA_NODE) {
            [NUMA_NODE, SOCKET, CORE]
        } else {
            [SOCKET, NUMA_NODE, CORE]
        }
    }

    /// Splits `cpus` into the groups of one level, by the groups' IDs.
    fn groups(&self, cpus: &CpuSet, level: Level) -> BTreeMap<i64, CpuSet> {
        let mut groups: BTreeMap<i64, Vec<u32>> = BTreeMap::new();
        for (cpu, place) in self.0.iter().filter(|(cpu, _)| cpus.contains(cpu)) {
            groups.entry(level(place)).or_default().push(*cpu);
        }
        let sets = groups.into_iter();
        sets.map(|(id, cpus)| (id, CpuSet::from_iter(cpus)))
            .collect()
    }

    /// Splits `free` by each of `levels` in turn, and returns the groups of the last level with their IDs. At each
    /// level, the groups with fewer free CPUs come first, and then those with lower IDs.
    fn fullest_first(&self, free: &CpuSet, levels: &[Level]) -> Vec<(i64, CpuSet)> {
        let mut groups = vec![(0, free.clone())];
        for level in levels {
            let split = |(_, parent): (i64, CpuSet)| {
                let mut children = Vec::from_iter(self.groups(&parent, *level));
                children.sort_by_key(|(id, free)| (free.len(), *id));
                children
            };
            groups = groups.into_iter().flat_map(split).collect();
        }
        groups
    }
}
