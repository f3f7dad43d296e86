//! The pod state machine: applies an event, then plans actions. Planning is level-triggered: it depends on the whole
//! state, never on the event. Pure.

mod containers;
mod events;
mod replace;
mod resize;
mod restart_all;
mod results;
mod start_failure;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules;
use corten_api::rules::container::ContainerKind;
use corten_api::rules::devices::extended::is_device_resource;
use corten_api::rules::pod::EVICTED;
use corten_api::rules::pod_status::{DEADLINE_EXCEEDED, DEADLINE_EXCEEDED_MESSAGE, READY_TO_START};
use corten_api::rules::resources::{Field, of_containers};
use corten_api::rules::{ConditionStatus, PodPhase};
use corten_client::events::EventKind;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};

use super::backoff::Backoff;
use super::container::{ContainerMachine, State};
use super::resize::Allocation;
use super::stopping::PodStop;
use super::types::{Action, Event, Now};
use crate::traits::PodRef;

pub use resize::{Resize, Resized};
pub use restart_all::{FirstAttempts, RestartAll};

/// The state of the pod's volumes or sandbox, which are set up once and torn down at the end.
#[derive(Clone, Debug, PartialEq)]
pub enum SetupState {
    Absent {
        retry_at: Duration,
    },
    Making,
    Ready,
    /// The gVisor sandbox has died, and the exits of its containers are not all known yet.
    Dead,
    Removing,
    Gone,
}

/// The reason in the `DisruptionTarget` condition of a pod that this node terminates.
pub(super) const TERMINATION_BY_NODE: &str = "TerminationByKubelet";
/// The delay before a failed setup of a pod's volumes or sandbox is retried.
pub(super) const PART_RETRY: Duration = Duration::from_secs(2);
/// How long a container's status shows a failed image pull or an exit, before it shows the back-off that follows.
pub const SHOW_ERROR: Duration = Duration::from_secs(2);

/// The state machine of one pod, over the pod's whole life on this node.
#[derive(Clone, Debug)]
pub struct PodMachine {
    /// The pod with its allocated resources, which may differ from the desired ones.
    pub pod: Arc<Pod>,
    pub allocation: Allocation,
    pub resize: Resize,
    pub restart_all: RestartAll,
    pub pod_ref: PodRef,
    pub host_ips: Vec<IpAddr>,
    /// Whether the kernel supports recursive read-only mounts.
    pub recursive_read_only: bool,
    pub containers: Vec<ContainerMachine>,
    pub sandbox: SetupState,
    /// The back-off between the replacements of a sandbox that dies again and again.
    pub(super) sandbox_backoff: Backoff,
    pub volumes: SetupState,
    /// Whether a setup of the pod's volumes has succeeded. Any later setup is for ephemeral containers, and delays only
    /// those containers.
    pub has_volumes: bool,
    /// Whether a new ephemeral container mounts a volume that the latest volume setup skipped as unused.
    uses_new_volumes: bool,
    /// Whether the pod's status may show the sandbox and its addresses, which is once the volumes are ready too. The
    /// node agent creates the sandbox while the volumes are being set up. The kubelet creates it afterwards, so clients
    /// take `PodReadyToStartContainers` to mean that both are ready.
    pub shows_sandbox: bool,
    pub ips: Vec<IpAddr>,
    pub start_time: Timestamp,
    /// Whether all init containers have completed. Stays true when app containers restart.
    pub initialized: bool,
    /// The index of the init container or sidecar that the pod's initialization has reached.
    pub init_position: usize,
    /// The reason and message with which the pod as a whole has failed, for example because it was rejected or exceeded
    /// its deadline.
    pub failed: Option<(String, String)>,
    /// Whether the node rejected the pod before anything started, at admission or because of a volume attach limit.
    pub rejected: bool,
    /// Why the node evicted or preempted the pod, as the message of the `DisruptionTarget` condition.
    pub disruption: Option<String>,
    pub stop: Option<PodStop>,
    pub removed: bool,
    /// The pod's conditions in the last rendered status. A condition keeps its transition time until it changes.
    pub(super) shown: Vec<PodCondition>,
    pub(super) finished: bool,
    pub(super) actions: Vec<Action>,
}

impl PodMachine {
    /// The initial state for a pod.
    pub fn new(pod: Arc<Pod>, host_ips: Vec<IpAddr>, now: Now) -> Self {
        let status = pod.status.as_ref();
        let start_time = status
            .and_then(|s| s.start_time.as_ref())
            .map_or(now.wall, |time| time.0);
        let failed = status
            .filter(|s| s.phase.as_deref().map(PodPhase::parse) == Some(PodPhase::Failed))
            .and_then(|s| Some((s.reason.clone()?, s.message.clone().unwrap_or_default())));
        let shown = status
            .and_then(|s| s.conditions.clone())
            .unwrap_or_default();
        let ended_by_node = |condition: &&PodCondition| {
            condition.type_ == "DisruptionTarget"
                && condition.reason.as_deref() == Some(TERMINATION_BY_NODE)
        };
        let disruption = shown.iter().find(ended_by_node);
        let disruption = disruption.map(|condition| condition.message.clone().unwrap_or_default());
        let shows_sandbox = shown.iter().any(|condition| {
            condition.type_ == READY_TO_START && condition.status == ConditionStatus::True
        });
        Self {
            pod_ref: PodRef::of(&pod),
            allocation: Allocation::of(&pod),
            resize: Resize::of(&pod),
            restart_all: RestartAll::default(),
            containers: rules::container::containers(&pod)
                .into_iter()
                .map(|(kind, container)| ContainerMachine::new(kind, container))
                .collect(),
            pod,
            host_ips,
            recursive_read_only: false,
            sandbox: SetupState::Absent {
                retry_at: Duration::ZERO,
            },
            sandbox_backoff: Backoff::default(),
            volumes: SetupState::Absent {
                retry_at: Duration::ZERO,
            },
            has_volumes: false,
            uses_new_volumes: false,
            shows_sandbox,
            ips: Vec::new(),
            start_time,
            initialized: false,
            init_position: 0,
            failed,
            rejected: false,
            disruption,
            stop: None,
            removed: false,
            shown,
            finished: false,
            actions: Vec::new(),
        }
    }

    /// Applies one event and returns the planned actions.
    pub fn step(&mut self, event: Event, now: Now) -> Vec<Action> {
        self.take(event, now);
        self.plan(now);
        std::mem::take(&mut self.actions)
    }

    /// Whether the pod is finished and its worker may exit.
    pub fn is_finished(&self) -> bool {
        self.finished
    }

    /// Stores the conditions of a rendered pod status, so that unchanged conditions keep their transition times in the
    /// next status.
    pub fn remember(&mut self, status: &PodStatus) {
        if let Some(conditions) = &status.conditions {
            self.shown.clone_from(conditions);
        }
    }

    pub fn restart_policy(&self) -> &str {
        self.pod
            .spec
            .as_ref()
            .and_then(|s| s.restart_policy.as_deref())
            .unwrap_or("Always")
    }

    pub fn is_deleted(&self) -> bool {
        self.removed || self.pod.metadata.deletion_timestamp.is_some()
    }

    /// Whether the node evicted the pod for resource pressure or an exceeded limit.
    pub fn is_evicted(&self) -> bool {
        self.failed
            .as_ref()
            .is_some_and(|(reason, _)| reason == EVICTED)
    }

    pub(super) fn report(
        &mut self,
        severity: EventKind,
        reason: impl Into<Cow<'static, str>>,
        message: String,
        container: Option<&str>,
    ) {
        self.actions.push(Action::Report {
            severity,
            reason: reason.into(),
            message,
            container: container.map(str::to_owned),
        });
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.containers
            .iter()
            .position(|container| container.name() == name)
    }

    /// The grace period for stopping a single container.
    pub(super) fn grace(&self) -> Duration {
        let spec = self.pod.spec.as_ref();
        positive_seconds(
            spec.and_then(|s| s.termination_grace_period_seconds)
                .unwrap_or(30),
        )
    }

    fn plan(&mut self, now: Now) {
        if self.finished {
            return;
        }
        self.check_deadline(now);
        self.plan_new_sandbox(now);
        self.plan_stop(now);
        if self.stop.is_none() {
            self.plan_restart_all(now);
            self.plan_replacements(now);
        }
        self.plan_resize_restarts(now);
        self.plan_container_stops(now);
        if self.stop.is_none() {
            self.plan_parts(now);
            self.plan_resize(now);
            let ready = self.sandbox == SetupState::Ready && self.has_volumes;
            self.shows_sandbox |= ready;
            if ready && !self.resize_holds() {
                self.plan_containers(now);
            }
        } else {
            self.plan_take_down(now);
        }
        self.plan_probes(now);
    }

    fn check_deadline(&mut self, now: Now) {
        let deadline = self
            .pod
            .spec
            .as_ref()
            .and_then(|s| s.active_deadline_seconds);
        let Some(seconds) = deadline.filter(|_| self.failed.is_none() && self.stop.is_none())
        else {
            return;
        };
        if now.wall.duration_since(self.start_time).as_secs() >= seconds {
            let message = DEADLINE_EXCEEDED_MESSAGE.to_owned();
            self.report(EventKind::Normal, DEADLINE_EXCEEDED, message.clone(), None);
            self.failed = Some((DEADLINE_EXCEEDED.to_owned(), message));
        }
    }

    fn plan_parts(&mut self, now: Now) {
        if self.volumes == SetupState::Ready && self.uses_new_volumes {
            self.volumes = SetupState::Absent { retry_at: now.mono };
        }
        if matches!(self.volumes, SetupState::Absent { retry_at } if retry_at <= now.mono) {
            self.volumes = SetupState::Making;
            self.uses_new_volumes = false;
            self.actions.push(Action::SetupVolumes);
        }
        // A pod with devices gets its sandbox only after the setup of its volumes, because a CNI plugin may ask which
        // devices the pod has.
        if matches!(self.sandbox, SetupState::Absent { retry_at } if retry_at <= now.mono)
            && (self.volumes == SetupState::Ready || !self.uses_devices())
        {
            self.sandbox = SetupState::Making;
            self.cgroup_created();
            self.actions.push(Action::CreateSandbox);
        }
    }

    pub fn uses_devices(&self) -> bool {
        self.pod.spec.as_ref().is_some_and(|spec| {
            spec.resource_claims.is_some()
                || of_containers(spec, Field::Requests)
                    .into_iter()
                    .any(|(name, _)| is_device_resource(name))
        })
    }

    pub(super) fn positions(&self, kind: ContainerKind) -> Vec<usize> {
        (0..self.containers.len())
            .filter(|at| self.containers[*at].kind == kind)
            .collect()
    }

    /// When the pod's next timer is due, on the monotonic clock. `None` if no timer is pending.
    pub fn wake_at(&self, now: Now) -> Option<Duration> {
        let mut times: Vec<Duration> = Vec::new();
        for part in [&self.sandbox, &self.volumes] {
            if let SetupState::Absent { retry_at } = part {
                times.push(*retry_at);
            }
        }
        let deadline = self
            .pod
            .spec
            .as_ref()
            .and_then(|s| s.active_deadline_seconds);
        if let Some(seconds) = deadline.filter(|_| self.failed.is_none() && self.stop.is_none()) {
            let left = seconds - now.wall.duration_since(self.start_time).as_secs();
            times.push(now.mono + Duration::from_secs(u64::try_from(left).unwrap_or(0)));
        }
        times.extend(self.stop_times());
        times.extend([self.resize.retry_at(), self.restart_all.resume_at]);
        for container in &self.containers {
            times.extend(container.run().and_then(|run| run.replace_at));
            match &container.state {
                State::Waiting {
                    retry_at, since, ..
                } => times.extend([*retry_at, *since + SHOW_ERROR]),
                State::Ended(ended) => {
                    times.extend([container.restart_at(ended), ended.at + SHOW_ERROR])
                }
                State::Running(run) => {
                    let asked = run
                        .probes()
                        .filter(|p| self.should_probe(container, p.kind));
                    times.extend(asked.filter_map(super::probing::ProbeMachine::next_due));
                }
                State::Pulling | State::Creating => {}
            }
        }
        // Timers that are already due were handled in this step of the state machine, so only future times count.
        times.into_iter().filter(|time| *time > now.mono).min()
    }
}

/// Converts a number of seconds from an API field to a duration. A negative number counts as zero.
pub(super) fn positive_seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}
