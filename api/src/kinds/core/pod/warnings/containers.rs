//! Container warnings: duplicate variables and ports, fractional bytes, and annotations replaced by fields.

use std::collections::{BTreeMap, BTreeSet};

use corten_json::Value;

use super::Warnings;
use crate::field::Path;
use crate::json::Get;
use crate::kinds::core::pod::annotations::app_armor_field;
use crate::quote::quote;

const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_OF: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APPARMOR_OF: &str = "container.apparmor.security.beta.kubernetes.io/";

/// A container port and its field path.
struct Port<'a> {
    port: &'a Value,
    at: String,
}

impl Port<'_> {
    fn number(&self) -> (Option<i64>, &str) {
        (self.port.int("containerPort"), self.port.text("protocol"))
    }

    fn host(&self) -> (&str, i64) {
        (
            self.port.text("hostIP"),
            self.port.int("hostPort").unwrap_or(0),
        )
    }
}

pub(super) fn warnings(pod: &Value, path: &Path<'_>, found: &mut Warnings) {
    let spec = pod.at("spec");
    let at = path.child("spec");
    let metadata = path.child("metadata");
    let annotations = metadata.child("annotations");
    let is_noted = |key: &str| !pod.at("metadata").at("annotations").at(key).is_null();
    let has_field = |holder: &Value, name: &str| !holder.at("securityContext").at(name).is_null();
    let seccomp = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    if is_noted(SECCOMP_OF_POD) && !has_field(spec, "seccompProfile") {
        found.warn(&annotations.key(SECCOMP_OF_POD), seccomp);
    }
    // A pod is warned about a deprecated AppArmor annotation even if the container has `appArmorProfile`, because the
    // annotation has been copied into that field by now. A pod template is warned only if the field is missing.
    let is_pod = path.is_root();
    let mut ports = Vec::new();
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        let at = at.child(list);
        for (i, container) in spec.list(list).iter().enumerate() {
            let at = at.index(i);
            let name = container.text("name");
            let key = format!("{SECCOMP_OF}{name}");
            if is_noted(&key) && !has_field(container, "seccompProfile") {
                found.warn(&annotations.key(&key), seccomp);
            }
            let key = format!("{APPARMOR_OF}{name}");
            let is_due = if has_field(container, "appArmorProfile") {
                is_pod
            } else {
                !repeats_pod_profile(pod, &key)
            };
            if is_noted(&key) && is_due {
                let what = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
                found.warn(&annotations.key(&key), what);
            }
            let resources = at.child("resources");
            for kind in ["limits", "requests"] {
                found.fraction(container.at("resources").at(kind), &resources.child(kind));
            }
            variables(container, &at, found);
            let of_container = at.child("ports");
            for (i, port) in container.list("ports").iter().enumerate() {
                let at = of_container.index(i).text();
                ports.push(Port { port, at });
            }
        }
    }
    let mut by_number: BTreeMap<_, Vec<&Port<'_>>> = BTreeMap::new();
    for port in &ports {
        let before = by_number.entry(port.number()).or_default();
        beside_others(port, before, found);
        before.push(port);
    }
    let mut first_of = BTreeMap::new();
    for port in &ports {
        let name = port.port.text("name");
        let first = *first_of.entry(name).or_insert(port.at.as_str());
        if !name.is_empty() && first != port.at {
            found.0.push(format!(
                "{}: duplicate port name {} with {first}, services and probes that select ports by name will use {first}",
                port.at,
                quote(name)
            ));
        }
    }
}

/// Whether the AppArmor annotation with this `key` names the profile that the whole pod has.
fn repeats_pod_profile(pod: &Value, key: &str) -> bool {
    let annotation = pod.at("metadata").at("annotations").text(key);
    let of_pod = pod.at("spec").at("securityContext").at("appArmorProfile");
    app_armor_field(annotation).as_ref() == Some(of_pod)
}

/// Warns about an environment variable of a container that hides an earlier variable of the same name. A second
/// definition that builds on the first with `$(NAME)` gets no warning.
fn variables(container: &Value, path: &Path<'_>, found: &mut Warnings) {
    let variables = container.list("env");
    let at = path.child("env");
    let mut seen = BTreeSet::new();
    for (i, variable) in variables.iter().enumerate() {
        let name = variable.text("name");
        let value = variable.text("value");
        if seen.insert(name) {
            continue;
        }
        let reference = format!("$({name})");
        let hides = !variable.at("valueFrom").is_null()
            || value == reference
            || !value.contains(&reference);
        if hides {
            let what = format!(
                "hides previous definition of {}, which may be dropped when using apply",
                quote(name)
            );
            found.warn(&at.index(i), &what);
        }
    }
}

/// Warns about a container port that has a `hostIP` without a `hostPort`, or that duplicates or overlaps a port in
/// `before`. `before` holds the pod's earlier ports with the same number and protocol.
fn beside_others(port: &Port<'_>, before: &[&Port<'_>], found: &mut Warnings) {
    let (address, number) = port.host();
    if !address.is_empty() && number == 0 {
        found
            .0
            .push(format!("{}: hostIP set without hostPort", port.at));
    }
    for other in before {
        if found.is_full() {
            return;
        }
        let (their_address, their_number) = other.host();
        let how = if port.host() == other.host() {
            "duplicate"
        } else if number == 0 || their_number == 0 {
            "overlapping"
        } else if number == their_number && address.is_empty() != their_address.is_empty() {
            "dangerously ambiguous"
        } else {
            continue;
        };
        found.0.push(format!(
            "{}: {how} port definition with {}",
            port.at, other.at
        ));
    }
}
