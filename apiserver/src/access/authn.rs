//! Authentication: determines the user of a request.
//!
//! An identity comes only from a client certificate, a verified token or an authorized impersonation. Invariant:
//! invalid credentials are rejected and never fall back to the anonymous user.

pub mod bearer;
pub mod bootstrap;
pub mod impersonation;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;

use corten_base::tls::PeerIdentity;
use http::HeaderMap;

use crate::access::tokens::Tokens;
use crate::access::user::User;

/// The identity and address of a connection's client.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// The user of a verified client certificate, or the fixed identity of an in-process connection.
    pub user: Option<Arc<User>>,
    /// Where the connection comes from; absent in process.
    pub address: Option<SocketAddr>,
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
        Self { user, address }
    }
}

/// Key in `User::extra` for the certificate's fingerprint, shown in reviews and the audit log.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// Credentials are invalid, or required and missing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unauthenticated(pub String);

/// Paths open to anonymous requests. All others return 401 without credentials.
const ANONYMOUS_PATHS: [&str; 4] = ["/livez", "/readyz", "/healthz", "/version"];

/// Tries the client certificate, then static, bootstrap and service account tokens.
pub struct Authenticator {
    /// Service-account tokens; `None` when there is no signing key.
    pub tokens: Option<Arc<Tokens>>,
    /// Tokens from configuration.
    pub static_tokens: bearer::StaticTokens,
    /// Tokens of joining hosts.
    pub bootstrap_tokens: bootstrap::BootstrapTokens,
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
        match bearer::find(headers) {
            bearer::Found::Token(token) => self.by_token(&token).await,
            bearer::Found::Other => Err(Unauthenticated("unknown authorization scheme".to_owned())),
            bearer::Found::Nothing => {
                let open = ANONYMOUS_PATHS.iter().any(|open| {
                    path.strip_prefix(open)
                        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                });
                match open {
                    true => Ok(Arc::new(User::anonymous())),
                    false => Err(Unauthenticated("no credentials".to_owned())),
                }
            }
        }
    }

    async fn by_token(&self, token: &str) -> Result<Arc<User>, Unauthenticated> {
        if let Some(user) = self.static_tokens.user(token) {
            return Ok(user);
        }
        if let Some(user) = self.bootstrap_tokens.user(token).await {
            return Ok(Arc::new(user));
        }
        let Some(tokens) = self
            .tokens
            .as_ref()
            .filter(|_| Tokens::looks_like_jwt(token))
        else {
            return Err(Unauthenticated("unknown bearer token".to_owned()));
        };
        match tokens.verify(token, tokens.audiences()).await {
            Ok(verified) => Ok(Arc::new(verified.user)),
            Err(error) => Err(Unauthenticated(error.to_string())),
        }
    }
}
