//! Tests that the flags for authentication, authorization and audit take effect. Each check runs on the asset, and as a
//! long test on the real kube-apiserver, which vouches for its expected values.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use corten_base::jwt::Keys;
use corten_base::pki::{self, Authority, CertRequest};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::peer::Peer;
use super::{Assets, CONFIG_MAPS, PODS, Side, code, pod};
use crate::harness::{Api, Sandbox, until};

/// Makes two tests of each named function: one on the asset, and one on the real programs.
macro_rules! on_both_sides {
    ($($check:ident),* $(,)?) => {
        mod corten {
            $(#[test]
            fn $check() {
                super::$check(super::Side::Corten);
            })*
        }

        mod upstream {
            $(#[test]
            #[ignore = "needs the real etcd and kube-apiserver"]
            fn $check() {
                super::$check(super::Side::Upstream);
            })*
        }
    };
}

on_both_sides![
    the_authorization_webhook_decides_what_rbac_does_not_allow,
    the_oidc_flags_map_the_claims_of_a_token_to_a_user,
    an_authentication_config_names_issuers_and_anonymous_paths,
    only_an_allowed_front_proxy_names_users_and_their_uids_need_a_flag,
    the_audit_log_has_a_request_when_its_response_arrives,
    the_audit_webhook_gets_the_events_of_the_policy,
    the_token_of_a_pod_lasts_a_year_unless_the_flag_says_otherwise,
];

/// The user that the server sees in a request of `api` with `headers`. `None` if it answers with 401.
fn whoami(api: &Api, headers: &[(&str, &str)]) -> Option<Value> {
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let headers = [headers, &[("content-type", "application/json")]].concat();
    match api.request_with("POST", path, &headers, &json!({})) {
        (201, review) => Some(review["status"]["userInfo"].clone()),
        (401, _) => None,
        (code, status) => panic!("{code} {status}"),
    }
}

fn the_authorization_webhook_decides_what_rbac_does_not_allow(side: Side) {
    for (flag, version, groups) in [
        ("", "authorization.k8s.io/v1beta1", "group"),
        (
            "--authorization-webhook-version=v1",
            "authorization.k8s.io/v1",
            "groups",
        ),
    ] {
        let sandbox = Sandbox::new();
        let webhook = Peer::start(&sandbox, |_, review| {
            let is_allowed = review["spec"]["resourceAttributes"]["resource"] == "pods";
            let status = json!({"allowed": is_allowed, "reason": "only pods"});
            json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "status": status})
        });
        let flags = format!(
            "--authorization-mode=RBAC,Webhook --authorization-webhook-config-file=peer.kubeconfig {flag}"
        );
        let assets = Assets::start_in(sandbox, side, &flags);
        let jane = assets.user("jane");
        assert_eq!(
            [
                code(&jane, PODS),
                code(&jane, PODS),
                code(&jane, "/version")
            ],
            [200; 3]
        );
        let (code, refusal) = jane.request("GET", CONFIG_MAPS, &Value::Null);
        assert_eq!(code, 403);
        assert_eq!(
            refusal["message"],
            "configmaps is forbidden: User \"jane\" cannot list resource \"configmaps\" in API group \"\" \
             in the namespace \"default\": default: only pods"
        );
        // The second request for pods is answered from the cache, and RBAC allows the one for the version.
        let reviews = Vec::from_iter(webhook.bodies.try_iter());
        assert_eq!(reviews.len(), 2, "{reviews:?}");
        assert_eq!(reviews[0]["apiVersion"], version);
        let attributes =
            json!({"namespace": "default", "verb": "list", "version": "v1", "resource": "pods"});
        assert_eq!(
            reviews[0]["spec"],
            json!({"resourceAttributes": attributes, "user": "jane", "uid": "2", groups: ["system:authenticated"]})
        );
    }
}

/// An OpenID Connect provider.
struct Provider {
    peer: Peer,
    keys: Keys,
}

impl Provider {
    fn start(sandbox: &Sandbox) -> Self {
        let (private, _) = pki::signing_key_pair().unwrap();
        let keys = Keys::new(&private, &[]).unwrap();
        let jwks = keys.jwks();
        let peer = Peer::start(sandbox, move |url, _| {
            match url.strip_suffix("/.well-known/openid-configuration") {
                Some(issuer) => json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}),
                None => jwks.clone(),
            }
        });
        Self { peer, keys }
    }

    /// The user that the server sees in a valid token of the user `ann`, whose claims `changes` replaces.
    fn user(&self, assets: &Assets, changes: &Value) -> Option<Value> {
        let mut claims = json!({
            "iss": self.peer.url, "aud": "shop", "exp": Timestamp::now().as_second() + 3600,
            "sub": "7", "name": "ann", "teams": ["dev"], "tenant": "acme",
        });
        for (name, value) in changes.as_object().unwrap() {
            claims[name] = value.clone();
        }
        whoami(&assets.user(&self.keys.sign(&claims)), &[])
    }

    /// Checks that the server takes the valid token with the prefixes `sso:` and `team:`, and refuses others.
    fn check(&self, assets: &Assets) {
        let user = until("the server has the provider's keys", || {
            self.user(assets, &json!({}))
        });
        assert_eq!(
            user,
            json!({"username": "sso:ann", "groups": ["team:dev", "system:authenticated"]})
        );
        for changes in [
            json!({"aud": "other"}),
            json!({"tenant": "other"}),
            json!({"exp": 1}),
        ] {
            assert_eq!(self.user(assets, &changes), None, "{changes}");
        }
    }
}

fn the_oidc_flags_map_the_claims_of_a_token_to_a_user(side: Side) {
    let sandbox = Sandbox::new();
    let provider = Provider::start(&sandbox);
    let flags = format!(
        "--oidc-issuer-url={} --oidc-ca-file=peer-ca.crt --oidc-client-id=shop --oidc-signing-algs=ES256 \
         --oidc-username-claim=name --oidc-username-prefix=sso: --oidc-groups-claim=teams --oidc-groups-prefix=team: \
         --oidc-required-claim=tenant=acme",
        provider.peer.url
    );
    provider.check(&Assets::start_in(sandbox, side, &flags));
}

fn an_authentication_config_names_issuers_and_anonymous_paths(side: Side) {
    let sandbox = Sandbox::new();
    let provider = Provider::start(&sandbox);
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "anonymous": {"enabled": true, "conditions": [{"path": "/livez"}]},
        "jwt": [{
            "issuer": {"url": provider.peer.url, "certificateAuthority": provider.peer.ca, "audiences": ["shop"]},
            "claimValidationRules": [{"expression": "claims.tenant == 'acme'"}],
            "claimMappings": {
                "username": {"expression": "'sso:' + claims.name"},
                "groups": {"claim": "teams", "prefix": "team:"},
            },
        }],
    });
    sandbox.write("authentication", &config.to_string());
    let assets = Assets::start_in(
        sandbox,
        side,
        "--authorization-mode=RBAC --authentication-config=authentication",
    );
    provider.check(&assets);
    let anonymous = assets.user("");
    assert_eq!(
        [code(&anonymous, "/livez"), code(&anonymous, "/healthz")],
        [200, 401]
    );
}

/// A client with a certificate for `name` from `authority`.
fn certified(assets: &Assets, authority: &Authority, name: &str) -> Api {
    let request = CertRequest {
        common_name: name.to_owned(),
        ..CertRequest::default()
    };
    let issued = authority.issue(&request).unwrap();
    assets.client(&json!({
        "client-certificate": assets.sandbox.write("client.crt", &issued.cert_pem),
        "client-key": assets.sandbox.write("client.key", &issued.key_pem),
    }))
}

fn only_an_allowed_front_proxy_names_users_and_their_uids_need_a_flag(side: Side) {
    const HEADERS: [(&str, &str); 4] = [
        ("X-Remote-User", "ann"),
        ("X-Remote-Uid", "7"),
        ("X-Remote-Group", "dev"),
        ("X-Remote-Extra-Scope", "read"),
    ];
    const PUBLISHED: &str =
        "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    for (flag, uid, published_header) in [
        ("", None, None),
        (
            "--requestheader-uid-headers=X-Remote-Uid",
            Some("7"),
            Some(r#"["X-Remote-Uid"]"#),
        ),
    ] {
        let sandbox = Sandbox::new();
        let users = Authority::create("users").unwrap();
        let proxies = Authority::create("proxies").unwrap();
        sandbox.write("users.crt", users.cert_pem());
        sandbox.write("proxies.crt", proxies.cert_pem());
        let flags = format!(
            "--client-ca-file=users.crt --requestheader-client-ca-file=proxies.crt --requestheader-allowed-names=gateway \
             --requestheader-username-headers=X-Remote-User --requestheader-group-headers=X-Remote-Group \
             --requestheader-extra-headers-prefix=X-Remote-Extra- {flag}"
        );
        let assets = Assets::start_in(sandbox, side, &flags);
        let seen = |authority, name| whoami(&certified(&assets, authority, name), &HEADERS);
        let user = seen(&proxies, "gateway").unwrap();
        assert_eq!(user["username"], "ann");
        assert_eq!(user["uid"].as_str(), uid);
        assert_eq!(user["groups"], json!(["dev", "system:authenticated"]));
        assert_eq!(user["extra"], json!({"scope": ["read"]}));
        assert_eq!(seen(&proxies, "other"), None);
        assert_eq!(seen(&users, "gateway").unwrap()["username"], "gateway");
        let admin = assets.user("admin");
        let data = &until("the CAs are published", || admin.find(PUBLISHED))["data"];
        assert_eq!(data["requestheader-allowed-names"], r#"["gateway"]"#);
        assert_eq!(data["requestheader-uid-headers"].as_str(), published_header);
    }
}

/// Starts a server with `flags`, whose audit policy logs only the ConfigMaps of `jane`, with their request bodies.
fn audited(sandbox: Arc<Sandbox>, side: Side, flags: &str) -> Assets {
    let rule = json!({"level": "Request", "users": ["jane"], "resources": [{"resources": ["configmaps"]}]});
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": [rule]});
    sandbox.write("policy", &policy.to_string());
    Assets::start_in(
        sandbox,
        side,
        &format!("--audit-policy-file=policy {flags}"),
    )
}

/// Checks that `event` is about the creation of the ConfigMap `name` by `jane`.
#[track_caller]
fn assert_creation(event: &Value, name: &str) {
    for (pointer, expected) in [
        ("/level", json!("Request")),
        ("/stage", json!("ResponseComplete")),
        ("/verb", json!("create")),
        ("/user/username", json!("jane")),
        (
            "/objectRef",
            json!({"resource": "configmaps", "namespace": "default", "name": name, "apiVersion": "v1"}),
        ),
        ("/requestObject/metadata/name", json!(name)),
        ("/responseStatus/code", json!(201)),
    ] {
        assert_eq!(event.pointer(pointer), Some(&expected), "{event}");
    }
    assert_eq!(event.get("responseObject"), None);
}

fn the_audit_log_has_a_request_when_its_response_arrives(side: Side) {
    let assets = audited(Sandbox::new(), side, "--audit-log-path=audit.log");
    let jane = assets.user("jane");
    jane.get(PODS);
    for count in 1..=50 {
        let name = format!("map-{count}");
        jane.create(CONFIG_MAPS, &json!({"metadata": {"name": name}}));
        let log = std::fs::read_to_string(assets.sandbox.path().join("audit.log")).unwrap();
        assert_eq!(log.lines().count(), count);
        assert_creation(&log.lines().last().unwrap().parse().unwrap(), &name);
    }
}

fn the_audit_webhook_gets_the_events_of_the_policy(side: Side) {
    let sandbox = Sandbox::new();
    let webhook = Peer::start(&sandbox, |_, _| json!({}));
    let flags = "--audit-webhook-config-file=peer.kubeconfig --audit-webhook-batch-max-wait=100ms";
    let assets = audited(sandbox, side, flags);
    let jane = assets.user("jane");
    jane.get(PODS);
    jane.create(CONFIG_MAPS, &json!({"metadata": {"name": "a"}}));
    let list = until("the webhook gets events", || webhook.bodies.try_recv().ok());
    assert_eq!(
        [&list["apiVersion"], &list["kind"]],
        ["audit.k8s.io/v1", "EventList"]
    );
    assert_eq!(list["items"].as_array().unwrap().len(), 1);
    assert_creation(&list["items"][0], "a");
}

fn the_token_of_a_pod_lasts_a_year_unless_the_flag_says_otherwise(side: Side) {
    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "a"});
    for (flag, of_pod) in [
        ("", (365 * 24 * 3600, Some(3607))),
        (
            "--service-account-extend-token-expiration=false",
            (3607, None),
        ),
    ] {
        let assets = Assets::start_in(Sandbox::new(), side, flag);
        let admin = assets.user("admin");
        admin.create(ACCOUNTS, &json!({"metadata": {"name": "default"}}));
        admin.create(PODS, &pod("a", false));
        // The seconds from a token's issue until its claims `exp` and `warnafter`.
        let lifetimes = |spec: Value| {
            let reply = admin.create(&format!("{ACCOUNTS}/default/token"), &json!({"spec": spec}));
            let payload = reply["status"]["token"].as_str().unwrap().split('.').nth(1);
            let payload = BASE64_URL_SAFE_NO_PAD.decode(payload.unwrap()).unwrap();
            let claims: Value = serde_json::from_slice(&payload).unwrap();
            let after_issue = |time: &Value| Some(time.as_i64()? - claims["iat"].as_i64()?);
            (
                after_issue(&claims["exp"]).unwrap(),
                after_issue(&claims["kubernetes.io"]["warnafter"]),
            )
        };
        assert_eq!(
            lifetimes(json!({"expirationSeconds": 3607, "boundObjectRef": bound})),
            of_pod
        );
        assert_eq!(
            lifetimes(json!({"expirationSeconds": 3600, "boundObjectRef": bound})),
            (3600, None)
        );
        assert_eq!(lifetimes(json!({"expirationSeconds": 3607})), (3607, None));
        let for_vault =
            json!({"expirationSeconds": 3607, "boundObjectRef": bound, "audiences": ["vault"]});
        assert_eq!(lifetimes(for_vault), (3607, None));
    }
}
