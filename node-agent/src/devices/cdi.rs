//! The Container Device Interface: resolves IDs like `vendor.com/class=name` in the spec files that drivers write, and
//! applies their edits to an OCI configuration. Invariant: an unknown ID or an unsupported edit is an error.

use std::collections::HashSet;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use corten_api::decode::{Encoding, parse};
use serde_json::{Value, json};

const HOOKS: [&str; 6] = [
    "prestart",
    "createRuntime",
    "createContainer",
    "startContainer",
    "poststart",
    "poststop",
];

/// Later directories take precedence. A repeated ID counts once, and so do the edits common to a spec's devices.
pub(super) fn inject(dirs: &[PathBuf], ids: &[String], config: &mut Value) -> Result<(), String> {
    if ids.is_empty() {
        return Ok(());
    }
    let specs: Vec<Vec<Value>> = dirs.iter().rev().map(|dir| read_specs(dir)).collect();
    let mut applied = HashSet::new();
    for id in ids {
        for holder in resolve(&specs, id)? {
            if applied.insert(std::ptr::from_ref(holder)) {
                apply(&holder["containerEdits"], config)
                    .map_err(|cause| format!("CDI device {id}: {cause}"))?;
            }
        }
    }
    Ok(())
}

/// A broken file is skipped, since it may be another vendor's.
fn read_specs(dir: &Path) -> Vec<Value> {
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
        let spec = parse(&std::fs::read(&path).ok()?, encoding);
        spec.inspect_err(
            |error| tracing::warn!(path = %path.display(), %error, "skipping a CDI spec"),
        )
        .ok()
    };
    files.filter_map(read).collect()
}

/// The spec and the device.
fn resolve<'s>(dirs: &'s [Vec<Value>], id: &str) -> Result<[&'s Value; 2], String> {
    let (kind, name) = id.split_once('=').unwrap_or((id, ""));
    for specs in dirs {
        let devices = specs.iter().flat_map(|spec| {
            items(&spec["devices"])
                .iter()
                .map(move |device| [spec, device])
        });
        let mut found =
            devices.filter(|[spec, device]| spec["kind"] == kind && device["name"] == name);
        match (found.next(), found.next()) {
            (Some(only), None) => return Ok(only),
            (Some(_), Some(_)) => return Err(format!("CDI device {id} is defined twice")),
            (None, _) => {}
        }
    }
    Err(format!("unresolvable CDI device {id}"))
}

fn apply(edits: &Value, config: &mut Value) -> Result<(), String> {
    for (kind, entries) in edits
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, entries)| !entries.is_null())
    {
        let add = match kind.as_str() {
            "env" => add_variable,
            "deviceNodes" => add_device,
            "mounts" => add_mount,
            "hooks" => add_hook,
            "additionalGids" => add_group,
            other => return Err(format!("the edit {other:?} is not supported")),
        };
        for entry in items(entries) {
            add(entry, config).ok_or_else(|| format!("cannot apply {entry} of {kind}"))?;
        }
    }
    Ok(())
}

fn add_variable(entry: &Value, config: &mut Value) -> Option<()> {
    let prefix = format!("{}=", entry.as_str()?.split_once('=')?.0);
    put(&mut config["process"]["env"], entry.clone(), |old| {
        old.as_str().is_some_and(|old| old.starts_with(&prefix))
    })
}

fn add_group(entry: &Value, config: &mut Value) -> Option<()> {
    match entry.as_u64()? {
        // The specification says to ignore the root group.
        0 => Some(()),
        _ => put(
            &mut config["process"]["user"]["additionalGids"],
            entry.clone(),
            |old| old == entry,
        ),
    }
}

fn add_mount(entry: &Value, config: &mut Value) -> Option<()> {
    let destination = entry["containerPath"].as_str()?;
    let mount = json!({"destination": destination, "source": entry["hostPath"].as_str()?,
        "type": entry["type"].as_str().unwrap_or("bind"), "options": items(&entry["options"])});
    put(&mut config["mounts"], mount, |old| {
        old["destination"] == destination
    })
}

fn add_hook(entry: &Value, config: &mut Value) -> Option<()> {
    let stage = entry["hookName"]
        .as_str()
        .filter(|stage| HOOKS.contains(stage))?;
    let mut hook = entry.clone();
    hook.as_object_mut()?.remove("hookName");
    put(&mut config["hooks"][stage], hook, |_| false)
}

/// What the spec leaves out comes from the host's device node. The owner defaults to the container's user.
fn add_device(entry: &Value, config: &mut Value) -> Option<()> {
    let path = entry["path"].as_str()?;
    let mut device = match (entry["type"].as_str(), entry["major"].as_u64().unwrap_or(0)) {
        (Some(kind @ "p"), major) | (Some(kind), major @ 1..) => {
            json!({"type": kind, "major": major, "minor": entry["minor"].as_u64().unwrap_or(0)})
        }
        _ => host_device(entry["hostPath"].as_str().unwrap_or(path))?,
    };
    if device["type"] != "p" {
        let mut rule = device.clone();
        rule["allow"] = json!(true);
        rule["access"] = json!(entry["permissions"].as_str().unwrap_or("rwm"));
        put(&mut config["linux"]["resources"]["devices"], rule, |_| {
            false
        })?;
    }
    device["path"] = json!(path);
    device["fileMode"] = json!(entry["fileMode"].as_u64().unwrap_or(0o666) & 0o777);
    for owner in ["uid", "gid"] {
        device[owner] = entry
            .get(owner)
            .unwrap_or(&config["process"]["user"][owner])
            .clone();
    }
    put(&mut config["linux"]["devices"], device, |old| {
        old["path"] == path
    })
}

fn host_device(path: &str) -> Option<Value> {
    let node = std::fs::metadata(path).ok()?;
    let kind = match node.file_type() {
        kind if kind.is_char_device() => "c",
        kind if kind.is_block_device() => "b",
        kind if kind.is_fifo() => "p",
        _ => return None,
    };
    Some(
        json!({"type": kind, "major": rustix::fs::major(node.rdev()), "minor": rustix::fs::minor(node.rdev())}),
    )
}

/// Appends to a list that may be absent, after removing what the item replaces.
fn put(list: &mut Value, item: Value, is_replaced: impl Fn(&Value) -> bool) -> Option<()> {
    if list.is_null() {
        *list = json!([]);
    }
    let list = list.as_array_mut()?;
    list.retain(|old| !is_replaced(old));
    list.push(item);
    Some(())
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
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
        let mut config =
            json!({"process": {"env": ["GPU=all", "GPUS=2"], "user": {"uid": 7, "gid": 8}}});
        inject(&[dir.path().to_owned()], &ids, &mut config).map(|()| config)
    }

    #[test]
    fn each_edit_is_applied_once() {
        let node = json!({"path": "/dev/gpu", "type": "c", "major": 1, "minor": 5, "fileMode": 0o666, "uid": 7, "gid": 8});
        let rule = json!({"allow": true, "type": "c", "major": 1, "minor": 5, "access": "r"});
        let expected = json!({
            "process": {"env": ["GPUS=2", "GPU=a"], "user": {"uid": 7, "gid": 8, "additionalGids": [44]}},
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
