//! Tests of the pod state machine during an in-place resize of the pod.

use corten_api::rules::resize::Reason;
use k8s_openapi::api::core::v1::{PodCondition, ResourceRequirements};

use super::*;
use crate::container::spec::resources::of_pod;
use crate::pod::machine::Resized;
use crate::pod::resize::{Allocation, ContainerResize, Pending, Verdict};

fn amounts(cpu: &str) -> Value {
    json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}})
}

fn spec(cpu: &str, policy: &str) -> Value {
    json!({"restartPolicy": "OnFailure", "containers": [{
        "name": "c", "image": "i", "resources": amounts(cpu),
        "resizePolicy": [{"resourceName": "cpu", "restartPolicy": policy}],
    }]})
}

fn resources(cpu: &str) -> ResourceRequirements {
    serde_json::from_value(amounts(cpu)).expect("resources")
}

/// A running pod of one container with 1 cpu.
fn running(policy: &str) -> Fixture {
    let mut fixture = Fixture::ready(spec("1", policy));
    fixture.sandbox();
    fixture.run("c", 0);
    fixture
}

fn allocate(cpu: &str, generation: i64) -> Event {
    Event::Resize(Verdict::Allocated {
        allocation: Allocation::of(&pod(spec(cpu, "NotRequired"))),
        generation: Some(generation),
    })
}

fn sizing(attempt: u32, from: &str, to: &str) -> Action {
    Action::Resize {
        containers: vec![ContainerResize {
            container: "c".to_owned(),
            attempt,
            from: resources(from),
            to: resources(to),
        }],
    }
}

fn result(fixture: &Fixture, attempt: u32, cpu: &str, error: Option<&str>) -> Event {
    Event::Resized(Box::new(Resized {
        present: [(("c".to_owned(), attempt), resources(cpu))].into(),
        group: of_pod(&fixture.machine.pod, None),
        error: error.map(str::to_owned),
    }))
}

/// The reasons of the Kubernetes Events that `actions` report.
fn reported(actions: Vec<Action>) -> Vec<String> {
    let reasons = actions.into_iter().filter_map(|action| match action {
        Action::Report { reason, .. } => Some(reason.into_owned()),
        _ => None,
    });
    reasons.collect()
}

fn conditions(fixture: &mut Fixture) -> Vec<PodCondition> {
    let status = fixture.status();
    fixture.machine.remember(&status);
    let all = status.conditions.expect("conditions").into_iter();
    all.filter(|c| c.type_.starts_with("PodResize")).collect()
}

/// The allocated and the actual CPU request in the status of the pod's first container.
fn shown(fixture: &Fixture) -> (String, String) {
    let status = fixture
        .status()
        .container_statuses
        .expect("statuses")
        .remove(0);
    let cpu = |amounts: Option<std::collections::BTreeMap<_, _>>| -> String {
        let quantity: Option<k8s_openapi::apimachinery::pkg::api::resource::Quantity> =
            amounts.and_then(|mut amounts| amounts.remove("cpu"));
        quantity.expect("an amount").0
    };
    let has = status.resources.expect("resources");
    (cpu(status.allocated_resources), cpu(has.requests))
}

#[test]
fn a_container_is_resized_while_it_runs() {
    let mut fixture = running("NotRequired");
    assert_eq!(fixture.send(allocate("2", 7)), [sizing(0, "1", "2")]);
    assert_eq!(shown(&fixture), ("2".to_owned(), "1".to_owned()));
    let found = conditions(&mut fixture);
    assert_eq!(
        (
            found.len(),
            found[0].type_.as_str(),
            found[0].observed_generation
        ),
        (1, "PodResizeInProgress", Some(7))
    );
    let done = result(&fixture, 0, "2", None);
    assert_eq!(reported(fixture.send_all(done)), ["ResizeCompleted"]);
    assert_eq!(shown(&fixture), ("2".to_owned(), "2".to_owned()));
    assert_eq!(conditions(&mut fixture), []);
    assert_eq!(fixture.later(60), [], "nothing is left to do");
}

#[test]
fn an_unallocated_resize_changes_nothing() {
    let mut fixture = running("NotRequired");
    let pending = |reason, generation| {
        Event::Resize(Verdict::Pending(Pending {
            reason,
            message: "no room".to_owned(),
            generation,
        }))
    };
    assert_eq!(fixture.send(pending(Reason::Deferred, Some(2))), []);
    let mut desired = pod(spec("9", "NotRequired"));
    desired.metadata.generation = Some(2);
    assert_eq!(fixture.send(Event::Updated(Arc::new(desired))), []);
    assert_eq!(shown(&fixture), ("1".to_owned(), "1".to_owned()));
    let first = conditions(&mut fixture).remove(0);
    assert_eq!(
        (
            first.type_.as_str(),
            first.reason.as_deref(),
            first.message.as_deref()
        ),
        ("PodResizePending", Some("Deferred"), Some("no room"))
    );
    fixture.later(5);
    assert_eq!(conditions(&mut fixture), std::slice::from_ref(&first));
    fixture.send(pending(Reason::Infeasible, Some(3)));
    let second = conditions(&mut fixture).remove(0);
    assert_eq!(second.reason.as_deref(), Some("Infeasible"));
    assert_ne!(second.last_transition_time, first.last_transition_time);
    assert_eq!(fixture.send(Event::Resize(Verdict::Settled)), []);
    assert_eq!(conditions(&mut fixture), []);
}

#[test]
fn a_container_restarts_where_its_policy_says_so() {
    let mut fixture = running("RestartContainer");
    let actions = fixture.send_all(allocate("2", 2));
    assert_eq!(reported(actions.clone()), ["Killing"]);
    assert!(actions.contains(&terminate("c-0")), "{actions:?}");
    // The pod cgroup grows before the restart, which happens even after exit code 0.
    let empty = Action::Resize { containers: vec![] };
    assert_eq!(fixture.exit("c", 0, 0), [empty]);
    assert_eq!(fixture.phase(), "Running");
    let grown = Event::Resized(Box::new(Resized {
        present: [].into(),
        group: of_pod(&fixture.machine.pod, None),
        error: None,
    }));
    assert_eq!(fixture.send(grown), [pull("c")]);
    assert_eq!(conditions(&mut fixture).len(), 1, "it is not through yet");
    fixture.run("c", 1);
    assert_eq!(shown(&fixture), ("2".to_owned(), "2".to_owned()));
    assert_eq!(conditions(&mut fixture), []);
    let status = fixture
        .status()
        .container_statuses
        .expect("statuses")
        .remove(0);
    assert_eq!(status.restart_count, 1);
    // The restart for the resize did not count as a failure, so the next restart has no back-off.
    assert_eq!(fixture.exit("c", 1, 1).last(), Some(&pull("c")));
}

#[test]
fn a_failed_resize_is_reported_and_retried() {
    let mut fixture = running("NotRequired");
    fixture.send(allocate("100m", 2));
    let failed = result(&fixture, 0, "1", Some("in use"));
    assert_eq!(reported(fixture.send_all(failed)), ["ResizeError"]);
    let found = conditions(&mut fixture).remove(0);
    assert_eq!(
        (found.reason.as_deref(), found.message.as_deref()),
        (Some("Error"), Some("in use"))
    );
    assert_eq!(shown(&fixture), ("100m".to_owned(), "1".to_owned()));
    assert_eq!(
        fixture.machine.wake_at(fixture.now()),
        Some(Duration::from_secs(10_010))
    );
    assert_eq!(fixture.later(9), []);
    assert_eq!(fixture.later(1), [sizing(0, "1", "100m")]);
    let failed = result(&fixture, 0, "1", Some("in use"));
    assert_eq!(
        reported(fixture.send_all(failed)),
        [""; 0],
        "already reported"
    );
    // A new allocation is applied at once and clears the old error.
    assert_eq!(fixture.send(allocate("2", 3)), [sizing(0, "1", "2")]);
    let found = conditions(&mut fixture).remove(0);
    assert_eq!((found.reason, found.observed_generation), (None, Some(3)));
}

#[test]
fn a_new_allocation_during_a_resize_causes_another_attempt() {
    let mut fixture = running("NotRequired");
    fixture.send(allocate("2", 2));
    assert_eq!(fixture.send(allocate("3", 3)), []);
    let outdated = result(&fixture, 0, "2", Some("late"));
    assert_eq!(fixture.send(outdated), [sizing(0, "2", "3")]);
    assert_eq!(conditions(&mut fixture)[0].reason, None);
}

#[test]
fn what_does_not_run_begins_with_the_new_size() {
    let mut fixture = Fixture::ready(spec("1", "NotRequired"));
    fixture.sandbox();
    // The resize arrives while the container's image is being pulled, so only the pod's cgroup is resized. The
    // container must not start until that is done.
    let empty = Action::Resize { containers: vec![] };
    assert_eq!(fixture.send(allocate("2", 2)), [empty]);
    let image = Event::ImageReady {
        container: "c".to_owned(),
        image: Box::default(),
        pulled: None,
    };
    assert_eq!(fixture.send(image), []);
    let done = Event::Resized(Box::new(Resized {
        present: [].into(),
        group: of_pod(&fixture.machine.pod, None),
        error: None,
    }));
    assert_eq!(fixture.send(done), [pull("c")]);
    fixture.run("c", 0);
    assert_eq!(shown(&fixture), ("2".to_owned(), "2".to_owned()));
}

/// An agent that stopped during a resize leaves unknown cgroup limits and a container of the old size.
#[test]
fn a_restarted_agent_resumes_a_resize() {
    let mut fixture = running("NotRequired");
    fixture.machine.resize.invalidate();
    assert_eq!(fixture.later(1), [Action::Resize { containers: vec![] }]);
    assert_eq!(conditions(&mut fixture), [], "the pod has what it asks for");
    let done = result(&fixture, 0, "500m", None);
    assert_eq!(fixture.send(done), [sizing(0, "500m", "1")]);
    assert_eq!(conditions(&mut fixture).len(), 1);
}

#[test]
fn a_volume_in_memory_is_resized_once_it_is_mounted() {
    let sized = |limit: &str| {
        let volume = json!({"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": limit}});
        json!({"containers": [{"name": "c", "image": "i"}], "volumes": [volume]})
    };
    let allocate = |limit: &str| {
        Event::Resize(Verdict::Allocated {
            allocation: Allocation::of(&pod(sized(limit))),
            generation: Some(2),
        })
    };
    let done = || {
        Event::Resized(Box::new(Resized {
            present: [].into(),
            group: of_pod(&pod(sized("1Mi")), None),
            error: None,
        }))
    };
    let attempt = || [Action::Resize { containers: vec![] }];
    let mut fixture = Fixture::new(sized("1Mi"));
    fixture.send(Event::Tick);
    fixture.sandbox();
    assert_eq!(fixture.send(allocate("2Mi")), []);
    assert_eq!(fixture.send(Event::VolumesReady), attempt());
    // A size that is allocated during an attempt needs another attempt.
    assert_eq!(fixture.send(allocate("3Mi")), []);
    assert_eq!(fixture.send(done()), attempt());
    assert_eq!(conditions(&mut fixture).len(), 1);
    assert_eq!(fixture.send(done()), [pull("c")]);
    assert_eq!(conditions(&mut fixture), []);
}
