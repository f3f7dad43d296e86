//! What the proxy tells the ingress process: routes, endpoints and certificates, without Kubernetes objects.
//!
//! Both ends run the same executable, so these types can change freely.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::gateway::objects::{Field, HeaderFilter, UrlFilter};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A port and a host pattern: an exact name, `*.x` for one more label, `.x` for one or more, or empty for any host.
pub(super) type HostKey = (u16, String);
/// Ports, each with whether it has TLS.
pub(super) type Ports = BTreeMap<u16, bool>;
/// By `namespace/name` of the Secret.
pub(super) type Certificates = BTreeMap<String, Arc<Certificate>>;
/// Changed entries; `None` removes one.
pub(super) type Delta<K, V> = Vec<(K, Option<Arc<V>>)>;

/// The whole desired state. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Config {
    pub(super) hosts: Arc<BTreeMap<HostKey, Arc<Host>>>,
    pub(super) backends: Arc<BTreeMap<String, Arc<Backend>>>,
    pub(super) certificates: Arc<Certificates>,
}

/// The difference between two states.
#[derive(Serialize, Deserialize)]
pub(super) struct Update {
    /// Whether it replaces all hosts and backends.
    pub(super) is_complete: bool,
    pub(super) hosts: Delta<HostKey, Host>,
    pub(super) backends: Delta<String, Backend>,
    pub(super) certificates: Delta<String, Certificate>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Host {
    /// The first that matches wins.
    pub(super) routes: Vec<Route>,
    /// Whether a request that matches no route gets 404. If not, less exact hosts are tried.
    pub(super) is_exclusive: bool,
    pub(super) certificate: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Route {
    pub(super) matches: Match,
    /// Other clients get 403. `None` allows all.
    pub(super) allowed: Option<Vec<IpNet>>,
    pub(super) action: Action,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Match {
    /// Normalized. A prefix has no trailing slash.
    pub(super) path: String,
    pub(super) is_exact: bool,
    pub(super) method: Option<String>,
    pub(super) headers: Vec<Field>,
    pub(super) query: Vec<Field>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Action {
    Forward(Arc<Forward>),
    /// Redirects to a URL that is derived from the request's.
    Redirect(UrlFilter),
    /// Redirects to a fixed URL, with this status code.
    Location(u16, String),
    /// Responds with this status code.
    Refuse(u16),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Forward {
    /// Weights and keys of backends. Requests for a key without a backend get 500.
    pub(super) backends: Vec<(u32, String)>,
    pub(super) rewrite: UrlFilter,
    pub(super) request_headers: HeaderFilter,
    pub(super) response_headers: HeaderFilter,
    pub(super) limits: Limits,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Limits {
    pub(super) body_bytes: u64,
    pub(super) connect: Duration,
    /// The longest pause in a request's body.
    pub(super) send: Duration,
    /// From the end of the request to the response's headers.
    pub(super) read: Duration,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Backend {
    pub(super) protocol: Protocol,
    pub(super) endpoints: Vec<Endpoint>,
    /// Pods of this node whose NetworkPolicies do not admit the ingress. Open streams to them are ended.
    pub(super) denied: Vec<SocketAddr>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Protocol {
    pub(super) http2: bool,
    pub(super) tls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    /// The local address by which NetworkPolicies on other nodes recognize the ingress.
    pub(super) source: Option<IpAddr>,
}

/// A checked key pair, in PEM. Not `Debug`, to keep the key out of logs.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Certificate {
    pub(super) chain: String,
    pub(super) key: String,
    /// The DNS names of the leaf, in lower case.
    pub(super) names: Vec<String>,
}

impl Config {
    /// What a process that has `sent` still needs.
    pub(super) fn since(&self, sent: Option<&Self>) -> Update {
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
    pub(super) fn is_empty(&self) -> bool {
        !self.is_complete
            && self.hosts.is_empty()
            && self.backends.is_empty()
            && self.certificates.is_empty()
    }
}

impl Match {
    pub(super) fn path(path: &str, is_exact: bool) -> Self {
        let normalized = super::path::decode(path);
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
    pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);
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
pub(super) fn name_matches(name: &str, host: &str) -> bool {
    name == host
        || host
            .split_once('.')
            .is_some_and(|(_, parent)| name.strip_prefix("*.") == Some(parent))
}

fn delta<K: Ord + Clone, V: PartialEq>(
    old: &BTreeMap<K, Arc<V>>,
    new: &BTreeMap<K, Arc<V>>,
) -> Delta<K, V> {
    if std::ptr::eq(old, new) {
        return Vec::new();
    }
    let removed = old.keys().filter(|key| !new.contains_key(key));
    let changed = new
        .iter()
        .filter(|(key, value)| old.get(key) != Some(value))
        .map(|(key, _)| key);
    removed
        .chain(changed)
        .map(|key| (key.clone(), new.get(key).cloned()))
        .collect()
}
