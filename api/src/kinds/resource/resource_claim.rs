//! ResourceClaim: a request for devices. The scheduler records the allocation and its consumers in the status.
//!
//! Invariant: the spec is immutable, and an allocation can only be removed as a whole.

mod status;

use corten_json::Value;
use jiff::Timestamp;

use self::status::{drop_stale, validate_status};
use super::claim_spec::{default_spec, validate_spec};
use super::taints::default_tolerations;
use crate::field::{Errors, Path};
use crate::json::{Get, items_at, set};
use crate::schema::same_field;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, KindProperties, ResourceDescriptor, Strategy, Subresource, duration,
    keep_client_metadata,
};

/// `resourceclaims` of resource.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "resource.k8s.io",
    version: "v1",
    kind: "ResourceClaim",
    list_kind: "ResourceClaimList",
    resource: "resourceclaims",
    singular: "resourceclaim",
    short_names: &[],
    categories: &[],
    namespaced: true,
    storage_prefix: "resourceclaims",
    subresources: &[Subresource::status("ResourceClaim")],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text(
            "State",
            "Whether it has devices, and whether they are in use.",
        ),
        Column::AGE,
    ],
    strategy: &ResourceClaim,
};

struct ResourceClaim;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    ..KindProperties::NAMESPACED
};

impl Strategy for ResourceClaim {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        object.get_mut("spec").map(default_spec);
        if let Some(devices) = object.pointer_mut("/status/allocation/devices") {
            items_at(devices, "results").for_each(default_tolerations);
        }
    }

    fn init(&self, object: &mut Value) {
        set(object, "status", corten_json::json!({}));
    }

    fn carry_over_status(&self, new: &mut Value, old: &Value) {
        keep_client_metadata(new, old);
        drop_stale(new, old);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_spec(object.at("spec"), &Path::new("spec"), errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        if !same_field(
            ("resource.v1.ResourceClaim", "spec"),
            new.at("spec"),
            old.at("spec"),
        ) {
            errors.invalid(&Path::new("spec"), &Value::Null, "field is immutable");
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_status(new, old, errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        vec![
            meta.text("name").into(),
            state(object).into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }
}

fn state(object: &Value) -> String {
    let deleted = object.at("metadata").has("deletionTimestamp");
    let status = object.at("status");
    let mut states = Vec::new();
    if deleted {
        states.push("deleted");
    }
    if status.has("allocation") {
        states.push("allocated");
        if !status.is_empty_at("reservedFor") {
            states.push("reserved");
        }
    } else if !deleted {
        states.push("pending");
    }
    states.join(",")
}

#[cfg(test)]
mod tests;
