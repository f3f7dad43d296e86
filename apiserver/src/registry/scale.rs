//! The `scale` subresource: the number of replicas, for kinds that have one.
//!
//! A Scale is computed from its parent object and is never stored.
//!
//! Invariant: writing a Scale changes only the parent's `spec.replicas`, and is conditional on the resourceVersion that
//! the Scale names.

use corten_api::custom::{ScalePaths, field_at, set_field_at};
use corten_api::field::{FieldError, Path};
use corten_api::json::Get;
use corten_api::managed::{self, Managers};
use corten_api::meta::{self, GroupKind};
use corten_api::patch;
use corten_api::schema;
use corten_api::selector::{LabelSelector, Operator, Requirement};
use corten_api::status::Status;
use corten_json::{Value, json};

use super::apply::decode_configuration;
use super::identity::check_names;
use super::managed_fields::{self, writer_of};
use super::update::Compute;
use super::write::{Ownership, Part};
use super::{Context, Registry, Reply, Target};

/// The placeholder for `spec.replicas` in the Scale that a patch is applied to, when the custom object has no replicas
/// field. A placeholder is needed because a Scale cannot tell 0 from absent.
const UNSET: i32 = i32::MIN;

impl Registry {
    pub(super) async fn get_scale(&self, target: &Target) -> Result<Reply, Status> {
        let object = self.item(target, None).await?.value();
        let path = replicas_path(target);
        if target.descriptor.is_custom() && field_at(&object, path).is_none() {
            return Err(Status::internal(format!(
                "the spec replicas field {path:?} does not exist"
            )));
        }
        Ok(reply_of(target, &object))
    }

    pub(super) async fn update_scale(
        &self,
        context: &Context,
        target: &Target,
        scale: &Value,
    ) -> Result<Reply, Status> {
        check_names(target, scale)?;
        self.patch_scale(context, target, &mut |_| Ok(scale.clone()))
            .await
    }

    /// Calls `compute` on the current Scale of the target, and stores the resulting number of replicas in the parent
    /// object.
    pub(super) async fn patch_scale(
        &self,
        context: &Context,
        target: &Target,
        compute: &mut Compute<'_>,
    ) -> Result<Reply, Status> {
        let mut on_object = |old: &Value| {
            let mut scale = scale_of(target, old);
            let path = replicas_path(target);
            if target.descriptor.is_custom() && field_at(old, path).is_none() {
                scale["spec"]["replicas"] = UNSET.into();
            }
            let scale = compute(&scale)?;
            if scale["spec"]["replicas"] == UNSET {
                return Err(Status::bad_request(format!(
                    "the spec replicas field {path:?} cannot be empty"
                )));
            }
            scaled(target, old, &scale)
        };
        let reply = self
            .modify(context, target, Part::Main, &mut on_object)
            .await?;
        Ok(reply_of(target, &reply.into_value()))
    }

    /// Server-side apply of a Scale. `spec.replicas` is applied at its path in the parent object, and
    /// the manager is recorded with the subresource.
    pub(super) async fn apply_scale(
        &self,
        context: &Context,
        target: &Target,
        body: &[u8],
    ) -> Result<Reply, Status> {
        let (scale, warnings) = decode_configuration(context, target, Part::Main, body)?;
        replicas_of(target, &scale)?;
        let is_strict = !self.embedding.has_additions();
        let gvk = target.descriptor.gvk();
        let ty = target
            .descriptor
            .object_type()
            .ok_or(patch::PatchError::Unsupported)?;
        let mut config = json!({"apiVersion": gvk.api_version(), "kind": target.descriptor.kind()});
        if let Some(replicas) = scale["spec"].get("replicas") {
            set_field_at(&mut config, replicas_path(target), replicas.clone());
        }
        for precondition in ["uid", "resourceVersion"] {
            if let Some(given) = scale["metadata"].get(precondition) {
                config["metadata"][precondition] = given.clone();
            }
        }
        let writer = writer_of(context, target, managed::Operation::Apply);
        let now = meta::format_time(context.now);
        let mut compute = |old: &Value| {
            let mut live = old.clone();
            let managers = Managers::of(old);
            if is_strict && !context.force {
                require_owned_replicas(target, old, &scale, &managers)?;
            }
            meta::metadata_mut(&mut live).remove("managedFields");
            let applied =
                managed::apply(ty, &live, &config, managers, &writer, context.force, &now)
                    .map_err(|conflicts| managed::conflicts_status(&conflicts))?;
            let mut merged = applied.object;
            let path = replicas_path(target);
            // If the field manager no longer applies `replicas`, the merge removes that field. It is then set to 0,
            // which is the default in a Scale.
            let replicas = field_at(&merged, path).cloned().unwrap_or_else(|| 0.into());
            set_field_at(&mut merged, path, replicas.clone());
            let mut new = old.clone();
            set_field_at(&mut new, path, replicas);
            for precondition in ["uid", "resourceVersion"] {
                if let Some(given) = config["metadata"].get(precondition) {
                    new["metadata"][precondition] = given.clone();
                }
            }
            // If the replicas field lies inside an atomic parent field, the merge replaces that whole parent. A Scale's
            // writer must neither change the parent nor come to own it, so the new field managers are stored only if
            // the merge changed nothing but the replicas.
            if merged["spec"] == new["spec"] {
                managed_fields::set(&mut new, applied.managers.to_json());
            }
            Ok(new)
        };
        let reply = self
            .modify_with(context, target, Part::Main, Ownership::Keep, &mut compute)
            .await?;
        Ok(reply_of(target, &reply.into_value()).warn(warnings))
    }
}

/// The parent object `old` with the replicas and preconditions of `scale`.
pub(super) fn scaled(target: &Target, old: &Value, scale: &Value) -> Result<Value, Status> {
    let replicas = replicas_of(target, scale)?;
    let mut new = old.clone();
    set_field_at(&mut new, replicas_path(target), replicas.into());
    // The Scale's resourceVersion and UID, if the client set them, become the preconditions of the parent's update.
    let given = meta::resource_version(scale);
    if !given.is_empty() {
        meta::metadata_mut(&mut new).insert("resourceVersion".to_owned(), given.into());
    }
    if !meta::uid(scale).is_empty() {
        meta::set_uid(&mut new, &meta::uid(scale).to_owned().into());
    }
    Ok(new)
}

/// Fails with a conflict if an apply of `scale` would change replicas that no field manager owns. For upstream, such a
/// Scale has no managedFields yet, so its first apply finds all fields in the hands of `before-first-apply`.
fn require_owned_replicas(
    target: &Target,
    old: &Value,
    scale: &Value,
    managers: &Managers,
) -> Result<(), Status> {
    let path = replicas_path(target);
    let mut versions = old["metadata"].list("managedFields").iter();
    let is_owned = versions.any(|entry| managers.owns(entry.text("apiVersion"), path));
    // Go omits zero replicas from a Scale, so they do not get an owner.
    let current = field_at(old, path).filter(|replicas| replicas.as_i64() != Some(0));
    match (current, scale["spec"].get("replicas")) {
        (Some(current), Some(applied)) if current != applied && !is_owned => {
            let manager = r#""before-first-apply" with subresource "scale" using autoscaling/v1"#;
            Err(managed::conflicts_status(&[managed::Conflict {
                manager: manager.to_owned(),
                path: ".spec.replicas".to_owned(),
            }]))
        }
        _ => Ok(()),
    }
}

fn replicas_of(target: &Target, scale: &Value) -> Result<i64, Status> {
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    if replicas >= 0 {
        return Ok(replicas);
    }
    let path = Path::new("spec.replicas");
    let error = FieldError::invalid(&path, replicas, "must be greater than or equal to 0");
    Err(Status::invalid(
        &GroupKind::new("autoscaling", "Scale"),
        &target.name,
        &[error],
    ))
}

/// Whether any field manager owns the object's replicas field, in an API version that has the `scale` subresource.
pub(super) fn is_managed(target: &Target, managers: &Managers) -> bool {
    let Some(own) = target.descriptor.custom() else {
        return managers.owns(&target.descriptor.api_version(), replicas_path(target));
    };
    own.definition().kinds().any(|kind| {
        kind.scale()
            .is_some_and(|paths| managers.owns(&kind.api_version(), &paths.spec_replicas_path))
    })
}

fn custom_paths(target: &Target) -> Option<&ScalePaths> {
    target.descriptor.custom()?.scale()
}

fn replicas_path(target: &Target) -> &str {
    custom_paths(target).map_or(".spec.replicas", |paths| &paths.spec_replicas_path)
}

/// Builds the response with the Scale of `object`. As in upstream, zero replicas and an empty selector are left out.
fn reply_of(target: &Target, object: &Value) -> Reply {
    let mut scale = scale_of(target, object);
    if let Some(ty) = schema::lookup(&target.gvk()) {
        schema::to_go_form(ty, &mut scale);
    }
    Reply::value(scale)
}

pub(super) fn scale_of(target: &Target, object: &Value) -> Value {
    let kept = [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
    ];
    let metadata = kept
        .into_iter()
        .filter_map(|key| Some((key.to_owned(), object["metadata"].get(key)?.clone())));
    let metadata: corten_json::Map = metadata.collect();
    let count = |path| field_at(object, path).and_then(Value::as_i64).unwrap_or(0);
    let (observed, selector) = match custom_paths(target) {
        Some(paths) => {
            let selector = field_at(object, &paths.label_selector_path).and_then(Value::as_str);
            (
                count(paths.status_replicas_path.as_str()),
                selector.unwrap_or_default().to_owned(),
            )
        }
        None => (count(".status.replicas"), pod_selector(object)),
    };
    json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": metadata,
        "spec": {"replicas": count(replicas_path(target))},
        "status": {
            "replicas": observed,
            "selector": selector,
        },
    })
}

/// The selector of a built-in workload as text.
fn pod_selector(object: &Value) -> String {
    let selector = &object["spec"]["selector"];
    // A ReplicationController's selector is a plain map.
    let plain = object["kind"] == "ReplicationController";
    let selector = if plain {
        json!({"matchLabels": selector})
    } else {
        selector.clone()
    };
    LabelSelector::from_json(&selector)
        .map(|selector| selector_text(&selector))
        .unwrap_or_default()
}

/// Formats a selector as upstream does: `in` with one value becomes `key=value`.
fn selector_text(selector: &LabelSelector) -> String {
    let term = |requirement: &Requirement| match (requirement.operator, &*requirement.values) {
        (Operator::In, [value]) => format!("{}={value}", requirement.key),
        _ => LabelSelector::new([requirement.clone()]).to_string(),
    };
    let terms: Vec<String> = selector.requirements().iter().map(term).collect();
    terms.join(",")
}
