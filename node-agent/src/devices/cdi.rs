//! The Container Device Interface: resolves IDs like `vendor.com/class=name` in the spec files that drivers write, and
//! applies their edits to an OCI configuration. Invariant: an unknown ID or an unsupported edit is an error.

use std::collections::HashSet;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use corten_api::decode::{Encoding, parse};
use oci_spec::runtime::{Hook, LinuxDevice, LinuxDeviceType, Spec};
use serde::Deserialize;
use serde_json::Value;

use crate::container::spec::{blank, devices, mounts};
use crate::traits::SetupError;

/// A CDI spec file, which describes the devices of one kind, such as `vendor.com/class`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecFile {
    kind: String,
    devices: Vec<Device>,
    /// The [`Edits`] to a container that are common to all devices in the CDI spec.
    #[serde(default)]
    container_edits: Value,
}

/// One device in a CDI spec file. Its fields are decoded only when the device is used, so that an invalid device does
/// not hide the others.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    #[serde(default)]
    name: Value,
    #[serde(default)]
    container_edits: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Edits {
    env: Option<Vec<String>>,
    device_nodes: Option<Vec<DeviceNode>>,
    mounts: Option<Vec<Mount>>,
    hooks: Option<Vec<NamedHook>>,
    additional_gids: Option<Vec<u32>>,
    #[serde(flatten)]
    unsupported: serde_json::Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
    path: PathBuf,
    host_path: Option<PathBuf>,
    r#type: Option<String>,
    major: Option<i64>,
    minor: Option<i64>,
    file_mode: Option<u32>,
    permissions: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mount {
    host_path: PathBuf,
    container_path: String,
    r#type: Option<String>,
    options: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NamedHook {
    hook_name: Stage,
    #[serde(flatten)]
    hook: Hook,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Stage {
    Prestart,
    CreateRuntime,
    CreateContainer,
    StartContainer,
    Poststart,
    Poststop,
}

/// Applies the edits of the CDI devices `ids` to an OCI configuration, from the spec files in `dirs`. Later directories
/// take precedence. A repeated ID counts once, and so do the edits common to a spec's devices.
pub(super) fn inject(
    dirs: &[PathBuf],
    ids: &[String],
    config: &mut Spec,
) -> Result<(), SetupError> {
    if ids.is_empty() {
        return Ok(());
    }
    let read = |dir: &PathBuf| crate::fs_calls::using(dir, || read_specs(dir));
    let specs: Vec<Vec<SpecFile>> = dirs.iter().rev().map(read).collect();
    let mut applied = HashSet::new();
    for id in ids {
        for edits in resolve(&specs, id)? {
            if !edits.is_null() && applied.insert(std::ptr::from_ref(edits)) {
                let invalid = |cause| SetupError::Invalid(format!("CDI device {id}: {cause}"));

                apply(edits, config).map_err(invalid)?;
            }
        }
    }
    Ok(())
}

/// Reads the CDI spec files in `dir`. A broken file is skipped, since it may be another vendor's.
fn read_specs(dir: &Path) -> Vec<SpecFile> {
    let files = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let read = |path: PathBuf| {
        let encoding = match path.extension()?.to_str()? {
            "json" => Encoding::Json,
            "yaml" => Encoding::Yaml,
            _ => return None,
        };
        let skip = |error: &dyn std::fmt::Display| tracing::warn!(path = %path.display(), %error, "skipping a CDI spec");
        let spec = parse(&std::fs::read(&path).ok()?, encoding).inspect_err(|error| skip(error));
        serde_json::from_value(spec.ok()?.into())
            .inspect_err(|error| skip(error))
            .ok()
    };
    files.filter_map(read).collect()
}

/// Finds the CDI device `id` in the first directory that defines it. Returns the common edits of its spec file, and the
/// device's own edits.
fn resolve<'s>(dirs: &'s [Vec<SpecFile>], id: &str) -> Result<[&'s Value; 2], SetupError> {
    let (kind, name) = id.split_once('=').unwrap_or((id, ""));
    for specs in dirs {
        let mut found = specs
            .iter()
            .filter(|spec| spec.kind == kind)
            .flat_map(|spec| {
                let named = spec.devices.iter().filter(|device| device.name == name);
                named.map(|device| [&spec.container_edits, &device.container_edits])
            });
        match (found.next(), found.next()) {
            (Some(only), None) => return Ok(only),
            (Some(_), Some(_)) => {
                return Err(SetupError::Invalid(format!(
                    "CDI device {id} is defined twice"
                )));
            }
            (None, _) => {}
        }
    }
    Err(SetupError::Pending(format!("unresolvable CDI device {id}")))
}

/// Applies the `containerEdits` of a spec. The error says which edit is invalid.
pub(super) fn apply(edits: &Value, config: &mut Spec) -> Result<(), String> {
    let edits = Edits::deserialize(edits).map_err(|error| error.to_string())?;
    if let Some((other, _)) = edits.unsupported.iter().find(|(_, value)| !value.is_null()) {
        return Err(format!("the edit {other:?} is not supported"));
    }
    let process = config.process_mut().get_or_insert_with(blank);
    for variable in edits.env.into_iter().flatten() {
        let end = variable
            .find('=')
            .ok_or_else(|| format!("the variable {variable:?} has no value"))?;
        put(process.env_mut(), variable.clone(), |old| {
            old.starts_with(&variable[..=end])
        });
    }
    // Move the default `HOME=/` to the end of the environment. Under containerd, the OCI runtime appends that variable
    // after all CDI edits, and upstream's DRA tests depend on this order.
    if let Some(env) = process.env_mut() {
        env.sort_by_key(|variable| variable == "HOME=/");
    }
    let user = process.user_mut();
    // The CDI specification says to ignore the root group.
    for gid in edits
        .additional_gids
        .into_iter()
        .flatten()
        .filter(|gid| *gid != 0)
    {
        put(user.additional_gids_mut(), gid, |old| *old == gid);
    }
    let owner = (user.uid(), user.gid());
    for node in edits.device_nodes.iter().flatten() {
        let device = device(node, owner)
            .ok_or_else(|| format!("the host has no device for {}", node.path.display()))?;
        let linux = config.linux_mut().get_or_insert_with(blank);
        if device.typ() != LinuxDeviceType::P {
            let rule = devices::allow(&device, node.permissions.as_deref().unwrap_or("rwm"));
            put(
                linux.resources_mut().get_or_insert_default().devices_mut(),
                rule,
                |_| false,
            );
        }
        put(linux.devices_mut(), device, |old| *old.path() == node.path);
    }
    for edit in edits.mounts.iter().flatten() {
        let options: Vec<&str> = edit.options.iter().flatten().map(String::as_str).collect();
        let kind = edit.r#type.as_deref().unwrap_or("bind");
        let mount = mounts::mount(kind, &edit.host_path, &edit.container_path, &options);
        put(config.mounts_mut(), mount, |old| {
            old.destination() == Path::new(&edit.container_path)
        });
    }
    if edits.mounts.is_some_and(|it| !it.is_empty()) {
        // Sort the mounts by depth, so that a directory from the CDI spec does not cover the pod's volumes below it.
        config
            .mounts_mut()
            .get_or_insert_default()
            .sort_by_key(|it| it.destination().components().count());
    }
    for NamedHook { hook_name, hook } in edits.hooks.into_iter().flatten() {
        let hooks = config.hooks_mut().get_or_insert_default();
        let list = match hook_name {
            Stage::Prestart => hooks.prestart_mut(),
            Stage::CreateRuntime => hooks.create_runtime_mut(),
            Stage::CreateContainer => hooks.create_container_mut(),
            Stage::StartContainer => hooks.start_container_mut(),
            Stage::Poststart => hooks.poststart_mut(),
            Stage::Poststop => hooks.poststop_mut(),
        };
        put(list, hook, |_| false);
    }
    Ok(())
}

/// Converts a CDI device node to an OCI device. What the CDI spec leaves out comes from the host's device node, and the
/// result is `None` if the host has none. The owner defaults to the container's user and group.
fn device(node: &DeviceNode, (uid, gid): (u32, u32)) -> Option<LinuxDevice> {
    let given = node.r#type.as_deref().and_then(|kind| kind.parse().ok());
    let (kind, major, minor) = match (given, node.major.unwrap_or(0)) {
        (Some(kind @ LinuxDeviceType::P), major) | (Some(kind), major @ 1..) => {
            (kind, major, node.minor.unwrap_or(0))
        }
        _ => host_device(node.host_path.as_ref().unwrap_or(&node.path))?,
    };
    let mut device = LinuxDevice::default();
    device
        .set_path(node.path.clone())
        .set_typ(kind)
        .set_major(major)
        .set_minor(minor)
        .set_file_mode(Some(node.file_mode.unwrap_or(0o666) & 0o777))
        .set_uid(node.uid.or(Some(uid)))
        .set_gid(node.gid.or(Some(gid)));
    Some(device)
}

/// The type and the major and minor number of the host's device node at `path`. `None` if there is no device or FIFO
/// there.
fn host_device(path: &Path) -> Option<(LinuxDeviceType, i64, i64)> {
    let node = std::fs::metadata(path).ok()?;
    let kind = match node.file_type() {
        kind if kind.is_char_device() => LinuxDeviceType::C,
        kind if kind.is_block_device() => LinuxDeviceType::B,
        kind if kind.is_fifo() => LinuxDeviceType::P,
        _ => return None,
    };
    Some((
        kind,
        rustix::fs::major(node.rdev()).into(),
        rustix::fs::minor(node.rdev()).into(),
    ))
}

/// Appends to a list that may be absent, after removing what the item replaces.
fn put<T>(list: &mut Option<Vec<T>>, item: T, is_replaced: impl Fn(&T) -> bool) {
    let list = list.get_or_insert_default();
    list.retain(|old| !is_replaced(old));
    list.push(item);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SPEC: &str = "
kind: example.com/gpu
containerEdits: {hooks: [{hookName: poststop, path: /bin/true}]}
devices:
- {name: a, containerEdits: {env: [GPU=a], deviceNodes: [{path: /dev/gpu, hostPath: /dev/zero, permissions: r}]}}
- {name: b, containerEdits: {additionalGids: [0, 44]}}
- {name: c, containerEdits: {intelRdt: {closID: x}}}";

    fn injected(names: &[&str]) -> Result<Value, String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("gpu.yaml"), SPEC).unwrap();
        let ids: Vec<_> = names
            .iter()
            .map(|name| format!("example.com/gpu={name}"))
            .collect();
        let process = json!({"cwd": "/", "env": ["GPU=all", "HOME=/", "GPUS=2"], "user": {"uid": 7, "gid": 8}});
        let mut config =
            serde_json::from_value(json!({"ociVersion": "1", "process": process})).unwrap();
        let done = inject(&[dir.path().to_owned()], &ids, &mut config);
        done.map(|()| json!(config))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn each_edit_is_applied_once() {
        let node = json!({"path": "/dev/gpu", "type": "c", "major": 1, "minor": 5, "fileMode": 0o666, "uid": 7, "gid": 8});
        let rule = json!({"allow": true, "type": "c", "major": 1, "minor": 5, "access": "r"});
        let expected = json!({
            "ociVersion": "1",
            "process": {"cwd": "/", "env": ["GPUS=2", "GPU=a", "HOME=/"], "user": {"uid": 7, "gid": 8, "additionalGids": [44]}},
            "hooks": {"poststop": [{"path": "/bin/true"}]},
            "linux": {"devices": [node], "resources": {"devices": [rule]}},
        });
        assert_eq!(injected(&["a", "b", "a"]), Ok(expected));
    }

    #[test]
    fn unknown_devices_and_edits_are_errors() {
        assert!(
            injected(&["c"])
                .unwrap_err()
                .contains("\"intelRdt\" is not supported")
        );
        assert!(injected(&["d"]).unwrap_err().contains("unresolvable"));
    }
}
