//! A worker that loses power.

use anyhow::{Result, ensure};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::guest::Guest;
use corten_e2e::image::web;
use corten_e2e::vm::TIMEOUT;
use corten_e2e::wait::until;

const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: web},
  spec: {nodeName: h2, containers: [{name: web, image: 'registry.test/web:1'}]}}";

#[test]
#[ignore = "needs QEMU: make e2e SUITE=guest"]
fn a_worker_runs_its_pod_again_after_a_power_cut() -> Result<()> {
    let cluster = Cluster::bare("powercut", 2)?;
    let mut guest = Guest::start(&cluster, "h2")?;
    cluster.init("h1", &[])?;
    step(&cluster.join("h2", &cluster.token("h1", "node")?, &[])?);
    cluster.push(&web("1"), "web:1")?;
    cluster.apply(&format!("---\n{POD}"))?;
    wait_for_answer(&cluster)?;

    step("the power is cut");
    cluster.on("h2", &["sync"])?;
    guest.cut_power();
    guest.power_on()?;
    guest.wait_until_up()?;
    cluster.lab().start_host("h2", None)?;
    wait_for_answer(&cluster)?;
    let kernel = cluster.exec("web", &["uname", "-r"])?;
    ensure!(kernel.contains("cloud-amd64"), "the pod runs on {kernel}");
    Ok(())
}

/// Waits until the server's host, which is no guest, gets an answer from the pod.
fn wait_for_answer(cluster: &Cluster) -> Result<()> {
    let ask = || {
        let address = cluster.field("pod", "web", "/status/podIP")?;
        cluster.curl("h1", &format!("http://{address}:8080/"))
    };
    until("the pod answers", TIMEOUT, || {
        ask().map(drop).map_err(|error| error.to_string())
    })
}
