//! The checks of the Pod Security level `baseline`, which forbids known ways to escape a container.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::features::Feature;
use corten_api::level::ApiLevel;
use corten_api::messages::pod_security::{
    HOST_NAMESPACES, HOST_PATH_VOLUMES, HOST_PORT, NON_DEFAULT_CAPABILITIES, PRIVILEGED,
};
use k8s_openapi::api::core::v1::{SELinuxOptions, SecurityContext};

use super::Violation;
use super::containers::{Pod, distinct, plural, quoted, seccomp_type, words};
use super::policy::Version;

/// The Linux capabilities that the Pod Security level `baseline` lets a container add. Containers have these
/// capabilities by default.
const CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// The sysctls that the Pod Security level `baseline` allows, each with the minor version that first allowed it. They
/// affect only the pod's own Linux namespaces.
const SYSCTLS: [(&str, u64); 12] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
];
/// The additional sysctls that the Pod Security level `baseline` allows since v1.37, if
/// [`Feature::SafeTcpSysctls`] is on.
const TCP_SYSCTLS: [&str; 2] = [
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];
/// The SELinux types that the Pod Security level `baseline` allows, each with the minor version that first allowed it.
const SELINUX_TYPES: [(&str, u64); 5] = [
    ("", 0),
    ("container_t", 0),
    ("container_init_t", 0),
    ("container_kvm_t", 0),
    ("container_engine_t", 31),
];
const APPARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Runs the checks of the Pod Security level `baseline` in `version`. Returns the pod's violations, keyed by upstream's
/// name of the check.
pub(super) fn all_of(
    pod: &Pod,
    version: Version,
    api_level: ApiLevel,
) -> BTreeMap<&'static str, Violation> {
    let seccomp = if version.includes(19) {
        seccomp(pod)
    } else {
        seccomp_annotations(pod)
    };
    let host_probes = host_probes(pod).filter(|_| version.includes(34));
    let proc_mount = proc_mount(pod).filter(|_| !pod.is_relaxed(version));
    let outcomes = [
        ("appArmorProfile", app_armor(pod)),
        ("capabilities_baseline", capabilities(pod)),
        ("hostNamespaces", host_namespaces(pod)),
        ("hostPathVolumes", host_paths(pod)),
        ("hostPorts", host_ports(pod)),
        ("hostProbesAndHostLifecycle", host_probes),
        ("privileged", privileged(pod)),
        ("procMount", proc_mount),
        ("seLinuxOptions", selinux(pod, version)),
        ("seccompProfile_baseline", seccomp),
        ("sysctls", sysctls(pod, version, api_level)),
        ("windowsHostProcess", windows(pod)),
    ];
    let violations = outcomes
        .into_iter()
        .filter_map(|(check, violation)| Some((check, violation?)));
    violations.collect()
}

/// Whether `name` is in `allowed`, a list of names with the minor version since which each is allowed.
fn is_allowed(allowed: &[(&str, u64)], name: &str, version: Version) -> bool {
    allowed
        .iter()
        .any(|(known, since)| *known == name && version.includes(*since))
}

fn app_armor(pod: &Pod) -> Option<Violation> {
    let by_fields = forbidden_profiles(pod, |context| {
        context
            .app_armor_profile
            .as_ref()
            .map(|profile| profile.type_.as_str())
    });
    let (setters, kinds) = by_fields.unzip();
    let mut setters = Vec::from_iter(setters);
    let mut values = Vec::from_iter(kinds.into_iter().flatten().map(str::to_owned));
    let annotations = pod.annotations.iter().filter(|(key, value)| {
        let allowed =
            matches!(value.as_str(), "" | "runtime/default") || value.starts_with("localhost/");
        key.starts_with(APPARMOR_ANNOTATION) && !allowed
    });
    let annotations = Vec::from_iter(annotations.map(|(key, value)| format!("{key}={value:?}")));
    if !annotations.is_empty() {
        setters.push(plural("annotation", annotations.len()));
    }
    values.extend(annotations);
    (!values.is_empty()).then(|| {
        let detail = format!(
            "{} must not set AppArmor profile type to \"{}\"",
            setters.join(" and "),
            values.join("\", \"")
        );
        Violation::new(plural("forbidden AppArmor profile", values.len()), detail)
    })
}

fn capabilities(pod: &Pod) -> Option<Violation> {
    let detail = pod.added_capabilities(&CAPABILITIES)?;
    Some(Violation::new(NON_DEFAULT_CAPABILITIES, detail))
}

fn host_namespaces(pod: &Pod) -> Option<Violation> {
    let all = [
        ("hostNetwork=true", pod.spec.host_network),
        ("hostPID=true", pod.spec.host_pid),
        ("hostIPC=true", pod.spec.host_ipc),
    ];
    let shared = all.into_iter().filter(|(_, set)| *set == Some(true));
    let shared: Vec<&str> = shared.map(|(words, _)| words).collect();
    (!shared.is_empty()).then(|| Violation::new(HOST_NAMESPACES, shared.join(", ")))
}

fn host_paths(pod: &Pod) -> Option<Violation> {
    let volumes = pod.spec.volumes.iter().flatten();
    let names: Vec<_> = volumes
        .filter(|it| it.host_path.is_some())
        .map(|it| &it.name)
        .collect();
    (!names.is_empty()).then(|| {
        let detail = format!("{} {}", plural("volume", names.len()), quoted(&names));
        Violation::new(HOST_PATH_VOLUMES, detail)
    })
}

fn host_ports(pod: &Pod) -> Option<Violation> {
    let (names, used) = pod.offenders(|container, _| {
        let ports = container
            .ports
            .iter()
            .flatten()
            .filter_map(|it| it.host_port);
        let used = ports.filter(|port| *port != 0);
        used.map(|port| port.to_string()).collect()
    })?;
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let who = words(&names);
    let what = plural("hostPort", used.len());
    let detail = format!("{who} {verb} {what} {}", used.join(", "));
    Some(Violation::new(HOST_PORT, detail))
}

/// Reports the containers whose probes or lifecycle hooks set `host`. Such a probe makes the node agent connect to
/// addresses that the pod itself cannot reach.
fn host_probes(pod: &Pod) -> Option<Violation> {
    let (names, used) = pod.offenders(|container, _| {
        let probes = [
            &container.liveness_probe,
            &container.readiness_probe,
            &container.startup_probe,
        ];
        let probes = probes
            .into_iter()
            .flatten()
            .map(|it| (&it.http_get, &it.tcp_socket));
        let hooks = container
            .lifecycle
            .iter()
            .flat_map(|it| [&it.post_start, &it.pre_stop]);
        let hooks = hooks.flatten().map(|it| (&it.http_get, &it.tcp_socket));
        let hosts = probes.chain(hooks).flat_map(|(http, tcp)| {
            let http = http.iter().flat_map(|it| &it.host);
            http.chain(tcp.iter().flat_map(|it| &it.host))
        });
        hosts.filter(|host| !host.is_empty()).collect()
    })?;
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let what = plural("probe or lifecycle host", used.len());
    let detail = format!("{} {verb} {what} {}", words(&names), quoted(&used));
    Some(Violation::new("probe or lifecycle host", detail))
}

fn privileged(pod: &Pod) -> Option<Violation> {
    let by = pod.setters(|it| it.privileged == Some(true))?;
    let detail = format!("{by} must not set securityContext.privileged=true");
    Some(Violation::new(PRIVILEGED, detail))
}

pub(super) fn proc_mount(pod: &Pod) -> Option<Violation> {
    let (names, kinds) = pod.offenders(|_, context| {
        context
            .proc_mount
            .iter()
            .filter(|kind| *kind != "Default")
            .collect()
    })?;
    let who = words(&names);
    let kinds = quoted(&kinds);
    let detail = format!("{who} must not set securityContext.procMount to {kinds}");
    Some(Violation::new("procMount", detail))
}

fn selinux(pod: &Pod, version: Version) -> Option<Violation> {
    fn foreign(options: &SELinuxOptions, version: Version) -> Option<&str> {
        options
            .type_
            .as_deref()
            .filter(|kind| !is_allowed(&SELINUX_TYPES, kind, version))
    }
    let given = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let bad = |context: &SecurityContext| {
        let options = context.se_linux_options.as_ref();
        options.is_some_and(|options| {
            foreign(options, version).is_some() || given(&options.user) || given(&options.role)
        })
    };
    let by = pod.setters(bad)?;
    let every = || pod.contexts().flat_map(|it| &it.se_linux_options);
    let kinds = distinct(every().filter_map(|options| foreign(options, version)));
    let mut data = Vec::new();
    if !kinds.is_empty() {
        data.push(format!(
            "{} {}",
            plural("type", kinds.len()),
            quoted(&kinds)
        ));
    }
    if every().any(|it| given(&it.user)) {
        data.push("user may not be set".to_owned());
    }
    if every().any(|it| given(&it.role)) {
        data.push("role may not be set".to_owned());
    }
    let detail = format!(
        "{by} set forbidden securityContext.seLinuxOptions: {}",
        data.join("; ")
    );
    Some(Violation::new("seLinuxOptions", detail))
}

fn seccomp(pod: &Pod) -> Option<Violation> {
    let (by, kinds) = forbidden_profiles(pod, seccomp_type)?;
    let kinds = quoted(&kinds);
    let detail = format!("{by} must not set securityContext.seccompProfile.type to {kinds}");
    Some(Violation::new("seccompProfile", detail))
}

/// The seccomp check of the versions before v1.19, when a profile was chosen by annotations.
fn seccomp_annotations(pod: &Pod) -> Option<Violation> {
    let of_containers = pod.containers.iter().map(|(container, _)| {
        let name = &container.name;
        format!("container.seccomp.security.alpha.kubernetes.io/{name}")
    });
    let keys = of_containers.chain(["seccomp.security.alpha.kubernetes.io/pod".to_owned()]);
    let forbidden = keys.filter_map(|key| {
        let value = pod.annotations.get(&key)?;
        let allowed = matches!(value.as_str(), "runtime/default" | "docker/default")
            || value.starts_with("localhost/");
        (!allowed).then(|| format!("{key}={value:?}"))
    });
    let forbidden = Vec::from_iter(BTreeSet::from_iter(forbidden));
    (!forbidden.is_empty()).then(|| {
        let what = plural("forbidden annotation", forbidden.len());
        Violation::new("seccompProfile", format!("{what} {}", forbidden.join(", ")))
    })
}

/// Finds the seccomp or AppArmor profile types other than `RuntimeDefault` and `Localhost`, which are not known to
/// confine a container. Returns who sets them (the pod or containers), as a text for the message, and the types. `None`
/// if there are none.
fn forbidden_profiles(
    pod: &Pod,
    type_of: fn(&SecurityContext) -> Option<&str>,
) -> Option<(String, Vec<&str>)> {
    let is_forbidden = |kind: &str| !matches!(kind, "RuntimeDefault" | "Localhost");
    let by = pod.setters(|it| type_of(it).is_some_and(is_forbidden))?;
    let kinds = pod
        .contexts()
        .filter_map(type_of)
        .filter(|kind| is_forbidden(kind));
    Some((by, distinct(kinds)))
}

fn sysctls(pod: &Pod, version: Version, api_level: ApiLevel) -> Option<Violation> {
    let allows_tcp = version.includes(37) && Feature::SafeTcpSysctls.is_on(api_level);
    let all = pod.spec.security_context.as_ref()?.sysctls.iter().flatten();
    let names: Vec<&str> = all
        .map(|it| it.name.as_str())
        .filter(|name| !is_allowed(&SYSCTLS, name, version))
        .filter(|name| !(allows_tcp && TCP_SYSCTLS.contains(name)))
        .collect();
    (!names.is_empty()).then(|| Violation::new("forbidden sysctls", names.join(", ")))
}

fn windows(pod: &Pod) -> Option<Violation> {
    let by = pod.setters(|context| {
        context
            .windows_options
            .as_ref()
            .and_then(|options| options.host_process)
            == Some(true)
    })?;
    let detail = format!("{by} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation::new("hostProcess", detail))
}
