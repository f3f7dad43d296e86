//! Removes a lab's directory with the mounts that its processes leave behind.

use std::path::Path;

use anyhow::{Context, Result};

/// Unmounts everything below a lab's directory, then deletes the directory. Deletes nothing if an unmount fails,
/// because a mount may lead to a volume's data, and the lab's `plan.json` is needed to try again.
pub(super) fn remove_directory(dir: &Path) -> Result<()> {
    // Detach loop devices before unmounting, while their backing files can still be found by their paths.
    corten_node_agent::volumes::csi::local::detach_below(dir)?;
    crate::host::detach::unmount_below(&[dir])?;
    corten_node_agent::tree::remove(dir).context("cannot remove the lab's folder")
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount};

    use super::*;

    /// A mount below a shared bind mount appears twice in the mount table, but one unmount removes both entries.
    /// Removing the lab must cope with that, and must not delete the mounted data.
    #[test]
    fn a_lab_with_shared_mounts_is_removed_without_what_they_lead_to() {
        let temp = tempfile::tempdir().unwrap();
        let at = |name: &str| temp.path().join(name);
        let lab = at("lab");
        let pods = at("lab/h1/pods");
        let data = at("data");
        let apply = |source: &Path, target: &Path, flags| {
            std::fs::create_dir_all(target).unwrap();
            mount(Some(source), target, None::<&str>, flags, None::<&str>).expect("needs root");
        };
        corten_base::pki::write_public(&data.join("kept"), "").unwrap();
        apply(temp.path(), temp.path(), MsFlags::MS_BIND);
        apply(temp.path(), temp.path(), MsFlags::MS_SHARED);
        apply(&pods, &pods, MsFlags::MS_BIND);
        for name in ["a", "with blank"] {
            apply(&data, &pods.join(name), MsFlags::MS_BIND);
        }
        let removed = remove_directory(&lab);
        corten_node_agent::host::mounts::unmount_tree(temp.path()).unwrap();
        removed.unwrap();
        assert!(!lab.exists() && data.join("kept").exists());
    }
}
