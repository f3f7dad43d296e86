//! Builds the ingress's hosts from the listeners of Gateways, and attaches Gateway API routes to them. Listeners with
//! the same address, port and host name are merged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::gateway::objects::{
    BackendTlsPolicy, Gateway, GatewayClass, Listener, Reference, ReferenceGrant,
};
use corten_api::rules::gateway::route::{Route as GatewayRoute, RouteKind};
use corten_api::rules::gateway::{self, Resolved, ResolvedListener, covers};
use corten_api::rules::ingress::HTTPS_PORT;
use corten_api::rules::load_balancer::is_on_nodes;
use corten_client::ObjectName;
use corten_client::object::reference;
use corten_ingress_config::model::encoded_bytes;
use corten_ingress_config::model::{Action, Frontend, Match, Route, Settings, Source};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::backends::Use;
use super::rules::{self, Builder};
use super::{Need, Owner, Part, RANK_DEFAULT, budget, rank, source_of};
use crate::ingress::inputs::Content;
use crate::ingress::sources::Sources;
use crate::services::addresses::addresses;
use crate::shares::Claim;

/// The size of one Gateway API route's rules, where each match counts once for each of the route's hosts and listeners.
///
/// Beyond this limit, the route is Accepted but not served, and gets the event `RouteTooLarge`.
///
/// The size is what the route adds to a message to the ingress process.
const ROUTE_BYTES_MAX: usize = 16 << 20;

/// The facts about a Gateway that its routes depend on: its UID, generation and addresses, and whether each listener is
/// served. When they change, the routes that name the Gateway are rebuilt.
pub(super) type Version = (Option<String>, Option<i64>, Vec<Option<IpAddr>>, Vec<bool>);

pub(super) fn version(resolved: &Resolved<'_>) -> Version {
    let metadata = &resolved.gateway.metadata;
    let served = resolved.listeners.iter().map(is_served).collect();
    (
        metadata.uid.clone(),
        metadata.generation,
        resolved.addresses.clone(),
        served,
    )
}

/// Resolves the Gateways' listeners and addresses. A Gateway with an address pool gets the addresses from the status of
/// its LoadBalancer Service, which are assigned to nobody else while they are listed there. The Gateway's own status is
/// only a copy, and stays stale for as long as the controller's writes to it fail.
pub(super) fn resolve<'a>(
    classes: &[Arc<GatewayClass>],
    gateways: &'a [Arc<Gateway>],
    grants: &[Arc<ReferenceGrant>],
    sources: Option<&Sources>,
) -> Vec<Resolved<'a>> {
    let mut gateways = gateway::resolve(classes, gateways, grants);
    for resolved in gateways.iter_mut().filter(|it| it.pool.is_some()) {
        let namespace = resolved.gateway.metadata.namespace();
        let name = gateway::service_name(resolved.gateway);
        let service = sources.and_then(|it| it.services.get(namespace, &name));
        // A Service that uses the nodes' own addresses is ignored, because other namespaces share those addresses.
        if let Some(service) = service.filter(|it| !is_on_nodes(it)) {
            let granted = addresses(&service);
            resolved.addresses = granted.iter().map(|it| Some(it.ip)).collect();
        }
    }
    gateways
}

pub(super) fn listeners(gateways: &[Resolved<'_>], settings: &Settings) -> Part {
    let mut part = Part::default();
    for resolved in gateways {
        for (namespace, name) in resolved.secrets() {
            part.need(
                None,
                Need::Content(Content::KeyPair, ObjectName::new(namespace, name)),
            );
        }
        let owner = Arc::new(reference(resolved.gateway));
        for listener in resolved.listeners.iter().filter(|it| is_served(it)) {
            let spec = listener.spec;
            let pattern = pattern(&listener.spec.hostname);
            // The node's port for Gateways with their own addresses is always set up for TLS, because it gets
            // connections both with and without TLS.
            part.port(
                &owner,
                resolved.node_port(spec),
                spec.has_tls() || resolved.pool.is_some(),
            );
            if resolved.pool.is_none()
                && !pattern.is_empty()
                && !part.may_use(&owner, settings, &spec.hostname)
            {
                continue;
            }
            for frontend in frontends(resolved, spec) {
                let host = part.host(frontend, pattern);
                (host.is_exclusive, host.is_listener) = (true, true);
                if let Ok(Some((namespace, name))) = listener.secret {
                    host.certificate
                        .get_or_insert(format!("{namespace}/{name}"));
                }
                if spec.protocol == "TLS" {
                    let closed = Action::Tunnel {
                        targets: Vec::new(),
                        terminates_tls: false,
                    };
                    let closed = open_route(None, Match::default(), closed);
                    // A TLS listener closes the connections for its host name that no TLSRoute takes. If its port
                    // serves no HTTPS, connections for all other server names are closed as well, instead of getting a
                    // 404.
                    let has_http = (frontend.address, frontend.port) == (None, HTTPS_PORT)
                        || resolved
                            .listeners
                            .iter()
                            .any(|it| it.spec.port == spec.port && it.spec.protocol == "HTTPS");
                    for pattern in [pattern].into_iter().chain((!has_http).then_some("")) {
                        part.route(frontend, pattern, RANK_DEFAULT, Arc::clone(&closed));
                    }
                }
            }
        }
    }
    part
}

pub(super) fn policy(policy: &BackendTlsPolicy) -> Part {
    let mut part = Part::default();
    for name in policy.config_maps().flatten() {
        part.need(
            None,
            Need::Content(
                Content::CaBundle,
                ObjectName::new(policy.metadata.namespace(), name),
            ),
        );
    }
    part
}

pub(super) fn route(
    route: &GatewayRoute,
    sources: &Sources,
    gateways: &[Resolved<'_>],
    grants: &[Arc<ReferenceGrant>],
    settings: &Settings,
    is_cut: bool,
) -> Part {
    let meta = route.metadata();
    let spec = route.spec();
    let parent = |reference: &Reference| {
        ObjectName::new(
            reference.namespace.as_deref().unwrap_or(meta.namespace()),
            &reference.name,
        )
    };
    let mut part = Part {
        created: meta.creation_timestamp.clone(),
        parents: spec.parent_refs.iter().map(parent).collect(),
        backend_namespaces: route
            .backends()
            .filter_map(|it| it.namespace.clone())
            .collect(),
        ..Part::default()
    };
    let owner = owner_of(route);
    let namespace = sources.namespaces.get("", meta.namespace());
    let labels = namespace
        .as_ref()
        .and_then(|it| it.metadata.labels.as_ref());
    let mut places = BTreeMap::<_, BTreeSet<_>>::new();
    for resolved in gateways {
        let attached = spec
            .parent_refs
            .iter()
            .filter_map(|parent| resolved.attach(route, parent, labels)?.ok());
        let listeners = attached.flatten().map(|index| &resolved.listeners[index]);
        for listener in listeners.filter(|it| is_served(it)).map(|it| it.spec) {
            let is_passthrough = route.kind() == RouteKind::Tls && !listener.terminates_tls();
            for (own, name) in listener.hostnames(route) {
                if !is_shadowed(resolved, listener, name) && part.may_use(&owner, settings, name) {
                    let all =
                        frontends(resolved, listener).map(|it| (it, pattern(name), rank(own)));
                    places.entry(is_passthrough).or_default().extend(all);
                }
            }
        }
    }
    for (is_passthrough, places) in places {
        let used_by = if is_passthrough {
            Use::Passthrough
        } else {
            Use::Route(route.kind())
        };
        for rule in &spec.rules {
            let action = Builder {
                part: &mut part,
                grants,
                route,
                used_by,
            }
            .action(rule);
            for matches in rules::matches(rule) {
                let route = open_route(Some(source_of(&owner)), matches, action.clone());
                for &(frontend, pattern, rank) in &places {
                    part.route(frontend, pattern, rank, Arc::clone(&route));
                }
            }
        }
    }
    within_limits(part, &owner, meta, is_cut)
}

fn owner_of(route: &GatewayRoute) -> Owner {
    Arc::new(match route {
        GatewayRoute::Http(route) => reference(&**route),
        GatewayRoute::Grpc(route) => reference(&**route),
        GatewayRoute::Tls(route) => reference(&**route),
    })
}

/// Notes what a route's `part` asks of the budget for all routes. Removes the part's routes if they are too large, or if
/// `is_cut` says that the budget has no room for them.
fn within_limits(mut part: Part, owner: &Owner, metadata: &ObjectMeta, is_cut: bool) -> Part {
    let hosts = part.hosts.values().flat_map(BTreeMap::values);
    let mut bytes = 0;
    let mut overhead = 0;
    let is_too_large = hosts.flat_map(|(_, routes)| routes).any(|(_, route)| {
        bytes += encoded_bytes(route);
        overhead += budget::ROUTE_BYTES + route.patterns().count() * budget::REGEX_BYTES;
        bytes > ROUTE_BYTES_MAX
    });
    if is_too_large {
        let why = "the route is not served: its rules are too large for so many hosts and listeners; split it";
        part.warn(owner, "RouteTooLarge", why.to_owned());
    } else {
        part.claim = Some(Claim::new(metadata, bytes + overhead));
        if !is_cut {
            return part;
        }
        let why = format!("the route is not served: it has {}", budget::EXCESS);
        part.warn(owner, budget::REASON, why);
    }
    part.hosts.clear();
    part.services.clear();
    part.needs.clear();
    part
}

fn open_route(source: Option<Arc<Source>>, matches: Match, action: Action) -> Arc<Route> {
    Arc::new(Route {
        source,
        matches,
        requires_tls: false,
        access: None,
        action,
    })
}

fn frontends(gateway: &Resolved<'_>, listener: &Listener) -> impl Iterator<Item = Frontend> {
    gateway
        .addresses
        .clone()
        .into_iter()
        .map(|address| Frontend {
            address,
            port: listener.port,
            tls: listener.has_tls(),
        })
}

fn is_served(listener: &ResolvedListener<'_>) -> bool {
    listener.accepted.is_ok() && listener.secret.is_ok()
}

/// Whether a listener of the same Gateway with a more specific host name receives the requests for `name`.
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

/// Converts a Gateway API host name to a host pattern of the route table. The wildcard `*.x` stands for one or more
/// labels, which the table writes as `.x`.
fn pattern(hostname: &str) -> &str {
    hostname.trim_start_matches('*')
}
