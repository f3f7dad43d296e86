//! Creates, changes and deletes network interfaces, by name.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::path::Path;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage::{DelLink, GetLink, NewLink};
use netlink_packet_route::link::{
    InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoPortKind, InfoVeth, InfoVxlan,
    LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};

use crate::error::{Result, during, found};
use crate::socket::{Socket, change};

/// An Ethernet address.
pub type Mac = [u8; 6];

/// Whether a link has this name.
pub fn exists(name: &str) -> Result<bool> {
    during(format_args!("look up {name}"), || {
        Ok(found(index(name))?.is_some())
    })
}

/// A link's MTU in bytes.
pub fn mtu(name: &str) -> Result<u32> {
    during(format_args!("read the MTU of {name}"), || {
        attribute(name, |attribute| match attribute {
            LinkAttribute::Mtu(bytes) => Some(*bytes),
            _ => None,
        })
    })
}

/// A link's MAC address; `None` if there is no such link.
pub fn mac(name: &str) -> Result<Option<Mac>> {
    during(format_args!("read the MAC address of {name}"), || {
        found(attribute(name, |attribute| match attribute {
            LinkAttribute::Address(bytes) => bytes[..].try_into().ok(),
            _ => None,
        }))
    })
}

/// Whether a link has been set up.
pub fn is_up(name: &str) -> Result<bool> {
    during(format_args!("read the state of {name}"), || {
        let mut is_up = false;
        request(named(name, Vec::new()), 0, &mut |link| {
            is_up = link.header.flags.contains(LinkFlags::Up);
        })?;
        Ok(is_up)
    })
}

/// The names of the links that are ports of `bridge`.
pub fn ports(bridge: &str) -> Result<Vec<String>> {
    during(format_args!("list the ports of {bridge}"), || {
        let of_bridge = LinkAttribute::Controller(index(bridge)?);
        let mut names = Vec::new();
        request(LinkMessage::default(), NLM_F_DUMP, &mut |link| {
            let is_port = link.attributes.contains(&of_bridge);
            for attribute in link.attributes {
                if let (true, LinkAttribute::IfName(name)) = (is_port, attribute) {
                    names.push(name);
                }
            }
        })?;
        Ok(names)
    })
}

/// Asks for the links that `query` describes, and passes each to `each`.
fn request(query: LinkMessage, flags: u16, each: &mut dyn FnMut(LinkMessage)) -> io::Result<()> {
    let socket = Socket::open(nix::sys::socket::SockProtocol::NetlinkRoute)?;
    socket.request(GetLink(query), flags, &mut |response| {
        if let NewLink(link) = response {
            each(link);
        }
    })
}

fn attribute<T>(name: &str, select: fn(&LinkAttribute) -> Option<T>) -> io::Result<T> {
    let mut value = None;
    request(named(name, Vec::new()), 0, &mut |link| {
        value = link.attributes.iter().find_map(select);
    })?;
    value.ok_or(io::ErrorKind::NotFound.into())
}

/// The interface index of the link `name`. It is not read from `/sys`, which shows the network namespace of whoever
/// mounted it.
pub(crate) fn index(name: &str) -> io::Result<u32> {
    Ok(nix::net::if_::if_nametoindex(name)?)
}

/// Creates a bridge, which is down. Fails if the name is taken.
pub fn add_bridge(name: &str, mac: Mac) -> Result<()> {
    let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]);
    during(format_args!("add the bridge {name}"), || {
        add(name, vec![LinkAttribute::Address(mac.to_vec()), kind])
    })
}

/// Creates a veth pair, which is down. Its end `peer` is in the namespace that is mounted at `netns`.
pub fn add_veth(name: &str, peer: &str, netns: &Path, mtu: u32) -> Result<()> {
    during(format_args!("add the veth pair {name}"), || {
        let netns = File::open(netns)?;
        let inside = vec![
            LinkAttribute::Mtu(mtu),
            LinkAttribute::NetNsFd(netns.as_raw_fd()),
        ];
        let peer = InfoData::Veth(InfoVeth::Peer(named(peer, inside)));
        let kind = vec![LinkInfo::Kind(InfoKind::Veth), LinkInfo::Data(peer)];
        add(
            name,
            vec![LinkAttribute::Mtu(mtu), LinkAttribute::LinkInfo(kind)],
        )
    })
}

/// The settings of a VXLAN device. The device does not learn addresses: its peers are set with
/// [`crate::neighbor::replace_fdb`].
#[derive(Clone, Copy, Debug)]
pub struct Vxlan {
    /// The VXLAN network identifier.
    pub id: u32,
    /// The source address of the tunnel's UDP packets.
    pub local: IpAddr,
    /// The destination port of the tunnel's UDP packets.
    pub port: u16,
    /// The MAC address of the VXLAN device.
    pub mac: Mac,
}

/// Creates a VXLAN device, which is down. Fails if the name is taken.
pub fn add_vxlan(name: &str, vxlan: Vxlan) -> Result<()> {
    let local = match vxlan.local {
        IpAddr::V4(ip) => InfoVxlan::Local(ip),
        IpAddr::V6(ip) => InfoVxlan::Local6(ip),
    };
    let data = vec![
        InfoVxlan::Id(vxlan.id),
        local,
        InfoVxlan::Port(vxlan.port),
        InfoVxlan::Learning(false),
    ];
    let kind = vec![
        LinkInfo::Kind(InfoKind::Vxlan),
        LinkInfo::Data(InfoData::Vxlan(data)),
    ];
    during(format_args!("add the VXLAN device {name}"), || {
        add(
            name,
            vec![
                LinkAttribute::Address(vxlan.mac.to_vec()),
                LinkAttribute::LinkInfo(kind),
            ],
        )
    })
}

/// Creates a WireGuard device, which is down and has no key. Fails if the name is taken, and with the kind `Unsupported`
/// if the kernel has no WireGuard.
pub fn add_wireguard(name: &str) -> Result<()> {
    let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]);
    during(format_args!("add the WireGuard device {name}"), || {
        add(name, vec![kind])
    })
}

/// Sets a link's MTU in bytes.
pub fn set_mtu(name: &str, mtu: u32) -> Result<()> {
    during(format_args!("set the MTU of {name}"), || {
        change(NewLink(named(name, vec![LinkAttribute::Mtu(mtu)])), 0)
    })
}

/// Sets a link up, and its MTU in bytes if one is given.
pub fn set_up(name: &str, mtu: Option<u32>) -> Result<()> {
    let mut link = named(name, mtu.map(LinkAttribute::Mtu).into_iter().collect());
    (link.header.flags, link.header.change_mask) = (LinkFlags::Up, LinkFlags::Up);
    during(format_args!("set {name} up"), || change(NewLink(link), 0))
}

/// Makes a link a port of the bridge, in hairpin mode: frames may leave by the port that they came in by.
pub fn attach(name: &str, bridge: &str) -> Result<()> {
    let hairpin = InfoPortData::BridgePort(vec![InfoBridgePort::HairpinMode(true)]);
    let port = vec![
        LinkInfo::PortKind(InfoPortKind::Bridge),
        LinkInfo::PortData(hairpin),
    ];
    during(format_args!("attach {name} to {bridge}"), || {
        // Use two requests, because the kernel accepts bridge port settings only for a link that already is a port.
        change(
            NewLink(named(name, vec![LinkAttribute::Controller(index(bridge)?)])),
            0,
        )?;
        change(NewLink(named(name, vec![LinkAttribute::LinkInfo(port)])), 0)
    })
}

/// Deletes a link. Deleting one end of a veth pair deletes both.
pub fn delete(name: &str) -> Result<()> {
    during(format_args!("delete {name}"), || {
        found(change(DelLink(named(name, Vec::new())), 0)).map(drop)
    })
}

fn add(name: &str, attributes: Vec<LinkAttribute>) -> io::Result<()> {
    change(NewLink(named(name, attributes)), NLM_F_CREATE | NLM_F_EXCL)
}

fn named(name: &str, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes = [vec![LinkAttribute::IfName(name.to_owned())], attributes].concat();
    link
}
