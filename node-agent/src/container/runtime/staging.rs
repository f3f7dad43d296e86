//! Moves the mounts that the supervisor prepares out of an OCI configuration, and points it at what the supervisor makes.

use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use oci_spec::runtime::{LinuxNamespaceType, Spec};

use crate::container::spec::mounts::{EXECUTABLE, MAPPED, READ_ONLY_BELOW, SHARED};
use crate::supervisor::mounts::shared_point;
use crate::supervisor::staged::{ROOT, Staged, Users, place};

/// Moves the recursive read-only and the ID-mapped mounts out of an OCI configuration, for the supervisor to prepare.
/// Older OCI runtimes silently ignore the options of such mounts.
pub(super) fn take_staged(config: &mut Spec) -> Vec<Staged> {
    let mut staged = Vec::new();
    for mount in config.mounts_mut().iter_mut().flatten() {
        let source = mount.source().clone().unwrap_or_default();
        let Some(options) = mount.options_mut() else {
            continue;
        };
        let mut take = |word: &str| options.extract_if(.., |option| option == word).count() > 0;
        let read_only_below = take(READ_ONLY_BELOW);
        let mapped = take(MAPPED);
        let is_executable = take(EXECUTABLE);
        if read_only_below {
            // Add `ro`, or crun would remount the prepared mount as writable.
            options.push("ro".to_owned());
        }
        if mapped {
            options.extend(restrictions(&source).map(str::to_owned));
        } else if is_executable && restrictions(&source).any(|it| it == "noexec") {
            // To lift only `noexec`, list the other restrictions of the source's mount (`nosuid`, `nodev`) explicitly.
            // An OCI runtime that clears one mount flag also clears every flag that is not listed.
            let kept = restrictions(&source).filter(|it| *it != "noexec");
            options.extend(kept.chain([EXECUTABLE]).map(str::to_owned));
        }
        if read_only_below || mapped {
            mount.set_source(Some(place(&staged.len().to_string())));
            staged.push(Staged {
                source,
                read_only_below,
                mapped,
            });
        }
    }
    staged
}

/// If the container has a user namespace, points its OCI configuration at the root file system that the supervisor
/// prepares, and returns that namespace.
pub(super) fn take_root(config: &mut Spec) -> Option<Users> {
    let linux = config.linux().as_ref()?;
    let mut namespaces = linux.namespaces().iter().flatten();
    let own = namespaces.find(|namespace| namespace.typ() == LinuxNamespaceType::User)?;
    let users = Users {
        namespace: own.path().clone()?,
        first_id: linux.uid_mappings().as_ref()?.first()?.host_id(),
    };
    config.root_mut().as_mut()?.set_path(ROOT.into());
    Some(users)
}

/// Returns the sources of the mounts with bidirectional propagation, and points those mounts at the container's
/// directory `dir`. The supervisor clones the sources there.
pub(super) fn take_shared(config: &mut Spec, dir: &Path) -> Vec<PathBuf> {
    let mounts = config.mounts_mut().iter_mut().flatten();
    let shared = mounts.filter(|mount| mount.options().iter().flatten().any(|it| it == SHARED));
    let sources = shared
        .enumerate()
        .map(|(index, mount)| mount.source_mut().replace(shared_point(dir, index)));
    sources.map(Option::unwrap_or_default).collect()
}

/// The options `nosuid`, `nodev` and `noexec` that the mount of `source` has. These flags are locked in a user
/// namespace, and runc 1.1 tries to clear them unless they are listed.
fn restrictions(source: &Path) -> impl Iterator<Item = &'static str> {
    let stat = crate::fs_calls::using(source, || statvfs(source));
    let flags = stat.map_or(FsFlags::empty(), |stat| stat.flags());
    let words = [
        (FsFlags::ST_NOSUID, "nosuid"),
        (FsFlags::ST_NODEV, "nodev"),
        (FsFlags::ST_NOEXEC, "noexec"),
    ];
    let set = words
        .into_iter()
        .filter(move |(flag, _)| flags.contains(*flag));
    set.map(|(_, word)| word)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_runtime_sees_options_that_it_may_pass_over() {
        let config = json!({
            "root": {"path": "rootfs"},
            "mounts": [
                {"destination": "/a", "source": "/h/a", "options": ["rbind", "rprivate", "ro"]},
                {"destination": "/b", "source": "/h/b", "options": ["rbind", "rprivate", "rro", "idmap"]},
            ],
            "linux": {"namespaces": [{"type": "mount"}, {"type": "user", "path": "/run/u"}],
                "uidMappings": [{"containerID": 0, "hostID": 65536, "size": 65536}]},
        });
        let mut config = serde_json::from_value(config).expect("a configuration");
        let expected = Staged {
            source: "/h/b".into(),
            read_only_below: true,
            mapped: true,
        };
        assert_eq!(take_staged(&mut config), [expected]);
        assert_eq!(
            take_root(&mut config).map(|users| users.first_id),
            Some(65_536)
        );
        let config = json!(config);
        assert_eq!(config["mounts"][0]["source"], "/h/a");
        assert_eq!(config["mounts"][1]["source"], "/dev/shm/0");
        assert_eq!(
            config["mounts"][1]["options"],
            json!(["rbind", "rprivate", "ro"])
        );
        assert_eq!(config["root"]["path"], "/dev/shm/rootfs");
    }
}
