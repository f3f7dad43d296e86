//! A server that loses power: only its own pods wait, and no file of its shares is lost.

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::wait::has;
use serde_json::{Value, json};

use super::{NAS, Site, TIMEOUT, claim, eventually, pod, uses};

/// Appends the numbers from 1 to a file on each of two volumes, until the file `/tmp/stop` exists. An error ends the pod.
const COUNT: &str = "set -e; i=0; until [ -e /tmp/stop ]; do i=$((i + 1)); \
    echo $i >> /0/count3; echo $i >> /1/count4; sleep 0.5; done; echo $i > /tmp/last; exec sleep 3600";
/// Writes to a file that it keeps open, so that the node always has data that the server lacks.
const HOLD_DATA: &str = "exec 3> /0/$(hostname); while :; do echo data >&3; sleep 1; done";

#[test]
#[ignore = "needs QEMU: make e2e SUITE=nfs"]
fn a_dead_server_stops_only_its_own_pods_and_nothing_is_lost() -> Result<()> {
    let mut site = Site::start("nfsdead")?;
    start_pods(&site)?;
    step("the server loses power during writes");
    site.guests[2].cut_power();
    the_nodes_go_on(&site)?;
    reset_a_worker(&site)?;
    step("the server returns");
    site.guests[2].power_on()?;
    site.guests[2].wait_until_up()?;
    site.start_server()?;
    no_write_is_lost(&site)?;
    reboot_a_worker(&mut site)
}

fn running(mut pod: Value, line: &str) -> Value {
    pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", line]);
    pod
}

fn start_pods(site: &Site) -> Result<()> {
    site.create(&claim("three", site.share("data"), &["nfsvers=3"]))?;
    let both = [uses("three"), site.share("data")];
    // No other pod of its node uses `flaky`, so the deletion of this pod removes the last mount of that share.
    let mut idle = pod("idle", "h2", &[site.share("flaky"), uses("three")]);
    idle["spec"]["containers"][0]["volumeMounts"][1]["subPath"] = json!("sub");
    site.create(&[
        running(pod("writer", "h2", &both), COUNT),
        running(pod("holder", "h2", &both[1..]), HOLD_DATA),
        idle,
        running(pod("left", "h3", &both[..1]), HOLD_DATA),
        pod("quiet", "h3", &both[1..]),
    ])?;
    let names = ["writer", "holder", "idle", "left", "quiet"];
    site.cluster.ready(&names, TIMEOUT)?;
    site.cluster
        .shell("idle", "echo precious | tee /0/kept > /1/kept")?;
    eventually("the pods write", || {
        site.sh(NAS, "cd /srv/data; grep -x 3 count4; ls holder left")
    })?;
    // The server's own files, such as its list of clients, must survive its power cut.
    site.sh(NAS, "sync").map(drop)
}

fn the_nodes_go_on(site: &Site) -> Result<()> {
    let cluster = &site.cluster;
    let dead = format!("the NFS server {} does not answer h2", site.server);
    site.create(&[pod("late", "h2", &[site.share("team")])])?;
    site.why("writer", &[&dead])?;
    site.why("late", &[&dead])?;

    step("the agent restarts, and pods start and stop");
    cluster.corten("h2", &["host", "restart", "node-agent"])?;
    site.create(&[pod("other", "h2", &[json!({"emptyDir": {}})])])?;
    cluster.ready(&["other"], TIMEOUT)?;
    cluster.kubectl(&["delete", "--wait=false", "pod/holder"])?;
    site.delete("pod/other pod/idle pod/late")?;

    step("a pod with unwritten data says why it stays");
    site.why("holder", &[&dead, "has not exited after SIGKILL"])
}

fn reset_a_worker(site: &Site) -> Result<()> {
    step("a worker is reset");
    let output = site.cluster.corten_command("h3", &["reset"])?.output()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    step(&printed);
    ensure!(output.status.success(), "the reset has failed");
    has(&printed, &["still waits in the kernel"])?;
    site.sh("h3", "if grep /srv/ /proc/mounts; then exit 1; fi")
        .map(drop)
}

fn no_write_is_lost(site: &Site) -> Result<()> {
    let cluster = &site.cluster;
    site.delete("pod/holder --ignore-not-found")?;
    site.event("writer", "work again")?;
    cluster.shell("writer", "touch /tmp/stop")?;
    let last = eventually("the writer ends", || {
        cluster.shell("writer", "cat /tmp/last")
    })?;
    let restarts = cluster.field("pod", "writer", "/status/containerStatuses/0/restartCount")?;
    ensure!(restarts == "0", "a write has failed");
    let last = last.trim();
    step(&format!("each file must have the numbers up to {last}"));
    let compare = format!("cd /srv/data; seq {last} | cmp - count3; seq {last} | cmp - count4");
    site.sh(NAS, &compare)?;
    let kept = site.sh(NAS, "cd /srv; cat data/kept data/sub/kept flaky/kept")?;
    ensure!(kept == "precious\n".repeat(3), "{kept}");
    eventually("the killed pods' data has reached the server", || {
        site.sh(NAS, "cd /srv/data; grep -q data holder; grep -q data left")
    })
    .map(drop)
}

fn reboot_a_worker(site: &mut Site) -> Result<()> {
    step("a worker loses power");
    site.delete("pod/writer")?;
    site.create(&[pod("reader", "h2", &[uses("three"), site.share("data")])])?;
    site.cluster.ready(&["reader"], TIMEOUT)?;
    site.sh("h2", "sync")?;
    site.guests[0].cut_power();
    site.guests[0].power_on()?;
    site.guests[0].wait_until_up()?;
    site.prepare_worker("h2")?;
    site.cluster.lab().start_host("h2", None)?;
    let read = || site.cluster.shell("reader", "cat /0/kept /1/kept");
    let kept = eventually("the pod has its shares again", read)?;
    ensure!(kept == "precious\n".repeat(2), "{kept}");
    Ok(())
}
