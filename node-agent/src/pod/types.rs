//! The events and actions of the pod state machine.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::container_status;
use corten_client::events::EventKind;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LifecycleHandler, LinuxContainerUser, Pod, Probe};

use super::machine::Resized;
use super::resize::{ContainerResize, Verdict};
use crate::container::UNKNOWN_EXIT_CODE;
use crate::probes::{ProbeKind, ProbeOutcome};
use crate::traits::ImageRecord;

/// The current monotonic and wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// The monotonic time since an arbitrary origin. Used for durations and deadlines.
    pub mono: Duration,
    /// The wall-clock time. Used for timestamps in API objects.
    pub wall: Timestamp,
}

/// How a container's run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    pub exit_code: i32,
    pub signal: Option<i32>,
    pub oom_killed: bool,
    /// The container's peak memory usage in bytes, if known.
    pub memory_peak: Option<u64>,
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
    /// The OCI runtime's error if it failed to create or start the container.
    pub start_error: Option<String>,
    /// Whether the container's supervisor vanished without recording the exit.
    pub lost: bool,
    /// The container's termination message: the content of its termination message file, or the tail of its log.
    pub message: Option<String>,
}

impl Exit {
    /// The `reason` of the container's terminated state.
    pub fn reason(&self) -> &'static str {
        if self.start_error.is_some() {
            "StartError"
        } else if self.lost && self.exit_code == UNKNOWN_EXIT_CODE {
            "Unknown"
        } else if self.lost {
            container_status::STATUS_UNKNOWN
        } else if self.oom_killed {
            "OOMKilled"
        } else {
            container_status::exit_reason(self.exit_code)
        }
    }
}

/// An input of the pod state machine.
#[derive(Clone, Debug)]
pub enum Event {
    /// The Pod object has changed. As with every event, the state machine also acts on the time that has passed.
    Updated(Arc<Pod>),
    /// The Pod object is gone from the API.
    Removed {
        /// The grace period in seconds that the pod's deletion has set. `None` if the Pod vanished without a deletion,
        /// as when a backup is restored.
        grace: Option<i64>,
    },
    /// This node cannot run the pod.
    Rejected {
        reason: String,
        message: String,
    },
    /// The pod is evicted because of node pressure and must stop at once.
    Evicted {
        message: String,
    },
    /// The pod exceeds its ephemeral storage limit and must stop at once.
    OverLimit {
        message: String,
    },
    /// The pod must stop because a critical pod needs its resources.
    Preempted,
    /// The host shuts down within `grace`. If `is_final`, the pod is terminated for good. Otherwise the pod runs again
    /// after the boot.
    NodeShutdown {
        grace: Duration,
        is_final: bool,
    },
    /// The allocator's decision on a resize of the pod. It arrives before the pod update that requested the resize.
    Resize(Verdict),
    Resized(Box<Resized>),
    Tick,
    /// Asks for a Kubernetes Event of type Warning about the pod. The pod's state does not change.
    Warning {
        reason: &'static str,
        message: String,
    },
    /// Asks for a Kubernetes Event of type Normal about the pod. The pod's state does not change.
    Normal {
        reason: &'static str,
        message: String,
    },
    VolumesReady,
    VolumesFailed {
        message: String,
    },
    /// The setup of the pod's volumes has failed for good, because the node has reached its limit of attached volumes.
    OverAttachLimit {
        message: String,
    },
    /// The pod's devices could not be prepared. The `SetupVolumes` action prepares them before the volumes.
    DevicesFailed {
        reason: &'static str,
        message: String,
    },
    VolumesGone {
        error: Option<String>,
    },
    SandboxReady {
        ips: Vec<IpAddr>,
    },
    SandboxFailed {
        message: String,
    },
    /// The pod's gVisor sandbox has died, and all containers with it.
    SandboxDied {
        cause: String,
    },
    SandboxGone {
        error: Option<String>,
    },
    /// The download of a container's image has begun. Not sent if the image is only looked up on the node.
    Pulling {
        container: String,
    },
    ImageReady {
        container: String,
        image: Box<ImageRecord>,
        pulled: Option<String>,
    },
    ImageFailed {
        container: String,
        reason: &'static str,
        message: String,
        backs_off: bool,
    },
    /// The container could not be configured or created; nothing ran.
    CreateFailed {
        container: String,
        attempt: u32,
        reason: &'static str,
        message: String,
    },
    /// A container's configuration is built and the container is about to start as `user`.
    Configured {
        container: String,
        attempt: u32,
        user: LinuxContainerUser,
    },
    Started {
        container: String,
        attempt: u32,
        id: String,
        at: Timestamp,
    },
    Exited {
        container: String,
        attempt: u32,
        id: String,
        exit: Exit,
    },
    PostStartDone {
        container: String,
        attempt: u32,
        failed: bool,
    },
    PreStopDone {
        container: String,
        attempt: u32,
        failed: bool,
    },
    Probed {
        container: String,
        attempt: u32,
        kind: ProbeKind,
        outcome: ProbeOutcome,
        /// The cause of a failure or an error, or a warning if the probe succeeded.
        output: String,
    },
}

/// An action that the pod state machine asks its worker to perform. Every action is idempotent or names the container
/// attempt that it belongs to.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    SetupVolumes,
    TeardownVolumes,
    CreateSandbox,
    RemoveSandbox,
    PullImage {
        container: String,
    },
    Start {
        container: String,
        attempt: u32,
        image: Box<ImageRecord>,
    },
    PostStart {
        container: String,
        attempt: u32,
        hook: LifecycleHandler,
    },
    PreStop {
        container: String,
        attempt: u32,
        hook: LifecycleHandler,
        timeout: Duration,
    },
    /// Sends the container its stop signal, which is usually SIGTERM.
    Terminate {
        container: String,
        id: String,
    },
    Kill {
        container: String,
        id: String,
    },
    Probe {
        container: String,
        attempt: u32,
        id: String,
        kind: ProbeKind,
        probe: Box<Probe>,
    },
    /// Apply the allocation to the pod cgroup and these containers.
    Resize {
        containers: Vec<ContainerResize>,
    },
    /// Removes the directory and the log of a container's run that has exited.
    Remove {
        container: String,
        id: String,
    },
    Report {
        severity: EventKind,
        reason: Cow<'static, str>,
        message: String,
        container: Option<String>,
    },
    /// The pod has stopped completely and its last status is known. Deletes the Pod object with a grace period of 0.
    Finish,
}
