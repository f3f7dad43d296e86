//! The kubelet's pod resources service: which container has which devices and exclusive CPUs, for GPU exporters and Multus.
//!
//! Invariant: a pod is listed with its devices before its network is set up, because Multus asks for them during CNI
//! ADD.

use std::sync::Arc;

use async_trait::async_trait;
use corten_api::rules::container::{ContainerKind, containers};
use corten_api::rules::pod::is_terminal;
use corten_proto::plugins::pod_resources::pod_resources_lister_server::{
    PodResourcesLister, PodResourcesListerServer,
};
use corten_proto::plugins::pod_resources::{
    AllocatableResponse, CdiDevice, ClaimResource, ContainerDevices, ContainerResources,
    DynamicResource, Empty, GetRequest, GetResponse, ListResponse, NumaNode, PodResources,
    TopologyInfo,
};
use k8s_openapi::api::core::v1::Container;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::access::PodAccess;
use crate::cpus::{CpuManager, CpuSet};
use crate::devices::{Devices, PreparedDevices, Resources};
use crate::paths::Paths;
use crate::traits::{PodRef, PodView};
use crate::worker::context::NodeContext;

struct Lister {
    pods: Arc<dyn PodAccess>,
    devices: Arc<Devices>,
    cpus: Option<Arc<CpuManager>>,
    paths: Paths,
}

/// The gRPC routes of the pod resources service. They must be served on a socket that only root can open.
pub fn routes(pods: Arc<dyn PodAccess>, devices: Arc<Devices>, node: &NodeContext) -> Routes {
    Routes::new(PodResourcesListerServer::new(Lister {
        pods,
        devices,
        cpus: node.cpus.clone(),
        paths: node.paths.clone(),
    }))
}

impl Lister {
    /// The devices of a pod's app containers and sidecars. Like the kubelet, this leaves out ordinary init containers,
    /// because later containers reuse their devices.
    fn pod(&self, view: &PodView) -> PodResources {
        let all = containers(&view.pod).into_iter();
        let lasting =
            all.filter(|(kind, _)| matches!(kind, ContainerKind::Sidecar | ContainerKind::App));
        let pod_dir = self.paths.pod_dir(&view.pod_ref.uid);
        let prepared = PreparedDevices::of(&pod_dir);
        PodResources {
            name: view.pod_ref.name.clone(),
            namespace: view.pod_ref.namespace.clone(),
            containers: lasting
                .map(|(_, it)| self.container(&view.pod_ref, &it, &prepared))
                .collect(),
        }
    }

    fn container(
        &self,
        pod: &PodRef,
        container: &Container,
        prepared: &PreparedDevices<'_>,
    ) -> ContainerResources {
        let resources = self.devices.plugins.subscribe().borrow().clone();
        let allocations = self.devices.allocations.of(&pod.uid, &container.name);
        let devices = allocations
            .iter()
            .flat_map(|it| it.ids.iter().map(|id| entry(&resources, &it.resource, id)));
        let claimed = prepared.claimed(container).unwrap_or_default();
        let claims = claimed
            .chunk_by(|a, b| a.claim == b.claim)
            .map(|devices| DynamicResource {
                claim_name: devices[0].claim.clone(),
                claim_namespace: pod.namespace.clone(),
                claim_resources: (devices.iter().cloned())
                    .map(|device| ClaimResource {
                        cdi_devices: device
                            .cdi_ids
                            .into_iter()
                            .map(|name| CdiDevice { name })
                            .collect(),
                        driver_name: device.driver,
                        pool_name: device.pool,
                        device_name: device.name,
                    })
                    .collect(),
            });
        let manager = self.cpus.as_ref();
        let cpus = manager.map(|it| it.exclusive_cpus(&pod.uid, &container.name));
        ContainerResources {
            name: container.name.clone(),
            cpu_ids: cpu_ids(cpus),
            devices: devices.collect(),
            dynamic_resources: claims.collect(),
        }
    }
}

fn cpu_ids(cpus: Option<CpuSet>) -> Vec<i64> {
    let cpus = cpus.unwrap_or_default();
    cpus.iter().copied().map(i64::from).collect()
}

/// The pod resources entry for the single device `id` of `resource`, with its NUMA topology. Each device gets an entry
/// of its own.
fn entry(resources: &Resources, resource: &str, id: &str) -> ContainerDevices {
    let topology = resources
        .get(resource)
        .and_then(|it| it.devices.get(id)?.topology.as_ref());
    ContainerDevices {
        resource_name: resource.to_owned(),
        device_ids: vec![id.to_owned()],
        topology: topology.map(|topology| TopologyInfo {
            nodes: topology
                .nodes
                .iter()
                .map(|node| NumaNode { id: node.id })
                .collect(),
        }),
    }
}

#[async_trait]
impl PodResourcesLister for Lister {
    async fn list(&self, _: Request<Empty>) -> tonic::Result<Response<ListResponse>> {
        let views = self.pods.pods();
        let pods = views
            .iter()
            .filter(|it| !is_terminal(&it.pod))
            .map(|it| self.pod(it))
            .collect();
        Ok(Response::new(ListResponse { pods }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<Empty>,
    ) -> tonic::Result<Response<AllocatableResponse>> {
        let all = self.devices.plugins.subscribe().borrow().clone();
        let devices = all
            .iter()
            .flat_map(|(name, it)| it.healthy().map(|id| entry(&all, name, id)))
            .collect();
        let cpu_ids = cpu_ids(self.cpus.as_ref().map(|it| it.allocatable()));
        Ok(Response::new(AllocatableResponse { devices, cpu_ids }))
    }

    async fn get(&self, request: Request<GetRequest>) -> tonic::Result<Response<GetResponse>> {
        let GetRequest { name, namespace } = request.into_inner();
        let view = self.pods.find(&namespace, &name);
        let view = view.ok_or_else(|| {
            Status::unknown(format!("pod {name} in namespace {namespace} not found"))
        })?;
        Ok(Response::new(GetResponse {
            pod: Some(self.pod(&view)),
        }))
    }
}
