//! Compares which users both API servers find in the same tokens, with the same `--oidc-*` flags.

use anyhow::Result;
use corten_base::poll::until;
use corten_bench::api::client::Connection;
use serde_json::{Value, json};

use super::{Outcomes, Remote, compare, send};
use crate::server::with_flags;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs upstream's kube-apiserver: make e2e SUITE=upstream"]
async fn the_same_oidc_flags_give_the_same_users() -> Result<()> {
    let remote = Remote::start().await?;
    let issuer = format!(
        "--oidc-issuer-url={} --oidc-client-id=corten --oidc-ca-file={} --oidc-signing-algs=RS256,ES256",
        remote.url,
        remote.path("ca.crt")
    );
    for more in [
        "--oidc-groups-claim=groups",
        "--oidc-username-claim=email --oidc-required-claim=hd=example.org --oidc-required-claim=tier=a=b,c",
        "--oidc-username-prefix=- --oidc-groups-prefix=ignored:",
        "--oidc-username-claim=email --oidc-username-prefix=id: --oidc-groups-claim=groups --oidc-groups-prefix=id:",
    ] {
        let flags = Vec::from_iter(issuer.split(' ').chain(more.split(' ')));
        with_flags(
            "upstream-logs/oidc",
            [&flags[..]; 2],
            async |ours, theirs| {
                compare(more, [ours, theirs], async |_, side| {
                    users(side, &remote).await
                })
                .await
            },
        )
        .await?;
    }
    Ok(())
}

async fn users(side: &Connection, remote: &Remote) -> Result<Outcomes> {
    let now = jiff::Timestamp::now().as_second();
    let claims = json!({"iss": remote.url, "aud": "corten", "exp": now + 3600, "sub": "7", "jti": "j",
        "email": "ada@example.org", "groups": ["dev", "ops"], "hd": "example.org", "tier": "a=b,c"});
    let user_of = async |claims: &Value| {
        let review = json!({"spec": {"token": remote.keys.sign(claims)}});
        let line = format!("POST /apis/authentication.k8s.io/v1/tokenreviews {review}");
        let status = send(side, &line).await?["body"]["status"].take();
        anyhow::Ok((status["authenticated"] == true).then(|| status["user"].clone()))
    };
    // kube-apiserver fetches the issuer's keys in the background.
    let user = until("the issuer is known", async || {
        user_of(&claims).await.ok()?
    })
    .await;
    let mut outcomes = vec![("the valid token".to_owned(), user)];
    for (claim, value) in [
        ("aud", Some(json!(["other", "corten"]))),
        ("aud", Some(json!("other"))),
        ("exp", Some(json!(now - 600))),
        ("sub", None),
        ("email", None),
        ("email_verified", Some(json!(false))),
        ("email_verified", Some(json!(true))),
        ("groups", Some(json!("dev"))),
        ("groups", Some(json!(1))),
        ("groups", None),
        ("hd", Some(json!("example.com"))),
        ("tier", None),
    ] {
        let mut changed = claims.as_object().cloned().unwrap_or_default();
        changed.remove(claim);
        changed.extend(value.clone().map(|value| (claim.to_owned(), value)));
        let user = user_of(&Value::Object(changed)).await?;
        outcomes.push((format!("{claim}: {value:?}"), json!(user)));
    }
    Ok(outcomes)
}
