//! What is mounted where, as this process sees it, and how to remove directories without deleting through a mount.

pub(crate) mod nfs_table;
mod remote;

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

/// The mount table of the current thread.
const TABLE: &str = "/proc/thread-self/mountinfo";
/// The most passes that `unmount_tree` makes before it returns an error. A mount that is hidden by a mount on a parent
/// directory can be unmounted only in a later pass. The passes run out only if mounts are hidden many levels deep, or
/// if somebody keeps mounting.
const UNMOUNT_PASSES: usize = 16;

/// An entry of the kernel's mount table.
struct Mount {
    point: PathBuf,
    fs_type: String,
    /// What is mounted, such as a device or an NFS share.
    source: PathBuf,
}

impl Mount {
    /// Parses a line of `mountinfo`. It is taken as bytes, so that a path that is not UTF-8 does not hide the mount.
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ');
        let point = unescape(fields.nth(4)?);
        let mut rest = fields.skip_while(|field| *field != b"-").skip(1);
        Some(Self {
            point,
            fs_type: String::from_utf8_lossy(rest.next().unwrap_or_default()).into_owned(),
            source: unescape(rest.next().unwrap_or_default()),
        })
    }
}

/// All mounts that this thread sees.
fn table() -> io::Result<Vec<Mount>> {
    let text = std::fs::read(TABLE)?;
    let lines = text.split(|byte| *byte == b'\n');
    Ok(lines.filter_map(Mount::parse).collect())
}

/// All mount points that this thread sees. A path appears once for each mount stacked on it. The list is empty if the
/// mount table cannot be read.
fn points() -> Vec<PathBuf> {
    let mounts = table().unwrap_or_default();
    mounts.into_iter().map(|mount| mount.point).collect()
}

/// Resolves the symbolic links in the parent of `path`, which gives the path as the kernel's mount table lists it. The
/// last component is not accessed, because a broken mount may block.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Whether `path` is a mount point. Pods decide how long the mount table is, so the table is read only on kernels
/// without `openat2` (before 5.6).
pub fn is_mounted(path: &Path) -> bool {
    match open_without_crossing(path) {
        Ok(()) | Err(Errno::NOENT) => false,
        Err(Errno::XDEV) => true,
        Err(_) => resolved(path).is_ok_and(|path| points().contains(&path)),
    }
}

/// Opens `path` without crossing into another mount, and so fails with `EXDEV` at a mount point. Unlike `statx`, this
/// never asks the mounted file system, which may be broken.
fn open_without_crossing(path: &Path) -> Result<(), Errno> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let parent = rustix::fs::open(parent, flags, Mode::empty())?;
    let flags = flags | OFlags::NOFOLLOW;
    rustix::fs::openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV).map(drop)
}

/// Unmounts everything at and below `root`, deepest first. Succeeds only once the kernel lists nothing there.
/// The sources of bind mounts keep what is mounted in them. A dead server delays this by seconds at most.
pub fn unmount_tree(root: &Path) -> io::Result<()> {
    let root = match resolved(root) {
        Ok(root) => root,
        Err(error) => return ignore_absent(Err(error)),
    };
    for _ in 0..UNMOUNT_PASSES {
        let mut mounted = table()?;
        mounted.retain(|mount| mount.point.starts_with(&root));
        if mounted.is_empty() {
            return Ok(());
        }
        unmount_once(&mounted);
    }
    Err(io::Error::other(format!(
        "cannot unmount all that is below {}",
        root.display()
    )))
}

/// Tries once to unmount each of `mounts`, deepest first.
fn unmount_once(mounts: &[Mount]) {
    let remote = mounts.iter().filter(|mount| mount.is_remote());
    let remote: BTreeSet<&Path> = remote.map(|mount| mount.point.as_path()).collect();
    let mut points = Vec::from_iter(mounts.iter().map(|mount| mount.point.clone()));
    points.sort();
    stop_propagation(&points);
    for point in points.iter().rev() {
        // A mount inside a remote mount goes away with the outer one. Looking up its path would need the server.
        let is_inside = point.ancestors().skip(1).any(|it| remote.contains(it));
        if is_inside || (remote.contains(point.as_path()) && remote::unmount(point)) {
            continue;
        }
        // Errors are ignored. The call fails for a hidden mount, and for a mount that propagation has already removed.
        let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
}

/// Turns the mounts in `sorted` into slave mounts, in preparation for unmounting them. A bind mount is a peer of its
/// source, so unmounting a mount inside it would otherwise also unmount that mount in the source. The change is applied
/// recursively from the outermost mounts, because pods control the paths inside them.
fn stop_propagation(sorted: &[PathBuf]) {
    let mut rest = sorted;
    while let [outer, ..] = rest {
        let (tree, after) = rest.split_at(rest.partition_point(|it| it.starts_with(outer)));
        if tree.last() != Some(outer) {
            let none = None::<&str>;
            let flags = MsFlags::MS_SLAVE | MsFlags::MS_REC;
            let _ = mount(none, outer, none, flags, none);
        }
        rest = after;
    }
}

/// Deletes a directory tree, after unmounting everything in it. Nobody else may be mounting there.
pub fn remove_tree(root: &Path) -> io::Result<()> {
    unmount_tree(root)?;
    ignore_absent(crate::tree::remove(root))
}

/// Unmounts a mount point, and removes the file or the empty directory that it was on.
pub fn remove_point(point: &Path) -> io::Result<()> {
    unmount_tree(point)?;
    ignore_absent(match std::fs::remove_dir(point) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => std::fs::remove_file(point),
        other => other,
    })
}

/// Treats `NotFound` as success.
pub(crate) fn ignore_absent(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Mount points below a directory, deepest first, so that they can be unmounted in order.
pub fn below(directory: &Path) -> Vec<PathBuf> {
    let directory = &resolved(directory).unwrap_or_else(|_| directory.to_owned());
    let mut found: Vec<PathBuf> = points()
        .into_iter()
        .filter(|point| point.starts_with(directory) && point != directory)
        .collect();
    found.sort_by_key(|point| std::cmp::Reverse(point.components().count()));
    found
}

/// Whether another file system than its parent's is mounted at a directory.
pub fn is_file_system(dir: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let device = |path: &Path| path.symlink_metadata().map(|meta| meta.dev());
    match (device(dir), dir.parent().map(device)) {
        (Ok(own), Some(Ok(parent))) => own != parent,
        _ => false,
    }
}

/// The source and the mount point of the mount that contains `path`, such as `/dev/vdb on /var`. `None` if `path`
/// cannot be resolved.
pub fn describe(path: &Path) -> Option<String> {
    let path = path.canonicalize().ok()?;
    let table = std::fs::read(TABLE).ok()?;
    describe_in(&String::from_utf8_lossy(&table), &path)
}

/// Describes the mount that contains `path`, from the text of `mountinfo`. The agent binds some of its directories onto
/// themselves, so the outermost mount of the same device around `path` is named.
fn describe_in(mountinfo: &str, path: &Path) -> Option<String> {
    let around = mountinfo.lines().filter_map(|line| {
        let (head, tail) = line.split_once(" - ")?;
        let device = head.split(' ').nth(2)?;
        let point = unescape(head.split(' ').nth(4)?);
        let source = unescape(tail.split(' ').nth(1)?);
        path.starts_with(&point).then_some((point, device, source))
    });
    let mut around = Vec::from_iter(around);
    around.sort_by_key(|(point, ..)| point.components().count());
    let (_, innermost, _) = around.last()?;
    let (point, _, source) = around.iter().find(|(_, device, _)| device == innermost)?;
    Some(format!("{} on {}", source.display(), point.display()))
}

/// The propagation type of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountPropagation {
    /// The mount point of the mount that contains the path in question.
    pub point: PathBuf,
    /// Whether the mount is shared, so that mount events propagate to and from its peer group.
    pub shared: bool,
    /// Whether the mount is a slave, so that mount events propagate to it from its master only.
    pub slave: bool,
}

/// The propagation type of the mount that contains `path`.
pub fn propagation_of(path: &Path) -> std::io::Result<MountPropagation> {
    let path = path.canonicalize()?;
    let table = std::fs::read(TABLE)?;
    propagation_in(&String::from_utf8_lossy(&table), &path)
        .ok_or_else(|| std::io::Error::other(format!("{} is on no mount", path.display())))
}

/// Finds the propagation type of the mount that contains `path`, in the text of `mountinfo`. Of several mounts stacked
/// on one point, the last counts.
fn propagation_in(mountinfo: &str, path: &Path) -> Option<MountPropagation> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (head, _) = line.split_once(" - ")?;
        let mut fields = head.split(' ');
        let point = unescape(fields.nth(4)?);
        let tags: Vec<&str> = fields.skip(1).collect();
        let has = |tag: &str| tags.iter().any(|known| known.starts_with(tag));
        path.starts_with(&point).then(|| MountPropagation {
            shared: has("shared:"),
            slave: has("master:"),
            point,
        })
    });
    // `max_by_key` returns the last of equal elements, which is the topmost of stacked mounts.
    mounts.max_by_key(|mount| mount.point.components().count())
}

/// Decodes a path from `mountinfo`, where the kernel writes blanks, tabs, newlines and backslashes as a backslash and
/// three octal digits.
fn unescape(text: impl AsRef<[u8]>) -> PathBuf {
    let mut rest = text.as_ref();
    let mut out = Vec::with_capacity(rest.len());
    while let [first, tail @ ..] = rest {
        let digits = tail
            .get(..3)
            .and_then(|digits| std::str::from_utf8(digits).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match escaped.filter(|_| *first == b'\\') {
            Some(byte) => {
                out.push(byte);
                rest = &tail[3..];
            }
            None => {
                out.push(*first);
                rest = tail;
            }
        }
    }
    PathBuf::from(std::ffi::OsString::from_vec(out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_that_a_path_is_on() {
        let text = "27 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
                    30 27 0:25 / /data rw shared:3 - tmpfs none rw\n\
                    31 30 0:26 / /data/a\\040b rw master:3 - tmpfs none rw\n\
                    32 31 0:27 / /data/a\\040b rw shared:4 master:3 - tmpfs none rw\n";
        let of = |path: &str| {
            let found = propagation_in(text, Path::new(path)).expect("a mount");
            (found.point.display().to_string(), found.shared, found.slave)
        };
        assert_eq!(of("/etc"), ("/".to_owned(), false, false));
        assert_eq!(of("/data/x"), ("/data".to_owned(), true, false));
        assert_eq!(of("/data/a b/c"), ("/data/a b".to_owned(), true, true));
        assert_eq!(of("/database"), ("/".to_owned(), false, false));
    }

    #[test]
    fn a_disk_is_named_by_its_device_and_its_outermost_mount_point() {
        let text = "27 1 254:0 / / rw - ext4 /dev/vda rw\n\
                    30 27 254:16 / /var rw - ext4 /dev/vdb rw\n\
                    31 30 254:16 /lib/kubelet /var/lib/kubelet rw shared:3 - ext4 /dev/vdb rw\n";
        let of = |path: &str| describe_in(text, Path::new(path)).expect("a mount");
        assert_eq!(of("/var/lib/kubelet"), "/dev/vdb on /var");
        assert_eq!(of("/etc"), "/dev/vda on /");
    }

    #[test]
    fn a_removal_stops_at_a_mount_that_nobody_has_unmounted() {
        let dir = tempfile::tempdir().expect("temp dir");
        let at = |name| dir.path().join(name);
        for path in ["data", "pod/a/point"] {
            std::fs::create_dir_all(at(path)).expect("directory");
        }
        std::fs::write(at("data/kept"), "").expect("file");
        rustix::mount::mount_bind(at("data"), at("pod/a/point")).expect("tests run as root");
        let removed = crate::tree::remove(&at("pod"));
        unmount_tree(dir.path()).expect("unmounted");
        let error = removed.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
        assert!(error.to_string().contains("/pod/a/point "), "{error}");
        assert!(at("data/kept").exists());
    }

    /// Regression: before deleting a directory tree, the agent unmounted only those mounts that were directly below its
    /// root and on another device. The deletion could then reach into the remaining mounts.
    #[test]
    fn removing_a_tree_never_deletes_through_a_mount() {
        let dir = tempfile::tempdir().expect("temp dir");
        let at = |name| dir.path().join(name);
        for point in ["pod/volumes/a", "pod/volumes/b/c d/e", "pod/volumes/b"] {
            for path in [at("data"), at(point)] {
                std::fs::create_dir_all(path).expect("directory");
            }
            rustix::mount::mount_bind(at("data"), at(point)).expect("tests run as root");
        }
        std::fs::write(at("data/kept"), "").expect("file");
        std::os::unix::fs::symlink("pod", at("link")).expect("link");
        assert!(below(&at("link/volumes")).len() >= 3);
        remove_tree(&at("link/volumes")).expect("removed");
        assert!(at("data/kept").exists() && !at("pod/volumes").exists());
    }

    #[test]
    fn a_mount_point_is_recognized_without_the_mount_table() {
        let dir = tempfile::tempdir().expect("temp dir");
        let at = |name| dir.path().join(name);
        std::fs::create_dir_all(at("pod/point")).expect("directory");
        std::fs::write(at("pod/file"), "").expect("file");
        std::os::unix::fs::symlink("pod", at("link")).expect("link");
        std::os::unix::fs::symlink("point", at("pod/alias")).expect("link");
        for point in ["pod/point", "pod/file"] {
            rustix::mount::mount_bind(at(point), at(point)).expect("tests run as root");
        }
        let names = [
            "pod/point",
            "pod/file",
            "link/point",
            "pod",
            "pod/alias",
            "pod/absent",
        ];
        let found = names.map(|name| is_mounted(&at(name)));
        let opened = open_without_crossing(&at("pod/point"));
        unmount_tree(dir.path()).expect("unmounted");
        assert_eq!(found, [true, true, true, false, false, false]);
        assert_eq!(opened, Err(Errno::XDEV));
    }

    #[test]
    fn escapes() {
        assert_eq!(unescape("/a\\040b\\134"), Path::new("/a b\\"));
        assert_eq!(unescape("/plain\\"), Path::new("/plain\\"));
    }
}
