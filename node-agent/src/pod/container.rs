//! The state machine of one container: current state, last run and restart decision. Pure.

use std::time::Duration;

use corten_api::rules::container::{self, ContainerKind, NEVER, restart_policy};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, LinuxContainerUser, ResourceRequirements};

use super::backoff::Backoff;
use super::probing::ProbeMachine;
use super::types::{Exit, Now};
use crate::message::shortened;
use crate::probes::ProbeKind;
use crate::traits::ImageRecord;

/// A run of a container that has exited. A run lasts from one start of the container to its exit.
#[derive(Clone, Debug, PartialEq)]
pub struct Ended {
    pub id: String,
    pub exit: Exit,
    pub reason: String,
    /// When the container's exit was recorded, on the monotonic clock.
    pub at: Duration,
}

/// The current run of a running container. A run lasts from one start of the container to its exit.
#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    pub id: String,
    pub started_at: Timestamp,
    /// Whether the container has a `postStart` hook that has not succeeded yet. Until the hook succeeds, the container
    /// counts as starting.
    pub post_start_pending: bool,
    pub startup: Option<ProbeMachine>,
    pub liveness: Option<ProbeMachine>,
    pub readiness: Option<ProbeMachine>,
    /// When to restart the container because its image in the pod's spec changed. `None` if no such restart is planned.
    pub replace_at: Option<Duration>,
    pub stop: Option<Stop>,
}

impl Run {
    /// The startup, liveness and readiness probes that this run of the container has.
    pub fn probes(&self) -> impl Iterator<Item = &ProbeMachine> {
        [&self.startup, &self.liveness, &self.readiness]
            .into_iter()
            .flatten()
    }
}

/// The progress of stopping a running container.
#[derive(Clone, Debug, PartialEq)]
pub struct Stop {
    /// The end of the grace period.
    pub deadline: Duration,
    pub stage: StopStage,
    /// How many times SIGKILL has been sent.
    pub kills: u32,
}

/// How far the stopping of a container has come.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StopStage {
    PreStopHook,
    /// A sidecar gets its stop signal only after the containers that it serves have exited.
    AwaitingTurn,
    /// The stop signal is sent. No SIGKILL follows before `kill_from`, even if the grace period is over.
    Signaled {
        kill_from: Duration,
    },
}

impl Stop {
    /// The latest time at which the stopping container gets its next signal.
    pub fn next_signal_at(&self) -> Duration {
        match self.stage {
            StopStage::PreStopHook | StopStage::AwaitingTurn => self.deadline,
            StopStage::Signaled { kill_from } => self.deadline.max(kill_from),
        }
    }
}

/// Why a container does not run, as its waiting state shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct StartFailure {
    pub reason: String,
    pub message: String,
}

/// The image that a container was started from, as the container's status shows it.
#[derive(Clone, Debug, Default)]
pub struct RunImage {
    pub reference: String,
    pub id: String,
    /// The name of the signal that stops the run. The container's spec can override the image's signal.
    pub stop_signal: Option<String>,
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq)]
pub enum State {
    /// Not running; `since` is when the waiting reason was set.
    Waiting {
        reason: String,
        message: Option<String>,
        since: Duration,
        retry_at: Duration,
        pull_failed: bool,
    },
    Pulling,
    Creating,
    Running(Box<Run>),
    Ended(Ended),
}

/// The state machine of one container, across all its restarts.
#[derive(Clone, Debug)]
pub struct ContainerMachine {
    pub kind: ContainerKind,
    pub spec: Container,
    pub state: State,
    /// The container's previous run, which has exited. `None` before the first restart.
    pub last: Option<Ended>,
    /// The container's run before `last`. The container's status still shows that run until the current run has
    /// started.
    pub before_last: Option<Box<Ended>>,
    /// The failure of the container's previous start attempt, while a new attempt is in progress. The container's
    /// status shows the failure until the new attempt has a result.
    pub retried: Option<StartFailure>,
    /// The image of the container's latest run, which the pod's spec may no longer name.
    pub run_image: Option<RunImage>,
    /// The container's `restartCount`: how many runs there were before the current or next run.
    pub restart_count: u32,
    pub image: Option<Box<ImageRecord>>,
    /// The user that the container's latest run was started as. `None` if the run was started by an earlier release of
    /// the node agent, which did not record the user.
    pub user: Option<LinuxContainerUser>,
    /// The image reference that the container's spec had when the image was resolved. A different reference in the
    /// current spec means that the container's image is outdated. `None` if the run was started by an earlier release
    /// of the node agent.
    pub asked: Option<String>,
    /// The actual resources of the running container, including limits inherited from the pod. They may differ from the
    /// allocated resources.
    pub resources: ResourceRequirements,
    /// Whether the container is restarting for a resize or an image change, so that the restart policy and the back-off
    /// do not apply.
    pub again: bool,
    /// Whether the container is being stopped because a probe failed. The container then counts as failed whatever its
    /// exit code.
    pub probe_failed: bool,
    /// Whether the `postStart` hook of the container's latest run has failed.
    pub post_start_failed: bool,
    pub backoff: Backoff,
    pub image_backoff: Backoff,
    /// Whether the back-off event for the container's current wait has been sent.
    pub backoff_reported: bool,
}

/// How long to wait before starting a container again after an error in its configuration. Such errors need a manual
/// fix.
pub const CONFIG_RETRY: Duration = Duration::from_secs(10);

impl ContainerMachine {
    pub fn new(kind: ContainerKind, spec: Container) -> Self {
        Self {
            kind,
            spec,
            state: State::Waiting {
                reason: "ContainerCreating".to_owned(),
                message: None,
                since: Duration::ZERO,
                retry_at: Duration::ZERO,
                pull_failed: false,
            },
            last: None,
            before_last: None,
            retried: None,
            run_image: None,
            restart_count: 0,
            image: None,
            user: None,
            asked: None,
            resources: ResourceRequirements::default(),
            again: false,
            probe_failed: false,
            post_start_failed: false,
            backoff: Backoff::default(),
            image_backoff: Backoff::default(),
            backoff_reported: false,
        }
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    pub fn run(&self) -> Option<&Run> {
        match &self.state {
            State::Running(run) => Some(run),
            _ => None,
        }
    }

    pub fn run_mut(&mut self) -> Option<&mut Run> {
        match &mut self.state {
            State::Running(run) => Some(run),
            _ => None,
        }
    }

    pub fn ended(&self) -> Option<&Ended> {
        match &self.state {
            State::Ended(ended) => Some(ended),
            _ => None,
        }
    }

    /// The container's latest run that has exited.
    pub fn last_exit(&self) -> Option<&Ended> {
        self.ended().or(self.last.as_ref())
    }

    /// Whether the pod's spec now names a different image than the one that was resolved for this container.
    pub fn is_outdated(&self) -> bool {
        self.asked.is_some() && self.asked != self.spec.image
    }

    /// Whether the container is neither running nor being started, so that nothing needs to be stopped.
    pub fn is_quiet(&self) -> bool {
        matches!(self.state, State::Waiting { .. } | State::Ended(_))
    }

    /// Whether the container is between the start of its image pull and the completion of its `postStart` hook.
    pub fn is_starting(&self) -> bool {
        match &self.state {
            State::Pulling | State::Creating => true,
            State::Running(run) => run.post_start_pending,
            State::Waiting { .. } | State::Ended(_) => false,
        }
    }

    /// Whether the container is running, has completed its `postStart` hook and has passed its startup probe.
    pub fn is_started(&self) -> bool {
        self.run().is_some_and(|run| {
            !run.post_start_pending && run.startup.as_ref().is_none_or(|p| p.verdict == Some(true))
        })
    }

    /// The `ready` field of the container's status. An app container or sidecar is ready once it has started and passes
    /// its readiness probe. An init container is ready once it has succeeded, and an ephemeral container is never
    /// ready.
    pub fn is_ready(&self) -> bool {
        match &self.state {
            State::Running(run) => {
                matches!(self.kind, ContainerKind::App | ContainerKind::Sidecar)
                    && self.is_started()
                    && run
                        .readiness
                        .as_ref()
                        .is_none_or(|p| p.verdict == Some(true))
            }
            State::Ended(ended) => self.kind == ContainerKind::Init && ended.exit.exit_code == 0,
            _ => false,
        }
    }

    /// Whether the container is restarted after it exits with `exit_code`. Besides the restart policy, this considers a
    /// stop for a resize, an image change or a failed probe.
    pub fn restarts(&self, pod_policy: &str, exit_code: i32) -> bool {
        self.again
            || (self.probe_failed && restart_policy(&self.spec, pod_policy) != NEVER)
            || self.restarts_by_policy(pod_policy, exit_code)
    }

    /// Whether `exit_code` alone causes a restart, by the container's restart rules or its restart policy.
    pub fn restarts_by_policy(&self, pod_policy: &str, exit_code: i32) -> bool {
        container::restarts(self.kind, &self.spec, pod_policy, exit_code)
    }

    /// Whether the container may run more than once, because of its restart policy or a restart rule.
    pub fn is_restartable(&self, pod_policy: &str) -> bool {
        let rules = self.spec.restart_policy_rules.as_deref().unwrap_or(&[]);
        restart_policy(&self.spec, pod_policy) != NEVER || !rules.is_empty()
    }

    /// Whether the container has exited with a code for which a restart rule restarts all containers of the pod. A stop
    /// for a resize or a new image does not count.
    pub fn restarts_all(&self) -> bool {
        let has_rule =
            |ended: &Ended| container::restarts_all(self.kind, &self.spec, ended.exit.exit_code);
        !self.again && self.ended().is_some_and(has_rule)
    }

    /// When an ended container may run again.
    pub fn restart_at(&self, ended: &Ended) -> Duration {
        let delay = self.backoff.delay(ended.at);
        // After a failed probe, the kubelet counts the back-off delay from the container's previous exit, so the
        // duration of the run that just ended counts towards the delay
        // (`pkg/kubelet/kuberuntime/kuberuntime_manager.go`).
        let has_waited = self.probe_failed
            && self
                .last
                .as_ref()
                .is_none_or(|last| last.at + delay <= ended.at);
        if self.again || has_waited {
            return ended.at;
        }
        ended.at + delay
    }

    /// Counts a restart of the container, which makes its next crash back-off longer. The restart after the container's
    /// first run is not counted if the node agent itself stopped that run, for a resize, an image change or a failed
    /// probe.
    pub fn count_restart(&mut self, now: Now) {
        if self.last.is_some() || !(self.again || self.probe_failed) {
            self.backoff.tried(now.mono);
        }
    }

    /// Records the start of a run.
    pub fn started(&mut self, id: String, started_at: Timestamp, now: Now) {
        let probe = |kind, probe: &Option<_>| {
            probe
                .as_ref()
                .map(|probe| ProbeMachine::new(kind, probe, now.mono))
        };
        let hook = self
            .spec
            .lifecycle
            .as_ref()
            .is_some_and(|l| l.post_start.is_some());
        self.backoff_reported = false;
        self.new_run();
        self.state = State::Running(Box::new(Run {
            id,
            started_at,
            post_start_pending: hook,
            startup: probe(ProbeKind::Startup, &self.spec.startup_probe),
            liveness: probe(ProbeKind::Liveness, &self.spec.liveness_probe),
            readiness: probe(ProbeKind::Readiness, &self.spec.readiness_probe),
            replace_at: None,
            stop: None,
        }));
    }

    /// Begins a new run of the container: forgets why the previous run was stopped, and records the image of the new
    /// run.
    fn new_run(&mut self) {
        self.again = false;
        self.probe_failed = false;
        self.post_start_failed = false;
        let reference = self.asked.as_ref().or(self.spec.image.as_ref());
        self.run_image = Some(RunImage {
            reference: reference.cloned().unwrap_or_default(),
            id: self
                .image
                .as_ref()
                .map(|image| image.image_id.clone())
                .unwrap_or_default(),
            stop_signal: super::stop_signal::name(self),
        });
    }

    /// Records the exit of a run, or the failure of the runtime to start one.
    pub fn exited(&mut self, id: String, exit: Exit, now: Now) {
        if self.run().is_none() {
            self.new_run();
        }
        self.retried = None;
        let reason = exit.reason();
        self.backoff_reported = false;
        self.state = State::Ended(Ended {
            id,
            exit,
            reason: reason.to_owned(),
            at: now.mono,
        });
    }

    /// Puts the container into the waiting state after its image pull, configuration or creation has failed, with a
    /// retry after `retry_in`. `pull` says whether the image pull failed.
    pub fn wait(
        &mut self,
        reason: &str,
        message: String,
        retry_in: Duration,
        pull: bool,
        now: Now,
    ) {
        self.state = State::Waiting {
            reason: reason.to_owned(),
            message: Some(shortened(&message)),
            since: now.mono,
            retry_at: now.mono + retry_in,
            pull_failed: pull,
        };
    }
}
