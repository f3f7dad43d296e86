//! The OCI configurations of a pod that runs in one gVisor sandbox (docs/decisions/0075): that of the pause container,
//! which makes the sandbox, and the changes with which the pod's own containers join it. Pure.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use oci_spec::runtime::Spec;
use serde_json::json;

use super::generate::PidNamespace;
use crate::cgroup::{GroupLimits, PERIOD_US};

/// The name of the only file in the root file system of a pause container.
pub const PAUSE_PROGRAM: &str = "pause";

/// The annotations with which containerd tells a runtime the sandbox of a container. gVisor reads them in
/// `runsc/specutils/cri.go`.
const CONTAINER_TYPE: &str = "io.kubernetes.cri.container-type";
const SANDBOX_ID: &str = "io.kubernetes.cri.sandbox-id";

/// The user and group of the pause program, which neither containers nor the host use.
const PAUSE_USER: u32 = 65_535;

/// All inputs for the OCI configuration of a pause container.
pub struct PauseInputs<'a> {
    /// The ID of the pause container, which is also that of the sandbox.
    pub id: &'a str,
    pub hostname: &'a str,
    /// The pod's network namespace. gVisor takes over its interfaces, addresses and routes.
    pub netns: &'a Path,
    /// The source of the containers' mounts at `/dev/shm`.
    pub shm: &'a Path,
    /// The cgroup for all host processes of the sandbox.
    pub cgroup_path: &'a str,
    /// The limits of the pod. gVisor shows them to the containers as the size of their machine.
    pub limits: GroupLimits,
}

/// Checks that a pod asks for nothing of the host that gVisor would silently withhold.
pub fn check(pod: &Pod) -> Result<(), String> {
    let spec = pod.spec.as_ref();
    let fields = [
        ("hostNetwork", spec.and_then(|it| it.host_network), true),
        ("hostPID", spec.and_then(|it| it.host_pid), true),
        ("hostIPC", spec.and_then(|it| it.host_ipc), true),
        ("hostUsers", spec.and_then(|it| it.host_users), false),
    ];
    match fields.iter().find(|(_, set, bad)| *set == Some(*bad)) {
        Some((name, _, value)) => Err(format!("a pod in gVisor cannot have `{name}: {value}`")),
        None => Ok(()),
    }
}

/// The OCI configuration of a pod's pause container.
pub fn pause_config(inputs: &PauseInputs<'_>) -> Spec {
    let limits = &inputs.limits;
    let config = json!({
        "ociVersion": "1.0.2",
        "hostname": inputs.hostname,
        "root": {"path": "rootfs", "readonly": true},
        "process": {
            "args": [format!("/{PAUSE_PROGRAM}")],
            "cwd": "/",
            "user": {"uid": PAUSE_USER, "gid": PAUSE_USER},
            "noNewPrivileges": true,
        },
        "annotations": {
            CONTAINER_TYPE: "sandbox",
            SANDBOX_ID: inputs.id,
            // These make `/dev/shm` one tmpfs inside the sandbox for all containers, as gVisor's shim for containerd does.
            "dev.gvisor.spec.mount.shm.source": inputs.shm.to_string_lossy(),
            "dev.gvisor.spec.mount.shm.type": "tmpfs",
            "dev.gvisor.spec.mount.shm.share": "pod",
            "dev.gvisor.spec.mount.shm.options": "rw,mode=1777,size=67108864",
        },
        "linux": {
            "cgroupsPath": inputs.cgroup_path,
            "resources": {
                "cpu": {"shares": limits.cpu_shares, "quota": limits.cpu_quota_us, "period": PERIOD_US},
                "memory": {"limit": limits.memory_bytes},
            },
            "namespaces": [
                {"type": "network", "path": inputs.netns.to_string_lossy()},
                {"type": "mount"}, {"type": "pid"}, {"type": "ipc"}, {"type": "uts"},
            ],
        },
    });
    serde_json::from_value(config).expect("the fields are those of the OCI specification")
}

/// The PID namespace of a container in a sandbox. `owner` is the ID of the container whose namespace it is: the
/// container itself, or the target of an ephemeral container.
pub fn pid_namespace(pod: &Pod, owner: &str) -> PidNamespace {
    if pod.spec.as_ref().and_then(|it| it.share_process_namespace) == Some(true) {
        // To a container, the host is the sandbox, whose PID 1 is the pause program.
        return PidNamespace::Host;
    }
    // gVisor never opens this path. It puts the containers that name the same path into one namespace.
    PidNamespace::Path(PathBuf::from("/pid-namespaces").join(owner))
}

/// Changes a container's OCI configuration so that it runs in the sandbox with this ID. `shm` is the source of the
/// pod's `/dev/shm`.
pub fn join(config: &mut Spec, sandbox_id: &str, shm: &Path) {
    let annotations = [(CONTAINER_TYPE, "container"), (SANDBOX_ID, sandbox_id)];
    let annotations = annotations.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let all: &mut HashMap<_, _> = config.annotations_mut().get_or_insert_default();
    all.extend(annotations);
    for mount in config.mounts_mut().iter_mut().flatten() {
        if mount.source().as_deref() == Some(shm) {
            mount.set_typ(Some("tmpfs".to_owned()));
            mount.set_options(Some(vec!["rw".to_owned()]));
        }
    }
    // gVisor refuses a process with an SELinux label. The container's processes are not the host's, so none applies.
    if let Some(process) = config.process_mut() {
        process.set_selinux_label(None);
    }
}
