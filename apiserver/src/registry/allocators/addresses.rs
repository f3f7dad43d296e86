//! Cluster IP ranges and IPAddress objects.
//!
//! The IPAddress is the allocation record and is written in the Service's transaction, so the two always agree.
//! Upstream writes them one after the other.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::kinds::networking::GROUP;
use corten_api::meta::{self, Uid};
use corten_api::rules::ip::{Family, PerFamily};
use corten_api::rules::keys::LABEL_IP_MANAGED_BY;
use corten_json::{Value, json};
use ipnet::IpNet;
use jiff::Timestamp;

use crate::storage::cache::{Caches, Snapshot};

/// Key prefix of IPAddress objects.
pub(crate) const IP_PREFIX: &str = "/registry/ipaddresses/";
/// Label of the IPAddresses that this allocator manages; it never removes others.
const MANAGED_BY: (&str, &str) = (LABEL_IP_MANAGED_BY, "ipallocator.k8s.io");
const FAMILY: &str = "ipaddress.kubernetes.io/ip-family";

/// The IPAddress of a Service's address; `service` is its `namespace/name`.
pub(super) fn ip_address(ip: &str, service: &str, now: Timestamp) -> Bytes {
    let (namespace, name) = service.split_once('/').unwrap_or(("", service));
    let (key, value) = MANAGED_BY;
    let family = ip.parse::<IpAddr>().map_or(Family::V4, Family::of);
    let mut object = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {"name": ip, "generation": 1, "labels": {FAMILY: family.as_str(), key: value}},
        "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
    });
    meta::set_uid(&mut object, &Uid::random());
    meta::set_creation_timestamp(&mut object, now);
    Bytes::from(object.to_string())
}

/// Whether a stored IPAddress was made for a Service.
pub(super) fn is_ours(stored: &[u8]) -> bool {
    let object: Value = serde_json::from_slice(stored).unwrap_or_default();
    let (key, value) = MANAGED_BY;
    object["metadata"]["labels"][key] == value
}

/// A cached snapshot of the ranges and allocated addresses.
pub struct AddressPool {
    /// Ranges that may be taken from, the server's own first.
    ranges: Vec<IpNet>,
    taken: Arc<Snapshot>,
}

impl AddressPool {
    /// The server's own range and those of the ServiceCIDRs that are ready.
    pub fn of(caches: &Caches, own: PerFamily<IpNet>) -> Option<Self> {
        let more = caches.named(GROUP, "servicecidrs")?.snapshot();
        let more = more.iter().filter_map(|item| {
            let object = item.value();
            is_ready(&object).then(|| ranges_of(&object))
        });
        let mut ranges = own.to_vec();
        ranges.extend(more.flatten().filter(|range| !own.contains(range)));
        let taken = caches.named(GROUP, "ipaddresses")?.snapshot();
        Some(Self { ranges, taken })
    }

    /// As upstream, a range includes neither its network address nor, in IPv4, its broadcast address.
    pub(crate) fn contains(&self, ip: IpAddr) -> bool {
        self.ranges.iter().any(|range| {
            range.contains(&ip)
                && ip != range.network()
                && (ip.is_ipv6() || ip != range.broadcast())
        })
    }

    /// An address that is free according to the cache.
    pub(super) fn free(&self, family: Family) -> Option<IpAddr> {
        // The name of an IPAddress is canonical.
        let free = |range: &IpNet| {
            super::pick::free_ip(*range, |ip| self.taken.get("", &ip.to_string()).is_some())
        };
        self.ranges
            .iter()
            .filter(|range| Family::of(**range) == family)
            .find_map(free)
    }
}

fn ranges_of(object: &Value) -> Vec<IpNet> {
    let ranges = object["spec"]["cidrs"].as_array();
    let texts = ranges.into_iter().flatten().filter_map(Value::as_str);
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Only a ServiceCIDR that is Ready and not terminating is allocated from.
fn is_ready(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    let mut conditions = conditions.into_iter().flatten();
    object["metadata"]["deletionTimestamp"].is_null()
        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
