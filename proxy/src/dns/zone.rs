//! The cluster zone of the Kubernetes DNS specification 1.1: A, SRV and PTR records of Services, endpoints and pods.
//! Reads the caches; no IO.
//!
//! The records match CoreDNS with `pods insecure`, the usual configuration.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use corten_api::kinds::addresses::meant_ipv4;
use corten_client::ObjectName;
use corten_client::cache::{Cache, MetaCache};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, PTR, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

use crate::sync::BY_SERVICE;

/// Index of Services by cluster address.
pub const BY_CLUSTER_IP: &str = "clusterIP";
/// Index of slices by the addresses in them.
pub const BY_ADDRESS: &str = "address";
/// How long clients may keep an answer: short, since endpoints move. CoreDNS's default for clusters.
const TTL_SECONDS: u32 = 5;
/// Where addresses are looked up as names (RFC 1035, 3.5).
const REVERSE_ZONE: &str = "in-addr.arpa.";

/// The key of [`BY_CLUSTER_IP`].
pub fn cluster_ip_of(service: &Service) -> Vec<String> {
    service
        .spec
        .iter()
        .filter_map(|spec| spec.cluster_ip.clone())
        .filter(|ip| ip != "None")
        .collect()
}

/// The keys of [`BY_ADDRESS`].
pub fn addresses_of(slice: &EndpointSlice) -> Vec<String> {
    slice
        .endpoints
        .iter()
        .filter_map(|e| e.addresses.first().cloned())
        .collect()
}

/// Result of a lookup.
#[derive(Debug, PartialEq)]
pub enum Answer {
    /// Records of the wanted type; empty when the name exists without them.
    Records(Vec<Record>),
    /// The name is a CNAME whose target is still to be resolved.
    Alias {
        /// The CNAME record.
        record: Box<Record>,
        /// Its target.
        target: Name,
    },
    /// The caches have not synced. Clients would cache an NXDOMAIN.
    NotReady,
    /// No such name in the cluster.
    NxDomain,
    /// Not a name of the cluster.
    NotOurs,
}

/// The cluster's zone over live caches.
#[derive(Clone)]
pub struct Zone {
    /// The cluster's domain, as in `cluster.local.`
    pub domain: Name,
    /// All namespaces.
    pub namespaces: MetaCache,
    /// All Services, indexed by [`BY_CLUSTER_IP`].
    pub services: Cache<Service>,
    /// All slices, indexed by [`BY_SERVICE`] and [`BY_ADDRESS`].
    pub slices: Cache<EndpointSlice>,
    /// The cluster's reverse ranges: pods and Services.
    pub reverse: Vec<ipnet::Ipv4Net>,
}

impl Zone {
    /// Answers one question.
    pub fn lookup(&self, name: &Name, kind: RecordType) -> Answer {
        if let Ok(address) = name.parse_arpa_name() {
            return self.reverse_lookup(name, address.addr(), kind);
        }
        if !self.domain.zone_of(name) {
            return Answer::NotOurs;
        }
        let depth = usize::from(name.num_labels()) - usize::from(self.domain.num_labels());
        let labels: Vec<String> = name
            .iter()
            .take(depth)
            .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase())
            .collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        match labels.as_slice() {
            [] => Answer::Records(if kind == RecordType::SOA {
                vec![self.soa(name)]
            } else {
                Vec::new()
            }),
            ["svc" | "pod"] => Answer::Records(Vec::new()),
            ["dns-version"] if kind == RecordType::TXT => text(name, "1.1.0"),
            [_, .., "svc" | "pod"] if !self.is_ready() => Answer::NotReady,
            [.., namespace, "svc" | "pod"] if self.namespaces.get("", namespace).is_none() => {
                Answer::NxDomain
            }
            [_namespace, "svc" | "pod"] => Answer::Records(Vec::new()),
            [pod, _namespace, "pod"] => pod_address(name, pod, kind),
            [prefix @ .., service, namespace, "svc"] => {
                self.service(name, prefix, &ObjectName::new(*namespace, *service), kind)
            }
            _ => Answer::NxDomain,
        }
    }

    /// Whether the caches have synced.
    fn is_ready(&self) -> bool {
        self.namespaces.is_synced() && self.services.is_synced() && self.slices.is_synced()
    }

    /// The SOA record of negative responses, which sets their TTL. Resolvers check that its zone contains the queried
    /// name.
    pub fn soa(&self, name: &Name) -> Record {
        let zone = if self.domain.zone_of(name) {
            self.domain.clone()
        } else {
            Name::from_ascii(REVERSE_ZONE).unwrap_or_default()
        };
        let prefixed = |label: &str| {
            Name::from_ascii(label)
                .and_then(|n| n.append_domain(&zone))
                .unwrap_or_default()
        };
        let soa = SOA::new(
            prefixed("ns.dns"),
            prefixed("hostmaster"),
            1,
            7_200,
            1_800,
            86_400,
            TTL_SECONDS,
        );
        Record::from_rdata(zone, TTL_SECONDS, RData::SOA(soa))
    }

    /// A Service's own name, or with the labels before it the name of a port (`_http._tcp`) or of an endpoint.
    fn service(&self, name: &Name, prefix: &[&str], of: &ObjectName, kind: RecordType) -> Answer {
        let Some(service) = self.services.get_named(of) else {
            return Answer::NxDomain;
        };
        let spec = service.spec.clone().unwrap_or_default();
        if spec.type_.as_deref() == Some("ExternalName") {
            let target = spec
                .external_name
                .as_deref()
                .and_then(|n| Name::from_utf8(format!("{n}.")).ok());
            return match (prefix, target) {
                ([], Some(target)) => Answer::Alias {
                    record: Box::new(Record::from_rdata(
                        name.clone(),
                        TTL_SECONDS,
                        RData::CNAME(CNAME(target.clone())),
                    )),
                    target,
                },
                _ => Answer::NxDomain,
            };
        }
        let (host, port) = match prefix {
            [] => (None, None),
            [host] => (Some(*host), None),
            [port, protocol] => match (port.strip_prefix('_'), protocol.strip_prefix('_')) {
                (Some(port), Some(protocol)) => (None, Some((port, protocol))),
                _ => return Answer::NxDomain,
            },
            _ => return Answer::NxDomain,
        };
        let is_wanted = |found: &Port| {
            port.is_none_or(|(name, protocol)| {
                found.name.eq_ignore_ascii_case(name)
                    && found.protocol.eq_ignore_ascii_case(protocol)
            })
        };
        let cluster_ip = spec.cluster_ip.as_deref().and_then(meant_ipv4);
        let mut targets = match (cluster_ip, host) {
            (Some(ip), None) => {
                let ports = spec.ports.iter().flatten().filter_map(Port::of_service);
                let name = self.service_name(&of.namespace, &of.name);
                let ports = ports.collect();
                vec![Target { ip, name, ports }]
            }
            _ => self.endpoints(&service, of, host),
        };
        for target in &mut targets {
            target.ports.retain(is_wanted);
        }
        if port.is_some() {
            targets.retain(|target| !target.ports.is_empty());
        }
        if targets.is_empty() {
            return Answer::NxDomain;
        }
        Answer::Records(records(name, &targets, kind))
    }

    /// Endpoints with this host name, or all: ready ones, or whatever is there with `publishNotReadyAddresses`.
    fn endpoints(&self, service: &Service, of: &ObjectName, host: Option<&str>) -> Vec<Target> {
        let spec = service.spec.as_ref();
        let all = spec.and_then(|s| s.publish_not_ready_addresses) == Some(true);
        let base = self.service_name(&of.namespace, &of.name);
        let key = format!("{}/{}", of.namespace, of.name);
        let mut targets = Vec::new();
        for slice in self.slices.by_index(BY_SERVICE, &key) {
            let ports = slice.ports.iter().flatten().filter_map(Port::of_slice);
            let ports: Vec<Port> = ports.collect();
            let usable =
                |e: &&Endpoint| all || e.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true);
            for endpoint in slice.endpoints.iter().filter(usable) {
                let Some((ip, label)) = host_of(endpoint) else {
                    continue;
                };
                let name = Name::from_ascii(&label).and_then(|n| n.append_domain(&base));
                if let Ok(name) = name
                    && host.is_none_or(|host| label.eq_ignore_ascii_case(host))
                {
                    let ports = ports.clone();
                    targets.push(Target { ip, name, ports });
                }
            }
        }
        targets.sort_by(|a, b| (a.ip, &a.name).cmp(&(b.ip, &b.name)));
        targets
    }

    fn service_name(&self, namespace: &str, service: &str) -> Name {
        let text = format!("{service}.{namespace}.svc");
        Name::from_ascii(text)
            .and_then(|n| n.append_domain(&self.domain))
            .unwrap_or_default()
    }

    fn reverse_lookup(&self, name: &Name, ip: IpAddr, kind: RecordType) -> Answer {
        let IpAddr::V4(ip) = ip else {
            return Answer::NotOurs;
        };
        if !self.reverse.iter().any(|net| net.contains(&ip)) {
            return Answer::NotOurs;
        }
        if !self.is_ready() {
            return Answer::NotReady;
        }
        let names = self.names_of(ip);
        if names.is_empty() {
            return Answer::NxDomain;
        }
        if kind != RecordType::PTR && kind != RecordType::ANY {
            return Answer::Records(Vec::new());
        }
        let record =
            |target| Record::from_rdata(name.clone(), TTL_SECONDS, RData::PTR(PTR(target)));
        Answer::Records(names.into_iter().map(record).collect())
    }

    fn names_of(&self, ip: Ipv4Addr) -> Vec<Name> {
        let text = ip.to_string();
        let of = |meta: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta| {
            (
                meta.namespace.clone().unwrap_or_default(),
                meta.name.clone().unwrap_or_default(),
            )
        };
        let services = self.services.by_index(BY_CLUSTER_IP, &text);
        if let Some(service) = services.first() {
            let (namespace, name) = of(&service.metadata);
            return vec![self.service_name(&namespace, &name)];
        }
        let mut names = Vec::new();
        for slice in self.slices.by_index(BY_ADDRESS, &text) {
            let Some(key) = crate::sync::service_of(&slice).pop() else {
                continue;
            };
            let Some((namespace, service)) = key.split_once('/') else {
                continue;
            };
            let base = self.service_name(namespace, service);
            let found = slice
                .endpoints
                .iter()
                .find(|e| e.addresses.first() == Some(&text));
            names.extend(found.and_then(host_of).and_then(|(_, host)| {
                Name::from_ascii(host)
                    .and_then(|n| n.append_domain(&base))
                    .ok()
            }));
        }
        names.dedup();
        names
    }
}

/// Something that a name leads to: a cluster address or an endpoint.
struct Target {
    ip: Ipv4Addr,
    /// Its own name, which SRV records give.
    name: Name,
    ports: Vec<Port>,
}

#[derive(Clone, PartialEq)]
struct Port {
    name: String,
    protocol: String,
    number: u16,
}

impl Port {
    fn new(name: Option<&String>, protocol: Option<&String>, number: i32) -> Option<Self> {
        Some(Self {
            name: name.cloned().unwrap_or_default(),
            protocol: protocol.map_or("TCP", String::as_str).to_owned(),
            number: u16::try_from(number).ok()?,
        })
    }

    fn of_service(port: &ServicePort) -> Option<Self> {
        Self::new(port.name.as_ref(), port.protocol.as_ref(), port.port)
    }

    fn of_slice(port: &EndpointPort) -> Option<Self> {
        Self::new(port.name.as_ref(), port.protocol.as_ref(), port.port?)
    }
}

/// An endpoint's address and host name, which is its own or made from the address.
fn host_of(endpoint: &Endpoint) -> Option<(Ipv4Addr, String)> {
    let ip = meant_ipv4(endpoint.addresses.first()?)?;
    let made = || ip.to_string().replace('.', "-");
    Some((ip, endpoint.hostname.clone().unwrap_or_else(made)))
}

/// The records of the wanted kind, each once: an endpoint may be in several slices, and have two ports of one number.
fn records(name: &Name, targets: &[Target], kind: RecordType) -> Vec<Record> {
    let record = |data| Record::from_rdata(name.clone(), TTL_SECONDS, data);
    let mut found = Vec::new();
    if matches!(kind, RecordType::A | RecordType::ANY) {
        let mut seen = BTreeSet::new();
        let ips = targets.iter().map(|target| target.ip);
        let ips = ips.filter(|ip| seen.insert(*ip));
        found.extend(ips.map(|ip| record(RData::A(A(ip)))));
    }
    if matches!(kind, RecordType::SRV | RecordType::ANY) {
        let all: usize = targets.iter().map(|target| target.ports.len()).sum();
        let weight = u16::try_from(100 / all.max(1)).map_or(1, |weight| weight.max(1));
        let mut seen = BTreeSet::new();
        for target in targets {
            let ports = target.ports.iter().map(|port| port.number);
            let ports = ports.filter(|port| seen.insert((&target.name, *port)));
            let srv = |port| SRV::new(0, weight, port, target.name.clone());
            found.extend(ports.map(|port| record(RData::SRV(srv(port)))));
        }
    }
    found
}

fn one(name: &Name, data: RData) -> Answer {
    Answer::Records(vec![Record::from_rdata(name.clone(), TTL_SECONDS, data)])
}

fn text(name: &Name, value: &str) -> Answer {
    one(
        name,
        RData::TXT(hickory_proto::rr::rdata::TXT::new(vec![value.to_owned()])),
    )
}

fn address(name: &Name, ips: &[Ipv4Addr], kind: RecordType) -> Answer {
    let records = match kind {
        RecordType::A | RecordType::ANY => ips
            .iter()
            .map(|ip| Record::from_rdata(name.clone(), TTL_SECONDS, RData::A(A(*ip))))
            .collect(),
        _ => Vec::new(),
    };
    Answer::Records(records)
}

/// `10-244-0-7.default.pod`: the address in the name, whether or not such a pod exists (as the specification allows).
fn pod_address(name: &Name, pod: &str, kind: RecordType) -> Answer {
    if let Ok(ip) = pod.replace('-', ".").parse::<Ipv4Addr>() {
        return address(name, &[ip], kind);
    }
    match pod.replace('-', ":").parse::<std::net::Ipv6Addr>() {
        Ok(ip) if kind == RecordType::AAAA => one(name, RData::AAAA(AAAA(ip))),
        Ok(_) => Answer::Records(Vec::new()),
        Err(_) => Answer::NxDomain,
    }
}

#[cfg(test)]
pub(super) mod tests;
