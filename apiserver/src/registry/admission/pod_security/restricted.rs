//! The checks that the Pod Security level `restricted` adds to `baseline`. They enforce good practice for hardened
//! pods.

use corten_api::messages::pod_security::RESTRICTED_VOLUME_TYPES;
use k8s_openapi::api::core::v1::Volume;
use serde_json::json;

use super::Violation;
use super::baseline::proc_mount;
use super::containers::{Pod, distinct, plural, quoted, seccomp_type, words};
use super::policy::Version;

/// The volume types that the Pod Security level `restricted` allows. None of them exposes the host.
const VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// Returns a pod's violations of the checks that the Pod Security level `restricted` adds in `version`, in the order of
/// the checks' names.
pub(super) fn all_of(pod: &Pod, version: Version) -> Vec<Violation> {
    type Check = fn(&Pod) -> Option<Violation>;
    // Since v1.25, the Linux-only checks are skipped for Windows pods.
    let is_windows = pod.spec.os.as_ref().is_some_and(|os| os.name == "windows");
    let is_linux = !(is_windows && version.includes(25));
    let needs_user = !pod.is_relaxed(version);
    let checks: [(Check, bool); 7] = [
        (privilege_escalation, is_linux && version.includes(8)),
        (capabilities, is_linux && version.includes(22)),
        (proc_mount, version.includes(35)),
        (volumes, true),
        (non_root, needs_user),
        (user, needs_user && version.includes(23)),
        (seccomp, is_linux && version.includes(19)),
    ];
    let applicable = checks.into_iter().filter(|(_, applies)| *applies);
    applicable.filter_map(|(check, _)| check(pod)).collect()
}

/// Whether the level `restricted` in `version` has a stricter check in place of the level `baseline`'s `check`.
pub(super) fn replaces(check: &str, version: Version) -> bool {
    match check {
        "hostPathVolumes" => true,
        "seccompProfile_baseline" => version.includes(19),
        "capabilities_baseline" => version.includes(22),
        "procMount" => version.includes(35),
        _ => false,
    }
}

fn privilege_escalation(pod: &Pod) -> Option<Violation> {
    let names = pod.named(|it| it.allow_privilege_escalation != Some(false));
    (!names.is_empty()).then(|| {
        let who = words(&names);
        let detail = format!("{who} must set securityContext.allowPrivilegeEscalation=false");
        Violation::new("allowPrivilegeEscalation != false", detail)
    })
}

fn capabilities(pod: &Pod) -> Option<Violation> {
    let keeping = pod.named(|context| {
        let mut dropped = context
            .capabilities
            .iter()
            .flat_map(|it| it.drop.iter().flatten());
        !dropped.any(|name| name == "ALL")
    });
    let mut details = Vec::new();
    if !keeping.is_empty() {
        let who = words(&keeping);
        details.push(format!(
            "{who} must set securityContext.capabilities.drop=[\"ALL\"]"
        ));
    }
    details.extend(pod.added_capabilities(&["NET_BIND_SERVICE"]));
    (!details.is_empty()).then(|| Violation::new("unrestricted capabilities", details.join("; ")))
}

fn volumes(pod: &Pod) -> Option<Violation> {
    // A volume's type is found from the names of its JSON fields, so that a type that Kubernetes adds later is
    // restricted until it is listed in `VOLUMES`.
    let restricted = |volume: &Volume| {
        let is_restricted = |key: &&String| *key != "name" && !VOLUMES.contains(&key.as_str());
        json!(volume)
            .as_object()?
            .keys()
            .find(is_restricted)
            .cloned()
    };
    let volumes = pod.spec.volumes.iter().flatten();
    let bad: Vec<(&str, String)> = volumes
        .filter_map(|it| Some((it.name.as_str(), restricted(it)?)))
        .collect();
    (!bad.is_empty()).then(|| {
        let names: Vec<&str> = bad.iter().map(|(name, _)| *name).collect();
        let kinds = distinct(bad.iter().map(|(_, kind)| kind.as_str()));
        let verb = if names.len() == 1 { "uses" } else { "use" };
        let detail = format!(
            "{} {} {verb} {} {}",
            plural("volume", names.len()),
            quoted(&names),
            plural("restricted volume type", kinds.len()),
            quoted(&kinds)
        );
        Violation::new(RESTRICTED_VOLUME_TYPES, detail)
    })
}

fn non_root(pod: &Pod) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    if let Some(by) = pod.setters(|it| it.run_as_non_root == Some(false)) {
        let detail = format!("{by} must not set securityContext.runAsNonRoot=false");
        return Some(Violation::new(REASON, detail));
    }
    let silent = pod.named(|it| it.run_as_non_root.is_none());
    (pod.context.run_as_non_root != Some(true) && !silent.is_empty()).then(|| {
        let who = words(&silent);
        let detail = format!("pod or {who} must set securityContext.runAsNonRoot=true");
        Violation::new(REASON, detail)
    })
}

fn user(pod: &Pod) -> Option<Violation> {
    let by = pod.setters(|it| it.run_as_user == Some(0))?;
    let detail = format!("{by} must not set runAsUser=0");
    Some(Violation::new("runAsUser=0", detail))
}

fn seccomp(pod: &Pod) -> Option<Violation> {
    const REASON: &str = "seccompProfile";
    let bad = |kind: &str| !matches!(kind, "RuntimeDefault" | "Localhost");
    if let Some(by) = pod.setters(|it| seccomp_type(it).is_some_and(bad)) {
        let kinds = quoted(&distinct(
            pod.contexts().filter_map(seccomp_type).filter(|it| bad(it)),
        ));
        let detail = format!("{by} must not set securityContext.seccompProfile.type to {kinds}");
        return Some(Violation::new(REASON, detail));
    }
    let silent = pod.named(|it| it.seccomp_profile.is_none());
    (pod.context.seccomp_profile.is_none() && !silent.is_empty()).then(|| {
        let who = words(&silent);
        let detail = format!(
            "pod or {who} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\""
        );
        Violation::new(REASON, detail)
    })
}
