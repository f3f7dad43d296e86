//! The containers of a pod: their kinds, the order in which they start, and when a node restarts them.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, EphemeralContainer, Pod};

use super::pod::{RESTART_ALL, is_sidecar};

/// The first delay of a node's back-off for container restarts and image pulls. The kubelet has the same.
pub const BACKOFF_INITIAL: Duration = Duration::from_secs(10);
/// The longest delay of a node's back-off for container restarts and image pulls. The kubelet has the same.
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A node's back-off for container restarts and image pulls resets after this long without a failure.
pub const BACKOFF_RESET: Duration = Duration::from_secs(600);
/// The `restartPolicy` of containers that are never restarted.
pub const NEVER: &str = "Never";

/// The role of a container in its pod: init, sidecar, app or ephemeral.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum ContainerKind {
    /// An init container, which must succeed before the next container starts.
    Init,
    /// An init container with restartPolicy Always: runs beside the app containers.
    Sidecar,
    /// A container of `spec.containers`.
    App,
    /// A container of `spec.ephemeralContainers`, which is added to a running pod.
    Ephemeral,
}

/// All containers of a pod in starting order, with their kind.
pub fn containers(pod: &Pod) -> Vec<(ContainerKind, Container)> {
    let Some(spec) = &pod.spec else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for init in spec.init_containers.iter().flatten() {
        let kind = if is_sidecar(init) {
            ContainerKind::Sidecar
        } else {
            ContainerKind::Init
        };
        all.push((kind, init.clone()));
    }
    for app in &spec.containers {
        all.push((ContainerKind::App, app.clone()));
    }
    for ephemeral in spec.ephemeral_containers.iter().flatten() {
        all.push((ContainerKind::Ephemeral, as_container(ephemeral)));
    }
    all
}

/// The container's own restart policy, or else `pod_policy`, which is that of its pod.
pub fn restart_policy<'a>(container: &'a Container, pod_policy: &'a str) -> &'a str {
    container.restart_policy.as_deref().unwrap_or(pod_policy)
}

/// Whether a container is restarted after it has exited with `exit_code`. Its rules for exit codes are asked first, then
/// its own policy, and then its pod's (KEP-5307).
pub fn restarts(
    kind: ContainerKind,
    container: &Container,
    pod_policy: &str,
    exit_code: i32,
) -> bool {
    let has_rule = restart_rule(container, exit_code).is_some();
    match (kind, restart_policy(container, pod_policy)) {
        (ContainerKind::Sidecar, _) => true,
        (ContainerKind::Ephemeral, _) => false,
        (ContainerKind::Init, _) if exit_code == 0 => false,
        (_, NEVER) => has_rule,
        (_, "OnFailure") => has_rule || exit_code != 0,
        _ => true,
    }
}

/// Whether a restart rule of the container restarts all containers of its pod after an exit with `exit_code`.
pub fn restarts_all(kind: ContainerKind, container: &Container, exit_code: i32) -> bool {
    kind != ContainerKind::Ephemeral
        && restart_rule(container, exit_code).is_some_and(|rule| rule.action == RESTART_ALL)
}

/// The container's first `restartPolicyRules` entry that matches `exit_code`. Every rule's action restarts at least this
/// container.
fn restart_rule(container: &Container, exit_code: i32) -> Option<&ContainerRestartRule> {
    let fits = |rule: &&ContainerRestartRule| {
        rule.exit_codes.as_ref().is_some_and(|codes| {
            let is_listed = codes.values.iter().flatten().any(|code| *code == exit_code);
            match codes.operator.as_str() {
                "In" => is_listed,
                "NotIn" => !is_listed,
                _ => false,
            }
        })
    };
    container.restart_policy_rules.iter().flatten().find(fits)
}

/// Converts an ephemeral container to an ordinary `Container`. The two types differ only in the ephemeral container's
/// target.
fn as_container(ephemeral: &EphemeralContainer) -> Container {
    let e = ephemeral.clone();
    Container {
        args: e.args,
        command: e.command,
        env: e.env,
        env_from: e.env_from,
        image: e.image,
        image_pull_policy: e.image_pull_policy,
        name: e.name,
        resources: e.resources,
        security_context: e.security_context,
        stdin: e.stdin,
        stdin_once: e.stdin_once,
        termination_message_path: e.termination_message_path,
        termination_message_policy: e.termination_message_policy,
        tty: e.tty,
        volume_devices: e.volume_devices,
        volume_mounts: e.volume_mounts,
        working_dir: e.working_dir,
        ..Container::default()
    }
}
