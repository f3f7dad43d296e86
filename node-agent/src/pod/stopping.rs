//! Pod and container termination: order, grace periods and escalation to SIGKILL. Pure.

use std::sync::Arc;
use std::time::Duration;

use corten_api::messages::lifecycle;
use corten_api::messages::node::SurvivesKill;
use corten_api::rules::PodPhase;
use corten_api::rules::container::ContainerKind;
use corten_api::rules::pod::is_terminal;
use corten_client::events::EventKind;

use super::container::{ContainerMachine, State, Stop, StopStage};
use super::machine::{PART_RETRY, PodMachine, SetupState, positive_seconds};
use super::types::{Action, Now};

/// Every container gets this long between SIGTERM and SIGKILL, also if its grace period is shorter or used up.
const GRACE_MIN: Duration = Duration::from_secs(2);
/// The shortest grace period of a pod, so that `preStop` hooks run even with a period of zero. The kubelet has the same
/// minimum (`pkg/kubelet/pod_workers.go`).
const POD_GRACE_MIN: Duration = Duration::from_secs(1);
/// The grace period of an evicted pod, which is short because memory pressure cannot wait. Upstream has the same value
/// (`pkg/kubelet/eviction/eviction_manager.go`).
const GRACE_EVICTED: Duration = Duration::from_secs(1);
/// How often SIGKILL is requested again for a container that still runs. An earlier request may have been lost because
/// the supervisor's socket was full.
const KILL_AGAIN: Duration = Duration::from_secs(5);
/// After how many SIGKILLs without effect a container gets the event `FailedKillPod`, and gets it again. With
/// `KILL_AGAIN` that is 30 s, which is enough for the kernel to free the memory of a large process.
const KILLS_PER_WARNING: u32 = 6;
/// The time before a warning that an evicted pod has not stopped.
const OVERDUE: Duration = Duration::from_secs(10);

/// The status message of a pod that was terminated for a node shutdown. The kubelet uses the same text
/// (`pkg/kubelet/nodeshutdown/nodeshutdown_manager.go`).
const NODE_SHUTDOWN: &str = "Pod was terminated in response to imminent node shutdown.";

/// The state of a pod that is being stopped as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodStop {
    pub deadline: Duration,
    pub deleted: bool,
    /// Whether the pod is stopped only until the host's next boot. Such a pod keeps its phase and its volumes.
    is_suspended: bool,
    /// When to warn that an evicted pod is still running.
    overdue_at: Option<Duration>,
}

/// The reasons why a pod must not run again that the API may not show yet, saved for a restart of the agent. The
/// default value means that there is no such reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Termination {
    /// Whether the Pod object is gone from the API, perhaps without ever having had a deletion timestamp.
    pub removed: bool,
    deletion_grace_seconds: Option<i64>,
    /// The reason and message with which the pod has failed.
    failed: Option<(String, String)>,
    rejected: bool,
    disruption: Option<String>,
}

impl PodMachine {
    /// The pod's termination state, which [`Self::resume_termination`] needs after a restart of the agent.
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

    /// Continues the termination of the pod that an earlier agent process began. The grace period starts again.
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

    /// Decides whether the pod as a whole must stop, and sets the end of its grace period. If the pod is already
    /// stopping, a deletion or an eviction can bring that deadline forward.
    pub(super) fn plan_stop(&mut self, now: Now) {
        let deleted = self.is_deleted();
        let evicted = self.is_evicted();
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

    /// Whether the Pod object from the API has a terminal phase, for example from before this agent knew the pod. Such
    /// a pod never runs again.
    pub fn is_frozen(&self) -> bool {
        is_terminal(&self.pod)
    }

    /// Whether the pod has stopped for good: none of its containers runs or will run again.
    pub fn is_stopped(&self) -> bool {
        self.stop.is_some_and(|it| !it.is_suspended) && self.containers.iter().all(is_quiet)
    }

    /// Whether the pod has stopped far enough for the host to shut down without harming the pod.
    pub fn is_down(&self) -> bool {
        self.containers.iter().all(is_quiet)
            && self.stop.is_some_and(|stop| {
                stop.is_suspended || self.may_return() || self.volumes == SetupState::Gone
            })
    }

    /// Whether the pod was stopped for a node shutdown and may run again after the boot, in which case it needs its
    /// `emptyDir` volumes. That is so unless the API shows the pod as terminal or deleted.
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

    /// Whether every app container has ended and will not restart, or an init container has failed and will not
    /// restart.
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
        lifecycle::stopping(self.containers[at].name())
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
        let name = container.name().to_owned();
        let attempt = container.restart_count;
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
        run.stop = Some(Stop {
            deadline,
            stage,
            kills: 0,
        });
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
            // The event omits the hook's output, which may be secret.
            let text = "PreStopHook failed".to_owned();
            self.report(EventKind::Warning, "FailedPreStopHook", text, Some(name));
        }
    }

    /// Advances every stopping container: preStop hook, SIGTERM, SIGKILL.
    pub(super) fn plan_container_stops(&mut self, now: Now) {
        if let Some(stop) = self.stop {
            // All `preStop` hooks begin at once, including those of sidecars. A sidecar's hook is how it learns early
            // that the pod is stopping.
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
            let survives = stop.kills > 0 && stop.kills.is_multiple_of(KILLS_PER_WARNING);
            let (signal, pause) = match stop.stage {
                StopStage::PreStopHook | StopStage::AwaitingTurn => {
                    (Action::Terminate { container, id }, GRACE_MIN)
                }
                StopStage::Signaled { .. } => {
                    stop.kills = stop.kills.saturating_add(1);
                    (Action::Kill { container, id }, KILL_AGAIN)
                }
            };
            stop.stage = StopStage::Signaled {
                kill_from: now.mono + pause,
            };
            self.actions.push(signal);
            if survives {
                self.report_survivor(at);
            }
        }
    }

    /// Warns that the container at index `at` still runs although it has been sent SIGKILL several times.
    fn report_survivor(&mut self, at: usize) {
        let name = self.containers[at].name().to_owned();
        let message = SurvivesKill { container: &name }.to_string();
        self.report(EventKind::Warning, "FailedKillPod", message, Some(&name));
    }

    /// Whether the container at index `at` is a sidecar that must keep running for now, because its pod is stopping and
    /// an app container or a later sidecar still runs.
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

    /// Once none of the pod's containers runs, tears down the sandbox and the volumes. Then finishes the deletion of
    /// the Pod object, if the pod was deleted.
    pub(super) fn plan_take_down(&mut self, now: Now) {
        if !self.is_stopped() {
            return;
        }
        if self.disruption.as_deref() == Some(NODE_SHUTDOWN)
            && super::status::phase(self) == PodPhase::Failed
        {
            self.failed
                .get_or_insert(("Terminated".to_owned(), NODE_SHUTDOWN.to_owned()));
        }
        if is_due(&self.sandbox, now) {
            self.sandbox = SetupState::Removing;
            self.actions.push(Action::RemoveSandbox);
        }
        // The pod's devices are released together with its volumes. That waits for the sandbox's removal, because a CNI
        // plugin may use a device until its DEL has ended.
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

    /// The monotonic times at which the stopping of the pod or of a container needs its next step: deadlines, signals
    /// and the warning about an overdue eviction.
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

/// Whether a container is neither running nor about to run. A container whose image is being pulled also counts,
/// because a stopping pod ignores the result of the pull.
fn is_quiet(container: &ContainerMachine) -> bool {
    container.is_quiet() || container.state == State::Pulling
}

/// Whether the pod's sandbox or volumes, in the state `part`, should be torn down now. That includes an unfinished
/// setup, which may have left partial state.
fn is_due(part: &SetupState, now: Now) -> bool {
    match part {
        SetupState::Ready | SetupState::Dead => true,
        // A teardown does not wait for the back-off of a sandbox that has died, which is longer than any retry delay.
        SetupState::Absent { retry_at } => {
            *retry_at <= now.mono || *retry_at > now.mono + PART_RETRY
        }
        SetupState::Making | SetupState::Removing | SetupState::Gone => false,
    }
}
