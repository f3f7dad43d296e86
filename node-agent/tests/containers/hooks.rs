//! Hooks, probes, and the user and mounts in the status, with real containers.

use serde_json::json;

use crate::harness::{Node, first, is_running, pod, shell};

#[tokio::test(flavor = "multi_thread")]
async fn a_container_starts_after_the_hook_of_the_one_before() {
    let node = Node::new("hook");
    let mount = json!([{"name": "v", "mountPath": "/v"}]);
    let mut proxy = shell("proxy", "sleep 60");
    proxy["volumeMounts"] = mount.clone();
    proxy["lifecycle"] =
        json!({"postStart": {"exec": {"command": ["sh", "-c", "sleep 1; echo up > /v/proxy"]}}});
    let mut app = shell("app", "cat /v/proxy && sleep 60");
    app["volumeMounts"] = mount;
    let pod = pod(
        "hook",
        json!({"terminationGracePeriodSeconds": 1, "volumes": [{"name": "v", "emptyDir": {}}],
            "containers": [proxy, app]}),
    );
    let worker = node.start(&pod);
    let status = node.wait(&pod, "both running", is_running).await;
    let restarts: i32 = status
        .container_statuses
        .iter()
        .flatten()
        .map(|container| container.restart_count)
        .sum();
    assert_eq!(restarts, 0, "the app found what the hook wrote");
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}

/// Hook output may contain secrets that readers of events must not see.
#[tokio::test(flavor = "multi_thread")]
async fn hook_output_appears_in_no_event() {
    let node = Node::new("secret");
    let hook = json!({"exec": {"command": ["sh", "-c", "echo my-password; exit 1"]}});
    let line = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
    let mut starts = shell("starts", line);
    starts["lifecycle"] = json!({"postStart": hook});
    let mut stops = shell("stops", line);
    stops["lifecycle"] = json!({"preStop": hook});
    let pod = pod("secret", json!({"containers": [starts, stops]}));
    let worker = node.start(&pod);
    node.wait(&pod, "both started", |status| {
        let statuses = status.container_statuses.as_deref().unwrap_or_default();
        statuses.iter().any(|c| c.name == "stops" && c.ready)
    })
    .await;
    node.delete(&worker, &pod, 30).await;
    for (reason, text) in [
        ("FailedPostStartHook", "PostStartHook failed"),
        ("FailedPreStopHook", "PreStopHook failed"),
    ] {
        assert_eq!(node.events(reason)[0].message, text);
    }
    let events = node.api.events.lock().clone();
    let leaks = events.iter().filter(|e| e.message.contains("my-password"));
    assert_eq!(leaks.count(), 0, "{events:?}");
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_command_gets_its_variables_filled_in() {
    let node = Node::new("word");
    let mut container = shell("c", "sleep 60");
    container["env"] = json!([{"name": "WORD", "value": "open"}]);
    container["readinessProbe"] =
        json!({"exec": {"command": ["test", "$(WORD)", "=", "open"]}, "periodSeconds": 1});
    let pod = pod("word", json!({"containers": [container]}));
    let worker = node.start(&pod);
    node.wait(&pod, "ready", |status| first(status).ready).await;
    node.delete(&worker, &pod, 0).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_is_probed_during_termination() {
    let node = Node::new("leaving");
    let line =
        "trap 'rm /tmp/ready' TERM; touch /tmp/ready; until [ -e /tmp/end ]; do sleep 0.1; done";
    let mut container = shell("c", line);
    container["readinessProbe"] = json!({"exec": {"command": ["cat", "/tmp/ready"]},
        "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1});
    let pod = pod("leaving", json!({"containers": [container]}));
    let worker = node.start(&pod);
    node.wait(&pod, "ready", |status| first(status).ready).await;
    tokio::join!(node.delete(&worker, &pod, 30), async {
        let is_draining = |status: &_| is_running(status) && !first(status).ready;
        node.wait(&pod, "running and not ready", is_draining).await;
        node.signal(&pod, "touch /tmp/end").await;
    });
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_says_who_a_container_runs_as_and_what_is_mounted() {
    let node = Node::new("who");
    let etc = node.dir.join("image/etc");
    std::fs::write(etc.join("passwd"), "web:x:33:33::/:/bin/sh\n").expect("passwd");
    std::fs::write(etc.join("group"), "web:x:33:\nextra:x:44:web\n").expect("group");
    let mut container = shell("c", "id -G");
    container["volumeMounts"] = json!([
        {"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/r", "readOnly": true}]);
    let pod = pod(
        "who",
        json!({"restartPolicy": "Never", "volumes": [{"name": "v", "emptyDir": {}}],
            "securityContext": {"runAsUser": 33, "supplementalGroups": [2000]},
            "containers": [container]}),
    );
    let worker = node.start(&pod);
    let status = node
        .wait(&pod, "over", |s| first(s).user.is_some() && !is_running(s))
        .await;
    let shown = serde_json::to_value(first(&status)).expect("json");
    assert_eq!(
        shown["user"],
        json!({"linux": {"uid": 33, "gid": 33, "supplementalGroups": [33, 44, 2000]}})
    );
    assert_eq!(
        shown["volumeMounts"],
        json!([{"name": "v", "mountPath": "/v"},
            {"name": "v", "mountPath": "/r", "readOnly": true, "recursiveReadOnly": "Disabled"}])
    );
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_secret_that_is_missing_stops_nothing_and_is_reported_if_a_pull_fails() {
    let node = Node::new("pull");
    let pod = pod(
        "pull",
        json!({"imagePullSecrets": [{"name": "absent"}, {"name": ""}, {"name": "gone"}],
            "containers": [shell("c", "sleep 60"), {"name": "d", "image": "missing"}]}),
    );
    let worker = node.start(&pod);
    node.wait(&pod, "the first is ready", |status| first(status).ready)
        .await;
    node.wait(&pod, "a failed pull", |_| !node.events("Failed").is_empty())
        .await;
    assert_eq!(
        node.events("FailedToRetrieveImagePullSecret")[0].message,
        "Unable to retrieve some image pull secrets (absent, gone); attempting to pull the image may not succeed."
    );
    node.delete(&worker, &pod, 0).await;
    node.clean_up();
}
