//! Sets and deletes routes in the main table.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, GetRoute, NewRoute};
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use nix::sys::socket::SockProtocol;

use crate::error::{Result, during, found};
use crate::link::index;
use crate::socket::{REPLACE, Socket, change};

/// Where a route leads.
#[derive(Clone, Copy, Debug)]
pub enum NextHop<'a> {
    /// A gateway in the subnet of some link.
    Gateway(IpAddr),
    /// A gateway that is reached over this link, whatever subnets the link has.
    OnLink(IpAddr, &'a str),
    /// This link, without a gateway; and the preferred source address, if any.
    Link(&'a str, Option<IpAddr>),
}

/// Sets the route to `destination`, whose host bits are ignored.
pub fn replace(destination: IpNet, next_hop: NextHop<'_>) -> Result<()> {
    let mut route = message(destination);
    // What `ip route` sets. Network managers and routing daemons tell routes apart by it.
    route.header.protocol = RouteProtocol::Boot;
    route.header.kind = RouteType::Unicast;
    during(format_args!("route {destination} to {next_hop:?}"), || {
        let attributes = &mut route.attributes;
        match next_hop {
            NextHop::Gateway(gateway) => attributes.push(RouteAttribute::Gateway(gateway.into())),
            NextHop::OnLink(gateway, link) => {
                attributes.push(RouteAttribute::Gateway(gateway.into()));
                attributes.push(RouteAttribute::Oif(index(link)?));
                route.header.flags = RouteFlags::Onlink;
            }
            NextHop::Link(link, source) => {
                attributes.push(RouteAttribute::Oif(index(link)?));
                attributes.extend(source.map(|ip| RouteAttribute::PrefSource(ip.into())));
                route.header.scope = RouteScope::Link;
            }
        }
        change(NewRoute(route), REPLACE)
    })
}

/// Deletes the route to `destination`.
pub fn delete(destination: IpNet) -> Result<()> {
    let mut route = message(destination);
    route.header.scope = RouteScope::NoWhere;
    during(format_args!("delete the route to {destination}"), || {
        found(change(DelRoute(route), 0)).map(drop)
    })
}

/// Whether there is a default route in the IP family of `ip`.
pub fn has_default(ip: IpAddr) -> Result<bool> {
    let mut all = RouteMessage::default();
    all.header.address_family = ip.into();
    let mut has = false;
    let mut look = |message| {
        if let NewRoute(RouteMessage { header, .. }) = message {
            has |= header.address_family == ip.into()
                && header.table == RouteHeader::RT_TABLE_MAIN
                && header.destination_prefix_length == 0;
        }
    };
    during("list the routes", || {
        Socket::open(SockProtocol::NetlinkRoute)?.request(GetRoute(all), NLM_F_DUMP, &mut look)
    })?;
    Ok(has)
}

fn message(destination: IpNet) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = destination.addr().into();
    route.header.destination_prefix_length = destination.prefix_len();
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.attributes = vec![RouteAttribute::Destination(destination.network().into())];
    route
}
