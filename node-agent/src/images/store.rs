//! The image store on disk. Names refer to images and images to layers; unreferenced layers are deleted.
//!
//! The agent owns it, and `corten image import` adds to it from another process. Invariant: every read and write uses
//! the records currently on disk.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use rustix::fs::{CWD, FlockOperation, RenameFlags, flock, renameat_with};
use serde::{Deserialize, Serialize};

use super::access::Access;
use crate::traits::{ImageError, ImageRecord};

/// The coarsest mtime granularity: two changes within it may have the same timestamp.
const TIME_STEP: Duration = Duration::from_secs(2);
/// The names that one image keeps. A further name is pulled each time it is used, so that no pod can displace the names
/// that others depend on.
const REFERENCES_MAX: usize = 256;

pub(super) struct Store {
    root: PathBuf,
    known: RwLock<RecordCache>,
    leases: Mutex<Vec<Weak<HashSet<PathBuf>>>>,
}

/// Layers and downloads that this process does not remove until the last clone is dropped. They need not exist yet.
pub(super) type Lease = Arc<HashSet<PathBuf>>;

/// The content of an image's file. No crash can leave the image without its grants, nor those without the image.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) record: ImageRecord,
    /// Release 0.1 ignores it, and does not write it.
    #[serde(default)]
    pub(super) access: Access,
}

/// The records as they were read last.
#[derive(Default)]
struct RecordCache {
    /// By config id.
    images: BTreeMap<String, Entry>,
    /// The directory's mtime at that read; `None` while a later change could still have the same mtime.
    changed: Option<SystemTime>,
}

fn failed(what: &str, path: &Path, error: &dyn std::fmt::Display) -> ImageError {
    ImageError::Store {
        cause: format!("cannot {what} {}: {error}", path.display()),
    }
}

/// Whether this is a directory right below `layers`: records must not make the store hand out, or delete, anything else.
fn is_layer(path: &Path, layers: &Path) -> bool {
    let parent = path.parent().and_then(|parent| parent.canonicalize().ok());
    parent.as_deref() == Some(layers)
        && path.file_name().is_some()
        && path.symlink_metadata().is_ok_and(|meta| meta.is_dir())
}

impl Entry {
    fn has_name(&self, key: &str) -> bool {
        self.record.image_id == key || self.record.references.iter().any(|name| name == key)
    }
}

impl Store {
    /// Opens the store as its owner, and removes partial work and records that are corrupt or lack layers.
    pub(super) fn open(root: &Path) -> Result<Self, ImageError> {
        let store = Self::attach(root)?;
        let tmp = root.join("tmp");
        let unused = File::open(&tmp).ok().filter(|it| it.try_lock().is_ok());
        for entry in std::fs::read_dir(&tmp)
            .map_err(|e| failed("read", &tmp, &e))?
            .flatten()
            .filter(|_| unused.is_some())
        {
            // Left by a process that died; what cannot be removed now only costs space.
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

    /// Opens the store beside its owner, to read it or add to it.
    pub(super) fn attach(root: &Path) -> Result<Self, ImageError> {
        for sub in ["layers", "images", "tmp", "downloads"] {
            let dir = root.join(sub);
            // Layers hold devices and set-user-ID programs, which the host's users must not reach.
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

    /// When a record was last added, replaced or removed.
    fn changed(&self) -> Option<SystemTime> {
        self.root.join("images").metadata().ok()?.modified().ok()
    }

    /// The images, read again if they have changed.
    fn current(&self) -> RwLockReadGuard<'_, RecordCache> {
        let known = self.known.read();
        if known.changed.is_some() && known.changed == self.changed() {
            return known;
        }
        drop(known);
        let mut known = self.known.write();
        if let Err(error) = self.reload(&mut known) {
            tracing::warn!(%error, "cannot read the image store again");
        }
        RwLockWriteGuard::downgrade(known)
    }

    fn reload(&self, known: &mut RecordCache) -> Result<(), ImageError> {
        // Read the mtime first, so that a concurrent change invalidates the cache.
        let changed = self.changed();
        let is_past = |time: &SystemTime| time.elapsed().is_ok_and(|age| age > TIME_STEP);
        let records = self.records()?.into_iter().filter_map(|(_, record)| record);
        let images = records.map(|mut entry| {
            // Containers go on sharing one copy of the configuration.
            if let Some(old) = known.images.get(&entry.record.id)
                && old.record.config == entry.record.config
            {
                entry.record.config = Arc::clone(&old.record.config);
            }
            (entry.record.id.clone(), entry)
        });
        let images = images.collect();
        *known = RecordCache {
            images,
            changed: changed.filter(is_past),
        };
        Ok(())
    }

    /// Each record's file and what it says; none when it is damaged, or a layer is not there.
    fn records(&self) -> Result<Vec<(PathBuf, Option<Entry>)>, ImageError> {
        let (dir, layers) = (self.root.join("images"), self.root.join("layers"));
        let layers = layers
            .canonicalize()
            .map_err(|e| failed("read", &layers, &e))?;
        let files = std::fs::read_dir(&dir).map_err(|e| failed("read", &dir, &e))?;
        let mut records = Vec::new();
        for file in files {
            let path = file.map_err(|e| failed("read", &dir, &e))?.path();
            let text = match std::fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                // Were it taken for damaged, its layers could be deleted.
                other => other.map_err(|e| failed("read", &path, &e))?,
            };
            let record = serde_json::from_slice::<Entry>(&text).ok();
            records.push((
                path,
                record.filter(|it| {
                    it.record
                        .layers
                        .iter()
                        .all(|layer| is_layer(layer, &layers))
                }),
            ));
        }
        Ok(records)
    }

    /// Keeps other processes from changing records until the file is dropped.
    fn lock(&self) -> Result<File, ImageError> {
        let path = self.root.join("lock");
        let locked = File::create(&path).and_then(|file| {
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(file)
        });
        locked.map_err(|error| failed("lock", &path, &error))
    }

    /// An image by config id, by normalised name, or by `repository@digest`.
    pub(super) fn find(&self, key: &str) -> Option<ImageRecord> {
        self.entry(key).map(|it| it.record)
    }

    /// As [`Store::find`], with the image's grants.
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

    /// Where an incomplete download is kept. It outlives the process.
    pub(super) fn download_path(&self, name: &str) -> PathBuf {
        self.root.join("downloads").join(name)
    }

    /// Keeps a starting agent from removing this process's work in progress, until the file is dropped.
    pub(super) fn hold_scratch(&self) -> Result<File, ImageError> {
        let tmp = self.root.join("tmp");
        File::open(&tmp)
            .and_then(|it| it.lock_shared().map(|()| it))
            .map_err(|e| failed("lock", &tmp, &e))
    }

    /// A fresh path for work in progress, on the same file system as the rest.
    pub(super) fn scratch(&self) -> Scratch {
        Scratch(self.root.join("tmp").join(uuid::Uuid::new_v4().to_string()))
    }

    /// Keeps what a pull uses before a record refers to it. Take the lease before looking for the files.
    pub(super) fn lease(&self, paths: impl Iterator<Item = PathBuf>) -> Lease {
        let lease: Lease = Arc::new(paths.collect());
        let mut leases = self.leases.lock();
        leases.retain(|it| it.strong_count() > 0);
        leases.push(Arc::downgrade(&lease));
        lease
    }

    /// Moves a layer or a download to scratch, unless it is leased. A crash while it is deleted there cannot leave a
    /// part of it under its final name.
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

    /// Gives complete directories their final names. Another worker may have been first: its layer is as good.
    pub(super) fn commit_layers(&self, layers: &[(&Scratch, &str)]) -> Result<(), ImageError> {
        self.publish(layers, sync_files)
    }

    /// Syncs before the rename, because a layer with its final name is trusted to be complete. One syncfs is far
    /// cheaper than an fsync for each of thousands of files.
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
            // A plain rename would replace an empty layer, under the containers that have it.
            if let Err(error) = renameat_with(CWD, &scratch.0, CWD, &path, RenameFlags::NOREPLACE)
                && !path.is_dir()
            {
                return Err(failed("keep layer", &path, &error));
            }
        }
        sync_names(&self.layer_path(first)).map_err(|e| failed("sync", &self.root, &e))
    }

    /// Removes what failed pulls have left for at least `age`: incomplete downloads, and layers of no image.
    pub(super) fn sweep(&self, age: Duration) -> Result<(), ImageError> {
        // It is declared first, so that the files are deleted after the lock is released.
        let mut deleted = Vec::new();
        let _alone = self.lock()?;
        let records: Option<Vec<_>> = self
            .records()?
            .into_iter()
            .map(|(_, record)| record)
            .collect();
        // A record that cannot be read just now may have any of the layers.
        let Some(records) = records else {
            return Ok(());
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
            let is_old = changed.is_ok_and(|it| it.elapsed().is_ok_and(|it| it >= age));
            if is_old && !used.contains(&*entry.file_name()) {
                deleted.extend(self.set_aside(&entry.path())?);
            }
        }
        Ok(())
    }

    /// Stores an image record and adds to its grants, moving its tags from any older image.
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
            // Containers run on these, and an older version may have named them differently.
            record.layers.clone_from(&known.record.layers);
            access.clone_from(&known.access);
        }
        access.merge(new);
        for name in &asked {
            if kept.len() < REFERENCES_MAX {
                kept.insert(name.clone());
            }
        }
        record.references = kept.iter().cloned().collect();
        let entry = Entry {
            record: record.clone(),
            access,
        };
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

    /// Adds to the grants of an image, if it is still there.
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

    /// Removes a name. The image goes with its last tag, or by its ID, and so do the layers that no other image has.
    pub(super) fn remove(&self, key: &str) -> Result<(), ImageError> {
        // It is declared first, so that the files are deleted after the locks are released.
        let mut deleted = Vec::new();
        let _alone = self.lock()?;
        let mut known = self.known.write();
        self.reload(&mut known)?;
        let images = &mut known.images;
        let is_meant = |it: &&Entry| it.record.id == key || it.has_name(key);
        let Some(Entry { mut record, access }) = images.values().find(is_meant).cloned() else {
            return Ok(());
        };
        record.references.retain(|name| name != key);
        if record.references.iter().any(|name| !name.contains('@')) && record.id != key {
            let entry = Entry { record, access };
            self.write(&entry)?;
            images.insert(entry.record.id.clone(), entry);
            return Ok(());
        }
        images.remove(&record.id);
        let path = self.record_path(&record.id);
        std::fs::remove_file(&path).map_err(|e| failed("remove", &path, &e))?;
        let used: HashSet<&PathBuf> = images.values().flat_map(|it| &it.record.layers).collect();
        // An image may list a layer more than once.
        let own: HashSet<&PathBuf> = record.layers.iter().collect();
        for layer in own.difference(&used) {
            // A record may spell the store's root in another way than a lease does.
            let name = layer.file_name().unwrap_or_default().to_string_lossy();
            deleted.extend(self.set_aside(&self.layer_path(&name))?);
        }
        Ok(())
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
        // The next start removes anything left over.
        let _ = crate::tree::remove(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_work_is_removed() {
        let dir = tempfile::tempdir().expect("temp dir");
        let importer = Store::attach(dir.path()).expect("store");
        let (held, scratch) = (importer.hold_scratch(), importer.scratch());
        let paths = [
            scratch.to_path_buf(),
            importer.download_path("a"),
            importer.layer_path("orphan"),
            importer.layer_path("used"),
        ];
        paths
            .iter()
            .try_for_each(std::fs::create_dir)
            .expect("made");
        importer
            .put(
                ImageRecord {
                    layers: vec![paths[3].clone()],
                    ..ImageRecord::default()
                },
                Access::default(),
            )
            .expect("kept");
        let left = |age| {
            Store::open(dir.path())
                .and_then(|it| it.sweep(age))
                .expect("swept");
            paths.each_ref().map(|it| it.exists())
        };
        assert_eq!(left(Duration::MAX), [true; 4]);
        drop(held);
        assert_eq!(left(Duration::ZERO), [false, false, false, true]);
    }

    #[test]
    fn leased_layers_and_downloads_outlast_removal_and_sweeping() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = Store::open(dir.path()).expect("store");
        let paths = [store.layer_path("shared"), store.download_path("a")];
        paths
            .iter()
            .try_for_each(std::fs::create_dir)
            .expect("made");
        let record = ImageRecord {
            id: "old".to_owned(),
            layers: vec![paths[0].clone()],
            ..ImageRecord::default()
        };
        store.put(record, Access::default()).expect("kept");
        let lease = store.lease(paths.iter().cloned());
        store.remove("old").expect("removed");
        let left = || {
            store.sweep(Duration::ZERO).expect("swept");
            paths.each_ref().map(|it| it.exists())
        };
        assert_eq!(left(), [true; 2]);
        drop(lease);
        assert_eq!(left(), [false; 2]);
    }

    #[test]
    fn a_layer_that_is_not_on_the_disk_yet_is_not_published() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = Store::open(dir.path()).expect("store");
        let id = format!("sha256:{}", "0".repeat(64));
        let scratch = store.scratch();
        std::fs::create_dir(&*scratch).expect("layer");
        let unsynced = store.publish(&[(&scratch, &id)], |_| Err(io::Error::other("disk")));
        assert!(unsynced.is_err() && !store.layer_path(&id).exists());
        store.commit_layers(&[(&scratch, &id)]).expect("kept");
        let kept = store.layer_path(&id);
        drop(scratch);
        assert!(kept.is_dir());
        let inode = kept.metadata().expect("layer").ino();
        let late = store.scratch();
        std::fs::create_dir(&*late).expect("layer");
        let left = late.to_path_buf();
        store.commit_layers(&[(&late, &id)]).expect("as good");
        drop(late);
        assert!(!left.exists() && kept.metadata().expect("layer").ino() == inode);
    }

    #[test]
    fn an_image_keeps_a_limited_number_of_names_and_none_is_displaced() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = Store::open(dir.path()).expect("store");
        let put = |id: &str, references: Vec<String>| {
            let record = ImageRecord {
                id: id.to_owned(),
                references,
                ..ImageRecord::default()
            };
            store
                .put(record, Access::default())
                .expect("kept")
                .references
        };
        put("old", vec!["a:1".to_owned()]);
        let full = put(
            "new",
            (0..REFERENCES_MAX).map(|it| format!("b:{it}")).collect(),
        );
        assert_eq!(put("new", vec!["a:1".to_owned()]), full);
        assert!(
            store.find("a:1").is_none(),
            "the tag has left the old image"
        );
    }

    #[test]
    fn the_records_of_an_image_share_its_configuration() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = Store::open(dir.path()).expect("store");
        let record = ImageRecord {
            id: "a".to_owned(),
            ..ImageRecord::default()
        };
        let first = store.put(record, Access::default()).expect("kept");
        let second = store.find("a").expect("found");
        assert!(Arc::ptr_eq(&first.config, &second.config));
    }
}
