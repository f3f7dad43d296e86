//! PID 1 of a rootless node. It creates the node's namespaces, starts `pasta` and the node's process, and reaps orphans.
//! When it ends, the kernel kills every other process of the node.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use corten_api::rules::ip::Family;
use nix::sched::{CloneFlags, unshare};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

use super::pasta::Pasta;
use super::{Plan, Stage, mounts};

/// The environment variable that is set for `init` if the root of its cgroup namespace is delegated to the cluster.
pub(super) const DELEGATED_VARIABLE: &str = "CORTEN_ROOTLESS_DELEGATED";
/// The namespaces that `init` creates. The launcher has created those for users, PIDs and cgroups.
pub(super) const NAMESPACES: CloneFlags = CloneFlags::CLONE_NEWNS
    .union(CloneFlags::CLONE_NEWNET)
    .union(CloneFlags::CLONE_NEWUTS)
    .union(CloneFlags::CLONE_NEWIPC);
/// How long `pasta` may take to give the node its address and default route.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the node until its process or `pasta` ends.
pub(super) fn run(plan: &Plan) -> Result<()> {
    let mut pasta = unshare_with_pasta()?;
    mounts::prepare(plan, std::env::var_os(DELEGATED_VARIABLE).is_some())?;
    wait_for_network(&mut pasta)?;
    // The node's process inherits the connection to the launcher, which is standard input.
    let node = Stage::Node.command()?.current_dir("/").spawn();
    let node = Pid::from_child(&node.context("cannot start the node's process")?);
    let mut has_pasta_ended = false;
    loop {
        let Some((pid, status)) = rustix::io::retry_on_intr(|| wait(WaitOptions::empty()))? else {
            continue;
        };
        if pid == pasta.pid() {
            has_pasta_ended = true;
            kill_process(node, Signal::TERM)?;
        } else if pid == node {
            ensure!(
                !has_pasta_ended,
                "pasta has ended, after printing: {}",
                pasta.last_words()
            );
            return match (status.exit_status(), status.terminating_signal()) {
                (Some(0), _) => Ok(()),
                (_, Some(signal)) => bail!("signal {signal} has ended the node's process"),
                _ => bail!("the node's process has failed"),
            };
        }
    }
}

/// Moves the calling thread into the node's new namespaces, and starts `pasta` in the host's. Namespaces belong to
/// threads, so a thread that was started earlier is still in the host's.
fn unshare_with_pasta() -> Result<Pasta> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    std::thread::scope(|scope| {
        let on_host = scope.spawn(move || Pasta::start(receiver.recv()?));
        unshare(NAMESPACES).context("cannot create the node's namespaces")?;
        sender.send(std::fs::File::open("/proc/thread-self/ns/net")?)?;
        // This makes the closure own the sender, so that an error above also ends the other thread.
        drop(sender);
        on_host.join().ok().context("the thread has panicked")?
    })
}

fn wait_for_network(pasta: &mut Pasta) -> Result<()> {
    let deadline = Instant::now() + NETWORK_TIMEOUT;
    while crate::cluster::address(Family::V4).is_err() {
        ensure!(
            !pasta.has_ended()?,
            "pasta has ended, after printing: {}",
            pasta.last_words()
        );
        ensure!(Instant::now() < deadline, "pasta gives the node no route");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
