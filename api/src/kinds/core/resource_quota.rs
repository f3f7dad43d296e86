//! ResourceQuota: limits on a namespace's total resource usage and object counts.

use std::collections::BTreeSet;

use corten_json::{Value, json};
use jiff::Timestamp;

use crate::field::{Errors, Path};
use crate::json::{Get, set};
use crate::quantity::Quantity;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, KindProperties, ResourceDescriptor, Strategy, Subresource, duration,
};
use crate::validation::resources;

/// `resourcequotas` of v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "",
    version: "v1",
    kind: "ResourceQuota",
    list_kind: "ResourceQuotaList",
    resource: "resourcequotas",
    singular: "resourcequota",
    short_names: &["quota"],
    categories: &[],
    namespaced: true,
    storage_prefix: "resourcequotas",
    subresources: &[Subresource::status("ResourceQuota")],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Request", "What is used of what may be asked for."),
        Column::text("Limit", "What is used of what limits may sum up to."),
        Column::AGE,
    ],
    strategy: &ResourceQuota,
};

const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];
const CONFLICTS: [(&str, &str); 2] = [
    ("BestEffort", "NotBestEffort"),
    ("Terminating", "NotTerminating"),
];
const DISALLOWED_RESOURCE: &str = "unsupported scope applied to resource";

struct ResourceQuota;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    ..KindProperties::NAMESPACED
};

impl Strategy for ResourceQuota {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn init(&self, object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_spec(object.at("spec"), &Value::Null, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate_spec(new.at("spec"), old.at("spec"), errors);
        let scopes = BTreeSet::from_iter(listed_scopes(new.at("spec")));
        if scopes != BTreeSet::from_iter(listed_scopes(old.at("spec"))) {
            let shown = new.at("spec").at("scopes");
            errors.invalid(&Path::new("spec.scopes"), shown, "field is immutable");
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let path = Path::new("status");
        let status = new.at("status");
        // The quota controller copies `spec.hard` to `status.hard`, so a value that the spec has is valid there too.
        let hard = [old.at("status").at("hard"), old.at("spec").at("hard")];
        let used = old.at("status").at("used");
        let at = path.child("hard");
        validate_names(status.at("hard"), &hard, &at, errors);
        validate_quantities(status.at("hard"), &hard, &at, errors);
        let at = path.child("used");
        validate_names(status.at("used"), &[used, hard[0], hard[1]], &at, errors);
        validate_quantities(status.at("used"), &[used], &at, errors);
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let status = object.at("status");
        let mut requests = Vec::new();
        let mut limits = Vec::new();
        let mut hard: Vec<_> = status.entries("hard").collect();
        hard.sort_by(|a, b| a.0.cmp(b.0));
        for (name, hard) in hard {
            let used = status.at("used").opt_text(name).unwrap_or("0");
            let text = format!("{name}: {used}/{}", hard.as_str().unwrap_or_default());
            let column = if name.starts_with("limits.") {
                &mut limits
            } else {
                &mut requests
            };
            column.push(text);
        }
        vec![
            meta.text("name").into(),
            requests.join(", ").into(),
            limits.join(", ").into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }
}

/// Validates a quota's spec. `old` is the stored spec, or null for a new quota.
///
/// Release 0.2 accepted names and scopes that upstream refuses. An update may keep those that the stored spec has.
fn validate_spec(spec: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("spec");
    let at = path.child("hard");
    validate_names(spec.at("hard"), &[old.at("hard")], &at, errors);
    validate_quantities(spec.at("hard"), &[old.at("hard")], &at, errors);
    validate_scopes(spec, old, &path, errors);
    validate_selector(spec, old, &path, errors);
}

/// Validates the resource names in the map `quantities`, except those that one of the maps in `stored` has too.
fn validate_names(quantities: &Value, stored: &[&Value], path: &Path<'_>, errors: &mut Errors) {
    for (name, _) in quantities.as_object().into_iter().flatten() {
        let name = name.as_str();
        if !stored.iter().any(|old| old.has(name)) {
            resources::validate_quota_name(name, &path.key(name), errors);
        }
    }
}

/// Validates the values of the map `quantities`, except those that one of the maps in `stored` has for the same name.
fn validate_quantities(
    quantities: &Value,
    stored: &[&Value],
    path: &Path<'_>,
    errors: &mut Errors,
) {
    for (name, value) in quantities.as_object().into_iter().flatten() {
        let name = name.as_str();
        let Ok(quantity) = Quantity::from_json(value) else {
            continue;
        };
        let before = |old: &Value| Quantity::from_json(old.opt(name)?).ok();
        if !stored.iter().any(|old| before(old) == Some(quantity)) {
            resources::validate_quantity(name, quantity, &path.key(name), errors);
        }
    }
}

/// The scopes in a quota's `spec.scopes`.
fn listed_scopes(spec: &Value) -> Vec<&str> {
    spec.list("scopes")
        .iter()
        .filter_map(Value::as_str)
        .collect()
}

/// The scopes that the expressions of a quota's `spec.scopeSelector` name.
fn selected_scopes(spec: &Value) -> Vec<&str> {
    let expressions = spec.at("scopeSelector").list("matchExpressions");
    expressions
        .iter()
        .map(|expression| expression.text("scopeName"))
        .collect()
}

/// Whether a quota with the scope `scope` may limit the resource `name`. Only the standard names are restricted.
fn scope_allows(scope: &str, name: &str) -> bool {
    if !SCOPES.contains(&scope) || !resources::is_standard_for_quotas(name) {
        return true;
    }
    match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => matches!(name, "persistentvolumeclaims" | "requests.storage"),
        _ => matches!(
            name,
            "pods"
                | "cpu"
                | "memory"
                | "limits.cpu"
                | "limits.memory"
                | "requests.cpu"
                | "requests.memory"
        ),
    }
}

/// Counts the resources of `spec` that `scope` does not allow. A resource does not count if the stored spec `old` has
/// it too, and `scope` is among the stored `old_scopes`.
fn count_disallowed(scope: &str, spec: &Value, old: &Value, old_scopes: &[&str]) -> usize {
    let had_scope = old_scopes.contains(&scope);
    let is_stored = |name: &str| had_scope && old.at("hard").has(name);
    spec.entries("hard")
        .filter(|(name, _)| !scope_allows(scope, name) && !is_stored(name))
        .count()
}

/// Counts the pairs in `scopes` that exclude each other, without those that the stored `old_scopes` have too.
fn count_conflicts(scopes: &[&str], old_scopes: &[&str]) -> usize {
    let is_new = |(one, other): &(&str, &str)| {
        let has_both = |list: &[&str]| list.contains(one) && list.contains(other);
        has_both(scopes) && !has_both(old_scopes)
    };
    CONFLICTS.into_iter().filter(is_new).count()
}

fn validate_scopes(spec: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let scopes = listed_scopes(spec);
    let old_scopes = listed_scopes(old);
    let at = path.child("scopes");
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            errors.invalid(&at, spec.at("scopes"), "unsupported scope");
        }
        for _ in 0..count_disallowed(scope, spec, old, &old_scopes) {
            errors.invalid(&at, spec.at("scopes"), DISALLOWED_RESOURCE);
        }
    }
    for _ in 0..count_conflicts(&scopes, &old_scopes) {
        errors.invalid(&at, spec.at("scopes"), "conflicting scopes");
    }
}

fn validate_selector(spec: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("scopeSelector");
    let at = at.child("matchExpressions");
    let old_scopes = selected_scopes(old);
    let expressions = spec.at("scopeSelector").list("matchExpressions");
    // Upstream's error paths omit the index of the expression (`pkg/apis/core/validation/validation.go`).
    for expression in expressions {
        let scope = expression.text("scopeName");
        let is_supported = SCOPES.contains(&scope);
        if !is_supported {
            errors.invalid(&at.child("scopeName"), scope, "unsupported scope");
        }
        for _ in 0..count_disallowed(scope, spec, old, &old_scopes) {
            errors.invalid(&at, spec.at("scopeSelector"), DISALLOWED_RESOURCE);
        }
        let values = expression.list("values");
        let operator = expression.text("operator");
        let takes_values = matches!(scope, "PriorityClass" | "VolumeAttributesClass");
        if is_supported && !takes_values && operator != "Exists" {
            let detail = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
                          ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or \
                          ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.invalid(&at.child("operator"), operator, detail);
        }
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.required(&at.child("values"), detail);
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errors.invalid(&at.child("values"), expression.at("values"), detail);
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => errors.invalid(
                &at.child("operator"),
                operator,
                "not a valid selector operator",
            ),
        }
    }
    for _ in 0..count_conflicts(&selected_scopes(spec), &old_scopes) {
        // Upstream shows `spec.scopes` in this error, and not the selector.
        errors.invalid(&at, spec.at("scopes"), "conflicting scopes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::errors::testing::{create, update};

    fn quota(spec: Value) -> Value {
        json!({"metadata": {"name": "a", "namespace": "b"}, "spec": spec})
    }

    #[test]
    fn invalid_fields_are_reported() {
        let none: Vec<String> = vec![];
        let good = json!({"hard": {"pods": "5", "cpu": "1500m", "count/jobs.batch": "1", "requests.example.com/x": "3"}});
        assert_eq!(create(&ResourceQuota, quota(good)), none);
        let cases = [
            (
                json!({"hard": {"pods": "-1"}}),
                "spec.hard[pods]: Invalid value: \"-1\": must be greater than or equal to 0",
            ),
            (
                json!({"hard": {"pods": "500m"}}),
                "spec.hard[pods]: Invalid value: \"500m\": must be an integer",
            ),
            (
                json!({"hard": {"storage": "1"}}),
                "spec.hard[storage]: Invalid value: \"storage\": must be a standard resource for quota",
            ),
            (
                json!({"hard": {"pods": "1"}, "scopes": ["BestEffort", "NotBestEffort"]}),
                "spec.scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: conflicting scopes",
            ),
        ];
        for (spec, expected) in cases {
            assert_eq!(create(&ResourceQuota, quota(spec)), [expected]);
        }
        let scoped = |scopes: Value| quota(json!({"hard": {"pods": "1"}, "scopes": scopes}));
        let changed = update(
            &ResourceQuota,
            scoped(json!(["Terminating"])),
            scoped(json!(["NotTerminating"])),
        );
        assert_eq!(changed.len(), 1, "{changed:?}");
    }

    #[test]
    fn an_update_may_keep_an_invalid_quantity_but_not_change_it() {
        let of = |pods: &str| quota(json!({"hard": {"pods": pods}}));
        assert_eq!(update(&ResourceQuota, of("0.5"), of("500m")), [""; 0]);
        assert_eq!(update(&ResourceQuota, of("600m"), of("500m")).len(), 1);
    }

    fn selector(scopes: &[&str]) -> Value {
        let expression =
            |scope: &&str| json!({"scopeName": Value::from(*scope), "operator": "Exists"});
        json!({"matchExpressions": Value::Array(scopes.iter().map(expression).collect())})
    }

    #[test]
    fn what_only_release_0_2_accepted_is_refused_unless_it_is_stored() {
        let cases = [
            (json!({"hard": {"events": "1"}}), "for quota"),
            (json!({"hard": {"requests.tea": "1"}}), "for quota"),
            (
                json!({"hard": {"example.com/a": "500m"}}),
                "must be an integer",
            ),
            (
                json!({"hard": {"secrets": "1"}, "scopes": ["Terminating"]}),
                DISALLOWED_RESOURCE,
            ),
            (
                json!({"hard": {"pods": "1"}, "scopeSelector": selector(&["VolumeAttributesClass"])}),
                DISALLOWED_RESOURCE,
            ),
            (
                json!({"hard": {"pods": "1"}, "scopeSelector": selector(&["BestEffort", "NotBestEffort"])}),
                "conflicting scopes",
            ),
        ];
        for (spec, expected) in cases {
            let old = quota(spec);
            let found = create(&ResourceQuota, old.clone()).concat();
            assert!(found.ends_with(expected), "{found}");
            assert_eq!(update(&ResourceQuota, old.clone(), old.clone()), [""; 0]);
            let mut counted = old.clone();
            let hard = old.at("spec").at("hard");
            counted["status"] = json!({"hard": hard});
            let mut errors = Errors::new();
            ResourceQuota.validate_status(&counted, &old, &mut errors);
            assert!(errors.is_empty(), "{errors:?}");
        }
    }

    #[test]
    fn a_scope_restricts_only_standard_names_that_are_new() {
        let of = |hard: Value| quota(json!({"hard": hard, "scopes": ["BestEffort"]}));
        assert_eq!(
            create(&ResourceQuota, of(json!({"count/foo": "1"}))),
            [""; 0]
        );
        let old = of(json!({"cpu": "1"}));
        assert_eq!(
            update(&ResourceQuota, of(json!({"cpu": "2"})), old.clone()),
            [""; 0]
        );
        assert_eq!(
            update(&ResourceQuota, of(json!({"memory": "1"})), old).len(),
            1
        );
    }

    #[test]
    fn row() {
        let mut object = quota(json!({}));
        object["status"] = json!({"hard": {"pods": "5", "cpu": "2", "limits.cpu": "4"}, "used": {"pods": "1", "limits.cpu": "3"}});
        let row = ResourceQuota.row(&object, Timestamp::UNIX_EPOCH);
        assert_eq!(
            Value::Array(row),
            json!(["a", "cpu: 0/2, pods: 1/5", "limits.cpu: 3/4", "<unknown>"])
        );
    }
}
