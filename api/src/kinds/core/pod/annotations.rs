//! Pod annotations that the API server validates: legacy forms of fields, hints for controllers, and the mirror pod
//! marker.

use corten_json::{Value, json};

use crate::field::{Errors, Path};
use crate::json::{Get, items_at, set};
use crate::kinds::core::volume_source::validate_no_backsteps;
use crate::rules::keys::{MIRROR_POD, POD_DELETION_COST};

const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_FIELD: &str = "seccompProfile";
const APP_ARMOR_FIELD: &str = "appArmorProfile";

const AT: Path<'static> = Path::new("metadata.annotations");

/// The longest name of an AppArmor profile that the field accepts, in bytes: Linux's `PATH_MAX` without the final NUL.
const PROFILE_BYTES_MAX: usize = 4095;

/// Converts each container's deprecated AppArmor annotation into its `securityContext.appArmorProfile` field, so that
/// policies and node agents need to read only the field (KEP-24). A container is skipped if it already has that field,
/// or if the pod-level field names the same profile.
pub(super) fn copy_app_armor_to_fields(pod: &mut Value) {
    let annotations = pod.at("metadata").at("annotations").clone();
    let Some(spec) = pod.get_mut("spec").filter(|_| !annotations.is_null()) else {
        return;
    };
    if spec.at("os").text("name") == "windows" {
        return;
    }
    let pod_profile = spec.at("securityContext").at(APP_ARMOR_FIELD).clone();
    for list in ["initContainers", "containers"] {
        for container in items_at(spec, list) {
            let key = format!("{APP_ARMOR}{}", container.text("name"));
            if let Some(profile) = app_armor_field(annotations.text(&key))
                && profile != pod_profile
                && !container.at("securityContext").has(APP_ARMOR_FIELD)
            {
                let mut context = container
                    .opt("securityContext")
                    .map_or_else(|| json!({}), Value::clone);
                set(&mut context, APP_ARMOR_FIELD, profile);
                set(container, "securityContext", context);
            }
        }
    }
}

/// Converts the value of an AppArmor annotation into the equivalent `appArmorProfile` field. `None` if the value has no
/// valid equivalent.
pub(super) fn app_armor_field(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        _ => {
            let name = annotation.strip_prefix("localhost/")?;
            let is_valid = (1..=PROFILE_BYTES_MAX).contains(&name.len()) && name.trim() == name;
            is_valid.then(|| json!({"type": "Localhost", "localhostProfile": name}))
        }
    }
}

/// Checks a new pod's annotations.
pub(super) fn validate_new(pod: &Value, errors: &mut Errors) {
    let annotations = pod.at("metadata").at("annotations");
    if annotations.has(MIRROR_POD) && pod.at("spec").is_empty_at("nodeName") {
        let detail = "must set spec.nodeName if mirror pod annotation is set";
        errors.invalid(&AT.key(MIRROR_POD), annotations.at(MIRROR_POD), detail);
    }
    validate(pod, errors);
    profiles_agree(annotations, pod.at("spec"), errors);
}

/// Checks that a seccomp or AppArmor profile that a pod gives both as an annotation and as a field is the same in both.
fn profiles_agree(annotations: &Value, spec: &Value, errors: &mut Errors) {
    let path = Path::new("spec");
    let shared = spec.at("securityContext");
    if let Some(annotation) = annotations.opt_text(SECCOMP_POD) {
        agrees(annotation, shared, SECCOMP_FIELD, &path, errors);
    }
    for key in ["initContainers", "containers"] {
        let list = path.child(key);
        for (i, container) in spec.list(key).iter().enumerate() {
            let name = container.text("name");
            let own = container.at("securityContext");
            let at = list.index(i);
            if let Some(annotation) = annotations.opt_text(&format!("{SECCOMP_CONTAINER}{name}")) {
                agrees(annotation, own, SECCOMP_FIELD, &at, errors);
            }
            if let Some(annotation) = annotations.opt_text(&format!("{APP_ARMOR}{name}")) {
                // An AppArmor annotation that names a profile overrides the pod-level `appArmorProfile`, as the
                // container's own field would. So only an annotation that names no profile is compared with the
                // pod-level field.
                let inherits = !own.has(APP_ARMOR_FIELD) && matches!(annotation, "" | "localhost/");
                let context = if inherits { shared } else { own };
                agrees(annotation, context, APP_ARMOR_FIELD, &at, errors);
            }
        }
    }
}

/// Rejects a seccomp or AppArmor annotation that disagrees with the profile in `field` of the security context
/// `context`. `owner` is the path of the pod spec or container, for the error.
fn agrees(annotation: &str, context: &Value, field: &str, owner: &Path<'_>, errors: &mut Errors) {
    let profile = context.at(field);
    let is_seccomp = field == SECCOMP_FIELD;
    let local = annotation.strip_prefix("localhost/");
    let same_type = match profile.text("type") {
        "Unconfined" => annotation == "unconfined",
        "RuntimeDefault" => {
            annotation == "runtime/default" || (is_seccomp && annotation == "docker/default")
        }
        "Localhost" => local.is_some(),
        "OCI" if is_seccomp => false,
        _ => return,
    };
    let (key, noun) = if !same_type {
        ("type", "type")
    } else if local.is_some() && local != profile.opt_text("localhostProfile") {
        ("localhostProfile", "profile")
    } else {
        return;
    };
    let module = if is_seccomp { "seccomp" } else { "apparmor" };
    let at = owner.child("securityContext");
    let at = at.child(field);
    errors.forbidden(
        &at.child(key),
        format!("{module} {noun} in annotation and field must match"),
    );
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

/// Validates changes to a pod's annotations, through any subresource. The mirror pod annotation is immutable because
/// node authorization depends on it. AppArmor annotations are immutable because they are applied when a container is
/// created.
pub(super) fn validate_change(new: &Value, old: &Value, errors: &mut Errors) {
    let of = |pod: &Value| pod.at("metadata").at("annotations").clone();
    let new_ones = of(new);
    let old_ones = of(old);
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
