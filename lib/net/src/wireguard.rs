//! Reads and changes the key, port and peers of a WireGuard device, over generic netlink. [`crate::link::add_wireguard`]
//! creates the device.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute,
    WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use nix::sys::socket::SockProtocol;

use crate::error::{Result, during};
use crate::socket::Socket;

/// How many peers one request changes. A netlink attribute holds less than 64 KiB, and a peer takes about 200 bytes.
const PEERS_PER_REQUEST: usize = 64;

/// A public or private Curve25519 key.
pub type Key = [u8; 32];

/// The state of a WireGuard device, without its private key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// The device's public key. `None` if it has no private key yet.
    pub public_key: Option<Key>,
    /// The UDP port on which the device listens.
    pub port: u16,
    /// The device's peers, by their public keys.
    pub peers: BTreeMap<Key, Peer>,
}

/// The state of one peer of a WireGuard device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Where packets for the peer are sent. The kernel changes it to the source of each authentic packet from the peer.
    pub endpoint: Option<SocketAddr>,
    /// The destinations that are sent to the peer, which are also the only sources that are accepted from it.
    pub allowed: BTreeSet<IpNet>,
    /// The seconds of silence after which an empty packet is sent to the peer. 0 means never.
    pub keepalive_seconds: u16,
    /// When the latest handshake with the peer was completed. `None` if there has been none.
    pub last_handshake: Option<SystemTime>,
}

/// A change of one peer of a WireGuard device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the peer, or changes it without ending its session.
    Set {
        /// The peer's public key.
        key: Key,
        /// The peer's new endpoint. `None` keeps the present one.
        endpoint: Option<SocketAddr>,
        /// The peer's new allowed addresses. `None` keeps the present ones.
        allowed: Option<BTreeSet<IpNet>>,
        /// The seconds of silence after which an empty packet is sent to the peer.
        keepalive_seconds: u16,
    },
    /// Removes the peer with this public key, and ends its session.
    Remove(Key),
}

/// Reads the state of the device `name`.
pub fn get(name: &str) -> Result<Device> {
    let mut device = Device::default();
    let mut read = |attribute| match attribute {
        WireguardAttribute::PublicKey(key) => device.public_key = Some(key),
        WireguardAttribute::ListenPort(port) => device.port = port,
        WireguardAttribute::Peers(peers) => {
            for peer in peers {
                read_peer(&peer, &mut device.peers);
            }
        }
        _ => {}
    };
    during(format_args!("read the WireGuard device {name}"), || {
        request(name, WireguardCmd::GetDevice, Vec::new(), &mut read)
    })?;
    Ok(device)
}

/// Sets the private key and the UDP port of the device `name`. A new key ends the sessions with all peers.
pub fn configure(name: &str, private_key: &Key, port: u16) -> Result<()> {
    let attributes = vec![
        WireguardAttribute::PrivateKey(*private_key),
        WireguardAttribute::ListenPort(port),
    ];
    during(format_args!("set the key and the port of {name}"), || {
        request(name, WireguardCmd::SetDevice, attributes, &mut drop)
    })
}

/// Applies `changes` to the peers of the device `name`, in their order.
pub fn change_peers(name: &str, changes: &[Change]) -> Result<()> {
    during(format_args!("change the peers of {name}"), || {
        changes.chunks(PEERS_PER_REQUEST).try_for_each(|changes| {
            let peers = WireguardAttribute::Peers(changes.iter().map(peer_of).collect());
            request(name, WireguardCmd::SetDevice, vec![peers], &mut drop)
        })
    })
}

/// Adds a peer of the kernel's response to `peers`. A peer may be split over several messages of the response.
fn read_peer(attributes: &[WireguardPeerAttribute], peers: &mut BTreeMap<Key, Peer>) {
    let key = attributes.iter().find_map(|attribute| match attribute {
        WireguardPeerAttribute::PublicKey(key) => Some(*key),
        _ => None,
    });
    let Some(key) = key else { return };
    let peer = peers.entry(key).or_default();
    for attribute in attributes {
        match attribute {
            WireguardPeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(*endpoint),
            WireguardPeerAttribute::PersistentKeepalive(seconds) => {
                peer.keepalive_seconds = *seconds;
            }
            WireguardPeerAttribute::LastHandshake(time) if time.seconds > 0 => {
                let since_epoch = Duration::from_secs(time.seconds.unsigned_abs());
                peer.last_handshake = SystemTime::UNIX_EPOCH.checked_add(since_epoch);
            }
            WireguardPeerAttribute::AllowedIps(allowed) => {
                peer.allowed.extend(allowed.iter().filter_map(network_of));
            }
            _ => {}
        }
    }
}

fn network_of(allowed: &WireguardAllowedIp) -> Option<IpNet> {
    let mut address = None;
    let mut prefix_len = None;
    for attribute in allowed.iter() {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(ip) => address = Some(*ip),
            WireguardAllowedIpAttr::Cidr(bits) => prefix_len = Some(*bits),
            _ => {}
        }
    }
    IpNet::new(address?, prefix_len?).ok()
}

fn allowed_ip_of(network: &IpNet) -> WireguardAllowedIp {
    let family = match network {
        IpNet::V4(_) => WireguardAddressFamily::Ipv4,
        IpNet::V6(_) => WireguardAddressFamily::Ipv6,
    };
    WireguardAllowedIp(vec![
        WireguardAllowedIpAttr::Family(family),
        WireguardAllowedIpAttr::IpAddr(network.network()),
        WireguardAllowedIpAttr::Cidr(network.prefix_len()),
    ])
}

fn peer_of(change: &Change) -> WireguardPeer {
    use WireguardPeerAttribute::{AllowedIps, Endpoint, Flags, PersistentKeepalive, PublicKey};
    match change {
        Change::Remove(key) => {
            WireguardPeer(vec![PublicKey(*key), Flags(WireguardPeerFlags::RemoveMe)])
        }
        Change::Set {
            key,
            endpoint,
            allowed,
            keepalive_seconds,
        } => {
            let mut attributes = vec![PublicKey(*key), PersistentKeepalive(*keepalive_seconds)];
            attributes.extend(endpoint.map(Endpoint));
            if let Some(allowed) = allowed {
                attributes.push(Flags(WireguardPeerFlags::ReplaceAllowedIps));
                attributes.push(AllowedIps(allowed.iter().map(allowed_ip_of).collect()));
            }
            WireguardPeer(attributes)
        }
    }
}

/// Sends one request about the device `name`, and passes each attribute of the response to `each`.
fn request(
    name: &str,
    cmd: WireguardCmd,
    mut attributes: Vec<WireguardAttribute>,
    each: &mut dyn FnMut(WireguardAttribute),
) -> io::Result<()> {
    let socket = Socket::open(SockProtocol::NetlinkGeneric)?;
    attributes.insert(0, WireguardAttribute::IfName(name.to_owned()));
    let mut message = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
    message.set_resolved_family_id(family_id(&socket)?);
    let flags = match cmd {
        WireguardCmd::GetDevice => NLM_F_DUMP,
        _ => 0,
    };
    socket.request(message, flags, &mut |response| {
        response.payload.attributes.into_iter().for_each(&mut *each);
    })
}

/// The number of WireGuard's generic netlink family, which the kernel assigns when it loads the module.
fn family_id(socket: &Socket) -> io::Result<u16> {
    let name = WireguardMessage::family_name().to_owned();
    let query = GenlMessage::from_payload(GenlCtrl {
        cmd: GenlCtrlCmd::GetFamily,
        nlas: vec![GenlCtrlAttrs::FamilyName(name)],
    });
    let mut id = None;
    socket.request(query, 0, &mut |response| {
        for attribute in response.payload.nlas {
            if let GenlCtrlAttrs::FamilyId(found) = attribute {
                id = Some(found);
            }
        }
    })?;
    id.ok_or(io::ErrorKind::NotFound.into())
}
