//! Tests of what updates of a pod and of its subresources may change.

use super::*;

#[test]
fn updates_change_what_they_may() {
    let none: Vec<String> = vec![];
    let old = with(pod(), "/spec/activeDeadlineSeconds", json!(10));
    let allowed = [
        with(old.clone(), "/spec/containers/0/image", json!("nginx:2")),
        with(old.clone(), "/spec/activeDeadlineSeconds", json!(5)),
        with(
            old.clone(),
            "/spec/tolerations",
            json!([{"key": "a", "operator": "Exists"}]),
        ),
        with(old.clone(), "/metadata/labels", json!({"a": "b"})),
    ];
    for new in allowed {
        assert_eq!(update(&Pod, new.clone(), old.clone()), none, "{new}");
    }
    let errors = update(
        &Pod,
        with(old.clone(), "/spec/nodeName", json!("n1")),
        old.clone(),
    );
    assert_eq!(
        errors,
        [
            "spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`,\
          `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing \
          tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative),\
          `spec.schedulingGates` (only deletions of existing scheduling gates),`spec.nodeSelector` (only additions, and \
          only while the pod has scheduling gates),`spec.affinity.nodeAffinity` (only while the pod has scheduling gates)\n\
          spec.nodeName: from null to \"n1\""
        ]
    );
    let errors = update(
        &Pod,
        with(
            old.clone(),
            "/spec/containers/1",
            json!({"name": "d", "image": "x"}),
        ),
        old.clone(),
    );
    assert_eq!(
        errors,
        ["spec.containers: Forbidden: pod updates may not add or remove containers"]
    );
    let errors = update(
        &Pod,
        with(old.clone(), "/spec/activeDeadlineSeconds", json!(11)),
        old,
    );
    assert_eq!(
        errors,
        [
            "spec.activeDeadlineSeconds: Invalid value: 11: must be less than or equal to previous value"
        ]
    );
}

#[test]
fn gates_can_be_removed_but_tolerations_cannot() {
    let mut old = with(pod(), "/spec/schedulingGates", json!([{"name": "g"}]));
    old["spec"]["tolerations"] = json!([{"key": "a", "operator": "Exists"}]);
    let none: Vec<String> = vec![];
    assert_eq!(
        update(
            &Pod,
            with(old.clone(), "/spec/schedulingGates", json!([])),
            old.clone()
        ),
        none
    );
    assert_eq!(
        update(
            &Pod,
            with(old.clone(), "/spec/nodeSelector", json!({"a": "b"})),
            old.clone()
        ),
        none
    );
    let errors = update(
        &Pod,
        with(old.clone(), "/spec/schedulingGates", json!([{"name": "h"}])),
        old.clone(),
    );
    assert_eq!(
        errors,
        [
            "spec.schedulingGates[0].name: Forbidden: only deletion is allowed, but found new scheduling gate 'h'"
        ]
    );
    let errors = update(&Pod, with(old.clone(), "/spec/tolerations", json!([])), old);
    assert_eq!(
        errors,
        [
            "spec.tolerations: Forbidden: existing toleration can not be modified except its tolerationSeconds"
        ]
    );
}

#[test]
fn status_updates_leave_the_rest_alone() {
    let mut old = pod();
    Pod.default(&mut old);
    Operation::Create.prepare(&Pod, &mut old);
    let mut new = with(old.clone(), "/spec/nodeName", json!("n2"));
    new["status"] = json!({"phase": "Running"});
    new["metadata"]["ownerReferences"] = json!([{"name": "x"}]);
    Operation::Status(&old).prepare(&Pod, &mut new);
    assert_eq!(new["spec"], old["spec"]);
    assert_eq!(new["metadata"].get("ownerReferences"), None);
    assert_eq!(
        new["status"],
        json!({"phase": "Running", "qosClass": "Burstable"})
    );
    assert!(
        Operation::Status(&old)
            .validate(&Pod, &new)
            .finish()
            .is_empty()
    );
}

#[test]
fn ephemeral_containers_are_only_added() {
    let mut old = pod();
    Pod.default(&mut old);
    let mut new = with(
        old.clone(),
        "/spec/ephemeralContainers",
        json!([{"name": "e", "image": "x"}]),
    );
    new["spec"]["nodeName"] = json!("elsewhere");
    new["metadata"]["labels"] = json!({"moved": "yes"});
    Operation::Subresource("ephemeralcontainers", &old).prepare(&Pod, &mut new);
    assert_eq!(new["metadata"]["labels"], old["metadata"]["labels"]);
    assert_eq!(new["spec"].get("nodeName"), None);
    assert!(
        Operation::Subresource("ephemeralcontainers", &old)
            .validate(&Pod, &new)
            .finish()
            .is_empty()
    );
    let errors = Operation::Subresource("ephemeralcontainers", &new)
        .validate(&Pod, &old)
        .finish();
    assert_eq!(
        errors[0].to_string(),
        "spec.ephemeralContainers: Forbidden: existing ephemeral containers \"e\" may not be removed\n"
    );
}

#[test]
fn an_update_adds_nothing_that_is_invalid_or_immutable() {
    let mut old = with(pod(), "/spec/schedulingGates", json!([{"name": "g"}]));
    Pod.default(&mut old);
    for (pointer, value, expected) in [
        (
            "/spec/ephemeralContainers",
            json!([{"name": "e", "image": "x"}]),
            "spec: Forbidden: pod updates may not change",
        ),
        (
            "/spec/volumes/0/downwardAPI",
            json!({}),
            "spec: Forbidden: pod updates may not change",
        ),
        (
            "/spec/nodeSelector",
            json!({"a b": "c"}),
            "spec.nodeSelector: Invalid value",
        ),
    ] {
        let new = with(old.clone(), pointer, value);
        let errors = Operation::Update(&old).validate(&Pod, &new).finish();
        let is_expected = |it: &crate::field::FieldError| it.to_string().starts_with(expected);
        assert!(errors.iter().any(is_expected), "{errors:?}");
    }
}

#[test]
fn tolerations_may_change_their_order_and_seconds() {
    let toleration = |key: &str, seconds: i64| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
    let of = |list: Vec<Value>| with(pod(), "/spec/tolerations", list.into());
    let old = of(vec![toleration("a", 1), toleration("b", 1)]);
    let new = of(vec![
        toleration("c", 1),
        toleration("b", 2),
        toleration("a", 1),
    ]);
    assert_eq!(update(&Pod, new.clone(), old.clone()), Vec::<String>::new());
    assert_eq!(update(&Pod, old, new).len(), 1);
}
