//! Compares the decisions of both API servers with the same `AuthorizationConfiguration`, before and after an edit.

use anyhow::Result;
use corten_base::poll::until;
use corten_bench::api::client::Connection;
use serde_json::{Value, json};

use super::{Outcomes, Remote, compare, sample, send};
use crate::server::with_flags;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1";
/// The users that are asked about, each with one group. RBAC lets `bench` read all ConfigMaps, and the others none.
const USERS: [(&str, &str); 5] = [
    ("root", "system:masters"),
    ("bench", "others"),
    ("dev", "developers"),
    ("nobody", "others"),
    ("system:node:n1", "system:nodes"),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn the_same_chain_of_authorizers_gives_the_same_decisions() -> Result<()> {
    let remote = Remote::start().await?;
    let text = sample("authorization.json", &remote)?;
    let flag = format!(
        "--authorization-config={}",
        remote.write("authorization", &text)?
    );
    let flags: &[&str] = &[&flag];
    with_flags(
        "upstream-logs/authorization",
        [flags; 2],
        async |ours, theirs| {
            let sides = [ours, theirs];
            compare("the sample chain", sides, async |_, side| {
                decisions(side).await
            })
            .await?;

            let mut file: Value = serde_json::from_str(&text)?;
            file["authorizers"][0]["webhook"]["failurePolicy"] = json!("NoOpinion");
            file["authorizers"][4] = json!({"type": "AlwaysAllow", "name": "alwaysallow"});
            remote.write("authorization", &file.to_string())?;
            compare("the edited chain", sides, async |_, side| {
                until("the edit applies", async || {
                    let response = send(side, "GET /api/v1/nodes impersonate-user=nobody")
                        .await
                        .ok()?;
                    (response["code"] == 200).then_some(())
                })
                .await;
                decisions(side).await
            })
            .await
        },
    )
    .await
}

async fn decisions(side: &Connection) -> Result<Outcomes> {
    let mut outcomes = Vec::new();
    for (user, group) in USERS {
        let acting = format!("impersonate-user={user} impersonate-group={group}");
        for namespace in ["default", "kube-public"] {
            for name in ["allow", "deny", "both", "fail", "error", "other"] {
                let line = format!("GET /api/v1/namespaces/{namespace}/configmaps/{name} {acting}");
                let code = send(side, &line).await?["code"].take();
                outcomes.push((line, code));
                let spec = json!({"user": user, "groups": [group], "resourceAttributes":
                    {"verb": "get", "resource": "configmaps", "namespace": namespace, "name": name}});
                outcomes.push(review(side, &spec).await?);
            }
        }
        let spec = json!({"user": user, "groups": [group], "nonResourceAttributes": {"verb": "get", "path": "/a"}});
        outcomes.push(review(side, &spec).await?);
        let line = format!(
            r#"POST {REVIEWS}/selfsubjectrulesreviews {acting} {{"spec":{{"namespace":"default"}}}}"#
        );
        let status = send(side, &line).await?["body"]["status"].take();
        let mut rules = status["resourceRules"].as_array().into_iter().flatten();
        let allows_all = rules.any(|rule| rule["resources"] == json!(["*"]));
        outcomes.push((
            line,
            json!([status["incomplete"], status["evaluationError"], allows_all]),
        ));
    }
    for selector in ["a=b", "a!=b", "a", "!a", "a>1", "a in"] {
        let raw = json!({"rawSelector": selector});
        let spec = json!({"user": "nobody", "resourceAttributes":
            {"verb": "list", "resource": "pods", "namespace": "kube-public", "labelSelector": raw, "fieldSelector": raw}});
        outcomes.push(review(side, &spec).await?);
    }
    Ok(outcomes)
}

/// The outcome of a SubjectAccessReview. Corten words errors and the node authorizer's reasons differently, so those
/// texts are left out.
async fn review(side: &Connection, spec: &Value) -> Result<(String, Value)> {
    let line = format!(
        "POST {REVIEWS}/subjectaccessreviews {}",
        json!({"spec": spec})
    );
    let status = send(side, &line).await?["body"]["status"].take();
    let has_error = status["evaluationError"].is_string();
    let is_comparable = !has_error && spec["groups"][0] != "system:nodes";
    let reason = is_comparable.then_some(&status["reason"]);
    Ok((
        line,
        json!([status["allowed"], status["denied"], has_error, reason]),
    ))
}
