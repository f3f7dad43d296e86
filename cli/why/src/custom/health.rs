//! Reads the health of an object of any kind from its status, by the conventions that most operators follow.

use corten_api::rules::ConditionStatus;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;

use crate::snapshot::{Snapshot, Untyped};

/// The condition types that are true for a healthy object, the most telling first.
const GOOD_CONDITIONS: [&str; 8] = [
    "Synced",
    "Ready",
    "Available",
    "Healthy",
    "Reconciled",
    "Accepted",
    "Programmed",
    "Established",
];
/// The condition types that are true for an object that has failed.
const BAD_CONDITIONS: [&str; 3] = ["Stalled", "Degraded", "Failed"];
/// The fields of a status that hold one word for the object's state, as JSON pointers. Argo CD has the last.
const STATE_FIELDS: [&str; 3] = ["/phase", "/state", "/health/status"];
const BAD_STATES: [&str; 4] = ["failed", "error", "degraded", "unhealthy"];
/// Substrings of a condition's `reason`, in lower case, which mean that the object is not ready on purpose.
const INTENDED: [&str; 6] = [
    "paused",
    "suspend",
    "hibernat",
    "stopped",
    "disabled",
    "completed",
];
/// Substrings of a condition's `reason`, in lower case, which mean that the object's controller is still at work.
const IN_PROGRESS: [&str; 8] = [
    "progress",
    "reconciling",
    "pending",
    "creating",
    "issuing",
    "initializ",
    "starting",
    "provisioning",
];
/// For how many seconds after its creation an object may be not ready for any reason.
const NEW_SECONDS: i64 = 30;

/// What an object's status says is wrong.
pub(super) struct Fault {
    /// The end of a sentence about the object, such as `is not Ready`.
    pub(super) symptom: String,
    pub(super) reason: String,
    pub(super) message: String,
    /// Whether the state is intended, or probably ends by itself.
    pub(super) is_expected: bool,
}

/// The first sign of a fault in the status of `object`.
pub(super) fn fault(snapshot: &Snapshot, object: &Untyped) -> Option<Fault> {
    let status = &object.status;
    let is_new = snapshot.is_within(object.metadata.creation_timestamp.as_ref(), NEW_SECONDS);
    let find = |type_: &str| {
        status["conditions"]
            .as_array()?
            .iter()
            .find(|it| it["type"] == type_)
    };
    let is_true = |condition: &Value| text(condition, "status") == ConditionStatus::True;
    let missing = GOOD_CONDITIONS.iter().find_map(|type_| {
        Some((
            format!("is not {type_}"),
            find(type_).filter(|it| !is_true(it))?,
        ))
    });
    let bad = || {
        BAD_CONDITIONS
            .iter()
            .find_map(|type_| Some((format!("is {type_}"), find(type_).filter(|it| is_true(it))?)))
    };
    let Some((symptom, condition)) = missing.or_else(bad) else {
        let mut states = STATE_FIELDS
            .iter()
            .filter_map(|field| status.pointer(field)?.as_str());
        let state = states.find(|it| BAD_STATES.contains(&it.to_lowercase().as_str()))?;
        return Some(Fault {
            symptom: "is not healthy".to_owned(),
            reason: state.to_owned(),
            message: ["message", "reason", "error"]
                .map(|field| text(status, field))
                .join(" "),
            is_expected: is_new,
        });
    };
    let reason = text(condition, "reason");
    let has = |parts: &[&str]| {
        parts
            .iter()
            .any(|part| reason.to_lowercase().contains(part))
    };
    let since = text(condition, "lastTransitionTime").parse().ok().map(Time);
    let is_working = has(&IN_PROGRESS) || text(condition, "status") == ConditionStatus::Unknown;
    Some(Fault {
        symptom,
        reason: if reason.is_empty() {
            "no reason"
        } else {
            reason
        }
        .to_owned(),
        message: text(condition, "message").to_owned(),
        is_expected: is_new || has(&INTENDED) || (is_working && snapshot.is_recent(since.as_ref())),
    })
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}
