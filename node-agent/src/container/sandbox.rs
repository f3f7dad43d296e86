//! The sandbox of a pod: namespaces pinned by bind mounts under the run directory (no process holds them), the shared
//! /dev/shm, and the pod's own /etc files. Idempotent: making what is there and removing what is not are both fine.

mod dns;
mod files;
mod namespaces;
pub mod owned;
pub mod users;

use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::spec::generate::SharedNamespaces;
use super::spec::mounts::PodFiles;
use super::spec::sysctls::Setting;
use crate::host::mounts::is_mounted;
use crate::supervisor::mount_options;
use crate::supervisor::namespaces::NamespaceSettings;
use crate::supervisor::process::Process;
use owned::Owner;

pub use crate::supervisor::namespaces::is_pinned;
pub use dns::DnsSettings;
pub use files::{hostname, write_files};
pub use namespaces::pin;

/// Where one pod's sandbox lives.
#[derive(Clone, Debug)]
pub struct Sandbox {
    /// `<run>/pods/<uid>`: the pins.
    pub run: PathBuf,
    /// In the kubelet's directory, which node-exporter leaves out of the host's file systems.
    pub shm: PathBuf,
    /// `<data>/pods/<uid>/etc`.
    pub etc: PathBuf,
    pub host_network: bool,
    pub host_ipc: bool,
    pub host_users: bool,
}

impl Sandbox {
    pub fn new(run_dir: &Path, pod_dir: &Path, uid: &str, pod: &Pod) -> Self {
        let spec = pod.spec.as_ref();
        Self {
            run: run_dir.join("pods").join(uid),
            shm: crate::paths::kubelet_pod_dir(pod_dir)
                .unwrap_or_else(|| run_dir.join("pods").join(uid))
                .join("shm"),
            etc: pod_dir.join("etc"),
            host_network: spec.and_then(|s| s.host_network) == Some(true),
            host_ipc: spec.and_then(|s| s.host_ipc) == Some(true),
            host_users: spec.and_then(|s| s.host_users) != Some(false),
        }
    }

    /// The network namespace; None for hostNetwork.
    pub fn netns(&self) -> Option<PathBuf> {
        (!self.host_network).then(|| self.run.join("net"))
    }

    /// What the containers join.
    pub fn namespaces(&self) -> SharedNamespaces {
        SharedNamespaces {
            network: self.netns(),
            ipc: (!self.host_ipc).then(|| self.run.join("ipc")),
            uts: (!self.host_network).then(|| self.run.join("uts")),
            user: (!self.host_users).then(|| self.run.join("user")),
        }
    }

    /// The pinned PID namespace of pods that share one.
    pub fn pid_pin(&self) -> PathBuf {
        self.run.join("pid")
    }

    /// Pins the PID namespace of `process` at `path`. Fails if the process has ended.
    pub fn pin_pid_namespace(process: &Process, path: &Path) -> io::Result<()> {
        let namespace = process.open("ns/pid")?;
        pin(format!("/proc/self/fd/{}", namespace.as_raw_fd()), path)
    }

    /// Files bound into every container.
    pub fn pod_files(&self) -> PodFiles {
        let shm = if self.host_ipc {
            PathBuf::from("/dev/shm")
        } else {
            self.shm.clone()
        };
        PodFiles {
            hosts: self.etc.join("hosts"),
            hostname: self.etc.join("hostname"),
            resolv_conf: self.etc.join("resolv.conf"),
            shm,
        }
    }

    /// Whether every pin and the shared memory are in place. They vanish with a reboot.
    pub fn is_intact(&self) -> bool {
        self.has_pins() && self.has_shm()
    }

    fn has_shm(&self) -> bool {
        self.host_ipc || crate::host::mounts::is_file_system(&self.shm)
    }

    fn has_pins(&self) -> bool {
        let wanted = self.namespaces();
        [wanted.network, wanted.ipc, wanted.uts, wanted.user]
            .into_iter()
            .flatten()
            .all(|pin| is_pinned(&pin))
    }

    /// Makes the namespaces with this hostname and these sysctls; `owner` is asked for by pods with a user namespace of their
    /// own. Blocking.
    pub fn create(
        &self,
        hostname: &str,
        sysctls: &[Setting],
        owner: Option<&Owner>,
    ) -> io::Result<()> {
        std::fs::create_dir_all(&self.run)?;
        if !self.has_pins() {
            self.unpin();
            let wanted = self.namespaces();
            let pairs = sysctls.iter().map(|s| (s.path.clone(), s.value.clone()));
            let settings = NamespaceSettings {
                hostname: hostname.to_owned(),
                sysctls: pairs.collect(),
            };
            match owner {
                Some(owner) => owned::create(&wanted, owner, &settings)?,
                None => namespaces::create(&wanted, &settings)?,
            }
        }
        if !self.has_shm() {
            std::fs::create_dir_all(&self.shm)?;
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MsFlags::MS_NODEV;
            mount_options::mount("shm", &self.shm, "tmpfs", flags, "mode=1777,size=64m")?;
        }
        Ok(())
    }

    /// Bind-mounts the pause binary read-only, so that containers cannot write to the host's file through
    /// `/proc/1/exe`.
    pub fn pin_program(&self, binary: &Path) -> io::Result<PathBuf> {
        let path = self.run.join("exe");
        if !is_mounted(&path) {
            std::fs::File::create(&path)?;
            let none = None::<&str>;
            mount(Some(binary), &path, none, MsFlags::MS_BIND, none)?;
        }
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        mount(None::<&str>, &path, None::<&str>, flags, None::<&str>)?;
        Ok(path)
    }

    fn unpin(&self) {
        for name in ["net", "ipc", "uts", "pid", "user", "exe"] {
            let pin = self.run.join(name);
            // Not mounted, or not there: both fine.
            let _ = umount2(&pin, MntFlags::MNT_DETACH);
            let _ = std::fs::remove_file(&pin);
        }
    }

    /// Unpins the namespaces. Blocking.
    pub fn remove(&self) -> io::Result<()> {
        self.unpin();
        let _ = umount2(&self.shm, MntFlags::MNT_DETACH);
        let _ = std::fs::remove_dir(&self.shm);
        match crate::tree::remove(&self.run) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Puts a directory on a shared mount, so that unmounts below it reach the mount namespaces of supervisors; else
/// each of them would keep every other pod's namespaces and tmpfs volumes alive.
pub fn share_mounts_of(directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    if !is_mounted(directory) {
        // As under systemd. A bind mount would be a peer of its parent, and each mount below it would exist twice.
        if crate::host::mounts::propagation_of(directory)?.shared {
            return Ok(());
        }
        mount(
            Some(directory),
            directory,
            None::<&str>,
            MsFlags::MS_BIND | MsFlags::MS_REC,
            None::<&str>,
        )?;
    }
    mount(
        None::<&str>,
        directory,
        None::<&str>,
        MsFlags::MS_SHARED | MsFlags::MS_REC,
        None::<&str>,
    )?;
    Ok(())
}
