//! Tests resource metrics, autoscalers and fenced failover. The scenarios share a lab: the failover scenario loses h2,
//! while all others use h1.

mod adapter;
mod failover;
mod horizontal;
mod metrics;
mod vertical;

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::Cluster;
use corten_e2e::image::web;
use corten_e2e::wait::until;
use serde_json::{Value, json};

const IMAGE: &str = "registry.test/web:1";

#[test]
#[ignore = "takes minutes: make e2e SUITE=scale"]
fn pods_are_measured_scaled_and_failed_over() {
    let cluster = &start("scale", 1, 2);
    let _adapter = adapter::start(cluster).unwrap();
    let scenarios = [
        metrics::run,
        horizontal::run,
        adapter::run,
        vertical::run,
        failover::run,
    ];
    std::thread::scope(|scope| {
        for scenario in scenarios {
            scope.spawn(move || scenario(cluster).unwrap_or_else(|error| panic!("{error:#}")));
        }
    });
    adapter::replaces_the_built_in_metrics(cluster).unwrap();
}

fn start(name: &str, members: u8, nodes: u8) -> Cluster {
    let cluster = Cluster::start(name, members, nodes).expect("a cluster");
    cluster.push(&web("1"), "web:1").expect("an image");
    cluster
}

/// Retries `check` until it succeeds.
fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    until(what, Duration::from_secs(120), || {
        check().map_err(|error| {
            // Poll slowly, because several scenarios poll at once and each kubectl costs CPU time.
            std::thread::sleep(Duration::from_secs(1));
            format!("{error:#}")
        })
    })
}

/// Runs kubectl with the arguments in `line`, which is split at spaces.
fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.kubectl(&line.split(' ').collect::<Vec<_>>())
}

/// Waits until kubectl's output contains `text`, and returns the output.
fn shows(cluster: &Cluster, line: &str, text: &str) -> Result<String> {
    eventually(&format!("{line} shows {text}"), || {
        let output = kubectl(cluster, line)?;
        ensure!(output.contains(text), "{output}");
        Ok(output)
    })
}

/// A Deployment of one pod on h1 that requests 5m CPU and uses its limit of 30m.
fn busy(name: &str) -> Value {
    let resources = json!({"requests": {"cpu": "5m"}, "limits": {"cpu": "30m"}});
    let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", "while :; do :; done"], "resources": resources});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {
            "nodeName": "h1", "terminationGracePeriodSeconds": 1, "containers": [container]}},
    }})
}
