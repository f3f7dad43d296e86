//! Tests of API levels: which level a cluster gets, and what a change of the level means for a running API server.

use corten_api::level::ApiLevel;
use corten_proto::corten::api::v1 as pb;
use corten_proto::etcd::etcdserverpb::PutRequest;
use corten_proto::etcd::etcdserverpb::kv_client::KvClient;
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::harness::{Api, target, until};

const RULES: &str = "/apis/resource.k8s.io/v1/devicetaintrules";

async fn put(store: &Channel, key: &'static str, value: &'static str) {
    let request = PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    KvClient::new(store.clone())
        .put(request)
        .await
        .expect("stored");
}

async fn level(api: &Api) -> Value {
    until("the version is served", async || {
        let reply = api.rest("admin", "GET", "/version", None).await;
        (reply.code == 200).then(|| reply.json()["emulationMinor"].take())
    })
    .await
}

async fn start(store: &Channel, level: Option<ApiLevel>) -> Api {
    Api::build(|config| config.api_level = level, Some(store.clone())).await
}

/// Looks for kinds and fields of API level 37 in each place where a client could notice them, such as discovery.
/// Returns the name of each check, and whether it found them.
async fn signs_of_37(api: &Api) -> Vec<(&'static str, bool)> {
    let mut signs = Vec::new();
    for (path, word) in [
        ("/apis", "storagemigration"),
        ("/apis/resource.k8s.io/v1", "devicetaintrules"),
        (
            "/apis/admissionregistration.k8s.io/v1",
            "mutatingadmissionpolicies",
        ),
        (
            "/apis/apiregistration.k8s.io/v1/apiservices",
            "storagemigration",
        ),
        ("/openapi/v2", "devicetaintrules"),
        ("/openapi/v3", "storagemigration"),
        ("/openapi/v3/apis/resource.k8s.io/v1", "devicetaintrules"),
        (RULES, "DeviceTaintRuleList"),
    ] {
        let reply = api.rest("admin", "GET", path, None).await;
        signs.push((path, String::from_utf8_lossy(&reply.body).contains(word)));
    }
    let node = json!({"metadata": {"name": "n"}, "status": {"declaredFeatures": ["Some"]}});
    let created = api
        .rest("admin", "POST", "/api/v1/nodes?dryRun=All", Some(&node))
        .await;
    assert_eq!(created.code, 201);
    signs.push((
        "a field",
        created.json()["status"]["declaredFeatures"].is_array(),
    ));
    signs
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_the_latest_level_and_no_flag_lowers_it() {
    let store = corten_store_services::memory::channel();
    assert_eq!(level(&start(&store, None).await).await, "38");
    assert_eq!(level(&start(&store, Some(ApiLevel::V35)).await).await, "38");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_a_stored_level_stays_at_35_until_it_is_raised() {
    let store = corten_store_services::memory::channel();
    let namespace = r#"{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"kube-system"}}"#;
    put(&store, "/registry/namespaces/kube-system", namespace).await;
    assert_eq!(level(&start(&store, None).await).await, "35");
    assert_eq!(level(&start(&store, Some(ApiLevel::V37)).await).await, "37");
    assert_eq!(level(&start(&store, None).await).await, "37");
    assert_eq!(level(&start(&store, Some(ApiLevel::V38)).await).await, "38");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_kinds_and_fields_appear_without_a_restart() {
    let store = corten_store_services::memory::channel();
    let api = start(&store, Some(ApiLevel::V35)).await;
    api.ready().await;
    // The test defines a custom kind, because the server then splices its discovery and OpenAPI documents from cached
    // parts.
    let definition = json!({"metadata": {"name": "things.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    assert_eq!(
        api.rest("admin", "POST", path, Some(&definition))
            .await
            .code,
        201
    );
    let signs = signs_of_37(&api).await;
    assert!(signs.iter().all(|(_, found)| !found), "{signs:?}");
    let rule =
        json!({"metadata": {"name": "r"}, "spec": {"taint": {"key": "k", "effect": "None"}}});
    assert_eq!(
        api.rest("admin", "POST", RULES, Some(&rule)).await.code,
        404
    );
    let request = pb::WatchRequest {
        target: target("resource.k8s.io", "devicetaintrules", "", ""),
        ..Default::default()
    };
    let mut watch = api
        .grpc("admin")
        .watch(request)
        .await
        .expect("components may watch")
        .into_inner();

    corten_apiserver::raise_api_level(store)
        .await
        .expect("raised");
    assert_eq!(
        api.rest("admin", "POST", RULES, Some(&rule)).await.code,
        201
    );
    while watch
        .message()
        .await
        .expect("an event")
        .expect("open")
        .r#type()
        != pb::watch_reply::Type::Added
    {}
    until("all show the kinds and fields of level 37", async || {
        signs_of_37(&api)
            .await
            .iter()
            .all(|(_, found)| *found)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_selector_is_ignored_until_the_level_is_38() {
    let store = corten_store_services::memory::channel();
    let api = start(&store, Some(ApiLevel::V37)).await;
    api.ready().await;
    let path = "/api/v1/namespaces?shardSelector=nonsense";
    let ignored = api.rest("admin", "GET", path, None).await;
    assert_eq!(ignored.code, 200);
    assert!(ignored.json()["metadata"]["shardInfo"].is_null());

    corten_apiserver::raise_api_level(store)
        .await
        .expect("raised");
    api.registry.caches().wait_fresh().await.expect("observed");
    assert_eq!(api.rest("admin", "GET", path, None).await.code, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_refuses_the_level_of_a_newer_release() {
    let store = corten_store_services::memory::channel();
    let api = start(&store, None).await;
    api.ready().await;
    put(&store, "/registry/corten/api-level", "99").await;
    corten_apiserver::raise_api_level(store)
        .await
        .expect("left alone");
    api.registry.caches().wait_fresh().await.expect("observed");
    let namespace = json!({"metadata": {"name": "n"}});
    let refused = api
        .rest("admin", "POST", "/api/v1/namespaces", Some(&namespace))
        .await;
    assert_eq!(
        refused.json()["message"],
        r#"this release serves the API levels 35, 37 and 38, not "99""#
    );
    assert_ne!(
        api.admin.handle("/readyz", None).expect("known").status(),
        200
    );
}
