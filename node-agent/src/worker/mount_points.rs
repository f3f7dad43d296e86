//! Creates the mount points for mounts that are nested inside configMap, secret, downwardAPI and projected volumes.
//! Those volumes are mounted read-only, so the OCI runtime may be unable to create them. Upstream's
//! `MakeNestedMountpoints` does the same (`pkg/volume/util/nested_volumes.go`). This module also refuses volumes at the
//! paths that the OCI runtime sets up itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod};

use super::subpath::{make_file, open_beneath};
use crate::container::rootfs::RootFs;
use crate::container::spec::SpecError;
use crate::container::spec::mounts::BindMount;

/// The files in subdirectories of `/proc` that runc allows a mount to replace.
const PROC_FILES: [&str; 3] = [
    "proc/net/dev",
    "proc/sys/crypto/fips_enabled",
    "proc/sys/kernel/ns_last_pid",
];

/// Whether a mount path in a container resolves to `/`, `/dev` or `/proc`, or into a subdirectory of `/proc`. The OCI
/// runtime sets up these paths itself. Blocks while it reads the image's layers.
pub(super) fn is_reserved(image: RootFs<'_>, path: &str) -> io::Result<bool> {
    let resolved = match image.resolve_in_container(path.as_ref()) {
        // A component of the mount path is a file in the image, not a directory. That is no error, because another
        // volume may be mounted over that file.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(false),
        // A layer of the image is missing. The supervisor reports that when it mounts the root file system.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    };
    Ok(match resolved.iter().count() {
        0 => true,
        1 => resolved.starts_with("dev") || resolved.starts_with("proc"),
        2 => false,
        _ => resolved.starts_with("proc") && !PROC_FILES.iter().any(|it| resolved == Path::new(it)),
    })
}

/// Fails if an unprivileged container has its termination log, or a volume other than a hostPath, at a path that the
/// OCI runtime reserves, such as `/dev` or `/proc`. Blocks while it reads the image's layers.
pub(super) fn refuse_reserved(
    pod: &Pod,
    container: &Container,
    image: RootFs<'_>,
) -> Result<(), SpecError> {
    let context = container.security_context.as_ref();
    if context.and_then(|it| it.privileged) == Some(true) {
        return Ok(());
    }
    let of_host: BTreeSet<&str> = crate::volumes::volumes(pod)
        .filter(|it| it.host_path.is_some())
        .map(|it| it.name.as_str())
        .collect();
    let mounts = container.volume_mounts.iter().flatten();
    let mounts = mounts.filter(|it| !of_host.contains(it.name.as_str()));
    let devices = container.volume_devices.iter().flatten();
    let log = container.termination_message_path.iter();
    let paths = mounts
        .map(|it| (Some(&it.name), &it.mount_path))
        .chain(devices.map(|it| (Some(&it.name), &it.device_path)))
        .chain(log.filter(|it| !it.is_empty()).map(|it| (None, it)));
    for (volume, path) in paths {
        let cause = match is_reserved(image, path) {
            Ok(false) => continue,
            Ok(true) => {
                "only a privileged container may have it at /, /dev or /proc, or in a directory of /proc"
                    .to_owned()
            }
            Err(error) => error.to_string(),
        };
        let what = volume.map_or("the termination log".to_owned(), |name| {
            format!("volume {name:?}")
        });
        return Err(SpecError::Create(format!(
            "cannot mount {what} at {path:?}: {cause}"
        )));
    }
    Ok(())
}

/// Creates the mount points of a container's mounts that lie directly inside a configMap, secret, downwardAPI or
/// projected volume. `mounts` must begin with the mounts for the container's `volumeMounts`, in their order. Blocks on
/// file I/O.
pub(super) fn make_nested(
    pod: &Pod,
    container: &Container,
    mounts: &[BindMount],
    directories_left: &mut usize,
) {
    let api_backed: BTreeSet<&str> = crate::volumes::volumes(pod)
        .filter(|volume| {
            volume.config_map.is_some()
                || volume.secret.is_some()
                || volume.downward_api.is_some()
                || volume.projected.is_some()
        })
        .map(|it| it.name.as_str())
        .collect();
    let mut wanted = container.volume_mounts.iter().flatten();
    let mut by_path = BTreeMap::new();
    for mount in mounts {
        let name = wanted.next().map(|it| it.name.as_str());
        let is_api_backed = name.is_some_and(|it| api_backed.contains(it));
        by_path.insert(Path::new(&mount.container_path), (mount, is_api_backed));
    }
    // `by_path` is sorted by path components, so each mount is directly followed by the mounts inside it. `enclosing`
    // is the stack of mounts that contain the current one.
    let mut enclosing: Vec<(&Path, Option<&Path>)> = Vec::new();
    for (path, (mount, is_api_backed)) in by_path {
        while enclosing.last().is_some_and(|it| !path.starts_with(it.0)) {
            enclosing.pop();
        }
        if let Some(&(outer, Some(root))) = enclosing.last()
            && let Ok(sub) = path.strip_prefix(outer)
            && sub.iter().all(|it| it != "..")
            && make(root, sub, mount.host_path.is_dir(), directories_left).is_err()
        {
            // After a failure, the remaining mount points are left to the OCI runtime, which reports an error if it
            // cannot create one either.
            return;
        }
        enclosing.push((path, is_api_backed.then_some(mount.host_path.as_path())));
    }
}

fn make(root: &Path, sub: &Path, is_dir: bool, directories_left: &mut usize) -> io::Result<()> {
    match (sub.parent(), sub.file_name()) {
        (Some(parent), Some(name)) if !is_dir => {
            let parent = open_beneath(root, parent, directories_left)?;
            make_file(parent.as_fd(), Path::new(name))
        }
        _ => open_beneath(root, sub, directories_left).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::container::spec::mounts::Propagation;

    #[test]
    fn a_mount_directly_inside_an_api_backed_volume_gets_its_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        std::fs::create_dir(at("map")).unwrap();
        std::fs::create_dir(at("other")).unwrap();
        std::fs::write(at("file"), "").unwrap();
        let wanted = [
            ("other", "/conf/a/b"),
            ("other", "/conf/a/b/deeper"),
            ("other", "/conf-beside"),
            ("file", "/conf/file"),
            ("map", "/conf/"),
        ];
        let mounts = wanted.map(|(name, path)| BindMount {
            host_path: at(name),
            container_path: path.to_owned(),
            read_only: true,
            read_only_below: false,
            propagation: Propagation::None,
            is_from_image: false,
            is_empty_dir: false,
            takes_label: false,
        });
        let wanted = wanted.map(|(name, path)| json!({"name": name, "mountPath": path}));
        let container = from_value(json!({"name": "c", "volumeMounts": wanted})).unwrap();
        let spec =
            json!({"containers": [], "volumes": [{"name": "map", "configMap": {"name": "m"}}]});
        let pod = from_value(json!({"spec": spec})).unwrap();
        make_nested(&pod, &container, &mounts, &mut 2);
        assert!(at("map/file").is_file());
        let entries = ["map", "map/a/b", "other"].map(|it| at(it).read_dir().unwrap().count());
        assert_eq!(entries, [2, 0, 0]);
    }

    #[test]
    fn reserved_paths_are_for_host_paths_and_privileged_containers() {
        let volumes = json!([{"name": "own"}, {"name": "host", "hostPath": {"path": "/h"}}]);
        let pod: Pod = from_value(json!({"spec": {"containers": [], "volumes": volumes}})).unwrap();
        for (name, path, privileged, is_allowed) in [
            ("own", "/", false, false),
            ("own", "/dev/", false, false),
            ("own", "/proc/a/b", false, false),
            ("own", "/proc", false, false),
            ("own", "/proc/meminfo", false, true),
            ("own", "/proc/net/dev", false, true),
            ("own", "/proc/sys/crypto/fips_enabled", false, true),
            ("own", "/dev/shm", false, true),
            ("own", "/devices", false, true),
            ("own", "/dev", true, true),
            ("host", "/dev", false, true),
        ] {
            let container = json!({"name": "c", "securityContext": {"privileged": privileged},
                "volumeMounts": [{"name": name, "mountPath": path}]});
            let checked = refuse_reserved(&pod, &from_value(container).unwrap(), RootFs(&[]));
            assert_eq!(checked.is_ok(), is_allowed, "{name} at {path}");
        }
    }

    #[test]
    fn reserved_paths_hold_for_block_volumes_and_the_termination_log() {
        for (device, log, is_allowed) in [
            ("/dev/xvda", "/dev/termination-log", true),
            ("/dev", "/dev/termination-log", false),
            ("/dev/xvda", "/dev", false),
        ] {
            let container = json!({"name": "c", "terminationMessagePath": log,
                "volumeDevices": [{"name": "v", "devicePath": device}]});
            let container = from_value(container).unwrap();
            let checked = refuse_reserved(&Pod::default(), &container, RootFs(&[]));
            assert_eq!(checked.is_ok(), is_allowed, "{device} and {log}");
        }
    }
}
