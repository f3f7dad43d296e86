//! Keeps the connections of hosts to pods open while encryption is turned on or off. Connections between pods need
//! nothing, because neither their addresses nor their translation depend on the route.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use corten_api::rules::ip::Family;
use corten_net::conntrack::{self, Connection};
use ipnet::IpNet;

use super::guard::{chain, nft};
use super::plan::Member;

/// The nftables table that holds packets back while conntrack entries are replaced.
const TABLE: &str = "corten-wireguard-switch";
/// The seconds after which that table lets all packets pass, in case the agent is killed before it removes the table.
const HOLD_SECONDS: u32 = 5;
/// How often the conntrack table is read, while hosts still have connections from before encryption was on.
const RECHECK: Duration = Duration::from_secs(60);

/// Calls `reroute`, which changes the routes to the pod CIDRs `moving`, so that the masqueraded connections to those
/// pods survive it. The proxy masquerades what it forwards from node ports and load balancers.
pub(super) fn keep_masqueraded(moving: &[IpNet], reroute: impl FnOnce()) {
    let is_affected = |connection: &Connection| {
        let pod = connection.reply_source;
        connection.reply_destination != connection.source
            && pod.port() != 0
            && moving.iter().any(|pods| pods.contains(&pod.ip()))
    };
    if moving.is_empty() || conntrack::list(&is_affected).is_ok_and(|found| found.is_empty()) {
        return reroute();
    }
    let pinned = nft(TABLE, &hold(moving)).and_then(|()| Ok(conntrack::pin(&is_affected)?));
    if let Err(error) = pinned {
        tracing::warn!(%error, "forwarded connections to pods of other nodes may be reset");
    }
    reroute();
    release();
}

/// Removes the table of [`hold`]. A failure is only logged, because the table's rules expire.
pub(super) fn release() {
    if let Err(error) = nft(TABLE, "") {
        tracing::warn!(%error, "cannot remove an nftables table");
    }
}

/// The content of a table that drops the TCP packets from which conntrack would make a wrong entry. Those are the packets
/// of a connection whose entry is just being replaced, and new connections to `moving`. TCP sends them again.
fn hold(moving: &[IpNet]) -> String {
    let held = "meta l4proto tcp ct state @held";
    let states = format!("new timeout {HOLD_SECONDS}s, invalid timeout {HOLD_SECONDS}s");
    let untracked = [format!("{held} tcp flags & syn == 0 drop")];
    let mut opening = Vec::new();
    for family in Family::ALL {
        let of_family = moving.iter().filter(|pods| Family::of(**pods) == family);
        let listed: Vec<String> = of_family.map(|pods| pods.trunc().to_string()).collect();
        if !listed.is_empty() {
            let listed = listed.join(", ");
            opening.push(format!("{held} {} daddr {{ {listed} }} drop", family.nft()));
        }
    }
    [
        format!("  set held {{ type ct_state; flags timeout; elements = {{ {states} }}; }}\n"),
        chain("arriving", "prerouting", -150, &untracked),
        chain("own", "output", -150, &untracked),
        chain("opening", "postrouting", 0, &opening),
    ]
    .concat()
}

/// The addresses of other hosts that have connections to pods from before encryption was on. Over a direct route, a host's
/// connection has the host's own address as its source, which the host's peer must be allowed for as long as it lasts.
#[derive(Default)]
pub(super) struct HostConnections {
    sources: BTreeSet<IpAddr>,
    /// When the conntrack table was last read.
    read_at: Option<Instant>,
}

impl HostConnections {
    /// Removes from `members` the host addresses that no such connection has. `pods` has the cluster's pod CIDRs.
    pub(super) fn keep_used(&mut self, members: &mut [Member], pods: &[IpNet]) {
        let is_due = |at: Instant| !self.sources.is_empty() && at.elapsed() >= RECHECK;
        if self.read_at.is_none_or(is_due) {
            self.read(members, pods);
        }
        for member in members {
            let addresses = &mut member.neighbor_addresses;
            addresses.retain(|ip| self.sources.contains(ip));
        }
    }

    fn read(&mut self, members: &[Member], pods: &[IpNet]) {
        let addresses = members.iter().flat_map(|member| &member.neighbor_addresses);
        let hosts: BTreeSet<&IpAddr> = addresses.collect();
        let is_of_host = |connection: &Connection| {
            let pod = connection.destination.ip();
            hosts.contains(&connection.source.ip()) && pods.iter().any(|pods| pods.contains(&pod))
        };
        match conntrack::list(&is_of_host) {
            Ok(found) => {
                self.sources = found
                    .iter()
                    .map(|connection| connection.source.ip())
                    .collect();
                self.read_at = Some(Instant::now());
            }
            Err(error) => tracing::warn!(%error, "cannot find the connections of other hosts"),
        }
    }
}
