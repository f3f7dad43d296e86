//! Removes the mounts that a lab's processes leave behind.

use std::path::Path;

use anyhow::{Context, Result};
use nix::mount::{MntFlags, umount2};

/// Unmounts everything below a directory, deepest first.
pub(super) fn unmount_below(dir: &Path) -> Result<()> {
    // First, while the files of loop devices still have their paths.
    corten_node_agent::storage::local::detach_below(dir)?;
    let text = std::fs::read_to_string("/proc/self/mounts")?;
    let mut points: Vec<&str> = text
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .collect();
    points.retain(|point| Path::new(point).starts_with(dir));
    points.sort_by_key(|point| std::cmp::Reverse(point.len()));
    for point in points {
        umount2(Path::new(point), MntFlags::MNT_DETACH)
            .with_context(|| format!("cannot unmount {point}"))?;
    }
    Ok(())
}
