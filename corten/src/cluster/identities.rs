//! Every leaf certificate of a cluster: its file, the CA that signs it, and its subject. Hosts, the Helm chart and
//! `corten up` each issue a selection of these.

use std::net::IpAddr;

use corten_apiserver::config::FrontProxy;
use corten_base::pki::{CertRequest, Usage};

use super::Networks;

/// The file name, without extension, of the cluster CA.
pub(crate) const CA: &str = "ca";
/// The file name, without extension, of the store's CA. This CA is separate so that a certificate from the cluster CA,
/// which every node has, gives no direct access to the store.
pub(crate) const STORE_CA: &str = "store-ca";
/// The file name, without extension, of the CA that signs only the node agents' serving certificates. Only API servers
/// trust this CA, so a node that claims the API server's address cannot pose as the API server.
pub(crate) const NODE_CA: &str = "node-ca";
/// The file name, without extension, of the CA that signs only the API server's client certificate for aggregated API
/// servers. Each server host has its own such CA, and aggregated API servers read all of them from a ConfigMap, so no
/// key has to be distributed to the servers of an existing cluster.
pub(crate) const FRONT_PROXY_CA: &str = "front-proxy-ca";

/// The group of the user in `admin.kubeconfig`. Its access can be revoked, unlike the access of `system:masters`
/// ([`MASTERS`]).
pub(crate) const ADMINS: &str = "corten:admins";
/// The group in the client certificates of the host daemons on server hosts.
pub(crate) const SERVERS: &str = "corten:servers";
/// The standard Kubernetes group for clients that scrape metrics.
pub(crate) const MONITORING: &str = "system:monitoring";
/// The standard Kubernetes group whose members bypass authorization.
pub(crate) const MASTERS: &str = "system:masters";
/// A DNS name that only the certificates of store members have, and that a member requires of its peers. The store's CA
/// also signs the API server's client certificate, which must not authenticate as a peer.
pub(crate) const STORE_MEMBER: &str = "member.store.corten.internal";

/// The file name, without extension, of the API server's serving certificate.
pub(crate) const APISERVER: &str = "apiserver";
/// The file name, without extension, of the host daemon's client certificate on a server host.
pub(crate) const HOST: &str = "host";
/// The file of the node's client certificate.
pub(crate) const NODE_CLIENT: &str = "node-client";
/// The file of the node agent's serving certificate.
pub(crate) const NODE_SERVING: &str = "node-serving";
/// The file name, without extension, of the client certificate in the group `system:masters` ([`MASTERS`]).
pub(crate) const SUPER_ADMIN: &str = "super-admin";

/// One leaf certificate.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// The certificate's file name, without extension.
    pub(crate) file: String,
    /// The file name, without extension, of the CA that signs the certificate.
    pub(crate) ca: &'static str,
    /// The certificate's subject, alternative names and usage. The lifetime is set by whoever issues the certificate.
    pub(crate) request: CertRequest,
}

impl Identity {
    /// Describes a client certificate for `user` in `groups`, which is stored as `file` and signed by `ca`.
    pub(crate) fn client(file: &str, ca: &'static str, user: &str, groups: &[&str]) -> Self {
        let request = CertRequest {
            common_name: user.to_owned(),
            organizations: groups.iter().map(|&group| group.to_owned()).collect(),
            usage: Usage::Client,
            ..CertRequest::default()
        };
        Self {
            file: file.to_owned(),
            ca,
            request,
        }
    }

    /// Turns this identity into a serving certificate with the same subject, the given `usage` and the alternative
    /// `names`. Each name is a DNS name or an IP address.
    fn serving(mut self, usage: Usage, names: impl IntoIterator<Item = String>) -> Self {
        self.request.usage = usage;
        for name in std::collections::BTreeSet::from_iter(names) {
            match name.parse::<IpAddr>() {
                Ok(ip) => self.request.ips.push(ip),
                Err(_) => self.request.dns_names.push(name),
            }
        }
        self
    }
}

pub(crate) fn scheduler() -> Identity {
    Identity::client("scheduler", CA, "system:kube-scheduler", &[])
}

pub(crate) fn controllers() -> Identity {
    Identity::client("controllers", CA, "system:kube-controller-manager", &[])
}

pub(crate) fn admin() -> Identity {
    Identity::client("admin", CA, "kubernetes-admin", &[ADMINS])
}

pub(crate) fn super_admin() -> Identity {
    Identity::client(SUPER_ADMIN, CA, "kubernetes-super-admin", &[MASTERS])
}

pub(crate) fn monitoring() -> Identity {
    Identity::client("monitoring", CA, "corten:monitoring", &[MONITORING])
}

/// The client certificate of the host daemon on the server `name`.
pub(crate) fn host(name: &str) -> Identity {
    Identity::client(HOST, CA, &format!("corten:host:{name}"), &[SERVERS])
}

/// The client certificate that the node agent and the proxy of `node` use. It has the form that the signer
/// `kubernetes.io/kube-apiserver-client-kubelet` accepts.
pub(crate) fn node_client(node: &str) -> Identity {
    Identity::client(
        NODE_CLIENT,
        CA,
        &format!("system:node:{node}"),
        &["system:nodes"],
    )
}

/// The serving certificate of the node agent on `node`. It has the form that the signer `kubernetes.io/kubelet-serving`
/// accepts.
pub(crate) fn node_serving(node: &str, addresses: impl IntoIterator<Item = String>) -> Identity {
    let identity = Identity {
        file: NODE_SERVING.to_owned(),
        ca: NODE_CA,
        ..node_client(node)
    };
    identity.serving(
        Usage::Server,
        addresses.into_iter().chain([node.to_owned()]),
    )
}

/// The certificate of a store member, used with both clients and peers. It is valid for `names`, `localhost` and the
/// name that marks store members.
pub(crate) fn store(file: &str, user: &str, names: Vec<String>) -> Identity {
    let own = [STORE_MEMBER, "localhost"].map(str::to_owned);
    Identity::client(file, STORE_CA, user, &[]).serving(Usage::Both, names.into_iter().chain(own))
}

/// The four certificates of an API server: for serving, and as a client of the store, of node agents and of aggregated
/// API servers. The serving certificate is valid for `names`, `localhost` and the Service `kubernetes`.
pub(crate) fn apiserver(networks: &Networks, names: Vec<String>) -> [Identity; 4] {
    let own = [
        "localhost",
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
    ];
    let service = [
        format!("kubernetes.default.svc.{}", networks.domain),
        networks.kubernetes().to_string(),
    ];
    let names = names
        .into_iter()
        .chain(own.map(str::to_owned))
        .chain(service);
    let serving =
        Identity::client(APISERVER, CA, "kube-apiserver", &[]).serving(Usage::Server, names);
    [
        serving,
        apiserver_to_store(),
        apiserver_to_nodes(),
        front_proxy(),
    ]
}

pub(crate) fn apiserver_to_store() -> Identity {
    Identity::client("apiserver-store-client", STORE_CA, "corten-apiserver", &[])
}

pub(crate) fn apiserver_to_nodes() -> Identity {
    Identity::client(
        "apiserver-node-client",
        CA,
        "kube-apiserver-kubelet-client",
        &[MASTERS],
    )
}

/// The client certificate that the API server presents to aggregated API servers.
pub(crate) fn front_proxy() -> Identity {
    Identity::client(
        FrontProxy::CLIENT_NAME,
        FRONT_PROXY_CA,
        FrontProxy::CLIENT_NAME,
        &[],
    )
}
