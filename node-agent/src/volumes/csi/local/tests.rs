//! Tests of local volumes on real loop devices, starting from the states that a crash or a full disk leaves. Needs
//! root.

mod turns;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use super::copy::Freeze;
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
    // This simulates an interrupted expansion: the volume's file has grown, but its file system has not.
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

fn beside(volume: &Volume, name: &str) -> Volume {
    Volume {
        pool: volume.pool.clone(),
        name: name.to_owned(),
    }
}

fn sh(line: &str) -> String {
    crate::volumes::csi::run(std::process::Command::new("sh").args(["-ec", line]), &[0]).unwrap()
}

#[test]
fn a_copy_of_a_mounted_volume_has_unsynced_writes_and_takes_only_the_space_of_its_data() {
    let Fixture { volume, target, .. } = &fixture();
    volume.create(32 * MIB, false, false).unwrap();
    volume.mount(target, &[]).unwrap();
    fs::write(target.join("early"), "data").unwrap();
    let copy = beside(volume, "copy");
    fs::write(copy.state("new"), "what a killed agent has left").unwrap();
    copy.create_from(volume, 32 * MIB, false, true, &|| true)
        .unwrap();
    fs::write(target.join("late"), "the file system is thawed").unwrap();
    // The copy is requested a second time, as it would be after an agent was killed before it reported the finished
    // copy.
    copy.create_from(volume, 32 * MIB, false, true, &|| true)
        .unwrap();
    assert!(copy.image().metadata().unwrap().blocks() * 512 < 8 * MIB);
    sh(&format!("e2fsck -fn {}", copy.image().display()));
    mounts::remove_point(target).unwrap();
    fs::create_dir(target).unwrap();
    copy.mount(target, &[]).unwrap();
    assert_eq!(
        sh(&format!("cd {}; grep -r .", target.display())),
        "early:data"
    );
}

#[test]
fn a_copy_that_does_not_fit_leaves_nothing_and_a_lost_source_gives_no_empty_copy() {
    let Fixture { volume, .. } = &fixture();
    volume.create(40 * MIB, true, false).unwrap();
    fs::write(volume.image(), vec![1; 40 << 20]).unwrap();
    let copy = beside(volume, "copy");
    let error = copy
        .create_from(volume, 40 * MIB, true, true, &|| true)
        .unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    assert!(!copy.image().exists() && !copy.state("new").exists());
    fs::remove_file(volume.image()).unwrap();
    assert!(
        copy.create_from(volume, 16 * MIB, true, true, &|| true)
            .is_err()
    );
}

#[test]
fn a_thin_copy_stops_at_the_headroom_if_another_copy_takes_its_room() {
    let Fixture { volume, target, .. } = &fixture();
    volume.create(16 * MIB, true, false).unwrap();
    fs::write(volume.image(), vec![1; 16 << 20]).unwrap();
    let mut copy = beside(volume, "copy");
    copy.pool.headroom_percent = 25;
    let other = target.join("other");
    let take_room = || other.exists() || fs::write(&other, vec![1; 24 << 20]).is_ok();
    let copied = copy.create_from(volume, 16 * MIB, true, true, &take_room);
    assert_eq!(copied.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
}

#[test]
fn a_block_volume_in_use_is_copied_only_where_files_share_blocks() {
    for is_xfs in [false, true] {
        let Fixture { volume, dir, .. } = &fixture();
        let disk = tempfile::NamedTempFile::new().unwrap();
        if is_xfs {
            let disk = disk.path().display();
            let dir = dir.path().display();
            sh(&format!(
                "truncate -s 300M {disk}; mkfs.xfs -q {disk}; mount -o loop {disk} {dir}"
            ));
            volume.pool.id().unwrap();
        }
        volume.create(16 * MIB, true, false).unwrap();
        let device = sh(&format!(
            "losetup --find --show {}",
            volume.image().display()
        ));
        sh(&format!("echo data | dd of={device} conv=notrunc"));
        let copy = beside(volume, "copy");
        let copied = copy
            .create_from(volume, 16 * MIB, true, true, &|| true)
            .map(|()| fs::read(copy.image()).unwrap()[..4].to_vec());
        let expected = if is_xfs {
            Ok(b"data".to_vec())
        } else {
            Err(std::io::ErrorKind::ResourceBusy)
        };
        assert_eq!(copied.map_err(|it| it.kind()), expected);
    }
}

#[test]
fn a_source_is_thawed_after_a_cancelled_copy_and_after_a_killed_one() {
    let Fixture { volume, target, .. } = &fixture();
    volume.create(32 * MIB, false, false).unwrap();
    volume.mount(target, &[]).unwrap();
    let copy = beside(volume, "copy");
    let record = volume.state("frozen");
    let left = record.with_extension("left");
    let cancel = || fs::copy(&record, &left).is_err();
    assert!(
        copy.create_from(volume, 32 * MIB, false, true, &cancel)
            .is_err()
    );
    assert!(!copy.image().exists() && !record.exists());
    // The `fsfreeze` commands in this test also serve as assertions: freezing fails if the file system is already
    // frozen, and thawing fails if it is not frozen.
    sh(&format!("fsfreeze --freeze {}", target.display()));
    fs::rename(left, record).unwrap();
    volume.pool.thaw_all();
    sh(&format!("! fsfreeze --unfreeze {}", target.display()));
}

#[test]
fn a_freeze_that_does_not_complete_holds_up_only_copies_of_its_volume() {
    let Fixture {
        volume,
        target,
        dir,
    } = &fixture();
    volume.create(16 * MIB, false, true).unwrap();
    volume.mount(target, &[]).unwrap();
    let gate = dir.path().join("gate").display().to_string();
    sh(&format!("mkfifo {gate}"));
    let pause = Duration::from_millis(10);
    let record = volume.state("frozen");
    let slow = Freeze::of(
        &gate,
        &record,
        r#"exec 3<"$2"; flock 3; read -r _ < "$1""#,
        pause,
    );
    // `gate` is a FIFO that the freeze helper opens after it has locked the freeze record. So opening the FIFO for
    // writing blocks until the helper holds that lock.
    let gate = fs::File::create(gate).unwrap();
    let clone = || beside(volume, "copy").create_from(volume, 16 * MIB, false, true, &|| true);
    let failures = [slow.err(), clone().err()].map(|failure| failure.map(|error| error.kind()));
    let other = Freeze::of(
        "",
        &beside(volume, "other").state("frozen"),
        "echo frozen",
        Duration::from_secs(600),
    );
    let stays_mounted = volume.unmount(target).is_err() && mounts::is_mounted(target);
    drop(gate);
    assert_eq!(failures, [Some(std::io::ErrorKind::TimedOut); 2]);
    assert!(other.is_ok() && stays_mounted);
    while record.exists() {
        std::thread::sleep(pause);
    }
    clone().unwrap();
    volume.unmount(target).unwrap();
}

#[test]
fn a_volume_has_at_least_the_inodes_that_mkfs_gives_a_disk_of_its_size() {
    let Fixture { volume, target, .. } = &fixture();
    let inodes = |image: &std::path::Path| -> u64 {
        let line = format!(
            "dumpe2fs -h {} | sed -n 's/^Inode count: *//p'",
            image.display()
        );
        sh(&line).parse().unwrap()
    };
    let disk = target.join("disk");
    for mebibytes in [16, 32, 100, 256, 511, 512, 1024, 10240] {
        sh(&format!(
            "rm -f {0}; mkfs.ext4 -q -E lazy_journal_init=1 {0} {mebibytes}M",
            disk.display()
        ));
        let sized = beside(volume, &mebibytes.to_string());
        sized.create(mebibytes * MIB, false, true).unwrap();
        assert!(inodes(&sized.image()) >= inodes(&disk), "{mebibytes} MiB");
        sized.delete().unwrap();
    }
}
