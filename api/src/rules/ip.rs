//! IP families, and the addresses and CIDRs that Nodes and Services have in each family.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Deref;
use std::str::FromStr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use crate::validation::addresses::{meant_ip, sloppy_range};

/// The annotation that preceded `spec.loadBalancerSourceRanges`: CIDRs separated by commas.
pub const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// An IP address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4
    V4,
    /// IPv6
    V6,
}

impl Family {
    /// Both IP families, IPv4 first.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The family of an `IpAddr` or an `IpNet`.
    pub fn of(value: impl Into<IpNet>) -> Self {
        match value.into() {
            IpNet::V4(_) => Self::V4,
            IpNet::V6(_) => Self::V6,
        }
    }

    /// Parses `IPv4` or `IPv6`, as in a Service's `ipFamilies` or an EndpointSlice's `addressType`.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.as_str() == text)
    }

    /// The IP family's name in the API fields `ipFamilies` and `addressType`.
    pub fn as_str(self) -> &'static str {
        self.choose("IPv4", "IPv6")
    }

    /// The name of this IP family in nftables: `ip` or `ip6`. It is used as a table's family and in address matches
    /// such as `ip saddr`.
    pub fn nft(self) -> &'static str {
        self.choose("ip", "ip6")
    }

    /// The nftables data type of an address of this IP family.
    pub fn nft_type(self) -> &'static str {
        self.choose("ipv4_addr", "ipv6_addr")
    }

    /// The CIDR of the loopback addresses.
    pub fn loopback(self) -> &'static str {
        self.choose("127.0.0.0/8", "::1/128")
    }

    /// The wildcard address of this IP family. On Linux, a socket bound to the IPv6 wildcard also accepts IPv4
    /// connections by default.
    pub fn unspecified(self) -> IpAddr {
        self.choose(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into())
    }

    /// The other IP family: IPv6 for IPv4, and IPv4 for IPv6.
    #[must_use]
    pub fn other(self) -> Self {
        self.choose(Self::V6, Self::V4)
    }

    /// Returns `v4` if this is the IPv4 family, and `v6` if it is IPv6.
    pub fn choose<T>(self, v4: T, v6: T) -> T {
        match self {
            Self::V4 => v4,
            Self::V6 => v6,
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

/// One IP address or CIDR, or a dual-stack pair with the primary family first. In flags and configuration files a pair
/// is written as `10.96.0.0/16,fd00::/112`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PerFamily<T> {
    /// The address or CIDR of the primary and of the secondary IP family. A single-stack value is stored twice, which
    /// keeps the type `Copy`.
    values: [T; 2],
    len: usize,
}

impl<T: Copy + Into<IpNet>> PerFamily<T> {
    /// Creates a single-stack value, with an address or CIDR of only one IP family.
    pub fn single(primary: T) -> Self {
        Self {
            values: [primary; 2],
            len: 1,
        }
    }

    /// Adds `secondary` as the address or CIDR of the second IP family, unless its family already has a value.
    #[must_use]
    pub fn with(self, secondary: Option<T>) -> Self {
        match secondary.filter(|value| self.of(Family::of(*value)).is_none()) {
            Some(secondary) => Self {
                values: [self.primary(), secondary],
                len: 2,
            },
            None => self,
        }
    }

    /// The address or CIDR of the primary IP family.
    pub fn primary(&self) -> T {
        self.values[0]
    }

    /// The address or CIDR of the secondary IP family. `None` for a single-stack value.
    pub fn secondary(&self) -> Option<T> {
        self.get(1).copied()
    }

    /// The address or CIDR of this IP family, if there is one.
    pub fn of(&self, family: Family) -> Option<T> {
        self.iter()
            .copied()
            .find(|value| Family::of(*value) == family)
    }

    /// The IP families that have an address or CIDR here, primary first.
    pub fn families(&self) -> Vec<Family> {
        self.iter().copied().map(Family::of).collect()
    }
}

impl<T> Deref for PerFamily<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.values[..self.len]
    }
}

impl<T: Copy + Into<IpNet> + FromStr<Err: fmt::Display>> FromStr for PerFamily<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse =
            |part: &str| T::from_str(part.trim()).map_err(|error| format!("{part:?}: {error}"));
        let values: Vec<T> = text.split(',').map(parse).collect::<Result<_, _>>()?;
        match values[..] {
            [only] => Ok(Self::single(only)),
            [first, second] if Family::of(first) != Family::of(second) => {
                Ok(Self::single(first).with(Some(second)))
            }
            _ => Err(format!("{text:?} has more than one value for an IP family")),
        }
    }
}

impl<T: fmt::Display> fmt::Display for PerFamily<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<String> = self.iter().map(T::to_string).collect();
        formatter.write_str(&texts.join(","))
    }
}

impl<T: fmt::Display> Serialize for PerFamily<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de, T: Copy + Into<IpNet> + FromStr<Err: fmt::Display>> Deserialize<'de> for PerFamily<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// Whether the address means the same to every host: it is not unspecified, loopback, link-local or multicast. Nodes
/// report their own addresses and those of their pods, so code that passes such an address on to other hosts checks it
/// first.
pub fn is_routable(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local)
}

/// The address at `offset` from the network address of `cidr`. If the range is too small for that offset, its last
/// address.
pub fn nth(cidr: IpNet, offset: u64) -> IpAddr {
    use ipnet::IpAdd;
    let address: IpAddr = match cidr.network() {
        IpAddr::V4(base) => base
            .saturating_add(u32::try_from(offset).unwrap_or(u32::MAX))
            .into(),
        IpAddr::V6(base) => base.saturating_add(u128::from(offset)).into(),
    };
    address.min(cidr.broadcast())
}

/// The number of addresses in `cidr`, at most `u64::MAX`.
pub fn size(cidr: IpNet) -> u64 {
    let host_bits = cidr.max_prefix_len() - cidr.prefix_len();
    1_u64.checked_shl(host_bits.into()).unwrap_or(u64::MAX)
}

/// A node's pod CIDRs, primary first; empty until they are allocated.
pub fn pod_cidrs(node: &Node) -> Vec<IpNet> {
    let texts = node
        .spec
        .iter()
        .flat_map(|spec| plural_or(&spec.pod_cidrs, &spec.pod_cidr));
    texts
        .filter_map(|text| Some(sloppy_range(text)?.trunc()))
        .collect()
}

/// A Service's cluster IPs, primary first; empty if it is headless or of type ExternalName.
pub fn cluster_ips(service: &Service) -> Vec<IpAddr> {
    let texts = service
        .spec
        .iter()
        // Skip an ExternalName Service. Its spec may contain a `clusterIP`, but that address was never allocated to it.
        .filter(|spec| spec.type_.as_deref() != Some("ExternalName"))
        .flat_map(|spec| plural_or(&spec.cluster_ips, &spec.cluster_ip));
    texts.filter_map(|text| meant_ip(text)).collect()
}

/// The values of a dual-stack list field such as `podCIDRs`, or of its singular counterpart if the list is empty.
/// Objects from before dual stack have only the singular field.
fn plural_or<'a>(plural: &'a Option<Vec<String>>, singular: &'a Option<String>) -> &'a [String] {
    plural
        .as_deref()
        .filter(|list| !list.is_empty())
        .unwrap_or(singular.as_slice())
}

/// The client CIDRs of one IP family that may reach a Service's load balancer addresses. `None` allows all clients, and
/// an empty list allows no client.
///
/// `spec.loadBalancerSourceRanges` wins over the annotation. Malformed ranges and ranges of the other family are
/// skipped, but never lift the restriction.
pub fn source_ranges(service: &Service, family: Family) -> Option<Vec<IpNet>> {
    let field = &service.spec.as_ref()?.load_balancer_source_ranges;
    let mut texts: Vec<&str> = field.iter().flatten().map(String::as_str).collect();
    if texts.is_empty() {
        let annotation = service.metadata.annotations.as_ref()?.get(SOURCE_RANGES);
        texts.extend(
            annotation
                .filter(|text| !text.trim().is_empty())?
                .split(','),
        );
    }
    let ranges = texts.iter().filter_map(|text| sloppy_range(text.trim()));
    Some(IpNet::aggregate(
        &ranges
            .filter(|range| Family::of(*range) == family)
            .collect(),
    ))
}

/// A locally administered MAC address that other hosts can compute from the IP address. The pod network gives it to
/// a host's bridge and VXLAN tunnel.
pub fn mac_of(ip: IpAddr) -> [u8; 6] {
    let mut mac = [0x02, 0xc0, 0, 0, 0, 0];
    match ip {
        IpAddr::V4(ip) => mac[2..].copy_from_slice(&ip.octets()),
        IpAddr::V6(ip) => mac[1..].copy_from_slice(&Sha256::digest(ip.octets())[..5]),
    }
    mac
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn a_setting_has_at_most_one_value_per_family() {
        for text in ["10.0.0.0/8", "fd00::/64,10.0.0.0/8"] {
            assert_eq!(
                corten_json::Value::of(&typed::<PerFamily<IpNet>>(&json!(text))),
                text
            );
        }
        for text in ["", "10.0.0.0/8,", "fd00::/64,fd01::/64", "10.0.0.1"] {
            assert!(text.parse::<PerFamily<IpNet>>().is_err(), "{text}");
        }
    }

    #[test]
    fn an_external_name_service_has_no_cluster_ip() {
        for (kind, count) in [("ClusterIP", 1), ("ExternalName", 0)] {
            let service = typed(&json!({"spec": {"type": kind, "clusterIP": "10.96.0.9"}}));
            assert_eq!(cluster_ips(&service).len(), count, "{kind}");
        }
    }

    #[test]
    fn the_source_range_field_wins_over_the_annotation() {
        for (field, annotation, expected) in [
            (json!([]), " ", json!(null)),
            (json!([]), "fd00::/8, 10.1.2.3/8", json!(["10.0.0.0/8"])),
            (
                json!(["192.0.2.0/24"]),
                "10.0.0.0/8",
                json!(["192.0.2.0/24"]),
            ),
            (json!(["fd00::/8"]), "10.0.0.0/8", json!([])),
        ] {
            let service = typed(&json!({
                "metadata": {"annotations": {SOURCE_RANGES: annotation}},
                "spec": {"loadBalancerSourceRanges": field},
            }));
            assert_eq!(
                corten_json::Value::of(&source_ranges(&service, Family::V4)),
                expected
            );
        }
    }
}
