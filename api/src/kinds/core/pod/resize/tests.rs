//! Tests of what an in-place resize of a pod may change, and of what it rejects or ignores.

use corten_json::{Value, json};

use super::RESIZE;
use crate::field::errors::testing::{create, update, with};
use crate::kinds::core::pod::Pod;
use crate::strategy::Operation;
use crate::strategy::Strategy;

/// A Burstable pod of a container, a sidecar and a plain init container.
fn pod() -> Value {
    let container = |name: &str| {
        json!({"name": name, "image": "i:1", "resources": {
            "requests": {"cpu": "100m", "memory": "64Mi", "ephemeral-storage": "1Gi"},
            "limits": {"cpu": "200m", "memory": "128Mi"},
        }})
    };
    let mut sidecar = container("side");
    sidecar["restartPolicy"] = json!("Always");
    let mut pod = json!({
        "metadata": {"name": "p", "namespace": "n", "labels": {"a": "b"}, "generation": 4},
        "spec": {"initContainers": [sidecar, container("init")], "containers": [container("c"), container("d")]},
    });
    Pod.default(&mut pod);
    pod["status"] = json!({"phase": "Running", "qosClass": "Burstable"});
    pod
}

fn resized(new: &Value, old: &Value) -> (Value, Vec<String>) {
    let mut new = new.clone();
    Pod.default(&mut new);
    Operation::Subresource(RESIZE, old).prepare(&Pod, &mut new);
    let errors = Operation::Subresource(RESIZE, old)
        .validate(&Pod, &new)
        .finish();
    (new, errors.iter().map(ToString::to_string).collect())
}

#[test]
fn only_cpu_and_memory_change() {
    let all = json!({"requests": {"cpu": "50m", "memory": "128Mi", "ephemeral-storage": "1Gi"}, "limits": {"cpu": "400m", "memory": "128Mi"}});
    let cases: &[(&str, Value, &[&str])] = &[
        ("/spec/containers/0/resources", all.clone(), &[]),
        ("/spec/initContainers/0/resources", all.clone(), &[]),
        ("/spec/initContainers/1/resources", all, &[]),
        (
            "/spec/containers/0/resources/requests/cpu",
            json!("1"),
            &[
                "spec.containers[0].resources.requests: Invalid value: \"1\": must be less than or equal to cpu limit of 200m",
            ],
        ),
        (
            "/spec/containers/0/resources/requests/ephemeral-storage",
            json!("2Gi"),
            &["spec: Forbidden: only cpu and memory resources are mutable"],
        ),
        (
            "/spec/initContainers/0/resources/requests/ephemeral-storage",
            json!("2Gi"),
            &[
                "spec.initContainers[0]: Forbidden: only cpu and memory resources for init or sidecar containers are mutable",
            ],
        ),
        (
            "/spec/containers/1/resources",
            json!({"requests": {"cpu": "100m", "memory": "64Mi", "ephemeral-storage": "1Gi"}, "limits": {"cpu": "200m"}}),
            &["spec.containers[1].resources.limits: Forbidden: resource limits cannot be removed"],
        ),
        (
            "/spec/initContainers/0/resources",
            json!({}),
            &[
                "spec.initContainers[0].resources.requests: Forbidden: resource requests cannot be removed",
                "spec.initContainers[0].resources.limits: Forbidden: resource limits cannot be removed",
            ],
        ),
        (
            "/spec/containers/0/resizePolicy",
            json!([{"resourceName": "cpu", "restartPolicy": "NotRequired"}]),
            &["spec: Forbidden: only cpu and memory resources are mutable"],
        ),
        (
            "/spec/containers/0/name",
            json!("other"),
            &[
                "spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize",
            ],
        ),
        (
            "/spec/initContainers",
            json!([]),
            &[
                "spec.initContainers: Forbidden: initContainers may not be added or removed on resize",
            ],
        ),
    ];
    for (pointer, value, expected) in cases {
        let (_, errors) = resized(&with(pod(), pointer, value.clone()), &pod());
        assert_eq!(errors, *expected, "{pointer} = {value}");
    }
}

/// A request that a resize removes is defaulted from the limit again, as on any other write of a pod.
#[test]
fn requests_follow_limits() {
    let new = with(
        pod(),
        "/spec/containers/0/resources/requests",
        json!({"ephemeral-storage": "1Gi"}),
    );
    let (new, errors) = resized(&new, &pod());
    assert_eq!(errors, [""; 0]);
    assert_eq!(
        new["spec"]["containers"][0]["resources"]["requests"],
        json!({"ephemeral-storage": "1Gi", "cpu": "200m", "memory": "128Mi"})
    );
}

#[test]
fn a_resize_cannot_change_the_qos_class() {
    let whole =
        json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": "1Gi"}});
    let some = json!({"requests": {"cpu": "1"}});
    let changes = "Pod QOS Class may not change as a result of resizing";
    for (class, before, after) in [
        ("BestEffort", json!({}), some.clone()),
        ("Burstable", some, whole),
    ] {
        let mut old = json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {
            "containers": [{"name": "c", "image": "i:1", "resources": before}]}});
        Pod.default(&mut old);
        old["status"] = json!({"qosClass": class});
        let (_, errors) = resized(
            &with(old.clone(), "/spec/containers/0/resources", after),
            &old,
        );
        assert_eq!(
            errors,
            [format!("spec: Invalid value: \"{class}\": {changes}")]
        );
    }
}

#[test]
fn some_pods_are_never_resized() {
    let more = |pod: &Value| {
        with(
            pod.clone(),
            "/spec/containers/0/resources/limits/cpu",
            json!("1"),
        )
    };
    let annotations = json!({"kubernetes.io/config.mirror": "x"});
    for (pointer, value, expected) in [
        (
            "/metadata/annotations",
            annotations,
            "[]: Forbidden: static pods cannot be resized",
        ),
        (
            "/spec/os",
            json!({"name": "windows"}),
            "[]: Forbidden: windows pods cannot be resized",
        ),
    ] {
        let old = with(pod(), pointer, value);
        let (_, errors) = resized(&more(&old), &old);
        assert_eq!(
            errors.last().map(String::as_str),
            Some(expected),
            "{pointer}"
        );
    }
}

#[test]
fn a_resize_ignores_other_fields() {
    let old = pod();
    let mut new = with(
        old.clone(),
        "/spec/containers/0/resources/limits/cpu",
        json!("300m"),
    );
    new["metadata"]["labels"] = json!({"x": "y"});
    new["spec"]["containers"][0]["image"] = json!("other");
    new["spec"]["nodeName"] = json!("elsewhere");
    new["status"] = json!({"phase": "Failed"});
    let (new, errors) = resized(&new, &old);
    assert_eq!(errors, [""; 0]);
    let mut expected = with(
        old,
        "/spec/containers/0/resources/limits/cpu",
        json!("300m"),
    );
    expected["metadata"]["generation"] = json!(5);
    assert_eq!(new, expected);
    let (again, errors) = resized(&new, &new);
    assert_eq!(
        (again["metadata"]["generation"].as_i64(), errors.len()),
        (Some(5), 0)
    );
}

#[test]
fn plain_updates_change_no_resources() {
    let new = with(
        pod(),
        "/spec/containers/0/resources/limits/cpu",
        json!("300m"),
    );
    let errors = update(&Pod, new, pod());
    assert!(errors[0].starts_with("spec: Forbidden: pod updates may not change fields other than"));
}

#[test]
fn policies_of_resizes_are_checked() {
    let at = "spec.containers[0].resizePolicy";
    let policy =
        |resource: &str, restart: &str| json!({"resourceName": resource, "restartPolicy": restart});
    for (policies, restart, expected) in [
        (
            json!([
                policy("cpu", "NotRequired"),
                policy("memory", "RestartContainer")
            ]),
            "Always",
            vec![],
        ),
        (
            json!([policy("cpu", "NotRequired"), policy("cpu", "NotRequired")]),
            "Always",
            vec![format!("{at}[1]: Duplicate value: \"cpu\"")],
        ),
        (
            json!([policy("disk", "Sometimes")]),
            "Always",
            vec![
                format!("{at}: Unsupported value: \"disk\": supported values: \"cpu\", \"memory\""),
                format!(
                    "{at}: Unsupported value: \"Sometimes\": supported values: \"NotRequired\", \"RestartContainer\""
                ),
            ],
        ),
        (
            json!([policy("cpu", "RestartContainer")]),
            "Never",
            vec![format!(
                "{at}: Invalid value: \"RestartContainer\": must be 'NotRequired' when pod `restartPolicy` is 'Never'"
            )],
        ),
    ] {
        let mut object = with(pod(), "/spec/containers/0/resizePolicy", policies.clone());
        object["spec"]["restartPolicy"] = json!(restart);
        assert_eq!(create(&Pod, object), expected, "{policies}");
    }
}

#[test]
fn only_the_size_of_a_memory_backed_volume_changes() {
    let volumes = json!([
        {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
        {"name": "disk", "emptyDir": {}},
    ]);
    let old = with(pod(), "/spec/volumes", volumes);
    for (pointer, value, expected) in [
        ("/0/emptyDir/sizeLimit", json!("2Mi"), ""),
        ("/0/emptyDir/sizeLimit", Value::Null, ""),
        (
            "/1/emptyDir/sizeLimit",
            json!("2Mi"),
            "spec.volumes[1].emptyDir.sizeLimit: Forbidden: sizeLimit is only mutable for memory-backed emptyDir volumes",
        ),
        (
            "/1/emptyDir/medium",
            json!("Memory"),
            "spec.volumes[1]: Forbidden: only sizeLimit of memory-backed emptyDir volumes is mutable on resize",
        ),
        (
            "/1/name",
            json!("other"),
            "spec.volumes[1].name: Forbidden: volumes may not be renamed or reordered on resize",
        ),
        (
            "",
            Value::Null,
            "spec.volumes: Forbidden: volumes may not be added or removed on resize",
        ),
    ] {
        let sent = with(old.clone(), &format!("/spec/volumes{pointer}"), value);
        let (new, errors) = resized(&sent, &old);
        assert_eq!(errors.concat(), expected, "{pointer}");
        assert_eq!(new["spec"]["volumes"], sent["spec"]["volumes"]);
    }
}
