//! Looks up elements of nftables sets. Rules are written with `nft -f`, which makes a whole change one transaction.

use std::net::IpAddr;

use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList,
    SetElementMessage,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use nix::sys::socket::SockProtocol;

use crate::error::{Result, during, found};
use crate::socket::Socket;

/// The type of a comment among an element's user data, as libnftnl writes it.
const COMMENT: u8 = 0;

/// The comment of the element `ip` in a set of single addresses, in a table of the family `inet`. `None` if there is no
/// such table, set, element or comment.
pub fn comment(table: &str, set: &str, ip: IpAddr) -> Result<Option<String>> {
    let key = SetElementAttribute::Key(DataAttribute::Value(match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }));
    let attributes = vec![
        SetElementList::Table(table.to_owned()),
        SetElementList::Set(set.to_owned()),
        SetElementList::Elements(vec![ListAttribute::Element(vec![key])]),
    ];
    let header = NetfilterHeader::new(NetfilterProtoFamily::Inet, 0, 0);
    let get = NfTablesMessage::GetSetElement(SetElementMessage { attributes });
    during(format_args!("look up {ip} in the set {set}"), || {
        let mut comment = None;
        let mut read =
            |response: NetfilterMessage| comment = user_data(&response.inner).and_then(comment_in);
        let socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        found(socket.request(NetfilterMessage::new(header, get), 0, &mut read))?;
        Ok(comment)
    })
}

fn user_data(response: &NetfilterMessageInner) -> Option<&[u8]> {
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewSetElement(list)) = response else {
        return None;
    };
    let element = list
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            SetElementList::Elements(elements) => elements.first(),
            _ => None,
        });
    let ListAttribute::Element(attributes) = element? else {
        return None;
    };
    attributes.iter().find_map(|attribute| match attribute {
        SetElementAttribute::UserData(data) => Some(data.as_slice()),
        _ => None,
    })
}

/// User data is a sequence of a type byte, a length byte and a value. A comment ends with a NUL.
fn comment_in(mut data: &[u8]) -> Option<String> {
    while let [kind, length, rest @ ..] = data {
        let (value, rest) = rest.split_at_checked(usize::from(*length))?;
        if *kind == COMMENT {
            return String::from_utf8(value.strip_suffix(&[0])?.to_vec()).ok();
        }
        data = rest;
    }
    None
}
