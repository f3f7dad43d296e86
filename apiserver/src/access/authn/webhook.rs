//! Asks a webhook about bearer tokens that no other authenticator knows.
//!
//! Invariant: a token is accepted only for an audience that was asked for.

use std::time::Duration;

use corten_base::tenants::Tenant;
use corten_json::json;
use k8s_openapi::api::authentication::v1::TokenReviewStatus;
use serde::Deserialize;

use crate::access::tokens::Verified;
use crate::access::user::User;
use crate::access::webhook::ReviewWebhook;

/// How long the authentication webhook's answer about a token is cached. Upstream has the same default
/// (`pkg/kubeapiserver/options/authentication.go`).
const TTL: Duration = Duration::from_secs(120);

/// Sends a TokenReview to the authentication webhook, and returns the token's user if the token is valid for one of the
/// audiences `wanted`. A response that lists no audiences counts as valid for `own`, the API server's audiences.
pub(super) async fn verify(
    webhook: &ReviewWebhook,
    client: &Tenant,
    token: &str,
    wanted: &[String],
    own: &[String],
) -> Option<Verified> {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
        "spec": {"token": token, "audiences": wanted}});
    let status = webhook.ask(client, &review, |_| TTL).await?;
    let status = TokenReviewStatus::deserialize(&*status)
        .ok()
        .filter(|status| status.authenticated == Some(true))?;
    let granted = status
        .audiences
        .as_deref()
        .filter(|granted| !granted.is_empty());
    let user = status.user?;
    let name = user.username.filter(|name| !name.is_empty())?;
    let user = User {
        uid: user.uid.unwrap_or_default(),
        extra: user.extra.unwrap_or_default(),
        ..User::authenticated(name, user.groups.unwrap_or_default())
    };
    super::for_audiences(user, granted.unwrap_or(own), wanted)
}
