//! Applies events to the pod's state, without planning. Events about an earlier attempt of a container are dropped.

use std::sync::Arc;

use corten_api::messages::container::OutOfMemory;
use corten_api::messages::lifecycle;
use corten_api::rules;
use corten_api::rules::pod::EVICTED;
use corten_client::events::EventKind;
use k8s_openapi::api::core::v1::Pod;

use super::{PART_RETRY, PodMachine, SetupState};
use crate::container::spec;
use crate::pod::container::{CONFIG_RETRY, ContainerMachine, State};
use crate::pod::types::{Event, Now};

impl PodMachine {
    /// The index of the container `name`, if `attempt` is its current attempt. `None` for an unknown container or an
    /// outdated attempt.
    pub(super) fn current(&self, name: &str, attempt: u32) -> Option<usize> {
        self.position(name)
            .filter(|at| self.containers[*at].restart_count == attempt)
    }

    /// Terminates the pod on the node's initiative.
    pub(in crate::pod) fn end_for(&mut self, reason: &'static str, message: String) {
        self.report(EventKind::Warning, reason, message.clone(), None);
        // If the pod has already failed for another reason, an eviction replaces that reason, because an eviction
        // shortens the pod's grace period.
        if self.failed.is_none() || reason == EVICTED && !self.is_evicted() {
            self.failed = Some((reason.to_owned(), message));
        }
    }

    pub(super) fn take(&mut self, event: Event, now: Now) {
        match event {
            Event::Updated(pod) => self.update(pod, now),
            Event::Removed { grace } => {
                self.removed = true;
                let metadata = &mut Arc::make_mut(&mut self.pod).metadata;
                metadata.deletion_grace_period_seconds =
                    grace.or(metadata.deletion_grace_period_seconds);
            }
            Event::Rejected { reason, message } => {
                self.report(EventKind::Warning, reason.clone(), message.clone(), None);
                self.rejected = self.failed.is_none();
                self.failed
                    .get_or_insert((reason, lifecycle::rejected(&message)));
            }
            Event::Evicted { message } => {
                self.disruption.get_or_insert(message.clone());
                self.end_for(EVICTED, message);
            }
            Event::OverLimit { message } => self.end_for(EVICTED, message),
            Event::Preempted => {
                let why = "Pod was preempted by Kubelet to accommodate a critical pod.";
                self.disruption.get_or_insert(why.to_owned());
                let message = "Preempted in order to admit critical pod".to_owned();
                self.end_for("Preempting", message);
            }
            Event::NodeShutdown { grace, is_final } => self.shut_down(grace, is_final, now),
            Event::Resize(verdict) => self.take_verdict(verdict, now),
            Event::Resized(result) => self.resized(*result, now),
            Event::Tick => {}
            Event::Warning { reason, message } => {
                self.report(EventKind::Warning, reason, message, None);
            }
            Event::Normal { reason, message } => {
                self.report(EventKind::Normal, reason, message, None);
            }
            Event::VolumesReady if self.volumes == SetupState::Making => {
                self.volumes = SetupState::Ready;
                self.has_volumes = true;
            }
            Event::VolumesFailed { message } => self.setup_failed("FailedMount", message, now),
            Event::OverAttachLimit { message } => self.over_attach_limit(message, now),
            Event::DevicesFailed { reason, message } => self.setup_failed(reason, message, now),
            Event::VolumesGone { error: None } => self.volumes = SetupState::Gone,
            Event::VolumesGone { error: Some(cause) } => {
                self.report(EventKind::Warning, "FailedUnmount", cause, None);
                self.volumes = SetupState::Absent {
                    retry_at: now.mono + PART_RETRY,
                };
            }
            Event::SandboxReady { ips } if self.sandbox == SetupState::Making => {
                self.sandbox = SetupState::Ready;
                self.ips = ips;
            }
            Event::SandboxFailed { message } if self.sandbox == SetupState::Making => {
                self.sandbox_failed(&message, now);
            }
            Event::SandboxDied { cause } => self.sandbox_died(&cause),
            Event::SandboxGone { error: None } => self.sandbox = SetupState::Gone,
            Event::SandboxGone {
                error: Some(message),
            } => {
                self.sandbox = SetupState::Absent {
                    retry_at: now.mono + PART_RETRY,
                };
                let message = format!("error killing pod: {message}");
                self.report(EventKind::Warning, "FailedKillPod", message, None);
            }
            Event::VolumesReady | Event::SandboxReady { .. } | Event::SandboxFailed { .. } => {}
            other => self.take_container(other, now),
        }
    }

    fn sandbox_failed(&mut self, cause: &str, now: Now) {
        self.sandbox = SetupState::Absent {
            retry_at: now.mono + PART_RETRY,
        };
        let message = format!("Failed to create pod sandbox: {cause}");
        self.report(EventKind::Warning, "FailedCreatePodSandBox", message, None);
    }

    fn over_attach_limit(&mut self, message: String, now: Now) {
        self.setup_failed("FailedMount", message.clone(), now);
        // The attach limit fails only a pod whose volumes have never been set up. Any later setup is for an ephemeral
        // container, and must not fail the running pod.
        if !self.has_volumes {
            let reason = "VolumeAttachmentLimitExceeded".to_owned();
            self.take(Event::Rejected { reason, message }, now);
        }
    }

    fn setup_failed(&mut self, reason: &'static str, message: String, now: Now) {
        if self.volumes == SetupState::Making {
            self.volumes = SetupState::Absent {
                retry_at: now.mono + PART_RETRY,
            };
            self.report(EventKind::Warning, reason, message, None);
        }
    }

    #[expect(clippy::too_many_lines, reason = "one match, an arm per event")]
    fn take_container(&mut self, event: Event, now: Now) {
        match event {
            Event::Pulling { container } => {
                if let Some(at) = self.position(&container) {
                    let image = self.containers[at].spec.image.clone().unwrap_or_default();
                    let message = format!("Pulling image \"{image}\"");
                    self.report(EventKind::Normal, "Pulling", message, Some(&container));
                }
            }
            Event::ImageReady {
                container,
                image,
                pulled,
            } => {
                self.image_ready(&container, image, pulled);
            }
            Event::ImageFailed {
                container,
                reason,
                message,
                backs_off,
            } => {
                self.image_failed(&container, reason, message, backs_off, now);
            }
            Event::CreateFailed {
                container,
                attempt,
                reason,
                message,
            } => {
                if let Some(at) = self.current(&container, attempt) {
                    self.containers[at].wait(reason, message.clone(), CONFIG_RETRY, false, now);
                    let text = format!("Error: {message}");
                    self.report(EventKind::Warning, "Failed", text, Some(&container));
                }
            }
            Event::Configured {
                container,
                attempt,
                user,
            } => {
                if let Some(at) = self.current(&container, attempt) {
                    self.containers[at].user = Some(user);
                }
            }
            Event::Started {
                container,
                attempt,
                id,
                at,
            } => {
                self.container_started(&container, attempt, id, at, now);
            }
            Event::Exited {
                container,
                attempt,
                id,
                exit,
            } => {
                if let Some(at) = self.current(&container, attempt) {
                    if let Some(error) = &exit.start_error {
                        let created = "Container created".to_owned();
                        self.report(EventKind::Normal, "Created", created, Some(&container));
                        let text = format!("Error: {error}");
                        self.report(EventKind::Warning, "Failed", text, Some(&container));
                    }
                    if let Some(peak) = exit.memory_peak.filter(|_| exit.oom_killed) {
                        // Report an OOM kill as an event with the container's peak memory usage. The peak shows whether
                        // the container hit its own limit or the node ran out of memory. The kubelet only sets the
                        // reason `OOMKilled` in the container's status.
                        let peak = &format!("{}Mi", peak.div_ceil(1 << 20));
                        let text = OutOfMemory {
                            container: &container,
                            peak,
                        }
                        .to_string();
                        self.report(EventKind::Warning, "OOMKilled", text, Some(&container));
                    }
                    self.containers[at].exited(id, exit, now);
                }
            }
            Event::PostStartDone {
                container,
                attempt,
                failed,
            } => {
                self.post_start_done(&container, attempt, failed, now);
            }
            Event::PreStopDone {
                container,
                attempt,
                failed,
            } => {
                self.pre_stop_done(&container, attempt, failed);
            }
            Event::Probed {
                container,
                attempt,
                kind,
                outcome,
                output,
            } => {
                self.probed(&container, attempt, kind, outcome, &output, now);
            }
            _ => {}
        }
    }

    /// Applies a new version of the Pod object, in which images, tolerations, deadlines and ephemeral containers may
    /// have changed. The pod's resources stay as they are allocated.
    fn update(&mut self, pod: Arc<Pod>, now: Now) {
        let pod = self.allocation.onto(&pod);
        let mut changed = Vec::new();
        for (kind, container) in rules::container::containers(&pod) {
            match self.position(&container.name) {
                Some(at) => {
                    if self.containers[at].spec.image != container.image {
                        changed.push(at);
                    }
                    self.containers[at].spec = container;
                }
                None => self.containers.push(ContainerMachine::new(kind, container)),
            }
        }
        self.uses_new_volumes |= spec::unused_volumes(&pod) != spec::unused_volumes(&self.pod);
        self.pod = pod;
        for at in changed {
            self.image_changed(at, now);
        }
    }

    /// Ends a container's crash and image pull back-offs after its image has changed, because the new image may fix the
    /// failure.
    fn image_changed(&mut self, at: usize, now: Now) {
        self.end_backoff(at, now);
        let container = &mut self.containers[at];
        container.image_backoff.reset();
        if let State::Waiting { retry_at, .. } = &mut container.state {
            *retry_at = now.mono;
        }
    }
}
