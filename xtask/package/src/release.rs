//! What goes into the packages.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::host::read;

/// Every Debian system has it.
const LICENCE_TEXT: &str = "/usr/share/common-licenses/Apache-2.0";

/// The inputs of all packages.
#[derive(Clone, Debug, clap::Args)]
pub struct Release {
    /// Directory with the binaries, kubectl, runc and `runc-notice`; one for each architecture.
    #[arg(long, required = true)]
    pub binaries: Vec<PathBuf>,
    /// Root of the repository.
    #[arg(long, default_value = ".")]
    pub source: PathBuf,
    /// Version of the binaries: MAJOR.MINOR.PATCH.
    #[arg(skip = env!("CARGO_PKG_VERSION"))]
    pub version: String,
    /// Modification time of all files, in seconds since 1970.
    #[arg(long, env = "SOURCE_DATE_EPOCH")]
    pub mtime: u64,
    /// Spend as little time as possible on compression.
    #[arg(long)]
    pub fast: bool,
}

impl Release {
    /// The project's notice, and the whole licence: its section 4(a) asks that recipients get a copy.
    pub(crate) fn licence(&self) -> Result<Vec<u8>> {
        let (notice, text) = (
            read(&self.source.join("LICENSE"))?,
            read(Path::new(LICENCE_TEXT))?,
        );
        Ok([notice, text].concat())
    }
}
