//! The Gateway API: which listeners are valid, which routes attach to them, and which references are permitted.
//!
//! The proxy builds routes from these rules, a controller reports them as conditions, and the API server authorizes
//! reads of Secrets by them. All Gateways share the nodes' addresses, so a port has one protocol in the whole cluster.

pub mod objects;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use self::objects::{Gateway, GatewayClass, HttpRoute, Listener, Reference, ReferenceGrant, Rule};
use super::ingress::{CONTROLLER, HTTP_PORT, HTTPS_PORT, precedence};
use super::node::is_reserved_port;
use super::selector::{LabelMap, selects};
use crate::rules::MetaExt;

/// The API group.
pub const GROUP: &str = "gateway.networking.k8s.io";
const FILTERS: [&str; 4] = [
    "RequestHeaderModifier",
    "ResponseHeaderModifier",
    "RequestRedirect",
    "URLRewrite",
];
/// Headers that delimit messages. Connections are shared, so no route may change these.
const FRAMING: [&str; 4] = [
    "connection",
    "content-length",
    "transfer-encoding",
    "upgrade",
];

/// Why a condition is false.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// One of the API's reasons, such as `RefNotPermitted`.
    pub reason: &'static str,
    /// An explanation for people.
    pub message: String,
}

/// A Gateway that the built-in ingress is responsible for.
#[derive(Debug)]
pub struct Resolved<'a> {
    /// The object.
    pub gateway: &'a Gateway,
    /// An error if the Gateway is refused as a whole.
    pub accepted: Result<(), Rejection>,
    /// In the order of the spec.
    pub listeners: Vec<ResolvedListener<'a>>,
}

/// A listener with the results of its checks.
#[derive(Debug)]
pub struct ResolvedListener<'a> {
    /// The listener.
    pub spec: &'a Listener,
    /// An error if its protocol or port cannot be served.
    pub accepted: Result<(), Rejection>,
    /// Namespace and name of its Secret, which may not exist. `None` without TLS.
    pub secret: Result<Option<(&'a str, &'a str)>, Rejection>,
}

/// A failed check.
pub fn reject<T>(reason: &'static str, message: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection {
        reason,
        message: message.into(),
    })
}

/// `None` for the class of another controller; otherwise whether the class is accepted.
pub fn check_class(class: &GatewayClass) -> Option<Result<(), Rejection>> {
    (class.spec.controller_name == CONTROLLER).then(|| match class.spec.parameters_ref {
        Some(_) => reject("InvalidParameters", "parametersRef is not supported"),
        None => Ok(()),
    })
}

/// Checks the Gateways of accepted classes. Returns them oldest first.
pub fn resolve<'a>(
    classes: &[Arc<GatewayClass>],
    gateways: &'a [Arc<Gateway>],
    grants: &[Arc<ReferenceGrant>],
) -> Vec<Resolved<'a>> {
    let mut ours: Vec<&Gateway> = gateways.iter().map(Arc::as_ref).collect();
    ours.retain(|gateway| {
        let name = Some(&gateway.spec.gateway_class_name);
        classes
            .iter()
            .any(|class| class.metadata.name.as_ref() == name && check_class(class) == Some(Ok(())))
    });
    ours.sort_by_key(|&gateway| precedence(&gateway.metadata));
    let mut protocols = BTreeMap::from([(HTTP_PORT, "HTTP"), (HTTPS_PORT, "HTTPS")]);
    let mut resolved = Vec::new();
    for gateway in ours {
        let accepted = check_gateway(gateway);
        let listeners = gateway.spec.listeners.iter().map(|spec| ResolvedListener {
            spec,
            accepted: accepted
                .clone()
                .and_then(|()| claim_port(spec, &mut protocols)),
            secret: secret_of(gateway, spec, grants),
        });
        let listeners = listeners.collect();
        resolved.push(Resolved {
            gateway,
            accepted,
            listeners,
        });
    }
    resolved
}

impl<'a> Resolved<'a> {
    /// Namespace and name of each Secret that the ingress needs, and may read, for this Gateway.
    pub fn secrets(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let accepted = self
            .listeners
            .iter()
            .filter(|listener| listener.accepted.is_ok());
        accepted.filter_map(|listener| *listener.secret.as_ref().ok()?)
    }

    /// The indexes of the listeners to which `parent` attaches the route. `None` if it names another object.
    /// `labels` are those of the route's namespace.
    pub fn attach(
        &self,
        route: &HttpRoute,
        parent: &Reference,
        labels: Option<&LabelMap>,
    ) -> Option<Result<Vec<usize>, Rejection>> {
        let (own, from) = (
            namespace(&self.gateway.metadata),
            namespace(&route.metadata),
        );
        let is_named = parent.is(GROUP, "Gateway")
            && parent.namespace.as_deref().unwrap_or(from) == own
            && self.gateway.metadata.name.as_ref() == Some(&parent.name);
        if !is_named {
            return None;
        }
        let named = |listener: &Listener| {
            parent
                .section_name
                .as_ref()
                .is_none_or(|name| *name == listener.name)
                && parent.port.is_none_or(|port| port == listener.port)
        };
        let allowed = |listener: &Listener| {
            let namespaces = &listener.allowed_routes.namespaces;
            listener.takes_http_routes()
                && match namespaces.from.as_str() {
                    "All" => true,
                    "Selector" => {
                        labels.is_some() && namespaces.selector.iter().any(|it| selects(it, labels))
                    }
                    _ => own == from,
                }
        };
        let intersects = |listener: &Listener| listener.hostnames(route).next().is_some();
        let mut indexes: Vec<usize> = (0..self.listeners.len()).collect();
        for (holds, reason, message) in [
            (
                &named as &dyn Fn(&Listener) -> bool,
                "NoMatchingParent",
                "no listener has this name and port",
            ),
            (
                &allowed,
                "NotAllowedByListeners",
                "no listener allows HTTPRoutes from this namespace",
            ),
            (
                &intersects,
                "NoMatchingListenerHostname",
                "no listener has one of the host names",
            ),
        ] {
            indexes.retain(|index| holds(self.listeners[*index].spec));
            if indexes.is_empty() {
                return Some(reject(reason, message));
            }
        }
        Some(
            route
                .spec
                .rules
                .iter()
                .try_for_each(check_rule)
                .map(|()| indexes),
        )
    }
}

impl Listener {
    /// Whether its protocol and `allowedRoutes.kinds` admit HTTPRoutes.
    pub fn takes_http_routes(&self) -> bool {
        let kinds = &self.allowed_routes.kinds;
        matches!(self.protocol.as_str(), "HTTP" | "HTTPS")
            && (kinds.is_empty() || kinds.iter().any(|kind| kind.is(GROUP, "HTTPRoute")))
    }

    /// The route's host names that intersect the listener's, as (the route's name, the intersection).
    pub fn hostnames<'a>(
        &'a self,
        route: &'a HttpRoute,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let names = &route.spec.hostnames;
        let names = names
            .iter()
            .map(String::as_str)
            .chain(names.is_empty().then_some(""));
        names.filter_map(|name| {
            if covers(&self.hostname, name) {
                return Some((name, name));
            }
            covers(name, &self.hostname).then_some((name, self.hostname.as_str()))
        })
    }
}

impl Reference {
    /// Whether it has this group and kind, which are also taken as its defaults.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group.as_deref().unwrap_or(group) == group
            && self.kind.as_deref().unwrap_or(kind) == kind
    }
}

/// Whether `pattern` matches every host that `name` matches. A wildcard stands for one or more labels.
pub fn covers(pattern: &str, name: &str) -> bool {
    pattern.is_empty()
        || pattern == name
        || pattern
            .strip_prefix('*')
            .is_some_and(|suffix| name.ends_with(suffix))
}

/// Namespace and name of a backend's Service, which may not exist. Fails for other kinds, or without a needed grant.
pub fn service_of<'a>(
    route: &'a HttpRoute,
    backend: &'a Reference,
    grants: &[Arc<ReferenceGrant>],
) -> Result<(&'a str, &'a str), Rejection> {
    if !backend.is("", "Service") {
        return reject(
            "InvalidKind",
            format!("the backend {} is not a Service", backend.name),
        );
    }
    permit(("HTTPRoute", &route.metadata), ("Service", backend), grants)
}

fn secret_of<'a>(
    gateway: &'a Gateway,
    listener: &'a Listener,
    grants: &[Arc<ReferenceGrant>],
) -> Result<Option<(&'a str, &'a str)>, Rejection> {
    match listener.tls.certificate_refs.first() {
        _ if listener.protocol != "HTTPS" => Ok(None),
        Some(secret) if secret.is("", "Secret") => {
            permit(("Gateway", &gateway.metadata), ("Secret", secret), grants).map(Some)
        }
        _ => reject(
            "InvalidCertificateRef",
            "the first of certificateRefs must be a Secret",
        ),
    }
}

fn permit<'a>(
    (from_kind, from): (&str, &'a ObjectMeta),
    (to_kind, to): (&str, &'a Reference),
    grants: &[Arc<ReferenceGrant>],
) -> Result<(&'a str, &'a str), Rejection> {
    let target = to.namespace.as_deref().unwrap_or(namespace(from));
    let allows = |grant: &Arc<ReferenceGrant>| {
        let (mut sources, mut targets) = (grant.spec.from.iter(), grant.spec.to.iter());
        namespace(&grant.metadata) == target
            && sources.any(|it| it.is(GROUP, from_kind) && it.namespace == from.namespace)
            && targets.any(|it| it.is("", to_kind) && (it.name.is_empty() || it.name == to.name))
    };
    if target == namespace(from) || grants.iter().any(allows) {
        return Ok((target, &to.name));
    }
    reject(
        "RefNotPermitted",
        format!(
            "no ReferenceGrant allows the {to_kind} {target}/{}",
            to.name
        ),
    )
}

fn check_gateway(gateway: &Gateway) -> Result<(), Rejection> {
    let spec = &gateway.spec;
    if spec
        .addresses
        .iter()
        .any(|address| !address["value"].is_null())
    {
        return reject(
            "UnsupportedAddress",
            "a Gateway has the addresses of the nodes",
        );
    }
    if !spec.infrastructure["parametersRef"].is_null() {
        return reject("InvalidParameters", "parametersRef is not supported");
    }
    match spec.tls {
        Some(_) => reject(
            "Invalid",
            "client certificates (spec.tls) are not supported",
        ),
        None => Ok(()),
    }
}

fn claim_port<'a>(
    listener: &'a Listener,
    protocols: &mut BTreeMap<u16, &'a str>,
) -> Result<(), Rejection> {
    let (port, protocol) = (listener.port, listener.protocol.as_str());
    if !matches!(protocol, "HTTP" | "HTTPS") {
        return reject("UnsupportedProtocol", "the protocol must be HTTP or HTTPS");
    }
    // Cluster DNS could not bind its address beside a listener on all addresses.
    if is_reserved_port(port) || port == 53 {
        return reject(
            "PortUnavailable",
            format!("port {port} is reserved on nodes"),
        );
    }
    match *protocols.entry(port).or_insert(protocol) {
        same if same == protocol => Ok(()),
        other => reject(
            "PortUnavailable",
            format!("port {port} is used for {other}"),
        ),
    }
}

fn check_rule(rule: &Rule) -> Result<(), Rejection> {
    let unsupported = |what: &str| reject("UnsupportedValue", format!("{what} is not supported"));
    if rule.retry.is_some() {
        return unsupported("retry");
    }
    if rule.session_persistence.is_some() {
        return unsupported("sessionPersistence");
    }
    let mut fields = rule
        .matches
        .iter()
        .flat_map(|it| it.headers.iter().chain(&it.query_params).chain([&it.path]));
    if fields.any(|field| field.r#type == "RegularExpression") {
        return unsupported("a match by regular expression");
    }
    if rule
        .backend_refs
        .iter()
        .any(|backend| !backend.filters.is_empty())
    {
        return unsupported("a filter of a single backend");
    }
    for filter in &rule.filters {
        if !FILTERS.contains(&filter.r#type.as_str()) {
            return unsupported(&format!("the filter {}", filter.r#type));
        }
        let headers = filter
            .request_header_modifier
            .iter()
            .chain(&filter.response_header_modifier);
        let mut names = headers.flat_map(|it| {
            it.set
                .iter()
                .chain(&it.add)
                .map(|field| &field.name)
                .chain(&it.remove)
        });
        if let Some(name) =
            names.find(|name| FRAMING.iter().any(|it| name.eq_ignore_ascii_case(it)))
        {
            return unsupported(&format!("a change of the header {name}"));
        }
    }
    Ok(())
}

fn namespace(meta: &ObjectMeta) -> &str {
    meta.namespace()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rule_is_refused_if_a_field_would_be_ignored() {
        let check = |rule| check_rule(&serde_json::from_value(rule).expect("a rule"));
        assert!(check(json!({"timeouts": {"request": "1s"}})).is_ok());
        for rule in [
            json!({"retry": {"attempts": 2}}),
            json!({"sessionPersistence": {}}),
        ] {
            assert!(check(rule).is_err_and(|rejection| rejection.reason == "UnsupportedValue"));
        }
    }
}
