//! Reads the files in a pod's emptyDir volumes that `fileKeyRef` names.
//!
//! Invariant: only regular files inside the volume are opened, whatever the pod's containers have put at the path.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::AsRawFd;
use std::path::Path;

use k8s_openapi::api::core::v1::FileKeySelector;
use rustix::fs::{Mode, OFlags, ResolveFlags};

use crate::container::spec::SpecError;
use crate::container::spec::env::file::{FileError, find_value};

/// The total size that one start of a container reads from `fileKeyRef` files. Each environment variable reads its file
/// from the beginning.
///
/// Beyond this limit, the container does not start, with the reason `CreateContainerConfigError`.
const READ_BYTES_MAX: u64 = 16 << 20;

/// Reads the values of `fileKeyRef` environment variables for one start of a container, within a limit on the total
/// bytes.
pub(super) struct EnvFiles {
    bytes_left: u64,
}

impl EnvFiles {
    pub(super) fn new() -> Self {
        Self {
            bytes_left: READ_BYTES_MAX,
        }
    }

    /// Reads the value that `selector` names from a file in the volume at `root`. Returns `None` if the selector is
    /// optional, and its key or its file is absent. Blocks on file I/O.
    pub(super) fn value(
        &mut self,
        root: &Path,
        selector: &FileKeySelector,
    ) -> Result<Option<String>, SpecError> {
        let FileKeySelector { key, path, .. } = selector;
        let place = format!("{path:?} of the volume {:?}", selector.volume_name);
        let is_optional = selector.optional == Some(true);
        match self.read(root, path, key) {
            Err(FileError::Read(error))
                if is_optional && error.kind() == io::ErrorKind::NotFound =>
            {
                Ok(None)
            }
            Ok(None) if !is_optional => Err(SpecError::Config(format!(
                "environment variable key {key:?} not found in file {place}"
            ))),
            Ok(value) => Ok(value),
            Err(error) => Err(SpecError::Config(format!(
                "couldn't parse env file {place}: {error}"
            ))),
        }
    }

    fn read(&mut self, root: &Path, path: &str, key: &str) -> Result<Option<String>, FileError> {
        let mut file = open_regular_file(root, path)?.take(self.bytes_left);
        let found = find_value(BufReader::with_capacity(1024, &mut file), key);
        self.bytes_left = file.limit();
        if self.bytes_left == 0 {
            let limit = READ_BYTES_MAX >> 20;
            let cause = format!("the container's variables need over {limit} MiB from files");
            return Err(io::Error::other(cause).into());
        }
        found
    }
}

/// Opens `path` in the volume at `root`, and fails unless it is a regular file. Symbolic links are resolved as if the
/// volume were the root directory, as the kubelet does (`pkg/kubelet/kubelet_pods.go`).
fn open_regular_file(root: &Path, path: &str) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let volume = rustix::fs::open(root, flags | OFlags::DIRECTORY, Mode::empty())?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    let found = rustix::fs::openat2(&volume, path, flags, Mode::empty(), resolve)?;
    let found = File::from(found);
    if !found.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    // The file is opened without blocking, because the agent must not wait for an `fcntl` lease that a container holds
    // on the file.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let same_file = format!("/proc/self/fd/{}", found.as_raw_fd());
    Ok(rustix::fs::open(same_file, flags, Mode::empty())?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_inside_the_volume_give_values() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(dir.path().join("env"), "K='outside'").unwrap();
        std::fs::write(volume.join("env"), "K='inside'").unwrap();
        std::os::unix::fs::symlink("../env", volume.join("link")).unwrap();
        let value = |path: &str, key: &str, optional| {
            let selector = FileKeySelector {
                key: key.to_owned(),
                optional: Some(optional),
                path: path.to_owned(),
                volume_name: "config".to_owned(),
            };
            let found = EnvFiles::new().value(&volume, &selector);
            found.map_err(|error| error.to_string())
        };
        assert_eq!(value("link", "K", false), Ok(Some("inside".to_owned())));
        assert_eq!(value("env", "OTHER", true), Ok(None));
        assert_eq!(value("absent", "K", true), Ok(None));
        for (path, optional, cause) in [
            ("env", false, "key \"OTHER\" not found"),
            (".", true, "not a regular file"),
            ("absent", false, "No such file"),
        ] {
            let error = value(path, "OTHER", optional).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
