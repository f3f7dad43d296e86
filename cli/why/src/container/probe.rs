//! Explains a container's failing probes: which probe fails, what result it got, and what would let it pass.

mod http;

use corten_api::messages::probe::ProbeFailure;
use corten_api::observation::Protocol;
use corten_api::rules::pod::long_running_containers;
use k8s_openapi::api::core::v1::{Container, ContainerStateTerminated, Probe};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::Subject;
use crate::finding::Cause;
use crate::limits;
use crate::listener::{Listeners, Port};
use crate::reason::Reason;
use crate::snapshot::{STARTING_SECONDS, last_seen};
use crate::text::{list, or_empty};

/// The time that a suggested startup probe gives a container, in seconds.
const STARTUP_SECONDS: i32 = 300;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Startup,
    Liveness,
    Readiness,
}

/// Returns the cause if the node agent killed the run `ended` because a liveness or startup probe failed.
pub(super) fn killed(subject: &Subject<'_>, ended: &ContainerStateTerminated) -> Option<Cause> {
    [Kind::Liveness, Kind::Startup]
        .into_iter()
        .find_map(|kind| {
            kind.of(subject)?;
            let event = subject.event("Killing", &format!("failed {} probe", kind.word()))?;
            // The probe failure is blamed for this run if the `Killing` event is not older than the run, or if the exit
            // code fits a kill. The exit code is needed because repeated events are rate-limited, so the event for a
            // later run may be missing.
            let is_of_this_run = last_seen(event) >= ended.started_at.as_ref().map(|time| time.0)
                || matches!(ended.exit_code, 0 | 137 | 143);
            is_of_this_run
                .then(|| failure(subject, kind))?
                .map(|(cause, _)| cause)
        })
}

/// How many seconds the container may take to become ready: the usual `STARTING_SECONDS`, plus the time that its probes
/// allow.
pub(crate) fn start_seconds(container: &Container) -> i64 {
    let delay = |probe: &Probe| i64::from(probe.initial_delay_seconds.unwrap_or(0));
    let startup = container.startup_probe.as_ref().map_or(0, seconds_to_fail);
    STARTING_SECONDS + startup.max(container.readiness_probe.as_ref().map_or(0, delay))
}

/// Returns the cause if a startup or readiness probe keeps a running container from being ready. `started` is when the
/// container started.
pub(super) fn not_ready(subject: &Subject<'_>, started: Option<&Time>) -> Option<Cause> {
    let kind = if subject.status.started == Some(false) {
        Kind::Startup
    } else {
        Kind::Readiness
    };
    let (cause, is_certain) = failure(subject, kind)?;
    let has_been_ready = corten_api::rules::pod::condition(subject.case.pod, "ContainersReady")
        .is_some_and(|it| it.last_transition_time.as_ref() > started);
    Some(
        cause.expected_if(
            !is_certain
                && !has_been_ready
                && subject
                    .case
                    .snapshot
                    .is_within(started, start_seconds(subject.spec)),
        ),
    )
}

/// Returns the cause for the container's failing probe of this `kind`, and whether the failure is certainly more than a
/// slow start. `None` if no event shows that the probe has failed.
fn failure(subject: &Subject<'_>, kind: Kind) -> Option<(Cause, bool)> {
    let probe = kind.of(subject)?;
    let word = kind.word();
    let field = format!("{}Probe", kind.word());
    // The event's message continues with "failed", or with "errored" if the probe could not run, so only its beginning
    // is matched.
    let event = subject.event("Unhealthy", &format!("{} probe ", &word[1..]))?;
    let got = or_empty(&event.message);
    let cause = subject.cause(
        kind.reason(),
        format!("the {word} probe of {} fails", subject.spec.name),
    );
    let cause = match probe.exec {
        Some(_) => subject.with_output(cause, got, None),
        None => cause.evidence(got),
    };
    let patch = |fields| subject.patch(json!({&field: fields}));
    if let Some(observed) = by_observations(subject, kind, probe, got, &cause) {
        return Some(observed);
    }
    let ports = subject.spec.ports.as_deref().unwrap_or_default();
    let target = probe.http_get.as_ref().map(|it| ("httpGet", &it.port));
    let target = target.or(probe.tcp_socket.as_ref().map(|it| ("tcpSocket", &it.port)));
    let is_declared = |port: &IntOrString| match port {
        IntOrString::Int(number) => ports.iter().any(|it| it.container_port == *number),
        IntOrString::String(name) => ports.iter().any(|it| it.name.as_ref() == Some(name)),
    };
    let is_closed = ProbeFailure::is_refused(got) || ProbeFailure::is_unknown_port(got);
    if let (Some((handler, port)), Some(first), true) = (target, ports.first(), is_closed)
        && !is_declared(port)
    {
        let cause = cause.evidence(format!(
            "The container declares other ports: {}.",
            list(ports.iter().map(|it| it.container_port))
        ));
        return Some((
            cause.fix(
                "Probe the port that the program listens on.",
                patch(json!({handler: {"port": first.container_port}})),
            ),
            true,
        ));
    }
    if let Some(cause) = probe
        .http_get
        .as_ref()
        .and_then(|get| http::cause(subject, get, got, &cause))
    {
        return Some((cause, true));
    }
    if probe.exec.is_some() && ProbeFailure::is_exec_failure(got) {
        let advice = "The probe's command cannot be started. Name one that the image has.";
        let command = patch(json!({"exec": {"command": ["<COMMAND>"]}}));
        return Some((cause.fix(advice, command), true));
    }
    // The log may say why the program does not answer. That of a killed container is the previous run's.
    let message = if probe.exec.is_some() { got } else { "" };
    let cause = subject.with_output(cause, message, Some(kind.has_killed(subject)));
    Some((more_time(subject, kind, probe, got, cause), false))
}

/// Returns a better cause than the probe's failure itself, if the pod's sockets or limits explain what the probe `got`.
/// The second value tells whether it is certainly more than a slow start.
fn by_observations(
    subject: &Subject<'_>,
    kind: Kind,
    probe: &Probe,
    got: &str,
    failure: &Cause,
) -> Option<(Cause, bool)> {
    let case = subject.case;
    if ProbeFailure::is_timeout(got) {
        // The output of a command is not repeated, because it has not been searched for the values of Secrets.
        let symptom = probe.exec.is_none().then(|| got.to_owned());
        return Some((limits::slowness(case, subject.spec)?.lines(symptom), false));
    }
    let target = probe
        .http_get
        .as_ref()
        .map(|it| ("httpGet", &it.port, &it.host));
    let (handler, port, host) = target.or(probe
        .tcp_socket
        .as_ref()
        .map(|it| ("tcpSocket", &it.port, &it.host)))?;
    let declared = || subject.spec.ports.iter().flatten();
    let number = match port {
        _ if host.is_some() || !ProbeFailure::is_refused(got) => return None,
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            declared()
                .find(|it| it.name.as_ref() == Some(name))?
                .container_port
        }
    };
    let listeners = Listeners::of(case.snapshot, case.pod, Protocol::Tcp, None)?;
    match (listeners.port(number), &listeners.open_ports()[..]) {
        (Port::BoundElsewhere(address), _) => {
            let cause = listeners.bound_elsewhere(&case.owner, address);
            Some((cause.evidence(got), true))
        }
        (Port::Closed, [open])
            if long_running_containers(case.spec).count() == 1
                && let IntOrString::String(name) = port =>
        {
            // Other probes and the Services that use the name are wrong too, and this corrects them all.
            let entries = json!([{"containerPort": number, "$patch": "delete"}, {"containerPort": open, "name": name}]);
            let cause = Cause {
                summary: format!(
                    "{}, because the port {name} is declared as {number}",
                    failure.summary
                ),
                ..failure.clone()
            };
            let advice =
                "Declare the port that the program listens on, unless it opens this one later.";
            let cause = cause.evidence(listeners.evidence(&case.object));
            Some((
                cause.fix(advice, subject.patch(json!({"ports": entries}))),
                false,
            ))
        }
        // With several containers, the open port may be another container's.
        (Port::Closed, [open]) if long_running_containers(case.spec).count() == 1 => {
            let patch = json!({format!("{}Probe", kind.word()): {handler: {"port": open}}});
            let cause = failure.clone().evidence(listeners.evidence(&case.object));
            let advice =
                "Probe the port that the program listens on, unless it opens this one later.";
            let is_declared = declared().any(|it| it.container_port == *open);
            Some((cause.fix(advice, subject.patch(patch)), is_declared))
        }
        _ => None,
    }
}

/// Adds a fix to `cause` that gives the probe more time, if that could let it pass. Otherwise suggests reading the
/// container's log.
fn more_time(subject: &Subject<'_>, kind: Kind, probe: &Probe, got: &str, cause: Cause) -> Cause {
    let patch = |fields| subject.patch(json!({format!("{}Probe", kind.word()): fields}));
    let is_closed = ProbeFailure::is_refused(got);
    let attempts = STARTUP_SECONDS / probe.period_seconds.unwrap_or(10).max(1) + 1;
    if ProbeFailure::is_timeout(got) {
        let seconds = probe.timeout_seconds.unwrap_or(1).saturating_mul(5);
        cause.fix(
            "If the program is only slow, give the probe more time.",
            patch(json!({"timeoutSeconds": seconds})),
        )
    } else if kind == Kind::Startup && probe.failure_threshold < Some(attempts) {
        cause.fix(
            "If the program starts slowly, give it five minutes.",
            patch(json!({"failureThreshold": attempts})),
        )
    } else if kind == Kind::Liveness
        && subject.spec.startup_probe.is_none()
        && (is_closed || (probe.exec.is_some() && was_killed_at_first_chance(subject, probe)))
    {
        let cause = cause.evidence(format!(
            "It has no startup probe, so it gets only about {} s to start.",
            seconds_to_fail(probe)
        ));
        let startup = Probe {
            failure_threshold: Some(attempts),
            ..probe.clone()
        };
        cause.fix(
            "If the program starts slowly, a startup probe gives it five minutes.",
            subject.patch(json!({"startupProbe": startup})),
        )
    } else {
        let command = subject.logs_command(kind.has_killed(subject));
        cause.inspect("See what the program says.", command)
    }
}

/// How many seconds after a container's start `probe` has failed for good, if it never succeeds.
fn seconds_to_fail(probe: &Probe) -> i64 {
    let attempts = i64::from(probe.failure_threshold.unwrap_or(3));
    i64::from(probe.initial_delay_seconds.unwrap_or(0))
        + attempts * i64::from(probe.period_seconds.unwrap_or(10))
}

/// Whether the container's last run was so short that its liveness `probe` has never succeeded.
fn was_killed_at_first_chance(subject: &Subject<'_>, probe: &Probe) -> bool {
    let states = [&subject.status.state, &subject.status.last_state];
    let ended = states
        .into_iter()
        .find_map(|it| it.as_ref()?.terminated.as_ref());
    let times = ended.and_then(|it| it.started_at.as_ref().zip(it.finished_at.as_ref()));
    let grace = subject
        .case
        .spec
        .termination_grace_period_seconds
        .unwrap_or(30);
    let longest = seconds_to_fail(probe) + i64::from(probe.period_seconds.unwrap_or(10)) + grace;
    times.is_some_and(|(began, ended)| ended.0.as_second() - began.0.as_second() <= longest)
}

impl Kind {
    fn of<'a>(self, subject: &Subject<'a>) -> Option<&'a Probe> {
        match self {
            Self::Startup => subject.spec.startup_probe.as_ref(),
            Self::Liveness => subject.spec.liveness_probe.as_ref(),
            Self::Readiness => subject.spec.readiness_probe.as_ref(),
        }
    }

    /// Whether a failure of this probe ends a run, and the container has been restarted.
    fn has_killed(self, subject: &Subject<'_>) -> bool {
        self != Self::Readiness && subject.status.restart_count > 0
    }

    fn word(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::Liveness => "liveness",
            Self::Readiness => "readiness",
        }
    }

    fn reason(self) -> Reason {
        match self {
            Self::Startup => Reason::StartupProbeFails,
            Self::Liveness => Reason::LivenessProbeFails,
            Self::Readiness => Reason::ReadinessProbeFails,
        }
    }
}
