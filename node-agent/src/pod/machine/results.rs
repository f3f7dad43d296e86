//! Applies the results of pulls, starts, hooks and probes. Pure.

use corten_api::messages::lifecycle;
use corten_api::rules::container::ContainerKind;
use corten_client::events::EventKind;
use jiff::Timestamp;

use super::{PodMachine, positive_seconds};
use crate::container::spec::resources::effective;
use crate::pod::backoff::Backoff;
use crate::pod::container::{ContainerMachine, State};
use crate::pod::types::{Action, Now};
use crate::probes::{ProbeKind, ProbeOutcome};
use crate::traits::ImageRecord;

impl PodMachine {
    pub(super) fn image_ready(
        &mut self,
        name: &str,
        image: Box<ImageRecord>,
        pulled: Option<String>,
    ) {
        let Some(at) = self.position(name) else {
            return;
        };
        let reference = self.containers[at].spec.image.clone().unwrap_or_default();
        let message = match pulled {
            Some(how) => format!("Successfully pulled image \"{reference}\" {how}"),
            None => lifecycle::image_present(&reference),
        };
        self.report(EventKind::Normal, "Pulled", message, Some(name));
        if let Some(platform) = &image.config.foreign_platform {
            let own = crate::host::architectures()[0].0;
            let message = format!(
                "Image \"{reference}\" is for {platform}, and this node's architecture is linux/{own}"
            );
            self.report(
                EventKind::Warning,
                "ImagePlatformMismatch",
                message,
                Some(name),
            );
        }
        // The container must not start while the pod is stopping or its cgroup is being resized. After a resize, a
        // later plan retries the start.
        let stopping = self.stop.is_some() || self.failed.is_some() || self.resize_holds();
        let attempt = self.containers[at].restart_count;
        let container = &mut self.containers[at];
        container.image_backoff = Backoff::default();
        container.image = Some(image.clone());
        if container.state != State::Pulling {
            return;
        }
        if stopping {
            container.state = ContainerMachine::new(container.kind, container.spec.clone()).state;
            return;
        }
        container.state = State::Creating;
        container.resources = effective(&self.pod, &container.spec);
        self.actions.push(Action::Start {
            container: name.to_owned(),
            attempt,
            image,
        });
    }

    pub(super) fn image_failed(
        &mut self,
        name: &str,
        reason: &'static str,
        message: String,
        backs_off: bool,
        now: Now,
    ) {
        let Some(at) = self.position(name) else {
            return;
        };
        let container = &mut self.containers[at];
        // The failure is ignored if the container has moved on. A restart of all containers abandons image pulls, so a
        // later pull may have succeeded.
        if !matches!(container.state, State::Pulling | State::Waiting { .. }) {
            return;
        }
        let image = container.spec.image.clone().unwrap_or_default();
        container.image_backoff.tried(now.mono);
        let delay = container.image_backoff.delay(now.mono);
        container.wait(reason, message.clone(), delay, backs_off, now);
        container.backoff_reported = false;
        let text = if backs_off {
            format!("Failed to pull image \"{image}\": {message}")
        } else {
            message
        };
        let failed = if reason == "InvalidImageName" {
            "InspectFailed"
        } else if reason == "ErrImageNeverPull" {
            reason
        } else {
            "Failed"
        };
        self.report(EventKind::Warning, failed, text, Some(name));
        self.report(
            EventKind::Warning,
            "Failed",
            format!("Error: {reason}"),
            Some(name),
        );
    }

    pub(super) fn container_started(
        &mut self,
        name: &str,
        attempt: u32,
        id: String,
        started: Timestamp,
        now: Now,
    ) {
        let Some(at) = self.current(name, attempt) else {
            return;
        };
        self.containers[at].started(id, started, now);
        if self.containers[at].kind == ContainerKind::App {
            self.initialized = true;
        }
        self.report(
            EventKind::Normal,
            "Created",
            lifecycle::CREATED.to_owned(),
            Some(name),
        );
        self.report(
            EventKind::Normal,
            "Started",
            lifecycle::STARTED.to_owned(),
            Some(name),
        );
        let hook = self.containers[at]
            .spec
            .lifecycle
            .as_ref()
            .and_then(|l| l.post_start.clone());
        if let Some(hook) = hook {
            self.actions.push(Action::PostStart {
                container: name.to_owned(),
                attempt,
                hook,
            });
        }
    }

    pub(super) fn post_start_done(&mut self, name: &str, attempt: u32, failed: bool, now: Now) {
        let Some(at) = self.current(name, attempt) else {
            return;
        };
        if failed {
            // The event omits the hook's output. The output may be secret, and more users can read events than can read
            // pods.
            let text = "PostStartHook failed".to_owned();
            self.report(EventKind::Warning, "FailedPostStartHook", text, Some(name));
            let grace = self.grace();
            self.containers[at].post_start_failed = true;
            self.stop_container(at, grace, "FailedPostStartHook".to_owned(), now);
        } else if let Some(run) = self.containers[at].run_mut() {
            run.post_start_pending = false;
        }
    }

    pub(super) fn probed(
        &mut self,
        name: &str,
        attempt: u32,
        kind: ProbeKind,
        outcome: ProbeOutcome,
        output: &str,
        now: Now,
    ) {
        let Some(at) = self.current(name, attempt) else {
            return;
        };
        let ends = self.stop.is_some();
        let Some(run) = self.containers[at].run_mut() else {
            return;
        };
        let probe = match kind {
            ProbeKind::Startup => run.startup.as_mut(),
            ProbeKind::Liveness => run.liveness.as_mut(),
            ProbeKind::Readiness => run.readiness.as_mut(),
        };
        let Some(probe) = probe else { return };
        let has_failed = match outcome {
            ProbeOutcome::Failure if probe.is_early() => return probe.discard(),
            ProbeOutcome::Failure => probe.result(false),
            ProbeOutcome::Success => {
                probe.result(true);
                false
            }
            ProbeOutcome::Unknown => {
                probe.discard();
                false
            }
        };
        let grace = probe.probe.termination_grace_period_seconds;
        if kind != ProbeKind::Readiness && (ends || run.stop.is_some()) {
            return;
        }
        let warning = match outcome {
            ProbeOutcome::Success if output.is_empty() => None,
            ProbeOutcome::Success => Some(("ProbeWarning", "warning")),
            ProbeOutcome::Failure => Some(("Unhealthy", "failed")),
            ProbeOutcome::Unknown => Some(("Unhealthy", "errored and resulted in unknown state")),
        };
        if let Some((reason, what)) = warning {
            let text = format!("{} probe {what}: {output}", kind.title());
            self.report(EventKind::Warning, reason, text, Some(name));
        }
        if has_failed && kind != ProbeKind::Readiness {
            let grace = grace.map_or_else(|| self.grace(), positive_seconds);
            self.containers[at].probe_failed = true;
            let cause = format!("failed {} probe", kind.title().to_lowercase());
            self.stop_container(at, grace, self.restart_message(at, &cause), now);
        }
    }
}
