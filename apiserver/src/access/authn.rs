//! Authentication: determines the user of a request.
//!
//! An identity comes only from a client certificate, a front proxy, a verified token or an authorized impersonation.
//! The controller manager may also name one of its controllers.
//! Invariant: invalid credentials are rejected and never fall back to the anonymous user.

pub mod bearer;
pub mod bootstrap;
pub mod controller;
pub mod front_proxy;
pub mod impersonation;
pub mod oidc;
#[cfg(test)]
mod tests;
mod webhook;

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use corten_base::tenants::Tenant;
use corten_base::tls::PeerIdentity;
use http::HeaderMap;
use jiff::Timestamp;

use crate::access::tokens::{TokenError, Tokens, Verified};
use crate::access::user::User;
use crate::access::webhook::ReviewWebhook;
use crate::embedding::Anonymous;

/// The identity and address of a connection's client.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// The user of a verified client certificate, or the fixed identity of an in-process connection.
    pub user: Option<Arc<User>>,
    /// The client's socket address. `None` for a client in the API server's own process.
    pub address: Option<SocketAddr>,
    /// Whether the client is a front proxy, whose `X-Remote-*` headers are trusted to name the user.
    pub is_front_proxy: bool,
    /// When the client's certificate expires. The connection is closed at that time.
    pub expires: Option<Timestamp>,
}

impl Peer {
    /// Derives the user from a verified client certificate. Without a common name there is no user.
    pub fn of_certificate(identity: &PeerIdentity, address: Option<SocketAddr>) -> Self {
        let named = !identity.common_name.is_empty();
        let user = named.then(|| {
            let mut user =
                User::authenticated(identity.common_name.clone(), identity.organizations.clone());
            let id = format!("X509SHA256={}", hex::encode(identity.fingerprint));
            user.extra.insert(CREDENTIAL_ID.to_owned(), vec![id]);
            Arc::new(user)
        });
        Self {
            user,
            address,
            ..Self::default()
        }
    }
}

/// Key in `User::extra` for the certificate's fingerprint, shown in reviews and the audit log.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// The error for a request whose credentials are invalid, or are required and missing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unauthenticated(pub String);

/// The URL paths that may be requested without credentials by default. An anonymous request for any other path gets
/// 401.
const ANONYMOUS_PATHS: [&str; 4] = ["/livez", "/readyz", "/healthz", "/version"];

/// Authenticates requests to the API server. Tries the client certificate, then static, bootstrap, OIDC and service
/// account tokens, and then the token review webhook.
pub struct Authenticator {
    /// The verifier of service account tokens. `None` if there is no signing key.
    pub tokens: Option<Arc<Tokens>>,
    /// The static bearer tokens that are listed in the API server's configuration.
    pub static_tokens: bearer::StaticTokens,
    /// The verifier of bootstrap tokens, with which new hosts join the cluster.
    pub bootstrap_tokens: bootstrap::BootstrapTokens,
    /// Identity providers outside the cluster.
    pub external: External,
}

/// The configured identity providers.
#[derive(Default)]
pub struct External {
    /// The contents of the authentication configuration file, with its OIDC issuers. Replaced when the file changes.
    pub configuration: Arc<ArcSwap<oidc::Configuration>>,
    pub webhook: Option<ReviewWebhook>,
    /// The requests that need no credentials, unless `configuration` names them.
    pub anonymous: Anonymous,
    /// Whether the UID that a front proxy names is ignored.
    pub ignores_proxy_uid: bool,
}

impl Authenticator {
    /// Returns the user who sent the request.
    pub async fn authenticate(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        path: &str,
    ) -> Result<Arc<User>, Unauthenticated> {
        if let Some(user) = &peer.user {
            return Ok(Arc::clone(user));
        }
        if peer.is_front_proxy
            && let Some(mut user) = front_proxy::user(headers)
        {
            if self.external.ignores_proxy_uid {
                user.uid.clear();
            }
            return Ok(Arc::new(user));
        }
        match bearer::find(headers) {
            bearer::Found::Token(token) => {
                // Until the token is verified, only its address tells one client from another.
                let address = peer.address.map(|address| address.ip().to_string());
                let client = Tenant::user(&address.unwrap_or_default());
                Ok(Arc::new(
                    self.verify_token(&client, &token, &[]).await?.user,
                ))
            }
            bearer::Found::Other => Err(Unauthenticated("unknown authorization scheme".to_owned())),
            bearer::Found::Nothing => {
                let open = match self.external.anonymous {
                    Anonymous::HealthChecks => ANONYMOUS_PATHS.iter().any(|open| {
                        path.strip_prefix(open)
                            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                    }),
                    Anonymous::Always => true,
                    Anonymous::Never => false,
                };
                let configured = self.external.configuration.load().allows_anonymous(path);
                if configured.unwrap_or(open) {
                    Ok(Arc::new(User::anonymous()))
                } else {
                    Err(Unauthenticated("no credentials".to_owned()))
                }
            }
        }
    }

    /// Verifies that a bearer token is valid for one of `audiences`. An empty list stands for the API server's own
    /// audiences. A call to the authentication webhook waits in the turn of `client`.
    pub async fn verify_token(
        &self,
        client: &Tenant,
        token: &str,
        audiences: &[String],
    ) -> Result<Verified, Unauthenticated> {
        let own = self.tokens.as_deref().map_or(&[][..], Tokens::audiences);
        let wanted = if audiences.is_empty() { own } else { audiences };
        let for_this_server = |user| {
            let refusal =
                || Unauthenticated("the token is valid only for the API server".to_owned());
            for_audiences(user, own, wanted).ok_or_else(refusal)
        };
        if let Some(user) = self.static_tokens.user(token) {
            return for_this_server(User::clone(&user));
        }
        if let Some(user) = self.bootstrap_tokens.user(token).await {
            return for_this_server(user);
        }
        let configuration = self.external.configuration.load_full();
        if let Some(outcome) = configuration.authenticate(token).await {
            return for_this_server(outcome.map_err(Unauthenticated)?);
        }
        let refusal = match self
            .tokens
            .as_ref()
            .filter(|_| Tokens::looks_like_jwt(token))
        {
            None => "invalid bearer token".to_owned(),
            Some(tokens) => match tokens.verify(token, wanted).await {
                Ok(verified) => return Ok(verified),
                Err(error @ TokenError::Signature) => error.to_string(),
                // This cluster signed the token, so the rejection is final and the token is not sent to the
                // authentication webhook.
                Err(error) => return Err(Unauthenticated(error.to_string())),
            },
        };
        let verified = match &self.external.webhook {
            Some(hook) => Box::pin(webhook::verify(hook, client, token, wanted, own)).await,
            None => None,
        };
        verified.ok_or(Unauthenticated(refusal))
    }
}

/// Returns `user` together with the audiences that are in both `granted` and `wanted`. Returns `None` if `wanted` is
/// not empty and none of its audiences is granted.
fn for_audiences(user: User, granted: &[String], wanted: &[String]) -> Option<Verified> {
    let mut audiences = wanted.to_vec();
    audiences.retain(|audience| granted.contains(audience));
    (wanted.is_empty() || !audiences.is_empty()).then_some(Verified { user, audiences })
}
