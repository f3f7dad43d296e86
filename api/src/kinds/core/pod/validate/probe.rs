//! Validation of probes and lifecycle hooks.

use corten_json::Value;

use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::core::service::validate_port_reference;
use crate::validation::names;

const HANDLERS: &[&str] = &["exec", "httpGet", "tcpSocket", "grpc", "sleep"];

/// The stop signals that a container of a Linux pod may name, in the order in which an error lists them.
#[rustfmt::skip]
const LINUX_SIGNALS: &[&str] = &[
    "SIGABRT", "SIGALRM", "SIGBUS", "SIGCHLD", "SIGCLD", "SIGCONT", "SIGFPE", "SIGHUP", "SIGILL", "SIGINT", "SIGIO",
    "SIGIOT", "SIGKILL", "SIGPIPE", "SIGPOLL", "SIGPROF", "SIGPWR", "SIGQUIT", "SIGRTMAX", "SIGRTMAX-1",
    "SIGRTMAX-10", "SIGRTMAX-11", "SIGRTMAX-12", "SIGRTMAX-13", "SIGRTMAX-14", "SIGRTMAX-2", "SIGRTMAX-3",
    "SIGRTMAX-4", "SIGRTMAX-5", "SIGRTMAX-6", "SIGRTMAX-7", "SIGRTMAX-8", "SIGRTMAX-9", "SIGRTMIN", "SIGRTMIN+1",
    "SIGRTMIN+10", "SIGRTMIN+11", "SIGRTMIN+12", "SIGRTMIN+13", "SIGRTMIN+14", "SIGRTMIN+15", "SIGRTMIN+2",
    "SIGRTMIN+3", "SIGRTMIN+4", "SIGRTMIN+5", "SIGRTMIN+6", "SIGRTMIN+7", "SIGRTMIN+8", "SIGRTMIN+9", "SIGSEGV",
    "SIGSTKFLT", "SIGSTOP", "SIGSYS", "SIGTERM", "SIGTRAP", "SIGTSTP", "SIGTTIN", "SIGTTOU", "SIGURG", "SIGUSR1",
    "SIGUSR2", "SIGVTALRM", "SIGWINCH", "SIGXCPU", "SIGXFSZ",
];
const WINDOWS_SIGNALS: &[&str] = &["SIGKILL", "SIGTERM"];

/// Checks the three probes of a container.
pub(super) fn probes(container: &Value, path: &Path<'_>, errors: &mut Errors) {
    for kind in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = container.opt(kind) else {
            continue;
        };
        let at = path.child(kind);
        validate(probe, &at, errors);
        let success = probe.int("successThreshold").unwrap_or(1);
        if kind == "readinessProbe" {
            // A failed readiness probe does not kill the container, so nothing would use a termination grace period on
            // it.
            if let Some(seconds) = probe.int("terminationGracePeriodSeconds") {
                let at = at.child("terminationGracePeriodSeconds");
                errors.invalid(&at, seconds, "must not be set for readinessProbes");
            }
        } else if success != 1 {
            errors.invalid(&at.child("successThreshold"), success, "must be 1");
        }
    }
}

fn validate(probe: &Value, path: &Path<'_>, errors: &mut Errors) {
    handler(probe, 0, path, errors);
    for key in [
        "initialDelaySeconds",
        "timeoutSeconds",
        "periodSeconds",
        "successThreshold",
        "failureThreshold",
    ] {
        errors.non_negative(&path.child(key), probe.int(key));
    }
    if let Some(seconds) = probe
        .int("terminationGracePeriodSeconds")
        .filter(|seconds| *seconds <= 0)
    {
        errors.invalid(
            &path.child("terminationGracePeriodSeconds"),
            seconds,
            "must be greater than 0",
        );
    }
}

/// Validates a container's `postStart` and `preStop` hooks and its stop signal. `path` is the container's field path.
pub(super) fn lifecycle(container: &Value, spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let lifecycle = container.at("lifecycle");
    let path = path.child("lifecycle");
    // The pod's termination grace period limits a `sleep` action.
    let grace_seconds = spec.int("terminationGracePeriodSeconds").unwrap_or(0);
    for hook in ["postStart", "preStop"] {
        if let Some(action) = lifecycle.opt(hook) {
            handler(action, grace_seconds, &path.child(hook), errors);
        }
    }
    if let Some(signal) = lifecycle.opt_text("stopSignal") {
        stop_signal(signal, spec, &path.child("stopSignal"), errors);
    }
}

fn stop_signal(signal: &str, spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let supported = match spec.opt("os").map(|os| os.text("name")) {
        Some("linux") => LINUX_SIGNALS,
        Some("windows") => WINDOWS_SIGNALS,
        // An unknown operating system is reported at `spec.os`.
        Some(_) => return,
        None => {
            let detail = "may not be set for containers with empty `spec.os.name`";
            errors.forbidden(path, detail);
            return;
        }
    };
    if !supported.contains(&signal) {
        errors.not_supported(path, signal, supported);
    }
}

fn handler(action: &Value, grace_seconds: i64, path: &Path<'_>, errors: &mut Errors) {
    let mut given = 0;
    for kind in HANDLERS {
        let Some(value) = action.opt(kind) else {
            continue;
        };
        let at = path.child(kind);
        if given > 0 {
            errors.forbidden(&at, "may not specify more than 1 handler type");
            continue;
        }
        given += 1;
        match *kind {
            "exec" => {
                if value.is_empty_at("command") {
                    errors.required(&at.child("command"), "");
                }
            }
            "httpGet" => http(value, &at, errors),
            "tcpSocket" => validate_port_reference(value.at("port"), &at.child("port"), errors),
            "grpc" => {
                let port = value.int("port").unwrap_or(0);
                errors.invalid_each_of(&at.child("port"), port, names::port(port));
                let modes = ["Plaintext", "TLS"];
                if let Some(mode) = value.opt_text("mode").filter(|mode| !modes.contains(mode)) {
                    errors.not_supported(&at.child("mode"), mode, &modes);
                }
            }
            _ => sleep(value, grace_seconds, &at, errors),
        }
    }
    if given == 0 {
        errors.required(path, "must specify a handler type");
    }
}

fn http(http: &Value, path: &Path<'_>, errors: &mut Errors) {
    if http.is_empty_at("path") {
        errors.required(&path.child("path"), "");
    }
    validate_port_reference(http.at("port"), &path.child("port"), errors);
    let scheme = http.text("scheme");
    if !matches!(scheme, "HTTP" | "HTTPS") {
        errors.not_supported(&path.child("scheme"), scheme, &["HTTP", "HTTPS"]);
    }
    for header in http.list("httpHeaders") {
        let name = header.text("name");
        errors.invalid_each(
            &path.child("httpHeaders"),
            name,
            crate::names::http_header_name(name),
        );
    }
    let at = path.child("protocol");
    match http.opt_text("protocol") {
        Some("HTTP2") if scheme != "HTTP" => {
            errors.invalid(&at, "HTTP2", "is only supported with HTTP (H2C)");
        }
        Some("HTTP2") if !http.is_empty_at("host") => {
            let detail = "must be empty when `protocol` is \"HTTP2\"";
            errors.invalid(&path.child("host"), http.text("host"), detail);
        }
        None | Some("HTTP1" | "HTTP2") => {}
        Some(other) => errors.not_supported(&at, other, &["HTTP1", "HTTP2"]),
    }
}

fn sleep(sleep: &Value, grace_seconds: i64, path: &Path<'_>, errors: &mut Errors) {
    let seconds = sleep.int("seconds").unwrap_or(0);
    if seconds < 0 || seconds > grace_seconds {
        let detail = format!(
            "must be non-negative and less than terminationGracePeriodSeconds ({grace_seconds})"
        );
        errors.invalid(path, seconds, detail);
    }
}
