//! The inputs of the compiler at one moment, and an index that finds the pods of a peer.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::rules::ip::Family;
use corten_api::rules::selector::LabelMap;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer};

use super::pod::PodInfo;
use super::ranges::{Addresses, number};
use super::rule::selects_peer;

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// This node's name.
    pub node: String,
    /// This node's pod CIDRs, at most one per family. With CNI they are the cluster's.
    pub pod_cidrs: Vec<IpNet>,
    /// Whether a CNI provider hands out the addresses. An unknown one may then be that of a pod on another node.
    pub has_cni: bool,
    /// The pods' bridge, if CNI plugins make its ports. Their names then do not tell the pod.
    pub cni_bridge: Option<String>,
    pub policies: Vec<Arc<NetworkPolicy>>,
    /// This node's pods, and at least their peers. The ingress can be one.
    pub pods: Vec<Arc<PodInfo>>,
    /// Each address of a node, and the source that its own packets have in the tunnel.
    pub tunnels: Vec<(IpAddr, IpAddr)>,
    /// Labels by namespace.
    pub namespaces: HashMap<String, LabelMap>,
}

/// An address and the pod that has it.
pub(super) type Member<'a> = (IpAddr, &'a PodInfo);

/// The pods with an address of one family.
pub(super) struct Index<'a> {
    pub(super) family: Family,
    pub(super) members: Vec<Member<'a>>,
    by_label: HashMap<(&'a str, &'a str), Vec<Member<'a>>>,
    namespaces: &'a HashMap<String, LabelMap>,
    tunnels: &'a [(IpAddr, IpAddr)],
}

impl<'a> Index<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, family: Family) -> Self {
        // A stale status may still name an address that was reused. The local pod has it, or else the newer one.
        let mut pods: Vec<&PodInfo> = snapshot.pods.iter().map(|pod| &**pod).collect();
        pods.sort_by_key(|pod| {
            (
                pod.node == snapshot.node,
                pod.metadata.creation_timestamp.as_ref().map(|time| time.0),
            )
        });
        let mut owners = BTreeMap::new();
        for pod in pods {
            let ips = pod.ips.iter().filter(|ip| Family::of(**ip) == family);
            owners.extend(ips.map(|ip| (*ip, pod)));
        }
        let mut by_label: HashMap<_, Vec<_>> = HashMap::new();
        for (&ip, &pod) in &owners {
            for (key, value) in pod.metadata.labels.iter().flatten() {
                by_label
                    .entry((key.as_str(), value.as_str()))
                    .or_default()
                    .push((ip, pod));
            }
        }
        Self {
            family,
            members: owners.into_iter().collect(),
            by_label,
            namespaces: &snapshot.namespaces,
            tunnels: &snapshot.tunnels,
        }
    }

    /// The tunnel addresses of the nodes whose own address is in one of the blocks.
    pub(super) fn tunnels_of(&self, blocks: &[Addresses]) -> Vec<Addresses> {
        let is_listed = |ip| {
            Family::of(ip) == self.family
                && blocks
                    .iter()
                    .any(|(first, last)| (*first..=*last).contains(&number(ip)))
        };
        self.tunnels
            .iter()
            .filter(|it| is_listed(it.0))
            .map(|it| (number(it.1), number(it.1)))
            .collect()
    }

    /// The pods that a peer in a policy of `namespace` selects.
    pub(super) fn select(&self, peer: &'a NetworkPolicyPeer, namespace: &str) -> Vec<Member<'a>> {
        let required = peer
            .pod_selector
            .iter()
            .flat_map(|selector| selector.match_labels.iter().flatten());
        let candidates = required
            .map(|(key, value)| {
                self.by_label
                    .get(&(key.as_str(), value.as_str()))
                    .map_or(&[][..], Vec::as_slice)
            })
            .min_by_key(|members| members.len())
            .unwrap_or(&self.members);
        let selected = |(_, pod): &Member<'_>| {
            selects_peer(peer, namespace, pod, self.namespaces.get(pod.namespace()))
        };
        candidates.iter().copied().filter(selected).collect()
    }
}
