//! A pod's calls of the CPU manager. All of them do nothing on a node with the policy `none`.

use std::sync::Arc;

use corten_base::tasks;
use k8s_openapi::api::core::v1::Pod;
use oci_spec::runtime::Spec;

use super::Shared;
use crate::cgroup::GroupLimits;
use crate::cpus::{PrepareError, Workload, needs_exclusive_cpus};
use crate::pod::Event;
use crate::traits::SetupError;

/// The reason of the event about a pod that cannot get its exclusive CPUs.
pub(super) const FAILED: &str = "FailedAllocateCPUs";

/// Makes the pod's exclusive CPUs ready for its containers. The pod's devices must have been allocated.
pub(super) async fn prepare(shared: &Shared, pod: &Arc<Pod>) -> Result<(), SetupError> {
    let context = &shared.context;
    let Some(manager) = context.cpus.clone().filter(|_| needs_exclusive_cpus(pod)) else {
        return Ok(());
    };
    let devices = context.devices.as_ref();
    let near = devices.map(|it| it.allocations.numa_nodes(&shared.pod_ref.uid));
    let pod = Arc::clone(pod);
    match tasks::blocking(move || manager.prepare(&pod, &near.unwrap_or_default())).await? {
        Ok(()) => Ok(()),
        // The pod was admitted earlier and may be running, so it is better slow than stopped.
        Err(error @ PrepareError::NoRoom(_)) => {
            let message = error.to_string();
            let reason = FAILED;
            let _ = shared.sender.send(Event::Warning { reason, message }).await;
            Ok(())
        }
        Err(error @ PrepareError::Record(_)) => Err(std::io::Error::other(error).into()),
    }
}

/// Gives the exclusive CPUs of a pod that has ended back to the other containers.
pub(super) async fn release(shared: &Shared) -> Result<(), SetupError> {
    if let Some(manager) = shared.context.cpus.clone() {
        let uid = shared.pod_ref.uid.clone();
        tasks::blocking(move || manager.release(&uid)).await??;
    }
    Ok(())
}

/// Puts the CPUs of `workload` into its OCI configuration.
pub(super) fn configure(shared: &Shared, workload: &Workload, config: &mut Spec) {
    if let Some(manager) = &shared.context.cpus {
        manager.configure(workload, config);
    }
}

/// Keeps the CPUs of the workload in `cgroup` up to date until `end` completes, and returns the result of `end`.
pub(super) async fn follow_until<T>(
    shared: &Shared,
    cgroup: String,
    workload: Workload,
    end: impl Future<Output = T>,
) -> T {
    let Some(manager) = &shared.context.cpus else {
        return end.await;
    };
    let following = Arc::clone(manager);
    let path = cgroup.clone();
    let _ = tasks::blocking(move || following.follow(path, workload)).await;
    let result = end.await;
    let manager = Arc::clone(manager);
    let _ = tasks::blocking(move || manager.forget(&cgroup)).await;
    result
}

/// The limits that are really written for `workload`. They have no CPU quota if it has exclusive CPUs.
pub(super) fn enforced(shared: &Shared, workload: &Workload, limits: GroupLimits) -> GroupLimits {
    let manager = shared.context.cpus.as_ref();
    let is_exclusive = manager.is_some_and(|it| it.has_exclusive_cpus(workload));
    GroupLimits {
        cpu_quota_us: limits.cpu_quota_us.filter(|_| !is_exclusive),
        ..limits
    }
}
