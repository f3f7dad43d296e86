//! The copy of a server's `/etc/corten` that a backup for a recipient holds beside the store.
//!
//! Invariant: the name of each file is a relative path without `..`, so writing the files touches nothing outside the
//! directory that they are written to.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Component, Path};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

/// The size of all files in a server's `/etc/corten` together, in bytes.
///
/// Beyond this limit, backups for a recipient fail.
const BYTES_MAX: u64 = 64 << 20;
/// The start of the name of each directory into which a restore moves what it replaces.
pub(crate) const BEFORE_RESTORE: &str = "before-restore-";

/// What a backup for a recipient holds beside the store, as JSON. Unknown keys are ignored.
#[derive(Serialize, Deserialize)]
pub(crate) struct Attached {
    /// The name of the server that took the backup.
    pub(crate) server: String,
    pub(crate) taken_at: Timestamp,
    /// The server's configuration directory.
    pub(crate) files: Files,
}

/// The files of a configuration directory, by their paths in it. The type has no `Debug`, which keeps keys out of logs.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Files(pub(crate) BTreeMap<String, Content>);

/// The bytes and permissions of a file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Content {
    /// Whether every user may read the file. Otherwise only its owner may.
    pub(crate) is_public: bool,
    pub(crate) bytes: ByteString,
}

impl Files {
    /// Reads the configuration directory `dir`, which may be missing. Symbolic links are followed. The host's identity,
    /// its leaf certificates and what earlier resets and restores have set aside are left out. Blocks.
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        let mut files = Self::default();
        let mut room = BYTES_MAX;
        let mut pending = vec![String::new()];
        while let Some(name) = pending.pop() {
            let path = dir.join(&name);
            match files.add(&path, &name, &mut room) {
                Ok(children) => pending.extend(children),
                // A link may lead nowhere, and a temporary file may have been renamed since it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    let text = format!("{}: {error}", path.display());
                    return Err(io::Error::new(error.kind(), text));
                }
            }
        }
        Ok(files)
    }

    /// Adds the regular file at `path` as `name`, and takes its size from `room`. For a directory, returns the names of
    /// the entries to add.
    fn add(&mut self, path: &Path, name: &str, room: &mut u64) -> io::Result<Vec<String>> {
        let is_of_role = !name.is_empty() && is_of_role(path)?;
        let metadata = if is_of_role {
            fs::symlink_metadata(path)?
        } else {
            fs::metadata(path)?
        };
        let mut children = Vec::new();
        if metadata.is_dir() && !is_of_role {
            for entry in fs::read_dir(path)? {
                let child = Path::new(name).join(entry?.file_name());
                children.extend(
                    child
                        .to_str()
                        .filter(|child| is_saved(child))
                        .map(str::to_owned),
                );
            }
        } else if metadata.is_file() {
            let mut bytes = Vec::new();
            let file = open(path, is_of_role)?;
            let mode = file.metadata()?.mode();
            let size = file.take(*room + 1).read_to_end(&mut bytes)?;
            *room = room.checked_sub(size as u64).ok_or_else(|| {
                let limit = BYTES_MAX >> 20;
                io::Error::other(format!(
                    "the files exceed {limit} MiB; move large ones away"
                ))
            })?;
            let content = Content {
                is_public: mode & 0o004 != 0,
                bytes: ByteString(bytes),
            };
            self.0.insert(name.to_owned(), content);
        }
        Ok(children)
    }

    /// Writes each file below `dir`, atomically and durably. Other files in `dir` stay.
    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        for (name, content) in &self.0 {
            let mut parts = Path::new(name).components();
            ensure!(
                !name.is_empty() && parts.all(|part| matches!(part, Component::Normal(_))),
                "{name:?} is not a path inside the configuration directory"
            );
            let path = dir.join(name);
            write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    /// The text of the file `name`. Empty if the file is missing.
    pub(crate) fn text(&self, name: &str) -> String {
        let bytes = self.0.get(name).map(|content| &content.bytes.0[..]);
        String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned()
    }
}

/// Whether `path` belongs to another user than its directory, in which the sticky bit lets a role replace the encryption
/// key. Root reads such an entry only if it is a regular file, because a link may lead to any file of the host.
fn is_of_role(path: &Path) -> io::Result<bool> {
    let directory = fs::metadata(path.parent().unwrap_or(path))?;
    let is_shared = directory.mode() & Mode::SVTX.bits() != 0;
    Ok(is_shared && fs::symlink_metadata(path)?.uid() != directory.uid())
}

/// Opens the file at `path`. One that `is_of_role` may have been replaced by a link or a FIFO since it was looked at.
fn open(path: &Path, is_of_role: bool) -> io::Result<File> {
    let mut flags = OFlags::CLOEXEC;
    flags.set(OFlags::NOFOLLOW | OFlags::NONBLOCK, is_of_role);
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// Whether a backup holds the file or directory with this path in the configuration directory.
fn is_saved(name: &str) -> bool {
    let is_leaf_certificate = name.starts_with("pki/") && name.ends_with(".pem");
    let is_set_aside = name.starts_with(BEFORE_RESTORE) || name.starts_with("pki.before-reset-");
    let is_of_host = ["host.toml", "admin.kubeconfig", "super-admin.kubeconfig"].contains(&name);
    let is_remade = name.ends_with(".lock") || name.starts_with("pki/") && name.ends_with(".spare");
    !(is_leaf_certificate || is_set_aside || is_of_host || is_remade)
}

fn write(path: &Path, content: &Content) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    let partial = dir.join(".restoring");
    crate::host::remove_path(&partial)?;
    // An operator's copy of the keys may have lost its permissions, as in git or in a bucket.
    let is_public = content.is_public && path.extension().is_none_or(|it| it != "key");
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(if is_public { 0o644 } else { 0o600 })
        .open(&partial)?;
    file.write_all(&content.bytes.0)?;
    file.sync_all()?;
    fs::rename(&partial, path)?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use corten_base::pki::{write_private, write_public};

    use super::*;

    #[test]
    fn keys_and_settings_are_copied_but_not_the_identity_of_the_host() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        for name in [
            "pki/ca.key",
            "pki/host.pem",
            "host.toml",
            "before-restore-1/a",
        ] {
            write_private(&at("etc").join(name), name).unwrap();
        }
        write_public(&at("etc/pki/ca.key"), "a copy that has lost its mode").unwrap();
        write_public(&at("elsewhere"), "linked").unwrap();
        std::os::unix::fs::symlink(at("elsewhere"), at("etc/cluster.toml")).unwrap();
        std::os::unix::fs::symlink(at("nowhere"), at("etc/dangling")).unwrap();
        let files = Files::read(&at("etc")).unwrap();
        assert_eq!(
            Vec::from_iter(files.0.keys()),
            ["cluster.toml", "pki/ca.key"]
        );

        files.write(&at("new")).unwrap();
        assert_eq!(fs::read(at("new/cluster.toml")).unwrap(), b"linked");
        let mode = at("new/pki/ca.key")
            .metadata()
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn the_file_of_a_role_is_read_but_its_link_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        write_public(&at("elsewhere"), "of the host").unwrap();
        write_public(&at("etc/pki/ca.crt"), "").unwrap();
        fs::set_permissions(at("etc/pki"), PermissionsExt::from_mode(0o1755)).unwrap();
        write_private(&at("etc/pki/encryption.key"), "").unwrap();
        std::os::unix::fs::symlink(at("elsewhere"), at("etc/pki/link")).unwrap();
        for name in ["etc/pki/encryption.key", "etc/pki/link"] {
            std::os::unix::fs::lchown(at(name), Some(60_902), None).expect("needs root");
        }
        let names = |dir: &str| Vec::from_iter(Files::read(&at(dir)).unwrap().0.into_keys());
        assert_eq!(names("etc"), ["pki/ca.crt", "pki/encryption.key"]);
        assert_eq!(names("etc/pki"), ["ca.crt", "encryption.key"]);
    }

    #[test]
    fn no_file_is_written_outside_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let outside = root.path().join("outside");
        for name in ["../outside", "pki/../../outside", outside.to_str().unwrap()] {
            let content = Content {
                is_public: true,
                bytes: ByteString::default(),
            };
            let files = Files([(name.to_owned(), content)].into());
            assert!(files.write(&root.path().join("etc")).is_err(), "{name}");
        }
        assert!(!outside.exists());
    }
}
