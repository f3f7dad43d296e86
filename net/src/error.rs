//! The error of all requests: the operation, and the kernel's errno.

use std::fmt::Display;
use std::io;

use nix::errno::Errno;

/// A request that the kernel refused, or that could not be made.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation}: {cause}")]
pub struct Error {
    operation: String,
    cause: io::Error,
}

/// The result of a request.
pub type Result<T> = std::result::Result<T, Error>;

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(error.cause.kind(), error)
    }
}

/// Names the operation that an OS error belongs to, as in "add the bridge br0".
pub(crate) fn during<T>(
    operation: impl Display,
    work: impl FnOnce() -> io::Result<T>,
) -> Result<T> {
    work().map_err(|cause| Error {
        operation: operation.to_string(),
        cause,
    })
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
