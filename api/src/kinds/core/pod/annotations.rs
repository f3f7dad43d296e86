//! Pod annotations that the API server validates: legacy forms of fields, hints for controllers, and the mirror pod
//! marker.

use corten_json::Value;

use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::core::volume_source::validate_no_backsteps;
use crate::rules::keys::{MIRROR_POD, POD_DELETION_COST};

const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

const AT: Path<'static> = Path::new("metadata.annotations");

/// Checks a new pod's annotations.
pub(super) fn validate_new(pod: &Value, errors: &mut Errors) {
    let annotations = pod.at("metadata").at("annotations");
    if annotations.has(MIRROR_POD) && pod.at("spec").is_empty_at("nodeName") {
        let detail = "must set spec.nodeName if mirror pod annotation is set";
        errors.invalid(&AT.key(MIRROR_POD), annotations.at(MIRROR_POD), detail);
    }
    validate(pod, errors);
}

fn validate(pod: &Value, errors: &mut Errors) {
    for (key, value) in pod.at("metadata").entries("annotations") {
        let value = value.as_str().unwrap_or("");
        if key == POD_DELETION_COST {
            if value.starts_with('+') || value.parse::<i32>().is_err() {
                errors.invalid(&AT.key(key), value, "must be a 32bit integer");
            }
        } else if key == SECCOMP_POD || key.starts_with(SECCOMP_CONTAINER) {
            seccomp(value, &AT.child(key), errors);
        } else if let Some(container) = key.strip_prefix(APP_ARMOR) {
            app_armor(pod, container, value, &AT.key(key), errors);
        }
    }
}

fn seccomp(profile: &str, path: &Path<'_>, errors: &mut Errors) {
    match profile.strip_prefix("localhost/") {
        Some(place) if place.starts_with('/') => {
            errors.invalid(path, place, "must be a relative path");
        }
        Some(place) => validate_no_backsteps(place, path, errors),
        None if matches!(profile, "runtime/default" | "docker/default" | "unconfined") => {}
        None => errors.invalid(path, profile, "must be a valid seccomp profile"),
    }
}

fn app_armor(pod: &Value, container: &str, profile: &str, path: &Path<'_>, errors: &mut Errors) {
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let mut all = lists.iter().flat_map(|list| pod.at("spec").list(list));
    if !all.any(|known| known.text("name") == container) {
        errors.invalid(path, container, "container not found");
    }
    let known = matches!(profile, "" | "runtime/default" | "unconfined");
    if !known && !profile.starts_with("localhost/") {
        let detail = format!("invalid AppArmor profile name: {profile:?}");
        errors.invalid(path, profile, detail);
    }
}

/// Validates annotation changes through any subresource. The mirror marker is immutable because node authorization
/// depends on it; security profiles are, because they are applied at container creation.
pub(super) fn validate_change(new: &Value, old: &Value, errors: &mut Errors) {
    let of = |pod: &Value| pod.at("metadata").at("annotations").clone();
    let (new_ones, old_ones) = (of(new), of(old));
    let mut forbid = |key: &str, what: &str| {
        let whose = match key {
            MIRROR_POD => "mirror pod annotation",
            key if key.starts_with(APP_ARMOR) => "AppArmor annotations",
            _ => return,
        };
        errors.forbidden(&AT.key(key), format!("may not {what} {whose}"));
    };
    for (key, value) in old_ones.as_object().into_iter().flatten() {
        if new_ones.at(key) != value {
            forbid(key, "remove or update");
        }
    }
    for (key, _) in new_ones.as_object().into_iter().flatten() {
        if !old_ones.has(key) {
            forbid(key, "add");
        }
    }
    validate(new, errors);
}
