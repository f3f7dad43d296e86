//! Tests of the order of `preStop` hooks and stop signals when a pod terminates. The expected values are those of
//! kubelet 1.37.2.

use super::*;

fn hook_done(name: &str) -> Event {
    Event::PreStopDone {
        container: name.to_owned(),
        attempt: 0,
        failed: false,
    }
}

#[test]
fn a_sidecar_runs_its_hook_at_once_and_gets_its_signal_last() {
    let hook = json!({"preStop": {"exec": {"command": ["x"]}}});
    let sidecar = json!({"name": "side", "restartPolicy": "Always", "lifecycle": hook});
    let mut fixture =
        Fixture::ready(json!({"initContainers": [sidecar], "containers": [{"name": "c"}]}));
    fixture.sandbox();
    fixture.run("side", 0);
    fixture.run("c", 0);
    let actions = fixture.delete(30);
    assert!(matches!(&actions[0], Action::PreStop { container, .. } if container == "side"));
    assert_eq!(actions[1..], [terminate("c-0")]);
    assert_eq!(fixture.send(hook_done("side")), []);
    assert_eq!(fixture.exit("c", 0, 0), [terminate("side-0")]);
}

#[test]
fn a_grace_period_of_zero_still_has_the_hook_and_the_stop_signal() {
    let hook = json!({"preStop": {"exec": {"command": ["x"]}}});
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c", "lifecycle": hook}]}));
    fixture.sandbox();
    fixture.run("c", 0);
    assert!(matches!(fixture.delete(0)[..], [Action::PreStop { .. }]));
    assert_eq!(fixture.send(hook_done("c")), [terminate("c-0")]);
    assert_eq!(fixture.later(1), []);
    assert_eq!(fixture.later(1), [kill("c-0")]);
}

#[test]
fn a_container_that_outlives_sigkill_is_named_in_an_event() {
    let mut fixture = Fixture::ready(json!({"containers": [{"name": "c"}]}));
    fixture.sandbox();
    fixture.run("c", 0);
    fixture.delete(1);
    let mut reported = Vec::new();
    for second in 1..=70 {
        fixture.seconds += 1;
        for action in fixture.send_all(Event::Tick) {
            if let Action::Report {
                reason, message, ..
            } = action
            {
                assert_eq!(reason, "FailedKillPod");
                assert!(message.starts_with("container \"c\" has not exited after SIGKILL"));
                reported.push(second);
            }
        }
    }
    // The first SIGKILL is sent 2 s after SIGTERM.
    assert_eq!(reported, [32, 62]);
}

#[test]
fn the_status_names_the_stop_signal_of_a_container_that_has_started() {
    for (lifecycle, expected) in [
        (json!({}), "SIGTERM"),
        (json!({"stopSignal": "SIGIOT"}), "SIGIOT"),
    ] {
        let mut fixture =
            Fixture::ready(json!({"containers": [{"name": "c", "lifecycle": lifecycle}]}));
        let shown = |fixture: &Fixture| {
            let mut statuses = fixture.status().container_statuses.expect("statuses");
            statuses.remove(0).stop_signal
        };
        fixture.sandbox();
        assert_eq!(shown(&fixture), None);
        fixture.run("c", 0);
        assert_eq!(shown(&fixture).as_deref(), Some(expected));
    }
}
