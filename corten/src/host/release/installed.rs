//! The releases that are installed side by side on a host, and the symbolic link of each unit (the daemon or a role)
//! that selects its release. Nothing here starts or stops a process.
//!
//! Invariant: a link always points to a complete release; releases and links both appear by `rename`.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use corten_base::command::packaged;
use corten_node_agent::config::PACKAGED_RUNTIME;

use crate::cluster::roles::Role;
use crate::host::layout::Layout;
use crate::host::remove_path;
use crate::host::units::Unit;

/// Installs the running executable as a release, unless its version is installed already, and returns the version. The OCI
/// runtime and the roles' own programs are installed too if they lie beside it, so that a host runs what a package runs.
pub fn install_running(layout: &Layout) -> Result<String> {
    let version = corten_base::version::version().to_owned();
    let bin = layout.release_dir(&version).join("bin");
    if !bin.join("corten").exists() {
        // Install the `corten` executable last, because its presence marks the release as complete.
        let names = Role::ALL.map(|role| format!("corten-{}", role.name()));
        let names = names.iter().map(String::as_str).chain([PACKAGED_RUNTIME]);
        let beside = names.filter_map(|name| Some((packaged(name)?, name)));
        for (program, name) in beside.chain([(std::env::current_exe()?, "corten")]) {
            install(&program, &bin, name)
                .with_context(|| format!("cannot install the release into {}", bin.display()))?;
        }
    }
    Ok(version)
}

fn install(executable: &Path, bin: &Path, name: &str) -> std::io::Result<()> {
    fs::create_dir_all(bin)?;
    let partial = bin.join("corten.partial");
    remove_path(&partial)?;
    // Use a hard link only if root alone can write the executable. A hard link shares owner and mode, so whoever may
    // write the original could replace what root runs.
    let metadata = fs::metadata(executable)?;
    let only_root_writes = metadata.uid() == 0 && metadata.mode() & 0o022 == 0;
    if !only_root_writes || fs::hard_link(executable, &partial).is_err() {
        // Copy by hand, because `fs::copy` would first give the copy the original's mode.
        let mut copy = File::create_new(&partial)?;
        std::io::copy(&mut File::open(executable)?, &mut copy)?;
        copy.set_permissions(fs::Permissions::from_mode(0o755))?;
        copy.sync_all()?;
    }
    fs::rename(&partial, bin.join(name))?;
    // Remove the temporary name, because `rename` keeps both names if they are hard links to one file, as after an
    // interrupted installation.
    remove_path(&partial)
}

/// Points a unit's link to an installed release. The unit runs it from its next start.
pub fn activate(layout: &Layout, unit: Unit, version: &str) -> Result<()> {
    ensure!(
        !version.contains('/') && layout.release_dir(version).join("bin/corten").is_file(),
        "release {version} is not installed in {}",
        layout.releases_dir().display()
    );
    // Write nothing if the link is already right, because a rollback must succeed even on the full disk that made the
    // upgrade fail.
    if active(layout, unit).is_ok_and(|current| current == version) {
        return Ok(());
    }
    replace_link(&layout.link(unit), &Path::new("..").join(version))
}

/// Whether Corten may set the symbolic link that provides the `corten` command. It may if the link points into the
/// releases directory, as it does when `install.sh` creates it.
///
/// It also may if the link is missing and a Debian package provides the command, because the packaged command does not
/// switch to releases that were installed in another way. Anything else at the link's path is left alone.
pub(super) fn owns_command(layout: &Layout) -> bool {
    match fs::read_link(layout.command_link()) {
        Ok(old) => old.ancestors().nth(3) == Some(&layout.releases_dir()),
        Err(error) => {
            error.kind() == std::io::ErrorKind::NotFound
                && layout.root.join("etc/alternatives/corten").is_symlink()
        }
    }
}

/// Points the link for the `corten` command to the executable of the release `version`.
pub(super) fn move_command(layout: &Layout, version: &str) -> Result<()> {
    link_packaged_commands(layout)?;
    let link = layout.command_link();
    let launcher = layout.release_dir(version).join("bin/corten");
    if fs::read_link(&link).is_ok_and(|old| old == launcher) {
        return Ok(());
    }
    replace_link(&link, &launcher)
}

/// Gives the other commands that a package provides the links that `install.sh` makes for an archive. The package's own
/// links stay with the packaged release, and lead nowhere once that is removed.
fn link_packaged_commands(layout: &Layout) -> Result<()> {
    let cortenctl = layout.link(Unit::Host).join("bin/cortenctl");
    for (command, alternative, target) in [
        ("kubectl", "corten-kubectl", Path::new("corten")),
        ("cortenctl", "cortenctl", cortenctl.as_path()),
    ] {
        let alternative = layout.root.join("etc/alternatives").join(alternative);
        let link = layout.command_link().with_file_name(command);
        if alternative.is_symlink() && link.symlink_metadata().is_err() {
            replace_link(&link, target)?;
        }
    }
    Ok(())
}

fn replace_link(link: &Path, target: &Path) -> Result<()> {
    let dir = link.parent().with_context(|| {
        format!(
            "cannot activate the release: {} has no parent directory",
            link.display()
        )
    })?;
    let replace = || {
        fs::create_dir_all(dir)?;
        let partial = link.with_extension("partial");
        remove_path(&partial)?;
        symlink(target, &partial)?;
        fs::rename(partial, link)?;
        File::open(dir)?.sync_all()
    };
    replace().with_context(|| format!("cannot write the link {}", link.display()))
}

/// The version that a unit's link points to.
pub fn active(layout: &Layout, unit: Unit) -> Result<String> {
    let link = layout.link(unit);
    let target = fs::read_link(&link).with_context(|| format!("cannot read {}", link.display()))?;
    let version = target.file_name().context("the link names no release")?;
    Ok(version.to_string_lossy().into_owned())
}

/// The names of the units that start from a release.
pub fn users(layout: &Layout, version: &str) -> Vec<&'static str> {
    let units = std::iter::once(Unit::Host).chain(Role::ALL.map(Unit::Role));
    let uses = |unit: &Unit| active(layout, *unit).is_ok_and(|active| active == version);
    units.filter(uses).map(Unit::name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_moves_only_to_an_installed_release() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        for version in ["1.0.0", "1.1.0"] {
            let file = dir.path().join(version);
            fs::write(&file, version).unwrap();
            install(&file, &layout.release_dir(version).join("bin"), "corten").unwrap();
            activate(&layout, Unit::Host, version).unwrap();
            assert_eq!(
                fs::read_to_string(layout.launcher(Unit::Host)).unwrap(),
                version
            );
        }
        for version in ["2.0.0", "run/host"] {
            assert!(activate(&layout, Unit::Host, version).is_err());
        }
        assert_eq!(active(&layout, Unit::Host).unwrap(), "1.1.0");
    }
}
