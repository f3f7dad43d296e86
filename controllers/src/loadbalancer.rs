//! LoadBalancer controller: gives Services the nodes' own addresses, or addresses from a pool. Watches Services, Nodes,
//! EndpointSlices, Pods (for host ports) and the pools' ConfigMap; writes Service status and a Lease per pool address.
//!
//! Services compete for ports and addresses, so one plan covers all Services, and their status is the only record of
//! the assignments. Invariant: a Service never loses an address or a port to another Service, unless the API server
//! allocates that port to the other Service as a node port. The API server avoids the ports that have been granted.

mod assign;
mod pool;
mod recent;
mod request;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::host_port;
use corten_api::rules::ingress::{GATEWAY_PORT, open_ports};
use corten_api::rules::keys::LABEL_SERVICE_NAME;
use corten_api::rules::keys::POOLS_CONFIG_MAP;
use corten_api::rules::load_balancer::{
    self, ADDRESS, GATEWAY_LABEL, LEASE_LABEL, LEASE_NAMESPACE,
};
use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::options::ListOptions;
use corten_client::runner::{Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::starter::Starter;
use assign::NodeInfo;
use recent::Recent;
use request::{Port, Request};

/// The name of two indexes that store all their objects under the empty key: the Services that use node ports or have
/// this controller's condition, and the unfinished pods with host ports.
const RELEVANT: &str = "load-balancer";
/// The index of EndpointSlices by the namespace and name of their Service, whichever controller manages the slices.
const BY_SERVICE_NAME: &str = "service-name";
/// The label of a namespace that names the level which Pod Security enforces there.
const POD_SECURITY_LEVEL: &str = "pod-security.kubernetes.io/enforce";

struct LoadBalancers {
    /// Whether Services without a class are left to another implementation.
    require_class: bool,
    /// All namespaces, if only the privileged ones get ports on the nodes' addresses. `None` if every namespace does.
    namespaces: Option<Cache<Namespace>>,
    services: Cache<Service>,
    nodes: Cache<Node>,
    slices: Cache<EndpointSlice>,
    pods: Cache<Pod>,
    pools: Cache<ConfigMap>,
    leases: Cache<Lease>,
    recent: Mutex<Recent>,
}

/// The cached objects from which the load balancer controller computes one plan for all Services.
struct View {
    /// The Services that this controller serves.
    requests: Vec<Request>,
    /// All Services that matter to the load balancer: those that it serves or once served, and all others that use
    /// ports on the nodes.
    services: Vec<Arc<Service>>,
    nodes: Vec<NodeInfo>,
    /// The namespaces whose Services get no new ports on the nodes' addresses.
    restricted: BTreeSet<String>,
    host_ports: BTreeMap<Port, ObjectName>,
    /// The unparsed definition of each address pool, by pool name, from the pools' ConfigMap.
    pools: BTreeMap<String, String>,
    leases: Vec<Arc<Lease>>,
    /// The load balancer addresses that have just come into use, and that no node can still hold from an earlier use.
    fresh: BTreeSet<IpAddr>,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    if !starter.config.load_balancer {
        return;
    }
    let pools = caches.selected(
        ListOptions::namespace("kube-system").fields(&format!("metadata.name={POOLS_CONFIG_MAP}")),
    );
    let leases = caches.selected(ListOptions::namespace(LEASE_NAMESPACE).labels(LEASE_LABEL));
    let controller = LoadBalancers {
        require_class: starter.config.load_balancer_require_class,
        namespaces: (starter.config.load_balancer_restrict_nodes).then(|| caches.of()),
        services: caches.of().with_index(RELEVANT, service_keys),
        nodes: caches.of(),
        slices: caches.of(),
        pods: caches.of().with_index(RELEVANT, pod_keys),
        pools: pools.clone(),
        leases: leases.clone(),
        recent: Mutex::new(Recent::new(Instant::now())),
    };
    let runner = starter
        .runner(controller)
        .watch(&caches.of::<Service>(), |_, change| {
            if_indexed(change, service_keys)
        })
        .watch(&caches.of::<Pod>(), |_, change| {
            if_indexed(change, pod_keys)
        })
        .watch(&caches.of::<Node>(), |_, change| {
            if_changed(change, NodeInfo::of)
        })
        .watch(&caches.of::<EndpointSlice>(), LoadBalancers::of_slice)
        .watch(&caches.of::<Namespace>(), |controller, change| {
            let keys = if_changed(change, is_privileged);
            key_if(controller.namespaces.is_some() && !keys.is_empty())
        })
        .watch(&pools, |_, _| vec![()])
        .watch(&leases, |_, change| {
            if_changed(change, |lease: &Lease| lease.metadata.annotations.clone())
        });
    starter.spawn(runner);
}

/// The addresses that the Service has been given, or why it has none.
pub(crate) fn assigned(service: &Service) -> Result<BTreeSet<IpAddr>, &str> {
    let addresses: BTreeSet<_> = request::addresses(service).collect();
    if addresses.is_empty() {
        return Err(load_balancer::condition(service)
            .map_or("no address is assigned yet", |it| &it.message));
    }
    Ok(addresses)
}

impl LoadBalancers {
    fn of_slice(&self, change: &Change<EndpointSlice>) -> Vec<()> {
        let slice = change.object();
        let namespace = slice.metadata.namespace();
        let service = service_name(slice).and_then(|name| self.services.get(namespace, name));
        key_if(service.is_some_and(|service| request::is_local(&service)))
    }

    /// Whether the Services of `namespace` get no new ports on the nodes' addresses.
    fn is_restricted(&self, namespace: &str) -> bool {
        self.namespaces.as_ref().is_some_and(|all| {
            let found = all.get("", namespace);
            namespace != "kube-system" && !found.is_some_and(|found| is_privileged(&found))
        })
    }

    /// The names of the nodes that can serve the Service's load balancer address. `None` if every node can.
    fn candidates(&self, service: &Service) -> Option<BTreeSet<String>> {
        if service.metadata.label(GATEWAY_LABEL).is_none() {
            return request::is_local(service).then(|| self.endpoint_nodes(service));
        }
        let mut nodes = crate::ingress::listening_nodes(&self.nodes);
        nodes.retain(|it| open_ports(it).contains(&GATEWAY_PORT));
        Some(
            nodes
                .iter()
                .map(|it| it.metadata.name().to_owned())
                .collect(),
        )
    }

    /// The names of the nodes with ready endpoints of the Service or, if there are none, with terminating endpoints
    /// that still serve.
    ///
    /// Names of nodes that do not exist are left out. An EndpointSlice can name any number of made-up nodes, which
    /// would end up in the Lease of the Service's address and use up the size limit of the one plan that writes the
    /// Leases for all Services.
    fn endpoint_nodes(&self, service: &Service) -> BTreeSet<String> {
        let slices = self.slices.indexed(BY_SERVICE_NAME, |slice| {
            let namespace = slice.metadata.namespace();
            Vec::from_iter(service_name(slice).map(|it| ObjectName::new(namespace, it).to_string()))
        });
        let own = slices.by_index(BY_SERVICE_NAME, &ObjectName::of(service).to_string());
        let mut ready = BTreeSet::new();
        let mut serving = BTreeSet::new();
        for endpoint in own
            .iter()
            .flat_map(|slice| slice.endpoints.iter().flatten())
        {
            let conditions = endpoint.conditions.clone().unwrap_or_default();
            let name = endpoint.node_name.as_ref();
            let node = name.filter(|it| self.nodes.get("", it).is_some()).cloned();
            if conditions.ready != Some(false) {
                ready.extend(node);
            } else if conditions.serving == Some(true) {
                serving.extend(node);
            }
        }
        if ready.is_empty() { serving } else { ready }
    }
}

impl Controller for LoadBalancers {
    type Key = ();
    type View = View;

    fn name(&self) -> &'static str {
        "load-balancer-controller"
    }

    fn restart_timers(&self) {
        *self.recent.lock() = Recent::new(Instant::now());
    }

    fn view(&self, (): &()) -> View {
        let services = self.services.by_index(RELEVANT, "");
        let ours = services
            .iter()
            .filter(|service| request::is_ours(service, self.require_class));
        let request = |service: &Arc<Service>| Request::new(service, self.candidates(service));
        let mut host_ports = BTreeMap::new();
        for pod in self.pods.by_index(RELEVANT, "") {
            let ports = host_port::of_pod(&pod).into_iter();
            host_ports
                .extend(ports.map(|port| ((port.port, port.protocol), ObjectName::of(&*pod))));
        }
        let requests: Vec<Request> = ours.map(request).collect();
        let nodes = if requests.is_empty() {
            Vec::new()
        } else {
            self.nodes.list()
        };
        let leases = self.leases.list();
        let published = requests.iter().flat_map(|it| it.current.iter().copied());
        let used = published.chain(leases.iter().filter_map(|lease| address(lease)));
        let namespaces = requests
            .iter()
            .map(|request| request.service.metadata.namespace());
        let restricted = namespaces.filter(|namespace| self.is_restricted(namespace));
        View {
            restricted: restricted.map(str::to_owned).collect(),
            fresh: self.recent.lock().observe(used.collect(), Instant::now()),
            requests,
            services,
            nodes: nodes.iter().map(|node| NodeInfo::of(node)).collect(),
            host_ports,
            pools: self
                .pools
                .get("kube-system", POOLS_CONFIG_MAP)
                .and_then(|pools| pools.data.clone())
                .unwrap_or_default(),
            leases,
        }
    }

    fn plan(&self, view: &View, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let outcomes = assign::assign(view, now);
        write::leases(&mut plan, &outcomes, view);
        for (request, outcome) in &outcomes {
            write::status(&mut plan, request, outcome, now);
            if let Some(end) = request.paused_until(now) {
                plan.requeue(end.duration_since(now).unsigned_abs());
            }
        }
        for service in &view.services {
            if !request::is_ours(service, self.require_class) {
                write::hand_over(&mut plan, service);
            }
        }
        plan
    }
}

fn is_privileged(namespace: &Namespace) -> bool {
    namespace.metadata.label(POD_SECURITY_LEVEL) == Some("privileged")
}

fn address(lease: &Lease) -> Option<IpAddr> {
    lease
        .metadata
        .annotations
        .as_ref()?
        .get(ADDRESS)?
        .parse()
        .ok()
}

fn service_name(slice: &EndpointSlice) -> Option<&String> {
    slice.metadata.labels.as_ref()?.get(LABEL_SERVICE_NAME)
}

fn service_keys(service: &Service) -> Vec<String> {
    key_if(request::has_node_ports(service) || load_balancer::condition(service).is_some())
}

fn pod_keys(pod: &Pod) -> Vec<String> {
    key_if(!corten_api::rules::pod::is_terminal(pod) && !host_port::of_pod(pod).is_empty())
}

fn if_indexed<T>(change: &Change<T>, keys: fn(&T) -> Vec<String>) -> Vec<()> {
    let mut versions = change.old().into_iter().chain([change.object()]);
    key_if(versions.any(|object| !keys(object).is_empty()))
}

fn if_changed<T, P: PartialEq>(change: &Change<T>, part: impl Fn(&T) -> P) -> Vec<()> {
    key_if(
        change
            .old()
            .is_none_or(|old| part(old) != part(change.object())),
    )
}

fn key_if<K: Default>(condition: bool) -> Vec<K> {
    Vec::from_iter(condition.then(K::default))
}

#[cfg(test)]
mod tests;
