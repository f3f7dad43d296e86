//! Local volumes on real loop devices, from the states that a crash or a full disk leaves. Needs root.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::pool::{Pool, Volume};
use crate::host::mounts;

const MIB: u64 = 1 << 20;

/// A volume in a pool of 64 MiB, and a directory to mount it at.
struct Fixture {
    volume: Volume,
    target: PathBuf,
    dir: tempfile::TempDir,
}

fn fixture() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    rustix::mount::mount(
        "tmpfs",
        dir.path(),
        "tmpfs",
        rustix::mount::MountFlags::empty(),
        c"size=64m",
    )
    .unwrap();
    let pool = Pool {
        dir: dir.path().join("pool"),
        headroom_percent: 0,
    };
    pool.id().unwrap();
    let target = dir.path().join("mount");
    fs::create_dir(&target).unwrap();
    Fixture {
        volume: Volume {
            pool,
            name: "v".to_owned(),
        },
        target,
        dir,
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        super::detach_below(self.dir.path()).unwrap();
        mounts::unmount_tree(self.dir.path()).unwrap();
    }
}

#[test]
fn an_interrupted_creation_starts_over_and_an_interrupted_growth_is_finished() {
    let Fixture { volume, target, .. } = &fixture();
    fs::write(volume.state("new"), "half of a file system").unwrap();
    volume.create(16 * MIB, false, false).unwrap();
    volume.mount(target, &[]).unwrap();
    assert_eq!(fs::read_dir(target).unwrap().count(), 0);
    fs::write(target.join("kept"), "data").unwrap();
    let large = vec![1; 20 << 20];
    assert!(fs::write(target.join("large"), &large).is_err());
    // The file has grown, the file system has not.
    volume.grow(40 * MIB).unwrap();
    mounts::remove_point(target).unwrap();
    volume.detach().unwrap();
    fs::create_dir(target).unwrap();
    volume.mount(target, &[]).unwrap();
    volume.resize_mounted().unwrap();
    assert!(volume.image().metadata().unwrap().blocks() * 512 >= 40 * MIB);
    fs::write(target.join("large"), &large).unwrap();
    assert_eq!(fs::read(target.join("kept")).unwrap(), b"data");
}

#[test]
fn a_lost_file_or_disk_is_an_error_and_never_an_empty_volume() {
    let Fixture { volume, .. } = &fixture();
    let pool = volume.pool.id().unwrap();
    volume.create(16 * MIB, true, false).unwrap();
    fs::remove_file(volume.image()).unwrap();
    assert!(volume.create(16 * MIB, true, false).is_err());
    volume.check_pool(&pool).unwrap();
    fs::remove_dir_all(&volume.pool.dir).unwrap();
    assert!(
        volume
            .check_pool(&pool)
            .unwrap_err()
            .to_string()
            .contains("replaced")
    );
}

#[test]
fn a_full_disk_refuses_growth_but_not_deletion() {
    let Fixture { volume, target, .. } = &fixture();
    let size = || volume.pool.size(["v"].into_iter()).unwrap();
    let before = size();
    assert!(volume.create(100 * MIB, true, false).is_err());
    volume.create(32 * MIB, true, false).unwrap();
    assert_eq!(size(), before, "volumes do not change the size of the pool");
    assert!(fs::write(target.join("filler"), vec![0; 40 << 20]).is_err());
    assert!(volume.grow(33 * MIB).is_err());
    assert_eq!(volume.size().unwrap(), 32 * MIB);
    volume.delete().unwrap();
    volume
        .create(100 * MIB, true, true)
        .expect("a thin volume reserves nothing");
}
