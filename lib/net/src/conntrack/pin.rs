//! Lets masqueraded connections outlast a change of their route.
//!
//! The kernel ends a masqueraded connection when its packets begin to leave by another interface (`nf_nat_oif_changed`
//! in `include/net/netfilter/nf_nat.h`). It does not do that to an entry whose translation was given over netlink.

use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{DefaultNla, Emitable, NLM_F_CREATE, NLM_F_EXCL, Nla};
use netlink_packet_netfilter::NetfilterMessage;
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Tuple,
};
use nix::sys::socket::SockProtocol;

use super::{Connection, ZONE, deletion, entries};
use crate::error::{Result, created, during, found};
use crate::socket::Socket;

// The attributes of `linux/netfilter/nfnetlink_conntrack.h` that the netlink library does not have.
const CTA_NAT_SRC: u16 = 6;
const CTA_NAT_DST: u16 = 13;
const CTA_NAT_V4_MINIP: u16 = 1;
const CTA_NAT_PROTO: u16 = 3;
const CTA_NAT_V6_MINIP: u16 = 4;
const CTA_PROTONAT_PORT_MIN: u16 = 1;
/// `IP_CT_TCP_FLAG_SACK_PERM` and `IP_CT_TCP_FLAG_BE_LIBERAL`. A new entry does not know the connection's sequence
/// numbers, so it must accept any.
const TCP_FLAGS: u8 = 0x02 | 0x08;

/// Replaces the entry of each connection that `select` picks with one that has the same translation for good. Returns
/// how many entries were replaced. `select` must pick only connections that have ports.
///
/// For an instant a connection has no entry. The caller must keep the kernel from making a new one from its packets.
pub fn pin(select: &dyn Fn(&Connection) -> bool) -> Result<usize> {
    during("replace conntrack entries", || {
        let socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        let mut count = 0;
        for entry in entries(&socket, select)? {
            let attributes = replacement(&entry.connection, &entry.attributes);
            let new =
                NetfilterMessage::new(entry.header.clone(), ConntrackMessage::New(attributes));
            if found(socket.request(deletion(entry), 0, &mut drop))?.is_some() {
                created(socket.request(new, NLM_F_CREATE | NLM_F_EXCL, &mut drop))?;
                count += 1;
            }
        }
        Ok(count)
    })
}

/// The attributes that create an entry like the one with the attributes `old`.
fn replacement(connection: &Connection, old: &[ConntrackAttribute]) -> Vec<ConntrackAttribute> {
    let mut new = vec![translation(CTA_NAT_SRC, connection.reply_destination)];
    if connection.reply_source != connection.destination {
        new.push(translation(CTA_NAT_DST, connection.reply_source));
    }
    for attribute in old {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => {
                // The kernel expects the reply's tuple without translation, and translates it itself.
                let reply = tuple.iter().map(reversed).collect();
                new.extend([attribute.clone(), ConntrackAttribute::CtaTupleReply(reply)]);
            }
            ConntrackAttribute::CtaProtoInfo(infos) => {
                let infos = infos.iter().map(liberal).collect();
                new.push(ConntrackAttribute::CtaProtoInfo(infos));
            }
            ConntrackAttribute::CtaStatus(_)
            | ConntrackAttribute::CtaTimeout(_)
            | ConntrackAttribute::CtaMark(_) => new.push(attribute.clone()),
            _ if attribute.kind() == ZONE => new.push(attribute.clone()),
            _ => {}
        }
    }
    new
}

/// The attribute `CTA_NAT_SRC` or `CTA_NAT_DST`, as `kind` says, that translates to exactly `address`.
fn translation(kind: u16, address: SocketAddr) -> ConntrackAttribute {
    let nested = |kind, attributes: &[DefaultNla]| {
        let mut bytes = vec![0; attributes.buffer_len()];
        attributes.emit(&mut bytes);
        DefaultNla::new(kind, bytes)
    };
    let ip = match address.ip() {
        IpAddr::V4(ip) => DefaultNla::new(CTA_NAT_V4_MINIP, ip.octets().to_vec()),
        IpAddr::V6(ip) => DefaultNla::new(CTA_NAT_V6_MINIP, ip.octets().to_vec()),
    };
    let port = DefaultNla::new(CTA_PROTONAT_PORT_MIN, address.port().to_be_bytes().to_vec());
    ConntrackAttribute::Other(nested(kind, &[ip, nested(CTA_NAT_PROTO, &[port])]))
}

/// A part of a tuple, with source and destination exchanged.
fn reversed(part: &Tuple) -> Tuple {
    let address = |field: &IPTuple| match field {
        IPTuple::SourceAddress(ip) => IPTuple::DestinationAddress(*ip),
        IPTuple::DestinationAddress(ip) => IPTuple::SourceAddress(*ip),
        other => other.clone(),
    };
    let port = |field: &ProtoTuple| match field {
        ProtoTuple::SourcePort(port) => ProtoTuple::DestinationPort(*port),
        ProtoTuple::DestinationPort(port) => ProtoTuple::SourcePort(*port),
        other => other.clone(),
    };
    match part {
        Tuple::Ip(fields) => Tuple::Ip(fields.iter().map(address).collect()),
        Tuple::Proto(fields) => Tuple::Proto(fields.iter().map(port).collect()),
        other => other.clone(),
    }
}

/// The protocol state of an entry, with [`TCP_FLAGS`] for both directions if the protocol is TCP.
fn liberal(info: &ProtoInfo) -> ProtoInfo {
    let mut info = info.clone();
    if let ProtoInfo::TCP(fields) = &mut info {
        for field in fields {
            if let ProtoInfoTCP::OriginalFlags(flags) | ProtoInfoTCP::ReplyFlags(flags) = field {
                flags.flags = TCP_FLAGS;
                flags.mask = TCP_FLAGS;
            }
        }
    }
    info
}
