//! Access control for ingress routes: checks of the client's address, basic authentication and external authentication,
//! in nginx's order. Invariant: if a check cannot be made, the request is refused.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_ingress_config::htpasswd::{Hash, Users};
use corten_ingress_config::model::{Access, BasicAuth};
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use quick_cache::sync::Cache;
use tokio::sync::Semaphore;

use super::external_auth;
use super::forward::Reply;
use super::headers::is_like_dash;
use super::origin::{Origin, is_within};

/// The size of the cache of correct passwords, which need not be hashed again.
const VERIFIED_MAX: usize = 4096;
/// The length of one request's `Authorization` header for an Ingress's basic authentication.
///
/// Beyond this limit, the request gets 401.
///
/// The limit is needed because the time of MD5-crypt grows with the password's length.
const CREDENTIALS_BYTES_MAX: usize = 1024;
/// The time that one request with basic authentication waits for its turn to have its password checked. Passwords that
/// were accepted recently need no turn.
///
/// Beyond this limit, the request gets 503.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Passwords {
    /// The passwords that were verified as correct, each as the stored hash together with the SHA-256 of the password.
    verified: Cache<(Hash, Vec<u8>), ()>,
    /// A single permit for hashing passwords, so that password guessing takes at most one core.
    hashing: Arc<Semaphore>,
    /// A single permit for each namespace, which a request must hold to wait for `hashing`. So namespaces take turns at
    /// hashing.
    queues: Cache<String, Arc<Semaphore>>,
}

impl Default for Passwords {
    #[expect(
        clippy::disallowed_methods,
        reason = "a request waits for its namespace's permit before the shared one"
    )]
    fn default() -> Self {
        Self {
            verified: Cache::new(VERIFIED_MAX),
            queues: Cache::new(VERIFIED_MAX),
            hashing: Arc::new(Semaphore::new(1)),
        }
    }
}

/// Checks a request against a route's allowed and denied address ranges. Returns true if the client's address alone
/// admits the request, and false if authentication must decide. Fails with 403 if authentication cannot admit the
/// request either.
pub(super) fn by_address(access: &Access, origin: &Origin<'_>) -> Result<bool, StatusCode> {
    let has_auth = access.basic.is_some() || access.external.is_some();
    match access
        .allowed
        .as_ref()
        .map(|it| is_within(it, origin.address))
    {
        _ if is_within(&access.denied, origin.address) => Err(StatusCode::FORBIDDEN),
        Some(is_allowed) if access.satisfy_any && has_auth => Ok(is_allowed),
        Some(false) => Err(StatusCode::FORBIDDEN),
        _ => Ok(!has_auth),
    }
}

/// Admits the request or refuses it. Adds the cookies of an authentication service to `response`.
pub(super) async fn check(
    access: &Access,
    origin: &Origin<'_>,
    head: &mut Parts,
    response: &mut HeaderMap,
) -> Result<(), Reply> {
    let mut is_admitted = by_address(access, origin)?;
    let mut granted = HeaderMap::new();
    let mut refusal = None;
    if let Some(basic) = access.basic.as_ref().filter(|_| !is_admitted) {
        let state = &origin.client.port.state;
        // The `htpasswd` users that this request's route refers to may be missing, because the route table may have
        // been replaced since the route was chosen. The request then gets 503.
        let users = state.table.load().users.get(&basic.users).cloned();
        let users = users.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        match state.passwords.check(basic, &users, &head.headers).await {
            Ok(()) => is_admitted = access.satisfy_any,
            Err(reply) if access.satisfy_any && access.external.is_some() => refusal = Some(reply),
            Err(reply) => return Err(reply),
        }
    }
    if let Some(external) = &access.external {
        if !is_admitted {
            let result = external_auth::check(external, origin, head, response).await;
            granted = result.map_err(|reply| {
                refusal
                    .filter(|_| external.sign_in.is_none())
                    .unwrap_or(reply)
            })?;
        }
        // The backend trusts the headers that the authentication service sets, so the client's own headers with those
        // names are removed.
        let is_listed = |name: &str| {
            external
                .response_headers
                .iter()
                .any(|it| is_same_name(it, name))
        };
        for name in Vec::from_iter(
            head.headers
                .keys()
                .filter(|it| is_listed(it.as_str()))
                .cloned(),
        ) {
            head.headers.remove(name);
        }
    }
    if access.basic.is_some() {
        head.headers.remove(AUTHORIZATION);
    }
    head.headers.extend(granted);
    Ok(())
}

impl Passwords {
    #[expect(
        clippy::disallowed_methods,
        reason = "a request waits for its namespace's permit before the shared one"
    )]
    async fn check(
        &self,
        basic: &BasicAuth,
        users: &Users,
        headers: &HeaderMap,
    ) -> Result<(), Reply> {
        let challenge = || {
            let value = HeaderValue::try_from(format!("Basic realm={:?}", basic.realm));
            Reply(
                StatusCode::UNAUTHORIZED,
                value.map(|it| (WWW_AUTHENTICATE, it)).into_iter().collect(),
            )
        };
        let (user, password) = credentials(headers).ok_or_else(challenge)?;
        let hash = users.get(&user).ok_or_else(challenge)?.clone();
        let key = (hash.clone(), digest(&SHA256, &password).as_ref().to_vec());
        if self.verified.get(&key).is_some() {
            return Ok(());
        }
        let Ok(queue) = self.queues.get_or_insert_with(&basic.namespace, || {
            Ok::<_, Infallible>(Arc::new(Semaphore::new(1)))
        });
        let turn = tokio::time::timeout(QUEUE_TIMEOUT, async {
            (
                queue.acquire_owned().await,
                Arc::clone(&self.hashing).acquire_owned().await,
            )
        });
        let permit = turn.await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        // The cache is checked again after the wait. A browser sends many requests at once, and an earlier request may
        // have verified the password.
        if self.verified.get(&key).is_some() {
            return Ok(());
        }
        let Ok((true, _permit)) =
            tokio::task::spawn_blocking(move || (hash.verify(&password), permit)).await
        else {
            return Err(challenge());
        };
        self.verified.insert(key, ());
        Ok(())
    }
}

/// Whether two lower-case header names are equal when all punctuation counts as `-`. Some servers cannot tell `_` or
/// `.` from `-`.
fn is_same_name(a: &str, b: &str) -> bool {
    let dashed = |it: char| if is_like_dash(it) { '-' } else { it };
    a.len() == b.len() && a.chars().map(dashed).eq(b.chars().map(dashed))
}

fn credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let value = headers
        .get(AUTHORIZATION)
        .filter(|it| it.len() <= CREDENTIALS_BYTES_MAX)?;
    let (_, encoded) = value
        .to_str()
        .ok()?
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let mut fields = decoded.splitn(2, |it| *it == b':');
    Some((
        str::from_utf8(fields.next()?).ok()?.to_owned(),
        fields.next()?.to_vec(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_in_a_header_name_counts_as_a_dash() {
        assert!(is_same_name("x-auth_user", "x_auth-user"));
        assert!(is_same_name("x-user", "x.user"));
        assert!(!is_same_name("x-user", "x-users"));
    }
}
