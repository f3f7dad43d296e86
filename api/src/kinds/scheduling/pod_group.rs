//! PodGroup: pods that are scheduled together. What it means is in [`crate::rules::pod_group`].

use corten_json::{Value, json};
use jiff::Timestamp;

use super::group_spec::{self, required_name};
use crate::field::{Errors, Path};
use crate::json::{Get, default_absent, object_at, set};
use crate::kinds::conditions::validate_conditions;
use crate::rules::conditions::{Condition, find};
use crate::rules::pod_group::SCHEDULED;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, KindProperties, ResourceDescriptor, Strategy, Subresource, declared_immutable,
    duration, keep_client_metadata,
};
use crate::validation::declarative::{long_name, short_name};

/// `podgroups` of scheduling.k8s.io/v1beta1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "scheduling.k8s.io",
    version: "v1beta1",
    kind: "PodGroup",
    list_kind: "PodGroupList",
    resource: "podgroups",
    singular: "podgroup",
    short_names: &[],
    categories: &[],
    namespaced: true,
    storage_prefix: "podgroups",
    subresources: &[Subresource::status("PodGroup")],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text(
            "Policy",
            "Whether its pods start together (Gang) or singly (Basic).",
        ),
        Column::text("Workload", "The Workload that it was made from."),
        Column::text("Status", "Whether enough of its pods have found a node."),
        Column::AGE,
    ],
    strategy: &PodGroup,
};

struct PodGroup;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    unconditional_update: false,
    ..KindProperties::NAMESPACED
};

impl Strategy for PodGroup {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        if let Some(spec) = object_at(object, "spec") {
            default_absent(spec, "disruptionMode", json!({"single": {}}));
        }
    }

    fn init(&self, object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn carry_over_status(&self, new: &mut Value, old: &Value) {
        keep_client_metadata(new, old);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        let spec = object.at("spec");
        let path = Path::new("spec");
        group_spec::validate_disruption_mode(spec, &path, errors);
        if let Some(workload) = spec.opt("workloadRef") {
            let at = path.child("workloadRef");
            required_name(
                workload,
                "workloadName",
                |it| long_name("", it),
                &at,
                errors,
            );
            required_name(workload, "templateName", short_name, &at, errors);
        }
        group_spec::validate_new(spec, &path, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let new = new.at("spec");
        let old = old.at("spec");
        let path = Path::new("spec");
        let key = "workloadRef";
        declared_immutable(new.at(key), old.at(key), &path.child(key), errors);
        group_spec::validate_change(new, old, &path, errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut Errors) {
        let conditions = new.at("status").list("conditions");
        validate_conditions(conditions, &Path::new("status.conditions"), errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let spec = object.at("spec");
        let conditions = object.at("status").list("conditions");
        let status = match (
            find(conditions, "DisruptionTarget"),
            find(conditions, SCHEDULED),
        ) {
            (Some(disrupted), _) => disrupted.text("reason"),
            (_, Some(scheduled)) if scheduled.status() == "True" => "Scheduled",
            (_, Some(_)) => "Unschedulable",
            (None, None) => "Pending",
        };
        let is_gang = spec.at("schedulingPolicy").has("gang");
        vec![
            meta.text("name").into(),
            if is_gang { "Gang" } else { "Basic" }.into(),
            spec.at("workloadRef")
                .opt_text("workloadName")
                .unwrap_or("<none>")
                .into(),
            status.into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }
}
