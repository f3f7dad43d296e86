//! The API server's one dialer for nodes and pods. It connects directly, or through the tunnel that the node's agent
//! holds open (docs/decisions/0072).
//!
//! A node that this server can reach directly is dialed directly, and so are its pods. Those connections then outlive
//! a restart of the node agent, and NetworkPolicies apply to them.
//!
//! Invariant: a tunnel is chosen by the name in the node's certificate, and never by an address. A pod's node is the
//! one in its `spec.nodeName`. Nodes write their own addresses and pod IPs, and nodes behind NAT may share them.

mod agent;
mod metrics;
mod route;
mod tunnels;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use corten_api::json::Get;
use corten_base::admin::AdminServer;
use corten_base::net::Io;
use corten_base::tls::{TlsError, TlsFiles};
use corten_json::Value;
use corten_tunnel::Target;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

pub use agent::CONNECT_TIMEOUT;
pub use corten_tunnel::{Payer, Purpose};
pub use tunnels::{Credential, Tunnels};

/// The kubelet port, if the Node reports none.
const AGENT_PORT_DEFAULT: u16 = 10250;
/// The types of Node address at which a node agent can be reached, in order of preference.
const ADDRESS_TYPES: [&str; 5] = [
    "InternalIP",
    "ExternalIP",
    "InternalDNS",
    "ExternalDNS",
    "Hostname",
];

/// A connection to a node or a pod, direct or through a tunnel.
pub type Connection = Box<dyn Io>;

/// When an API server uses the tunnels that node agents open to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum TunnelUse {
    /// Use a node's tunnel only if the node's agent cannot be reached directly.
    #[default]
    Auto,
    /// Reach pods only through tunnels. For API servers that have no route to the pods.
    Always,
    /// Accept no tunnels, and always connect directly.
    Never,
}

/// What the dialer needs to know of a Node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// The host name or IP address of the node's agent. `None` if the Node has no address.
    pub host: Option<String>,
    /// The port of the node's agent.
    pub port: u16,
}

/// The namespace and name of a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodName {
    pub namespace: String,
    pub name: String,
}

/// Opens connections to node agents, and to the ports of nodes and pods.
pub struct Dialer {
    tunnel_use: TunnelUse,
    /// The TLS client for node agents. `None` if the API server has no client certificate for them.
    agent_tls: Option<TlsConnector>,
    tunnels: Arc<Tunnels>,
    dials: metrics::Dials,
    started: Instant,
}

impl Node {
    /// Reads the address of the agent from the Node `object`, whose name is `name`.
    pub fn new(name: &str, object: &Value) -> Self {
        let status = object.at("status");
        let of_type = |kind: &&str| {
            let mut addresses = status.list("addresses").iter();
            let found = addresses.find(|address| address["type"] == **kind)?;
            Some(found.text("address")).filter(|address| !address.is_empty())
        };
        let port = status["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
        let port = port.and_then(|port| u16::try_from(port).ok());
        Self {
            name: name.to_owned(),
            host: ADDRESS_TYPES.iter().find_map(of_type).map(str::to_owned),
            port: port.filter(|port| *port > 0).unwrap_or(AGENT_PORT_DEFAULT),
        }
    }

    /// The `host:port` of the node's agent, for the `Host` header and for messages. A node without an address is named.
    pub fn authority(&self) -> String {
        let host = self.host.as_ref().unwrap_or(&self.name);
        match host.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, self.port).to_string(),
            Err(_) => format!("{host}:{}", self.port),
        }
    }
}

/// The name of the node that runs `pod`, if `ip` is one of the pod's addresses.
pub fn node_of(pod: &Value, ip: IpAddr) -> Option<&str> {
    let mut own = pod.at("status").list("podIPs").iter();
    let has_address = own.any(|own| own.text("ip").parse() == Ok(ip));
    Some(pod.at("spec").text("nodeName")).filter(|node| has_address && !node.is_empty())
}

/// Opens a plain TCP connection, without regard to tunnels.
pub async fn direct(host: &str, port: u16) -> io::Result<Connection> {
    Ok(Box::new(corten_base::net::connect(host, port).await?))
}

impl Dialer {
    /// Creates the dialer. `agent_files` has the CA and the client certificate for node agents, which are reloaded when
    /// the files change.
    pub fn new(
        tunnel_use: TunnelUse,
        agent_files: Option<&TlsFiles>,
    ) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self {
            tunnel_use,
            agent_tls: agent_files.map(agent::connector).transpose()?,
            tunnels: Arc::default(),
            dials: metrics::Dials::default(),
            started: Instant::now(),
        }))
    }

    /// The tunnels that nodes hold to this API server. `None` if it accepts none.
    pub fn tunnels(&self) -> Option<&Arc<Tunnels>> {
        (self.tunnel_use != TunnelUse::Never).then_some(&self.tunnels)
    }

    /// Whether the API server has a client certificate for node agents.
    pub fn reaches_agents(&self) -> bool {
        self.agent_tls.is_some()
    }

    /// Registers the metrics of tunnels and dials.
    pub fn register(&self, admin: &AdminServer) {
        metrics::register(admin, &self.tunnels, &self.dials);
    }

    /// Connects to `address` of `pod`. `node` is the pod's node; without it, the address is dialed directly, unless this
    /// server uses only tunnels. The caller must limit the time.
    pub async fn pod(
        self: &Arc<Self>,
        node: Option<&Node>,
        pod: &PodName,
        address: SocketAddr,
        purpose: Purpose,
        payer: Option<&Payer>,
    ) -> io::Result<Connection> {
        let host = address.ip().to_string();
        let Some(node) = node else {
            if self.tunnel_use == TunnelUse::Always {
                return Err(io::Error::other("the pod has no Node, and so no tunnel"));
            }
            return direct(&host, address.port()).await;
        };
        let dial = route::Dial {
            node,
            target: Target::Pod {
                namespace: pod.namespace.clone(),
                name: pod.name.clone(),
                address,
            },
            purpose,
            payer,
            address: Some((&host, address.port())),
        };
        Box::pin(self.connect(&dial)).await
    }

    /// Connects to `address` of `node`, whose port is not the agent's. The caller must limit the time.
    pub async fn node_port(
        self: &Arc<Self>,
        node: &Node,
        address: SocketAddr,
        payer: Option<&Payer>,
    ) -> io::Result<Connection> {
        let host = address.ip().to_string();
        let dial = route::Dial {
            node,
            target: Target::HostPort(address.port()),
            purpose: Purpose::Proxy,
            payer,
            address: Some((&host, address.port())),
        };
        Box::pin(self.connect(&dial)).await
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    #[test]
    fn an_address_belongs_to_a_node_only_through_the_pod_that_has_it() {
        let status = json!({"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00:0::1"}]});
        let pod = json!({"spec": {"nodeName": "n1"}, "status": status});
        for (ip, node) in [("fd00::1", Some("n1")), ("10.0.0.2", None)] {
            assert_eq!(node_of(&pod, ip.parse().unwrap()), node);
        }
    }
}
