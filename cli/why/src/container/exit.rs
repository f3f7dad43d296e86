//! Explains why a container has terminated.

use corten_api::messages::container::OutOfMemory;
use corten_api::rules::quantity;
use corten_api::rules::storage::format_size;
use k8s_openapi::api::core::v1::ContainerStateTerminated;
use serde_json::json;

use super::{Subject, command, heap, image, probe};
use crate::finding::Cause;
use crate::limits::MemoryShortage;
use crate::reason::Reason;
use crate::text::or_empty;

pub(super) const OOM_KILLED: &str = "OOMKilled";

/// Finds the cause of a container's termination. `previous` is true if `ended` is not the container's latest run.
pub(super) fn cause(
    subject: &Subject<'_>,
    ended: &ContainerStateTerminated,
    previous: bool,
) -> Cause {
    let cause = match or_empty(&ended.reason) {
        OOM_KILLED => out_of_memory(subject),
        "StartError" => not_started(subject, or_empty(&ended.message)),
        _ if is_reboot(ended) => subject
            .cause(
                Reason::ContainerLost,
                format!("{} was lost, as when its node restarts", subject.spec.name),
            )
            .expected(),
        _ => probe::killed(subject, ended).unwrap_or_else(|| exited(subject, ended, previous)),
    };
    let count = subject.status.restart_count;
    let ago = subject.case.snapshot.age(ended.finished_at.as_ref());
    cause.lines((count > 0).then(|| format!("Restarts: {count}. It last ended {ago} ago.")))
}

/// Whether the container's exit was not observed, as after a reboot of its node.
pub(super) fn is_reboot(ended: &ContainerStateTerminated) -> bool {
    matches!(
        or_empty(&ended.reason),
        "Unknown" | "ContainerStatusUnknown"
    )
}

fn out_of_memory(subject: &Subject<'_>) -> Cause {
    let name = &subject.spec.name;
    let limits = subject
        .spec
        .resources
        .as_ref()
        .and_then(|it| it.limits.as_ref());
    let event = subject.event(OOM_KILLED, "");
    let peak =
        event.and_then(|it| quantity::whole(OutOfMemory::parse(or_empty(&it.message))?.peak));
    // The limit counts as reached from 90 %. The kernel charges memory in batches, so the peak can stay a little below
    // the limit that it ran into.
    let limit = quantity::of(limits, "memory")
        .filter(|limit| peak.is_none_or(|peak| peak >= limit / 10 * 9));
    let MemoryShortage {
        reason,
        limit: reached,
        command,
    } = MemoryShortage::of(subject.case, subject.spec, limit);
    let summary = match reached {
        Some(reached) => format!("{name} ran out of memory, with a limit of {reached}"),
        None => format!("{name} was killed when its pod or node ran out of memory"),
    };
    if let Some(cause) = limit.and_then(|limit| heap::too_large(subject, limit)) {
        let advice = "Lower the heap to about three quarters of the limit, or raise the limit.";
        return cause.fix(advice, command);
    }
    subject
        .cause(reason, summary)
        .lines(heap::in_memory_volume(subject))
        .lines(peak.map(|peak| format!("At its peak it used {}.", format_size(peak))))
        .fix("Give it more, or make the program use less.", command)
}

/// Finds the cause for a container whose process the runtime could not start, from the runtime's `message`.
fn not_started(subject: &Subject<'_>, message: &str) -> Cause {
    let name = &subject.spec.name;
    let lower = message.to_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| lower.contains(part));
    let cause = if has(&["exec format error"]) {
        not_executable(subject)
    } else if has(&["mount"]) {
        subject
            .cause(
                Reason::MountFailed,
                format!("a volume of {name} cannot be mounted at its path"),
            )
            .describe(&subject.case.object)
    } else if has(&["not found", "no such file"]) {
        command::not_found(subject)
    } else if has(&["permission denied", "not executable", "not permitted"]) {
        command::review(
            subject,
            subject.cause(
                Reason::CommandNotExecutable,
                format!("the command of {name} may not be executed"),
            ),
        )
    } else {
        subject
            .cause(
                Reason::StartError,
                format!("the runtime cannot start {name}"),
            )
            .describe(&subject.case.object)
    };
    subject.with_output(cause, message, None)
}

fn not_executable(subject: &Subject<'_>) -> Cause {
    match subject.event("ImagePlatformMismatch", "") {
        Some(event) => {
            let summary = format!(
                "{} is not built for the node's architecture",
                or_empty(&subject.spec.image)
            );
            image::other_image(subject, Reason::WrongArchitecture, summary)
                .evidence(or_empty(&event.message))
        }
        None => {
            let summary = format!(
                "the command of {} is a program for another architecture, or a script without #!",
                subject.spec.name
            );
            command::review(
                subject,
                subject.cause(Reason::CommandNotExecutable, summary),
            )
        }
    }
}

fn exited(subject: &Subject<'_>, ended: &ContainerStateTerminated, previous: bool) -> Cause {
    let name = &subject.spec.name;
    let code = ended.exit_code;
    // A program that exits by itself looks the same as one that exits on SIGTERM after a failed probe, and only the
    // pod's events tell them apart. So if the events cannot be read and the container has such a probe, it may have
    // been killed.
    let (_, has_events) = subject
        .case
        .snapshot
        .checked(|| subject.event("Killing", ""));
    let may_be_killed = !has_events
        && subject
            .spec
            .liveness_probe
            .as_ref()
            .or(subject.spec.startup_probe.as_ref())
            .is_some();
    let cause = if code != 0 && subject.event("ImagePlatformMismatch", "").is_some() {
        // Some runtimes report a failed exec only in the container's log, so a wrong architecture looks like an
        // ordinary exit.
        not_executable(subject)
    } else if subject.event("FailedPostStartHook", "").is_some() {
        let cause = subject.cause(
            Reason::PostStartHookFailed,
            format!("the postStart hook of {name} fails"),
        );
        cause.fix(
            "Correct the hook, or drop it.",
            subject.patch(json!({"lifecycle": {"postStart": null}})),
        )
    } else if code == 0 && !may_be_killed {
        let cause = subject.cause(
            Reason::ExitsWithoutError,
            format!("{name} ends without an error, but is meant to keep running"),
        );
        command::review(
            subject,
            cause.evidence(
                "Its command must stay in the foreground. Work that ends belongs in a Job.",
            ),
        )
    } else if code == 127 {
        command::review(
            subject,
            subject.cause(
                Reason::CommandNotFound,
                format!("a shell in {name} does not find a command"),
            ),
        )
    } else {
        let signal = match code {
            134 => " (SIGABRT)",
            137 => " (SIGKILL)",
            139 => " (SIGSEGV)",
            143 => " (SIGTERM)",
            _ => "",
        };
        let cause = subject.cause(
            Reason::ExitCode,
            format!("{name} exits with code {code}{signal}"),
        );
        cause.inspect("Read its whole log.", subject.logs_command(previous))
    };
    subject.with_output(cause, or_empty(&ended.message), Some(previous))
}
