//! Which probes run during termination.

use super::*;

/// A running container whose probes have all passed once.
fn probed(fields: &Value) -> Fixture {
    let probe = json!({"exec": {"command": ["x"]}, "failureThreshold": 1, "periodSeconds": 1});
    let mut spec = json!({"containers": [
        {"name": "c", "image": "i", "livenessProbe": probe, "readinessProbe": probe}]});
    if let (Some(spec), Some(fields)) = (spec.as_object_mut(), fields.as_object()) {
        spec.extend(fields.clone());
    }
    let mut fixture = Fixture::ready(spec);
    fixture.sandbox();
    assert_eq!(fixture.run("c", 0).len(), 2);
    for kind in [ProbeKind::Liveness, ProbeKind::Readiness] {
        fixture.send(result(kind, true));
    }
    fixture
}

fn result(kind: ProbeKind, ok: bool) -> Event {
    Event::Probed {
        container: "c".to_owned(),
        attempt: 0,
        kind,
        ok,
        output: String::new(),
    }
}

fn kinds(actions: &[Action]) -> Vec<ProbeKind> {
    let kind = |action: &Action| match action {
        Action::Probe { kind, .. } => Some(*kind),
        _ => None,
    };
    actions.iter().filter_map(kind).collect()
}

fn is_ready(fixture: &Fixture) -> bool {
    fixture.status().container_statuses.expect("statuses")[0].ready
}

#[test]
fn readiness_is_probed_until_the_container_exits() {
    let mut fixture = probed(&json!({}));
    assert_eq!(fixture.delete(30), [terminate("c-0")]);
    assert!(is_ready(&fixture), "it may still serve");
    let wake = fixture.machine.wake_at(fixture.now()).expect("a time");
    assert_eq!(wake, fixture.now().mono + Duration::from_secs(1));
    assert_eq!(kinds(&fixture.later(1)), [ProbeKind::Readiness]);
    fixture.send(result(ProbeKind::Readiness, false));
    assert!(!is_ready(&fixture), "it takes no more");
    // A probe that was in flight when termination began has no effect.
    assert_eq!(fixture.send(result(ProbeKind::Liveness, false)), []);
    assert_eq!(kinds(&fixture.later(1)), [ProbeKind::Readiness]);
}

#[test]
fn a_failed_pod_is_not_probed() {
    let mut fixture = probed(&json!({"activeDeadlineSeconds": 60}));
    assert_eq!(kinds(&fixture.later(60)), []);
    assert_eq!(kinds(&fixture.later(1)), []);
}
