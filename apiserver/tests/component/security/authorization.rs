//! Tests of the chain of authorizers that an `AuthorizationConfiguration` describes.
//!
//! In the sample file, the webhook `guard` comes first and is asked about the namespace `kube-public`. The webhook
//! `fallback` comes last and is asked about the group `developers`.

use corten_base::tls::ClientAuth;
use corten_proto::corten::api::v1 as pb;
use serde_json::{Value, json};

use super::Remote;
use crate::harness::{Api, config_map, target, until};

const REVIEWS: &str = "/apis/authorization.k8s.io/v1";

/// Answers as the name of the requested object says. For other names, allows the verb `escalate`, and denies all
/// access to Secrets.
fn answer(_: &str, review: &Value) -> Value {
    let asked = &review["spec"]["resourceAttributes"];
    match asked["name"].as_str().unwrap_or_default() {
        "allow" => json!({"status": {"allowed": true}}),
        "deny" => json!({"status": {"denied": true, "reason": "not today"}}),
        "fail" => json!([]),
        _ => {
            json!({"status": {"allowed": asked["verb"] == "escalate", "denied": asked["resource"] == "secrets"}})
        }
    }
}

/// Starts the webhooks and an API server with the sample file. Also returns the content of that file.
async fn start() -> (Remote, Api, Value) {
    let hook = Remote::start(ClientAuth::Required, answer).await;
    let file = hook.sample(include_str!("../../data/authorization.json"));
    let api =
        Api::start(|config| config.security.authorization_config = hook.write("authz", &file))
            .await;
    (hook, api, file)
}

/// The status code of a GET of a ConfigMap that does not exist, which is 404 if the request is allowed.
async fn get(api: &Api, user: &str, namespace: &str, name: &str) -> u16 {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
    api.rest(user, "GET", &path, None).await.code
}

async fn create(api: &Api, user: &str, path: &str, object: Value) -> u16 {
    api.rest(user, "POST", path, Some(&object)).await.code
}

#[tokio::test]
async fn the_first_authorizer_with_an_opinion_decides_over_rest_grpc_and_in_reviews() {
    let (_hook, api, _) = start().await;
    for (user, namespace, name, code, is_denied) in [
        ("admin", "kube-public", "deny", 404, false),
        ("jane", "kube-public", "deny", 403, true),
        ("jane", "kube-public", "other", 404, false),
        ("jane", "kube-public", "fail", 500, true),
        ("jane", "kube-public", "error", 500, true),
        ("jane", "default", "deny", 404, false),
        ("nobody", "kube-public", "allow", 404, false),
        ("nobody", "default", "allow", 403, false),
        ("dev", "default", "allow", 404, false),
        ("dev", "default", "fail", 500, false),
    ] {
        let row = format!("{user} {namespace} {name}");
        assert_eq!(get(&api, user, namespace, name).await, code, "{row}");
        let request = pb::GetRequest {
            target: target("", "configmaps", namespace, name),
            ..Default::default()
        };
        let expected = match code {
            403 => tonic::Code::PermissionDenied,
            404 => tonic::Code::NotFound,
            _ => tonic::Code::Internal,
        };
        let failure = api.grpc(user).get(request).await.unwrap_err();
        assert_eq!(failure.code(), expected, "{row}");
        let review = json!({"spec": {"resourceAttributes":
            {"verb": "get", "resource": "configmaps", "namespace": namespace, "name": name}}});
        let path = format!("{REVIEWS}/selfsubjectaccessreviews");
        let reply = api.rest(user, "POST", &path, Some(&review)).await.json();
        let status = &reply["status"];
        assert_eq!(status["allowed"], code == 404, "{row}");
        assert_eq!(status["denied"] == true, is_denied, "{row}");
        assert_eq!(status["evaluationError"].is_string(), code == 500, "{row}");
    }
    let review = json!({"spec": {"namespace": "default"}});
    let path = format!("{REVIEWS}/selfsubjectrulesreviews");
    let reply = api.rest("jane", "POST", &path, Some(&review)).await.json();
    assert_eq!(reply["status"]["incomplete"], true);
}

#[tokio::test]
async fn a_webhook_gets_its_version_of_the_review_and_is_cached_only_if_it_may_be() {
    let (hook, api, _) = start().await;
    let taken = || std::mem::take(&mut *hook.requests.lock());
    for (namespace, calls, groups) in [("kube-public", 2, "groups"), ("default", 1, "group")] {
        for _ in 0..2 {
            assert_eq!(get(&api, "dev", namespace, "allow").await, 404);
        }
        let reviews = taken();
        assert_eq!(reviews.len(), calls);
        assert_eq!(reviews[0]["spec"][groups][0], "developers");
    }
    let path =
        "/api/v1/namespaces/kube-public/pods?labelSelector=a%3Db&fieldSelector=spec.nodeName!%3Dn";
    assert_eq!(api.rest("jane", "GET", path, None).await.code, 200);
    let reviews = taken();
    let asked = &reviews[0]["spec"]["resourceAttributes"];
    let labels = json!([{"key": "a", "operator": "In", "values": ["b"]}]);
    let fields = json!([{"key": "spec.nodeName", "operator": "NotIn", "values": ["n"]}]);
    assert_eq!(asked.get("name"), None, "upstream omits empty fields");
    assert_eq!(asked["labelSelector"]["requirements"], labels);
    assert_eq!(asked["fieldSelector"]["requirements"], fields);
}

#[tokio::test]
async fn checks_during_admission_ask_the_webhooks_too() {
    let (_hook, api, _) = start().await;
    // RBAC lets `nobody` only create roles, so only the webhook's grant of `escalate` lets the role through.
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let creator = json!({"metadata": {"name": "creator"},
        "rules": [{"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles"], "verbs": ["create"]}]});
    let binding = json!({"metadata": {"name": "creator"}, "roleRef": {"kind": "ClusterRole", "name": "creator"},
        "subjects": [{"kind": "User", "name": "nobody"}]});
    assert_eq!(
        create(&api, "admin", &format!("{rbac}/clusterroles"), creator).await,
        201
    );
    assert_eq!(
        create(
            &api,
            "admin",
            &format!("{rbac}/clusterrolebindings"),
            binding
        )
        .await,
        201
    );
    let role = json!({"metadata": {"name": "wide"}, "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["*"]}]});
    let roles = |namespace: &str| format!("{rbac}/namespaces/{namespace}/roles");
    until("the role is created", async || {
        (create(&api, "nobody", &roles("kube-public"), role.clone()).await == 201).then_some(())
    })
    .await;
    assert_eq!(create(&api, "nobody", &roles("default"), role).await, 403);

    let admission = "/apis/admissionregistration.k8s.io/v1";
    let may_get = |name: &str| {
        format!(
            "authorizer.group('').resource('pods').namespace('kube-public').name({name}).check('get').allowed()"
        )
    };
    let policy = json!({"metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules":
            [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}]},
        "matchConditions": [{"name": "a", "expression": may_get("'allow'")}],
        "validations": [{"expression": may_get("object.metadata.name")}]}});
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    assert_eq!(
        create(
            &api,
            "admin",
            &format!("{admission}/validatingadmissionpolicies"),
            policy
        )
        .await,
        201
    );
    assert_eq!(
        create(
            &api,
            "admin",
            &format!("{admission}/validatingadmissionpolicybindings"),
            binding
        )
        .await,
        201
    );
    let maps = "/api/v1/namespaces/default/configmaps?dryRun=All";
    until(
        "the webhook's denial counts, although RBAC allows",
        async || (create(&api, "jane", maps, config_map("deny", 1)).await == 422).then_some(()),
    )
    .await;
    assert_eq!(
        create(&api, "jane", maps, config_map("other", 1)).await,
        201
    );
}

/// RBAC lets `jane` read Secrets cluster-wide, which must not stand in for a decision about the Secret's namespace.
#[tokio::test]
async fn the_history_hides_what_a_webhook_denies_in_one_namespace() {
    let (_hook, api, _) = start().await;
    let secret = json!({"metadata": {"name": "s"}});
    for (namespace, is_shown) in [("default", true), ("kube-public", false)] {
        let secrets = format!("/api/v1/namespaces/{namespace}/secrets");
        assert_eq!(create(&api, "admin", &secrets, secret.clone()).await, 201);
        let changes = format!("/apis/history.corten.dev/v1/namespaces/{namespace}/changes");
        let shows = async |user: &str| {
            let list = api.rest(user, "GET", &changes, None).await.json();
            list["items"].to_string().contains("\"secrets\"")
        };
        until("the change is recorded", async || {
            shows("admin").await.then_some(())
        })
        .await;
        assert_eq!(shows("jane").await, is_shown, "{namespace}");
    }
}

#[tokio::test]
async fn an_edit_of_the_webhooks_applies_without_a_restart() {
    let (hook, api, mut file) = start().await;
    assert_eq!(get(&api, "jane", "default", "deny").await, 404);
    file["authorizers"][0]["webhook"]["matchConditions"] = Value::Null;
    hook.write("authz", &file);
    until("the edit applies", async || {
        (get(&api, "jane", "default", "deny").await == 403).then_some(())
    })
    .await;
}

/// The rules are those of upstream's `pkg/kubeapiserver/authorizer/reload.go`.
#[test]
fn a_reload_may_not_change_the_built_in_authorizers() {
    use corten_apiserver::access::authz::chain::Chain;
    let chain = |types: &str| {
        let entries = types
            .split(',')
            .map(|kind| json!({"type": kind, "name": kind.to_lowercase()}));
        let file = json!({"apiVersion": "apiserver.config.k8s.io/v1beta1", "kind": "AuthorizationConfiguration",
            "authorizers": Vec::from_iter(entries)});
        Chain::parse(&file.to_string()).unwrap()
    };
    for (initial, reloaded, is_allowed) in [
        ("Node,RBAC", "RBAC,Node", true),
        ("Node,RBAC", "Node,RBAC,AlwaysDeny", true),
        ("Node,RBAC", "Node", false),
        ("RBAC", "Node,RBAC", false),
        ("RBAC,AlwaysAllow", "RBAC", false),
    ] {
        let outcome = chain(initial).reload_check()(&chain(reloaded));
        assert_eq!(outcome.is_ok(), is_allowed, "{initial} to {reloaded}");
    }
}
