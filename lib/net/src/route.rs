//! Sets and deletes routes in the main table, routes that deliver to the host itself, and a few special routes.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, GetRoute, NewRoute};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
    RouteType,
};
use nix::sys::socket::SockProtocol;

use crate::error::{Result, created, during, found};
use crate::link::index;
use crate::socket::{REPLACE, Socket, change};

/// The metric of the local routes that Corten adds. It sets such a route apart from the kernel's route for the same
/// address on a link, so that neither replaces the other.
const LOCAL_METRIC: u32 = 1024;

/// Where a route leads.
#[derive(Clone, Copy, Debug)]
pub enum NextHop<'a> {
    /// A gateway in the subnet of some link.
    Gateway(IpAddr),
    /// The way to this address: the gateway through which the host reaches it, or else the address itself.
    Toward(IpAddr),
    /// A gateway that is reached over this link, whatever subnets the link has.
    OnLink(IpAddr, &'a str),
    /// A link that reaches the destination without a gateway, and the preferred source address, if any.
    Link(&'a str, Option<IpAddr>),
}

/// Sets the route to `destination`, whose host bits are ignored.
pub fn replace(destination: IpNet, next_hop: NextHop<'_>) -> Result<()> {
    let mut route = message(destination);
    // Use the protocol `boot`, as `ip route` does. Network managers and routing daemons tell routes apart by their
    // protocol.
    route.header.protocol = RouteProtocol::Boot;
    route.header.kind = RouteType::Unicast;
    during(format_args!("route {destination} to {next_hop:?}"), || {
        let attributes = &mut route.attributes;
        match next_hop {
            NextHop::Gateway(gateway) => attributes.push(RouteAttribute::Gateway(gateway.into())),
            NextHop::Toward(ip) => attributes.extend(way_to(ip)?),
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

/// The gateway and the link of a route that leads to `ip`, as `ip route get` tells them.
fn way_to(ip: IpAddr) -> io::Result<Vec<RouteAttribute>> {
    let mut gateway = RouteAttribute::Gateway(ip.into());
    let mut link = None;
    let mut look = |response| {
        let NewRoute(route) = response else { return };
        for attribute in route.attributes {
            match attribute {
                RouteAttribute::Gateway(_) => gateway = attribute,
                RouteAttribute::Oif(_) => link = Some(attribute),
                _ => {}
            }
        }
    };
    let mut query = message(ip.into());
    query.header.table = RouteHeader::RT_TABLE_UNSPEC;
    Socket::open(SockProtocol::NetlinkRoute)?.request(GetRoute(query), 0, &mut look)?;
    Ok(link.into_iter().chain([gateway]).collect())
}

/// Deletes the route to `destination`.
pub fn delete(destination: IpNet) -> Result<()> {
    let mut route = message(destination);
    route.header.scope = RouteScope::NoWhere;
    during(format_args!("delete the route to {destination}"), || {
        found(change(DelRoute(route), 0)).map(drop)
    })
}

/// Delivers packets for `ip` to the host's sockets although no link has that address, as `ip route add local` does. An IPv6
/// socket needs `IP_TRANSPARENT` or `IP_FREEBIND` to bind it. If the route exists, nothing changes and no monitor is notified.
pub fn add_local(ip: IpAddr) -> Result<()> {
    during(format_args!("route {ip} to this host"), || {
        let route = local_message(ip, LOCAL_METRIC)?;
        created(change(NewRoute(route), NLM_F_CREATE | NLM_F_EXCL))
    })
}

/// Deletes the route of [`add_local`], if it exists.
pub fn delete_local(ip: IpAddr) -> Result<()> {
    during(format_args!("delete the local route to {ip}"), || {
        found(change(DelRoute(local_message(ip, LOCAL_METRIC)?), 0)).map(drop)
    })
}

/// A route that is not an ordinary one of the main table.
#[derive(Clone, Copy, Debug)]
pub enum Special<'a> {
    /// Refuses the packets for this network that no narrower route takes, and so keeps them off the default route.
    Unreachable(IpNet),
    /// Delivers the packets for this address to the host, like [`add_local`].
    Local(IpAddr),
    /// Sends the packets for a network over a link, in the routing table with this number.
    InTable(u32, IpNet, &'a str),
}

/// Adds a special route with this metric. If it exists, nothing changes and no monitor is notified.
pub fn add_special(special: Special<'_>, metric: u32) -> Result<()> {
    let of_kind = |destination, kind| {
        let mut route = message(destination);
        route.header.protocol = RouteProtocol::Boot;
        route.header.kind = kind;
        route.attributes.push(RouteAttribute::Priority(metric));
        route
    };
    during(format_args!("add the route {special:?}"), || {
        let route = match special {
            Special::Unreachable(destination) => of_kind(destination, RouteType::Unreachable),
            Special::Local(ip) => local_message(ip, metric)?,
            Special::InTable(table, destination, link) => {
                let mut route = of_kind(destination, RouteType::Unicast);
                route.header.scope = RouteScope::Link;
                route.attributes.push(RouteAttribute::Table(table));
                route.attributes.push(RouteAttribute::Oif(index(link)?));
                route
            }
        };
        created(change(NewRoute(route), NLM_F_CREATE | NLM_F_EXCL))
    })
}

/// Deletes the unreachable and local routes that [`add_special`] has added with this metric. A route over a link goes
/// away with its link.
pub fn delete_special(metric: u32) -> Result<()> {
    during(format_args!("delete the routes of metric {metric}"), || {
        let mut routes = Vec::new();
        let all = GetRoute(RouteMessage::default());
        Socket::open(SockProtocol::NetlinkRoute)?.request(all, NLM_F_DUMP, &mut |response| {
            if let NewRoute(route) = response
                && matches!(route.header.kind, RouteType::Unreachable | RouteType::Local)
                && route.attributes.contains(&RouteAttribute::Priority(metric))
            {
                routes.push(route);
            }
        })?;
        let delete = |route| found(change(DelRoute(route), 0)).map(drop);
        routes.into_iter().try_for_each(delete)
    })
}

/// Whether the kernel delivers packets for `ip` to this host, as `ip route get` tells.
pub(crate) fn is_local(ip: IpAddr) -> io::Result<bool> {
    let mut is_local = false;
    let mut look = |response| {
        if let NewRoute(route) = response {
            // An anycast route counts as local too. A host that acts as a router has the first address of each subnet
            // as an anycast address, and the route lookup may return that route.
            is_local = matches!(route.header.kind, RouteType::Local | RouteType::Anycast);
        }
    };
    let socket = Socket::open(SockProtocol::NetlinkRoute)?;
    let mut query = message(ip.into());
    query.header.table = RouteHeader::RT_TABLE_UNSPEC;
    // The kernel answers with an error if there is no route, or one that rejects packets.
    let has_route = socket.request(GetRoute(query), 0, &mut look).is_ok();
    Ok(has_route && is_local)
}

/// Whether there is a default route in the IP family of `ip`.
pub fn has_default(ip: IpAddr) -> Result<bool> {
    Ok(destinations()?.contains(&IpNet::new_assert(ip, 0).trunc()))
}

/// The destinations of all routes in the main table.
pub fn destinations() -> Result<BTreeSet<IpNet>> {
    let mut found = BTreeSet::new();
    let mut look = |message| {
        let NewRoute(RouteMessage {
            header, attributes, ..
        }) = message
        else {
            return;
        };
        let given = attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => Some(IpAddr::V4(*ip)),
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => Some(IpAddr::V6(*ip)),
            _ => None,
        });
        let any = [IpAddr::from([0; 4]), IpAddr::from([0_u8; 16])]
            .into_iter()
            .find(|ip| header.address_family == (*ip).into());
        let ip = given
            .or(any)
            .filter(|_| header.table == RouteHeader::RT_TABLE_MAIN);
        found.extend(ip.and_then(|ip| IpNet::new(ip, header.destination_prefix_length).ok()));
    };
    during("list the routes", || {
        Socket::open(SockProtocol::NetlinkRoute)?.request(
            GetRoute(RouteMessage::default()),
            NLM_F_DUMP,
            &mut look,
        )
    })?;
    Ok(found)
}

fn local_message(ip: IpAddr, metric: u32) -> io::Result<RouteMessage> {
    let mut route = message(ip.into());
    route.header.table = nix::libc::RT_TABLE_LOCAL;
    route.header.protocol = RouteProtocol::Boot;
    route.header.kind = RouteType::Local;
    route.header.scope = RouteScope::Host;
    route.attributes.extend([
        RouteAttribute::Oif(index("lo")?),
        RouteAttribute::Priority(metric),
    ]);
    Ok(route)
}

fn message(destination: IpNet) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = destination.addr().into();
    route.header.destination_prefix_length = destination.prefix_len();
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.attributes = vec![RouteAttribute::Destination(destination.network().into())];
    route
}
