//! The phase and the conditions with which a node reports a pod. Their reasons and messages are the kubelet's.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::pod::{condition, may_restart_all};
use super::{ConditionStatus, PodPhase, conditions};

/// The pod condition that says whether the pod's sandbox is set up, so that containers can start.
pub const READY_TO_START: &str = "PodReadyToStartContainers";
/// The pod condition that says whether the pod's init containers have done their work.
pub const INITIALIZED: &str = "Initialized";
/// The message of the condition [`READY_TO_START`] for a pod that has no sandbox.
pub const NO_SANDBOX: &str = "no pod sandbox exists";
/// `status.reason` of a pod that has passed its `activeDeadlineSeconds`.
pub const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";
/// `status.message` of a pod that has passed its `activeDeadlineSeconds`.
pub const DEADLINE_EXCEEDED_MESSAGE: &str =
    "Pod was active on the node longer than the specified deadline";
const COMPLETED: &str = "PodCompleted";
const FAILED: &str = "PodFailed";

/// The phase of a pod that has not stopped. `have_run` says for each app container whether it has ever been started.
pub fn active_phase(is_initialized: bool, mut have_run: impl Iterator<Item = bool>) -> PodPhase {
    if is_initialized && have_run.all(|has_run| has_run) {
        PodPhase::Running
    } else {
        PodPhase::Pending
    }
}

/// The phase of a pod that has stopped. `exit_codes` has the last exit code of each app container, or `None` for one that
/// never ran.
pub fn final_phase(mut exit_codes: impl Iterator<Item = Option<i32>>) -> PodPhase {
    if exit_codes.all(|code| code == Some(0)) {
        PodPhase::Succeeded
    } else {
        PodPhase::Failed
    }
}

/// One report of a node about a pod, which makes the pod's conditions.
pub struct Report<'a> {
    /// The pod as the API has it. Its readiness gates are looked up in its status.
    pub pod: &'a Pod,
    /// The phase that is reported.
    pub phase: PodPhase,
    /// The conditions of the previous report. A condition whose status is unchanged keeps its transition time.
    pub previous: &'a [PodCondition],
    /// The transition time of each condition that changes.
    pub now: Timestamp,
}

/// What keeps a pod from being ready, as its node sees it.
#[derive(Debug, Default)]
pub struct Obstacles<'a> {
    /// Why the pod has no usable sandbox. `None` if it has one.
    pub sandbox: Option<&'a str>,
    /// The names of the init containers and sidecars that the pod's initialization waits for, in starting order.
    pub incomplete: Vec<&'a str>,
    /// The names of the sidecars and app containers that are not ready, in starting order.
    pub unready: Vec<&'a str>,
    /// Whether the pod has failed, although it does not have that phase until its containers have stopped.
    pub is_failing: bool,
}

/// The status, the reason and the message of a pod condition.
#[derive(Clone)]
struct Verdict(bool, Option<&'static str>, Option<String>);

const TRUE: Verdict = Verdict(true, None, None);

impl Report<'_> {
    /// The five conditions that every admitted pod has, in the kubelet's order.
    pub fn conditions(&self, obstacles: &Obstacles<'_>) -> Vec<PodCondition> {
        let ready_to_start = obstacles.sandbox.map_or(TRUE, |message| {
            Verdict(false, Some("PodSandboxNotReady"), Some(message.to_owned()))
        });
        let containers_ready = self.containers_ready(obstacles);
        let ready = match &containers_ready {
            Verdict(true, ..) => self.readiness_gates(),
            unready => unready.clone(),
        };
        vec![
            self.condition(READY_TO_START, ready_to_start),
            self.condition(INITIALIZED, self.initialized(&obstacles.incomplete)),
            self.condition("Ready", ready),
            self.condition("ContainersReady", containers_ready),
            self.condition("PodScheduled", TRUE),
        ]
    }

    /// A condition of the type `type_` that is true, with a reason and a message.
    pub fn true_condition(&self, type_: &str, reason: &'static str, message: &str) -> PodCondition {
        self.condition(type_, Verdict(true, Some(reason), Some(message.to_owned())))
    }

    /// The condition `AllContainersRestarting`. `None` unless the pod has a restart rule with the action
    /// `RestartAllContainers`.
    pub fn restarting_all(&self, is_restarting: bool) -> Option<PodCondition> {
        let verdict = match self.phase {
            PodPhase::Succeeded => Verdict(false, Some(COMPLETED), None),
            PodPhase::Failed => Verdict(false, Some(FAILED), None),
            _ if is_restarting => {
                let message = "container exited with restart policy rule".to_owned();
                Verdict(true, Some("RestartAllContainersStarted"), Some(message))
            }
            _ => Verdict(false, None, None),
        };
        let has_rule = self.pod.spec.as_ref().is_some_and(may_restart_all);
        has_rule.then(|| PodCondition {
            observed_generation: None,
            ..self.condition("AllContainersRestarting", verdict)
        })
    }

    fn initialized(&self, incomplete: &[&str]) -> Verdict {
        if self.phase == PodPhase::Succeeded {
            // The condition stays true, and gets a reason that says why nothing more will happen.
            return Verdict(true, Some(COMPLETED), None);
        }
        if incomplete.is_empty() {
            return TRUE;
        }
        let names = incomplete.join(" ");
        let message = format!("containers with incomplete status: [{names}]");
        Verdict(false, Some("ContainersNotInitialized"), Some(message))
    }

    fn containers_ready(&self, obstacles: &Obstacles<'_>) -> Verdict {
        if self.phase == PodPhase::Succeeded {
            return Verdict(false, Some(COMPLETED), None);
        }
        if self.phase == PodPhase::Failed || obstacles.is_failing {
            return Verdict(false, Some(FAILED), None);
        }
        if obstacles.unready.is_empty() {
            return TRUE;
        }
        let names = obstacles.unready.join(" ");
        let message = format!("containers with unready status: [{names}]");
        Verdict(false, Some("ContainersNotReady"), Some(message))
    }

    /// Whether the conditions that the pod's readiness gates name are true.
    fn readiness_gates(&self) -> Verdict {
        let spec = self.pod.spec.iter();
        let mut closed = Vec::new();
        for gate in spec.flat_map(|spec| spec.readiness_gates.iter().flatten()) {
            let name = &gate.condition_type;
            match condition(self.pod, name).map(|found| found.status.as_str()) {
                Some(status) if status == ConditionStatus::True => {}
                Some(status) => closed.push(format!(
                    "the status of pod readiness gate \"{name}\" is not \"True\", but {status}"
                )),
                None => closed.push(format!(
                    "corresponding condition of pod readiness gate \"{name}\" does not exist."
                )),
            }
        }
        if closed.is_empty() {
            return TRUE;
        }
        Verdict(
            false,
            Some("ReadinessGatesNotReady"),
            Some(closed.join(", ")),
        )
    }

    fn condition(&self, type_: &str, Verdict(holds, reason, message): Verdict) -> PodCondition {
        let new = PodCondition {
            type_: type_.to_owned(),
            status: ConditionStatus::from(holds).to_string(),
            reason: reason.map(str::to_owned),
            message,
            last_probe_time: None,
            last_transition_time: Some(Time(self.now)),
            observed_generation: self.pod.metadata.generation,
        };
        conditions::succeed(self.previous, new)
    }
}
