//! What the proxy tells the ingress process: routes, endpoints and certificates, without Kubernetes objects.
//!
//! Both ends run the same executable, so these types can change freely.
//!
//! Invariant: the content of a Secret or ConfigMap is sent once and named by a key. Each reference to an `Arc` arrives as a copy.

mod budget;
mod route;
mod settings;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};

pub(crate) use self::budget::Budget;
pub use self::route::{
    Access, Action, AuthBackend, BasicAuth, Canary, ExternalAuth, Filters, Forward, Limits, Match,
    Mirror, Pattern, RateLimit, Route, Source, Target, Text,
};
pub use self::settings::Settings;
use crate::htpasswd::Users;

/// A frontend and a host pattern: an exact name, `*.x` for one more label, `.x` for one or more, or empty for any host.
pub type HostKey = (Frontend, String);
/// Ports, each with whether it has TLS.
pub type Ports = BTreeMap<u16, bool>;
/// By `namespace/name` of the Secret.
pub type Certificates = OrdMap<String, Arc<Certificate>>;
/// The SHA-256 of a CA bundle, so that the backends that use it change with it.
pub type BundleKey = [u8; 32];
/// Changed entries; `None` removes one.
pub type Delta<K, V> = Vec<(K, Option<Arc<V>>)>;

/// Where clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Frontend {
    /// A Gateway's own address. `None` for those of the node.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub tls: bool,
}

/// The whole desired state. Clones share memory, and a comparison skips what they share.
#[derive(Clone, Default)]
pub struct Config {
    pub settings: Arc<Settings>,
    pub hosts: OrdMap<HostKey, Arc<Host>>,
    pub backends: OrdMap<String, Arc<Backend>>,
    pub certificates: Certificates,
    /// By `namespace/name` of the Secret.
    pub users: OrdMap<String, Arc<Users>>,
    /// In PEM.
    pub ca_bundles: OrdMap<BundleKey, Arc<String>>,
}

/// The difference between two states.
#[derive(Serialize, Deserialize)]
pub struct Update {
    /// Whether it replaces all hosts and backends.
    pub is_complete: bool,
    /// `None` if they have not changed.
    pub settings: Option<Arc<Settings>>,
    pub hosts: Delta<HostKey, Host>,
    pub backends: Delta<String, Backend>,
    pub certificates: Delta<String, Certificate>,
    pub users: Delta<String, Users>,
    pub ca_bundles: Delta<BundleKey, String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// The first that matches wins.
    pub routes: Vec<Arc<Route>>,
    /// Whether a request that matches no route gets 404. If not, less exact hosts are tried.
    pub is_exclusive: bool,
    /// Whether it is a Gateway's listener, whose connections serve no other listener.
    pub is_listener: bool,
    pub certificate: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    pub protocol: Protocol,
    /// Without it, any certificate is accepted.
    pub verification: Option<Verification>,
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

/// What a backend's certificate must be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Verification {
    pub server_name: String,
    /// `None` for those of the host.
    pub roots: Option<Vec<BundleKey>>,
    /// DNS names and URIs, of which it must have one in place of `server_name`.
    pub names: Vec<String>,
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
            settings: (old.settings != self.settings).then(|| Arc::clone(&self.settings)),
            hosts: delta(&old.hosts, &self.hosts),
            backends: delta(&old.backends, &self.backends),
            certificates: delta(&old.certificates, &self.certificates),
            users: delta(&old.users, &self.users),
            ca_bundles: delta(&old.ca_bundles, &self.ca_bundles),
        }
    }
}

impl Update {
    pub fn is_empty(&self) -> bool {
        !self.is_complete
            && self.settings.is_none()
            && self.hosts.is_empty()
            && self.backends.is_empty()
            && self.certificates.is_empty()
            && self.users.is_empty()
            && self.ca_bundles.is_empty()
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
