//! Checks the settings of the CPU manager, and builds it.

use std::path::Path;
use std::sync::Arc;

use super::{BuildError, setting};
use crate::cgroup::Cgroups;
use crate::config::Config;
use crate::cpus::{CpuManager, CpuSet, Topology};

/// What the node's settings make of its CPUs.
pub(super) struct NodeCpus {
    /// The CPU manager. `None` with the policy `none`.
    pub(super) manager: Option<Arc<CpuManager>>,
    /// The CPU that is not allocatable to pods, in thousandths of a core.
    pub(super) reserved_milli: i64,
    /// The CPU capacity in thousandths of a core, if the manager decides it. The manager hands out all online CPUs, also
    /// those on which the agent itself may not run.
    pub(super) capacity_milli: Option<i64>,
}

pub(super) fn build(config: &Config, cgroups: &Cgroups) -> Result<NodeCpus, BuildError> {
    let listed = config.reserved_cpus.as_deref().unwrap_or_default();
    let listed: CpuSet = listed
        .parse()
        .map_err(|error| setting("reserved_cpus")(&error))?;
    let reserved_milli = match listed.len() {
        0 => config.reserved_cpu_milli,
        _ => milli(&listed),
    };
    if config.cpu_manager_policy.is_none() {
        return Ok(NodeCpus {
            manager: None,
            reserved_milli,
            capacity_milli: None,
        });
    }
    let refuse = |cause: &str| setting("cpu_manager_policy")(&cause);
    if !cgroups.has("cpuset") {
        return Err(refuse("`static` needs the cgroup controller cpuset"));
    }
    let topology = Topology::read(Path::new("/sys/devices/system"))
        .map_err(|error| refuse(&format!("cannot read the topology of the CPUs: {error}")))?;
    let reserved = reserve(&topology, listed, reserved_milli).map_err(|cause| refuse(&cause))?;
    let capacity_milli = Some(milli(&topology.cpus()));
    tracing::info!(online = %topology.cpus(), %reserved, "the CPU manager's policy is static");
    let pods_dir = config.data_dir.join("pods");
    let manager = CpuManager::new(topology, &reserved, cgroups.clone(), pods_dir);
    Ok(NodeCpus {
        manager: Some(Arc::new(manager)),
        reserved_milli,
        capacity_milli,
    })
}

/// The CPUs that never become exclusive: the `listed` ones, or else enough whole CPUs for `reserved_milli`.
fn reserve(topology: &Topology, listed: CpuSet, reserved_milli: i64) -> Result<CpuSet, String> {
    let online = topology.cpus();
    if !listed.is_subset(&online) {
        return Err(format!(
            "reserved_cpus is {listed}, but only the CPUs {online} are online"
        ));
    }
    if !listed.is_empty() {
        return Ok(listed);
    }
    match usize::try_from(reserved_milli).unwrap_or(0).div_ceil(1000) {
        0 => Err("`static` needs reserved_cpus or reserved_cpu_milli, so that a CPU is always left for the shared containers".to_owned()),
        count if count > online.len() => Err(format!(
            "reserved_cpu_milli is {reserved_milli}, but only the CPUs {online} are online"
        )),
        count => Ok(topology.choose(&online, count)),
    }
}

fn milli(cpus: &CpuSet) -> i64 {
    i64::try_from(cpus.len()).unwrap_or(0) * 1000
}
