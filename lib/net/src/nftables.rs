//! Reads the state of nftables. Rules are written with `nft -f`, which makes a whole change one transaction.

use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::{NLM_F_DUMP, NetlinkDeserializable, NetlinkHeader, NlasIterator};
use netlink_packet_netfilter::nftables::{
    DataAttribute, GenAttribute, GenMessage, ListAttribute, NfTablesMessage, RuleAttribute,
    RuleMessage, SetElementAttribute, SetElementList, SetElementMessage, TableMessage,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use nix::sys::socket::SockProtocol;

use crate::error::{Result, during, found};
use crate::socket::Socket;

/// The type byte that marks a comment in the user data of an nftables set element, as libnftnl writes it.
const COMMENT: u8 = 0;
/// The size of `struct nfgenmsg`, with which each message of netfilter begins.
const NETFILTER_HEADER_BYTES: usize = 4;
/// `NFTA_TABLE_NAME` of `linux/netfilter/nf_tables.h`.
const TABLE_NAME: u16 = 1;
/// `NFTA_SET_ELEM_LIST_ELEMENTS` of `linux/netfilter/nf_tables.h`.
const LIST_ELEMENTS: u16 = 3;
/// `NFTA_SET_ELEM_EXPIRATION`.
const EXPIRATION: u16 = 5;
/// `NFTA_SET_ELEM_KEY`, and in it `NFTA_DATA_VALUE`.
const KEY_VALUE: [u16; 2] = [1, 1];
/// `NFTA_SET_ELEM_EXPR`, in it `NFTA_EXPR_DATA`, and in that `NFTA_COUNTER_PACKETS`.
const COUNTER_PACKETS: [u16; 3] = [7, 2, 2];

/// The attributes of a response, which are read here because the netlink library does not know all of them.
struct Attributes(Vec<u8>);

impl NetlinkDeserializable for Attributes {
    type Error = std::io::Error;
    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> std::io::Result<Self> {
        let after_header = payload.get(NETFILTER_HEADER_BYTES..);
        Ok(Self(after_header.unwrap_or_default().to_vec()))
    }
}

/// The family and name of each table of the families `ip`, `ip6` and `inet`. The cost does not depend on what the tables
/// contain, whereas `nft list tables` of nftables 1.0.6 takes longer the more rules they have.
pub fn tables() -> Result<Vec<(&'static str, String)>> {
    during("list the nftables tables", || {
        let socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        let mut tables = Vec::new();
        for (family, number) in [
            ("ip", NetfilterProtoFamily::IPv4),
            ("ip6", NetfilterProtoFamily::IPv6),
            ("inet", NetfilterProtoFamily::Inet),
        ] {
            let get = NfTablesMessage::GetTable(TableMessage {
                attributes: Vec::new(),
            });
            let request = NetfilterMessage::new(NetfilterHeader::new(number, 0, 0), get);
            socket.exchange(request, NLM_F_DUMP, &mut |Attributes(response)| {
                let name = nested(&response, &[TABLE_NAME]).unwrap_or_default();
                let name = String::from_utf8_lossy(&name);
                tables.push((family, name.trim_end_matches('\0').to_owned()));
            })?;
        }
        Ok(tables)
    })
}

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

/// The generation of the nftables ruleset, a number that changes with each transaction of any program.
pub fn generation() -> Result<u32> {
    let get = NfTablesMessage::GetGen(GenMessage {
        attributes: Vec::new(),
    });
    let request = NetfilterMessage::new(
        NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0),
        get,
    );
    during("read the generation of the rules", || {
        let mut generation = 0;
        Socket::open(SockProtocol::NetlinkNetFilter)?.request(request, 0, &mut |response| {
            if let NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(message)) =
                response.inner
                && let Some(GenAttribute::Id(id)) = message.attributes.first()
            {
                generation = *id;
            }
        })?;
        Ok(generation)
    })
}

/// Whether a chain exists and has a rule. `family` is `ip`, `ip6`, `bridge` or `inet`. Reading takes no lock in the
/// kernel, so async code may call this and [`generation`] directly.
pub fn has_rules(family: &str, table: &str, chain: &str) -> Result<bool> {
    /// A rule in the kernel's response, which is left unparsed because the netlink library does not know every nftables
    /// expression.
    struct Rule;
    impl NetlinkDeserializable for Rule {
        type Error = std::io::Error;
        fn deserialize(_: &NetlinkHeader, _: &[u8]) -> std::io::Result<Self> {
            Ok(Self)
        }
    }
    let family = match family {
        "ip" => NetfilterProtoFamily::IPv4,
        "ip6" => NetfilterProtoFamily::IPv6,
        "bridge" => NetfilterProtoFamily::Bridge,
        _ => NetfilterProtoFamily::Inet,
    };
    let attributes = vec![
        RuleAttribute::Table(table.to_owned()),
        RuleAttribute::Chain(chain.to_owned()),
    ];
    let request = NetfilterMessage::new(
        NetfilterHeader::new(family, 0, 0),
        NfTablesMessage::GetRule(RuleMessage { attributes }),
    );
    during(format_args!("list the chain {chain} of {table}"), || {
        let mut any = false;
        found(Socket::open(SockProtocol::NetlinkNetFilter)?.exchange(
            request,
            NLM_F_DUMP,
            &mut |Rule| any = true,
        ))?;
        Ok(any)
    })
}

/// An element of a set that rules fill with `update @set { … counter }`.
#[derive(Debug, Default)]
pub struct CountedElement {
    /// The fields of the key in network byte order. Each is padded with zeros to a multiple of four bytes.
    pub key: Vec<u8>,
    /// The number of packets that have updated the element.
    pub packets: u64,
    /// The time until the element expires.
    pub expires_in: Duration,
}

/// The elements of a set in a table of the family `inet`. Empty if there is no such table or set.
pub fn counted_elements(table: &str, set: &str) -> Result<Vec<CountedElement>> {
    let attributes = vec![
        SetElementList::Table(table.to_owned()),
        SetElementList::Set(set.to_owned()),
    ];
    let request = NetfilterMessage::new(
        NetfilterHeader::new(NetfilterProtoFamily::Inet, 0, 0),
        NfTablesMessage::GetSetElement(SetElementMessage { attributes }),
    );
    during(format_args!("list the set {set} of {table}"), || {
        let mut elements = Vec::new();
        let mut read = |Attributes(response)| {
            let list = nested(&response, &[LIST_ELEMENTS]).unwrap_or_default();
            let all = NlasIterator::new(&list).flatten();
            elements.extend(all.filter_map(|element| counted_element(element.value())));
        };
        let socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        found(socket.exchange(request, NLM_F_DUMP, &mut read))?;
        Ok(elements)
    })
}

fn counted_element(element: &[u8]) -> Option<CountedElement> {
    let number = |path: &[u16]| Some(u64::from_be_bytes(nested(element, path)?.try_into().ok()?));
    Some(CountedElement {
        key: nested(element, &KEY_VALUE)?,
        packets: number(&COUNTER_PACKETS)?,
        expires_in: Duration::from_millis(number(&[EXPIRATION])?),
    })
}

/// The value of the netlink attribute that `path` leads to, by the type of the attribute at each level.
fn nested(attributes: &[u8], path: &[u16]) -> Option<Vec<u8>> {
    let Some((kind, rest)) = path.split_first() else {
        return Some(attributes.to_vec());
    };
    let mut all = NlasIterator::new(attributes).flatten();
    nested(all.find(|it| it.kind() == *kind)?.value(), rest)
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

/// Extracts the comment from the user data of an nftables set element. User data is a sequence of a type byte, a length
/// byte and a value. A comment ends with a NUL.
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
