//! Tests of the Status responses of deletions, bindings, evictions and malformed reads.

use corten_api::meta::{self, Revision};

use super::*;
use crate::testing::pod;

const POD: &str = "/api/v1/namespaces/default/pods/a";

async fn post(api: &TestApi, path: &str, body: Value) -> Value {
    let request = Call {
        body: body.to_string(),
        ..call(Method::POST, path)
    };
    json_of(send(api, request).await).await
}

fn revision(object: &Value) -> Revision {
    meta::revision(object).unwrap_or_else(|| panic!("no revision in {object}"))
}

#[tokio::test]
async fn a_deletion_returns_its_own_revision() {
    let api = TestApi::start().await;
    let created = post(&api, MAPS, config_map("a", json!({}))).await;
    let path = format!("{MAPS}/a");
    let status = json_of(send(&api, call(Method::DELETE, &path)).await).await;
    assert_eq!(status["status"], "Success");
    assert!(revision(&status) > revision(&created));
}

#[tokio::test]
async fn removing_the_last_finalizer_returns_the_revision_of_the_deletion() {
    let api = TestApi::start().await;
    let mut object = config_map("a", json!({}));
    object["metadata"]["finalizers"] = json!(["example.com/keep"]);
    post(&api, MAPS, object).await;
    let path = format!("{MAPS}/a");
    let marked = json_of(send(&api, call(Method::DELETE, &path)).await).await;
    let patch = Call {
        headers: &[("content-type", "application/merge-patch+json")],
        body: json!({"metadata": {"finalizers": null}}).to_string(),
        ..call(Method::PATCH, &path)
    };
    let removed = json_of(send(&api, patch).await).await;
    assert!(revision(&removed) > revision(&marked));
}

#[tokio::test]
async fn a_binding_and_an_eviction_return_the_revision_of_the_pod() {
    let api = TestApi::start().await;
    api.create("", "pods", "default", pod("a")).await;
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "a"}, "target": {"name": "n"}});
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}});
    for (subresource, body) in [("binding", binding), ("eviction", eviction)] {
        let status = post(&api, &format!("{POD}/{subresource}"), body).await;
        let stored = api.get("", "pods", "default", "a").await;
        assert_eq!(revision(&status), revision(&stored), "{subresource}");
    }
}

#[tokio::test]
async fn a_get_with_a_malformed_resource_version_is_invalid() {
    let api = TestApi::start().await;
    let path = format!("{POD}?resourceVersion=x");
    let status = json_of(send(&api, call(Method::GET, &path)).await).await;
    assert_eq!(status["code"], 422);
    assert_eq!(
        status["message"],
        r#"pods "a" is invalid: resourceVersion: Invalid value: "x": strconv.ParseUint: parsing "x": invalid syntax"#
    );
}

#[tokio::test]
async fn only_a_path_outside_the_built_in_groups_is_a_missing_page() {
    let api = TestApi::start().await;
    for (path, message) in [
        ("/apis/nothing/v1/things", "404 page not found"),
        (
            "/apis/apps/v1/things",
            "the server could not find the requested resource",
        ),
    ] {
        let status = json_of(send(&api, call(Method::GET, path)).await).await;
        assert_eq!(status["code"], 404);
        assert_eq!(status["message"], message);
    }
}
