//! Pod behaviour on a real node with kubectl: configuration, failures, probes, debugging and termination.

mod debug;
mod environment;
mod failing;
mod probes;
mod security;
mod stopping;
mod volumes;

use std::time::Duration;

use anyhow::Result;
use corten_e2e::cluster::Cluster;
use corten_e2e::image::{tools, web};
use corten_e2e::wait::has;
use corten_e2e::wait::until;
use serde_json::Value;

/// Timeout for anything that needs an image pull, a container start or a sync of the agent.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn pods_behave_as_guides_say() {
    let cluster = Cluster::start("pods", 1, 1).expect("cluster");
    cluster.push(&web("1"), "web:1").expect("image");
    cluster.push(&tools("1"), "tools:1").expect("image");
    let steps: [fn(&Cluster) -> Result<()>; 8] = [
        failing::run,
        probes::run,
        stopping::run,
        environment::run,
        volumes::run,
        security::run,
        debug::run,
        an_ignored_bandwidth_limit_is_reported,
    ];
    for run in steps {
        run(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
    }
}

fn an_ignored_bandwidth_limit_is_reported(cluster: &Cluster) -> Result<()> {
    let annotation = "--annotations=kubernetes.io/egress-bandwidth=1M";
    cluster.kubectl(&["run", "slow", "--image=registry.test/web:1", annotation])?;
    let expected = ["BandwidthNotLimited", "egress-bandwidth"];
    cluster.shows(&["events", "--for=pod/slow"], &expected)
}

/// Creates the objects in `manifest` with kubectl. Fails with kubectl's error.
fn create(cluster: &Cluster, manifest: &str) -> Result<()> {
    cluster
        .kubectl_with(&["create", "-f", "-"], manifest)
        .map(drop)
}

/// The status of a pod's first app container.
fn container(cluster: &Cluster, pod: &str) -> Result<Value> {
    Ok(cluster.get("pod", pod)?["status"]["containerStatuses"][0].clone())
}

/// Waits until the first container's status is as wanted, and returns it.
fn until_container(
    cluster: &Cluster,
    pod: &str,
    what: &str,
    wanted: impl Fn(&Value) -> bool,
) -> Result<Value> {
    until(&format!("{pod} is {what}"), TIMEOUT, || {
        let status = container(cluster, pod).map_err(|e| format!("{e:#}"))?;
        if wanted(&status) {
            Ok(status)
        } else {
            Err(status.to_string())
        }
    })
}

/// Waits until a pod has terminated, and returns its log.
fn outcome(cluster: &Cluster, pod: &str) -> Result<String> {
    until_container(cluster, pod, "over", |status| {
        status["state"]["terminated"].is_object()
    })?;
    cluster.kubectl(&["logs", pod])
}

fn delete(cluster: &Cluster, pods: &[&str]) -> Result<()> {
    let fixed = ["delete", "pod", "--wait=false", "--grace-period=1"];
    cluster.kubectl(&[&fixed[..], pods].concat()).map(drop)
}
