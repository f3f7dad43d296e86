//! What a cluster is. This file derives each role's configuration from a host's address, its directories and the
//! store's members; the submodules have the certificates, the membership and the backups.

pub mod backup;
pub mod certificates;
pub(crate) mod encryption;
pub(crate) mod https;
pub(crate) mod identities;
pub(crate) mod lock;
pub mod membership;
mod networks;
pub mod pki;
pub mod roles;
pub(crate) mod settings;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use corten_api::rules::ip::{Family, PerFamily};
use corten_client::ClientConfig;

use identities::{NODE_CLIENT, NODE_SERVING};
use pki::Pki;

pub use corten_proxy::Part;
pub use networks::{NetworkFlags, Networks, PartFlags, Plugin, Stack};

/// The Unix socket in the run directory at which the daemon holds the sockets of cluster DNS for the proxy.
pub(crate) const DNS_HANDOVER_SOCKET: &str = "dns.sock";

/// Port numbers; those of Kubernetes and etcd where they have one, so that existing tools work.
pub mod ports {
    /// Kubernetes API, REST and gRPC.
    pub const API: u16 = 6443;
    /// Store, clients.
    pub const STORE_CLIENT: u16 = 2379;
    /// Store, peers.
    pub const STORE_PEER: u16 = 2380;
    /// Node agent.
    pub const NODE_AGENT: u16 = 10250;
    /// Node agent, health.
    pub const NODE_AGENT_HEALTH: u16 = 10248;
    /// Controllers, health and metrics.
    pub const CONTROLLERS: u16 = 10257;
    /// Scheduler, health and metrics.
    pub const SCHEDULER: u16 = 10259;
    /// Proxy, health and metrics.
    pub const PROXY: u16 = 10256;
    /// The same, where another program provides Services and may want that port.
    pub const PROXY_WITHOUT_SERVICES: u16 = 10263;
    /// Store, health and metrics.
    pub const STORE_METRICS: u16 = 2381;
    /// Host daemon, health and metrics.
    pub const HOST: u16 = 10261;
    /// Host daemon, the metrics of all units over mTLS.
    pub const METRICS: u16 = 10262;
    /// Host daemon of a server, staged releases over mTLS.
    pub const RELEASES: u16 = 10265;
}

/// `https://host:port`, with an IPv6 address in brackets.
pub fn url(host: impl std::fmt::Display, port: u16) -> String {
    if host.to_string().contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    }
}

/// Below a host's root.
pub(crate) const CNI_CONF_DIR: &str = "etc/cni/net.d";
/// The most members that a store may have.
pub(crate) const MEMBERS_MAX: u8 = 5;
/// An API server that is not ready by then opens its port all the same, so that /readyz can say why.
const STARTUP_WAIT_SECONDS: u16 = 15;
/// Long enough for the virtual IP, the proxies and the hosts' server lists to move on.
const SHUTDOWN_DELAY_SECONDS: u16 = 5;

/// Thresholds of image garbage collection and disk pressure for `corten up` and labs. A developer's disk is shared
/// with other files, so upstream's 85 and 10 percent would taint nodes that still have tens of gigabytes free.
pub(crate) const DISK_USED_PERCENT: u8 = 97;
pub(crate) const DISK_LEFT_PERCENT: i64 = 1;

/// A store member's name and address.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Member {
    /// The member's name.
    pub name: String,
    /// Its host.
    pub ip: IpAddr,
}

/// The inputs to the configuration of one host's roles. The results are those for production; `corten up` states its
/// differences.
#[derive(Clone, Debug)]
pub struct HostSettings {
    /// The node's name.
    pub name: String,
    /// The node's address.
    pub ip: IpAddr,
    /// Its address in the second family of a dual-stack cluster; detected if `None`.
    pub secondary_ip: Option<IpAddr>,
    /// State that survives a reboot.
    pub data_dir: PathBuf,
    /// State that does not survive a reboot.
    pub run_dir: PathBuf,
    /// Container logs.
    pub pod_log_dir: PathBuf,
    /// The directory with the `etc/cni`, `opt/cni` and `var/run/netns` of this host.
    pub root: PathBuf,
    /// Keys and certificates.
    pub pki: Pki,
    /// Parent of the pods' cgroups.
    pub cgroup_prefix: String,
    /// Another image store on this machine, whose images are also available to pods.
    pub additional_image_store: Option<PathBuf>,
    /// Directory with `<registry>/hosts.toml`.
    pub registries: Option<PathBuf>,
    /// Addresses that the cluster shares.
    pub networks: Networks,
    /// URLs of the API servers.
    pub servers: Vec<String>,
    /// The live list of API servers, on hosts whose daemon keeps one.
    pub servers_file: Option<PathBuf>,
    /// The store's members.
    pub members: Vec<Member>,
}

impl HostSettings {
    /// A host may lack the second family: its pods then reach other nodes through the tunnel.
    fn node_ips(&self) -> PerFamily<IpAddr> {
        let detect = |family| {
            crate::cluster::address(family)
                .ok()
                .filter(|ip| !self.networks.contains(*ip))
        };
        let secondary = self
            .networks
            .pods
            .secondary()
            .and_then(|cidr| self.secondary_ip.or_else(|| detect(Family::of(cidr))));
        PerFamily::single(self.ip).with(secondary)
    }

    /// The address that listens in all of the cluster's families.
    fn wildcard(&self) -> IpAddr {
        self.networks
            .pods
            .of(Family::V6)
            .map_or(Family::V4, Family::of)
            .unspecified()
    }

    pub(crate) fn client(&self, identity: &str) -> ClientConfig {
        let files = self.pki.tls(identity);
        ClientConfig {
            servers: self.servers.clone(),
            ca: Some(files.ca),
            cert: Some(files.cert),
            key: Some(files.key),
            servers_file: self.servers_file.clone(),
        }
    }

    /// A store member that runs as its own process.
    pub fn store(&self) -> corten_store::Config {
        let cluster: Vec<String> = self
            .members
            .iter()
            .map(|m| format!("{}={}", m.name, url(m.ip, ports::STORE_PEER)))
            .collect();
        corten_store::Config {
            name: self.name.clone(),
            data_dir: self.data_dir.join("store"),
            listen_client_urls: vec![url(self.ip, ports::STORE_CLIENT)],
            listen_peer_urls: vec![url(self.ip, ports::STORE_PEER)],
            initial_cluster: cluster.join(","),
            listen_metrics: Some(SocketAddr::from((self.ip, ports::STORE_METRICS)).to_string()),
            private_metrics: true,
            ..settings::store(&self.pki, &format!("store-{}", self.name))
        }
    }

    /// A single member embedded in the launcher; tools reach it through a Unix socket that only root may open.
    pub fn embedded_store(&self) -> corten_store::Config {
        corten_store::Config {
            name: self.name.clone(),
            data_dir: self.data_dir.join("store"),
            listen_client_urls: vec![format!(
                "unix://{}",
                self.run_dir.join("store.sock").display()
            )],
            listen_peer_urls: vec![format!(
                "unix://{}",
                self.run_dir.join("store-peer.sock").display()
            )],
            ..corten_store::Config::default()
        }
    }

    /// The API server on this host.
    pub fn apiserver(&self) -> corten_apiserver::Config {
        let endpoints = self
            .members
            .iter()
            .map(|m| url(m.ip, ports::STORE_CLIENT))
            .collect();
        corten_apiserver::Config {
            bind_address: Some(self.wildcard()),
            secure_port: Some(ports::API),
            advertise_address: Some(self.ip),
            node_name: Some(self.name.clone()),
            store_endpoints: endpoints,
            store_discovery: Some(true),
            startup_wait_seconds: Some(STARTUP_WAIT_SECONDS),
            shutdown_delay_seconds: Some(SHUTDOWN_DELAY_SECONDS),
            audit_log_path: Some(self.data_dir.join("audit").join("audit.log")),
            ..settings::apiserver(&self.pki, &self.networks)
        }
    }

    /// The scheduler.
    pub fn scheduler(&self) -> corten_scheduler::Config {
        corten_scheduler::Config {
            client: self.client(&identities::scheduler().file),
            admin_listen: Some(SocketAddr::from(([127, 0, 0, 1], ports::SCHEDULER))),
            ..corten_scheduler::Config::default()
        }
    }

    /// The controllers.
    pub fn controllers(&self) -> corten_controllers::Config {
        corten_controllers::Config {
            client: self.client(&identities::controllers().file),
            bind_address: Some(SocketAddr::from(([127, 0, 0, 1], ports::CONTROLLERS))),
            ..settings::controllers(&self.pki, &self.networks)
        }
    }

    /// The node agent.
    pub fn node_agent(&self) -> corten_node_agent::Config {
        // Its clients have certificates from the cluster CA.
        let files = self.pki.tls(NODE_SERVING);
        corten_node_agent::Config {
            node_name: self.name.clone(),
            node_ips: self.node_ips().to_vec(),
            proxy_health: self.proxy().healthz_bind_address,
            data_dir: self.data_dir.join("node"),
            run_dir: self.run_dir.join("node"),
            pod_log_dir: self.pod_log_dir.clone(),
            volume_dir: self.data_dir.join("volumes"),
            client: self.client(NODE_CLIENT),
            cgroup_prefix: self.cgroup_prefix.clone(),
            listen: SocketAddr::from((self.wildcard(), ports::NODE_AGENT)),
            admin_listen: SocketAddr::from(([127, 0, 0, 1], ports::NODE_AGENT_HEALTH)),
            tls_ca: Some(files.ca),
            tls_cert: Some(files.cert),
            tls_key: Some(files.key),
            cluster_cidr: Some(self.networks.pods),
            cni: !self.networks.plugin.is_built_in(),
            cni_conf_dir: self.root.join(CNI_CONF_DIR),
            cni_bin_dirs: vec![self.root.join("opt/cni/bin"), "/usr/lib/cni".into()],
            netns_dir: self.root.join("var/run/netns"),
            wait_for_policies: self.networks.runs(Part::Policies),
            cluster_dns: vec![self.networks.dns],
            cluster_domain: self.networks.domain.clone(),
            additional_image_store: self.additional_image_store.clone(),
            image_import_dir: Some(self.data_dir.join("images")),
            registries: self.registries.clone(),
            ..corten_node_agent::Config::default()
        }
    }

    /// The proxy.
    pub fn proxy(&self) -> corten_proxy::Config {
        corten_proxy::Config {
            client: self.client(NODE_CLIENT),
            node_name: Some(self.name.clone()),
            node_ip: Some(self.ip),
            cluster_cidr: Some(self.networks.pods),
            service_cidr: Some(self.networks.services),
            cluster_dns: Some(self.networks.dns),
            cluster_domain: Some(self.networks.domain.clone()),
            healthz_bind_address: Some(SocketAddr::from((
                [127, 0, 0, 1],
                self.networks.proxy_port(),
            ))),
            cni: Some(!self.networks.plugin.is_built_in()),
            disable: self.networks.disable.iter().copied().collect(),
            dns_handover_socket: Some(self.run_dir.join(DNS_HANDOVER_SOCKET)),
            ingress_dir: Some(self.run_dir.join("ingress")),
            ingress_access_log: Some(self.pod_log_dir.with_file_name("corten-ingress/access.log")),
            ..corten_proxy::Config::default()
        }
    }
}

/// The source address of the default route. Nothing is sent: connecting a UDP socket only picks a route.
pub(crate) fn address(family: Family) -> Result<IpAddr> {
    let socket = UdpSocket::bind((family.unspecified(), 0))?;
    // Addresses for documentation, RFC 5737 and RFC 3849.
    socket
        .connect((family.choose("192.0.2.1", "2001:db8::1"), 9))
        .with_context(|| {
            format!(
                "this machine has no default route for {family}; give its address with --node-ip"
            )
        })?;
    let is_link_local = |ip| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    match socket.local_addr()?.ip() {
        ip if !ip.is_loopback() && !ip.is_unspecified() && !is_link_local(ip) => Ok(ip),
        _ => bail!("cannot find this machine's address; give it with --node-ip"),
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::node::is_reserved_port;

    /// Reads the source, because a list of the constants would not have the next new port either.
    #[test]
    fn every_port_of_a_role_is_reserved_on_nodes() {
        let source = include_str!("cluster.rs");
        let (_, module) = source.split_once("pub mod ports {").unwrap();
        let ports: Vec<u16> = module
            .lines()
            .take_while(|line| *line != "}")
            .filter_map(|line| line.split_once(": u16 = "))
            .map(|(_, value)| value.trim_end_matches(';').parse().unwrap())
            .collect();
        assert!(ports.contains(&super::ports::RELEASES));
        for port in ports {
            assert!(is_reserved_port(port), "{port}");
        }
    }
}
