//! Which container exits cause a restart.

use serde_json::{Value, json};

use super::*;

/// A pod that never restarts by itself, with one container whose fields these are.
fn never(fields: &Value) -> Fixture {
    let mut container = json!({"name": "c", "image": "x"});
    if let (Some(container), Some(fields)) = (container.as_object_mut(), fields.as_object()) {
        container.extend(fields.clone());
    }
    let mut fixture = Fixture::ready(json!({"restartPolicy": "Never", "containers": [container]}));
    fixture.sandbox();
    fixture.run("c", 0);
    fixture
}

#[test]
fn rules_for_exit_codes_come_before_policies() {
    let rule = |operator, codes: &[i32]| json!({"action": "Restart", "exitCodes": {"operator": operator, "values": codes}});
    let table = [
        ("Never", json!([rule("In", &[42, 43])]), 43, true),
        ("Never", json!([rule("In", &[42, 43])]), 1, false),
        ("Never", json!([rule("In", &[0])]), 0, true),
        ("Never", json!([rule("NotIn", &[1])]), 2, true),
        ("Never", json!([rule("NotIn", &[1])]), 1, false),
        (
            "Never",
            json!([rule("In", &[1]), rule("In", &[2])]),
            2,
            true,
        ),
        ("OnFailure", json!([rule("In", &[42])]), 0, false),
        ("OnFailure", json!([rule("In", &[42])]), 1, true),
        ("Always", json!([]), 0, true),
    ];
    for (policy, rules, code, again) in table {
        let mut fixture = never(&json!({"restartPolicy": policy, "restartPolicyRules": rules}));
        // The first restart waits for nothing.
        let then = fixture.exit("c", 0, code);
        let pulls = [Action::PullImage {
            container: "c".to_owned(),
        }];
        assert_eq!(then == pulls, again, "{policy} {rules} {code}: {then:?}");
        let phase = fixture.phase();
        assert_eq!(
            phase == "Running",
            again,
            "{policy} {rules} {code}: {phase}"
        );
    }
}

#[test]
fn a_container_stopped_by_a_probe_restarts_even_after_exit_code_0() {
    for (policy, again) in [("OnFailure", true), ("Never", false)] {
        let mut fixture = never(&json!({
            "restartPolicy": policy,
            "livenessProbe": {"exec": {"command": ["x"]}, "failureThreshold": 1},
        }));
        fixture.later(10);
        let reported = fixture.send_all(Event::Probed {
            container: "c".to_owned(),
            attempt: 0,
            kind: ProbeKind::Liveness,
            ok: false,
            output: "no".to_owned(),
        });
        let killing = reported.iter().find_map(|action| match action {
            Action::Report {
                reason, message, ..
            } if reason == "Killing" => Some(message.as_str()),
            _ => None,
        });
        let killing = killing.expect("an event");
        assert_eq!(killing.ends_with("will be restarted"), again, "{killing}");
        fixture.exit("c", 0, 0);
        fixture.later(11);
        let phase = if again { "Running" } else { "Succeeded" };
        assert_eq!(fixture.phase(), phase, "{policy}");
    }
}
