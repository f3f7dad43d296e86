//! The ResourceQuota admission plugin: charges usage before an object is stored, and rejects the excess.
//!
//! If the write fails after its usage was charged, the quota controller corrects the usage.
//!
//! Invariant: a charge is conditional on the ResourceQuota's revision, so concurrent requests cannot exceed the quota.

use std::sync::Arc;

use corten_api::json::Get;
use corten_api::level::ApiLevel;
use corten_api::messages::quota::{Amounts, Exceeded, Unspecified};
use corten_api::rules::quota::{self, Quantities};
use corten_api::status::Status;
use corten_json::Value;
use jiff::Timestamp;

use super::{Operation, Review};
use crate::fairness::compute::isolate_for_bytes;
use crate::registry::{Registry, Target};

/// The core resources whose quota usage can grow when an object is updated.
const GROWING: [&str; 2] = ["persistentvolumeclaims", "services"];

/// The ResourceQuota usage that one write adds to its namespace.
struct Charge<'a> {
    target: &'a Target,
    new: &'a Value,
    old: Option<&'a Value>,
    /// The extended resource usage of a ResourceClaim. It is computed in advance, because it depends on DeviceClasses
    /// and pods.
    extended: &'a Quantities,
    now: Timestamp,
    level: ApiLevel,
}

/// Charges a write to the ResourceQuotas of its namespace, or fails with 403. The write is first checked against the
/// cached quotas. Then either all quotas that limit it are updated, or none.
pub(super) async fn charge(
    registry: &Registry,
    review: &Review<'_>,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    if !is_charged(review, new, old) {
        return Ok(());
    }
    let resized = without_stale_conditions(review, new, old);
    let new = resized.as_ref().unwrap_or(new);
    let target = review.target;
    let now = review.context.now;
    let snapshot = registry.caches().builtin("", "resourcequotas").snapshot();
    snapshot.require_complete(Some(&target.namespace))?;
    let mut cached = Vec::new();
    let mut bytes = 0;
    for item in snapshot.range(Some(&target.namespace), None) {
        cached.push(item.value());
        bytes += item.json_length();
    }
    isolate_for_bytes(bytes).await;
    let extended = if !cached.is_empty() && review.is("resource.k8s.io", "resourceclaims") {
        extended_usage(registry, &target.namespace, new)
    } else {
        Quantities::new()
    };
    let level = registry.caches().level();
    if !(Charge {
        target,
        new,
        old,
        extended: &extended,
        now,
        level,
    })
    .apply(&mut cached)?
        || review.context.dry_run
    {
        return Ok(());
    }
    let quotas = Target::of("", "resourcequotas", &target.namespace, "")?;
    let target = target.clone();
    let new = new.clone();
    let old = old.cloned();
    let change = move |quotas: &mut [Value]| {
        let target = &target;
        let new = &new;
        let old = old.as_ref();
        Charge {
            target,
            new,
            old,
            extended: &extended,
            now,
            level,
        }
        .apply(quotas)
    };
    registry.modify_batched(&quotas, Arc::new(change)).await?;
    Ok(())
}

fn extended_usage(registry: &Registry, namespace: &str, claim: &Value) -> Quantities {
    let classes = registry
        .caches()
        .builtin("resource.k8s.io", "deviceclasses")
        .snapshot();
    let pods = registry.caches().builtin("", "pods").snapshot();
    let resource_of = |class: &str| {
        let class = classes.get("", class)?.value();
        class
            .at("spec")
            .opt_text("extendedResourceName")
            .map(str::to_owned)
    };
    quota::extended_usage_of_claim(claim, resource_of, |name| {
        Some(pods.get(namespace, name)?.value())
    })
}

impl Charge<'_> {
    /// Adds this write's usage to `status.used` of every ResourceQuota that limits it, and returns whether any quota
    /// does. Fails with 403 if a quota would be exceeded.
    fn apply(&self, quotas: &mut [Value]) -> Result<bool, Status> {
        let sums = quotas.iter().map(|quota| used_after(self, quota));
        let sums: Vec<Option<Quantities>> = sums.collect::<Result<_, _>>()?;
        for (quota, sums) in quotas.iter_mut().zip(&sums) {
            if let Some(sums) = sums {
                quota["status"]["used"] = quota::to_json(sums);
            }
        }
        Ok(sums.iter().any(Option::is_some))
    }
}

/// Whether the write can increase the usage of a ResourceQuota. Decreases are left to the quota controller, because the
/// write may still fail.
fn is_charged(review: &Review<'_>, new: &Value, old: Option<&Value>) -> bool {
    let descriptor = &review.target.descriptor;
    let group = descriptor.group();
    let resource = descriptor.resource();
    if review.is_resize() || is_claim_status(review) {
        return true;
    }
    let namespaced = !review.target.namespace.is_empty() && review.target.subresource.is_empty();
    let written = match review.operation {
        Operation::Create => true,
        // A pod update is charged to quotas only if it sets or removes `activeDeadlineSeconds`. No other field can move
        // an existing pod from one quota scope to another.
        Operation::Update if review.is("", "pods") => {
            let has_deadline = |pod: &Value| pod.at("spec").has("activeDeadlineSeconds");
            old.is_some_and(|old| has_deadline(old) != has_deadline(new))
        }
        Operation::Update => group.is_empty() && GROWING.contains(&resource),
        Operation::Delete | Operation::Connect => false,
    };
    namespaced && written && !descriptor.is_virtual()
}

/// Whether the write updates the status of a PersistentVolumeClaim. Such a write is charged to quotas, because the
/// claim's allocated resources and its current VolumeAttributesClass are in the status.
fn is_claim_status(review: &Review<'_>) -> bool {
    let descriptor = &review.target.descriptor;
    let sub = review.target.subresource.as_str();
    (descriptor.group(), descriptor.resource(), sub) == ("", "persistentvolumeclaims", "status")
        && review.operation == Operation::Update
}

/// For a resize that changes the pod's spec, returns a copy of the pod without `status.conditions`, and otherwise
/// `None`. The conditions hold the node's verdict on the previous resize, such as Infeasible, and would decide which
/// amounts count against the quota.
fn without_stale_conditions(
    review: &Review<'_>,
    new: &Value,
    old: Option<&Value>,
) -> Option<Value> {
    old.filter(|old| review.is_resize() && old["spec"] != new["spec"])?;
    let mut pod = new.clone();
    pod.get_mut("status")?
        .as_object_mut()?
        .remove("conditions")?;
    Some(pod)
}

/// The `status.used` of a ResourceQuota with `charge` added, or `None` if the usage does not change. Fails with 403 if
/// the quota would be exceeded.
fn used_after(charge: &Charge<'_>, quota: &Value) -> Result<Option<Quantities>, Status> {
    let Charge {
        target,
        new,
        old,
        extended,
        now,
        level,
    } = *charge;
    let descriptor = &target.descriptor;
    let group = descriptor.group();
    let resource = descriptor.resource();
    let name = quota.at("metadata").text("name");
    let forbidden = |why: String| target.forbidden(&why);
    let hard = quota::quantities(quota.at("status").at("hard"));
    let usage = |object: &Value| -> Quantities {
        if !quota::matches_scopes(quota.at("spec"), group, resource, object) {
            return Quantities::new();
        }
        let all = quota::usage(group, resource, object, now)
            .into_iter()
            .chain(extended.clone());
        all.filter(|(name, _)| hard.contains_key(name)).collect()
    };
    let after = usage(new);
    let before = old.map(usage).unwrap_or_default();
    if group.is_empty()
        && resource == "pods"
        && quota::matches_scopes(quota.at("spec"), group, resource, new)
    {
        let missing = quota::missing_in_pod(new, hard.keys(), level);
        if !missing.is_empty() {
            let refusal = Unspecified {
                quota: name,
                missing: &missing,
            };
            return Err(forbidden(refusal.to_string()));
        }
    }
    let used = quota::quantities(quota.at("status").at("used"));
    let mut requested = Quantities::new();
    let mut sums = used.clone();
    let mut unknown = Vec::new();
    for (what, amount) in &after {
        let more = before
            .get(what)
            .map_or(*amount, |before| amount.minus(*before));
        if more.is_zero() || more.is_negative() {
            continue;
        }
        let Some(used) = used.get(what) else {
            unknown.push(what.as_str());
            continue;
        };
        sums.insert(what.clone(), used.plus(more));
        requested.insert(what.clone(), more);
    }
    if !unknown.is_empty() {
        let unknown = unknown.join(",");
        return Err(forbidden(format!(
            "status unknown for quota: {name}, resources: {unknown}"
        )));
    }
    if let Some(refusal) = exceeded(name, &requested, &sums, &used, &hard) {
        return Err(forbidden(refusal.to_string()));
    }
    Ok((sums != used).then_some(sums))
}

/// The refusal by the quota `name`, which lists the exceeded resources; `None` if the request fits.
fn exceeded<'a>(
    name: &'a str,
    requested: &'a Quantities,
    sums: &Quantities,
    used: &Quantities,
    hard: &Quantities,
) -> Option<Exceeded<'a>> {
    let exceeds = |what: &&String| sums.get(*what) > hard.get(*what);
    let over: Vec<&'a String> = requested.keys().filter(exceeds).collect();
    let of = |amounts: &Quantities| -> Amounts<'a> {
        over.iter()
            .filter_map(|&what| Some((what.as_str(), *amounts.get(what)?)))
            .collect()
    };
    (!over.is_empty()).then(|| Exceeded {
        quota: name,
        requested: of(requested),
        used: of(used),
        limited: of(hard),
    })
}

#[cfg(test)]
mod tests;
