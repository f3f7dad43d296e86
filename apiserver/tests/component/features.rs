//! Features of the API server that came with Kubernetes 1.36 and 1.37, at each API level.

use corten_api::level::ApiLevel;
use corten_apiserver::http::request::empty;
use serde_json::{Value, json};

use crate::harness::{Api, Reply, request, until};

async fn start(level: ApiLevel) -> Api {
    Api::start(|config| config.api_level = Some(level)).await
}

async fn post(api: &Api, path: &str, object: Value) -> Reply {
    api.rest("admin", "POST", path, Some(&object)).await
}

async fn get_with(api: &Api, user: &str, path: &str, header: &'static str, value: &str) -> Reply {
    let mut request = request("GET", path, "application/json", empty());
    request
        .headers_mut()
        .insert(header, value.parse().expect("a header"));
    api.send(user, request).await
}

#[tokio::test]
async fn leading_zeros_do_not_make_an_ip_address_distinct() {
    let api = start(ApiLevel::V35).await;
    let path = "/api/v1/namespaces/default/services";
    let service = |name: &str, ip: &str| json!({"metadata": {"name": name}, "spec": {"clusterIP": ip, "ports": [{"port": 80}]}});
    assert_eq!(
        post(&api, path, service("a", "010.096.0.5")).await.code,
        201
    );
    let again = post(&api, path, service("b", "10.96.0.5")).await.json();
    assert!(again.to_string().contains("already allocated"), "{again}");
}

#[tokio::test]
async fn constrained_impersonation_counts_from_37_and_never_over_grpc() {
    for (level, code) in [(ApiLevel::V35, 403), (ApiLevel::V37, 200)] {
        let api = start(level).await;
        let role = json!({"metadata": {"name": "deputy"}, "rules": [
            {"apiGroups": ["authentication.k8s.io"], "resources": ["users"], "verbs": ["impersonate:user-info"]},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["impersonate-on:user-info:list"]},
            {"apiGroups": [""], "resources": ["nodes"], "verbs": ["list"]},
            {"nonResourceURLs": ["*"], "verbs": ["*"]},
        ]});
        let binding = json!({"metadata": {"name": "deputy"}, "roleRef": {"kind": "ClusterRole", "name": "deputy"},
            "subjects": [{"kind": "Group", "name": "system:authenticated"}]});
        for (resource, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
            let path = format!("/apis/rbac.authorization.k8s.io/v1/{resource}");
            assert_eq!(post(&api, &path, object).await.code, 201);
        }
        until("the role has arrived", async || {
            (api.rest("dev", "GET", "/api/v1/nodes", None).await.code == 200).then_some(())
        })
        .await;
        for (path, code) in [("/api/v1/pods", code), ("/api/v1/secrets", 403)] {
            let reply = get_with(&api, "dev", path, "impersonate-user", "jane").await;
            assert_eq!(reply.code, code, "{path} at {level}");
        }
        let mut call = tonic::Request::new(corten_proto::corten::api::v1::GetRequest::default());
        call.metadata_mut()
            .insert("impersonate-user", "jane".parse().expect("a header"));
        let refused = api.grpc("dev").get(call).await.expect_err("refused");
        assert!(
            refused.message().contains("cannot impersonate"),
            "{refused}"
        );
    }
}

#[tokio::test]
async fn statusz_and_flagz_describe_the_server_to_those_who_may_ask() {
    let api = start(ApiLevel::V35).await;
    for (path, kind, pointer, value) in [
        ("/statusz", "Statusz", "/emulationVersion", "1.35"),
        ("/flagz", "Flagz", "/flags/api-level", "35"),
    ] {
        let get =
            async |user: &str, accept: &str| get_with(&api, user, path, "accept", accept).await;
        let page = get(
            "admin",
            &format!("application/json;g=config.k8s.io;v=v1beta1;as={kind}"),
        )
        .await;
        assert_eq!(page.json().pointer(pointer), Some(&json!(value)));
        let text = get("admin", "application/json, */*").await.body;
        assert!(String::from_utf8_lossy(&text).contains(&format!(": {value}\n")));
        assert_eq!(get("admin", "application/json").await.code, 406);
        assert_eq!(get("nobody", "*/*").await.code, 403);
    }
}

#[tokio::test]
async fn resource_metrics_are_served_in_both_versions() {
    let api = Api::start(|config| {
        config
            .kubelet_client_certificate
            .clone_from(&config.tls_cert_file);
        config
            .kubelet_client_key
            .clone_from(&config.tls_private_key_file);
    })
    .await;
    let get = async |path: &str| api.rest("admin", "GET", path, None).await.json();
    assert_eq!(
        get("/apis/metrics.k8s.io").await["preferredVersion"]["version"],
        "v1"
    );
    for version in ["metrics.k8s.io/v1", "metrics.k8s.io/v1beta1"] {
        assert_eq!(
            get(&format!("/apis/{version}")).await["groupVersion"],
            version
        );
        assert_eq!(
            get(&format!("/apis/{version}/pods")).await["apiVersion"],
            version
        );
    }

    let metrics_server = json!({"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": {
        "group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "service": {"namespace": "default", "name": "metrics-server"}}});
    let path = "/apis/apiregistration.k8s.io/v1/apiservices";
    assert_eq!(post(&api, path, metrics_server).await.code, 201);
    until("discovery offers only the APIService", async || {
        let group = get("/apis/metrics.k8s.io").await;
        (group["versions"][0]["version"] == "v1beta1" && group["versions"][1].is_null())
            .then_some(())
    })
    .await;
}
