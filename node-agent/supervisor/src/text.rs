//! Reads text that a container can influence. The names of processes, files, mounts and interfaces may hold any byte,
//! and one such name must not hide the rest of a file.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The content of a file, with U+FFFD for what is not UTF-8. Fails if somebody holds a lease on it, as root in a container may
/// on the files of its cgroup.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(open(path)?)
}

/// Like `File::open`, but fails as [`read`] does. It is also for a container's namespaces.
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    without_waiting().read(true).open(path)
}

/// Like `fs::write`, but fails as [`read`] does.
pub(crate) fn write(path: impl AsRef<Path>, text: impl AsRef<[u8]>) -> io::Result<()> {
    let mut file = without_waiting()
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)?;
    file.write_all(text.as_ref())
}

fn without_waiting() -> OpenOptions {
    let mut options = File::options();
    options.custom_flags(nix::libc::O_NONBLOCK);
    options
}

/// As [`read`], from an open file.
pub fn read_from(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
