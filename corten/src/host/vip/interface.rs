//! Puts the virtual IP on a network interface and announces it by gratuitous ARP.

use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;

use anyhow::{Context, Result};
use corten_base::command::run;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket};

/// An Ethernet interface of this host.
pub(super) struct Interface {
    name: String,
    link: LinkAddr,
}

impl Interface {
    /// The interface that has the given address.
    pub(super) fn with_address(ip: Ipv4Addr) -> Result<Self> {
        let name = name_of(ip)?.with_context(|| format!("no interface has the address {ip}"))?;
        let link = getifaddrs()?
            .filter(|entry| entry.interface_name == name)
            .find_map(|entry| entry.address?.as_link_addr().copied())
            .with_context(|| format!("{name} has no hardware address"))?;
        Ok(Self { name, link })
    }

    /// Adds or refreshes the address with a lifetime, and announces it.
    pub(super) async fn add(&self, vip: Ipv4Addr, seconds: u64) -> Result<()> {
        // As a /32 it is never the source of the host's own connections, and no other address expires with it.
        let line = format!(
            "address replace {vip}/32 dev {} valid_lft {seconds} preferred_lft {seconds}\n",
            self.name
        );
        run("ip", &["-batch", "-"], &line).await?;
        let mac = self
            .link
            .addr()
            .context("the interface has no MAC address")?;
        let socket = socket(
            AddressFamily::Packet,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        sendto(
            socket.as_raw_fd(),
            &announcement(mac, vip),
            &self.link,
            MsgFlags::MSG_DONTWAIT,
        )
        .context("cannot send gratuitous ARP")?;
        Ok(())
    }

    /// Removes the address, unless it has expired already.
    pub(super) async fn remove(&self, vip: Ipv4Addr) -> Result<()> {
        let line = format!("address delete {vip}/32 dev {}\n", self.name);
        match run("ip", &["-batch", "-"], &line).await {
            Err(error) if name_of(vip)?.is_some() => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn name_of(ip: Ipv4Addr) -> Result<Option<String>> {
    Ok(getifaddrs()?.find_map(|entry| {
        (entry.address?.as_sockaddr_in()?.ip() == ip).then_some(entry.interface_name)
    }))
}

/// An Ethernet broadcast with an ARP announcement (RFC 5227): a request whose sender and target are both the address.
fn announcement(mac: [u8; 6], ip: Ipv4Addr) -> Vec<u8> {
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
