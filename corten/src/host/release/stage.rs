//! `corten stage`: installs a release beside the other releases on this host, from a `.tar.zst` package or a bare
//! executable.
//!
//! Invariants: a release directory appears complete and synced or not at all, and is never overwritten. Nothing of a release
//! is executed before it is verified.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use corten_base::command;

use super::manifest::{self, Manifest};
use super::trust::{self, Basis};
use super::{BYTES_MAX, Version};
use crate::host::layout::Layout;

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The most entries that a release archive may have. A real release has about a hundred files and directories.
const ENTRIES_MAX: usize = 10_000;
/// The longest path allowed in a release archive, in bytes with its final NUL. The paths of a real release are less
/// than half as long.
const PATH_BYTES_MAX: u64 = 256;

/// The checks that [`stage`] applies to a release file before it accepts the file.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Checks {
    /// Refuse the file unless it has this SHA-256.
    #[arg(long, value_name = "HEX")]
    pub sha256: Option<String>,
    /// Let this host run a development build that has no signature. A wrong signature is still refused.
    #[arg(long)]
    pub allow_unsigned: bool,
}

/// Stages the release in `file`; returns its version and why it may run. Nothing that runs is changed.
///
/// # Errors
/// Fails if the file does not pass `checks`, is damaged, has no trusted signature, does not run on this host, or
/// differs from a staged release of the same version.
pub fn stage(layout: &Layout, file: &Path, checks: &Checks) -> Result<(Version, Basis)> {
    let _lock = lock(layout)?;
    let scratch = layout.releases_dir().join(".staging");
    // Remove any scratch directory that a killed run has left behind.
    let _ = crate::host::remove_path(&scratch);
    let checked = match &checks.sha256 {
        Some(expected) => checked_copy(file, expected, &scratch),
        None => Ok(file.to_owned()),
    };
    let staged = checked
        .and_then(|file| unpack(&file, &scratch.join("release"), checks.allow_unsigned))
        .and_then(|(version, dir)| install(layout, version, &dir, checks.allow_unsigned));
    let _ = crate::host::remove_path(&scratch);
    staged.with_context(|| format!("cannot stage {}", file.display()))
}

/// Takes the lock that lets only one process at a time add a release. The lock is held until the returned file is
/// dropped.
pub(super) fn lock(layout: &Layout) -> Result<File> {
    fs::create_dir_all(layout.releases_dir())?;
    crate::cluster::lock::acquire(&layout.run_dir(), "stage.lock")
}

/// Copies `file` to a private file in `scratch`, checks that the copy has the `expected` SHA-256, and returns its path.
/// The copy is needed because the original could change after the check.
fn checked_copy(file: &Path, expected: &str, scratch: &Path) -> Result<PathBuf> {
    let source = File::open(file)?;
    let path = scratch.join("file");
    fs::create_dir_all(scratch)?;
    let mut copy = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    let size = source.metadata()?.len();
    super::require_space(&copy, size)?;
    std::io::copy(&mut source.take(size), &mut copy)?;
    let actual = manifest::sha256(&path)?;
    ensure!(
        actual.eq_ignore_ascii_case(expected),
        "the file's SHA-256 is {actual}, not {expected}: download it again"
    );
    Ok(path)
}

/// Unpacks the release archive or bare executable `file` into `scratch`. Returns the release's version and its
/// directory, which is at or below `scratch`.
fn unpack(file: &Path, scratch: &Path, allow_unsigned: bool) -> Result<(Version, PathBuf)> {
    let mut magic = [0; 4];
    File::open(file)?.read_exact(&mut magic)?;
    if magic == *b"\x7fELF" || magic.starts_with(b"#!") {
        ensure!(
            allow_unsigned,
            "a bare executable is not signed: stage the .tar.zst, or add --allow-unsigned for a development build"
        );
        let launcher = scratch.join("bin/corten");
        fs::create_dir_all(scratch.join("bin"))?;
        std::io::copy(&mut File::open(file)?, &mut File::create_new(&launcher)?)?;
        fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755))?;
        return Ok((reported_version(&launcher)?, scratch.to_owned()));
    }
    ensure!(
        magic == ZSTD_MAGIC,
        "it is neither a .tar.zst nor an executable; install a .deb with dpkg"
    );
    extract(file, scratch).context("cannot unpack it (download it again)")?;
    let unpacked = Layout {
        root: scratch.to_owned(),
    };
    match super::staged(&unpacked)[..] {
        [version] => Ok((version, unpacked.release_dir(&version.to_string()))),
        _ => bail!("it does not hold exactly one opt/corten/<version>/bin/corten"),
    }
}

/// Extracts the `.tar.zst` archive `file` into `scratch`. The archive is not verified yet, so links and devices are
/// refused, its owners and modes are ignored, and its size is limited.
fn extract(file: &Path, scratch: &Path) -> Result<()> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(File::open(file)?)?.take(BYTES_MAX));
    let mut long_name: Option<String> = None;
    // Iterate over raw entries, because otherwise the `tar` crate reads an extension header of any size into memory.
    for (index, entry) in archive.entries()?.raw(true).enumerate() {
        let mut entry = entry?;
        ensure!(index < ENTRIES_MAX, "it has too many files");
        let kind = entry.header().entry_type();
        if kind.is_gnu_longname() {
            ensure!(entry.size() <= PATH_BYTES_MAX, "a name in it is too long");
            let text = std::io::read_to_string(&mut entry)?;
            long_name = Some(text.trim_end_matches('\0').to_owned());
            continue;
        }
        let name = long_name
            .take()
            .unwrap_or_else(|| String::from_utf8_lossy(&entry.path_bytes()).into_owned());
        if kind.is_dir() {
            continue;
        }
        ensure!(
            kind.is_file() && manifest::is_plain_path(&name),
            "{name:?} is not a regular file with a plain name"
        );
        let path = scratch.join(name);
        fs::create_dir_all(path.parent().unwrap_or(scratch))?;
        let mut created = File::create(path)?;
        super::require_space(&created, entry.size())?;
        std::io::copy(&mut entry, &mut created)?;
    }
    // Read the stream to its end, because zstd's checksum comes after the end of the tar archive.
    std::io::copy(&mut archive.into_inner(), &mut std::io::sink())?;
    Ok(())
}

/// Verifies the files in `dir`, and makes that directory the staged release. The caller holds the [`lock`].
pub(super) fn install(
    layout: &Layout,
    version: Version,
    dir: &Path,
    allow_unsigned: bool,
) -> Result<(Version, Basis)> {
    let found = Manifest::of(dir)?;
    let basis = if allow_unsigned && !trust::is_signed(dir) {
        Basis::Accepted
    } else {
        Basis::Signed(trust::check_signed(layout, version, dir, &found)?)
    };
    seal(dir)?;
    let reported = reported_version(&dir.join("bin/corten"))?;
    ensure!(reported == version, "its program is release {reported}");
    let target = layout.release_dir(&version.to_string());
    if target.exists() {
        ensure!(
            Manifest::of(&target)? == found,
            "a different build of {version} is staged: run `corten release remove {version}` first"
        );
    } else {
        fs::rename(dir, target)?;
        File::open(layout.releases_dir())?.sync_all()?;
    }
    if matches!(basis, Basis::Accepted) {
        trust::record(layout, version, &found)?;
    }
    super::link_newest(layout, None)?;
    Ok((version, basis))
}

/// Sets the modes of all files below `path` and syncs them to disk. No signature covers modes, so they are fixed: files
/// in a `bin` directory are executable, and other files are not.
fn seal(path: &Path) -> std::io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            seal(&entry?.path())?;
        }
    }
    let is_program = path.parent().is_some_and(|dir| dir.ends_with("bin"));
    let mode = if path.is_dir() || is_program {
        0o755
    } else {
        0o644
    };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    File::open(path)?.sync_all()
}

/// Runs `launcher --version` and parses the version. Running the executable also detects a wrong architecture or a
/// glibc that is too old.
fn reported_version(launcher: &Path) -> Result<Version> {
    let ask = || {
        let output = command::output_within(
            Command::new(launcher).arg("--version"),
            "",
            command::TIMEOUT,
        )?;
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
    };
    ask().context("the release does not run on this host (stage a build for its architecture and glibc there)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_changes_after_its_checksum_passed_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "checked").unwrap();
        let sum = manifest::sha256(&file).unwrap();
        let copy = checked_copy(&file, &sum, &dir.path().join("scratch")).unwrap();
        fs::write(&file, "changed").unwrap();
        assert_eq!(fs::read_to_string(copy).unwrap(), "checked");
    }
}
