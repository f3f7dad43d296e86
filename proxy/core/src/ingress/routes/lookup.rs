//! Finds the Ingress or HTTPRoute that serves one URL, for `corten why`. It builds the routes of that URL's host as the proxy does.

use std::sync::Arc;

use corten_api::rules::gateway::covers;
use corten_api::rules::gateway::objects::HttpRoute;
use corten_ingress_config::model::{Action, Budget, Route};
use corten_ingress_config::path;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::Ingress;

use super::backends::ServiceRef;
use super::{ingresses, order, rank, rules, sorted};
use crate::ingress::inputs::Inputs;
use crate::ingress::settings;

/// The route that takes a request, and the Service port to which it forwards.
pub struct Routed {
    pub route: Arc<Route>,
    /// `None` if the ingress answers the request itself.
    pub backend: Option<ServiceRef>,
}

/// Routes a request for `host`, which is in lower case, and `path`. `served` are the Ingresses of the built-in class,
/// the oldest first. `None` if the ingress would answer 404.
pub fn lookup(
    served: &[Arc<Ingress>],
    settings: Option<&ConfigMap>,
    host: &str,
    path: &str,
) -> Option<Routed> {
    let inputs = Inputs {
        settings: Arc::new(settings::parse(settings).0),
        ..Inputs::default()
    };
    let parts = Vec::from_iter(
        served
            .iter()
            .filter_map(|it| ingresses::part(it, &inputs, false)),
    );
    let with_default = parts.iter().find(|it| it.has_default);
    let oldest_default = with_default.and_then(|it| it.ingress.as_deref());
    let wildcard = host
        .split_once('.')
        .map(|(_, parent)| format!("*.{parent}"));
    let path = path::decode(path);
    for pattern in [Some(host), wildcard.as_deref(), Some("")]
        .into_iter()
        .flatten()
    {
        let touching = parts.iter().filter(|it| it.hosts.contains_key(pattern));
        let sources = Vec::from_iter(touching.filter_map(|it| it.ingress.as_deref()));
        let mut merged = ingresses::merge(pattern, &sources, oldest_default, &inputs);
        let frontends = merged.hosts.remove(pattern);
        let Some(host) = frontends
            .and_then(|mut it| it.remove(&ingresses::HTTP))
            .map(sorted)
        else {
            continue;
        };
        let mut budget = Budget::full();
        let mut routes = host.routes.into_iter();
        if let Some(route) = routes.find(|it| it.matches.has_path(&path, &mut budget)) {
            let key = match &route.action {
                Action::Forward(forward) => forward.targets.first().map(|it| &it.backend),
                _ => None,
            };
            let mut services = merged.services.into_iter();
            let backend = services.find(|(it, _)| Some(it) == key).map(|(_, it)| it);
            return Some(Routed { route, backend });
        }
        if host.is_exclusive {
            break;
        }
    }
    None
}

/// The rule of an HTTPRoute that takes a request.
pub struct RoutedRule {
    pub route: Arc<HttpRoute>,
    /// The rule's position in `spec.rules`.
    pub position: usize,
    /// The path of the rule's match, as the ingress names it in its observations.
    pub path: String,
}

/// The rank with which the HTTPRoute `route` competes for `host`. `None` if the route is for other hosts.
pub fn host_rank(route: &HttpRoute, host: &str) -> Option<usize> {
    if route.spec.hostnames.is_empty() {
        return Some(rank(""));
    }
    let names = route.spec.hostnames.iter();
    let matching = names.filter(|name| covers(name, host));
    matching.map(|name| rank(name)).max()
}

/// Routes a GET request for `host` and `path` that has no further headers and no query. `routes` are ordered oldest
/// first, and count as attached to the listener that gets the request. `None` if no rule matches.
pub fn lookup_rule(routes: &[Arc<HttpRoute>], host: &str, path: &str) -> Option<RoutedRule> {
    let path = path::decode(path);
    let mut budget = Budget::full();
    let mut candidates = Vec::new();
    for route in routes {
        let Some(rank) = host_rank(route, host) else {
            continue;
        };
        for (position, rule) in route.spec.rules.iter().enumerate() {
            let matching = rules::matches(rule).filter(|it| {
                it.method.as_deref().is_none_or(|method| method == "GET")
                    && it.headers.is_empty()
                    && it.query.is_empty()
                    && it.has_path(&path, &mut budget)
            });
            candidates.extend(matching.map(|matches| (rank, matches, route, position)));
        }
    }
    let (_, matches, route, position) = candidates
        .into_iter()
        .min_by_key(|(rank, matches, ..)| order(*rank, matches))?;
    Some(RoutedRule {
        route: Arc::clone(route),
        position,
        path: matches.path,
    })
}
