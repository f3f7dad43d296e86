//! Tests servers whose IP address changes, as with DHCP. The test suite `messy` covers a worker's change of address.

use std::time::Duration;

use anyhow::Result;
use corten::cluster::roles::Role;
use corten_e2e::cluster::{Cluster, binary, step};
use corten_e2e::image::tools;
use corten_e2e::wait::{has, until};

const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
#[ignore = "takes minutes: make e2e SUITE=addresses"]
fn the_only_server_follows_its_address_and_a_worker_learns_it_from_a_token() -> Result<()> {
    let cluster = Cluster::start("moved", 1, 2)?;
    cluster.push(&tools("1"), "tools:1")?;
    cluster.kubectl(&[
        "run",
        "p",
        "--image=registry.test/tools:1",
        r#"--overrides={"spec": {"nodeName": "h2"}}"#,
    ])?;
    cluster.ready(&["p"], TIMEOUT)?;
    let new = cluster.change_address("h1")?;
    step("the server has a new address");
    shows(&cluster, "member list", &new)?;
    shows(&cluster, "kubectl get node h1 -o wide", &new)?;
    step("the worker joins again");
    cluster.join("h2", &cluster.token("h1", "node")?, &[])?;
    shows(
        &cluster,
        "kubectl exec p -- curl -skm3 https://kubernetes/version",
        "gitVersion",
    )?;
    shows(&cluster, "kubectl get pod p -o yaml", "restartCount: 0")
}

#[test]
#[ignore = "three servers"]
fn the_leader_replicates_to_a_follower_at_its_new_address_and_at_its_old_one_again() -> Result<()> {
    let cluster = Cluster::start("moved3", 3, 3)?;
    let old = cluster.lab().plan().hosts[1].ip;
    let new = cluster.change_address("h2")?;
    // A member is listed as a follower once it has heard from the leader, and has published its client URL.
    step("a follower has a new address");
    shows(&cluster, "member list | grep follower", &format!("{new}:"))?;
    shows(&cluster, "kubectl get node h2 -o wide", &new)?;
    step("it gets its old one back");
    cluster.on(
        "h2",
        &["ip", "address", "add", &format!("{old}/24"), "dev", "u0"],
    )?;
    shows(&cluster, "member list | grep follower", &format!("{old}:"))?;
    step("the quorum needs it");
    cluster.lab().kill_host("h3", Some(Role::Store))?;
    shows(&cluster, "kubectl label node h1 moved=yes", "labeled")
}

/// Runs `corten` with the arguments in `line` on h1 until it prints `part`. It does not use the lab's own kubeconfig,
/// which has the old address.
fn shows(cluster: &Cluster, line: &str, part: &str) -> Result<()> {
    let script = format!(
        "KUBECONFIG= HOME=$CORTEN_ROOT timeout 20 {} {line}",
        binary()?.display()
    );
    until(line, TIMEOUT, || {
        cluster
            .on("h1", &["sh", "-c", &script])
            .and_then(|it| has(&it, &[part]))
            .map_err(|error| error.to_string())
    })
}
