//! The routes of Gateways and their HTTPRoutes. Listeners with the same port and host name are merged.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::gateway::objects::{
    self, Field, HttpRoute, Listener, Reference, ReferenceGrant, Rule,
};
use corten_api::rules::gateway::{self, Resolved, ResolvedListener, covers};
use corten_api::rules::selector::LabelMap;
use corten_client::ObjectName;
use corten_client::object::reference;
use corten_ingress::model::{Action, Forward, Limits, Match, Route};
use jiff::SignedDuration;
use k8s_openapi::api::networking::v1::ServiceBackendPort;

use super::backends::ServiceRef;
use super::{Need, Part, rank};

/// All that routes depend on in a Gateway: its UID, its generation, and whether each listener is served.
pub(super) type Version = (Option<String>, Option<i64>, Vec<bool>);

pub(super) fn version(resolved: &Resolved<'_>) -> Version {
    let metadata = &resolved.gateway.metadata;
    let served = resolved.listeners.iter().map(is_served).collect();
    (metadata.uid.clone(), metadata.generation, served)
}

pub(super) fn listeners(gateways: &[Resolved<'_>]) -> Part {
    let mut part = Part::default();
    for resolved in gateways {
        for (namespace, name) in resolved.secrets() {
            part.need(None, Need::Secret(ObjectName::new(namespace, name)));
        }
        let owner = Arc::new(reference(resolved.gateway));
        for listener in resolved.listeners.iter().filter(|it| is_served(it)) {
            let spec = listener.spec;
            part.port(&owner, spec.port, spec.protocol == "HTTPS");
            let host = part.host(spec.port, pattern(&spec.hostname));
            host.is_exclusive = true;
            if let Ok(Some((namespace, name))) = listener.secret {
                host.certificate
                    .get_or_insert(format!("{namespace}/{name}"));
            }
        }
    }
    part
}

/// `labels` are those of the route's namespace.
pub(super) fn route(
    route: &HttpRoute,
    labels: Option<&LabelMap>,
    gateways: &[Resolved<'_>],
    grants: &[Arc<ReferenceGrant>],
) -> Part {
    let parent = |it: &Reference| {
        let namespace = it.namespace.as_deref();
        ObjectName::new(
            namespace.unwrap_or(route.metadata.namespace()),
            it.name.as_str(),
        )
    };
    let backends = route.spec.rules.iter().flat_map(|it| &it.backend_refs);
    let mut part = Part {
        created: route.metadata.creation_timestamp.clone(),
        parents: route.spec.parent_refs.iter().map(parent).collect(),
        backend_namespaces: backends
            .filter_map(|it| it.reference.namespace.clone())
            .collect(),
        ..Part::default()
    };
    let mut places = BTreeSet::new();
    for resolved in gateways {
        let attached = route
            .spec
            .parent_refs
            .iter()
            .filter_map(|parent| resolved.attach(route, parent, labels)?.ok());
        for listener in attached
            .flatten()
            .map(|index| &resolved.listeners[index])
            .filter(|it| is_served(it))
        {
            let names = listener
                .spec
                .hostnames(route)
                .filter(|(_, name)| !is_shadowed(resolved, listener.spec, name));
            places.extend(names.map(|(own, name)| (listener.spec.port, pattern(name), rank(own))));
        }
    }
    for rule in route.spec.rules.iter().filter(|_| !places.is_empty()) {
        let action = action(&mut part, grants, route, rule);
        for matches in rule
            .matches
            .iter()
            .map(matches)
            .chain(rule.matches.is_empty().then(Match::default))
        {
            let route = Route {
                matches,
                allowed: None,
                action: action.clone(),
            };
            for &(port, pattern, rank) in &places {
                part.route(port, pattern, rank, route.clone());
            }
        }
    }
    part
}

fn is_served(listener: &ResolvedListener<'_>) -> bool {
    listener.accepted.is_ok() && listener.secret.is_ok()
}

/// Whether a more exact listener of the same Gateway receives the requests for `name`.
fn is_shadowed(gateway: &Resolved<'_>, listener: &Listener, name: &str) -> bool {
    let mut others = gateway
        .listeners
        .iter()
        .map(|it| it.spec)
        .filter(|it| it.port == listener.port);
    others.any(|other| {
        rank(&other.hostname) > rank(&listener.hostname) && covers(&other.hostname, name)
    })
}

/// The Gateway API's wildcard stands for one or more labels.
fn pattern(hostname: &str) -> &str {
    hostname.trim_start_matches('*')
}

fn matches(spec: &objects::Match) -> Match {
    // Of names that differ only in case, the first counts.
    let mut seen = BTreeSet::new();
    let is_first = |field: &&Field| seen.insert(field.name.to_ascii_lowercase());
    Match {
        method: spec.method.clone(),
        headers: spec.headers.iter().filter(is_first).cloned().collect(),
        query: spec.query_params.clone(),
        ..Match::path(&spec.path.value, spec.path.r#type == "Exact")
    }
}

fn action(
    part: &mut Part,
    grants: &[Arc<ReferenceGrant>],
    route: &HttpRoute,
    rule: &Rule,
) -> Action {
    let filters = || rule.filters.iter();
    if let Some(redirect) = filters().find_map(|it| it.request_redirect.clone()) {
        return Action::Redirect(redirect);
    }
    let backends = rule.backend_refs.iter().map(|backend| {
        let service = gateway::service_of(route, &backend.reference, grants);
        let key = service.map(|(namespace, name)| {
            part.service(
                None,
                ServiceRef {
                    name: ObjectName::new(namespace, name),
                    port: ServiceBackendPort {
                        name: None,
                        number: backend.reference.port.map(i32::from),
                    },
                    protocol: None,
                    must_exist: true,
                },
            )
        });
        (backend.weight.unwrap_or(1), key.unwrap_or_default())
    });
    let timeouts = rule
        .timeouts
        .values()
        .filter_map(|text| text.parse::<SignedDuration>().ok());
    let timeout = timeouts
        .map(|it| {
            if it.is_zero() {
                Limits::TIMEOUT_MAX
            } else {
                it.unsigned_abs().min(Limits::TIMEOUT_MAX)
            }
        })
        .min();
    Action::Forward(Arc::new(Forward {
        backends: backends.collect(),
        rewrite: filters()
            .find_map(|it| it.url_rewrite.clone())
            .unwrap_or_default(),
        request_headers: filters()
            .find_map(|it| it.request_header_modifier.clone())
            .unwrap_or_default(),
        response_headers: filters()
            .find_map(|it| it.response_header_modifier.clone())
            .unwrap_or_default(),
        limits: timeout.map_or_else(Limits::default, |read| Limits {
            read,
            send: read,
            ..Limits::default()
        }),
    }))
}
