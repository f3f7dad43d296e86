//! The CPU manager with the policy `static` (docs/decisions/0076). Containers of Guaranteed pods that request whole
//! CPUs get CPUs for themselves, and all other containers share the rest. A node with the policy `none` has no manager.
//!
//! Invariant: before a container starts on exclusive CPUs, its assignment is on disk, and the running containers of
//! other pods have been moved off those CPUs.

mod pool;
mod set;
mod topology;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use corten_api::rules::MetaExt;
use corten_api::rules::container::{ContainerKind, containers};
use corten_api::rules::qos::QosClass;
use k8s_openapi::api::core::v1::Pod;
use oci_spec::runtime::Spec;
use parking_lot::Mutex;

use self::pool::Pool;
use crate::cgroup::Cgroups;
use crate::host::mounts::ignore_absent;
use crate::supervisor::record::{read_json, write_json_durably};

pub use pool::{DeviceNodes, NotEnoughCpus};
pub use set::CpuSet;
pub use topology::Topology;

/// The file in a pod's directory that records the exclusive CPUs of its containers.
const FILE: &str = "cpus.json";

/// Assigns the CPUs of a node to containers, and keeps the containers' cgroups in line with that.
pub struct CpuManager {
    cgroups: Cgroups,
    /// The directory that has one directory for each pod.
    pods_dir: PathBuf,
    pool: Mutex<Pool>,
    /// The running workloads by the path of their cgroup. The lock is held while cgroups are written, so that an older
    /// set of CPUs never overwrites a newer one.
    running: Mutex<BTreeMap<String, Running>>,
}

/// What runs in one cgroup: a single container, or all containers of a pod in a gVisor sandbox.
#[derive(Clone, Debug)]
pub struct Workload {
    pub pod_uid: String,
    pub containers: Vec<String>,
}

struct Running {
    workload: Workload,
    /// The CPUs that were last written to the workload's cgroup. Empty before the first write.
    written: CpuSet,
}

/// Why a pod's exclusive CPUs are not ready for its containers.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// The pod was admitted under other settings or on other hardware, and has no room now.
    #[error("The pod runs on the shared CPUs: {0}")]
    NoRoom(NotEnoughCpus),
    #[error("recording the pod's CPUs: {0}")]
    Record(io::Error),
}

impl CpuManager {
    /// Makes the manager, with the assignments that are recorded in the pods' directories below `pods_dir`. The
    /// `reserved` CPUs never become exclusive, and must not be empty.
    pub fn new(topology: Topology, reserved: &CpuSet, cgroups: Cgroups, pods_dir: PathBuf) -> Self {
        let mut pool = Pool::new(topology, reserved);
        let pods = std::fs::read_dir(&pods_dir).into_iter().flatten().flatten();
        let mut pods = Vec::from_iter(pods.filter(|pod| pod.path().join("pod.json").exists()));
        // Two records have the same CPU if a pod got it from one that was still being removed. The newer one counts.
        let written_at = |file: &Path| file.metadata().and_then(|it| it.modified()).ok();
        pods.sort_by_cached_key(|pod| Reverse(written_at(&pod.path().join(FILE))));
        for pod in pods {
            let uid = pod.file_name().to_string_lossy().into_owned();
            let file = pod.path().join(FILE);
            if !read_json(&file).is_ok_and(|assignment| pool.restore(&uid, assignment)) {
                // A record that stays is rejected again at the next start, so an error does no harm.
                let _ = std::fs::remove_file(file);
            }
        }
        Self {
            cgroups,
            pods_dir,
            pool: Mutex::new(pool),
            running: Mutex::default(),
        }
    }

    /// Sets aside the exclusive CPUs of a new pod. `others` are the pods that hold resources on this node. The CPUs of
    /// any other pod count as free, as they do for the scheduler.
    pub fn admit(&self, pod: &Pod, others: &[&Pod]) -> Result<(), NotEnoughCpus> {
        if !needs_exclusive_cpus(pod) {
            return Ok(());
        }
        let active: BTreeSet<&str> = others.iter().map(|other| other.metadata.uid()).collect();
        let mut pool = self.pool.lock();
        pool.retain(|uid| active.contains(uid));
        pool.assign(pod, &DeviceNodes::new())
    }

    /// Makes a pod's exclusive CPUs final, and moves the other containers off them. Until then, the CPUs from the pod's
    /// admission can be exchanged for some that are near its `devices`. Idempotent and blocking.
    pub fn prepare(&self, pod: &Pod, devices: &DeviceNodes) -> Result<(), PrepareError> {
        let file = self.pods_dir.join(pod.metadata.uid()).join(FILE);
        let is_recorded = file.exists();
        let mut pool = self.pool.lock();
        let is_served = pool.is_served(pod);
        if is_served && is_recorded {
            return Ok(());
        }
        if !is_served {
            pool.release(pod.metadata.uid());
            pool.assign(pod, devices).map_err(PrepareError::NoRoom)?;
        } else if !devices.is_empty() {
            // If this fails, the pod keeps the CPUs from its admission.
            let _ = pool.assign(pod, devices);
        }
        let assignment = pool.assignment(pod.metadata.uid()).cloned();
        drop(pool);
        self.update_cgroups();
        write_json_durably(&file, &assignment.unwrap_or_default()).map_err(PrepareError::Record)
    }

    /// Gives the exclusive CPUs of a pod that has ended back to the other containers. Idempotent and blocking.
    pub fn release(&self, pod_uid: &str) -> io::Result<()> {
        ignore_absent(std::fs::remove_file(self.pods_dir.join(pod_uid).join(FILE)))?;
        self.pool.lock().release(pod_uid);
        self.update_cgroups();
        Ok(())
    }

    /// Puts a workload's CPUs into the OCI configuration with which it starts.
    pub fn configure(&self, workload: &Workload, config: &mut Spec) {
        let linux = config.linux_mut().as_mut();
        let Some(resources) = linux.and_then(|linux| linux.resources_mut().as_mut()) else {
            return;
        };
        let cpu = resources.cpu_mut().get_or_insert_default();
        cpu.set_cpus(Some(cpus_of(&self.pool.lock(), workload).to_string()));
        if self.has_exclusive_cpus(workload) {
            cpu.set_quota(None);
        }
    }

    /// Keeps the CPUs of the workload that runs in `cgroup` up to date, until [`Self::forget`]. Blocking.
    pub fn follow(&self, cgroup: String, workload: Workload) {
        let written = CpuSet::default();
        let running = Running { workload, written };
        self.running.lock().insert(cgroup, running);
        self.update_cgroups();
    }

    /// Ends [`Self::follow`] for a cgroup. Blocking.
    pub fn forget(&self, cgroup: &str) {
        self.running.lock().remove(cgroup);
    }

    /// Whether any container of the workload has exclusive CPUs. Its cgroup then gets no CPU quota. The CPUs limit it
    /// already, and the kernel would now and then throttle it although it stays within them.
    pub fn has_exclusive_cpus(&self, workload: &Workload) -> bool {
        let pool = self.pool.lock();
        pool.assignment(&workload.pod_uid)
            .is_some_and(|assignment| {
                let mut names = workload.containers.iter();
                names.any(|name| assignment.contains_key(name))
            })
    }

    /// The exclusive CPUs of a container. Empty if it runs on the shared ones.
    pub fn exclusive_cpus(&self, pod_uid: &str, container: &str) -> CpuSet {
        let pool = self.pool.lock();
        let cpus = pool.assignment(pod_uid).and_then(|it| it.get(container));
        cpus.cloned().unwrap_or_default()
    }

    /// The CPUs that can become exclusive, whether or not they are now.
    pub fn allocatable(&self) -> CpuSet {
        self.pool.lock().allocatable().clone()
    }

    /// Writes the CPUs of each running workload whose cgroup does not have them yet.
    fn update_cgroups(&self) {
        for (cgroup, running) in self.running.lock().iter_mut() {
            let cpus = cpus_of(&self.pool.lock(), &running.workload);
            if cpus == running.written {
                continue;
            }
            // The cgroup is absent if its container has just exited.
            match ignore_absent(self.cgroups.set_cpus(cgroup, &cpus.to_string())) {
                Ok(()) => running.written = cpus,
                Err(error) => {
                    tracing::warn!(cgroup, %cpus, %error, "cannot set a container's CPUs")
                }
            }
        }
    }
}

impl Workload {
    /// One container of a pod.
    pub fn container(pod_uid: &str, name: &str) -> Self {
        Self {
            pod_uid: pod_uid.to_owned(),
            containers: vec![name.to_owned()],
        }
    }

    /// All containers of a pod.
    pub fn pod(pod: &Pod) -> Self {
        let all = containers(pod).into_iter();
        let planned = all.filter(|(kind, _)| *kind != ContainerKind::Ephemeral);
        Self {
            pod_uid: pod.metadata.uid().to_owned(),
            containers: planned.map(|(_, container)| container.name).collect(),
        }
    }
}

/// Whether any container of the pod must get exclusive CPUs.
pub fn needs_exclusive_cpus(pod: &Pod) -> bool {
    !pool::requests(pod).is_empty()
}

/// Checks the resize of a pod from `now` to `desired`, and returns the kubelet's message if it is infeasible. The CPU of
/// a Guaranteed pod cannot change, whether or not its containers have exclusive CPUs
/// (`pkg/kubelet/allocation/handlers.go`).
pub fn check_resize(now: &Pod, desired: &Pod) -> Result<(), String> {
    let requests = |pod: &Pod| {
        let all = containers(pod).into_iter();
        Vec::from_iter(all.filter_map(|(_, container)| pool::cpu_request(&container)))
    };
    if QosClass::of(desired) == QosClass::Guaranteed && requests(now) != requests(desired) {
        let why =
            "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\"";
        return Err(why.to_owned());
    }
    Ok(())
}

/// The CPUs on which a workload may run: the exclusive CPUs of its containers, and the shared ones if any of its
/// containers has none.
fn cpus_of(pool: &Pool, workload: &Workload) -> CpuSet {
    let assignment = pool.assignment(&workload.pod_uid);
    let of_container = |name: &String| {
        let exclusive = assignment.and_then(|assignment| assignment.get(name));
        exclusive.cloned().unwrap_or_else(|| pool.shared())
    };
    let sets = workload.containers.iter().map(of_container);
    sets.fold(CpuSet::default(), |all, cpus| &all | &cpus)
}

#[cfg(test)]
mod oracle;
#[cfg(test)]
mod tests;
