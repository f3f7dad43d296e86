//! The mounts of a rootless node. It sees the host's files with the user's permissions, but has its own `/run`,
//! `/var/lib` and `/var/log`, so that pods find the kubelet's usual paths there and may write to them.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::mount::{MsFlags, mount};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use super::{Plan, cgroup, pasta};

/// The node's run directory. It is on a tmpfs, and short enough for the paths of Unix sockets.
pub(super) const RUN_DIR: &str = "/run/corten";
/// The node's `resolv.conf`. It is also mounted on `/etc/resolv.conf`, but that mount ends if the host replaces its file.
pub(super) const RESOLV_CONF: &str = "/run/corten/resolv.conf";
/// The directories that the node keeps below the same path in its data directory.
const PERSISTENT: [&str; 2] = ["var/lib", "var/log"];
const HARDENED: MsFlags = MsFlags::MS_NOSUID
    .union(MsFlags::MS_NODEV)
    .union(MsFlags::MS_NOEXEC);

/// Makes the node's mounts in the calling thread's new mount namespace. `is_delegated` says whether the node may change
/// its cgroups.
pub(super) fn prepare(plan: &Plan, is_delegated: bool) -> Result<()> {
    let resolv_conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let mut trees = Vec::new();
    for name in PERSISTENT {
        let source = plan.paths.data_dir.join(name);
        std::fs::create_dir_all(&source)?;
        trees.push((clone_tree(&source)?, Path::new("/").join(name)));
    }
    for dir in entries_to_keep(needed_paths(plan)?) {
        trees.push((clone_tree(&dir)?, dir));
    }
    mount_kernel_file_systems(is_delegated)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount_new("tmpfs", "/run", flags, "mode=755")?;
    for (tree, target) in trees {
        std::fs::create_dir_all(&target)?;
        attach(&tree, &target)?;
    }
    std::fs::create_dir_all(RUN_DIR)?;
    std::fs::write(RESOLV_CONF, pasta::resolv_conf(&resolv_conf))?;
    // The mount covers the host's file itself, even if that is a symbolic link into the hidden `/run`.
    let of_host = Path::new("/etc/resolv.conf");
    if of_host.symlink_metadata().is_ok() {
        attach(&clone_tree(Path::new(RESOLV_CONF))?, of_host)?;
    }
    // Mounts are shared within the node, as under systemd, for pods with `mountPropagation`. None reaches the host,
    // because the kernel has made the copies of the host's mounts slaves.
    let shared = MsFlags::MS_SHARED | MsFlags::MS_REC;
    mount(None::<&str>, "/", None::<&str>, shared, None::<&str>).context("cannot share the mounts")
}

/// Mounts `/proc`, `/sys` and the cgroups for the calling thread's namespaces.
pub(super) fn mount_kernel_file_systems(is_delegated: bool) -> Result<()> {
    mount_new("proc", "/proc", HARDENED, "")?;
    // If the host's `/sys` is read-only, as in a container, the kernel allows only a read-only mount.
    mount_new("sysfs", "/sys", HARDENED, "")
        .or_else(|_| mount_new("sysfs", "/sys", HARDENED | MsFlags::MS_RDONLY, ""))?;
    // The node sees cgroup v2 on any host. If it is read-only, the node agent and the OCI runtime do without cgroups.
    let mut flags = HARDENED;
    flags.set(MsFlags::MS_RDONLY, !is_delegated);
    mount_new("cgroup2", cgroup::ROOT, flags, "")
}

fn mount_new(kind: &str, target: &str, flags: MsFlags, options: &str) -> Result<()> {
    mount(Some(kind), target, Some(kind), flags, Some(options))
        .with_context(|| format!("cannot mount {kind} on {target}"))
}

/// A detached copy of the mounts at and below `path`.
fn clone_tree(path: &Path) -> Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    open_tree(CWD, path, flags).with_context(|| format!("cannot bind {}", path.display()))
}

fn attach(tree: &OwnedFd, target: &Path) -> Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(tree, "", CWD, target, flags)
        .with_context(|| format!("cannot mount on {}", target.display()))
}

/// The host's paths that the node cannot do without: its directories and its programs.
fn needed_paths(plan: &Plan) -> Result<Vec<PathBuf>> {
    let mut paths = vec![
        plan.paths.data_dir.clone(),
        plan.paths.run_dir.clone(),
        plan.paths.config_dir.clone(),
        plan.runtime.clone(),
        std::env::current_exe()?,
    ];
    paths.extend(std::env::split_paths(&super::search_path()));
    paths.retain(|path| path.exists());
    Ok(paths)
}

/// The entries of the directories that the node replaces which lead to one of `needed`. The home directory of a CI
/// server's user, for example, is often in `/var/lib`.
fn entries_to_keep(needed: Vec<PathBuf>) -> BTreeSet<PathBuf> {
    let entry = |path: PathBuf| {
        let mut replaced = PERSISTENT.iter().chain(&["run"]);
        replaced.find_map(|name| {
            let dir = Path::new("/").join(name);
            let first = path.strip_prefix(&dir).ok()?.iter().next()?;
            Some(dir.join(first))
        })
    };
    needed.into_iter().filter_map(entry).collect()
}
