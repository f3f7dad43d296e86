//! Restores a backup into the data directory of a member of a new cluster.
//!
//! Every member is restored from the same file with the same `--initial-cluster`, and gets a new id. Invariant: the
//! directory gets its final name only when it is complete, synced and read back.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use corten_proto::etcd::etcdserverpb::RangeRequest;
use corten_store_backup::rows;
use corten_store_backup::{OpenError, Secret};
use corten_store_core::backend::{Backend, BackendError};
use corten_store_core::{FOUNDING, Refounding, Store};
use openraft::Membership;
use prost::Message;

use crate::config::{Config, ConfigError, Settings};
use crate::disk::sync_dir;
use crate::raft::codec;
use crate::raft::identity;
use crate::raft::tables::Tables as _;
use crate::raft::types::{LogId, StoredMembership};
use crate::raft::wal::{Wal, WalError, WalOptions};
use crate::rocks::{Rocks, RocksOptions};
use crate::snapshot::{EtcdError, etcd};

/// Name suffix of a data directory under construction.
pub(crate) const BUILDING: &str = ".restoring";

/// Why a member cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The directory has something in it.
    #[error("the data directory {0} is not empty; a member is never restored over another")]
    NotEmpty(PathBuf),
    /// The rows of the backup cannot be restored.
    #[error("the backup {0} cannot be restored")]
    Backup(PathBuf, #[source] rows::RestoreError),
    /// The backup cannot be opened.
    #[error("the backup {0} cannot be opened")]
    Open(PathBuf, #[source] OpenError),
    /// The etcd snapshot cannot be imported.
    #[error("the snapshot {0} cannot be restored")]
    Etcd(PathBuf, #[source] EtcdError),
    /// The caller's [`ValueCheck`] has refused values. There is a line for each reason, with the first key that has it.
    #[error("the backup has unusable values: {}", .0.join("; "))]
    Unusable(Vec<String>),
    /// The state cannot be written or read back.
    #[error(transparent)]
    State(#[from] BackendError),
    /// The log cannot be written.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The initial cluster is not a valid membership.
    #[error("--initial-cluster makes no cluster: {0}")]
    Membership(String),
    /// What was written does not read back as it was read.
    #[error("what was restored does not read back: {0}")]
    ReadBack(String),
    /// A file system operation failed.
    #[error("cannot restore to {0}")]
    Io(PathBuf, #[source] io::Error),
}

/// What a restored member starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster's id: the same on all its members.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// The revision at which the cluster begins.
    pub revision: i64,
    /// Hash of the keys at that revision: the same on all members.
    pub hash: u32,
    /// Rows in the backup.
    pub rows: u64,
}

/// Restores the member that `config` describes from a backup: a file of `corten backup`, opened with `secret`, or what
/// `etcdctl snapshot save` stored, of this store or of etcd itself. Blocks for as long as copying the data takes.
pub fn restore(
    config: &Config,
    backup: &Path,
    secret: &Secret,
    how: Refounding,
) -> Result<Restored, RestoreError> {
    restore_checked(config, backup, secret, how, None)
}

/// Takes a key and its latest value, and returns the reason if the store's client could not use them.
pub type ValueCheck = fn(&[u8], &[u8]) -> Result<(), String>;

/// Like [`restore`], but fails with [`RestoreError::Unusable`] and leaves nothing behind if `check` refuses a value.
pub fn restore_checked(
    config: &Config,
    backup: &Path,
    secret: &Secret,
    how: Refounding,
    check: Option<ValueCheck>,
) -> Result<Restored, RestoreError> {
    let settings = config.check()?;
    check_empty(&config.data_dir)?;
    let unusable = |error| RestoreError::Open(backup.to_owned(), error);
    let file = File::open(backup).map_err(|error| unusable(error.into()))?;
    if etcd::is_snapshot(&file).map_err(|error| unusable(error.into()))? {
        corten_store_backup::refuse_plain(secret).map_err(unusable)?;
        return fill(&settings, how, check, |rocks| {
            let rows = etcd::import(&file, rocks);
            rows.map_err(|error| RestoreError::Etcd(backup.to_owned(), error))
        });
    }
    let mut copy = corten_store_backup::open(file, secret).map_err(unusable)?;
    fill(&settings, how, check, |rocks| {
        let rows = rows::restore(rocks, &mut copy);
        rows.map_err(|error| RestoreError::Backup(backup.to_owned(), error))
    })
}

/// Makes the data directory with the rows that `rows` writes.
fn fill(
    settings: &Settings,
    how: Refounding,
    check: Option<ValueCheck>,
    rows: impl FnOnce(&Rocks) -> Result<u64, RestoreError>,
) -> Result<Restored, RestoreError> {
    build(&settings.config.data_dir, |dir| {
        let restored = found::<RestoreError>(settings, dir, how, |state| {
            let rocks = Arc::new(Rocks::open(state, RocksOptions::default())?);
            let rows = rows(&rocks);
            if rows.is_err() {
                // Its files are about to be removed.
                rocks.close();
            }
            Ok((rocks, rows?))
        })?;
        if let Some(check) = check {
            let rocks = Arc::new(Rocks::open(&dir.join("state"), RocksOptions::default())?);
            let checked = check_values(Arc::clone(&rocks) as Arc<dyn Backend>, check);
            rocks.close();
            checked?;
        }
        Ok(restored)
    })
}

/// Shows each key with its latest value to `check`.
fn check_values(backend: Arc<dyn Backend>, check: ValueCheck) -> Result<(), RestoreError> {
    let (store, _writer) = Store::open(backend)?;
    let read = |request: RangeRequest| {
        let response = store.range(&request);
        response.map_err(|error| RestoreError::ReadBack(error.to_string()))
    };
    // The values are read one by one, since together they may not fit into memory.
    let keys = read(RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        keys_only: true,
        ..RangeRequest::default()
    })?;
    let mut refused = BTreeMap::<String, (Bytes, usize)>::new();
    for listed in keys.kvs {
        let request = RangeRequest {
            key: listed.key,
            ..RangeRequest::default()
        };
        for stored in read(request)?.kvs {
            if let Err(reason) = check(&stored.key, &stored.value) {
                let (_first_key, count) = refused.entry(reason).or_insert((stored.key, 0));
                *count += 1;
            }
        }
    }
    if refused.is_empty() {
        return Ok(());
    }
    let lines = refused
        .iter()
        .map(|(reason, (first_key, count))| match count - 1 {
            0 => format!("{}: {reason}", first_key.escape_ascii()),
            more => format!("{} (and {more} more): {reason}", first_key.escape_ascii()),
        });
    Err(RestoreError::Unusable(lines.collect()))
}

/// Refuses a directory that holds anything.
pub fn check_empty(dir: &Path) -> Result<(), RestoreError> {
    match is_empty(dir) {
        Ok(true) => Ok(()),
        Ok(false) => Err(RestoreError::NotEmpty(dir.to_owned())),
        Err(error) => Err(RestoreError::Io(dir.to_owned(), error)),
    }
}

/// Makes a directory beside `target` with `fill`, and gives it that name once it is whole. Nothing is left of a failure.
fn build<T>(
    target: &Path,
    fill: impl FnOnce(&Path) -> Result<T, RestoreError>,
) -> Result<T, RestoreError> {
    let failed = |error| RestoreError::Io(target.to_owned(), error);
    let (building, filled) = build_beside(target, fill)?;
    std::fs::rename(&building, target).map_err(failed)?;
    sync_dir(parent(target)).map_err(failed)?;
    Ok(filled)
}

/// Makes a directory beside `target` with `fill`. Nothing is left of a failure.
pub(crate) fn build_beside<T, E: From<RestoreError>>(
    target: &Path,
    fill: impl FnOnce(&Path) -> Result<T, E>,
) -> Result<(PathBuf, T), E> {
    let failed = |error| RestoreError::Io(target.to_owned(), error);
    std::fs::create_dir_all(parent(target)).map_err(failed)?;
    // This drops a trailing slash.
    let mut building = PathBuf::from_iter(target).into_os_string();
    building.push(BUILDING);
    let building = PathBuf::from(building);
    // What an interrupted attempt has left.
    remove(&building).map_err(failed)?;
    // The rows are not encrypted here, and a file that another user has opened stays readable for them.
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(&building)
        .map_err(failed)?;
    match fill(&building) {
        Ok(filled) => Ok((building, filled)),
        Err(error) => {
            remove(&building).map_err(failed)?;
            Err(error)
        }
    }
}

/// The directory that a directory is in.
pub(crate) fn parent(dir: &Path) -> &Path {
    let parent = dir.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// Initializes `dir` for a member of a new cluster. `fill` creates the state and returns it with its row count.
pub(crate) fn found<E: From<RestoreError>>(
    settings: &Settings,
    dir: &Path,
    how: Refounding,
    fill: impl FnOnce(&Path) -> Result<(Arc<Rocks>, u64), E>,
) -> Result<Restored, E> {
    let failed = |error| RestoreError::Io(dir.to_owned(), error);
    std::fs::create_dir_all(dir).map_err(failed)?;
    let (rocks, rows) = fill(&dir.join("state"))?;
    Ok(complete(settings, dir, how, &rocks, rows)?)
}

fn complete(
    settings: &Settings,
    dir: &Path,
    how: Refounding,
    rocks: &Rocks,
    rows: u64,
) -> Result<Restored, RestoreError> {
    let failed = |error| RestoreError::Io(dir.to_owned(), error);
    let membership = membership(settings)?;
    let revision = corten_store_core::refound(rocks, membership.clone(), how)?;
    rocks.flush()?;
    rocks.close();
    let hash = read_back(&dir.join("state"), &membership)?;
    found_log(&dir.join("wal")).map_err(failed)??;
    let identity = identity::founding(settings);
    identity::save(dir, identity, &settings.config.name).map_err(failed)?;
    sync_dir(dir).map_err(failed)?;
    Ok(Restored {
        cluster_id: identity.cluster,
        member_id: identity.member.0,
        revision: revision.get(),
        hash,
        rows,
    })
}

/// The encoded membership of the new cluster, as if it were the first log entry.
pub(crate) fn membership(settings: &Settings) -> Result<Bytes, RestoreError> {
    let members = identity::founding_members(settings);
    let voters = members.keys().copied().collect();
    let membership = Membership::new(vec![voters], members)
        .map_err(|error| RestoreError::Membership(error.to_string()))?;
    let stored = StoredMembership::new(Some(founding_entry()), membership);
    Ok(codec::stored_membership_to_pb(&stored)
        .encode_to_vec()
        .into())
}

pub(crate) fn founding_entry() -> LogId {
    LogId::new_term_index(FOUNDING.term, FOUNDING.index)
}

/// A log in which everything up to the founding entry has been purged.
fn found_log(dir: &Path) -> io::Result<Result<(), WalError>> {
    let wal = match Wal::open(WalOptions::new(dir)) {
        Ok(wal) => wal,
        Err(error) => return Ok(Err(error)),
    };
    wal.purge(founding_entry())?;
    let (done, synced) = std::sync::mpsc::sync_channel(1);
    // The receiver waits below.
    wal.append([], Box::new(move |result| drop(done.send(result))))?;
    synced.recv().map_err(io::Error::other)??;
    wal.close();
    Ok(Ok(()))
}

/// Opens the state as a member will, and reads all of it.
fn read_back(state: &Path, membership: &Bytes) -> Result<u32, RestoreError> {
    let rocks = Arc::new(Rocks::open(state, RocksOptions::default())?);
    let (store, writer) = Store::open(Arc::clone(&rocks) as Arc<dyn Backend>)?;
    if writer.membership() != Some(membership) || writer.applied() != Some(FOUNDING) {
        return Err(RestoreError::ReadBack("another head".to_owned()));
    }
    let hash = store.hash_kv(0);
    rocks.close();
    match hash {
        Ok(hash) => Ok(hash.hash),
        Err(error) => Err(RestoreError::ReadBack(error.to_string())),
    }
}

fn is_empty(dir: &Path) -> io::Result<bool> {
    match std::fs::read_dir(dir) {
        Ok(mut items) => Ok(items.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Removes a directory; one that is not there is fine.
fn remove(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_directory_is_private_before_the_first_row_is_written() {
        let parent = tempfile::tempdir().unwrap();
        let mode = build(&parent.path().join("data"), |dir| {
            Ok(std::fs::metadata(dir).unwrap().permissions().mode())
        });
        assert_eq!(mode.unwrap() & 0o777, 0o700);
    }
}
