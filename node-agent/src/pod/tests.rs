//! Tests of the exact actions that the pod state machine returns for each state and event. No container is run.

mod final_phase;
mod hooks;
mod on_the_way;
mod probes;
mod replace;
mod resize;
mod restarts;
mod sandboxes;
mod signals;

use std::sync::Arc;
use std::time::Duration;

use corten_client::events::EventKind;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use serde_json::{Value, json};

use super::types::Exit;
use super::{Action, Event, Now, PodMachine, status};
use crate::probes::{ProbeKind, ProbeOutcome};
use crate::traits::ImageRecord;

/// A pod state machine with a clock that the test advances.
struct Fixture {
    machine: PodMachine,
    seconds: u64,
}

fn pod(spec: Value) -> Pod {
    serde_json::from_value(
        json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}),
    )
    .expect("a pod")
}

impl Fixture {
    fn new(spec: Value) -> Self {
        let machine = PodMachine::new(
            Arc::new(pod(spec)),
            vec![[192, 0, 2, 1].into()],
            now_at(10_000),
        );
        Self {
            machine,
            seconds: 10_000,
        }
    }

    /// A fixture whose volumes are ready and whose sandbox is being created.
    fn ready(spec: Value) -> Self {
        let mut fixture = Self::new(spec);
        assert_eq!(
            fixture.send(Event::Tick),
            [Action::SetupVolumes, Action::CreateSandbox]
        );
        assert_eq!(fixture.send(Event::VolumesReady), []);
        fixture
    }

    fn now(&self) -> Now {
        now_at(self.seconds)
    }

    /// Sends an event to the pod state machine, and returns the planned actions without those that only report a
    /// Kubernetes Event.
    fn send(&mut self, event: Event) -> Vec<Action> {
        let actions = self.send_all(event);
        actions
            .into_iter()
            .filter(|a| !matches!(a, Action::Report { .. }))
            .collect()
    }

    fn send_all(&mut self, event: Event) -> Vec<Action> {
        self.machine.step(event, self.now())
    }

    fn later(&mut self, seconds: u64) -> Vec<Action> {
        self.seconds += seconds;
        self.send(Event::Tick)
    }

    fn sandbox(&mut self) -> Vec<Action> {
        self.send(Event::SandboxReady {
            ips: vec![[10, 0, 0, 1].into()],
        })
    }

    fn run(&mut self, name: &str, attempt: u32) -> Vec<Action> {
        let image = Box::new(ImageRecord::default());
        let event = Event::ImageReady {
            container: name.to_owned(),
            image: image.clone(),
            pulled: None,
        };
        let actions = self.send(event);
        assert_eq!(
            actions,
            [Action::Start {
                container: name.to_owned(),
                attempt,
                image
            }]
        );
        let id = format!("{name}-{attempt}");
        self.send(Event::Started {
            container: name.to_owned(),
            attempt,
            id,
            at: self.now().wall,
        })
    }

    fn exit(&mut self, name: &str, attempt: u32, exit_code: i32) -> Vec<Action> {
        let exit = Exit {
            exit_code,
            signal: None,
            oom_killed: false,
            memory_peak: None,
            started_at: Some(self.now().wall),
            finished_at: self.now().wall,
            start_error: None,
            lost: false,
            message: None,
        };
        let id = format!("{name}-{attempt}");
        self.send(Event::Exited {
            container: name.to_owned(),
            attempt,
            id,
            exit,
        })
    }

    fn status(&self) -> PodStatus {
        status::render(&self.machine, self.now())
    }

    fn phase(&self) -> String {
        self.status().phase.expect("a phase")
    }

    fn waiting(&self, at: usize) -> Option<String> {
        let status = self.status().container_statuses?.remove(at);
        status.state?.waiting?.reason
    }

    fn delete(&mut self, grace: i64) -> Vec<Action> {
        let mut pod = (*self.machine.pod).clone();
        pod.metadata.deletion_grace_period_seconds = Some(grace);
        pod.metadata.deletion_timestamp =
            serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("time");
        self.send(Event::Updated(Arc::new(pod)))
    }
}

fn now_at(seconds: u64) -> Now {
    let base: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a timestamp");
    let span = jiff::SignedDuration::from_secs(i64::try_from(seconds).expect("small"));
    Now {
        mono: Duration::from_secs(seconds),
        wall: base + span,
    }
}

fn pull(name: &str) -> Action {
    Action::PullImage {
        container: name.to_owned(),
    }
}

fn terminate(id: &str) -> Action {
    Action::Terminate {
        container: id.split('-').next().expect("a name").to_owned(),
        id: id.to_owned(),
    }
}

fn kill(id: &str) -> Action {
    Action::Kill {
        container: id.split('-').next().expect("a name").to_owned(),
        id: id.to_owned(),
    }
}

#[test]
fn comes_up_and_completes() {
    let mut fixture = Fixture::ready(
        json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}),
    );
    assert_eq!(fixture.phase(), "Pending");
    assert_eq!(fixture.sandbox(), [pull("c")]);
    assert_eq!(fixture.run("c", 0), []);
    assert_eq!(fixture.phase(), "Running");
    assert_eq!(
        fixture.exit("c", 0, 0),
        [Action::RemoveSandbox, Action::TeardownVolumes]
    );
    assert_eq!(fixture.phase(), "Succeeded");
    assert_eq!(fixture.send(Event::SandboxGone { error: None }), []);
    assert_eq!(fixture.send(Event::VolumesGone { error: None }), []);
    assert_eq!(fixture.delete(30), [Action::Finish]);
    assert!(fixture.machine.is_finished());
}

#[test]
fn crash_back_off_doubles() {
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "image": "i"}]}));
    fixture.sandbox();
    fixture.run("c", 0);
    assert_eq!(
        fixture.exit("c", 0, 1),
        [pull("c")],
        "the first restart is immediate"
    );
    fixture.run("c", 1);
    assert_eq!(fixture.exit("c", 1, 1), []);
    assert_eq!(fixture.later(2), []);
    assert_eq!(fixture.waiting(0).as_deref(), Some("CrashLoopBackOff"));
    assert_eq!(
        fixture.machine.wake_at(fixture.now()),
        Some(Duration::from_secs(10_010))
    );
    assert_eq!(fixture.later(7), []);
    let remove = Action::Remove {
        container: "c".to_owned(),
        id: "c-0".to_owned(),
    };
    assert_eq!(fixture.later(1), [remove, pull("c")]);
    fixture.run("c", 2);
    assert_eq!(fixture.exit("c", 2, 1), []);
    assert_eq!(fixture.later(2), []);
    assert_eq!(
        fixture.machine.wake_at(fixture.now()),
        Some(Duration::from_secs(10_030))
    );
    assert_eq!(fixture.phase(), "Running");
    let status = fixture
        .status()
        .container_statuses
        .expect("statuses")
        .remove(0);
    assert_eq!(status.restart_count, 2);
    let last = status
        .last_state
        .and_then(|s| s.terminated)
        .expect("a last state");
    assert_eq!(
        (last.exit_code, last.container_id.as_deref()),
        (1, Some("corten://c-2"))
    );
}

#[test]
fn init_containers_gate_the_rest() {
    let mut fixture = Fixture::ready(json!({
        "restartPolicy": "OnFailure",
        "initContainers": [
            {"name": "one", "image": "i"},
            {"name": "side", "image": "i", "restartPolicy": "Always", "startupProbe": {"exec": {"command": ["x"]}}},
        ],
        "containers": [{"name": "c", "image": "i"}],
    }));
    assert_eq!(fixture.sandbox(), [pull("one")]);
    let init = fixture
        .status()
        .init_container_statuses
        .expect("init containers");
    let waits = |at: usize| init[at].state.as_ref()?.waiting.as_ref()?.reason.clone();
    assert_eq!(waits(1).as_deref(), Some("PodInitializing"), "as upstream");
    fixture.run("one", 0);
    assert_eq!(fixture.exit("one", 0, 1), [pull("one")]);
    assert_eq!(fixture.waiting(0).as_deref(), Some("PodInitializing"));
    fixture.run("one", 1);
    assert_eq!(fixture.exit("one", 1, 0), [pull("side")]);
    let actions = fixture.run("side", 0);
    assert!(
        matches!(
            &actions[..],
            [Action::Probe {
                kind: ProbeKind::Startup,
                ..
            }]
        ),
        "{actions:?}"
    );
    let probed = Event::Probed {
        container: "side".to_owned(),
        attempt: 0,
        kind: ProbeKind::Startup,
        outcome: ProbeOutcome::Success,
        output: String::new(),
    };
    assert_eq!(fixture.send(probed), [pull("c")]);
    fixture.run("c", 0);
    assert_eq!(fixture.phase(), "Running");
    // The sidecar is stopped only after the app container has exited.
    assert_eq!(fixture.exit("c", 0, 0), [terminate("side-0")]);
    fixture.exit("side", 0, 143);
    assert_eq!(fixture.phase(), "Succeeded");
}

#[test]
fn a_failed_init_container_fails_the_pod() {
    let mut fixture = Fixture::ready(json!({
        "restartPolicy": "Never", "initContainers": [{"name": "one", "image": "i"}], "containers": [{"name": "c", "image": "i"}],
    }));
    fixture.sandbox();
    fixture.run("one", 0);
    assert_eq!(
        fixture.exit("one", 0, 1),
        [Action::RemoveSandbox, Action::TeardownVolumes]
    );
    assert_eq!(fixture.phase(), "Failed");
    assert_eq!(fixture.waiting(0).as_deref(), Some("PodInitializing"));
}

#[test]
fn image_failures_back_off() {
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "image": "i"}]}));
    fixture.sandbox();
    let failed = || Event::ImageFailed {
        container: "c".to_owned(),
        reason: "ErrImagePull",
        message: "no such image".to_owned(),
        backs_off: true,
    };
    assert_eq!(fixture.send(failed()), []);
    assert_eq!(fixture.waiting(0).as_deref(), Some("ErrImagePull"));
    assert_eq!(fixture.later(2), []);
    assert_eq!(fixture.waiting(0).as_deref(), Some("ImagePullBackOff"));
    assert_eq!(fixture.later(8), [pull("c")]);
    fixture.send(failed());
    assert_eq!(fixture.later(19), []);
    assert_eq!(fixture.later(1), [pull("c")]);
}

#[test]
fn deletion_is_graceful_then_not() {
    let spec = json!({"containers": [{"name": "c", "image": "i",
        "lifecycle": {"preStop": {"exec": {"command": ["x"]}}}}, {"name": "d", "image": "i"}]});
    let mut fixture = Fixture::ready(spec);
    fixture.sandbox();
    fixture.run("c", 0);
    fixture.run("d", 0);
    let actions = fixture.delete(30);
    assert!(
        matches!(&actions[0], Action::PreStop { timeout, .. } if timeout.as_secs() == 30),
        "{actions:?}"
    );
    assert_eq!(actions[1..], [terminate("d-0")]);
    fixture.exit("d", 0, 0);
    let done = Event::PreStopDone {
        container: "c".to_owned(),
        attempt: 0,
        failed: false,
    };
    assert_eq!(fixture.send(done), [terminate("c-0")]);
    assert_eq!(fixture.later(29), []);
    assert_eq!(fixture.later(1), [kill("c-0")]);
    assert_eq!(
        fixture.exit("c", 0, 137),
        [Action::RemoveSandbox, Action::TeardownVolumes]
    );
    assert_eq!(fixture.phase(), "Failed");
    fixture.send(Event::SandboxGone { error: None });
    assert_eq!(
        fixture.send(Event::VolumesGone { error: None }),
        [Action::Finish]
    );
}

#[test]
fn a_second_deletion_shortens_the_wait() {
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "image": "i"}]}));
    fixture.sandbox();
    fixture.run("c", 0);
    assert_eq!(fixture.delete(300), [terminate("c-0")]);
    assert_eq!(fixture.delete(0), []);
    assert_eq!(fixture.later(2), [kill("c-0")]);
}

#[test]
fn a_pod_that_vanishes_without_a_deletion_keeps_its_grace_period() {
    for (grace, seconds) in [(None, 30), (Some(0), 2)] {
        let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "image": "i"}]}));
        fixture.sandbox();
        fixture.run("c", 0);
        assert_eq!(fixture.send(Event::Removed { grace }), [terminate("c-0")]);
        assert_eq!(fixture.later(seconds - 2), []);
        assert_eq!(fixture.later(2), [kill("c-0")]);
    }
}

#[test]
fn a_pod_deleted_before_its_sandbox_is_up_leaves_nothing() {
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "image": "i"}]}));
    assert_eq!(fixture.delete(30), [Action::TeardownVolumes]);
    assert_eq!(
        fixture.sandbox(),
        [Action::RemoveSandbox],
        "a late sandbox is taken down, not used"
    );
}

#[test]
fn liveness_failure_restarts_and_readiness_does_not() {
    let probe = json!({"exec": {"command": ["x"]}, "failureThreshold": 1, "periodSeconds": 1});
    let spec = json!({"terminationGracePeriodSeconds": 5,
        "containers": [{"name": "c", "image": "i", "livenessProbe": probe, "readinessProbe": probe}]});
    let mut fixture = Fixture::ready(spec);
    fixture.sandbox();
    assert_eq!(fixture.run("c", 0).len(), 1, "the readiness probe");
    let probed = |kind, outcome| Event::Probed {
        container: "c".to_owned(),
        attempt: 0,
        kind,
        outcome,
        output: "bad".to_owned(),
    };
    fixture.send(probed(ProbeKind::Readiness, ProbeOutcome::Success));
    let ready = |fixture: &Fixture| fixture.status().container_statuses.expect("statuses")[0].ready;
    assert!(ready(&fixture));
    assert_eq!(fixture.later(1).len(), 2);
    let actions = fixture.send_all(probed(ProbeKind::Readiness, ProbeOutcome::Failure));
    let unhealthy = Action::Report {
        severity: EventKind::Warning,
        reason: "Unhealthy".into(),
        message: "Readiness probe failed: bad".to_owned(),
        container: Some("c".to_owned()),
    };
    assert_eq!(actions, [unhealthy]);
    assert!(!ready(&fixture));
    assert_eq!(
        fixture.send(probed(ProbeKind::Liveness, ProbeOutcome::Failure)),
        [terminate("c-0")]
    );
    assert_eq!(fixture.exit("c", 0, 143), [pull("c")]);
}

#[test]
fn results_of_older_attempts_are_ignored() {
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "image": "i"}]}));
    fixture.sandbox();
    fixture.run("c", 0);
    fixture.exit("c", 0, 1);
    fixture.run("c", 1);
    assert_eq!(fixture.exit("c", 0, 1), []);
    assert_eq!(fixture.phase(), "Running");
    assert!(fixture.machine.containers[0].run().is_some());
}

#[test]
fn the_deadline_counts_from_the_start() {
    let spec = json!({"activeDeadlineSeconds": 60, "terminationGracePeriodSeconds": 7, "containers": [{"name": "c", "image": "i"}]});
    let mut fixture = Fixture::ready(spec);
    fixture.sandbox();
    fixture.run("c", 0);
    assert_eq!(fixture.later(59), []);
    assert_eq!(fixture.later(1), [terminate("c-0")]);
    assert_eq!(fixture.later(7), [kill("c-0")]);
}

#[test]
fn rejected_pods_fail_without_starting_anything() {
    let mut fixture = Fixture::new(json!({"containers": [{"name": "c", "image": "i"}]}));
    let event = Event::Rejected {
        reason: "OutOfcpu".to_owned(),
        message: "no".to_owned(),
    };
    assert_eq!(
        fixture.send(event),
        [Action::RemoveSandbox, Action::TeardownVolumes]
    );
    assert_eq!(
        (fixture.phase().as_str(), fixture.status().reason.as_deref()),
        ("Failed", Some("OutOfcpu"))
    );
}

#[test]
fn an_attach_limit_fails_only_a_pod_that_has_not_had_its_volumes() {
    let spec = json!({"containers": [{"name": "c", "image": "i"}]});
    let over_limit = || Event::OverAttachLimit {
        message: "full".to_owned(),
    };
    let mut new = Fixture::new(spec.clone());
    new.send(Event::Tick);
    new.send(over_limit());
    assert_eq!(new.phase(), "Failed");
    // After a failed setup of the volumes, their teardown waits 2 s, which is the delay that a retry of the setup would
    // have.
    assert_eq!(new.later(2), [Action::TeardownVolumes]);
    assert_eq!(
        new.status().reason.as_deref(),
        Some("VolumeAttachmentLimitExceeded")
    );

    let mut running = Fixture::ready(spec);
    running.sandbox();
    running.run("c", 0);
    assert_eq!(running.send(over_limit()), []);
    assert_eq!(running.phase(), "Running");
}

#[test]
fn an_evicted_pod_ends_at_once_and_says_why() {
    let spec =
        json!({"terminationGracePeriodSeconds": 300, "containers": [{"name": "c", "image": "i"}]});
    let mut fixture = Fixture::ready(spec);
    fixture.sandbox();
    fixture.run("c", 0);
    let message = "low on memory".to_owned();
    assert_eq!(fixture.send(Event::Evicted { message }), [terminate("c-0")]);
    assert_eq!(fixture.later(2), [kill("c-0")], "whatever its grace period");
    fixture.exit("c", 0, 137);
    let status = fixture.status();
    assert_eq!(
        (status.phase.as_deref(), status.reason.as_deref()),
        (Some("Failed"), Some("Evicted"))
    );
    let target = status
        .conditions
        .expect("conditions")
        .into_iter()
        .find(|c| c.type_ == "DisruptionTarget")
        .expect("DisruptionTarget");
    assert_eq!(
        (target.status.as_str(), target.reason.as_deref()),
        ("True", Some("TerminationByKubelet"))
    );
}

#[test]
fn an_evicted_pod_that_keeps_running_causes_one_warning() {
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "image": "i"}]}));
    fixture.sandbox();
    fixture.run("c", 0);
    let message = "low on memory".to_owned();
    fixture.send(Event::Evicted { message });
    let mut reported = Vec::new();
    for _ in 0..30 {
        fixture.seconds += 1;
        for action in fixture.send_all(Event::Tick) {
            if let Action::Report { reason, .. } = action {
                reported.push((fixture.seconds - 10_000, reason.into_owned()));
            }
        }
    }
    assert_eq!(reported, [(10, "ExceededGracePeriod".to_owned())]);
}

#[test]
fn a_probe_that_passes_can_warn() {
    let probe = json!({"httpGet": {"port": 80}, "periodSeconds": 1});
    let mut fixture = Fixture::ready(
        json!({"containers": [{"name": "c", "image": "i", "readinessProbe": probe}]}),
    );
    fixture.sandbox();
    fixture.run("c", 0);
    let reported = fixture.send_all(Event::Probed {
        container: "c".to_owned(),
        attempt: 0,
        kind: ProbeKind::Readiness,
        outcome: ProbeOutcome::Success,
        output: "moved".to_owned(),
    });
    let warning = Action::Report {
        severity: EventKind::Warning,
        reason: "ProbeWarning".into(),
        message: "Readiness probe warning: moved".to_owned(),
        container: Some("c".to_owned()),
    };
    assert_eq!(reported, [warning]);
    assert!(fixture.status().container_statuses.expect("statuses")[0].ready);
}

#[test]
fn conditions_keep_their_transition_times() {
    let mut fixture = Fixture::ready(
        json!({"containers": [{"name": "c", "image": "i"}], "readinessGates": [{"conditionType": "x/y"}]}),
    );
    fixture.sandbox();
    fixture.run("c", 0);
    let first = fixture.status();
    fixture.machine.remember(&first);
    fixture.seconds += 100;
    assert_eq!(fixture.status(), first);
    let ready = first
        .conditions
        .expect("conditions")
        .into_iter()
        .find(|c| c.type_ == "Ready")
        .expect("Ready");
    assert_eq!(
        (ready.status.as_str(), ready.reason.as_deref()),
        ("False", Some("ReadinessGatesNotReady"))
    );
}

/// A pod's devices must be prepared before CNI ADD and kept until after CNI DEL. Multus asks for the devices during
/// ADD, and the SR-IOV plugin works on them during DEL.
#[test]
fn a_pod_has_its_devices_for_as_long_as_it_has_a_network() {
    let resources = json!({"requests": {"a.b/c": "1"}, "limits": {"a.b/c": "1"}});
    let mut fixture =
        Fixture::new(json!({"containers": [{"name": "c", "image": "i", "resources": resources}]}));
    assert_eq!(fixture.send(Event::Tick), [Action::SetupVolumes]);
    assert_eq!(fixture.send(Event::VolumesReady), [Action::CreateSandbox]);
    fixture.sandbox();
    assert_eq!(fixture.delete(1), [Action::RemoveSandbox]);
    assert_eq!(
        fixture.send(Event::SandboxGone { error: None }),
        [Action::TeardownVolumes]
    );
}
