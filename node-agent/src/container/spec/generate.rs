//! Assembles the OCI runtime configuration of one container. Pure.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, Pod, SeccompProfile};
use serde_json::{Value, json};

use super::apparmor::{self, Profile};
use super::expand::expand;
use super::mounts::{self, BindMount, MountOptions, PodFiles, Propagation};
use super::user::ResolvedUser;
use super::{SpecError, capabilities, resources, seccomp};
use crate::container::sandbox::users::IDS_PER_POD;
use crate::host::{Device, HostFacts};
use crate::traits::ImageConfig;

/// Namespaces that the containers of a pod share; None means the host's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedNamespaces {
    pub network: Option<PathBuf>,
    pub ipc: Option<PathBuf>,
    pub uts: Option<PathBuf>,
    pub user: Option<PathBuf>,
}

/// The PID namespace of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PidNamespace {
    Own,
    Host,
    Path(PathBuf),
}

/// Everything about one container.
pub struct ContainerInputs<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub image: &'a ImageConfig,
    /// From `env::resolve`.
    pub env: &'a [(String, String)],
    pub user: &'a ResolvedUser,
    pub volumes: &'a [BindMount],
    pub files: &'a PodFiles,
    /// Host file bind-mounted at the container's terminationMessagePath.
    pub termination_log: PathBuf,
    pub namespaces: &'a SharedNamespaces,
    /// The host's id of the container's root, in a user namespace of the pod's own.
    pub first_id: Option<u32>,
    pub pid_namespace: PidNamespace,
    pub hostname: &'a str,
    pub cgroup_path: &'a str,
    pub host: &'a HostFacts,
    pub devices: &'a [Device],
    /// Content of a Localhost seccomp profile, read by the shell.
    pub localhost_seccomp: Option<Value>,
}

/// Where the container's termination message is read from by default.
pub const TERMINATION_PATH: &str = "/dev/termination-log";

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The configuration as JSON.
pub fn oci_config(inputs: &ContainerInputs<'_>) -> Result<Value, SpecError> {
    let context = inputs
        .container
        .security_context
        .clone()
        .unwrap_or_default();
    let read_only_root = context.read_only_root_filesystem == Some(true);
    let privileged = context.privileged == Some(true);
    let termination = inputs
        .container
        .termination_message_path
        .as_deref()
        .unwrap_or(TERMINATION_PATH);
    let mount_options = MountOptions {
        privileged,
        read_only_root,
        cgroup_v2: inputs.host.cgroup_v2,
        mapped: inputs.first_id.is_some(),
    };
    let mounts = mounts::list(
        inputs.files,
        Some((&inputs.termination_log, termination)),
        inputs.volumes,
        mount_options,
    );
    Ok(json!({
        "ociVersion": "1.0.2",
        "process": process(inputs)?,
        "root": {"path": "rootfs", "readonly": read_only_root},
        "mounts": mounts,
        "linux": linux(inputs, privileged),
    }))
}

/// Command line, environment, identity and limits of the first process.
fn process(inputs: &ContainerInputs<'_>) -> Result<Value, SpecError> {
    let container = inputs.container;
    let context = container.security_context.clone().unwrap_or_default();
    let privileged = context.privileged == Some(true);
    let tty = container.tty == Some(true);
    let env = environment(inputs, tty);
    let args = command_line(inputs)?;
    let cwd = [
        container.working_dir.as_deref(),
        Some(inputs.image.working_dir.as_str()),
    ]
    .into_iter()
    .flatten()
    .find(|dir| !dir.is_empty())
    .unwrap_or("/");
    let granted = capabilities::of(Some(&context), inputs.host.bounding);
    let oom_score_adj = resources::oom_score_adj(
        inputs.pod,
        container,
        inputs.host.memory_bytes,
        inputs.host.oom_score_adj_floor,
    );
    let nofile = inputs.host.nofile_hard.min(1 << 20);
    let mut process = json!({
        "terminal": tty,
        "user": {
            "uid": inputs.user.uid,
            "gid": inputs.user.gid,
            "additionalGids": inputs.user.additional_gids,
        },
        "args": args,
        "env": env,
        "cwd": cwd,
        // Nothing inheritable: a non-root process must not get capabilities through file bits.
        "capabilities": {"bounding": granted, "effective": granted, "permitted": granted},
        "rlimits": [{"type": "RLIMIT_NOFILE", "soft": nofile, "hard": nofile}],
        "noNewPrivileges": context.allow_privilege_escalation == Some(false) && !privileged,
        "oomScoreAdj": oom_score_adj,
    });
    if let Some(Profile::Localhost(name)) = apparmor::profile(inputs.pod, container) {
        // The runtime fails when the host has not loaded it.
        process["apparmorProfile"] = json!(name);
    }
    Ok(process)
}

/// The image's variables, overlaid with the container's; `NAME=value`.
fn environment(inputs: &ContainerInputs<'_>, tty: bool) -> Vec<String> {
    let mut pairs: Vec<(String, String)> = Vec::new();
    let mut set = |name: &str, value: &str| match pairs.iter_mut().find(|(known, _)| known == name)
    {
        Some(entry) => value.clone_into(&mut entry.1),
        None => pairs.push((name.to_owned(), value.to_owned())),
    };
    set("PATH", DEFAULT_PATH);
    set("HOSTNAME", inputs.hostname);
    if tty {
        set("TERM", "xterm");
    }
    // Runtimes look the home up in /etc/passwd; without an entry runc takes this, and crun nothing. A volume may have one.
    let covered = |mount: &BindMount| {
        let path = mount.container_path.trim_end_matches('/');
        matches!(path, "/etc" | "/etc/passwd")
    };
    if !inputs.user.in_passwd && !inputs.volumes.iter().any(covered) {
        set("HOME", "/");
    }
    for entry in &inputs.image.env {
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        set(name, value);
    }
    for (name, value) in inputs.env {
        set(name, value);
    }
    pairs
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect()
}

/// Command and args over the image's entrypoint and cmd, with `$(VAR)` expanded from the container's own variables.
fn command_line(inputs: &ContainerInputs<'_>) -> Result<Vec<String>, SpecError> {
    let lookup = |name: &str| {
        inputs
            .env
            .iter()
            .rev()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.clone())
    };
    let expanded = |list: &Option<Vec<String>>| -> Vec<String> {
        list.iter()
            .flatten()
            .map(|text| expand(text, &lookup))
            .collect()
    };
    let command = expanded(&inputs.container.command);
    let args = expanded(&inputs.container.args);
    let (mut line, tail) = match (command.is_empty(), args.is_empty()) {
        (false, _) => (command, args),
        (true, false) => (inputs.image.entrypoint.clone(), args),
        (true, true) => (inputs.image.entrypoint.clone(), inputs.image.cmd.clone()),
    };
    line.extend(tail);
    if line.is_empty() {
        return Err(SpecError::Create("no command specified".to_owned()));
    }
    Ok(line)
}

fn linux(inputs: &ContainerInputs<'_>, privileged: bool) -> Value {
    let mut linux = json!({
        "cgroupsPath": inputs.cgroup_path,
        "namespaces": namespaces(inputs),
        "resources": limits(inputs, privileged),
        "rootfsPropagation": root_propagation(inputs.volumes),
    });
    let unmasked = inputs
        .container
        .security_context
        .as_ref()
        .and_then(|c| c.proc_mount.as_deref())
        == Some("Unmasked");
    if !privileged && !unmasked {
        linux["maskedPaths"] = json!([
            "/proc/asound",
            "/proc/acpi",
            "/proc/kcore",
            "/proc/keys",
            "/proc/latency_stats",
            "/proc/timer_list",
            "/proc/timer_stats",
            "/proc/sched_debug",
            "/proc/scsi",
            "/sys/firmware",
            "/sys/devices/virtual/powercap",
            "/proc/interrupts",
        ]);
        linux["readonlyPaths"] = json!([
            "/proc/bus",
            "/proc/fs",
            "/proc/irq",
            "/proc/sys",
            "/proc/sysrq-trigger"
        ]);
    }
    if let Some(profile) = seccomp_profile(inputs, privileged) {
        linux["seccomp"] = profile;
    }
    if let Some(first) = inputs.first_id {
        let mapping = json!([{"containerID": 0, "hostID": first, "size": IDS_PER_POD}]);
        linux["uidMappings"] = mapping.clone();
        linux["gidMappings"] = mapping;
    }
    if !inputs.devices.is_empty() {
        linux["devices"] = inputs
            .devices
            .iter()
            .map(|d| {
                json!({"path": d.path, "type": d.kind.to_string(), "major": d.major, "minor": d.minor,
                    "fileMode": d.mode, "uid": 0, "gid": 0})
            })
            .collect();
    }
    linux
}

/// The rootfs propagation type, which must permit the propagation of the volumes.
fn root_propagation(volumes: &[BindMount]) -> &'static str {
    let shares = |mount: &BindMount| mount.propagation == Propagation::Bidirectional;
    if volumes.iter().any(shares) {
        "rshared"
    } else {
        "rslave"
    }
}

fn namespaces(inputs: &ContainerInputs<'_>) -> Value {
    let mut list = vec![json!({"type": "mount"})];
    for (kind, path) in [
        ("network", &inputs.namespaces.network),
        ("ipc", &inputs.namespaces.ipc),
        ("uts", &inputs.namespaces.uts),
        ("user", &inputs.namespaces.user),
    ] {
        if let Some(path) = path {
            list.push(json!({"type": kind, "path": path}));
        }
    }
    match &inputs.pid_namespace {
        PidNamespace::Own => list.push(json!({"type": "pid"})),
        PidNamespace::Path(path) => list.push(json!({"type": "pid", "path": path})),
        PidNamespace::Host => {}
    }
    if inputs.host.cgroup_v2 {
        list.push(json!({"type": "cgroup"}));
    }
    Value::Array(list)
}

fn limits(inputs: &ContainerInputs<'_>, privileged: bool) -> Value {
    let numbers = resources::of_container(inputs.container);
    let mut cpu = json!({"shares": numbers.cpu_shares, "period": resources::CPU_PERIOD_US});
    if let Some(quota) = numbers.cpu_quota_us {
        cpu["quota"] = json!(quota);
    }
    let mut all = json!({"cpu": cpu});
    if let Some(bytes) = numbers.memory_limit_bytes {
        all["memory"] = json!({"limit": bytes});
        if inputs.host.cgroup_v2 {
            // An OOM kill takes down the whole container, as with the kubelet.
            all["unified"] = json!({"memory.oom.group": "1"});
        }
    }
    let huge = resources::huge_page_limits(inputs.container);
    if !huge.is_empty() && inputs.host.huge_pages {
        let limit = |(size, bytes): &(String, i64)| json!({"pageSize": size, "limit": bytes});
        all["hugepageLimits"] = huge.iter().map(limit).collect();
    }
    all["devices"] = if privileged {
        json!([{"allow": true, "access": "rwm"}])
    } else {
        json!([
            {"allow": false, "access": "rwm"},
            {"allow": true, "type": "c", "major": 1, "minor": 3, "access": "rwm"},
            {"allow": true, "type": "c", "major": 1, "minor": 5, "access": "rwm"},
            {"allow": true, "type": "c", "major": 1, "minor": 7, "access": "rwm"},
            {"allow": true, "type": "c", "major": 1, "minor": 8, "access": "rwm"},
            {"allow": true, "type": "c", "major": 1, "minor": 9, "access": "rwm"},
            {"allow": true, "type": "c", "major": 5, "minor": 0, "access": "rwm"},
            {"allow": true, "type": "c", "major": 5, "minor": 1, "access": "rwm"},
            {"allow": true, "type": "c", "major": 5, "minor": 2, "access": "rwm"},
            {"allow": true, "type": "c", "major": 136, "access": "rwm"},
        ])
    };
    if !privileged && let Some(rules) = all["devices"].as_array_mut() {
        rules.extend(inputs.devices.iter().map(|it| {
            let access = if it.mode & 0o222 == 0 { "rm" } else { "rwm" };
            json!({"allow": true, "type": it.kind, "major": it.major, "minor": it.minor, "access": access})
        }));
    }
    all
}

/// The profile that applies: the container's, else the pod's, else the agent's default.
pub fn effective_seccomp(pod: &Pod, container: &Container) -> Option<SeccompProfile> {
    let own = container
        .security_context
        .as_ref()
        .and_then(|c| c.seccomp_profile.clone());
    own.or_else(|| {
        pod.spec
            .as_ref()?
            .security_context
            .as_ref()?
            .seccomp_profile
            .clone()
    })
}

fn seccomp_profile(inputs: &ContainerInputs<'_>, privileged: bool) -> Option<Value> {
    if privileged {
        return None;
    }
    let granted = || {
        let names = capabilities::of(
            inputs.container.security_context.as_ref(),
            inputs.host.bounding,
        );
        capabilities::mask_of(&names)
    };
    match effective_seccomp(inputs.pod, inputs.container)
        .map(|profile| profile.type_)
        .as_deref()
    {
        Some("Unconfined") => None,
        Some("Localhost") => inputs.localhost_seccomp.clone(),
        Some("RuntimeDefault") => Some(seccomp::runtime_default(granted())),
        _ => inputs
            .host
            .seccomp_default
            .then(|| seccomp::runtime_default(granted())),
    }
}

#[cfg(test)]
mod tests;
