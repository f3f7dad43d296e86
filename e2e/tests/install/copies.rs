//! Copies of a host's disk: an identity belongs to one machine. The hosts of a lab have their own MAC addresses, and
//! share `/etc/machine-id` and the firmware, as clones may.

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten::host::config::HostConfig;
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::wait::has;

use super::{eventually, kubectl, refused, voters_are};

const TAKE_OVER: [&str; 2] = ["host", "take-over"];

// A copy of a server once took over its member, and resetting the copy removed the original.
#[test]
#[ignore = "three servers: make e2e SUITE=install"]
fn a_copy_of_a_server_gets_its_member_only_by_taking_over() -> Result<()> {
    let cluster = Cluster::bare("copysrv", 4)?;
    cluster.init("h1", &[])?;
    for host in ["h2", "h3"] {
        cluster.join(host, &cluster.token("h1", "server")?, &[])?;
    }
    copy_disk(&cluster, "h3", "h4")?;
    step("the copy is refused while the original is off");
    is_refused(&cluster, "h4", "identity of the server h3")?;
    cluster.lab().start_host("h3", None)?;
    is_ready(&cluster, "h3")?;
    refused(cluster.corten("h4", &TAKE_OVER), "h3 is running")?;

    step("resetting the copy leaves the original alone");
    let uid = kubectl(&cluster, "get node h3 -o jsonpath={.metadata.uid}")?;
    has(&cluster.corten("h4", &["reset"])?, &["is not h3"])?;
    voters_are(&cluster, "h1", &["h1", "h2", "h3"])?;
    ensure!(kubectl(&cluster, "get node h3 -o jsonpath={.metadata.uid}")? == uid);
    is_ready(&cluster, "h3")?;

    step("the disk moves to another machine");
    copy_disk(&cluster, "h3", "h4")?;
    take_over(&cluster, "h3", "h4")?;
    let peer = format!("https://{}:2380", cluster.lab().plan().hosts[3].ip);
    eventually("the member's new address", || {
        has(&cluster.corten("h1", &["member", "list"])?, &[&peer])
    })?;

    step("the original comes back");
    is_refused(&cluster, "h3", "another machine holds")?;
    cluster.corten("h3", &["reset"])?;
    voters_are(&cluster, "h1", &["h1", "h2", "h3"])?;
    kubectl(&cluster, "get node h3")?;
    is_ready(&cluster, "h4")
}

#[test]
#[ignore = "waits for several Leases: make e2e SUITE=install"]
fn a_worker_runs_on_one_machine_at_a_time() -> Result<()> {
    let cluster = Cluster::bare("copywrk", 3)?;
    cluster.init("h1", &[])?;
    let token = cluster.token("h1", "node")?;
    cluster.join("h2", &token, &[])?;
    copy_disk(&cluster, "h2", "h3")?;
    step("a host of release 0.2 gets a record of its machine");
    forget_machine(&cluster, "h2")?;
    cluster.lab().start_host("h2", None)?;
    eventually("the record", || {
        ensure!(host_config(&cluster, "h2")?.machine.is_some());
        Ok(())
    })?;
    is_refused(&cluster, "h3", "identity of the worker h2")?;
    refused(cluster.join("h3", &token, &[]), "another machine")?;

    step("a copy that the hardware does not give away finds the original");
    forget_machine(&cluster, "h3")?;
    is_refused(&cluster, "h3", "it was running at")?;
    refused(cluster.corten("h3", &TAKE_OVER), "h2 is running")?;

    step("an original that was cut off during a takeover stops when it is back");
    cluster.lab().cut("h2")?;
    take_over(&cluster, "h2", "h3")?;
    cluster.lab().heal("h2")?;
    eventually("the original's stop", || {
        ensure!(cluster.lab().daemon_pid("h2")?.is_none());
        Ok(())
    })?;
    is_refused(&cluster, "h2", "has taken over")?;
    cluster.corten("h2", &["reset"])?;
    is_ready(&cluster, "h3")?;

    step("an edited name is no new identity");
    let file = cluster.layout("h3")?.host_file();
    let edited = std::fs::read_to_string(&file)?.replace("name = \"h2\"", "name = \"h1\"");
    std::fs::write(&file, edited)?;
    refused(
        cluster.corten("h3", &["host", "restart", "proxy"]),
        "with name = \"h2\"",
    )?;
    refused(cluster.corten("h3", &["reset"]), "with name = \"h2\"")
}

/// Switches `from` off, and copies its disk to `to`.
fn copy_disk(cluster: &Cluster, from: &str, to: &str) -> Result<()> {
    has_generation(cluster, from)?;
    cluster.lab().stop_host(from, None)?;
    let source = cluster.layout(from)?.root;
    let script = format!(
        "cd {}; cp -a etc var $CORTEN_ROOT; rm -rf $CORTEN_ROOT/opt; cp -al opt $CORTEN_ROOT",
        source.display()
    );
    cluster.on(to, &["sh", "-ec", &script]).map(drop)
}

/// Removes from a stopped host's `host.toml` what release 0.2 does not write. That is all of the file's last tables.
fn forget_machine(cluster: &Cluster, host: &str) -> Result<()> {
    let file = cluster.layout(host)?.host_file().display().to_string();
    cluster.on(host, &["sed", "-i", r"/^\[generation\]/,$d", &file])?;
    ensure!(host_config(cluster, host)?.machine.is_none());
    Ok(())
}

/// Runs `corten host take-over` on `to`, and waits until the Node `name` is there.
fn take_over(cluster: &Cluster, name: &str, to: &str) -> Result<()> {
    step(&cluster.corten(to, &TAKE_OVER)?);
    is_ready(cluster, to)?;
    has_generation(cluster, to)?;
    let ip = host_config(cluster, to)?.ip.to_string();
    eventually("the Node's new address", || {
        has(
            &kubectl(cluster, &format!("get node {name} -o wide"))?,
            &[&ip],
        )
    })
}

/// Checks that neither the daemon nor a role starts as an init system would start it, and that the commands say why.
fn is_refused(cluster: &Cluster, host: &str, reason: &str) -> Result<()> {
    for arguments in [&["host", "exec", "node-agent"][..], &["host"]] {
        let mut command = cluster.lab().on_host(host, "timeout")?;
        command.arg("60").arg(corten_e2e::cluster::binary()?);
        let output = command.args(arguments).output()?;
        has(
            &String::from_utf8_lossy(&output.stderr),
            &[reason, "corten reset"],
        )?;
    }
    for arguments in [&["host", "start"][..], &["host", "status"], &["check"]] {
        refused(cluster.corten(host, arguments), reason)?;
    }
    for role in Role::ALL {
        ensure!(
            cluster.lab().role_pid(host, role)?.is_none(),
            "{role:?} runs"
        );
    }
    Ok(())
}

fn is_ready(cluster: &Cluster, host: &str) -> Result<()> {
    eventually("ready units", || cluster.corten(host, &["host", "status"])).map(drop)
}

fn has_generation(cluster: &Cluster, host: &str) -> Result<()> {
    eventually("a generation", || {
        ensure!(host_config(cluster, host)?.generation.is_some());
        Ok(())
    })
}

fn host_config(cluster: &Cluster, host: &str) -> Result<HostConfig> {
    let config = HostConfig::load(&cluster.layout(host)?)?;
    config.ok_or_else(|| anyhow::anyhow!("{host} is not installed"))
}
