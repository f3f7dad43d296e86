//! Server-side apply. `corten_api::managed` does the merging.
//!
//! Invariant: conflicts are computed against the stored object, and an apply that changes nothing writes nothing.

use corten_api::custom::Conversions;
use corten_api::managed::{self, Managers, ObjectType, Operation};
use corten_api::status::Status;
use corten_api::{meta, patch};
use corten_json::Value;

use super::managed_fields::{self, writer_of};
use super::patch::check_identity;
use super::write::{Ownership, Part, part_of};
use super::{Context, FieldValidation, Registry, Reply, Target};

/// The metadata fields that are kept from the applied configuration in a server-side apply to the `status` subresource.
/// They identify the object, and all other metadata is dropped.
const IDENTITY: [&str; 4] = ["name", "namespace", "uid", "resourceVersion"];

/// The maximum number of merge attempts in one server-side apply of a custom resource with several API versions. An
/// attempt that needs the object in another version fails, and is repeated once that conversion is available. Even
/// without concurrent changes this can take four attempts, because one conversion can depend on an earlier one.
const MERGES_MAX: usize = 16;

impl Registry {
    /// Merges an applied configuration into the object, or creates the object.
    pub(super) async fn apply(
        &self,
        context: &Context,
        target: &Target,
        body: &[u8],
    ) -> Result<Reply, Status> {
        if target.subresource == "scale" {
            return self.apply_scale(context, target, body).await;
        }
        let Some(mut conversions) = target.descriptor.custom().and_then(Conversions::new) else {
            return self.apply_with(context, target, body, None).await;
        };
        for _ in 0..MERGES_MAX {
            let result = self
                .apply_with(context, target, body, Some(&conversions))
                .await;
            if conversions.is_complete() {
                return result;
            }
            for (object, to) in conversions.take_missing() {
                let converted = self.converter.object(object.clone(), &to).await?;
                conversions.add(object, converted);
            }
        }
        Err(Status::server_timeout(&target.group_resource(), "patch", 1))
    }

    /// Makes one attempt at a server-side apply. If the merge needs a version conversion that is not yet in
    /// `conversions`, the attempt fails and writes nothing.
    async fn apply_with(
        &self,
        context: &Context,
        target: &Target,
        body: &[u8],
        conversions: Option<&Conversions>,
    ) -> Result<Reply, Status> {
        let part = part_of(target)?;
        let descriptor = &target.descriptor;
        let ty = conversions
            .map(ObjectType::Converted)
            .or(descriptor.object_type())
            .ok_or(patch::PatchError::Unsupported)?;
        let (config, warnings) = decode_configuration(context, target, part, body)?;
        let writer = writer_of(context, target, Operation::Apply);
        let now = meta::format_time(context.now);
        let is_strict = !self.embedding.has_additions();
        let apply = if is_strict {
            managed::apply_strictly
        } else {
            managed::apply
        };
        let check = |merged: Value| match descriptor.custom() {
            Some(custom) if is_strict => managed::check_merged_custom(merged, custom),
            _ => Ok(descriptor.check(merged, FieldValidation::Ignore)?.object),
        };
        let merge = |live: &Value, config: &Value, managers: Managers| {
            let applied = apply(ty, live, config, managers, &writer, context.force, &now);
            if !conversions.is_none_or(Conversions::is_complete) {
                return Err(Status::service_unavailable("conversions are missing"));
            }
            applied.map_err(|conflicts| managed::conflicts_status(&conflicts))
        };
        let mut compute = |old: &Value| {
            let mut live = old.clone();
            let managers = Managers::of(old);
            meta::metadata_mut(&mut live).remove("managedFields");
            if let Some(custom) = descriptor.custom().filter(|_| is_strict) {
                managed::check_versions_of_managers(custom, &live, &managers)?;
                managed::check_versions_of_managers(custom, &config, &managers)?;
            }
            let mut applied = merge(&live, &config, managers)?;
            managed::keep_parts(ty, old, &mut applied.object);
            let mut new = check(applied.object)?;
            managed_fields::set(&mut new, applied.managers.to_json());
            Ok(new)
        };
        let changed = self
            .modify_with(context, target, part, Ownership::Keep, &mut compute)
            .await;
        let reply = match changed {
            Err(status) if target.is_missing(&status) && part == Part::Main => {
                check_creatable(target, &config)?;
                self.require_create(context, target).await?;
                // The resourceVersion is cleared for the create, because a manifest exported from another cluster may
                // still have one.
                let mut config = config.clone();
                meta::set_revision(&mut config, None);
                let empty = Value::Object(corten_json::Map::new());
                let mut applied = merge(&empty, &config, Managers::default())?;
                restore_status(target, body, &mut applied.object)?;
                let mut new = check(applied.object)?;
                managed_fields::set(&mut new, applied.managers.to_json());
                self.create_object(context, target, new, Ownership::Keep)
                    .await
            }
            other => other,
        };
        Ok(reply?.warn(warnings))
    }
}

/// Fails unless the applied configuration `config` can describe a new object: it needs a name, and may not have a UID.
fn check_creatable(target: &Target, config: &Value) -> Result<(), Status> {
    if meta::name(config).is_empty() {
        return Err(Status::bad_request("name must be provided"));
    }
    let uid = meta::uid(config);
    if !uid.is_empty() {
        let why = format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        );
        let resource = target.group_resource();
        return Err(Status::conflict(&resource, &target.name, &why));
    }
    Ok(())
}

/// For a kind that may be created with a status, copies the status from the applied `body` into the new object. The
/// applying field manager does not own that status.
fn restore_status(target: &Target, body: &[u8], object: &mut Value) -> Result<(), Status> {
    if target.descriptor.strategy().properties().status_on_create
        && let Some(status) = patch::parse(body)?.0.get("status")
    {
        object["status"] = status.clone();
    }
    Ok(())
}

pub(super) fn decode_configuration(
    context: &Context,
    target: &Target,
    part: Part<'_>,
    body: &[u8],
) -> Result<(Value, Vec<String>), Status> {
    let (parsed, _) = patch::parse(body)?;
    for field in ["apiVersion", "kind"] {
        if parsed[field].as_str().is_none_or(str::is_empty) {
            return Err(Status::bad_request(format!(
                "an applied object must say its {field}"
            )));
        }
    }
    let decoded = match target.custom_kind() {
        Some(custom) => managed::decode_applied_custom(body, custom, context.validation)?,
        None => managed::decode_applied(body, &target.gvk(), context.validation)?,
    };
    let mut config = decoded.object;
    let warnings = decoded.warnings;
    if !config["metadata"]["managedFields"].is_null() {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    check_identity(target, &config)?;
    // Fields that a write to this endpoint cannot change, such as `status` on the main resource, are removed so that
    // the field manager does not come to own them.
    let status = target.descriptor.strategy().properties().status;
    if let Some(fields) = config.as_object_mut() {
        match part {
            Part::Status => {
                fields.retain(|name, _| {
                    matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "status")
                });
                if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.retain(|name, _| IDENTITY.contains(&name.as_str()));
                }
            }
            _ if status => {
                fields.remove("status");
            }
            _ => {}
        }
    }
    Ok((config, warnings))
}
