//! The saved state of a test cluster, which `save` writes to a file and `fork` passes to a new process.
//!
//! The bytes are: a magic line, the format's number (4 bytes), the length of the body (8), the CRC-32C of the body (4),
//! and the body. The body is one line of JSON with the keys and settings, followed by the content of the store.
//!
//! Invariant: the magic line and the format's number keep their places in all releases, and nothing in the body is
//! parsed before its checksum has matched.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_api::level::ApiLevel;
use corten_base::file::{self, Durability};
use serde::{Deserialize, Serialize};

use super::keys::ClusterKeys;
use crate::additions::With;

const MAGIC: &[u8] = b"corten test cluster\n";
/// The number of the format that this release writes and reads.
const FORMAT: u32 = 1;
const CUT_SHORT: &str = "the saved state is cut short";

/// What makes a cluster the same cluster, apart from the content of its store.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) keys: ClusterKeys,
    pub(super) with: With,
    pub(super) level: ApiLevel,
    /// The sum of all skips of the cluster's clock.
    pub(super) skipped: Duration,
}

/// Encodes `settings` and the saved content of a store as one saved state.
pub(super) fn encode(settings: &Settings, store: &[u8]) -> Result<Vec<u8>> {
    let mut line = serde_json::to_vec(settings)?;
    line.push(b'\n');
    let length = u64::try_from(line.len() + store.len())?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&line), store);
    let parts = [
        MAGIC,
        &FORMAT.to_be_bytes(),
        &length.to_be_bytes(),
        &checksum.to_be_bytes(),
        &line,
        store,
    ];
    Ok(parts.concat())
}

/// Decodes a saved state into the settings and the saved content of the store.
pub(super) fn decode(bytes: &[u8]) -> Result<(Settings, &[u8])> {
    let mut parts = checked_body(bytes)?.splitn(2, |byte| *byte == b'\n');
    let settings = serde_json::from_slice(parts.next().unwrap_or_default())
        .context("this release cannot use the settings in the saved state")?;
    Ok((settings, parts.next().unwrap_or_default()))
}

fn checked_body(bytes: &[u8]) -> Result<&[u8]> {
    ensure!(!MAGIC.starts_with(bytes), CUT_SHORT);
    let rest = bytes
        .strip_prefix(MAGIC)
        .context("this is not the saved state of a test cluster")?;
    let (format, rest) = rest.split_first_chunk().context(CUT_SHORT)?;
    let format = u32::from_be_bytes(*format);
    if format != FORMAT {
        let age = if format > FORMAT { "newer" } else { "older" };
        bail!(
            "the saved state has format {format}, which is {age} than this release's format {FORMAT}; save it again with this release"
        );
    }
    let (length, rest) = rest.split_first_chunk().context(CUT_SHORT)?;
    let (checksum, body) = rest.split_first_chunk().context(CUT_SHORT)?;
    let length = u64::from_be_bytes(*length);
    let found = u64::try_from(body.len())?;
    ensure!(found >= length, CUT_SHORT);
    ensure!(
        found == length && crc32c::crc32c(body) == u32::from_be_bytes(*checksum),
        "the saved state is damaged: its checksum does not match"
    );
    Ok(body)
}

/// The file to which a state is going to be saved.
pub(crate) struct Destination(PathBuf);

impl Destination {
    /// Checks `path` early, so that a mistyped path is not found only after a long command.
    pub(crate) fn new(path: &Path) -> Result<Self> {
        let shown = path.display();
        let absolute = std::path::absolute(path)?;
        // The rename would replace a device such as /dev/null, or a link such as /dev/stdout. A link is not followed
        // either, because in a shared directory another user may have made it.
        ensure!(
            fs::symlink_metadata(&absolute).map_or(true, |found| found.is_file()),
            "cannot save to {shown}: it is not a regular file"
        );
        file::check_replaceable(&absolute).with_context(|| format!("cannot save to {shown}"))?;
        Ok(Self(absolute))
    }

    /// Atomically replaces the file with `state`. Only the owner may read it, because it has private keys.
    pub(crate) fn write(&self, state: &[u8]) -> Result<()> {
        checked_body(state).context("the cluster has not sent its whole state")?;
        file::replace(&self.0, state, 0o600, Durability::Synced)
            .with_context(|| format!("cannot save to {}", self.0.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: &[u8] = b"the store\nhas line breaks";

    fn saved() -> Vec<u8> {
        let settings = Settings {
            keys: ClusterKeys::generate().unwrap(),
            with: With::default(),
            level: ApiLevel::V35,
            skipped: Duration::from_secs(600),
        };
        encode(&settings, STORE).unwrap()
    }

    #[test]
    fn a_state_is_decoded_as_it_was_encoded() {
        let bytes = saved();
        let (settings, store) = decode(&bytes).unwrap();
        assert_eq!(settings.level, ApiLevel::V35);
        assert_eq!(settings.skipped.as_secs(), 600);
        assert_eq!(store, STORE);
    }

    #[test]
    fn every_shorter_state_and_every_changed_byte_is_refused() {
        let bytes = saved();
        for position in 0..bytes.len() {
            let error = decode(&bytes[..position]).err().unwrap();
            assert_eq!(error.to_string(), CUT_SHORT, "{position}");
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert!(decode(&changed).is_err(), "{position}");
        }
    }
}
