//! Explains errors that come from a container's user and capabilities, and not from the permissions of a file.

use k8s_openapi::api::core::v1::SecurityContext;
use serde_json::json;

use super::paths::DENIED;
use super::{Failure, has_any};
use crate::finding::Cause;
use crate::reason::Reason;

/// Words of denied calls in lower case, each with the capability that the call needs. A container has these capabilities
/// unless it drops them.
const BY_DEFAULT: [(&str, &str); 12] = [
    ("chown", "CHOWN"),
    ("changing ownership", "CHOWN"),
    ("chmod", "FOWNER"),
    ("changing permissions", "FOWNER"),
    ("setuid", "SETUID"),
    ("setresuid", "SETUID"),
    ("switching to", "SETUID"),
    ("setgid", "SETGID"),
    ("setgroups", "SETGID"),
    ("chroot", "SYS_CHROOT"),
    ("ping:", "NET_RAW"),
    ("raw socket", "NET_RAW"),
];
/// The same for capabilities that a container has only if it adds them.
const ON_REQUEST: [(&str, &str); 10] = [
    ("iptables", "NET_ADMIN"),
    ("netlink", "NET_ADMIN"),
    ("siocsif", "NET_ADMIN"),
    ("tunsetiff", "NET_ADMIN"),
    ("mlock", "IPC_LOCK"),
    ("lock memory", "IPC_LOCK"),
    ("ptrace", "SYS_PTRACE"),
    ("setrlimit", "SYS_RESOURCE"),
    ("ulimit", "SYS_RESOURCE"),
    ("mount:", "SYS_ADMIN"),
];
/// Words in lower case with which programs ask for root.
const WANTS_ROOT: [&str; 6] = [
    "must be root",
    "must be run as root",
    "must run as root",
    "requires root",
    "need to be root",
    "are you root",
];
/// Words in lower case with which programs refuse to run as root.
const REFUSES_ROOT: [&str; 5] = [
    "\"root\" execution",
    "cannot be run as root",
    "not run elasticsearch as root",
    "running as root",
    "to run mysqld as root",
];
/// Words in lower case with which programs report that /etc/passwd lacks their user.
const NO_ENTRY: [&str; 6] = [
    "cannot find name for user",
    "getpwuid",
    "look up effective user",
    "no user exists for uid",
    "unknown uid",
    "unknown userid",
];

/// Finds the cause for a line that is about a lacking privilege or the wrong user. `lower` is that line in lower case.
pub(super) fn cause(failure: &Failure<'_>, _line: &str, lower: &str) -> Option<Cause> {
    let context = failure
        .container
        .security_context
        .clone()
        .unwrap_or_default();
    let is_denied = has_any(lower, &DENIED) || has_any(lower, &WANTS_ROOT);
    None.or_else(|| is_denied.then(|| low_port(failure, &context, lower))?)
        .or_else(|| is_denied.then(|| capability(failure, &context, lower))?)
        .or_else(|| user(failure, lower))
        .or_else(|| escalation(failure, &context, lower))
        .or_else(|| kernel_setting(failure, &context, lower))
}

fn adds(context: &SecurityContext, capability: &str) -> bool {
    let mut added = context
        .capabilities
        .iter()
        .flat_map(|it| it.add.iter().flatten());
    context.privileged == Some(true) || added.any(|it| it == capability || it == "ALL")
}

fn drops(context: &SecurityContext, capability: &str) -> bool {
    let mut dropped = context
        .capabilities
        .iter()
        .flat_map(|it| it.drop.iter().flatten());
    dropped.any(|it| it == capability || it == "ALL") && !adds(context, capability)
}

fn low_port(failure: &Failure<'_>, context: &SecurityContext, lower: &str) -> Option<Cause> {
    let case = failure.case;
    let is_binding = has_any(lower, &["bind", "listen", "make_sock"]) && !lower.contains(".sock");
    let is_limited = failure.user().is_some() || drops(context, "NET_BIND_SERVICE");
    if !is_binding || !is_limited {
        return None;
    }
    let summary = format!("{} may not listen on a port below 1024", failure.name());
    let cause = failure.cause(Reason::MissingPrivilege, summary);
    if case.spec.host_network == Some(true) {
        return Some(failure.edit(cause, "Let it listen on a higher port."));
    }
    let present = case
        .spec
        .security_context
        .iter()
        .flat_map(|it| it.sysctls.iter().flatten());
    let mut sysctls = Vec::from_iter(present.map(|it| json!(it)));
    sysctls.push(json!({"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}));
    Some(
        cause.fix(
            "Let it listen on a higher port, or open the low ports to every user of this pod.",
            case.owner
                .patch(json!({"securityContext": {"sysctls": sysctls}})),
        ),
    )
}

/// Returns a cause if the denied call in `lower` needs a capability that the container lacks.
fn capability(failure: &Failure<'_>, context: &SecurityContext, lower: &str) -> Option<Cause> {
    let name = failure.name();
    let needed = |table: &[(&str, &'static str)]| {
        table
            .iter()
            .find(|(call, _)| lower.contains(call))
            .map(|(_, it)| *it)
    };
    // The kernel does not start a program whose file has a capability that the container may not have.
    let of_file = (lower.contains("exec ") && lower.contains("operation not permitted"))
        .then_some("NET_BIND_SERVICE");
    let dropped = needed(&BY_DEFAULT)
        .filter(|_| failure.user().is_none())
        .or(of_file);
    let (capability, why) = match (dropped.filter(|it| drops(context, it)), needed(&ON_REQUEST)) {
        (Some(capability), _) => (capability, "its securityContext drops"),
        (None, Some(capability)) if !adds(context, capability) => {
            (capability, "containers do not have by default")
        }
        (None, requested) => {
            let capability = requested.or(needed(&BY_DEFAULT))?;
            let summary = format!(
                "{name} runs as the user {}, but does what only root may do",
                failure.user()?
            );
            let cause = failure.cause(Reason::WrongUser, summary).evidence(format!(
                "The call needs the capability {capability}, which only root gets."
            ));
            let advice = "Let this container start as root, turn that step off, or use an image that is made for other users.";
            return Some(failure.advise(cause, advice));
        }
    };
    let present = context
        .capabilities
        .iter()
        .flat_map(|it| it.add.iter().flatten());
    let added = Vec::from_iter(present.map(String::as_str).chain([capability]));
    let summary = format!("{name} needs the capability {capability}, which {why}");
    let patch = failure.patch(json!({"securityContext": {"capabilities": {"add": added}}}));
    let advice = "If you trust the program with it, add that capability.";
    Some(
        failure
            .cause(Reason::MissingPrivilege, summary)
            .fix(advice, patch),
    )
}

/// Returns a cause if the program refuses the user that it runs as.
fn user(failure: &Failure<'_>, lower: &str) -> Option<Cause> {
    let name = failure.name();
    let cause = |summary: String| failure.cause(Reason::WrongUser, summary);
    let (cause, advice) = match (failure.user(), &failure.container.command) {
        (Some(user), _) if has_any(lower, &WANTS_ROOT) => (
            cause(format!("{name} needs root, but runAsUser is {user}")),
            "Let this container run as root, or use an image that is made for other users.",
        ),
        (Some(user), _) if has_any(lower, &NO_ENTRY) => (
            cause(format!(
                "runAsUser is {user}, and the image's /etc/passwd has no such user"
            )),
            "Run it as the user that the image has.",
        ),
        // A program that still runs has only warned of root.
        (None, _) if failure.reason != Some(Reason::ExitCode) || !has_any(lower, &REFUSES_ROOT) => {
            return None;
        }
        (None, Some(_)) => (
            cause(format!(
                "{name} runs as root, because `command` replaces the image's ENTRYPOINT"
            )),
            "In such images the ENTRYPOINT changes the user. Move the command to `args`, or set runAsUser.",
        ),
        (None, None) => (
            cause(format!("the program of {name} refuses to run as root")),
            "Set runAsUser.",
        ),
        _ => return None,
    };
    Some(failure.advise(cause, advice))
}

fn escalation(failure: &Failure<'_>, context: &SecurityContext, lower: &str) -> Option<Cause> {
    has_any(lower, &["no new privileges", "effective uid is not 0"]).then_some(())?;
    context.allow_privilege_escalation.filter(|it| !it)?;
    let summary = format!(
        "{} uses sudo, but allowPrivilegeEscalation is false",
        failure.name()
    );
    let patch = failure.patch(json!({"securityContext": {"allowPrivilegeEscalation": true}}));
    Some(
        failure
            .cause(Reason::MissingPrivilege, summary)
            .fix("Do without sudo, or allow it.", patch),
    )
}

fn kernel_setting(failure: &Failure<'_>, context: &SecurityContext, lower: &str) -> Option<Cause> {
    let is_refused = has_any(lower, &["sysctl", "/proc/sys/"])
        && (has_any(lower, &DENIED) || lower.contains("read-only"));
    if !is_refused || context.privileged == Some(true) {
        return None;
    }
    let summary = format!(
        "{} sets a sysctl, which only a privileged container may do",
        failure.name()
    );
    let advice = "Set it in the pod's securityContext.sysctls if it is of the pod's own network, or else on the nodes.";
    Some(failure.advise(failure.cause(Reason::MissingPrivilege, summary), advice))
}
