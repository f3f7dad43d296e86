//! Resizes the cgroups of a pod and its containers, and the pod's volumes in memory. The limits are read back
//! afterwards, so the status reports actual values.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::resize::same_size;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use nix::errno::Errno;

use super::layout::{RunRecord, attempts};
use super::start::cgroup_path;
use super::{Shared, cpus, gvisor};
use crate::cgroup::resize::{Change, Step, steps, too_small};
use crate::cgroup::{Cgroups, GroupLimits};
use crate::container::spec::resources::{group_of, of_pod};
use crate::container::spec::volumes_in_memory;
use crate::cpus::Workload;
use crate::pod::Event;
use crate::pod::machine::Resized;
use crate::pod::resize::{ContainerResize, present};
use crate::supervisor::record::{read_json, write_json};
use crate::traits::SetupError;
use crate::volumes::empty_dir::{self, Direction};

/// How often a cgroup write that fails with `EINVAL` is retried during a resize, with `PAUSE` between the tries. On
/// cgroup v1 a removed child cgroup still counts for a moment, and limits that conflict with it are rejected.
const TRIES: u32 = 40;
const PAUSE: Duration = Duration::from_millis(50);

/// Makes one attempt to resize the cgroups of a pod and its containers. How long it blocks depends on the number of
/// containers and on the kernel.
pub(super) async fn resize(
    shared: Arc<Shared>,
    pod: Arc<Pod>,
    sizings: Vec<ContainerResize>,
) -> Event {
    corten_base::tasks::isolated(true, || apply(&shared, &pod, sizings))
}

fn apply(shared: &Shared, pod: &Pod, sizings: Vec<ContainerResize>) -> Event {
    let cgroups = &shared.context.cgroups;
    sweep(shared);
    let wanted = of_pod(pod, None);
    let group = shared.cgroup();
    let of_container = |name: &str| Workload::container(&shared.pod_ref.uid, name);
    let as_read = |workload: &Workload, limits: GroupLimits| {
        cgroups.as_read(&cpus::enforced(shared, workload, limits))
    };
    let change = |name: &str, path: String, to: GroupLimits| Change {
        name: name.to_owned(),
        from: cgroups.limits(&path),
        to,
        path,
    };
    let whole = change("", group, as_read(&Workload::pod(pod), wanted));
    let of_sizing = |sizing: &ContainerResize| {
        let container = shared.container(&sizing.container, sizing.attempt);
        let to = as_read(&of_container(&sizing.container), group_of(&sizing.to));
        change(&sizing.container, cgroup_path(shared, &container), to)
    };
    let mut containers: Vec<Change> = sizings.iter().map(of_sizing).collect();
    // A gVisor sandbox has the limits of its whole pod.
    if let Some(pause) = gvisor::pause_of(shared) {
        containers.push(change("sandbox", cgroup_path(shared, &pause), whole.to));
    }
    let mut error = change_sizes(shared, pod, &whole, &containers).err();
    let mut present_now = BTreeMap::new();
    for (sizing, change) in sizings.into_iter().zip(&containers) {
        let shown = cgroups.limits(&change.path);
        let workload = of_container(&sizing.container);
        let has = present(&sizing, &shown, |limits| as_read(&workload, *limits));
        // An attempt that misses its goal must report an error, because the next one would otherwise start at once.
        if error.is_none() && !same_size(&has, &sizing.to) {
            error = Some(explain_unchanged(cgroups, &sizing.container));
        }
        remember(shared, &sizing, &has);
        present_now.insert((sizing.container, sizing.attempt), has);
    }
    if let Some(error) = &error {
        tracing::warn!(pod = %shared.pod_ref, error, "the pod is not resized yet");
    }
    Event::Resized(Box::new(Resized {
        present: present_now,
        group: wanted,
        error,
    }))
}

/// Changes the limits of the cgroups and the sizes of the volumes in memory. Volumes shrink first and grow last, so that
/// none can hold more than the pod's memory limit allows. The error is the message for the pod's condition.
fn change_sizes(
    shared: &Shared,
    pod: &Pod,
    whole: &Change,
    containers: &[Change],
) -> Result<(), String> {
    let context = &shared.context;
    let node_bytes = context.allocatable.get("memory").copied();
    let resize_volumes = |direction| {
        empty_dir::resize(pod, &shared.pod_dir(), node_bytes, direction)
            .map_err(|error| error.to_string())
    };
    if !context.host.cgroups {
        let is_for_volumes = containers.is_empty() && volumes_in_memory(pod).next().is_some();
        if !is_for_volumes {
            return Err("this rootless node has no cgroups, and so no limits to change".to_owned());
        }
        resize_volumes(Direction::Shrink)?;
        return resize_volumes(Direction::Grow);
    }
    let used = |path: &str| context.cgroups.stats(path).memory_usage_bytes;
    if let Some(error) = too_small(whole, containers, used) {
        return Err(error);
    }
    // A volume that is too full to shrink does not hold up the cgroups. A container that restarts for its resize needs
    // the new limits of its pod's cgroup.
    let shrunk = resize_volumes(Direction::Shrink);
    take_steps(&context.cgroups, &steps(whole, containers)).map_err(|error| error.to_string())?;
    resize_volumes(Direction::Grow).and(shrunk)
}

/// Says why the cgroup of `container` does not show its new size, although no write to it has failed.
fn explain_unchanged(cgroups: &Cgroups, container: &str) -> String {
    let mut missing = vec!["cpu", "memory"];
    missing.retain(|controller| !cgroups.enforces(controller));
    if missing.is_empty() {
        return format!("the cgroup of container {container} does not show its new limits");
    }
    let missing = missing.join(" and ");
    format!(
        "this rootless node has no cgroup controller for {missing}, and so no such limits to change"
    )
}

fn take_steps(cgroups: &Cgroups, steps: &[Step]) -> Result<(), SetupError> {
    for step in steps {
        let mut tries = 0;
        while let Err(cause) = cgroups.limit(&step.path, &step.limits) {
            let lingers = cause.raw_os_error() == Some(Errno::EINVAL as i32);
            if !lingers || tries >= TRIES {
                return Err(SetupError::host(format!(
                    "limits of {} could not be set",
                    step.path
                ))(cause));
            }
            tries += 1;
            std::thread::sleep(PAUSE);
        }
    }
    Ok(())
}

/// Removes the leftover cgroups of the pod's exited containers. On cgroup v1, the limit of the pod's cgroup cannot be
/// lowered below the limit of a child cgroup, even if the child is empty.
fn sweep(shared: &Shared) {
    for (name, attempt) in attempts(&shared.pod_dir().join("containers")) {
        let container = shared.container(&name, attempt);
        let path = cgroup_path(shared, &container);
        if container.dir.exit().is_some()
            && let Err(error) = shared.context.cgroups.remove(&path)
        {
            tracing::warn!(pod = %shared.pod_ref, container = name, %error, "cannot remove the cgroup of an exited container");
        }
    }
}

/// Checkpoints a container's actual resources.
fn remember(shared: &Shared, sizing: &ContainerResize, has: &ResourceRequirements) {
    let container = shared.container(&sizing.container, sizing.attempt);
    let path = container.dir.path("run.json");
    let written = read_json::<RunRecord>(&path).and_then(|mut record| {
        record.resources = Some(has.clone());
        write_json(&path, &record)
    });
    if let Err(error) = written {
        // Without the checkpoint, a restarted agent applies the resize once more, which does no harm.
        tracing::warn!(pod = %shared.pod_ref, container = sizing.container, %error, "cannot checkpoint the container's resources");
    }
}
