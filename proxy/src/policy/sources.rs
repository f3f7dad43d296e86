//! The informer caches that NetworkPolicies are evaluated over. Pods, namespaces and nodes are watched only once a
//! policy exists.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use corten_api::rules::ip::{nth, pod_cidrs};
use corten_api::rules::network_policy::POD_SUBRESOURCE;
use corten_api::rules::selector::LabelMap;
use corten_api::selector::FieldSelector;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_client::cache::{Cache, CacheOptions};
use corten_client::object::{Cached, Revision};
use corten_client::options::ListOptions;
use corten_client::{Client, ObjectName, Target};
use corten_proxy_core::policy::{OpenPorts, Party, PodInfo};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use tokio::sync::Notify;

use super::Snapshot;
use super::relevant::Relevant;

/// The name of the cache index that finds pods by IP address.
const BY_ADDRESS: &str = "address";

/// The informer caches that NetworkPolicy enforcement reads. Cloning is cheap, and clones share the caches.
#[derive(Clone)]
pub struct Sources {
    pub(super) node: String,
    pub(super) policies: Cache<NetworkPolicy>,
    /// The cluster's pod CIDRs if a CNI provider runs the pod network. `None` with the built-in network.
    pub(super) cni_cidrs: Option<Vec<IpNet>>,
    pub(super) cni_bridge: Option<String>,
    inputs: Arc<OnceLock<Inputs>>,
    pub(super) client: Client,
    pub(super) shutdown: Shutdown,
}

/// The caches that are needed as soon as any NetworkPolicy exists. Pods of other nodes are not among them, because the
/// policies' rules decide which are needed: see [`super::peers`].
pub(super) struct Inputs {
    pub(super) local: Cache<PodInfo>,
    pub(super) namespaces: Cache<Namespace>,
    pub(super) nodes: Cache<Node>,
}

impl Sources {
    /// Starts the caches for the pods of `node`. With a CNI provider, `cni_cidrs` are the cluster's pod CIDRs.
    pub fn start(
        client: &Client,
        node: &str,
        cni_cidrs: Option<Vec<IpNet>>,
        cni_bridge: Option<String>,
        shutdown: &Shutdown,
    ) -> Self {
        let options = CacheOptions::all()
            .strip(|policy: &mut NetworkPolicy| policy.metadata.annotations = None);
        Self {
            node: node.to_owned(),
            policies: Cache::start(client, options, shutdown),
            cni_cidrs,
            cni_bridge,
            inputs: Arc::default(),
            client: client.clone(),
            shutdown: shutdown.clone(),
        }
    }

    /// Waits until all caches that [`Sources::admits_ingress`] reads have synced. Cancel-safe.
    pub async fn wait_synced(&self) {
        self.policies.wait_synced().await;
        if !self.policies.is_empty() {
            self.inputs().wait_synced().await;
        }
    }

    /// Returns a function that tells whether NetworkPolicies let the built-in ingress open a TCP connection from an
    /// address to a pod of this node. The kernel does not check such connections. The function reads the policies once
    /// for each pod and remembers the result, so use it for one update only.
    pub fn admits_ingress(&self) -> impl Fn(IpAddr, SocketAddr) -> bool {
        let known = RefCell::new(BTreeMap::<(IpAddr, IpAddr), Vec<OpenPorts>>::new());
        move |from: IpAddr, to: SocketAddr| {
            let mut known = known.borrow_mut();
            let pods = known
                .entry((from, to.ip()))
                .or_insert_with(|| self.open_ports(from, to.ip()));
            pods.iter().all(|it| it.contains(to.port()))
        }
    }

    /// The TCP ports that NetworkPolicies open to the built-in ingress at `from`, for each pod of this node that has
    /// the address `to`. Empty if the cluster has no policies.
    fn open_ports(&self, from: IpAddr, to: IpAddr) -> Vec<OpenPorts> {
        if self.policies.is_empty() {
            return Vec::new();
        }
        let inputs = self.inputs();
        let ingress = PodInfo::ingress(vec![from]);
        let namespace_labels = labels_of(&inputs.namespaces, ingress.namespace());
        let from = Party {
            ip: from,
            pod: Some(&ingress),
            namespace_labels: namespace_labels.as_ref(),
        };
        let pods = inputs.local.by_index(BY_ADDRESS, &to.to_string());
        pods.iter()
            .map(|pod| OpenPorts::of(&self.policies.list_namespace(pod.namespace()), from, pod))
            .collect()
    }

    pub(super) fn inputs(&self) -> &Inputs {
        self.inputs.get_or_init(|| {
            let client = &self.client;
            let shutdown = &self.shutdown;
            let only_addresses = CacheOptions::network_view().strip(|node: &mut Node| {
                let addresses = node.status.take().and_then(|it| it.addresses);
                node.status.get_or_insert_default().addresses = addresses;
            });
            let addresses = |pod: &PodInfo| pod.ips.iter().map(IpAddr::to_string).collect();
            Inputs {
                local: pods_of_node(client, &self.node, shutdown).with_index(BY_ADDRESS, addresses),
                namespaces: Cache::start(client, CacheOptions::all(), shutdown),
                nodes: Cache::start(client, only_addresses, shutdown),
            }
        })
    }

    /// Starts a cache of the pods that `select` matches, which runs until `stop`.
    pub(super) fn pods(&self, select: ListOptions, stop: &Shutdown) -> Cache<PodInfo> {
        start_pods(&self.client, select, stop)
    }
}

/// Starts a cache of the pods of `node`, which runs until `stop`.
pub(crate) fn pods_of_node(client: &Client, node: &str, stop: &Shutdown) -> Cache<PodInfo> {
    let own = format!("{}={node}", FieldSelector::NODE);
    start_pods(client, ListOptions::default().fields(&own), stop)
}

fn start_pods(client: &Client, select: ListOptions, stop: &Shutdown) -> Cache<PodInfo> {
    let target = Target::of::<Pod>().sub(POD_SUBRESOURCE);
    Cache::start_target(client, target, CacheOptions::all().select(select), stop)
}

/// Builds the input of the policy compiler for `node`. `peers` holds the pods from the watches that `relevant` asks
/// for.
pub(super) fn snapshot(
    node: &str,
    relevant: &Relevant,
    mut peers: Vec<Arc<PodInfo>>,
    nodes: &Cache<Node>,
    cni_cidrs: Option<Vec<IpNet>>,
    cni_bridge: Option<String>,
) -> Snapshot {
    // Two watches may hold different versions of a pod, and the newest counts. This node's own pods come from
    // `relevant.local` instead, because the policies were picked for those versions.
    peers.retain(|pod| pod.node != node);
    relevant.retain_included(&mut peers);
    peers.sort_by_cached_key(|pod| Revision::of(&pod.metadata));
    let all = peers.into_iter().chain(relevant.local.iter().cloned());
    let by_name: BTreeMap<_, _> = all.map(|pod| (ObjectName::of(&*pod), pod)).collect();
    // Other nodes are left out with a CNI provider: the source addresses of their ingress and their tunnel are known
    // only in the built-in network.
    let others = if relevant.includes_nodes() && cni_cidrs.is_none() {
        nodes.list()
    } else {
        Vec::new()
    };
    let cidrs = others.iter().flat_map(|node| pod_cidrs(node));
    let ingress = PodInfo::ingress(cidrs.map(|cidr| nth(cidr, 1)).collect());
    let pods: Vec<_> = by_name.into_values().chain([Arc::new(ingress)]).collect();
    let names: BTreeSet<_> = pods.iter().map(|pod| pod.namespace()).collect();
    let labels = |name: &str| Some((name.to_owned(), labels_of(&relevant.namespaces, name)?));
    let own = nodes.get("", node);
    Snapshot {
        node: node.to_owned(),
        has_cni: cni_cidrs.is_some(),
        cni_bridge,
        pod_cidrs: cni_cidrs
            .or_else(|| own.as_deref().map(pod_cidrs))
            .unwrap_or_default(),
        policies: relevant.policies.clone(),
        tunnels: others.iter().flat_map(|node| tunnels(node)).collect(),
        namespaces: names.into_iter().filter_map(labels).collect(),
        pods,
    }
}

/// The labels of the namespace `name`. `None` if the namespace is not in the cache or has no labels.
fn labels_of(namespaces: &Cache<Namespace>, name: &str) -> Option<LabelMap> {
    namespaces.get("", name)?.metadata.labels.clone()
}

/// Notifies `dirty` when the cache is synced, and then of every change except updates that are `equivalent`.
pub(super) fn follow<T: Cached>(
    cache: &Cache<T>,
    dirty: &Arc<Notify>,
    equivalent: fn(&T, &T) -> bool,
    stop: &Shutdown,
) {
    follow_if(cache, dirty, equivalent, |_| true, stop);
}

/// Notifies `dirty` when the cache is synced, and then of each change of an object that `matters` before or after the
/// change. Updates that are `equivalent` are ignored.
pub(super) fn follow_if<T: Cached>(
    cache: &Cache<T>,
    dirty: &Arc<Notify>,
    equivalent: fn(&T, &T) -> bool,
    matters: impl Fn(&T) -> bool + Send + 'static,
    stop: &Shutdown,
) {
    let cache = cache.clone();
    let dirty = Arc::clone(dirty);
    spawn_until("policy-watch", stop, async move {
        cache.wait_synced().await;
        let mut changes = cache.subscribe();
        dirty.notify_one();
        while let Some(change) = changes.next().await {
            let old = change.old();
            let new = change.object();
            if !old.is_some_and(|old| equivalent(old, new))
                && old.into_iter().chain([new]).any(|it| matters(it))
            {
                dirty.notify_one();
            }
        }
    });
}

/// Pairs each address of the host of `node` with the address of the node's end of the VXLAN tunnel. The node agent gives that
/// end the first address of the pod CIDR.
fn tunnels(node: &Node) -> Vec<(IpAddr, IpAddr)> {
    let ips = corten_api::rules::node::host_addresses(node)
        .into_iter()
        // The number of addresses is limited, because a node reports them itself and they count against the policy
        // budgets of namespaces.
        .take(4);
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

impl Inputs {
    pub(super) async fn wait_synced(&self) {
        tokio::join!(
            self.local.wait_synced(),
            self.namespaces.wait_synced(),
            self.nodes.wait_synced()
        );
    }
}
