//! Explains errors about files: which volume the path is on, and what keeps the container from using it there.

use corten_api::rules::storage::pod_claims;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Volume, VolumeMount};
use serde_json::{Value, json};

use super::{Failure, has_any, missing_file, observed_mounts};
use crate::environment::{Mount, mounts};
use crate::finding::{Cause, Command};
use crate::owner::container_patch;
use crate::reason::Reason;
use crate::text::{list, or_empty, similar};

/// The directories in which an image has its programs and their libraries.
const SYSTEM_DIRECTORIES: [&str; 9] = [
    "/bin",
    "/sbin",
    "/usr",
    "/usr/bin",
    "/usr/sbin",
    "/usr/local/bin",
    "/lib",
    "/lib64",
    "/usr/lib",
];
/// The beginnings of the directories in which an image has no files that its program needs.
const SCRATCH_PREFIXES: [&str; 9] = [
    "/.",
    "/run",
    "/tmp",
    "/var/cache",
    "/var/lib/",
    "/var/log",
    "/var/run",
    "/var/spool",
    "/var/tmp",
];
/// Words in lower case with which programs report a call that the kernel has denied.
pub(super) const DENIED: [&str; 6] = [
    "permission denied",
    "eacces",
    "not permitted",
    "not writable",
    "not writeable",
    "accessdenied",
];
/// Words in lower case with which programs report a file that is not there.
const MISSING: [&str; 7] = [
    "no such file",
    "nosuchfile",
    "not found",
    "enoent",
    "does not exist",
    "can't open",
    "could not find",
];
/// Words in lower case with which programs refuse a file that others may read or write.
const TOO_OPEN: [&str; 6] = [
    "too open",
    "world access",
    "bad permissions",
    "invalid permissions",
    "wrong ownership",
    "world-readable",
];
/// The mode of the files from a ConfigMap or Secret, unless the volume has a `defaultMode`.
const DEFAULT_MODE: i32 = 0o644;
/// The most files for which a fix with one mount for each file is suggested.
const FILE_MOUNTS_MAX: usize = 4;

/// A path in an error, with the mount that it is on.
struct Place<'a> {
    failure: &'a Failure<'a>,
    path: &'a str,
    mount: Option<Mount<'a>>,
}

/// Finds the cause for an error about a file in `line`. `lower` is that line in lower case.
pub(super) fn cause(failure: &Failure<'_>, line: &str, lower: &str) -> Option<Cause> {
    let is_denied = has_any(lower, &DENIED);
    let tokens = line.split(|it: char| it.is_whitespace() || "\"'`‘’“”()[]<>,:;=".contains(it));
    // `$PATH` in the runtime's message and URLs are no paths.
    let paths = tokens.filter(|it| it.len() > 1 && it.starts_with('/') && !it.starts_with("//"));
    let path = paths
        .map(|it| it.trim_end_matches(['/', '.']))
        .next_back()
        .unwrap_or_default();
    let on_it = mounts(failure.case.spec, failure.container).filter(|it| it.below(path).is_some());
    let place = Place {
        failure,
        path,
        mount: on_it.max_by_key(|it| it.path().len()),
    };
    if has_any(
        lower,
        &["lost+found", "is not empty", "directory has files in it"],
    ) {
        place.not_empty()
    } else if has_any(lower, &["no space left", "enospc"]) {
        place.full()
    } else if let Some(cause) = missing_file::cause(failure, path, lower) {
        Some(cause)
    } else if has_any(lower, &["not a directory", "enotdir", "error mounting"]) {
        // The runtime's message names the mount point among paths of its own.
        let mount = mounts(failure.case.spec, failure.container)
            .find(|it| line.contains(&format!("\"{}\"", it.path())))?;
        Place {
            failure,
            path: mount.path(),
            mount: Some(mount),
        }
        .directory()
    } else if has_any(lower, &TOO_OPEN) {
        place.too_open()
    } else if has_any(lower, &MISSING) && !is_denied {
        place
            .missing()
            .or_else(|| missing_file::elsewhere(failure, path, line))
    } else if path.is_empty() {
        without_path(failure, lower)
    } else if has_any(lower, &["read-only file system", "erofs"]) {
        place.read_only()
    } else if has_any(lower, &["is a directory", "eisdir"]) {
        place.directory()
    } else {
        let cause = is_denied.then(|| place.denied(lower))??;
        let mount = place
            .mount
            .filter(|_| cause.reason == Reason::FilePermissions);
        Some(cause.lines(mount.and_then(|it| observed_mounts::owner(failure, &it))))
    }
}

/// Returns a cause if the line `lower` reports a refused write without its path, and the spec has one likely reason.
fn without_path(failure: &Failure<'_>, lower: &str) -> Option<Cause> {
    let context = failure.container.security_context.as_ref();
    let has_read_only_root = context.is_some_and(|it| it.read_only_root_filesystem == Some(true));
    if !has_read_only_root || !has_any(lower, &["read-only file system", "erofs"]) {
        return None;
    }
    let summary = format!(
        "{} writes to a file, but has readOnlyRootFilesystem: true",
        failure.name()
    );
    let advice = "Mount an emptyDir where it writes, such as /tmp or its data directory, or remove that field.";
    Some(failure.advise(failure.cause(Reason::ReadOnlyPath, summary), advice))
}

/// The mode of the files in a volume of a ConfigMap or Secret, and the volume's field that sets it.
fn file_mode(volume: &Volume) -> Option<(&'static str, i32)> {
    let (field, mode) = match (&volume.config_map, &volume.secret) {
        (Some(source), _) => ("configMap", source.default_mode),
        (_, Some(source)) => ("secret", source.default_mode),
        _ => return None,
    };
    Some((field, mode.unwrap_or(DEFAULT_MODE)))
}

/// The `defaultUser` of a volume of a ConfigMap or Secret, who owns its files. `None` if they belong to root.
fn file_owner(volume: &Volume) -> Option<i64> {
    let of_config_map = volume
        .config_map
        .as_ref()
        .and_then(|source| source.default_user);
    let of_secret = volume
        .secret
        .as_ref()
        .and_then(|source| source.default_user);
    of_config_map.or(of_secret).filter(|user| *user != 0)
}

/// Whether the volume is an `emptyDir` whose `mode` lets every user write to it, as the default does.
fn is_open_empty_dir(volume: &Volume) -> bool {
    let source = volume.empty_dir.as_ref();
    source.is_some_and(|source| source.mode.is_none_or(|mode| mode & 0o007 == 0o007))
}

/// The cause for a script in `volume` whose `mode` does not let the container execute it.
fn not_executable(failure: &Failure<'_>, volume: &str, field: &str, mode: i32) -> Cause {
    let summary = format!(
        "the files of the volume {volume} have the mode {mode:04o}, and its user may not execute them"
    );
    let executable = mode | 0o555;
    let patch = json!({"volumes": [{"name": volume, field: {"defaultMode": executable}}]});
    failure
        .cause(Reason::CommandNotExecutable, summary)
        .fix("Make them executable.", failure.case.owner.patch(patch))
}

impl Place<'_> {
    fn name(&self) -> &str {
        &self.failure.container.name
    }

    fn files(&self, mount: &Mount<'_>) -> Option<Vec<String>> {
        mount.files(self.failure.case.snapshot, self.failure.namespace())
    }

    /// A command that replaces `mount` with `others`.
    fn remount(&self, mount: &Mount<'_>, others: impl IntoIterator<Item = VolumeMount>) -> Command {
        let mut entries = vec![json!({"mountPath": mount.mount.mount_path, "$patch": "delete"})];
        entries.extend(others.into_iter().map(|it| json!(it)));
        self.failure.patch(json!({"volumeMounts": entries}))
    }

    fn missing(&self) -> Option<Cause> {
        let failure = self.failure;
        // A ready server logs missing files whenever a client asks for one.
        failure.reason?;
        let is_command = failure.reason == Some(Reason::CommandNotFound);
        let mut all = mounts(failure.case.spec, failure.container);
        let over_programs = all.find(|it| is_command && SYSTEM_DIRECTORIES.contains(&it.path()));
        let Some(mount) = self.mount.or(over_programs) else {
            return self.mounted_elsewhere();
        };
        let volume = &mount.volume.name;
        let files = self.files(&mount);
        let wanted = mount.below(self.path).unwrap_or_default();
        if mount.mount.sub_path.is_some() || files.iter().flatten().any(|it| it == wanted) {
            return None;
        }
        let hint = files
            .as_ref()
            .filter(|_| !is_command)
            .and_then(|it| similar(wanted, it.iter().map(String::as_str)));
        if hint.is_some() {
            let summary = format!(
                "the volume {volume} at {} has no file {wanted}",
                mount.path()
            );
            let advice = "Each key is a file of the same name. Correct the key, or the path that the program reads.";
            let cause = failure.cause(Reason::MissingKey, summary).lines(hint);
            return Some(failure.edit(cause, advice));
        }
        let summary = format!(
            "the volume {volume} hides the image's directory {}",
            mount.path()
        );
        let hidden = observed_mounts::hidden(failure, &mount);
        // An image that has nothing in that directory loses nothing by the mount.
        if hidden.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }
        let cause = failure
            .cause(Reason::MountHidesFiles, summary)
            .lines(hidden.map(|it| format!("The image has there: {}.", list(it))));
        Some(match files {
            Some(files) if files.len() <= FILE_MOUNTS_MAX => {
                let each = files.iter().map(|file| VolumeMount {
                    mount_path: format!("{}/{file}", mount.path()),
                    sub_path: Some(file.clone()),
                    ..mount.mount.clone()
                });
                let cause = cause.evidence(format!("It has only these files: {}.", list(&files)));
                cause.fix(
                    "Mount each file by itself, with subPath. A change then needs a restart.",
                    self.remount(&mount, each),
                )
            }
            // The program itself may have failed to create the file on a volume that it writes to.
            None if !is_command
                && mount.volume.empty_dir.is_none()
                && mount.volume.projected.is_none() =>
            {
                return None;
            }
            _ => failure.edit(
                cause,
                "If the image has the missing file, mount the volume on a directory of its own.",
            ),
        })
    }

    /// Returns a cause if a mounted ConfigMap or Secret has a file of the missing name, but at another path.
    fn mounted_elsewhere(&self) -> Option<Cause> {
        let failure = self.failure;
        let file = self.path.rsplit('/').next()?;
        let has_it = |mount: &Mount<'_>| {
            self.files(mount)
                .is_some_and(|files| files.iter().any(|it| it == file))
        };
        let mount = mounts(failure.case.spec, failure.container).find(has_it)?;
        let summary = format!(
            "{} reads {}, but that file is mounted at {}",
            self.name(),
            self.path,
            mount.path()
        );
        let added = json!({"name": mount.volume.name, "mountPath": self.path, "subPath": file});
        let command = failure.patch(json!({"volumeMounts": [added]}));
        Some(failure.cause(Reason::WrongMountPath, summary).fix(
            "Mount it where the program looks, or tell the program.",
            command,
        ))
    }

    fn directory(&self) -> Option<Cause> {
        let mount = self.mount.filter(|it| it.path() == self.path)?;
        let files = self.files(&mount)?;
        let volume = &mount.volume.name;
        let (summary, meant) = match &mount.mount.sub_path {
            Some(path) if files.contains(path) => return None,
            Some(path) => (
                format!(
                    "the subPath {path} is no file of the volume {volume}, so the node has made a directory"
                ),
                path.as_str(),
            ),
            None => (
                format!(
                    "the volume {volume} is a directory at {}, and not a file",
                    self.path
                ),
                self.path.rsplit('/').next()?,
            ),
        };
        let nearest = crate::text::nearest(meant, files.iter().map(String::as_str))
            .first()
            .map(|it| (*it).to_owned());
        let file = files
            .iter()
            .find(|it| *it == meant || files.len() == 1)
            .cloned()
            .or(nearest);
        let entry = json!({"mountPath": mount.mount.mount_path, "subPath": file.as_deref().unwrap_or("<FILE>")});
        let cause = self
            .failure
            .cause(Reason::WrongMountPath, summary)
            .evidence(format!("Its files: {}.", list(&files)));
        Some(cause.fix(
            "Name one of its files as subPath.",
            self.failure.patch(json!({"volumeMounts": [entry]})),
        ))
    }

    /// The cause for a key or a data directory that the program refuses, because others have access to it.
    fn too_open(&self) -> Option<Cause> {
        let failure = self.failure;
        let mount = self.data_mount()?;
        let name = &mount.volume.name;
        let Some((field, mode)) = file_mode(mount.volume) else {
            let summary = format!(
                "{} wants to own {} alone, but that is the root of the volume {name}",
                self.name(),
                mount.path()
            );
            let cause = failure
                .cause(Reason::FilePermissions, summary)
                .lines(observed_mounts::owner(failure, &mount))
                .evidence("A volume's root belongs to root, and fsGroup opens all its files to that group.");
            let advice = "Let the program keep its data in a directory below, and set fsGroupChangePolicy to OnRootMismatch.";
            return Some(failure.advise(cause, advice));
        };
        let summary = format!(
            "the files of the volume {name} have the mode {mode:04o}, which {} refuses as too open",
            self.name()
        );
        // A user who is neither root nor the owner of the files reads them through the pod's fsGroup.
        let other_user = failure
            .user()
            .filter(|user| file_owner(mount.volume) != Some(*user));
        let private = if other_user.is_some() { 0o440 } else { 0o400 };
        let mut patch = json!({"volumes": [{"name": name, field: {"defaultMode": private}}]});
        let context = failure.case.spec.security_context.as_ref();
        if let (Some(user), None) = (other_user, context.and_then(|it| it.fs_group)) {
            patch["securityContext"] = json!({"fsGroup": user});
        }
        let advice = format!("Set defaultMode to {private:04o}, which is {private} in JSON.");
        Some(
            failure
                .cause(Reason::FilePermissions, summary)
                .fix(advice, failure.case.owner.patch(patch)),
        )
    }

    fn read_only(&self) -> Option<Cause> {
        let failure = self.failure;
        let cause = |why: String| {
            failure.cause(
                Reason::ReadOnlyPath,
                format!("{} writes to {}, but {why}", self.name(), self.path),
            )
        };
        let Some(mount) = self.mount else {
            failure
                .container
                .security_context
                .as_ref()?
                .read_only_root_filesystem
                .filter(|it| *it)?;
            return Some(
                self.with_empty_dir(cause("its root file system is read-only".to_owned())),
            );
        };
        let volume = mount.volume;
        if !mount.sources("").is_empty()
            || volume.projected.is_some()
            || volume.downward_api.is_some()
        {
            let cause = cause(format!(
                "the volume {} is from a ConfigMap or Secret, and so read-only",
                volume.name
            ));
            let advice = "Copy its files into an emptyDir with an init container, or let the program write elsewhere.";
            return Some(failure.edit(cause, advice));
        }
        let is_claimed_so = volume
            .persistent_volume_claim
            .as_ref()
            .is_some_and(|it| it.read_only == Some(true));
        if mount.mount.read_only != Some(true) && !is_claimed_so {
            return None;
        }
        let entry =
            json!({"volumeMounts": [{"mountPath": mount.mount.mount_path, "readOnly": null}]});
        let mut patch = container_patch(failure.case.spec, failure.container, entry);
        if is_claimed_so {
            patch["volumes"] =
                json!([{"name": volume.name, "persistentVolumeClaim": {"readOnly": null}}]);
        }
        let cause = cause(format!("the volume {} is mounted read-only", volume.name));
        Some(cause.fix(
            "If it may change those files, remove `readOnly`.",
            failure.case.owner.patch(patch),
        ))
    }

    /// Adds a fix to `cause` that puts an empty volume under the path.
    fn with_empty_dir(&self, cause: Cause) -> Cause {
        let parent = self.path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let directory = if parent.is_empty() { self.path } else { parent };
        // A mount directly on the path makes it a directory, which is wrong for a file such as /app.pid.
        let is_file =
            directory == self.path && directory.trim_start_matches(['/', '.']).contains('.');
        let is_scratch =
            parent.is_empty() || SCRATCH_PREFIXES.iter().any(|it| directory.starts_with(it));
        if is_file || !is_scratch {
            // Outside the scratch directories, an empty volume would hide files that the program needs.
            return self.failure.edit(cause, "Give it a volume to write to.");
        }
        let name = format!(
            "scratch{}",
            directory
                .to_lowercase()
                .replace(|it: char| !it.is_ascii_alphanumeric(), "-")
        );
        let name = format!("{name:.60}").trim_end_matches('-').to_owned();
        let case = self.failure.case;
        let mut spec = container_patch(
            case.spec,
            self.failure.container,
            json!({"volumeMounts": [{"name": name, "mountPath": directory}]}),
        );
        spec["volumes"] = json!([{"name": name, "emptyDir": {}}]);
        cause.fix(
            format!("Give it an emptyDir at {directory}. What it writes there goes with the pod."),
            case.owner.patch(spec),
        )
    }

    fn denied(&self, lower: &str) -> Option<Cause> {
        let failure = self.failure;
        let case = failure.case;
        let who = failure
            .user()
            .map_or("the image's user".to_owned(), |user| {
                format!("the user {user}")
            });
        let cause = |why: String| {
            failure.cause(
                Reason::FilePermissions,
                format!("{} runs as {who}, {why}", self.name()),
            )
        };
        let Some(mount) = self.mount else {
            failure
                .user()
                .filter(|_| failure.reason != Some(Reason::CommandNotExecutable))?;
            return Some(
                self.with_empty_dir(cause(format!("who may not use {} in the image", self.path))),
            );
        };
        let volume = mount.volume;
        let name = &volume.name;
        let owner = file_owner(volume);
        if let Some((field, mode)) = file_mode(volume) {
            let is_owner = owner.is_some() && owner == failure.user();
            let allowed = if is_owner { mode >> 6 } else { mode };
            let is_executed = failure.reason == Some(Reason::CommandNotExecutable)
                || has_any(lower, &["exec", "sh: "]);
            if is_executed && allowed & 0o001 == 0 {
                return Some(not_executable(failure, name, field, mode));
            }
            if allowed & 0o004 != 0 {
                return None;
            }
        }
        let group = case
            .spec
            .security_context
            .as_ref()
            .and_then(|it| it.fs_group);
        if let Some((type_, directory)) = self.unmanaged_directory(&mount) {
            let cause = cause(format!("who may not use the {type_} volume {name} at {}", mount.path()))
                .evidence(format!("fsGroup does not apply to {type_} volumes, so {directory} keeps its owner. A directory that the node has made belongs to root."));
            let advice = "Give that directory to the user, or use a PersistentVolumeClaim of a class that applies fsGroup.";
            return Some(cause.inspect(advice, case.object.kubectl("get", "-o wide")));
        }
        if group.is_some() || is_open_empty_dir(volume) {
            return None;
        }
        let group = failure.user().map_or(json!("<GROUP>"), Value::from);
        let command = case
            .owner
            .patch(json!({"securityContext": {"fsGroup": group}}))
            .with_number("<GROUP>");
        let owner = owner.map_or("root".to_owned(), |user| format!("the user {user}"));
        let cause = cause(format!(
            "but the files of the volume {name} at {} belong to {owner}",
            mount.path()
        ));
        Some(cause.fix(
            "Set fsGroup, which gives the volume's files to that group.",
            command,
        ))
    }

    /// The type and the place of a volume whose owner the node never changes.
    fn unmanaged_directory(&self, mount: &Mount<'_>) -> Option<(&'static str, String)> {
        let snapshot = self.failure.case.snapshot;
        let bound = self.claim(mount).and_then(|claim| {
            let name = claim.spec.as_ref()?.volume_name.as_ref()?;
            snapshot.get::<PersistentVolume>("", name)?.spec.clone()
        });
        let bound = bound.unwrap_or_default();
        let node = or_empty(&self.failure.case.spec.node_name);
        let on_host = mount
            .volume
            .host_path
            .as_ref()
            .or(bound.host_path.as_ref())
            .map(|it| ("hostPath", format!("{} on {node}", it.path)));
        on_host.or(mount
            .volume
            .nfs
            .as_ref()
            .or(bound.nfs.as_ref())
            .map(|it| ("NFS", format!("{} on {}", it.path, it.server))))
    }

    fn claim(&self, mount: &Mount<'_>) -> Option<std::sync::Arc<PersistentVolumeClaim>> {
        let case = self.failure.case;
        let (_, name) =
            pod_claims(case.pod).find(|(volume, _)| volume.name == mount.volume.name)?;
        case.snapshot.get(self.failure.namespace(), &name)
    }

    /// The mount of the error's path. If the error has no path, the container's only claim.
    fn data_mount(&self) -> Option<Mount<'_>> {
        let all = mounts(self.failure.case.spec, self.failure.container);
        let claims = Vec::from_iter(all.filter(|it| it.volume.persistent_volume_claim.is_some()));
        self.mount.or(claims
            .first()
            .copied()
            .filter(|_| self.path.is_empty() && claims.len() == 1))
    }

    fn not_empty(&self) -> Option<Cause> {
        let mount = self.data_mount().filter(|it| it.mount.sub_path.is_none())?;
        self.claim(&mount)?;
        let summary = format!(
            "{} wants an empty directory, but the volume {} has files at its root",
            self.name(),
            mount.volume.name
        );
        let entry = json!({"mountPath": mount.mount.mount_path, "subPath": "data"});
        let cause = self
            .failure
            .cause(Reason::VolumeNotEmpty, summary)
            .evidence("A new ext4 file system has the directory lost+found.");
        let advice = "If the volume has no data of this program yet, mount a directory inside it.";
        Some(cause.fix(advice, self.failure.patch(json!({"volumeMounts": [entry]}))))
    }

    fn full(&self) -> Option<Cause> {
        let mount = self.data_mount()?;
        let Some(claim) = self.claim(&mount) else {
            let limit = mount.volume.empty_dir.as_ref()?.size_limit.as_ref()?;
            let summary = format!(
                "the volume {} is full, with its limit of {}",
                mount.volume.name, limit.0
            );
            let patch = json!({"volumes": [{"name": mount.volume.name, "emptyDir": {"sizeLimit": "<SIZE>"}}]});
            return Some(self.failure.cause(Reason::VolumeFull, summary).fix(
                "Write less, or allow more.",
                self.failure.case.owner.patch(patch),
            ));
        };
        Some(crate::claim::full(&claim))
    }
}
