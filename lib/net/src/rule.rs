//! Adds and deletes the rules of policy routing, as `ip rule` does.

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelRule, NewRule};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use ipnet::IpNet;

use crate::error::{Result, created, during};
use crate::socket::change;

/// What a rule does with the packets from its source network.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    /// Routes the packets that have all bits of `mark` in their firewall mark by another routing table.
    Lookup {
        /// The bits of the firewall mark.
        mark: u32,
        /// The number of the routing table.
        table: u32,
    },
    /// Silently discards the packets for this destination.
    Discard(IpNet),
}

/// Adds a rule for packets from `source`, unless it exists.
pub fn add(priority: u32, source: IpNet, rule: Rule) -> Result<()> {
    let mut message = message(priority, source.addr().into());
    message.header.src_len = source.prefix_len();
    let attributes = &mut message.attributes;
    attributes.push(RuleAttribute::Source(source.network()));
    match rule {
        Rule::Lookup { mark, table } => {
            message.header.action = RuleAction::ToTable;
            attributes.push(RuleAttribute::FwMark(mark));
            attributes.push(RuleAttribute::FwMask(mark));
            attributes.push(RuleAttribute::Table(table));
        }
        Rule::Discard(destination) => {
            message.header.action = RuleAction::Blackhole;
            message.header.dst_len = destination.prefix_len();
            attributes.push(RuleAttribute::Destination(destination.network()));
        }
    }
    during(format_args!("add a routing rule for {source}"), || {
        created(change(NewRule(message), NLM_F_CREATE | NLM_F_EXCL))
    })
}

/// Deletes all rules of both IP families that have this priority.
pub fn delete_all(priority: u32) {
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        // Each request deletes one rule. It fails when none is left, and also if the kernel lacks the family.
        while change(DelRule(message(priority, family)), 0).is_ok() {}
    }
}

fn message(priority: u32, family: AddressFamily) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family;
    message.attributes = vec![RuleAttribute::Priority(priority)];
    message
}
