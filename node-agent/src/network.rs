//! The built-in pod network of one host: a bridge with a veth pair for each sandbox, addresses from the node's pod
//! CIDR, routes to the other hosts' pods (direct where hosts share a segment, VXLAN elsewhere), and host ports. [`cni`]
//! replaces all of this with a CNI provider. A dual-stack node has a pod CIDR per IP family, and each new sandbox gets
//! an address from both CIDRs.
//!
//! ```text
//!  pod netns: eth0 ── veth ── bridge (first address of the pod CIDR) ──┬── uplink   (direct route via the peer host)
//!                                                                      └── vxlan    (peer on another segment)
//! ```
//!
//! With [`encryption`], a WireGuard device takes the place of both.
//!
//! Invariant: an address belongs to one sandbox until the sandbox's teardown. Each allocation is written to disk before
//! the address is used, so a restarted agent never allocates an address twice.

pub mod cni;
pub mod encryption;
mod faults;
pub mod firewall;
mod hostports;
mod ipam;
mod links;
pub mod mtu;
mod repair;
mod routes;
mod sysctl;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use corten_api::rules::ip::{Family, nth};
use corten_api::rules::network_policy;
use corten_base::command::run;
use corten_net::{conntrack, link, nftables};
use ipnet::IpNet;
use parking_lot::Mutex;

use crate::traits::{NetworkError, NetworkRequest, PodIps, PodNetwork};

use faults::Faults;
use hostports::{HostPort, host_ports};
use ipam::{IpamError, Pool};

pub use repair::Repair;
pub use routes::{Peer, RouteReconciler};

/// The host's settings for the built-in pod network.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// The directory that stores the leases of pod IP addresses.
    pub state_dir: PathBuf,
    /// Name of the bridge.
    pub bridge: String,
    /// Name of the nftables table for host ports.
    pub table: String,
    /// MTU of pod interfaces.
    pub mtu: u32,
}

/// The built-in pod network of this host: a bridge, a veth pair for each sandbox, and routes.
pub struct BridgeNetwork {
    config: NetworkConfig,
    /// The address pools, one per pod CIDR, with the primary IP family first. Empty until the Node has a pod CIDR,
    /// unless an earlier agent process has saved one on disk.
    pools: Mutex<Vec<Arc<Pool>>>,
    /// Whether this agent process has configured the bridge. While this is false, existing sandboxes are recognised,
    /// but no new sandbox is created.
    configured: AtomicBool,
    /// Held while the bridge is configured or repaired, so that a repair cannot undo a change of the pod CIDRs.
    configuring: tokio::sync::Mutex<()>,
    /// The network faults that [`Repair`] could not fix. A lasting fault makes the node not Ready.
    faults: Faults,
    host_ports: tokio::sync::Mutex<HashMap<String, Vec<HostPort>>>,
}

impl BridgeNetwork {
    /// Creates a network that is not ready until [`PodNetwork::configure`] is called. The address leases of an earlier
    /// agent process are loaded at once, so that a restarted agent does not consider their sandboxes broken while the
    /// API server is unreachable.
    pub fn new(config: NetworkConfig) -> Self {
        let known = std::fs::read_to_string(config.state_dir.join(CIDR_FILE)).unwrap_or_default();
        let pools = known.lines().filter_map(|line| {
            open_pool(&config.state_dir, line.parse().ok()?)
                .inspect_err(|error| tracing::warn!(%error, "cannot read the address leases"))
                .ok()
        });
        let pools = Mutex::new(pools.collect());
        Self {
            config,
            pools,
            configured: AtomicBool::new(false),
            configuring: tokio::sync::Mutex::default(),
            faults: Faults::default(),
            host_ports: tokio::sync::Mutex::new(HashMap::new()),
        }
    }

    /// The settings that this network was created with.
    pub fn config(&self) -> &NetworkConfig {
        &self.config
    }

    /// Removes the built-in network that an earlier agent process has set up, on a host that changes to CNI. `pods` are
    /// the cluster's pod CIDRs.
    pub async fn remove(self, pods: Vec<IpNet>) -> Result<(), NetworkError> {
        let NetworkConfig {
            state_dir,
            bridge,
            table,
            ..
        } = self.config.clone();
        // If `CIDR_FILE` does not exist, the built-in network was removed at an earlier start or never existed. Any
        // routes to pod CIDRs then belong to the CNI provider and must stay.
        if !state_dir.join(CIDR_FILE).exists() {
            return Ok(());
        }
        for lease in self.pools().iter().flat_map(|it| it.leases()) {
            self.teardown(&lease.sandbox).await?;
        }
        for family in self.pools().iter().map(|it| Family::of(it.cidr()).nft()) {
            run(
                "nft",
                &["-f", "-"],
                &format!("add table {family} {table}\ndelete table {family} {table}\n"),
            )
            .await?;
        }
        firewall::close().await?;
        netlink(move || {
            link::delete(&bridge)?;
            // The VXLAN device has to go, because Flannel's tunnel uses the same VXLAN ID and UDP port.
            link::delete(VXLAN)?;
            encryption::remove()?;
            let mut routes = corten_net::route::destinations()?.into_iter();
            Ok(routes.try_for_each(|destination| {
                if pods.iter().any(|cidr| cidr.contains(&destination)) {
                    corten_net::route::delete(destination)
                } else {
                    Ok(())
                }
            })?)
        })
        .await?;
        crate::tree::remove(&state_dir).map_err(|cause| NetworkError::Write(state_dir, cause))
    }

    fn pools(&self) -> Vec<Arc<Pool>> {
        self.pools.lock().clone()
    }

    fn is_configured(&self) -> bool {
        self.configured.load(Ordering::Acquire)
    }

    async fn set_host_ports(
        &self,
        sandbox: &str,
        ports: Vec<HostPort>,
    ) -> Result<(), NetworkError> {
        let mut all = self.host_ports.lock().await;
        let unchanged = match all.get(sandbox) {
            Some(held) => *held == ports,
            None => ports.is_empty(),
        };
        if unchanged {
            return Ok(());
        }
        let others = || all.iter().filter(|(other, _)| *other != sandbox);
        let taken =
            |port: &&HostPort| others().any(|(_, held)| held.iter().any(|held| held.meets(port)));
        if let Some(port) = ports.iter().find(taken) {
            // A host port that another sandbox already holds is refused here. With two sandboxes on one host port, nft
            // would refuse the whole table.
            return Err(NetworkError::HostPortTaken {
                port: port.host_port,
                protocol: port.protocol.clone(),
            });
        }
        let mut wanted = all.clone();
        if ports.is_empty() {
            wanted.remove(sandbox);
        } else {
            wanted.insert(sandbox.to_owned(), ports);
        }
        let changed = all.get(sandbox).into_iter().chain(wanted.get(sandbox));
        self.write_host_ports(&wanted, changed.flatten().cloned().collect())
            .await?;
        // The recorded host ports are updated only on success, so that the next call retries after a failure.
        *all = wanted;
        Ok(())
    }

    /// Writes the nftables tables for host ports again if another program has flushed them.
    async fn restore_host_ports(&self) -> Result<(), NetworkError> {
        let all = self.host_ports.lock().await;
        let is_gone = |port: &&HostPort| {
            matches!(
                nftables::has_rules(
                    Family::of(port.pod_ip).nft(),
                    &self.config.table,
                    "host-ports"
                ),
                Ok(false)
            )
        };
        match all
            .values()
            .flatten()
            .filter(is_gone)
            .cloned()
            .collect::<Vec<_>>()
        {
            gone if gone.is_empty() => Ok(()),
            gone => self.write_host_ports(&all, gone).await,
        }
    }

    /// Replaces the nftables table for host ports in each IP family that has a `changed` port. A family without changes
    /// is left alone, because the kernel may not support it.
    async fn write_host_ports(
        &self,
        wanted: &HashMap<String, Vec<HostPort>>,
        changed: Vec<HostPort>,
    ) -> Result<(), NetworkError> {
        let families = Family::ALL
            .into_iter()
            .filter(|family| changed.iter().any(|it| Family::of(it.pod_ip) == *family));
        let script: String = families
            .map(|family| {
                hostports::table(
                    family,
                    &self.config.table,
                    &self.config.bridge,
                    wanted.values().flatten(),
                )
            })
            .collect();
        run("nft", &["-f", "-"], &script).await?;
        sysctl::route_loopback(
            &self.config.bridge,
            wanted.values().flatten().any(|it| it.pod_ip.is_ipv4()),
        );
        // A UDP flow that began before the DNAT rule existed would never be translated, so the conntrack entries of
        // such flows are deleted.
        let udp: Vec<u16> = changed
            .iter()
            .filter(|it| it.protocol == "udp")
            .map(|it| it.host_port)
            .collect();
        if !udp.is_empty() {
            netlink(move || {
                let own: Vec<IpAddr> = corten_net::address::list()?
                    .iter()
                    .map(|it| it.address.addr())
                    .collect();
                Ok(conntrack::delete(&|connection| {
                    connection.is_udp
                        && connection.destination == connection.reply_source
                        && udp.contains(&connection.destination.port())
                        && own.contains(&connection.destination.ip())
                })?)
            })
            .await?;
        }
        Ok(())
    }

    /// Reattaches an earlier process's sandboxes to the bridge, which may be new, and restores their host ports.
    async fn restore(&self, pools: &[Arc<Pool>]) -> Result<(), NetworkError> {
        let mut sandboxes: HashMap<String, Vec<HostPort>> = HashMap::new();
        for lease in pools.iter().flat_map(|pool| pool.leases()) {
            sandboxes
                .entry(lease.sandbox)
                .or_default()
                .extend(lease.host_ports);
        }
        for (sandbox, ports) in sandboxes {
            let veth = links::veth_name(&sandbox);
            let bridge = self.config.bridge.clone();
            netlink(move || links::attach(&veth, &bridge)).await?;
            // A failure to restore one pod's host ports is only logged, so that it does not block networking for the
            // other pods.
            if let Err(error) = self.set_host_ports(&sandbox, ports).await {
                tracing::warn!(sandbox, %error, "a sandbox has lost its host ports");
            }
        }
        Ok(())
    }
}

/// The name of the VXLAN device that tunnels pod traffic to other hosts.
pub const VXLAN: &str = "corten-vxlan";
/// The name of the file in the network's state directory that lists the node's pod CIDRs, one per line.
const CIDR_FILE: &str = "cidr";

fn open_pool(state_dir: &Path, cidr: IpNet) -> Result<Arc<Pool>, IpamError> {
    let leases = Family::of(cidr).choose("leases", "leases6");
    Pool::open(&state_dir.join(leases), cidr).map(Arc::new)
}

/// Runs netlink requests on tokio's blocking pool, because they wait for a kernel lock that all network namespaces
/// share.
async fn netlink<T: Send + 'static>(
    requests: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    corten_base::tasks::blocking(requests).await?
}

impl From<IpamError> for NetworkError {
    fn from(error: IpamError) -> Self {
        Self::Addresses(error.into())
    }
}

#[async_trait]
impl PodNetwork for BridgeNetwork {
    fn ignores_bandwidth(&self) -> bool {
        true
    }

    async fn has_policies(&self, sandbox_id: &str, ips: &[IpAddr]) -> bool {
        has_policies(sandbox_id, ips).await
    }

    async fn configure(&self, pod_cidrs: &[IpNet]) -> Result<(), NetworkError> {
        let NetworkConfig {
            state_dir,
            bridge,
            mtu,
            ..
        } = &self.config;
        let _alone = self.configuring.lock().await;
        let known = self.pools();
        let pool = |cidr: &IpNet| {
            let open = known.iter().find(|pool| pool.cidr() == *cidr);
            open.cloned()
                .map_or_else(|| open_pool(state_dir, *cidr), Ok)
        };
        let pools: Vec<_> = pod_cidrs.iter().map(pool).collect::<Result<_, _>>()?;
        let renumber =
            known.is_empty() || known.iter().any(|pool| !pod_cidrs.contains(&pool.cidr()));
        let name = bridge.clone();
        let cidrs = pod_cidrs.to_vec();
        let mtu = *mtu;
        netlink(move || links::ensure_bridge(&name, &cidrs, mtu, renumber)).await?;
        let lines: Vec<String> = pod_cidrs.iter().map(ToString::to_string).collect();
        let file = state_dir.join(CIDR_FILE);
        std::fs::write(&file, lines.join("\n"))
            .map_err(|cause| NetworkError::Write(file, cause))?;
        for cidr in pod_cidrs {
            sysctl::forwarding(Family::of(*cidr))?;
        }
        sysctl::load_bridge_filter().await;
        if !self.is_configured() {
            self.restore(&pools).await?;
        }
        *self.pools.lock() = pools;
        self.configured.store(true, Ordering::Release);
        tracing::info!(?pod_cidrs, bridge, "pod network is ready");
        Ok(())
    }

    fn ready(&self) -> Result<(), NetworkError> {
        if !self.is_configured() {
            return Err(NetworkError::NoPodCidr);
        }
        self.faults.check()?;
        // The bridge netfilter setting is checked on every call, so the node becomes ready as soon as an operator fixes
        // the setting.
        let filter = |pool: &Arc<Pool>| {
            sysctl::filter_bridge(&sysctl::bridge_filter(Family::of(pool.cidr())))
        };
        self.pools().iter().try_for_each(filter)
    }

    async fn setup(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError> {
        if !self.is_configured() {
            return Err(NetworkError::NoPodCidr);
        }
        let pools = self.pools();
        let ips = pools.iter().map(|pool| pool.acquire(&request.sandbox_id));
        let ips: PodIps = ips.collect::<Result<_, _>>()?;
        let addresses = ips
            .iter()
            .zip(&pools)
            .map(|(ip, pool)| IpNet::new_assert(*ip, pool.cidr().prefix_len()))
            .collect();
        let wiring = links::Wiring {
            bridge: self.config.bridge.clone(),
            netns: request.netns.clone(),
            veth: links::veth_name(&request.sandbox_id),
            addresses,
            mtu: self.config.mtu,
        };
        netlink(move || links::wire(&wiring)).await?;
        let ports: Vec<_> = ips.iter().map(|ip| host_ports(&request.pod, *ip)).collect();
        self.set_host_ports(&request.sandbox_id, ports.concat())
            .await?;
        // Record only the ports that were installed: a restarted agent restores them.
        for (pool, ports) in pools.iter().zip(ports) {
            pool.update(&request.sandbox_id, ports)?;
        }
        Ok(ips)
    }

    async fn check(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError> {
        // A sandbox that was created before the node got its second IP family keeps its single address.
        let ips: PodIps = self
            .pools()
            .iter()
            .filter_map(|pool| Some(pool.find(&request.sandbox_id)?.ip))
            .collect();
        if ips.is_empty() {
            return Err(NetworkError::NoAddress);
        }
        let veth = links::veth_name(&request.sandbox_id);
        if !netlink(move || Ok(link::exists(&veth)?)).await? {
            return Err(NetworkError::NoInterface);
        }
        Ok(ips)
    }

    async fn teardown(&self, sandbox_id: &str) -> Result<(), NetworkError> {
        self.set_host_ports(sandbox_id, Vec::new()).await?;
        let veth = links::veth_name(sandbox_id);
        netlink(move || Ok(link::delete(&veth)?)).await?;
        let pools = self.pools();
        let leases = pools.iter().filter_map(|pool| pool.find(sandbox_id));
        forget_connections(leases.map(|lease| lease.ip).collect()).await;
        Ok(pools.iter().try_for_each(|pool| pool.release(sandbox_id))?)
    }
}

/// Whether the proxy has installed the NetworkPolicy rules for all of a sandbox's addresses. See
/// [`PodNetwork::has_policies`].
async fn has_policies(sandbox_id: &str, ips: &[IpAddr]) -> bool {
    for ip in ips {
        let set = network_policy::known_set(Family::of(*ip));
        let ip = *ip;
        let owner = netlink(move || Ok(nftables::comment(network_policy::TABLE, set, ip)?)).await;
        let owner =
            owner.inspect_err(|error| tracing::warn!(%error, "cannot read the proxy's rules"));
        // The address may still be in the proxy's set for the pod that had it before, so the element's comment must
        // name this sandbox.
        if owner.ok().flatten().as_deref() != Some(sandbox_id) {
            return false;
        }
    }
    true
}

/// Deletes the conntrack entries of a pod's addresses. NetworkPolicies let replies pass, so the next pod with one of
/// these addresses would otherwise inherit the old pod's connections.
async fn forget_connections(ips: Vec<IpAddr>) {
    if ips.is_empty() {
        return;
    }
    let delete = move || {
        ips.into_iter()
            .try_for_each(|ip| conntrack::delete_of(ip).map(drop))
    };
    if let Err(error) = netlink(move || Ok(delete()?)).await {
        tracing::warn!(%error, "cannot delete a pod's conntrack entries");
    }
}

/// The bridge's own address: the first of the pod CIDR.
fn gateway_of(cidr: IpNet) -> IpAddr {
    nth(cidr, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(host_port: u16, pod: u8) -> HostPort {
        HostPort {
            protocol: "tcp".to_owned(),
            host_ip: String::new(),
            host_port,
            pod_ip: IpAddr::from([10, 244, 0, pod]),
            pod_port: 80,
        }
    }

    /// Runs `work` on a thread with a new network namespace. Needs root and nft.
    fn alone(work: impl Future<Output = ()> + Send + 'static) {
        let thread = std::thread::spawn(move || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root");
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(work);
        });
        thread.join().expect("no panic");
    }

    #[test]
    fn two_pods_with_one_port_leave_the_others_their_network() {
        alone(async {
            let dir = tempfile::tempdir().expect("temp dir");
            let cidr = "10.244.0.0/24".parse().expect("a network");
            let pool = Pool::open(dir.path(), cidr).expect("a pool");
            for (sandbox, host_port) in [("a", 8080), ("b", 8080), ("c", 8081)] {
                pool.acquire(sandbox).expect("an address");
                pool.update(sandbox, vec![port(host_port, 5)])
                    .expect("saved");
            }
            let network = BridgeNetwork::new(NetworkConfig {
                state_dir: dir.path().to_owned(),
                bridge: "none".to_owned(),
                table: "test".to_owned(),
                mtu: 1450,
            });
            network
                .restore(&[Arc::new(pool)])
                .await
                .expect("the others have theirs");
            let held = network.host_ports.lock().await;
            assert_eq!(held.len(), 2, "{held:?}");
            assert!(held.contains_key("c"));
        });
    }

    // If the conntrack entries of a released address stayed, the peer of the earlier pod could go on sending "replies"
    // to an isolated pod with the same address.
    #[test]
    fn a_released_address_keeps_no_connections() {
        alone(async {
            let dir = tempfile::tempdir().expect("temp dir");
            std::fs::write(dir.path().join(CIDR_FILE), "10.244.0.0/24").expect("saved");
            let network = BridgeNetwork::new(NetworkConfig {
                state_dir: dir.path().to_owned(),
                bridge: "none".to_owned(),
                table: "test".to_owned(),
                mtu: 1450,
            });
            let [gone, stays] = ["gone", "stays"].map(|sandbox| {
                let ip = network.pools()[0].acquire(sandbox);
                ip.expect("an address").to_string()
            });
            for ip in [gone.as_str(), stays.as_str()] {
                for (from, to) in [(ip, "192.0.2.1"), ("192.0.2.1", ip)] {
                    let line = format!("-I -p udp -s {from} -d {to} --sport 1 --dport 2 -t 600");
                    let args: Vec<&str> = line.split(' ').collect();
                    run("conntrack", &args, "").await.expect("an entry");
                }
            }
            network.teardown("gone").await.expect("torn down");
            let left = run("conntrack", &["-L"], "").await.expect("entries");
            assert_eq!(left.lines().count(), 2, "{left}");
            assert!(!left.contains(&gone), "{left}");
        });
    }

    #[tokio::test]
    async fn a_failed_change_of_host_ports_is_tried_again() {
        let dir = tempfile::tempdir().expect("temp dir");
        let network = BridgeNetwork::new(NetworkConfig {
            state_dir: dir.path().to_owned(),
            bridge: "none".to_owned(),
            table: "not a name".to_owned(), // nft refuses it, or is not installed: it fails either way
            mtu: 1450,
        });
        let port = port(8080, 5);
        for attempt in 0..2 {
            let set = network.set_host_ports("sandbox", vec![port.clone()]).await;
            assert!(set.is_err(), "attempt {attempt}");
        }
        let nothing = network.set_host_ports("sandbox", Vec::new()).await;
        assert!(nothing.is_ok(), "there is nothing to take away");
    }
}
