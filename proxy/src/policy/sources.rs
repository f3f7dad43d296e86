//! The caches that policies are evaluated over. Pods, namespaces and nodes are watched only once a policy exists.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use corten_api::rules::ip::{nth, pod_cidrs};
use corten_api::rules::network_policy::POD_SUBRESOURCE;
use corten_base::shutdown::Shutdown;
use corten_client::cache::{Cache, CacheOptions};
use corten_client::{Client, Target};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;

use super::relevant::{BY_KEY, Relevant, keys_of};
use super::{Connection, Direction, Party, PodInfo, Snapshot, evaluate};

/// A cheap handle; clones share the caches.
#[derive(Clone)]
pub struct Sources {
    pub(super) policies: Cache<NetworkPolicy>,
    peers: Arc<OnceLock<Peers>>,
    client: Client,
    shutdown: Shutdown,
}

pub(super) struct Peers {
    pub(super) pods: Cache<PodInfo>,
    pub(super) namespaces: Cache<Namespace>,
    pub(super) nodes: Cache<Node>,
}

impl Sources {
    pub fn start(client: &Client, shutdown: &Shutdown) -> Self {
        let options = CacheOptions::all()
            .strip(|policy: &mut NetworkPolicy| policy.metadata.annotations = None);
        Self {
            policies: Cache::start(client, options, shutdown),
            peers: Arc::default(),
            client: client.clone(),
            shutdown: shutdown.clone(),
        }
    }

    /// Returns when the policies and, if there are any, their peers are listed. Cancel-safe.
    pub async fn wait_synced(&self) {
        self.policies.wait_synced().await;
        if !self.policies.is_empty() {
            self.peers().wait_synced().await;
        }
    }

    /// Whether the built-in ingress may open a TCP connection. The kernel does not check that for pods of its own node.
    pub fn admits_ingress(&self, from: IpAddr, to: SocketAddr) -> bool {
        if self.policies.is_empty() {
            return true;
        }
        let peers = self.peers();
        let (ingress, pods) = (
            PodInfo::ingress(vec![from]),
            peers.pods.by_index(BY_KEY, &to.ip().to_string()),
        );
        let namespace = peers.namespaces.get("", ingress.namespace());
        let namespace_labels = namespace
            .as_ref()
            .and_then(|namespace| namespace.metadata.labels.as_ref());
        pods.iter().all(|pod| {
            let connection = Connection {
                from: Party {
                    ip: from,
                    pod: Some(&ingress),
                    namespace_labels,
                },
                to: Party {
                    ip: to.ip(),
                    pod: Some(pod),
                    namespace_labels: None,
                },
                protocol: "tcp",
                port: to.port(),
            };
            let policies = self.policies.list_namespace(pod.namespace());
            evaluate(&policies, &connection, Direction::Ingress).allows()
        })
    }

    pub(super) fn peers(&self) -> &Peers {
        self.peers.get_or_init(|| {
            let (client, shutdown) = (&self.client, &self.shutdown);
            let by_key = CacheOptions::all().index(BY_KEY, keys_of);
            let only_addresses = CacheOptions::network_view().strip(|node: &mut Node| {
                let addresses = node.status.take().and_then(|it| it.addresses);
                node.status.get_or_insert_default().addresses = addresses;
            });
            Peers {
                pods: Cache::start_target(
                    client,
                    Target::of::<Pod>().sub(POD_SUBRESOURCE),
                    by_key,
                    shutdown,
                ),
                namespaces: Cache::start(client, CacheOptions::all(), shutdown),
                nodes: Cache::start(client, only_addresses, shutdown),
            }
        })
    }

    pub(super) fn snapshot(&self, node: &str, relevant: &Relevant) -> Snapshot {
        let peers = self.peers();
        let nodes = peers.nodes.list();
        let bridges = nodes
            .iter()
            .flat_map(|node| pod_cidrs(node))
            .map(|cidr| nth(cidr, 1));
        let mut pods = relevant.pods();
        pods.push(Arc::new(PodInfo::ingress(bridges.collect())));
        let labels = |namespace: Arc<Namespace>| {
            namespace
                .metadata
                .name
                .clone()
                .zip(namespace.metadata.labels.clone())
        };
        Snapshot {
            node: node.to_owned(),
            pod_cidrs: peers
                .nodes
                .get("", node)
                .as_deref()
                .map(pod_cidrs)
                .unwrap_or_default(),
            policies: relevant.policies.clone(),
            pods,
            tunnels: nodes.iter().flat_map(|node| tunnels(node)).collect(),
            namespaces: peers
                .namespaces
                .list()
                .into_iter()
                .filter_map(labels)
                .collect(),
        }
    }
}

/// The node agent gives its end of the tunnel the first address of the pod CIDR.
fn tunnels(node: &Node) -> Vec<(IpAddr, IpAddr)> {
    let addresses = node
        .status
        .iter()
        .flat_map(|it| it.addresses.iter().flatten());
    let ips = addresses
        .filter(|it| it.type_ == "InternalIP")
        .filter_map(|it| it.address.parse::<IpAddr>().ok());
    ips.filter_map(|ip| {
        Some((
            ip,
            pod_cidrs(node)
                .iter()
                .find(|it| it.addr().is_ipv4() == ip.is_ipv4())?
                .network(),
        ))
    })
    .collect()
}

impl Peers {
    pub(super) async fn wait_synced(&self) {
        tokio::join!(
            self.pods.wait_synced(),
            self.namespaces.wait_synced(),
            self.nodes.wait_synced()
        );
    }
}
