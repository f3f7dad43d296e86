//! The conditions in an object's status: finding one by its type, and setting one.
//!
//! Invariant: `lastTransitionTime` changes only when `status` does, as in upstream's `meta.SetStatusCondition`.

use corten_json::Value;
use jiff::Timestamp;
use k8s_openapi::api::{apps, autoscaling, batch, core};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{self as meta, Time};

use crate::json::{self, Get};

/// What the condition types of all kinds have in common. A JSON object counts as one too.
pub trait Condition {
    /// The field `type`.
    fn type_(&self) -> &str;
    /// `True`, `False` or `Unknown`.
    fn status(&self) -> &str;
    /// Sets `lastTransitionTime` to that of `other`, if that has one.
    fn keep_time(&mut self, other: &Self);
}

/// The condition of this type.
pub fn find<'a, C: Condition>(
    conditions: impl IntoIterator<Item = &'a C>,
    type_: &str,
) -> Option<&'a C> {
    conditions.into_iter().find(|it| it.type_() == type_)
}

/// The condition of this type, if its status is `True`.
pub fn find_true<'a, C: Condition>(
    conditions: impl IntoIterator<Item = &'a C>,
    type_: &str,
) -> Option<&'a C> {
    find(conditions, type_).filter(|it| it.status() == "True")
}

/// `new`, with the transition time of its predecessor in `old` if that has the same status.
pub fn succeed<'a, C: Condition + 'a>(old: impl IntoIterator<Item = &'a C>, mut new: C) -> C {
    if let Some(old) = find(old, new.type_()).filter(|old| old.status() == new.status()) {
        new.keep_time(old);
    }
    new
}

/// Replaces the condition of the same type as [`succeed`] does, or appends `new`.
pub fn set<C: Condition>(conditions: &mut Vec<C>, new: C) {
    let new = succeed(conditions.iter(), new);
    match conditions.iter_mut().find(|old| old.type_() == new.type_()) {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}

/// [`set`] for the JSON `status` of an object. `new` gets the transition time `now`.
pub fn set_in_status(status: &mut Value, mut new: Value, now: Timestamp) {
    json::set(
        &mut new,
        "lastTransitionTime",
        crate::meta::format_time(now),
    );
    let mut conditions = status.list("conditions").to_vec();
    set(&mut conditions, new);
    status["conditions"] = conditions.into();
}

/// In the conditions of `apps`, type and status are optional.
macro_rules! conditions {
    ($($condition:ty),* $(,)?) => {$(
        impl Condition for $condition {
            fn type_(&self) -> &str {
                Option::from(&self.type_).map_or("", String::as_str)
            }

            fn status(&self) -> &str {
                Option::from(&self.status).map_or("", String::as_str)
            }

            fn keep_time(&mut self, other: &Self) {
                // Only `meta::Condition` requires the time.
                let time: Option<Time> = other.last_transition_time.clone().into();
                if let Some(time) = time {
                    self.last_transition_time = time.into();
                }
            }
        }
    )*};
}

conditions![
    apps::v1::DeploymentCondition,
    apps::v1::ReplicaSetCondition,
    autoscaling::v2::HorizontalPodAutoscalerCondition,
    batch::v1::JobCondition,
    core::v1::NamespaceCondition,
    core::v1::NodeCondition,
    core::v1::PersistentVolumeClaimCondition,
    core::v1::PodCondition,
    meta::Condition,
];

impl Condition for Value {
    fn type_(&self) -> &str {
        self.text("type")
    }

    fn status(&self) -> &str {
        self.text("status")
    }

    fn keep_time(&mut self, other: &Self) {
        if let Some(time) = other.opt("lastTransitionTime") {
            json::set(self, "lastTransitionTime", time.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn the_transition_time_changes_only_with_the_status() {
        let (before, now) = ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
        let other = json!({"type": "Other", "status": "True"});
        let ready = |status, reason, time: Option<&str>| json!({"type": "Ready", "status": status, "reason": reason, "lastTransitionTime": time});
        for (status, old_time, time) in [
            ("True", Some(before), before),
            ("False", Some(before), now),
            ("True", None, now),
        ] {
            let old = json!([ready("True", "Old", old_time), other]);
            let new = ready(status, "New", Some(now));
            let expected = json!([ready(status, "New", Some(time)), other]);
            let mut conditions: Vec<core::v1::PodCondition> = typed(&old);
            set(&mut conditions, typed(&new));
            assert_eq!(Value::of(&conditions), expected);
            let mut status = json!({"conditions": old});
            set_in_status(&mut status, new, now.parse().unwrap());
            assert_eq!(status["conditions"], expected);
        }
    }
}
