//! Validation of pod updates. An update may change images and the active deadline, add tolerations, remove scheduling
//! gates, and set a negative grace period to one second. The rest of the spec is immutable.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use corten_json::{Value, json};

use super::annotations;
use super::validate::{INT32_MAX, changed_spec};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, by_name, differences, items_at, keep, set};
use crate::rules::json::may_restart_all;
use crate::rules::keys::MIRROR_POD;
use crate::schema::same_field;
use crate::strategy::legacy_addresses::validate_status_ip;
use crate::validation::names;

const CHANGEABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,\
    `spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be \
    set to 1 if it was previously negative),`spec.schedulingGates` (only deletions of existing scheduling gates),\
    `spec.nodeSelector` (only additions, and only while the pod has scheduling gates),`spec.affinity.nodeAffinity` \
    (only while the pod has scheduling gates)";

/// Validates an update of a pod that does not go through a subresource.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    changed_spec(new.at("spec"), old.at("spec"), errors);
    annotations::validate_change(new, old, errors);
    let new = new.at("spec");
    let old = old.at("spec");
    let path = Path::new("spec");
    for key in ["containers", "initContainers"] {
        if !images(new.list(key), old.list(key), &path.child(key), errors) {
            return;
        }
    }
    if !active_deadline(new, old, &path.child("activeDeadlineSeconds"), errors) {
        return;
    }
    added_tolerations(new, old, &path.child("tolerations"), errors);
    removed_gates(new, old, &path.child("schedulingGates"), errors);
    if new == old {
        return;
    }
    let mut masked = mask(new, old);
    if !old.is_empty_at("schedulingGates") {
        narrowed_only(&mut masked, old, &path, errors);
    }
    if !same_field(("core.v1.Pod", "spec"), &masked, old) {
        let changed = differences("spec", &masked, old);
        errors.forbidden(
            &path,
            format!("pod updates may not change fields other than {CHANGEABLE}\n{changed}"),
        );
    }
}

fn images(new: &[Value], old: &[Value], path: &Path<'_>, errors: &mut Errors) -> bool {
    if new.len() != old.len() {
        errors.forbidden(path, "pod updates may not add or remove containers");
        return false;
    }
    for (i, container) in new.iter().enumerate() {
        let at = path.index(i);
        let image = container.text("image");
        if image.is_empty() {
            errors.required(&at.child("image"), "");
        } else if image.trim() != image {
            errors.invalid(
                &at.child("image"),
                image,
                "must not have leading or trailing whitespace",
            );
        }
    }
    true
}

fn active_deadline(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) -> bool {
    let before = old.int("activeDeadlineSeconds");
    match new.int("activeDeadlineSeconds") {
        Some(seconds) if !(0..=INT32_MAX).contains(&seconds) => {
            errors.invalid(
                path,
                seconds,
                format!("must be between 0 and {INT32_MAX}, inclusive"),
            );
            false
        }
        Some(seconds) if before.is_some_and(|before| before < seconds) => {
            errors.invalid(
                path,
                seconds,
                "must be less than or equal to previous value",
            );
            false
        }
        None if before.is_some() => {
            errors.invalid(
                path,
                &Value::Null,
                "must not update from a positive integer to nil value",
            );
            true
        }
        _ => true,
    }
}

fn added_tolerations(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    fn timeless(toleration: &Value) -> [&str; 4] {
        ["key", "operator", "value", "effect"].map(|key| toleration.text(key))
    }
    let new = new.list("tolerations");
    let old = old.list("tolerations");
    if new == old {
        return;
    }
    let kept = BTreeSet::from_iter(new.iter().map(timeless));
    if !old.iter().all(|before| kept.contains(&timeless(before))) {
        errors.forbidden(
            path,
            "existing toleration can not be modified except its tolerationSeconds",
        );
    }
}

fn removed_gates(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let before = by_name(old.list("schedulingGates"));
    for (i, gate) in new.list("schedulingGates").iter().enumerate() {
        let name = gate.text("name");
        if !before.contains_key(name) {
            let detail =
                format!("only deletion is allowed, but found new scheduling gate '{name}'");
            errors.forbidden(&path.index(i).child("name"), detail);
        }
    }
}

/// A copy of the pod spec `new` with its mutable fields reset to their values in `old`. Any remaining difference is a
/// forbidden change.
fn mask(new: &Value, old: &Value) -> Value {
    let mut masked = new.clone();
    for key in ["containers", "initContainers"] {
        for (container, before) in items_at(&mut masked, key).zip(old.list(key)) {
            keep(container, before, "image");
        }
    }
    for key in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        keep(&mut masked, old, key);
    }
    let grace = "terminationGracePeriodSeconds";
    if old.int(grace).is_some_and(|seconds| seconds < 0) && new.int(grace) == Some(1) {
        keep(&mut masked, old, grace);
    }
    masked
}

/// Checks that an update of a pod with scheduling gates only narrows its node selector and node affinity. Then resets
/// those fields in the spec `masked` to their old values, so that the immutability check passes.
fn narrowed_only(masked: &mut Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let selector = masked.at("nodeSelector");
    let kept = |(key, value): (&str, &Value)| selector.at(key) == value;
    if !old.entries("nodeSelector").all(kept) {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid(&path.child("nodeSelector"), selector, detail);
    }
    keep(masked, old, "nodeSelector");
    let of = |spec: &Value| spec.at("affinity").at("nodeAffinity").clone();
    let affinity = of(masked);
    let before = of(old);
    if same_field(("core.v1.Affinity", "nodeAffinity"), &affinity, &before) {
        return;
    }
    let at = path.child("affinity");
    narrowed_terms(&affinity, &before, &at.child("nodeAffinity"), errors);
    let mut rest = masked.opt("affinity").cloned().unwrap_or_else(|| json!({}));
    keep(&mut rest, old.at("affinity"), "nodeAffinity");
    if old.has("affinity") || rest != json!({}) {
        set(masked, "affinity", rest);
    } else {
        keep(masked, old, "affinity");
    }
}

fn narrowed_terms(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    let new = new.at(REQUIRED);
    let old = old.at(REQUIRED);
    let terms = new.list("nodeSelectorTerms");
    let before = old.list("nodeSelectorTerms");
    let at = path.child(REQUIRED);
    let at = at.child("nodeSelectorTerms");
    if !before.is_empty() && before.len() != terms.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.invalid(&at, new.at("nodeSelectorTerms"), detail);
        return;
    }
    for (i, (term, before)) in terms.iter().zip(before).enumerate() {
        let kept = |key: &&str| {
            let now: HashSet<&Value> = term.list(key).iter().collect();
            before.list(key).iter().all(|it| now.contains(it))
        };
        if !["matchExpressions", "matchFields"].iter().all(kept) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.invalid(&at.index(i), term, detail);
        }
    }
}

/// Validates a write to a pod's `status` subresource.
pub(super) fn validate_status(new: &Value, old: &Value, errors: &mut Errors) {
    annotations::validate_change(new, old, errors);
    let path = Path::new("status");
    let status = new.at("status");
    let before = old.at("status");
    status_lists(new, &path, errors);
    changed_addresses(status, before, &path, errors);
    let node = status.text("nominatedNodeName");
    if !node.is_empty() && node != before.text("nominatedNodeName") {
        errors.invalid_each(
            &path.child("nominatedNodeName"),
            node,
            names::subdomain(node, false),
        );
    }
    if status.text("qosClass") != before.text("qosClass") && !before.is_empty_at("qosClass") {
        errors.invalid(
            &path.child("qosClass"),
            status.at("qosClass"),
            "field is immutable",
        );
    }
    stay_terminated(status, old, &path, errors);
}

/// Rejects a pod status that shows a container in another state after it has terminated and will not be restarted.
fn stay_terminated(status: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policy = old.at("spec").text("restartPolicy");
    if !matches!(policy, "Never" | "OnFailure") || may_restart_all(old.at("spec")) {
        return;
    }
    for (key, specs) in [
        ("containerStatuses", "containers"),
        ("initContainerStatuses", "initContainers"),
    ] {
        let at = path.child(key);
        let specs = by_name(old.at("spec").list(specs));
        let before = by_name(old.at("status").list(key));
        for (i, container) in status.list(key).iter().enumerate() {
            let name = container.text("name");
            let was = before.get(name).copied();
            let Some(ended) = was.and_then(|c| c.at("state").opt("terminated")) else {
                continue;
            };
            let stays = policy == "Never" || ended.int("exitCode").unwrap_or(0) == 0;
            let restarts = specs.get(name).is_some_and(|c| c.has("restartPolicy"));
            if stays && !restarts && !container.at("state").has("terminated") {
                let at = at.index(i);
                errors.forbidden(
                    &at.child("state"),
                    "may not be transitioned to non-terminated state",
                );
            }
        }
    }
}

/// Validates `podIPs` and `hostIPs` in a pod's status if the update changes them. Unchanged lists may stay even if they
/// are invalid, because Corten 0.1 stored any list.
fn changed_addresses(status: &Value, before: &Value, path: &Path<'_>, errors: &mut Errors) {
    let changed = |key: &str| status.at(key) != before.at(key);
    if let Some(first) = status.list("hostIPs").first().map(|it| it.text("ip"))
        && first != status.text("hostIP")
        && (changed("hostIP") || changed("hostIPs"))
    {
        let at = path.child("hostIPs");
        errors.invalid(&at.index(0).child("ip"), first, "must be equal to `hostIP`");
    }
    let is_ipv6 = |entry: &Value| {
        entry
            .text("ip")
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.to_canonical().is_ipv6())
    };
    for key in ["podIPs", "hostIPs"] {
        let is_one_per_family = match status.list(key) {
            [] | [_] => true,
            [first, second] => is_ipv6(first) != is_ipv6(second),
            _ => false,
        };
        if !is_one_per_family && changed(key) {
            let detail = "may specify no more than one IP for each IP family";
            errors.invalid(&path.child(key), status.at(key), detail);
        }
    }
}

fn status_lists(pod: &Value, path: &Path<'_>, errors: &mut Errors) {
    let status = pod.at("status");
    let at = path.child("conditions");
    for (i, condition) in status.list("conditions").iter().enumerate() {
        let kind = condition.text("type");
        errors.invalid_each(
            &at.index(i).child("Type"),
            kind,
            names::qualified_name(kind),
        );
    }
    for key in ["podIPs", "hostIPs"] {
        let at = path.child(key);
        for (i, ip) in status.list(key).iter().enumerate() {
            let ip = ip.text("ip");
            validate_status_ip(ip, &at.index(i), errors);
        }
    }
    super::device_status::validate(pod, path, errors);
    let at = path.child("resourceClaimStatuses");
    let claims = by_name(pod.at("spec").list("resourceClaims"));
    for (i, claim) in status.list("resourceClaimStatuses").iter().enumerate() {
        let name = claim.text("name");
        if !claims.contains_key(name) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errors.invalid(&at.index(i).child("name"), name, detail);
        }
    }
}

/// Validates a write to a pod's `ephemeralcontainers` subresource. Ephemeral containers may only be added.
pub(super) fn validate_ephemeral(new: &Value, old: &Value, errors: &mut Errors) {
    if old.at("metadata").at("annotations").has(MIRROR_POD) {
        // Upstream's error has an empty field path, which prints as `[]` (`pkg/apis/core/validation/validation.go`).
        errors.forbidden(
            &Path::new("[]"),
            "static pods do not support ephemeral containers",
        );
        return;
    }
    changed_spec(new.at("spec"), old.at("spec"), errors);
    super::validate::validate_devices_of_pod(new.at("spec"), &Path::new("spec"), errors);
    annotations::validate_change(new, old, errors);
    let path = Path::new("spec.ephemeralContainers");
    let after = by_name(new.at("spec").list("ephemeralContainers"));
    let same_container = |a: &Value, b: &Value| {
        let [a, b] = [a, b].map(|it| Value::Array(vec![it.clone()]));
        same_field(("core.v1.PodSpec", "ephemeralContainers"), &a, &b)
    };
    for container in old.at("spec").list("ephemeralContainers") {
        let name = container.text("name");
        match after.get(name).copied() {
            None => {
                errors.forbidden(
                    &path,
                    format!("existing ephemeral containers {name:?} may not be removed\n"),
                );
            }
            Some(found) if !same_container(found, container) => {
                errors.forbidden(
                    &path,
                    format!("existing ephemeral containers {name:?} may not be changed\n"),
                );
            }
            Some(_) => {}
        }
    }
    if Feature::EphemeralContainerNameValidation.is_on(errors.level()) {
        names_without_status(new.at("spec"), old, &path, errors);
    }
}

/// Refuses an added ephemeral container whose name still has a container status in the stored pod `old`. A name that
/// another container of `spec` has is reported as a duplicate elsewhere.
fn names_without_status(spec: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let lists = [
        "initContainerStatuses",
        "containerStatuses",
        "ephemeralContainerStatuses",
    ];
    let statuses = lists.map(|key| by_name(old.at("status").list(key)));
    let mut uses: HashMap<&str, usize> = HashMap::new();
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        for container in spec.list(key) {
            *uses.entry(container.text("name")).or_default() += 1;
        }
    }
    let stored = by_name(old.at("spec").list("ephemeralContainers"));
    for (i, container) in spec.list("ephemeralContainers").iter().enumerate() {
        let name = container.text("name");
        let has_status = statuses.iter().any(|list| list.contains_key(name));
        if has_status && !stored.contains_key(name) && uses.get(name) == Some(&1) {
            let detail = format!(
                "a status for container {name:?} is still present; the name may not be reused until the previous \
                 container's status is removed"
            );
            errors.forbidden(&path.index(i).child("name"), detail);
        }
    }
}
