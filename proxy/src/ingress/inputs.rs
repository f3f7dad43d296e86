//! What the route table needs besides cached objects, in its parsed form.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use corten_client::ObjectName;
use corten_ingress::htpasswd::Users;
use corten_ingress::model::{BundleKey, Certificates, Settings};
use imbl::OrdMap;
use sha2::{Digest, Sha256};

#[derive(Default)]
pub(super) struct Inputs {
    pub(super) settings: Arc<Settings>,
    pub(super) certificates: Certificates,
    /// By `namespace/name` of the Secret.
    pub(super) users: OrdMap<String, Arc<Users>>,
    /// In PEM.
    pub(super) ca_bundles: BTreeMap<ObjectName, (BundleKey, Arc<String>)>,
    /// The addresses of [`Settings::auth_hosts`] and [`Settings::external_names`].
    pub(super) outside_hosts: BTreeMap<String, Vec<IpAddr>>,
}

/// What a route needs a Secret or ConfigMap for. A node may read only those that hold just this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    KeyPair,
    Users,
    CaBundle,
}

impl Inputs {
    pub(super) fn set_ca_bundle(&mut self, name: ObjectName, pem: String) {
        let key: BundleKey = Sha256::digest(pem.as_bytes()).into();
        self.ca_bundles.insert(name, (key, Arc::new(pem)));
    }
}
