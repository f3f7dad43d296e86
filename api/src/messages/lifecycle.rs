//! The messages with which a node reports the life of a pod and its containers. The node agent and the simulated nodes of
//! a test cluster both write them.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The message of a container's event `Created`.
pub const CREATED: &str = "Container created";
/// The message of a container's event `Started`.
pub const STARTED: &str = "Container started";

/// The `status.message` of a pod that its node has not admitted because of `cause`.
pub fn rejected(cause: &str) -> String {
    format!("Pod was rejected: {cause}")
}

/// The message of the event `Pulled` for an image that the node has already.
pub fn image_present(image: &str) -> String {
    format!("Container image \"{image}\" already present on machine and can be accessed by the pod")
}

/// The message of the event `Killing` for a container that is stopped together with its pod.
pub fn stopping(container: &str) -> String {
    format!("Stopping container {container}")
}

/// The message of the event that announces a `RestartAllContainers` action, which the exit of `container` has caused.
pub fn restarting_all(container: &str, exit_code: i32) -> String {
    format!("Container {container} exited with code {exit_code}, all containers will be restarted")
}

/// The message in the waiting state of a container whose restart has a `delay`. The delay is written as Go writes a
/// duration of less than an hour, such as `40s` or `2m40s`.
pub fn crash_back_off(pod: &ObjectMeta, container: &str, delay: Duration) -> String {
    let seconds = delay.as_secs();
    let delay = match seconds / 60 {
        0 => format!("{seconds}s"),
        minutes => format!("{minutes}m{}s", seconds % 60),
    };
    let pod = full_name(pod);
    format!("back-off {delay} restarting failed container={container} pod={pod}")
}

/// The message of the event `BackOff` for a container whose restart is delayed.
pub fn crash_back_off_event(pod: &ObjectMeta, container: &str) -> String {
    let pod = full_name(pod);
    format!("Back-off restarting failed container {container} in pod {pod}")
}

/// A pod's name as the kubelet writes it in messages: `NAME_NAMESPACE(UID)`.
fn full_name(pod: &ObjectMeta) -> String {
    let [name, namespace, uid] =
        [&pod.name, &pod.namespace, &pod.uid].map(|field| field.as_deref().unwrap_or_default());
    format!("{name}_{namespace}({uid})")
}
