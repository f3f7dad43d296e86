//! Decides which of a pod's containers are started, restarted or probed now. Init containers run in order, then the
//! other containers start. Does no I/O.

use corten_api::messages::lifecycle::crash_back_off_event;
use corten_api::rules::container::ContainerKind;
use corten_client::events::EventKind;

use super::{PodMachine, SHOW_ERROR, SetupState};
use crate::pod::container::{ContainerMachine, State};
use crate::pod::types::{Action, Now};
use crate::probes::ProbeKind;

impl PodMachine {
    pub(super) fn plan_containers(&mut self, now: Now) {
        if !self.is_restarting_all() {
            self.plan_init_and_apps(now);
        }
        if self.volumes == SetupState::Ready {
            for at in self.positions(ContainerKind::Ephemeral) {
                self.plan_container(at, now);
            }
        }
    }

    fn plan_init_and_apps(&mut self, now: Now) {
        if !self.initialized {
            self.initialized = self.plan_init(now);
        } else {
            for at in self.positions(ContainerKind::Sidecar) {
                self.plan_container(at, now);
            }
        }
        if self.initialized {
            for at in self.positions(ContainerKind::App) {
                self.plan_container(at, now);
            }
        }
    }

    /// Starts the init containers in order; returns true when all are done.
    fn plan_init(&mut self, now: Now) -> bool {
        for at in 0..self.containers.len() {
            let container = &self.containers[at];
            let through = match container.kind {
                ContainerKind::Init => container.ended().is_some_and(|e| e.exit.exit_code == 0),
                // Once the initialization has passed a sidecar, later containers do not wait for that sidecar's restarts.
                ContainerKind::Sidecar => container.is_started() || at < self.init_position,
                ContainerKind::App | ContainerKind::Ephemeral => continue,
            };
            if !through {
                self.init_position = at;
                self.plan_container(at, now);
                return false;
            }
            if container.kind == ContainerKind::Sidecar {
                self.plan_container(at, now);
            }
        }
        true
    }

    /// Whether a container must wait for another. Containers start one by one, each after the previous one's postStart
    /// hook has finished or its start has failed, and first starts precede restarts. Ephemeral containers wait only
    /// for each other, because they may be debugging a hanging hook.
    fn is_blocked(&self, at: usize, now: Now) -> bool {
        let container = &self.containers[at];
        if container.kind == ContainerKind::Ephemeral {
            /// The maximum number of a pod's ephemeral containers that start at the same time. Each start holds the
            /// container's configuration and pull secrets in memory.
            const STARTING_MAX: usize = 4;
            let others = self
                .containers
                .iter()
                .filter(|it| it.kind == container.kind && it.is_starting());
            return others.count() >= STARTING_MAX;
        }
        let runs_again = container.ended().is_some();
        self.containers.iter().any(|other| match &other.state {
            _ if other.kind == ContainerKind::Ephemeral => false,
            State::Waiting { retry_at, .. } => {
                let is_next = self.initialized && other.kind == ContainerKind::App;
                runs_again && is_next && *retry_at <= now.mono
            }
            _ => other.is_starting(),
        })
    }

    /// Starts or restarts the container at index `at` if that is due. Emits a `BackOff` event if the container has to
    /// wait for a back-off.
    fn plan_container(&mut self, at: usize, now: Now) {
        let policy = self.restart_policy().to_owned();
        let is_blocked = self.is_blocked(at, now);
        let container = &self.containers[at];
        let name = container.name().to_owned();
        match &container.state {
            State::Waiting {
                retry_at,
                since,
                pull_failed,
                ..
            } => {
                if *retry_at <= now.mono {
                    if !is_blocked {
                        self.begin(at, now);
                    }
                } else if *pull_failed
                    && *since + SHOW_ERROR <= now.mono
                    && !container.backoff_reported
                {
                    let image = container.spec.image.clone().unwrap_or_default();
                    self.containers[at].backoff_reported = true;
                    let text = format!("Back-off pulling image \"{image}\"");
                    self.report(EventKind::Normal, "BackOff", text, Some(&name));
                    self.report(
                        EventKind::Warning,
                        "Failed",
                        "Error: ImagePullBackOff".to_owned(),
                        Some(&name),
                    );
                }
            }
            State::Ended(ended) if container.restarts(&policy, ended.exit.exit_code) => {
                if container.restart_at(ended) <= now.mono {
                    if !is_blocked {
                        self.begin(at, now);
                    }
                } else if !container.backoff_reported {
                    self.containers[at].backoff_reported = true;
                    let text = crash_back_off_event(&self.pod.metadata, &name);
                    self.report(EventKind::Warning, "BackOff", text, Some(&name));
                }
            }
            State::Ended(_) | State::Pulling | State::Creating | State::Running(_) => {}
        }
    }

    /// Begins a container's next start, with the pull of its image.
    fn begin(&mut self, at: usize, now: Now) {
        let retried = self.start_failure(&self.containers[at], now);
        let container = &mut self.containers[at];
        container.retried = retried;
        if let Some(ended) = container.ended().cloned() {
            container.count_restart(now);
            container.restart_count += 1;
            container.before_last = container.last.replace(ended).map(Box::new);
            if let Some(old) = &container.before_last {
                self.actions.push(Action::Remove {
                    container: container.name().to_owned(),
                    id: old.id.clone(),
                });
            }
        }
        container.state = State::Pulling;
        container.backoff_reported = false;
        container.asked.clone_from(&container.spec.image);
        self.actions.push(Action::PullImage {
            container: self.containers[at].name().to_owned(),
        });
    }

    pub(super) fn plan_probes(&mut self, now: Now) {
        for at in 0..self.containers.len() {
            let asked = [
                ProbeKind::Startup,
                ProbeKind::Liveness,
                ProbeKind::Readiness,
            ]
            .map(|kind| self.should_probe(&self.containers[at], kind));
            let container = &mut self.containers[at];
            let name = container.name().to_owned();
            let attempt = container.restart_count;
            let Some(run) = container.run_mut() else {
                continue;
            };
            let id = run.id.clone();
            let probes = [&mut run.startup, &mut run.liveness, &mut run.readiness];
            for (probe, asked) in probes.into_iter().zip(asked) {
                let Some(probe) = probe.as_mut().filter(|_| asked) else {
                    continue;
                };
                if probe.begin_if_due(now.mono) {
                    self.actions.push(Action::Probe {
                        container: name.clone(),
                        attempt,
                        id: id.clone(),
                        kind: probe.kind,
                        probe: Box::new(probe.probe.clone()),
                    });
                }
            }
        }
    }

    /// Whether to run this kind of probe now. The startup probe blocks the others. During termination only readiness is
    /// probed, because the container may still be serving.
    pub(super) fn should_probe(&self, container: &ContainerMachine, kind: ProbeKind) -> bool {
        let Some(run) = container.run().filter(|run| !run.post_start_pending) else {
            return false;
        };
        let ends = self.stop.is_some() || run.stop.is_some();
        match kind {
            ProbeKind::Startup => !ends && !container.is_started(),
            ProbeKind::Liveness => !ends && container.is_started(),
            // A pod that has failed is not probed for readiness, because its status is final.
            ProbeKind::Readiness => self.failed.is_none() && container.is_started(),
        }
    }
}
