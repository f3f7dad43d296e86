//! Service logic shared by the endpoint controllers: pod selection, named ports and relevant pod changes. Pure.

pub(crate) mod leftovers;

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::rules;
use corten_api::rules::MetaExt;
use corten_api::validation::addresses::meant_ip;
use corten_client::ObjectName;
use corten_client::cache::{Cache, Change};
use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::selection::{Selecting, may_select, selected};

/// Whether this is a Service whose endpoints are found by its selector.
pub(crate) fn selects_pods(service: &Service) -> bool {
    let Some(spec) = &service.spec else {
        return false;
    };
    let external = spec.type_.as_deref() == Some("ExternalName");
    !external
        && spec
            .selector
            .as_ref()
            .is_some_and(|selector| !selector.is_empty())
}

/// Whether the Service has no cluster IP.
pub(crate) fn is_headless(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.cluster_ip.as_deref())
        == Some("None")
}

/// Whether the Service sets `spec.publishNotReadyAddresses`, which publishes its pods as ready endpoints even if they
/// are not ready.
pub(crate) fn publishes_unready(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.publish_not_ready_addresses)
        .unwrap_or(false)
}

/// The ports of a Service.
pub(crate) fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten())
}

/// The pods that a Service selects.
pub(crate) fn pods_of(service: &Service, pods: &Cache<Pod>) -> Vec<Arc<Pod>> {
    match service.required_labels().filter(|it| !it.is_empty()) {
        Some(labels) => selected(
            pods,
            service.metadata.namespace(),
            &rules::selector::requiring(labels),
        ),
        None => Vec::new(),
    }
}

/// The Services that select a changed pod, before or after the change. Empty if the change does not affect the pod's
/// endpoint.
pub(crate) fn of_pod(services: &Cache<Service>, change: &Change<Pod>) -> Vec<ObjectName> {
    let pod = change.object();
    // A pod without an IP address is no endpoint, so its changes are ignored. A new pod changes several times before it
    // has an address.
    let mut states = change.old().into_iter().chain([pod]);
    let is_no_endpoint = states.all(|it| addresses(it).next().is_none());
    if is_no_endpoint || change.old().is_some_and(|old| same_endpoint(old, pod)) {
        return Vec::new();
    }
    let relabelled = change
        .old()
        .filter(|old| old.metadata.labels != pod.metadata.labels);
    let selecting = relabelled
        .into_iter()
        .chain([pod])
        .flat_map(|pod| may_select(services, &pod.metadata));
    selecting
        .filter(|it| selects_pods(it))
        .map(|it| ObjectName::of(&*it))
        .collect()
}

fn same_endpoint(a: &Pod, b: &Pod) -> bool {
    let node = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    a.metadata.labels == b.metadata.labels
        && a.metadata.uid == b.metadata.uid
        && a.metadata.deletion_timestamp.is_some() == b.metadata.deletion_timestamp.is_some()
        && addresses(a).eq(addresses(b))
        && node(a) == node(b)
        && rules::pod::is_ready(a) == rules::pod::is_ready(b)
        && rules::pod::is_terminal(a) == rules::pod::is_terminal(b)
}

/// The IP addresses of a pod, the primary address first. An address that is not valid in an endpoint is left out,
/// because it would make the write fail for all of the Service's pods.
pub(crate) fn addresses(pod: &Pod) -> impl Iterator<Item = &str> {
    let status = pod.status.as_ref();
    let all = status
        .into_iter()
        .flat_map(|status| status.pod_ips.iter().flatten())
        .map(|ip| ip.ip.as_str());
    let listed =
        status.is_some_and(|status| status.pod_ips.as_ref().is_some_and(|ips| !ips.is_empty()));
    let only = status
        .and_then(|status| status.pod_ip.as_deref())
        .filter(|_| !listed);
    all.chain(only)
        .filter(|ip| meant_ip(ip).is_some_and(rules::ip::is_routable))
}

/// The hostname for the pod's endpoint, under which DNS knows the pod within the Service's domain. `None` unless the
/// pod has a hostname and its subdomain is the Service's name.
pub(crate) fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let below = spec.subdomain.is_some() && spec.subdomain == service.metadata.name;
    spec.hostname
        .clone()
        .filter(|name| below && !name.is_empty())
}

/// The number that each of the Service's [`ports`] has on a pod; `None` where the pod has no port of that name.
pub(crate) fn port_numbers(service: &Service, pod: &Pod) -> Vec<Option<i32>> {
    let mut named = None;
    let mut numbers = Vec::new();
    for port in ports(service) {
        numbers.push(match &port.target_port {
            None | Some(IntOrString::Int(0)) => Some(port.port),
            Some(IntOrString::Int(number)) => Some(*number),
            Some(IntOrString::String(name)) => {
                let key = (name.as_str(), port.protocol.as_deref().unwrap_or("TCP"));
                let named = named.get_or_insert_with(|| named_ports(pod));
                named.get(&key).copied()
            }
        });
    }
    numbers
}

/// A pod's ports by name and protocol. If containers share a name, the first one counts.
fn named_ports(pod: &Pod) -> BTreeMap<(&str, &str), i32> {
    let mut named = BTreeMap::new();
    let containers = pod
        .spec
        .iter()
        .flat_map(rules::pod::long_running_containers);
    for port in containers.flat_map(|it| it.ports.iter().flatten()) {
        if let Some(name) = port.name.as_deref() {
            let key = (name, port.protocol.as_deref().unwrap_or("TCP"));
            named.entry(key).or_insert(port.container_port);
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_an_endpoint_may_have_are_published() {
        let ips = [
            "127.0.0.1",
            "10.244.0.5",
            "169.254.1.1",
            "::1",
            "fd00::5",
            "0.0.0.0",
            "224.0.0.1",
        ];
        let pod =
            serde_json::json!({"status": {"podIPs": ips.map(|ip| serde_json::json!({"ip": ip}))}});
        let pod = serde_json::from_value(pod).expect("a pod");
        assert_eq!(Vec::from_iter(addresses(&pod)), ["10.244.0.5", "fd00::5"]);
    }

    #[test]
    fn a_named_port_is_the_first_one_with_that_name_and_protocol() {
        use serde_json::{from_value, json};

        let container =
            |port| json!({"name": "c", "ports": [{"name": "a", "containerPort": port}]});
        let pod = json!({"spec": {"containers": [container(1), container(2)]}});
        let service = json!({"spec": {"ports": [
            {"port": 7, "targetPort": "a"}, {"port": 8, "targetPort": "a", "protocol": "UDP"}, {"port": 9}]}});
        assert_eq!(
            port_numbers(&from_value(service).unwrap(), &from_value(pod).unwrap()),
            [Some(1), None, Some(9)]
        );
    }
}
