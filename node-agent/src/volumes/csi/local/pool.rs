//! The files of local volumes, in the directory that is the node's pool. Every function here blocks.
//!
//! ```text
//! <pool>/<volume>.img                the data; it gets this name only once it is complete
//! <pool>/<volume>.dir                the data of a volume with the layout `directory`
//! <pool>/.state/id                   tells this disk from its replacement
//! <pool>/.state/deleted              the volumes that were deleted, one a line: they are never made again
//! <pool>/.state/<volume>.new         the file while it is being made
//! <pool>/.state/<volume>.created     the volume has existed, so it is never made again
//! <pool>/.state/<volume>.growing     the file may be larger than its file system
//! <pool>/.state/<volume>.thin        space is not reserved
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::FallocateFlags;
use rustix::thread::CapabilitySet;

use super::copy;
use super::loop_device::LoopDevice;
use crate::host::mounts::{self, ignore_absent};
use crate::volumes::csi::{mount_command, run, run_on_file_system};

/// The arguments of `mkfs.ext4` for a local volume. A new file reads as zeros, so nothing needs to be initialized. No
/// blocks are reserved for root. mkfs chooses the number of inodes by the size. The block size is fixed at 4 KiB,
/// because the 1 KiB blocks that mkfs chooses for small sizes would stay when the volume grows.
const MKFS: [&str; 8] = [
    "-q",
    "-F",
    "-b",
    "4096",
    "-m",
    "0",
    "-E",
    "nodiscard,lazy_itable_init=1,lazy_journal_init=1",
];
/// The mount option of every ext4 local volume. It turns off the kernel's background zeroing of inode tables, which
/// would punch holes into the volume's file and so give reserved space back.
const MOUNT_OPTIONS: &str = "noinit_itable";

/// The name of the state file that lists the deleted local volumes. It grows by about 40 bytes for each volume and
/// never shrinks, because a backup of any age may be restored.
const DELETED: &str = "deleted";

/// The directory that holds the files of this node's local volumes.
#[derive(Clone)]
pub(super) struct Pool {
    pub(super) dir: PathBuf,
    /// The percentage of the disk that is not offered for volumes.
    pub(super) headroom_percent: i64,
}

/// A local volume, identified by its pool and name. Its file need not exist.
pub(super) struct Volume {
    pub(super) pool: Pool,
    pub(super) name: String,
}

impl Pool {
    /// Reads the pool's ID, which distinguishes this disk from a replacement. A pool without an ID gets a new one.
    pub(super) fn id(&self) -> io::Result<String> {
        let path = self.state().join("id");
        if !path.try_exists()? {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(self.state())?;
            let id = uuid::Uuid::new_v4().to_string();
            let new = self.state().join(&id);
            // The ID file is put in place with a hard link. Unlike a rename, a link does not replace the ID that a
            // concurrent call has written.
            let linked = fs::write(&new, id)
                .and_then(|()| sync(&new))
                .and_then(|()| fs::hard_link(&new, &path));
            ignore_absent(fs::remove_file(&new))?;
            linked.or_else(|error| if path.exists() { Ok(()) } else { Err(error) })?;
            sync(&self.state())?;
        }
        Ok(fs::read_to_string(path)?.trim().to_owned())
    }

    /// The pool's capacity in bytes, rounded down to whole MiB: the disk's free space plus the space that `volumes`
    /// already take, minus the headroom.
    pub(super) fn size<'a>(&self, volumes: impl Iterator<Item = &'a str>) -> io::Result<i64> {
        let files = volumes.flat_map(|name| {
            let volume = Volume {
                pool: self.clone(),
                name: name.to_owned(),
            };
            volume
                .state("new")
                .metadata()
                .or_else(|_| volume.image().metadata())
        });
        let taken: u64 = files.map(|it| it.blocks() * 512).sum();
        let disk = rustix::fs::statvfs(&self.dir)?;
        let headroom = (disk.f_blocks * disk.f_frsize / 100).cast_signed() * self.headroom_percent;
        Ok(((taken + disk.f_bavail * disk.f_frsize).cast_signed() - headroom).max(0) >> 20 << 20)
    }

    /// The file or directory of each volume, by the volume's name.
    pub(super) fn files(&self) -> io::Result<BTreeMap<String, String>> {
        let files = fs::read_dir(&self.dir)?
            .flatten()
            .filter_map(|it| it.file_name().into_string().ok());
        let named = |file: String| {
            Some((
                file.strip_suffix(".img")
                    .or(file.strip_suffix(".dir"))?
                    .to_owned(),
                file,
            ))
        };
        Ok(files.filter_map(named).collect())
    }

    /// Thaws the file systems of all volumes that a killed agent has left frozen. This includes the single freeze
    /// record of earlier releases, whose file name has no volume name.
    pub(super) fn thaw_all(&self) {
        for file in fs::read_dir(self.state()).into_iter().flatten().flatten() {
            if file.file_name().to_string_lossy().ends_with("frozen") {
                copy::thaw(&file.path());
            }
        }
    }

    fn state(&self) -> PathBuf {
        self.dir.join(".state")
    }
}

impl Volume {
    pub(super) fn image(&self) -> PathBuf {
        self.pool.dir.join(format!("{}.img", self.name))
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.pool.dir.join(format!("{}.dir", self.name))
    }

    pub(super) fn state(&self, what: &str) -> PathBuf {
        self.pool.state().join(format!("{}.{what}", self.name))
    }

    /// The size of the volume's file in bytes. Fails with `NotFound` if the volume does not exist.
    pub(super) fn size(&self) -> io::Result<u64> {
        let image = self.image();
        let meta = image.metadata().map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", image.display()))
        })?;
        Ok(meta.len())
    }

    /// Fails unless the pool is the one that the volume was provisioned in.
    pub(super) fn check_pool(&self, expected: &str) -> io::Result<()> {
        let found = self.pool.id()?;
        let dir = self.pool.dir.display();
        if found == expected {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the disk was replaced or is not mounted: the volume is in pool {expected}, but {dir} holds pool {found}. \
             Mount the disk, or delete the claim to start with an empty volume"
        )))
    }

    /// Fails if this volume's data was deleted earlier. That happens when a restore of the store brings back the
    /// PersistentVolume of a deleted volume.
    pub(super) fn check_not_deleted(&self) -> io::Result<()> {
        let list = self.pool.state().join(DELETED);
        if self.image().try_exists()? || self.directory().try_exists()? || !list.try_exists()? {
            return Ok(());
        }
        for line in BufReader::new(File::open(list)?).split(b'\n') {
            if line? == self.name.as_bytes() {
                let message = format!(
                    "{} was deleted, and a restore of the store does not bring data back. \
                     Restore the file, or delete the claim to start with an empty volume",
                    self.image().display()
                );
                return Err(io::Error::new(ErrorKind::NotFound, message));
            }
        }
        Ok(())
    }

    /// Creates an empty volume of `bytes`, formatted as ext4 unless it is a `block` volume. A volume that exists or has
    /// existed is not created again.
    pub(super) fn create(&self, bytes: u64, block: bool, thin: bool) -> io::Result<()> {
        self.create_with(thin, |file, path| {
            file.set_len(bytes)?;
            if !block {
                run_on_file_system(Command::new("mkfs.ext4").args(MKFS).arg(path), &[0])?;
            }
            Ok(())
        })
    }

    /// Creates the volume as a copy of the data that `source` has now, with a size of at least `bytes`. A volume that
    /// exists or has existed is not created again.
    pub(super) fn create_from(
        &self,
        source: &Self,
        bytes: u64,
        block: bool,
        thin: bool,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        if !self.image().try_exists()?
            && !source.image().try_exists()?
            && !source.state("created").try_exists()?
        {
            // The source has no file because no pod has used it yet, so the copy is an empty volume.
            source
                .check_not_deleted()
                .map_err(|_| io::Error::new(ErrorKind::NotFound, "the source was deleted"))?;
            return self.create(bytes, block, thin);
        }
        self.create_with(thin, |file, path| {
            let size = source.size()?;
            let no_room = || {
                let message = format!("{} has no room for the data", self.pool.dir.display());
                io::Error::new(ErrorKind::StorageFull, message)
            };
            let free_bytes = || self.pool.size(std::iter::empty());
            if copy::data_bytes(&source.image())?.cast_signed() > free_bytes()? {
                return Err(no_room());
            }
            file.set_len(size.max(bytes))?;
            // The space is reserved before the copy begins, so that the source is not frozen in vain.
            self.reserve(file, size.max(bytes))?;
            // A thin copy reserves nothing, so copies that run beside it can take the room that it has found.
            let is_full = || thin && free_bytes().is_ok_and(|free| free == 0);
            copy::copy(
                &source.image(),
                block,
                file,
                [&self.state("clone"), &source.state("frozen")],
                &|| is_wanted() && !is_full(),
            )
            .map_err(|error| if is_full() { no_room() } else { error })?;
            if !block && (bytes > size || source.state("growing").exists()) {
                run_on_file_system(Command::new("e2fsck").arg("-fp").arg(path), &[0, 1])?;
                run_on_file_system(Command::new("resize2fs").arg(path), &[0])?;
                // The file's length is set again, because resize2fs truncates a file to whole block groups.
                file.set_len(size.max(bytes))?;
            }
            Ok(())
        })
    }

    /// Bind-mounts a volume with the layout `directory` at `target`. Creates the volume's directory first, unless the
    /// volume has existed before.
    pub(super) fn mount_directory(&self, target: &Path, options: &[String]) -> io::Result<()> {
        let directory = self.directory();
        // The volume's directory is writable for any user of its pod, so the pool's directory must keep the host's
        // users out.
        fs::set_permissions(&self.pool.dir, Permissions::from_mode(0o700))?;
        if !self.state("created").try_exists()? {
            self.check_not_deleted()?;
            fs::create_dir_all(&directory)?;
            fs::set_permissions(&directory, Permissions::from_mode(0o777))?;
            sync(&self.pool.dir)?;
            self.mark("created")?;
        }
        if !mounts::is_mounted(target) {
            run(
                mount_command(&format!("bind,{}", options.join(",")))?
                    .arg(directory)
                    .arg(target),
                &[0],
            )?;
        }
        Ok(())
    }

    /// Creates the volume's file atomically, unless the volume exists or has existed. `write` fills the new file, and
    /// gets that file and its temporary path.
    fn create_with(
        &self,
        thin: bool,
        write: impl FnOnce(&File, &Path) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.state("created").try_exists()? {
            return self.size().map(drop);
        }
        if !self.image().try_exists()? {
            self.pool.id()?;
            if thin {
                self.mark("thin")?;
            }
            let new = self.state("new");
            self.make(&new, write)
                .inspect_err(|_| drop(fs::remove_file(&new)))?;
            fs::rename(new, self.image())?;
            sync(&self.pool.dir)?;
        }
        self.mark("created")
    }

    /// Grows the volume's file and its loop device to at least `bytes`. The file system is grown later, in
    /// [`Volume::resize_mounted`].
    pub(super) fn grow(&self, bytes: u64) -> io::Result<()> {
        let size = self.size()?;
        if bytes > size {
            let file = File::options().write(true).open(self.image())?;
            // After a failed reservation, truncating the file to its old size frees the space that the reservation
            // took.
            self.reserve(&file, bytes)
                .inspect_err(|_| drop(file.set_len(size)))?;
            self.mark("growing")?;
            file.set_len(bytes)?;
            file.sync_all()?;
        }
        if self.state("growing").exists()
            && let Some(device) = LoopDevice::find(&self.image())?
        {
            device.update_size()?;
        }
        Ok(())
    }

    /// Mounts the volume's ext4 file system at `target`, unless `target` is already a mount point.
    pub(super) fn mount(&self, target: &Path, options: &[String]) -> io::Result<()> {
        if mounts::is_mounted(target) {
            return Ok(());
        }
        let options = format!("{MOUNT_OPTIONS},{}", options.join(","));
        if options.split(',').any(|it| it == "discard") && !self.state("thin").exists() {
            return Err(io::Error::new(
                ErrorKind::InvalidInput,
                "the mount option discard gives reserved space back; use it with thin volumes",
            ));
        }
        let device = LoopDevice::attach(&self.image())?;
        // The file system is grown before the mount only if the agent cannot grow it online. Online growth is
        // preferred, because only online growth is journaled.
        if self.state("growing").exists() && !can_resize_mounted() {
            run_on_file_system(Command::new("e2fsck").arg("-fp").arg(&device.path), &[0, 1])?;
            self.resize(&device)?;
        }
        // The space is reserved again, because fstrim and resize2fs punch holes into the file. A failure is only
        // logged, because the data must still be reachable on a full disk.
        if let Err(error) = self.reserve(
            &File::options().write(true).open(self.image())?,
            self.size()?,
        ) {
            tracing::warn!(volume = self.name, %error, "the volume's space is not fully reserved");
        }
        run(
            mount_command(&options)?
                .args(["-t", "ext4"])
                .arg(&device.path)
                .arg(target),
            &[0],
        )?;
        // `lost+found` is removed, because databases refuse to initialize a directory that is not empty. e2fsck
        // recreates it when needed.
        let found = target.join("lost+found").symlink_metadata();
        if fs::read_dir(target)?.take(2).count() == 1 && found.is_ok_and(|it| it.is_dir()) {
            let _ = fs::set_permissions(target, Permissions::from_mode(0o777));
        }
        let _ = fs::remove_dir(target.join("lost+found"));
        Ok(())
    }

    /// Grows the mounted file system to the size of its file.
    pub(super) fn resize_mounted(&self) -> io::Result<()> {
        if !self.state("growing").exists() {
            return Ok(());
        }
        if !can_resize_mounted() {
            let cause = "the node agent lacks CAP_SYS_RESOURCE, so the file system grows at the next mount; restart the pods that use it";
            return Err(io::Error::new(ErrorKind::ResourceBusy, cause));
        }
        self.resize(&LoopDevice::attach(&self.image())?)?;
        self.reserve(
            &File::options().write(true).open(self.image())?,
            self.size()?,
        )
    }

    pub(super) fn detach(&self) -> io::Result<()> {
        LoopDevice::find(&self.image())?.map_or(Ok(()), LoopDevice::detach)
    }

    /// Fails while a freeze of the volume's file system is pending. A process that wrote to the volume then would block
    /// and could not be interrupted.
    pub(super) fn check_thawed(&self) -> io::Result<()> {
        if copy::thaw(&self.state("frozen")) {
            Ok(())
        } else {
            Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "the volume's file system is still frozen for a snapshot or clone",
            ))
        }
    }

    /// Unmounts the volume and detaches its loop device. Fails while a freeze is pending, because thawing needs the
    /// mount point.
    pub(super) fn unmount(&self, target: &Path) -> io::Result<()> {
        self.check_thawed()?;
        mounts::unmount_tree(target)?;
        self.detach()
    }

    /// Deletes the volume's data. This needs no free space, so it works on a full disk. Fails while a pod still has the
    /// block device, as a force-deleted pod does until it has stopped.
    pub(super) fn delete(&self) -> io::Result<()> {
        if let Some(device) = LoopDevice::find(&self.image())?
            && device.is_pinned()?
        {
            return Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "a pod still has the block device",
            ));
        }
        self.detach()?;
        mounts::remove_tree(&self.directory())?;
        let files = [self.image()]
            .into_iter()
            .chain(["new", "growing", "thin"].map(|it| self.state(it)));
        files.map(fs::remove_file).try_for_each(ignore_absent)?;
        // If the list of deleted volumes cannot be written, the `created` marker stays, which also keeps the volume
        // from being created again.
        if self.state("created").try_exists()? && self.list_as_deleted().is_ok() {
            fs::remove_file(self.state("created"))?;
        }
        Ok(())
    }

    fn list_as_deleted(&self) -> io::Result<()> {
        let path = self.pool.state().join(DELETED);
        let mut list = File::options().append(true).create(true).open(path)?;
        // The line break comes first, in case a crash has cut the last entry short.
        list.write_all(format!("\n{}", self.name).as_bytes())?;
        list.sync_all()?;
        sync(&self.pool.state())
    }

    fn make(
        &self,
        path: &Path,
        write: impl FnOnce(&File, &Path) -> io::Result<()>,
    ) -> io::Result<()> {
        // An old file is removed so that the new file gets a new inode, because the mkfs of a killed agent may still
        // write to the old inode.
        ignore_absent(fs::remove_file(path))?;
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        write(&file, path)?;
        self.reserve(&file, file.metadata()?.len())?;
        file.sync_all()
    }

    fn reserve(&self, file: &File, bytes: u64) -> io::Result<()> {
        let missing = bytes.saturating_sub(file.metadata()?.blocks() * 512);
        if missing == 0 || self.state("thin").exists() {
            return Ok(());
        }
        let disk = rustix::fs::fstatvfs(file)?;
        // The free space is checked first. An `fallocate` that cannot succeed would for a moment fill the disk, which
        // the store or other pods may share.
        if missing > disk.f_bavail * disk.f_frsize {
            return Err(io::Error::new(
                ErrorKind::StorageFull,
                format!(
                    "{} has no room for {missing} more bytes",
                    self.pool.dir.display()
                ),
            ));
        }
        Ok(rustix::fs::fallocate(
            file,
            FallocateFlags::KEEP_SIZE,
            0,
            bytes,
        )?)
    }

    fn resize(&self, device: &LoopDevice) -> io::Result<()> {
        run_on_file_system(Command::new("resize2fs").arg(&device.path), &[0])?;
        fs::remove_file(self.state("growing"))
    }

    fn mark(&self, what: &str) -> io::Result<()> {
        fs::write(self.state(what), "")?;
        sync(&self.pool.state())
    }
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn can_resize_mounted() -> bool {
    rustix::thread::capabilities(None)
        .is_ok_and(|it| it.effective.contains(CapabilitySet::SYS_RESOURCE))
}
