//! Resolves a Service to its endpoints, from the cached EndpointSlices.
//!
//! The cluster IP is not used, so the API server does not depend on a service proxy on its host.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use corten_api::json::Get;
use corten_api::rules::keys::LABEL_SERVICE_NAME;
use corten_api::rules::simulated_node;
use corten_api::validation::addresses::meant_ip;
use corten_json::Value;
use futures::future::BoxFuture;

use super::Caches;
use crate::dial::{self, Connection, Dialer, Node, Payer, PodName, Purpose};
use crate::outbound::{Address, Resolver, ServiceReference, Unresolved};

impl Caches {
    /// Sets whether the cluster may have simulated nodes. If so, a Service never resolves to the address of a simulated
    /// pod, which would lead to the host's real network.
    pub(crate) fn set_simulated_nodes(&self, has_them: bool) {
        self.simulated_nodes.store(has_them, Ordering::Relaxed);
    }

    /// Makes connections to the endpoints of Services go through `dialer`. Only the first call has an effect.
    pub(crate) fn set_dialer(&self, dialer: Arc<Dialer>) {
        self.dialer.get_or_init(|| dialer);
    }

    /// The node that runs the pod `name`, if that pod has the IP of `address`. The node is taken from the pod and not
    /// from the EndpointSlice, which a user may have written.
    fn node_of(&self, name: &PodName, address: SocketAddr) -> Option<Node> {
        let pods = self.builtin("", "pods").snapshot();
        let pod = pods.get(&name.namespace, &name.name)?.value();
        let node_name = dial::node_of(&pod, address.ip())?;
        let nodes = self.builtin("", "nodes").snapshot();
        Some(Node::new(node_name, &nodes.get("", node_name)?.value()))
    }
}

impl Resolver for Caches {
    fn resolve(&self, reference: &ServiceReference) -> Result<Vec<Address>, Unresolved> {
        let namespace = reference.namespace.as_str();
        let name = reference.name.as_str();
        let services = self.builtin("", "services").snapshot();
        let service = services.get(namespace, name);
        let service = service.ok_or_else(|| Unresolved::NoService(name.to_owned()))?;
        let slices = self
            .builtin("discovery.k8s.io", "endpointslices")
            .snapshot();
        let slices: Vec<Value> = slices
            .range(Some(namespace), None)
            .filter(|slice| slice.label(LABEL_SERVICE_NAME) == Some(name))
            .map(|slice| slice.value())
            .collect();
        let mut found = addresses(reference, &service.value()["spec"], &slices)?;
        if self.simulated_nodes.load(Ordering::Relaxed) {
            found.retain(|address| !address.host.parse().is_ok_and(simulated_node::has_address));
        }
        if found.is_empty() {
            return Err(Unresolved::Simulated(name.to_owned()));
        }
        Ok(found)
    }

    fn connect<'a>(
        &'a self,
        address: &'a Address,
        purpose: Purpose,
        payer: Option<&'a Payer>,
    ) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let (Some(dialer), Some(pod), Ok(ip)) =
                (self.dialer.get(), &address.pod, address.host.parse())
            else {
                return dial::direct(&address.host, address.port).await;
            };
            let address = SocketAddr::new(ip, address.port);
            let node = self.node_of(pod, address);
            dialer
                .pod(node.as_ref(), pod, address, purpose, payer)
                .await
        })
    }
}

/// The pod that `endpoint` refers to, if it is in the Service's `namespace`.
fn pod_of(endpoint: &Value, namespace: &str) -> Option<PodName> {
    let reference = &endpoint["targetRef"];
    (reference["kind"] == "Pod" && reference["namespace"] == namespace).then(|| PodName {
        namespace: namespace.to_owned(),
        name: reference.text("name").to_owned(),
    })
}

fn addresses(
    reference: &ServiceReference,
    spec: &Value,
    slices: &[Value],
) -> Result<Vec<Address>, Unresolved> {
    let name = reference.name.clone();
    let port = reference.port;
    if spec["type"] == "ExternalName" {
        let host = spec.text("externalName").to_owned();
        return Ok(vec![Address::new(host, port)]);
    }
    let is_wanted = |known: &&Value| known["port"] == port && known["protocol"] == "TCP";
    let Some(service_port) = items(&spec["ports"]).find(is_wanted) else {
        return Err(Unresolved::NoPort(name, port));
    };
    if slices.is_empty() {
        return Err(Unresolved::NoEndpointSlices(name));
    }
    let family = spec["ipFamilies"][0].as_str().unwrap_or("IPv4");
    let mut ready = Vec::new();
    let mut terminating = Vec::new();
    for slice in slices.iter().filter(|slice| slice["addressType"] == family) {
        let target = items(&slice["ports"]).find(|port| name_of(port) == name_of(service_port));
        let Some(port) = target.and_then(|port| u16::try_from(port["port"].as_u64()?).ok()) else {
            continue;
        };
        for endpoint in items(&slice["endpoints"]) {
            let host = endpoint["addresses"][0].as_str().and_then(meant_ip);
            let address = host.map(|ip| Address {
                host: ip.to_string(),
                port,
                pod: pod_of(endpoint, &reference.namespace),
            });
            if endpoint["conditions"]["ready"] != false {
                ready.extend(address);
            } else if endpoint["conditions"]["serving"] == true {
                terminating.extend(address);
            }
        }
    }
    // As in the service proxy, terminating endpoints that still serve are used only while no endpoint is ready.
    let mut found = if ready.is_empty() { terminating } else { ready };
    found.sort();
    found.dedup();
    if found.is_empty() {
        Err(Unresolved::NoReadyEndpoints(name))
    } else {
        Ok(found)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn name_of(port: &Value) -> &str {
    port.text("name")
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    fn resolve(port: u16, conditions: &[Value]) -> String {
        let namespace = "n".to_owned();
        let name = "s".to_owned();
        let spec = json!({"ports": [{"name": "https", "port": 443, "protocol": "TCP"}]});
        let slice = |(index, conditions): (usize, &Value)| {
            json!({
                "addressType": "IPv4",
                "ports": [{"name": "metrics", "port": 1}, {"name": "https", "port": 8443}],
                "endpoints": [{"addresses": [format!("10.0.0.{index}")], "conditions": conditions}],
            })
        };
        let slices: Vec<Value> = conditions.iter().enumerate().map(slice).collect();
        match addresses(
            &ServiceReference {
                namespace,
                name,
                port,
            },
            &spec,
            &slices,
        ) {
            Ok(found) => Vec::from_iter(found.iter().map(Address::to_string)).join(" "),
            Err(error) => format!("{error:?}"),
        }
    }

    #[test]
    fn terminating_endpoints_serve_only_when_none_is_ready() {
        let all = [
            json!({"ready": false}),
            json!({"ready": false, "serving": true, "terminating": true}),
            json!({"ready": true}),
            json!({}),
        ];
        assert_eq!(resolve(443, &all), "10.0.0.2:8443 10.0.0.3:8443");
        assert_eq!(resolve(443, &all[..2]), "10.0.0.1:8443");
        assert_eq!(resolve(443, &all[..1]), r#"NoReadyEndpoints("s")"#);
        assert_eq!(resolve(443, &[]), r#"NoEndpointSlices("s")"#);
        assert_eq!(resolve(8443, &all), r#"NoPort("s", 8443)"#);
    }
}
