//! The patch verb: JSON patch, merge patch and strategic merge patch. Server-side apply is in `apply`.
//!
//! `corten_api::patch` computes the patched object, which is checked against the schema here. `Write::prepare` in
//! `write` then admits and validates it like any update. Invariant: a patch without a resourceVersion is reapplied on a
//! conflict.

use corten_api::field::{FieldError, Path};
use corten_api::json::Get;
use corten_api::status::Status;
use corten_api::{custom, decode, meta, patch};
use corten_json::Value;

use super::write::part_of;
use super::{Context, Registry, Reply, Target, embedded};
use crate::http::verb::Verb;

/// The patch type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchKind {
    /// A JSON patch (RFC 6902).
    Json,
    /// A JSON merge patch (RFC 7396).
    Merge,
    /// A strategic merge patch, which merges lists according to the patch strategies in the kind's schema.
    Strategic,
    /// Server-side apply.
    Apply,
}

impl Registry {
    /// Patches an object or subresource. Fails with 422 if the result is invalid.
    pub async fn patch(
        &self,
        context: &Context,
        target: &Target,
        kind: PatchKind,
        patch: &[u8],
    ) -> Result<Reply, Status> {
        target.require_verb(Verb::Patch)?;
        let context = &Context {
            is_patch: true,
            ..context.clone()
        };
        if kind == PatchKind::Apply {
            return self.apply(context, target, patch).await;
        }
        let (patch, mut errors) = patch::parse(patch)?;
        if kind == PatchKind::Json {
            errors = patch::json_patch_errors(&patch, errors);
        }
        let unconverted = match kind {
            PatchKind::Merge if target.descriptor.is_custom() => {
                Box::pin(self.unconverted(context, target, &patch)).await?
            }
            _ => None,
        };
        let target = unconverted.as_ref().unwrap_or(target);
        let mut warnings = Vec::new();
        let target_gvk = target.gvk();
        let mut compute = |old: &Value| {
            let patched = apply(kind, &target_gvk, old, &patch)?;
            embedded::check_patched(&self.embedding, &patched)?;
            let validation = context.validation;
            let errors = errors.clone();
            let patched = match target.custom_kind() {
                Some(custom) => custom::decode::check_patched(patched, custom, validation, errors)?,
                None => decode::check_patched(patched, old, &target_gvk, validation, errors)?,
            };
            warnings = patched.warnings;
            check_identity(target, &patched.object)?;
            check_uid(target, &patched.object, old)?;
            Ok(patched.object)
        };
        let reply = if target.subresource == "scale" {
            self.patch_scale(context, target, &mut compute).await?
        } else {
            self.modify(context, target, part_of(target)?, &mut compute)
                .await?
        };
        Ok(reply.warn(warnings))
    }
}

fn apply(
    kind: PatchKind,
    gvk: &meta::GroupVersionKind,
    old: &Value,
    patch: &Value,
) -> Result<Value, Status> {
    let mut patched = match kind {
        PatchKind::Json => patch::json_patch(old, patch)?,
        PatchKind::Merge => patch::merge_patch(old, patch)?,
        PatchKind::Strategic => patch::strategic_merge_patch(gvk, old, patch)?,
        PatchKind::Apply => {
            return Err(Status::internal("server-side apply is handled separately"));
        }
    };
    if patched.is_object() && may_name_its_type(kind, gvk, &patched) {
        meta::set_gvk(&mut patched, gvk);
    }
    Ok(patched)
}

/// Whether the result of a patch is accepted as an object of the kind `gvk`, although its `apiVersion` or `kind` may
/// name something else.
///
/// Upstream ignores `apiVersion` and `kind` in the result of a strategic merge patch. It decodes the result of any
/// other patch in any API version that it can still convert (`k8s.io/apiserver/pkg/endpoints/handlers/patch.go`).
fn may_name_its_type(patch: PatchKind, gvk: &meta::GroupVersionKind, patched: &Value) -> bool {
    if patch == PatchKind::Strategic {
        let is_text = |name: &str| patched[name].is_string() || patched[name].is_null();
        return is_text("apiVersion") && is_text("kind");
    }
    // These API versions are no longer served, but have the same fields as the current version of the kind.
    let former_versions: &[&str] = match (&*gvk.group, &*gvk.kind) {
        ("apps", "Deployment") => &["extensions/v1beta1", "apps/v1beta1", "apps/v1beta2"],
        ("apps", "DaemonSet" | "ReplicaSet") => &["extensions/v1beta1", "apps/v1beta2"],
        ("apps", "StatefulSet") => &["apps/v1beta1", "apps/v1beta2"],
        ("batch", "CronJob") => &["batch/v1beta1"],
        ("networking.k8s.io", "NetworkPolicy") => &["extensions/v1beta1"],
        ("policy", "PodDisruptionBudget") => &["policy/v1beta1"],
        ("rbac.authorization.k8s.io", _) => &["rbac.authorization.k8s.io/v1beta1"],
        _ => &[],
    };
    patched.text("kind") == gvk.kind && former_versions.contains(&patched.text("apiVersion"))
}

/// Fails with a validation error (422) if a patch changes the object's UID. In a PUT, a different UID is instead a
/// failed precondition (409).
fn check_uid(target: &Target, patched: &Value, old: &Value) -> Result<(), Status> {
    let wanted = meta::uid(patched);
    if wanted.is_empty() || wanted == meta::uid(old) {
        return Ok(());
    }
    let path = Path::new("metadata.uid");
    let error = FieldError::invalid(&path, wanted, "field is immutable");
    Err(Status::invalid(
        &target.group_kind(),
        &target.name,
        &[error],
    ))
}

/// Rejects a patch that changes the name or namespace.
pub(super) fn check_identity(target: &Target, patched: &Value) -> Result<(), Status> {
    let name = meta::name(patched);
    if !name.is_empty() && name != target.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            target.name
        )));
    }
    super::identity::check_namespace(target, patched)
}
