//! Workload: the templates from which an operator creates PodGroups. No component of Corten reads Workloads, and no
//! upstream component does either.

use corten_json::Value;

use super::group_spec::{self, optional_name, required_name};
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{Column, KindProperties, ResourceDescriptor, Strategy, declared_immutable};
use crate::validation::declarative::{short_name, union, unique_by};
use crate::validation::names;

const TEMPLATES: &str = "podGroupTemplates";
const TEMPLATES_MAX: usize = 8;

/// `workloads` of scheduling.k8s.io/v1beta1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "scheduling.k8s.io",
    version: "v1beta1",
    kind: "Workload",
    list_kind: "WorkloadList",
    resource: "workloads",
    singular: "workload",
    short_names: &[],
    categories: &[],
    namespaced: true,
    storage_prefix: "workloads",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: &[Column::NAME, Column::AGE],
    strategy: &Workload,
};

struct Workload;

static PROPERTIES: KindProperties = KindProperties {
    unconditional_update: false,
    ..KindProperties::NAMESPACED
};

impl Strategy for Workload {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        let spec = object.at("spec");
        let path = Path::new("spec");
        union(
            spec,
            &[TEMPLATES, "compositePodGroupTemplates"],
            &path,
            errors,
        );
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        let templates = object.at("spec").list(TEMPLATES);
        let path = Path::new("spec.podGroupTemplates");
        let keys = ["priorityClassName", "priority", "preemptionPolicy"];
        require_same_priority(templates, &keys, errors);
        for (i, template) in templates.iter().enumerate() {
            group_spec::validate_disruption_mode(template, &path.index(i), errors);
        }
        if let Some(controller) = object.at("spec").opt("controllerRef") {
            let at = Path::new("spec.controllerRef");
            optional_name(controller, "apiGroup", &at, errors);
            for key in ["kind", "name"] {
                required_name(
                    controller,
                    key,
                    |it| names::path_segment(it, false),
                    &at,
                    errors,
                );
            }
        }
        if templates.len() > TEMPLATES_MAX {
            return errors.too_many(&path, templates.len(), TEMPLATES_MAX);
        }
        unique_by(templates, &["name"], &path, errors);
        for (i, template) in templates.iter().enumerate() {
            required_name(template, "name", short_name, &path.index(i), errors);
            group_spec::validate_new(template, &path.index(i), errors);
        }
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let new = new.at("spec");
        let old = old.at("spec");
        let keys = ["priorityClassName", "priority"];
        require_same_priority(new.list(TEMPLATES), &keys, errors);
        let key = "controllerRef";
        declared_immutable(
            new.at(key),
            old.at(key),
            &Path::new("spec.controllerRef"),
            errors,
        );
        let new = new.list(TEMPLATES);
        let old = old.list(TEMPLATES);
        let path = Path::new("spec.podGroupTemplates");
        if new.len() > TEMPLATES_MAX {
            return errors.too_many(&path, new.len(), TEMPLATES_MAX);
        }
        unique_by(new, &["name"], &path, errors);
        for (i, template) in new.iter().enumerate() {
            match namesake(old, template) {
                Some(before) => {
                    group_spec::validate_change(template, before, &path.index(i), errors)
                }
                None => errors.forbidden(&path.index(i), "item may not be added"),
            }
        }
        if old.iter().any(|before| namesake(new, before).is_none()) {
            errors.forbidden(&path, "item may not be removed");
        }
    }
}

/// Requires that all `templates` agree on the fields `keys`.
fn require_same_priority(templates: &[Value], keys: &[&str], errors: &mut Errors) {
    let differ = |pair: &[Value]| {
        keys.iter().any(|key| {
            pair[0].text(key) != pair[1].text(key) || pair[0].int(key) != pair[1].int(key)
        })
    };
    if templates.windows(2).any(differ) {
        errors.invalid(
            &Path::new("spec"),
            &Value::Null,
            "all priority, priorityClassName, and preemptionPolicy values must be identical, detected multiple values",
        );
    }
}

fn namesake<'a>(templates: &'a [Value], of: &Value) -> Option<&'a Value> {
    templates
        .iter()
        .find(|it| it.text("name") == of.text("name"))
}
