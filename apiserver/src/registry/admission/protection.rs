//! Refuses to delete a namespace, claim or CustomResourceDefinition that an annotation protects.
//!
//! Invariant: a namespace with a protected claim is refused too. It would otherwise lose all else, and never go.

use corten_api::meta;
use corten_api::rules::keys::DELETION_PROTECTION;
use corten_api::status::Status;
use corten_json::Value;

use super::Review;
use crate::registry::Registry;

/// A misspelt value protects, because the opposite mistake cannot be taken back.
fn is_protected(object: &Value) -> bool {
    meta::annotation(object, DELETION_PROTECTION).is_some_and(|it| it != "false")
        && !meta::is_deleting(object)
}

fn applies(review: &Review<'_>) -> bool {
    review.is("", "namespaces")
        || review.is("", "persistentvolumeclaims")
        || review.is("apiextensions.k8s.io", "customresourcedefinitions")
}

/// Checks a deletion; fails with 403.
pub(in crate::registry) async fn check(
    registry: &Registry,
    review: &Review<'_>,
    old: &Value,
) -> Result<(), Status> {
    let target = review.target;
    let refuse = |what: &str, object: String| {
        Err(target.forbidden(&format!(
            "{what} is protected from deletion; to allow it: kubectl annotate {object} {DELETION_PROTECTION}-"
        )))
    };
    let claim = |name: &str, namespace: &str| format!("-n {namespace} pvc/{name}");
    if applies(review) && is_protected(old) {
        return refuse(
            "it",
            match target.namespace.as_str() {
                "" => format!("{}/{}", target.descriptor.singular(), target.name),
                namespace => claim(&target.name, namespace),
            },
        );
    }
    if !review.is("", "namespaces") || meta::is_deleting(old) {
        return Ok(());
    }
    registry.caches.wait_fresh().await?;
    let claims = registry
        .caches
        .builtin("", "persistentvolumeclaims")
        .snapshot();
    claims.require_complete(Some(&target.name))?;
    let protected = claims
        .range(Some(&target.name), None)
        .find(|it| is_protected(&it.value()));
    protected.map_or(Ok(()), |it| {
        refuse("one of its claims", claim(&it.name, &target.name))
    })
}

/// Tells a user who relies on the annotation where it does nothing.
pub(super) fn warning(review: &Review<'_>, object: &Value, old: Option<&Value>) -> Option<String> {
    (is_protected(object) && !old.is_some_and(is_protected) && !applies(review) && review.target.subresource.is_empty())
        .then(|| format!("{DELETION_PROTECTION} protects only namespaces, PersistentVolumeClaims and CustomResourceDefinitions"))
}
