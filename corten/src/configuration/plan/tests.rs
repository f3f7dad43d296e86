//! Runs whole changes against hosts that pass, fail, stay silent or lie.

use super::super::state::Outcome;
use super::*;

/// How a simulated host answers a step.
#[derive(Clone, Copy, PartialEq)]
enum Answer {
    Passes,
    Fails,
    Nothing,
    /// The host begins its step and never finishes it.
    Hangs,
    /// The host reports that it passed, and goes on reporting its old settings.
    Lies,
}

/// Runs a change from the revision `old` to `new` to its end. Hosts whose names begin with `s` are servers. Returns the
/// final status, and the steps as `revision:host,host`.
fn run(answers: &[(&str, Answer)]) -> (Status, Vec<String>) {
    let mut hosts = Vec::new();
    for (name, _) in answers {
        let mut host = Host {
            name: (*name).to_owned(),
            is_server: name.starts_with('s'),
            is_ready: true,
            ..Host::default()
        };
        host.report.digest = "old".to_owned();
        host.report.follows_cluster = true;
        hosts.push(host);
    }
    let mut status = Status {
        current: "old".to_owned(),
        change: Some(Change {
            to: "new".to_owned(),
            ready_timeout: Duration::from_secs(90),
            ..Change::default()
        }),
        ..Status::default()
    };
    let mut steps = Vec::new();
    while let Some(change) = &status.change {
        let wanted = status.wanted();
        if let Some(step) = &change.step {
            steps.push(format!("{wanted}:{}", step.hosts.join(",")));
            for (host, (_, answer)) in hosts.iter_mut().zip(answers) {
                if step.hosts.contains(&host.name) {
                    respond(host, *answer, step, wanted);
                }
            }
        }
        for host in &mut hosts {
            host.is_behind = host.report.digest != wanted;
        }
        let view = View {
            status: &status,
            hosts: &hosts,
            unchanged: Duration::from_secs(3600),
            step_id: &steps.len().to_string(),
        };
        status = plan(&view).expect("every wait ends");
        assert!(steps.len() <= 2 * hosts.len(), "{steps:?}");
    }
    (status, steps)
}

fn respond(host: &mut Host, answer: Answer, step: &Step, wanted: &str) {
    if answer == Answer::Nothing {
        return;
    }
    host.report.accepted = Some(step.id.clone());
    if answer == Answer::Passes {
        host.report.digest = wanted.to_owned();
    }
    if answer != Answer::Hangs {
        host.report.outcome = Some(Outcome {
            step: step.id.clone(),
            error: (answer == Answer::Fails).then(|| "proxy exits".to_owned()),
        });
    }
}

#[test]
fn servers_go_one_at_a_time_and_then_one_worker_before_the_batches() {
    let workers = Vec::from_iter((10..28).map(|number| format!("a{number}")));
    let names = workers.iter().map(String::as_str).chain(["s2", "s1"]);
    let (status, steps) = run(&Vec::from_iter(names.map(|name| (name, Answer::Passes))));
    assert_eq!(steps[..4], ["new:s1", "new:s2", "new:a10", "new:a11,a12"]);
    assert_eq!(steps.last().unwrap(), "new:a27");
    assert_eq!(status.current, "new");
}

#[test]
fn a_failure_takes_the_change_back_on_the_hosts_that_have_it() {
    let (status, steps) = run(&[
        ("s1", Answer::Passes),
        ("w1", Answer::Passes),
        ("w2", Answer::Fails),
        ("w3", Answer::Passes),
    ]);
    assert_eq!(steps, ["new:s1", "new:w1", "new:w2", "old:s1", "old:w1"]);
    assert_eq!(status.current, "old");
    assert_eq!(status.last.unwrap().failure.unwrap(), "on w2, proxy exits");
}

#[test]
fn a_silent_server_stops_a_change_and_a_silent_worker_does_not() {
    for silence in [Answer::Nothing, Answer::Hangs] {
        let (status, steps) = run(&[("s1", Answer::Passes), ("s2", silence)]);
        assert_eq!(steps, ["new:s1", "new:s2", "old:s1"]);
        assert!(
            status
                .last
                .unwrap()
                .failure
                .unwrap()
                .contains("--without s2")
        );
        let (status, steps) = run(&[("w1", silence), ("w2", Answer::Passes)]);
        assert_eq!(steps, ["new:w1", "new:w2"]);
        assert_eq!(status.current, "new");
        assert_eq!(status.last.unwrap().missed, 1);
    }
}

#[test]
fn a_worker_that_lies_cannot_make_a_step_repeat() {
    let (status, steps) = run(&[("w1", Answer::Lies), ("w2", Answer::Passes)]);
    assert_eq!(steps, ["new:w1", "new:w2"]);
    assert_eq!(status.current, "new");
}

#[test]
fn a_host_that_has_begun_its_step_gets_more_time_than_one_that_has_not() {
    let step = Step {
        id: "1".to_owned(),
        hosts: Vec::new(),
    };
    let is_running = |host: &Host, seconds| {
        let elapsed = Duration::from_secs(seconds);
        let found = progress(host, &step, elapsed, Duration::from_secs(90));
        matches!(found, Progress::Running)
    };
    let mut host = Host::default();
    assert!(is_running(&host, 29) && !is_running(&host, 30));
    host.report.accepted = Some(step.id.clone());
    assert!(is_running(&host, 269) && !is_running(&host, 270));
    host.is_ready = true;
    assert!(is_running(&host, 1259) && !is_running(&host, 1260));
}
