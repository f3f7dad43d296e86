//! The conditions in an object's status: finding one by its type, and setting one.
//!
//! Invariant: `lastTransitionTime` changes only when `status` does, as in upstream's `meta.SetStatusCondition`
//! (`k8s.io/apimachinery/pkg/api/meta/conditions.go`).

use corten_json::Value;
use jiff::Timestamp;
use k8s_openapi::api::{apps, autoscaling, batch, core};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{self as meta, Time};

use crate::json::{self, Get};
use crate::rules::ConditionStatus;

/// A condition in an object's status. The trait is implemented by the condition structs of the various kinds, and by a
/// condition held as JSON.
pub trait Condition {
    /// The condition's `type`, such as `Ready`.
    fn type_(&self) -> &str;
    /// The condition's `status`: `True`, `False` or `Unknown`.
    fn status(&self) -> &str;
    /// Copies `lastTransitionTime` from the condition `other`, if `other` has such a time.
    fn keep_time(&mut self, other: &Self);
}

/// Finds the status condition whose type is `type_`.
pub fn find<'a, C: Condition>(
    conditions: impl IntoIterator<Item = &'a C>,
    type_: &str,
) -> Option<&'a C> {
    conditions.into_iter().find(|it| it.type_() == type_)
}

/// Finds the status condition whose type is `type_`, but returns it only if its status is `True`.
pub fn find_true<'a, C: Condition>(
    conditions: impl IntoIterator<Item = &'a C>,
    type_: &str,
) -> Option<&'a C> {
    find(conditions, type_).filter(|it| it.status() == ConditionStatus::True)
}

/// Prepares the condition `new` to replace its predecessor of the same type in `old`. If the status is unchanged, `new`
/// gets the predecessor's `lastTransitionTime`.
pub fn succeed<'a, C: Condition + 'a>(old: impl IntoIterator<Item = &'a C>, mut new: C) -> C {
    if let Some(old) = find(old, new.type_()).filter(|old| old.status() == new.status()) {
        new.keep_time(old);
    }
    new
}

/// Puts the condition `new` into `conditions`, replacing the condition of the same type or else appending it. As in
/// [`succeed`], `lastTransitionTime` is kept if the status is unchanged.
pub fn set<C: Condition>(conditions: &mut Vec<C>, new: C) {
    let new = succeed(conditions.iter(), new);
    match conditions.iter_mut().find(|old| old.type_() == new.type_()) {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}

/// Puts the condition `new` into the JSON `status` of an object, as [`set`] does. Its `lastTransitionTime` becomes
/// `now`, unless the condition already existed with the same status.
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

/// Implements `Condition` for the given condition structs. Their `type` and `status` may be optional, as they are in
/// the `apps` group.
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
                // `lastTransitionTime` is required in `meta::Condition` and optional in all other condition structs.
                // The `into` calls handle both.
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
    apps::v1::StatefulSetCondition,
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
        let before = "2026-01-01T00:00:00Z";
        let now = "2026-01-02T00:00:00Z";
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
