//! Tests of quota usage and scopes.

use corten_json::json;

use super::*;
use crate::level::ApiLevel;

fn usage_text(group: &str, resource: &str, object: &Value) -> String {
    display(&usage(group, resource, object, Timestamp::UNIX_EPOCH))
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": {"requests": requests, "limits": limits}}]}})
}

#[test]
fn pods_use_what_they_ask_for() {
    let object = pod(
        json!({"cpu": "500m", "memory": "1Gi", "example.com/dongle": "2"}),
        json!({"cpu": "1", "example.com/dongle": "2"}),
    );
    assert_eq!(
        usage_text("", "pods", &object),
        "count/pods=1,cpu=500m,limits.cpu=1,memory=1Gi,pods=1,requests.cpu=500m,requests.example.com/dongle=2,requests.memory=1Gi"
    );
    let mut ended = object;
    ended["status"] = json!({"phase": "Succeeded"});
    assert_eq!(usage_text("", "pods", &ended), "count/pods=1");
}

/// A pod that is being resized is charged the larger of its sizes. The cases are a pending decrease, a deferred
/// increase and an infeasible increase.
#[test]
fn a_pod_that_changes_its_size_uses_the_larger_one() {
    let resized = |has: &str, promised: &str, reason: &str| {
        let mut object = pod(json!({"cpu": "500m"}), json!({"cpu": "1"}));
        object["status"] = json!({
            "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
            "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": promised},
                "resources": {"requests": {"cpu": has}, "limits": {"cpu": "700m"}}}],
        });
        let used = usage("", "pods", &object, Timestamp::UNIX_EPOCH);
        ["cpu", "limits.cpu"].map(|name| used[name].to_string())
    };
    assert_eq!(resized("500m", "500m", ""), ["500m", "1"]);
    assert_eq!(resized("800m", "500m", ""), ["800m", "1"]);
    assert_eq!(resized("100m", "900m", ""), ["900m", "1"]);
    assert_eq!(resized("100m", "100m", "Deferred"), ["500m", "1"]);
    assert_eq!(resized("100m", "200m", "Infeasible"), ["200m", "700m"]);
}

#[test]
fn peak_init_usage_is_charged() {
    let container = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
    let mut sidecar = container("100m");
    sidecar["restartPolicy"] = json!("Always");
    let of = |init: Value| {
        let object = json!({"spec": {"containers": [container("200m")], "initContainers": init, "overhead": {"cpu": "10m"}}});
        usage("", "pods", &object, Timestamp::UNIX_EPOCH)["cpu"].to_string()
    };
    assert_eq!(of(json!([])), "210m");
    assert_eq!(of(json!([container("50m")])), "210m");
    assert_eq!(of(json!([container("900m")])), "910m");
    assert_eq!(of(json!([sidecar.clone(), container("900m")])), "1010m");
    assert_eq!(of(json!([container("150m"), sidecar])), "310m");
}

#[test]
fn other_kinds_are_counted() {
    assert_eq!(
        usage_text("apps", "replicasets", &json!({})),
        "count/replicasets.apps=1"
    );
    assert_eq!(
        usage_text("", "secrets", &json!({})),
        "count/secrets=1,secrets=1"
    );
    let service = |kind: &str| json!({"spec": {"type": kind, "ports": [{}, {}]}});
    assert_eq!(
        usage_text("", "services", &service("LoadBalancer")),
        "count/services=1,services=1,services.loadbalancers=1,services.nodeports=2"
    );
    assert_eq!(
        usage_text("", "services", &service("ClusterIP")),
        "count/services=1,services=1,services.loadbalancers=0,services.nodeports=0"
    );
    let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}});
    assert_eq!(
        usage_text("", "persistentvolumeclaims", &claim),
        "count/persistentvolumeclaims=1,gold.storageclass.storage.k8s.io/persistentvolumeclaims=1,\
         gold.storageclass.storage.k8s.io/requests.storage=1Gi,persistentvolumeclaims=1,requests.storage=1Gi"
    );
}

#[test]
fn scopes_choose_pods() {
    let best_effort = pod(json!({}), json!({}));
    let burstable = pod(json!({"cpu": "1"}), json!({}));
    let mut ending = burstable.clone();
    ending["spec"]["activeDeadlineSeconds"] = json!(60);
    ending["spec"]["priorityClassName"] = json!("high");
    let scopes = |scope: &str| json!({"scopes": [scope]});
    let class = |operator: &str, values: Value| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": values}]}});
    for (spec, expected) in [
        (json!({}), [true, true, true]),
        (scopes("BestEffort"), [true, false, false]),
        (scopes("NotBestEffort"), [false, true, true]),
        (scopes("Terminating"), [false, false, true]),
        (scopes("NotTerminating"), [true, true, false]),
        (class("In", json!(["high"])), [false, false, true]),
        (class("NotIn", json!(["high"])), [true, true, false]),
        (class("Exists", json!([])), [false, false, true]),
        (class("DoesNotExist", json!([])), [true, true, false]),
    ] {
        let found =
            [&best_effort, &burstable, &ending].map(|pod| matches_scopes(&spec, "", "pods", pod));
        assert_eq!(found, expected, "{spec}");
    }
    assert!(!matches_scopes(
        &scopes("BestEffort"),
        "",
        "secrets",
        &json!({})
    ));
}

#[test]
fn a_cpu_quota_requires_cpu_on_every_container() {
    let names = ["cpu", "limits.memory", "pods", "services.nodeports"].map(str::to_owned);
    let missing = |pod: &Value| missing_in_pod(pod, names.iter(), ApiLevel::V38);
    assert_eq!(
        missing(&pod(json!({"cpu": "1"}), json!({"memory": "1Mi"}))),
        ""
    );
    assert_eq!(
        missing(&pod(json!({}), json!({}))),
        "cpu for: c; limits.memory for: c"
    );
    let mut whole = pod(json!({}), json!({}));
    whole["spec"]["resources"] = json!({"requests": {"cpu": "1"}});
    assert_eq!(missing(&whole), "limits.memory for: c");
    assert_eq!(missing_in_pod(&whole, names.iter(), ApiLevel::V37), "");
}

#[test]
fn claims_that_grow_use_what_is_allocated() {
    let mut claim = json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "old"}},
        "spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "2Gi"}}},
        "status": {"allocatedResources": {"storage": "3Gi"}}});
    let used = usage("", "persistentvolumeclaims", &claim, Timestamp::UNIX_EPOCH);
    assert_eq!(used["requests.storage"].to_string(), "3Gi");
    assert_eq!(
        used["old.storageclass.storage.k8s.io/requests.storage"].to_string(),
        "3Gi"
    );
    claim["spec"]["resources"]["requests"]["storage"] = json!("1500m");
    claim["status"] = json!({});
    let used = usage("", "persistentvolumeclaims", &claim, Timestamp::UNIX_EPOCH);
    assert_eq!(used["requests.storage"].to_string(), "2");
}

#[test]
fn a_scope_chooses_claims_by_the_class_of_their_attributes() {
    let plain = json!({"spec": {}});
    let fast = json!({"spec": {"volumeAttributesClassName": "fast"}});
    let changing = json!({"spec": {"volumeAttributesClassName": "slow"},
        "status": {"modifyVolumeStatus": {"targetVolumeAttributesClassName": "fast"}}});
    let scope = |operator: &str, values: Value| {
        json!({"scopeSelector": {"matchExpressions": [
            {"scopeName": "VolumeAttributesClass", "operator": operator, "values": values}]}})
    };
    for (spec, expected) in [
        (scope("Exists", json!([])), [false, true, true]),
        (scope("DoesNotExist", json!([])), [true, false, false]),
        (scope("In", json!(["fast"])), [false, true, true]),
        (scope("NotIn", json!(["fast"])), [true, false, true]),
        (json!({"scopes": ["BestEffort"]}), [false, false, false]),
    ] {
        let found = [&plain, &fast, &changing]
            .map(|c| matches_scopes(&spec, "", "persistentvolumeclaims", c));
        assert_eq!(found, expected, "{spec}");
    }
}

#[test]
fn a_deleted_pod_uses_only_its_object_count_after_twice_its_grace_period() {
    let metadata =
        json!({"deletionTimestamp": "2026-01-01T00:00:30Z", "deletionGracePeriodSeconds": 30});
    let container = json!({"resources": {"requests": {"cpu": "1"}}});
    let pod = json!({"metadata": metadata, "spec": {"containers": [container]}});
    let at = |time: &str| display(&usage("", "pods", &pod, time.parse().expect("a time")));
    assert_eq!(
        at("2026-01-01T00:00:59Z"),
        "count/pods=1,cpu=1,pods=1,requests.cpu=1"
    );
    assert_eq!(at("2026-01-01T00:01:01Z"), "count/pods=1");
}

#[test]
fn only_names_that_an_object_can_use_are_computed() {
    let computed = "cpu limits.memory requests.hugepages-2Mi hugepages-1Gi requests.nvidia.com/gpu services.nodeports \
        a.storageclass.storage.k8s.io/requests.storage a.deviceclass.resource.k8s.io/devices count/pods";
    let others = "limits.nvidia.com/gpu nvidia.com/gpu limits.hugepages-2Mi requests.kubernetes.io/x count/pod secrets";
    for name in computed.split(' ').chain(others.split(' ')) {
        assert_eq!(
            is_computed(name),
            computed.split(' ').any(|it| it == name),
            "{name}"
        );
    }
}
