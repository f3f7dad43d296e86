//! Background processes: starting them detached, waiting for readiness, stopping them, and cleaning up their containers
//! and nftables rules.

use std::fs::OpenOptions;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use corten_base::command;
use corten_node_agent::network::{VXLAN, cni, encryption, firewall};
use corten_node_agent::paths::CGROUP_PREFIX;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::host::{Paths, remove_path};

/// The cgroups of the QoS classes, in which pod cgroups are created. Nested cgroups come before their parent.
const CLASSES: [&str; 3] = ["kubepods/besteffort", "kubepods/burstable", "kubepods"];

const POLL: Duration = Duration::from_millis(20);
/// How long to wait for `corten up` to exit. About the sum of the stop timeouts that `corten up` has for its roles.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(70);
/// How long to wait for all killed processes of a node to release their memory and leave their cgroups.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts `command` in its own process group with its output in `log`; returns its PID.
///
/// If the log cannot be opened because its disk is full or read-only, the command runs without a log.
pub fn spawn(mut command: Command, log: &Path) -> Result<i32> {
    use std::io::ErrorKind::{ReadOnlyFilesystem, StorageFull};
    let out = match open_log(log) {
        Err(error) if matches!(error.kind(), StorageFull | ReadOnlyFilesystem) => {
            tracing::warn!(%error, log = %log.display(), "starting a process without its log");
            OpenOptions::new().write(true).open("/dev/null")?
        }
        opened => opened.with_context(|| format!("cannot open {}", log.display()))?,
    };
    let err = out.try_clone()?;
    // The child gets its own process group, so that Ctrl-C in the terminal does not reach it.
    let child = command
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(err)
        .process_group(0)
        .spawn();
    let child = child.with_context(|| format!("cannot start {:?}", command.get_program()))?;
    i32::try_from(child.id()).context("pid")
}

fn open_log(log: &Path) -> std::io::Result<std::fs::File> {
    if let Some(dir) = log.parent() {
        std::fs::create_dir_all(dir)?;
    }
    OpenOptions::new()
        .create(true)
        .append(true)
        // Only the owner may read the log, because the node agent logs the commands and the output of container hooks.
        .mode(0o600)
        .open(log)
}

/// Whether any thread of the process is alive. Once this is false, its ports and locks are released.
pub fn is_alive(pid: i32) -> bool {
    if kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH) {
        return false;
    }
    // Reap an exited child, or it would look alive.
    let _ = nix::sys::wait::waitpid(
        Pid::from_raw(pid),
        Some(nix::sys::wait::WaitPidFlag::WNOHANG),
    );
    any_thread_runs(&PathBuf::from(format!("/proc/{pid}/task")))
}

/// Whether any thread in `tasks` (`/proc/PID/task`) is not a zombie. The main thread may exit long before the others.
fn any_thread_runs(tasks: &Path) -> bool {
    let threads = std::fs::read_dir(tasks).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok())
        .any(|stat| {
            let fields = stat.rsplit_once(')').map(|(_, rest)| rest);
            let state = fields.and_then(|rest| rest.split_whitespace().next());
            state.is_some_and(|state| state != "Z" && state != "X")
        })
}

/// Sends a signal; a process that is gone is fine.
pub fn signal(pid: i32, signal: Signal) -> Result<()> {
    match kill(Pid::from_raw(pid), signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot send {signal} to {pid}")),
    }
}

/// Waits until a process is gone.
pub fn wait_gone(pid: i32, timeout: Duration) -> Result<()> {
    let begin = Instant::now();
    while is_alive(pid) {
        if begin.elapsed() > timeout {
            bail!("process {pid} did not end within {} s", timeout.as_secs());
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}

/// The pid of a running `corten up`, if there is one.
pub fn running(paths: &Paths) -> Option<i32> {
    let pid = std::fs::read_to_string(paths.pid_file())
        .ok()?
        .trim()
        .parse()
        .ok()?;
    let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    (is_alive(pid) && String::from_utf8_lossy(&command).contains("corten")).then_some(pid)
}

/// Waits for the cluster's ready file. The error includes the last lines of the log.
pub fn wait_ready(paths: &Paths, pid: i32, timeout: Duration) -> Result<String> {
    let begin = Instant::now();
    loop {
        if let Ok(took) = std::fs::read_to_string(paths.ready_file()) {
            return Ok(took);
        }
        let gone = !is_alive(pid);
        if gone || begin.elapsed() > timeout {
            let text = std::fs::read_to_string(paths.log_file()).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let tail = lines[lines.len().saturating_sub(15)..].join("\n");
            let what = if gone {
                "the cluster ended"
            } else {
                "the cluster is not ready in time"
            };
            bail!("{what}; the end of {}:\n{tail}", paths.log_file().display());
        }
        std::thread::sleep(POLL);
    }
}

/// Stops the cluster of `corten up`. With `containers`, also kills its containers and removes its network. Returns
/// whether the cluster was running.
pub fn down(paths: &Paths, containers: bool) -> Result<bool> {
    let pid = running(paths);
    if let Some(pid) = pid {
        signal(pid, Signal::SIGTERM)?;
        wait_gone(pid, STOP_TIMEOUT)?;
    }
    if containers {
        remove_pods(paths, &crate::host::name()?, paths.networks()?.dns)?;
    }
    Ok(pid.is_some())
}

/// Kills a stopped node's containers and removes its rules, mounts, links, cgroups and cluster DNS address.
pub(crate) fn remove_pods(paths: &Paths, node: &str, dns: IpAddr) -> Result<()> {
    // Run the CNI `DEL` commands first, because a provider's plugin may need its own agent pod and the Service rules
    // that lead to the API server.
    leave_network(paths.data_dir.join("node").join(cni::STATE_DIR));
    remove_containers(&[vec![paths.cgroup_prefix()], pod_cgroups(paths)].concat())?;
    if paths.cgroup_prefix() == CGROUP_PREFIX {
        for (root, class) in cgroup_roots()
            .iter()
            .flat_map(|root| CLASSES.map(|it| (root, it)))
        {
            // Ignore errors, because the cgroup cannot be removed while an upstream kubelet has pods in it.
            let _ = std::fs::remove_dir(root.join(class));
        }
    }
    let quiet = |program: &str, args: &[&str]| {
        // Ignore errors from these cleanup commands, because deleting fails if the object is already gone.
        let _ = command::output_within(Command::new(program).args(args), "", command::TIMEOUT);
    };
    for table in ["corten", "corten-hostports", "corten-dns"] {
        quiet("nft", &["delete", "table", "ip", table]);
        quiet("nft", &["delete", "table", "ip6", table]);
    }
    quiet(
        "ip",
        &[
            "route",
            "delete",
            "local",
            &dns.to_string(),
            "dev",
            "lo",
            "proto",
            "boot",
        ],
    );
    // Corten 0.2 put the cluster DNS address on `lo`, so remove it from there too.
    quiet(
        "ip",
        &[
            "address",
            "delete",
            &ipnet::IpNet::from(dns).to_string(),
            "dev",
            "lo",
        ],
    );
    quiet("nft", &[&corten_proxy::policy::Tables::removal()]);
    release_volumes(&paths.data_dir.join("node"))?;
    // Bind mounts keep the pods' network namespaces alive; unmounting them also removes the veth pairs.
    unmount_below(&[&paths.run_dir.join("node")])?;
    unmount_contents(&paths.data_dir.join("node"))?;
    if let Err(error) = encryption::remove() {
        eprintln!("corten: the WireGuard device or its rules may remain: {error}");
    }
    for link in links(paths, node) {
        quiet("ip", &["link", "delete", &link]);
    }
    // The node agent makes its run directory again.
    remove_path(&paths.run_dir.join("node"))?;
    // Removing the ingress's run directory also stops the ingress process, which exits when its control socket is gone.
    Ok(remove_path(&paths.run_dir.join("ingress"))?)
}

/// The cgroup paths at which this node's pods may be. Each pod is named separately, because `/kubepods` may also hold
/// the pods of an upstream kubelet.
fn pod_cgroups(paths: &Paths) -> Vec<String> {
    let pods = corten_node_agent::worker::stored_pods(&paths.data_dir.join("node"));
    let uids = pods.iter().filter_map(|it| it.file_name());
    // Older releases of the node agent put pod cgroups directly below the cgroup `corten`, so those paths are included
    // too.
    uids.flat_map(|uid| {
        CLASSES
            .iter()
            .chain(&["corten"])
            .map(move |class| format!("{class}/pod{}", uid.display()))
    })
    .collect()
}

/// Sends SIGTERM to all processes of this node's pods, and SIGKILL to those that are left after `grace`.
pub(super) fn terminate_pods(paths: &Paths, grace: Duration) -> Result<()> {
    let groups = pod_cgroups(paths);
    let mut pids = Vec::new();
    let deadline = Instant::now() + grace;
    for root in cgroup_roots() {
        groups
            .iter()
            .for_each(|group| collect(&root.join(group), &mut pids));
    }
    std::collections::BTreeSet::from_iter(&pids)
        .into_iter()
        .try_for_each(|pid| signal(*pid, Signal::SIGTERM))?;
    while Instant::now() < deadline && pids.iter().any(|pid| is_alive(*pid)) {
        std::thread::sleep(POLL);
    }
    groups.iter().try_for_each(|group| stop_containers(group))
}

/// Has the CNI plugins release the pods' addresses, and removes Corten's pod rules from the host's firewall. Runs on
/// its own thread with its own runtime, because some callers are async and some are not.
fn leave_network(cni_dir: PathBuf) {
    let close = move || -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        for error in runtime.block_on(Box::pin(cni::detach_all(&cni_dir))) {
            eprintln!("corten: an address or a rule of a pod may remain: {error}");
        }
        Ok(runtime.block_on(firewall::close())?)
    };
    if let Ok(Err(error)) = std::thread::spawn(close).join() {
        eprintln!(
            "corten: rules with the comment corten-pods may remain in the firewall: {error:#}"
        );
    }
}

/// Unmounts CSI volumes and detaches the loop devices of local volumes. The directories of both are found through
/// symbolic links that the node agent leaves in `node_dir`.
fn release_volumes(node_dir: &Path) -> Result<()> {
    if let Ok(kubelet) = node_dir.join("kubelet-dir").canonicalize() {
        // Unmount only what belongs to Corten. The kubelet directory itself may be an operator's mount, and an upstream
        // kubelet may use it too. Only an upstream kubelet's pod directories contain `containers`.
        let pods = std::fs::read_dir(kubelet.join("pods"))
            .into_iter()
            .flatten()
            .flatten();
        let (foreign, mut own): (Vec<_>, Vec<_>) = pods
            .map(|it| it.path())
            .partition(|it| it.join("containers").exists());
        if foreign.is_empty() {
            own = vec![kubelet.join("pods"), kubelet.join("plugins")];
        }
        for dir in own {
            corten_node_agent::host::mounts::unmount_tree(&dir)?;
        }
    }
    corten_node_agent::volumes::csi::local::detach_below(&node_dir.join("volume-dir"))
        .context("cannot detach loop devices")
}

/// Names of the node agent's bridge and VXLAN interfaces.
fn links(paths: &Paths, node: &str) -> Vec<String> {
    let link = |kind: &str| corten_node_agent::link_name(kind, node, &paths.cgroup_prefix());
    vec![link("br"), VXLAN.to_owned()]
}

/// Unmounts everything at and below the directories, which may be symbolic links or absent.
pub(crate) fn unmount_below(dirs: &[&Path]) -> Result<()> {
    for dir in dirs.iter().filter_map(|dir| dir.canonicalize().ok()) {
        corten_node_agent::host::mounts::unmount_tree(&dir)?;
    }
    Ok(())
}

/// Unmounts everything in a directory, which may be absent. A mount on the directory itself is an operator's disk, and stays.
fn unmount_contents(dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        corten_node_agent::host::mounts::unmount_tree(&entry.path())?;
    }
    Ok(())
}

/// Kills every process in the cgroups at and below `prefixes`, and removes those cgroups from every hierarchy.
///
/// A process that waits in the kernel, as for a dead NFS server, outlives SIGKILL. It never runs its program again, so
/// its cgroup is left behind with a warning.
pub(crate) fn remove_containers(prefixes: &[String]) -> Result<()> {
    prefixes.iter().try_for_each(|it| stop_containers(it))?;
    let give_up = Instant::now() + EXIT_TIMEOUT;
    for prefix in prefixes {
        if !remove_cgroups(prefix, give_up)? {
            eprintln!(
                "corten: a killed process in the cgroup {prefix} still waits in the kernel, as for a dead NFS server; \
                 it ends when the server answers, or at a reboot, which loses its unwritten data"
            );
        }
    }
    Ok(())
}

/// Removes the cgroups below `prefix` in every hierarchy. Returns `false` if one still has a process at `give_up`.
fn remove_cgroups(prefix: &str, give_up: Instant) -> Result<bool> {
    let mut is_removed = true;
    for root in cgroup_roots() {
        let tree = root.join(prefix.trim_start_matches('/'));
        // Retry while the cgroup is busy, which it stays until the killed processes have released their memory.
        while let Err(error) = remove_cgroup_tree(&tree) {
            if error.kind() != std::io::ErrorKind::ResourceBusy {
                return Err(error).with_context(|| format!("cannot remove {}", tree.display()));
            }
            if Instant::now() > give_up {
                is_removed = false;
                break;
            }
            std::thread::sleep(POLL);
        }
    }
    Ok(is_removed)
}

/// Removes the cgroup `dir` and all cgroups below it. One that does not exist is no error.
pub(crate) fn remove_cgroup_tree(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            remove_cgroup_tree(&entry.path())?;
        }
    }
    match std::fs::remove_dir(dir) {
        // Ignore the error if the cgroup does not exist. Checking for `NotFound` would not be enough, because a
        // read-only mount gives a different error even for a missing cgroup.
        Err(_) if !dir.exists() => Ok(()),
        removed => removed,
    }
}

/// Kills every process in the cgroups below `prefix` (v1 and v2 mounts alike). A killed process may still wait in the
/// kernel afterwards. Fails only if new processes keep appearing.
pub fn stop_containers(prefix: &str) -> Result<()> {
    let mut killed = std::collections::BTreeSet::new();
    let mut has_new = false;
    for _ in 0..50 {
        let mut pids = Vec::new();
        for root in cgroup_roots() {
            collect(&root.join(prefix.trim_start_matches('/')), &mut pids);
        }
        pids.sort_unstable();
        pids.dedup();
        if pids.is_empty() {
            return Ok(());
        }
        has_new = false;
        for pid in pids {
            has_new |= killed.insert(pid);
            signal(pid, Signal::SIGKILL)?;
        }
        std::thread::sleep(POLL);
    }
    if has_new {
        bail!("some containers could not be killed");
    }
    Ok(())
}

fn cgroup_roots() -> Vec<std::path::PathBuf> {
    let base = Path::new("/sys/fs/cgroup");
    let mut roots = vec![base.to_owned()];
    roots.extend(
        std::fs::read_dir(base)
            .into_iter()
            .flatten()
            .flatten()
            .map(|e| e.path())
            .filter(|p| p.is_dir()),
    );
    roots
}

fn collect(dir: &Path, pids: &mut Vec<i32>) {
    if let Ok(text) = std::fs::read_to_string(dir.join("cgroup.procs")) {
        pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()));
    }
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            collect(&entry.path(), pids);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_volumes_of_a_kubelets_pods_stay_mounted() {
        let temp = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(".", temp.path().join("kubelet-dir")).unwrap();
        std::fs::create_dir_all(temp.path().join("pods/theirs/containers")).unwrap();
        let volumes = ["pods/ours/volumes", "pods/theirs/volumes"].map(|it| temp.path().join(it));
        for volume in &volumes {
            std::fs::create_dir_all(volume).unwrap();
            nix::mount::mount(
                Some("none"),
                volume,
                Some("tmpfs"),
                nix::mount::MsFlags::empty(),
                Some(""),
            )
            .unwrap();
        }
        release_volumes(temp.path()).unwrap();
        assert_eq!(
            volumes.map(|it| nix::mount::umount(&it).is_ok()),
            [false, true]
        );
    }

    #[test]
    fn a_disk_at_the_agents_directory_stays_mounted() {
        let temp = tempfile::tempdir().unwrap();
        let points = ["node", "node/pods"].map(|it| temp.path().join(it));
        for point in &points {
            std::fs::create_dir(point).unwrap();
            let flags = nix::mount::MsFlags::empty();
            nix::mount::mount(Some("none"), point, Some("tmpfs"), flags, Some("")).unwrap();
        }
        unmount_contents(&points[0]).unwrap();
        assert!(nix::mount::umount(&points[1]).is_err());
        nix::mount::umount(&points[0]).unwrap();
    }

    // Under systemd, mounts are shared. A mount below a bind mount then appears twice in the mount table, but one
    // unmount removes both entries.
    #[test]
    fn shared_mounts_below_a_symlinked_directory_are_unmounted() {
        use nix::mount::{MsFlags, mount};

        let temp = tempfile::tempdir().expect("temp dir");
        let disk = temp.path().join("disk");
        let link = temp.path().join("link");
        let pods = disk.join("pods");
        let volume = disk.join("pods/volume");
        std::fs::create_dir_all(&volume).expect("created");
        std::os::unix::fs::symlink(&disk, &link).expect("linked");
        let apply = |source: &Path, target: &Path, flags| {
            mount(Some(source), target, Some("tmpfs"), flags, None::<&str>).expect("needs root");
        };
        apply(&disk, &disk, MsFlags::MS_BIND);
        apply(&disk, &disk, MsFlags::MS_SHARED);
        apply(&pods, &pods, MsFlags::MS_BIND);
        apply(&volume, &volume, MsFlags::empty());
        std::fs::write(volume.join("data"), "").expect("written");
        unmount_below(&[&link]).expect("unmounted");
        assert!(!volume.join("data").exists());
    }

    #[test]
    fn the_cgroups_of_stopped_containers_are_removed_from_every_hierarchy() {
        let prefix = format!("corten-test-removal-{}", std::process::id());
        let mut container = Command::new("sleep").arg("60").spawn().expect("started");
        let mut roots = cgroup_roots();
        roots.retain(|root| root.join("cgroup.procs").exists());
        let mut joined = 0;
        for root in &roots {
            let group = root.join(&prefix).join("pod/container");
            std::fs::create_dir_all(&group).expect("needs root");
            // Joining the cgroup may fail in some hierarchies, because a new cpuset of cgroup v1 accepts no process.
            let written = std::fs::write(group.join("cgroup.procs"), container.id().to_string());
            joined += usize::from(written.is_ok());
        }
        assert!(joined > 0);
        remove_containers(std::slice::from_ref(&prefix)).expect("removed");
        assert!(!container.wait().expect("reaped").success());
        assert!(roots.iter().all(|root| !root.join(&prefix).exists()));
    }

    #[test]
    fn a_process_is_alive_until_its_last_thread_exits() {
        let tasks = tempfile::tempdir().expect("temp dir");
        let thread = |id: u32, state: char| {
            let dir = tasks.path().join(id.to_string());
            std::fs::create_dir_all(&dir).expect("made");
            let stat = format!("{id} (a (b) c) {state} 1 1 1 0 -1");
            std::fs::write(dir.join("stat"), stat).expect("written");
        };
        thread(7, 'Z');
        assert!(!any_thread_runs(tasks.path()));
        thread(8, 'R');
        assert!(any_thread_runs(tasks.path()));
        thread(8, 'X');
        assert!(!any_thread_runs(tasks.path()));
        assert!(!any_thread_runs(&tasks.path().join("absent")));
    }
}
