//! The states and reasons with which a node reports a container. They are the kubelet's, because clients and pod failure
//! policies match on them.

use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    Pod, VolumeMountStatus,
};

use super::container::ContainerKind;

/// The waiting reason of a container whose restart is delayed by the back-off.
pub const CRASH_LOOP_BACK_OFF: &str = "CrashLoopBackOff";
/// The reason in the terminated state of a container whose real end is not known.
pub const STATUS_UNKNOWN: &str = "ContainerStatusUnknown";
/// The reason in the states of a container that a `RestartAllContainers` action has stopped.
pub const RESTARTING_ALL: &str = "RestartingAllContainers";
/// The message in the states of a container that a `RestartAllContainers` action has stopped.
pub const RESTARTING_ALL_MESSAGE: &str =
    "The container is removed because RestartAllContainers in place";
/// The exit code of a process that SIGKILL has ended. A node also reports it for a container that it has removed, or
/// that never ran.
pub const KILLED_EXIT_CODE: i32 = 137;

/// The state of a container that waits for `reason`.
pub fn waiting(reason: &str, message: Option<String>) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message,
        }),
        ..ContainerState::default()
    }
}

/// The state of a container of `pod` that has not started yet. As upstream, the reason is `PodInitializing` for all
/// containers of a pod with init containers (`pkg/kubelet/kubelet_pods.go`).
pub fn not_started(pod: &Pod) -> ContainerState {
    match first_init_container(pod) {
        Some(_) => waiting("PodInitializing", None),
        None => waiting("ContainerCreating", None),
    }
}

/// The reason in the terminated state of a container whose process has exited with `exit_code`.
pub fn exit_reason(exit_code: i32) -> &'static str {
    if exit_code == 0 { "Completed" } else { "Error" }
}

/// The final state of the container `name`, which never ran although its pod has stopped. `None` if it stays waiting.
///
/// The kubelet's `TerminatePod` ends the first init container, and the app containers of a pod that `is_initialized`
/// (`pkg/kubelet/status/status_manager.go`).
pub fn never_ran(
    pod: &Pod,
    kind: ContainerKind,
    name: &str,
    is_initialized: bool,
) -> Option<ContainerState> {
    let first_init = first_init_container(pod);
    let was_next = match kind {
        ContainerKind::App => is_initialized || first_init.is_none(),
        ContainerKind::Init | ContainerKind::Sidecar => {
            first_init.is_some_and(|first| first.name == name)
        }
        ContainerKind::Ephemeral => false,
    };
    was_next.then(|| ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: KILLED_EXIT_CODE,
            reason: Some(STATUS_UNKNOWN.to_owned()),
            message: Some(
                "The container could not be located when the pod was terminated".to_owned(),
            ),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    })
}

/// The `volumeMounts` of a container's status. `None` if the container has no volume mounts.
/// `has_recursive_read_only` says whether the node can make a mount read-only recursively.
pub fn volume_mounts(
    container: &Container,
    has_recursive_read_only: bool,
) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref()?.iter().map(|mount| {
        let read_only = mount.read_only.filter(|read_only| *read_only);
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            volume_status: None,
            read_only,
            recursive_read_only: read_only.map(|_| {
                match mount.recursive_read_only.as_deref() {
                    // `Enabled` is reported without checking the kernel's support, because without that support the
                    // container does not start.
                    Some("Enabled") => "Enabled".to_owned(),
                    Some("IfPossible") if has_recursive_read_only => "Enabled".to_owned(),
                    _ => "Disabled".to_owned(),
                }
            }),
        }
    });
    Some(mounts.collect()).filter(|mounts: &Vec<_>| !mounts.is_empty())
}

/// Sorts the statuses of a pod's app containers, or of its ephemeral containers, by name. The kubelet does so, and only
/// init containers keep their order (`pkg/kubelet/status/status_manager.go`). Scripts that read `containerStatuses[0]`
/// depend on that.
pub fn sort(statuses: &mut [ContainerStatus]) {
    statuses.sort_by(|left, right| left.name.cmp(&right.name));
}

fn first_init_container(pod: &Pod) -> Option<&Container> {
    pod.spec.as_ref()?.init_containers.as_ref()?.first()
}
