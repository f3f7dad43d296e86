//! Tests of the Pod kind as a whole: what the server adds to a pod and derives from it. Also defines the valid pod that
//! the tests in the submodules modify.

mod containers;
mod faults;
mod levels;
mod options;
mod refusals;
mod spec;
mod updates;
mod upstream;

use corten_json::{Value, json};

use super::*;
use crate::field::errors::testing::{create, update, with};
use crate::strategy::Operation;

fn pod() -> Value {
    json!({
        "metadata": {"name": "p", "namespace": "b"},
        "spec": {
            "containers": [{
                "name": "c",
                "image": "nginx:1",
                "ports": [{"containerPort": 80}],
                "env": [{"name": "A", "value": "1"}],
                "volumeMounts": [{"name": "v", "mountPath": "/v"}],
                "livenessProbe": {"httpGet": {"port": 80}},
                "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}},
                "securityContext": {},
            }],
            "volumes": [{"name": "v", "emptyDir": {}}],
        },
    })
}

/// Runs validation cases against a valid pod. Each case sets a value at a JSON pointer, and lists exactly the errors
/// that it expects.
fn check(cases: &[(&str, Value, &[&str])]) {
    let none: Vec<String> = vec![];
    assert_eq!(create(&Pod, pod()), none);
    // Admission always sets a service account, and token volumes require one.
    let pod = with(pod(), "/spec/serviceAccountName", json!("default"));
    for (pointer, value, expected) in cases {
        let mut errors = create(&Pod, with(pod.clone(), pointer, value.clone()));
        if pointer.starts_with("/spec/volumes/0") && !expected.is_empty() {
            // An invalid volume also causes a not-found error for its mount.
            let last = errors.pop();
            let missing = "spec.containers[0].volumeMounts[0].name: Not found: \"v\"";
            assert_eq!(last.as_deref(), Some(missing), "{pointer} = {value}");
        }
        assert_eq!(errors, *expected, "{pointer} = {value}");
    }
}

#[test]
fn new_pods_are_pending_with_a_class() {
    let mut object = with(pod(), "/status", json!({"phase": "Running"}));
    object["spec"]["schedulingGates"] = json!([{"name": "g"}]);
    Pod.default(&mut object);
    Operation::Create.prepare(&Pod, &mut object);
    assert_eq!(object["status"]["phase"], "Pending");
    assert_eq!(object["status"]["qosClass"], "Burstable");
    assert_eq!(
        object["status"]["conditions"][0]["reason"],
        "SchedulingGated"
    );
    assert_eq!(object["metadata"]["generation"], 1);
}

#[test]
fn deletion_waits_only_for_pods_that_run() {
    let mut object = pod();
    Pod.default(&mut object);
    let after = |object: &Value, requested| Pod.graceful_delete(object, requested);
    assert_eq!(after(&object, None), GracefulDelete::After { seconds: 0 });
    object["spec"]["nodeName"] = json!("n1");
    assert_eq!(after(&object, None), GracefulDelete::After { seconds: 30 });
    assert_eq!(
        after(&object, Some(5)),
        GracefulDelete::After { seconds: 5 }
    );
    object["status"] = json!({"phase": "Failed"});
    assert_eq!(
        after(&object, Some(5)),
        GracefulDelete::After { seconds: 0 }
    );
}

#[test]
fn fields_can_be_selected() {
    let mut object = pod();
    Pod.default(&mut object);
    object["status"] =
        json!({"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]});
    let fields = Fields::of(&Pod, &object);
    for (name, expected) in [
        ("metadata.name", "p"),
        ("metadata.namespace", "b"),
        ("spec.nodeName", ""),
        ("spec.restartPolicy", "Always"),
        ("spec.hostNetwork", "false"),
        ("status.phase", "Running"),
        ("status.podIP", "10.0.0.1"),
        ("status.podIPs", "10.0.0.1,fd00::1"),
    ] {
        assert_eq!(fields.get(name), Some(expected), "{name}");
    }
    assert_eq!(fields.get("spec.containers"), None);
}
