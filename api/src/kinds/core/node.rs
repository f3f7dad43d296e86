//! Node: a host that runs pods.

use std::collections::BTreeSet;

use corten_json::Value;
use jiff::Timestamp;

use super::pod::validate_taint_effect;
use crate::field::{Errors, FieldError, Path};
use crate::json::{Get, default_absent, default_to, items_at, object_at, remove, set};
use crate::quantity::Quantity;
use crate::strategy::descriptor::{ALL_VERBS, PROXY};
use crate::strategy::legacy_addresses::validate_cidr;
use crate::strategy::{
    Column, Fields, KindProperties, ResourceDescriptor, Strategy, Subresource, duration,
};
use crate::validation::addresses::range_warnings;
use crate::validation::{names, resources};

/// `nodes` of the core group.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "",
    version: "v1",
    kind: "Node",
    list_kind: "NodeList",
    resource: "nodes",
    singular: "node",
    short_names: &["no"],
    categories: &[],
    namespaced: false,
    storage_prefix: "minions",
    subresources: &[
        Subresource::own("proxy", "NodeProxyOptions", PROXY),
        Subresource::status("Node"),
    ],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Status", "Whether the node is ready and takes new pods."),
        Column::text("Roles", "Roles given by labels."),
        Column::AGE,
        Column::text("Version", "Version of the node agent."),
        Column::text("Internal-IP", "Address within the cluster.").wide(),
        Column::text("External-IP", "Address for the outside.").wide(),
        Column::text("OS-Image", "Operating system.").wide(),
        Column::text("Kernel-Version", "Kernel of the operating system.").wide(),
        Column::text("Container-Runtime", "What runs the containers.").wide(),
    ],
    strategy: &Node,
};

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
const ROLE_LABEL: &str = "kubernetes.io/role";

/// The maximum length of a Node's `spec.podPreemptionPolicy.disableResizePreemption`. Upstream has the same limit.
const PREEMPTION_OWNERS_MAX: usize = 20;

/// The fields of a Node's `status.nodeInfo` that are always present, even if empty.
const NODE_INFO: [&str; 10] = [
    "machineID",
    "systemUUID",
    "bootID",
    "kernelVersion",
    "osImage",
    "containerRuntimeVersion",
    "kubeletVersion",
    "kubeProxyVersion",
    "operatingSystem",
    "architecture",
];

struct Node;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    // A node agent registers its Node together with the status in one write, so a create keeps the status.
    status_on_create: true,
    ..KindProperties::CLUSTER
};

impl Strategy for Node {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        if let Some(spec) = object
            .get_mut("spec")
            .filter(|spec| !spec.is_empty_at("podCIDR"))
        {
            let first = spec.at("podCIDR").clone();
            if spec.list("podCIDRs").first() != Some(&first) {
                set(spec, "podCIDRs", vec![first]);
            }
        } else if let Some(first) = object.at("spec").list("podCIDRs").first().cloned() {
            object["spec"]["podCIDR"] = first;
        }
        let Some(status) = object_at(object, "status") else {
            return;
        };
        // Go always serializes `daemonEndpoints` and `nodeInfo`, and some clients reject a Node without them.
        if let Some(endpoints) = object_at(status, "daemonEndpoints")
            && let Some(kubelet) = object_at(endpoints, "kubeletEndpoint")
        {
            default_to(kubelet, "Port", 0);
        }
        if let Some(info) = object_at(status, "nodeInfo") {
            for key in NODE_INFO {
                default_to(info, key, "");
            }
        }
        if status.is_empty_at("allocatable")
            && let Some(capacity) = status.opt("capacity").cloned()
        {
            set(status, "allocatable", capacity);
        }
    }

    fn carry_over_status(&self, new: &mut Value, _old: &Value) {
        // Upstream removed dynamic kubelet configuration, so a Node's `status.config` is dropped.
        if let Some(status) = new.get_mut("status") {
            remove(status, "config");
            for condition in items_at(status, "conditions") {
                default_absent(condition, "lastHeartbeatTime", Value::Null);
                default_absent(condition, "lastTransitionTime", Value::Null);
            }
        }
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        let spec = object.at("spec");
        let path = Path::new("spec");
        let taints = Path::new("metadata.taints");
        validate_taints(spec.list("taints"), &taints, errors);
        let cidrs = spec.list("podCIDRs");
        let at = path.child("podCIDRs");
        for (i, cidr) in cidrs.iter().enumerate() {
            let cidr = cidr.as_str().unwrap_or("");
            validate_cidr(cidr, &at.index(i), errors);
        }
        let is_ipv6 = |cidr: &Value| cidr.as_str().is_some_and(|text| text.contains(':'));
        if cidrs.len() > 2 || matches!(cidrs, [first, second] if is_ipv6(first) == is_ipv6(second))
        {
            errors.invalid(
                &at,
                spec.at("podCIDRs"),
                "may specify no more than one CIDR for each IP family",
            );
        }
        errors.declarative(|errors| {
            validate_preemption_policy(spec.at("podPreemptionPolicy"), errors);
        });
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let spec = object.at("spec");
        let mut warnings = Vec::new();
        if spec.has("configSource") {
            warnings.push("spec.configSource: the feature is removed".to_owned());
        }
        if !spec.is_empty_at("externalID") {
            let text = "spec.externalID: this field is deprecated, and is unused by Kubernetes";
            warnings.push(text.to_owned());
        }
        let path = Path::new("spec.podCIDRs");
        for (i, cidr) in spec.list("podCIDRs").iter().enumerate() {
            warnings.extend(range_warnings(cidr.as_str().unwrap_or(""), &path.index(i)));
        }
        warnings
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let new = new.at("spec");
        let old = old.at("spec");
        let path = Path::new("spec");
        if new.is_empty_at("podCIDRs") && !old.is_empty_at("podCIDRs") {
            let detail = "field cannot be cleared once set";
            errors.invalid(&path.child("podCIDRs"), &Value::Null, detail);
        } else if !new.list("podCIDRs").starts_with(old.list("podCIDRs")) {
            // Unlike in upstream, an update may append a pod CIDR of the second IP family. See
            // docs/decisions/0022-dual-stack.md.
            errors.forbidden(
                &path.child("podCIDRs"),
                "node updates may not change podCIDR except from \"\" to valid",
            );
        }
        if !old.is_empty_at("providerID") && new.text("providerID") != old.text("providerID") {
            let change = if new.is_empty_at("providerID") {
                "cleared"
            } else {
                "modified"
            };
            let at = path.child("providerID");
            let detail = format!("field cannot be {change} once set");
            errors.declarative(|errors| errors.invalid(&at, &Value::Null, detail));
        }
        if new.text("externalID") != old.text("externalID") {
            errors.forbidden(&path.child("externalID"), "may not be updated");
        }
    }

    /// Validates the capacity and allocatable resources of a new Node, because a create keeps the Node's status.
    /// Duplicate addresses are rejected only on updates, as in upstream (`pkg/apis/core/validation/validation.go`).
    fn validate_new(&self, new: &Value, errors: &mut Errors) {
        validate_resources(new.at("status"), &Value::Null, errors);
        let swap = new.at("status").at("nodeInfo").at("swap").int("capacity");
        if let Some(bytes) = swap.filter(|bytes| *bytes <= 0) {
            let path = Path::new("metadata.nodeSwapStatus.capacity");
            errors.invalid(&path, bytes, "must be greater than zero");
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_resources(new.at("status"), old.at("status"), errors);
        let path = Path::new("status.addresses");
        let addresses = new.at("status").list("addresses");
        let mut seen = std::collections::HashSet::new();
        for (i, address) in addresses.iter().enumerate() {
            if !seen.insert((address.text("type"), address.text("address"))) {
                errors.duplicate(&path.index(i), address);
            }
        }
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        fields.add(
            "spec.unschedulable",
            if object.at("spec").flag("unschedulable") {
                "true"
            } else {
                "false"
            },
        );
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let status = object.at("status");
        let info = status.at("nodeInfo");
        let known = |key: &str| match info.text(key) {
            "" => duration::UNKNOWN,
            text => text,
        };
        vec![
            meta.text("name").into(),
            readiness(object).into(),
            roles(meta).into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
            info.text("kubeletVersion").into(),
            address(status, "InternalIP").into(),
            address(status, "ExternalIP").into(),
            known("osImage").into(),
            match status.at("nodeInfo").text("architecture") {
                "" => known("kernelVersion").into(),
                architecture => format!("{} ({architecture})", known("kernelVersion")).into(),
            },
            known("containerRuntimeVersion").into(),
        ]
    }
}

fn readiness(object: &Value) -> String {
    let conditions = object.at("status").list("conditions");
    let ready = conditions.iter().find(|c| c.text("type") == "Ready");
    let mut text = match ready.map(|c| c.text("status")) {
        Some("True") => "Ready".to_owned(),
        Some(_) => "NotReady".to_owned(),
        None => "Unknown".to_owned(),
    };
    if object.at("spec").flag("unschedulable") {
        text.push_str(",SchedulingDisabled");
    }
    text
}

fn roles(meta: &Value) -> String {
    let mut roles: Vec<&str> = meta
        .entries("labels")
        .filter_map(|(key, value)| match key.strip_prefix(ROLE_PREFIX) {
            Some(role) if !role.is_empty() => Some(role),
            _ => value
                .as_str()
                .filter(|role| key == ROLE_LABEL && !role.is_empty()),
        })
        .collect();
    roles.sort_unstable();
    roles.dedup();
    if roles.is_empty() {
        "<none>".to_owned()
    } else {
        roles.join(",")
    }
}

fn address<'a>(status: &'a Value, kind: &str) -> &'a str {
    let found = status
        .list("addresses")
        .iter()
        .find(|a| a.text("type") == kind);
    found.map_or("<none>", |a| a.text("address"))
}

/// Validates a Node's `spec.podPreemptionPolicy`, which lists the owners that have turned off preemption for resizes.
fn validate_preemption_policy(policy: &Value, errors: &mut Errors) {
    let path = Path::new("spec.podPreemptionPolicy.disableResizePreemption");
    let owners = policy.strings("disableResizePreemption");
    if owners.len() > PREEMPTION_OWNERS_MAX {
        return errors.too_many(&path, owners.len(), PREEMPTION_OWNERS_MAX);
    }
    for (i, owner) in owners.iter().enumerate() {
        errors.invalid_each(&path.index(i), owner, names::qualified_name(owner));
    }
    for (i, owner) in owners.iter().enumerate() {
        if owners[..i].contains(owner) {
            errors.duplicate(&path.index(i), owner.as_str());
        }
    }
}

fn validate_taints(taints: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (i, taint) in taints.iter().enumerate() {
        let at = path.index(i);
        let key = taint.text("key");
        errors.invalid_each(&at.child("key"), key, names::qualified_name(key));
        let value = taint.text("value");
        if !value.is_empty() {
            errors.invalid_each(&at.child("value"), value, names::label_value(value));
        }
        validate_taint_effect(taint.text("effect"), false, &at.child("effect"), errors);
        if !seen.insert((key, taint.text("effect"))) {
            let mut error = FieldError::duplicate(&at, taint.clone());
            error.detail = "taints must be unique by key and effect pair".to_owned();
            errors.push(error);
        }
    }
}

/// Validates the capacity and allocatable resources in a Node's status. A quantity that the stored status `old` has too
/// is not checked, because release 0.2 accepted a fraction of `pods`.
fn validate_resources(status: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    for list in ["capacity", "allocatable"] {
        let at = path.child(list);
        for (name, raw) in status.entries(list) {
            if old.at(list).opt(name) == Some(raw) {
                continue;
            }
            match Quantity::from_json(raw) {
                Ok(quantity) => {
                    resources::validate_quantity(name, quantity, &at.child(name), errors)
                }
                Err(error) => errors.invalid(&at.child(name), raw, error.to_string()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::strategy::Operation;
    use corten_json::json;

    use super::*;
    use crate::field::errors::testing::{create, update, with};

    fn node() -> Value {
        json!({"metadata": {"name": "n1"}, "spec": {}})
    }

    #[test]
    fn row_shows_readiness_roles_and_addresses() {
        let object = json!({
            "metadata": {"name": "n1", "creationTimestamp": "2024-01-01T00:00:00Z", "labels": {
                "node-role.kubernetes.io/worker": "", "node-role.kubernetes.io/control-plane": "",
                "kubernetes.io/role": "extra"}},
            "spec": {"unschedulable": true},
            "status": {
                "conditions": [{"type": "Ready", "status": "Unknown"}],
                "addresses": [{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.0.0.1"}],
                "nodeInfo": {"kubeletVersion": "v1.35.0", "osImage": "Debian", "kernelVersion": "6.1"},
            },
        });
        let now: Timestamp = "2024-01-01T00:01:00Z".parse().expect("a timestamp");
        let expected = [
            "n1",
            "NotReady,SchedulingDisabled",
            "control-plane,extra,worker",
            "60s",
            "v1.35.0",
            "10.0.0.1",
            "<none>",
            "Debian",
            "6.1",
            "<unknown>",
        ];
        assert_eq!(Node.row(&object, now), expected.map(Value::from));
    }

    #[test]
    fn registration_keeps_status_and_copies_capacity() {
        let mut object = with(node(), "/status", json!({"capacity": {"cpu": "2"}}));
        Node.default(&mut object);
        Operation::Create.prepare(&Node, &mut object);
        assert_eq!(object["status"]["allocatable"], json!({"cpu": "2"}));
    }

    #[test]
    fn taints_are_checked() {
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        let errors = create(&Node, with(node(), "/spec/taints", json!([taint, taint])));
        assert_eq!(errors.len(), 1);
        assert!(
            errors[0].starts_with("metadata.taints[1]: Duplicate value"),
            "{errors:?}"
        );
        let errors = create(
            &Node,
            with(node(), "/spec/taints", json!([{"key": "a", "effect": "x"}])),
        );
        assert_eq!(
            errors,
            [
                "metadata.taints[0].effect: Unsupported value: \"x\": supported values: \"NoSchedule\", \
              \"PreferNoSchedule\", \"NoExecute\""
            ]
        );
    }

    #[test]
    fn pod_cidr_is_set_once() {
        let old = with(node(), "/spec/podCIDRs", json!(["10.244.0.0/24"]));
        let none: Vec<String> = vec![];
        assert_eq!(update(&Node, old.clone(), node()), none);
        let errors = update(
            &Node,
            with(node(), "/spec/podCIDRs", json!(["10.244.1.0/24"])),
            old,
        );
        assert_eq!(
            errors,
            [
                "spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid"
            ]
        );
    }

    #[test]
    fn registration_checks_quantities() {
        let status = json!({"allocatable": {"cpu": "-1", "hugepages-2Mi": "3Mi"}});
        let errors = create(&Node, with(node(), "/status", status));
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].starts_with("status.allocatable.cpu: Invalid"));
    }

    #[test]
    fn a_fraction_of_pods_is_refused_unless_it_is_stored() {
        let old = with(node(), "/status", json!({"allocatable": {"pods": "1500m"}}));
        let expected = "status.allocatable.pods: Invalid value: \"1500m\": must be an integer";
        assert_eq!(create(&Node, old.clone()), [expected]);
        let mut errors = Errors::new();
        Node.validate_status(&old, &old, &mut errors);
        assert!(errors.is_empty(), "{errors:?}");
    }

    #[test]
    fn pod_cidrs_cannot_be_cleared() {
        let old = with(node(), "/spec/podCIDRs", json!(["10.244.0.0/24"]));
        assert_eq!(
            update(&Node, node(), old),
            ["spec.podCIDRs: Invalid value: null: field cannot be cleared once set"]
        );
    }

    #[test]
    fn resize_preemption_is_disabled_by_at_most_20_distinct_label_keys() {
        let check = |owners: Vec<&str>| {
            let owners = Vec::from_iter(owners.into_iter().map(Value::from));
            let policy = json!({"disableResizePreemption": Value::from(owners)});
            create(&Node, with(node(), "/spec/podPreemptionPolicy", policy)).concat()
        };
        let path = "spec.podPreemptionPolicy.disableResizePreemption";
        assert_eq!(check(vec!["a", "example.com/a"]), "");
        assert!(check(vec!["-"]).starts_with(&format!("{path}[0]: Invalid value")));
        assert_eq!(
            check(vec!["a", "a"]),
            format!("{path}[1]: Duplicate value: \"a\"")
        );
        assert_eq!(
            check(vec!["a"; 21]),
            format!("{path}: Too many: 21: must have at most 20 items")
        );
    }
}
