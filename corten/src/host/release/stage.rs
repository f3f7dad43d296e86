//! `corten stage`: lays a release down beside the others, from a `.tar.zst` package or a bare executable.
//!
//! Invariant: a release directory appears complete and synced or not at all, and is never overwritten.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use sha2::{Digest, Sha256};

use super::Version;
use crate::host::layout::Layout;

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Stages the release in `file` and returns its version. Nothing that runs is changed.
///
/// # Errors
/// The file does not match `sha256` (hex), is damaged, does not run on this host, or differs from a staged release of the
/// same version.
pub fn stage(layout: &Layout, file: &Path, sha256: Option<&str>) -> Result<Version> {
    if let Some(expected) = sha256 {
        let actual = digest(file)?;
        ensure!(
            actual.eq_ignore_ascii_case(expected),
            "the file's SHA-256 is {actual}, not {expected}: download it again"
        );
    }
    fs::create_dir_all(layout.releases_dir())?;
    let releases = File::open(layout.releases_dir())?;
    releases.lock()?;
    let scratch = layout.releases_dir().join(".staging");
    // Left by a run that was killed.
    let _ = fs::remove_dir_all(&scratch);
    let staged = unpack(file, &scratch).and_then(|release| install(layout, &release));
    let _ = fs::remove_dir_all(&scratch);
    releases.sync_all()?;
    let version = staged.with_context(|| format!("cannot stage {}", file.display()))?;
    super::link_newest(layout, None)?;
    Ok(version)
}

/// Returns the directory, at or below `scratch`, that holds `bin/corten`.
fn unpack(file: &Path, scratch: &Path) -> Result<PathBuf> {
    let mut magic = [0; 4];
    File::open(file)?.read_exact(&mut magic)?;
    if magic == *b"\x7fELF" || magic.starts_with(b"#!") {
        let launcher = scratch.join("bin/corten");
        fs::create_dir_all(scratch.join("bin"))?;
        fs::copy(file, &launcher)?;
        fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755))?;
        return Ok(scratch.to_owned());
    }
    ensure!(
        magic == ZSTD_MAGIC,
        "it is neither a .tar.zst nor an executable; install a .deb with dpkg"
    );
    let mut archive = tar::Archive::new(zstd::Decoder::new(File::open(file)?)?);
    archive.unpack(scratch).context("cannot unpack it")?;
    // zstd's checksum comes after the end of the tar.
    std::io::copy(&mut archive.into_inner(), &mut std::io::sink()).context("cannot unpack it")?;
    let unpacked = Layout {
        root: scratch.to_owned(),
    };
    match super::staged(&unpacked)[..] {
        [version] => Ok(unpacked.release_dir(&version.to_string())),
        _ => bail!("it does not hold exactly one opt/corten/<version>/bin/corten"),
    }
}

fn install(layout: &Layout, release: &Path) -> Result<Version> {
    let launcher = release.join("bin/corten");
    let version = reported_version(&launcher).context("the release does not run on this host")?;
    let target = layout.release_dir(&version.to_string());
    if target.exists() {
        ensure!(
            digest(&target.join("bin/corten")).ok() == Some(digest(&launcher)?),
            "a different build of {version} is staged: run `corten release remove {version}` first"
        );
        return Ok(version);
    }
    for entry in fs::read_dir(release.join("bin"))? {
        File::open(entry?.path())?.sync_all()?;
    }
    File::open(release.join("bin"))?.sync_all()?;
    File::open(release)?.sync_all()?;
    fs::rename(release, target)?;
    Ok(version)
}

/// Running the executable also finds a wrong architecture and a glibc that is too old.
fn reported_version(launcher: &Path) -> Result<Version> {
    let output = Command::new(launcher).arg("--version").output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{}: {}",
        output.status,
        errors.trim()
    );
    let text = String::from_utf8_lossy(&output.stdout);
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        ["corten", version, ..] => version.parse(),
        _ => bail!("`--version` printed {:?}", text.trim()),
    }
}

fn digest(file: &Path) -> Result<String> {
    let mut hasher = Sha256::new();
    File::open(file)
        .and_then(|mut file| std::io::copy(&mut file, &mut hasher))
        .with_context(|| format!("cannot read {}", file.display()))?;
    Ok(format!("{:x}", hasher.finalize()))
}
