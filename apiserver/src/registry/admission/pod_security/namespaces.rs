//! Pod Security's checks of a write of a Namespace: its labels must be valid, and the client is warned if the labels
//! have no effect or if existing pods violate the level that they now enforce.
//!
//! Invariant: existing pods never make the write fail. The warnings are worded as upstream words them
//! (`k8s.io/pod-security-admission/admission/admission.go`).

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use corten_api::json::Get;
use corten_api::meta;
use corten_api::status::Status;
use corten_json::Value;
use tokio::time::Instant;

use super::containers::Pod;
use super::policy::{Policy, Standard, label};
use super::{Review, Settings, evaluate};
use crate::registry::Registry;

/// The number of existing pods that are checked when a namespace gets a stricter Pod Security level.
///
/// Beyond this limit, or after one second, the remaining pods are not checked, and a warning says so.
const PODS_MAX: usize = 3000;
const TIMEOUT: Duration = Duration::from_secs(1);

/// Fails with 422 if a Namespace has invalid Pod Security labels. An update that leaves the invalid labels as they were
/// passes, so that such a Namespace can still be changed.
pub(super) fn validate(
    settings: &Settings,
    review: &Review<'_>,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let errors_of = |namespace: &Value| settings.defaults.with_labels(labels(namespace)).1;
    let errors = errors_of(new);
    if errors.is_empty() || old.is_some_and(|old| errors_of(old) == errors) {
        return Ok(());
    }
    let target = review.target;
    Err(Status::invalid(&target.group_kind(), &target.name, &errors))
}

/// Whether an update of a Namespace enforces a standard that its existing pods may not meet.
pub(super) fn is_tightened(settings: &Settings, new: &Value, old: &Value) -> bool {
    let now = policy(settings, new).enforce;
    let before = policy(settings, old).enforce;
    !now.is_privileged() && (now.version != before.version || now.level > before.level)
}

/// The warnings for the client that creates or updates the Namespace `new`.
pub(super) fn warnings(registry: &Registry, new: &Value, old: Option<&Value>) -> Vec<String> {
    let settings = &registry.admission.pod_security;
    let name = meta::name(new);
    if old.is_some_and(|old| !is_tightened(settings, new, old)) {
        Vec::new()
    } else if settings.exempt_namespaces.contains(name) {
        Vec::from_iter(ignored_labels(settings, new))
    } else if old.is_some() {
        existing_pods(registry, name, policy(settings, new).enforce)
    } else {
        Vec::new()
    }
}

/// The warning that the labels of an exempt namespace have no effect. `None` if they ask for nothing but the defaults.
fn ignored_labels(settings: &Settings, namespace: &Value) -> Option<String> {
    let policy = policy(settings, namespace);
    let in_force = |policy: Policy| {
        let modes = policy.modes();
        modes.map(|(_, standard)| (!standard.is_privileged()).then_some(standard))
    };
    if policy.is_privileged() || in_force(policy) == in_force(settings.defaults) {
        return None;
    }
    let has_label = |name: &str| label(labels(namespace), name).is_some();
    let mut ignored = Vec::new();
    for (mode, standard) in policy.modes() {
        if !standard.is_privileged() && (has_label(mode) || has_label(&format!("{mode}-version"))) {
            ignored.push(format!("{mode}={standard}"));
        }
    }
    Some(format!(
        "namespace {:?} is exempt from Pod Security, and the policy ({}) will be ignored",
        meta::name(namespace),
        ignored.join(", ")
    ))
}

/// The warnings about the pods in `namespace` that violate `standard`. Pods with the same violations share a warning.
fn existing_pods(registry: &Registry, namespace: &str, standard: Standard) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    let pods = pods_to_check(registry, namespace);
    let api_level = registry.caches().level();
    let mut names_by_reasons: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut checked = 0;
    for pod in pods.iter().take(PODS_MAX) {
        let violations = Pod::read(pod).map(|typed| evaluate(standard, &typed, api_level));
        let violations = violations.unwrap_or_default();
        let reasons = Vec::from_iter(violations.into_iter().map(|violation| violation.reason));
        if !reasons.is_empty() {
            let names = names_by_reasons.entry(reasons.join(", ")).or_default();
            names.push(meta::name(pod));
        }
        checked += 1;
        if Instant::now() >= deadline {
            break;
        }
    }
    let mut warnings = Vec::new();
    if checked < pods.len() {
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {checked} of {} existing pods",
            pods.len()
        ));
    }
    if !names_by_reasons.is_empty() {
        warnings.push(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\""
        ));
    }
    let groups = names_by_reasons.iter();
    let mut groups = Vec::from_iter(groups.map(|(reasons, names)| describe_group(names, reasons)));
    groups.sort();
    warnings.extend(groups);
    warnings
}

/// The pods of `namespace` that are not exempt. The second and later pods of a controller come last, so that each
/// workload is checked even if not all pods are.
fn pods_to_check(registry: &Registry, namespace: &str) -> Vec<Value> {
    let settings = &registry.admission.pod_security;
    let snapshot = registry.caches().builtin("", "pods").snapshot();
    let mut controllers = HashSet::new();
    let (mut first, replicas): (Vec<Value>, Vec<Value>) = snapshot
        .range(Some(namespace), None)
        .map(|item| item.value())
        .filter(|pod| !settings.exempts_runtime_class_of(pod))
        .partition(|pod| {
            meta::controller_of(pod).is_none_or(|owner| controllers.insert(owner.uid))
        });
    first.extend(replicas);
    first
}

fn describe_group(names: &[&str], reasons: &str) -> String {
    let first = names.iter().min().copied().unwrap_or_default();
    match names.len() {
        1 => format!("{first}: {reasons}"),
        2 => format!("{first} (and 1 other pod): {reasons}"),
        count => format!("{first} (and {} other pods): {reasons}", count - 1),
    }
}

fn policy(settings: &Settings, namespace: &Value) -> Policy {
    settings.defaults.with_labels(labels(namespace)).0
}

fn labels(namespace: &Value) -> &Value {
    namespace.at("metadata").at("labels")
}
