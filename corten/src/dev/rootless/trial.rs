//! Tries in throwaway namespaces what a rootless cluster needs from the kernel, for `corten check`. Sysctls, security
//! modules, seccomp and the kernel's configuration all have a say, so only a trial gives a reliable answer.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use corten_base::command::{TIMEOUT, output_within};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};

use super::{Stage, find_program, init, mounts, user};

/// The environment variable with the existing directory in which the trial mounts an overlay.
const DIRECTORY_VARIABLE: &str = "CORTEN_ROOTLESS_TRIAL_DIRECTORY";
/// The environment variable that is set if the trial is to map the user's subordinate IDs.
const MAPS_VARIABLE: &str = "CORTEN_ROOTLESS_TRIAL_MAPS";
/// An nftables table with the kinds of rules that Services need.
const NAT_RULES: &str = "table ip trial {
  chain out {
    type nat hook postrouting priority 100;
    fib daddr type local ct state new numgen random mod 2 == 0 masquerade
  }
}";

/// One thing that a rootless cluster needs from the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Need {
    /// Creating a user namespace, and the other namespaces in it.
    Namespaces,
    /// Mounting `/proc`, `/sys` and the cgroups.
    KernelFileSystems,
    /// Mounting an overlay whose layers are in the data directory's file system.
    Overlay,
    /// Creating a bridge and a veth pair.
    Links,
    /// Loading nftables rules with NAT.
    Nat,
}

/// A need that is not met, and the error that showed it.
pub type Failure = (Need, String);

/// Runs the trial in child processes. `data_dir` need not exist. Without `maps_ids`, `newuidmap` is not tried.
pub fn run(data_dir: &Path, maps_ids: bool) -> Result<Vec<Failure>> {
    let data_dir = std::path::absolute(data_dir)?;
    let existing = data_dir.ancestors().find(|dir| dir.exists());
    let mut command = Stage::Trial.command()?;
    command.env(DIRECTORY_VARIABLE, existing.context("there is no root")?);
    if maps_ids {
        command.env(MAPS_VARIABLE, "1");
    }
    let printed = output(&mut command, "").context("cannot try the namespaces")?;
    Ok(serde_json::from_str(&printed)?)
}

/// The first process of the trial, which does what the launcher would.
pub(super) fn run_outside() -> Result<()> {
    let enter = || {
        match std::env::var_os(MAPS_VARIABLE) {
            Some(_) => user::enter()?,
            None => user::enter_alone()?,
        }
        unshare(CloneFlags::CLONE_NEWCGROUP | CloneFlags::CLONE_NEWPID)
            .context("cannot create namespaces in a user namespace")
    };
    if let Err(error) = enter() {
        return report([(Need::Namespaces, Err(error))]);
    }
    let status = Stage::TrialInit.command()?.status()?;
    ensure!(status.success(), "the trial has ended ({status})");
    Ok(())
}

/// The second process of the trial, which does what `init` and the node would.
pub(super) fn run_inside() -> Result<()> {
    if let Err(error) = unshare(init::NAMESPACES).context("cannot create the node's namespaces") {
        return report([(Need::Namespaces, Err(error))]);
    }
    let dir = std::env::var_os(DIRECTORY_VARIABLE).context("run `corten check` instead")?;
    let links = "link add trial type bridge\nlink add trial-a type veth peer name trial-b\n";
    report([
        (
            Need::KernelFileSystems,
            mounts::mount_kernel_file_systems(false),
        ),
        (Need::Overlay, try_overlay(Path::new(&dir))),
        (Need::Links, try_program("ip", &["-batch", "-"], links)),
        (Need::Nat, try_program("nft", &["-f", "-"], NAT_RULES)),
    ])
}

fn report(results: impl IntoIterator<Item = (Need, Result<()>)>) -> Result<()> {
    let failures: Vec<Failure> = results
        .into_iter()
        .filter_map(|(need, result)| Some((need, format!("{:#}", result.err()?))))
        .collect();
    Ok(serde_json::to_writer(std::io::stdout(), &failures)?)
}

fn try_overlay(parent: &Path) -> Result<()> {
    let dir = parent.join(format!(".corten-check-{:08x}", rand::random::<u32>()));
    let mount_and_write = || {
        for name in ["lower", "upper", "work", "root"] {
            std::fs::create_dir_all(dir.join(name))?;
        }
        std::env::set_current_dir(&dir)?;
        let options = "lowerdir=lower,upperdir=upper,workdir=work,userxattr";
        let kind = Some("overlay");
        mount(kind, "root", kind, MsFlags::empty(), Some(options))?;
        let written = std::fs::write("root/file", "");
        umount2("root", MntFlags::MNT_DETACH)?;
        anyhow::Ok(written?)
    };
    let result = mount_and_write();
    std::env::set_current_dir("/")?;
    crate::host::remove_path(&dir)?;
    result.with_context(|| format!("cannot mount an overlay in {}", parent.display()))
}

/// Runs a program, unless it is missing, which `corten check` reports by itself.
fn try_program(name: &str, arguments: &[&str], input: &str) -> Result<()> {
    let Some(program) = find_program(name) else {
        return Ok(());
    };
    output(Command::new(program).args(arguments), input).map(drop)
}

/// The standard output of a command that must succeed. The error is the first line of its standard error.
fn output(command: &mut Command, input: &str) -> Result<String> {
    let output = output_within(command, input, TIMEOUT)?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    let cause = stderr.lines().next().unwrap_or("no message");
    ensure!(output.status.success(), "{cause} ({})", output.status);
    Ok(stdout.into_owned())
}
