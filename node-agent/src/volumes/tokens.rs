//! The service account tokens in the projected volumes of running pods. A token is requested once and kept in memory.
//! It is renewed when a fifth of its lifetime is left or after a day, as upstream does
//! (`pkg/kubelet/token/token_manager.go`). A restarted agent requests new tokens. A token is also renewed if the wall clock
//! says that it is not valid yet or is due, because a wrong clock may have dated it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ServiceAccountTokenProjection;
use parking_lot::Mutex;

use crate::traits::{ObjectSource, SetupError, VolumeRequest};

/// The lifetime of a projected service account token without `expirationSeconds`, as in the Kubernetes API.
const EXPIRATION_DEFAULT_SECONDS: i64 = 3_600;
/// The age at which a service account token is renewed, however long its lifetime is.
const AGE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// How far in the future a token may begin and still be accepted by the API server.
const LEEWAY: SignedDuration = SignedDuration::from_mins(1);
/// The least age at which a token is renewed because of its dates. If this node's own clock is the wrong one, every new
/// token looks misdated too.
const MISDATED_AGE_MIN: Duration = Duration::from_secs(20);

type Key = (String, String, usize);

#[derive(Clone)]
struct CachedToken {
    token: String,
    received: Instant,
    /// The age at which the token is renewed.
    renew_after: Duration,
    /// When the token was issued, by the API server's clock. `None` if the response did not say.
    issued: Option<Timestamp>,
}

impl CachedToken {
    /// Whether the wall clock, which shows `now`, disagrees with the token's dates although the token is `age` old.
    fn is_misdated(&self, age: Duration, now: Timestamp) -> bool {
        let renew_after = SignedDuration::try_from(self.renew_after).unwrap_or_default();
        let is_plausible = |issued| (-LEEWAY..renew_after).contains(&now.duration_since(issued));
        age >= MISDATED_AGE_MIN && !self.issued.is_none_or(is_plausible)
    }
}

#[derive(Default)]
pub(super) struct Tokens(Mutex<HashMap<Key, CachedToken>>);

impl Tokens {
    /// Returns the service account token for one source of a projected volume, and requests a new token if none is
    /// cached or its renewal is due. `place` is the volume's name and the source's index within the volume.
    pub(super) async fn get(
        &self,
        source: &dyn ObjectSource,
        request: &VolumeRequest,
        place: (&str, usize),
        projection: &ServiceAccountTokenProjection,
    ) -> Result<String, SetupError> {
        let key = (request.pod_ref.uid.clone(), place.0.to_owned(), place.1);
        let held = self.0.lock().get(&key).cloned();
        let held = held.filter(|held| held.received.elapsed() < held.renew_after);
        if let Some(held) = &held
            && !held.is_misdated(held.received.elapsed(), Timestamp::now())
        {
            return Ok(held.token.clone());
        }
        match Self::request(source, request, projection).await {
            Ok(new) => {
                let token = new.token.clone();
                self.0.lock().insert(key, new);
                Ok(token)
            }
            // A token that only looks misdated may be good, so it serves while the API server cannot be reached.
            Err(error) => held.map(|held| held.token).ok_or(error),
        }
    }

    async fn request(
        source: &dyn ObjectSource,
        request: &VolumeRequest,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<CachedToken, SetupError> {
        let spec = request.pod.spec.as_ref();
        let account = spec
            .and_then(|s| s.service_account_name.as_deref())
            .unwrap_or("default");
        let audiences: Vec<String> = projection
            .audience
            .iter()
            .filter(|a| !a.is_empty())
            .cloned()
            .collect();
        let seconds = projection
            .expiration_seconds
            .unwrap_or(EXPIRATION_DEFAULT_SECONDS);
        let response = source
            .service_account_token(&request.pod_ref, account, &audiences, seconds)
            .await?;
        let status = response.status.unwrap_or_default();
        let token = status.token.ok_or_else(|| {
            SetupError::Invalid("the API server answered without a token".to_owned())
        })?;
        let life = Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
        let expires = status.expiration_timestamp;
        Ok(CachedToken {
            token,
            received: Instant::now(),
            renew_after: (life * 4 / 5).min(AGE_MAX),
            issued: expires.and_then(|expires| expires.0.checked_sub(life).ok()),
        })
    }

    /// Drops a pod's tokens.
    pub(super) fn forget(&self, uid: &str) {
        self.0.lock().retain(|(pod, _, _), _| pod != uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_a_wrong_clock_has_dated_is_renewed() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        for (seconds_ahead, age, expected) in [
            (-30, 30, false),
            (50, 30, false),
            (7200, 30, true),
            (-7200, 30, true),
            (7200, 1, false),
        ] {
            let held = CachedToken {
                token: String::new(),
                received: Instant::now(),
                renew_after: Duration::from_secs(2880),
                issued: Some(now + SignedDuration::from_secs(seconds_ahead)),
            };
            let is_misdated = held.is_misdated(Duration::from_secs(age), now);
            assert_eq!(is_misdated, expected, "{seconds_ahead} {age}");
        }
    }
}
