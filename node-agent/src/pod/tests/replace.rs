//! Tests of the pod state machine when the image of a running container changes.

use super::*;

fn spec(image: &str) -> Value {
    json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": image}]})
}

fn running() -> Fixture {
    let mut fixture = Fixture::ready(spec("old"));
    fixture.sandbox();
    fixture.run("c", 0);
    fixture
}

fn change(fixture: &mut Fixture, image: &str) -> Vec<Action> {
    fixture.send(Event::Updated(Arc::new(pod(spec(image)))))
}

fn is_ready(fixture: &Fixture) -> bool {
    let statuses = fixture.status().container_statuses.expect("statuses");
    statuses[0].ready
}

#[test]
fn a_container_stays_ready_right_after_an_image_change() {
    let mut fixture = running();
    assert_eq!(change(&mut fixture, "new"), []);
    assert!(is_ready(&fixture), "whoever changed it looks now");
    let wake = fixture.machine.wake_at(fixture.now()).expect("a time");
    assert!(wake <= fixture.now().mono + Duration::from_secs(1));
    assert_eq!(fixture.later(1), [terminate("c-0")]);
    // The container is restarted whatever its restart policy says, because the agent itself stopped it for the image
    // change.
    assert_eq!(fixture.exit("c", 0, 143), [pull("c")]);
    assert_eq!(fixture.run("c", 1), []);
    assert_eq!(fixture.later(5), [], "it has what is asked for");
}

#[test]
fn a_change_that_is_taken_back_costs_no_restart() {
    let mut fixture = running();
    change(&mut fixture, "new");
    assert_eq!(change(&mut fixture, "old"), []);
    assert_eq!(fixture.later(5), []);
}

#[test]
fn an_image_change_during_a_pull_is_applied() {
    let mut fixture = Fixture::ready(spec("old"));
    assert_eq!(fixture.sandbox(), [pull("c")]);
    assert_eq!(change(&mut fixture, "new"), []);
    fixture.run("c", 0);
    assert_eq!(fixture.later(1), [terminate("c-0")]);
}

#[test]
fn a_default_that_the_api_adds_later_restarts_no_container() {
    let spec = |get: Value| json!({"containers": [{"name": "c", "image": "i", "lifecycle": {"preStop": {"httpGet": get}}}]});
    let mut fixture = Fixture::ready(spec(json!({"port": 80})));
    fixture.sandbox();
    fixture.run("c", 0);
    let defaulted = pod(spec(json!({"port": 80, "protocol": "HTTP1"})));
    assert_eq!(fixture.send(Event::Updated(defaulted.into())), []);
    assert_eq!(fixture.later(5), []);
}
