//! What the API server's webhooks share: their kubeconfig files, and cached reviews.
//!
//! Invariant: the cache of webhook answers is keyed by a digest of the review, so it never holds a token. Failed calls
//! are not cached.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use bytes::Bytes;
use corten_api::decode::{self, Encoding};
use corten_api::json::Get;
use corten_base::tenants::{FairSemaphore, Tenant};
use corten_json::Value;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use crate::outbound::{self, Client, Credentials, Destination, Identity, Options, Trust};

/// The time for one call to the authentication webhook or the authorization webhook, with its retries. An
/// AuthorizationConfiguration sets this time for each of its webhooks.
///
/// Beyond this limit, the webhook does not accept the token or allow the request, and the API server logs a warning.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a review is sent at most, and the pause after the first attempt, which grows by half each time. These are
/// upstream's defaults (`k8s.io/apiserver/pkg/server/options/authentication.go`).
const ATTEMPTS_MAX: usize = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// The maximum number of cached answers of a review webhook. Upstream's authorization webhook has a cache of the same
/// size (`k8s.io/apiserver/plugin/pkg/authorizer/webhook/webhook.go`).
const CACHE_ENTRIES_MAX: usize = 8192;
/// The number of concurrent calls from one API server to the authentication webhook for one client's address, and
/// likewise to each authorization webhook for one user. All clients together can have half as many again.
///
/// Beyond this limit, a call waits for up to the webhook's timeout, and then counts as failed.
///
/// Tokens are reviewed before flow control applies, so without a limit unauthenticated clients could open any number of
/// connections to the webhook.
const CALLS_MAX: u32 = 64;

/// A webhook that answers TokenReviews or SubjectAccessReviews.
pub struct ReviewWebhook {
    client: Client,
    timeout: Duration,
    calls: FairSemaphore,
    cache: Mutex<HashMap<[u8; 32], Cached>>,
}

struct Cached {
    status: Arc<Value>,
    expires: Instant,
}

impl ReviewWebhook {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            timeout: TIMEOUT,
            calls: FairSemaphore::new(CALLS_MAX + CALLS_MAX / 2, CALLS_MAX),
            cache: Mutex::default(),
        }
    }

    /// Sets the time for one call to the webhook, with its retries.
    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends `review` to the webhook and returns the `status` of the response. The status is cached for the time that
    /// `ttl` computes from it. If the call fails, logs a warning and returns `None`. The call waits in the turn of
    /// `client`.
    pub(super) async fn ask(
        &self,
        client: &Tenant,
        review: &Value,
        ttl: impl Fn(&Value) -> Duration,
    ) -> Option<Arc<Value>> {
        let body = review.to_string();
        let key: [u8; 32] = Sha256::digest(&body).into();
        if let Some(cached) = self
            .cache
            .lock()
            .get(&key)
            .filter(|cached| cached.expires > Instant::now())
        {
            return Some(Arc::clone(&cached.status));
        }
        let status = match Box::pin(self.call(client, body)).await {
            Ok(status) => Arc::new(status),
            Err(error) => {
                tracing::warn!(
                    error,
                    kind = review.opt_text("kind"),
                    "the review webhook failed"
                );
                return None;
            }
        };
        let ttl = ttl(&status);
        if !ttl.is_zero() {
            let cached = Cached {
                status: Arc::clone(&status),
                expires: Instant::now() + ttl,
            };
            let mut cache = self.cache.lock();
            make_room(&mut cache);
            cache.insert(key, cached);
        }
        Some(status)
    }

    async fn call(&self, client: &Tenant, body: String) -> Result<Value, String> {
        let permit = tokio::time::timeout(self.timeout, self.calls.acquire(client, 1)).await;
        let _permit = permit.map_err(|_| "too many calls are in flight")?;
        let response = self.post(body.into()).await;
        let response: Value = serde_json::from_slice(&response.map_err(|error| error.to_string())?)
            .unwrap_or_default();
        Ok(response
            .get("status")
            .ok_or("the response is not a review")?
            .clone())
    }

    /// Sends a review, and sends it again while the webhook reports a passing overload or error and time is left.
    async fn post(&self, body: Bytes) -> Result<Bytes, outbound::Error> {
        let deadline = Instant::now() + self.timeout;
        let mut pause = RETRY_PAUSE;
        let mut attempts = 1;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let call = self
                .client
                .post_json(body.clone(), remaining, RESPONSE_BYTES_MAX);
            let outcome = call.await;
            let is_transient = matches!(
                outcome,
                Err(outbound::Error::Status {
                    code: 429 | 500 | 502 | 504,
                    ..
                })
            );
            if !is_transient || attempts == ATTEMPTS_MAX || Instant::now() + pause >= deadline {
                return outcome;
            }
            tokio::time::sleep(pause).await;
            pause += pause / 2;
            attempts += 1;
        }
    }
}

/// Makes room in the review webhook's answer cache if the cache is full. Expired entries and negative answers are
/// evicted first, because any client can fill the cache with negative answers.
fn make_room(cache: &mut HashMap<[u8; 32], Cached>) {
    if cache.len() < CACHE_ENTRIES_MAX {
        return;
    }
    let now = Instant::now();
    let grants = |status: &Value| status.flag("authenticated") || status.flag("allowed");
    cache.retain(|_, cached| cached.expires > now && grants(&cached.status));
    // If eviction freed less than an eighth of the cache, the whole cache is cleared. Otherwise nearly every later call
    // would scan the cache again.
    if cache.len() > CACHE_ENTRIES_MAX / 8 * 7 {
        cache.clear();
    }
}

/// Creates a webhook client for the current context of a kubeconfig. Relative file paths in the kubeconfig are resolved
/// against `dir`.
pub fn client(kubeconfig: &str, dir: &Path) -> Result<Client, String> {
    let config = parse_kubeconfig(kubeconfig)?;
    let context = entry(&config, "context", config.at("current-context"));
    let cluster = entry(&config, "cluster", context.at("cluster"));
    let options = Options {
        trust: match read(cluster, "certificate-authority", dir)? {
            Some(pem) => Trust::Bundle(pem),
            None if cluster.flag("insecure-skip-tls-verify") => Trust::Any,
            None => Trust::System,
        },
        ..options_of_user(entry(&config, "user", context.at("user")), dir)?
    };
    let server = cluster
        .opt_text("server")
        .ok_or("its current context names no server")?;
    Destination::url(server)
        .and_then(|url| Client::new(url, options))
        .map_err(|error| error.to_string())
}

/// Reads the credentials for admission webhooks from a kubeconfig, whose users are named after the servers that they
/// are meant for. Relative file paths in the kubeconfig are resolved against `dir`.
pub fn credentials(kubeconfig: &str, dir: &Path) -> Result<Credentials, String> {
    let config = parse_kubeconfig(kubeconfig)?;
    let mut by_server = HashMap::new();
    for (index, user) in config.list("users").iter().enumerate() {
        let invalid = |reason| format!("users[{index}].user: {reason}");
        let options = options_of_user(user.at("user"), dir).map_err(invalid)?;
        // The key is checked now, because a webhook's client is built only when the webhook is first called.
        corten_base::tls::external::config(&Trust::Any, options.identity.as_ref())
            .map_err(invalid)?;
        by_server.insert(user.text("name").to_owned(), options);
    }
    let context = entry(&config, "context", config.at("current-context"));
    let current = by_server.get(context.text("user"));
    Ok(Credentials {
        fallback: current.cloned().unwrap_or_default(),
        by_server,
    })
}

fn parse_kubeconfig(text: &str) -> Result<Value, &'static str> {
    // The YAML parser's error message is dropped, because it could quote a credential from the kubeconfig.
    decode::parse(text.as_bytes(), Encoding::Yaml).map_err(|_| "it is not valid YAML")
}

/// The client certificate and the token of a kubeconfig's `user`.
fn options_of_user(user: &Value, dir: &Path) -> Result<Options, String> {
    if let Some(field) = ["exec", "auth-provider", "username"]
        .iter()
        .find(|field| !user[**field].is_null())
    {
        return Err(format!(
            "{field} is not supported; use a client certificate or a token"
        ));
    }
    let token_file = read(user, "tokenFile", dir)?;
    let token_file = token_file.map(|token| String::from_utf8_lossy(&token).trim().to_owned());
    let cert = read(user, "client-certificate", dir)?;
    let key = read(user, "client-key", dir)?;
    Ok(Options {
        identity: match (cert, key) {
            (Some(cert), Some(key)) => Some(Identity::Pem { cert, key }),
            (None, None) => None,
            _ => return Err("client-certificate and client-key go together".to_owned()),
        },
        bearer_token: token_file.or(user.opt_text("token").map(str::to_owned)),
        ..Options::default()
    })
}

/// The bytes that a kubeconfig has in base64 in the field `FIELD-data` of `parent`, or in the file that `FIELD` names.
fn read(parent: &Value, field: &str, dir: &Path) -> Result<Option<Vec<u8>>, String> {
    let data = match (
        parent[format!("{field}-data")].as_str(),
        parent[field].as_str(),
    ) {
        (Some(data), _) => base64::prelude::BASE64_STANDARD
            .decode(data)
            .map_err(|error| error.to_string()),
        (None, Some(path)) => std::fs::read(dir.join(path)).map_err(|error| error.to_string()),
        (None, None) => return Ok(None),
    };
    data.map(Some).map_err(|error| format!("{field}: {error}"))
}

/// The kubeconfig entry called `name`, where `kind` is `context`, `cluster` or `user`. Null if there is no such entry.
fn entry<'a>(config: &'a Value, kind: &str, name: &Value) -> &'a Value {
    let mut entries = config[format!("{kind}s")].as_array().into_iter().flatten();
    entries
        .find(|entry| *entry.at("name") == *name)
        .map_or(&Value::Null, |entry| &entry[kind])
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_do_not_evict_valid_answers() {
        for (valid, kept) in [(10, 10), (CACHE_ENTRIES_MAX, 0)] {
            let mut cache = HashMap::new();
            for number in 0..CACHE_ENTRIES_MAX {
                let is_valid = number < valid;
                let status = Arc::new(json!({"authenticated": is_valid}));
                let key: [u8; 32] = Sha256::digest(number.to_le_bytes()).into();
                let expires = Instant::now() + TIMEOUT;
                cache.insert(key, Cached { status, expires });
            }
            make_room(&mut cache);
            assert_eq!(cache.len(), kept);
        }
    }
}
