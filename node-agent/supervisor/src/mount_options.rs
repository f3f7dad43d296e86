//! The only way in which the node agent and the supervisor pass file system options to mount(2), with a check of their
//! length. Bind mounts have no such options.
//!
//! Invariant: a file system gets its mount options in full, or is not mounted. The kernel would silently truncate
//! options that are too long.

use std::io;
use std::path::Path;

use nix::mount::MsFlags;

/// The size limit of the options for mount(2), which reads one page, including the final zero byte. No architecture has
/// a smaller page.
const PAGE_BYTES: usize = 4096;

/// Fails if the mount options are too long for mount(2). Also call this for options that are passed to the `mount`
/// program.
pub fn check(options: &str) -> io::Result<()> {
    if options.len() < PAGE_BYTES {
        return Ok(());
    }
    let cause = format!("the mount options must be shorter than {PAGE_BYTES} bytes");
    Err(io::Error::new(io::ErrorKind::InvalidInput, cause))
}

/// The text to append to mount options so that all files appear to have the SELinux `label`. Empty without a label.
pub fn context(label: Option<&str>) -> String {
    label.map_or_else(String::new, |label| format!(",context=\"{label}\""))
}

/// Mounts a file system of the type `kind`. With short arguments it allocates nothing, so it is safe between fork and
/// exec.
pub fn mount(
    source: &str,
    target: &Path,
    kind: &str,
    flags: MsFlags,
    options: &str,
) -> io::Result<()> {
    check(options)?;
    nix::mount::mount(Some(source), target, Some(kind), flags, Some(options))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_do_not_fit_never_reach_the_kernel() {
        let dir = tempfile::tempdir().unwrap();
        let absent = dir.path().join("absent");
        assert!(check(&"a".repeat(PAGE_BYTES - 1)).is_ok());
        let options = "a".repeat(PAGE_BYTES);
        let error = mount("none", &absent, "tmpfs", MsFlags::empty(), &options).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        assert_eq!(error.raw_os_error(), None);
    }
}
