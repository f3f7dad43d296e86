//! Restores the parts of the built-in pod network that other programs remove, and checks that the network works.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::ip::Family;
use corten_base::ticks;
use corten_net::monitor::Monitor;
use corten_net::probe::Probe;
use corten_net::route::NextHop;
use corten_net::{address, nftables, route};
use ipnet::IpNet;

use super::{BridgeNetwork, faults, firewall, gateway_of, links, netlink, sysctl};
use crate::traits::NetworkError;

/// How often the pod network is checked and repaired. Anything that another program removes is back within 2 s.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The number of repair rounds between two reads of the iptables-legacy rules, which have no change notifications. The
/// rules are also read whenever the firewall probe fails.
const LEGACY_ROUNDS: u64 = 10;

/// The task that keeps a [`BridgeNetwork`] working.
pub struct Repair {
    pub network: Arc<BridgeNetwork>,
    /// The address at which other nodes reach this node.
    pub node_ip: IpAddr,
    /// The cluster's pod CIDRs. If the list is empty, this node's own pod CIDRs are used.
    pub cluster_cidrs: Vec<IpNet>,
    pub cluster_dns: Vec<IpAddr>,
    /// Whether rules that accept pod traffic are added to other programs' firewall chains.
    pub open_firewall: bool,
    /// Whether a probe packet is sent through the host's firewall, to detect a firewall that blocks pod traffic.
    pub probe_firewall: bool,
    /// The admin port of this node's proxy, if it has one.
    pub proxy: Option<SocketAddr>,
}

#[derive(Default)]
struct State {
    round: u64,
    monitor: Option<Monitor>,
    /// The probe that sends a test packet through the host's firewall. `None` if probing is turned off or the host
    /// cannot create the probe.
    probe: Option<Probe>,
    /// Whether the latest check and repair of the network links succeeded. If not, the links are checked again in the
    /// next round even if nothing has changed.
    is_intact: bool,
    /// The generation number of the kernel's nftables ruleset when the rules were last checked. `None` forces a new
    /// check.
    generation: Option<u32>,
}

impl Repair {
    /// Checks and repairs the pod network periodically, and watches the node's proxy. Never returns.
    pub async fn run(self) {
        let mut state = State::default();
        let faults = &self.network.faults;
        let rounds = async {
            loop {
                faults.report("network", faults::GRACE, self.round(&mut state).await);
                ticks::next(INTERVAL).await;
            }
        };
        tokio::join!(rounds, faults.watch_proxy(self.proxy));
    }

    async fn round(&self, state: &mut State) -> Result<(), NetworkError> {
        let _alone = self.network.configuring.lock().await;
        if !self.network.is_configured() {
            return Ok(());
        }
        let cidrs: Vec<IpNet> = self.network.pools().iter().map(|it| it.cidr()).collect();
        if state.round == 0 {
            state.monitor = Monitor::open().ok();
            if self.probe_firewall {
                self.renew_probe(state);
            }
        }
        state.round += 1;
        let links = if state.monitor.as_ref().is_none_or(Monitor::has_changed) || !state.is_intact {
            self.repair_links(&cidrs).await
        } else {
            Ok(())
        };
        state.is_intact = links.is_ok();
        let pods = if self.cluster_cidrs.is_empty() {
            &cidrs
        } else {
            &self.cluster_cidrs
        };
        let openings = firewall::openings(pods, &self.network.config.bridge, &self.cluster_dns);
        let generation = nftables::generation().ok();
        if generation != state.generation {
            self.network.restore_host_ports().await?;
            // A failure to add the rules is only logged, because the firewall probe detects whether pod traffic is
            // really blocked.
            if self.open_firewall
                && let Err(error) = firewall::open(&openings).await
            {
                tracing::debug!(%error, "cannot add rules to the host's firewall");
            }
            state.generation = generation;
        }
        for family in cidrs.iter().map(|it| Family::of(*it)) {
            sysctl::forwarding(family)?;
            sysctl::filter_bridge(&sysctl::bridge_filter(family))?;
        }
        let blocked = cidrs
            .iter()
            .position(|it| !self.passes(state, *it) && !has_older_policies());
        if blocked.is_some() && state.round.is_multiple_of(LEGACY_ROUNDS) {
            // Forgetting the generation causes another attempt to add the firewall rules, because the last attempt may
            // have failed by chance.
            state.generation = None;
        }
        if self.open_firewall
            && (blocked.is_some() || state.round % LEGACY_ROUNDS == 1)
            && let Err(error) = firewall::open_legacy(&openings).await
        {
            tracing::debug!(%error, "cannot add rules to iptables-legacy");
        }
        links.and(blocked.map_or(Ok(()), |index| {
            Err(NetworkError::Blocked(
                *pods.get(index).unwrap_or(&cidrs[index]),
            ))
        }))
    }

    fn passes(&self, state: &mut State, cidr: IpNet) -> bool {
        let config = &self.network.config;
        let mac = corten_api::rules::ip::mac_of(cidr.network());
        // If the probe fails, it is attached to the bridge again and retried, because the bridge may have been
        // recreated.
        let ask = |probe: &Probe| match probe.passes(cidr, mac) {
            Ok(true) => Ok(true),
            _ => probe
                .attach(&config.bridge, config.mtu)
                .and_then(|()| probe.passes(cidr, mac)),
        };
        state
            .probe
            .as_ref()
            .map_or(Ok(true), ask)
            .unwrap_or_else(|_| {
                self.renew_probe(state);
                true
            })
    }

    fn renew_probe(&self, state: &mut State) {
        const NAME: &str = "corten-probe";
        state.probe = None;
        state.probe = Probe::open(NAME)
            .inspect_err(|error| {
                tracing::warn!(
                    %error,
                    "cannot create the firewall probe; a host firewall that blocks pod traffic will not be detected"
                );
            })
            .ok();
        if state.probe.is_some() {
            // Turn off IPv6 on the firewall probe's interface, so that it gets no link-local address. Such an address
            // would do no harm, so an error is ignored.
            let _ = sysctl::prepare_pod(NAME, false);
        }
    }

    async fn repair_links(&self, cidrs: &[IpNet]) -> Result<(), NetworkError> {
        let network = Arc::clone(&self.network);
        let cidrs = cidrs.to_vec();
        let node_ip = self.node_ip;
        let has_address = netlink(move || -> io::Result<bool> {
            let addresses = address::list()?;
            let routes = route::destinations()?;
            let bridge = &network.config.bridge;
            let has = |ip| addresses.iter().any(|it| it.address.addr() == ip);
            if !cidrs
                .iter()
                .all(|it| has(gateway_of(*it)) && routes.contains(&it.trunc()))
            {
                tracing::warn!(
                    bridge,
                    "another program has changed the bridge; restoring it"
                );
                links::ensure_bridge(bridge, &cidrs, network.config.mtu, false)?;
                for lease in network.pools().iter().flat_map(|it| it.leases()) {
                    links::attach(&links::veth_name(&lease.sandbox), bridge)?;
                }
                cidrs
                    .iter()
                    .try_for_each(|it| route::replace(*it, NextHop::Link(bridge, None)))?;
            }
            Ok(has(node_ip))
        });
        let has_address = has_address.await?;
        // `route_localnet` is set again, because a recreated bridge has the kernel's default value.
        let ports = self.network.host_ports.lock().await;
        sysctl::route_loopback(
            &self.network.config.bridge,
            ports.values().flatten().any(|it| it.pod_ip.is_ipv4()),
        );
        has_address
            .then_some(())
            .ok_or(NetworkError::NodeAddress(node_ip))
    }
}

/// Whether the installed NetworkPolicy rules come from an older proxy, whose rules drop the firewall probe. That can
/// happen during an upgrade.
fn has_older_policies() -> bool {
    let has = |chain| {
        nftables::has_rules("inet", corten_api::rules::network_policy::TABLE, chain)
            .unwrap_or(false)
    };
    has("forward") && !has("probe")
}
