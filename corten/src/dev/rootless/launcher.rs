//! Starts, stops and deletes a rootless cluster. The launcher is the process that the user sees. It stays in the host's
//! network, where it binds ports for the node. The node stops when its connection to the launcher ends, even if the
//! launcher was killed.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_api::rules::ip::Family;
use corten_base::shutdown::Shutdown;
use corten_node_agent::supervisor::process::{Process, start_ticks};
use corten_node_agent::supervisor::record::boot_id;
use nix::sched::{CloneFlags, unshare};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::cgroup::{self, Delegation};
use super::ports::sockets;
use super::{Flags, PLAN_VARIABLE, Plan, Stage, make_private_dir, pasta, ports, user};
use crate::cluster::{NetworkFlags, lock};
use crate::host::detach::STOP_TIMEOUT;
use crate::host::{self, Paths, remove_path};

/// How long the kernel may take to end all processes of a cluster whose `init` was killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(60);
/// The files in the run directory that hold the launcher's lock and its [`Record`].
const LOCK_FILE: &str = "lock";
const RECORD_FILE: &str = "processes.json";
/// The entries that a rootless cluster creates in its data directory, besides the log.
const DATA_ENTRIES: [&str; 5] = ["store", "node", "volumes", "audit", "var"];
/// The entries of the data directory below which containers' files end up. Only the user may enter them, even if the
/// data directory existed before the cluster and is open to others.
const PRIVATE_ENTRIES: [&str; 3] = ["node", "volumes", "var"];

/// The processes and the cgroup of a rootless cluster that has been started.
#[derive(Serialize, Deserialize)]
struct Record {
    boot_id: String,
    launcher: Identity,
    init: Identity,
    /// The directory of the delegated cgroup, if the cluster has one.
    cgroup: Option<PathBuf>,
}

/// A process's PID on the host, and its start time, which tells it from a later process with the same PID.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Identity {
    pid: i32,
    start_ticks: u64,
}

impl Identity {
    fn of(pid: u32) -> Result<Self> {
        let pid = pid.cast_signed();
        let start_ticks = start_ticks(pid).context("the process is gone")?;
        Ok(Self { pid, start_ticks })
    }

    fn running(self) -> Option<Process> {
        Process::started_at(self.pid, self.start_ticks).filter(Process::is_running)
    }
}

impl Record {
    /// The record of the cluster in `paths`, if it was started since the machine booted.
    fn read(paths: &Paths) -> Option<Self> {
        let bytes = std::fs::read(paths.run_dir.join(RECORD_FILE)).ok()?;
        let record: Self = serde_json::from_slice(&bytes).ok()?;
        (record.boot_id == boot_id()).then_some(record)
    }
}

/// The PID of the launcher of the rootless cluster in `paths`, if it runs.
pub fn running(paths: &Paths) -> Option<i32> {
    Some(Record::read(paths)?.launcher.running()?.pid())
}

/// Prepares the directories of a rootless cluster that does not run, and returns the command for its launcher. Fails
/// if the flags cannot work, as when the API's port is in use.
pub fn prepare(
    paths: &Paths,
    flags: &Flags,
    network_flags: &NetworkFlags,
    delegation: &Delegation,
) -> Result<Command> {
    paths.refuse_installed()?;
    refuse_foreign_files(paths)?;
    let networks = host::checked_networks(paths, network_flags)?;
    ensure!(
        networks.pods.of(Family::V6).is_none(),
        "a rootless cluster has only IPv4"
    );
    let mut cidrs = networks.pods.iter().chain(networks.services.iter());
    if let Some(cidr) =
        cidrs.find(|it| it.contains(&pasta::NODE_IP) || pasta::is_on_link(it.addr()))
    {
        bail!(
            "{cidr} overlaps the network of the rootless node {}",
            pasta::NODE_IP
        );
    }
    // A launcher that was killed leaves a node that is still stopping.
    stop(paths)?;
    let port = flags.api_port;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).with_context(|| {
        format!("the API cannot have port {port}: stop what `ss -ltnp` shows there, or choose another with --api-port")
    })?;
    let address = flags.publish_address;
    TcpListener::bind((address, 0)).with_context(|| {
        format!("--publish-address {address} is not an address of this machine")
    })?;
    let mut dirs = paths.clone();
    for dir in [&mut dirs.data_dir, &mut dirs.run_dir, &mut dirs.config_dir] {
        make_private_dir(dir)?;
        *dir = dir.canonicalize()?;
    }
    let plan = Plan {
        paths: dirs,
        flags: flags.clone(),
        runtime: super::find_runtime().context("there is no OCI runtime")?,
    };
    // The plan is a new cluster's first file, so that the files of a start that has failed count as the cluster's.
    if !paths.is_rootless() {
        plan.save()?;
    }
    for name in PRIVATE_ENTRIES {
        make_private_dir(&plan.paths.data_dir.join(name))?;
    }
    host::save_networks(&plan.paths, &networks)?;
    let mut command = Stage::Launcher.command()?;
    command.env(PLAN_VARIABLE, serde_json::to_string(&plan)?);
    Ok(delegation.wrap(command))
}

/// Fails if `paths` have no rootless cluster yet, but an entry that one would overwrite, or delete with itself.
fn refuse_foreign_files(paths: &Paths) -> Result<()> {
    if paths.is_rootless() {
        return Ok(());
    }
    let entries = own_entries(paths);
    let Some(taken) = entries.iter().find(|path| path.symlink_metadata().is_ok()) else {
        return Ok(());
    };
    bail!(
        "a new rootless cluster needs {} for itself, but that exists already: move it away, or choose other \
         directories with --data-dir, --config-dir and --run-dir",
        taken.display()
    )
}

/// The files and directories that a rootless cluster creates in `paths`. The file that marks the cluster as rootless is
/// the last, so that an interrupted deletion can be repeated.
fn own_entries(paths: &Paths) -> Vec<PathBuf> {
    let mut entries = Vec::from(DATA_ENTRIES.map(|name| paths.data_dir.join(name)));
    entries.extend([
        paths.log_file(),
        paths.config_dir.join("pki"),
        paths.kubeconfig(),
        paths.networks_file(),
        paths.ready_file(),
        ports::status_file(paths),
        paths.run_dir.join(RECORD_FILE),
        paths.run_dir.join(LOCK_FILE),
        paths.rootless_file(),
    ]);
    entries
}

/// Runs the launcher until the cluster ends, or until SIGTERM or SIGINT.
pub(super) fn run(plan: &Plan) -> Result<()> {
    let paths = &plan.paths;
    let _lock = lock_run_dir(paths)?;
    plan.save()?;
    let delegated = cgroup::owned();
    user::enter()?;
    // The cgroup that this process is in now becomes the root of the node's hierarchy.
    unshare(CloneFlags::CLONE_NEWCGROUP).context("cannot create a cgroup namespace")?;
    if let Some(dir) = &delegated {
        cgroup::make_room(dir)?;
    }
    let (server, node_end) = sockets::Server::start()?;
    // This thread can start no other thread from here on, and its next child becomes PID 1.
    unshare(CloneFlags::CLONE_NEWPID).context("cannot create a PID namespace")?;
    let mut init = tokio::process::Command::from(Stage::Init.command()?);
    // `init` gets its own process group, so that Ctrl-C reaches only the launcher, which stops the node in order.
    init.stdin(node_end).process_group(0).kill_on_drop(true);
    if delegated.is_some() {
        init.env(super::init::DELEGATED_VARIABLE, "1");
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(supervise(init, &server, paths, delegated));
    remove_status_files(paths)?;
    result
}

/// Starts `init`, records it, and waits for its end.
async fn supervise(
    mut command: tokio::process::Command,
    server: &sockets::Server,
    paths: &Paths,
    cgroup: Option<PathBuf>,
) -> Result<()> {
    let shutdown = Shutdown::new();
    shutdown.on_signals()?;
    let mut init = command.spawn().context("cannot start the node")?;
    let record = Record {
        boot_id: boot_id(),
        launcher: Identity::of(std::process::id())?,
        init: Identity::of(init.id().context("the node has ended")?)?,
        cgroup,
    };
    let file = paths.run_dir.join(RECORD_FILE);
    corten_base::pki::write_private(&file, &serde_json::to_string(&record)?)?;
    let status = tokio::select! {
        biased;
        () = shutdown.wait() => {
            server.disconnect();
            if tokio::time::timeout(STOP_TIMEOUT, init.wait()).await.is_err() {
                init.start_kill()?;
            }
            init.wait().await?
        }
        status = init.wait() => status?,
    };
    ensure!(status.success(), "the node has ended ({status})");
    Ok(())
}

fn lock_run_dir(paths: &Paths) -> Result<File> {
    let file = lock::open(&paths.run_dir, LOCK_FILE)?;
    ensure!(file.try_lock().is_ok(), "a cluster is running already");
    Ok(file)
}

/// Stops the rootless cluster in `paths`, and returns when none of its processes, mounts and cgroups is left. Returns
/// whether any of its processes was running.
pub fn stop(paths: &Paths) -> Result<bool> {
    let mut was_running = false;
    if let Some(record) = Record::read(paths) {
        let launcher = record.launcher.running();
        let init = record.init.running();
        if let Some(launcher) = &launcher {
            launcher.signal(Signal::TERM);
        }
        for process in init.iter().chain(&launcher) {
            was_running = true;
            if !process.ends_within(STOP_TIMEOUT) {
                process.kill();
                let pid = process.pid();
                ensure!(
                    process.ends_within(KILL_TIMEOUT),
                    "process {pid} does not end"
                );
            }
        }
        if let Some(dir) = &record.cgroup {
            cgroup::clean_up(dir)?;
        }
        remove_path(&paths.run_dir.join(RECORD_FILE))?;
    }
    remove_status_files(paths)?;
    Ok(was_running)
}

/// Removes the files that describe a running cluster.
fn remove_status_files(paths: &Paths) -> Result<()> {
    remove_path(&paths.ready_file())?;
    Ok(remove_path(&ports::status_file(paths))?)
}

/// Deletes the objects, images, volumes and keys of the stopped rootless cluster in `paths`. Other files in its
/// directories stay, such as the user's registry settings. The process must have only one thread.
pub fn delete(paths: &Paths) -> Result<()> {
    let _lock = lock_run_dir(paths)?;
    // Many of the files belong to subordinate IDs, over which the user has power only in a user namespace.
    user::enter()?;
    for path in own_entries(paths) {
        remove_path(&path)?;
    }
    for dir in [&paths.run_dir, &paths.data_dir, &paths.config_dir] {
        remove_if_empty(dir)?;
    }
    Ok(())
}

fn remove_if_empty(dir: &Path) -> Result<()> {
    if dir
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_none())
    {
        host::remove_or_empty_disk(dir)?;
    }
    Ok(())
}
