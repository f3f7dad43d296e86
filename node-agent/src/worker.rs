//! The worker of one pod. It feeds events to the pod's state machine, performs the resulting actions, and publishes the
//! pod's status. The worker makes no decisions. Each action runs in a task of its own, and its result comes back as an
//! event. Invariant: there is at most one worker per pod UID.

mod adopt;
pub mod context;
mod cpus;
mod effects;
mod env_files;
mod exit;
mod file_systems;
mod gvisor;
pub mod host_ips;
mod image_volumes;
mod inputs;
mod layout;
mod mount_points;
pub mod pause;
mod policy_gate;
mod publish;
mod resize;
mod sandbox;
mod selinux;
mod shares;
mod start;
mod subpath;
mod termination;
pub mod turns;
mod waits;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_api::rules::PodPhase;
use corten_api::rules::pod::is_terminal;
use corten_base::tasks::{self, TaskKind};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::devices::PodHealth;
use crate::pod::{Action, Event, PodMachine, Termination};
use crate::traits::{PodRef, PodView, PreparedVolume};
use context::NodeContext;

pub use layout::{
    Run, images_in_use, read_allocation, remove_ended_layers, runs, stored_pods, write_allocation,
};

/// The capacity of a pod worker's event queue. Senders wait when the queue is full, so no event is lost.
const MAILBOX: usize = 64;
/// ConfigMaps, Secrets, tokens and downward fields are brought up to date this often.
const REFRESH: Duration = Duration::from_secs(30);
/// How many containers of one pod may read ConfigMaps and Secrets from the API at the same time. All pods share one
/// connection to the API server.
const READERS_MAX: usize = 4;

/// The agent's handle to the worker of one pod.
#[derive(Clone)]
pub struct WorkerHandle {
    pub pod_ref: PodRef,
    /// The pod as it was when its worker started. Used for resource accounting until the worker has published a view of
    /// the pod.
    first: Arc<Pod>,
    rejected: bool,
    /// Whether the worker was told that its pod is deleted.
    removed: Arc<AtomicBool>,
    progress: Arc<Progress>,
    sender: mpsc::Sender<Event>,
    view: watch::Receiver<Option<Arc<PodView>>>,
}

/// Flags that show how far the stopping of a pod has come. The pod's worker sets them.
#[derive(Default)]
struct Progress {
    is_down: AtomicBool,
    is_reported: AtomicBool,
}

impl WorkerHandle {
    /// Whether the pod has stopped, and everything that it will not need again has been torn down.
    pub fn is_down(&self) -> bool {
        self.is_over() || self.progress.is_down.load(Ordering::Relaxed)
    }

    /// Whether the pod's latest status has been written to the API. For a pod that has stopped for good, the terminal
    /// status must also have come back from the API into the pod's record on disk.
    pub fn is_reported(&self) -> bool {
        self.is_over() || self.progress.is_reported.load(Ordering::Relaxed)
    }

    /// Sends an event to the worker; returns false if it has exited.
    pub async fn send(&self, event: Event) -> bool {
        if matches!(event, Event::Removed { .. }) {
            self.removed.store(true, Ordering::Relaxed);
        }
        self.sender.send(event).await.is_ok()
    }

    /// Whether the worker is still removing a deleted pod, including its files. The removal cannot be cancelled.
    pub fn is_removing(&self) -> bool {
        self.removed.load(Ordering::Relaxed) && self.view.has_changed().is_ok()
    }

    /// The worker's latest view of its pod. `None` before the first view is published, and after the pod is gone.
    pub fn view(&self) -> Option<Arc<PodView>> {
        self.view.borrow().clone()
    }

    /// The pod for resource accounting; `None` if it was rejected or is gone.
    pub fn counted(&self) -> Option<Arc<Pod>> {
        if self.rejected {
            return None;
        }
        match self.view() {
            Some(view) => Some(view.pod.clone()),
            None if self.is_over() => None,
            None => Some(self.first.clone()),
        }
    }

    /// The pod, if it is admitted and has not stopped for good. Such a pod holds its volumes even while no container
    /// runs.
    pub fn active(&self) -> Option<Arc<Pod>> {
        // A pod with a terminal phase still counts while a container runs, because somebody else may have written that
        // phase.
        self.counted()
            .filter(|pod| !is_terminal(pod) || self.has_running_container())
    }

    pub fn has_running_container(&self) -> bool {
        self.view()
            .is_some_and(|view| view.containers.iter().any(|container| container.running))
    }

    pub fn is_over(&self) -> bool {
        self.sender.is_closed()
    }
}

/// The state of one pod that its worker shares with the tasks that perform the worker's actions.
pub(crate) struct Shared {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) pod_ref: PodRef,
    /// The pod as it was when its worker started. Use it only for fields that never change.
    first: Arc<Pod>,
    progress: Arc<Progress>,
    pub(crate) sender: mpsc::Sender<Event>,
    pub(crate) volumes: Mutex<BTreeMap<String, PreparedVolume>>,
    /// How many more directories the agent may make in the pod's volumes.
    directories_left: Mutex<usize>,
    /// Limits how many of the pod's containers read ConfigMaps and Secrets at once. A container holds its permit until
    /// it no longer needs the objects.
    reading: tokio::sync::Semaphore,
    /// Cancelled once the pod begins to stop.
    stopping: CancellationToken,
    /// What the pod's owner has been told about its NFS shares. It is locked during a check of the shares.
    share_report: tokio::sync::Mutex<shares::Reported>,
    /// Set while the pod's gVisor sandbox is watched. Dropping it ends the watch.
    gvisor_watch: Mutex<Option<DropGuard>>,
    /// When and why an image volume last failed.
    image_volume_failure: Mutex<Option<(std::time::Instant, crate::traits::VolumeError)>>,
}

pub(crate) struct Worker {
    shared: Arc<Shared>,
    machine: PodMachine,
    events: mpsc::Receiver<Event>,
    publisher: publish::Publisher,
    /// Tracks the health of the pod's devices for its status. `None` for a pod without devices.
    device_health: Option<PodHealth>,
    view: watch::Sender<Option<Arc<PodView>>>,
    /// The checkpointed back-off state.
    waits: waits::Waits,
    /// The pod's termination state as it was last written to disk.
    termination: Termination,
    /// Monotonic time at which the worker got the pod; `None` once the pod has started.
    pending_since: Option<Duration>,
}

/// Starts the worker for a pod from the API. `pod` must already have its allocated resources applied. `refusal` is the
/// reason and message if the node has rejected the pod.
pub fn start(
    context: Arc<NodeContext>,
    pod: Arc<Pod>,
    refusal: Option<(String, String)>,
) -> WorkerHandle {
    spawn(context, pod, refusal, Termination::default())
}

/// Starts the worker for a pod that an earlier agent has stored on disk. A pod that was terminating goes on
/// terminating.
pub fn resume(context: Arc<NodeContext>, pod: Arc<Pod>) -> WorkerHandle {
    let termination = termination::read(&context.paths.pod_dir(&PodRef::of(&pod).uid));
    spawn(context, pod, None, termination)
}

/// Spawns the task of a pod's worker and returns its handle. The worker first adopts the sandbox and containers that an
/// earlier agent has left on disk.
#[expect(clippy::disallowed_methods, reason = "the permits belong to one pod")]
fn spawn(
    context: Arc<NodeContext>,
    pod: Arc<Pod>,
    refusal: Option<(String, String)>,
    resumed: Termination,
) -> WorkerHandle {
    let (sender, events) = mpsc::channel(MAILBOX);
    let (view_sender, view) = watch::channel(None);
    let pod_ref = PodRef::of(&pod);
    let runs_unguarded =
        || layout::runs_unguarded(&context.paths.pod_dir(&pod_ref.uid), &pod_ref.uid);
    context.fence.guard(&pod, runs_unguarded);
    context.objects.pod_added();
    let handle = WorkerHandle {
        pod_ref: pod_ref.clone(),
        first: pod.clone(),
        rejected: refusal.is_some(),
        progress: Arc::default(),
        removed: Arc::new(resumed.removed.into()),
        sender: sender.clone(),
        view,
    };
    let shared = Arc::new(Shared {
        context,
        pod_ref,
        sender,
        first: pod.clone(),
        progress: Arc::clone(&handle.progress),
        volumes: Mutex::default(),
        directories_left: Mutex::new(subpath::DIRECTORIES_MAX),
        reading: tokio::sync::Semaphore::new(READERS_MAX),
        stopping: CancellationToken::new(),
        share_report: tokio::sync::Mutex::default(),
        gvisor_watch: Mutex::default(),
        image_volume_failure: Mutex::default(),
    });
    let first = match refusal {
        Some((reason, message)) => Event::Rejected { reason, message },
        None => Event::Tick,
    };
    tasks::spawn("pod-worker", TaskKind::Background, async move {
        let now = shared.context.now();
        let phase = corten_api::rules::pod::phase(&pod);
        let pending_since = (phase == PodPhase::Pending).then_some(now.mono);
        let host_ips = shared.context.host_ips.of(&pod);
        let mut machine = PodMachine::new(pod, host_ips, now);
        machine.recursive_read_only = shared.context.host.recursive_read_only;
        machine.resume_termination(resumed);
        adopt::adopt(&shared, &mut machine).await;
        let publisher = publish::Publisher::new(shared.context.api.clone());
        let waits = waits::Waits::of(&machine);
        let devices = shared
            .context
            .devices
            .as_ref()
            .filter(|_| machine.uses_devices());
        Worker {
            device_health: devices.map(|it| PodHealth::new(it, &machine.pod, shared.pod_dir())),
            termination: termination::read(&shared.pod_dir()),
            shared,
            machine,
            events,
            publisher,
            view: view_sender,
            waits,
            pending_since,
        }
        .run(first)
        .await;
    });
    handle
}

impl Worker {
    async fn run(mut self, mut event: Event) {
        let mut refresh = tokio::time::interval(REFRESH);
        refresh.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut host_ips = self.shared.context.host_ips.clone();
        loop {
            let now = self.shared.context.now();
            match &event {
                Event::Updated(pod) => layout::write_record(&self.shared, pod),
                // The watch begins only now, so that the news of a sandbox's death cannot overtake that of its start.
                Event::SandboxReady { .. } => gvisor::watch(&self.shared),
                _ => {}
            }
            let attempts = self.machine.restart_all.first_attempts.clone();
            let actions = self.machine.step(event, now);
            if attempts != self.machine.restart_all.first_attempts {
                layout::write_first_attempts(
                    &self.shared,
                    &self.machine.restart_all.first_attempts,
                );
            }
            self.checkpoint(now);
            self.show(now);
            self.perform(actions);
            if self.machine.stop.is_some() {
                self.shared.stopping.cancel();
            }
            let progress = &self.shared.progress;
            let machine = &self.machine;
            progress.is_reported.store(
                self.publisher.is_settled()
                    && (machine.is_frozen() && machine.is_down() || !machine.is_stopped()),
                Ordering::Relaxed,
            );
            progress.is_down.store(machine.is_down(), Ordering::Relaxed);
            // The worker finishes only once the final status is written, however long the API server is unreachable.
            // The holder of a finalizer on the pod waits for that status.
            if self.machine.is_finished() && self.publisher.is_settled() {
                return self.finish().await;
            }
            let now = self.shared.context.now();
            let wake = self
                .machine
                .wake_at(now)
                .map(|at| at.saturating_sub(now.mono));
            event = tokio::select! {
                biased;
                // Each arm is cancel-safe: a receive, watches of a task, of devices and of addresses, and two timers.
                Some(event) = self.events.recv() => event,
                () = self.publisher.progress() => Event::Tick,
                () = PodHealth::changed(self.device_health.as_mut()) => Event::Tick,
                () = host_ips.changed() => {
                    self.machine.host_ips = host_ips.of(&self.machine.pod);
                    Event::Tick
                }
                () = sleep_for(wake) => Event::Tick,
                _ = refresh.tick() => {
                    if self.machine.stop.is_none() {
                        self.shared.context.objects.keep_for(&self.machine.pod);
                    }
                    effects::refresh_volumes(&self.shared, &self.machine);
                    shares::watch(&self.shared, &self.machine);
                    Event::Tick
                }
            };
        }
    }

    fn checkpoint(&mut self, now: crate::pod::Now) {
        let termination = self.machine.termination();
        if termination != self.termination {
            termination::write(&self.shared, &termination);
            self.termination = termination;
        }
        let waits = waits::Waits::of(&self.machine);
        if waits != self.waits {
            waits.write(&self.shared, now);
            self.waits = waits;
        }
    }

    /// Renders the pod's status, hands it to the status publisher, and updates the view of the pod that the HTTPS
    /// server reads.
    fn show(&mut self, now: crate::pod::Now) {
        if self.machine.is_frozen() && self.machine.containers.iter().all(|c| c.ended().is_none()) {
            // The pod already has a terminal phase in the API, and this worker knows of no container exit. No new
            // status is written, so that the terminal status that an earlier agent process reported stays as it is.
            self.publisher.withdraw();
            self.view.send_replace(Some(Arc::new(layout::view(
                &self.shared,
                &self.machine,
                None,
            ))));
            return;
        }
        let mut status = crate::pod::status::render(&self.machine, now);
        if let Some(health) = &mut self.device_health {
            health.add_to(&mut status, &self.machine.pod);
        }
        if matches!(
            status.phase.as_deref().map(PodPhase::parse),
            Some(PodPhase::Running | PodPhase::Succeeded)
        ) && let Some(since) = self.pending_since.take()
        {
            let seconds = now.mono.saturating_sub(since).as_secs_f64();
            self.shared
                .context
                .metrics
                .pod_start_seconds
                .observe(seconds);
        }
        self.machine.remember(&status);
        let view = layout::view(&self.shared, &self.machine, Some(&status));
        self.view.send_replace(Some(Arc::new(view)));
        // The status of a static pod goes from its view to its mirror pod.
        if self.machine.removed || crate::pod::is_static(&self.machine.pod) {
            self.publisher.withdraw();
        } else {
            self.publisher.offer(&self.machine.pod, status);
        }
    }

    /// Performs actions in order.
    fn perform(&self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Report {
                    severity,
                    reason,
                    message,
                    container,
                } => {
                    self.shared.context.api.event(
                        &self.machine.pod,
                        container.as_deref(),
                        severity,
                        &reason,
                        &message,
                    );
                }
                other => effects::perform(&self.shared, &self.machine, other),
            }
        }
    }

    /// Deletes the Pod object from the API and removes the pod's files.
    async fn finish(&mut self) {
        self.events.close();
        if !self.machine.removed {
            self.publisher.delete(&self.shared.pod_ref).await;
        }
        layout::erase(&self.shared).await;
        self.shared.context.fence.forget(&self.shared.pod_ref.uid);
        self.shared.context.probes.forget(&self.shared.pod_ref);
        self.view.send_replace(None);
        tracing::info!(pod = %self.shared.pod_ref, "pod is gone");
    }
}

async fn sleep_for(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_that_is_gone_no_longer_counts() {
        let (sender, mut events) = mpsc::channel(1);
        let (_shown, view) = watch::channel(None);
        let handle = WorkerHandle {
            pod_ref: PodRef::of(&Pod::default()),
            first: Arc::default(),
            rejected: false,
            progress: Arc::default(),
            removed: Arc::default(),
            sender,
            view,
        };
        assert!(handle.counted().is_some(), "it has only just come");
        events.close();
        assert!(handle.counted().is_none());
    }

    #[test]
    fn an_admitted_pod_is_active_until_it_has_stopped() {
        for (phase, rejected, expected) in [
            (PodPhase::Pending, false, true),
            (PodPhase::Pending, true, false),
            (PodPhase::Failed, false, false),
        ] {
            let metadata = serde_json::json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
            let pod = serde_json::json!({"metadata": metadata, "status": {"phase": phase}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let (sender, _events) = mpsc::channel(1);
            let handle = WorkerHandle {
                pod_ref: PodRef::of(&pod),
                first: Arc::new(pod),
                rejected,
                progress: Arc::default(),
                removed: Arc::default(),
                sender,
                view: watch::channel(None).1,
            };
            assert_eq!(handle.active().is_some(), expected, "{phase} {rejected}");
        }
    }
}
