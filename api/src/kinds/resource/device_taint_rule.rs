//! DeviceTaintRule: taints the devices that it selects, as if their driver had done so.

use corten_json::{Value, json};
use jiff::Timestamp;

use super::checks::{CONDITIONS_MAX, bounded, label, pool_name};
use super::taints::{default_time, validate_taint};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, remove, set};
use crate::kinds::conditions::validate_conditions;
use crate::kinds::storage::validate_driver_name;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, Generation, KindProperties, Request, ResourceDescriptor, Strategy, Subresource,
    duration, keep_client_metadata,
};

/// `devicetaintrules` of resource.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "resource.k8s.io",
    version: "v1",
    kind: "DeviceTaintRule",
    list_kind: "DeviceTaintRuleList",
    resource: "devicetaintrules",
    singular: "devicetaintrule",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "devicetaintrules",
    subresources: &[Subresource::status("DeviceTaintRule")],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Key", "The key of the taint."),
        Column::text("Value", "The value of the taint."),
        Column::text("Effect", "What it does to claims that do not tolerate it."),
        Column::text("TimeAdded", "Since when it has this effect."),
        Column::AGE,
    ],
    strategy: &DeviceTaintRule,
};

const EMPTY_SELECTOR: &str = "spec.deviceSelector: an empty selector matches every device from every driver in the \
    cluster; set `all: true` to make this explicit and silence this warning";

struct DeviceTaintRule;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    generation: Generation::Spec,
    unconditional_update: false,
    ..KindProperties::CLUSTER
};

impl Strategy for DeviceTaintRule {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn init(&self, object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn record_request(&self, new: &mut Value, old: Option<&Value>, request: &Request<'_>) {
        let Some(taint) = new.pointer_mut("/spec/taint") else {
            return;
        };
        // Reset `timeAdded` when the taint's effect changes. Otherwise the time under the old effect would count
        // against the `tolerationSeconds` of claims.
        if let Some(before) = old.map(|it| it.at("spec").at("taint"))
            && before.at("effect") != taint.at("effect")
            && before.at("timeAdded") == taint.at("timeAdded")
        {
            remove(taint, "timeAdded");
        }
        default_time(taint, request.now);
    }

    fn carry_over_status(&self, new: &mut Value, old: &Value) {
        keep_client_metadata(new, old);
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        let selector = object.at("spec").at("deviceSelector");
        let at = Path::new("spec.deviceSelector");
        if let Some(name) = selector.opt_text("driver") {
            validate_driver_name(name, &at.child("driver"), errors);
        }
        if let Some(name) = selector.opt_text("pool") {
            pool_name(name, &at.child("pool"), errors);
        }
        if let Some(name) = selector.opt_text("device") {
            label(name, &at.child("device"), errors);
        }
        validate_taint(
            object.at("spec").at("taint"),
            &Path::new("spec.taint"),
            errors,
        );
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_all_devices(object.at("spec"), &Value::Null, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_all_devices(new.at("spec"), old.at("spec"), errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut Errors) {
        let conditions = new.at("status").list("conditions");
        let at = Path::new("status.conditions");
        validate_conditions(conditions, &at, errors);
        bounded(conditions, CONDITIONS_MAX, &at, errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let taint = object.at("spec").at("taint");
        vec![
            meta.text("name").into(),
            taint.text("key").into(),
            taint.text("value").into(),
            taint.text("effect").into(),
            duration::age(taint.at("timeAdded"), now).into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }
}

/// Checks the two ways in which a rule's `spec` can select all devices: `all` must be true and stand alone, and an empty
/// selector gets a warning. `old` is the stored spec, or null for a new rule.
fn validate_all_devices(spec: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("spec.deviceSelector");
    let selector = spec.at("deviceSelector");
    let is_on = Feature::DeviceTaintSelectorAll.is_on(errors.level());
    if is_on && spec.has("deviceSelector") && spec.is_empty_at("deviceSelector") {
        errors.warn(EMPTY_SELECTOR.to_owned());
    }
    if !selector.has("all") {
        return;
    }
    if !is_on && !old.at("deviceSelector").has("all") {
        return errors.forbidden(&path.child("all"), "requires API level 38");
    }
    for key in ["driver", "pool", "device"] {
        if selector.has(key) {
            errors.forbidden(&path.child(key), "may not be set when all is set");
        }
    }
    if !selector.flag("all") {
        errors.invalid(&path.child("all"), false, "must not be equal to false");
    }
}
