//! The default `HTTP1` for the `protocol` of a pod's HTTP probes and hooks. Pod templates do not get this default,
//! because it would roll out every workload.
//!
//! Invariant: a pod that was stored without the default never gains it, so its spec and its generation stay the same.

use corten_json::Value;

use crate::features::Feature;
use crate::json::{Get, by_name, default_absent, items_at, remove};
use crate::level::ApiLevel;

const FIELD: &str = "protocol";
const HTTP1: &str = "HTTP1";

/// The JSON pointers to the HTTP actions of a container.
const ACTIONS: [&str; 5] = [
    "/livenessProbe/httpGet",
    "/readinessProbe/httpGet",
    "/startupProbe/httpGet",
    "/lifecycle/postStart/httpGet",
    "/lifecycle/preStop/httpGet",
];

/// Defaults the protocol of each HTTP action of the pod `new`. If the stored pod `old` has the same action without a
/// protocol, `HTTP1` is removed instead, since it means the same. `old` is null for a new pod.
pub(super) fn default(new: &mut Value, old: &Value, level: ApiLevel) {
    if new.at("spec") == old.at("spec") {
        return;
    }
    let Some(spec) = new.get_mut("spec") else {
        return;
    };
    let is_on = Feature::H2CContainerProbe.is_on(level);
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        let stored_containers = by_name(old.at("spec").list(list));
        for container in items_at(spec, list) {
            let stored = stored_containers.get(container.text("name")).copied();
            for pointer in ACTIONS {
                let Some(action) = container.pointer_mut(pointer) else {
                    continue;
                };
                match stored.and_then(|stored| stored.pointer(pointer)) {
                    Some(before) if !before.has(FIELD) => {
                        if action.text(FIELD) == HTTP1 {
                            remove(action, FIELD);
                        }
                    }
                    None if !is_on => {}
                    _ => default_absent(action, FIELD, HTTP1),
                }
            }
        }
    }
}
