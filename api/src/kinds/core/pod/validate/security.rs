//! Validation of the security contexts of pods and containers.

use std::collections::BTreeSet;

use corten_json::Value;

use super::id;
use super::volume::local_path;
use crate::field::{Errors, Path};
use crate::json::Get;

/// Validates the pod-level security context, and rejects settings that conflict with sharing the host's namespaces.
pub(super) fn pod(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let context = spec.at("securityContext");
    let at = path.child("securityContext");
    for key in ["fsGroup", "runAsUser", "runAsGroup"] {
        id(context.at(key), &at.child(key), errors);
    }
    let groups = at.child("supplementalGroups");
    for (i, group) in context.list("supplementalGroups").iter().enumerate() {
        id(group, &groups.index(i), errors);
    }
    sysctls(context.list("sysctls"), spec, &at.child("sysctls"), errors);
    if let Some(policy) = context.opt_text("fsGroupChangePolicy") {
        errors.one_of(
            &at.child("fsGroupChangePolicy"),
            policy,
            &["Always", "OnRootMismatch"],
        );
    }
    if let Some(policy) = context.opt_text("supplementalGroupsPolicy") {
        errors.one_of(
            &at.child("supplementalGroupsPolicy"),
            policy,
            &["Merge", "Strict"],
        );
    }
    if let Some(policy) = context.opt_text("seLinuxChangePolicy") {
        let supported = ["MountOption", "Recursive"];
        errors.one_of(&at.child("seLinuxChangePolicy"), policy, &supported);
    }
    let seccomp_profile = context.at("seccompProfile");
    seccomp(seccomp_profile, &at.child("seccompProfile"), errors);
    let app_armor_profile = context.at("appArmorProfile");
    app_armor(app_armor_profile, &at.child("appArmorProfile"), errors);
    if spec.flag("shareProcessNamespace") && spec.flag("hostPID") {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(&path.child("shareProcessNamespace"), true, detail);
    }
    if spec.at("hostUsers").as_bool() == Some(false) {
        let shared = [
            ("hostNetwork", "hostNetwork"),
            ("hostPID", "HostPID"),
            ("hostIPC", "HostIPC"),
        ];
        for (_, name) in shared.iter().filter(|(key, _)| spec.flag(key)) {
            errors.forbidden(&path.child(name), "when `hostUsers` is false");
        }
    }
}

/// Rejects `volumeDevices` in a pod with `hostUsers: false`, because block devices cannot be mapped into a user
/// namespace. Pod templates are not checked, so that stored workloads stay updatable.
pub(crate) fn devices_of_pod(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    if spec.at("hostUsers").as_bool() != Some(false) {
        return;
    }
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        let list = path.child(key);
        for (i, container) in spec.list(key).iter().enumerate() {
            if !container.is_empty_at("volumeDevices") {
                errors.forbidden(
                    &list.index(i).child("volumeDevices"),
                    "when `hostUsers` is false",
                );
            }
        }
    }
}

/// Checks the security context of one container.
pub(super) fn container(context: &Value, spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    if context.is_null() {
        return;
    }
    for key in ["runAsUser", "runAsGroup"] {
        id(context.at(key), &path.child(key), errors);
    }
    if let Some(mount) = context.opt_text("procMount") {
        errors.one_of(&path.child("procMount"), mount, &["Default", "Unmasked"]);
        if mount == "Unmasked" && spec.at("hostUsers").as_bool() != Some(false) {
            errors.invalid(
                &path.child("procMount"),
                mount,
                "`hostUsers` must be false to use `Unmasked`",
            );
        }
    }
    let seccomp_profile = context.at("seccompProfile");
    seccomp(seccomp_profile, &path.child("seccompProfile"), errors);
    let app_armor_profile = context.at("appArmorProfile");
    app_armor(app_armor_profile, &path.child("appArmorProfile"), errors);
    if context.at("allowPrivilegeEscalation").as_bool() == Some(false) {
        if context.flag("privileged") {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errors.invalid(path, context, detail);
        }
        let added = context.at("capabilities").list("add");
        if added
            .iter()
            .any(|capability| capability.as_str() == Some("CAP_SYS_ADMIN"))
        {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errors.invalid(path, context, detail);
        }
    }
}

/// The maximum length in bytes of an AppArmor `localhostProfile`, which is the kernel's limit on the length of a path.
const APP_ARMOR_PROFILE_MAX: usize = 4095;
const LOCAL: &str = "localhostProfile";
const PROFILES: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];

fn seccomp(profile: &Value, path: &Path<'_>, errors: &mut Errors) {
    if profile.is_null() {
        return;
    }
    let kind = profile.text("type");
    if kind.is_empty() {
        let detail = "type is required when seccompProfile is set";
        errors.required(&path.child("type"), detail);
    } else {
        errors.one_of(&path.child("type"), kind, PROFILES);
    }
    let at = path.child(LOCAL);
    match profile.opt(LOCAL) {
        None if kind == "Localhost" => {
            errors.required(&at, "must be set when seccomp type is Localhost");
        }
        Some(_) if kind == "Localhost" => local_path(profile.text(LOCAL), &at, errors),
        Some(_) => {
            let detail = "can only be set when seccomp type is Localhost";
            errors.invalid(&at, profile, detail);
        }
        None => {}
    }
    seccomp_image(profile, &path.child("oci"), errors);
}

/// Checks that a seccomp profile has the field `oci` exactly if its type is `OCI`. That type is not supported, so no
/// profile with the field is valid.
fn seccomp_image(profile: &Value, path: &Path<'_>, errors: &mut Errors) {
    match (profile.has("oci"), profile.text("type") == "OCI") {
        (true, false) => errors.invalid(path, "", "may only be specified when `type` is \"OCI\""),
        (false, true) => errors.invalid(path, "", "must be specified when `type` is \"OCI\""),
        _ => {}
    }
    if profile.opt("oci").is_some_and(|oci| oci.is_empty_at("ref")) {
        errors.required(&path.child("ref"), "");
    }
}

fn app_armor(profile: &Value, path: &Path<'_>, errors: &mut Errors) {
    if profile.is_null() {
        return;
    }
    let at = path.child(LOCAL);
    let kind = profile.text("type");
    let local = profile.text(LOCAL);
    match kind {
        "Localhost" => {
            if local.trim() != local {
                errors.invalid(&at, local, "must not be padded with whitespace");
            } else if local.is_empty() {
                errors.required(&at, "must be set when AppArmor type is Localhost");
            }
            if local.len() > APP_ARMOR_PROFILE_MAX {
                errors.too_long(&at, APP_ARMOR_PROFILE_MAX);
            }
        }
        "RuntimeDefault" | "Unconfined" => {
            if profile.has(LOCAL) {
                errors.invalid(
                    &at,
                    local,
                    "can only be set when AppArmor type is Localhost",
                );
            }
        }
        "" => errors.required(
            &path.child("type"),
            "type is required when appArmorProfile is set",
        ),
        other => errors.not_supported(&path.child("type"), other, PROFILES),
    }
}

/// Prefixes of the sysctls that belong to the IPC namespace.
const IPC: &[&str] = &["kernel.shm", "kernel.msg", "fs.mqueue."];

fn sysctls(sysctls: &[Value], spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (i, sysctl) in sysctls.iter().enumerate() {
        let at = path.index(i);
        let at = at.child("name");
        let name = sysctl.text("name");
        if name.is_empty() {
            errors.required(&at, "");
        } else if name.len() > 253 || !well_formed(name) {
            let detail = "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*\
                          [a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            errors.invalid(&at, name, detail);
        } else if !seen.insert(name) {
            errors.duplicate(&at, name);
        }
        let host_network = spec.flag("hostNetwork") && name.starts_with("net.");
        let host_ipc = spec.flag("hostIPC")
            && (name == "kernel.sem" || IPC.iter().any(|prefix| name.starts_with(prefix)));
        if host_network || host_ipc {
            let key = if host_network {
                "hostNetwork"
            } else {
                "hostIPC"
            };
            errors.invalid(
                &at,
                name,
                format!("may not be specified when '{key}' is true"),
            );
        }
    }
}

fn well_formed(name: &str) -> bool {
    name.split(['.', '/']).all(|part| {
        let inner =
            |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
        let edge =
            |c: Option<char>| c.is_some_and(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
        edge(part.chars().next()) && edge(part.chars().next_back()) && part.chars().all(inner)
    })
}
