//! Admission of resizes, bindings and sysctls, at each API level.

use corten_api::level::ApiLevel;
use serde_json::{Value, json};

use crate::harness::{Api, until};

const PODS: &str = "/api/v1/namespaces/test/pods";

async fn post(api: &Api, path: &str, object: &Value) -> u16 {
    api.rest("admin", "POST", path, Some(object)).await.code
}

fn pod(name: &str, mut spec: Value) -> Value {
    let container =
        |name| json!([{"name": name, "image": "i", "resources": {"requests": {"cpu": "1"}}}]);
    (spec["containers"], spec["initContainers"]) = (container("c"), container("i"));
    json!({"metadata": {"name": name}, "spec": spec})
}

/// A server with the pod `p` on a node of two CPUs that declares no features.
async fn start(level: ApiLevel) -> Api {
    let api = Api::start(|config| config.api_level = Some(level)).await;
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    for (path, object) in [
        (
            "/api/v1/namespaces",
            json!({"metadata": {"name": "test", "labels": labels}}),
        ),
        (
            "/api/v1/namespaces/test/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        ),
        (
            "/api/v1/nodes",
            json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": "2"}}}),
        ),
        (PODS, pod("p", json!({"nodeName": "n"}))),
    ] {
        assert_eq!(post(&api, path, &object).await, 201, "{path}");
    }
    until("a resize that fits is accepted", async || {
        (resize(&api, "/spec/containers/0", "2").await["kind"] == "Pod").then_some(())
    })
    .await;
    api
}

async fn resize(api: &Api, pointer: &str, cpu: &str) -> Value {
    let path = format!("{PODS}/p/resize");
    let mut pod = api.rest("admin", "GET", &path, None).await.json();
    pod.pointer_mut(pointer).expect("a field")["resources"] = json!({"requests": {"cpu": cpu}});
    api.rest("admin", "PUT", &path, Some(&pod)).await.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_needs_a_node_that_can_carry_it_out() {
    let api = start(ApiLevel::V37).await;
    for (pointer, why) in [
        (
            "/spec/containers/0",
            "allocatable resources: cpu, requested: 3000, allocatable: 2000",
        ),
        (
            "/spec/initContainers/0",
            "features InPlacePodVerticalScalingInitContainers which",
        ),
        (
            "/spec",
            "features InPlacePodLevelResourcesVerticalScaling which",
        ),
    ] {
        let status = resize(&api, pointer, "3").await;
        assert!(
            status["code"] == 403 && status["message"].to_string().contains(why),
            "{status}"
        );
    }
    let status = resize(&api, "/spec/containers/0", "3").await;
    assert_eq!(
        status["details"]["causes"],
        json!([{"reason": "NodeCapacity"}])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admission_of_pods_follows_the_level() {
    for (level, kind, codes) in [
        (ApiLevel::V35, "Pod", [403, 201]),
        (ApiLevel::V37, "Status", [201, 400]),
    ] {
        let api = start(level).await;
        assert_eq!(resize(&api, "/spec/containers/0", "3").await["kind"], kind);
        let sysctls = json!([{"name": "net.ipv4.tcp_notsent_lowat", "value": "1"}]);
        let tuned = pod("tuned", json!({"securityContext": {"sysctls": sysctls}}));
        assert_eq!(post(&api, PODS, &tuned).await, codes[0]);
        assert_eq!(post(&api, PODS, &pod("q", json!({}))).await, 201);
        let binding = json!({"metadata": {"name": "q"}, "target": {"name": "No_Name"}});
        assert_eq!(
            post(&api, &format!("{PODS}/q/binding"), &binding).await,
            codes[1]
        );
    }
}
