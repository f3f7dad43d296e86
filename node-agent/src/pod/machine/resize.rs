//! Resizes containers to their allocation, in place or by restart as `resizePolicy` requires. Pure and level-triggered,
//! so a failed or interrupted attempt is simply repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::rules;
use corten_api::rules::ConditionStatus;
use corten_api::rules::container::ContainerKind;
use corten_api::rules::pod::{RESIZE_IN_PROGRESS, RESIZE_PENDING};
use corten_api::rules::resize::{must_restart, same_size, totals};
use corten_client::events::EventKind;
use k8s_openapi::api::core::v1::{PodCondition, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{PodMachine, SetupState};
use crate::cgroup::GroupLimits;
use crate::container::spec::resources::{effective, of_pod};
use crate::container::spec::volumes_in_memory;
use crate::pod::resize::{ContainerResize, ERROR, Pending, Progress, Verdict, is_sized, message};
use crate::pod::types::{Action, Now};

/// Delay before retrying a failed resize; memory usage may have dropped by then.
const RETRY: Duration = Duration::from_secs(10);

/// The resize state of a pod.
#[derive(Clone, Debug)]
pub struct Resize {
    /// A resize that is deferred or infeasible.
    pub pending: Option<Pending>,
    /// A resize that is allocated and being applied.
    pub progress: Option<Progress>,
    /// The current limits of the pod's cgroup. `None` if they are unknown.
    group: Option<GroupLimits>,
    /// Whether the pod's volumes in memory may have other sizes than the allocation gives them.
    volumes_may_differ: bool,
    /// The pod's total requests and limits before the resize that is in progress.
    before: Option<ResourceRequirements>,
    /// Whether an attempt to apply a resize is in flight.
    working: bool,
    /// Whether the pod's allocation changed during the resize attempt in flight, which makes that attempt's result
    /// outdated.
    outdated: bool,
    retry_at: Duration,
}

/// The result of a resize attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct Resized {
    /// The actual resources of each container, by name and attempt.
    pub present: BTreeMap<(String, u32), ResourceRequirements>,
    /// The limits that the pod's cgroup was to get.
    pub group: GroupLimits,
    pub error: Option<String>,
}

impl Resize {
    pub(super) fn of(pod: &k8s_openapi::api::core::v1::Pod) -> Self {
        Self {
            pending: Pending::shown(pod),
            progress: Progress::shown(pod),
            group: Some(of_pod(pod, None)),
            volumes_may_differ: false,
            before: Progress::shown(pod).and_then(|_| pod.status.as_ref()?.resources.clone()),
            working: false,
            outdated: false,
            retry_at: Duration::ZERO,
        }
    }

    /// Forgets the limits of the pod's cgroup and the sizes of its volumes, because an attempt to resize them may have
    /// stopped halfway.
    pub fn invalidate(&mut self) {
        self.group = None;
        self.volumes_may_differ = true;
    }

    pub(super) fn retry_at(&self) -> Duration {
        self.retry_at
    }
}

impl PodMachine {
    /// Applies the allocator's decision on a requested resize of the pod.
    pub(super) fn take_verdict(&mut self, verdict: Verdict, now: Now) {
        self.resize.pending = None;
        match verdict {
            Verdict::Settled => {}
            Verdict::Pending(pending) => self.resize.pending = Some(pending),
            Verdict::Allocated {
                allocation,
                generation,
            } => {
                self.resize.progress = Some(Progress {
                    generation,
                    error: None,
                });
                self.resize.retry_at = now.mono;
                self.resize.outdated = self.resize.working;
                self.resize.volumes_may_differ = true;
                self.resize.before.get_or_insert_with(|| totals(&self.pod));
                self.pod = allocation.onto(&self.pod);
                self.allocation = allocation;
                for (_, container) in rules::container::containers(&self.pod) {
                    if let Some(at) = self.position(&container.name) {
                        if self.containers[at].spec.resources != container.resources {
                            self.end_backoff(at, now);
                        }
                        self.containers[at].spec = container;
                    }
                }
            }
        }
    }

    /// Applies the result of an attempt to resize the pod. A failure is reported and retried later.
    pub(super) fn resized(&mut self, result: Resized, now: Now) {
        self.resize.working = false;
        let outdated = std::mem::take(&mut self.resize.outdated);
        for ((name, attempt), has) in result.present {
            if let Some(at) = self.current(&name, attempt) {
                self.containers[at].resources = has;
            }
        }
        let Some(error) = result.error else {
            self.resize.group = Some(result.group);
            return;
        };
        self.resize.invalidate();
        if outdated {
            return;
        }
        self.resize.retry_at = now.mono + RETRY;
        let generation = self.pod.metadata.generation;
        let progress = self.resize.progress.get_or_insert(Progress {
            generation,
            error: None,
        });
        if progress.error.as_ref() == Some(&error) {
            return;
        }
        progress.error = Some(error.clone());
        let text = message("error", &self.pod, progress.generation, Some(&error));
        self.report(EventKind::Warning, "ResizeError", text, None);
    }

    /// Records that the pod cgroup is created with the current allocation.
    pub(super) fn cgroup_created(&mut self) {
        self.resize.group = Some(of_pod(&self.pod, None));
    }

    /// Stops containers that cannot be resized in place; they restart with the new allocation.
    pub(super) fn plan_resize_restarts(&mut self, now: Now) {
        if self.stop.is_some() {
            return;
        }
        let grace = self.grace();
        for at in 0..self.containers.len() {
            let container = &self.containers[at];
            if container.kind != ContainerKind::Init
                && self.is_resized(at)
                && must_restart(
                    &container.spec,
                    &container.resources,
                    &effective(&self.pod, &container.spec),
                )
            {
                let name = container.name().to_owned();
                let text = format!("Container {name} resize requires restart");
                self.containers[at].again = true;
                self.stop_container(at, grace, text, now);
            }
        }
    }

    /// Whether the container at index `at` needs an in-place resize: it is running, is not being stopped, and its
    /// actual resources differ from the allocated ones.
    fn is_resized(&self, at: usize) -> bool {
        let container = &self.containers[at];
        let stays = container.run().is_some_and(|run| run.stop.is_none());
        let allocated = effective(&self.pod, &container.spec);
        stays && is_sized(container.kind) && !same_size(&container.resources, &allocated)
    }

    /// Starts an attempt to resize the pod's cgroup, containers and volumes if one is due, or marks the resize as
    /// complete.
    pub(super) fn plan_resize(&mut self, now: Now) {
        let resized = (0..self.containers.len()).filter(|at| self.is_resized(*at));
        let sizings: Vec<ContainerResize> = resized.map(|at| self.sizing(at)).collect();
        // A setup of the volumes that is in flight may still mount them with the sizes of an earlier allocation.
        let volumes_differ = self.resize.volumes_may_differ
            && self.volumes == SetupState::Ready
            && volumes_in_memory(&self.pod).next().is_some();
        let pod_differs = self.sandbox == SetupState::Ready
            && (volumes_differ || self.resize.group != Some(of_pod(&self.pod, None)));
        if sizings.is_empty() && !pod_differs {
            // A container that cannot start does not keep the resize in progress, because its next run will have the
            // new size.
            let is_restarting = |container: &super::ContainerMachine| {
                container.again && self.start_failure(container, now).is_none()
            };
            if !self.resize.working && !self.containers.iter().any(is_restarting) {
                self.resize_done();
            }
            return;
        }
        if !sizings.is_empty() && self.resize.progress.is_none() {
            self.resize.progress = Some(Progress {
                generation: self.pod.metadata.generation,
                error: None,
            });
        }
        let ready = self.sandbox == SetupState::Ready && self.resize.retry_at <= now.mono;
        if ready && !self.resize_holds() {
            self.resize.working = true;
            self.resize.volumes_may_differ &= !volumes_differ;
            self.actions.push(Action::Resize {
                containers: sizings,
            });
        }
    }

    fn sizing(&self, at: usize) -> ContainerResize {
        let container = &self.containers[at];
        ContainerResize {
            container: container.name().to_owned(),
            attempt: container.restart_count,
            from: container.resources.clone(),
            to: effective(&self.pod, &container.spec),
        }
    }

    /// The value of `status.resources`, given the pod's allocated totals.
    pub(crate) fn actual_totals(
        &self,
        allocated: &ResourceRequirements,
    ) -> Option<ResourceRequirements> {
        let actual = self.resize.before.as_ref().unwrap_or(allocated);
        (*actual != ResourceRequirements::default()).then(|| actual.clone())
    }

    fn resize_done(&mut self) {
        self.resize.before = None;
        if let Some(progress) = self.resize.progress.take() {
            let text = message("completed", &self.pod, progress.generation, None);
            self.report(EventKind::Normal, "ResizeCompleted", text, None);
        }
    }

    /// Whether container starts are blocked by a resize in progress. They wait until the pod's cgroup is resized,
    /// because that cgroup must not be smaller than its containers.
    pub(super) fn resize_holds(&self) -> bool {
        let stopping = |c: &super::ContainerMachine| c.again && c.run().is_some();
        self.resize.working || self.containers.iter().any(stopping)
    }

    /// The pod's `PodResizePending` and `PodResizeInProgress` conditions. An unchanged condition keeps its transition
    /// time.
    pub(crate) fn resize_conditions(&self, now: Now) -> Vec<PodCondition> {
        let pending = self.resize.pending.as_ref().map(|pending| {
            let message = Some(pending.message.clone());
            let reason = Some(pending.reason.name());
            (RESIZE_PENDING, reason, message, pending.generation)
        });
        let progress = self.resize.progress.as_ref().map(|progress| {
            let reason = progress.error.as_ref().map(|_| ERROR);
            (
                RESIZE_IN_PROGRESS,
                reason,
                progress.error.clone(),
                progress.generation,
            )
        });
        let make = |(name, reason, message, generation): (&str, Option<&str>, _, _)| {
            let old = self
                .shown
                .iter()
                .find(|c| c.type_ == name && c.reason.as_deref() == reason);
            let since = old
                .and_then(|c| c.last_transition_time.clone())
                .unwrap_or(Time(now.wall));
            PodCondition {
                type_: name.to_owned(),
                status: ConditionStatus::True.to_string(),
                reason: reason.map(str::to_owned),
                message,
                last_probe_time: Some(since.clone()),
                last_transition_time: Some(since),
                observed_generation: generation,
            }
        };
        pending.into_iter().chain(progress).map(make).collect()
    }
}
