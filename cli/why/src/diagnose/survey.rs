//! Runs all diagnostic rules of `corten why` over a namespace or the cluster.

use std::sync::Arc;

use corten_api::rules::gateway::route::Route;
use corten_client::Object;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service,
};
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;

use super::{Error, unreadable};
use crate::finding::{Finding, ObjectRef, Severity, under};
use crate::owner::{Owner, Workload};
use crate::service::Access;
use crate::snapshot::Snapshot;
use crate::{autoscaler, claim, deletion, drain, ingress, node, pod, service, workload};

/// Finds the problems of `namespace`, or of the whole cluster if `namespace` is empty. Findings that are expected or
/// past are left out.
pub(super) fn survey(snapshot: &Snapshot, namespace: &str) -> Result<Vec<Finding>, Error> {
    snapshot.surveyed(namespace, || run_rules(snapshot, namespace))
}

fn run_rules(snapshot: &Snapshot, namespace: &str) -> Result<Vec<Finding>, Error> {
    let workloads = Workload::topmost(snapshot, namespace);
    let pods = snapshot.list::<Pod>(namespace);
    let claims = snapshot.list::<PersistentVolumeClaim>(namespace);
    let services = snapshot.list::<Service>(namespace);
    let ingresses = snapshot.list::<Ingress>(namespace);
    let routes = Route::all(
        snapshot.list(namespace).unwrap_or_default(),
        snapshot.list(namespace).unwrap_or_default(),
        snapshot.list(namespace).unwrap_or_default(),
    );
    let autoscalers = snapshot.list::<HorizontalPodAutoscaler>(namespace);
    snapshot.list::<NetworkPolicy>(namespace);
    let is_cluster = namespace.is_empty();
    let nodes = is_cluster.then(|| snapshot.list::<Node>("")).flatten();
    let api_services = is_cluster
        .then(|| snapshot.list::<APIService>(""))
        .flatten();
    let namespaces = is_cluster.then(|| snapshot.list::<Namespace>("")).flatten();
    let volumes = is_cluster
        .then(|| snapshot.list::<PersistentVolume>(""))
        .flatten();
    // The rules run only once the lists above have been fetched. The lists answer most later reads, which would
    // otherwise take one call for each object.
    if snapshot.is_incomplete() || (pods.is_none() && workloads.is_empty() && nodes.is_none()) {
        return Err(unreadable(snapshot));
    }
    let mut found = each(&nodes, |it| of_node(snapshot, it));
    let shared = node::shared_addresses(nodes.as_deref().unwrap_or_default());
    found.extend(shared.into_iter().map(|(cause, _)| cause.into()));
    found.extend(each(&api_services, |it| of_api_service(it)));
    found.extend(each(&namespaces, |it| deleted(snapshot, &**it)));
    found.extend(each(&volumes, |it| deleted(snapshot, &**it)));
    found.extend(
        workloads
            .iter()
            .flat_map(|it| workload::findings(snapshot, it)),
    );
    found.extend(each(&pods, |it| outside_workloads(snapshot, it)));
    found.extend(each(&claims, |it| claim::findings(snapshot, it)));
    found.extend(each(&services, |service| {
        service::findings(snapshot, service, Access::default())
    }));
    found.extend(each(&ingresses, |ingress| {
        ingress::findings(snapshot, ingress, false)
    }));
    found.extend(each(&ingresses, |it| deleted(snapshot, &**it)));
    found.extend(
        routes
            .iter()
            .flat_map(|it| ingress::route(snapshot, it, false)),
    );
    found.extend(each(&autoscalers, |it| autoscaler::findings(snapshot, it)));
    found.retain(|it| it.cause.severity == Severity::Problem);
    Ok(found)
}

fn each<K>(objects: &Option<Vec<Arc<K>>>, rule: impl Fn(&Arc<K>) -> Vec<Finding>) -> Vec<Finding> {
    objects.iter().flatten().flat_map(rule).collect()
}

/// The findings of a pod that the rules for workloads do not cover: a pod without a workload, or a pod that is being
/// deleted.
fn outside_workloads(snapshot: &Snapshot, pod: &Pod) -> Vec<Finding> {
    // The rules for a workload do not cover the pods that are terminating after a scale-down or a deletion.
    let is_leaving = pod.metadata.deletion_timestamp.is_some();
    let is_well = || pod::is_well(pod) && crate::nfs::outage(snapshot, pod).is_none();
    if !is_leaving && (is_well() || Owner::of_pod(snapshot, pod).workload.is_some()) {
        return Vec::new();
    }
    pod::findings(snapshot, pod)
}

pub(super) fn of_node(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    [
        node::findings(snapshot, node),
        crate::wireguard::findings(snapshot, node),
        crate::tunnel::findings(node),
        drain::findings(snapshot, node),
        deleted(snapshot, node),
    ]
    .concat()
}

pub(super) fn of_api_service(service: &APIService) -> Vec<Finding> {
    under(
        &ObjectRef::of(service),
        "is not available",
        deletion::api_service(service),
    )
}

pub(super) fn deleted<K: Object>(snapshot: &Snapshot, object: &K) -> Vec<Finding> {
    deletion::findings(snapshot, &ObjectRef::of(object), object.metadata())
}
