//! The caches that policies are evaluated over. Pods, namespaces and nodes are watched only once a policy exists.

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
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use tokio::sync::Notify;

use super::evaluate::OpenPorts;
use super::relevant::Relevant;
use super::{Party, PodInfo, Snapshot};

/// Index of pods by address.
const BY_ADDRESS: &str = "address";

/// A cheap handle; clones share the caches.
#[derive(Clone)]
pub struct Sources {
    pub(super) node: String,
    pub(super) policies: Cache<NetworkPolicy>,
    /// The cluster's pod CIDRs, if the pod network is a CNI provider's.
    pub(super) cni_cidrs: Option<Vec<IpNet>>,
    pub(super) cni_bridge: Option<String>,
    inputs: Arc<OnceLock<Inputs>>,
    client: Client,
    pub(super) shutdown: Shutdown,
}

/// What any policy needs. The pods of other nodes depend on its rules: see [`super::peers`].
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

    /// Returns when all that [`Sources::admits_ingress`] reads is listed. Cancel-safe.
    pub async fn wait_synced(&self) {
        self.policies.wait_synced().await;
        if !self.policies.is_empty() {
            self.inputs().wait_synced().await;
        }
    }

    /// Tells whether the built-in ingress may open a TCP connection to a pod of its own node, which the kernel does not check.
    /// It reads the policies once for each pod, however many ports are asked about, so it is good for one update only.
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

    /// Those of each local pod that has the address `to`.
    fn open_ports(&self, from: IpAddr, to: IpAddr) -> Vec<OpenPorts> {
        if self.policies.is_empty() {
            return Vec::new();
        }
        let (inputs, ingress) = (self.inputs(), PodInfo::ingress(vec![from]));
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
            let (client, shutdown) = (&self.client, &self.shutdown);
            let own = format!("{}={}", FieldSelector::NODE, self.node);
            let only_addresses = CacheOptions::network_view().strip(|node: &mut Node| {
                let addresses = node.status.take().and_then(|it| it.addresses);
                node.status.get_or_insert_default().addresses = addresses;
            });
            let addresses = |pod: &PodInfo| pod.ips.iter().map(IpAddr::to_string).collect();
            Inputs {
                local: self
                    .pods(ListOptions::default().fields(&own), shutdown)
                    .with_index(BY_ADDRESS, addresses),
                namespaces: Cache::start(client, CacheOptions::all(), shutdown),
                nodes: Cache::start(client, only_addresses, shutdown),
            }
        })
    }

    /// Starts a cache of some pods.
    pub(super) fn pods(&self, select: ListOptions, stop: &Shutdown) -> Cache<PodInfo> {
        let (target, options) = (
            Target::of::<Pod>().sub(POD_SUBRESOURCE),
            CacheOptions::all().select(select),
        );
        Cache::start_target(&self.client, target, options, stop)
    }
}

/// The compiler's input for `node`. `peers` has the pods of the selections of `relevant`.
pub(super) fn snapshot(
    node: &str,
    relevant: &Relevant,
    mut peers: Vec<Arc<PodInfo>>,
    nodes: &Cache<Node>,
    cni_cidrs: Option<Vec<IpNet>>,
    cni_bridge: Option<String>,
) -> Snapshot {
    // Two watches may have a pod in different versions, of which the last counts. The node's own pods are those that the
    // policies were picked for.
    peers.retain(|pod| pod.node != node);
    relevant.retain_included(&mut peers);
    peers.sort_by_cached_key(|pod| Revision::of(&pod.metadata));
    let all = peers.into_iter().chain(relevant.local.iter().cloned());
    let by_name: BTreeMap<_, _> = all.map(|pod| (ObjectName::of(&*pod), pod)).collect();
    // Only in the built-in network do the ingress and the tunnel have known addresses.
    let others = match relevant.includes_nodes() && cni_cidrs.is_none() {
        true => nodes.list(),
        false => Vec::new(),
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

/// `None` for an unknown namespace.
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

/// The same, but only if the state before or after `matters`.
pub(super) fn follow_if<T: Cached>(
    cache: &Cache<T>,
    dirty: &Arc<Notify>,
    equivalent: fn(&T, &T) -> bool,
    matters: impl Fn(&T) -> bool + Send + 'static,
    stop: &Shutdown,
) {
    let (cache, dirty) = (cache.clone(), Arc::clone(dirty));
    spawn_until("policy-watch", stop, async move {
        cache.wait_synced().await;
        let mut changes = cache.subscribe();
        dirty.notify_one();
        while let Some(change) = changes.next().await {
            let (old, new) = (change.old(), change.object());
            if !old.is_some_and(|old| equivalent(old, new))
                && old.into_iter().chain([new]).any(|it| matters(it))
            {
                dirty.notify_one();
            }
        }
    });
}

/// The node agent gives its end of the tunnel the first address of the pod CIDR.
fn tunnels(node: &Node) -> Vec<(IpAddr, IpAddr)> {
    let addresses = node
        .status
        .iter()
        .flat_map(|it| it.addresses.iter().flatten());
    let ips = addresses
        .filter(|it| it.type_ == "InternalIP")
        .filter_map(|it| it.address.parse::<IpAddr>().ok())
        // The node reports them itself, and they count against the budgets of namespaces.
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
