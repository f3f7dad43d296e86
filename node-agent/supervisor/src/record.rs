//! The record files in a container's directory, which the node agent and the container's supervisor share. No other
//! code reads or writes them. Every write is atomic (a temporary file, then a rename), so a reader sees a whole record
//! or none.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use nix::fcntl::{Flock, FlockArg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::process::Process;
use super::staged::{Staged, Users};

/// What the agent asks a supervisor to run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SuperviseSpec {
    pub id: String,
    /// The path of the OCI runtime's executable. `runtime_root` is passed to it as `--root`.
    pub runtime: PathBuf,
    pub runtime_root: PathBuf,
    /// The time limit for each call of the OCI runtime. A call that takes longer is killed.
    #[serde(default = "runtime_timeout_of_older_agents")]
    pub runtime_timeout: Duration,
    /// Unpacked image layers, lowest first.
    pub layers: Vec<PathBuf>,
    /// Whether the root file system is mounted with `nodev`.
    #[serde(default)]
    pub root_nodev: bool,
    pub tty: bool,
    pub stdin: bool,
    /// Close the container's stdin when the first attached client leaves.
    pub stdin_once: bool,
    pub log_path: PathBuf,
    pub log_max_bytes: u64,
    pub log_max_files: usize,
    /// The path of the container's cgroup, such as `/prefix/pod<uid>/<id>`.
    pub cgroup_path: String,
    /// The supervisor's own cgroup. It is separate from the agent's cgroup, so that stopping the agent's cgroup does
    /// not kill the supervisor.
    pub supervisor_cgroup: String,
    /// The host's cgroup layout. The agent passes it because detecting it would make each supervisor read a list of all
    /// pods' mounts. `None` if an older agent wrote the spec.
    pub cgroups: Option<crate::cgroup::Cgroups>,
    /// The host paths that are mounted into the container with bidirectional mount propagation.
    #[serde(default)]
    pub shared: Vec<PathBuf>,
    /// The recursive read-only and ID-mapped bind mounts that the supervisor prepares for the OCI runtime.
    #[serde(default)]
    pub staged: Vec<Staged>,
    /// The container's user namespace; None for the host's.
    #[serde(default)]
    pub users: Option<Users>,
    /// Whether the container joins a PID namespace that other containers of its pod are in.
    #[serde(default)]
    pub joins_pid_namespace: bool,
    /// A mount point to hide from the runtime (crun refuses hybrid cgroup layouts).
    pub cover: Option<PathBuf>,
    /// For a fenced pod, the file with the time at which the container is killed.
    #[serde(default)]
    pub deadline_file: Option<PathBuf>,
    /// The gVisor sandbox that the container joins. `None` if the container's first process is a process of the host.
    #[serde(default)]
    pub sandbox: Option<SandboxSpec>,
    /// The SELinux label of all files in the container's root file system.
    #[serde(default)]
    pub mount_label: Option<String>,
}

/// The gVisor sandbox of a pod, which is the process of the pod's pause container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SandboxSpec {
    /// The directory of the pause container.
    pub pause_dir: PathBuf,
    /// The cgroup of the pause container. It has all host processes that run the pod's containers.
    pub cgroup_path: String,
}

impl SandboxSpec {
    /// The records of the pause container.
    pub fn pause(&self) -> ContainerDir {
        ContainerDir(self.pause_dir.clone())
    }
}

fn runtime_timeout_of_older_agents() -> Duration {
    Duration::from_secs(120)
}

/// The record that a supervisor writes when it has created its container, just before the container starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedRecord {
    /// The PID of the container's first process. For a container in a gVisor sandbox, it is that of the sandbox.
    pub pid: i32,
    /// The start time of the container's first process in clock ticks since boot (field 22 of `/proc/<pid>/stat`). It
    /// guards against reused PIDs.
    pub pid_start_ticks: u64,
    pub supervisor_pid: i32,
    pub boot_id: String,
    pub started_at: Timestamp,
}

/// The record that a supervisor writes exactly once, when its container has exited or has failed to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    pub exit_code: i32,
    pub signal: Option<i32>,
    pub oom_killed: bool,
    /// The peak memory usage of the container's cgroup in bytes. `None` if the kernel does not report it, or if an
    /// older supervisor wrote the record.
    pub memory_peak: Option<u64>,
    /// When the container started. `None` if it never started.
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
    /// The OCI runtime's error if it failed to create or start the container.
    pub start_error: Option<String>,
    /// Whether the supervisor vanished without writing this record. The exit code and the times are then the agent's
    /// guess.
    #[serde(default)]
    pub lost: bool,
}

/// The directory of one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerDir(pub PathBuf);

impl ContainerDir {
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
    pub fn spec(&self) -> io::Result<SuperviseSpec> {
        read_json(&self.path(SPEC))
    }
    pub fn write_spec(&self, spec: &SuperviseSpec) -> io::Result<()> {
        write_json(&self.path(SPEC), spec)
    }
    pub fn started(&self) -> Option<StartedRecord> {
        read_json(&self.path("started.json")).ok()
    }
    pub fn write_started(&self, record: &StartedRecord) -> io::Result<()> {
        write_json(&self.path("started.json"), record)
    }
    pub fn exit(&self) -> Option<ExitRecord> {
        read_json(&self.path("exit.json")).ok()
    }
    pub fn write_exit(&self, record: &ExitRecord) -> io::Result<()> {
        write_json(&self.path("exit.json"), record)
    }
    pub fn oci_config(&self) -> PathBuf {
        self.path("config.json")
    }
    pub fn rootfs(&self) -> PathBuf {
        self.path("rootfs")
    }
    pub fn socket(&self) -> PathBuf {
        self.path(SOCKET)
    }
    pub fn termination_log(&self) -> PathBuf {
        self.path("termination-log")
    }

    /// Takes the lock that the container's supervisor holds while it lives. Returns `None` if another process holds the
    /// lock.
    pub fn try_lock(&self) -> io::Result<Option<Flock<File>>> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(self.path("lock"))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => Ok(Some(lock)),
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => Ok(None),
            Err((_, errno)) => Err(errno.into()),
        }
    }

    /// Whether a running supervisor holds the lock of this container directory right now.
    pub fn is_supervised(&self) -> bool {
        matches!(self.try_lock(), Ok(None))
    }

    /// Takes the lock that serializes the creation of a pod's containers, waiting for at most `limit`. Supervisors hold
    /// the lock, so it outlasts a restart of the agent.
    pub fn lock_creation(&self, limit: Duration) -> io::Result<Flock<File>> {
        let began = Instant::now();
        loop {
            match Flock::lock(self.open_containers()?, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => return Ok(lock),
                Err((_, nix::errno::Errno::EWOULDBLOCK)) => {}
                Err((_, errno)) => return Err(errno.into()),
            }
            if began.elapsed() >= limit {
                let cause = "another container of the pod is still being created";
                return Err(io::Error::other(cause));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Whether a container of this pod holds the creation lock right now.
    pub fn is_creation_locked(&self) -> bool {
        self.open_containers().is_ok_and(|directory| {
            let tried = Flock::lock(directory, FlockArg::LockSharedNonblock);
            matches!(tried, Err((_, nix::errno::Errno::EWOULDBLOCK)))
        })
    }

    /// Opens the pod's `containers` directory, in which this container's directory is `<name>/<attempt>`. The creation
    /// lock is taken on that directory.
    fn open_containers(&self) -> io::Result<File> {
        File::open(self.0.ancestors().nth(2).unwrap_or(&self.0))
    }
}

const SPEC: &str = "supervise.json";

/// The file name of a supervisor's socket in its container's directory. Clients reach it through a directory
/// descriptor, because `sun_path` holds only 108 bytes.
pub const SOCKET: &str = "s";

/// Reads and parses a JSON record file.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    let bytes = std::fs::read(path)?;
    serde_json::from_slice(&bytes).map_err(io::Error::other)
}

/// Writes `value` to a JSON record file atomically, without syncing it to disk.
pub fn write_json<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let bytes = serde_json::to_vec(value).map_err(io::Error::other)?;
    write_atomic(path, &bytes)
}

/// Like `write_json`, and on the disk when it returns.
pub fn write_json_durably<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    write_json(path, value)?;
    File::open(path)?.sync_data()?;
    path.parent()
        .map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// Makes the temporary names of concurrent writes unique.
static WRITES: AtomicU64 = AtomicU64::new(0);

/// Writes a file atomically, so that readers see the old or the new content but never a part, even with concurrent
/// writers. The file is not synced to disk. No container survives a power loss, and an unreadable record counts as
/// lost.
pub fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_os_string();
    let write = WRITES.fetch_add(1, Ordering::Relaxed);
    name.push(format!(".{}-{write}.tmp", std::process::id()));
    let temporary = path.with_file_name(name);
    let written = File::create(&temporary)
        .and_then(|mut file| file.write_all(bytes))
        .and_then(|()| std::fs::rename(&temporary, path));
    if written.is_err() {
        // Remove the partial file.
        let _ = std::fs::remove_file(&temporary);
    }
    written
}

/// The kernel's ID of the current boot. Empty if it cannot be read.
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map(|text| text.trim().to_owned())
        .unwrap_or_default()
}

impl StartedRecord {
    /// The recorded process, if it still exists.
    pub fn process(&self) -> Option<Process> {
        Process::started_at(self.pid, self.pid_start_ticks).filter(|_| self.boot_id == boot_id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_earlier_versions_are_read() {
        let started = r#"{"pid":7,"pid_start_ticks":8,"supervisor_pid":6,"boot_id":"b",
            "started_at":"2026-01-02T03:04:05.000000006Z"}"#;
        let started: StartedRecord = serde_json::from_str(started).expect("a record");
        assert_eq!((started.pid, started.supervisor_pid), (7, 6));
        let exit = r#"{"exit_code":137,"signal":9,"oom_killed":true,"started_at":null,
            "finished_at":"2026-01-02T03:04:05Z","start_error":null}"#;
        let exit: ExitRecord = serde_json::from_str(exit).expect("a record");
        assert_eq!(
            (exit.exit_code, exit.signal, exit.lost),
            (137, Some(9), false)
        );
    }

    #[test]
    fn many_may_write_a_record_at_once() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("pod.json");
        std::thread::scope(|scope| {
            for thread in 0..4_u32 {
                let path = &path;
                scope.spawn(move || {
                    for n in 0..200_u32 {
                        write_json(path, &vec![thread; 1000 + n as usize]).expect("it is written");
                    }
                });
            }
        });
        let whole: Vec<u32> = read_json(&path).expect("a whole record");
        assert!(whole.len() >= 1000 && whole.iter().all(|value| *value == whole[0]));
        let left = std::fs::read_dir(dir.path()).expect("a directory").count();
        assert_eq!(left, 1, "no temporary file stays");
    }

    #[test]
    fn the_creation_lock_covers_the_containers_of_one_pod() {
        let dir = tempfile::tempdir().expect("temp dir");
        let [first, second, other] = ["a/first/0", "a/second/1", "b/first/0"].map(|path| {
            std::fs::create_dir_all(dir.path().join(path)).expect("made");
            ContainerDir(dir.path().join(path))
        });
        let lock = first.lock_creation(Duration::ZERO).expect("locked");
        assert!(
            second.lock_creation(Duration::ZERO).is_err(),
            "the wait ends"
        );
        assert!(second.is_creation_locked() && !other.is_creation_locked());
        drop(lock);
        assert!(!second.is_creation_locked());
    }
}
