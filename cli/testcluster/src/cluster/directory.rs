//! The private directory of a test cluster, which has its kubeconfig, keys, log and control socket.
//!
//! The cluster's process holds a write lock on a file in the directory for as long as it lives. The kernel names the
//! holder of a POSIX lock, so no pid file is needed, which could name another process by now.
//!
//! Invariant: a [`Directory`] has a name that this module has made, and nothing in it is opened or removed unless it is a
//! real directory of this user.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, Pid, Signal, fcntl_getlk, geteuid, kill_process};
use serde::{Deserialize, Serialize};

use crate::client::own_temp_dir;

/// A directory's name is this prefix and a random ID. A fork has the ID of its first ancestor, a dot, and its own ID.
const PREFIX: &str = "corten-test-";
/// The number of hexadecimal digits in the random ID of a cluster.
const ID_DIGITS: usize = 12;
const LOCK: &str = "cluster.lock";
const KUBECONFIG: &str = "kubeconfig";
const DESCRIPTION: &str = "cluster.json";
const LOG: &str = "log";
const CLIENT_CACHE: &str = "cache";
/// How many lines from the end of its log are shown when a cluster has ended unexpectedly.
const LOG_LINES: usize = 20;

/// The absolute path of a test cluster's directory, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Directory(PathBuf);

/// What `corten test list` shows of a cluster. The cluster writes it into its directory when it is ready.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Description {
    pub(crate) server: String,
    pub(crate) kubernetes_version: String,
    pub(crate) with: String,
    pub(crate) started_at: Timestamp,
}

impl Directory {
    /// Chooses the directory for a new cluster.
    pub(crate) fn for_new_cluster() -> Result<Self> {
        Ok(Self(
            own_temp_dir()?.join(format!("{PREFIX}{}", random_id())),
        ))
    }

    /// Chooses the directory for a fork of this cluster, beside this directory.
    pub(crate) fn for_fork(&self) -> Self {
        Self(self.0.with_extension(random_id()))
    }

    /// Parses the path that one process of `corten test` has passed to another.
    pub(crate) fn from_argument(path: PathBuf) -> Result<Self> {
        if !path.is_absolute() || !has_cluster_name(&path) {
            bail!("this is not the directory of a test cluster");
        }
        Ok(Self(path))
    }

    /// Finds the cluster to which `kubeconfig` belongs. Fails for any other file, and also for a copy.
    pub(crate) fn of_kubeconfig(kubeconfig: &Path) -> Result<Self> {
        let shown = kubeconfig.display();
        let file = fs::canonicalize(kubeconfig)
            .with_context(|| format!("there is no test cluster with the kubeconfig {shown}"))?;
        let directory = file.parent().filter(|_| file.ends_with(KUBECONFIG));
        directory.and_then(Self::existing).with_context(|| {
            format!(
                "{shown} is not the kubeconfig of a test cluster of yours; name the file that `start` or `fork` has printed"
            )
        })
    }

    /// The directories of this user's clusters in the temporary directory, also those of clusters that were killed.
    pub(crate) fn all() -> Result<Vec<Self>> {
        Self::all_in(&own_temp_dir()?)
    }

    fn all_in(parent: &Path) -> Result<Vec<Self>> {
        let entries =
            fs::read_dir(parent).with_context(|| format!("cannot read {}", parent.display()))?;
        let paths = entries.flatten().map(|entry| entry.path());
        let mut found = Vec::from_iter(paths.filter_map(|path| Self::existing(&path)));
        found.sort();
        Ok(found)
    }

    fn existing(path: &Path) -> Option<Self> {
        Some(Self(path.to_owned())).filter(|found| has_cluster_name(path) && found.exists())
    }

    /// Whether the cluster has created this directory, and nobody has removed it since.
    pub(crate) fn exists(&self) -> bool {
        self.own_path().is_ok_and(|path| path.join(LOCK).is_file())
    }

    /// The path, if a directory of this user is there. Anything else, such as a symbolic link, counts as not found. The
    /// sticky bit of a shared temporary directory keeps other users from replacing the directory afterwards.
    pub(super) fn own_path(&self) -> io::Result<&Path> {
        let found = fs::symlink_metadata(&self.0)?;
        if found.is_dir() && found.uid() == geteuid().as_raw() {
            return Ok(&self.0);
        }
        Err(ErrorKind::NotFound.into())
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::open(self.own_path()?.join(name))
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(name)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.0.join(KUBECONFIG)
    }

    /// The directory in which kubectl and Helm may cache what they have discovered about the cluster.
    pub(crate) fn client_cache(&self) -> PathBuf {
        self.0.join(CLIENT_CACHE)
    }

    /// Creates the directory for the calling process, which counts as the cluster while it keeps the returned file
    /// open. The process must not call [`Self::process`] or [`Self::stop`], because closing any descriptor of a file
    /// releases a POSIX lock on it.
    pub(super) fn create(&self) -> Result<File> {
        let create = || -> io::Result<File> {
            DirBuilder::new().mode(0o700).create(&self.0)?;
            let lock = self.create_file(LOCK)?;
            fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive)?;
            Ok(lock)
        };
        create().with_context(|| format!("cannot create {}", self.0.display()))
    }

    pub(super) fn create_log(&self) -> io::Result<File> {
        self.create_file(LOG)
    }

    /// Writes a new file that only its owner may read, and returns its path. Nothing is synced, because a cluster does
    /// not survive a restart of its host.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.0.join(name);
        self.create_file(name)
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    fn create_file(&self, name: &str) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.append(true).create_new(true).mode(0o600);
        options.open(self.0.join(name))
    }

    /// Writes the files that say that the cluster is ready.
    pub(super) fn publish(&self, kubeconfig: &str, description: &Description) -> Result<()> {
        self.write(KUBECONFIG, kubeconfig)?;
        self.write(DESCRIPTION, &serde_json::to_string(description)?)?;
        Ok(())
    }

    /// The cluster's description, or `None` if the cluster has not become ready.
    pub(crate) fn description(&self) -> Option<Description> {
        serde_json::from_slice(&self.read(DESCRIPTION).ok()?).ok()
    }

    /// The last lines of the cluster's log, each after a line break, to be appended to an error message.
    pub(crate) fn end_of_log(&self) -> String {
        let log = self.read(LOG).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let skipped = log.lines().count().saturating_sub(LOG_LINES);
        let lines = log.lines().skip(skipped);
        lines.map(|line| format!("\n  {line}")).collect()
    }

    /// The cluster's process, or `None` if it has ended.
    pub(crate) fn process(&self) -> Option<Pid> {
        let lock = self.open(LOCK).ok()?;
        writer(&lock).ok()??.pid
    }

    /// Kills the cluster's process if it still runs, waits for its end, and removes the directory. A cluster in memory
    /// has nothing to flush, and SIGKILL also ends a process that hangs.
    pub(crate) fn stop(&self) -> Result<()> {
        let stop = || -> Result<()> {
            // The read lock is held during the removal, so that a cluster that is just starting cannot take its lock.
            let _lock = match self.open(LOCK) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                opened => Some(take_from_writer(opened?)?),
            };
            Ok(self.remove()?)
        };
        stop().with_context(|| format!("cannot stop the cluster in {}", self.0.display()))
    }

    /// Stops each of `clusters`, also after an error. Returns the first error.
    pub(crate) fn stop_all(clusters: &[Self]) -> Result<()> {
        let outcomes = Vec::from_iter(clusters.iter().map(Self::stop));
        outcomes.into_iter().collect()
    }

    /// Stops this cluster and all that descend from it by forks.
    pub(crate) fn stop_with_forks(&self) -> Result<()> {
        let stopped = self.stop();
        // A fork creates its directory before it asks its source for the state. So once no directory is left, a fork
        // that is still to come has no source, and removes itself.
        loop {
            let mut forks = Self::all_in(self.0.parent().unwrap_or(&self.0))?;
            forks.retain(|other| other.0.file_stem() == self.0.file_stem());
            if forks.is_empty() {
                return stopped;
            }
            Self::stop_all(&forks)?;
        }
    }

    /// Removes the directory. The lock file goes last, so that `stop` still finds a removal that was interrupted.
    pub(super) fn remove(&self) -> io::Result<()> {
        let path = match self.own_path() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found?,
        };
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            if entry.file_name() != LOCK {
                drop(fs::remove_file(entry.path()));
            }
        }
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

/// The write lock that another process holds on `lock`, if there is one.
fn writer(lock: &File) -> rustix::io::Result<Option<Flock>> {
    fcntl_getlk(lock, &Flock::from(FlockType::ReadLock))
}

/// Takes a read lock on `lock`, after killing the process that holds the write lock. Commands that stop the same
/// cluster at once hold only read locks, so they never kill each other.
fn take_from_writer(lock: File) -> Result<File> {
    loop {
        match fcntl_lock(&lock, FlockOperation::NonBlockingLockShared) {
            Ok(()) => return Ok(lock),
            Err(Errno::AGAIN | Errno::ACCESS) => {}
            Err(error) => return Err(error.into()),
        }
        let Some(held) = writer(&lock)? else {
            continue;
        };
        // The holder of a lock on another host has a negative ID, which `kill` would take for a process group.
        let pid = held.pid.filter(|pid| pid.as_raw_nonzero().is_positive());
        let pid = pid.context("it runs in another PID namespace, or on another host")?;
        match kill_process(pid, Signal::KILL) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
        rustix::io::retry_on_intr(|| fcntl_lock(&lock, FlockOperation::LockShared))?;
    }
}

fn random_id() -> String {
    format!("{:016x}", rand::random::<u64>())[..ID_DIGITS].to_owned()
}

fn has_cluster_name(path: &Path) -> bool {
    let is_id = |id: &str| id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let name = path.file_name().and_then(|name| name.to_str());
    let ids = name.and_then(|name| name.strip_prefix(PREFIX));
    ids.is_some_and(|ids| ids.splitn(2, '.').all(is_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_cannot_be_stopped_does_not_keep_the_others_running() {
        let parent = tempfile::tempdir().unwrap();
        let clusters = ["000000000000", "111111111111"]
            .map(|id| Directory(parent.path().join(format!("{PREFIX}{id}"))));
        for cluster in &clusters {
            fs::create_dir(cluster.path()).unwrap();
        }
        // A link to itself cannot be opened, even by root.
        std::os::unix::fs::symlink(LOCK, clusters[0].path().join(LOCK)).unwrap();
        let error = Directory::stop_all(&clusters).unwrap_err();
        assert!(error.to_string().contains("000000000000"), "{error}");
        assert!(!clusters[1].path().exists());
    }
}
