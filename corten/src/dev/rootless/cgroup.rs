//! The cgroup of a rootless cluster: a scope that the user's systemd delegates, or a cgroup of which the launcher is the
//! only process. Only cgroup v2 can be delegated safely, so a host with v1 gives none.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_base::command::output_within;
use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};
use rustix::fs::{Access, access};

use super::Stage;
use crate::host::detach::remove_cgroup_tree;

/// The mount point of the cgroup v2 hierarchy, on the host and on the node.
pub(super) const ROOT: &str = "/sys/fs/cgroup";
/// The child of the delegated cgroup that has the cluster's own processes. The delegated cgroup itself must have none,
/// or it could not pass controllers on.
const OWN_PROCESSES: &str = "launcher";
/// The children that a cluster creates in its delegated cgroup.
const CHILDREN: [&str; 3] = ["kubepods", "corten", OWN_PROCESSES];
/// The arguments of `systemd-run` that run a command in a new, delegated scope of the user's systemd.
const SCOPE_ARGUMENTS: [&str; 6] = [
    "--user",
    "--scope",
    "--quiet",
    "--collect",
    "--property=Delegate=yes",
    "--description=Corten's rootless cluster",
];
/// How long the user's systemd may take to create a scope, and the kernel to let go of an empty one.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the user's systemd gets to remove an empty scope by itself.
const SCOPE_REMOVAL_WAIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

/// The cgroup that a rootless cluster would get.
#[derive(Debug)]
pub enum Delegation {
    /// A new scope of the user's systemd, with these controllers.
    Scope(Vec<String>),
    /// The cgroup that this process has to itself, with these controllers.
    Own(Vec<String>),
    /// None, because a detached launcher would share this process's cgroup with this process, which waits for it.
    Shared,
    /// None, because the host does not have only cgroup v2.
    NoV2,
    /// None, because the user's systemd gives no scope, for this reason.
    NoSystemd(String),
}

impl Delegation {
    /// Finds out by asking the user's systemd for a scope, which is gone again afterwards.
    pub fn probe() -> Self {
        if !is_v2() {
            return Self::NoV2;
        }
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        match (controllers_of_scope(), owned()) {
            (Ok(text), _) => Self::Scope(words(&text)),
            (Err(_), Some(own)) => Self::Own(words(&controllers(&own).unwrap_or_default())),
            (Err(error), None) => Self::NoSystemd(format!("{error:#}")),
        }
    }

    /// Makes `command` run in the delegated cgroup, with the same PID.
    pub(super) fn wrap(&self, command: Command) -> Command {
        match self {
            Self::Scope(_) => in_scope(&command),
            _ => command,
        }
    }
}

fn in_scope(command: &Command) -> Command {
    let mut wrapped = Command::new("systemd-run");
    wrapped
        .args(SCOPE_ARGUMENTS)
        .arg(command.get_program())
        .args(command.get_args());
    for (name, value) in command.get_envs() {
        wrapped.env(name, value.unwrap_or_default());
    }
    wrapped
}

fn controllers_of_scope() -> Result<String> {
    let mut command = in_scope(&Stage::Controllers.command()?);
    let output = output_within(&mut command, "", SYSTEMD_TIMEOUT)?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{}", stderr.trim());
    Ok(stdout.into_owned())
}

/// Prints the controllers of this process's cgroup. Fails unless the process has that cgroup to itself.
#[expect(clippy::print_stdout, reason = "the parent process reads the output")]
pub(super) fn print_controllers() -> Result<()> {
    let own = owned().context("the scope's cgroup does not belong to the user")?;
    print!("{}", controllers(&own)?);
    Ok(())
}

fn controllers(cgroup: &Path) -> std::io::Result<String> {
    std::fs::read_to_string(cgroup.join("cgroup.controllers"))
}

fn is_v2() -> bool {
    statfs(ROOT).is_ok_and(|found| found.filesystem_type() == CGROUP2_SUPER_MAGIC)
}

/// The directory of this process's cgroup, if the user may change it and no other process is in it.
pub(super) fn owned() -> Option<PathBuf> {
    let membership = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    let relative = membership.lines().find_map(|it| it.strip_prefix("0::/"))?;
    let dir = Path::new(ROOT).join(relative);
    let members = std::fs::read_to_string(dir.join("cgroup.procs")).ok()?;
    let is_alone = members.trim() == std::process::id().to_string();
    let is_writable = ["", "cgroup.procs", "cgroup.subtree_control"]
        .iter()
        .all(|name| access(dir.join(name), Access::WRITE_OK).is_ok());
    (is_v2() && is_alone && is_writable).then_some(dir)
}

/// Moves this process from the delegated cgroup `dir` into a child.
pub(super) fn make_room(dir: &Path) -> Result<()> {
    let child = dir.join(OWN_PROCESSES);
    std::fs::create_dir_all(&child)
        .and_then(|()| std::fs::write(child.join("cgroup.procs"), "0"))
        .with_context(|| format!("cannot move into the cgroup {}", child.display()))
}

/// Removes what an ended cluster has created in the delegated cgroup `dir`, and `dir` itself if it is a scope.
pub(super) fn clean_up(dir: &Path) -> Result<()> {
    let began = Instant::now();
    let mut trees = Vec::from(CHILDREN.map(|child| dir.join(child)));
    if dir.extension().is_some_and(|it| it == "scope") {
        // systemd removes an empty scope, but tries only once. It goes first, so that two removals do not meet.
        while dir.exists() && began.elapsed() < SCOPE_REMOVAL_WAIT {
            std::thread::sleep(POLL);
        }
        trees = vec![dir.to_owned()];
    }
    for tree in trees {
        while let Err(error) = remove_cgroup_tree(&tree) {
            if began.elapsed() > SYSTEMD_TIMEOUT {
                return Err(error).with_context(|| format!("cannot remove {}", tree.display()));
            }
            std::thread::sleep(POLL);
        }
    }
    Ok(())
}
