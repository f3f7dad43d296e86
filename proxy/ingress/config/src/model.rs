//! What the proxy tells the ingress process: routes, endpoints and certificates, without Kubernetes objects.
//!
//! The proxy and the ingress process run the same executable, so the types that they exchange can change freely.
//!
//! Invariant: the content of a Secret or ConfigMap is sent to the ingress process once, and is referred to by a key.
//! Sharing it through an `Arc` would not do, because serialization sends a copy for each reference.

mod budget;
mod pattern;
mod route;
mod settings;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};

pub use self::budget::Budget;
pub use self::pattern::{COMPILED, CompiledMemory, Pattern};
pub use self::route::{
    Access, Action, AuthBackend, BasicAuth, Canary, ExternalAuth, Filters, Forward, Limits, Match,
    Mirror, RateLimit, Route, Source, Target, Text,
};
pub use self::settings::Settings;
use crate::htpasswd::Users;

/// A frontend and a host pattern: an exact name, `*.x` for one more label, `.x` for one or more, or empty for any host.
pub type HostKey = (Frontend, String);
/// The ports that the ingress listens on, each with whether it uses TLS.
pub type Ports = BTreeMap<u16, bool>;
/// The TLS certificates of the ingress, by `namespace/name` of their Secret.
pub type Certificates = OrdMap<String, Arc<Certificate>>;
/// The key of a CA bundle, which is the SHA-256 hash of its content. So when a bundle changes, the backends that refer
/// to it change too.
pub type BundleKey = [u8; 32];
/// The changed entries of a map. A value of `None` removes the entry.
pub type Delta<K, V> = Vec<(K, Option<Arc<V>>)>;

/// An address and port at which clients connect to the ingress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Frontend {
    /// The address of a Gateway that has its own address. `None` means the node's addresses.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub tls: bool,
}

/// The whole desired state of the ingress process. Clones share memory, and comparing two clones skips the parts that
/// they share.
#[derive(Clone, Default)]
pub struct Config {
    pub settings: Arc<Settings>,
    pub hosts: OrdMap<HostKey, Arc<Host>>,
    pub backends: OrdMap<String, Arc<Backend>>,
    pub certificates: Certificates,
    /// The users for basic authentication, by `namespace/name` of their Secret.
    pub users: OrdMap<String, Arc<Users>>,
    /// The CA bundles for verifying backends' certificates, as PEM text.
    pub ca_bundles: OrdMap<BundleKey, Arc<String>>,
}

/// The difference between two configurations of the ingress, which the proxy sends to the ingress process.
#[derive(Serialize, Deserialize)]
pub struct Update {
    /// Whether this update replaces the whole configuration, including all hosts and backends.
    pub is_complete: bool,
    /// The new cluster-wide ingress settings. `None` if they have not changed.
    pub settings: Option<Arc<Settings>>,
    pub hosts: Delta<HostKey, Host>,
    pub backends: Delta<String, Backend>,
    pub certificates: Delta<String, Certificate>,
    pub users: Delta<String, Users>,
    pub ca_bundles: Delta<BundleKey, String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// The host's routes in order of precedence. The first route that matches a request wins.
    pub routes: Vec<Arc<Route>>,
    /// Whether a request that matches none of this host's routes gets 404. If false, the routes of less specific host
    /// patterns are tried next.
    pub is_exclusive: bool,
    /// Whether this host is a Gateway's listener. A connection to one listener serves no requests for another listener.
    pub is_listener: bool,
    pub certificate: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    pub protocol: Protocol,
    /// How the backend's TLS certificate is verified. With `None`, any certificate is accepted.
    pub verification: Option<Verification>,
    pub endpoints: Vec<Endpoint>,
    /// The backend's pods on this node whose NetworkPolicies do not admit the ingress. Open streams to these pods are
    /// ended.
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
    /// The source address for connections to this endpoint, by which NetworkPolicies on other nodes recognize the
    /// ingress. With `None`, the kernel chooses the address.
    pub source: Option<IpAddr>,
}

/// The requirements for a backend's TLS certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Verification {
    pub server_name: String,
    /// The CA bundles that the backend's certificate must chain to. `None` means the host's system roots.
    pub roots: Option<Vec<BundleKey>>,
    /// DNS names and URIs, one of which the backend's certificate must have as a subject alternative name. If the list
    /// is not empty, it is checked in place of `server_name`.
    pub names: Vec<String>,
}

/// A validated certificate chain with its private key, as PEM text. It does not implement `Debug`, to keep the key out
/// of logs.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub chain: String,
    pub key: String,
    /// The DNS names of the leaf certificate, in lower case.
    pub names: Vec<String>,
}

impl Config {
    /// The update that brings an ingress process from the configuration `sent` to this configuration. If `sent` is
    /// `None`, the update is complete.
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

/// The size of `value` as JSON in bytes, which is what it adds to a control message.
pub fn encoded_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |it| it.len())
}
