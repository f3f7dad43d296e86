//! The Corten releases on one host: their version numbers, which releases are staged, and staging and removing a
//! release.
//!
//! Invariant: a release runs only if a trusted key has signed it, or root on this host has accepted it (decision 0047).

pub mod installed;
pub mod manifest;
mod signature;
mod stage;
pub(crate) mod transfer;
pub mod trust;

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::host::layout::Layout;
pub use signature::Key;
pub use stage::{Checks, stage};

/// The most bytes that a release's files may take. This is over ten times the size of an optimized build.
pub(crate) const BYTES_MAX: u64 = 4 << 30;
/// The bytes of disk space that must remain free after staging a release, for the store's reserve of 256 MiB and for
/// pods.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// A release number, `MAJOR.MINOR.PATCH`. Its text is always safe as a directory name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version(u32, u32, u32);

impl Version {
    /// Whether the release `next` is newer than this one and close enough to run beside it during an upgrade. That
    /// holds for a later patch release, the next minor release, and the first minor release of the next major version.
    pub fn can_upgrade_to(self, next: Self) -> bool {
        next > self
            && match next.0 - self.0 {
                0 => next.1 - self.1 <= 1,
                1 => next.1 == 0,
                _ => false,
            }
    }
}

impl FromStr for Version {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parts = text.strip_prefix('v').unwrap_or(text).split('.');
        let numbers: Option<Vec<u32>> = parts.map(|part| part.parse().ok()).collect();
        let [major, minor, patch] = numbers
            .and_then(|numbers| <[u32; 3]>::try_from(numbers).ok())
            .with_context(|| format!("{text:?} is not a version such as 0.3.0"))?;
        Ok(Self(major, minor, patch))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

impl TryFrom<String> for Version {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

/// The releases that are staged on this host, oldest first.
pub fn staged(layout: &Layout) -> Vec<Version> {
    let entries = std::fs::read_dir(layout.releases_dir())
        .into_iter()
        .flatten()
        .flatten();
    let mut versions: Vec<Version> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|version| require_staged(layout, *version).is_ok())
        .collect();
    versions.sort_unstable();
    versions
}

/// Fails unless `version` is staged on this host. The error tells the operator how to stage it.
pub fn require_staged(layout: &Layout, version: Version) -> Result<()> {
    let launcher = layout.release_dir(&version.to_string()).join("bin/corten");
    ensure!(
        launcher.is_file(),
        "release {version} is not staged: install its package or run `corten stage FILE`"
    );
    Ok(())
}

/// Deletes a release, whether or not a unit uses it. Fails if its files or the command's link cannot be changed.
pub fn remove(layout: &Layout, version: Version) -> Result<()> {
    link_newest(layout, Some(version))?;
    let dir = layout.release_dir(&version.to_string());
    if dir.exists() {
        // Remove the `corten` executable first. If this process is killed midway, the remaining files then do not count
        // as a staged release.
        let _ = std::fs::remove_file(dir.join("bin/corten"));
        super::remove_path(&dir)?;
    }
    Ok(super::remove_path(
        &layout.accepted_file(&version.to_string()),
    )?)
}

/// Fails unless `file` can grow by `bytes` without filling its disk.
fn require_space(file: &std::fs::File, bytes: u64) -> Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    let needed = bytes.saturating_add(FREE_BYTES_MIN);
    ensure!(
        disk.f_bavail.saturating_mul(disk.f_frsize) >= needed,
        "the disk needs {} MiB of free space: `corten release remove` deletes old releases",
        needed >> 20
    );
    Ok(())
}

/// Points the `corten` command at the newest staged release that is allowed to run, other than `except`, as the Debian
/// packages do. Does nothing if Corten does not manage that link.
fn link_newest(layout: &Layout, except: Option<Version>) -> Result<()> {
    if !installed::owns_command(layout) {
        return Ok(());
    }
    let may_run = |version: &Version| {
        !installed::users(layout, &version.to_string()).is_empty()
            || trust::verify(layout, *version).is_ok()
    };
    let mut versions = staged(layout).into_iter();
    match versions.rfind(|it| Some(*it) != except && may_run(it)) {
        Some(newest) => installed::move_command(layout, &newest.to_string()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn add(layout: &Layout, version: &str) -> Version {
        let file = layout.root.join(version);
        std::fs::write(&file, format!("#!/bin/sh\necho corten {version}")).unwrap();
        let checks = Checks {
            allow_unsigned: true,
            ..Checks::default()
        };
        stage(layout, &file, &checks).unwrap().0
    }

    #[test]
    fn an_upgrade_goes_up_by_at_most_one_minor_version() {
        let from = Version(0, 9, 3);
        for (to, allowed) in [
            ("0.9.4", true),
            ("v0.10.7", true),
            ("1.0.2", true),
            ("0.9.3", false),
            ("0.9.2", false),
            ("0.8.9", false),
            ("0.11.0", false),
            ("1.1.0", false),
            ("2.0.0", false),
        ] {
            assert_eq!(from.can_upgrade_to(to.parse().unwrap()), allowed, "{to}");
        }
    }

    #[test]
    fn the_command_is_the_newest_verified_release_unless_the_operator_has_made_it() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let add = |version| add(&layout, version);
        let link = layout.command_link();
        let first = add("0.1.0");
        let runs = |version| std::fs::read_to_string(&link).unwrap().ends_with(version);
        std::fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(layout.release_dir("0.1.0").join("bin/corten"), &link).unwrap();
        let unverified = layout.release_dir("0.3.0").join("bin");
        std::fs::create_dir_all(&unverified).unwrap();
        std::fs::write(unverified.join("corten"), "0.3.0").unwrap();
        let newest = add("0.2.0");
        add("0.1.1");
        assert!(runs("0.2.0"));
        remove(&layout, first).unwrap();
        remove(&layout, newest).unwrap();
        assert!(runs("0.1.1"));

        std::fs::remove_file(&link).unwrap();
        symlink(dir.path().join("0.1.0"), &link).unwrap();
        add("0.2.0");
        assert!(runs("0.1.0"));
    }

    #[test]
    fn a_staged_release_becomes_the_command_on_a_host_with_the_debian_package() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        std::fs::create_dir_all(dir.path().join("etc/alternatives")).unwrap();
        symlink("absent", dir.path().join("etc/alternatives/corten")).unwrap();
        add(&layout, "0.2.0");
        assert!(layout.command_link().is_file());
    }

    #[test]
    fn kubectl_outlasts_the_removal_of_the_release_whose_package_provided_it() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let packaged = add(&layout, "0.2.0");
        add(&layout, "0.3.0");
        let alternatives = dir.path().join("etc/alternatives");
        std::fs::create_dir_all(&alternatives).unwrap();
        for name in ["corten", "corten-kubectl"] {
            let launcher = layout.release_dir("0.2.0").join("bin/corten");
            symlink(launcher, alternatives.join(name)).unwrap();
        }
        remove(&layout, packaged).unwrap();
        let kubectl = layout.command_link().with_file_name("kubectl");
        assert!(std::fs::read_to_string(kubectl).unwrap().ends_with("0.3.0"));
    }

    #[test]
    fn a_version_is_three_numbers_and_never_a_path() {
        for text in ["", "1.2", "1.2.3.4", "../../tmp", "1.2.3/..", "run"] {
            assert!(text.parse::<Version>().is_err(), "{text}");
        }
    }
}
