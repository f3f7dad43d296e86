//! Decides the load balancer addresses of all Services. No I/O. Services that already have what they ask for are
//! handled first, and then the older Services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corten_api::messages::load_balancer::NoAddress;
use corten_api::rules::MetaExt;
use corten_api::rules::ip::Family;
use corten_api::rules::load_balancer::{self, CLASS_L2, NODE_ADDRESSES, POOL, POOL_ADDRESSES};
use corten_api::rules::{ingress, node};
use corten_api::validation::addresses::meant_ip;
use corten_client::ObjectName;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use super::pool::Pool;
use super::request::{self, CLASS_NODE, Port, Request};
use super::{POD_SECURITY_LEVEL, POOLS_CONFIG_MAP, View};

/// The most nodes whose addresses are listed in the status of one LoadBalancer Service. For a Service with more than
/// 120 ports, the limit is lower: 12,000 divided by the number of ports.
///
/// Beyond this limit, further nodes are not listed.
///
/// Clients need only a few addresses, and every node needs a forwarding rule for each listed address and port.
const NODES_MAX: usize = 100;
/// The number of ports of one LoadBalancer Service.
///
/// Beyond this limit, the Service stays pending, and an event says why.
///
/// The limit also applies to the ports times the addresses of one IP family, because each address in the status lists
/// all ports. This is how many ports with one endpoint each the proxy can have rules for.
const PORTS_MAX: usize = 12_000;
/// The UDP ports of the pod network's tunnels: WireGuard's and VXLAN's.
const TUNNEL_PORTS: [i32; 2] = [corten_api::rules::wireguard::DEFAULT_PORT as i32, 8472];

/// The fields of a Node that the load balancer controller uses.
#[derive(PartialEq, Eq)]
pub(super) struct NodeInfo {
    name: String,
    is_ready: bool,
    is_excluded: bool,
    published: Vec<IpAddr>,
    /// All IP addresses in the node's status, including internal addresses that are not published.
    all: Vec<IpAddr>,
    has_ingress_label: bool,
    ingress_ports: BTreeSet<u16>,
}

pub(super) enum Outcome {
    Nodes {
        ips: Vec<IpAddr>,
        ports: BTreeSet<Port>,
        /// Why the Service was not granted all the ports that it asks for. `None` if it got them all.
        conflict: Option<String>,
    },
    Pool(Vec<IpAddr>),
    /// The Service gets no address. The string tells the user why.
    Pending(String),
    /// The Service keeps its current addresses, because its pool's definition cannot be parsed. The string is the parse
    /// error. A typing error must not take addresses away.
    Unchanged(String),
}

struct Assigner<'a> {
    view: &'a View,
    node_addresses: BTreeSet<IpAddr>,
    /// The ports on which the built-in ingress listens, on the nodes that are allowed to run it.
    ingress_ports: BTreeSet<u16>,
    /// The load balancer addresses that are in the status of any Service.
    published: BTreeSet<IpAddr>,
    /// The node ports that the API server has allocated, each with its Service.
    node_ports: BTreeMap<Port, ObjectName>,
    /// The ports on the nodes' own addresses that have been granted so far, each with the Service that holds it.
    ports: BTreeMap<Port, ObjectName>,
    /// The pool addresses that this plan has assigned so far, each with the Services that share it.
    assigned: BTreeMap<IpAddr, Vec<&'a Request>>,
}

impl NodeInfo {
    pub(super) fn of(object: &Node) -> Self {
        let all = object
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        Self {
            name: object.metadata.name().to_owned(),
            is_ready: node::is_ready(object),
            is_excluded: load_balancer::is_excluded(object),
            published: node::external_addresses(object),
            all: all
                .filter_map(|address| meant_ip(&address.address))
                .collect(),
            has_ingress_label: ingress::is_labelled(object),
            ingress_ports: ingress::open_ports(object),
        }
    }
}

pub(super) fn assign(view: &View, now: Timestamp) -> Vec<(&Request, Outcome)> {
    let is_confined = view.nodes.iter().any(|node| node.has_ingress_label);
    let mut assigner = Assigner {
        view,
        ingress_ports: view
            .nodes
            .iter()
            .filter(|node| ingress::runs_on(node.has_ingress_label, is_confined))
            .flat_map(|node| &node.ingress_ports)
            .copied()
            .collect(),
        node_addresses: view
            .nodes
            .iter()
            .flat_map(|node| &node.all)
            .copied()
            .collect(),
        published: view
            .services
            .iter()
            .flat_map(|service| request::addresses(service))
            .collect(),
        node_ports: node_ports(view),
        ports: BTreeMap::new(),
        assigned: BTreeMap::new(),
    };
    // First reserve the ports in each Service's status. A port that a Service gives up becomes free only once it has
    // left the status, because until then the Service could ask for it again.
    for request in &view.requests {
        if assigner.is_on_nodes(request) {
            assigner.reserve(&request.granted, request);
        }
    }
    let mut requests: Vec<&Request> = view.requests.iter().collect();
    requests.sort_by_cached_key(|request| {
        // Decide the order in which the Services are assigned addresses. Requesting a specific address moves a Service
        // forward only if that address is from a pool. Any Service can request a node's address, so a free port on the
        // nodes simply goes to the oldest Service that asks for it.
        let wants_pool = assigner.pool_name(request).is_some();
        let same_mode = assigner.is_on_nodes(request) != wants_pool;
        let settled = same_mode && request.ports.iter().all(|port| request.has(port));
        let created = request.service.metadata.creation_timestamp.as_ref();
        (
            !settled,
            wants_pool && request.current.is_empty(),
            wants_pool && request.requested().is_none(),
            created.map(|time| time.0),
        )
    });
    let decide = |request| {
        let outcome = assigner.decide(request, now);
        (request, outcome.unwrap_or_else(Outcome::Pending))
    };
    requests.into_iter().map(decide).collect()
}

fn node_ports(view: &View) -> BTreeMap<Port, ObjectName> {
    let mut used = BTreeMap::new();
    for service in view
        .services
        .iter()
        .filter(|it| request::has_node_ports(it))
    {
        let ports = crate::services::ports(service)
            .filter_map(|port| port.node_port.zip(port.protocol.clone()));
        let health = service
            .spec
            .as_ref()
            .and_then(|spec| spec.health_check_node_port);
        let ports = ports.chain(health.map(|port| (port, "TCP".to_owned())));
        used.extend(ports.map(|port| (port, ObjectName::of(&**service))));
    }
    used
}

/// The addresses of these nodes that suit the Service, at most `count_max` of each family.
fn addresses_on(nodes: &[&NodeInfo], count_max: usize, request: &Request) -> Vec<IpAddr> {
    let mut ips = Vec::new();
    for family in &request.families {
        let all = nodes.iter().flat_map(|node| &node.published).copied();
        let wanted = |ip: &IpAddr| {
            Family::of(*ip) == *family
                && (request.requested().is_none() || request.requested_ip == Some(*ip))
        };
        ips.extend(all.filter(wanted).take(count_max));
    }
    ips
}

impl<'a> Assigner<'a> {
    fn decide(&mut self, request: &'a Request, now: Timestamp) -> Result<Outcome, String> {
        if request.paused_until(now).is_some() {
            return Err(NoAddress::Contested.to_string());
        }
        if request.ports.len() > PORTS_MAX {
            return Err(format!("the Service has more than {PORTS_MAX} ports"));
        }
        match self.pool_name(request) {
            Some(pool) => self.in_pool(request, pool),
            None => self.on_nodes(request),
        }
    }

    /// The name of the address pool from which the Service gets its address. `None` if the Service uses the nodes' own
    /// addresses.
    fn pool_name(&self, request: &'a Request) -> Option<&'a str> {
        let class = request.spec.load_balancer_class.as_deref();
        let pools = &self.view.pools;
        let containing = || {
            let ip = request.requested_ip?;
            let found = pools
                .iter()
                .find(|(_, text)| Pool::parse(text).is_ok_and(|pool| pool.contains(ip)));
            // If no valid pool contains the requested address, fall back to a pool whose definition cannot be parsed,
            // because the address may belong to that pool.
            let found = found.or_else(|| pools.iter().find(|(_, text)| Pool::parse(text).is_err()));
            found.map(|(name, _)| name.as_str())
        };
        let default =
            (class == Some(CLASS_L2) || pools.contains_key("default")).then_some("default");
        request
            .annotation(POOL)
            .or_else(containing)
            .or(default)
            .filter(|_| class != Some(CLASS_NODE))
    }

    fn is_on_nodes(&self, request: &Request) -> bool {
        // The reason in the Service's load balancer condition says whether the Service uses the nodes' addresses.
        // Comparing its addresses with those of the nodes is only the fallback, because a node can report any address
        // and can change it at any time.
        match load_balancer::condition(&request.service).map(|it| it.reason.as_str()) {
            Some(NODE_ADDRESSES) => true,
            Some(POOL_ADDRESSES) => false,
            _ => request
                .current
                .iter()
                .any(|ip| self.node_addresses.contains(ip)),
        }
    }

    fn on_nodes(&mut self, request: &Request) -> Result<Outcome, String> {
        let conflict = (request.ports.iter()).find_map(|port| self.refusal(port, request));
        let mut ports = request.ports.clone();
        if let Some(reason) = &conflict {
            // Despite the conflict, the Service keeps the ports that it already has. Otherwise another Service that is
            // waiting for them would take them.
            let is_on_nodes = self.is_on_nodes(request);
            ports
                .retain(|it| is_on_nodes && request.has(it) && self.user_of(it, request).is_none());
            if ports.is_empty() {
                return Err(reason.clone());
            }
        }
        let included = || self.view.nodes.iter().filter(|node| !node.is_excluded);
        let eligible = || included().filter(|node| node.is_ready);
        let mut nodes: Vec<_> = eligible()
            .filter(|node| request.local.iter().all(|local| local.contains(&node.name)))
            .collect();
        // Use all eligible nodes if the Service requests a specific address, or if no node has an endpoint. A Service
        // without endpoints thus keeps its addresses, and with them its ports.
        if nodes.is_empty() || request.requested().is_some() {
            nodes = eligible().collect();
        }
        let nodes_max = NODES_MAX.min(PORTS_MAX / ports.len().max(1));
        let mut ips = addresses_on(&nodes, nodes_max, request);
        if ips.is_empty() {
            // While no node is ready, the Service keeps its current node addresses, because its status is the only
            // record of the ports that it was granted.
            let is_current = |ip: &IpAddr| request.current.contains(ip);
            nodes = included()
                .filter(|node| node.published.iter().any(is_current))
                .collect();
            ips = addresses_on(&nodes, nodes_max, request);
        }
        if ips.is_empty() {
            return Err(match request.requested() {
                Some(address) => NoAddress::RequestedUnknown { address }.to_string(),
                None => "no ready node has an address of the Service's IP family".to_owned(),
            });
        }
        self.reserve(&ports, request);
        Ok(Outcome::Nodes {
            ips,
            ports,
            conflict,
        })
    }

    fn reserve(&mut self, ports: &BTreeSet<Port>, request: &Request) {
        self.ports.extend(
            ports
                .iter()
                .map(|port| (port.clone(), request.name.clone())),
        );
    }

    /// Why the Service cannot have `port` on the nodes' addresses. `None` if it can.
    fn refusal(&self, port: &Port, request: &Request) -> Option<String> {
        let (number, protocol) = port;
        // A port on the nodes' addresses takes the connections of whatever listens there, as a pod's host port does. A
        // Service's own node port gives it nothing new.
        let is_own = request.has(port) && self.is_on_nodes(request)
            || self.node_ports.get(port) == Some(&request.name);
        if !is_own && (self.view.restricted).contains(request.service.metadata.namespace()) {
            return Some(format!(
                "this cluster is hardened, and gives port {number}/{protocol} of the nodes only to namespaces with the \
                 label {POD_SECURITY_LEVEL}=privileged; use an address pool"
            ));
        }
        let taken = NoAddress::PortTaken {
            number: *number,
            protocol,
            user: &self.user_of(port, request)?,
        };
        Some(taken.to_string())
    }

    fn user_of(&self, port: &Port, request: &Request) -> Option<String> {
        let tcp = u16::try_from(port.0).ok().filter(|_| port.1 == "TCP");
        let is_tunnel = port.1 == "UDP" && TUNNEL_PORTS.contains(&port.0);
        if tcp.is_some_and(node::is_reserved_port) || is_tunnel {
            return Some("the hosts themselves".to_owned());
        }
        // The API server avoids granted ports, but may allocate a node port before it sees the grant. The node port
        // then wins, because the proxies prefer it.
        if let Some(service) = self.node_ports.get(port).filter(|it| **it != request.name) {
            return Some(format!("Service {service}"));
        }
        if request.has(port) && self.is_on_nodes(request) {
            return None;
        }
        if let Some(service) = self.ports.get(port).filter(|name| **name != request.name) {
            return Some(format!("Service {service}"));
        }
        if let Some(pod) = self.view.host_ports.get(port) {
            return Some(format!("pod {pod}"));
        }
        let listens = self.ingress_ports.contains(&tcp?);
        listens.then(|| "the built-in ingress".to_owned())
    }

    fn in_pool(&mut self, request: &'a Request, name: &str) -> Result<Outcome, String> {
        let text = self.view.pools.get(name).ok_or_else(|| {
            NoAddress::PoolMissing {
                config_map: POOLS_CONFIG_MAP,
                pool: name,
            }
            .to_string()
        })?;
        let invalid = |error: String| {
            NoAddress::PoolInvalid {
                pool: name,
                error: &error,
            }
            .to_string()
        };
        let pool = match Pool::parse(text).map_err(invalid) {
            Ok(pool) => pool,
            Err(reason) if request.current.is_empty() => return Err(reason),
            // The pool's definition is invalid, and the Service still uses the nodes' own addresses. The Service keeps
            // using them, so its ports on the nodes must still be checked for conflicts.
            Err(_) if self.is_on_nodes(request) => return self.on_nodes(request),
            Err(reason) => return Ok(Outcome::Unchanged(reason)),
        };
        let requested = request.requested().map(|text| {
            let ip = request
                .requested_ip
                .filter(|ip| pool.contains(*ip) && request.families.contains(&Family::of(*ip)));
            ip.ok_or_else(|| {
                NoAddress::RequestedOutsidePool {
                    address: text,
                    pool: name,
                }
                .to_string()
            })
        });
        let requested = requested.transpose()?;
        let needs_both = request.spec.ip_family_policy.as_deref() == Some("RequireDualStack");
        let mut ips = Vec::new();
        for &family in &request.families {
            match requested.filter(|ip| Family::of(*ip) == family) {
                Some(ip) if self.is_available(ip, request) => ips.push(ip),
                Some(ip) => return Err(NoAddress::RequestedInUse { address: ip }.to_string()),
                None => ips.extend(self.choose(request, &pool, family)),
            }
        }
        if ips.is_empty() || (needs_both && ips.len() < request.families.len()) {
            return Err(NoAddress::PoolExhausted { pool: name }.to_string());
        }
        for ip in &ips {
            self.assigned.entry(*ip).or_default().push(request);
        }
        Ok(Outcome::Pool(ips))
    }

    /// Chooses the Service's address of `family` from `pool`: its current address, or else an address that it may
    /// share, or else the first free address. `None` if the pool is exhausted.
    fn choose(&self, request: &Request, pool: &Pool, family: Family) -> Option<IpAddr> {
        let used = request.current.iter().chain(self.assigned.keys()).copied();
        let mut candidates = used
            .filter(|ip| Family::of(*ip) == family && pool.contains(*ip))
            .chain(pool.addresses(family));
        candidates.find(|ip| self.is_available(*ip, request))
    }

    /// Whether the pool address `ip` can be assigned to the Service. An address that another Service gives up becomes
    /// free only in a later plan, once it has left that Service's status.
    fn is_available(&self, ip: IpAddr, request: &Request) -> bool {
        match self.assigned.get(&ip) {
            Some(others) => others.iter().all(|other| request.may_share_with(other)),
            // A Service keeps its current pool address even if a node reports that address as its own.
            None if request.current.contains(&ip) && !self.is_on_nodes(request) => true,
            None => !self.node_addresses.contains(&ip) && !self.published.contains(&ip),
        }
    }
}
