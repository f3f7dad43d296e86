//! Resolves the PriorityClass of new pods and PodGroups, and allows only one default class.
//!
//! Invariant: an admitted object has a numeric priority; an unknown class is rejected.

use corten_api::features::Feature;
use corten_api::json::Get;
use corten_api::messages::admission::MissingClass;
use corten_api::status::Status;
use corten_json::Value;

use super::Review;
use crate::registry::Registry;

const PREEMPT_LOWER: &str = "PreemptLowerPriority";

pub(super) fn admit_pod(
    registry: &Registry,
    review: &Review<'_>,
    pod: &mut Value,
) -> Result<(), Status> {
    let class = resolve(registry, review, pod, |given, priority| {
        format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {priority} from the given PriorityClass name"
        )
    })?;
    set_preemption_policy(review, pod, &class, "pod")
}

/// Sets `preemptionPolicy` in the spec of a pod or PodGroup to that of its `class`, and refuses another value. `kind`
/// names the object in the error message.
fn set_preemption_policy(
    review: &Review<'_>,
    object: &mut Value,
    class: &Value,
    kind: &str,
) -> Result<(), Status> {
    let policy = class.opt_text("preemptionPolicy").unwrap_or(PREEMPT_LOWER);
    match object.at("spec").opt_text("preemptionPolicy") {
        Some(given) if given != policy => {
            return Err(review.target.forbidden(&format!(
                "the string value of PreemptionPolicy ({given}) must not be provided in {kind} spec; priority admission controller computed {policy} from the given PriorityClass name"
            )));
        }
        Some(_) => {}
        None => object["spec"]["preemptionPolicy"] = policy.into(),
    }
    Ok(())
}

/// Copies `priority` and `preemptionPolicy`, which admission set at creation, from the stored pod to an update that
/// omits them. This lets a client replace a pod with its original manifest.
pub(super) fn carry_over(pod: &mut Value, old: &Value) {
    for key in ["priority", "preemptionPolicy"] {
        if let Some(value) = old.at("spec").opt(key)
            && pod.at("spec").is_object()
            && !pod.at("spec").has(key)
        {
            pod["spec"][key] = value.clone();
        }
    }
}

/// Rejects a PriorityClass that would become a second `globalDefault`. A class that is already a default may stay one,
/// because Corten 0.1 allowed several defaults to be stored.
pub(super) fn validate_class(
    registry: &Registry,
    review: &Review<'_>,
    new: Option<&Value>,
    old: Option<&Value>,
) -> Result<(), Status> {
    let is_default = |class: Option<&Value>| class.is_some_and(|it| it.flag("globalDefault"));
    if !review.is("scheduling.k8s.io", "priorityclasses") || !is_default(new) || is_default(old) {
        return Ok(());
    }
    let class = default_class(registry);
    match class.at("metadata").opt_text("name") {
        Some(name) if old.is_none() || name != review.target.name => {
            Err(review.target.forbidden(&format!(
                "PriorityClass {name} is already marked as default. Only one default can exist"
            )))
        }
        _ => Ok(()),
    }
}

pub(super) fn admit_group(
    registry: &Registry,
    review: &Review<'_>,
    group: &mut Value,
) -> Result<(), Status> {
    let mismatch = |given, priority| {
        format!(
            "priority set in the pod group ({given}) must match the priority computed ({priority}) based on the priority class set in the spec"
        )
    };
    let class = resolve(registry, review, group, mismatch)?;
    if Feature::PodGroupPreemptionPolicy.is_on(registry.caches().level()) {
        set_preemption_policy(review, group, &class, "pod group")?;
    }
    Ok(())
}

/// Resolves the PriorityClass of a pod or PodGroup and sets `priorityClassName` and `priority` in its spec. Returns the
/// class, or null if none is named and there is no default. `mismatch` builds the error message for a `priority` that
/// differs from the class's value.
fn resolve(
    registry: &Registry,
    review: &Review<'_>,
    object: &mut Value,
    mismatch: fn(i64, i64) -> String,
) -> Result<Value, Status> {
    let cache = registry
        .caches()
        .builtin("scheduling.k8s.io", "priorityclasses");
    let classes = cache.snapshot();
    let class = match object.at("spec").text("priorityClassName") {
        "" => default_class(registry),
        named => classes
            .get("", named)
            .map(|item| item.value())
            .ok_or_else(|| {
                let missing = MissingClass::Priority { name: named };
                review.target.forbidden(&missing.to_string())
            })?,
    };
    let priority = class.int("value").unwrap_or(0);
    if let Some(given) = object
        .at("spec")
        .int("priority")
        .filter(|it| *it != priority)
    {
        return Err(review.target.forbidden(&mismatch(given, priority)));
    }
    if let Some(name) = class.at("metadata").opt_text("name") {
        object["spec"]["priorityClassName"] = name.into();
    }
    object["spec"]["priority"] = priority.into();
    Ok(class)
}

/// The PriorityClass marked `globalDefault`, or null if there is none. If there are several, the one with the lowest
/// value is chosen, because it does the least harm.
fn default_class(registry: &Registry) -> Value {
    let cache = registry
        .caches()
        .builtin("scheduling.k8s.io", "priorityclasses");
    let classes = cache.snapshot();
    classes
        .iter()
        .map(|item| item.value())
        .filter(|class| class.flag("globalDefault"))
        .min_by_key(|class| class.int("value").unwrap_or(0))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use crate::registry::{Context, Target};
    use crate::testing::{TestApi, pod};

    #[tokio::test]
    async fn an_update_that_omits_the_priority_keeps_it() {
        let api = TestApi::start().await;
        let mut made = api.create("", "pods", "default", pod("p")).await;
        let before = made["spec"].clone();
        for key in ["priority", "preemptionPolicy"] {
            made["spec"].as_object_mut().unwrap().remove(key);
        }
        let target = Target::of("", "pods", "default", "p").unwrap();
        api.registry
            .update(&Context::internal(), &target, made)
            .await
            .unwrap();
        assert_eq!(api.get("", "pods", "default", "p").await["spec"], before);
    }

    #[tokio::test]
    async fn a_group_gets_the_preemption_policy_of_its_class_and_may_not_name_another() {
        let api = TestApi::start().await;
        let mut group = json!({
            "apiVersion": "scheduling.k8s.io/v1beta1", "kind": "PodGroup", "metadata": {"name": "g"},
            "spec": {"schedulingPolicy": {"basic": {}}},
        });
        let made = api
            .create("scheduling.k8s.io", "podgroups", "default", group.clone())
            .await;
        assert_eq!(made["spec"]["preemptionPolicy"], "PreemptLowerPriority");
        group["spec"]["preemptionPolicy"] = "Never".into();
        let target = Target::of("scheduling.k8s.io", "podgroups", "default", "").unwrap();
        let refused = api
            .registry
            .create(&Context::internal(), &target, group)
            .await
            .unwrap_err();
        let expected = "(Never) must not be provided in pod group spec";
        assert!(refused.message.contains(expected));
    }

    #[tokio::test]
    async fn only_one_class_is_the_default() {
        let api = TestApi::start().await;
        let class = |name: &str| {
            json!({
                "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
                "value": 1, "globalDefault": true,
            })
        };
        api.create("scheduling.k8s.io", "priorityclasses", "", class("a"))
            .await;
        api.registry.caches().wait_fresh().await.unwrap();
        let target = Target::of("scheduling.k8s.io", "priorityclasses", "", "").unwrap();
        let refused = api
            .registry
            .create(&Context::internal(), &target, class("b"))
            .await
            .unwrap_err();
        assert!(
            refused
                .message
                .contains("PriorityClass a is already marked as default")
        );
    }
}
