//! Decides how the peers of the WireGuard device must change, and at which address each one is tried. Does no I/O.
//!
//! The kernel moves a peer's endpoint to wherever the peer's authentic packets come from. That is how a node behind NAT
//! is reached, so the endpoint of a peer that answers is left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use corten_net::wireguard::{Change, Device, Key};
use ipnet::IpNet;

use super::plan::{Member, Tunnel};

/// The seconds of silence after which a peer gets an empty packet. It keeps NAT and stateful firewalls open, and makes
/// handshakes show whether the peer can be reached. wg(8) recommends this value.
const KEEPALIVE_SECONDS: u16 = 25;
/// How long one address of a peer is tried before the next. WireGuard repeats a handshake every 5 seconds.
pub(super) const ATTEMPT: Duration = Duration::from_secs(11);

/// Which address is being tried for each peer, by the peer's key.
#[derive(Default)]
pub(super) struct Endpoints(BTreeMap<Key, Attempt>);

struct Attempt {
    /// The addresses that the peer's Node had in the last round.
    endpoints: Vec<SocketAddr>,
    /// When the present address was chosen.
    since: Instant,
}

impl Endpoints {
    /// The changes that give `device` exactly one peer for each of `members` that has a key and pods.
    pub(super) fn changes(
        &mut self,
        members: &[Member],
        device: &Device,
        now: Instant,
    ) -> Vec<Change> {
        let mut attempts = BTreeMap::new();
        let mut changes = Vec::new();
        for member in members.iter().filter(|member| !member.pods.is_empty()) {
            let Ok(tunnel) = &member.tunnel else { continue };
            let hosts = member.neighbor_addresses.iter().copied().map(IpNet::from);
            let pods = member.pods.iter().map(IpNet::trunc);
            let allowed: BTreeSet<IpNet> = pods.chain(hosts).collect();
            let present = device.peers.get(&tunnel.key);
            let last = self.0.get(&tunnel.key);
            let endpoint = match present {
                Some(peer) => next_endpoint(tunnel, peer.endpoint, last, now),
                None => first_endpoint(member, tunnel, device),
            };
            let kept = last.filter(|_| endpoint.is_none());
            let attempt = Attempt {
                endpoints: tunnel.endpoints.clone(),
                since: kept.map_or(now, |attempt| attempt.since),
            };
            attempts.insert(tunnel.key, attempt);
            let has_allowed = present.is_some_and(|peer| peer.allowed == allowed);
            let has_keepalive =
                present.is_some_and(|peer| peer.keepalive_seconds == KEEPALIVE_SECONDS);
            if endpoint.is_some() || !has_allowed || !has_keepalive {
                changes.push(Change::Set {
                    key: tunnel.key,
                    endpoint,
                    allowed: (!has_allowed).then_some(allowed),
                    keepalive_seconds: KEEPALIVE_SECONDS,
                });
            }
        }
        let unwanted = device
            .peers
            .keys()
            .filter(|key| !attempts.contains_key(*key));
        changes.extend(unwanted.map(|key| Change::Remove(*key)));
        self.0 = attempts;
        changes
    }
}

/// The endpoint of a new peer. A node that has replaced its key is first tried where its old key has answered.
fn first_endpoint(member: &Member, tunnel: &Tunnel, device: &Device) -> Option<SocketAddr> {
    let pods = member.pods.first()?.trunc();
    let mut answered = device
        .peers
        .values()
        .filter(|peer| peer.last_handshake.is_some());
    let old = answered.find(|peer| peer.allowed.contains(&pods));
    let inherited = old.and_then(|peer| peer.endpoint);
    inherited.or(tunnel.endpoints.first().copied())
}

/// The endpoint to which an existing peer must change from `present`, if any.
fn next_endpoint(
    tunnel: &Tunnel,
    present: Option<SocketAddr>,
    last: Option<&Attempt>,
    now: Instant,
) -> Option<SocketAddr> {
    let first = tunnel.endpoints.first().copied();
    let Some(present) = present else { return first };
    let last = last?;
    let position = tunnel
        .endpoints
        .iter()
        .position(|endpoint| *endpoint == present);
    if position.is_none() && last.endpoints.contains(&present) {
        // The node has given up the address or the port at which it was reached.
        return first;
    }
    if tunnel.is_live || now.duration_since(last.since) < ATTEMPT {
        return None;
    }
    let following = position.and_then(|position| tunnel.endpoints.get(position + 1));
    following.copied().or(first).filter(|next| *next != present)
}
