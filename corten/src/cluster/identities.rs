//! Every leaf certificate of a cluster: its file, the CA that signs it, and its subject. Hosts, the Helm chart and
//! `corten up` each issue a selection of these.

use std::net::IpAddr;

use corten_apiserver::config::FrontProxy;
use corten_base::pki::{CertRequest, Usage};

use super::Networks;

/// The cluster CA. This and the next three are file names, without extension.
pub(crate) const CA: &str = "ca";
/// The store's CA. It is separate so that a certificate from the cluster CA, which every node has, gives no direct access
/// to the store.
pub(crate) const STORE_CA: &str = "store-ca";
/// The CA that signs only what node agents serve with. Only API servers trust it, so a node that claims the API's address
/// cannot pose as the API.
pub(crate) const NODE_CA: &str = "node-ca";
/// The CA that signs only the API server's certificate for aggregated servers. Each server has its own, and aggregated
/// servers read all of them from a ConfigMap, so no key has to reach the servers of an existing cluster.
pub(crate) const FRONT_PROXY_CA: &str = "front-proxy-ca";

/// The group of `admin.kubeconfig`. Unlike that of [`MASTERS`], its access can be revoked.
pub(crate) const ADMINS: &str = "corten:admins";
/// The group of the servers' daemons.
pub(crate) const SERVERS: &str = "corten:servers";
/// Upstream's group for scrapers.
pub(crate) const MONITORING: &str = "system:monitoring";
/// Upstream's group that bypasses authorization.
pub(crate) const MASTERS: &str = "system:masters";
/// A DNS name that only members' certificates have. The store's CA also signs the API server's client certificate, which
/// must not authenticate as a peer.
pub(crate) const STORE_MEMBER: &str = "member.store.corten.internal";

/// The file of the API server's serving certificate.
pub(crate) const APISERVER: &str = "apiserver";
/// The file of a server daemon's client certificate.
pub(crate) const HOST: &str = "host";
/// The file of the node's client certificate.
pub(crate) const NODE_CLIENT: &str = "node-client";
/// The file of the node agent's serving certificate.
pub(crate) const NODE_SERVING: &str = "node-serving";
/// The file of the certificate in [`MASTERS`].
pub(crate) const SUPER_ADMIN: &str = "super-admin";

/// One leaf certificate.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// Its file name, without extension.
    pub(crate) file: String,
    /// The file name of its CA.
    pub(crate) ca: &'static str,
    /// Its subject, names and usage. Whoever issues it sets the lifetime.
    pub(crate) request: CertRequest,
}

impl Identity {
    /// A client certificate.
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

    /// The same subject for a server. Each of `names` is a DNS name or an IP address.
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

/// The daemon of a server.
pub(crate) fn host(name: &str) -> Identity {
    Identity::client(HOST, CA, &format!("corten:host:{name}"), &[SERVERS])
}

/// The node agent and the proxy as clients: what the signer `kubernetes.io/kube-apiserver-client-kubelet` accepts.
pub(crate) fn node_client(node: &str) -> Identity {
    Identity::client(
        NODE_CLIENT,
        CA,
        &format!("system:node:{node}"),
        &["system:nodes"],
    )
}

/// The node agent as a server: what the signer `kubernetes.io/kubelet-serving` accepts.
pub(crate) fn node_serving(node: &str, ip: IpAddr) -> Identity {
    let mut serving = Identity {
        file: NODE_SERVING.to_owned(),
        ca: NODE_CA,
        ..node_client(node)
    };
    serving.request.usage = Usage::Server;
    (serving.request.dns_names, serving.request.ips) = (vec![node.to_owned()], vec![ip]);
    serving
}

/// A store member, for clients and peers, at `names` and `localhost`.
pub(crate) fn store(file: &str, user: &str, names: Vec<String>) -> Identity {
    let own = [STORE_MEMBER, "localhost"].map(str::to_owned);
    Identity::client(file, STORE_CA, user, &[]).serving(Usage::Both, names.into_iter().chain(own))
}

/// All four of an API server, which is at `names` besides `localhost` and the Service `kubernetes`.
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

/// The API server as a client of aggregated servers.
pub(crate) fn front_proxy() -> Identity {
    Identity::client(
        FrontProxy::CLIENT_NAME,
        FRONT_PROXY_CA,
        FrontProxy::CLIENT_NAME,
        &[],
    )
}
