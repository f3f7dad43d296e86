//! Turns Ingresses and Gateway API objects into one route table. Pure.
//!
//! Invariant: the result depends only on the objects, so all nodes route alike.

mod annotations;
pub(super) mod backends;
mod gateways;
mod guards;
mod ingresses;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::gateway::objects::{Gateway, GatewayClass, HttpRoute, ReferenceGrant};
use corten_api::rules::selector::LabelMap;
use corten_api::rules::{gateway, ingress};
use corten_client::ObjectName;
use corten_ingress::model::{Certificates, Host, HostKey, Ports, Route};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::networking::v1::Ingress;

use self::backends::ServiceRef;

/// The inputs of the table, in any order.
#[derive(Default)]
pub(super) struct Objects {
    /// Only those whose class is the built-in ingress's.
    pub(super) ingresses: Vec<Arc<Ingress>>,
    pub(super) gateway_classes: Vec<Arc<GatewayClass>>,
    pub(super) gateways: Vec<Arc<Gateway>>,
    pub(super) routes: Vec<Arc<HttpRoute>>,
    pub(super) grants: Vec<Arc<ReferenceGrant>>,
    /// The labels of the namespaces that have routes.
    pub(super) namespaces: BTreeMap<String, LabelMap>,
}

#[derive(Default)]
pub(super) struct Routes {
    pub(super) ports: Ports,
    pub(super) hosts: Arc<BTreeMap<HostKey, Arc<Host>>>,
    /// By the keys that routes use.
    pub(super) services: BTreeMap<String, ServiceRef>,
    /// Who gets an event when something is missing.
    pub(super) needs: Vec<(Owner, Need)>,
    pub(super) warnings: Vec<Warning>,
}

/// The Ingress or Gateway that an event is about.
pub(super) type Owner = Arc<ObjectReference>;

pub(super) enum Need {
    Port(u16),
    /// `namespace/name`.
    Secret(String),
    /// A key of [`Routes::services`].
    Service(String),
}

#[derive(Clone)]
pub(super) struct Warning {
    pub(super) owner: Owner,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

#[derive(Default)]
struct Builder {
    result: Routes,
    /// Each host with its unsorted routes. A route of higher rank wins, whatever its path.
    hosts: BTreeMap<HostKey, (Host, Vec<(usize, Route)>)>,
}

/// The rank of an Ingress's default backend.
const RANK_DEFAULT: usize = 0;

impl Objects {
    /// The Secrets that [`Objects::build`] needs.
    pub(super) fn secrets(&self) -> BTreeSet<ObjectName> {
        let gateways = gateway::resolve(&self.gateway_classes, &self.gateways, &self.grants);
        let of_ingresses = self
            .ingresses
            .iter()
            .flat_map(|it| ingress::secrets_of(it).map(|name| (it.metadata.namespace(), name)));
        let all = gateways
            .iter()
            .flat_map(gateway::Resolved::secrets)
            .chain(of_ingresses);
        all.map(|(namespace, name)| ObjectName::new(namespace, name))
            .collect()
    }

    pub(super) fn build(&self, certificates: &Certificates) -> Routes {
        let mut builder = Builder::default();
        ingresses::add(&mut builder, &self.ingresses, certificates);
        gateways::add(&mut builder, self);
        let hosts = builder
            .hosts
            .into_iter()
            .map(|(key, (mut host, mut routes))| {
                // An exact path that matches is never shorter than a prefix that does, so this order serves both APIs.
                // The sort is stable, and older objects were added first.
                routes.sort_by_key(|(rank, Route { matches: it, .. })| {
                    Reverse((
                        *rank,
                        it.is_exact,
                        it.path.len(),
                        it.method.is_some(),
                        it.headers.len(),
                        it.query.len(),
                    ))
                });
                host.routes = routes.into_iter().map(|(_, route)| route).collect();
                (key, Arc::new(host))
            });
        Routes {
            hosts: Arc::new(hosts.collect()),
            ..builder.result
        }
    }
}

impl Builder {
    fn host(&mut self, port: u16, pattern: &str) -> &mut Host {
        &mut self.hosts.entry((port, pattern.to_owned())).or_default().0
    }

    fn route(&mut self, port: u16, pattern: &str, rank: usize, route: Route) {
        self.hosts
            .entry((port, pattern.to_owned()))
            .or_default()
            .1
            .push((rank, route));
    }

    fn port(&mut self, owner: &Owner, port: u16, tls: bool) {
        self.result.ports.insert(port, tls);
        self.need(owner, Need::Port(port));
    }

    /// Returns the backend's key.
    fn service(&mut self, service: ServiceRef) -> String {
        let key = service.key();
        self.result.services.insert(key.clone(), service);
        key
    }

    fn need(&mut self, owner: &Owner, need: Need) {
        self.result.needs.push((Arc::clone(owner), need));
    }

    fn warn(&mut self, owner: &Owner, reason: &'static str, message: String) {
        self.result.warnings.push(Warning {
            owner: Arc::clone(owner),
            reason,
            message,
        });
    }
}

/// The rank of a route by its own host name: exact, then the longest wildcard, then none.
fn rank(hostname: &str) -> usize {
    if hostname.is_empty() || hostname.starts_with('*') {
        RANK_DEFAULT + 1 + hostname.len()
    } else {
        usize::MAX
    }
}
