//! Puts an address on a network interface for a limited time, and announces it by gratuitous ARP or an unsolicited
//! neighbor advertisement.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;

use corten_base::command::run;
use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrStorage, sendto, socket,
};

/// An Ethernet interface of this host.
pub struct Interface {
    name: String,
    link: LinkAddr,
}

impl Interface {
    /// The interface that has the address.
    pub fn with_address(ip: IpAddr) -> io::Result<Option<Self>> {
        Self::find(|own| own.addr() == ip)
    }

    /// An interface whose subnet contains the address.
    pub fn on_link(ip: IpAddr) -> io::Result<Option<Self>> {
        Self::find(|own| own.contains(&ip) && own.addr() != ip)
    }

    fn find(wanted: impl Fn(IpNet) -> bool) -> io::Result<Option<Self>> {
        let entries: Vec<_> = getifaddrs()?.collect();
        Ok(entries.iter().find_map(|entry| {
            let own = IpNet::with_netmask(ip_of(entry.address?)?, ip_of(entry.netmask?)?).ok()?;
            let name = wanted(own).then(|| entry.interface_name.clone())?;
            let mut same = entries.iter().filter(|other| other.interface_name == name);
            let link = same.find_map(|other| other.address?.as_link_addr().copied())?;
            Some(Self { name, link })
        }))
    }

    /// Adds or refreshes the address with a lifetime, and announces it.
    pub async fn add(&self, ip: IpAddr, seconds: u64) -> io::Result<()> {
        let mac = self
            .link
            .addr()
            .ok_or_else(|| io::Error::other(format!("{} has no MAC address", self.name)))?;
        // As a /32, or as a deprecated IPv6 address, it is never the source of the host's own connections.
        let (preferred, frame) = match ip {
            IpAddr::V4(ip) => (seconds.to_string(), arp_announcement(mac, ip)),
            IpAddr::V6(ip) => (
                "0 nodad noprefixroute".to_owned(),
                neighbor_advertisement(mac, ip),
            ),
        };
        let line = format!(
            "address replace {} dev {} valid_lft {seconds} preferred_lft {preferred}\n",
            IpNet::from(ip),
            self.name
        );
        run("ip", &["-batch", "-"], &line)
            .await
            .map_err(io::Error::other)?;
        let socket = socket(
            AddressFamily::Packet,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        sendto(
            socket.as_raw_fd(),
            &frame,
            &self.link,
            MsgFlags::MSG_DONTWAIT,
        )?;
        Ok(())
    }

    /// Removes the address, unless it has expired already.
    pub async fn remove(&self, ip: IpAddr) -> io::Result<()> {
        let line = format!("address delete {} dev {}\n", IpNet::from(ip), self.name);
        match run("ip", &["-batch", "-"], &line).await {
            Err(error) if Self::with_address(ip)?.is_some() => Err(io::Error::other(error)),
            _ => Ok(()),
        }
    }
}

fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}

/// An Ethernet broadcast with an ARP announcement (RFC 5227): a request whose sender and target are both the address.
fn arp_announcement(mac: [u8; 6], ip: Ipv4Addr) -> Vec<u8> {
    const ETHER_TYPE_ARP: [u8; 2] = [0x08, 0x06];
    // Hardware type Ethernet, protocol IPv4, their address lengths, operation "request".
    const ARP_HEADER: [u8; 8] = [0, 1, 0x08, 0, 6, 4, 0, 1];
    let ip = ip.octets();
    [
        &[0xff; 6][..],
        &mac,
        &ETHER_TYPE_ARP,
        &ARP_HEADER,
        &mac,
        &ip,
        &[0; 6],
        &ip,
    ]
    .concat()
}

/// An Ethernet frame to all nodes with an unsolicited neighbor advertisement (RFC 4861, section 7.2.6).
fn neighbor_advertisement(mac: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
    const ETHER_TYPE_IPV6: [u8; 2] = [0x86, 0xdd];
    const LENGTH: u8 = 32;
    const ICMPV6: u8 = 58;
    const IP_HEADER: [u8; 8] = [0x60, 0, 0, 0, 0, LENGTH, ICMPV6, 255];
    // Type, code, checksum, the flag "override".
    const ICMP_HEADER: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
    const OPTION_TARGET_MAC: [u8; 2] = [2, 1];
    let addresses = [
        ip.octets(),
        Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets(),
    ]
    .concat();
    let mut message = [&ICMP_HEADER[..], &ip.octets(), &OPTION_TARGET_MAC, &mac].concat();
    let covered = [&addresses[..], &[0, LENGTH, 0, ICMPV6], &message].concat();
    let sum = covered.chunks_exact(2).fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes([word[0], word[1]]));
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    [
        &ALL_NODES_MAC[..],
        &mac,
        &ETHER_TYPE_IPV6,
        &IP_HEADER,
        &addresses,
        &message,
    ]
    .concat()
}
