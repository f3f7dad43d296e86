//! Measures a pod's ephemeral storage: writable layers, logs, emptyDir volumes and the files that the agent mounts.
//! Read-only; blocks while it walks the files.

pub mod store;

use std::collections::{BTreeMap, HashSet};
use std::ffi::CStr;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use corten_api::rules;
use k8s_openapi::api::core::v1::Pod;
use rustix::fs::Stat;

use crate::paths::Paths;
use crate::supervisor::record::ContainerDir;
use crate::traits::PodRef;
use crate::tree::{self, Bounds};

/// Allocated bytes and inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub bytes: i64,
    pub inodes: i64,
}

impl std::ops::Add for DiskUsage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }
}

impl std::iter::Sum for DiskUsage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), std::ops::Add::add)
    }
}

/// The disk usage of one container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerDisk {
    /// The usage of the writable layer of the container's latest run. The layers of earlier runs do not count, because
    /// they are removed before any eviction for disk pressure.
    pub root: DiskUsage,
    /// The usage of the logs of all the container's runs that are kept.
    pub logs: DiskUsage,
}

/// The disk usage of one pod. Memory-backed volumes count as memory instead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodDisk {
    pub containers: BTreeMap<String, ContainerDisk>,
    pub volumes: BTreeMap<String, DiskUsage>,
    /// The usage of the pod's `/etc/hosts` and the files beside it, which containers can write to.
    pub etc: DiskUsage,
    /// Whether the pod has too many files or directory levels to measure. If so, the pod uses more than the other
    /// fields say.
    pub is_incomplete: bool,
}

impl PodDisk {
    /// Measures a pod's disk usage by walking all its files. Blocks while it does so.
    fn measure(paths: &Paths, pod: &Pod) -> Self {
        let reference = PodRef::of(pod);
        let dir = paths.pod_dir(&reference.uid);
        let logs = paths.pod_logs(&reference);
        let mut bounds = Bounds::MEASURING;
        let containers = rules::container::containers(pod)
            .into_iter()
            .map(|(_, spec)| {
                let runs = dir.join("containers").join(&spec.name);
                let latest = newest(&runs).map(|run| written_by(&run, &mut bounds));
                let disk = ContainerDisk {
                    root: latest.unwrap_or_default(),
                    logs: below(&logs.join(&spec.name), &mut bounds),
                };
                (spec.name, disk)
            })
            .collect();
        let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
        let on_disk = volumes.filter(|volume| {
            let empty = volume.empty_dir.as_ref();
            empty.is_some_and(|empty| empty.medium.as_deref().unwrap_or_default().is_empty())
        });
        let volumes = on_disk.map(|volume| {
            let taken = below(
                &crate::paths::volume_dir(&dir, "empty-dir", &volume.name),
                &mut bounds,
            );
            (volume.name.clone(), taken)
        });
        Self {
            containers,
            volumes: volumes.collect(),
            etc: below(&dir.join("etc"), &mut bounds),
            is_incomplete: bounds.are_reached(),
        }
    }

    pub fn total(&self) -> DiskUsage {
        let containers = self.containers.values().map(|disk| disk.root + disk.logs);
        containers
            .chain(self.volumes.values().copied())
            .chain([self.etc])
            .sum()
    }
}

/// The disk usage of the files that one run of a container has written outside the pod's volumes. Blocks while it walks
/// the files.
fn written_by(run: &Path, bounds: &mut Bounds) -> DiskUsage {
    let termination_log = ContainerDir(run.to_owned()).termination_log();
    below(&run.join("upper"), bounds)
        + below(&run.join("volumes"), bounds)
        + below(&termination_log, bounds)
}

/// The directory of a container's latest run.
fn newest(runs: &Path) -> Option<PathBuf> {
    let entries = std::fs::read_dir(runs).ok()?.flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    Some(runs.join(numbers.max()?.to_string()))
}

/// The usage of a file or a tree, like `du -x`: symlinks are not followed and hard links count once. Files deleted
/// meanwhile are skipped.
fn below(directory: &Path, bounds: &mut Bounds) -> DiskUsage {
    // A mount on `directory` does not use the node's disk, and its file system may hang.
    if crate::host::mounts::is_mounted(directory) {
        return DiskUsage::default();
    }
    let Ok(top) = rustix::fs::lstat(directory) else {
        return DiskUsage::default();
    };
    let mut usage = Usage {
        total: of(&top),
        top,
        linked: HashSet::new(),
    };
    // After an error in the walk, the total so far is a lower bound, which is still useful.
    let _ = tree::walk(directory, bounds, &mut usage);
    usage.total
}

struct Usage {
    top: Stat,
    total: DiskUsage,
    /// The inodes with several hard links that have already been counted.
    linked: HashSet<u64>,
}

impl tree::Visitor for Usage {
    fn entry(&mut self, _: BorrowedFd<'_>, _: &CStr, stat: &Stat) -> std::io::Result<bool> {
        let is_linked = stat.st_nlink > 1 && !tree::is_directory(stat);
        let counts =
            stat.st_dev == self.top.st_dev && (!is_linked || self.linked.insert(stat.st_ino));
        if counts {
            self.total = self.total + of(stat);
        }
        Ok(counts)
    }
}

fn of(stat: &Stat) -> DiskUsage {
    DiskUsage {
        // `st_blocks` counts units of 512 bytes, whatever the file system's block size is.
        bytes: stat.st_blocks.saturating_mul(512),
        inodes: 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn below(directory: &Path) -> DiskUsage {
        let mut bounds = Bounds::MEASURING;
        super::below(directory, &mut bounds)
    }

    #[test]
    fn a_measurement_ends_at_its_bounds() {
        let dir = tempfile::tempdir().expect("temp dir");
        tree::tests::nest(dir.path(), 3);
        for (depth, entries_left, inodes, is_incomplete) in
            [(3, 10, 10, false), (2, 10, 7, true), (3, 5, 5, true)]
        {
            let mut bounds = Bounds {
                depth,
                entries_left,
            };
            assert_eq!(super::below(dir.path(), &mut bounds).inodes, inodes);
            assert_eq!(bounds.are_reached(), is_incomplete);
        }
    }

    #[test]
    fn files_count_however_long_their_paths_are() {
        let dir = tempfile::tempdir().expect("temp dir");
        tree::tests::nest(dir.path(), 200);
        assert_eq!(below(dir.path()).inodes, 601);
    }

    #[test]
    fn only_allocated_blocks_count_and_hard_links_count_once() {
        let dir = tempfile::tempdir().expect("temp dir");
        let root = dir.path().join("root");
        std::fs::create_dir_all(root.join("a/b")).expect("directories");
        let empty = below(&root);
        assert_eq!(empty.inodes, 3);
        let file = root.join("a/file");
        std::fs::write(&file, vec![1; 1 << 20]).expect("a file");
        std::fs::File::open(&file)
            .and_then(|f| f.sync_all())
            .expect("on disk");
        std::fs::hard_link(&file, root.join("a/b/same")).expect("a second name");
        std::os::unix::fs::symlink("/", root.join("link")).expect("a link");
        let sparse = std::fs::File::create(root.join("sparse")).expect("a file");
        sparse.set_len(1 << 40).expect("a sparse file");
        let taken = below(&root);
        assert_eq!(taken.inodes, 6);
        let written = taken.bytes - empty.bytes;
        assert!((1 << 20..2 << 20).contains(&written), "{written}");
        assert_eq!(below(&dir.path().join("absent")), DiskUsage::default());
    }
}
