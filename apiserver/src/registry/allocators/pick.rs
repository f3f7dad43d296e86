//! Picks a free cluster IP or node port for a Service.
//!
//! Invariant: dynamic allocation prefers the upper part of a range, which leaves the lower part for static assignments.

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use corten_api::rules::ip;
use corten_json::Value;
use ipnet::IpNet;
use rand::RngExt;

use crate::storage::cache::Snapshot;

/// How many random cluster IPs or node ports are tried before the range is searched linearly for a free one.
const GUESSES: usize = 32;

/// An inclusive range of ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortRange {
    pub first: u16,
    pub last: u16,
}

impl Default for PortRange {
    fn default() -> Self {
        Self {
            first: 30_000,
            last: 32_767,
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.first, self.last)
    }
}

/// An invalid port range.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0:?} is not a port range such as 30000-32767")]
pub struct PortRangeError(String);

impl FromStr for PortRange {
    type Err = PortRangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let range = text.split_once('-').and_then(|(first, last)| {
            Some(Self {
                first: first.trim().parse().ok()?,
                last: last.trim().parse().ok()?,
            })
        });
        range
            .filter(|range| range.first > 0 && range.first <= range.last)
            .ok_or_else(|| PortRangeError(text.to_owned()))
    }
}

impl PortRange {
    pub(super) fn contains(self, port: u16) -> bool {
        (self.first..=self.last).contains(&port)
    }

    /// Picks a port of this range for which `used` returns false, preferring the upper part of the range. `None` if all
    /// ports are used.
    pub(super) fn free(self, used: impl Fn(u16) -> bool) -> Option<u16> {
        let size = u64::from(self.last - self.first) + 1;
        let to_port = |offset: u64| self.first + u16::try_from(offset).unwrap_or(0);
        let free = |offset: &u64| !used(to_port(*offset));
        pick(size, reserved(size, 16, 128, 32), free).map(to_port)
    }
}

/// Picks an address in `range` for which `used` returns false. The network address, the broadcast address and the first
/// address, which belongs to the `kubernetes` Service, are never picked.
pub(super) fn free_ip(range: IpNet, used: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
    let size = ip::size(range);
    // Three addresses cannot be picked: the network address, the first address and the broadcast address. Offset 0
    // therefore stands for the second usable address.
    let choice = size.saturating_sub(3);
    let to_ip = |offset: u64| ip::nth(range, 2 + offset);
    let free = |offset: &u64| !used(to_ip(*offset));
    pick(choice, reserved(size, 16, 256, 16), free).map(to_ip)
}

/// The size of the lower band of a range that is kept for static assignments: `size / step`, clamped between `low` and
/// `high`. A range of at most `low` values has no such band.
fn reserved(size: u64, low: u64, high: u64, step: u64) -> u64 {
    if size <= low {
        return 0;
    }
    (size / step).clamp(low, high)
}

/// Picks an offset below `size` for which `free` returns true. Offsets below `reserved` are used only if no higher
/// offset is free.
fn pick(size: u64, reserved: u64, free: impl Fn(&u64) -> bool) -> Option<u64> {
    if size == 0 {
        return None;
    }
    let reserved = reserved.min(size - 1);
    let mut random = rand::rng();
    let guessed = (0..GUESSES)
        .map(|_| random.random_range(reserved..size))
        .find(&free);
    guessed.or_else(|| (reserved..size).chain(0..reserved).find(free))
}

/// The ports of `range` that are allocated as node ports, or granted to a load balancer on the nodes' addresses.
pub(super) fn ports_in_use(services: &Snapshot, range: PortRange) -> HashSet<u16> {
    let exposed = services
        .iter()
        .filter(|item| item.field("spec.type") != Some("ClusterIP"));
    let ports = |item: &std::sync::Arc<crate::storage::cache::Item>| {
        let value: Value = item.value();
        super::ports_of(&value)
            .map(|(_, port)| port)
            .chain(super::granted::ports(&value, range))
            .collect::<Vec<_>>()
    };
    exposed.flat_map(ports).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_from_the_upper_part_until_it_is_full() {
        let range: IpNet = "10.96.0.0/24".parse().unwrap();
        for _ in 0..200 {
            let ip = free_ip(range, |_| false).unwrap();
            assert!(ip >= ip::nth(range, 18) && ip < ip::nth(range, 255), "{ip}");
        }
        let low = free_ip(range, |ip| ip > ip::nth(range, 9)).unwrap();
        assert!(
            low >= ip::nth(range, 2) && low <= ip::nth(range, 9),
            "{low}"
        );
        assert_eq!(free_ip(range, |_| true), None);
        assert_eq!(
            free_ip("10.0.0.0/30".parse().unwrap(), |_| false),
            Some(IpAddr::from([10, 0, 0, 2]))
        );
    }

    #[test]
    fn port_ranges_are_read_and_kept() {
        let range: PortRange = "30000-30001".parse().unwrap();
        assert_eq!(range.free(|port| port == 30_000), Some(30_001));
        assert_eq!(range.free(|_| true), None);
        for bad in ["30000", "5-3", "0-7", "a-b"] {
            assert!(bad.parse::<PortRange>().is_err(), "{bad}");
        }
    }
}
