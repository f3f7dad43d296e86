//! The route table that requests read. Invariant: it is immutable; an update makes a new one that shares the rest.

use std::sync::Arc;

use corten_api::rules::gateway::objects::Field;
use http::request::Parts;
use imbl::HashMap;

use super::backend::Backend;
use super::tls::KeyPair;
use crate::model::{Host, Match, Route, Update};
use crate::path::has_parameter;

#[derive(Clone, Default)]
pub(super) struct Table {
    ports: std::collections::BTreeMap<u16, Hosts>,
    pub(super) backends: HashMap<String, Arc<Backend>>,
    certificates: HashMap<String, Arc<KeyPair>>,
}

#[derive(Clone, Default)]
struct Hosts {
    /// Exact names, suffixes and the empty pattern.
    by_pattern: HashMap<String, Arc<Host>>,
    /// The patterns `*.x`, by `.x`, so that a lookup needs no allocation.
    by_parent: HashMap<String, Arc<Host>>,
}

impl Table {
    pub(super) fn updated(&self, update: Update) -> Self {
        let mut new = if update.is_complete {
            Self::default()
        } else {
            self.clone()
        };
        for ((port, pattern), host) in update.hosts {
            let hosts = new.ports.entry(port).or_default();
            match pattern.strip_prefix('*') {
                Some(parent) => set(&mut hosts.by_parent, parent.to_owned(), host),
                None => set(&mut hosts.by_pattern, pattern, host),
            }
        }
        for (key, spec) in update.backends {
            let backend = spec.map(|spec| {
                Arc::new(Backend::new(
                    &spec,
                    self.backends.get(&key).map(Arc::as_ref),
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
            // A restarted proxy does not know the last valid version of a Secret that is now broken.
            let hosts = new
                .ports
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

    /// The route for a request. `host` is in lower case and `path` is decoded.
    pub(super) fn route(
        &self,
        port: u16,
        host: &str,
        path: &[u8],
        request: &Parts,
    ) -> Option<&Route> {
        for host in self.ports.get(&port)?.matching(host) {
            let route = host
                .routes
                .iter()
                .find(|route| holds(&route.matches, path, request));
            if route.is_some() || host.is_exclusive {
                return route;
            }
        }
        None
    }

    pub(super) fn certificate(&self, port: u16, name: &str) -> Option<&Arc<KeyPair>> {
        self.ports
            .get(&port)?
            .matching(name)
            .find_map(|host| self.certificates.get(host.certificate.as_ref()?))
    }

    pub(super) fn close_idle(&self) {
        self.backends
            .values()
            .for_each(|backend| backend.close_idle());
    }
}

impl Hosts {
    /// The most exact first.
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

fn holds(matches: &Match, path: &[u8], request: &Parts) -> bool {
    let has_header = |it: &Field| {
        request
            .headers
            .get(&it.name)
            .is_some_and(|value| *value == *it.value)
    };
    let has_query =
        |it: &Field| has_parameter(request.uri.query().unwrap_or_default(), &it.name, &it.value);
    path.strip_prefix(matches.path.as_bytes())
        .is_some_and(|rest| rest.is_empty() || (!matches.is_exact && rest[0] == b'/'))
        && matches
            .method
            .as_ref()
            .is_none_or(|method| method == request.method.as_str())
        && matches.headers.iter().all(has_header)
        && matches.query.iter().all(has_query)
}

fn set<V: Clone>(map: &mut HashMap<String, V>, key: String, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
