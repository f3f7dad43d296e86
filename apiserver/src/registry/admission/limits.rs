//! The LimitRanger admission plugin: resource defaults for pods, and limits for pods and claims.
//!
//! Invariant: defaults are applied before limits are checked and quota is charged.

use corten_api::json::Get;
use corten_api::rules::limit_range;
use corten_api::status::Status;
use corten_json::Value;

use super::{Operation, Review};
use crate::fairness::compute::isolate_for_bytes;
use crate::registry::Registry;

fn ranges(registry: &Registry, review: &Review<'_>) -> Vec<Value> {
    let cache = registry.caches().builtin("", "limitranges");
    let all = cache.snapshot();
    all.range(Some(&review.target.namespace), None)
        .map(|item| item.value())
        .collect()
}

/// Whether an update is exempt from LimitRanges because the stored object `old` is terminating. A LimitRange must never
/// hold up the removal of an object's finalizers.
pub(super) fn is_exempt(old: Option<&Value>) -> bool {
    old.is_some_and(|old| old.at("metadata").has("deletionTimestamp"))
}

/// Applies default requests and limits to a new or resized pod.
pub(super) async fn admit(registry: &Registry, review: &Review<'_>, pod: &mut Value) {
    // Each container gets the defaults of all LimitRanges, so their total size decides whether the request needs a task
    // of its own.
    let all = registry.caches().builtin("", "limitranges").snapshot();
    let mut bytes = 0;
    for item in all.range(Some(&review.target.namespace), None) {
        bytes += item.json_length();
    }
    isolate_for_bytes(bytes).await;
    for range in ranges(registry, review) {
        limit_range::apply_defaults(&range, pod);
    }
}

/// Rejects new or resized pods and claims that violate a LimitRange.
pub(super) fn validate(
    registry: &Registry,
    review: &Review<'_>,
    new: Option<&Value>,
    old: Option<&Value>,
) -> Result<(), Status> {
    let (Some(new), resource) = (new, review.target.descriptor.resource()) else {
        return Ok(());
    };
    let looked_at = match review.operation {
        Operation::Create => review.is("", "pods") || review.is("", "persistentvolumeclaims"),
        Operation::Update => review.is_resize() || review.is("", "persistentvolumeclaims"),
        Operation::Delete | Operation::Connect => false,
    };
    if !looked_at || is_exempt(old) {
        return Ok(());
    }
    let all = registry.caches().builtin("", "limitranges").snapshot();
    all.require_complete(Some(&review.target.namespace))?;
    for range in ranges(registry, review) {
        let errors = limit_range::violations(&range, resource, new, old);
        match &errors[..] {
            [] => {}
            [error] => return Err(review.target.forbidden(error)),
            errors => return Err(review.target.forbidden(&format!("[{}]", errors.join(", ")))),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::{Operation, Review, validate};
    use crate::registry::{Context, Target};
    use crate::testing::{TestApi, pod};

    #[tokio::test]
    async fn limit_ranges_default_and_constrain_pods() {
        let api = TestApi::start().await;
        let range = json!({
            "apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "r"},
            "spec": {"limits": [{"type": "Container", "max": {"cpu": "1"}, "defaultRequest": {"cpu": "100m"}}]},
        });
        api.create("", "limitranges", "default", range).await;
        api.registry.caches().wait_fresh().await.unwrap();
        let made = api.create("", "pods", "default", pod("silent")).await;
        assert_eq!(
            made["spec"]["containers"][0]["resources"],
            json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "1"}})
        );
        let mut big = pod("big");
        big["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "2"}});
        let target = Target::of("", "pods", "default", "").unwrap();
        let refused = api
            .registry
            .create(&Context::internal(), &target, big)
            .await
            .unwrap_err();
        assert_eq!(refused.code(), 403);
        assert_eq!(
            refused.message,
            "pods \"big\" is forbidden: maximum cpu usage per Container is 1, but limit is 2"
        );
        let mut larger = made;
        larger["spec"]["containers"][0]["resources"]["limits"]["cpu"] = json!("3");
        let mut target = Target::of("", "pods", "default", "silent").unwrap();
        target.subresource = "resize".to_owned();
        let refused = api
            .registry
            .update(&Context::internal(), &target, larger)
            .await
            .unwrap_err();
        assert_eq!(
            refused.message,
            "pods \"silent\" is forbidden: maximum cpu usage per Container is 1, but limit is 3"
        );
    }

    #[tokio::test]
    async fn an_unchanged_or_terminating_claim_is_exempt_from_limit_ranges() {
        let api = TestApi::start().await;
        let range = json!({
            "apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "r"},
            "spec": {"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}]},
        });
        api.create("", "limitranges", "default", range).await;
        api.registry.caches().wait_fresh().await.unwrap();
        let context = Context::internal();
        let target = Target::of("", "persistentvolumeclaims", "default", "c").unwrap();
        let review = Review {
            context: &context,
            target: &target,
            operation: Operation::Update,
        };
        let mut claim = json!({"metadata": {"name": "c"}, "spec": {"resources": {"requests": {"storage": "2Gi"}}}});
        validate(&api.registry, &review, Some(&claim), Some(&claim)).unwrap();
        let mut larger = claim.clone();
        larger["spec"]["resources"]["requests"]["storage"] = json!("3Gi");
        assert!(validate(&api.registry, &review, Some(&larger), Some(&claim)).is_err());
        claim["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        validate(&api.registry, &review, Some(&larger), Some(&claim)).unwrap();
    }
}
