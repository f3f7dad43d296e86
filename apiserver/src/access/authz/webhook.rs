//! An authorization webhook in the chain of authorizers: its settings, and the decision that its answer means.
//!
//! Invariant: an authorization webhook allows a request only by answering `allowed: true` without `denied: true`. A
//! failed call does not allow the request.

mod conditions;
mod spec;

use std::path::PathBuf;
use std::time::Duration;

use corten_api::json::Get;
use corten_base::tenants::Tenant;
use corten_json::{Value, json};
use serde::Deserialize;

use self::conditions::MatchConditions;
use super::{Attributes, Decision};
use crate::access::webhook::{self, ReviewWebhook};
use crate::embedding::AuthorizationWebhook;
use crate::outbound::Client;
use crate::section::{Section, read_file};

/// How long an answer of the authorization webhook that allows a request is cached by default. The cache times for
/// allowed and denied requests are upstream's defaults (`pkg/kubeapiserver/options/authorization.go`).
const ALLOWED_TTL: Duration = Duration::from_secs(300);
const DENIED_TTL: Duration = Duration::from_secs(30);
/// The longest `timeout` that an `AuthorizationConfiguration` may give a webhook. Upstream has the same limit.
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
const FIELDS: [&str; 10] = [
    "timeout",
    "authorizedTTL",
    "cacheAuthorizedRequests",
    "unauthorizedTTL",
    "cacheUnauthorizedRequests",
    "subjectAccessReviewVersion",
    "matchConditionSubjectAccessReviewVersion",
    "failurePolicy",
    "connectionInfo",
    "matchConditions",
];

/// An authorizer that sends SubjectAccessReviews to an HTTPS server.
pub(super) struct Webhook {
    pub(super) name: String,
    remote: ReviewWebhook,
    version: ReviewVersion,
    conditions: MatchConditions,
    failure_policy: FailurePolicy,
    /// How long an answer that allows a request is cached. Zero if such answers are not cached.
    allowed_ttl: Duration,
    /// How long an answer that does not allow a request is cached. Zero if such answers are not cached.
    denied_ttl: Duration,
}

/// The API version of the SubjectAccessReviews that a webhook gets.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ReviewVersion {
    V1,
    V1beta1,
}

/// What becomes of a request if the webhook cannot be reached, or if a match condition cannot be evaluated.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum FailurePolicy {
    NoOpinion,
    Deny,
}

#[derive(Deserialize)]
enum ConnectionType {
    KubeConfigFile,
    InClusterConfig,
}

impl Webhook {
    /// The webhook of the flag `--authorization-webhook-config-file`, which is asked about all requests that reach it.
    pub(super) fn with_defaults(client: Client) -> Self {
        Self {
            name: "default".to_owned(),
            remote: ReviewWebhook::new(client),
            version: ReviewVersion::V1,
            conditions: MatchConditions::default(),
            failure_policy: FailurePolicy::NoOpinion,
            allowed_ttl: ALLOWED_TTL,
            denied_ttl: DENIED_TTL,
        }
    }

    /// Like [`Self::with_defaults`], but with the review version and the cache times of `settings`.
    pub(super) fn with_settings(client: Client, settings: AuthorizationWebhook) -> Self {
        Self {
            version: if settings.uses_v1beta1 {
                ReviewVersion::V1beta1
            } else {
                ReviewVersion::V1
            },
            allowed_ttl: settings.allowed_ttl,
            denied_ttl: settings.denied_ttl,
            ..Self::with_defaults(client)
        }
    }

    /// Reads the field `webhook` of `entry`, which is an item of an `AuthorizationConfiguration`'s `authorizers`.
    pub(super) fn parse(name: String, entry: &Section) -> Result<Self, String> {
        if !entry.has("webhook") {
            return Err(entry.error("webhook", "is required with the type Webhook"));
        }
        let settings = entry.section("webhook", &FIELDS)?;
        let timeout = duration(&settings, "timeout")?.filter(|timeout| *timeout <= TIMEOUT_MAX);
        let timeout =
            timeout.ok_or_else(|| settings.error("timeout", "must be above 0s and at most 30s"))?;
        let ttl = |key: &str, switch: &str, default: Duration| {
            let ttl = duration(&settings, key)?.unwrap_or(default);
            let is_cached = settings.get::<Option<bool>>(switch)?.unwrap_or(true);
            Ok::<_, String>(if is_cached { ttl } else { Duration::ZERO })
        };
        Ok(Self {
            name,
            version: settings.required("subjectAccessReviewVersion")?,
            conditions: MatchConditions::parse(&settings)?,
            failure_policy: settings.required("failurePolicy")?,
            allowed_ttl: ttl("authorizedTTL", "cacheAuthorizedRequests", ALLOWED_TTL)?,
            denied_ttl: ttl("unauthorizedTTL", "cacheUnauthorizedRequests", DENIED_TTL)?,
            remote: ReviewWebhook::new(client(&settings)?).with_timeout(timeout),
        })
    }

    /// Decides a request by the webhook's match conditions and, if they hold, by its answer.
    pub(super) async fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        let spec = spec::of(attributes);
        if let Some(decision) = self.decide_by_conditions(&spec) {
            return decision;
        }
        let ttl = |status: &Value| {
            if status.flag("allowed") {
                self.allowed_ttl
            } else {
                self.denied_ttl
            }
        };
        let review = self.review(spec);
        let user = Tenant::user(&attributes.user.name);
        let Some(status) = self.remote.ask(&user, &review, ttl).await else {
            return self.failed("see the API server's log");
        };
        let reason = status.text("reason").to_owned();
        match (status.flag("denied"), status.flag("allowed")) {
            (true, true) => Decision::Failed {
                is_denial: true,
                error: self.error(&format!("it both allowed and denied the request: {reason}")),
            },
            (true, false) => Decision::Deny(reason),
            (false, true) => Decision::Allow(reason),
            (false, false) => Decision::NoOpinion(reason),
        }
    }

    /// Decides a request without calling the webhook. If the webhook's answer is needed, the result is a failure that
    /// ends the chain, so that no later authorizer allows what the webhook might deny.
    pub(super) fn authorize_in_memory(&self, attributes: &Attributes<'_>) -> Decision {
        let unanswered = || Decision::Failed {
            is_denial: true,
            error: self.error("it has not been asked"),
        };
        self.decide_by_conditions(&spec::of(attributes))
            .unwrap_or_else(unanswered)
    }

    /// The decision on a request that is not sent to the webhook. `None` if all match conditions hold for `spec`.
    fn decide_by_conditions(&self, spec: &Value) -> Option<Decision> {
        match self.conditions.hold(spec) {
            Ok(true) => None,
            Ok(false) => Some(Decision::NoOpinion(String::new())),
            Err(error) => Some(self.failed(&error)),
        }
    }

    fn review(&self, mut spec: Value) -> Value {
        let api_version = match self.version {
            ReviewVersion::V1 => "authorization.k8s.io/v1",
            ReviewVersion::V1beta1 => {
                // The two versions of SubjectAccessReview differ only in the name of the field for the user's groups.
                let groups = spec.as_object_mut().and_then(|spec| spec.remove("groups"));
                spec["group"] = groups.unwrap_or_default();
                "authorization.k8s.io/v1beta1"
            }
        };
        spec::omit_empty(&mut spec);
        json!({"apiVersion": api_version, "kind": "SubjectAccessReview", "spec": spec})
    }

    fn failed(&self, why: &str) -> Decision {
        Decision::Failed {
            is_denial: self.failure_policy == FailurePolicy::Deny,
            error: self.error(why),
        }
    }

    fn error(&self, why: &str) -> String {
        format!("the authorization webhook {} failed: {why}", self.name)
    }
}

/// The duration in the field `key`. `None` if the field is absent or zero, which upstream does not tell apart.
fn duration(settings: &Section, key: &str) -> Result<Option<Duration>, String> {
    let Some(text) = settings.get::<Option<String>>(key)? else {
        return Ok(None);
    };
    let signed = corten_syntax::duration::parse(&text).map_err(|why| settings.error(key, why))?;
    let duration =
        Duration::try_from(signed).map_err(|_| settings.error(key, "must not be negative"))?;
    Ok((!duration.is_zero()).then_some(duration))
}

/// The HTTPS client that a webhook's `connectionInfo` describes.
fn client(settings: &Section) -> Result<Client, String> {
    let connection = settings.section("connectionInfo", &["type", "kubeConfigFile"])?;
    if let ConnectionType::InClusterConfig = connection.required("type")? {
        let reason = "InClusterConfig is not supported; use KubeConfigFile";
        return Err(connection.error("type", reason));
    }
    let path: PathBuf = connection.required("kubeConfigFile")?;
    if !path.is_absolute() {
        return Err(connection.error("kubeConfigFile", "must be an absolute path"));
    }
    read_file(&path, webhook::client).map_err(|why| connection.error("kubeConfigFile", why))
}
