//! The inputs from which the release packages are built: binaries, sources, version and timestamp.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::host::read;

/// The path of the Apache 2.0 licence text, which every Debian system has.
const LICENCE_TEXT: &str = "/usr/share/common-licenses/Apache-2.0";

/// The inputs of all packages.
#[derive(Clone, Debug, clap::Args)]
pub struct Release {
    /// Directory with Corten's binaries, helm, kubectl, runc, `runc-notice` and the demo's image `demo.tar`. Repeat the
    /// flag for each architecture.
    #[arg(long, required = true)]
    pub binaries: Vec<PathBuf>,
    /// Directory with the man pages and completion, as `corten-reference --manuals` writes it.
    #[arg(long)]
    pub manuals: PathBuf,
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
    /// The licence file for the packages: the project's notice, followed by the whole Apache 2.0 licence. Section 4(a)
    /// of the licence requires that recipients get a copy.
    pub(crate) fn licence(&self) -> Result<Vec<u8>> {
        let notice = read(&self.source.join("LICENSE"))?;
        let text = read(Path::new(LICENCE_TEXT))?;
        Ok([notice, text].concat())
    }
}
