//! The identity of this build: Corten's version, the git commit, and the Kubernetes version whose API it implements.
//!
//! The version is read at run time from a stamp, a block of fixed size in the executable. Upgrade tests patch the stamp in
//! a copy of the executable and so get a second release without a second build.

use std::sync::LazyLock;

/// Short git commit of the tree that was built, or `unknown`.
pub const GIT_COMMIT: &str = env!("CORTEN_GIT_COMMIT");

const STAMP_BYTES: usize = 96;

/// The block in the executable from which the version is read at run time, and which upgrade tests patch. Its text is
/// `corten-version-stamp <version> [<store level limit>]`, padded with spaces.
static STAMP: [u8; STAMP_BYTES] =
    padded(concat!("corten-version-stamp ", env!("CARGO_PKG_VERSION")));

/// Corten's own version, as in `0.3.0`.
pub fn version() -> &'static str {
    field(stamp(), 1).unwrap_or("unknown")
}

/// Version and commit in one line, for clap's `--version`.
pub fn long() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{} ({GIT_COMMIT})", version()));
    &TEXT
}

/// The Kubernetes version whose API Corten implements: `v1.38.0`, with Corten's version as build metadata.
pub fn kubernetes() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("v1.38.0+corten.{}", version()));
    &TEXT
}

/// The highest cluster level of the store that this executable supports, if an upgrade test has patched such a limit
/// into it. `None` in every real build.
pub fn store_level_limit() -> Option<u32> {
    field(stamp(), 2)?.parse().ok()
}

/// The version stamp of this executable. An upgrade test searches for these bytes to patch the version in another
/// executable of the same version.
pub fn stamp() -> &'static [u8] {
    // Without `black_box` the compiler would fold the original text into the callers.
    std::hint::black_box(&STAMP)
}

/// Builds a replacement for the version [`stamp`], of the same length, with another version and store level limit.
/// `None` if the version is too long.
pub fn stamp_for(version: &str, store_level_limit: Option<u32>) -> Option<Vec<u8>> {
    let limit = store_level_limit.map_or_else(String::new, |level| level.to_string());
    let text = format!("{} {version} {limit}", field(stamp(), 0)?);
    (text.len() <= STAMP_BYTES).then(|| padded(&text).to_vec())
}

fn field(stamp: &[u8], index: usize) -> Option<&str> {
    let text = std::str::from_utf8(stamp).ok()?;
    text.split_ascii_whitespace().nth(index)
}

const fn padded(text: &str) -> [u8; STAMP_BYTES] {
    let mut block = [b' '; STAMP_BYTES];
    let (head, _) = block.split_at_mut(text.len());
    head.copy_from_slice(text.as_bytes());
    block
}
