//! Decides the addresses of all Services. Pure. Those that have what they ask for go first, then the older ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corten_api::rules::MetaExt;
use corten_api::rules::ip::Family;
use corten_api::rules::load_balancer::{
    self, CLASS_L2, EXCLUDED_NODE, NODE_ADDRESSES, POOL, POOL_ADDRESSES,
};
use corten_api::rules::{ingress, node};
use corten_api::validation::addresses::meant_ip;
use corten_client::ObjectName;
use k8s_openapi::api::core::v1::Node;

use super::pool::Pool;
use super::request::{self, CLASS_NODE, Port, Request};
use super::{POOLS_CONFIG_MAP, View};

/// Nodes in one status. Clients need only a few, and every node gets a rule for each address and port.
const NODES_MAX: usize = 100;
/// The ports of a Service, and its ports times its addresses of one family, since each entry of the status lists all ports.
/// The proxy has rules for so many with one endpoint.
const PORTS_MAX: usize = 12_000;
/// The UDP port of the pod network's tunnels.
const VXLAN_PORT: i32 = 8472;

/// What the controller reads of a Node.
#[derive(PartialEq, Eq)]
pub(super) struct NodeInfo {
    name: String,
    is_ready: bool,
    is_excluded: bool,
    published: Vec<IpAddr>,
    /// Also the internal ones.
    all: Vec<IpAddr>,
    has_ingress_label: bool,
    ingress_ports: BTreeSet<u16>,
}

pub(super) enum Outcome {
    Nodes {
        ips: Vec<IpAddr>,
        ports: BTreeSet<Port>,
        /// Why these are not all the ports that it asks for.
        conflict: Option<String>,
    },
    Pool(Vec<IpAddr>),
    /// With the reason, for the user.
    Pending(String),
    /// Its pool cannot be parsed, for this reason: a typing error must not take addresses away.
    Unchanged(String),
}

struct Assigner<'a> {
    view: &'a View,
    node_addresses: BTreeSet<IpAddr>,
    /// The ports of the nodes that may run the ingress.
    ingress_ports: BTreeSet<u16>,
    /// The addresses in any Service's status.
    published: BTreeSet<IpAddr>,
    /// The node ports that the API has allocated.
    node_ports: BTreeMap<Port, ObjectName>,
    /// Who has been granted a port on the nodes' addresses.
    ports: BTreeMap<Port, ObjectName>,
    /// The pool addresses that this plan has assigned so far.
    assigned: BTreeMap<IpAddr, Vec<&'a Request>>,
}

impl NodeInfo {
    pub(super) fn of(object: &Node) -> Self {
        let is_excluded = object
            .metadata
            .labels
            .iter()
            .any(|labels| labels.contains_key(EXCLUDED_NODE));
        let all = object
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        Self {
            name: object.metadata.name().to_owned(),
            is_ready: node::is_ready(object),
            is_excluded,
            published: node::external_addresses(object),
            all: all
                .filter_map(|address| meant_ip(&address.address))
                .collect(),
            has_ingress_label: ingress::is_labelled(object),
            ingress_ports: ingress::open_ports(object),
        }
    }
}

pub(super) fn assign(view: &View) -> Vec<(&Request, Outcome)> {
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
    // A port that is given up becomes free only once it has left the status. Until then its Service could ask for it again.
    for request in &view.requests {
        if assigner.is_on_nodes(request) {
            assigner.reserve(&request.granted, request);
        }
    }
    let mut requests: Vec<&Request> = view.requests.iter().collect();
    requests.sort_by_cached_key(|request| {
        // Any Service can name a node's address, so only age decides who gets a free port of the nodes.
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
        let outcome = assigner.decide(request);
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
    fn decide(&mut self, request: &'a Request) -> Result<Outcome, String> {
        if request.ports.len() > PORTS_MAX {
            return Err(format!("the Service has more than {PORTS_MAX} ports"));
        }
        match self.pool_name(request) {
            Some(pool) => self.in_pool(request, pool),
            None => self.on_nodes(request),
        }
    }

    /// `None` for the nodes' addresses.
    fn pool_name(&self, request: &'a Request) -> Option<&'a str> {
        let class = request.spec.load_balancer_class.as_deref();
        let pools = &self.view.pools;
        let containing = || {
            let ip = request.requested_ip?;
            let found = pools
                .iter()
                .find(|(_, text)| Pool::parse(text).is_ok_and(|pool| pool.contains(ip)));
            // Failing that, it may be in a pool that cannot be parsed.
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
        // The condition goes first, because a node can report any address, and another one at any time.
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
        let conflict = request.ports.iter().find_map(|port| {
            let (user, (number, protocol)) = (self.user_of(port, request)?, port);
            Some(format!(
                "port {number}/{protocol} of the nodes is used by {user}; choose another port or an address pool"
            ))
        });
        let mut ports = request.ports.clone();
        if let Some(reason) = &conflict {
            // It keeps the ports that it has, because another Service may be waiting for them.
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
        // Without endpoints it keeps addresses, and with them its ports.
        if nodes.is_empty() || request.requested().is_some() {
            nodes = eligible().collect();
        }
        let nodes_max = NODES_MAX.min(PORTS_MAX / ports.len().max(1));
        let mut ips = addresses_on(&nodes, nodes_max, request);
        if ips.is_empty() {
            // Until a node is ready it stays where it is, because its status is the only record of its ports.
            let is_current = |ip: &IpAddr| request.current.contains(ip);
            nodes = included()
                .filter(|node| node.published.iter().any(is_current))
                .collect();
            ips = addresses_on(&nodes, nodes_max, request);
        }
        if ips.is_empty() {
            return Err(match request.requested() {
                Some(text) => format!(
                    "loadBalancerIP {text:.100} is neither in a pool nor the address of a ready node"
                ),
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

    fn user_of(&self, port: &Port, request: &Request) -> Option<String> {
        let tcp = u16::try_from(port.0).ok().filter(|_| port.1 == "TCP");
        if tcp.is_some_and(node::is_reserved_port) || (port.0 == VXLAN_PORT && port.1 == "UDP") {
            return Some("the hosts themselves".to_owned());
        }
        // The range of node ports is a setting of the API server, so a grant may be in it. The proxies prefer the node port.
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
            format!("the ConfigMap kube-system/{POOLS_CONFIG_MAP} has no pool {name:.100}")
        })?;
        let pool = match Pool::parse(text).map_err(|error| format!("pool {name}: {error}")) {
            Ok(pool) => pool,
            Err(reason) if request.current.is_empty() => return Err(reason),
            // Ports of nodes must still be checked.
            Err(_) if self.is_on_nodes(request) => return self.on_nodes(request),
            Err(reason) => return Ok(Outcome::Unchanged(reason)),
        };
        let requested = request.requested().map(|text| {
            let ip = request.requested_ip.filter(|ip| pool.contains(*ip) && request.families.contains(&Family::of(*ip)));
            ip.ok_or_else(|| format!("loadBalancerIP {text:.100} is not in pool {name}, or not of the Service's IP family"))
        });
        let requested = requested.transpose()?;
        let needs_both = request.spec.ip_family_policy.as_deref() == Some("RequireDualStack");
        let mut ips = Vec::new();
        for &family in &request.families {
            match requested.filter(|ip| Family::of(*ip) == family) {
                Some(ip) if self.is_available(ip, request) => ips.push(ip),
                Some(ip) => return Err(format!("loadBalancerIP {ip} is in use")),
                None => ips.extend(self.choose(request, &pool, family)),
            }
        }
        if ips.is_empty() || (needs_both && ips.len() < request.families.len()) {
            return Err(format!(
                "pool {name} has no free address of the Service's IP family"
            ));
        }
        for ip in &ips {
            self.assigned.entry(*ip).or_default().push(request);
        }
        Ok(Outcome::Pool(ips))
    }

    /// The address that it has, else one that it may share, else the first free one.
    fn choose(&self, request: &Request, pool: &Pool, family: Family) -> Option<IpAddr> {
        let used = request.current.iter().chain(self.assigned.keys()).copied();
        let mut candidates = used
            .filter(|ip| Family::of(*ip) == family && pool.contains(*ip))
            .chain(pool.addresses(family));
        candidates.find(|ip| self.is_available(*ip, request))
    }

    /// An address that is given up becomes free only in a later plan, once it has left the status.
    fn is_available(&self, ip: IpAddr, request: &Request) -> bool {
        match self.assigned.get(&ip) {
            Some(others) => others.iter().all(|other| request.may_share_with(other)),
            // A node that reports a pool's address does not take it from the Service that has it.
            None if request.current.contains(&ip) && !self.is_on_nodes(request) => true,
            None => !self.node_addresses.contains(&ip) && !self.published.contains(&ip),
        }
    }
}
