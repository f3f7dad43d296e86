//! What tells one machine from another that has a copy of its disk: the firmware's UUID and the MAC addresses.
//! `/etc/machine-id` is of no use, because it is on the disk.
//!
//! Invariant: a value that changes at a reboot, such as a random MAC address, never refuses a host that keeps its
//! IP address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The files in which the firmware names the machine: the DMI UUID, and the serial number of boards without DMI.
const SERIAL_FILES: [&str; 2] = [
    "/sys/class/dmi/id/product_uuid",
    "/sys/firmware/devicetree/base/serial-number",
];

/// The table `[machine]` of `host.toml`: the machine that the host's identity belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// The firmware's UUID or serial number, if the machine has one.
    serial: Option<String>,
    /// The permanent MAC addresses of the network cards. A machine without any, such as a container, has here the MAC
    /// address of the interface with the host's IP address.
    macs: BTreeSet<String>,
    /// The host's IP address, if `macs` is not permanent. A machine that has this address counts as the same.
    address: Option<IpAddr>,
}

/// What the kernel says about this machine now.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hardware {
    serial: Option<String>,
    links: Vec<Link>,
}

/// One network interface.
#[derive(Clone, Debug, Default)]
struct Link {
    mac: Option<String>,
    /// The MAC address that the network card came with. Virtual interfaces have none.
    permanent_mac: Option<String>,
    addresses: Vec<IpAddr>,
}

impl Machine {
    /// The record of this machine, for a host with the address `ip`. `None` if no interface has that address.
    pub fn detect(ip: IpAddr) -> Option<Self> {
        Self::of(&Hardware::read()?, ip)
    }

    fn of(hardware: &Hardware, ip: IpAddr) -> Option<Self> {
        let own = hardware.link_with(ip)?;
        let links = hardware.links.iter();
        let mut machine = Self {
            serial: hardware.serial.clone(),
            macs: links
                .filter_map(|link| link.permanent_mac.clone())
                .collect(),
            address: None,
        };
        if machine.macs.is_empty() {
            machine.macs.extend(own.mac.clone());
            machine.address = Some(ip);
        }
        Some(machine)
    }

    /// How `hardware` shows that it is not the recorded machine. `None` if it may be the same machine, which it is as
    /// long as one of its network cards is left.
    pub(crate) fn difference(&self, hardware: &Hardware) -> Option<String> {
        if let (Some(recorded), Some(found)) = (&self.serial, &hardware.serial)
            && without_byte_order(recorded) != without_byte_order(found)
        {
            return Some(format!("its firmware's ID is {found} and not {recorded}"));
        }
        let links = hardware.links.iter();
        let mut present = links.flat_map(|link| link.mac.iter().chain(&link.permanent_mac));
        let is_same = self.macs.is_empty()
            || present.any(|mac| self.macs.contains(mac))
            || self.address.and_then(|ip| hardware.link_with(ip)).is_some();
        let macs = Vec::from_iter(self.macs.iter().map(String::as_str)).join(" or ");
        (!is_same).then(|| format!("it has no network interface with the MAC address {macs}"))
    }
}

impl Hardware {
    /// Reads the firmware's ID and the interfaces of this network namespace. `None` if they cannot be listed.
    pub(crate) fn read() -> Option<Self> {
        let mut links = BTreeMap::<String, Link>::new();
        for entry in nix::ifaddrs::getifaddrs().ok()? {
            let Some(address) = entry.address else {
                continue;
            };
            // An IPv4 address with a label is listed under a name such as `eth0:1`.
            let name = entry.interface_name.split(':').next().unwrap_or_default();
            let link = links.entry(name.to_owned()).or_default();
            let ipv4 = address.as_sockaddr_in().map(|socket| socket.ip());
            let ipv6 = address.as_sockaddr_in6().map(|socket| socket.ip());
            link.addresses.extend(ipv4.map(IpAddr::V4));
            link.addresses.extend(ipv6.map(IpAddr::V6));
            let bytes = address.as_link_addr().and_then(|socket| socket.addr());
            if let Some(bytes) = bytes.filter(|bytes| *bytes != [0; 6]) {
                let mac = bytes.map(|byte| format!("{byte:02x}")).join(":");
                link.permanent_mac = permanent_mac(&Path::new("/sys/class/net").join(name), &mac);
                link.mac = Some(mac);
            }
        }
        Some(Self {
            serial: SERIAL_FILES.iter().find_map(|file| value(Path::new(file))),
            links: links.into_values().collect(),
        })
    }

    fn link_with(&self, ip: IpAddr) -> Option<&Link> {
        self.links.iter().find(|link| link.addresses.contains(&ip))
    }
}

/// Whether an interface of this machine has the address `ip`. True if the interfaces cannot be listed.
pub(crate) fn has_address(ip: IpAddr) -> bool {
    Hardware::read().is_none_or(|hardware| hardware.link_with(ip).is_some())
}

/// The permanent MAC address of the interface whose directory in sysfs is `dir`, and whose present address is `mac`.
/// Bridges and bonds do not count, because systemd derives their addresses from `/etc/machine-id`.
fn permanent_mac(dir: &Path, mac: &str) -> Option<String> {
    /// The value of `addr_assign_type` for an address that comes from the hardware (`NET_ADDR_PERM`).
    const PERMANENT: &str = "0";

    // sysfs shows the network namespace of whoever mounted it, where another interface may have this name.
    if value(&dir.join("address"))? != mac || !dir.join("device").exists() {
        return None;
    }
    let is_permanent = value(&dir.join("addr_assign_type"))? == PERMANENT;
    value(&dir.join("bonding_slave/perm_hwaddr")).or_else(|| is_permanent.then(|| mac.to_owned()))
}

/// The text of a file in sysfs, in lower case. `None` if the file is missing, empty or unreadable.
fn value(file: &Path) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    let text = text.trim_matches(['\0', '\n', ' ']).to_lowercase();
    (!text.is_empty()).then_some(text)
}

/// A form of `serial` that is the same for both byte orders of a UUID. SMBIOS 2.6 reversed the first three fields, so a
/// new firmware or hypervisor can show the same UUID in the other order.
fn without_byte_order(serial: &str) -> Vec<Vec<u8>> {
    let normalize = |(position, field): (usize, &str)| {
        let bytes = field.as_bytes().to_vec();
        let reversed: Vec<u8> = bytes.rchunks(2).flatten().copied().collect();
        if position < 3 && serial.len() == 36 {
            bytes.min(reversed)
        } else {
            bytes
        }
    };
    serial.split('-').enumerate().map(normalize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "00112233-4455-6677-8899-aabbccddeeff";
    const IP: [u8; 4] = [192, 0, 2, 1];

    /// A machine whose first interface has the address `192.0.2.<last>`. MAC addresses that begin with `card` are
    /// permanent.
    fn hardware(serial: Option<&str>, macs: &[&str], last: u8) -> Hardware {
        let link = |mac: &&str| Link {
            mac: Some((*mac).to_owned()),
            permanent_mac: mac.starts_with("card").then(|| (*mac).to_owned()),
            addresses: Vec::new(),
        };
        let mut links: Vec<Link> = macs.iter().map(link).collect();
        links[0].addresses.push([192, 0, 2, last].into());
        Hardware {
            serial: serial.map(str::to_owned),
            links,
        }
    }

    #[test]
    fn a_machine_is_known_by_its_firmware_and_one_of_its_cards() {
        let original = hardware(Some(UUID), &["bridge", "card1", "card2"], 1);
        let recorded = Machine::of(&original, IP.into()).unwrap();
        // The example of both byte orders is from section 7.2.1 of the SMBIOS specification.
        let reversed = "33221100-5544-7766-8899-aabbccddeeff";
        let other = "00112234-4455-6677-8899-aabbccddeeff";
        for (case, serial, macs, last, is_same) in [
            ("a new address", Some(UUID), ["card1", "card2"], 7, true),
            ("one new card", Some(UUID), ["card3", "card2"], 1, true),
            (
                "another byte order",
                Some(reversed),
                ["card1", "x"],
                1,
                true,
            ),
            ("no right to read DMI", None, ["card1", "x"], 1, true),
            (
                "a copy with old MACs",
                Some(other),
                ["card1", "x"],
                1,
                false,
            ),
            (
                "a copy with the UUID",
                Some(UUID),
                ["bridge", "card3"],
                1,
                false,
            ),
        ] {
            let difference = recorded.difference(&hardware(serial, &macs, last));
            assert_eq!(difference.is_none(), is_same, "{case}");
        }
    }

    #[test]
    fn a_machine_without_cards_may_change_its_mac_or_its_address_but_not_both() {
        let recorded = Machine::of(&hardware(None, &["veth1", "bridge"], 1), IP.into()).unwrap();
        for (mac, last, is_same) in [("veth1", 7, true), ("veth2", 1, true), ("veth2", 7, false)] {
            let difference = recorded.difference(&hardware(None, &[mac, "bridge"], last));
            assert_eq!(difference.is_none(), is_same, "{mac} {last}");
        }
    }
}
