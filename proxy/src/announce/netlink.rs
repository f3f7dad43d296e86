//! Sets and removes an address by rtnetlink(7). The kernel handles a request within the call that sends it, so no process
//! start or task switch comes between reading the clock and the start of the address's lifetime.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// The size of `nlmsghdr`.
const HEADER_BYTES: usize = 16;

/// Adds the address to the interface with this index, or restarts its lifetime.
pub(super) fn replace(index: u32, ip: IpAddr, seconds: u32) -> io::Result<()> {
    // As a /32, or as a deprecated IPv6 address, it is never the source of the host's own connections.
    let (preferred, flags) = match ip {
        IpAddr::V4(_) => (seconds, 0),
        IpAddr::V6(_) => (0, libc::IFA_F_NODAD | libc::IFA_F_NOPREFIXROUTE),
    };
    let lifetimes = [preferred, seconds, 0, 0].map(u32::to_ne_bytes).concat();
    let body = [
        address(index, ip),
        attribute(libc::IFA_CACHEINFO, &lifetimes),
        attribute(libc::IFA_FLAGS, &flags.to_ne_bytes()),
    ];
    request(
        libc::RTM_NEWADDR,
        libc::NLM_F_CREATE | libc::NLM_F_REPLACE,
        &body.concat(),
    )
}

/// Removes the address, unless it has expired already.
pub(super) fn delete(index: u32, ip: IpAddr) -> io::Result<()> {
    match request(libc::RTM_DELADDR, 0, &address(index, ip)) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
        result => result,
    }
}

/// `ifaddrmsg` for a single address of global scope, and the attributes that name it.
fn address(index: u32, ip: IpAddr) -> Vec<u8> {
    let (family, prefix, octets) = match ip {
        IpAddr::V4(ip) => (libc::AF_INET, 32, ip.octets().to_vec()),
        IpAddr::V6(ip) => (libc::AF_INET6, 128, ip.octets().to_vec()),
    };
    [
        &[family as u8, prefix, 0, 0][..],
        &index.to_ne_bytes(),
        &attribute(libc::IFA_LOCAL, &octets),
        &attribute(libc::IFA_ADDRESS, &octets),
    ]
    .concat()
}

/// All values here are multiples of four bytes, so none needs padding.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = (4 + value.len()) as u16;
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat()
}

fn request(kind: u16, flags: i32, body: &[u8]) -> io::Result<()> {
    let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkRoute);
    let socket = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    let length = (HEADER_BYTES + body.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK | flags) as u16;
    let header = [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
    ];
    send(
        socket.as_raw_fd(),
        &[&header.concat(), body].concat(),
        MsgFlags::empty(),
    )?;
    // The acknowledgement is a header and a negated errno; what follows is cut off.
    let mut answer = [0; HEADER_BYTES + 4];
    recv(socket.as_raw_fd(), &mut answer, MsgFlags::MSG_DONTWAIT)?;
    let [.., a, b, c, d] = answer;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
