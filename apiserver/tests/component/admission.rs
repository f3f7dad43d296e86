//! Admission webhooks, admission policies and aggregation, against HTTPS servers in this process.

mod addresses;
mod aggregation;
mod endpoints;
mod hardened;
mod policies;
mod remote;
mod webhooks;

use corten_apiserver::http::request::full;
use serde_json::{Value, json};

use crate::harness::{Api, Reply, request};

const GROUP: &str = "/apis/admissionregistration.k8s.io";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Starts an API server with the default ServiceAccount, so that pods can be created.
async fn start() -> Api {
    let api = Api::start(|_| {}).await;
    create(
        &api,
        "/api/v1/namespaces/default/serviceaccounts",
        named("default"),
    )
    .await;
    api
}

async fn post(api: &Api, path: &str, object: Value) -> Reply {
    api.rest("jane", "POST", path, Some(&object)).await
}

async fn get(api: &Api, path: &str) -> Value {
    expect(&api.rest("jane", "GET", path, None).await, 200, "")
}

/// Creates an object, expects success, and returns the object once the watch cache has it.
async fn create(api: &Api, path: &str, object: Value) -> Value {
    let created = expect(&post(api, path, object).await, 201, "");
    get(api, "/api/v1/namespaces/default").await;
    created
}

async fn delete(api: &Api, path: &str) {
    expect(&api.rest("jane", "DELETE", path, None).await, 200, "");
    get(api, "/api/v1/namespaces/default").await;
}

async fn patch(api: &Api, path: &str, patch: Value) -> Reply {
    let patch = request(
        "PATCH",
        path,
        "application/merge-patch+json",
        full(patch.to_string()),
    );
    api.send("jane", patch).await
}

/// Asserts that the reply has the status `code` and that its message contains `message`. Returns the body.
#[track_caller]
fn expect(reply: &Reply, code: u16, message: &str) -> Value {
    let body = reply.json();
    let found = body["message"].as_str().unwrap_or_default();
    assert!(
        reply.code == code && found.contains(message),
        "wanted {code} {message:?}, got {} {body}",
        reply.code
    );
    body
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn with_spec(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// `base` with a merge patch applied.
fn with(base: Value, changes: Value) -> Value {
    corten_api::patch::merge_patch(&base.into(), &changes.into())
        .expect("both are objects")
        .into()
}

/// Admission rules that match all operations on these resources, in any API group.
fn rules(version: &str, resources: &[&str]) -> Value {
    json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": [version], "resources": resources}])
}

fn pod(name: &str) -> Value {
    with_spec(name, json!({"containers": [{"name": "c", "image": "i"}]}))
}

fn deployment(name: &str) -> Value {
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("")["spec"]});
    with_spec(
        name,
        json!({"paused": false, "selector": {"matchLabels": {"a": "b"}}, "template": template}),
    )
}

/// Defines the cluster-scoped kind `Limit` of example.org/v1.
async fn define_limits(api: &Api) {
    let spec = json!({"type": "object", "properties": {"max": {"type": "integer"}, "paused": {"type": "boolean"}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let definition = json!({
        "group": "example.org", "scope": "Cluster", "names": {"plural": "limits", "kind": "Limit"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    });
    create(
        api,
        DEFINITIONS,
        with_spec("limits.example.org", definition),
    )
    .await;
}

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
