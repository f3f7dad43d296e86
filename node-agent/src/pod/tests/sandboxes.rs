//! Tests of a pod whose gVisor sandbox dies.

use serde_json::json;

use super::*;

/// A running pod with the containers `a` and `b`.
fn running(restart_policy: &str) -> Fixture {
    let containers = ["a", "b"].map(|name| json!({"name": name, "image": "x"}));
    let spec = json!({"restartPolicy": restart_policy, "containers": containers});
    let mut fixture = Fixture::ready(spec);
    fixture.sandbox();
    fixture.run("a", 0);
    fixture.run("b", 0);
    fixture
}

/// Kills the sandbox, and returns the actions that follow the exit of its last container.
fn kill_sandbox(fixture: &mut Fixture, attempt: u32) -> Vec<Action> {
    let cause = "it ran out of memory".to_owned();
    assert_eq!(fixture.send(Event::SandboxDied { cause }), []);
    assert_eq!(fixture.exit("a", attempt, 137), []);
    fixture.exit("b", attempt, 137)
}

#[test]
fn a_dead_sandbox_is_replaced_after_its_last_exit_and_with_a_back_off() {
    let mut fixture = running("Always");
    assert_eq!(kill_sandbox(&mut fixture, 0), [Action::CreateSandbox]);
    fixture.sandbox();
    fixture.run("a", 1);
    fixture.run("b", 1);
    assert_eq!(kill_sandbox(&mut fixture, 1), []);
    assert_eq!(fixture.later(10), [Action::CreateSandbox]);
}

#[test]
fn a_pod_that_never_restarts_fails_with_its_sandbox() {
    let mut fixture = running("Never");
    let teardown = [Action::RemoveSandbox, Action::TeardownVolumes];
    assert_eq!(kill_sandbox(&mut fixture, 0), teardown);
    fixture.send(Event::SandboxGone { error: None });
    assert_eq!(fixture.phase(), "Failed");
}
