//! A loss of power for a directory of real files.
//!
//! libc's `fdatasync` is replaced: on a simulation thread it marks the file, in a mode bit that means nothing for files.
//! Invariant: names and marked files survive. Any other file may be empty afterwards, as on XFS.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rand::Rng;

use crate::os;

const SYNCED: u32 = libc::S_ISVTX;

/// Empties each file below `dir` that was never synced, with the probability `loss`. In the others, the boot ID of the
/// real machine is replaced, so that they are records of an earlier boot.
pub fn lose_power(dir: &Path, loss: f64, rng: &mut impl Rng) -> io::Result<()> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let entries = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    for path in paths {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            lose_power(&path, loss, rng)?;
        } else if metadata.is_file() {
            let is_lost = metadata.mode() & SYNCED == 0 && rng.random_bool(loss);
            let text = fs::read_to_string(&path)?.replace(boot.trim(), "an-earlier-boot");
            fs::write(&path, if is_lost { "" } else { &text })?;
        }
    }
    Ok(())
}

#[expect(
    unsafe_code,
    reason = "libc's symbol is replaced, so that the standard library and all crates ask here"
)]
// SAFETY: the signature is libc's, and the calls below take no memory but `status`.
#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(file: libc::c_int) -> libc::c_int {
    if !os::is_simulated() {
        // SAFETY: the same call, with the caller's own argument.
        let answer = unsafe { libc::syscall(libc::SYS_fdatasync, file) };
        return libc::c_int::try_from(answer).unwrap_or(-1);
    }
    let mut status = std::mem::MaybeUninit::<libc::stat>::zeroed();
    // SAFETY: there is room for one `stat`.
    if unsafe { libc::fstat(file, status.as_mut_ptr()) } != 0 {
        return -1;
    }
    // SAFETY: `fstat` has filled it.
    let mode = unsafe { status.assume_init() }.st_mode;
    // SAFETY: it takes only numbers.
    unsafe { libc::fchmod(file, mode | SYNCED) }
}
