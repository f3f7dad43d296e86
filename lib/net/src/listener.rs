//! Lists listening sockets with sock_diag(7). Reading `/proc/net/tcp` would take milliseconds for each namespace, because
//! the kernel then walks its table of all connections.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, IPPROTO_UDP, SockDiagMessage};
use nix::sys::socket::SockProtocol;

use crate::error::{Result, during};
use crate::socket::Socket;

/// Calls `each` for every listening TCP socket, with its address and the number of connections that wait to be accepted.
/// A socket on `::` that also takes IPv4 is passed a second time, with the address `0.0.0.0`. The listing ends when `each`
/// returns `false`.
pub fn tcp(each: &mut dyn FnMut(SocketAddr, u32) -> bool) -> Result<()> {
    list(IPPROTO_TCP, StateFlags::LISTEN, each)
}

/// Calls `each` with the address of every UDP socket that is bound and not connected, in the manner of [`tcp`].
pub fn udp(each: &mut dyn FnMut(SocketAddr) -> bool) -> Result<()> {
    list(IPPROTO_UDP, StateFlags::CLOSE, &mut |address, _| {
        each(address)
    })
}

fn list(
    protocol: u8,
    states: StateFlags,
    each: &mut dyn FnMut(SocketAddr, u32) -> bool,
) -> Result<()> {
    let mut read = |message| {
        let SockDiagMessage::InetResponse(socket) = message else {
            return true;
        };
        let id = &socket.header.socket_id;
        let queue = socket.header.recv_queue;
        let ip = id.source_address.to_canonical();
        let takes_ipv4 =
            ip.is_unspecified() && socket.nlas.contains(&Nla::SkV6Only(false)) && ip.is_ipv6();
        let any = takes_ipv4.then_some(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let mut addresses = [ip].into_iter().chain(any);
        addresses.all(|ip| each(SocketAddr::new(ip, id.source_port), queue))
    };
    during("list the listening sockets", || {
        for (family, socket_id) in [
            (AF_INET, SocketId::new_v4()),
            (AF_INET6, SocketId::new_v6()),
        ] {
            let request = InetRequest {
                family,
                protocol,
                extensions: ExtensionFlags::empty(),
                states: states.clone(),
                socket_id,
            };
            let mut goes_on = true;
            let socket = Socket::open(SockProtocol::NetlinkSockDiag)?;
            socket.exchange_while(
                SockDiagMessage::InetRequest(request),
                NLM_F_DUMP,
                &mut |message| {
                    goes_on = read(message);
                    goes_on
                },
            )?;
            if !goes_on {
                break;
            }
        }
        Ok(())
    })
}
