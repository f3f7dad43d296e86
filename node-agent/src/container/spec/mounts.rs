//! Builds the mount list of a container: the standard file systems, the pod's own files, then volumes by depth. The
//! code is pure, so sub-paths must already be resolved to host paths.

use std::path::{Path, PathBuf};

use oci_spec::runtime::Mount;

/// The mount option for bidirectional propagation.
pub const SHARED: &str = "rshared";
/// The option for a recursive read-only mount. The supervisor applies it, so the OCI runtime never sees it.
pub const READ_ONLY_BELOW: &str = "rro";
/// The option for an ID-mapped mount. The supervisor applies it, so the OCI runtime never sees it.
pub const MAPPED: &str = "idmap";
/// The option that lifts the `noexec` of the source's mount, and no other restriction.
pub const EXECUTABLE: &str = "exec";

/// One volume mount, ready for the runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindMount {
    pub host_path: PathBuf,
    pub container_path: String,
    pub read_only: bool,
    /// Whether the mount is recursively read-only, including the mounts below it.
    pub read_only_below: bool,
    pub propagation: Propagation,
    /// Whether the files come from an image: an image volume, or the copy for an image's `VOLUME`.
    pub is_from_image: bool,
    pub is_empty_dir: bool,
    /// Whether the files get the SELinux label of the container.
    pub takes_label: bool,
}

/// Mount propagation between host and container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Propagation {
    #[default]
    None,
    HostToContainer,
    Bidirectional,
}

impl Propagation {
    /// Parses a volume mount's `mountPropagation`. An absent value means no propagation.
    pub fn of(text: Option<&str>) -> Self {
        match text {
            Some("HostToContainer") => Self::HostToContainer,
            Some("Bidirectional") => Self::Bidirectional,
            _ => Self::None,
        }
    }

    fn option(self) -> &'static str {
        match self {
            Self::None => "rprivate",
            Self::HostToContainer => "rslave",
            Self::Bidirectional => SHARED,
        }
    }
}

/// Files of the pod that show up in each container, unless a volume is mounted over them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodFiles {
    pub hosts: PathBuf,
    pub hostname: PathBuf,
    pub resolv_conf: PathBuf,
    pub shm: PathBuf,
}

/// The properties of a container that determine the options of its mounts.
#[derive(Clone, Copy, Debug)]
pub struct MountOptions {
    pub privileged: bool,
    pub read_only_root: bool,
    /// The container has a user namespace, so host files need ID-mapped mounts.
    pub mapped: bool,
    /// Whether files from images are mounted with `nodev`, as `devices::images_are_nodev` decides.
    pub images_nodev: bool,
}

/// All mounts of a container, in the order in which they are mounted.
pub fn list(
    files: &PodFiles,
    termination: Option<(&Path, &str)>,
    volumes: &[BindMount],
    options: MountOptions,
) -> Vec<Mount> {
    let mut mounts = standard(options);
    let taken = |path: &str| {
        volumes
            .iter()
            .any(|mount| clean(&mount.container_path) == path)
    };
    let access = if options.read_only_root { "ro" } else { "rw" };
    let bind = |source: &Path, destination: &str, more: &[&str]| {
        let mut words = vec!["rbind"];
        // Leave `rw` out. With it, runc since 1.2 clears the `ro`, `nosuid`, `nodev` and `noexec` of the source's
        // mount.
        words.extend(more.iter().filter(|it| **it != "rw"));
        // `/dev/shm` is not ID-mapped. Anybody may write to it, whoever its owner is, and old kernels cannot map a
        // tmpfs.
        words.extend((options.mapped && source != files.shm).then_some(MAPPED));
        mount("bind", source, destination, &words)
    };
    for (path, source, access) in [
        ("/dev/shm", &files.shm, "rw"),
        ("/etc/hosts", &files.hosts, access),
        ("/etc/hostname", &files.hostname, access),
        ("/etc/resolv.conf", &files.resolv_conf, access),
    ] {
        if !taken(path) {
            mounts.push(bind(source, path, &["rprivate", access]));
        }
    }
    let mut volumes: Vec<&BindMount> = volumes.iter().collect();
    // Mount parents before their children. The sort is stable, so mounts of equal depth keep the pod's order.
    volumes.sort_by_key(|mount| clean(&mount.container_path).matches('/').count());
    for mount in volumes {
        let access = match (mount.read_only_below, mount.read_only) {
            (true, _) => READ_ONLY_BELOW,
            (false, true) => "ro",
            (false, false) => "rw",
        };
        let mut words = vec![mount.propagation.option(), access];
        words.extend((mount.is_from_image && options.images_nodev).then_some("nodev"));
        // Allow execution from image files and emptyDirs. They lie in the agent's data directory, and hardened hosts
        // mount `/var` with `noexec`.
        words.extend((mount.is_from_image || mount.is_empty_dir).then_some(EXECUTABLE));
        mounts.push(bind(&mount.host_path, &mount.container_path, &words));
    }
    if let Some((source, path)) = termination {
        mounts.push(bind(source, path, &["rprivate", "rw"]));
    }
    mounts
}

fn clean(path: &str) -> String {
    let parts: Vec<&str> = path
        .split('/')
        .filter(|part| !part.is_empty() && *part != ".")
        .collect();
    format!("/{}", parts.join("/"))
}

/// A mount of a file system of the type `kind`.
pub fn mount(kind: &str, source: &Path, destination: &str, options: &[&str]) -> Mount {
    let mut mount = Mount::default();
    mount
        .set_typ(Some(kind.to_owned()))
        .set_source(Some(source.to_owned()))
        .set_destination(destination.into())
        .set_options(Some(options.iter().map(|&word| word.to_owned()).collect()));
    mount
}

fn standard(options: MountOptions) -> Vec<Mount> {
    let access = if options.privileged { "rw" } else { "ro" };
    let pts = [
        "nosuid",
        "noexec",
        "newinstance",
        "ptmxmode=0666",
        "mode=0620",
        "gid=5",
    ];
    let mounts: [(_, _, &[&str]); 6] = [
        ("proc", "/proc", &["nosuid", "noexec", "nodev"]),
        (
            "tmpfs",
            "/dev",
            &["nosuid", "strictatime", "mode=755", "size=65536k"],
        ),
        ("devpts", "/dev/pts", &pts),
        ("mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"]),
        ("sysfs", "/sys", &["nosuid", "noexec", "nodev", access]),
        (
            "cgroup",
            "/sys/fs/cgroup",
            &["nosuid", "noexec", "nodev", "relatime", access],
        ),
    ];
    mounts
        .map(|(kind, path, words)| mount(kind, kind.as_ref(), path, words))
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_replace_pod_files_and_nest() {
        let mount = |path: &str| BindMount {
            host_path: "/h".into(),
            container_path: path.to_owned(),
            read_only: false,
            read_only_below: false,
            propagation: Propagation::None,
            is_from_image: false,
            is_empty_dir: false,
            takes_label: false,
        };
        let options = MountOptions {
            privileged: false,
            read_only_root: false,
            mapped: false,
            images_nodev: true,
        };
        let volumes = [mount("/a/b/c"), mount("/etc/hosts/"), mount("/a")];
        let mounts = list(
            &PodFiles::default(),
            Some((Path::new("/t"), "/dev/termination-log")),
            &volumes,
            options,
        );
        let paths: Vec<&str> = mounts
            .iter()
            .skip(6)
            .filter_map(|m| m.destination().to_str())
            .collect();
        assert_eq!(
            paths,
            [
                "/dev/shm",
                "/etc/hostname",
                "/etc/resolv.conf",
                "/a",
                "/etc/hosts/",
                "/a/b/c",
                "/dev/termination-log"
            ]
        );
    }
}
