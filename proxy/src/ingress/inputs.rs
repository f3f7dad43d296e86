//! What the route table needs besides cached objects, in its parsed form.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use corten_client::ObjectName;
use corten_ingress::htpasswd::Users;
use corten_ingress::model::{Certificates, Settings};

#[derive(Default)]
pub(super) struct Inputs {
    pub(super) settings: Arc<Settings>,
    pub(super) certificates: Certificates,
    pub(super) users: BTreeMap<ObjectName, Arc<Users>>,
    /// In PEM.
    pub(super) ca_bundles: BTreeMap<ObjectName, String>,
    /// The addresses of [`Settings::auth_hosts`].
    pub(super) auth_hosts: BTreeMap<String, Vec<IpAddr>>,
}

/// What a route needs a Secret or ConfigMap for. A node may read only those that hold just this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    KeyPair,
    Users,
    CaBundle,
}
