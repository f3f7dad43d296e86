//! Tests of the review APIs.

use std::sync::Arc;

use corten_json::json;

use super::*;
use crate::access::authn::bearer::StaticTokens;
use crate::objects::Change;

struct Fixture {
    authenticator: Authenticator,
    authorizer: Arc<ClusterAuthorizer>,
}

impl Fixture {
    fn new() -> Self {
        let mut static_tokens = StaticTokens::default();
        static_tokens.add("secret", User::authenticated("boot", ["g"]));
        let authorizer = ClusterAuthorizer::new();
        authorizer.apply(
            "clusterroles",
            Change::Set(json!({"metadata": {"name": "r"}, "rules": [
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
            {"nonResourceURLs": ["/metrics"], "verbs": ["get"]}]})),
        );
        authorizer.apply("clusterrolebindings", Change::Set(json!({"metadata": {"name": "r"},
            "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "User", "name": "jane"}]})));
        Self {
            authenticator: Authenticator {
                tokens: None,
                bootstrap_tokens: Default::default(),
                external: Default::default(),
                static_tokens,
            },
            authorizer,
        }
    }

    async fn ask(&self, kind: &str, spec: Value) -> Result<Value, Status> {
        let reviewer = Reviewer {
            authenticator: &self.authenticator,
            authorizer: &self.authorizer,
        };
        let jane = User::authenticated("jane", Vec::<String>::new());
        reviewer
            .evaluate(kind, &jane, "ns", json!({"spec": spec}))
            .await
            .map(|review| review["status"].clone())
    }
}

#[tokio::test]
async fn access_reviews_return_the_authorizers_decision() {
    let fixture = Fixture::new();
    let pods = |verb: &str| json!({"resourceAttributes": {"verb": verb, "resource": "pods", "namespace": "ns"}});
    let mine = fixture
        .ask("SelfSubjectAccessReview", pods("get"))
        .await
        .expect("answered");
    assert_eq!(
        mine,
        json!({"allowed": true, "reason": "RBAC: allowed by ClusterRoleBinding \"r\" of ClusterRole \"r\" to User \"jane\""})
    );
    let mine = fixture
        .ask("SelfSubjectAccessReview", pods("list"))
        .await
        .expect("answered");
    assert_eq!(mine, json!({"allowed": false}));
    let url = json!({"nonResourceAttributes": {"verb": "get", "path": "/metrics"}});
    assert_eq!(
        fixture
            .ask("SelfSubjectAccessReview", url)
            .await
            .expect("answered")["allowed"],
        true
    );

    let mut other = pods("get");
    assert_eq!(
        fixture
            .ask("SubjectAccessReview", other.clone())
            .await
            .expect_err("no subject")
            .code(),
        422
    );
    other["user"] = "joe".into();
    assert_eq!(
        fixture
            .ask("SubjectAccessReview", other.clone())
            .await
            .expect("answered")["allowed"],
        false
    );
    assert_eq!(
        fixture
            .ask("LocalSubjectAccessReview", other.clone())
            .await
            .expect("answered")["allowed"],
        false
    );
    other["resourceAttributes"]["namespace"] = "else".into();
    assert_eq!(
        fixture
            .ask("LocalSubjectAccessReview", other)
            .await
            .expect_err("elsewhere")
            .code(),
        422
    );
    assert_eq!(
        fixture
            .ask("SelfSubjectAccessReview", json!({}))
            .await
            .expect_err("nothing asked")
            .code(),
        422
    );
}

#[tokio::test]
async fn rules_token_and_self_subject_reviews_are_evaluated() {
    let fixture = Fixture::new();
    let rules = fixture
        .ask("SelfSubjectRulesReview", json!({"namespace": "ns"}))
        .await
        .expect("answered");
    assert_eq!(
        rules["resourceRules"],
        json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}])
    );
    assert_eq!(
        rules["nonResourceRules"],
        json!([{"verbs": ["get"], "nonResourceURLs": ["/metrics"]}])
    );
    assert_eq!(
        fixture
            .ask("SelfSubjectRulesReview", json!({}))
            .await
            .expect_err("no namespace")
            .code(),
        400
    );

    let good = fixture
        .ask("TokenReview", json!({"token": "secret"}))
        .await
        .expect("answered");
    assert_eq!(
        (&good["authenticated"], &good["user"]["username"]),
        (&json!(true), &json!("boot"))
    );
    let bad = fixture
        .ask("TokenReview", json!({"token": "wrong"}))
        .await
        .expect("answered");
    assert_eq!(bad["authenticated"], Value::Null);
    let me = fixture
        .ask("SelfSubjectReview", Value::Null)
        .await
        .expect("answered");
    assert_eq!(
        me["userInfo"],
        json!({"username": "jane", "groups": ["system:authenticated"]})
    );
}

#[tokio::test]
async fn a_self_subject_review_returns_none_of_the_clients_metadata() {
    let fixture = Fixture::new();
    let reviewer = Reviewer {
        authenticator: &fixture.authenticator,
        authorizer: &fixture.authorizer,
    };
    let jane = User::authenticated("jane", Vec::<String>::new());
    let sent = json!({"metadata": {"name": "mine"}});
    let review = reviewer
        .evaluate("SelfSubjectReview", &jane, "", sent)
        .await;
    assert_eq!(meta::name(&review.expect("answered")), "");
}

#[tokio::test]
async fn an_access_review_loses_the_fields_of_conditional_authorization() {
    let fixture = Fixture::new();
    let reviewer = Reviewer {
        authenticator: &fixture.authenticator,
        authorizer: &fixture.authorizer,
    };
    let jane = User::authenticated("jane", Vec::<String>::new());
    let review = json!({"status": {"conditionalDecision": {"type": "Allow"}},
        "spec": {"resourceAttributes": {}, "authorizationOptions": {"handledDecisionTypes": ["Allow"]}}});
    let answer = reviewer
        .evaluate("SelfSubjectAccessReview", &jane, "", review)
        .await
        .expect("answered");
    assert_eq!(answer["spec"], json!({"resourceAttributes": {}}));
    assert_eq!(answer["status"], json!({"allowed": false}));
}
