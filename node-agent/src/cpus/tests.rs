//! Tests of the CPU manager's records and of the cgroups that it writes. `oracle` tests the choice of CPUs.

use serde_json::json;
use tempfile::TempDir;

use super::topology::Place;
use super::*;

/// A node with four CPUs in two NUMA nodes. Plain files stand for its cgroups.
struct Node {
    dir: TempDir,
    manager: CpuManager,
}

impl Node {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let manager = manager(&dir, "0");
        Self { dir, manager }
    }

    /// Admits and prepares a pod with one container `c`, and returns the container's exclusive CPUs.
    fn start(&self, uid: &str, cpu: &str) -> String {
        let pod = pod(uid, cpu);
        let pod_dir = self.dir.path().join("pods").join(uid);
        std::fs::create_dir_all(&pod_dir).unwrap();
        std::fs::write(pod_dir.join("pod.json"), "{}").unwrap();
        self.manager.prepare(&pod, &DeviceNodes::new()).unwrap();
        let cgroup = self.dir.path().join("cgroups").join(uid);
        std::fs::create_dir_all(&cgroup).unwrap();
        std::fs::write(cgroup.join("cpuset.cpus"), "").unwrap();
        let workload = Workload::container(uid, "c");
        self.manager.follow(format!("/{uid}"), workload);
        self.exclusive(uid)
    }

    fn exclusive(&self, uid: &str) -> String {
        self.manager.exclusive_cpus(uid, "c").to_string()
    }

    /// What the manager has written to a pod's cgroup since the last call.
    fn take_written(&self, uid: &str) -> String {
        let file = self.dir.path().join(format!("cgroups/{uid}/cpuset.cpus"));
        let written = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, "").unwrap();
        written
    }
}

fn manager(dir: &TempDir, reserved: &str) -> CpuManager {
    let place = |cpu: u32| Place {
        numa_node: cpu / 2,
        socket: i64::from(cpu / 2),
        core: cpu,
    };
    let topology = Topology((0..4).map(|cpu| (cpu, place(cpu))).collect());
    let root = dir.path().join("cgroups");
    let reserved = reserved.parse().unwrap();
    let pods_dir = dir.path().join("pods");
    CpuManager::new(topology, &reserved, Cgroups::V2 { root }, pods_dir)
}

/// A Guaranteed pod with one container `c` that requests `cpu`.
fn pod(uid: &str, cpu: &str) -> Pod {
    let size = json!({"cpu": cpu, "memory": "1Gi"});
    let container = json!({"name": "c", "resources": {"requests": size, "limits": size}});
    let pod = json!({"metadata": {"uid": uid}, "spec": {"containers": [container]}});
    serde_json::from_value(pod).unwrap()
}

#[test]
fn running_containers_leave_exclusive_cpus_and_get_them_back() {
    let node = Node::new();
    assert_eq!(node.start("shared", "1500m"), "");
    assert_eq!(node.take_written("shared"), "0-3");
    assert_eq!(node.start("pinned", "2"), "2-3");
    assert_eq!(node.take_written("shared"), "0-1");
    assert_eq!(node.take_written("pinned"), "2-3");
    node.manager.release("pinned").unwrap();
    assert_eq!(node.take_written("shared"), "0-3");
}

#[test]
fn assignments_survive_a_restart_unless_their_cpus_have_become_reserved() {
    let mut node = Node::new();
    assert_eq!(node.start("small", "1"), "1");
    assert_eq!(node.start("large", "2"), "2-3");
    node.manager = manager(&node.dir, "0");
    assert_eq!(node.exclusive("small"), "1");
    node.manager = manager(&node.dir, "1");
    assert_eq!(node.exclusive("small"), "");
    assert_eq!(node.start("small", "1"), "0");
    assert_eq!(node.exclusive("large"), "2-3");
}

#[test]
fn only_the_cpus_of_active_pods_count_as_taken_at_admission() {
    let node = Node::new();
    node.start("old", "3");
    let new = pod("new", "1");
    assert!(node.manager.admit(&new, &[&pod("old", "3")]).is_err());
    assert_eq!(node.manager.admit(&new, &[]), Ok(()));
}

#[test]
fn a_pod_that_has_not_started_moves_to_the_numa_node_of_its_devices() {
    let node = Node::new();
    let pod = pod("gpu", "1");
    node.manager.admit(&pod, &[]).unwrap();
    assert_eq!(node.exclusive("gpu"), "1");
    std::fs::create_dir_all(node.dir.path().join("pods/gpu")).unwrap();
    let near = |numa_node| DeviceNodes::from([("c".to_owned(), BTreeSet::from([numa_node]))]);
    node.manager.prepare(&pod, &near(1)).unwrap();
    assert_eq!(node.exclusive("gpu"), "2");
    node.manager.prepare(&pod, &near(0)).unwrap();
    assert_eq!(node.exclusive("gpu"), "2");
}
