//! Stores a device plugin's response to `Allocate`, and applies it to a container's OCI configuration.
//!
//! Invariant: the pod's own variables and mounts win over the plugin's, and the plugin's win over the image's. The
//! latter matters because images with CUDA ask for all GPUs through a variable.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corten_proto::plugins::device::ContainerEdits;
use k8s_openapi::api::core::v1::Container;
use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::cdi;
use crate::traits::SetupError;

/// The key prefix of those annotations in a device plugin's response that name CDI devices. A pod's own annotations
/// never count.
const CDI_PREFIX: &str = "cdi.k8s.io/";
/// How many levels deep a directory of devices, such as `/dev/snd`, is searched.
const DEPTH_MAX: u8 = 4;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Edits {
    env: BTreeMap<String, String>,
    /// The mounts that the device plugin asks for, each with the option `ro` or `rw`.
    mounts: Vec<Mapping>,
    /// The device nodes that the device plugin asks for, each with some of the permissions `rwm`.
    devices: Vec<Mapping>,
    pub(super) cdi_ids: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Mapping {
    host: PathBuf,
    container: PathBuf,
    options: String,
}

impl From<ContainerEdits> for Edits {
    fn from(wire: ContainerEdits) -> Self {
        let mapping = |host: String, container: String, options: &str| Mapping {
            host: host.into(),
            container: container.into(),
            options: options.to_owned(),
        };
        let annotated = wire
            .annotations
            .iter()
            .filter(|(key, _)| key.starts_with(CDI_PREFIX));
        let annotated = annotated.flat_map(|(_, ids)| ids.split(',').map(str::to_owned));
        Self {
            env: wire.envs.into_iter().collect(),
            mounts: (wire.mounts.into_iter())
                .map(|mount| {
                    mapping(
                        mount.host_path,
                        mount.container_path,
                        if mount.read_only { "ro" } else { "rw" },
                    )
                })
                .collect(),
            devices: (wire.devices.into_iter())
                .map(|it| mapping(it.host_path, it.container_path, &it.permissions))
                .collect(),
            cdi_ids: wire
                .cdi_devices
                .into_iter()
                .map(|it| it.name)
                .chain(annotated)
                .collect(),
        }
    }
}

impl Edits {
    /// The paths on the host that the device plugin asks to mount.
    pub(super) fn mount_sources(&self) -> Vec<PathBuf> {
        self.mounts.iter().map(|mount| mount.host.clone()).collect()
    }

    /// Applies a device plugin's variables, mounts and device nodes to a container's OCI configuration, but not its CDI
    /// devices. `image_env` has the image's `NAME=value` pairs.
    pub(super) fn apply(
        &self,
        container: &Container,
        image_env: &[String],
        config: &mut Spec,
    ) -> Result<(), SetupError> {
        let present = config
            .process()
            .iter()
            .flat_map(|it| it.env().iter().flatten());
        let from_pod = present
            .filter(|it| !image_env.contains(it))
            .filter_map(|it| it.split('=').next());
        let own: Vec<&str> = from_pod
            .chain(container.env.iter().flatten().map(|it| it.name.as_str()))
            .collect();
        let env = self
            .env
            .iter()
            .filter(|(name, _)| !own.contains(&name.as_str()));
        let env: Vec<_> = env.map(|(name, value)| format!("{name}={value}")).collect();
        let is_own = |path: &Path| {
            container
                .volume_mounts
                .iter()
                .flatten()
                .any(|it| path == Path::new(&it.mount_path))
        };
        let mut mounts = Vec::new();
        for Mapping {
            host,
            container,
            options,
        } in self.mounts.iter().filter(|it| !is_own(&it.container))
        {
            // Create a missing host directory, as containerd does.
            if !host.exists() {
                std::fs::create_dir_all(host)
                    .map_err(SetupError::host(format!("making {}", host.display())))?;
            }
            mounts.push(json!({"hostPath": host, "containerPath": container, "options": ["rbind", "rprivate", options]}));
        }
        let mut nodes = Vec::new();
        for device in &self.devices {
            let found = device.nodes(DEPTH_MAX);
            if found.is_empty() {
                return Err(SetupError::Invalid(format!(
                    "a device plugin names {}, which is no device",
                    device.host.display()
                )));
            }
            nodes.extend(found);
        }
        let edits = json!({"env": env, "mounts": mounts, "deviceNodes": nodes});
        cdi::apply(&edits, config)
            .map_err(|cause| SetupError::Invalid(format!("a device plugin's response: {cause}")))
    }
}

impl Mapping {
    /// Describes the host's device, or the devices in the host's directory, as CDI device nodes. The nodes keep the
    /// owner and mode that they have on the host.
    fn nodes(&self, depth: u8) -> Vec<Value> {
        let Self {
            host,
            container,
            options,
        } = self;
        match host.metadata() {
            Ok(it) if it.is_dir() && depth > 0 => {
                let names = std::fs::read_dir(host)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|it| it.file_name());
                let below = |name| Self {
                    host: host.join(&name),
                    container: container.join(&name),
                    options: options.clone(),
                };
                names
                    .flat_map(|name| below(name).nodes(depth - 1))
                    .collect()
            }
            Ok(it) if it.rdev() != 0 => vec![json!({
                "path": container, "hostPath": host, "permissions": (!options.is_empty()).then_some(options),
                "fileMode": it.mode(), "uid": it.uid(), "gid": it.gid(),
            })],
            _ => Vec::new(),
        }
    }
}
