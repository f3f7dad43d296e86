//! Tests of how pods behave differently at each API level, and of pods that were stored at the older level.

use super::*;
use crate::field::errors::testing::create_at;
use crate::kinds::core::pod_template;
use crate::level::ApiLevel::{V35, V37, V38};

fn written(level: ApiLevel, operation: Operation<'_>, mut new: Value) -> (Value, String) {
    Pod.default(&mut new);
    operation.prepare_at(level, &Pod, &mut new);
    let errors = operation.validate_at(level, &Pod, &new).finish();
    (
        new,
        Vec::from_iter(errors.iter().map(ToString::to_string)).join("; "),
    )
}

fn stored(level: ApiLevel, pointer: &str, value: Value) -> Value {
    let (pod, errors) = written(level, Operation::Create, with(pod(), pointer, value));
    assert_eq!(errors, "");
    pod
}

fn resized(level: ApiLevel, old: &Value, pointer: &str, value: Value) -> (Value, String) {
    written(
        level,
        Operation::Subresource("resize", old),
        with(old.clone(), pointer, value),
    )
}

fn init_containers(policy: &str) -> Value {
    json!([{"name": "i", "image": "i", "resizePolicy": [{"resourceName": "cpu", "restartPolicy": policy}]}])
}

#[test]
fn pod_level_defaults_come_from_the_containers() {
    let limits = json!({"cpu": "4", "memory": "1Gi"});
    let memory = json!({"memory": "1Gi"});
    let cpu = json!({"cpu": "3"});
    let requests = json!({"cpu": "1", "memory": "1Gi"});
    for (level, given, expected) in [
        (
            V35,
            json!({"limits": limits}),
            json!({"limits": limits, "requests": requests}),
        ),
        (
            V37,
            json!({"limits": limits}),
            json!({"limits": limits, "requests": requests}),
        ),
        (
            V35,
            json!({"requests": memory}),
            json!({"requests": memory}),
        ),
        (
            V37,
            json!({"requests": memory}),
            json!({"limits": {"cpu": "2"}, "requests": requests}),
        ),
        (
            V37,
            json!({"requests": cpu}),
            json!({"limits": cpu, "requests": cpu}),
        ),
        (V37, json!({}), json!({})),
    ] {
        assert_eq!(
            stored(level, "/spec/resources", given)["spec"]["resources"],
            expected,
            "{level}"
        );
    }
}

#[test]
fn only_huge_pages_get_a_limit_that_some_container_lacks() {
    let mut pod = with(
        pod(),
        "/spec/initContainers",
        init_containers("NotRequired"),
    );
    pod["spec"]["containers"][0]["resources"]["limits"]["hugepages-2Mi"] = json!("4Mi");
    pod["spec"]["resources"] = json!({"requests": {"cpu": "3"}});
    let expected = json!({"limits": {"hugepages-2Mi": "4Mi"}, "requests": {"cpu": "3", "hugepages-2Mi": "4Mi"}});
    for level in ApiLevel::ALL {
        assert_eq!(
            written(level, Operation::Create, pod.clone()).0["spec"]["resources"],
            expected
        );
    }
}

#[test]
fn an_update_neither_completes_nor_drops_pod_level_resources() {
    let old = stored(
        V35,
        "/spec/resources",
        json!({"requests": {"memory": "1Gi"}}),
    );
    for new in [
        old.clone(),
        with(old.clone(), "/spec/resources", Value::Null),
    ] {
        assert_eq!(
            written(V37, Operation::Update(&old), new),
            (old.clone(), String::new())
        );
    }
}

#[test]
fn pod_level_resources_are_resized_from_level_37() {
    let old = stored(
        V35,
        "/spec/resources",
        json!({"limits": {"cpu": "4", "memory": "1Gi"}}),
    );
    let (new, errors) = resized(V37, &old, "/spec/resources/limits/cpu", json!("5"));
    assert_eq!(
        (
            new["spec"]["resources"]["limits"].text("cpu"),
            errors.as_str()
        ),
        ("5", "")
    );
    for (level, name, value, error) in [
        (V35, "cpu", json!("5"), "feature gate is disabled"),
        (
            V37,
            "memory",
            Value::Null,
            "pod-level resource limits cannot be removed",
        ),
        (
            V37,
            "hugepages-2Mi",
            json!("2Mi"),
            "are mutable at pod-level",
        ),
    ] {
        let (_, errors) = resized(
            level,
            &old,
            &format!("/spec/resources/limits/{name}"),
            value,
        );
        assert!(errors.ends_with(error), "{errors}");
    }
}

#[test]
fn init_containers_are_resized_from_level_37_unless_they_would_restart() {
    let restarts = "spec.initContainers[0]: Forbidden: non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
    let immutable = "spec: Forbidden: resources for non-sidecar init containers are immutable";
    for (level, policy, expected) in [
        (V37, "NotRequired", ""),
        (V37, "RestartContainer", restarts),
        (V35, "NotRequired", immutable),
    ] {
        let old = stored(V35, "/spec/initContainers", init_containers(policy));
        let more = json!({"requests": {"cpu": "1"}});
        assert_eq!(
            resized(level, &old, "/spec/initContainers/0/resources", more).1,
            expected
        );
    }
}

#[test]
fn a_template_keeps_values_that_became_invalid() {
    let strategy = pod_template::DESCRIPTOR.strategy;
    let good = json!({"metadata": pod()["metadata"], "template": {"spec": pod()["spec"]}});
    for (pointer, value) in [
        (
            "/template/spec/initContainers",
            init_containers("RestartContainer"),
        ),
        (
            "/template/spec/volumes/0",
            json!({"name": "v", "image": {}}),
        ),
    ] {
        let old = with(good.clone(), pointer, value);
        assert_eq!(create_at(V35, strategy, old.clone()), [""; 0]);
        assert_ne!(create(strategy, old.clone()), [""; 0]);
        assert_ne!(update(strategy, old.clone(), good.clone()), [""; 0]);
        assert_eq!(update(strategy, old.clone(), old), [""; 0]);
    }
}

#[test]
fn restarting_all_containers_is_valid_from_level_37() {
    let rule =
        json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
    let container =
        json!({"name": "c", "image": "i", "restartPolicy": "Never", "restartPolicyRules": [rule]});
    let pod = stored(V37, "/spec/containers/0", container);
    assert!(
        written(V35, Operation::Create, pod)
            .1
            .ends_with("supported values: \"Restart\"")
    );
}

#[test]
fn a_status_update_keeps_the_claim_statuses_that_it_omits() {
    let new = stored(
        V37,
        "/spec/resourceClaims",
        json!([{"name": "a", "resourceClaimTemplateName": "t"}]),
    );
    let old = with(
        new.clone(),
        "/status/resourceClaimStatuses",
        json!([{"name": "a", "resourceClaimName": "b"}]),
    );
    assert_eq!(written(V37, Operation::Status(&old), new).0, old);
}

const PROTOCOL: &str = "/spec/containers/0/livenessProbe/httpGet/protocol";

#[test]
fn only_a_pod_that_is_created_at_level_38_gets_the_default_protocol() {
    for (level, expected) in [(V37, None), (V38, Some(json!("HTTP1")))] {
        let (new, errors) = written(level, Operation::Create, pod());
        assert_eq!(errors, "");
        assert_eq!(new.pointer(PROTOCOL), expected.as_ref());
    }
    let mut template = pod();
    default_template(&mut template);
    assert_eq!(template.pointer(PROTOCOL), None);
}

#[test]
fn an_update_takes_an_absent_protocol_and_http1_as_the_same() {
    for level in [V37, V38] {
        let (old, _) = written(level, Operation::Create, pod());
        for protocol in [Value::Null, json!("HTTP1")] {
            let sent = with(old.clone(), PROTOCOL, protocol);
            let (new, errors) = written(V38, Operation::Update(&old), sent);
            assert_eq!(errors, "");
            assert_eq!(new, old);
        }
        let sent = with(old.clone(), PROTOCOL, json!("HTTP2"));
        let (_, errors) = written(V38, Operation::Update(&old), sent);
        assert!(errors.starts_with("spec: Forbidden"), "{errors}");
    }
}

#[test]
fn a_resize_ignores_volumes_below_level_38() {
    let memory = json!({"medium": "Memory", "sizeLimit": "1Mi"});
    let old = stored(V37, "/spec/volumes/0/emptyDir", memory);
    let size = "/spec/volumes/0/emptyDir/sizeLimit";
    for (level, expected) in [(V37, "1Mi"), (V38, "2Mi")] {
        let (new, errors) = resized(level, &old, size, json!("2Mi"));
        assert_eq!(errors, "");
        assert_eq!(new.pointer(size), Some(&json!(expected)));
    }
}

#[test]
fn an_init_limit_above_the_pod_limit_is_refused_from_level_38_unless_it_is_stored() {
    let resources = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}});
    let mut sent = pod();
    sent["spec"]["initContainers"] = json!([{"name": "i", "image": "i", "resources": resources}]);
    sent["spec"]["resources"] = json!({"limits": {"cpu": "2"}});
    assert_eq!(
        written(V38, Operation::Create, sent.clone()).1,
        "spec.initContainers[0].resources.limits[cpu]: Invalid value: \"3\": must be less than or equal to pod limits of 2"
    );
    let (old, errors) = written(V37, Operation::Create, sent);
    assert_eq!(errors, "");
    let limit = "/spec/initContainers/0/resources/limits/cpu";
    assert_eq!(resized(V38, &old, limit, json!("4")).1, "");
}

#[test]
fn an_ephemeral_container_cannot_take_the_name_of_a_leftover_status_from_level_38() {
    let (mut old, _) = written(V37, Operation::Create, pod());
    old["status"]["ephemeralContainerStatuses"] = json!([{"name": "e"}]);
    let added = json!([{"name": "e", "image": "i"}]);
    let sent = with(old.clone(), "/spec/ephemeralContainers", added);
    let operation = Operation::Subresource("ephemeralcontainers", &old);
    assert_eq!(written(V37, operation, sent.clone()).1, "");
    assert_eq!(
        written(V38, operation, sent).1,
        "spec.ephemeralContainers[0].name: Forbidden: a status for container \"e\" is still present; the name may not be \
         reused until the previous container's status is removed"
    );
}

#[test]
fn only_the_default_pod_network_is_dropped() {
    let mut sent = with(pod(), "/spec/podNetwork", json!("Default"));
    (sent["apiVersion"], sent["kind"]) = (json!("v1"), json!("Pod"));
    let isolated = with(sent.clone(), "/spec/podNetwork", json!("Isolated"));
    for level in ApiLevel::ALL {
        let (new, errors) = written(level, Operation::Create, sent.clone());
        assert_eq!(errors, "");
        assert!(!new.at("spec").has("podNetwork"));
        assert_eq!(
            written(level, Operation::Create, isolated.clone()).1,
            "spec.podNetwork: Forbidden: the NetworkIsolatedPods feature gate is disabled; \
             spec.containers[0].livenessProbe.httpGet: Forbidden: may not be set when podNetwork is \"Isolated\""
        );
    }
}
