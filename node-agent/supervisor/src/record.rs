//! The files of one container directory, and the only code that reads and writes them. Every write is atomic (temporary
//! file, then rename), so a reader sees a whole record or none.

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
    /// OCI runtime executable and its `--root`.
    pub runtime: PathBuf,
    pub runtime_root: PathBuf,
    /// A call of the runtime that takes longer is killed.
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
    /// `/prefix/pod<uid>/<id>`.
    pub cgroup_path: String,
    /// The supervisor's own cgroup, so that stopping the agent's cgroup does not take it along.
    pub supervisor_cgroup: String,
    /// Detecting the layout would read a list of all pods' mounts. `None` is from an older agent.
    pub cgroups: Option<crate::cgroup::Cgroups>,
    /// Host paths whose mounts are shared with the container both ways.
    #[serde(default)]
    pub shared: Vec<PathBuf>,
    /// Mounts to make ready for the runtime.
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
}

fn runtime_timeout_of_older_agents() -> Duration {
    Duration::from_secs(120)
}

/// Written once the container runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedRecord {
    pub pid: i32,
    /// Field 22 of /proc/pid/stat: guards against reused pids.
    pub pid_start_ticks: u64,
    pub supervisor_pid: i32,
    pub boot_id: String,
    pub started_at: Timestamp,
}

/// Written once, when the container is over (or never came to run).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    pub exit_code: i32,
    pub signal: Option<i32>,
    pub oom_killed: bool,
    /// The most bytes that its cgroup has used. None if the kernel does not tell, and from an older supervisor.
    pub memory_peak: Option<u64>,
    /// None when the container never started.
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
    /// The runtime's error if create or start failed.
    pub start_error: Option<String>,
    /// The supervisor vanished: code and times are the agent's guess.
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

    /// Takes the supervisor's lock; None when another process holds it.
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

    /// Whether a supervisor lives in this directory right now.
    pub fn is_supervised(&self) -> bool {
        matches!(self.try_lock(), Ok(None))
    }

    /// Waits up to `limit` for the pod's creation lock. Supervisors hold it, so it outlasts a restart of the agent.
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
        self.open_containers().is_ok_and(|it| {
            let tried = Flock::lock(it, FlockArg::LockSharedNonblock);
            matches!(tried, Err((_, nix::errno::Errno::EWOULDBLOCK)))
        })
    }

    /// The pod's directory of containers, which has this one as `<name>/<attempt>`.
    fn open_containers(&self) -> io::Result<File> {
        File::open(self.0.ancestors().nth(2).unwrap_or(&self.0))
    }
}

const SPEC: &str = "supervise.json";

/// Name of the socket; reached through a directory descriptor because `sun_path` holds 108 bytes only.
pub const SOCKET: &str = "s";

/// Reads one record.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    let bytes = std::fs::read(path)?;
    serde_json::from_slice(&bytes).map_err(io::Error::other)
}

/// Writes one record atomically.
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

/// Writes a file so that readers see the old content or the new, never a part, however many write it at once. Nothing
/// here must survive a power loss: no container does, and an unreadable record counts as lost.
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

/// This boot's identity.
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
        let [first, second, other] = ["a/first/0", "a/second/1", "b/first/0"].map(|it| {
            std::fs::create_dir_all(dir.path().join(it)).expect("made");
            ContainerDir(dir.path().join(it))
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
