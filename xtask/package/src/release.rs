//! What goes into the packages.

use std::path::PathBuf;

/// The inputs of all packages.
#[derive(Clone, Debug, clap::Args)]
pub struct Release {
    /// Directory with the binaries, built for this machine.
    #[arg(long)]
    pub binaries: PathBuf,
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

