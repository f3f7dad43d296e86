//! ResourceQuota: limits on a namespace's total resource usage and object counts.

use corten_json::{Value, json};
use jiff::Timestamp;

use crate::field::{Errors, Path};
use crate::json::{Get, set};
use crate::quantity::Quantity;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, KindProperties, ResourceDescriptor, Strategy, Subresource, duration, immutable,
};
use crate::validation::names;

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

/// The standard quota resource names.
const KNOWN: [&str; 23] = [
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
    "bindings",
    "endpoints",
    "events",
    "limitranges",
];
/// Resources whose quantities must be integers.
const WHOLE: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];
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
        let sorted = |object: &Value| {
            let mut scopes = object.at("spec").list("scopes").to_vec();
            scopes.sort_by_key(|scope| scope.as_str().unwrap_or_default().to_owned());
            Value::Array(scopes)
        };
        immutable(
            &sorted(new),
            &sorted(old),
            &Path::new("spec.scopes"),
            errors,
        );
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let path = Path::new("status");
        let status = new.at("status");
        // The quota controller copies `spec.hard` to `status.hard`, so a value that the spec has is valid there too.
        let stored = [old.at("status"), old.at("spec")];
        validate_quantities(status, "hard", &stored, &path, errors);
        validate_quantities(status, "used", &[old.at("status")], &path, errors);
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
fn validate_spec(spec: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("spec");
    validate_quantities(spec, "hard", &[old], &path, errors);
    validate_scopes(spec, &path, errors);
    validate_selector(spec, &path, errors);
}

/// Validates the map of quantities that `holder` has in the field `which`. A quantity is not checked if one of the
/// objects in `stored` has an equal one in the same place.
fn validate_quantities(
    holder: &Value,
    which: &str,
    stored: &[&Value],
    path: &Path<'_>,
    errors: &mut Errors,
) {
    for (name, value) in holder.entries(which) {
        let at = path.child(which);
        let at = at.key(name);
        errors.invalid_each(&at, name, names::qualified_name(name));
        if !name.contains('/') && !known(name) {
            errors.invalid(
                &at,
                name,
                "must be a standard resource type or fully qualified",
            );
        }
        let Ok(quantity) = Quantity::from_json(value) else {
            continue;
        };
        let before = |old: &Value| Quantity::from_json(old.at(which).at(name)).ok();
        if stored.iter().any(|old| before(old) == Some(quantity)) {
            continue;
        }
        if quantity.is_negative() {
            errors.invalid(&at, value, "must be greater than or equal to 0");
        } else if (WHOLE.contains(&name) || name.starts_with("count/")) && !quantity.is_integer() {
            errors.invalid(&at, value, "must be an integer");
        }
    }
}

fn known(name: &str) -> bool {
    KNOWN.contains(&name)
        || ["hugepages-", "requests.hugepages-", "requests."]
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

fn validate_scopes(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let scopes: Vec<&str> = spec
        .list("scopes")
        .iter()
        .filter_map(Value::as_str)
        .collect();
    let at = path.child("scopes");
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            errors.invalid(&at, spec.at("scopes"), "unsupported scope");
        }
        let applies_to =
            |name: &str| *scope != "BestEffort" || name == "pods" || name == "count/pods";
        if spec.entries("hard").any(|(name, _)| !applies_to(name)) {
            errors.invalid(
                &at,
                spec.at("scopes"),
                "unsupported scope applied to resource",
            );
        }
    }
    for (one, other) in CONFLICTS {
        if scopes.contains(&one) && scopes.contains(&other) {
            errors.invalid(&at, spec.at("scopes"), "conflicting scopes");
        }
    }
}

fn validate_selector(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("scopeSelector");
    let at = at.child("matchExpressions");
    let expressions = spec.at("scopeSelector").list("matchExpressions");
    // Upstream's error paths omit the index of the expression (`pkg/apis/core/validation/validation.go`).
    for expression in expressions {
        let scope = expression.text("scopeName");
        if !SCOPES.contains(&scope) {
            errors.invalid(&at.child("scopeName"), scope, "unsupported scope");
        }
        let values = expression.list("values");
        let operator = expression.text("operator");
        if !matches!(scope, "PriorityClass" | "VolumeAttributesClass") && operator != "Exists" {
            let detail = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, \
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
                json!({"hard": {"nonsense": "1"}}),
                "spec.hard[nonsense]: Invalid value: \"nonsense\": must be a standard resource type or fully qualified",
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
