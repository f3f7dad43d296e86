//! Extended resources that a DeviceClass serves in place of a device plugin, through one claim that the scheduler makes.
//!
//! Invariant: the claim's name follows from its pod, so a repeated attempt cannot make a second one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    ContainerExtendedResourceRequest, Pod, PodExtendedResourceClaimStatus, PodSpec,
};
use k8s_openapi::api::resource::v1::DeviceClass;

use crate::rules::pod::is_sidecar;
use crate::rules::resources::is_extended_resource;
use crate::rules::{MetaExt, quantity};

/// Followed by the name of a class, it is a resource that every class serves.
pub const CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// With the value `true`, it marks the claim.
pub const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// What one container asks of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerRequest {
    /// The name of the extended resource.
    pub resource: String,
    /// The name of its request in the claim, if it needs one.
    pub name: String,
    /// The number of devices.
    pub count: i64,
    container: String,
    /// An init container that is no sidecar has ended when the next container starts.
    ends_early: bool,
}

/// The content of a pod's claim.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The requests of the claim.
    pub requests: Vec<ContainerRequest>,
    /// Which container gets the devices of which request.
    pub mappings: Vec<ContainerExtendedResourceRequest>,
}

impl ContainerRequest {
    /// Those that a class could serve, in the order in which the containers start.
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
    /// For those of a pod's requests that name one of `resources`.
    pub fn new(all: &[ContainerRequest], resources: &BTreeSet<&str>) -> Self {
        let mut layout = Self::default();
        for resource in resources {
            layout.add(&Vec::from_iter(
                all.iter().filter(|it| it.resource == *resource),
            ));
        }
        layout
    }

    /// An init container borrows the devices of later containers. For what they still lack, all share one request.
    fn add(&mut self, requests: &[&ContainerRequest]) {
        let mut lacking = Vec::new();
        for (position, &request) in requests.iter().enumerate() {
            let mut missing = request.count;
            // A claim with more sources can never be allocated, and the mappings would grow with the square of the containers.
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

/// Whether a class or a device plugin could serve a resource of this name.
pub fn is_device_resource(name: &str) -> bool {
    is_extended_resource(name) || name.starts_with(CLASS_PREFIX)
}

/// `spec.extendedResourceName`.
pub fn resource_of(class: &DeviceClass) -> Option<&str> {
    class.spec.as_ref()?.extended_resource_name.as_deref()
}

/// The class that serves a resource: of several the newest, and then the first by name.
pub fn class_of<'c>(
    resource: &str,
    classes: impl Iterator<Item = &'c DeviceClass>,
) -> Option<&'c DeviceClass> {
    let named = resource.strip_prefix(CLASS_PREFIX);
    classes
        .filter(|it| resource_of(it) == Some(resource) || named == Some(it.metadata.name()))
        .max_by_key(|&it| (&it.metadata.creation_timestamp, Reverse(it.metadata.name())))
}

/// The name of a pod's claim. It fits a label value.
pub fn claim_name(pod_name: &str, pod_uid: &str) -> String {
    let prefix = format!("{pod_name:.30}");
    format!(
        "{}-extended-resources-{pod_uid:.13}",
        prefix.trim_end_matches('.')
    )
}

/// `status.extendedResourceClaimStatus`.
pub fn status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Whether the pod gets this resource from its claim, and so not from its node.
pub fn is_claimed(pod: &Pod, resource: &str) -> bool {
    status(pod).is_some_and(|it| {
        it.request_mappings
            .iter()
            .any(|it| it.resource_name == resource)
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
