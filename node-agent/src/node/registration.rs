//! What a node says about itself when it registers: its labels, taints, addresses and provider ID. Does no I/O.
//!
//! Invariant: with an external cloud provider, the addresses in the Node's status belong to the cloud controller manager.
//! The node only fills a list that is empty, and names its own addresses in an annotation. A detected address is only a
//! guess, so it does not restrict the cloud's choice.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_api::rules::cloud::{HOST_IPS, PROVIDED_NODE_IP, TAINT_UNINITIALIZED};
use corten_api::rules::ip::is_routable;
use corten_api::rules::keys::{
    LABEL_ARCH, LABEL_ARCH_BETA, LABEL_HOSTNAME, LABEL_OS, LABEL_OS_BETA,
};
use corten_api::rules::load_balancer::EXCLUDED_NODE;
use corten_api::rules::{MetaExt, TaintEffect, cloud};
use k8s_openapi::api::core::v1::{Node, NodeAddress, NodeSpec, NodeStatus, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::config::{CloudProvider, Config};

/// The annotation by which a node says that the controllers attach its volumes, and not the node itself.
const CONTROLLER_ATTACHES: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// The prefixes of the taints that controllers set from the state of a Node.
const DERIVED_TAINTS: [&str; 3] = [
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "node.corten.dev/",
];

/// The part of a Node that follows from the node's settings.
pub struct Registration {
    name: String,
    labels: BTreeMap<String, String>,
    taints: Vec<Taint>,
    ips: Vec<IpAddr>,
    are_ips_detected: bool,
    external_ips: Vec<IpAddr>,
    provider_id: Option<String>,
    cloud: CloudProvider,
}

impl Registration {
    /// The registration of a node with the settings `config` and the addresses `ips`. The error names the wrong setting.
    pub fn new(config: &Config, ips: &[IpAddr]) -> Result<Self, String> {
        let named = |setting: &'static str| move |error: String| format!("{setting}: {error}");
        let mut taints = taints(&config.register_taints).map_err(named("register_taints"))?;
        let has_cloud_taint = taints.iter().any(|taint| taint.key == TAINT_UNINITIALIZED);
        if config.cloud_provider == CloudProvider::External && !has_cloud_taint {
            taints.push(Taint {
                key: TAINT_UNINITIALIZED.to_owned(),
                value: Some("true".to_owned()),
                effect: TaintEffect::NoSchedule.to_string(),
                time_added: None,
            });
        }
        let provider_id = Some(config.provider_id.clone()).filter(|id| !id.is_empty());
        if let Some(id) = &provider_id {
            check_provider_id(id).map_err(named("provider_id"))?;
        }
        if let Some(ip) = (config.node_external_ips.iter()).find(|ip| !is_routable(**ip)) {
            return Err(format!(
                "node_external_ips: other machines cannot reach a node at {ip}"
            ));
        }
        Ok(Self {
            name: config.resolved_node_name(),
            labels: config.node_labels.clone(),
            taints,
            ips: ips.to_vec(),
            are_ips_detected: config.are_node_ips_detected || config.node_ips.is_empty(),
            external_ips: config.node_external_ips.clone(),
            provider_id,
            cloud: config.cloud_provider,
        })
    }

    /// The Node to create. Its status has only the addresses.
    pub fn node(&self) -> Node {
        let mut annotations = BTreeMap::from([(CONTROLLER_ATTACHES.to_owned(), "true".to_owned())]);
        for (key, ips) in [
            (HOST_IPS, self.host_ips()),
            (PROVIDED_NODE_IP, self.provided_ips()),
        ] {
            annotations.extend(ips.map(|ips| (key.to_owned(), ips)));
        }
        Node {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                labels: Some(self.labels()),
                annotations: Some(annotations),
                ..ObjectMeta::default()
            },
            spec: Some(NodeSpec {
                taints: (!self.taints.is_empty()).then(|| self.taints.clone()),
                provider_id: self.provider_id.clone(),
                ..NodeSpec::default()
            }),
            status: Some(NodeStatus {
                addresses: self.addresses(&NodeStatus::default()),
                ..NodeStatus::default()
            }),
        }
    }

    /// The merge patch that brings the `existing` Node up to date with the settings. It leaves the taints alone, and also
    /// a provider ID that is already set, because a node may change neither.
    pub fn patch(&self, existing: &Node) -> Value {
        let annotations = json!({CONTROLLER_ATTACHES: "true", HOST_IPS: self.host_ips(), PROVIDED_NODE_IP: self.provided_ips()});
        let mut patch = json!({"metadata": {"labels": self.labels(), "annotations": annotations}});
        if let (Some(id), None) = (&self.provider_id, cloud::provider_id(existing)) {
            patch["spec"] = json!({"providerID": id});
        }
        patch
    }

    /// The merge patch that names the host's addresses on a Node which a kubelet has registered. `None` if `node` has them.
    pub fn host_ips_patch(&self, node: &Node) -> Option<Value> {
        let wanted = self.host_ips();
        let differs = node.metadata.annotation(HOST_IPS) != wanted.as_deref();
        differs.then(|| json!({"metadata": {"annotations": {HOST_IPS: wanted}}}))
    }

    /// The addresses to write into a Node's status that is now `shown`. `None` if they are the cloud's.
    pub fn addresses(&self, shown: &NodeStatus) -> Option<Vec<NodeAddress>> {
        let has_addresses = shown.addresses.iter().flatten().next().is_some();
        if self.cloud == CloudProvider::External && has_addresses {
            return None;
        }
        let entry = |type_: &str, address: String| NodeAddress {
            address,
            type_: type_.to_owned(),
        };
        let mut addresses = Vec::new();
        for (type_, ips) in [
            ("InternalIP", &self.ips),
            ("ExternalIP", &self.external_ips),
        ] {
            addresses.extend(ips.iter().map(|ip| entry(type_, ip.to_string())));
        }
        addresses.push(entry("Hostname", self.name.clone()));
        Some(addresses)
    }

    /// Says that `node` has another provider ID than the settings, and what to do about it. `None` if they agree.
    pub fn provider_id_mismatch(&self, node: &Node) -> Option<String> {
        let (wanted, stored) = self.provider_id.as_deref().zip(cloud::provider_id(node))?;
        (wanted != stored).then(|| {
            format!(
                "the Node has the provider ID {stored:.200}, but this machine has {wanted}. A provider ID cannot be changed: \
                 drain the node and run `kubectl delete node {}`, so that it registers anew",
                self.name
            )
        })
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        for (name, value) in [
            (LABEL_HOSTNAME, self.name.as_str()),
            (LABEL_OS, "linux"),
            (LABEL_ARCH, architecture()),
            (LABEL_OS_BETA, "linux"),
            (LABEL_ARCH_BETA, architecture()),
        ] {
            labels
                .entry(name.to_owned())
                .or_insert_with(|| value.to_owned());
        }
        labels
    }

    /// The value of the annotation [`PROVIDED_NODE_IP`]. `None` without a cloud provider, and for detected addresses.
    fn provided_ips(&self) -> Option<String> {
        self.host_ips().filter(|_| !self.are_ips_detected)
    }

    /// The value of the annotation [`HOST_IPS`]. `None` without a cloud provider.
    fn host_ips(&self) -> Option<String> {
        let ips = Vec::from_iter(self.ips.iter().map(ToString::to_string));
        (self.cloud == CloudProvider::External).then(|| ips.join(","))
    }
}

pub(super) fn architecture() -> &'static str {
    crate::host::architectures()[0].0
}

/// Refuses a provider ID that cannot name a machine. A script whose request to a cloud's metadata service has failed
/// produces one such as `hcloud://`, and a Node would keep it for ever.
pub fn check_provider_id(id: &str) -> Result<(), String> {
    if id.is_empty() || id.ends_with(['/', ':']) {
        return Err(format!("{id:?} lacks the machine's ID"));
    }
    if id.contains(|character: char| character.is_whitespace() || character.is_control()) {
        return Err(format!("{id:?} contains white space"));
    }
    Ok(())
}

/// Parses taints that are given as `key=value:Effect` or `key:Effect`.
pub fn taints(texts: &[String]) -> Result<Vec<Taint>, String> {
    texts
        .iter()
        .map(|text| {
            let (left, effect) = text
                .rsplit_once(':')
                .filter(|it| TaintEffect::parse(it.1) != TaintEffect::Unrecognized)
                .ok_or_else(|| {
                    format!(
                        "taint {text:?} must end in :NoSchedule, :PreferNoSchedule or :NoExecute"
                    )
                })?;
            let (key, value) = left
                .split_once('=')
                .map_or((left, None), |(k, v)| (k, Some(v)));
            Ok(Taint {
                key: key.to_owned(),
                value: value.map(str::to_owned),
                effect: effect.to_owned(),
                time_added: None,
            })
        })
        .collect()
}

/// Copies what keeps work and traffic away from a `deleted` Node to its replacement `node`: the cordon, the taints of
/// administrators and autoscalers, and the exclusion from load balancers. The machine may be about to be switched off.
pub(super) fn inherit(node: &mut Node, deleted: &Node) {
    if let Some(value) = deleted.metadata.label(EXCLUDED_NODE) {
        let labels = node.metadata.labels.get_or_insert_default();
        labels.insert(EXCLUDED_NODE.to_owned(), value.to_owned());
    }
    let spec = node.spec.get_or_insert_default();
    let old = deleted.spec.clone().unwrap_or_default();
    spec.unschedulable = old.unschedulable;
    for taint in old.taints.into_iter().flatten() {
        let is_derived = (DERIVED_TAINTS.iter()).any(|prefix| taint.key.starts_with(prefix));
        let is_present = (spec.taints.iter().flatten())
            .any(|other| other.key == taint.key && other.effect == taint.effect);
        if !is_derived && !is_present {
            spec.taints.get_or_insert_default().push(taint);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registration(settings: Value) -> Result<Registration, String> {
        let mut config: Config = serde_json::from_value(settings).unwrap();
        config.node_name = "n1".to_owned();
        let ips = ["10.0.0.2", "fd00::2"].map(|ip| ip.parse().unwrap());
        Registration::new(&config, &ips)
    }

    #[test]
    fn only_a_node_without_a_cloud_writes_over_the_addresses_of_others() {
        let shown = json!({"addresses": [{"type": "ExternalIP", "address": "203.0.113.7"}]});
        let shown = serde_json::from_value(shown).unwrap();
        let plain = registration(json!({"node_external_ips": ["203.0.113.9"]})).unwrap();
        assert_eq!(
            json!(plain.addresses(&shown)),
            json!([
                {"type": "InternalIP", "address": "10.0.0.2"},
                {"type": "InternalIP", "address": "fd00::2"},
                {"type": "ExternalIP", "address": "203.0.113.9"},
                {"type": "Hostname", "address": "n1"},
            ])
        );
        let on_cloud = registration(json!({"cloud_provider": "external"})).unwrap();
        assert_eq!(on_cloud.addresses(&shown), None);
        assert_eq!(on_cloud.addresses(&NodeStatus::default()).unwrap().len(), 3);
    }

    #[test]
    fn a_node_on_a_cloud_has_one_taint_and_names_its_addresses() {
        let given = format!("{TAINT_UNINITIALIZED}=true:NoSchedule");
        for taints in [json!([]), json!([given])] {
            let settings = json!({"cloud_provider": "external", "register_taints": taints});
            let node = registration(settings).unwrap().node();
            assert_eq!(
                json!(node.spec)["taints"],
                json!([{"key": TAINT_UNINITIALIZED, "value": "true", "effect": "NoSchedule"}])
            );
            assert_eq!(node.metadata.annotation(HOST_IPS), Some("10.0.0.2,fd00::2"));
        }
        let patch = registration(json!({})).unwrap().patch(&Node::default());
        let removal = patch["metadata"]["annotations"].get(PROVIDED_NODE_IP);
        assert_eq!(removal, Some(&Value::Null));
    }

    #[test]
    fn only_addresses_that_were_given_restrict_the_cloud() {
        for (is_detected, provided) in [(false, Some("10.0.0.2,fd00::2")), (true, None)] {
            let settings = json!({"cloud_provider": "external", "node_ips": ["10.0.0.2"], "are_node_ips_detected": is_detected});
            let node = registration(settings).unwrap().node();
            assert_eq!(node.metadata.annotation(PROVIDED_NODE_IP), provided);
        }
    }

    #[test]
    fn a_provider_id_is_set_once_and_another_is_reported() {
        let own = registration(json!({"provider_id": "hcloud://1"})).unwrap();
        let patch = own.patch(&Node::default());
        assert_eq!(patch["spec"], json!({"providerID": "hcloud://1"}));
        let other = serde_json::from_value(json!({"spec": {"providerID": "hcloud://2"}})).unwrap();
        assert_eq!(own.patch(&other).get("spec"), None);
        let message = own.provider_id_mismatch(&other).unwrap();
        assert!(message.contains("kubectl delete node n1"), "{message}");
        assert_eq!(own.provider_id_mismatch(&own.node()), None);
    }

    #[test]
    fn a_wrong_setting_is_refused_by_name() {
        for (key, value) in [
            ("provider_id", json!("hcloud://")),
            ("provider_id", json!("aws:///eu-west-1a/")),
            ("provider_id", json!("hcloud://404 Not Found")),
            ("node_external_ips", json!(["127.0.0.1"])),
            ("register_taints", json!(["nonsense"])),
        ] {
            let error = registration(json!({key: value})).err().unwrap();
            assert!(error.starts_with(key), "{error}");
        }
    }

    #[test]
    fn a_node_that_registers_again_stays_cordoned_dedicated_and_out_of_load_balancers() {
        let taint = |key: &str| json!({"key": key, "effect": TaintEffect::NoSchedule});
        let spec = |taints: &[Value]| json!({"unschedulable": true, "taints": taints});
        let taints = [
            taint("dedicated"),
            taint(cloud::TAINT_TO_BE_DELETED),
            taint("node.kubernetes.io/unreachable"),
            taint(cloud::TAINT_SHUTDOWN),
        ];
        let metadata = json!({"labels": {EXCLUDED_NODE: ""}});
        let deleted = json!({"metadata": metadata, "spec": spec(&taints)});
        let mut node = Node::default();
        inherit(&mut node, &serde_json::from_value(deleted).unwrap());
        assert_eq!(json!(node.spec), spec(&taints[..2]));
        assert_eq!(json!(node.metadata), metadata);
    }

    #[test]
    fn taint_texts() {
        let parsed =
            taints(&["a=b:NoSchedule".to_owned(), "c:NoExecute".to_owned()]).expect("taints");
        let shown: Vec<_> = parsed
            .iter()
            .map(|t| (t.key.as_str(), t.value.as_deref(), t.effect.as_str()))
            .collect();
        assert_eq!(
            shown,
            [("a", Some("b"), "NoSchedule"), ("c", None, "NoExecute")]
        );
    }
}
