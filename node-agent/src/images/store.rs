//! The image store on disk. Names refer to images and images to layers; unreferenced layers are deleted.
//!
//! The node agent owns the store, and `corten image import` adds to it from another process. Invariant: every read and
//! write uses the records currently on disk.

mod cache;

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, RwLock};
use rustix::fs::{CWD, FlockOperation, RenameFlags, flock, renameat_with};
use serde::{Deserialize, Serialize};

use self::cache::RecordCache;
use super::access::Access;
use crate::traits::{ImageError, ImageRecord};

/// The number of names, such as tags, that a node keeps for one image.
///
/// Beyond this limit, a further name is pulled each time it is used.
///
/// No name is dropped, so that no pod can displace the names that other pods depend on.
const REFERENCES_MAX: usize = 256;

pub(super) struct Store {
    root: PathBuf,
    known: RwLock<RecordCache>,
    leases: Mutex<Vec<Weak<HashSet<PathBuf>>>>,
}

/// A set of layer and download paths that this process does not remove until the last clone is dropped. The paths need
/// not exist yet.
pub(super) type Lease = Arc<HashSet<PathBuf>>;

/// The content of an image's file in the store: its record and its access grants. They share one file, so that no crash
/// can leave one without the other.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) record: ImageRecord,
    /// The grants that say which pods may use the image. Release 0.1 ignores this field, and does not write it.
    #[serde(default)]
    pub(super) access: Access,
}

fn failed(what: &str, path: &Path, error: &dyn std::fmt::Display) -> ImageError {
    ImageError::Store {
        cause: format!("cannot {what} {}: {error}", path.display()),
    }
}

/// Whether `name` is `repository@digest`.
fn is_digest_in(name: &str, repository: &str) -> bool {
    name.split_once('@').is_some_and(|(it, _)| it == repository)
}

impl Entry {
    /// Returns the image's record as it is shown to a pod that refers to the image through `repository`. If the
    /// record's `image_id` names a different repository, it is replaced, because the pod's status must not reveal that
    /// repository's name.
    pub(super) fn record_in(self, repository: Option<&str>) -> ImageRecord {
        let mut record = self.record;
        if let Some(repository) = repository
            && record.image_id != record.id
            && !is_digest_in(&record.image_id, repository)
        {
            let mut names = record.references.iter();
            let own = names.find(|it| is_digest_in(it, repository));
            record.image_id = own.unwrap_or(&record.id).clone();
        }
        record
    }

    fn has_name(&self, key: &str) -> bool {
        self.record.image_id == key || self.record.references.iter().any(|name| name == key)
    }
}

impl Store {
    /// Opens the image store as its owner, the node agent. Removes unfinished work, and records that are corrupt or
    /// lack layers.
    pub(super) fn open(root: &Path) -> Result<Self, ImageError> {
        let store = Self::attach(root)?;
        let tmp = root.join("tmp");
        let unused = File::open(&tmp).ok().filter(|it| it.try_lock().is_ok());
        for entry in std::fs::read_dir(&tmp)
            .map_err(|e| failed("read", &tmp, &e))?
            .flatten()
            .filter(|_| unused.is_some())
        {
            // These temporary files were left by a process that died. Errors are ignored, because what cannot be
            // removed now only costs space.
            let _ = crate::tree::remove(&entry.path());
        }
        let _alone = store.lock()?;
        for (path, record) in store.records()? {
            if record.is_none() {
                tracing::warn!(path = %path.display(), "dropping an image whose record or layers are damaged");
                std::fs::remove_file(&path).map_err(|e| failed("remove", &path, &e))?;
            }
        }
        Ok(store)
    }

    /// Opens the image store without cleaning it up, so that a process other than its owner can read it or add to it.
    pub(super) fn attach(root: &Path) -> Result<Self, ImageError> {
        for sub in ["layers", "images", "tmp", "downloads"] {
            let dir = root.join(sub);
            // Restrict the directories to root. Layers hold devices and set-user-ID programs, which the host's users
            // must not reach.
            std::fs::create_dir_all(&dir)
                .and_then(|()| std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o700)))
                .map_err(|e| failed("make", &dir, &e))?;
        }
        let store = Self {
            root: root.to_owned(),
            known: RwLock::default(),
            leases: Mutex::default(),
        };
        store.reload(&mut store.known.write())?;
        Ok(store)
    }

    /// Takes the store's lock file, which keeps other processes from changing image records until the returned file is
    /// dropped.
    fn lock(&self) -> Result<File, ImageError> {
        let path = self.root.join("lock");
        let locked = File::create(&path).and_then(|file| {
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(file)
        });
        locked.map_err(|error| failed("lock", &path, &error))
    }

    /// Runs a lookup on the blocking pool. It may have to read all records, or wait for a writer.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        lookup: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, ImageError> {
        let store = Arc::clone(self);
        let found = corten_base::tasks::blocking(move || lookup(&store)).await;
        found.map_err(|panic| failed("read", &self.root, &panic))
    }

    /// As [`Store::find`], on the blocking pool.
    pub(super) async fn lookup(self: &Arc<Self>, key: String) -> Option<ImageRecord> {
        self.read(move |store| store.find(&key)).await.ok()?
    }

    /// Finds an image by config ID, by normalized name, or by `repository@digest`.
    pub(super) fn find(&self, key: &str) -> Option<ImageRecord> {
        self.entry(key).map(|it| it.record)
    }

    /// Like [`Store::find`], but also returns the image's access grants.
    pub(super) fn entry(&self, key: &str) -> Option<Entry> {
        let images = &self.current().images;
        images
            .get(key)
            .or_else(|| images.values().find(|it| it.has_name(key)))
            .cloned()
    }

    pub(super) fn list(&self) -> Vec<ImageRecord> {
        let images = &self.current().images;
        images.values().map(|it| it.record.clone()).collect()
    }

    /// Where the layer of this name is, or will be.
    pub(super) fn layer_path(&self, name: &str) -> PathBuf {
        self.root.join("layers").join(name)
    }

    /// The file in which the incomplete download `name` is kept. The file outlives the process.
    pub(super) fn download_path(&self, name: &str) -> PathBuf {
        self.root.join("downloads").join(name)
    }

    /// Takes a shared lock on the store's temporary directory until the returned file is dropped. It keeps a starting
    /// agent from removing this process's work in progress.
    pub(super) fn hold_scratch(&self) -> Result<File, ImageError> {
        let tmp = self.root.join("tmp");
        File::open(&tmp)
            .and_then(|it| it.lock_shared().map(|()| it))
            .map_err(|e| failed("lock", &tmp, &e))
    }

    /// A new temporary path for work in progress, on the same file system as the rest of the image store.
    pub(super) fn scratch(&self) -> Scratch {
        Scratch(self.root.join("tmp").join(uuid::Uuid::new_v4().to_string()))
    }

    /// Protects the layers and downloads at `paths` from removal, while a pull uses them and no image record refers to
    /// them yet. Take the lease before looking for the files.
    pub(super) fn lease(&self, paths: impl Iterator<Item = PathBuf>) -> Lease {
        let lease: Lease = Arc::new(paths.collect());
        let mut leases = self.leases.lock();
        leases.retain(|it| it.strong_count() > 0);
        leases.push(Arc::downgrade(&lease));
        lease
    }

    /// Moves a layer or a download to a temporary path for deletion, or returns `None` if it is leased. A crash during
    /// the deletion then cannot leave a part of it under its final name.
    fn set_aside(&self, path: &Path) -> Result<Option<Scratch>, ImageError> {
        let leases = self.leases.lock();
        if leases
            .iter()
            .filter_map(Weak::upgrade)
            .any(|it| it.contains(path))
        {
            return Ok(None);
        }
        let aside = self.scratch();
        std::fs::rename(path, &*aside).map_err(|e| failed("remove", path, &e))?;
        Ok(Some(aside))
    }

    /// Moves completely unpacked layers from their temporary directories to their final names. If another pull has
    /// stored the same layer first, that copy is kept.
    pub(super) fn commit_layers(&self, layers: &[(&Scratch, &str)]) -> Result<(), ImageError> {
        self.publish(layers, sync_files)
    }

    /// Syncs the layers' files with `sync`, and then renames them to their final names. The sync comes first, because a
    /// layer with its final name is trusted to be complete. One `syncfs` is far cheaper than an `fsync` for each of
    /// thousands of files.
    fn publish(
        &self,
        layers: &[(&Scratch, &str)],
        sync: fn(&Path) -> io::Result<()>,
    ) -> Result<(), ImageError> {
        let Some((_, first)) = layers.first() else {
            return Ok(());
        };
        sync(&self.root).map_err(|e| failed("sync", &self.root, &e))?;
        for (scratch, name) in layers {
            let path = self.layer_path(name);
            // Rename with `NOREPLACE`. A plain rename would replace an existing layer directory if that is empty, even
            // though containers may still use it.
            if let Err(error) = renameat_with(CWD, &scratch.0, CWD, &path, RenameFlags::NOREPLACE)
                && !path.is_dir()
            {
                return Err(failed("keep layer", &path, &error));
            }
        }
        sync_names(&self.layer_path(first)).map_err(|e| failed("sync", &self.root, &e))
    }

    /// Removes what failed pulls have left behind for at least `age`: incomplete downloads, and layers that belong to
    /// no image. The files are deleted when the result is dropped.
    pub(super) fn sweep(&self, age: Duration) -> Result<Vec<Scratch>, ImageError> {
        // `deleted` is declared before the lock's guard, so that the files are deleted after the lock is released.
        let mut deleted = Vec::new();
        let _alone = self.lock()?;
        let records: Option<Vec<_>> = self
            .records()?
            .into_iter()
            .map(|(_, record)| record)
            .collect();
        // Remove nothing if an image record cannot be read just now, because it may refer to any of the layers.
        let Some(records) = records else {
            return Ok(deleted);
        };
        let used: HashSet<_> = records
            .iter()
            .flat_map(|it| &it.record.layers)
            .filter_map(|it| it.file_name())
            .collect();
        for entry in ["layers", "downloads"]
            .iter()
            .flat_map(|it| self.root.join(it).read_dir())
            .flatten()
            .flatten()
        {
            let changed = entry
                .metadata()
                .map(|it| SystemTime::UNIX_EPOCH + Duration::from_secs(it.ctime().unsigned_abs()));
            // A file that is dated far in the future was written before the clock was set back, so it counts as old.
            let distance =
                |time: SystemTime| time.elapsed().unwrap_or_else(|ahead| ahead.duration());
            let is_old = changed.is_ok_and(|time| distance(time) >= age);
            if is_old && !used.contains(&*entry.file_name()) {
                deleted.extend(self.set_aside(&entry.path())?);
            }
        }
        Ok(deleted)
    }

    /// Stores an image record, and adds `new` to the image's access grants. Any older image loses the tags that the
    /// record has.
    pub(super) fn put(
        &self,
        mut record: ImageRecord,
        new: Access,
    ) -> Result<ImageRecord, ImageError> {
        let _alone = self.lock()?;
        let mut known = self.known.write();
        self.reload(&mut known)?;
        let images = &mut known.images;
        if let Some(gone) = record.layers.iter().find(|layer| !layer.is_dir()) {
            let why = "it was removed with the last image that had it; try again";
            return Err(failed("use layer", gone, &why));
        }
        let known = images.get(&record.id);
        let mut access = Access::default();
        let asked = std::mem::take(&mut record.references);
        let mut kept: BTreeSet<String> = BTreeSet::new();
        if let Some(known) = known {
            kept.extend(known.record.references.iter().cloned());
            // Keep the stored image's layer directories. Containers run on them, and an older version may have named
            // them differently.
            record.layers.clone_from(&known.record.layers);
            // Keep the stored size, because the new manifest's sizes are not checked for layers that are stored
            // already.
            record.size_bytes = known.record.size_bytes;
            access.clone_from(&known.access);
        }
        // Add the new names only together with their grants. A name without its grant would count as preloaded.
        if access.has_room_for(&new) {
            access.merge(new);
            for name in &asked {
                if kept.len() < REFERENCES_MAX {
                    kept.insert(name.clone());
                }
            }
        }
        record.references = kept.iter().cloned().collect();
        let mut entry = Entry {
            record: record.clone(),
            access,
        };
        // If the image was stored from a different repository before, keep its `image_id`, which pods show in their
        // status. Anybody can serve the same image, so a pull from another repository must not change that ID.
        if let Some(known) = known
            && let Some((repository, _)) = record.image_id.split_once('@')
            && !is_digest_in(&known.record.image_id, repository)
        {
            entry.record.image_id.clone_from(&known.record.image_id);
        }
        if known != Some(&entry) {
            self.write(&entry)?;
        }
        for other in images.values_mut().filter(|it| it.record.id != record.id) {
            let names = &mut other.record.references;
            let before = names.len();
            names.retain(|name| !kept.contains(name) && !asked.contains(name));
            if names.len() != before {
                self.write(other)?;
            }
        }
        images.insert(record.id.clone(), entry);
        Ok(record)
    }

    /// Adds `new` to the access grants of the image `id`, if the image is still in the store.
    pub(super) fn grant(&self, id: &str, new: Access) -> Result<(), ImageError> {
        let _alone = self.lock()?;
        let mut known = self.known.write();
        self.reload(&mut known)?;
        let Some(entry) = known.images.get_mut(id) else {
            return Ok(());
        };
        entry.access.merge(new);
        self.write(entry)
    }

    /// Removes the name `key` from its image. The image itself is removed with its last tag, or if `key` is its ID, and
    /// so are the layers that no other image has. The files are deleted when the result is dropped.
    pub(super) fn remove(&self, key: &str) -> Result<Vec<Scratch>, ImageError> {
        // `deleted` is declared before the locks' guards, so that the files are deleted after the locks are released.
        let mut deleted = Vec::new();
        let _alone = self.lock()?;
        let mut known = self.known.write();
        self.reload(&mut known)?;
        let images = &mut known.images;
        let is_meant = |it: &&Entry| it.record.id == key || it.has_name(key);
        let Some(Entry { mut record, access }) = images.values().find(is_meant).cloned() else {
            return Ok(deleted);
        };
        record.references.retain(|name| name != key);
        if record.references.iter().any(|name| !name.contains('@')) && record.id != key {
            let entry = Entry { record, access };
            self.write(&entry)?;
            images.insert(entry.record.id.clone(), entry);
            return Ok(deleted);
        }
        images.remove(&record.id);
        let path = self.record_path(&record.id);
        std::fs::remove_file(&path).map_err(|e| failed("remove", &path, &e))?;
        let used: HashSet<&PathBuf> = images.values().flat_map(|it| &it.record.layers).collect();
        // An image may list a layer more than once.
        let own: HashSet<&PathBuf> = record.layers.iter().collect();
        for layer in own.difference(&used) {
            // Rebuild the layer's path from its name, because a record may spell the store's root differently than a
            // lease does.
            let name = layer.file_name().unwrap_or_default().to_string_lossy();
            deleted.extend(self.set_aside(&self.layer_path(&name))?);
        }
        Ok(deleted)
    }

    fn record_path(&self, id: &str) -> PathBuf {
        self.root
            .join("images")
            .join(format!("{}.json", id.replace([':', '/'], "-")))
    }

    fn write(&self, entry: &Entry) -> Result<(), ImageError> {
        let path = self.record_path(&entry.record.id);
        let aside = self.scratch();
        let text = serde_json::to_vec_pretty(entry).map_err(|e| failed("encode", &path, &e))?;
        let write = || {
            let mut file = std::fs::File::create(&*aside)?;
            io::Write::write_all(&mut file, &text)?;
            file.sync_all()
        };
        write().map_err(|e| failed("write", &aside, &e))?;
        std::fs::rename(&*aside, &path)
            .and_then(|()| sync_names(&path))
            .map_err(|e| failed("keep", &path, &e))
    }
}

/// Syncs the whole file system that holds this directory.
fn sync_files(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(directory)?)?)
}

/// Syncs the parent directory of `path`.
fn sync_names(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) => std::fs::File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// A temporary path that is deleted on drop unless it was renamed, because a pull may fail or be cancelled at any
/// point.
pub(super) struct Scratch(PathBuf);

impl std::ops::Deref for Scratch {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Errors are ignored, because the agent's next start removes any temporary files that are left.
        let _ = crate::tree::remove(&self.0);
    }
}

#[cfg(test)]
mod tests;
