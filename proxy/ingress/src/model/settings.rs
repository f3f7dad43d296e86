//! What the cluster's administrators set for all routes.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub access_log: bool,
    /// Peers that must begin each connection with a PROXY protocol header.
    pub proxy_protocol_from: Vec<IpNet>,
    /// Peers whose `X-Forwarded-For`, `-Proto` and `-Port` are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// By default 503, as in nginx.
    pub rate_limit_status: Option<u16>,
    /// The namespaces that may have routes, by host: an exact name, `.x` for all below it, or empty for all others.
    pub host_owners: BTreeMap<String, BTreeSet<String>>,
    /// The names outside the cluster that may authenticate requests.
    pub auth_hosts: BTreeSet<String>,
    /// What the ExternalName Services of Ingresses may lead to beyond their own namespace: a host outside the cluster,
    /// `NAME.NAMESPACE.svc` or `*.NAMESPACE.svc`.
    pub external_names: BTreeSet<String>,
}

impl Settings {
    /// The most exact entry for a host or host pattern. `None` if it is open to all namespaces.
    pub fn owners(&self, host: &str) -> Option<&BTreeSet<String>> {
        self.host_owners.first_key_value()?;
        let suffixes = host.match_indices('.').map(|(at, _)| &host[at..]);
        [host]
            .into_iter()
            .chain(suffixes)
            .chain([""])
            .find_map(|it| self.host_owners.get(it))
    }

    /// Whether a host pattern has owners, and each of them also has all names that it covers.
    pub fn is_shared(&self, pattern: &str) -> bool {
        let suffix = pattern.trim_start_matches('*');
        let is_exact = !pattern.is_empty() && suffix == pattern;
        self.owners(pattern).is_some_and(|owners| {
            let mut entries = self.host_owners.iter();
            is_exact || entries.all(|(name, it)| !name.ends_with(suffix) || it.is_superset(owners))
        })
    }

    /// Whether the namespace may have routes for a host or host pattern.
    pub fn allows(&self, host: &str, namespace: &str) -> bool {
        self.owners(host).is_none_or(|it| it.contains(namespace))
    }
}
