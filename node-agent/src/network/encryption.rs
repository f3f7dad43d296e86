//! Encrypts the pod traffic between nodes with WireGuard. See docs/decisions/0073.
//!
//! The route reconciler calls `Encryption::round`, which configures the device and decides for each other node whether
//! its pods are reached through the device, by a plain route, or not at all. A running node goes through these phases:
//!
//! ```text
//!  off ──setting on──▶ Starting ──all Ready nodes decrypt──▶ Enforcing ──setting off──▶ Stopping ◀──▶ Idle ──▶ off
//! ```
//!
//! A node that has no pod network yet, as after a boot, begins at Enforcing.
//!
//! Invariant: the guard, which drops unencrypted pod traffic, is in the kernel before the Node says that traffic is
//! encrypted, and stays until the Node no longer says so.

mod connections;
mod guard;
mod key;
mod peers;
mod plan;
mod report;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use corten_api::rules::ip::PerFamily;
use corten_api::rules::wireguard::{self as rules, Announcement, Phase};
use corten_api::rules::{ConditionStatus, MetaExt};
use corten_client::cache::Cache;
use corten_net::route::Special;
use corten_net::{address, link, route, wireguard};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;

use self::connections::HostConnections;
use self::guard::Guard;
use self::key::PrivateKey;
use self::peers::Endpoints;
use self::plan::{Member, Problems, Progress};
use self::report::Report;
use super::{BridgeNetwork, Peer, VXLAN, faults, sysctl};
use crate::host::mounts::ignore_absent;
use crate::traits::NetworkError;

pub use guard::block_default_route;
pub(super) use plan::Path;
pub use report::Reporter;

/// The name of the WireGuard device.
pub const DEVICE: &str = "corten-wg";
/// The name of the file in the agent's data directory that has the node's private key.
const KEY_FILE: &str = "wireguard-key.json";
/// The name of the file in the agent's run directory that exists while the node is allowed plain pod traffic, because
/// encryption is being turned on or off. It does not survive a reboot, and neither do the connections that it is for.
const SWITCH_FILE: &str = "wireguard-switch";
/// A round reads all Nodes and all peers. For each this many nodes, the rounds are one more second apart.
const NODES_PER_SECOND: usize = 500;

/// The host's settings for the encryption of pod traffic.
#[derive(Clone, Debug)]
pub struct EncryptionConfig {
    /// Whether pod traffic is to be encrypted.
    pub is_on: bool,
    /// This node's name.
    pub node: String,
    /// This node's addresses. WireGuard's packets are of the IP family of the first one.
    pub hosts: PerFamily<IpAddr>,
    /// The cluster's pod CIDRs.
    pub pods: Vec<IpNet>,
    /// The cluster's Service CIDRs. It is empty if they are not known.
    pub services: Vec<IpNet>,
    /// The UDP port of the device.
    pub port: u16,
    /// The MTU of the device.
    pub mtu: u32,
    /// The agent's directory for state that survives a reboot.
    pub data_dir: PathBuf,
    /// The agent's directory for state that does not survive a reboot.
    pub run_dir: PathBuf,
}

/// Why the node cannot encrypt its pod traffic.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(
        "this kernel has no WireGuard: install its module `wireguard`, which Linux has since 5.6, or reboot after a \
         kernel upgrade"
    )]
    NoModule,
    #[error(
        "another program has the UDP port {0}: stop it, or set the node agent's `wireguard_port`"
    )]
    PortTaken(u16),
    #[error("cannot use {0}: {1}")]
    File(PathBuf, io::Error),
    #[error("cannot write the nftables table {0}: {1}")]
    Nft(&'static str, String),
    #[error(transparent)]
    Netlink(#[from] corten_net::Error),
}

/// The encryption of this node's pod traffic. Its methods block.
pub struct Encryption {
    config: EncryptionConfig,
    network: Arc<BridgeNetwork>,
    nodes: Cache<Node>,
    /// `None` if encryption is off, and nothing of it is left on the host.
    phase: Option<Phase>,
    /// Whether unencrypted pod traffic is dropped. That also holds at the beginning of [`Phase::Stopping`].
    is_guarded: bool,
    key: Option<PrivateKey>,
    /// Whether the device has worked since this process started. Only then is the key published.
    has_worked: bool,
    guard: Guard,
    endpoints: Endpoints,
    host_connections: HostConnections,
    progress: Progress,
    problems: Problems,
    reports: watch::Sender<Option<Report>>,
}

/// Removes the device and the guard from this host. The key stays in the agent's data directory.
pub fn remove() -> io::Result<()> {
    link::delete(DEVICE)?;
    connections::release();
    guard::remove().map_err(io::Error::other)
}

impl Encryption {
    /// Finds out which phase the node is in, and sets up the guard and the device without waiting for the API. Call it
    /// before the pod network is configured.
    pub fn start(
        config: EncryptionConfig,
        network: Arc<BridgeNetwork>,
        nodes: Cache<Node>,
    ) -> Self {
        let bridge = network.config.bridge.clone();
        // A key file that is lost or unreadable must not make the node send pod traffic in the clear.
        let may_have_key = config
            .data_dir
            .join(KEY_FILE)
            .try_exists()
            .unwrap_or(config.is_on);
        let (phase, is_guarded) = plan::first_phase(plan::Found {
            is_on: config.is_on,
            has_key: may_have_key || guard::is_enforcing(),
            is_switching: config.run_dir.join(SWITCH_FILE).exists(),
            has_pod_network: link::exists(&bridge).unwrap_or(false),
        });
        let mut encryption = Self {
            guard: Guard::new(bridge, &config),
            config,
            network,
            nodes,
            phase,
            is_guarded,
            key: None,
            has_worked: false,
            endpoints: Endpoints::default(),
            host_connections: HostConnections::default(),
            progress: Progress::new(Instant::now()),
            problems: Problems::default(),
            reports: watch::Sender::new(None),
        };
        if phase.is_some() {
            let guarded = encryption.ensure_guard(None);
            let result = guarded.and(encryption.ensure_device(&[]).map(drop));
            encryption.report_fault(Duration::ZERO, result.as_ref().err());
        }
        encryption
    }

    /// The time until the next round is due, even if nothing changes. `None` if none is needed.
    pub(super) fn interval(&self) -> Option<Duration> {
        let seconds = 1 + self.nodes.len() / NODES_PER_SECOND;
        self.phase.map(|_| Duration::from_secs(seconds as u64))
    }

    /// Brings the device, the guard and the routes in line with the Nodes. `own` has this node's pod CIDRs, and `routed`
    /// those of the other nodes.
    pub(super) fn round(&mut self, own: &[IpNet], routed: &mut dyn Routes) {
        if self.phase.is_none() {
            routed.set(BTreeMap::new());
            self.reports.send_replace(Some(Report::default()));
            return;
        }
        let own_node = self.nodes.get("", &self.config.node);
        if !self.config.is_on && !own_node.as_deref().is_some_and(reports_encryption) {
            self.is_guarded = false;
        }
        let mut failure = self.rotate_key(own_node.as_deref()).err();
        let device = self.ensure_device(own);
        let device = device.map_err(|error| failure = Some(error)).ok();
        let members = self.members(routed.peers(), device.as_ref());
        if let Some(device) = &device {
            failure = failure.or(self.set_peers(&members, device).err());
        }
        failure = failure.or(self.ensure_guard(Some(&members)).err());
        self.set_routes(&members, routed);
        if self.is_guarded && link::exists(VXLAN).unwrap_or(true) {
            // The VXLAN device would decapsulate packets from anybody.
            failure = failure.or(link::delete(VXLAN).err().map(Error::from));
        }
        self.report_fault(faults::GRACE, failure.as_ref());
        self.publish(&members, failure.as_ref());
        if let Err(error) = self.advance(own, &members, failure.is_none()) {
            tracing::warn!(%error, "cannot remove the WireGuard device; trying again");
        }
    }

    fn members(
        &mut self,
        routed: &BTreeMap<IpNet, Peer>,
        device: Option<&wireguard::Device>,
    ) -> Vec<Member> {
        let local = address::list().unwrap_or_default();
        let subnets = local.iter().map(|assigned| assigned.address);
        let is_own = |subnet: &IpNet| self.config.hosts.iter().any(|ip| *ip == subnet.addr());
        let view = plan::View {
            config: &self.config,
            subnets: &subnets.filter(is_own).collect::<Vec<_>>(),
            routed,
            device,
            now: SystemTime::now(),
        };
        let mut members = plan::members(&self.nodes.list(), &view);
        if self.is_guarded {
            self.host_connections
                .keep_used(&mut members, &self.config.pods);
        } else {
            self.host_connections = HostConnections::default();
        }
        members
    }

    fn path(&self, member: &Member) -> Path {
        plan::path(self.config.is_on, self.is_guarded, member)
    }

    /// Sets the routes to the pods of `members`.
    fn set_routes(&self, members: &[Member], routed: &mut dyn Routes) {
        let mut paths = BTreeMap::new();
        for member in members {
            paths.extend(member.pods.iter().map(|pods| (*pods, self.path(member))));
        }
        // A node without the guard is between two ways of routing, and has connections that were made the other way.
        let is_moving = |pods: &&IpNet| !self.is_guarded && routed.path(pods) != Some(paths[*pods]);
        let moving: Vec<IpNet> = paths.keys().filter(is_moving).copied().collect();
        connections::keep_masqueraded(&moving, || routed.set(paths));
    }

    /// Writes the guard if the node is guarded, and else removes it. `members` is `None` before the Nodes are known.
    fn ensure_guard(&mut self, members: Option<&[Member]>) -> Result<(), Error> {
        let switch_file = self.config.run_dir.join(SWITCH_FILE);
        let unusable = |error| Error::File(switch_file.clone(), error);
        if self.is_guarded {
            self.guard.enforce()?;
            return ignore_absent(std::fs::remove_file(&switch_file)).map_err(unusable);
        }
        if !switch_file.exists() {
            // On a worker with a kubelet, nothing else creates the directory.
            std::fs::create_dir_all(&self.config.run_dir).map_err(unusable)?;
            std::fs::write(&switch_file, "").map_err(unusable)?;
        }
        let Some(members) = members else {
            return Ok(());
        };
        let tunneled = members
            .iter()
            .filter(|member| self.path(member) == Path::Tunnel);
        let hosts = tunneled.flat_map(|member| member.neighbor_addresses.iter().copied());
        self.guard.permit(&hosts.collect())
    }

    /// Replaces the key if the Node asks for that.
    fn rotate_key(&mut self, own_node: Option<&Node>) -> Result<(), Error> {
        let (Some(node), Some(key)) = (own_node, &self.key) else {
            return Ok(());
        };
        // The request is removed in the same write that publishes the new key, so one request replaces one key.
        let is_published = rules::announcement(node)
            .is_some_and(|published| published.public_key == key.public_text());
        if is_published && node.metadata.annotation(rules::ROTATE_ANNOTATION).is_some() {
            let file = self.config.data_dir.join(KEY_FILE);
            let new = PrivateKey::create(&file, &self.config.node);
            self.key = Some(new.map_err(|error| Error::File(file, error))?);
        }
        Ok(())
    }

    /// Creates the device and corrects its settings, where needed. `own` has this node's pod CIDRs. Returns its state.
    fn ensure_device(&mut self, own: &[IpNet]) -> Result<wireguard::Device, Error> {
        let EncryptionConfig { port, mtu, .. } = self.config;
        let key = match &mut self.key {
            Some(key) => key,
            unread => {
                let file = self.config.data_dir.join(KEY_FILE);
                let key = PrivateKey::load_or_create(&file, &self.config.node);
                unread.insert(key.map_err(|error| Error::File(file, error))?)
            }
        };
        let explain = |error: corten_net::Error| match error.kind() {
            io::ErrorKind::Unsupported => Error::NoModule,
            io::ErrorKind::AddrInUse => Error::PortTaken(port),
            _ => Error::Netlink(error),
        };
        if !link::exists(DEVICE)? {
            link::add_wireguard(DEVICE).map_err(explain)?;
        }
        let mut device = wireguard::get(DEVICE)?;
        if device.public_key != Some(key.public) || device.port != port {
            wireguard::configure(DEVICE, &key.private, port).map_err(explain)?;
            device = wireguard::get(DEVICE)?;
        }
        sysctl::accept_asymmetric_routes(DEVICE);
        if !link::is_up(DEVICE)? || link::mtu(DEVICE)? != mtu {
            link::set_up(DEVICE, Some(mtu)).map_err(explain)?;
        }
        set_addresses(own)?;
        self.guard.route_replies()?;
        self.has_worked = true;
        Ok(device)
    }

    fn set_peers(&mut self, members: &[Member], device: &wireguard::Device) -> Result<(), Error> {
        let changes = self.endpoints.changes(members, device, Instant::now());
        Ok(wireguard::change_peers(DEVICE, &changes)?)
    }

    /// Makes the node not Ready after `grace`, if `failure` cuts its pods off from other nodes.
    fn report_fault(&self, grace: Duration, failure: Option<&Error>) {
        let cutting = failure.filter(|_| self.is_guarded);
        let fault = cutting.map(|error| NetworkError::Encryption(error.to_string()));
        let faults = &self.network.faults;
        faults.report("encryption", grace, fault.map_or(Ok(()), Err));
    }

    fn publish(&mut self, members: &[Member], failure: Option<&Error>) {
        let Some(phase) = self.phase else { return };
        let key = self.key.as_ref().filter(|_| self.has_worked);
        let announcement = key.map(|key| Announcement {
            public_key: key.public_text(),
            port: self.config.port,
            phase,
            proof: key.proof.clone(),
        });
        // A node whose own device fails cannot tell anything about other nodes.
        let judged = if failure.is_none() { members } else { &[] };
        let problems = self.problems.lasting(phase, judged, Instant::now());
        let condition = match failure {
            Some(error) => (rules::State::Failed, error.to_string()),
            None => plan::condition(phase, members, &problems),
        };
        let last = self.reports.borrow().as_ref().and_then(Report::state);
        if last != Some(condition.0) {
            let (state, message) = &condition;
            tracing::info!(reason = state.reason(), "{message}");
        }
        self.reports.send_replace(Some(Report {
            announcement,
            condition: Some(condition),
            problems,
        }));
    }

    /// Goes on to the next phase, if the time has come. `works` says whether this round had no failure.
    fn advance(&mut self, own: &[IpNet], members: &[Member], works: bool) -> io::Result<()> {
        match self.phase {
            Some(Phase::Starting) if works && self.progress.is_over(members, Instant::now()) => {
                self.phase = Some(Phase::Enforcing);
                self.is_guarded = true;
            }
            // A device that has never worked can go at once. With any other, a failed round knows nothing of the peers.
            Some(Phase::Stopping | Phase::Idle)
                if !self.is_guarded && (works || !self.has_worked) =>
            {
                self.phase = plan::phase_of_stop(members);
                if self.phase.is_none() {
                    // The phase stays until the removal has succeeded.
                    self.phase = Some(Phase::Idle);
                    self.turn_off(own)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn turn_off(&mut self, own: &[IpNet]) -> io::Result<()> {
        guard::remove().map_err(io::Error::other)?;
        // The host's open connections to pods of other nodes have the device's address as their source.
        for pods in own.iter().filter(|_| self.has_worked) {
            route::add_special(Special::Local(pods.network()), guard::ROUTING_ID)?;
        }
        link::delete(DEVICE)?;
        ignore_absent(std::fs::remove_file(self.config.data_dir.join(KEY_FILE)))?;
        ignore_absent(std::fs::remove_file(self.config.run_dir.join(SWITCH_FILE)))?;
        self.phase = None;
        self.reports.send_replace(Some(Report::default()));
        tracing::info!("pod traffic is no longer encrypted");
        Ok(())
    }
}

/// The routes to the pods of other nodes, as a round of [`Encryption`] uses them.
pub(super) trait Routes {
    /// The pod CIDRs of other nodes that are accepted for routing.
    fn peers(&self) -> &BTreeMap<IpNet, Peer>;
    /// The path that was last set for a pod CIDR.
    fn path(&self, pods: &IpNet) -> Option<Path>;
    /// Sets the routes. A pod CIDR that is not in `paths` gets a plain one.
    fn set(&mut self, paths: BTreeMap<IpNet, Path>);
}

/// Whether a Node tells users or other nodes that it drops unencrypted pod traffic.
fn reports_encryption(node: &Node) -> bool {
    rules::condition(node).is_some_and(|condition| condition.status == ConditionStatus::True)
        || rules::announcement(node).is_some_and(|published| published.phase == Phase::Enforcing)
}

/// Gives the device the network address of each of this node's pod CIDRs, as the VXLAN device has it. It becomes the
/// source of the host's own packets to pods, so that other nodes accept them, and encrypt their replies.
fn set_addresses(own: &[IpNet]) -> corten_net::Result<()> {
    let wanted: BTreeSet<IpNet> = own.iter().map(|pods| pods.network().into()).collect();
    let assigned = address::list()?.into_iter();
    let of_device = assigned.filter(|assigned| assigned.link == DEVICE);
    let present: BTreeSet<IpNet> = of_device.map(|assigned| assigned.address).collect();
    for address in wanted.difference(&present) {
        address::replace(DEVICE, *address)?;
    }
    // While the Node is absent or has no pod CIDR, the addresses stay for the open connections.
    for address in present.difference(&wanted).filter(|_| !wanted.is_empty()) {
        address::delete(DEVICE, *address)?;
    }
    Ok(())
}
