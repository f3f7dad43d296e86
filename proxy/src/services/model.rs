//! The model from which the Service rules are made: each port of each Service with the endpoints that this node may
//! use, in plain types. Kubernetes objects are read here and nowhere else in the data path. Each IP family has its own
//! model.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use corten_api::rules::MetaExt;
use corten_api::rules::ip::{Family, cluster_ips, source_ranges};
use corten_api::rules::keys::LABEL_HEADLESS;
use corten_api::rules::load_balancer::{self, GATEWAY_LABEL};
use corten_api::validation::addresses::meant_ip;
use corten_proxy_core::services::addresses::addresses;
use corten_proxy_core::services::protocol::Protocol;
use corten_proxy_core::services::slices::ByPort;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServicePort as ApiPort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::balancer;

/// Labels that make node proxies skip a Service or EndpointSlice: it is served by another proxy, or headless.
const SKIP_LABELS: [&str; 2] = ["service.kubernetes.io/service-proxy-name", LABEL_HEADLESS];

/// Whether the labels of a Service or EndpointSlice tell this proxy to ignore it.
pub fn is_skipped(metadata: &ObjectMeta) -> bool {
    let labels = metadata.labels.iter().flatten();
    labels
        .into_iter()
        .any(|(name, _)| SKIP_LABELS.contains(&name.as_str()))
}

/// Drops the fields of an EndpointSlice that the proxy never reads, before the slice is cached.
pub fn strip_slice(slice: &mut EndpointSlice) {
    (slice.metadata.annotations, slice.metadata.owner_references) = (None, None);
    // A `Vec` that was deserialized has capacity for at least four items, which wastes memory in the cache.
    slice.endpoints.iter_mut().for_each(Vec::shrink_to_fit);
    slice.ports.iter_mut().for_each(Vec::shrink_to_fit);
}

/// Identifies one port of one Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortName {
    /// Namespace of the Service.
    pub namespace: String,
    /// Name of the Service.
    pub service: String,
    /// Name of the port, "" when it has none.
    pub port: String,
}

impl fmt::Display for PortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}:{}", self.namespace, self.service, self.port)
    }
}

/// One backend of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// Pod address.
    pub ip: IpAddr,
    /// Pod port.
    pub port: u16,
    /// Whether the pod runs on this node.
    pub local: bool,
    /// `true` if the endpoint is ready. `false` if it is terminating but still serving.
    pub ready: bool,
}

/// One port of a Service, with the addresses, policies and endpoints that this node's rules need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    /// The transport protocol of the port.
    pub protocol: Protocol,
    /// The Service's cluster IP.
    pub cluster_ip: IpAddr,
    /// The port number on the Service's cluster IP.
    pub port: u16,
    /// Load balancer addresses that serve this port, except those with `ipMode: Proxy`.
    pub balancer_ips: Vec<IpAddr>,
    /// Whether `balancer_ips` are the nodes' own addresses, which also have the node ports.
    pub is_on_nodes: bool,
    /// Whether `balancer_ips` belong to a Gateway, so that connections to them go to the built-in ingress.
    pub is_gateway: bool,
    /// `spec.externalIPs`.
    pub external_ips: Vec<IpAddr>,
    /// The node port of this Service port, if it has one.
    pub node_port: Option<u16>,
    /// `spec.healthCheckNodePort`, if any.
    pub health_port: Option<u16>,
    /// The timeout of `ClientIP` session affinity, in seconds. `None` if the Service has no affinity.
    pub affinity_seconds: Option<u32>,
    /// Endpoints that topology hints select for this node; `None` without usable hints. Ignored by Local traffic
    /// policies.
    pub preferred: Option<BTreeSet<SocketAddr>>,
    /// `externalTrafficPolicy: Local`: traffic from outside stays on this node and keeps its source address.
    pub external_local: bool,
    /// Whether the Service has `internalTrafficPolicy: Local`.
    pub internal_local: bool,
    /// The clients that may reach `balancer_ips`. `None` allows every source, an empty list none.
    pub source_ranges: Option<Vec<IpNet>>,
    /// Endpoints that are ready, or still serve while they terminate. Sorted. `select` picks those to use.
    pub endpoints: Vec<Endpoint>,
    /// The endpoints to which established UDP flows may keep going. Empty for other protocols.
    ///
    /// These are all serving endpoints of the cluster, terminating or not. As with TCP, traffic policies apply only to
    /// new flows. While no endpoint is serving, all endpoints are included, since a failing probe is no reason to break
    /// the flows of a lone pod.
    pub flow_targets: BTreeSet<SocketAddr>,
}

impl ServicePort {
    /// Endpoints for connections from within the cluster.
    pub fn internal(&self) -> Vec<Endpoint> {
        self.select(self.internal_local)
    }

    /// Endpoints for connections from outside.
    pub fn external(&self) -> Vec<Endpoint> {
        self.select(self.external_local)
    }

    /// The usable endpoints of the whole cluster, regardless of the Service's traffic policies.
    pub fn cluster(&self) -> Vec<Endpoint> {
        self.select(false)
    }

    /// Picks the endpoints for new connections, only from this node if `local_only`. Terminating endpoints that still
    /// serve are used only while no endpoint is ready (KEP-1669). With a Local policy this is decided among local
    /// endpoints, because otherwise a node would drop traffic while another node has a ready endpoint.
    fn select(&self, local_only: bool) -> Vec<Endpoint> {
        let usable = |e: &&Endpoint| match (&self.preferred, local_only) {
            (_, true) => e.local,
            (Some(preferred), false) => preferred.contains(&SocketAddr::new(e.ip, e.port)),
            (None, false) => true,
        };
        let any_ready = self.endpoints.iter().filter(usable).any(|e| e.ready);
        self.endpoints
            .iter()
            .filter(usable)
            .filter(|e| e.ready || !any_ready)
            .copied()
            .collect()
    }
}

/// All Service ports of one IP family with their endpoints: the input from which the proxy computes its nftables rules.
pub type Model = BTreeMap<PortName, ServicePort>;

/// Converts a Service and its EndpointSlices into the proxy's ports of one IP family. Empty if the Service is headless,
/// is of type ExternalName, has no cluster IP yet, belongs to another proxy, or is too large.
pub fn service_ports(
    service: &Service,
    slices: &[&EndpointSlice],
    node: &str,
    family: Family,
) -> Vec<(PortName, ServicePort)> {
    let Some((spec, cluster_ip)) = served(service, family) else {
        return Vec::new();
    };
    let external_ips = of_family(spec.external_ips.iter().flatten(), family);
    let affinity = has_affinity(spec).then(|| {
        let configured = spec
            .session_affinity_config
            .as_ref()
            .and_then(|c| c.client_ip.as_ref()?.timeout_seconds);
        configured
            .and_then(|s| u32::try_from(s).ok())
            .unwrap_or(AFFINITY_DEFAULT_SECONDS)
    });
    let given = |port: Option<i32>| port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p != 0);
    let local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let mut balancers = addresses(service);
    balancers.retain(|it| Family::of(it.ip) == family);
    let is_on_nodes = load_balancer::is_on_nodes(service);
    let source_ranges = source_ranges(service, family);
    let entries = Cost::of(service, slices, family).entries;
    if entries > ENTRIES_MAX {
        let namespace = service.metadata.namespace();
        let name = service.metadata.name();
        tracing::warn!(
            namespace,
            name,
            entries,
            "the Service is too large, and gets no rules"
        );
        return Vec::new();
    }
    let by_port = by_port(slices, family);
    let make = |port: &ApiPort| {
        let name = PortName {
            namespace: service.metadata.namespace().to_owned(),
            service: service.metadata.name().to_owned(),
            port: port.name.clone().unwrap_or_default(),
        };
        let protocol = Protocol::parse(port.protocol.as_deref());
        let listed = by_port.listed(&name.port, Some(family));
        let made = ServicePort {
            protocol,
            cluster_ip,
            port: u16::try_from(port.port).ok()?,
            balancer_ips: balancer::serving(&balancers, port),
            is_on_nodes,
            is_gateway: service.metadata.label(GATEWAY_LABEL).is_some(),
            external_ips: external_ips.clone(),
            node_port: given(port.node_port),
            health_port: given(spec.health_check_node_port),
            affinity_seconds: affinity,
            preferred: None, // set later from `hints`, which needs the node's zone
            external_local: local(&spec.external_traffic_policy),
            internal_local: local(&spec.internal_traffic_policy),
            source_ranges: source_ranges.clone(),
            flow_targets: match protocol {
                Protocol::Udp => flow_targets(&listed),
                Protocol::Tcp | Protocol::Sctp => BTreeSet::new(),
            },
            endpoints: endpoints(&listed, node),
        };
        Some((name, made))
    };
    spec.ports.iter().flatten().filter_map(make).collect()
}

/// The cost of one Service's rules, in points. Each port costs 32, or 400 if the Service has several endpoints, plus 1
/// for each of the Service's addresses, 8 for each endpoint and 25 for each source range. That allows 12 ports with
/// 5,000 endpoints, or 10,000 ports with one.
///
/// Beyond this limit, the Service gets no rules, so it cannot be reached, and the proxy logs a warning.
///
/// A point is the cost of one nftables map element. Each port has its own copy of the addresses, source ranges and
/// endpoints. All Services share one nft transaction, which a Service of this size delays by seconds.
pub(super) const ENTRIES_MAX: usize = 512_000;
/// The cost of one `loadBalancerSourceRanges` entry, in map elements. Each range is an nftables rule. The limit per
/// Service allows 20,000 ranges, which take 0.9 s and 66 MB to load.
const RANGE_ENTRIES: usize = 25;
/// The cost of one endpoint of a Service port, in map elements. Each endpoint is an nftables chain with two rules.
/// Large Services are legitimate, so the limit per Service still allows 12 ports with 5,000 endpoints.
const ENDPOINT_ENTRIES: usize = 8;
/// The cost of a Service port with at most one endpoint, in map elements. A port has up to four nftables chains. The
/// limit per Service allows a range of 10,000 such ports, as media servers have.
const PORT_ENTRIES: usize = 32;
/// The cost of a Service port with several endpoints, in map elements. Besides its chains, such a port has up to three
/// anonymous maps, and nft loads sets in quadratic time. The limit per Service allows 1,000 such ports.
const BALANCED_PORT_ENTRIES: usize = 400;

/// What the rules of one Service cost in one IP family. The cost is the same on all nodes, and does not depend on which
/// endpoints are ready.
#[derive(Default)]
pub(super) struct Cost {
    /// The points of the Service's rules, as [`ENTRIES_MAX`] counts them.
    pub(super) entries: usize,
    /// The most nftables sets that the Service's session affinity needs: one for each port and endpoint.
    pub(super) affinity_sets: usize,
}

impl Cost {
    pub(super) fn of(service: &Service, slices: &[&EndpointSlice], family: Family) -> Self {
        let Some((spec, _)) = served(service, family) else {
            return Self::default();
        };
        let ports = spec.ports.as_ref().map_or(0, Vec::len);
        let endpoints: usize = slices
            .iter()
            .filter(|slice| slice.address_type == family.as_str())
            .map(|slice| slice.endpoints.iter().flatten().count())
            .sum();
        let mut balancers = addresses(service);
        balancers.retain(|address| Family::of(address.ip) == family);
        let external_ips = of_family(spec.external_ips.iter().flatten(), family);
        let ranges = source_ranges(service, family).map_or(0, |ranges| ranges.len());
        Self {
            entries: entries(
                ports,
                external_ips.len() + balancers.len(),
                ranges,
                endpoints,
            ),
            affinity_sets: if has_affinity(spec) {
                ports * endpoints
            } else {
                0
            },
        }
    }
}

/// The Service's spec and its cluster IP of `family`. `None` if this proxy makes no rules for the Service in that family.
fn served(service: &Service, family: Family) -> Option<(&ServiceSpec, IpAddr)> {
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") || is_skipped(&service.metadata) {
        return None;
    }
    let mut ips = cluster_ips(service).into_iter();
    Some((spec, ips.find(|ip| Family::of(*ip) == family)?))
}

fn has_affinity(spec: &ServiceSpec) -> bool {
    spec.session_affinity.as_deref() == Some("ClientIP")
}

fn entries(ports: usize, addresses: usize, ranges: usize, endpoints: usize) -> usize {
    let own = if endpoints > 1 {
        BALANCED_PORT_ENTRIES
    } else {
        PORT_ENTRIES
    };
    ports.saturating_mul(own + addresses + ranges * RANGE_ENTRIES + endpoints * ENDPOINT_ENTRIES)
}

/// Upstream's default of `sessionAffinityConfig.clientIP.timeoutSeconds`.
const AFFINITY_DEFAULT_SECONDS: u32 = 10_800;

/// Indexes the EndpointSlices of `family`, except those whose labels tell the proxy to ignore them.
pub(super) fn by_port<'a>(slices: &[&'a EndpointSlice], family: Family) -> ByPort<'a> {
    let all = slices.iter().copied();
    ByPort::new(all.filter(|it| it.address_type == family.as_str() && !is_skipped(&it.metadata)))
}

fn of_family<'a>(texts: impl Iterator<Item = &'a String>, family: Family) -> Vec<IpAddr> {
    let mut ips: Vec<IpAddr> = texts
        .filter_map(|text| meant_ip(text))
        .filter(|ip| Family::of(*ip) == family)
        .collect();
    ips.sort_unstable();
    ips.dedup();
    ips
}

fn endpoints(listed: &[(SocketAddr, &ApiEndpoint)], node: &str) -> Vec<Endpoint> {
    let usable = |(address, endpoint): &(SocketAddr, &ApiEndpoint)| {
        Some(Endpoint {
            ip: address.ip(),
            port: address.port(),
            local: endpoint.node_name.as_deref() == Some(node),
            ready: readiness(endpoint)?,
        })
    };
    let mut found: Vec<Endpoint> = listed.iter().filter_map(usable).collect();
    // An address may be in two slices for a moment. The ready entry sorts first, so deduplication keeps it.
    found.sort_unstable_by_key(|e| (e.ip, e.port, !e.local, !e.ready));
    found.dedup_by_key(|e| (e.ip, e.port));
    found
}

fn flow_targets(listed: &[(SocketAddr, &ApiEndpoint)]) -> BTreeSet<SocketAddr> {
    // The `serving` condition alone is not enough here, because with `publishNotReadyAddresses` an endpoint is marked
    // as ready although it is not serving.
    let serves = |endpoint: &ApiEndpoint| {
        let conditions = endpoint.conditions.as_ref();
        conditions.is_none_or(|c| c.serving.unwrap_or(true) || c.ready.unwrap_or(true))
    };
    let serving = listed.iter().filter(|(_, endpoint)| serves(endpoint));
    let serving: BTreeSet<SocketAddr> = serving.map(|(address, _)| *address).collect();
    if serving.is_empty() {
        return listed.iter().map(|(address, _)| *address).collect();
    }
    serving
}

/// Whether an endpoint is ready; `None` if it is not serving (KEP-1672).
fn readiness(endpoint: &ApiEndpoint) -> Option<bool> {
    let Some(conditions) = &endpoint.conditions else {
        return Some(true);
    };
    if conditions.ready.unwrap_or(true) {
        return Some(true);
    }
    let leaving = conditions.serving.unwrap_or(true) && conditions.terminating.unwrap_or(false);
    leaving.then_some(false)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn slice(endpoints: serde_json::Value) -> EndpointSlice {
        serde_json::from_value(json!({
            "metadata": {"name": "s"}, "addressType": "IPv4", "endpoints": endpoints,
            "ports": [{"name": "web", "port": 8080, "protocol": "TCP"}],
        }))
        .expect("slice")
    }

    fn service() -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {"clusterIP": "10.96.0.7", "ports": [{"name": "web", "port": 80, "nodePort": 30080}]},
        }))
        .expect("service")
    }

    #[test]
    fn ports_times_addresses_of_a_service_have_a_limit() {
        let with_addresses = |count: usize| {
            let address =
                |number: u32| std::net::Ipv4Addr::from_bits(0x0b00_0000 + number).to_string();
            let mut service = service();
            let spec = service.spec.as_mut().expect("spec");
            spec.external_ips = Some((0..).map(address).take(count).collect());
            spec.ports = Some(vec![spec.ports.take().expect("ports").remove(0); 100]);
            service
        };
        let has_rules = |service: &Service, slices: &[&EndpointSlice]| {
            !service_ports(service, slices, "n1", Family::V4).is_empty()
        };
        let most = ENTRIES_MAX / 100 - PORT_ENTRIES;
        assert!(has_rules(&with_addresses(most), &[]));
        assert!(!has_rules(&with_addresses(most + 1), &[]));
        let mut one = slice(json!([{"addresses": ["10.244.1.2"]}]));
        assert!(!has_rules(&with_addresses(most), &[&one]));
        one.address_type = "IPv6".to_owned();
        assert!(has_rules(&with_addresses(most), &[&one]));
    }

    #[test]
    fn what_becomes_a_rule_or_chain_costs_more_than_an_address() {
        for (ports, ranges, endpoints, fits) in [
            (10, 2_000, 3, true),
            (10, 2_100, 3, false),
            (12, 0, 5_000, true),
            (13, 0, 5_000, false),
            (10_000, 0, 1, true),
            // 12,000 ports are the most that the LoadBalancer controller grants.
            (12_000, 0, 1, true),
            (13_000, 0, 1, false),
            (1_000, 0, 5, true),
            (1_300, 0, 2, false),
        ] {
            let cost = entries(ports, 1, ranges, endpoints);
            assert_eq!(cost <= ENTRIES_MAX, fits, "{ports} {ranges} {endpoints}");
        }
    }

    #[test]
    fn ready_endpoints_win_over_terminating_ones() {
        let terminating = json!({"addresses": ["10.244.0.3"], "conditions": {"ready": false, "serving": true, "terminating": true}});
        let ready =
            json!({"addresses": ["10.244.1.2"], "nodeName": "n1", "conditions": {"ready": true}});
        let broken = json!({"addresses": ["10.244.1.9"], "conditions": {"ready": false}});
        let both = slice(json!([terminating, ready, broken]));
        let ports = service_ports(&service(), &[&both], "n1", Family::V4);
        assert_eq!(ports.len(), 1);
        let ips: Vec<_> = ports[0]
            .1
            .cluster()
            .iter()
            .map(|e| (e.ip.to_string(), e.local))
            .collect();
        assert_eq!(ips, [("10.244.1.2".to_owned(), true)]);
        let only = slice(json!([terminating, broken]));
        let ports = service_ports(&service(), &[&only], "n1", Family::V4);
        assert_eq!(ports[0].1.cluster()[0].ip.to_string(), "10.244.0.3");
    }

    #[test]
    fn a_terminating_endpoint_here_serves_although_another_node_has_a_ready_one() {
        let here = json!({"addresses": ["10.244.0.3"], "nodeName": "n1",
            "conditions": {"ready": false, "serving": true, "terminating": true}});
        let there =
            json!({"addresses": ["10.244.1.2"], "nodeName": "n2", "conditions": {"ready": true}});
        let slice = slice(json!([here, there]));
        let mut service = service();
        service.spec.as_mut().expect("spec").external_traffic_policy = Some("Local".to_owned());
        let on = |node| {
            service_ports(&service, &[&slice], node, Family::V4)[0]
                .1
                .clone()
        };
        let text = |found: Vec<Endpoint>| -> Vec<String> {
            found.iter().map(|e| e.ip.to_string()).collect()
        };
        assert_eq!(text(on("n1").external()), ["10.244.0.3"]);
        assert_eq!(text(on("n1").internal()), ["10.244.1.2"]);
        assert_eq!(text(on("n2").external()), ["10.244.1.2"]);
        assert_eq!(text(on("n3").external()), Vec::<String>::new());
    }

    #[test]
    fn services_and_slices_of_another_proxy_are_left_alone_until_the_label_goes() {
        let pods = slice(json!([{"addresses": ["10.244.1.2"]}]));
        let label = |name: &str| Some([(name.to_owned(), String::new())].into());
        for name in SKIP_LABELS {
            let mut service = service();
            let mut slice = pods.clone();
            slice.metadata.labels = label(name);
            let ports = service_ports(&service, &[&slice], "n1", Family::V4);
            assert_eq!(ports[0].1.endpoints, [], "{name}");
            service.metadata.labels = label(name);
            assert_eq!(
                service_ports(&service, &[&pods], "n1", Family::V4),
                [],
                "{name}"
            );
            service.metadata.labels = label("app");
            let ports = service_ports(&service, &[&pods], "n1", Family::V4);
            assert_eq!(ports[0].1.endpoints.len(), 1, "{name}");
        }
    }

    #[test]
    fn headless_services_have_no_rules() {
        let mut headless = service();
        headless.spec.as_mut().expect("spec").cluster_ip = Some("None".to_owned());
        assert!(service_ports(&headless, &[], "n1", Family::V4).is_empty());
    }
}
