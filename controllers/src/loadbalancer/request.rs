//! Which Services the load balancer controller serves, what each Service asks for, and what it already has.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::messages::load_balancer::NoAddress;
use corten_api::rules::ip::{Family, cluster_ips};
use corten_api::rules::load_balancer::{CLASS_L2, condition};
use corten_api::rules::{ConditionStatus, MetaExt};
use corten_api::validation::addresses::meant_ip;
use corten_client::ObjectName;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service, ServiceSpec};

/// A `loadBalancerClass` that you set on a LoadBalancer Service. The Service is served on the nodes' own addresses,
/// even if there is a default pool.
pub(super) const CLASS_NODE: &str = "corten.dev/node";
/// An annotation that you set on LoadBalancer Services, with a value of your choice. Services of one namespace with the
/// same value may share an address from a pool, if they have no port in common. With `externalTrafficPolicy: Local`,
/// all of them must have that policy and the same selector.
const SHARING_KEY: &str = "corten.dev/shared-address";
/// The longest `loadBalancerIP` that is accepted, in bytes. No valid address is longer, and every plan parses the
/// field.
const IP_BYTES_MAX: usize = 64;
/// The pause before a Service gets addresses again after another controller has removed them. MetalLB removes all
/// addresses that are not its own, also if it has none to give. Without a pause, both would write as fast as they can.
const CONTESTED_PAUSE: SignedDuration = SignedDuration::from_mins(1);

/// A Service port's number and protocol, such as `TCP`.
pub(super) type Port = (i32, String);

/// A LoadBalancer Service that this controller serves, with what it asks for and what it already has.
pub(super) struct Request {
    pub(super) service: Arc<Service>,
    pub(super) name: ObjectName,
    pub(super) spec: ServiceSpec,
    pub(super) ports: BTreeSet<Port>,
    /// The ports in the Service's load balancer status. The nodes serve only these ports, even if the spec has changed
    /// since.
    pub(super) granted: BTreeSet<Port>,
    /// The Service's IP families, the primary family first.
    pub(super) families: Vec<Family>,
    /// The address in `spec.loadBalancerIP` (see [`Self::requested`]). `None` if the field is empty or is not a valid
    /// IP address.
    pub(super) requested_ip: Option<IpAddr>,
    /// The load balancer addresses that are currently in the Service's status.
    pub(super) current: Vec<IpAddr>,
    /// The names of the nodes that can serve the Service's address, or `None` if every node can. With
    /// `externalTrafficPolicy: Local`, these are the nodes with endpoints. For a Gateway's Service, they are the nodes
    /// that run the ingress.
    pub(super) local: Option<BTreeSet<String>>,
}

impl Request {
    pub(super) fn new(service: &Arc<Service>, local: Option<BTreeSet<String>>) -> Self {
        let ports = crate::services::ports(service)
            .map(|port| (port.port, port.protocol.clone().unwrap_or_default()));
        let granted = ingress(service)
            .iter()
            .take(1)
            .flat_map(|entry| entry.ports.iter().flatten())
            .map(|it| (it.port, it.protocol.clone()));
        let spec = service.spec.clone().unwrap_or_default();
        let text = spec.load_balancer_ip.as_deref();
        let requested_ip = text
            .filter(|it| it.len() <= IP_BYTES_MAX)
            .and_then(meant_ip);
        Self {
            service: Arc::clone(service),
            name: ObjectName::of(&**service),
            spec,
            ports: ports.collect(),
            granted: granted.collect(),
            families: cluster_ips(service).into_iter().map(Family::of).collect(),
            requested_ip,
            current: addresses(service).collect(),
            local,
        }
    }

    pub(super) fn annotation(&self, key: &str) -> Option<&str> {
        self.service.metadata.annotation(key)
    }

    /// `spec.loadBalancerIP`, which the API does not validate.
    pub(super) fn requested(&self) -> Option<&str> {
        self.spec
            .load_balancer_ip
            .as_deref()
            .filter(|text| !text.is_empty())
    }

    /// Until when the Service must get no address, because another controller has removed the last ones. `None` if it
    /// may get one `now`. Only a Service without a class can belong to two load balancers.
    pub(super) fn paused_until(&self, now: Timestamp) -> Option<Timestamp> {
        if self.spec.load_balancer_class.is_some() || !self.current.is_empty() {
            return None;
        }
        let ready = condition(&self.service)?;
        let removed_at = if ready.status == ConditionStatus::True {
            now
        } else if ready.message == NoAddress::Contested.to_string() {
            ready.last_transition_time.0
        } else {
            return None;
        };
        let end = removed_at.checked_add(CONTESTED_PAUSE).ok();
        end.filter(|end| now < *end)
    }

    /// Whether an earlier plan granted `port` to the Service on its current addresses.
    pub(super) fn has(&self, port: &Port) -> bool {
        self.granted.contains(port)
    }

    /// Whether this Service and `other` may share a pool address. They need the same namespace and sharing key, and no
    /// port in common. One node holds the address, so the same nodes must also be able to serve both.
    pub(super) fn may_share_with(&self, other: &Self) -> bool {
        let key = self.annotation(SHARING_KEY);
        let same_nodes = match (&self.local, &other.local) {
            (None, None) => true,
            (Some(_), Some(_)) => self.spec.selector == other.spec.selector,
            _ => false,
        };
        key.is_some()
            && key == other.annotation(SHARING_KEY)
            && self.name.namespace == other.name.namespace
            && self.ports.is_disjoint(&other.ports)
            && same_nodes
    }
}

/// Whether the built-in load balancer serves this Service. Unless `require_class` is set, it serves a LoadBalancer
/// Service without a class until another implementation writes an address into the status.
pub(super) fn is_ours(service: &Service, require_class: bool) -> bool {
    let spec = service
        .spec
        .as_ref()
        .filter(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
    spec.is_some_and(|spec| match spec.load_balancer_class.as_deref() {
        Some(class) => class == CLASS_NODE || class == CLASS_L2,
        None => !require_class && !has_foreign_address(service),
    })
}

pub(super) fn has_foreign_address(service: &Service) -> bool {
    let ready = condition(service).filter(|condition| condition.status == ConditionStatus::True);
    let given: BTreeSet<&str> = ready
        .iter()
        .flat_map(|ready| ready.message.split(','))
        .collect();
    ingress(service)
        .iter()
        .any(|entry| entry.ip.as_deref().is_none_or(|ip| !given.contains(ip)))
}

/// Whether the Service is of type LoadBalancer or NodePort. The API server allocates node ports only for these types.
/// In an ExternalName Service, the `nodePort` fields may hold any number.
pub(super) fn has_node_ports(service: &Service) -> bool {
    let kind = service.spec.as_ref().and_then(|spec| spec.type_.as_deref());
    matches!(kind, Some("LoadBalancer" | "NodePort"))
}

pub(super) fn is_local(service: &Service) -> bool {
    service
        .spec
        .iter()
        .any(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

pub(super) fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service.status.as_ref();
    status
        .and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref())
        .unwrap_or_default()
}

pub(super) fn addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    ingress(service)
        .iter()
        .filter_map(|entry| meant_ip(entry.ip.as_deref()?))
}
