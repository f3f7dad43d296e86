//! Applies LimitRanges to pods and claims: default requests and limits, minimums, maximums and ratios.
//!
//! Messages and comparisons match upstream's LimitRanger admission plugin
//! (`plugin/pkg/admission/limitranger/admission.go`).

use corten_json::{Value, json};

use crate::json::{Get, by_name, items_at, object_at};
use crate::messages::limit_range::{Bound, Ratio, Side};
use crate::quantity::Quantity;
use crate::rules::json::spec_resources;
use crate::rules::quota::{Quantities, quantities};
use crate::rules::resources::{Field, desired};

/// The pod annotation that records which defaults from a LimitRange were applied.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// Sets a LimitRange's default requests and limits on the containers that omit them.
pub fn apply_defaults(range: &Value, pod: &mut Value) {
    let mut requests = Quantities::new();
    let mut limits = Quantities::new();
    for item in range.at("spec").list("limits") {
        if item.text("type") == "Container" {
            requests.extend(quantities(item.at("defaultRequest")));
            limits.extend(quantities(item.at("default")));
        }
    }
    let mut changes = Vec::new();
    let Some(spec) = object_at(pod, "spec") else {
        return;
    };
    for (list, what) in [
        ("containers", "container"),
        ("initContainers", "init container"),
    ] {
        for container in items_at(spec, list) {
            let name = container.text("name").to_owned();
            for (which, noun, defaults) in [
                ("requests", "request", &requests),
                ("limits", "limit", &limits),
            ] {
                let set = fill(container, which, defaults);
                if !set.is_empty() {
                    changes.push(format!("{} {noun} for {what} {name}", set.join(", ")));
                }
            }
        }
    }
    if changes.is_empty() {
        return;
    }
    if let Some(annotations) =
        object_at(pod, "metadata").and_then(|metadata| object_at(metadata, "annotations"))
    {
        annotations[ANNOTATION] = json!(format!("LimitRanger plugin set: {}", changes.join("; ")));
    }
}

/// Adds a LimitRange's `defaults` to a container's `requests` or `limits`, whichever `which` names, for the resources
/// that the container omits. Returns the names of those resources.
fn fill(container: &mut Value, which: &str, defaults: &Quantities) -> Vec<String> {
    if defaults.is_empty() {
        return Vec::new();
    }
    let list = object_at(container, "resources").and_then(|resources| object_at(resources, which));
    let Some(list) = list.and_then(Value::as_object_mut) else {
        return Vec::new();
    };
    let mut set = Vec::new();
    for (name, quantity) in defaults {
        if !list.contains_key(name) {
            list.insert(name.clone(), quantity.to_string().into());
            set.push(name.clone());
        }
    }
    set
}

/// The requests and limits of a container, or the totals of a pod.
struct Amounts {
    requests: Quantities,
    limits: Quantities,
}

impl Amounts {
    fn of_container(container: &Value) -> Self {
        let resources = container.at("resources");
        Self {
            requests: quantities(resources.at("requests")),
            limits: quantities(resources.at("limits")),
        }
    }

    fn of_pod(pod: &Value) -> Self {
        let spec = spec_resources(pod.at("spec"));
        let of = |field| -> Quantities {
            let totals = desired(&spec, field).into_iter();
            totals
                .map(|(name, total)| (name.to_owned(), total))
                .collect()
        };
        Self {
            requests: of(Field::Requests),
            limits: of(Field::Limits),
        }
    }

    /// The constraints in the field `which` of a LimitRange's `item` that these amounts must meet. An update that
    /// leaves the request and the limit of a resource as they are in `old` is exempt from that resource's constraints.
    fn constraints(&self, old: Option<&Self>, item: &Value, which: &str) -> Quantities {
        let mut constraints = quantities(item.at(which));
        if let Some(old) = old {
            constraints.retain(|name, _| {
                self.requests.get(name) != old.requests.get(name)
                    || self.limits.get(name) != old.limits.get(name)
            });
        }
        constraints
    }
}

/// One message for each constraint of the LimitRange that a pod or claim violates. For an update, `old` is the stored
/// object, and only the resources that change are checked.
pub fn violations(
    range: &Value,
    resource: &str,
    object: &Value,
    old: Option<&Value>,
) -> Vec<String> {
    let mut violations = Vec::new();
    let old_spec = old.map_or(&Value::Null, |old| old.at("spec"));
    let spec = object.at("spec");
    for item in range.at("spec").list("limits") {
        match (resource, item.text("type")) {
            ("pods", "Container") => {
                for list in ["containers", "initContainers"] {
                    let stored = by_name(old_spec.list(list));
                    for container in spec.list(list) {
                        let before = stored.get(container.text("name")).copied();
                        let before = before.map(Amounts::of_container);
                        let amounts = Amounts::of_container(container);
                        check(item, &amounts, before.as_ref(), &mut violations);
                    }
                }
            }
            ("pods", "Pod") => {
                let before = old.map(Amounts::of_pod);
                let amounts = Amounts::of_pod(object);
                check(item, &amounts, before.as_ref(), &mut violations);
            }
            ("persistentvolumeclaims", "PersistentVolumeClaim") => {
                let requests = |spec: &Value| quantities(spec.at("resources").at("requests"));
                check_claim(item, &requests(spec), &requests(old_spec), &mut violations);
            }
            _ => {}
        }
    }
    violations
}

fn check(item: &Value, amounts: &Amounts, old: Option<&Amounts>, violations: &mut Vec<String>) {
    let Amounts { requests, limits } = amounts;
    let kind = item.text("type");
    for (name, threshold) in amounts.constraints(old, item, "min") {
        let message = Bound {
            side: Side::Minimum,
            resource: &name,
            scope: kind,
            threshold,
        };
        let request = requests.get(&name);
        let limit = limits.get(&name);
        violations.extend(match (request, limit) {
            (None, _) => Some(format!("{message}.  No request is specified")),
            (Some(request), _) if *request < threshold => {
                Some(format!("{message}, but request is {request}"))
            }
            (_, Some(limit)) if *limit < threshold => {
                Some(format!("{message}, but limit is {limit}"))
            }
            _ => None,
        });
    }
    for (name, threshold) in amounts.constraints(old, item, "max") {
        let message = Bound {
            side: Side::Maximum,
            resource: &name,
            scope: kind,
            threshold,
        };
        let request = requests.get(&name);
        let limit = limits.get(&name);
        violations.extend(match (request, limit) {
            (_, None) => Some(format!("{message}.  No limit is specified")),
            (_, Some(limit)) if *limit > threshold => {
                Some(format!("{message}, but limit is {limit}"))
            }
            (Some(request), _) if *request > threshold => {
                Some(format!("{message}, but request is {request}"))
            }
            _ => None,
        });
    }
    for (name, threshold) in amounts.constraints(old, item, "maxLimitRequestRatio") {
        let message = Ratio {
            resource: &name,
            scope: kind,
            threshold,
        };
        let some = |quantities: &Quantities| {
            quantities
                .get(&name)
                .copied()
                .filter(|quantity| !quantity.is_zero())
        };
        violations.extend(match (some(requests), some(limits)) {
            (None, _) => Some(format!(
                "{message}, but no request is specified or request is 0"
            )),
            (_, None) => Some(format!(
                "{message}, but no limit is specified or limit is 0"
            )),
            (Some(request), Some(limit)) => {
                let ratio = limit.as_f64() / request.as_f64();
                limit
                    .exceeds_product(request, threshold)
                    .then(|| format!("{message}, but provided ratio is {ratio:.6}"))
            }
        });
    }
}

/// Checks a PersistentVolumeClaim's requests against the `min` and `max` of a LimitRange item. A claim has no limits to
/// check. A request that is equal to the stored one in `old` passes.
fn check_claim(
    item: &Value,
    requests: &Quantities,
    old: &Quantities,
    violations: &mut Vec<String>,
) {
    let kind = item.text("type");
    let beyond = |which: &str, side: Side, exceeds: &dyn Fn(Quantity, Quantity) -> bool| {
        let mut violations = Vec::new();
        for (name, threshold) in quantities(item.at(which)) {
            let message = Bound {
                side,
                resource: &name,
                scope: kind,
                threshold,
            };
            match requests.get(&name) {
                None => violations.push(format!("{message}.  No request is specified")),
                Some(request)
                    if old.get(&name) != Some(request) && exceeds(*request, threshold) =>
                {
                    violations.push(format!("{message}, but request is {request}"));
                }
                Some(_) => {}
            }
        }
        violations
    };
    violations.extend(beyond("min", Side::Minimum, &|request, threshold| {
        request < threshold
    }));
    violations.extend(beyond("max", Side::Maximum, &|request, threshold| {
        request > threshold
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(requests: Value, limits: Value) -> Value {
        json!({"metadata": {"name": "p"}, "spec": {
            "containers": [{"name": "c", "resources": {"requests": requests, "limits": limits}}],
            "initContainers": [{"name": "i"}],
        }})
    }

    fn range(items: Value) -> Value {
        json!({"metadata": {"name": "r"}, "spec": {"limits": items}})
    }

    #[test]
    fn omitted_resources_get_the_defaults() {
        let range = range(
            json!([{"type": "Container", "default": {"cpu": "1", "memory": "1Gi"}, "defaultRequest": {"cpu": "100m"}}]),
        );
        let mut object = pod(json!({"cpu": "50m"}), json!({"memory": "2Gi"}));
        apply_defaults(&range, &mut object);
        let spec = &object["spec"];
        assert_eq!(
            spec["containers"][0]["resources"],
            json!({"requests": {"cpu": "50m"}, "limits": {"memory": "2Gi", "cpu": "1"}})
        );
        assert_eq!(
            spec["initContainers"][0]["resources"],
            json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "1", "memory": "1Gi"}})
        );
        assert_eq!(
            object["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu limit for container c; cpu request for init container i; cpu, memory limit for init container i"
        );
    }

    #[test]
    fn a_resize_is_checked_only_for_the_resources_that_it_changes() {
        let limited =
            |cpu: &str, memory: &str| pod(json!({}), json!({"cpu": cpu, "memory": memory}));
        let old = limited("4", "1Gi");
        for scope in ["Container", "Pod"] {
            let range = range(json!([{"type": scope, "max": {"cpu": "2"}}]));
            let count = |new: Value| violations(&range, "pods", &new, Some(&old)).len();
            assert_eq!(count(limited("4", "2Gi")), 0, "{scope}");
            assert_eq!(count(limited("3", "1Gi")), 1, "{scope}");
        }
    }

    #[test]
    fn the_ratio_of_limit_to_request_is_compared_exactly() {
        let range = range(json!([{"type": "Pod", "maxLimitRequestRatio": {"cpu": "3"}}]));
        for (limit, expected) in [("2100m", 0), ("2101m", 1)] {
            let object = pod(json!({"cpu": "700m"}), json!({"cpu": limit}));
            assert_eq!(violations(&range, "pods", &object, None).len(), expected);
        }
    }

    #[test]
    fn violations_name_the_constraint() {
        let mut object = pod(json!({"cpu": "10m"}), json!({"cpu": "4"}));
        object["spec"]["initContainers"] = json!([]);
        let of = |item: Value| violations(&range(json!([item])), "pods", &object, None);
        assert_eq!(
            of(json!({"type": "Container", "min": {"cpu": "50m"}})),
            ["minimum cpu usage per Container is 50m, but request is 10m"]
        );
        assert_eq!(
            of(json!({"type": "Pod", "max": {"cpu": "2", "memory": "1Gi"}})),
            [
                "maximum cpu usage per Pod is 2, but limit is 4",
                "maximum memory usage per Pod is 1Gi.  No limit is specified"
            ]
        );
        assert_eq!(
            of(json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "3"}})),
            ["cpu max limit to request ratio per Container is 3, but provided ratio is 400.000000"]
        );
        let claim = json!({"spec": {"resources": {"requests": {"storage": "3Gi"}}}});
        let bounds = range(
            json!([{"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}}]),
        );
        assert_eq!(
            violations(&bounds, "persistentvolumeclaims", &claim, None),
            ["maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"]
        );
    }
}
