//! Backups as an operator keeps them: taken from a running member, compressed, encrypted when asked, checked by reading
//! them back, in a folder or an S3-compatible bucket; and opened again for a restore.
//!
//! `etcd` and `bolt` are the format that everybody else gets and brings: etcd's.
//!
//! Not the content, which a member streams row by row (`replica::backup`), nor the making of a data folder (`restore`).
//! Invariant: a backup has its manifest only after it was read back from where it lies, decrypted, every row checked and the
//! hash over all keys found equal to the member's; what has no manifest is no backup.
//!
//! ```text
//!   member ── Snapshot ──▶ zstd ──▶ seal ──▶ temporary file ──▶ NAME.corten ──▶ NAME.corten.json
//!                                               └── read back, HashKV ──┘         (the manifest, last)
//! ```

pub mod chunks;
mod file;
mod key;
mod location;
mod manifest;
mod retention;
pub mod rows;
mod seal;
mod take;

pub use file::{OpenError, open};
pub use key::{Secret, SecretError};
pub use location::s3::{Credentials, S3, S3Error, S3Options};
pub use location::{Item, Location, LocationError};
pub use manifest::{Manifest, ManifestError};
pub use retention::{Retained, StoredBackup, list, retain};
pub use seal::SealError;
pub use take::{
    Login, Source, SourceError, TakeError, TakeOptions, Taken, VerifyError, fetch, take, verify,
    verify_file,
};

/// Entry points for the fuzz targets of `corten-store`.
#[doc(hidden)]
pub mod fuzzing {
    pub use crate::file::{pack_for_tests, seal_for_tests};
    pub use crate::location::s3::response::{check_listing, error_line, file_name};
}
