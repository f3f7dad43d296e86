//! Resolves the PriorityClass of new pods and PodGroups.
//!
//! Invariant: an admitted object has a numeric priority; an unknown class is rejected.

use corten_api::json::Get;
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
    let policy = class.opt_text("preemptionPolicy").unwrap_or(PREEMPT_LOWER);
    match pod.at("spec").opt_text("preemptionPolicy") {
        Some(given) if given != policy => {
            return Err(review.target.forbidden(&format!(
                "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
            )));
        }
        Some(_) => {}
        None => pod["spec"]["preemptionPolicy"] = policy.into(),
    }
    Ok(())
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
    resolve(registry, review, group, mismatch).map(drop)
}

/// Sets the class's name and value in the spec, and returns the class; null if there is none. `mismatch` words the
/// refusal of a given priority that is not the class's.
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
        "" => {
            // Should there be several defaults, the lowest does the least harm.
            let defaults = classes
                .iter()
                .map(|item| item.value())
                .filter(|class| class.flag("globalDefault"));
            defaults
                .min_by_key(|class| class.int("value").unwrap_or(0))
                .unwrap_or_default()
        }
        named => classes
            .get("", named)
            .map(|item| item.value())
            .ok_or_else(|| {
                review
                    .target
                    .forbidden(&format!("no PriorityClass with name {named} was found"))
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
