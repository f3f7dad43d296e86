//! Decides which connections an API server may have through a tunnel. Does no I/O.
//!
//! Invariant: each address comes from the agent's own record of a running pod, and never from the request alone.

use std::net::{IpAddr, SocketAddr};

use corten_tunnel::Target;

use crate::server::access::PodAccess;
use crate::traits::PodView;

/// The address to connect to for `target`, or why the target is refused. `is_local` tells whether the host has an address.
pub(super) fn resolve(
    target: &Target,
    pods: &dyn PodAccess,
    is_local: impl Fn(IpAddr) -> bool,
) -> Result<SocketAddr, String> {
    match target {
        Target::Pod {
            namespace,
            name,
            address,
        } => of_pod(pods.find(namespace, name).as_ref(), *address, is_local)
            .map_err(|problem| format!("the pod {namespace}/{name} {problem}")),
        Target::HostPort(port) => {
            let found = pods
                .pods()
                .iter()
                .find_map(|pod| of_pod(Some(pod), of_host_port(pod, *port)?, &is_local).ok());
            found.ok_or_else(|| format!("no running pod declares the node's TCP port {port}"))
        }
        Target::Agent => Err("the agent's own server has no address to dial".to_owned()),
    }
}

/// Checks that `address` belongs to `pod`. Any port is allowed, as on a direct connection. That includes the ports of
/// the host if the pod is in the host's network, because such a pod need not declare the ports that it listens on.
fn of_pod(
    pod: Option<&PodView>,
    address: SocketAddr,
    is_local: impl Fn(IpAddr) -> bool,
) -> Result<SocketAddr, &'static str> {
    let pod = pod.ok_or("is not on this node")?;
    if !pod.has_network() {
        return Err("does not run");
    }
    if !pod.pod_ips.contains(&address.ip()) {
        return Err("has another address");
    }
    // With a cloud provider, a pod in the host's network takes its addresses from the Node's status, which others can write.
    if pod.host_network && !is_local(address.ip()) {
        return Err("has an address that is not on this host");
    }
    Ok(address)
}

/// The pod's own address for the node's TCP port `port`, if the pod declares that port as a `hostPort`. The API server
/// sets that field for all declared ports of a pod in the host's network.
fn of_host_port(pod: &PodView, port: u16) -> Option<SocketAddr> {
    let spec = pod.pod.spec.as_ref().filter(|_| pod.has_network())?;
    let containers = spec.containers.iter();
    let containers = containers.chain(spec.init_containers.iter().flatten());
    let mut ports = containers.flat_map(|container| container.ports.iter().flatten());
    let declared = ports.find(|declared| {
        let protocol = declared.protocol.as_deref().unwrap_or("TCP");
        declared.host_port == Some(port.into()) && protocol == "TCP"
    })?;
    let container_port = u16::try_from(declared.container_port).ok()?;
    Some(SocketAddr::new(*pod.pod_ips.first()?, container_port))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::traits::PodRef;

    fn running() -> PodView {
        let ports = json!([
            {"containerPort": 80, "hostPort": 8080},
            {"containerPort": 53, "hostPort": 53, "protocol": "UDP"},
            {"containerPort": 22},
        ]);
        let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "c", "ports": ports}]}});
        let pod = serde_json::from_value(pod).unwrap();
        PodView {
            pod_ref: PodRef::of(&pod),
            pod: Arc::new(pod),
            host_network: false,
            netns: Some("/run/netns/p".into()),
            gvisor: None,
            pod_ips: vec!["10.0.0.5".parse().unwrap()],
            containers: Vec::new(),
        }
    }

    #[test]
    fn only_the_addresses_of_running_pods_are_dialed() {
        let ended = PodView {
            netns: None,
            ..running()
        };
        for (pod, address, refusal) in [
            (Some(running()), "10.0.0.5:443", None),
            (Some(running()), "10.0.0.6:443", Some("has another address")),
            (Some(running()), "127.0.0.1:22", Some("has another address")),
            (Some(ended), "10.0.0.5:443", Some("does not run")),
            (None, "10.0.0.5:443", Some("is not on this node")),
        ] {
            let outcome = of_pod(pod.as_ref(), address.parse().unwrap(), |_| false);
            assert_eq!(outcome.err(), refusal, "{address}");
        }
    }

    #[test]
    fn a_pod_in_the_hosts_network_is_dialed_only_at_an_address_of_the_host() {
        let pod = PodView {
            host_network: true,
            ..running()
        };
        for is_local in [true, false] {
            let outcome = of_pod(Some(&pod), "10.0.0.5:443".parse().unwrap(), |_| is_local);
            assert_eq!(outcome.is_ok(), is_local);
        }
    }

    #[test]
    fn a_port_of_the_node_leads_only_to_the_pod_that_declares_it() {
        let found = [8080, 80, 53, 22].map(|port| of_host_port(&running(), port));
        assert_eq!(found, ["10.0.0.5:80".parse().ok(), None, None, None]);
    }
}
