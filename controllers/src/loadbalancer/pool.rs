//! A pool of addresses, parsed from its value in the ConfigMap.

use std::net::IpAddr;

use corten_api::rules::ip::Family;
use ipnet::IpNet;

/// Inclusive ranges, each of one family.
pub(super) struct Pool(Vec<(IpAddr, IpAddr)>);

impl Pool {
    /// Parses addresses, `FIRST-LAST` and CIDRs, separated by commas or lines.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let items = text
            .split([',', '\n'])
            .map(str::trim)
            .filter(|item| !item.is_empty());
        let ranges = items.map(|item| {
            range(item)
                .ok_or_else(|| format!("\"{item:.100}\" is not an address, FIRST-LAST or a CIDR"))
        });
        ranges.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        is_usable(ip)
            && self
                .0
                .iter()
                .any(|(first, last)| (*first..=*last).contains(&ip))
    }

    pub(super) fn addresses(&self, family: Family) -> impl Iterator<Item = IpAddr> {
        let ranges = self
            .0
            .iter()
            .filter(move |range| Family::of(range.0) == family);
        let all = ranges.flat_map(|&(first, last)| {
            std::iter::successors(Some(first), move |ip| (*ip < last).then(|| next(*ip)))
        });
        all.filter(|ip| is_usable(*ip))
    }
}

fn range(item: &str) -> Option<(IpAddr, IpAddr)> {
    if let Ok(cidr) = item.parse::<IpNet>() {
        return Some((cidr.network(), cidr.broadcast()));
    }
    let (first, last) = item.split_once('-').unwrap_or((item, item));
    let (first, last): (IpAddr, IpAddr) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (first.is_ipv4() == last.is_ipv4() && first <= last).then_some((first, last))
}

fn next(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => IpAddr::V4((ip.to_bits() + 1).into()),
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() + 1).into()),
    }
}

/// Some equipment takes .0 and .255 for broadcasts in any subnet. The first address of a /64 is its routers' anycast.
fn is_usable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !matches!(ip.octets()[3], 0 | 255),
        IpAddr::V6(ip) => ip.segments()[4..] != [0; 4],
    }
}
