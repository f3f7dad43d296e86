//! Bootstrap token cleaner. Watches the bootstrap token Secrets of `kube-system`; deletes those that have expired.
//!
//! The API server checks a token's expiration itself, so an expired token does not authenticate even if its Secret is
//! deleted late. A token that was created while the clock was ahead is deleted once its lifetime has passed, although
//! its expiration is still to come.

use std::sync::Arc;
use std::time::Duration;

use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches};
use corten_client::options::ListOptions;
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;

use crate::future_times::FutureTimes;
use crate::starter::Starter;

struct TokenCleaner {
    secrets: Cache<Secret>,
    future_times: FutureTimes,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let secrets = caches.selected::<Secret>(
        ListOptions::namespace("kube-system").fields("type=bootstrap.kubernetes.io/token"),
    );
    let runner = starter
        .runner(TokenCleaner {
            secrets: secrets.clone(),
            future_times: FutureTimes::default(),
        })
        .watch(&secrets, |_, change| {
            vec![ObjectName::of(&**change.object())]
        });
    starter.spawn(runner);
}

impl Controller for TokenCleaner {
    type Key = ObjectName;
    type View = Option<Arc<Secret>>;

    fn name(&self) -> &'static str {
        "token-cleaner-controller"
    }

    fn view(&self, key: &ObjectName) -> Self::View {
        self.secrets.get_named(key)
    }

    fn plan(&self, secret: &Self::View, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let Some(secret) = secret
            .as_ref()
            .filter(|it| it.metadata.deletion_timestamp.is_none())
        else {
            return plan;
        };
        let created = secret.metadata.creation_timestamp.as_ref();
        let created = created.map_or(now, |time| time.0);
        let age = now.duration_since(self.future_times.corrected(created, now));
        // The expiration is compared with the time that the clock which dated the token would show now.
        match time_left(secret, created.checked_add(age).unwrap_or(now)) {
            Some(Duration::ZERO) => plan.push(Action::delete(&**secret)),
            Some(left) => plan.requeue(left),
            None => {}
        }
        plan
    }
}

/// The time until the bootstrap token in `secret` expires: zero if it has expired, and `None` if it never expires. A
/// malformed expiration counts as past, as it does in the API server.
fn time_left(secret: &Secret, now: Timestamp) -> Option<Duration> {
    let text = secret
        .data
        .as_ref()?
        .get("expiration")
        .filter(|text| !text.0.is_empty())?;
    let expiration = String::from_utf8_lossy(&text.0).parse().unwrap_or(now);
    Some(
        expiration
            .duration_since(now)
            .try_into()
            .unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn only_a_past_or_malformed_expiration_is_due() {
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        for (text, seconds) in [
            ("2026-01-01T00:01:00Z", Some(60)),
            ("2025-01-01T00:00:00Z", Some(0)),
            ("soon", Some(0)),
            ("", None),
        ] {
            let data = Some([("expiration".to_owned(), ByteString(text.into()))].into());
            let secret = Secret {
                data,
                ..Secret::default()
            };
            assert_eq!(
                time_left(&secret, now),
                seconds.map(Duration::from_secs),
                "{text}"
            );
        }
    }

    #[test]
    fn a_token_from_a_clock_that_was_ahead_lasts_only_for_its_lifetime() {
        let expiration = ByteString("2036-01-02T00:00:00Z".into());
        let secret = serde_json::json!({"data": {"expiration": expiration},
            "metadata": {"name": "t", "namespace": "kube-system", "creationTimestamp": "2036-01-01T00:00:00Z"}});
        let secret: Secret = serde_json::from_value(secret).unwrap();
        let cleaner = TokenCleaner {
            secrets: Cache::fixed([secret.clone()], corten_client::cache::CacheOptions::all()),
            future_times: FutureTimes::default(),
        };
        let view = cleaner.view(&ObjectName::of(&secret));
        let plan = |now: &str| cleaner.plan(&view, now.parse().unwrap());
        let day = Duration::from_secs(24 * 3600);
        assert_eq!(plan("2026-01-01T00:00:00Z").requeue_after, Some(day));
        assert_eq!(
            plan("2026-01-02T00:00:00Z"),
            Plan::of([Action::delete(&secret)])
        );
    }
}
