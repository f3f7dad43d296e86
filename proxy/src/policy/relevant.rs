//! The policies and pods that one node's rules depend on: its own pods, the policies that isolate them, and their peers.
//!
//! Invariant: leaving out all else changes no rule. Pods that share an address count together, because only one can have it.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_client::ObjectName;
use corten_client::cache::Cache;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer};

use super::pod::PodInfo;
use super::rule::{self, Direction};

/// Index of pods by address, by `@node` and by `key=value` of each label.
pub(super) const BY_KEY: &str = "key";

/// The keys of [`BY_KEY`]. Policies ignore a pod without an address.
pub(super) fn keys_of(pod: &PodInfo) -> Vec<String> {
    let labels = pod
        .metadata
        .labels
        .iter()
        .flatten()
        .map(|(key, value)| format!("{key}={value}"));
    let all = pod
        .ips
        .iter()
        .map(ToString::to_string)
        .chain([format!("@{}", pod.node)])
        .chain(labels);
    all.filter(|_| !pod.ips.is_empty()).collect()
}

pub(super) struct Relevant {
    node: String,
    pods: Cache<PodInfo>,
    namespaces: Cache<Namespace>,
    local: Vec<Arc<PodInfo>>,
    /// In order of namespace and name.
    pub(super) policies: Vec<Arc<NetworkPolicy>>,
    /// Each with the namespace of its policy.
    peers: Vec<(String, NetworkPolicyPeer)>,
    /// Whether a rule allows egress to a named port of any pod.
    has_all: bool,
}

impl Relevant {
    pub(super) fn of(
        node: &str,
        policies: &Cache<NetworkPolicy>,
        pods: &Cache<PodInfo>,
        namespaces: &Cache<Namespace>,
    ) -> Self {
        let local = pods.by_index(BY_KEY, &format!("@{node}"));
        let of_namespaces = local.chunk_by(|a, b| a.namespace() == b.namespace());
        let policies: Vec<_> = of_namespaces
            .flat_map(|pods| policies.list_namespace(pods[0].namespace()))
            .collect();
        let (mut peers, mut has_all) = (Vec::new(), false);
        for (policy, direction) in policies
            .iter()
            .flat_map(|it| Direction::ALL.map(|way| (it, way)))
        {
            if local
                .iter()
                .any(|pod| rule::isolates(policy, pod, direction))
            {
                for rule in rule::rules(policy, direction) {
                    let of_pods = rule.peers.iter().filter(|it| it.ip_block.is_none());
                    peers.extend(
                        of_pods.map(|it| (policy.metadata.namespace().to_owned(), it.clone())),
                    );
                    has_all |= direction == Direction::Egress
                        && rule.peers.is_empty()
                        && rule
                            .ports
                            .iter()
                            .any(|it| rule::resolve(it, None).is_none());
                }
            }
        }
        Self {
            node: node.to_owned(),
            pods: pods.clone(),
            namespaces: namespaces.clone(),
            local,
            policies,
            peers,
            has_all,
        }
    }

    /// Whether the coming or going of this state of a pod can change a rule.
    pub(super) fn includes(&self, pod: &PodInfo) -> bool {
        !pod.ips.is_empty()
            && (self.is_named(pod) || self.sharing(pod).any(|it| self.is_named(&it)))
    }

    /// In order of namespace and name. The node's own pods are those that the policies were picked for.
    pub(super) fn pods(&self) -> Vec<Arc<PodInfo>> {
        let mut found = if self.has_all {
            self.pods.list()
        } else {
            Vec::new()
        };
        found.extend(
            self.peers
                .iter()
                .flat_map(|(namespace, peer)| self.candidates(namespace, peer)),
        );
        let sharing: Vec<_> = found.iter().flat_map(|pod| self.sharing(pod)).collect();
        let all = sharing
            .into_iter()
            .chain(found)
            .filter(|pod| pod.node != self.node)
            .chain(self.local.iter().cloned());
        all.map(|pod| (ObjectName::of(&*pod), pod))
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .collect()
    }

    fn is_named(&self, pod: &PodInfo) -> bool {
        let own = self.namespaces.get("", pod.namespace());
        let labels = own.as_ref().and_then(|it| it.metadata.labels.as_ref());
        self.has_all
            || pod.node == self.node
            || self
                .peers
                .iter()
                .any(|(namespace, peer)| rule::selects_peer(peer, namespace, pod, labels))
    }

    fn sharing(&self, pod: &PodInfo) -> impl Iterator<Item = Arc<PodInfo>> {
        pod.ips
            .iter()
            .flat_map(|ip| self.pods.by_index(BY_KEY, &ip.to_string()))
    }

    /// At least the pods that a peer selects.
    fn candidates(&self, namespace: &str, peer: &NetworkPolicyPeer) -> Vec<Arc<PodInfo>> {
        let required = peer
            .pod_selector
            .iter()
            .flat_map(|it| it.match_labels.iter().flatten());
        let rarest = required
            .map(|(key, value)| format!("{key}={value}"))
            .map(|key| (self.pods.count_by_index(BY_KEY, &key), key))
            .min();
        match (rarest, &peer.namespace_selector) {
            (Some((count, key)), selector)
                if selector.is_some() || count < self.pods.count_namespace(namespace) =>
            {
                self.pods.by_index(BY_KEY, &key)
            }
            (_, None) => self.pods.list_namespace(namespace),
            (_, Some(selector)) => {
                let all = self.namespaces.list().into_iter();
                all.filter(|it| {
                    corten_api::rules::selector::selects(selector, it.metadata.labels.as_ref())
                })
                .flat_map(|it| self.pods.list_namespace(it.metadata.name()))
                .collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_client::Target;
    use corten_client::cache::CacheOptions;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::policy::{Snapshot, compile};

    /// Each team has six pods on three nodes of its own. A pod of the second repeats an address of the first.
    fn pod(number: usize) -> PodInfo {
        let (team, ip) = (number / 6, if number == 11 { 2 } else { number });
        from_value(json!({"metadata": {"namespace": format!("t{team}"), "name": format!("p{number}"), "uid": format!("{number}"),
                "labels": {"app": format!("a{}", number % 2)}},
            "spec": {"nodeName": format!("n{}", number / 2),
                "containers": [{"name": "c", "ports": [{"name": "web", "containerPort": 80 + number}]}]},
            "status": {"podIPs": [{"ip": format!("10.0.{}.{}", ip / 2, 2 + ip % 2)}]}})).unwrap()
    }

    /// Returns how many pods are relevant if each team has a policy with `spec`.
    fn assert_same_rules(teams: usize, spec: &Value) -> usize {
        let names = || (0..teams).map(|it| format!("t{it}"));
        let policies = Cache::fixed(
            names().map(|it| {
                from_value(json!({"metadata": {"namespace": it, "name": "p"}, "spec": spec}))
                    .unwrap()
            }),
            CacheOptions::all(),
        );
        let namespaces = Cache::fixed(
            names().map(|it| {
                from_value(json!({"metadata": {"name": it, "labels": {"team": it}}})).unwrap()
            }),
            CacheOptions::all(),
        );
        let pods = Cache::fixed_target(
            Target::of::<Pod>(),
            (0..teams * 6).map(pod),
            CacheOptions::all().index(BY_KEY, keys_of),
        );
        let rules = |policies, pods| {
            compile(&Snapshot {
                node: "n0".to_owned(),
                pod_cidrs: vec!["10.0.0.0/24".parse().unwrap()],
                policies,
                pods,
                tunnels: Vec::new(),
                namespaces: names()
                    .map(|it| (it.clone(), [("team".to_owned(), it)].into()))
                    .collect(),
            })
        };
        let (relevant, expected) = (
            Relevant::of("n0", &policies, &pods, &namespaces),
            rules(policies.list(), pods.list()),
        );
        assert_eq!(
            rules(relevant.policies.clone(), relevant.pods()),
            expected,
            "{spec}"
        );
        let included = pods
            .list()
            .into_iter()
            .filter(|it| relevant.includes(it))
            .collect();
        assert_eq!(rules(policies.list(), included), expected, "{spec}");
        relevant.pods().len()
    }

    fn spec(peers: &Value, port: &Value) -> Value {
        json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"],
            "ingress": [{"from": peers, "ports": [{"port": port}]}], "egress": [{"to": peers, "ports": [{"port": port}]}]})
    }

    #[test]
    fn leaving_out_the_other_pods_changes_no_rule() {
        let (app, team) = (
            json!({"matchLabels": {"app": "a0"}}),
            json!({"matchLabels": {"team": "t2"}}),
        );
        for peers in [
            json!([]),
            json!([{"podSelector": {}}]),
            json!([{"podSelector": app}]),
            json!([{"namespaceSelector": team}]),
            json!([{"namespaceSelector": team, "podSelector": app}]),
            json!([{"ipBlock": {"cidr": "10.0.0.0/21"}}]),
        ] {
            for port in [json!(80), json!("web")] {
                assert_same_rules(3, &spec(&peers, &port));
            }
        }
    }

    #[test]
    fn other_teams_add_no_work() {
        let spec = spec(
            &json!([{"podSelector": {"matchLabels": {"app": "a0"}}}]),
            &json!("web"),
        );
        assert_eq!(assert_same_rules(4, &spec), assert_same_rules(40, &spec));
    }
}
