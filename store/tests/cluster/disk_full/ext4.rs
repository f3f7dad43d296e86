//! A small ext4 file system on a loop device, and a thread that plays a program that takes all of its free space.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::mount::{UnmountFlags, unmount};

/// A file system of 512 MiB without blocks that are reserved for root. It stays mounted until this value is dropped.
pub(super) struct Ext4(PathBuf);

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

impl Ext4 {
    pub(super) fn mount(at: &Path) -> Self {
        std::fs::create_dir_all(at).expect("created");
        let image = at.with_extension("ext4");
        let options = ["-q", "-m0", "-b4096"];
        run(Command::new("mkfs.ext4")
            .args(options)
            .arg(&image)
            .arg("512M"));
        let options = ["-o", "loop,errors=remount-ro"];
        run(Command::new("mount").args(options).arg(&image).arg(at));
        Self(at.to_owned())
    }

    /// Reports an error to the file system, which then refuses all writes.
    pub(super) fn turn_read_only(&self) {
        let device = run(Command::new("findmnt").args(["-no", "SOURCE"]).arg(&self.0));
        let name = device.trim_start_matches("/dev/");
        std::fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "test").expect("triggered");
    }

    /// Takes all free space before it returns, and whatever is freed later, until the returned value is dropped.
    pub(super) fn fill(&self) -> Filler {
        let path = self.0.join("filler");
        let file = std::fs::File::create(&path).expect("created");
        let take_all = move || {
            for bytes in [64 << 20, 1 << 20, 4096] {
                let end = || file.metadata().expect("its size").len();
                while fallocate(&file, FallocateFlags::empty(), end(), bytes).is_ok() {}
            }
        };
        take_all();
        let (stop, stopped) = channel::<()>();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout)
            {
                take_all();
            }
        });
        Filler {
            path,
            running: Some((stop, thread)),
        }
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        // The kernel detaches the loop device when the last user of the file system has gone.
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

/// The file and the thread that keep a file system full. Dropping this value frees the space.
pub(super) struct Filler {
    path: PathBuf,
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Drop for Filler {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // A panic of the thread has been printed already.
            let _ = thread.join();
        }
        // The file is gone anyway if its file system was unmounted first.
        let _ = std::fs::remove_file(&self.path);
    }
}
