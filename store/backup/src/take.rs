//! Takes a backup from a running member, and verifies backups.
//!
//! Invariant: a backup reported as taken was read back from its location, and its key hash equals the member's at that
//! revision.

mod source;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::tasks::{TaskKind, spawn};
use corten_store_core::{Facts, Revision};
use futures::future::BoxFuture;
use jiff::Timestamp;

use super::file::{Counted, OpenError, Packer, Unpacked, unpack};
use super::key::Secret;
use super::location::{Location, LocationError, Pipe};
use super::manifest::{self, Manifest, ManifestError};
use super::recipient::Recipient;
use super::seal::ManifestKey;
use crate::rows::{self, RestoreError};

pub use source::{Login, Source, SourceError};

/// File name suffix of a backup in progress.
pub(crate) const PARTIAL: &str = ".partial";
/// How often a backup is attempted in total, if the store member compacts the backup's revision before its hash can be
/// read.
const TRIES: usize = 3;
/// The most key IDs that a manifest lists, and the most bytes of one. The store's clients choose the IDs, and must not
/// be able to make a manifest too large to be read.
const KEY_IDS_MAX: usize = 100;
const KEY_ID_BYTES_MAX: usize = 256;

/// How to take a backup.
#[derive(Debug, Clone)]
pub struct TakeOptions {
    /// How the backup is encrypted.
    pub encryption: Encryption,
    /// Takes a key and its value, and returns the ID of the key with which the store's client has encrypted that value.
    pub key_id: fn(&[u8], &[u8]) -> Option<String>,
    /// Directory for the temporary file when the location is a bucket.
    pub scratch: PathBuf,
    /// The version of Corten, to be recorded in the backup's manifest.
    pub corten_version: String,
}

/// How a new backup is encrypted.
#[derive(Debug, Clone)]
pub enum Encryption {
    /// With a secret that also opens the backup, or not at all.
    Secret(Secret),
    /// To a public key. Only such a backup takes an attachment, so no attachment is ever stored in plaintext.
    Recipient(Recipient, Attachment),
}

/// A function that makes the bytes to store beside the store's rows. It is called after the member has fixed the
/// backup's revision, so the keys that it reads are at least as new as the rows. It may block.
#[derive(Clone)]
pub struct Attachment(pub Arc<dyn Fn() -> io::Result<Vec<u8>> + Send + Sync>);

impl std::fmt::Debug for Attachment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Attachment").finish_non_exhaustive()
    }
}

/// A backup that was taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taken {
    /// The manifest of the new backup.
    pub manifest: Manifest,
}

/// Why no backup was taken.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    /// A request to the member failed.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The file cannot be written.
    #[error("cannot write {0}")]
    Write(PathBuf, #[source] io::Error),
    /// No key can be agreed on with the recipient.
    #[error("the recipient is not a usable public key")]
    Recipient,
    /// The attachment cannot be made.
    #[error("cannot read the files that belong in the backup")]
    Attachment(#[source] io::Error),
    /// The stream from the member is invalid.
    #[error("the snapshot from the store member is incomplete or damaged")]
    Content(#[source] RestoreError),
    /// The stored backup failed verification.
    #[error("the backup was written, but does not read back as it should; it has been removed")]
    Verify(#[source] VerifyError),
    /// The member compacts faster than the backup is taken.
    #[error(
        "the member had compacted revision {0} before its hash could be asked for, {TRIES} times: keep more history, or take \
         the backup closer to the member"
    )]
    Compacted(i64),
    /// The location cannot store the backup.
    #[error(transparent)]
    Location(#[from] LocationError),
}

/// Why the verification of a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The backup cannot be read from its location.
    #[error(transparent)]
    Location(#[from] LocationError),
    /// The backup file cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The rows are damaged or incomplete.
    #[error("the backup's content is incomplete or damaged")]
    Content(#[from] RestoreError),
    /// The backup does not match its manifest.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The thread that read the backup ended early, or copying the backup to a local file failed.
    #[error("cannot read or copy the backup")]
    Ended(#[source] io::Error),
}

/// The sizes, hashes and statistics of a snapshot that was compressed into a backup file.
struct Packed {
    facts: Facts,
    content_bytes: u64,
    stored_bytes: u64,
    stored_sha256: String,
    key: Option<ManifestKey>,
    key_ids: BTreeSet<String>,
}

/// Takes a backup from a member, stores it in `location`, and verifies it there.
pub fn take<'a>(
    source: &'a Source,
    location: &'a Location,
    options: &'a TakeOptions,
) -> BoxFuture<'a, Result<Taken, TakeError>> {
    Box::pin(async move {
        let mut last = 0;
        for _ in 0..TRIES {
            match Box::pin(take_once(source, location, options)).await {
                Err(TakeError::Compacted(revision)) => {
                    tracing::warn!(
                        revision,
                        "the revision was compacted during the backup; retrying"
                    );
                    last = revision;
                }
                result => return result,
            }
        }
        Err(TakeError::Compacted(last))
    })
}

async fn take_once(
    source: &Source,
    location: &Location,
    options: &TakeOptions,
) -> Result<Taken, TakeError> {
    let taken_at = Timestamp::now();
    let member = source.connect().await?;
    let status = member.status().await.map_err(SourceError::Member)?;
    let header = status.header.unwrap_or_default();
    let salt: u16 = rand::random();
    let building = location.building_dir(&options.scratch).join(format!(
        ".{}{:x}-{salt:04x}{PARTIAL}",
        manifest::FILE_PREFIX,
        header.cluster_id
    ));
    let building = PartialFile(building);
    let (secret, recipient) = match &options.encryption {
        Encryption::Secret(secret) => (secret.clone(), None),
        Encryption::Recipient(recipient, _) => {
            let key = recipient.new_file_key().ok_or(TakeError::Recipient)?;
            (Secret::FileKey(key), Some(recipient.to_string()))
        }
    };
    let packed = receive(&member, &building.0, &secret, options).await?;
    let revision = packed.facts.revision.get();
    let hash = match member.hash_kv(revision).await {
        Ok(hash) => hash,
        Err(status) if status.code() == tonic::Code::OutOfRange => {
            return Err(TakeError::Compacted(revision));
        }
        Err(status) => return Err(SourceError::Member(status).into()),
    };
    let file = manifest::file_name(header.cluster_id, taken_at, revision, salt);
    let mut manifest = Manifest {
        format: Manifest::new_format(),
        file,
        cluster_id: format!("{:x}", header.cluster_id),
        member_id: format!("{:x}", header.member_id),
        taken_at,
        revision,
        compacted_revision: packed.facts.compacted.get(),
        rows: packed.facts.rows,
        keys: packed.facts.keys,
        hash_kv: hash.hash,
        hash_kv_compacted_revision: hash.compact_revision,
        content_bytes: packed.content_bytes,
        stored_bytes: packed.stored_bytes,
        stored_sha256: packed.stored_sha256,
        compression: "zstd".to_owned(),
        encryption: secret.kind().name().to_owned(),
        recipient,
        encryption_keys: packed.key_ids.into_iter().collect(),
        etcd_version: status.version,
        corten_version: options.corten_version.clone(),
        code: None,
    };
    if let Some(key) = &packed.key {
        manifest.sign(key);
    }
    store(location, &building.0, &manifest, &secret).await?;
    Ok(Taken { manifest })
}

/// Stores the finished backup file `building` in `location`, verifies it, and only then writes its manifest.
async fn store(
    location: &Location,
    building: &Path,
    manifest: &Manifest,
    secret: &Secret,
) -> Result<(), TakeError> {
    if let Location::Directory(dir) = location {
        // In a directory, the backup is verified under its temporary name. Renaming it to its final name afterwards
        // does not change the content.
        let name = building.file_name().unwrap_or_default().to_string_lossy();
        let reader = Location::Directory(dir.clone()).open(&name).await?;
        let good = check(reader, manifest.clone(), secret.clone()).await;
        good.map_err(TakeError::Verify)?;
        location.put_file(building, &manifest.file).await?;
    } else {
        location.put_file(building, &manifest.file).await?;
        let good = match location.open(&manifest.file).await {
            Ok(reader) => check(reader, manifest.clone(), secret.clone()).await,
            Err(error) => Err(error.into()),
        };
        if let Err(error) = good {
            location.remove(&manifest.file).await?;
            return Err(TakeError::Verify(error));
        }
    }
    let name = manifest::name_of(&manifest.file);
    location.put(&name, manifest.encode()).await?;
    Ok(())
}

/// A temporary file that is removed on drop, unless it was renamed.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %self.0.display(), "cannot remove a file that is no longer needed");
        }
    }
}

async fn receive(
    member: &source::Member,
    target: &Path,
    secret: &Secret,
    options: &TakeOptions,
) -> Result<Packed, TakeError> {
    let mut stream = member.snapshot().await.map_err(SourceError::Member)?;
    let (chunks, pipe) = Pipe::new();
    let feeder = spawn("backup-receive", TaskKind::Connection, async move {
        loop {
            match stream.message().await {
                Ok(Some(chunk)) => {
                    // A closed channel means that the file's writer has failed, and the writer's own error is the one
                    // to report.
                    if chunks.send(Ok(chunk.blob)).await.is_err() {
                        return None;
                    }
                }
                Ok(None) => return None,
                Err(status) => {
                    let broken = Err(io::Error::other(status.clone()));
                    let _ = chunks.send(broken).await;
                    return Some(status);
                }
            }
        }
    });
    let path = target.to_owned();
    let secret = secret.clone();
    let options = options.clone();
    let writing = tokio::task::spawn_blocking(move || pack(pipe, &path, &secret, &options)).await;
    // If the store member ended the snapshot stream with a gRPC error, report that error. It says more than the file
    // writer's error about a broken stream.
    if let Ok(Some(status)) = feeder.await {
        return Err(SourceError::Member(status).into());
    }
    writing.map_err(|error| TakeError::Write(target.to_owned(), io::Error::other(error)))?
}

fn pack(
    content: impl Read,
    path: &Path,
    secret: &Secret,
    options: &TakeOptions,
) -> Result<Packed, TakeError> {
    let failed = |error| TakeError::Write(path.to_owned(), error);
    let file = File::options()
        .create_new(true)
        .read(true)
        .write(true)
        .mode(0o600)
        .open(path)
        .map_err(failed)?;
    let mut packer = Packer::begin(Counted::new(file), secret).map_err(failed)?;
    let mut content = BufReader::new(content);
    if let Encryption::Recipient(_, Attachment(make)) = &options.encryption {
        // The member has fixed the backup's revision once its first bytes have arrived.
        let arrived = content.fill_buf();
        arrived.map_err(|error| TakeError::Content(error.into()))?;
        let attachment = make().map_err(TakeError::Attachment)?;
        packer.attach(&attachment).map_err(failed)?;
    }
    let mut copy = Tee {
        from: Counted::new(content),
        to: packer,
        failed: None,
    };
    let mut key_ids = BTreeSet::new();
    let inspected = rows::inspect_with(&mut copy, None, &mut |key, value| {
        let fits = |id: &String| id.len() <= KEY_ID_BYTES_MAX && manifest::is_printable(id);
        if key_ids.len() < KEY_IDS_MAX {
            key_ids.extend((options.key_id)(key, value).filter(fits));
        }
    });
    if let Some(error) = copy.failed.take() {
        return Err(failed(error));
    }
    let facts = inspected.map_err(TakeError::Content)?;
    let content_bytes = copy.from.bytes;
    let written = copy.to.finish().map_err(failed)?;
    written.to.inner.sync_all().map_err(failed)?;
    Ok(Packed {
        facts,
        content_bytes,
        stored_bytes: written.to.bytes,
        stored_sha256: written.to.sha256(),
        key: written.key,
        key_ids,
    })
}

/// Copies what is read into a writer, and keeps write errors apart from read errors.
struct Tee<R, W> {
    from: R,
    to: W,
    failed: Option<io::Error>,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        if let Err(error) = self.to.write_all(&buffer[..count]) {
            let kind = error.kind();
            self.failed = Some(error);
            return Err(kind.into());
        }
        Ok(count)
    }
}

/// Reads a whole backup and verifies it against its manifest.
pub fn verify<'a>(
    location: &'a Location,
    file: &'a str,
    secret: &'a Secret,
) -> BoxFuture<'a, Result<Manifest, VerifyError>> {
    Box::pin(async move {
        let manifest = location
            .get(&manifest::name_of(file), manifest::BYTES_MAX)
            .await?;
        let manifest = Manifest::decode(&manifest)?;
        Manifest::compare("name", &file.to_owned(), &manifest.file)?;
        let reader = location.open(file).await?;
        check(reader, manifest.clone(), secret.clone()).await?;
        Ok(manifest)
    })
}

/// Copies a backup to a local file, for a restore that reads it twice.
pub fn fetch<'a>(
    location: &'a Location,
    file: &'a str,
    to: &'a Path,
) -> BoxFuture<'a, Result<(), VerifyError>> {
    Box::pin(async move {
        let mut reader = location.open(file).await?;
        let to = to.to_owned();
        let copy = move || -> io::Result<()> {
            // A run that was killed may have left the file behind, with any mode, so it is removed and created anew.
            let _ = std::fs::remove_file(&to);
            let mut file = File::options()
                .create_new(true)
                .write(true)
                .mode(0o600)
                .open(&to)?;
            copy_leaving_room(&mut reader, &mut file)?;
            file.sync_all()
        };
        let copied = tokio::task::spawn_blocking(copy).await;
        copied
            .map_err(io::Error::other)
            .and_then(|copied| copied)
            .map_err(VerifyError::Ended)
    })
}

/// Copies `from` into `to`, and fails before the disk is full. Nothing has vouched for the file's size yet, and a running
/// store may share the disk.
fn copy_leaving_room(from: &mut impl Read, to: &mut File) -> io::Result<()> {
    const STEP_BYTES: u64 = 1 << 20;
    /// The part of the disk that stays free is a fiftieth, but no more than this.
    const RESERVE_BYTES_MAX: u64 = 512 << 20;

    while io::copy(&mut from.take(STEP_BYTES), to)? == STEP_BYTES {
        let disk = rustix::fs::fstatvfs(&*to)?;
        let reserve = (disk.f_blocks * disk.f_frsize / 50).min(RESERVE_BYTES_MAX);
        if disk.f_bavail * disk.f_frsize < reserve {
            let message = "a copy of the backup would fill the disk";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
    }
    Ok(())
}

/// Reads a whole local backup file and verifies it against its manifest. Blocks.
pub fn verify_file(file: &Path, manifest: &Manifest, secret: &Secret) -> Result<(), VerifyError> {
    let file = File::open(file).map_err(OpenError::from)?;
    check_blocking(file, manifest, secret)
}

async fn check(
    reader: Box<dyn Read + Send>,
    manifest: Manifest,
    secret: Secret,
) -> Result<(), VerifyError> {
    let check = move || check_blocking(reader, &manifest, &secret);
    match tokio::task::spawn_blocking(check).await {
        Ok(result) => result,
        Err(error) => Err(VerifyError::Ended(io::Error::other(error))),
    }
}

pub(crate) fn check_blocking(
    reader: impl Read,
    manifest: &Manifest,
    secret: &Secret,
) -> Result<(), VerifyError> {
    let mut stored = Counted::new(reader);
    let Unpacked { rows, key, .. } = unpack(&mut stored, secret)?;
    // The manifest's HMAC is checked first, so that nothing is concluded from a manifest that was changed.
    manifest.check_code(key.as_ref())?;
    let mut content = Counted::new(rows);
    let at = Revision::new(manifest.revision);
    let compacted = Revision::new(manifest.hash_kv_compacted_revision);
    let facts = rows::inspect(&mut content, Some((at, compacted)))?;
    let content_bytes = content.bytes;
    drop(content);
    let hash = facts.hash.map_or(0, |hash| hash.hash);
    Manifest::compare("SHA-256", &stored.sha256(), &manifest.stored_sha256)?;
    Manifest::compare("size", &stored.bytes, &manifest.stored_bytes)?;
    Manifest::compare("size uncompressed", &content_bytes, &manifest.content_bytes)?;
    Manifest::compare("revision", &facts.revision.get(), &manifest.revision)?;
    Manifest::compare(
        "compacted revision",
        &facts.compacted.get(),
        &manifest.compacted_revision,
    )?;
    Manifest::compare("number of rows", &facts.rows, &manifest.rows)?;
    Manifest::compare("number of keys", &facts.keys, &manifest.keys)?;
    Manifest::compare("hash over all keys", &hash, &manifest.hash_kv)?;
    Ok(())
}
