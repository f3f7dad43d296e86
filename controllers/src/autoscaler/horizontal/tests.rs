//! Tests of the HorizontalPodAutoscaler's decisions over a sequence of reconciles, without an API server.

mod oracle;

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::Value;

use super::*;

/// The time `seconds` after the test's first reconcile. That reconcile is at the time at which Go's test clock starts.
fn at(seconds: i64) -> Timestamp {
    Timestamp::constant(946_684_800, 0) + SignedDuration::from_secs(seconds)
}

/// A HorizontalPodAutoscaler with the pods and replica count of its target, which a test reconciles step by step.
struct Simulation {
    hpa: Hpa,
    pods: Vec<Arc<Pod>>,
    replicas: i32,
    history: History,
}

impl Simulation {
    fn new(spec: &Value, pods: &[Value], replicas: i32) -> Self {
        Self {
            hpa: Hpa {
                spec: Deserialize::deserialize(spec).unwrap(),
                ..Hpa::default()
            },
            pods: pods
                .iter()
                .map(|pod| Arc::new(Pod::deserialize(pod).unwrap()))
                .collect(),
            replicas,
            history: History::default(),
        }
    }

    /// Reconciles once. The JSON `step` has the time in `second`, the `observed` replicas, `readings` with the items of
    /// each metric, and `refused` if the write of the scale is to fail.
    fn step(&mut self, step: &Value) -> Decision {
        let reading = |items: &Value| match items.get(0) {
            None => Err("no metrics".to_owned()),
            Some(_) => Ok(Reading {
                pods: Deserialize::deserialize(items).unwrap_or_default(),
                values: Deserialize::deserialize(items).unwrap_or_default(),
            }),
        };
        let observed = i32::deserialize(&step["observed"]).unwrap_or(self.replicas);
        let mut observation = Observation {
            workload: Workload {
                replicas: self.replicas,
                observed,
                ..Workload::default()
            },
            pods: Ok(self.pods.clone()),
            evaluations: Vec::new(),
        };
        let mut decision = Decision::new(&self.hpa, at(step["second"].as_i64().unwrap()));
        let metrics = decision.metrics().iter();
        for (metric, items) in metrics.zip(step["readings"].as_array().unwrap()) {
            decision.observe(&mut observation, metric, reading(items));
        }
        if let Some(rescale) = decision.decide(&observation, &mut self.history) {
            let error = (step["refused"] == true).then(String::new);
            self.replicas = if error.is_none() {
                rescale.to
            } else {
                self.replicas
            };
            decision.rescaled(&rescale, error, &mut self.history);
        }
        self.hpa.status = Some(decision.status.clone());
        decision
    }

    /// Reconciles once with `usage` as the millicores of the first pods, and returns the resulting replica count.
    fn size_after(&mut self, second: i64, usage: &[i64]) -> i32 {
        let item = |(n, used): (usize, &i64)| {
            let containers = json!([{"name": "c", "usage": {"cpu": format!("{used}m")}}]);
            json!({"metadata": {"name": format!("p{n}")}, "timestamp": at(second), "window": "12.5s", "containers": containers})
        };
        let items: Value = usage.iter().enumerate().map(item).collect();
        self.step(&json!({"second": second, "readings": [items]}));
        self.replicas
    }
}

/// Pods that request one core and have been ready for an hour.
fn pods(count: usize) -> Vec<Value> {
    let pod = |n| {
        json!({
            "metadata": {"name": format!("p{n}")},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
            "status": {"phase": "Running", "startTime": at(-3600),
                "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": at(-3600)}]},
        })
    };
    (0..count).map(pod).collect()
}

/// An autoscaler that aims at 50 % CPU.
fn on_cpu(behavior: Option<Value>, pods: &[Value], replicas: i32) -> Simulation {
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"averageUtilization": 50}}});
    let spec = json!({"maxReplicas": 20, "metrics": [metric], "behavior": behavior});
    Simulation::new(&spec, pods, replicas)
}

#[test]
fn utilization_is_cut_to_whole_percents_before_the_tolerance_applies() {
    assert_eq!(on_cpu(None, &pods(10), 10).size_after(0, &[559; 10]), 10);
    assert_eq!(on_cpu(None, &pods(10), 10).size_after(0, &[560; 10]), 12);
}

#[test]
fn a_pod_level_request_counts_without_overhead_and_only_for_its_own_resource() {
    // The pod uses two cores, and its container requests one.
    for (requests, expected) in [(json!({"cpu": "2"}), 2), (json!({"memory": "1Gi"}), 4)] {
        let mut pods = pods(1);
        pods[0]["spec"]["resources"] = json!({"requests": requests});
        pods[0]["spec"]["overhead"] = json!({"cpu": "2"});
        assert_eq!(on_cpu(None, &pods, 1).size_after(0, &[2000]), expected);
    }
}

#[test]
fn the_sample_of_a_pod_that_has_succeeded_is_ignored() {
    let mut pods = pods(2);
    pods[1]["status"]["phase"] = json!("Succeeded");
    assert_eq!(on_cpu(None, &pods, 1).size_after(0, &[500, 1500]), 1);
}

#[test]
fn without_behavior_the_size_doubles_and_stays_for_five_minutes() {
    let mut simulation = on_cpu(None, &pods(1), 1);
    let steps = [
        (0, 50_000),
        (15, 50_000),
        (30, 50_000),
        (45, 50_000),
        (340, 1),
        (350, 1),
    ];
    assert_eq!(
        steps.map(|(second, used)| simulation.size_after(second, &[used])),
        [4, 8, 16, 20, 20, 1]
    );
}

#[test]
fn a_policy_counts_from_the_size_at_the_start_of_its_period() {
    let behavior =
        json!({"scaleUp": {"policies": [{"type": "Pods", "value": 3, "periodSeconds": 60}]}});
    let mut simulation = on_cpu(Some(behavior), &pods(1), 1);
    let steps = [(0, 1000), (15, 9000), (30, 9000), (61, 9000)];
    assert_eq!(
        steps.map(|(second, used)| simulation.size_after(second, &[used])),
        [2, 4, 4, 5]
    );
}

#[test]
fn starting_pods_of_a_rolling_update_cause_no_scale_up() {
    let mut pods = pods(4);
    assert_eq!(
        on_cpu(None, &pods, 4).size_after(0, &[800, 800, 3000, 3000]),
        8
    );
    for pod in &mut pods[2..] {
        pod["status"]["startTime"] = json!(at(-10));
        pod["status"]["conditions"][0]["lastTransitionTime"] = json!(at(-5));
    }
    assert_eq!(
        on_cpu(None, &pods, 4).size_after(0, &[800, 800, 3000, 3000]),
        4
    );
}

#[test]
fn pods_of_a_silent_node_count_as_busy_before_a_scale_down() {
    let behavior = json!({"scaleDown": {"stabilizationWindowSeconds": 0}});
    let size = |usage: &[i64]| on_cpu(Some(behavior.clone()), &pods(4), 4).size_after(0, usage);
    assert_eq!([size(&[100; 4]), size(&[100; 2]), size(&[])], [1, 4, 4]);
}

#[test]
fn during_a_resize_the_actual_request_counts() {
    let mut pods = pods(1);
    pods[0]["status"]["containerStatuses"] =
        json!([{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]);
    assert_eq!(on_cpu(None, &pods, 1).size_after(0, &[500]), 2);
}

/// An autoscaler that wants one pod for each item of a queue, and may have none.
fn on_queue(replicas: i32) -> Simulation {
    let source = json!({"metric": {"name": "queue"}, "target": {"averageValue": "1"}});
    let spec = json!({"minReplicas": 0, "maxReplicas": 20, "metrics": [{"type": "External", "external": source}]});
    Simulation::new(&spec, &[], replicas)
}

fn size_for_queue(simulation: &mut Simulation, second: i64, length: &str) -> i32 {
    simulation.step(&json!({"second": second, "readings": [[{"value": length}]]}));
    simulation.replicas
}

#[test]
fn a_target_leaves_zero_only_if_the_autoscaler_put_it_there() {
    assert_eq!(size_for_queue(&mut on_queue(0), 0, "3"), 0);
    let mut simulation = on_queue(1);
    let steps = [(0, "0"), (301, "0"), (316, "0"), (331, "3")];
    assert_eq!(
        steps.map(|(second, length)| size_for_queue(&mut simulation, second, length)),
        [1, 0, 0, 3]
    );
    simulation.replicas = 0;
    assert_eq!(size_for_queue(&mut simulation, 346, "3"), 0);
}

#[test]
fn a_raised_minimum_overrides_the_rate_limit_at_zero() {
    for length in ["0", "15"] {
        let mut simulation = on_queue(1);
        assert_eq!(
            [0, 301].map(|second| size_for_queue(&mut simulation, second, "0")),
            [1, 0]
        );
        simulation.hpa.spec.min_replicas = Some(9);
        assert_eq!(size_for_queue(&mut simulation, 316, length), 9);
    }
}

#[test]
fn metrics_beyond_the_limit_are_not_read_and_prevent_a_scale_down() {
    let mut simulation = on_queue(2);
    let metrics = simulation.hpa.spec.metrics.as_mut().unwrap();
    *metrics = vec![metrics[0].clone(); decision::METRICS_MAX + 1];
    for (second, length, size) in [(0, "1", 2), (301, "1", 2), (316, "3", 3)] {
        let mut readings = vec![json!([{"value": length}]); decision::METRICS_MAX];
        readings.push(json!([{"value": "4"}]));
        let decision = simulation.step(&json!({"second": second, "readings": readings}));
        assert_eq!(simulation.replicas, size);
        assert_eq!(decision.events[0].1, "TooManyMetrics");
    }
}

#[test]
fn messages_of_errors_and_conditions_are_limited() {
    use corten_client::message::BYTES_MAX;

    let long = "x".repeat(2 * BYTES_MAX);
    assert!(message_of(corten_client::Error::timeout(&long)).len() <= BYTES_MAX);
    let mut decision = Decision::new(&Hpa::default(), at(0));
    decision.no_scale(&long);
    let conditions = decision.status.conditions.unwrap();
    assert!(conditions[0].message.as_ref().unwrap().len() <= BYTES_MAX);
}

#[test]
fn the_stabilization_window_ends_on_time_after_the_clock_is_set_back() {
    let spec = Hpa::default().spec;
    let mut history = History::default();
    history.begin(10, at(7200));
    let sizes = [0, 299, 301].map(|second| {
        history.begin(10, at(second));
        history.stabilize(&spec, 10, 2, at(second))
    });
    assert_eq!(sizes, [10, 10, 2]);
}

#[test]
fn the_usage_of_a_pod_that_is_dated_in_the_future_counts() {
    let mut simulation = on_cpu(None, &pods(2), 2);
    assert_eq!(simulation.size_after(-3 * 3600, &[1000, 1000]), 4);
}
