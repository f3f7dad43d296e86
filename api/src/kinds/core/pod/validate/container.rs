//! Validation of app, init (including sidecar) and ephemeral containers.

use std::collections::{BTreeMap, BTreeSet};

use corten_json::Value;

use super::volume::{Volumes, mounts};
use super::{env, probe, resources, security};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, by_name};
use crate::rules::json::{is_sidecar, restarting_init_policies};
use crate::rules::pod::RESTART_ALL;
use crate::validation::names;

const PULL_POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];
const RESTART_POLICIES: &[&str] = &["Always", "Never", "OnFailure"];
/// The maximum number of restart rules per container.
const MOST_RULES: usize = 20;
/// The maximum number of exit codes in one of a container's `restartPolicyRules`.
const MOST_EXIT_CODES: usize = 255;
/// Fields that ephemeral containers must not set.
const NOT_EPHEMERAL: &[&str] = &[
    "ports",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
];

/// The pod's volumes and resource claims, which its containers refer to by name.
struct Shared<'a> {
    volumes: &'a Volumes<'a>,
    claims: BTreeMap<&'a str, &'a Value>,
}

/// Checks all containers of a pod, and what they share: names and host ports.
pub(super) fn containers(
    spec: &Value,
    volumes: &Volumes<'_>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let containers = spec.list("containers");
    let at = path.child("containers");
    if containers.is_empty() {
        errors.required(&at, "");
    }
    let shared = &Shared {
        volumes,
        claims: by_name(spec.list("resourceClaims")),
    };
    let mut taken = BTreeSet::new();
    for (i, container) in containers.iter().enumerate() {
        let at = at.index(i);
        common(container, spec, shared, &at, errors);
        unique_name(container, &mut taken, &at, errors);
        probe::lifecycle(container, spec, &at, errors);
        probe::probes(container, &at, errors);
        restart_policy(container, &at, errors);
    }
    host_port_conflicts(containers, &at, errors);
    if spec.flag("hostNetwork") {
        host_network_ports(containers, &at, errors);
    }
    init(spec, shared, &mut taken, path, errors);
    ephemeral(spec, shared, &taken, path, errors);
}

/// Validates a pod's init containers, including sidecars. `taken` holds the container names seen so far, and gains
/// those of the init containers.
fn init<'a>(
    spec: &'a Value,
    shared: &Shared<'_>,
    taken: &mut BTreeSet<&'a str>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let containers = spec.list("initContainers");
    let at = path.child("initContainers");
    for (i, container) in containers.iter().enumerate() {
        let at = at.index(i);
        common(container, spec, shared, &at, errors);
        unique_name(container, taken, &at, errors);
        restart_policy(container, &at, errors);
        if is_sidecar(container) {
            probe::lifecycle(container, spec, &at, errors);
            probe::probes(container, &at, errors);
            continue;
        }
        // A regular init container runs to completion, so it has no probes or hooks.
        for key in [
            "lifecycle",
            "livenessProbe",
            "readinessProbe",
            "startupProbe",
        ] {
            if container.has(key) {
                errors.forbidden(
                    &at.child(key),
                    "may not be set for init containers without restartPolicy=Always",
                );
            }
        }
        if Feature::InPlacePodVerticalScalingInitContainers.is_on(errors.level()) {
            let list = at.child("resizePolicy");
            for j in restarting_init_policies(container) {
                let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
                errors.invalid(
                    &list.index(j).child("restartPolicy"),
                    "RestartContainer",
                    detail,
                );
            }
        }
    }
    for (i, container) in containers.iter().enumerate() {
        host_port_conflicts(std::slice::from_ref(container), &at.index(i), errors);
    }
}

/// Checks the ephemeral containers of a pod. `others` are the names of its other containers.
fn ephemeral(
    spec: &Value,
    shared: &Shared<'_>,
    others: &BTreeSet<&str>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let containers = spec.list("ephemeralContainers");
    let at = path.child("ephemeralContainers");
    if containers.is_empty() {
        return;
    }
    let mut taken = others.clone();
    for (i, container) in containers.iter().enumerate() {
        let at = at.index(i);
        common(container, spec, shared, &at, errors);
        unique_name(container, &mut taken, &at, errors);
        let target = container.text("targetContainerName");
        if !target.is_empty() && !others.contains(target) {
            errors.not_found(&at.child("targetContainerName"), target);
        }
        for key in NOT_EPHEMERAL.iter().filter(|key| container.has(key)) {
            errors.forbidden(&at.child(key), "cannot be set for an Ephemeral Container");
        }
        let resources = container.at("resources");
        if ["limits", "requests", "claims"]
            .iter()
            .any(|key| !resources.is_empty_at(key))
        {
            errors.forbidden(
                &at.child("resources"),
                "cannot be set for an Ephemeral Container",
            );
        }
        let list = at.child("volumeMounts");
        for (j, mount) in container.list("volumeMounts").iter().enumerate() {
            for key in ["subPath", "subPathExpr"] {
                if !mount.text(key).is_empty() {
                    errors.forbidden(
                        &list.index(j).child(key),
                        "cannot be set for an Ephemeral Container",
                    );
                }
            }
        }
    }
}

fn common(
    container: &Value,
    spec: &Value,
    shared: &Shared<'_>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let name = container.text("name");
    let at = path.child("name");
    if name.is_empty() {
        errors.required(&at, "");
    } else {
        errors.invalid_each(&at, name, names::label(name, false));
    }
    image(container, path, errors);
    let policy = container.text("terminationMessagePolicy");
    errors.one_of(
        &path.child("terminationMessagePolicy"),
        policy,
        &["FallbackToLogsOnError", "File"],
    );
    ports(container.list("ports"), &path.child("ports"), errors);
    env::env(container.list("env"), &path.child("env"), errors);
    env::env_from(container.list("envFrom"), &path.child("envFrom"), errors);
    mounts(container, shared.volumes, path, errors);
    errors.one_of(
        &path.child("imagePullPolicy"),
        container.text("imagePullPolicy"),
        PULL_POLICIES,
    );
    resources::resources(container.at("resources"), &path.child("resources"), errors);
    resources::claims(container, &shared.claims, path, errors);
    resources::resize_policy(
        container.list("resizePolicy"),
        spec.text("restartPolicy"),
        &path.child("resizePolicy"),
        errors,
    );
    security::container(
        container.at("securityContext"),
        spec,
        &path.child("securityContext"),
        errors,
    );
}

fn image(container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let image = container.text("image");
    if image.is_empty() {
        errors.required(&path.child("image"), "");
    } else if image.trim() != image {
        errors.invalid(
            &path.child("image"),
            image,
            "must not have leading or trailing whitespace",
        );
    }
}

fn unique_name<'a>(
    container: &'a Value,
    taken: &mut BTreeSet<&'a str>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let name = container.text("name");
    if !name.is_empty() && !taken.insert(name) {
        errors.duplicate(&path.child("name"), name);
    }
}

/// Validates a container's restart policy and restart rules (KEP-5307).
fn restart_policy(container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let rules = container.list("restartPolicyRules");
    let at = path.child("restartPolicy");
    match container.opt_text("restartPolicy") {
        None if !rules.is_empty() => {
            errors.required(
                &at,
                "must specify restartPolicy when restart rules are used",
            );
        }
        Some(policy) if !RESTART_POLICIES.contains(&policy) => {
            errors.not_supported(&at, policy, RESTART_POLICIES);
        }
        _ => {}
    }
    let list = path.child("restartPolicyRules");
    if rules.len() > MOST_RULES {
        errors.too_many(&list, rules.len(), MOST_RULES);
    }
    let actions: &[&str] = if Feature::RestartAllContainersOnContainerExits.is_on(errors.level()) {
        &["Restart", RESTART_ALL]
    } else {
        &["Restart"]
    };
    for (i, rule) in rules.iter().enumerate() {
        let at = list.index(i);
        let action = rule.text("action");
        if !actions.contains(&action) {
            errors.not_supported(&at.child("action"), action, actions);
        }
        let codes = at.child("exitCodes");
        match rule.opt("exitCodes").map(|codes| codes.text("operator")) {
            None => errors.required(&codes, "must be specified"),
            Some("In" | "NotIn") => {}
            Some(other) => {
                errors.not_supported(&codes.child("operator"), other, &["In", "NotIn"]);
            }
        }
        let count = rule.at("exitCodes").list("values").len();
        if count > MOST_EXIT_CODES {
            errors.too_many(&codes.child("values"), count, MOST_EXIT_CODES);
        }
    }
}

/// Checks that each `hostPort` that is set equals its `containerPort`, as a pod with `hostNetwork` requires.
fn host_network_ports(containers: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (i, container) in containers.iter().enumerate() {
        let item = path.index(i);
        let list = item.child("ports");
        for (i, port) in container.list("ports").iter().enumerate() {
            // An absent `hostPort` is accepted, because a pod template may leave it out. In the pods created from that
            // template, `hostPort` defaults to `containerPort`.
            let host_port = port.int("hostPort").unwrap_or(0);
            if host_port != 0 && Some(host_port) != port.int("containerPort") {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.invalid(&list.index(i).child("hostPort"), host_port, detail);
            }
        }
    }
}

fn ports(ports: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (i, port) in ports.iter().enumerate() {
        let at = path.index(i);
        let name = port.text("name");
        if !name.is_empty() {
            let details = names::port_name(name);
            let good = details.is_empty();
            errors.invalid_each(&at.child("name"), name, details);
            if good && !seen.insert(name) {
                errors.duplicate(&at.child("name"), name);
            }
        }
        let number = port.int("containerPort").unwrap_or(0);
        let host_port = port.int("hostPort").unwrap_or(0);
        if number == 0 {
            errors.required(&at.child("containerPort"), "");
        } else {
            errors.invalid_each_of(&at.child("containerPort"), number, names::port(number));
        }
        if host_port != 0 {
            errors.invalid_each_of(&at.child("hostPort"), host_port, names::port(host_port));
        }
        errors.one_of(
            &at.child("protocol"),
            port.text("protocol"),
            names::PROTOCOLS,
        );
    }
}

fn host_port_conflicts(containers: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (i, container) in containers.iter().enumerate() {
        let at = path.index(i);
        let at = at.child("ports");
        for (j, port) in container.list("ports").iter().enumerate() {
            let number = port.int("hostPort").unwrap_or(0);
            if number == 0 {
                continue;
            }
            let key = (port.text("protocol"), port.text("hostIP"), number);
            if !seen.insert(key) {
                let at = at.index(j);
                errors.duplicate(
                    &at.child("hostPort"),
                    format!("{}/{}/{}", key.0, key.1, key.2),
                );
            }
        }
    }
}
