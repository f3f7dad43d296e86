//! A FUSE mount whose server never answers, which behaves like an NFS mount whose server is gone. It needs root.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// The size of the buffer for one request. The kernel refuses a read into a buffer that a write request would not fit.
const REQUEST_BYTES: usize = 64 << 10;
/// The size of the answer to `FUSE_INIT`: a `fuse_out_header` and a `fuse_init_out` of `linux/fuse.h`.
const INIT_ANSWER_BYTES: u32 = 16 + 64;

/// A mount on which every call waits. Dropping it unmounts it, and makes the waiting calls fail.
pub struct HungMount {
    point: PathBuf,
    device: File,
}

impl HungMount {
    /// The FUSE opcode of the request to look up a name in a directory.
    pub const LOOKUP: u32 = 1;
    /// The FUSE opcode of the request for the file system's statistics.
    pub const STATFS: u32 = 17;

    /// Mounts the file system at `point`, which is created if it is missing.
    pub fn at(point: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(point)?;
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .custom_flags(nix::libc::O_NONBLOCK);
        let device = options.open("/dev/fuse")?;
        let descriptor = device.as_raw_fd();
        let data = format!("fd={descriptor},rootmode=40000,user_id=0,group_id=0,allow_other");
        mount(
            Some("hung"),
            point,
            Some("fuse"),
            MsFlags::empty(),
            Some(data.as_str()),
        )?;
        let point = point.to_owned();
        let hung = Self { point, device };
        hung.answer_init()?;
        Ok(hung)
    }

    /// Reads the waiting requests without answering them, and returns their opcodes. From then on not even SIGKILL ends
    /// their callers, as with sshfs after its connection has died.
    pub fn take_requests(&self) -> Vec<u32> {
        let requests = std::iter::from_fn(|| self.read_request().ok());
        requests
            .map(|request| u32::from_ne_bytes([request[4], request[5], request[6], request[7]]))
            .collect()
    }

    /// Answers the kernel's first request with the protocol version 7.31 and no features. Before that answer, the
    /// kernel passes on no other request.
    fn answer_init(&self) -> io::Result<()> {
        let request = self.read_request()?;
        let mut answer = Vec::from(INIT_ANSWER_BYTES.to_ne_bytes());
        answer.extend(0_i32.to_ne_bytes());
        // The answer repeats the request's ID.
        answer.extend(&request[8..16]);
        answer.extend(7_u32.to_ne_bytes());
        answer.extend(31_u32.to_ne_bytes());
        answer.resize(INIT_ANSWER_BYTES as usize, 0);
        (&self.device).write_all(&answer)
    }

    fn read_request(&self) -> io::Result<Vec<u8>> {
        let mut request = vec![0; REQUEST_BYTES];
        let length = (&self.device).read(&mut request)?;
        request.truncate(length);
        Ok(request)
    }
}

impl Drop for HungMount {
    fn drop(&mut self) {
        let _ = umount2(&self.point, MntFlags::MNT_DETACH);
    }
}
