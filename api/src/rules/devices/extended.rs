//! Extended resources that a DeviceClass serves in place of a device plugin, through one ResourceClaim that the
//! scheduler creates for the pod.
//!
//! Invariant: the claim's name is derived from its pod, so a repeated scheduling attempt cannot create a second claim.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    ContainerExtendedResourceRequest, Pod, PodExtendedResourceClaimStatus, PodSpec,
};
use k8s_openapi::api::resource::v1::DeviceClass;

use crate::rules::pod::is_sidecar;
use crate::rules::{MetaExt, quantity};
use crate::validation::resources::is_extended_resource;

/// The prefix of the implicit extended resource that every DeviceClass serves. The resource's name is this prefix
/// followed by the name of the class.
pub const CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// The annotation, with the value `true`, that marks a ResourceClaim as created for a pod's extended resources.
pub const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// One container's request for one extended resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerRequest {
    /// The name of the extended resource.
    pub resource: String,
    /// The name of the device request for this container and resource in the pod's ResourceClaim. It appears in the
    /// claim only if the container needs its own request, rather than reusing another container's devices.
    pub name: String,
    /// The number of devices that the container requests.
    pub count: i64,
    container: String,
    /// Whether the container is an init container that is not a sidecar. Such a container has ended by the time the
    /// next container starts.
    ends_early: bool,
}

/// The content of the ResourceClaim for a pod's extended resources: its device requests, and which containers use them.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The device requests of the ResourceClaim for the pod's extended resources.
    pub requests: Vec<ContainerRequest>,
    /// Which container gets the devices of which request.
    pub mappings: Vec<ContainerExtendedResourceRequest>,
}

impl ContainerRequest {
    /// The pod's container requests for extended resources that a DeviceClass could serve, in the order in which the
    /// containers start.
    pub fn all_of(spec: &PodSpec) -> Vec<Self> {
        let inits = spec
            .init_containers
            .iter()
            .flatten()
            .map(|it| (it, !is_sidecar(it)));
        let containers = inits.chain(spec.containers.iter().map(|it| (it, false)));
        let mut all = Vec::new();
        for (i, (container, ends_early)) in containers.enumerate() {
            let requests = container
                .resources
                .as_ref()
                .and_then(|it| it.requests.as_ref());
            for (j, (resource, amount)) in requests.into_iter().flatten().enumerate() {
                if is_device_resource(resource)
                    && let Some(count @ 1..) = quantity::whole(&amount.0)
                {
                    all.push(Self {
                        resource: resource.clone(),
                        name: format!("container-{i}-request-{j}"),
                        count,
                        container: container.name.clone(),
                        ends_early,
                    });
                }
            }
        }
        all
    }
}

impl Layout {
    /// Lays out the ResourceClaim for a pod's extended resources, from the container requests in `all` that name one of
    /// `resources`.
    pub fn new(all: &[ContainerRequest], resources: &BTreeSet<&str>) -> Self {
        let mut layout = Self::default();
        for resource in resources {
            layout.add(&Vec::from_iter(
                all.iter().filter(|it| it.resource == *resource),
            ));
        }
        layout
    }

    /// Adds the device requests for one extended resource to the pod's ResourceClaim, and maps each container to the
    /// requests whose devices it gets.
    ///
    /// An init container that is not a sidecar ends before later containers start, so it reuses their devices. If such
    /// init containers need more devices than that, they share one additional request.
    fn add(&mut self, requests: &[&ContainerRequest]) {
        let mut lacking = Vec::new();
        for (position, &request) in requests.iter().enumerate() {
            let mut missing = request.count;
            // An init container reuses devices from at most `DEVICES_MAX` later containers. A ResourceClaim with more
            // requests than that can never be allocated, and without the limit the number of container-to-request
            // mappings would be quadratic in the number of containers.
            for source in requests[position..]
                .iter()
                .filter(|it| !it.ends_early)
                .take(super::DEVICES_MAX)
            {
                if missing > 0 {
                    self.map(request, source);
                    missing -= source.count;
                }
            }
            if !request.ends_early {
                self.requests.push(request.clone());
            } else if missing > 0 {
                lacking.push((request, missing));
            }
        }
        if let Some(&(largest, count)) = lacking.iter().min_by_key(|(_, missing)| Reverse(*missing))
        {
            for (request, _) in lacking {
                self.map(request, largest);
            }
            self.requests.push(ContainerRequest {
                count,
                ..largest.clone()
            });
        }
    }

    fn map(&mut self, user: &ContainerRequest, source: &ContainerRequest) {
        self.mappings.push(ContainerExtendedResourceRequest {
            container_name: user.container.clone(),
            request_name: source.name.clone(),
            resource_name: user.resource.clone(),
        });
    }
}

/// Whether a DeviceClass or a device plugin could serve a resource of this name.
pub fn is_device_resource(name: &str) -> bool {
    is_extended_resource(name) || name.starts_with(CLASS_PREFIX)
}

/// The extended resource that a DeviceClass serves, from its `spec.extendedResourceName`.
pub fn resource_of(class: &DeviceClass) -> Option<&str> {
    class.spec.as_ref()?.extended_resource_name.as_deref()
}

/// The DeviceClass that serves an extended resource. If several do, the newest wins, and among equally new classes the
/// first by name.
pub fn class_of<'c>(
    resource: &str,
    classes: impl Iterator<Item = &'c DeviceClass>,
) -> Option<&'c DeviceClass> {
    let named = resource.strip_prefix(CLASS_PREFIX);
    classes
        .filter(|it| resource_of(it) == Some(resource) || named == Some(it.metadata.name()))
        .max_by_key(|&it| (&it.metadata.creation_timestamp, Reverse(it.metadata.name())))
}

/// The name of the ResourceClaim for a pod's extended resources. The name is short enough to be a label value.
pub fn claim_name(pod_name: &str, pod_uid: &str) -> String {
    let prefix = format!("{pod_name:.30}");
    format!(
        "{}-extended-resources-{pod_uid:.13}",
        prefix.trim_end_matches('.')
    )
}

/// The pod's `status.extendedResourceClaimStatus`, which names the ResourceClaim for its extended resources.
pub fn status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Whether the pod gets this extended resource from a ResourceClaim, and so not from its node's allocatable resources.
pub fn is_claimed(pod: &Pod, resource: &str) -> bool {
    status(pod).is_some_and(|status| {
        status
            .request_mappings
            .iter()
            .any(|mapping| mapping.resource_name == resource)
    })
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn a_container_is_mapped_to_no_more_requests_than_a_claim_can_have() {
        let asking =
            |count: &str| json!({"name": "c", "resources": {"requests": {"a.io/gpu": count}}});
        let containers = vec![asking("1"); 40];
        let all = ContainerRequest::all_of(&typed(
            &json!({"initContainers": [asking("40")], "containers": containers}),
        ));
        assert_eq!(
            Layout::new(&all, &["a.io/gpu"].into()).mappings.len(),
            40 + 32 + 1
        );
    }

    #[test]
    fn init_containers_borrow_the_devices_of_later_containers_only() {
        let asking = |name: &str, count: &str| json!({"name": name, "resources": {"requests": {"a.io/gpu": count, "cpu": "1"}}});
        let mut sidecar = asking("side", "1");
        sidecar["restartPolicy"] = json!("Always");
        let inits = [
            asking("first", "1"),
            sidecar,
            asking("second", "3"),
            asking("third", "5"),
        ];
        let all = ContainerRequest::all_of(&typed(
            &json!({"initContainers": inits, "containers": [asking("app", "2")]}),
        ));
        let layout = Layout::new(&all, &["a.io/gpu"].into());
        let short = |name: &str| name.replace("container-", "").replace("-request-0", "");
        let requests = layout
            .requests
            .iter()
            .map(|it| format!("{}={}", short(&it.name), it.count));
        assert_eq!(Vec::from_iter(requests).join(" "), "1=1 4=2 3=3");
        let mappings = layout
            .mappings
            .iter()
            .map(|it| format!("{}:{}", it.container_name, short(&it.request_name)));
        assert_eq!(
            Vec::from_iter(mappings).join(" "),
            "first:1 side:1 second:4 third:4 app:4 second:3 third:3"
        );
    }
}
