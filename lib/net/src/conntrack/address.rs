//! Deletes the conntrack entries of one address, at a cost that hardly depends on the entries of other addresses.
//!
//! Invariant: each entry is checked before it is deleted, because Linux before 5.8 ignores the filter of a dump.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_DUMP, NetlinkSerializable};
use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, Tuple};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use nix::sys::socket::SockProtocol;

use super::{Entry, connection, deletion};
use crate::error::{Result, during, found};
use crate::socket::Socket;

/// `CTA_FILTER` of `linux/netfilter/nfnetlink_conntrack.h`, with the flag `NLA_F_NESTED` that the kernel demands.
const FILTER: u16 = 25 | 0x8000;
/// `CTA_FILTER_ORIG_FLAGS` and `CTA_FILTER_REPLY_FLAGS`, which say what is compared in each direction.
const ORIGINAL_FLAGS: u16 = 1;
const REPLY_FLAGS: u16 = 2;
/// The flag in those attributes that stands for the source address.
const SOURCE_ADDRESS: u32 = 1;

/// A request for a dump of the conntrack table.
struct Dump {
    message: NetfilterMessage,
    /// The encoded attribute `CTA_FILTER`, which the netlink library cannot write. Empty for a dump without a filter.
    filter: Vec<u8>,
}

/// Deletes the connections that `ip` has opened or answers, and keeps none of them in memory. Returns how many entries
/// were read from the kernel.
///
/// For IPv4 the kernel picks the entries. For IPv6 all entries of that family are read, because not every kernel's
/// filter compares IPv6 addresses correctly.
pub fn delete_of(ip: IpAddr) -> Result<usize> {
    let source = || vec![Tuple::Ip(vec![IPTuple::SourceAddress(ip)])];
    let dumps = match ip {
        IpAddr::V4(_) => vec![
            Dump::filtered(ConntrackAttribute::CtaTupleOrig(source()), ORIGINAL_FLAGS),
            Dump::filtered(ConntrackAttribute::CtaTupleReply(source()), REPLY_FLAGS),
        ],
        IpAddr::V6(_) => vec![Dump::of(NetfilterProtoFamily::IPv6, Vec::new())],
    };
    during(format_args!("delete the conntrack entries of {ip}"), || {
        dumps.into_iter().map(|dump| delete_in(dump, ip)).sum()
    })
}

/// Deletes the entries of `ip` while `dump` lists them. Returns how many entries the dump had.
fn delete_in(dump: Dump, ip: IpAddr) -> io::Result<usize> {
    let reader = Socket::open(SockProtocol::NetlinkNetFilter)?;
    let writer = Socket::open(SockProtocol::NetlinkNetFilter)?;
    let mut count = 0;
    let mut outcome = Ok(());
    reader.exchange_while(dump, NLM_F_DUMP, &mut |listed: NetfilterMessage| {
        count += 1;
        if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = listed.inner
            && let Some(connection) = connection(&attributes)
            && [connection.source.ip(), connection.reply_source.ip()].contains(&ip)
        {
            let entry = Entry {
                connection,
                header: listed.header,
                attributes,
            };
            outcome = found(writer.request(deletion(entry), 0, &mut drop)).map(drop);
        }
        outcome.is_ok()
    })?;
    outcome.map(|()| count)
}

impl Dump {
    fn of(family: NetfilterProtoFamily, attributes: Vec<ConntrackAttribute>) -> Self {
        let header = NetfilterHeader::new(family, 0, 0);
        Self {
            message: NetfilterMessage::new(header, ConntrackMessage::Get(attributes)),
            filter: Vec::new(),
        }
    }

    /// A dump of the IPv4 entries that have the source address of `tuple` in the direction that `flags` stands for.
    fn filtered(tuple: ConntrackAttribute, flags: u16) -> Self {
        // The filter is a netlink attribute with another one nested in it. Each begins with its length in bytes and its type.
        let headers = [12, FILTER, 8, flags].map(u16::to_ne_bytes);
        Self {
            filter: [headers.as_flattened(), &SOURCE_ADDRESS.to_ne_bytes()].concat(),
            ..Self::of(NetfilterProtoFamily::IPv4, vec![tuple])
        }
    }
}

impl NetlinkSerializable for Dump {
    fn message_type(&self) -> u16 {
        NetlinkSerializable::message_type(&self.message)
    }

    fn buffer_len(&self) -> usize {
        NetlinkSerializable::buffer_len(&self.message) + self.filter.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        let (message, filter) = buffer.split_at_mut(NetlinkSerializable::buffer_len(&self.message));
        self.message.serialize(message);
        filter[..self.filter.len()].copy_from_slice(&self.filter);
    }
}
