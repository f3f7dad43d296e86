//! Derives the waiting reason and message of a container that should be running but is not. Does no I/O.
//!
//! Invariant: the reason of a failed start stays until another start has a result, as in the kubelet's reason cache
//! (`pkg/kubelet/reason_cache.go`). Alerts and operators would otherwise take each retry for progress.

use corten_api::messages::lifecycle::crash_back_off;
use corten_api::rules::container_status::CRASH_LOOP_BACK_OFF;

use super::{PodMachine, SHOW_ERROR};
use crate::pod::container::{ContainerMachine, Ended, StartFailure, State};
use crate::pod::types::Now;

impl PodMachine {
    /// The reason and message for the container's waiting state, if something has kept it from running.
    pub(in crate::pod) fn start_failure(
        &self,
        container: &ContainerMachine,
        now: Now,
    ) -> Option<StartFailure> {
        match &container.state {
            State::Waiting {
                reason,
                message: Some(message),
                since,
                pull_failed,
                ..
            } => {
                if !*pull_failed || now.mono < *since + SHOW_ERROR {
                    return Some(failure(reason, message.clone()));
                }
                let image = container.asked.as_ref().or(container.spec.image.as_ref());
                let image = image.map_or("", String::as_str);
                let message = format!("Back-off pulling image \"{image}\": {reason}: {message}");
                Some(failure("ImagePullBackOff", message))
            }
            State::Ended(ended) => self.failure_after(container, ended, now),
            State::Running(run) if !run.post_start_pending => None,
            State::Waiting { .. } | State::Pulling | State::Creating | State::Running(_) => {
                container.retried.clone()
            }
        }
    }

    /// Why a container has not yet run again since its run `ended`.
    fn failure_after(
        &self,
        container: &ContainerMachine,
        ended: &Ended,
        now: Now,
    ) -> Option<StartFailure> {
        if !container.restarts(self.restart_policy(), ended.exit.exit_code) {
            return None;
        }
        let delay = container.restart_at(ended) - ended.at;
        if !delay.is_zero() && ended.at + SHOW_ERROR <= now.mono {
            let message = crash_back_off(&self.pod.metadata, container.name(), delay);
            return Some(failure(CRASH_LOOP_BACK_OFF, message));
        }
        if container.retried.is_some() {
            return container.retried.clone();
        }
        if container.post_start_failed {
            // The message leaves out the output of the `postStart` hook, which may be secret. Only the agent's log has
            // that output.
            let message = format!(
                "The postStart hook of container {} failed",
                container.name()
            );
            return Some(failure("PostStartHookError", message));
        }
        Some(failure(
            "RunContainerError",
            ended.exit.start_error.clone()?,
        ))
    }

    /// Ends a container's crash back-off. Called after a change of the container's image or resources, which may fix
    /// the crash.
    pub(super) fn end_backoff(&mut self, at: usize, now: Now) {
        self.containers[at].retried = self.start_failure(&self.containers[at], now);
        self.containers[at].backoff.reset();
    }
}

fn failure(reason: &str, message: String) -> StartFailure {
    let reason = reason.to_owned();
    StartFailure { reason, message }
}
