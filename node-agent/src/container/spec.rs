//! Turns a pod's container into an OCI runtime configuration. The code is pure: everything that must be read from the
//! host or the API comes in as arguments, and the same inputs give the same configuration. It creates no files and
//! calls no runtime.

pub mod env;
pub mod expand;
pub mod resources;
pub mod user;

pub mod apparmor;
pub mod capabilities;
pub mod devices;
pub mod generate;
pub mod gvisor;
pub mod mounts;
pub mod seccomp;
pub mod selinux;

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    EmptyDirVolumeSource, Pod, ResourceRequirements, SecurityContext, Volume, VolumeDevice,
    VolumeMount,
};

/// Fields that containers of all kinds have, borrowed from the pod.
#[derive(Clone, Copy)]
pub struct ContainerRef<'a> {
    pub name: &'a str,
    pub resources: Option<&'a ResourceRequirements>,
    pub security_context: Option<&'a SecurityContext>,
    pub volume_mounts: &'a [VolumeMount],
    pub volume_devices: &'a [VolumeDevice],
}

/// Like [`corten_api::rules::container::containers`], but borrows the pod's containers instead of copying them. Use it for work that is repeated for
/// each variable or volume of a pod.
pub fn container_refs(pod: &Pod) -> impl Iterator<Item = ContainerRef<'_>> {
    let init = pod
        .spec
        .iter()
        .flat_map(|spec| spec.init_containers.iter().flatten());
    let app = pod.spec.iter().flat_map(|spec| &spec.containers);
    let ephemeral = pod
        .spec
        .iter()
        .flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    let ordinary = init.chain(app).map(|container| ContainerRef {
        name: &container.name,
        resources: container.resources.as_ref(),
        security_context: container.security_context.as_ref(),
        volume_mounts: container.volume_mounts.as_deref().unwrap_or_default(),
        volume_devices: container.volume_devices.as_deref().unwrap_or_default(),
    });
    ordinary.chain(ephemeral.map(|container| ContainerRef {
        name: &container.name,
        resources: container.resources.as_ref(),
        security_context: container.security_context.as_ref(),
        volume_mounts: container.volume_mounts.as_deref().unwrap_or_default(),
        volume_devices: container.volume_devices.as_deref().unwrap_or_default(),
    }))
}

/// The names of the pod's volumes that no container mounts or uses as a device.
pub fn unused_volumes(pod: &Pod) -> BTreeSet<String> {
    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    let mut unused: BTreeSet<&String> = volumes.map(|volume| &volume.name).collect();
    for container in container_refs(pod) {
        let mounts = container.volume_mounts.iter().map(|mount| &mount.name);
        let devices = container.volume_devices.iter().map(|device| &device.name);
        for name in mounts.chain(devices) {
            unused.remove(name);
        }
    }
    unused.into_iter().cloned().collect()
}

/// The pod's `emptyDir` volumes with the medium `Memory`.
pub fn volumes_in_memory(pod: &Pod) -> impl Iterator<Item = (&Volume, &EmptyDirVolumeSource)> {
    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| {
        let source = volume.empty_dir.as_ref()?;
        (source.medium.as_deref() == Some("Memory")).then_some((volume, source))
    })
}

/// A part of the OCI configuration with nothing set. The library's `Default` is an example container instead, with a host
/// name, mounts and inheritable capabilities.
pub(crate) fn blank<T: serde::de::DeserializeOwned>() -> T {
    // Only an OCI process has required fields, `user` and `cwd`. The other types ignore these two.
    serde_json::from_str(r#"{"user": {}, "cwd": "/"}"#).expect("all other fields are optional")
}

/// Why a container's configuration cannot be made. The text is shown in the container's waiting state.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum SpecError {
    #[error("{0}")]
    Config(String),
    /// An error that is reported with the reason `CreateContainerError` instead of `CreateContainerConfigError`.
    #[error("{0}")]
    Create(String),
}

impl SpecError {
    /// The `reason` that the container's waiting state gets for this error.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Config(_) => "CreateContainerConfigError",
            Self::Create(_) => "CreateContainerError",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_of_all_kinds_are_borrowed_in_starting_order() {
        let spec = serde_json::json!({
            "initContainers": [{"name": "i"}], "containers": [{"name": "c"}], "ephemeralContainers": [{"name": "e"}],
        });
        let pod: Pod = serde_json::from_value(serde_json::json!({"spec": spec})).unwrap();
        let names: Vec<&str> = container_refs(&pod).map(|it| it.name).collect();
        assert_eq!(names, ["i", "c", "e"]);
    }
}
