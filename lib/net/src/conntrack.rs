//! Lists, deletes and replaces entries of netfilter's connection tracking table.

mod address;
mod pin;

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{NLM_F_DUMP, Nla};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use nix::sys::socket::SockProtocol;

use crate::error::{Result, during, found};
use crate::socket::Socket;

pub use address::delete_of;
pub use pin::pin;

/// The netlink attribute `CTA_ZONE` of `linux/netfilter/nfnetlink_conntrack.h`. The zone and the original tuple
/// together identify a conntrack entry.
const ZONE: u16 = 18;

/// A connection in the kernel's conntrack table. Ports are 0 in protocols that have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// Whether the connection's protocol is UDP.
    pub is_udp: bool,
    /// The source of the connection's first packet.
    pub source: SocketAddr,
    /// The destination of the connection's first packet.
    pub destination: SocketAddr,
    /// The source of replies. It differs from `destination` after DNAT.
    pub reply_source: SocketAddr,
    /// The destination of replies. It differs from `source` after SNAT or masquerading.
    pub reply_destination: SocketAddr,
}

/// An entry of the conntrack table, as the kernel has listed it.
struct Entry {
    connection: Connection,
    header: NetfilterHeader,
    attributes: Vec<ConntrackAttribute>,
}

/// The connections of both IP families that `select` picks. It reads the whole table once.
pub fn list(select: &dyn Fn(&Connection) -> bool) -> Result<Vec<Connection>> {
    during("list conntrack entries", || {
        let entries = entries(&Socket::open(SockProtocol::NetlinkNetFilter)?, select)?;
        Ok(entries.iter().map(|entry| entry.connection).collect())
    })
}

/// Up to `count` connections of both IP families. The kernel lists them in the order of a keyed hash, so they are a
/// random sample of the table.
pub fn sample(count: usize) -> Result<Vec<Connection>> {
    during("list conntrack entries", || {
        let socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        let mut sample = Vec::with_capacity(count);
        socket.exchange_while(dump(), NLM_F_DUMP, &mut |entry: NetfilterMessage| {
            if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = entry.inner
            {
                sample.extend(connection(&attributes));
            }
            sample.len() < count
        })?;
        Ok(sample)
    })
}

/// Deletes the connections of both IP families that `select` picks, and returns them. It reads the whole table once.
pub fn delete(select: &dyn Fn(&Connection) -> bool) -> Result<Vec<Connection>> {
    during("delete conntrack entries", || {
        let socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        let delete = |entry: Entry| {
            let connection = entry.connection;
            found(socket.request(deletion(entry), 0, &mut drop)).map(|_| connection)
        };
        entries(&socket, select)?.into_iter().map(delete).collect()
    })
}

/// The request that lists the entries of both IP families.
fn dump() -> NetfilterMessage {
    let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0);
    NetfilterMessage::new(header, ConntrackMessage::Get(Vec::new()))
}

fn entries(socket: &Socket, select: &dyn Fn(&Connection) -> bool) -> io::Result<Vec<Entry>> {
    let mut selected = Vec::new();
    socket.request(dump(), NLM_F_DUMP, &mut |entry| {
        if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = entry.inner
            && let Some(connection) = connection(&attributes).filter(select)
        {
            selected.push(Entry {
                connection,
                header: entry.header,
                attributes,
            });
        }
    })?;
    Ok(selected)
}

/// The request that deletes `entry`.
fn deletion(mut entry: Entry) -> NetfilterMessage {
    // Keep only the original tuple and the zone, which identify the conntrack entry to delete. A delete request without
    // a tuple would flush the whole table, but the function `connection` has already checked that this entry has one.
    entry.attributes.retain(|attribute| {
        matches!(attribute, ConntrackAttribute::CtaTupleOrig(_)) || attribute.kind() == ZONE
    });
    NetfilterMessage::new(entry.header, ConntrackMessage::Delete(entry.attributes))
}

fn connection(attributes: &[ConntrackAttribute]) -> Option<Connection> {
    let mut original = None;
    let mut reply = None;
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = direction(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = direction(tuple),
            _ => {}
        }
    }
    let (is_udp, source, destination) = original?;
    let (_, reply_source, reply_destination) = reply?;
    Some(Connection {
        is_udp,
        source,
        destination,
        reply_source,
        reply_destination,
    })
}

/// Parses one direction of a conntrack entry into (whether it is UDP, source, destination).
fn direction(tuple: &[Tuple]) -> Option<(bool, SocketAddr, SocketAddr)> {
    let mut ips = [None::<IpAddr>; 2];
    let mut ports = [0; 2];
    let mut is_udp = false;
    for part in tuple {
        match part {
            Tuple::Ip(fields) => fields.iter().for_each(|field| match field {
                IPTuple::SourceAddress(ip) => ips[0] = Some(*ip),
                IPTuple::DestinationAddress(ip) => ips[1] = Some(*ip),
                _ => {}
            }),
            Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                ProtoTuple::Protocol(protocol) => is_udp = *protocol == Protocol::Udp,
                ProtoTuple::SourcePort(port) => ports[0] = *port,
                ProtoTuple::DestinationPort(port) => ports[1] = *port,
                _ => {}
            }),
            _ => {}
        }
    }
    Some((
        is_udp,
        (ips[0]?, ports[0]).into(),
        (ips[1]?, ports[1]).into(),
    ))
}
