//! Where the files and cgroups of this node's pods are. Pure.

use std::path::PathBuf;

use crate::traits::PodRef;

/// The roots of all paths of this node.
#[derive(Clone, Debug)]
pub struct Paths {
    /// State that survives a reboot.
    pub data_dir: PathBuf,
    /// State that does not survive a reboot.
    pub run_dir: PathBuf,
    /// The logs of all containers.
    pub pod_log_dir: PathBuf,
    /// The parent of all pod cgroups, as in `/corten`.
    pub cgroup_prefix: String,
}

impl Paths {
    /// `<data>/pods/<uid>`.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(uid)
    }

    /// `<prefix>/pod<uid>`.
    pub fn pod_cgroup(&self, uid: &str) -> String {
        format!("{}/pod{uid}", self.cgroup_prefix.trim_end_matches('/'))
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
