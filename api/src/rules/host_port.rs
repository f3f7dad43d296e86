//! The host ports that a pod occupies, and when two of them conflict.

use k8s_openapi::api::core::v1::Pod;

use super::pod::long_running_containers;

/// A port of the node that is forwarded to a container.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The host address, or `None` for all addresses. As upstream, `0.0.0.0` is a wildcard and `::` is not.
    pub ip: Option<String>,
    /// The port number on the host; always positive.
    pub port: i32,
    /// The port number in the pod.
    pub container_port: i32,
}

impl HostPort {
    /// Whether the two cannot be used on the same node.
    #[inline]
    pub fn conflicts(&self, other: &Self) -> bool {
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip.is_none() || other.ip.is_none() || self.ip == other.ip)
    }
}

/// The host ports of app containers and sidecars. Other init containers have exited by the time the pod runs.
pub fn of_pod(pod: &Pod) -> Vec<HostPort> {
    let containers = pod.spec.iter().flat_map(long_running_containers);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let is_specific = |ip: &String| !ip.is_empty() && ip != "0.0.0.0";
    ports
        .filter_map(|port| {
            Some(HostPort {
                port: port.host_port.filter(|number| *number > 0)?,
                protocol: port.protocol.as_deref().unwrap_or("TCP").to_owned(),
                ip: port.host_ip.clone().filter(is_specific),
                container_port: port.container_port,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn app_containers_and_sidecars_occupy_host_ports() {
        let pod = typed(&json!({"spec": {
            "containers": [{"ports": [{"hostPort": 1}, {"hostPort": 0}, {"containerPort": 9}]}],
            "initContainers": [{"restartPolicy": "Always", "ports": [{"hostPort": 2}]}, {"ports": [{"hostPort": 3}]}],
        }}));
        let numbers: Vec<i32> = of_pod(&pod).iter().map(|port| port.port).collect();
        assert_eq!(numbers, [1, 2]);
    }

    #[test]
    fn equal_ports_conflict_on_overlapping_addresses() {
        for (protocol, ip, number, expected) in [
            ("TCP", "192.0.2.1", 80, true),
            ("TCP", "", 80, true),
            ("TCP", "0.0.0.0", 80, true),
            ("TCP", "192.0.2.2", 80, false),
            // The scheduler used to place this pod, and the node agent to reject it.
            ("TCP", "::", 80, false),
            ("TCP", "", 81, false),
            ("UDP", "", 80, false),
        ] {
            let ports = of_pod(&typed(&json!({"spec": {"containers": [{"ports": [
                {"hostIP": "192.0.2.1", "hostPort": 80},
                {"protocol": protocol, "hostIP": ip, "hostPort": number},
            ]}]}})));
            assert_eq!(ports[0].conflicts(&ports[1]), expected, "{ports:?}");
            assert_eq!(ports[1].conflicts(&ports[0]), expected, "{ports:?}");
        }
    }
}
