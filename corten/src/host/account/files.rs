//! The files and directories that a role's settings name, and how the role's user gets at them.
//!
//! Invariant: outside Corten's own directories, no existing file gets another owner or ACL. The one exception is the store's
//! data directory, which goes to the store's user wherever it lies.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use corten_base::acl;
use rustix::fs::{Access, AtFlags, Dir, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};
use toml::{Table, Value};

use crate::cluster::roles::Role;
use crate::host::config::Installation;
use crate::host::layout::Layout;

/// The prefix of a setting that names a Unix socket.
const UNIX: &str = "unix://";

/// What a role needs of the host's file systems.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    /// The files that the role reads. Some may not exist.
    read: BTreeSet<PathBuf>,
    /// The file that the role replaces by a rename, as the API server does with its encryption keys at their rotation.
    replaced: Option<PathBuf>,
    /// The directory that holds only the store's data, wherever it is.
    data_dir: Option<PathBuf>,
    /// The directories in which the role creates files. One outside Corten's own may be shared, as `/var/log` is.
    written_dirs: BTreeSet<PathBuf>,
    /// The files that the role appends to, and the sockets that it listens on.
    written: BTreeSet<PathBuf>,
    /// The sockets that another program creates, with permissions that only the socket itself tells.
    sockets: BTreeSet<PathBuf>,
}

impl Needs {
    /// Finds the paths in the complete `settings` of `role`.
    pub(super) fn of(installation: &Installation, role: Role, settings: &Table) -> Self {
        let layout = &installation.layout;
        let mut needs = Self::default();
        needs.read.insert(layout.role_config(role));
        let cluster = &installation.cluster;
        let of_configuration = cluster.files_named_by(&cluster.settings_of(role));
        let in_config_dir = |name| layout.config_dir().join(name);
        needs
            .read
            .extend(of_configuration.into_keys().map(in_config_dir));
        for (key, value) in settings {
            needs.add(key, value);
        }
        needs
    }

    fn add(&mut self, key: &str, value: &Value) {
        let text = match value {
            Value::Table(table) => {
                return table.iter().for_each(|(key, value)| self.add(key, value));
            }
            Value::Array(values) => return values.iter().for_each(|value| self.add(key, value)),
            Value::String(text) => text,
            _ => return,
        };
        let path = PathBuf::from(text.strip_prefix(UNIX).unwrap_or(text));
        let Some(parent) = path.parent().filter(|_| path.is_absolute()) else {
            return;
        };
        match key {
            "data-dir" => self.data_dir = Some(path),
            "encryption_key_file" => {
                self.read.insert(path.clone());
                self.replaced = Some(path);
            }
            "spill_dir" => drop(self.written_dirs.insert(path)),
            "audit_log_path" | "listen-client-urls" | "listen-peer-urls" => {
                self.written_dirs.insert(parent.to_owned());
                self.written.insert(path);
            }
            _ if text.starts_with(UNIX) => drop(self.sockets.insert(path)),
            _ => drop(self.read.insert(path)),
        }
    }

    /// Lets the user `id` read those of the files that lie in Corten's own directories. They stay root's, except the one
    /// that the role replaces.
    pub(super) fn grant_files(&self, layout: &Layout, id: u32) -> Result<()> {
        if let Some(path) = self.replaced.as_ref().filter(|path| is_own(layout, path)) {
            allow_replacing(path, id)
                .with_context(|| format!("cannot give it {}", path.display()))?;
            allow_search(layout, path, id)?;
        }
        let own = self.read.iter().filter(|path| is_own(layout, path));
        for path in own.filter(|path| path.is_file() && is_roots(layout, path)) {
            allow(path, id, acl::Access::Read)?;
            allow_search(layout, path, id)?;
        }
        Ok(())
    }

    /// Makes the user `id` the owner of the directories that are the role's alone, and creates those that are missing.
    pub(super) fn grant_directories(&self, layout: &Layout, id: u32) -> Result<()> {
        let is_for_role = |path: &&PathBuf| !path.exists() || **path == layout.audit_dir();
        let written = self.written_dirs.iter().filter(is_for_role);
        for path in self.data_dir.iter().chain(written) {
            let give = || {
                fs::create_dir_all(path)?;
                give_tree(File::open(path)?.as_fd(), id).map_err(io::Error::from)
            };
            give().with_context(|| format!("cannot give it {}", path.display()))?;
            allow_search(layout, path, id)?;
        }
        Ok(())
    }

    /// The directories in which the role creates files.
    pub(super) fn directories(&self) -> Vec<PathBuf> {
        let of_replaced = self.replaced.as_ref().and_then(|path| {
            let target = path.canonicalize().ok()?;
            target.parent().map(Path::to_owned)
        });
        let directories = self
            .data_dir
            .iter()
            .chain(&of_replaced)
            .chain(&self.written_dirs);
        directories.cloned().collect()
    }

    /// Checks that the calling thread may use all the paths.
    pub(super) fn check(&self) -> Result<()> {
        let in_directory = Access::WRITE_OK | Access::EXEC_OK;
        let directories = self.directories();
        let read = self.read.iter().map(|path| (path, Access::READ_OK, "read"));
        let written = self
            .written
            .iter()
            .map(|path| (path, Access::WRITE_OK, "write to"));
        let directories = directories
            .iter()
            .map(|path| (path, in_directory, "write to"));
        for (path, access, verb) in read.chain(written).chain(directories) {
            // A path that is missing, or fails in another way, would do the same for root.
            if rustix::fs::access(path, access) == Err(Errno::ACCESS) {
                anyhow::bail!("it may not {verb} {}", path.display());
            }
        }
        for path in &self.sockets {
            rustix::fs::access(path, Access::WRITE_OK)
                .with_context(|| format!("it cannot connect to {}", path.display()))?;
        }
        Ok(())
    }
}

/// Makes the user `id` the owner of the private file at `path`, and creates the file if it is missing.
pub(super) fn give_file(path: &Path, id: u32) -> Result<()> {
    let give = || {
        let file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path)?;
        std::os::unix::fs::fchown(file, Some(id), Some(id))
    };
    give().with_context(|| format!("cannot create {}", path.display()))
}

/// Lets the user `id` replace the file at `path`, and no other file of its directory. In a directory with the sticky bit,
/// only its owner can rename or delete a file.
fn allow_replacing(path: &Path, id: u32) -> io::Result<()> {
    let Some(directory) = path.parent() else {
        return Ok(());
    };
    let mode = directory.metadata()?.mode();
    if mode & Mode::SVTX.bits() == 0 {
        fs::set_permissions(directory, Permissions::from_mode(mode | Mode::SVTX.bits()))?;
    }
    acl::allow(directory, id, acl::Access::Change)?;
    let is_plain = |metadata: &fs::Metadata| metadata.is_file() && metadata.nlink() == 1;
    if path
        .symlink_metadata()
        .is_ok_and(|metadata| is_plain(&metadata) && metadata.uid() != id)
    {
        std::os::unix::fs::lchown(path, Some(id), Some(id))?;
    }
    Ok(())
}

fn is_own(layout: &Layout, path: &Path) -> bool {
    let own = [layout.config_dir(), layout.data_dir(), layout.run_dir()];
    own.iter().any(|directory| path.starts_with(directory))
}

/// Whether `path` and Corten's own directories above it all belong to root. A link that a role has made could otherwise
/// get that role any file of the host.
fn is_roots(layout: &Layout, path: &Path) -> bool {
    let mut parts = path.ancestors().filter(|part| is_own(layout, part));
    parts.all(|part| {
        part.symlink_metadata()
            .is_ok_and(|metadata| metadata.uid() == 0)
    })
}

/// Lets the user `id` pass through Corten's own directories above `path`. A strict umask has closed them.
fn allow_search(layout: &Layout, path: &Path, id: u32) -> Result<()> {
    let mut above = path.ancestors().skip(1).filter(|path| is_own(layout, path));
    above.try_for_each(|directory| allow(directory, id, acl::Access::Search))
}

fn allow(path: &Path, id: u32, access: acl::Access) -> Result<()> {
    match acl::allow(path, id, access) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot add it to the ACL of {}", path.display())),
    }
}

/// Makes the user `id` the owner of `directory` and of all below it. The user could write there before, so no symbolic
/// link is followed.
fn give_tree(directory: BorrowedFd<'_>, id: u32) -> Result<(), Errno> {
    let user = Uid::from_raw(id);
    let group = Gid::from_raw(id);
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c".." {
            continue;
        }
        // An entry that the user already owns is left alone, so a start writes nothing to a disk that is full or read-only.
        if rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?.st_uid != id {
            rustix::fs::chownat(
                directory,
                name,
                Some(user),
                Some(group),
                AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        match rustix::fs::openat(directory, name, flags, Mode::empty()) {
            Ok(inner) if name != c"." => give_tree(inner.as_fd(), id)?,
            Ok(_) | Err(Errno::NOTDIR | Errno::LOOP) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::render::render;

    /// The names of the private files in the PKI directory that `role` may read.
    fn keys_of(role: Role) -> Vec<String> {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::example(root.path());
        let settings = render(&installation, role).unwrap().parse().unwrap();
        let needs = Needs::of(&installation, role, &settings);
        let names = needs
            .read
            .iter()
            .filter_map(|path| path.file_name()?.to_str());
        let keys = names.filter(|name| name.ends_with(".key") || name.ends_with(".pem"));
        keys.map(str::to_owned).collect()
    }

    #[test]
    fn only_the_controllers_may_read_the_key_of_a_ca() {
        assert_eq!(keys_of(Role::Scheduler), ["scheduler.pem"]);
        assert_eq!(keys_of(Role::Store).len(), 1);
        assert!(keys_of(Role::Controllers).contains(&"ca.key".to_owned()));
        let of_apiserver = keys_of(Role::Apiserver);
        assert!(of_apiserver.contains(&"encryption.key".to_owned()));
        assert!(!of_apiserver.iter().any(|name| name.ends_with("ca.key")));
    }
}
