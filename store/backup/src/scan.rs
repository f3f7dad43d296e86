//! Reads a backup file from beginning to end without restoring it.
//!
//! Invariant: a scan succeeds only if every layer of the file is complete.

use std::fs::File;
use std::path::Path;

use super::file::{OpenError, open_whole};
use super::key::Secret;
use super::rows::{self, Visitor};
use super::take::VerifyError;

/// What a whole backup file holds besides the store's keys.
pub struct Scanned {
    /// The store's newest revision in the backup.
    pub revision: i64,
    /// The bytes that were attached to the backup. Only a backup for a recipient has them.
    pub attachment: Option<Vec<u8>>,
}

/// Checks the backup file at `path`, and calls `visit` with each key that exists in it and that key's latest value.
/// What `visit` has seen counts only if the scan succeeds. Blocks.
///
/// # Errors
/// Fails if `secret` does not open the file, or the file is damaged or cut short.
pub fn scan(path: &Path, secret: &Secret, visit: Visitor<'_>) -> Result<Scanned, VerifyError> {
    let file = File::open(path).map_err(OpenError::from)?;
    let (content, attachment) = open_whole(file, secret)?;
    let facts = rows::inspect_with(content, None, visit)?;
    Ok(Scanned {
        revision: facts.revision.get(),
        attachment,
    })
}
