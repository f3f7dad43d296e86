//! Implements the restart rule action `RestartAllContainers`: kills a pod's containers and starts again from the first
//! init container, in the same sandbox and with the same volumes. Ephemeral containers keep running. Does no I/O.
//!
//! A container's run that began before the `RestartAllContainers` action is called superseded. Invariant: no container
//! starts while a superseded run is alive, and the exit of such a run triggers nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::messages::lifecycle::restarting_all;
use corten_api::rules::container::ContainerKind;
use corten_api::rules::container_status::{
    KILLED_EXIT_CODE, RESTARTING_ALL, RESTARTING_ALL_MESSAGE,
};
use corten_client::events::EventKind;

use super::PodMachine;
use crate::pod::backoff::Backoff;
use crate::pod::container::{ContainerMachine, State};
use crate::pod::types::{Action, Now};

/// For each container name, the number of its first attempt after the pod's latest `RestartAllContainers` action.
pub type FirstAttempts = BTreeMap<String, u32>;

/// The state of a pod's latest `RestartAllContainers` action.
#[derive(Clone, Debug, Default)]
pub struct RestartAll {
    /// Each container's first attempt after the latest restart of all containers. Saved in the pod's checkpoint. Empty
    /// if there was no such restart.
    pub first_attempts: FirstAttempts,
    /// The back-off between `RestartAllContainers` actions. These restarts do not count towards the crash back-off of a
    /// single container.
    backoff: Backoff,
    /// When the containers may start again after the latest `RestartAllContainers` action, on the monotonic clock.
    pub(super) resume_at: Duration,
}

impl RestartAll {
    /// Whether the container's current run began before the pod's latest `RestartAllContainers` action.
    pub fn supersedes(&self, container: &ContainerMachine) -> bool {
        let first = self.first_attempts.get(container.name());
        first.is_some_and(|first| container.restart_count < *first)
    }

    /// Whether the container's current or next run is its first after the pod's latest `RestartAllContainers` action.
    pub fn has_reset(&self, container: &ContainerMachine) -> bool {
        self.first_attempts.get(container.name()) == Some(&container.restart_count)
    }
}

impl PodMachine {
    /// Whether a `RestartAllContainers` action is in progress: the containers are being killed, or wait for the
    /// action's back-off.
    pub fn is_restarting_all(&self) -> bool {
        self.stop.is_none()
            && self
                .containers
                .iter()
                .any(|it| self.restart_all.supersedes(it))
    }

    /// Whether a `RestartAllContainers` action has removed this container's run, and no container of the pod has run
    /// again yet.
    pub fn is_just_reset(&self, container: &ContainerMachine) -> bool {
        let awaits_run = |other: &ContainerMachine| {
            self.restart_all.has_reset(other) && other.run().is_none() && other.ended().is_none()
        };
        let mut others = self.containers.iter();
        awaits_run(container)
            && others.all(|other| other.kind == ContainerKind::Ephemeral || awaits_run(other))
    }

    pub(super) fn plan_restart_all(&mut self, now: Now) {
        let is_cause =
            |it: &ContainerMachine| it.restarts_all() && !self.restart_all.supersedes(it);
        if let Some(cause) = self.containers.iter().position(is_cause)
            && !(self.containers[cause].kind == ContainerKind::App && self.has_first_starts(now))
        {
            self.supersede_all(cause, now);
        }
        let superseded: Vec<usize> = (0..self.containers.len())
            .filter(|at| self.restart_all.supersedes(&self.containers[*at]))
            .collect();
        let resumes = self.restart_all.resume_at <= now.mono
            && superseded.iter().all(|at| self.containers[*at].is_quiet());
        for at in superseded {
            if resumes {
                self.reset_container(at);
            } else {
                self.stop_container(at, Duration::ZERO, self.stop_message(at), now);
            }
        }
        // The previous exit of each restarted container is overwritten in every plan, because a restarted agent reads
        // the real exits again when it adopts the pod.
        for container in &mut self.containers {
            if self.restart_all.has_reset(container)
                && let Some(last) = &mut container.last
            {
                RESTARTING_ALL.clone_into(&mut last.reason);
                (last.exit.exit_code, last.exit.message) =
                    (KILLED_EXIT_CODE, Some(RESTARTING_ALL_MESSAGE.to_owned()));
            }
        }
    }

    /// Whether an app container is about to start for the first time. The kubelet tries to start all app containers
    /// before it looks at any exit, so each of them takes part in a `RestartAllContainers` action.
    fn has_first_starts(&self, now: Now) -> bool {
        let is_about_to_start = |app: &ContainerMachine| match app.state {
            State::Waiting { retry_at, .. } => retry_at <= now.mono,
            State::Pulling | State::Creating => true,
            State::Running(_) | State::Ended(_) => false,
        };
        self.initialized
            && self.containers.iter().any(|container| {
                container.kind == ContainerKind::App
                    && container.last.is_none()
                    && is_about_to_start(container)
            })
    }

    fn supersede_all(&mut self, cause: usize, now: Now) {
        let container = &self.containers[cause];
        let Some(ended) = container.ended() else {
            return;
        };
        let name = container.name().to_owned();
        let text = restarting_all(&name, ended.exit.exit_code);
        self.restart_all.resume_at =
            (ended.at + self.restart_all.backoff.delay(ended.at)).max(now.mono);
        self.restart_all.backoff.tried(self.restart_all.resume_at);
        self.report(EventKind::Normal, RESTARTING_ALL, text, Some(&name));
        for container in self
            .containers
            .iter_mut()
            .filter(|it| it.kind != ContainerKind::Ephemeral)
        {
            if container.state == State::Pulling {
                container.state =
                    ContainerMachine::new(container.kind, container.spec.clone()).state;
            }
            let has_run = !matches!(container.state, State::Waiting { .. });
            let first = container.restart_count + u32::from(has_run);
            self.restart_all
                .first_attempts
                .insert(container.name().to_owned(), first);
        }
    }

    fn reset_container(&mut self, at: usize) {
        self.initialized = false;
        self.init_position = 0;
        let container = &mut self.containers[at];
        let name = container.name().to_owned();
        if container.ended().is_some()
            && let Some(old) = container.last.take()
        {
            self.actions.push(Action::Remove {
                container: name.clone(),
                id: old.id,
            });
        }
        container.run_again();
        // Record again which attempt number is the container's first after this `RestartAllContainers` action. The
        // number recorded earlier may be too high, because a container whose creation failed has not used up its
        // attempt number.
        self.restart_all
            .first_attempts
            .insert(name, container.restart_count);
    }
}
