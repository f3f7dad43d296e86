//! The route table that the requests of the ingress are matched against. Invariant: a table is immutable. An update
//! makes a new table that shares the unchanged parts.

use std::hash::Hash;
use std::sync::Arc;

use corten_base::tls::external::Bundle;
use corten_ingress_config::htpasswd::Users;
use corten_ingress_config::model::{
    Action, Budget, BundleKey, Frontend, Host, Match, Route, Settings, Update,
};
use corten_ingress_config::path::parameter;
use http::StatusCode;
use http::request::Parts;
use imbl::HashMap;

use super::backend::Backend;
use super::meter::{Holder, Meters};
use super::tls::KeyPair;

/// The length of the path of one request to the ingress, without its query.
///
/// Beyond this limit, the request gets 414.
///
/// This is nginx's default limit for the request line.
const PATH_BYTES_MAX: usize = 8 << 10;
/// The cost of each byte of a query in which a parameter is looked up, in the steps of a [`Budget`].
const QUERY_STEPS: usize = 128;

#[derive(Clone, Default)]
pub(super) struct Table {
    pub(super) settings: Arc<Settings>,
    frontends: imbl::OrdMap<Frontend, Hosts>,
    pub(super) backends: HashMap<String, Arc<Backend>>,
    certificates: HashMap<String, Arc<KeyPair>>,
    pub(super) users: HashMap<String, Arc<Users>>,
    ca_bundles: HashMap<BundleKey, Arc<Bundle>>,
}

#[derive(Clone, Default)]
struct Hosts {
    /// The hosts by pattern, for exact names, suffix patterns (`.x`) and the empty pattern that matches any host.
    by_pattern: HashMap<String, Arc<Host>>,
    /// The hosts with a wildcard pattern `*.x`, keyed by `.x` so that a lookup needs no allocation.
    by_parent: HashMap<String, Arc<Host>>,
}

impl Table {
    pub(super) fn updated(&self, update: Update, meters: &Arc<Meters>) -> Self {
        let mut new = if update.is_complete {
            Self::default()
        } else {
            self.clone()
        };
        for ((frontend, pattern), host) in update.hosts {
            let hosts = new.frontends.entry(frontend).or_default();
            match pattern.strip_prefix('*') {
                Some(parent) => set(&mut hosts.by_parent, parent.to_owned(), host),
                None => set(&mut hosts.by_pattern, pattern, host),
            }
            if hosts.by_parent.is_empty() && hosts.by_pattern.is_empty() {
                new.frontends.remove(&frontend);
            }
        }
        if let Some(settings) = update.settings {
            new.settings = settings;
        }
        for (key, users) in update.users {
            set(&mut new.users, key, users);
        }
        for (key, pem) in update.ca_bundles {
            let bundle = pem.map(|pem| Arc::new(Bundle::parse(pem.as_bytes())));
            set(&mut new.ca_bundles, key, bundle);
        }
        for (key, spec) in update.backends {
            let backend = spec.map(|spec| {
                let keys = spec
                    .verification
                    .iter()
                    .flat_map(|it| it.roots.iter().flatten());
                Arc::new(Backend::new(
                    &spec,
                    keys.filter_map(|it| new.ca_bundles.get(it).cloned())
                        .collect(),
                    self.backends.get(&key).map(Arc::as_ref),
                    meters,
                    &holder_of(&key),
                ))
            });
            set(&mut new.backends, key, backend);
        }
        for (key, pem) in update.certificates {
            match pem.map(|pem| KeyPair::load(&pem).map(Arc::new)).transpose() {
                Ok(pair) => set(&mut new.certificates, key, pair),
                Err(error) => tracing::warn!(secret = key, %error, "cannot load a certificate"),
            }
        }
        if update.is_complete {
            // An update that replaces the whole configuration may lack the certificate of a host's Secret, in which
            // case the previous certificate is kept. This happens when the Secret has become invalid and the proxy has
            // restarted, so that the proxy no longer knows the last valid version.
            let hosts = new
                .frontends
                .values()
                .flat_map(|it| it.by_pattern.values().chain(it.by_parent.values()));
            for (key, pair) in
                hosts.filter_map(|host| self.certificates.get_key_value(host.certificate.as_ref()?))
            {
                new.certificates
                    .entry(key.clone())
                    .or_insert_with(|| Arc::clone(pair));
            }
        }
        new
    }

    /// The routes of all hosts.
    pub(super) fn all_routes(&self) -> impl Iterator<Item = &Route> {
        let frontends = self.frontends.values();
        let hosts =
            frontends.flat_map(|hosts| hosts.by_pattern.values().chain(hosts.by_parent.values()));
        hosts.flat_map(|host| &host.routes).map(Arc::as_ref)
    }

    /// The route for a request. `host` is in lower case and `path` is decoded.
    pub(super) fn route(
        &self,
        frontend: Frontend,
        host: &str,
        path: &[u8],
        request: &Parts,
    ) -> Result<Option<&Arc<Route>>, StatusCode> {
        if request.uri.path().len() > PATH_BYTES_MAX {
            return Err(StatusCode::URI_TOO_LONG);
        }
        let mut budget = Budget::full();
        for route in self.routes(frontend, host).filter(|it| !is_tunnel(it)) {
            if holds(&route.matches, path, request, &mut budget) {
                return Ok(Some(route));
            }
            // If the matching budget is spent, the request is refused instead of trying further routes. A later route
            // may lead to the same backend without the restrictions of this route.
            if budget.is_spent() {
                return Err(StatusCode::SERVICE_UNAVAILABLE);
            }
        }
        Ok(None)
    }

    /// The TLSRoute that takes a connection with the SNI `name`. `None` if the connection is for HTTP routes.
    pub(super) fn tunnel(&self, frontend: Frontend, name: &str) -> Option<&Arc<Route>> {
        self.routes(frontend, name)
            .next()
            .filter(|it| is_tunnel(it))
    }

    /// The routes that may serve a host, the best first.
    fn routes<'a>(
        &'a self,
        frontend: Frontend,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<Route>> {
        let owners = self.settings.owners(name);
        let mut is_last = false;
        // Routes of namespaces that do not own the host name are filtered out. The proxy refuses their routes for the
        // name itself, but their wildcard routes would cover the name too.
        let is_allowed = move |route: &Arc<Route>| {
            owners
                .zip(route.source.as_ref())
                .is_none_or(|(owners, it)| owners.contains(&it.namespace))
        };
        self.hosts(frontend, name)
            .filter(move |host| {
                owners.is_none() || host.is_listener || host.routes.iter().any(is_allowed)
            })
            .take_while(move |host| !std::mem::replace(&mut is_last, host.is_exclusive))
            .flat_map(|host| &host.routes)
            .filter(move |route| is_allowed(route))
    }

    fn hosts<'a>(&'a self, frontend: Frontend, name: &str) -> impl Iterator<Item = &'a Arc<Host>> {
        self.frontends
            .get(&frontend)
            .into_iter()
            .flat_map(move |it| it.matching(name))
    }

    pub(super) fn serves(&self, frontend: Frontend) -> bool {
        self.frontends.contains_key(&frontend)
    }

    /// Whether a request for `host` on a connection with the SNI `server_name` must get 421 Misdirected Request.
    /// Browsers reuse a connection for all names in its certificate. That is refused if a new handshake for `host`
    /// would have a different result: another certificate, another listener, or a tunnel.
    pub(super) fn is_misdirected(&self, frontend: Frontend, server_name: &str, host: &str) -> bool {
        if server_name == host {
            return false;
        }
        let listener = |name| {
            self.hosts(frontend, name)
                .find(|it| it.is_exclusive)
                .filter(|it| it.is_listener)
        };
        self.tunnel(frontend, host).is_some()
            || listener(server_name)
                .zip(listener(host))
                .is_some_and(|(a, b)| !Arc::ptr_eq(a, b))
            || self
                .certificate(frontend, server_name)
                .is_some_and(|presented| {
                    !presented.covers(host)
                        && !self
                            .certificate(frontend, host)
                            .is_some_and(|own| Arc::ptr_eq(own, presented))
                })
    }

    /// The TLS certificate for the server name `name`, which is normally that of the most specific matching host.
    ///
    /// If the `host-owners` setting reserves the name for certain namespaces, wildcard hosts of other namespaces may
    /// still match it. In that case a certificate from a Secret in an owning namespace is preferred. A Gateway
    /// listener's certificate is preferred as well if the owners serve the name through a Gateway.
    pub(super) fn certificate(&self, frontend: Frontend, name: &str) -> Option<&Arc<KeyPair>> {
        let owners = self.settings.owners(name);
        let source = owners.and_then(|_| self.routes(frontend, name).next()?.source.as_ref());
        let uses_gateway = source.is_some_and(|it| it.kind != "Ingress");
        let mut most_exact = None;
        for host in self.hosts(frontend, name) {
            let key = host.certificate.as_deref().unwrap_or_default();
            let Some(pair) = self.certificates.get(key) else {
                continue;
            };
            let namespace = key.split('/').next().unwrap_or_default();
            if owners.is_none_or(|owners| {
                (owners.contains(namespace) || (uses_gateway && host.is_listener))
                    && pair.covers(name)
            }) {
                return Some(pair);
            }
            most_exact = most_exact.or(Some(pair));
        }
        most_exact
    }

    pub(super) fn close_idle(&self) {
        self.backends
            .values()
            .for_each(|backend| backend.close_idle());
    }
}

impl Hosts {
    /// The hosts whose pattern matches `name`, the most specific first.
    fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Arc<Host>> {
        let suffixes = || name.match_indices('.').map(|(at, _)| &name[at..]);
        let wildcard = suffixes()
            .take(1)
            .filter_map(|parent| self.by_parent.get(parent));
        let others = suffixes()
            .chain([""])
            .filter_map(|suffix| self.by_pattern.get(suffix));
        self.by_pattern
            .get(name)
            .into_iter()
            .chain(wildcard)
            .chain(others)
    }
}

/// Whom the connections to a backend are charged to. A backend's key begins with its namespace and a slash.
fn holder_of(key: &str) -> Holder {
    Holder::Namespace(key.split('/').next().unwrap_or_default().into())
}

fn is_tunnel(route: &Route) -> bool {
    matches!(route.action, Action::Tunnel { .. })
}

fn holds(matches: &Match, path: &[u8], request: &Parts, budget: &mut Budget) -> bool {
    matches.has_path(path, budget)
        && matches
            .method
            .as_ref()
            .is_none_or(|method| method == request.method.as_str())
        && matches.headers.iter().all(|(name, text)| {
            let value = request.headers.get(name);
            value.is_some_and(|it| text.matches(it.as_bytes(), budget))
        })
        && matches.query.iter().all(|(name, text)| {
            let query = request.uri.query().unwrap_or_default();
            budget.charge(query.len(), QUERY_STEPS)
                && parameter(query, name).is_some_and(|it| text.matches(&it, budget))
        })
}

fn set<K: Clone + Eq + Hash, V: Clone>(map: &mut HashMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
