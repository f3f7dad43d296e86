//! Validation of a pod's tolerations, topology spread constraints, scheduling group, scheduling gates and readiness
//! gates.

use std::collections::{BTreeMap, BTreeSet};

use corten_json::Value;

use super::affinity::label_keys;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::selectors::validate_label_selector;
use crate::validation::names;

const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Validates the `effect` of a taint or toleration. `empty_ok` is set for a toleration, where an empty effect tolerates
/// all effects.
pub(crate) fn taint_effect(effect: &str, empty_ok: bool, path: &Path<'_>, errors: &mut Errors) {
    if effect.is_empty() {
        if !empty_ok {
            errors.required(path, "");
        }
    } else if !EFFECTS.contains(&effect) {
        errors.not_supported(path, effect, EFFECTS);
    }
}

/// Checks a list of tolerations.
pub(crate) fn tolerations(tolerations: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (i, toleration) in tolerations.iter().enumerate() {
        let at = path.index(i);
        let key = toleration.text("key");
        let operator = toleration.text("operator");
        let value = toleration.text("value");
        if !key.is_empty() {
            let details = names::qualified_name(key);
            errors.declarative(|errors| errors.invalid_each(&at.child("key"), key, details));
        } else if operator != "Exists" {
            let detail = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            errors.invalid(&at.child("operator"), operator, detail);
        }
        let effect = toleration.text("effect");
        if toleration.has("tolerationSeconds") && effect != "NoExecute" {
            let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.invalid(&at.child("effect"), effect, detail);
        }
        match operator {
            "Equal" | "" => {
                errors.invalid_each(&at.child("operator"), value, names::label_value(value))
            }
            "Exists" if !value.is_empty() => {
                errors.invalid(
                    &at.child("operator"),
                    value,
                    "value must be empty when `operator` is 'Exists'",
                );
            }
            "Exists" => {}
            other => errors.not_supported(&at.child("operator"), other, &["Equal", "Exists"]),
        }
        taint_effect(effect, true, &at.child("effect"), errors);
    }
}

/// Checks topology spread constraints.
pub(super) fn spread(constraints: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut last = BTreeMap::new();
    for (i, it) in constraints.iter().enumerate() {
        last.insert((it.text("topologyKey"), it.text("whenUnsatisfiable")), i);
    }
    for (i, constraint) in constraints.iter().enumerate() {
        let at = path.index(i);
        let skew = constraint.int("maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.invalid(&at.child("maxSkew"), skew, "must be greater than zero");
        }
        let key = constraint.text("topologyKey");
        if key.is_empty() {
            errors.required(&at.child("topologyKey"), "can not be empty");
        }
        let action = constraint.text("whenUnsatisfiable");
        let actions = ["DoNotSchedule", "ScheduleAnyway"];
        if !actions.contains(&action) {
            errors.not_supported(&at.child("whenUnsatisfiable"), action, &actions);
        }
        if last.get(&(key, action)) != Some(&i) {
            errors.duplicate(
                &at.child("{topologyKey, whenUnsatisfiable}"),
                format!("{{{key}, {action}}}"),
            );
        }
        min_domains(constraint, action, &at.child("minDomains"), errors);
        for policy in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            if let Some(text) = constraint.opt_text(policy) {
                errors.one_of(&at.child(policy), text, &["Honor", "Ignore"]);
            }
        }
        validate_label_selector(
            constraint.at("labelSelector"),
            &at.child("labelSelector"),
            errors,
        );
        label_keys(constraint, &at, errors);
    }
}

fn min_domains(constraint: &Value, action: &str, path: &Path<'_>, errors: &mut Errors) {
    let Some(domains) = constraint.int("minDomains") else {
        return;
    };
    if domains <= 0 {
        errors.invalid(path, domains, "must be greater than zero");
    }
    if action != "DoNotSchedule" {
        let detail =
            format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}");
        errors.invalid(path, domains, detail);
    }
}

/// Checks scheduling gates.
pub(super) fn gates(gates: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (i, gate) in gates.iter().enumerate() {
        let at = path.index(i);
        let name = gate.text("name");
        errors.invalid_each(&at, name, names::qualified_name(name));
        if !seen.insert(name) {
            errors.duplicate(&at, name);
        }
    }
}

/// Validates a pod's `spec.schedulingGroup`, which refers to a PodGroup. `path` is the field path of the pod's spec.
pub(super) fn group(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(group) = spec.opt("schedulingGroup") else {
        return;
    };
    let at = path.child("schedulingGroup");
    let at = at.child("podGroupName");
    match group.opt_text("podGroupName") {
        Some(name) => errors.invalid_each(&at, name, names::subdomain(name, false)),
        None => errors.invalid(&at, &Value::Null, "must specify one of: `podGroupName`"),
    }
}

/// Checks readiness gates.
pub(super) fn readiness_gates(gates: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (i, gate) in gates.iter().enumerate() {
        let at = path.index(i);
        let kind = gate.text("conditionType");
        errors.invalid_each(
            &at.child("conditionType"),
            kind,
            names::qualified_name(kind),
        );
    }
}
