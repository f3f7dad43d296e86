//! The fields of Gateway API objects that Corten reads. Their CustomResourceDefinitions default and validate them.
//!
//! Other fields are dropped, so these objects must be patched and never updated.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Rejection;
use crate::rules::custom_kind::custom_kind;

custom_kind! { GatewayClass, GatewayClassSpec, "gateway.networking.k8s.io", "GatewayClass", "v1", "gatewayclasses", ClusterResourceScope }
custom_kind! { Gateway, GatewaySpec, "gateway.networking.k8s.io", "Gateway", "v1", "gateways", NamespaceResourceScope }
custom_kind! { HttpRoute, RouteSpec, "gateway.networking.k8s.io", "HTTPRoute", "v1", "httproutes", NamespaceResourceScope }
custom_kind! { GrpcRoute, RouteSpec, "gateway.networking.k8s.io", "GRPCRoute", "v1", "grpcroutes", NamespaceResourceScope }
custom_kind! { TlsRoute, RouteSpec, "gateway.networking.k8s.io", "TLSRoute", "v1", "tlsroutes", NamespaceResourceScope }
custom_kind! { BackendTlsPolicy, BackendTlsPolicySpec, "gateway.networking.k8s.io", "BackendTLSPolicy", "v1", "backendtlspolicies", NamespaceResourceScope }
// Older releases of the definitions have no v1 of this kind.
custom_kind! { ReferenceGrant, ReferenceGrantSpec, "gateway.networking.k8s.io", "ReferenceGrant", "v1beta1", "referencegrants", NamespaceResourceScope }

/// The controller of a class.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayClassSpec {
    /// A domain-prefixed path.
    pub controller_name: String,
    /// Not supported.
    pub parameters_ref: Option<Value>,
}

/// The ports of a Gateway.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewaySpec {
    /// The GatewayClass.
    pub gateway_class_name: String,
    /// One to 64, with unique names.
    pub listeners: Vec<Listener>,
    /// Requested addresses, with type and value.
    pub addresses: Vec<Field>,
    /// `labels` and `annotations` for its Service. `parametersRef` is not supported.
    pub infrastructure: Value,
    /// Client certificates. Not supported.
    pub tls: Option<Value>,
}

/// One port and host name of a Gateway.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listener {
    /// What a route's `sectionName` refers to.
    pub name: String,
    /// Exact, `*.suffix`, or empty for any.
    pub hostname: String,
    /// The TCP port.
    pub port: u16,
    /// `HTTP`, `HTTPS` and `TLS` are supported.
    pub protocol: String,
    /// Used with `HTTPS` and `TLS`.
    pub tls: ListenerTls,
    /// Which routes may attach.
    pub allowed_routes: AllowedRoutes,
}

/// The certificates of a listener.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListenerTls {
    /// `Passthrough`, or by default `Terminate`.
    pub mode: String,
    /// Secrets; the first is used.
    pub certificate_refs: Vec<Reference>,
}

/// Which routes may attach to a listener.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AllowedRoutes {
    /// Where they may be.
    pub namespaces: RouteNamespaces,
    /// Their groups and kinds; empty for all that fit the protocol.
    pub kinds: Vec<Reference>,
}

/// A set of namespaces.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RouteNamespaces {
    /// `All`, `Selector`, or by default `Same`.
    pub from: String,
    /// Used with `Selector`.
    pub selector: Option<LabelSelector>,
}

/// Any of the API's references. The defaults of group and kind depend on the place.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    /// Empty for the core group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// By default that of the referring object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Empty in a grant: every name.
    pub name: String,
    /// A listener of a parent, or the name of a Service's port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    /// A port of a parent or of a Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

/// The rules of a route, and where they apply.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RouteSpec {
    /// Gateways.
    pub parent_refs: Vec<Reference>,
    /// Exact or `*.suffix`; empty for those of the listener.
    pub hostnames: Vec<String>,
    /// Of two equal matches, the first wins.
    pub rules: Vec<Rule>,
    /// Whether the rules are supported. That takes compiling their regular expressions, so a cached object is checked once.
    #[serde(skip)]
    pub(super) checked: OnceLock<Result<(), Rejection>>,
}

/// Where some requests go.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    /// One must hold; empty matches everything.
    pub matches: Vec<Match>,
    /// Changes of request and response.
    pub filters: Vec<Filter>,
    /// Services.
    pub backend_refs: Vec<BackendRef>,
    /// `request` and `backendRequest`, as in `1m30s`.
    pub timeouts: BTreeMap<String, String>,
    /// Not supported.
    pub retry: Option<Value>,
    /// Not supported.
    pub session_persistence: Option<Value>,
}

/// Conditions that must all hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Match {
    /// By default the prefix `/`.
    pub path: Field,
    /// Its form depends on the kind of the route.
    pub method: Option<Method>,
    /// The case of names is ignored.
    pub headers: Vec<Field>,
    /// The case of names counts.
    pub query_params: Vec<Field>,
}

/// The method of a match.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Method {
    /// In upper case.
    Http(String),
    /// That of a GRPCRoute.
    Grpc(GrpcMethod),
}

/// The two segments of a gRPC call's path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GrpcMethod {
    /// `RegularExpression`, or by default `Exact`.
    pub r#type: String,
    /// With its package; empty for any.
    pub service: String,
    /// Empty for any.
    pub method: String,
}

/// A path, header or query parameter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Field {
    /// In a match: `Exact`, `PathPrefix` or `RegularExpression`.
    pub r#type: String,
    /// Empty for a path.
    pub name: String,
    /// The text to compare or to set.
    pub value: String,
}

/// A share of a rule's requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackendRef {
    /// The Service and its port.
    #[serde(flatten)]
    pub reference: Reference,
    /// By default 1.
    pub weight: Option<u32>,
    /// Applied after those of the rule.
    pub filters: Vec<Filter>,
}

/// A change of a request or response.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Filter {
    /// Names the one field that is set.
    pub r#type: String,
    /// Applied before forwarding.
    pub request_header_modifier: Option<HeaderFilter>,
    /// Applied to the backend's response.
    pub response_header_modifier: Option<HeaderFilter>,
    /// Responds in place of a backend.
    pub request_redirect: Option<UrlFilter>,
    /// Has only host name and path.
    pub url_rewrite: Option<UrlFilter>,
    /// A rule may have several.
    pub request_mirror: Option<MirrorFilter>,
    /// Responds to preflight requests in place of a backend.
    pub cors: Option<CorsFilter>,
}

/// Sends a copy of requests to a Service, and ignores its responses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MirrorFilter {
    /// The Service and its port.
    pub backend_ref: Reference,
    /// By default 100.
    pub percent: Option<u32>,
    /// `numerator` and `denominator`, in place of `percent`.
    pub fraction: BTreeMap<String, u32>,
}

/// Cross-origin resource sharing. In each list, `*` stands for all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CorsFilter {
    /// As in `https://*.example.org:8443`.
    pub allow_origins: Vec<String>,
    /// Whether scripts may send cookies.
    pub allow_credentials: bool,
    /// In upper case.
    pub allow_methods: Vec<String>,
    /// Headers of requests.
    pub allow_headers: Vec<String>,
    /// Headers of responses.
    pub expose_headers: Vec<String>,
    /// Seconds for which a browser may keep the response to a preflight request.
    pub max_age: u32,
}

/// Changes of headers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HeaderFilter {
    /// Replace existing values.
    pub set: Vec<Field>,
    /// Follow existing values.
    pub add: Vec<Field>,
    /// Names.
    pub remove: Vec<String>,
}

/// Changes of a URL. What is absent stays as in the request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UrlFilter {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// Without a port.
    pub hostname: Option<String>,
    /// By default the port of `scheme`, or else of the listener.
    pub port: Option<u16>,
    /// The change of the path.
    pub path: PathFilter,
    /// By default 302.
    pub status_code: Option<u16>,
}

/// At most one change of a path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PathFilter {
    /// The new path.
    pub replace_full_path: Option<String>,
    /// Replaces the elements that matched.
    pub replace_prefix_match: Option<String>,
}

/// Allows references into the grant's namespace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReferenceGrantSpec {
    /// Groups, kinds and namespaces of the referring objects.
    pub from: Vec<Reference>,
    /// Groups, kinds and optional names of the targets.
    pub to: Vec<Reference>,
}

/// Asks for verified TLS to some Services of its namespace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackendTlsPolicySpec {
    /// Services, or single ports of them.
    pub target_refs: Vec<Reference>,
    /// What their certificates must be.
    pub validation: Validation,
}

/// How a backend's certificate is verified.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Validation {
    /// ConfigMaps with the key `ca.crt`.
    pub ca_certificate_refs: Vec<Reference>,
    /// `System`, in place of `ca_certificate_refs`.
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known_ca_certificates: String,
    /// The SNI. The certificate must have it, unless there are `subject_alt_names`.
    pub hostname: String,
    /// Each has `hostname` or `uri`. The certificate must have one.
    pub subject_alt_names: Vec<BTreeMap<String, String>>,
}
