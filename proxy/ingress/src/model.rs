//! What the proxy tells the ingress process: routes, endpoints and certificates, without Kubernetes objects.
//!
//! Both ends run the same executable, so these types can change freely.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::gateway::objects::{Field, HeaderFilter, UrlFilter};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A port and a host pattern: an exact name, `*.x` for one more label, `.x` for one or more, or empty for any host.
pub type HostKey = (u16, String);
/// Ports, each with whether it has TLS.
pub type Ports = BTreeMap<u16, bool>;
/// By `namespace/name` of the Secret.
pub type Certificates = OrdMap<String, Arc<Certificate>>;
/// Changed entries; `None` removes one.
pub type Delta<K, V> = Vec<(K, Option<Arc<V>>)>;

/// The whole desired state. Clones share memory, and a comparison skips what they share.
#[derive(Clone, Default)]
pub struct Config {
    pub hosts: OrdMap<HostKey, Arc<Host>>,
    pub backends: OrdMap<String, Arc<Backend>>,
    pub certificates: Certificates,
}

/// The difference between two states.
#[derive(Serialize, Deserialize)]
pub struct Update {
    /// Whether it replaces all hosts and backends.
    pub is_complete: bool,
    pub hosts: Delta<HostKey, Host>,
    pub backends: Delta<String, Backend>,
    pub certificates: Delta<String, Certificate>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// The first that matches wins.
    pub routes: Vec<Route>,
    /// Whether a request that matches no route gets 404. If not, less exact hosts are tried.
    pub is_exclusive: bool,
    pub certificate: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    pub matches: Match,
    /// Other clients get 403. `None` allows all.
    pub allowed: Option<Vec<IpNet>>,
    pub action: Action,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Match {
    /// Normalized. A prefix has no trailing slash.
    pub path: String,
    pub is_exact: bool,
    pub method: Option<String>,
    pub headers: Vec<Field>,
    pub query: Vec<Field>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    Forward(Arc<Forward>),
    /// Redirects to a URL that is derived from the request's.
    Redirect(UrlFilter),
    /// Redirects to a fixed URL, with this status code.
    Location(u16, String),
    /// Responds with this status code.
    Refuse(u16),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Forward {
    /// Weights and keys of backends. Requests for a key without a backend get 500.
    pub backends: Vec<(u32, String)>,
    pub rewrite: UrlFilter,
    pub request_headers: HeaderFilter,
    pub response_headers: HeaderFilter,
    pub limits: Limits,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Limits {
    pub body_bytes: u64,
    pub connect: Duration,
    /// The longest pause in a request's body.
    pub send: Duration,
    /// From the end of the request to the response's headers.
    pub read: Duration,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    pub protocol: Protocol,
    pub endpoints: Vec<Endpoint>,
    /// Pods of this node whose NetworkPolicies do not admit the ingress. Open streams to them are ended.
    pub denied: Vec<SocketAddr>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Protocol {
    pub http2: bool,
    pub tls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: SocketAddr,
    /// The local address by which NetworkPolicies on other nodes recognize the ingress.
    pub source: Option<IpAddr>,
}

/// A checked key pair, in PEM. Not `Debug`, to keep the key out of logs.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub chain: String,
    pub key: String,
    /// The DNS names of the leaf, in lower case.
    pub names: Vec<String>,
}

impl Config {
    /// What a process that has `sent` still needs.
    pub fn since(&self, sent: Option<&Self>) -> Update {
        let old = sent.cloned().unwrap_or_default();
        Update {
            is_complete: sent.is_none(),
            hosts: delta(&old.hosts, &self.hosts),
            backends: delta(&old.backends, &self.backends),
            certificates: delta(&old.certificates, &self.certificates),
        }
    }
}

impl Update {
    pub fn is_empty(&self) -> bool {
        !self.is_complete
            && self.hosts.is_empty()
            && self.backends.is_empty()
            && self.certificates.is_empty()
    }
}

impl Match {
    pub fn path(path: &str, is_exact: bool) -> Self {
        let normalized = crate::path::decode(path);
        let normalized = String::from_utf8_lossy(&normalized);
        let path = if is_exact {
            &normalized
        } else {
            normalized.trim_end_matches('/')
        };
        Self {
            path: path.to_owned(),
            is_exact,
            ..Self::default()
        }
    }
}

impl Limits {
    /// Stands for "no timeout", and keeps deadlines from overflowing.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);
}

impl Default for Limits {
    /// The timeouts of ingress-nginx.
    fn default() -> Self {
        Self {
            body_bytes: u64::MAX,
            connect: Duration::from_secs(5),
            send: Duration::from_secs(60),
            read: Duration::from_secs(60),
        }
    }
}

/// Whether a name of a certificate or Ingress matches `host`. A wildcard stands for exactly one label.
pub fn name_matches(name: &str, host: &str) -> bool {
    name == host
        || host
            .split_once('.')
            .is_some_and(|(_, parent)| name.strip_prefix("*.") == Some(parent))
}

fn delta<K: Ord + Clone, V: PartialEq>(
    old: &OrdMap<K, Arc<V>>,
    new: &OrdMap<K, Arc<V>>,
) -> Delta<K, V> {
    let changes = old.diff(new).map(|item| match item {
        DiffItem::Add(key, value)
        | DiffItem::Update {
            new: (key, value), ..
        } => (key.clone(), Some(Arc::clone(value))),
        DiffItem::Remove(key, _) => (key.clone(), None),
    });
    changes.collect()
}
