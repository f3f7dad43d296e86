//! What a cluster is. This file derives each role's configuration from a host's address, its directories and the
//! store's members; the submodules have the certificates, the membership and the backups.

pub mod backup;
pub mod certificates;
pub(crate) mod https;
pub mod membership;
mod networks;
pub mod pki;
pub mod roles;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use corten_api::rules::ip::{Family, PerFamily};
use corten_client::ClientConfig;

use pki::{Pki, STORE_MEMBER};

pub use networks::{NetworkFlags, Networks, Stack};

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
    /// Store, health and metrics.
    pub const STORE_METRICS: u16 = 2381;
    /// Host daemon, health and metrics.
    pub const HOST: u16 = 10261;
    /// Host daemon, the metrics of all units over mTLS.
    pub const METRICS: u16 = 10262;
}

/// `https://host:port`, with an IPv6 address in brackets.
pub fn url(host: impl std::fmt::Display, port: u16) -> String {
    if host.to_string().contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    }
}

/// Thresholds of image garbage collection and disk pressure. A developer's disk is shared with other files, so
/// upstream's 85 and 10 percent would taint nodes that still have tens of gigabytes free.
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

/// The inputs to the configuration of one host's roles.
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
        let files = self.pki.store_tls(&format!("store-{}", self.name));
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
            initial_cluster_token: "corten-lab".to_owned(),
            cert_file: Some(files.cert.clone()),
            key_file: Some(files.key.clone()),
            trusted_ca_file: Some(files.ca.clone()),
            peer_cert_file: Some(files.cert),
            peer_key_file: Some(files.key),
            peer_trusted_ca_file: Some(files.ca),
            peer_cert_allowed_hostname: vec![STORE_MEMBER.to_owned()],
            listen_metrics: Some(SocketAddr::from((self.ip, ports::STORE_METRICS)).to_string()),
            ..corten_store::Config::default()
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
        let serving = self.pki.tls("apiserver");
        let store = self.pki.store_tls("apiserver-store-client");
        let agents = self.pki.tls("apiserver-node-client");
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
            store_cafile: Some(store.ca),
            store_certfile: Some(store.cert),
            store_keyfile: Some(store.key),
            client_ca_file: Some(serving.ca),
            tls_cert_file: Some(serving.cert),
            tls_private_key_file: Some(serving.key),
            kubelet_client_certificate: Some(agents.cert),
            kubelet_client_key: Some(agents.key),
            front_proxy: corten_apiserver::config::FrontProxy::of(self.pki.front_proxy_tls()),
            service_account_signing_key_file: Some(self.pki.path("service-account.key")),
            service_cluster_ip_range: Some(self.networks.services),
            encryption_key_file: Some(self.pki.path("encryption.key")),
            audit_log_path: Some(self.data_dir.join("audit").join("audit.log")),
            ..corten_apiserver::Config::default()
        }
    }

    /// The scheduler; `alone` disables leader election.
    pub fn scheduler(&self, alone: bool) -> corten_scheduler::Config {
        corten_scheduler::Config {
            client: self.client("scheduler"),
            admin_listen: Some(SocketAddr::from(([127, 0, 0, 1], ports::SCHEDULER))),
            leader_elect: !alone,
            ..corten_scheduler::Config::default()
        }
    }

    /// The controllers; `alone` disables leader election.
    pub fn controllers(&self, alone: bool) -> corten_controllers::Config {
        corten_controllers::Config {
            client: self.client("controllers"),
            cluster_cidr: Some(self.networks.pods),
            root_ca_file: Some(self.pki.path("ca.crt")),
            cluster_signing_cert_file: Some(self.pki.path("ca.crt")),
            cluster_signing_key_file: Some(self.pki.path("ca.key")),
            service_account_private_key_file: Some(self.pki.path("service-account.key")),
            leader_elect: Some(!alone),
            bind_address: Some(SocketAddr::from(([127, 0, 0, 1], ports::CONTROLLERS))),
            ..corten_controllers::Config::default()
        }
    }

    /// The node agent.
    pub fn node_agent(&self) -> corten_node_agent::Config {
        let identity = format!("node-{}", self.name);
        let files = self.pki.tls(&identity);
        corten_node_agent::Config {
            node_name: self.name.clone(),
            node_ips: self.node_ips().to_vec(),
            // 1500 bytes less the headers of VXLAN.
            pod_mtu: Family::of(self.ip).choose(1450, 1430),
            data_dir: self.data_dir.join("node"),
            run_dir: self.run_dir.join("node"),
            pod_log_dir: self.pod_log_dir.clone(),
            volume_dir: self.data_dir.join("volumes"),
            client: self.client(&identity),
            cgroup_prefix: self.cgroup_prefix.clone(),
            listen: SocketAddr::from((self.wildcard(), ports::NODE_AGENT)),
            admin_listen: SocketAddr::from(([127, 0, 0, 1], ports::NODE_AGENT_HEALTH)),
            tls_ca: Some(files.ca),
            tls_cert: Some(files.cert),
            tls_key: Some(files.key),
            cluster_cidr: Some(self.networks.pods),
            cluster_dns: vec![self.networks.dns],
            cluster_domain: self.networks.domain.clone(),
            additional_image_store: self.additional_image_store.clone(),
            registries: self.registries.clone(),
            image_gc_high_threshold: DISK_USED_PERCENT,
            image_gc_low_threshold: DISK_USED_PERCENT - 2,
            pressure_disk_percent: DISK_LEFT_PERCENT,
            ..corten_node_agent::Config::default()
        }
    }

    /// The proxy.
    pub fn proxy(&self) -> corten_proxy::Config {
        corten_proxy::Config {
            client: self.client(&format!("node-{}", self.name)),
            node_name: Some(self.name.clone()),
            node_ip: Some(self.ip),
            cluster_cidr: Some(self.networks.pods),
            service_cidr: Some(self.networks.services),
            cluster_dns: Some(self.networks.dns),
            cluster_domain: Some(self.networks.domain.clone()),
            healthz_bind_address: Some(SocketAddr::from(([127, 0, 0, 1], ports::PROXY))),
            ingress_dir: Some(self.run_dir.join("ingress")),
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
