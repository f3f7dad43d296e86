//! Turns Ingresses and Gateway API objects into one route table. Pure.
//!
//! The table is built in two steps. Each changed object is first read on its own. Then the routes of each host pattern
//! that the object touches are merged.
//!
//! Invariant: the result depends only on the objects, so all nodes route alike.

mod access;
mod annotations;
pub mod backends;
mod budget;
pub mod external_names;
mod gateways;
mod guards;
mod ingresses;
pub mod lookup;
mod paths;
mod rules;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::rules::gateway::route::{Route as GatewayRoute, RouteKind};
use corten_api::rules::ingress::htpasswd_secret;
use corten_api::rules::{MetaExt, gateway};
use corten_client::ObjectName;
use corten_ingress_config::model::{
    Frontend, Host, HostKey, Match, Ports, Route, Settings, Source,
};
use imbl::OrdMap;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use self::backends::ServiceRef;
use self::budget::Budget;
use super::index::Index;
use super::inputs::{Content, Inputs};
use super::sources::Sources;
use crate::shares::Claim;

#[derive(Default)]
pub struct Routes {
    pub ports: Ports,
    pub hosts: OrdMap<HostKey, Arc<Host>>,
    /// The Service ports that routes forward to, by the backend key that the routes use.
    pub services: BTreeMap<String, ServiceRef>,
    pub parts: BTreeMap<PartKey, Part>,
    pub needs: Index<PartKey, Need>,
    /// The namespaces that each route names for its backends.
    pub backend_namespaces: Index<PartKey, String>,
    /// The Gateways that each route names, whether they exist or not.
    parents: Index<PartKey, ObjectName>,
    /// The version of each Gateway from which the routes that attach to it were last built.
    gateways: BTreeMap<ObjectName, gateways::Version>,
    /// The host patterns that each object touches.
    patterns: Index<PartKey, String>,
    /// For each host pattern, its keys in `hosts`, one for each frontend.
    host_keys: Index<String, HostKey>,
    /// The Ingresses that have a default backend, by time of creation.
    defaults: Index<PartKey, Option<Time>>,
    budget: Budget,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartKey {
    Ingress(ObjectName),
    /// The part of the route table with the listeners of all Gateways. They are built together, because they compete
    /// for ports.
    Gateways,
    Route(RouteKind, ObjectName),
    TlsPolicy(ObjectName),
    /// The part for the ingress's settings ConfigMap. It adds no routes, and exists only for the warnings about invalid
    /// settings.
    Settings,
    Pattern(String),
}

/// What one object or one host pattern adds to the ingress's route table. A part is always rebuilt as a whole.
#[derive(Default)]
pub struct Part {
    /// The ports, Services, Secrets and ConfigMaps that this part needs. Each comes with the object, if any, that gets
    /// an event when it is missing.
    pub needs: Vec<(Option<Owner>, Need)>,
    pub warnings: Vec<Warning>,
    ports: Vec<(u16, bool)>,
    /// The Gateways that this route names as its parents. They are entered into the index `parents` of [`Routes`].
    parents: Vec<ObjectName>,
    backend_namespaces: Vec<String>,
    services: Vec<(String, ServiceRef)>,
    /// The hosts and routes that this part adds, by host pattern and then by frontend.
    hosts: BTreeMap<String, BTreeMap<Frontend, Unsorted>>,
    created: Option<Time>,
    /// What the object asks of the budget for all routes, whether it gets that or not.
    claim: Option<Claim>,
    /// Whether this part is from an Ingress whose default backend may serve any host.
    has_default: bool,
    /// Whether the certificate of this host was chosen only because a wildcard name in an Ingress's TLS entry matches
    /// the host. If so, the certificate of a Gateway listener for the host replaces it.
    has_wildcard_offer: bool,
    /// The parsed Ingress that this part is from, if any. An Ingress's routes depend on other Ingresses, so they are
    /// built only when each host pattern is merged.
    ingress: Option<Box<ingresses::Source>>,
}

/// A host whose routes are not sorted yet, with the rank of each route. A route of higher rank takes precedence,
/// whatever its path.
type Unsorted = (Host, Vec<(usize, Arc<Route>)>);

/// What a call of [`Routes::update`] has changed in the route table.
#[derive(Default)]
pub struct Rebuilt {
    pub parts: Vec<PartKey>,
    /// The ports, Services, Secrets and ConfigMaps that may have begun or ceased to be needed.
    pub needs: BTreeSet<Need>,
}

/// The Ingress or Gateway that an event is about.
pub type Owner = Arc<ObjectReference>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    Port(u16),
    Content(Content, ObjectName),
    /// A route needs the Service port with this key in [`Routes::services`].
    Service(String),
}

#[derive(Clone)]
pub struct Warning {
    pub owner: Owner,
    pub reason: &'static str,
    pub message: String,
}

/// The rank of the route to an Ingress's default backend. It is the lowest rank, so every other route takes precedence.
const RANK_DEFAULT: usize = 0;

impl Routes {
    /// Creates an empty route table whose routes may cost `bytes_max` in place of the default budget.
    pub fn with_budget(bytes_max: usize) -> Self {
        Self {
            budget: Budget::new(bytes_max),
            ..Self::default()
        }
    }

    /// The keys of all objects that are in the table or may belong there.
    pub fn all_objects(&self, sources: &Sources) -> BTreeSet<PartKey> {
        let mut keys = BTreeSet::from([PartKey::Gateways, PartKey::Settings]);
        keys.extend(
            self.parts
                .keys()
                .filter(|key| !matches!(key, PartKey::Pattern(_)))
                .cloned(),
        );
        keys.extend(
            sources
                .ingresses
                .list()
                .iter()
                .map(|it| PartKey::Ingress(ObjectName::of(&**it))),
        );
        keys.extend(sources.routes(None).iter().map(PartKey::of));
        let policies = sources.tls_policies.list();
        keys.extend(
            policies
                .iter()
                .map(|it| PartKey::TlsPolicy(ObjectName::of(&**it))),
        );
        keys
    }

    /// Rebuilds the parts of the route table that depend on the changed `objects`. If `sources` is `None`, the objects
    /// are removed from the table.
    pub fn update(
        &mut self,
        objects: BTreeSet<PartKey>,
        sources: Option<&Sources>,
        inputs: &Inputs,
    ) -> Rebuilt {
        let mut rebuilt = Rebuilt::default();
        let mut patterns = self.read(objects, sources, inputs, &mut rebuilt);
        // The objects that are pushed out of the budget, or let back in, are read again before any host is merged. If one
        // of them has changed meanwhile, the update for that change divides the budget once more.
        let moved = self.budget.shares.divide();
        patterns.extend(self.read(moved, sources, inputs, &mut rebuilt));
        for pattern in patterns {
            self.rebuild(pattern, inputs, &mut rebuilt);
        }
        rebuilt
    }

    /// Rebuilds the parts of the `objects` themselves, and returns the host patterns that must be merged again.
    fn read(
        &mut self,
        mut objects: BTreeSet<PartKey>,
        sources: Option<&Sources>,
        inputs: &Inputs,
        rebuilt: &mut Rebuilt,
    ) -> BTreeSet<String> {
        let needs_gateways = objects
            .iter()
            .any(|key| !matches!(key, PartKey::Ingress(_) | PartKey::TlsPolicy(_)));
        let (classes, gateways, grants) = sources
            .filter(|_| needs_gateways)
            .map(|sources| {
                (
                    sources.gateway_classes.list(),
                    sources.gateways.list(),
                    sources.grants.list(),
                )
            })
            .unwrap_or_default();
        let gateways = gateways::resolve(&classes, &gateways, &grants, sources);
        if needs_gateways {
            objects.extend(self.set_gateways(&gateways));
        }
        let old_default = self.oldest_default().map(|it| Arc::clone(&it.ingress));
        let is_default_stale = old_default
            .as_ref()
            .is_some_and(|it| has_stale_guards(it, &objects));
        let mut patterns = BTreeSet::new();
        for key in objects {
            let is_cut = self.budget.shares.is_cut(&key);
            let mut part = sources.and_then(|sources| match &key {
                PartKey::Ingress(name) => ingresses::part(&sources.ingress(name)?, inputs, is_cut),
                PartKey::Gateways => Some(gateways::listeners(&gateways, &inputs.settings)),
                PartKey::Route(kind, name) => Some(gateways::route(
                    &sources.route(*kind, name)?,
                    sources,
                    &gateways,
                    &grants,
                    &inputs.settings,
                    is_cut,
                )),
                PartKey::TlsPolicy(name) => {
                    Some(gateways::policy(&*sources.tls_policies.get_named(name)?))
                }
                PartKey::Settings => Some(settings(sources.settings.list().first()?)),
                PartKey::Pattern(_) => None,
            });
            let claim = part.as_mut().and_then(|part| part.claim.take());
            self.budget.shares.set(&key, claim);
            patterns.extend(self.set_patterns(&key, part.as_ref()));
            let default = part
                .as_ref()
                .filter(|it| it.has_default)
                .map(|it| it.created.clone());
            self.defaults.set(&key, default);
            self.replace(key, part, rebuilt);
        }
        let new_default = self.oldest_default().map(|it| Arc::as_ptr(&it.ingress));
        if is_default_stale || old_default.as_ref().map(Arc::as_ptr) != new_default {
            patterns.extend(self.patterns.by_value().keys().cloned());
            patterns.insert(String::new());
        }
        patterns
    }

    fn rebuild(&mut self, pattern: String, inputs: &Inputs, rebuilt: &mut Rebuilt) {
        let mut part = self.merge(&pattern, inputs);
        let hosts = std::mem::take(&mut part.hosts)
            .remove(&pattern)
            .unwrap_or_default();
        let part = (!hosts.is_empty() || !part.warnings.is_empty()).then_some(part);
        for key in self.host_keys.set(
            &pattern,
            hosts.keys().map(|frontend| (*frontend, pattern.clone())),
        ) {
            self.hosts.remove(&key);
        }
        for (frontend, host) in hosts {
            self.hosts
                .insert((frontend, pattern.clone()), Arc::new(sorted(host)));
        }
        self.replace(PartKey::Pattern(pattern), part, rebuilt);
    }

    /// Records the current versions of all Gateways. Returns the keys of the routes that name a Gateway that has
    /// changed.
    fn set_gateways(&mut self, resolved: &[gateway::Resolved<'_>]) -> Vec<PartKey> {
        let new = resolved
            .iter()
            .map(|it| (ObjectName::of(it.gateway), gateways::version(it)));
        let old = std::mem::replace(&mut self.gateways, new.collect());
        let names = old.keys().chain(self.gateways.keys());
        names
            .filter(|name| old.get(*name) != self.gateways.get(*name))
            .flat_map(|name| self.parents.keys_of(name).cloned())
            .collect()
    }

    /// Records which host patterns the object `key` touches with its new `part`. Returns the patterns that must be
    /// merged again.
    fn set_patterns(&mut self, key: &PartKey, part: Option<&Part>) -> Vec<String> {
        let both = [self.parts.get(key), part];
        let all = || both.iter().flatten().flat_map(|it| it.hosts.keys());
        // A host pattern that the Gateways' listeners touch is merged again only if their entries in `hosts` have
        // changed, because listeners add nothing else to a pattern. For any other object, all its patterns are merged
        // again.
        let has_changed = |pattern: &&String| {
            let [old, new] = both.map(|part| part?.hosts.get(*pattern));
            *key != PartKey::Gateways || old != new
        };
        let changed = all().filter(has_changed).cloned().collect();
        self.patterns
            .set(key, part.iter().flat_map(|it| it.hosts.keys().cloned()));
        changed
    }

    fn oldest_default(&self) -> Option<&ingresses::Source> {
        let key = self.defaults.by_value().values().next()?.first()?;
        self.parts.get(key)?.ingress.as_deref()
    }

    fn merge(&self, pattern: &String, inputs: &Inputs) -> Part {
        let mut parts: Vec<&Part> = self
            .patterns
            .keys_of(pattern)
            .filter_map(|key| self.parts.get(key))
            .collect();
        // The sort is stable, so objects with the same creation time stay in the order of their names.
        parts.sort_by_key(|&part| &part.created);
        let ingresses: Vec<_> = parts
            .iter()
            .filter_map(|it| it.ingress.as_deref())
            .collect();
        let mut merged = ingresses::merge(pattern, &ingresses, self.oldest_default(), inputs);
        let mut is_replaceable = merged.has_wildcard_offer;
        for (frontend, (host, routes)) in parts
            .iter()
            .filter_map(|it| it.hosts.get(pattern))
            .flatten()
        {
            let (into, all_routes) = merged.entry(*frontend, pattern);
            into.is_exclusive |= host.is_exclusive;
            into.is_listener |= host.is_listener;
            if into.certificate.is_none()
                || (host.certificate.is_some() && std::mem::take(&mut is_replaceable))
            {
                into.certificate.clone_from(&host.certificate);
            }
            all_routes.extend_from_slice(routes);
        }
        merged
    }

    fn replace(&mut self, key: PartKey, part: Option<Part>, rebuilt: &mut Rebuilt) {
        let needs = part
            .iter()
            .flat_map(|it| &it.needs)
            .map(|(_, need)| need.clone());
        for need in self.needs.set(&key, needs) {
            // The loop gets both the ports and Services that are no longer needed and those that have just become
            // needed. All of them are removed from the table here, and the newly needed ones are added from the new
            // part afterwards.
            match &need {
                Need::Port(port) => drop(self.ports.remove(port)),
                Need::Service(key) => drop(self.services.remove(key)),
                Need::Content(..) => {}
            }
            rebuilt.needs.insert(need);
        }
        let parents = part.iter().flat_map(|it| it.parents.iter().cloned());
        self.parents.set(&key, parents);
        let namespaces = part.iter().flat_map(|it| &it.backend_namespaces);
        self.backend_namespaces.set(&key, namespaces.cloned());
        if let Some(mut part) = part {
            self.ports.extend(std::mem::take(&mut part.ports));
            self.services.extend(std::mem::take(&mut part.services));
            self.parts.insert(key.clone(), part);
        } else {
            self.parts.remove(&key);
        }
        rebuilt.parts.push(key);
    }
}

impl PartKey {
    pub fn of(route: &GatewayRoute) -> Self {
        Self::Route(
            route.kind(),
            ObjectName::new(route.metadata().namespace(), route.metadata().name()),
        )
    }
}

impl Part {
    fn entry(&mut self, frontend: Frontend, pattern: &str) -> &mut Unsorted {
        self.hosts
            .entry(pattern.to_owned())
            .or_default()
            .entry(frontend)
            .or_default()
    }

    fn host(&mut self, frontend: Frontend, pattern: &str) -> &mut Host {
        &mut self.entry(frontend, pattern).0
    }

    fn route(&mut self, frontend: Frontend, pattern: &str, rank: usize, route: Arc<Route>) {
        self.entry(frontend, pattern).1.push((rank, route));
    }

    fn port(&mut self, owner: &Owner, port: u16, tls: bool) {
        self.ports.push((port, tls));
        self.need(Some(owner), Need::Port(port));
    }

    /// Records that this part needs a Service port as a backend, and returns the backend's key.
    fn service(&mut self, owner: Option<&Owner>, service: ServiceRef) -> String {
        let key = service.key();
        self.services.push((key.clone(), service));
        self.need(owner, Need::Service(key.clone()));
        key
    }

    fn need(&mut self, owner: Option<&Owner>, need: Need) {
        self.needs.push((owner.cloned(), need));
    }

    /// Whether the namespace of `owner` may have routes for the host pattern. If not, `owner` gets a warning.
    fn may_use(&mut self, owner: &Owner, settings: &Settings, pattern: &str) -> bool {
        let namespace = owner.namespace.as_deref().unwrap_or_default();
        let is_allowed = settings.allows(pattern, namespace);
        if !is_allowed {
            let host = if pattern.is_empty() { "*" } else { pattern };
            self.warn(owner, "HostNotAllowed", format!("{host} is not served: the setting host-owners does not give it to the namespace {namespace}"));
        }
        is_allowed
    }

    fn warn(&mut self, owner: &Owner, reason: &'static str, message: String) {
        self.warnings.push(Warning {
            owner: Arc::clone(owner),
            reason,
            message,
        });
    }
}

/// The reasons and messages of the warning events for everything that keeps `ingress` from being served as written,
/// except for problems with its Services and Secrets. `served` are all Ingresses of the built-in classes, including
/// `ingress`, oldest first.
pub fn review(
    ingress: &Arc<Ingress>,
    served: &[Arc<Ingress>],
    settings: Option<&ConfigMap>,
) -> Vec<(&'static str, String)> {
    let inputs = Inputs {
        settings: Arc::new(super::settings::parse(settings).0),
        ..Inputs::default()
    };
    let Some(Part {
        mut warnings,
        hosts,
        ..
    }) = ingresses::part(ingress, &inputs, false)
    else {
        return Vec::new();
    };
    let others = served
        .iter()
        .filter(|other| ingresses::hosts(other).any(|it| hosts.contains_key(it)));
    let others = Vec::from_iter(others.filter_map(|other| ingresses::part(other, &inputs, false)));
    for host in hosts.keys() {
        let rivals = others.iter().filter(|it| it.hosts.contains_key(host));
        let rivals = rivals.filter_map(|it| it.ingress.as_deref());
        let rivals = Vec::from_iter(
            rivals.filter(|rival| ingresses::hosts(&rival.ingress).any(|served| served == host)),
        );
        warnings.extend(ingresses::merge(host, &rivals, None, &inputs).warnings);
    }
    let own = corten_client::object::reference(&**ingress);
    let warnings = warnings.into_iter().filter(|it| *it.owner == own);
    warnings.map(|it| (it.reason, it.message)).collect()
}

fn settings(map: &ConfigMap) -> Part {
    let mut part = Part::default();
    let owner = Arc::new(corten_client::object::reference(map));
    for error in super::settings::parse(Some(map)).1 {
        part.warn(&owner, "InvalidIngressSettings", error);
    }
    part
}

fn source_of(owner: &Owner) -> Arc<Source> {
    let [kind, namespace, name] =
        [&owner.kind, &owner.namespace, &owner.name].map(|it| it.clone().unwrap_or_default());
    Arc::new(Source {
        kind,
        namespace,
        name,
    })
}

/// Whether the access restrictions of an Ingress's routes may have changed although the Ingress object has not. That
/// happens when the ingress settings or the users in its `htpasswd` Secret change.
fn has_stale_guards(ingress: &Ingress, changed: &BTreeSet<PartKey>) -> bool {
    changed.contains(&PartKey::Settings)
        || htpasswd_secret(&ingress.metadata).is_some()
            && changed.contains(&PartKey::Ingress(ObjectName::of(ingress)))
}

fn sorted((mut host, mut routes): Unsorted) -> Host {
    // The sort is stable, and the routes of older objects were added first.
    routes.sort_by_cached_key(|(rank, route)| order(*rank, &route.matches));
    host.routes = routes.into_iter().map(|(_, route)| route).collect();
    host
}

/// The key by which the routes of one host are tried, the lowest first. `rank` comes from [`rank`].
fn order(rank: usize, matches: &Match) -> impl Ord + use<> {
    // An exact path that matches a request is never shorter than a prefix that matches it, so this order satisfies both
    // the Ingress API and the Gateway API.
    Reverse((
        rank,
        matches.is_exact,
        matches.path.len(),
        // Regular expressions of the same length are ordered by their text, as in ingress-nginx.
        matches.path.clone(),
        matches.method.is_some(),
        matches.headers.len(),
        matches.query.len(),
    ))
}

/// The rank of a route according to its own host name. An exact name ranks highest, then wildcards by their length,
/// then routes without a host name.
fn rank(hostname: &str) -> usize {
    if hostname.is_empty() || hostname.starts_with('*') {
        RANK_DEFAULT + 1 + hostname.len()
    } else {
        usize::MAX
    }
}
