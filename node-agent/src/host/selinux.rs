//! The host's SELinux: its state, the files of its policy, and the labels of files. Blocking.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Stat, XattrFlags};
use rustix::io::Errno;

use crate::tree::{self, Bounds, Visitor};

/// The extended attribute that holds a file's label.
const ATTRIBUTE: &str = "security.selinux";

/// Whether SELinux is enforcing. `None` if it is disabled, and `Some(false)` if it is permissive.
pub fn is_enforcing() -> Option<bool> {
    let mode = std::fs::read("/sys/fs/selinux/enforce").ok()?;
    Some(mode == b"1")
}

/// The file in which the host's policy names the labels for containers.
pub fn container_contexts_file() -> PathBuf {
    let config = super::read("/etc/selinux/config");
    let policy = config
        .lines()
        .find_map(|line| line.strip_prefix("SELINUXTYPE="));
    let policy = policy.unwrap_or("targeted").trim().trim_matches('"');
    PathBuf::from(format!("/etc/selinux/{policy}/contexts/lxc_contexts"))
}

/// Whether the loaded policy has this label. Any other answer than a refusal of the label counts as yes.
pub fn is_valid(label: &str) -> bool {
    let answer = std::fs::write("/sys/fs/selinux/context", label);
    !answer.is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput)
}

/// Gives `label` to `root` and to all files below it, except those of other mounts.
///
/// The root is labeled last, so nothing is done if it has the label already. Nothing is done either on a file system that
/// is read-only or has no labels for single files, such as NFS.
pub fn relabel(root: &Path, label: &str) -> io::Result<()> {
    let mut present = [0; 4096];
    let length = rustix::fs::getxattr(root, ATTRIBUTE, &mut present).unwrap_or(0);
    let present = &present[..length];
    if present.strip_suffix(b"\0").unwrap_or(present) == label.as_bytes() {
        return Ok(());
    }
    let relabel = || -> io::Result<()> {
        if root.is_dir() {
            tree::walk(root, &mut { Bounds::CHANGING }, &mut Relabel(label))?;
        }
        Ok(set_label(root, label)?)
    };
    match relabel() {
        Err(error)
            if matches!(
                Errno::from_io_error(&error),
                Some(Errno::NOTSUP | Errno::ROFS)
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

struct Relabel<'a>(&'a str);

impl Visitor for Relabel<'_> {
    fn entry(&mut self, parent: BorrowedFd<'_>, name: &CStr, _: &Stat) -> io::Result<bool> {
        let mut path = format!("/proc/self/fd/{}/", parent.as_raw_fd()).into_bytes();
        path.extend(name.to_bytes());
        match set_label(path, self.0) {
            // A running container has deleted the file.
            Ok(()) | Err(Errno::NOENT) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

/// Labels one file. A symbolic link is labeled itself, and is not followed.
fn set_label(path: impl rustix::path::Arg, label: &str) -> rustix::io::Result<()> {
    rustix::fs::lsetxattr(path, ATTRIBUTE, label.as_bytes(), XattrFlags::empty())
}
