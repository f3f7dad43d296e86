//! Which ports of a rootless node are published: node ports, the ports of LoadBalancer Services, host ports, and the
//! TCP ports on which the ingress or a pod with `hostNetwork` listens.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::rules::node::is_reserved_port;
use corten_api::rules::{MetaExt, host_port, pod};
use corten_proxy_core::services::addresses::addresses;
use corten_proxy_core::services::protocol::Protocol;
use k8s_openapi::api::core::v1::{Pod, Service};

use super::sockets::Transport;
use crate::dev::rootless::pasta::NODE_IP;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// A port of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub(super) number: u16,
    protocol: Protocol,
}

/// Where the connections to a published port go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The address in the node's network.
    pub(super) ip: IpAddr,
    /// What serves the port, for the user.
    pub(super) owner: String,
}

impl Port {
    /// `None` for SCTP, which is not relayed.
    pub(super) fn transport(self) -> Option<Transport> {
        match self.protocol {
            Protocol::Tcp => Some(Transport::Tcp),
            Protocol::Udp => Some(Transport::Udp),
            Protocol::Sctp => None,
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// The ports to publish. `listening` has the TCP ports with a socket on the node. If several objects claim a port, a
/// Service wins over a pod, and then the first name, so that the choice does not change from one call to the next.
pub(super) fn of(
    services: &[Arc<Service>],
    pods: &[Arc<Pod>],
    listening: &BTreeSet<u16>,
) -> BTreeMap<Port, Target> {
    let mut claims: Vec<(Port, Target)> = Vec::new();
    let mut claim = |number: i32, protocol: Option<&str>, ip: IpAddr, owner: &str| {
        let protocol = Protocol::parse(protocol);
        let owner = owner.to_owned();
        if let Ok(number @ 1..) = u16::try_from(number) {
            claims.push((Port { number, protocol }, Target { ip, owner }));
        }
    };
    for service in services {
        let meta = &service.metadata;
        let owner = format!("Service {}/{}", meta.namespace(), meta.name());
        let balancers = addresses(service);
        for port in service.spec.iter().flat_map(|it| it.ports.iter().flatten()) {
            let protocol = port.protocol.as_deref();
            claim(port.node_port.unwrap_or(0), protocol, NODE_IP, &owner);
            if let Some(balancer) = balancers.iter().find(|it| it.serves(port)) {
                claim(port.port, protocol, balancer.ip, &owner);
            }
        }
    }
    for pod in pods.iter().filter(|it| !pod::is_terminal(it)) {
        let meta = &pod.metadata;
        let owner = format!("pod {}/{}", meta.namespace(), meta.name());
        for port in host_port::of_pod(pod) {
            let ip = port.ip.and_then(|ip| ip.parse().ok()).unwrap_or(NODE_IP);
            // A host IP that the node does not have would make the host a relay to any address that a pod names.
            if ip == NODE_IP || ip.is_loopback() {
                claim(port.port, Some(&port.protocol), ip, &owner);
            }
        }
    }
    for port in listening {
        claim(
            (*port).into(),
            None,
            NODE_IP,
            "the ingress, or a pod with hostNetwork",
        );
    }
    // The owners' texts sort in the order of their priority.
    claims.sort_by(|(_, a), (_, b)| a.owner.cmp(&b.owner));
    let mut wanted = BTreeMap::new();
    for (port, target) in claims {
        if !is_reserved_port(port.number) {
            wanted.entry(port).or_insert(target);
        }
    }
    wanted
}

/// The TCP ports on which a socket of the node listens at all addresses.
pub(super) fn listening_ports() -> BTreeSet<u16> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(File::open);
    let readers = tables.into_iter().flatten().map(BufReader::new);
    readers.flat_map(wildcard_listeners).collect()
}

/// The ports of the sockets in a table like `/proc/net/tcp` that listen at the wildcard address. The kernel lists
/// listening sockets first, so the connections after them are not read.
fn wildcard_listeners(table: impl BufRead) -> Vec<u16> {
    let mut ports = Vec::new();
    for line in table.lines().map_while(Result::ok).skip(1) {
        let fields = Vec::from_iter(line.split_whitespace());
        let [_, local, _, LISTEN, ..] = fields[..] else {
            break;
        };
        if let Some((address, port)) = local.split_once(':')
            && address.bytes().all(|digit| digit == b'0')
        {
            ports.extend(u16::from_str_radix(port, 16));
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_ports_of_workloads_are_published_and_those_of_the_roles_are_not() {
        let service = json!({
            "metadata": {"namespace": "n", "name": "lb"},
            "spec": {"ports": [{"port": 81, "nodePort": 30081}, {"port": 53, "protocol": "UDP"}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7", "ports": [{"port": 81, "protocol": "TCP"}]}]}},
        });
        let pod = |phase: &str, port: u16| {
            let ports = json!([{"containerPort": 1, "hostPort": port}, {"containerPort": 2, "hostPort": 81}]);
            let pod = json!({
                "metadata": {"namespace": "n", "name": "p"},
                "spec": {"containers": [{"name": "c", "ports": ports}]},
                "status": {"phase": phase},
            });
            Arc::new(serde_json::from_value(pod).unwrap())
        };
        let wanted = of(
            &[Arc::new(serde_json::from_value(service).unwrap())],
            &[pod("Running", 9000), pod("Succeeded", 9001)],
            &[80, 6443, 9000, 10250].into(),
        );
        let lines = wanted
            .iter()
            .map(|(port, target)| format!("{port} {} {}", target.ip, target.owner));
        assert_eq!(
            Vec::from_iter(lines),
            [
                "80/tcp 10.243.0.2 the ingress, or a pod with hostNetwork",
                "81/tcp 192.0.2.7 Service n/lb",
                "9000/tcp 10.243.0.2 pod n/p",
                "30081/tcp 10.243.0.2 Service n/lb",
            ]
        );
    }

    #[test]
    fn a_socket_on_loopback_is_not_published() {
        let [wildcard, loopback] = ["0.0.0.0:0", "127.0.0.1:0"]
            .map(|address| std::net::TcpListener::bind(address).unwrap());
        let ports = listening_ports();
        assert!(ports.contains(&wildcard.local_addr().unwrap().port()));
        assert!(!ports.contains(&loopback.local_addr().unwrap().port()));
    }
}
