//! A differential test that gives random HorizontalPodAutoscalers, pods and metrics to upstream's controller
//! (`e2e/tools/oracle/autoscaler`) and to Corten's. After each reconcile, replica count, event reasons and status must
//! be equal, except for the wording of messages.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerStatus as Status;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The number of reconciles of each generated autoscaler. There are several, so that stabilization windows and rate
/// limits have a history.
const STEPS: u64 = 10;

#[derive(Debug, PartialEq, Deserialize)]
struct Outcome {
    replicas: i32,
    status: Status,
    events: Vec<String>,
}

#[test]
#[ignore = "needs upstream's Go packages: make e2e SUITE=upstream"]
fn decisions_match_upstream() {
    let setting = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let seed = setting("CORTEN_ORACLE_SEED").unwrap_or(1);
    let count = setting("CORTEN_ORACLE_COUNT").unwrap_or(100_000);
    let mut oracle = Command::new("oracle-autoscaler");
    let mut oracle = oracle
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut responses = BufReader::new(oracle.stdout.take().unwrap()).lines();
    let mut reasons = BTreeMap::<String, u32>::new();
    for number in 0..count / STEPS {
        let (case, ours) = Generator(StdRng::seed_from_u64((seed << 32) + number)).run();
        oracle
            .stdin
            .as_ref()
            .unwrap()
            .write_all(format!("{case}\n").as_bytes())
            .unwrap();
        let theirs: Vec<Outcome> =
            serde_json::from_str(&responses.next().unwrap().unwrap()).unwrap();
        assert_eq!(ours.len(), theirs.len());
        for (step, (mut ours, mut theirs)) in ours.into_iter().zip(theirs).enumerate() {
            for condition in ours
                .status
                .conditions
                .iter_mut()
                .chain(&mut theirs.status.conditions)
                .flatten()
            {
                condition.message = None;
            }
            assert_eq!(ours, theirs, "step {step} of case {number}: {case}");
            for condition in ours.status.conditions.into_iter().flatten() {
                *reasons.entry(condition.reason.unwrap()).or_default() += 1;
            }
        }
    }
    drop(oracle.stdin.take());
    assert!(oracle.wait().unwrap().success());
    eprintln!("{count} reconciles are equal; conditions: {reasons:?}");
}

/// Generates random test cases for autoscalers. It often picks round numbers, so that ratios and ages land exactly on
/// limits.
struct Generator(StdRng);

impl Generator {
    /// Generates one random test case and runs Corten's autoscaler on it. Returns the case as input for upstream's
    /// controller, and Corten's outcome of each reconcile.
    fn run(&mut self) -> (Value, Vec<Outcome>) {
        let metrics: Vec<Value> = (0..self.pick(&[1, 1, 1, 2, 3]))
            .map(|_| self.metric())
            .collect();
        let needs_pods = |it: &Value| it["type"] != "Object" && it["type"] != "External";
        let lowest = i32::from(metrics.iter().all(needs_pods));
        let mut spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
            "minReplicas": self.pick(&[lowest, lowest, lowest, 1, 2, 3]), "maxReplicas": self.pick(&[3, 8, 20, 100]), "metrics": metrics});
        if self.chance(65) {
            spec["behavior"] =
                json!({"scaleUp": self.rules(Some(0)), "scaleDown": self.rules(None)});
        }
        let count = self.pick(&[0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 7]);
        let pods: Vec<Value> = pods(count).into_iter().map(|pod| self.vary(pod)).collect();
        let mut simulation = Simulation::new(&spec, &pods, count.max(1) as i32);
        simulation.hpa.metadata.generation = Some(1);
        let mut steps = Vec::new();
        let mut outcomes = Vec::new();
        let mut second = 0;
        for _ in 0..STEPS {
            if self.chance(8) {
                simulation.replicas = self.0.random_range(0..12);
            }
            let readings: Value = metrics
                .iter()
                .map(|metric| self.reading(metric, count, second))
                .collect();
            let observed = (simulation.replicas + self.pick(&[0, 0, 0, 1, -1])).max(0);
            let mut step = json!({"second": second, "replicas": simulation.replicas, "observed": observed, "refused": self.chance(3)});
            step["readings"] = readings;
            let Decision { status, events, .. } = simulation.step(&step);
            let events = events.into_iter().map(|(_, reason, _)| reason).collect();
            outcomes.push(Outcome {
                replicas: simulation.replicas,
                status,
                events,
            });
            steps.push(step);
            second += self.pick(&[1, 15, 15, 15, 16, 30, 60, 150, 300]);
        }
        (
            Value::from_iter([
                ("spec", spec),
                ("pods", pods.into()),
                ("steps", steps.into()),
            ]),
            outcomes,
        )
    }

    fn metric(&mut self) -> Value {
        let amount = self.pick(&["100m", "500m", "1"]);
        let average = json!({"type": "AverageValue", "averageValue": amount});
        let value = json!({"type": "Value", "value": amount});
        let percent = json!({"type": "Utilization", "averageUtilization": self.pick(&[20, 50, 80, 100, 150])});
        let of_resource = self.pick(&[&percent, &percent, &average]);
        let of_total = self.pick(&[&value, &average]);
        let name = self.pick(&["cpu", "cpu", "memory"]);
        let metric = json!({"name": "m"});
        match self.0.random_range(0..7) {
            0 => json!({"type": "Pods", "pods": {"metric": metric, "target": average}}),
            1 => json!({"type": "External", "external": {"metric": metric, "target": of_total}}),
            2 => json!({"type": "Object", "object": {"metric": metric, "target": of_total,
                "describedObject": {"kind": "Service", "name": "s"}}}),
            3 => {
                json!({"type": "ContainerResource", "containerResource": {"name": name, "target": of_resource,
                "container": self.pick(&["c", "c", "c", "side"])}})
            }
            _ => json!({"type": "Resource", "resource": {"name": name, "target": of_resource}}),
        }
    }

    fn rules(&mut self, default_window: Option<i32>) -> Value {
        let policy = |this: &mut Self| {
            let (kind, value) = this.pick(&[
                ("Pods", 1),
                ("Pods", 4),
                ("Percent", 10),
                ("Percent", 70),
                ("Percent", 200),
            ]);
            json!({"type": kind, "value": value, "periodSeconds": this.pick(&[15, 30, 60, 600])})
        };
        let policies: Value = (0..self.pick(&[1, 2])).map(|_| policy(self)).collect();
        json!({
            "stabilizationWindowSeconds": self.pick(&[default_window, Some(0), Some(0), Some(30), Some(60)]),
            "selectPolicy": self.pick(&["Max", "Max", "Max", "Min", "Min", "Min", "Disabled"]),
            "tolerance": self.pick(&[None, None, Some("0"), Some("50m"), Some("350m"), Some("700m")]),
            "policies": policies,
        })
    }

    fn vary(&mut self, mut pod: Value) -> Value {
        pod["spec"]["containers"][0]["resources"] = self.requests();
        if self.chance(25) {
            let policy = self.pick(&[Some("Always"), Some("Always"), None]);
            pod["spec"]["initContainers"] =
                json!([{"name": "side", "restartPolicy": policy, "resources": self.requests()}]);
        }
        if self.chance(5) {
            pod["spec"]["resources"] = self.requests();
        }
        if self.chance(5) {
            pod["metadata"]["deletionTimestamp"] = json!(at(0));
        }
        if self.chance(15) {
            pod["status"]["phase"] = self
                .pick(&["Pending", "Pending", "Failed", "Succeeded"])
                .into();
        }
        if self.chance(35) {
            let started = self.pick(&[-3600, -300, -270, -45, 0]);
            pod["status"]["startTime"] = json!(self.chance(95).then_some(at(started)));
            pod["status"]["conditions"][0] = json!({"type": if self.chance(95) { "Ready" } else { "Initialized" },
                "status": self.pick(&["True", "True", "False", "False", "Unknown"]),
                "lastTransitionTime": at(started + self.pick(&[0, 29, 30, 45]))});
        }
        pod
    }

    fn requests(&mut self) -> Value {
        let amount = self.pick(&["1", "1", "1", "250m", "333m"]);
        if self.chance(2) {
            json!({"requests": {self.pick(&["cpu", "memory"]): self.pick(&[amount, "0"])}})
        } else {
            json!({"requests": {"cpu": amount, "memory": amount}})
        }
    }

    fn reading(&mut self, metric: &Value, pods: usize, second: i64) -> Value {
        let kind = metric["type"].as_str().unwrap();
        let count = match kind {
            _ if self.chance(4) => 0,
            "Object" => 1,
            "External" => self.pick(&[1, 2, 3]),
            // Sometimes generate one sample more than there are pods, to simulate a metric for a pod that is not in the
            // cache.
            _ => pods + usize::from(self.chance(5)),
        };
        let level = self.0.random_range(0..=24) * self.pick(&[5, 25, 50, 50, 200]);
        let spread = self.pick(&[0, 0, 7, 300]);
        let item = |n| {
            let pod = json!({"name": format!("p{n}")});
            let value = format!("{}m", level + self.0.random_range(0..=spread));
            if self.chance(8) {
                return None;
            }
            if !kind.ends_with("Resource") {
                return Some(json!({"describedObject": pod, "value": value}));
            }
            let mut containers =
                vec![json!({"name": "c", "usage": {"cpu": value, "memory": value}})];
            if self.chance(15) {
                containers.push(json!({"name": "side", "usage": {"cpu": "20000001n"}}));
            }
            let window = self.pick(&["15s", "1m0s"]);
            Some(
                json!({"metadata": pod, "timestamp": at(second), "window": window, "containers": containers}),
            )
        };
        (0..count).filter_map(item).collect()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())]
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.0.random_ratio(percent, 100)
    }
}
