//! Where the files and cgroups of this node's pods are.
//!
//! Volumes and cgroups are where the kubelet has them, because backup and monitoring programs look there. A pod's
//! directory links to its kubelet directory. One without the link is of an older agent, and keeps that agent's paths.

use std::path::{Path, PathBuf};

use corten_api::codec::Decode;
use corten_api::rules::MetaExt;
use corten_api::rules::qos::QosClass;
use k8s_openapi::api::core::v1::Pod;

use crate::traits::PodRef;

/// The cgroup prefix of a node that has the kernel to itself.
pub const CGROUP_PREFIX: &str = "/corten";
const LINK: &str = "kubelet";

/// The roots of all paths of this node.
#[derive(Clone, Debug)]
pub struct Paths {
    /// State that survives a reboot.
    pub data_dir: PathBuf,
    /// State that does not survive a reboot.
    pub run_dir: PathBuf,
    /// The logs of all containers.
    pub pod_log_dir: PathBuf,
    /// Usually `/var/lib/kubelet`.
    pub kubelet_dir: PathBuf,
    /// The parent of the supervisors' cgroup, and of `kubepods` unless it is [`CGROUP_PREFIX`].
    pub cgroup_prefix: String,
}

impl Paths {
    /// `<data>/pods/<uid>`.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(uid)
    }

    /// Makes both directories of a new pod, and the link between them.
    pub fn create_pod_dirs(&self, uid: &str) -> std::io::Result<()> {
        use std::os::unix::fs::{DirBuilderExt, symlink};
        let (own, kubelet) = (
            self.pod_dir(uid),
            std::path::absolute(self.kubelet_dir.join("pods").join(uid))?,
        );
        std::fs::create_dir_all(&own)?;
        // On a full disk the first volume reports this. The link must be there all the same, as it decides the pod's paths.
        let _ = std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o750)
            .create(&kubelet);
        match symlink(kubelet, own.join(LINK)) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    /// The parent of the pods of a class. That of `Guaranteed` is above all pods.
    pub fn qos_cgroup(&self, class: QosClass) -> String {
        let parent = if self.cgroup_prefix == CGROUP_PREFIX {
            ""
        } else {
            self.cgroup_prefix.trim_end_matches('/')
        };
        match class {
            QosClass::Guaranteed => format!("{parent}/kubepods"),
            other => format!("{parent}/kubepods/{}", other.name().to_lowercase()),
        }
    }

    /// As in `/kubepods/burstable/pod<uid>`.
    pub fn pod_cgroup(&self, pod: &Pod) -> String {
        let uid = pod.metadata.uid();
        match kubelet_pod_dir(&self.pod_dir(uid)) {
            Some(_) => format!("{}/pod{uid}", self.qos_cgroup(QosClass::of(pod))),
            None => format!("{}/pod{uid}", self.cgroup_prefix.trim_end_matches('/')),
        }
    }

    /// `<logs>/<namespace>_<name>_<uid>`.
    pub fn pod_logs(&self, pod: &PodRef) -> PathBuf {
        self.pod_log_dir
            .join(format!("{}_{}_{}", pod.namespace, pod.name, pod.uid))
    }

    /// The log of one attempt of a container.
    pub fn log_path(&self, pod: &PodRef, container: &str, attempt: u32) -> PathBuf {
        self.pod_logs(pod)
            .join(container)
            .join(format!("{attempt}.log"))
    }
}

/// `<kubelet>/pods/<uid>`, from the pod's own directory.
pub fn kubelet_pod_dir(pod_dir: &Path) -> Option<PathBuf> {
    pod_dir.join(LINK).read_link().ok()
}

/// A volume's directory. `plugin` is the kubelet's name for its kind, as in `empty-dir`.
pub fn volume_dir(pod_dir: &Path, plugin: &str, name: &str) -> PathBuf {
    kubelet_pod_dir(pod_dir)
        .map_or_else(
            || pod_dir.join("volumes"),
            |it| it.join(format!("volumes/kubernetes.io~{plugin}")),
        )
        .join(name)
}

/// The object that an agent has kept in a pod's directory; `None` if it is absent or cannot be read.
pub fn read_pod(pod_dir: &Path) -> Option<Pod> {
    Pod::from_json(&std::fs::read(pod_dir.join("pod.json")).ok()?).ok()
}

/// The parent of the mounts of sub-paths.
pub fn subpaths_dir(pod_dir: &Path) -> PathBuf {
    kubelet_pod_dir(pod_dir)
        .map_or_else(|| pod_dir.join("subpaths"), |it| it.join("volume-subpaths"))
}
