//! Validation of a pod's network, hostname and DNS settings.

use corten_json::Value;

use crate::field::{Errors, Path};
use crate::json::Get;
use crate::names::search_domain;
use crate::strategy::legacy_addresses::validate_ip;
use crate::validation::names;

const NAMESERVERS_MAX: usize = 3;
/// The kernel's hostname limit.
const HOSTNAME_BYTES_MAX: usize = 64;
const SEARCHES_MAX: usize = 32;
const SEARCH_CHARACTERS_MAX: usize = 2048;

/// Checks `dnsPolicy` and `dnsConfig`.
pub(super) fn dns(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policy = spec.text("dnsPolicy");
    let policies = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    errors.one_of(&path.child("dnsPolicy"), policy, &policies);
    let config = spec.at("dnsConfig");
    let at = path.child("dnsConfig");
    let servers = config.list("nameservers");
    if policy == "None" {
        if config.is_null() {
            errors.required(&at, "must provide `dnsConfig` when `dnsPolicy` is None");
        } else if servers.is_empty() {
            let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            errors.required(&at.child("nameservers"), detail);
        }
    }
    let list = at.child("nameservers");
    if servers.len() > NAMESERVERS_MAX {
        let detail = format!("must not have more than {NAMESERVERS_MAX} nameservers");
        errors.invalid(&list, config.at("nameservers"), detail);
    }
    for (i, server) in servers.iter().enumerate() {
        let text = server.as_str().unwrap_or("");
        validate_ip(text, &list.index(i), errors);
    }
    searches(config, &at.child("searches"), errors);
    let list = at.child("options");
    for (i, option) in config.list("options").iter().enumerate() {
        if option.is_empty_at("name") {
            errors.required(&list.index(i), "must not be empty");
        }
    }
}

fn searches(config: &Value, path: &Path<'_>, errors: &mut Errors) {
    let searches = config.list("searches");
    if searches.len() > SEARCHES_MAX {
        let detail = format!("must not have more than {SEARCHES_MAX} search paths");
        errors.invalid(path, config.at("searches"), detail);
    }
    let characters: usize = searches
        .iter()
        .map(|s| s.as_str().unwrap_or("").len() + 1)
        .sum();
    if characters > SEARCH_CHARACTERS_MAX + 1 {
        let detail = format!(
            "must not have more than {SEARCH_CHARACTERS_MAX} characters (including spaces) in the search list"
        );
        errors.invalid(path, config.at("searches"), detail);
    }
    for (i, search) in searches.iter().enumerate() {
        let text = search.as_str().unwrap_or("");
        // A search domain that is a lone dot is the DNS root. A trailing dot marks a fully qualified name.
        if text != "." {
            let text = text.strip_suffix('.').unwrap_or(text);
            errors.invalid_each(&path.index(i), text, search_domain(text));
        }
    }
}

/// Validates a pod's `hostname`, `subdomain` and `hostnameOverride`.
pub(super) fn host_names(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    for key in ["hostname", "subdomain"] {
        let name = spec.text(key);
        if !name.is_empty() {
            errors.invalid_each(&path.child(key), name, names::label(name, false));
        }
    }
    let Some(name) = spec.opt_text("hostnameOverride") else {
        return;
    };
    let at = path.child("hostnameOverride");
    for key in ["setHostnameAsFQDN", "hostNetwork"] {
        if spec.flag(key) {
            errors.forbidden(&at, format!("may not be specified when {key} is true"));
        }
    }
    if name.len() > HOSTNAME_BYTES_MAX {
        errors.too_long(&at, HOSTNAME_BYTES_MAX);
    }
    errors.invalid_each(&at, name, names::subdomain(name, false));
}

/// Refuses a pod's `podNetwork`, whose feature is off at every API level. The value `Default` has been dropped before.
pub(super) fn pod_network(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(network) = spec.opt_text("podNetwork") else {
        return;
    };
    let at = path.child("podNetwork");
    errors.forbidden(&at, "the NetworkIsolatedPods feature gate is disabled");
    if spec.flag("hostNetwork") {
        errors.forbidden(&at, "may not be set when hostNetwork is true");
    }
    if network != "Isolated" {
        return;
    }
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        let list = path.child(key);
        for (i, container) in spec.list(key).iter().enumerate() {
            isolated_container(container, &list.index(i), errors);
        }
    }
}

/// Refuses the probes, hooks and host ports through which a node would connect to a container of an isolated pod.
fn isolated_container(container: &Value, path: &Path<'_>, errors: &mut Errors) {
    const DETAIL: &str = "may not be set when podNetwork is \"Isolated\"";
    let lifecycle = container.at("lifecycle");
    for (field, handler) in [
        ("livenessProbe", container.at("livenessProbe")),
        ("readinessProbe", container.at("readinessProbe")),
        ("startupProbe", container.at("startupProbe")),
        ("lifecycle.postStart", lifecycle.at("postStart")),
        ("lifecycle.preStop", lifecycle.at("preStop")),
    ] {
        for action in ["httpGet", "tcpSocket", "grpc"] {
            if handler.has(action) {
                errors.forbidden(&path.child(field).child(action), DETAIL);
            }
        }
    }
    let list = path.child("ports");
    for (i, port) in container.list("ports").iter().enumerate() {
        if port.int("hostPort").is_some_and(|number| number > 0) {
            errors.forbidden(&list.index(i).child("hostPort"), DETAIL);
        }
    }
}

/// Validates a pod's `hostAliases`, which are entries added to the pod's `/etc/hosts`.
pub(super) fn host_aliases(aliases: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (i, alias) in aliases.iter().enumerate() {
        let at = path.index(i);
        let ip = alias.text("ip");
        validate_ip(ip, &at.child("ip"), errors);
        let list = at.child("hostnames");
        for (i, hostname) in alias.list("hostnames").iter().enumerate() {
            let hostname = hostname.as_str().unwrap_or("");
            let details = names::subdomain(hostname, false);
            errors.invalid_each(&list.index(i), hostname, details);
        }
    }
}
