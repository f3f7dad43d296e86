//! What packaging needs to know about executables, from binutils and `ldd`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::host::{output, read};

/// The executable without debug information. Its symbols stay: they name the functions in backtraces and CPU profiles.
pub(crate) fn stripped(binary: &Path) -> Result<Vec<u8>> {
    let copy = tempfile::NamedTempFile::new()?;
    output(
        Command::new("strip")
            // These symbols name unwind tables, not functions.
            .args(["--wildcard", "--strip-symbol=GCC_except_table*"])
            .args(["--strip-debug", "-o"])
            .arg(copy.path())
            .arg(binary),
    )?;
    read(copy.path())
}

/// The content of a section.
pub(crate) fn section(binary: &Path, name: &str) -> Result<Vec<u8>> {
    let scratch = tempfile::tempdir()?;
    let dump = scratch.path().join("section");
    output(
        Command::new("objcopy")
            .arg(format!("--dump-section={name}={}", dump.display()))
            .arg(binary)
            .arg(scratch.path().join("copy")),
    )?;
    read(&dump).with_context(|| format!("{} has no section {name}", binary.display()))
}

/// Absolute paths of the dynamic loader and the shared libraries.
pub(crate) fn libraries(binary: &Path) -> Result<Vec<String>> {
    // Cargo's search path does not exist in the image.
    let text = output(
        Command::new("ldd")
            .arg(binary)
            .env_remove("LD_LIBRARY_PATH"),
    )?;
    ensure!(
        !text.contains("not found"),
        "{} lacks a library:\n{text}",
        binary.display()
    );
    let paths = text.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(str::to_owned).collect())
}

/// N of the oldest glibc 2.N that runs all `binaries`.
pub(crate) fn glibc_minor(binaries: &[PathBuf]) -> Result<u32> {
    let text = output(Command::new("readelf").arg("--version-info").args(binaries))?;
    let minor = |word: &str| {
        word.strip_prefix("GLIBC_2.")?
            .split('.')
            .next()?
            .parse::<u32>()
            .ok()
    };
    text.split_whitespace()
        .filter_map(minor)
        .max()
        .context("the binaries are not linked to glibc")
}
