//! Pod and container termination: order, grace periods and escalation to SIGKILL. Pure.

use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::pod::is_terminal;
use corten_client::events::EventKind;

use super::container::{ContainerMachine, State, Stop, StopStage};
use super::machine::{PodMachine, SetupState, positive_seconds};
use super::types::{Action, Now};
use crate::container::spec::ContainerKind;

/// Every container gets this long between SIGTERM and SIGKILL, also if its grace period is shorter or used up.
const GRACE_MIN: Duration = Duration::from_secs(2);
/// The kubelet raises a pod's grace period to this, so preStop hooks run also with a period of zero.
const POD_GRACE_MIN: Duration = Duration::from_secs(1);
/// The grace period of a pod that is evicted, same as upstream. Memory pressure cannot wait.
const GRACE_EVICTED: Duration = Duration::from_secs(1);
/// SIGKILL is repeated this often: the supervisor's socket may have been full.
const KILL_AGAIN: Duration = Duration::from_secs(5);
/// The time before a warning that an evicted pod has not stopped.
const OVERDUE: Duration = Duration::from_secs(10);

/// The kubelet's message.
const NODE_SHUTDOWN: &str = "Pod was terminated in response to imminent node shutdown.";

/// The pod as a whole is being stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodStop {
    pub deadline: Duration,
    pub deleted: bool,
    /// It only waits for the host's next boot, so it keeps its phase and its volumes.
    is_suspended: bool,
    /// When to warn that an evicted pod is still running.
    overdue_at: Option<Duration>,
}

/// Why a pod must not run again, as far as only this node may know yet. The default is no reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Termination {
    /// Its object is gone, perhaps without ever having had a deletion timestamp.
    pub removed: bool,
    deletion_grace_seconds: Option<i64>,
    /// Reason and message.
    failed: Option<(String, String)>,
    rejected: bool,
    disruption: Option<String>,
}

impl PodMachine {
    /// What [`Self::resume_termination`] needs after a restart of the agent.
    pub fn termination(&self) -> Termination {
        if self.may_return() {
            return Termination::default();
        }
        Termination {
            removed: self.removed,
            deletion_grace_seconds: self
                .pod
                .metadata
                .deletion_grace_period_seconds
                .filter(|_| self.removed),
            failed: self.failed.clone(),
            rejected: self.rejected,
            disruption: self.disruption.clone().filter(|_| self.failed.is_some()),
        }
    }

    /// Continues what an earlier agent began. The grace period starts again.
    pub fn resume_termination(&mut self, termination: Termination) {
        if termination.removed {
            self.removed = true;
            Arc::make_mut(&mut self.pod)
                .metadata
                .deletion_grace_period_seconds = termination.deletion_grace_seconds;
        }
        if self.failed.is_none() {
            (self.failed, self.rejected) = (termination.failed, termination.rejected);
        }
        self.disruption = self.disruption.take().or(termination.disruption);
    }

    /// Decides whether the pod as a whole must stop, and how soon. A deletion or an eviction shortens a stop in flight.
    pub(super) fn plan_stop(&mut self, now: Now) {
        let (deleted, evicted) = (self.is_deleted(), self.is_evicted());
        let ends = self.stop.is_none()
            && (self.failed.is_some() || self.is_frozen() || self.is_complete());
        if !(deleted || evicted || ends) {
            return;
        }
        let grace = if evicted {
            GRACE_EVICTED
        } else {
            let asked = self.pod.metadata.deletion_grace_period_seconds;
            asked
                .filter(|_| deleted)
                .map_or_else(|| self.grace(), positive_seconds)
        };
        let deadline = now.mono + grace.max(POD_GRACE_MIN);
        let stop = self.stop.get_or_insert(PodStop {
            deadline,
            deleted,
            is_suspended: false,
            overdue_at: evicted.then_some(now.mono + OVERDUE),
        });
        stop.deadline = stop.deadline.min(deadline);
        stop.deleted |= deleted;
        stop.is_suspended = false;
    }

    /// The API showed a terminal phase before this agent knew the pod: it never runs again.
    pub fn is_frozen(&self) -> bool {
        is_terminal(&self.pod)
    }

    /// Nothing of the pod runs, and nothing will.
    pub fn is_stopped(&self) -> bool {
        self.stop.is_some_and(|it| !it.is_suspended) && self.containers.iter().all(is_quiet)
    }

    /// Whether the host can go down without harm to the pod.
    pub fn is_down(&self) -> bool {
        self.containers.iter().all(is_quiet)
            && self.stop.is_some_and(|it| {
                it.is_suspended || self.may_return() || self.volumes == SetupState::Gone
            })
    }

    /// Unless the API has taken note of its end at a shutdown, the pod runs again after the boot, and needs its emptyDirs.
    fn may_return(&self) -> bool {
        self.disruption.as_deref() == Some(NODE_SHUTDOWN) && !self.is_frozen() && !self.is_deleted()
    }

    pub(super) fn shut_down(&mut self, grace: Duration, is_final: bool, now: Now) {
        if let Some(stop) = &mut self.stop {
            stop.deadline = stop.deadline.min(now.mono + grace);
            return;
        }
        self.stop = Some(PodStop {
            deadline: now.mono + grace.min(self.grace()),
            deleted: false,
            is_suspended: !is_final,
            overdue_at: None,
        });
        if is_final {
            self.disruption = Some(NODE_SHUTDOWN.to_owned());
        }
    }

    /// Every app container has ended for good, or an init container has failed for good.
    pub(super) fn is_complete(&self) -> bool {
        let policy = self.restart_policy();
        let over = |container: &ContainerMachine| {
            !self.restart_all.supersedes(container)
                && container
                    .ended()
                    .is_some_and(|e| !container.restarts(policy, e.exit.exit_code))
        };
        let init_failed = self.containers.iter().any(|container| {
            container.kind == ContainerKind::Init
                && over(container)
                && container.ended().is_some_and(|e| e.exit.exit_code != 0)
        });
        let mut apps = self
            .containers
            .iter()
            .filter(|c| c.kind == ContainerKind::App)
            .peekable();
        init_failed || apps.peek().is_some() && apps.all(over)
    }

    /// The message of the `Killing` event for a container that stops with the rest of its pod.
    pub(super) fn stop_message(&self, at: usize) -> String {
        format!("Stopping container {}", self.containers[at].name())
    }

    /// The message of the `Killing` event for a container that is stopped for a `cause` of its own.
    pub(super) fn restart_message(&self, at: usize, cause: &str) -> String {
        let container = &self.containers[at];
        let name = container.name();
        if container.kind == ContainerKind::Sidecar {
            format!("Init container {name} {cause}")
        } else if container.restarts(self.restart_policy(), 0) {
            format!("Container {name} {cause}, will be restarted")
        } else {
            format!("Container {name} {cause}")
        }
    }

    /// Starts to stop one container, with a `Killing` event. A second call can only shorten the grace period.
    pub(super) fn stop_container(&mut self, at: usize, grace: Duration, message: String, now: Now) {
        let container = &mut self.containers[at];
        let (name, attempt) = (container.name().to_owned(), container.restart_count);
        let hook = container
            .spec
            .lifecycle
            .as_ref()
            .and_then(|l| l.pre_stop.clone());
        let Some(run) = container.run_mut() else {
            return;
        };
        let deadline = now.mono + grace;
        if let Some(stop) = &mut run.stop {
            stop.deadline = stop.deadline.min(deadline);
            return;
        }
        let hook = hook.filter(|_| !grace.is_zero());
        let stage = match hook {
            Some(_) => StopStage::PreStopHook,
            None => StopStage::AwaitingTurn,
        };
        run.stop = Some(Stop { deadline, stage });
        self.report(EventKind::Normal, "Killing", message, Some(&name));
        if let Some(hook) = hook {
            self.actions.push(Action::PreStop {
                container: name,
                attempt,
                hook,
                timeout: grace,
            });
        }
    }

    pub(super) fn pre_stop_done(&mut self, name: &str, attempt: u32, failed: bool) {
        let Some(at) = self.position(name) else {
            return;
        };
        let container = &mut self.containers[at];
        if container.restart_count != attempt {
            return;
        }
        if let Some(stop) = container.run_mut().and_then(|run| run.stop.as_mut())
            && stop.stage == StopStage::PreStopHook
        {
            stop.stage = StopStage::AwaitingTurn;
        }
        if failed {
            // Without what the hook printed, as after postStart.
            let text = "PreStopHook failed".to_owned();
            self.report(EventKind::Warning, "FailedPreStopHook", text, Some(name));
        }
    }

    /// Advances every stopping container: preStop hook, SIGTERM, SIGKILL.
    pub(super) fn plan_container_stops(&mut self, now: Now) {
        if let Some(stop) = self.stop {
            // All preStop hooks begin at once. That of a sidecar is how it learns early that the pod stops.
            let grace = stop.deadline.saturating_sub(now.mono);
            for at in 0..self.containers.len() {
                self.stop_container(at, grace, self.stop_message(at), now);
            }
            self.check_overdue(now);
        }
        for at in 0..self.containers.len() {
            let is_needed = self.is_needed_sidecar(at);
            let container = self.containers[at].name().to_owned();
            let Some(run) = self.containers[at].run_mut() else {
                continue;
            };
            let id = run.id.clone();
            let Some(stop) = &mut run.stop else { continue };
            let has_turn = stop.stage == StopStage::AwaitingTurn && !is_needed;
            if !has_turn && now.mono < stop.next_signal_at() {
                continue;
            }
            let (signal, pause) = match stop.stage {
                StopStage::PreStopHook | StopStage::AwaitingTurn => {
                    (Action::Terminate { container, id }, GRACE_MIN)
                }
                StopStage::Signaled { .. } => (Action::Kill { container, id }, KILL_AGAIN),
            };
            stop.stage = StopStage::Signaled {
                kill_from: now.mono + pause,
            };
            self.actions.push(signal);
        }
    }

    /// Whether this is a sidecar of a stopping pod in which an app container or a later sidecar still runs.
    fn is_needed_sidecar(&self, at: usize) -> bool {
        let needs_it = |later: &ContainerMachine| {
            matches!(later.kind, ContainerKind::App | ContainerKind::Sidecar) && !is_quiet(later)
        };
        self.stop.is_some()
            && self.containers[at].kind == ContainerKind::Sidecar
            && self.containers[at + 1..].iter().any(needs_it)
    }

    /// Warns once that an evicted pod has not stopped.
    fn check_overdue(&mut self, now: Now) {
        let due = |stop: &&mut PodStop| stop.overdue_at.is_some_and(|at| at <= now.mono);
        let Some(stop) = self.stop.as_mut().filter(due) else {
            return;
        };
        stop.overdue_at = None;
        if !self.containers.iter().all(is_quiet) {
            let text = "Container runtime did not kill the pod within specified grace period.";
            self.report(
                EventKind::Warning,
                "ExceededGracePeriod",
                text.to_owned(),
                None,
            );
        }
    }

    /// Once nothing runs, tears down the sandbox and volumes, then deletes the object.
    pub(super) fn plan_take_down(&mut self, now: Now) {
        if !self.is_stopped() {
            return;
        }
        if self.disruption.as_deref() == Some(NODE_SHUTDOWN)
            && super::status::phase(self) == "Failed"
        {
            self.failed
                .get_or_insert(("Terminated".to_owned(), NODE_SHUTDOWN.to_owned()));
        }
        if is_due(&self.sandbox, now) {
            self.sandbox = SetupState::Removing;
            self.actions.push(Action::RemoveSandbox);
        }
        // Devices go with the volumes, and a CNI plugin may work on one until its DEL has ended.
        let holds_devices = self.sandbox != SetupState::Gone && self.uses_devices();
        if is_due(&self.volumes, now) && !self.may_return() && !holds_devices {
            self.volumes = SetupState::Removing;
            self.actions.push(Action::TeardownVolumes);
        }
        let deleted = self.stop.is_some_and(|stop| stop.deleted);
        if deleted && self.sandbox == SetupState::Gone && self.volumes == SetupState::Gone {
            self.finished = true;
            self.actions.push(Action::Finish);
        }
    }

    /// Moments at which stopping needs attention.
    pub(super) fn stop_times(&self) -> Vec<Duration> {
        let stop = self.stop.iter();
        let mut times: Vec<Duration> = stop
            .flat_map(|stop| [Some(stop.deadline), stop.overdue_at])
            .flatten()
            .collect();
        times.extend(
            self.containers
                .iter()
                .filter_map(|c| Some(c.run()?.stop.as_ref()?.next_signal_at())),
        );
        times
    }
}

/// Nothing of it runs or is about to. A pull does not count: its result is ignored.
fn is_quiet(container: &ContainerMachine) -> bool {
    container.is_quiet() || container.state == State::Pulling
}

/// Whether to tear it down now. Includes an unfinished setup, which may have left partial state.
fn is_due(part: &SetupState, now: Now) -> bool {
    match part {
        SetupState::Ready => true,
        SetupState::Absent { retry_at } => *retry_at <= now.mono,
        SetupState::Making | SetupState::Removing | SetupState::Gone => false,
    }
}
