//! Which sysctls a pod may set: upstream's safe ones and the operator's patterns. Only sysctls of the network or IPC
//! namespace are allowed, and only if the pod does not share that namespace with the host.

use k8s_openapi::api::core::v1::Pod;

/// The sysctls that every pod may set, on any node and without configuration. Upstream counts them as safe, because
/// they have no effect on other pods or the node (`pkg/kubelet/sysctl/safe_sysctls.go`).
const SAFE: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];

/// The kernel namespace that scopes a sysctl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SysctlNamespace {
    Network,
    Ipc,
}

/// The kernel namespace that scopes the sysctl `name`. `None` if the sysctl is host-wide.
fn namespace_of(name: &str) -> Option<SysctlNamespace> {
    let below = |prefix: &str| name.starts_with(prefix);
    if below("net.") {
        Some(SysctlNamespace::Network)
    } else if below("kernel.shm") || below("kernel.msg") || below("fs.mqueue.") {
        Some(SysctlNamespace::Ipc)
    } else {
        (name == "kernel.sem").then_some(SysctlNamespace::Ipc)
    }
}

/// The sysctls that pods on this node may set.
#[derive(Clone, Debug, Default)]
pub struct Allowed {
    names: Vec<String>,
    prefixes: Vec<String>,
}

impl Allowed {
    /// Allows the safe sysctls and those in `patterns`. A pattern is a name, or the beginning of a name followed by
    /// `*`. Fails if a pattern is not for a namespaced sysctl.
    pub fn new(patterns: &[String]) -> Result<Self, String> {
        let mut allowed = Self::default();
        for pattern in patterns {
            let (text, list) = match pattern.strip_suffix('*') {
                Some(prefix) => (prefix, &mut allowed.prefixes),
                None => (pattern.as_str(), &mut allowed.names),
            };
            if text.contains('*') || namespace_of(text).is_none() {
                return Err(format!(
                    "{pattern:?} is not a setting that pods have for themselves (kernel.shm*, kernel.msg*, kernel.sem, \
                     fs.mqueue.*, net.*), or has * elsewhere than at its end"
                ));
            }
            list.push(text.to_owned());
        }
        Ok(allowed)
    }

    fn allows(&self, name: &str) -> bool {
        SAFE.contains(&name)
            || self.names.iter().any(|known| known == name)
            || self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}

/// One sysctl of a pod: its path below `/proc/sys`, and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The path of the sysctl below `/proc/sys`, such as `net/core/somaxconn`.
    pub path: String,
    /// The text to write to that file.
    pub value: String,
}

impl Setting {
    /// Whether the sysctl belongs to a network interface that the pod network has yet to create.
    pub fn is_of_interface(&self) -> bool {
        let parts: Vec<_> = self.path.split('/').collect();
        matches!(parts[..], ["net", _, "conf" | "neigh", link, _] if !["all", "default", "lo"].contains(&link))
    }
}

/// The sysctls that the pod's sandbox must set. The error says which sysctl is forbidden on this node.
pub fn settings(pod: &Pod, allowed: &Allowed) -> Result<Vec<Setting>, String> {
    let spec = pod.spec.as_ref();
    let wanted = spec
        .and_then(|s| s.security_context.as_ref())
        .and_then(|c| c.sysctls.as_ref());
    let shares = |kept: SysctlNamespace| match kept {
        SysctlNamespace::Network => ("net", spec.and_then(|s| s.host_network).unwrap_or_default()),
        SysctlNamespace::Ipc => ("ipc", spec.and_then(|s| s.host_ipc).unwrap_or_default()),
    };
    let setting = |sysctl: &k8s_openapi::api::core::v1::Sysctl| {
        let name = dotted(&sysctl.name);
        let kept = namespace_of(&name)
            .filter(|_| allowed.allows(&name))
            .ok_or_else(|| format!("forbidden sysctl: {:?} not allowlisted", sysctl.name))?;
        if let (namespace, true) = shares(kept) {
            return Err(format!(
                "forbidden sysctl: {:?} not allowed with host {namespace} enabled",
                sysctl.name
            ));
        }
        let path: String = name.chars().map(swap).collect();
        let climbs = |part: &str| part.is_empty() || part.chars().all(|c| c == '.');
        if path.split('/').any(climbs) {
            return Err(format!("forbidden sysctl: {:?} is not a name", sysctl.name));
        }
        Ok(Setting {
            path,
            value: sysctl.value.clone(),
        })
    };
    wanted.into_iter().flatten().map(setting).collect()
}

/// Converts a sysctl name to the form with dots between its parts. A name may use dots or slashes. The first separator
/// says which, and the other character then stands for itself, as in `net/ipv4/conf/eth0.1/forwarding`.
fn dotted(name: &str) -> String {
    match name.chars().find(|c| matches!(c, '.' | '/')) {
        Some('/') => name.chars().map(swap).collect(),
        _ => name.to_owned(),
    }
}

fn swap(c: char) -> char {
    match c {
        '.' => '/',
        '/' => '.',
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ask(name: &str, host: serde_json::Value, allowed: &[&str]) -> Result<String, String> {
        let mut spec = json!({"containers": [], "securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
        for (key, value) in host.as_object().into_iter().flatten() {
            spec[key] = value.clone();
        }
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        let patterns: Vec<String> = allowed.iter().map(|p| (*p).to_owned()).collect();
        let allowed = Allowed::new(&patterns).expect("patterns");
        settings(&pod, &allowed).map(|made| made[0].path.clone())
    }

    #[test]
    fn a_setting_of_the_host_is_never_written() {
        for name in [
            "kernel.core_pattern",
            "kernel/core_pattern",
            "vm.overcommit_memory",
            "fs.file-max",
            "kernel.semaphore",
            "net.//.//.kernel.core_pattern",
            "net/../../kernel/core_pattern",
            "net/../kernel/core_pattern",
            "net..ipv4",
            "net.",
            "net",
            "",
        ] {
            let refused = ask(name, json!({}), &["net.*", "kernel.msg*"]);
            assert!(
                refused
                    .as_ref()
                    .is_err_and(|e| e.starts_with("forbidden sysctl: ")),
                "{name}: {refused:?}"
            );
        }
        assert!(Allowed::new(&["kernel.*".to_owned()]).is_err());
        assert!(Allowed::new(&["*".to_owned()]).is_err());
        assert!(Allowed::new(&["net.*.forwarding".to_owned()]).is_err());
    }

    #[test]
    fn safe_and_allowed_settings_are_let_through() {
        let port = "net.ipv4.ip_unprivileged_port_start";
        let path = Ok("net/ipv4/ip_unprivileged_port_start".to_owned());
        assert_eq!(ask(port, json!({}), &[]), path);
        assert_eq!(
            ask("net/ipv4/ip_unprivileged_port_start", json!({}), &[]),
            path
        );
        assert_eq!(
            ask("net.core.somaxconn", json!({}), &[]),
            Err("forbidden sysctl: \"net.core.somaxconn\" not allowlisted".to_owned())
        );
        assert_eq!(
            ask("net.core.somaxconn", json!({}), &["net.core.*"]),
            Ok("net/core/somaxconn".to_owned())
        );
        assert_eq!(
            ask("net/ipv4/conf/eth0.1/forwarding", json!({}), &["net.*"]),
            Ok("net/ipv4/conf/eth0.1/forwarding".to_owned())
        );
        assert_eq!(
            ask(port, json!({"hostNetwork": true}), &[]),
            Err(format!(
                "forbidden sysctl: {port:?} not allowed with host net enabled"
            ))
        );
        assert!(ask("kernel.shm_rmid_forced", json!({"hostIPC": true}), &[]).is_err());
    }
}
