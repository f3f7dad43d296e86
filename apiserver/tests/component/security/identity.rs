//! Tests of authentication with OIDC tokens, and of the webhooks for token review and authorization.

use std::sync::Arc;

use corten_apiserver::access::authn::oidc::Configuration;
use corten_base::jwt::Keys;
use corten_base::tls::ClientAuth;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Remote, anonymous_get, whoami};
use crate::harness::{Api, until};

fn new_keys() -> Keys {
    Keys::new(&corten_base::pki::signing_key_pair().expect("a key").0, &[]).expect("valid")
}

fn configuration(url: &str, ca: &str) -> Value {
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [{
        "issuer": {"url": url, "audiences": ["corten"], "certificateAuthority": ca},
        "claimValidationRules": [{"claim": "hd", "requiredValue": "example.org"}],
        "claimMappings": {
            "username": {"claim": "email", "prefix": "oidc:"},
            "groups": {"expression": "claims.roles.split(',')"},
            "uid": {"claim": "sub"},
            "extra": [{"key": "example.org/domain", "valueExpression": "claims.hd"}]},
        "userValidationRules": [{"expression": "user.groups.all(g, !g.startsWith('system:'))"}]}]})
}

#[tokio::test]
async fn an_oidc_token_needs_the_current_key_of_its_issuer_and_valid_claims() {
    let keys = Arc::new(Mutex::new(new_keys()));
    let published = Arc::clone(&keys);
    let documents = move |url: &str, _: &Value| json!({"issuer": url, "jwks_uri": url, "keys": published.lock().jwks()["keys"]});
    let issuer = Remote::start(ClientAuth::None, documents).await;
    let ca = std::fs::read_to_string(issuer.dir.path().join("ca.crt")).unwrap();
    let mut file = configuration(&issuer.url, &ca);
    let api =
        Api::start(|config| config.security.authentication_config = issuer.write("authn", &file))
            .await;
    let now = jiff::Timestamp::now().as_second();
    let claims = json!({"iss": issuer.url, "aud": ["x", "corten"], "exp": now + 3600, "sub": "7",
        "email": "ada@example.org", "hd": "example.org", "roles": "dev,ops"});
    let sign = |claims: &Value| keys.lock().sign(claims);
    let token = sign(&claims);
    let ada = json!({"username": "oidc:ada@example.org", "uid": "7", "groups": ["dev", "ops", "system:authenticated"],
        "extra": {"example.org/domain": ["example.org"]}});
    assert_eq!(whoami(&api, &token).await, Some(ada));
    for (claim, value) in [
        ("iss", json!("https://other.example.org")),
        ("aud", json!("other")),
        ("exp", json!(now - 1)),
        ("exp", Value::Null),
        ("nbf", json!(now + 1800)),
        ("email", json!("")),
        ("email_verified", json!(false)),
        ("hd", json!("example.com")),
        ("roles", json!("system:team")),
        ("roles", json!(1)),
    ] {
        let mut changed = claims.clone();
        changed[claim] = value;
        assert_eq!(whoami(&api, &sign(&changed)).await, None, "{changed}");
    }
    assert_eq!(whoami(&api, &new_keys().sign(&claims)).await, None);

    *keys.lock() = new_keys();
    let renewed = sign(&claims);
    until("the new key counts", async || whoami(&api, &renewed).await).await;
    assert_eq!(whoami(&api, &token).await, None, "a withdrawn key");

    assert_eq!(anonymous_get(&api, "/version").await, 200);
    file["jwt"] = json!([]);
    file["anonymous"] = json!({"enabled": true, "conditions": [{"path": "/livez"}]});
    issuer.write("authn", &file);
    until("the edit applies", async || {
        whoami(&api, &renewed).await.is_none().then_some(())
    })
    .await;
    assert_eq!(anonymous_get(&api, "/version").await, 401);
    assert_eq!(anonymous_get(&api, "/livez").await, 200);
}

/// The expected names follow upstream's `pkg/kubeapiserver/options/authentication.go`.
#[tokio::test]
async fn the_oidc_flags_choose_prefixes_claims_and_algorithms_as_upstream_does() {
    let keys = new_keys();
    let published = keys.jwks()["keys"].take();
    let documents =
        move |url: &str, _: &Value| json!({"issuer": url, "jwks_uri": url, "keys": published});
    let issuer = Remote::start(ClientAuth::None, documents).await;
    let token = keys.sign(&json!({"iss": issuer.url, "aud": "corten", "exp": jiff::Timestamp::now().as_second() + 3600,
        "sub": "7", "email": "ada@example.org", "hd": "example.org", "roles": "dev"}));
    let by_subject = format!("{}#7", issuer.url);
    for (setting, value, expected) in [
        (
            "oidc_required_claim",
            json!(["hd = example.org"]),
            Some(by_subject.as_str()),
        ),
        ("oidc_required_claim", json!(["hd=example.com"]), None),
        (
            "oidc_username_claim",
            json!("email"),
            Some("ada@example.org"),
        ),
        ("oidc_username_prefix", json!("-"), Some("7")),
        ("oidc_username_prefix", json!("id:"), Some("id:7")),
        // The token is signed with ES256, and the default is RS256 alone.
        ("oidc_signing_algs", json!([]), None),
    ] {
        let mut security = json!({"oidc_issuer_url": issuer.url, "oidc_client_id": "corten",
            "oidc_ca_file": issuer.dir.path().join("ca.crt"), "oidc_signing_algs": ["ES256"],
            "oidc_groups_claim": "roles", "oidc_groups_prefix": "id:"});
        security[setting] = value;
        let api =
            Api::start(|config| config.security = serde_json::from_value(security).unwrap()).await;
        let expected = expected
            .map(|name| json!({"username": name, "groups": ["id:dev", "system:authenticated"]}));
        assert_eq!(whoami(&api, &token).await, expected, "{setting}");
    }
}

#[test]
fn an_invalid_authentication_configuration_is_refused_with_its_field() {
    for (pointer, value, reason) in [
        (
            "issuer/url",
            json!("http://id.example.org"),
            "jwt[0].issuer.url: must be",
        ),
        ("issuer/url", json!("https://own"), "the cluster itself"),
        ("issuer/audiences", json!([]), "audiences"),
        (
            "claimMappings/username",
            json!({"claim": "sub"}),
            "needs a prefix",
        ),
        (
            "claimMappings/username",
            json!({"expression": "claims.email"}),
            "email_verified",
        ),
        ("claimMappings/username", json!({"clam": "sub"}), "clam"),
        (
            "claimMappings/groups/expression",
            json!("claim.roles"),
            "undeclared reference",
        ),
        (
            "claimMappings/extra/0/key",
            json!("team.kubernetes.io/name"),
            "your own",
        ),
    ] {
        let mut file = configuration("https://id.example.org", "");
        *file.pointer_mut(&format!("/jwt/0/{pointer}")).unwrap() = value;
        let error = Configuration::parse(&file.to_string(), "https://own")
            .err()
            .expect(reason);
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn the_token_webhook_is_asked_once_and_its_audiences_count() {
    let answer = |_: &str, review: &Value| match review["spec"]["token"].as_str() {
        Some("good") => json!({"status": {"authenticated": true, "user": {"username": "ada"}}}),
        Some("foreign") => {
            json!({"status": {"authenticated": true, "user": {"username": "ada"}, "audiences": ["x"]}})
        }
        Some("nameless") => json!({"status": {"authenticated": true, "user": {}}}),
        _ => json!({"status": {"user": {"username": "ada"}}}),
    };
    let hook = Remote::start(ClientAuth::Required, answer).await;
    let api = Api::start(|config| {
        config.security.authentication_token_webhook_config_file = hook.kubeconfig()
    })
    .await;
    for _ in 0..2 {
        assert_eq!(
            whoami(&api, "good").await.expect("known")["username"],
            "ada"
        );
        for token in ["foreign", "nameless", "unknown"] {
            assert_eq!(whoami(&api, token).await, None, "{token}");
        }
    }
    assert_eq!(hook.requests.lock().len(), 4);
}

#[tokio::test]
async fn only_a_clear_yes_of_the_authorization_webhook_allows() {
    let answer =
        |_: &str, review: &Value| match review["spec"]["resourceAttributes"]["resource"].as_str() {
            Some("pods") => json!({"status": {"allowed": review["spec"]["user"] == "dev"}}),
            Some("services") => {
                json!({"status": {"allowed": true, "denied": true, "reason": "not today"}})
            }
            Some("secrets") => json!({"status": {"allowed": true, "reason": "x".repeat(300_000)}}),
            _ => json!([]),
        };
    let hook = Remote::start(ClientAuth::Required, answer).await;
    let api =
        Api::start(|config| config.security.authorization_webhook_config_file = hook.kubeconfig())
            .await;
    // Upstream answers 500 if the webhook fails or contradicts itself (`k8s.io/apiserver/pkg/endpoints/filters`).
    for (user, resource, code, text) in [
        ("dev", "pods", 200, "PodList"),
        ("nobody", "pods", 403, "cannot list"),
        ("dev", "services", 500, "not today"),
        ("dev", "secrets", 500, "webhook default failed"),
        ("dev", "nodes", 500, "webhook default failed"),
        ("jane", "services", 200, "ServiceList"),
    ] {
        let reply = api
            .rest(user, "GET", &format!("/api/v1/{resource}"), None)
            .await;
        assert!(
            reply.code == code && reply.json().to_string().contains(text),
            "{user} {resource}: {reply:?}"
        );
        let review =
            json!({"spec": {"resourceAttributes": {"verb": "list", "resource": resource}}});
        let reply = api
            .rest(
                user,
                "POST",
                "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
                Some(&review),
            )
            .await;
        assert_eq!(reply.json()["status"]["allowed"], code == 200);
    }
}

#[tokio::test]
async fn a_connection_ends_when_its_client_certificate_expires() {
    use corten_base::pki::{Authority, CertRequest};
    use tokio::io::AsyncReadExt;

    let api = Api::start(|_| {}).await;
    let brief = CertRequest {
        common_name: "brief".to_owned(),
        organizations: vec![
            "devs".to_owned(),
            "system:masters".to_owned(),
            "ops".to_owned(),
        ],
        valid_for: std::time::Duration::from_secs(5),
        ..CertRequest::default()
    };
    let ca = Authority::load(api.dir(), "ca").unwrap();
    let file = |name| api.dir().join(name);
    ca.issue_to_files(&brief, &file("brief.crt"), &file("brief.key"))
        .unwrap();
    // The client opens a watch, so that the connection is not closed for being idle.
    let mut stream = api.tls("brief", false).await;
    let watch = b"GET /api/v1/namespaces?watch=1 HTTP/1.1\r\nhost: api\r\n\r\n";
    tokio::io::AsyncWriteExt::write_all(&mut stream, watch)
        .await
        .unwrap();
    let mut response = Vec::new();
    let ended =
        tokio::time::timeout(crate::harness::LIMIT, stream.read_to_end(&mut response)).await;
    assert!(ended.is_ok() && response.starts_with(b"HTTP/1.1 200"));
}
