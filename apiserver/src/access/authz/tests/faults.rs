//! Regression tests for authorization.

use super::*;

#[test]
fn an_escaped_comma_does_not_satisfy_the_node_name_selector() {
    let live = node_live();
    let n1 = User::authenticated("system:node:n1", ["system:nodes"]);
    for (selector, expected) in [
        ("spec.nodeName=n1", true),
        ("spec.nodeName==n1,status.phase=Running", true),
        ("metadata.name!=x\\,spec.nodeName=n1", false),
        ("spec.nodeName!=n1", false),
        ("", false),
    ] {
        let mut question = Attributes::resource(&n1, Verb::List, "", "pods");
        question.field_selector = Some(selector);
        let allowed = live.authorize(&question).is_allowed();
        assert_eq!(allowed, expected, "{selector}");
    }
}

#[test]
fn aggregation_labels_are_checked_for_escalation() {
    let live = sample();
    let reader = User::authenticated("r", ["readers"]);
    let secrets = json!([{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]);
    let role = |metadata: Value| json!({"metadata": metadata, "rules": secrets.clone()});
    let check = |resource: &'static str, old: &Value, new: &Value| {
        let write = escalation::Write {
            user: &reader,
            resource,
            namespace: "",
            name: "wide",
            old: Some(old),
            new,
        };
        at_once(live.check_escalation(&write)).is_ok()
    };
    let old = role(json!({"name": "wide", "finalizers": ["a"], "resourceVersion": "1"}));
    let released = role(json!({"name": "wide", "ownerReferences": []}));
    assert!(
        check("clusterroles", &old, &released),
        "the collector's work"
    );
    let label = "rbac.authorization.k8s.io/aggregate-to-view";
    let aggregated = role(json!({"name": "wide", "labels": {label: "true"}}));
    assert!(!check("clusterroles", &old, &aggregated));
    // Setting or removing an aggregation rule requires full permissions.
    let gathers = json!({"metadata": {"name": "wide"}, "rules": [], "aggregationRule": {"clusterRoleSelectors": []}});
    let gathers_no_more = json!({"metadata": {"name": "wide"}, "rules": []});
    assert!(!check("clusterroles", &gathers, &gathers_no_more));
    let binding = |labels: Value| {
        json!({"metadata": {"name": "wide", "labels": labels},
        "roleRef": {"kind": "ClusterRole", "name": "nowhere"}, "subjects": []})
    };
    let plain = binding(json!({}));
    let labelled = binding(json!({"a": "b"}));
    assert!(check("clusterrolebindings", &plain, &plain));
    assert!(!check("clusterrolebindings", &plain, &labelled));
}

#[test]
fn mirror_pods_cannot_reference_secrets() {
    let n1 = User::authenticated("system:node:n1", ["system:nodes"]);
    let created = |spec: Value| {
        let mut pod = json!({
            "metadata": {"namespace": "a", "annotations": {"kubernetes.io/config.mirror": "hash"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "n1", "controller": true}]},
            "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]},
        });
        for (key, value) in spec.as_object().expect("a map") {
            pod["spec"][key] = value.clone();
        }
        restriction::check(&restriction::Write {
            resource: "pods",
            operation: restriction::Operation::Create,
            new: Some(&pod),
            name: "p",
            ..write_of(&n1)
        })
    };
    assert_eq!(created(json!({})), Ok(()));
    let refused = "node \"n1\" can not create pods that reference ";
    for (spec, what) in [
        (
            json!({"containers": [{"env": [{"name": "X", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]}]}),
            "secrets",
        ),
        (
            json!({"initContainers": [{"envFrom": [{"secretRef": {"name": "s"}}]}]}),
            "secrets",
        ),
        (json!({"imagePullSecrets": [{"name": "s"}]}), "secrets"),
        (
            json!({"containers": [{"envFrom": [{"configMapRef": {"name": "s"}}]}]}),
            "configmaps",
        ),
        (
            json!({"volumes": [{"persistentVolumeClaim": {"claimName": "d"}}]}),
            "persistentvolumeclaims",
        ),
        (json!({"serviceAccountName": "sa"}), "a service account"),
        (
            json!({"volumes": [{"projected": {"sources": []}}]}),
            "API objects",
        ),
    ] {
        let shown = spec.to_string();
        assert_eq!(created(spec), Err(format!("{refused}{what}")), "{shown}");
    }
}

#[test]
fn a_mirror_pod_is_controlled_by_its_node_alone() {
    let n1 = User::authenticated("system:node:n1", ["system:nodes"]);
    let owner =
        |kind, name| json!({"apiVersion": "v1", "kind": kind, "name": name, "controller": true});
    for (owners, allowed) in [
        (json!([owner("Node", "n1")]), true),
        (json!([]), false),
        (json!([owner("Node", "n2")]), false),
        (json!([owner("ReplicationController", "n1")]), false),
        (json!([owner("Node", "n1"), owner("Node", "n2")]), false),
    ] {
        let pod = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "hash"}, "ownerReferences": owners},
            "spec": {"nodeName": "n1"}});
        let write = restriction::Write {
            operation: restriction::Operation::Create,
            resource: "pods",
            new: Some(&pod),
            ..write_of(&n1)
        };
        assert_eq!(restriction::check(&write).is_ok(), allowed, "{owners}");
    }
}

#[test]
fn a_star_among_resource_names_grants_no_other_name() {
    let role = |name: &str| json!({"metadata": {"name": "reader"}, "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get"], "resourceNames": [name]}]});
    let live = sample();
    live.apply("clusterroles", Change::Set(role("*")));
    for (name, allowed) in [("*", true), ("other", false)] {
        let write = escalation::Write {
            user: &User::authenticated("r", ["readers"]),
            resource: "clusterroles",
            namespace: "",
            name: "new",
            old: None,
            new: &role(name),
        };
        assert_eq!(
            at_once(live.check_escalation(&write)).is_ok(),
            allowed,
            "{name}"
        );
    }
}

#[test]
fn a_role_with_too_many_single_permissions_is_not_expanded() {
    let words = Vec::from_iter((0..50).map(|number| format!("w{number}")));
    let rule = json!({"apiGroups": words.clone(), "resources": words.clone(), "verbs": words});
    let write = escalation::Write {
        user: &User::authenticated("r", ["readers"]),
        resource: "clusterroles",
        namespace: "",
        name: "new",
        old: None,
        new: &json!({"rules": [rule]}),
    };
    let refusal = at_once(sample().check_escalation(&write)).unwrap_err();
    assert!(refusal.contains("more than 100000"), "{refusal}");
}

#[test]
fn a_binding_is_judged_by_the_stored_role_while_the_index_lags() {
    let live = sample();
    let write = escalation::Write {
        user: &User::authenticated("r", ["readers"]),
        resource: "clusterrolebindings",
        namespace: "",
        name: "new",
        old: None,
        new: &json!({"roleRef": {"kind": "ClusterRole", "name": "new"}}),
    };
    for (resource, allowed) in [("pods", true), ("secrets", false)] {
        let role = json!({"metadata": {"name": "new"}, "rules": [{"apiGroups": [""], "resources": [resource], "verbs": ["get"]}]});
        assert_eq!(
            at_once(live.check_binding(&write, Some(&role))).is_ok(),
            allowed
        );
    }
    assert!(at_once(live.check_binding(&write, None)).is_err());
}

#[test]
fn the_bindings_of_a_namespace_are_not_visited_for_others() {
    use crate::access::authz::policy::{Policy, Subject};
    let mut policy = Policy::default();
    let group = Subject::Group("g".to_owned());
    let binding = json!({"metadata": {"namespace": "a", "name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "Group", "name": "g"}]});
    policy.set("rolebindings", &binding);
    assert_eq!(
        ["a", "b", ""].map(|it| policy.bindings_of(it, &group).count()),
        [1, 0, 0]
    );
}
