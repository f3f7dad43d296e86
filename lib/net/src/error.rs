//! The error type of all netlink requests, which names the failed operation and the kernel's errno.

use std::fmt::Display;
use std::io;

use nix::errno::Errno;

/// A failed request to read or change the kernel's network configuration. The kernel refused it, or it could not be
/// sent.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation}: {cause}")]
pub struct Error {
    operation: String,
    cause: io::Error,
}

/// The result of a request to read or change the kernel's network configuration.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// The kind of the kernel's error, such as `Unsupported` for a type of link whose module is missing.
    pub fn kind(&self) -> io::ErrorKind {
        self.cause.kind()
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(error.cause.kind(), error)
    }
}

/// Runs `work`, and adds the name of the `operation`, such as "add the bridge br0", to its OS error.
pub(crate) fn during<T>(
    operation: impl Display,
    work: impl FnOnce() -> io::Result<T>,
) -> Result<T> {
    work().map_err(|cause| Error {
        operation: operation.to_string(),
        cause,
    })
}

/// Treats the error that says that something exists already as a success.
pub(crate) fn created(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

/// Treats the errors that say that something does not exist as `None`.
pub(crate) fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    const ABSENT: [Errno; 4] = [
        Errno::ENOENT,
        Errno::ENODEV,
        Errno::ESRCH,
        Errno::EADDRNOTAVAIL,
    ];
    let is_absent = |code| ABSENT.contains(&Errno::from_raw(code));
    match result {
        Err(error) if error.raw_os_error().is_some_and(is_absent) => Ok(None),
        other => other.map(Some),
    }
}
