//! Causes the faults that the runbooks describe, and runs the commands that have a prompt (`h1# ...`) from their text.
//!
//! Only paths and addresses are changed to the lab's. All hosts share a working directory, in place of copying files.

mod file_systems;

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::Cluster;
use corten_e2e::cluster::{binary, step};
use corten_e2e::machine::output;
use corten_e2e::wait::until;

/// The comment that marks those commands in a runbook that may fail at first, and are retried.
const REPEAT: &str = "# repeat until it succeeds";
/// The lab host that stands for the worker `w1` of the runbooks.
const WORKER: &str = "h5";
/// Shell functions that replace `corten` and `ssh` in the runbooks' commands. The runbooks use ssh only to run `corten`
/// on another host.
const FUNCTIONS: &str = r#"corten() { "$CORTEN" "$@"; }
ssh() { corten lab --dir "$HOME/.." --name "${HOME##*/}" exec "$1" -- "$CORTEN" "${@:3}"; }"#;

#[test]
#[ignore = "takes over three minutes; run it with `make e2e SUITE=runbooks`"]
fn the_runbooks_work_as_written() {
    let cluster = Cluster::install("runbooks", 3, 0, &[]).expect("a cluster");
    // Turn an error into a panic, because the test cluster prints its logs only when it is dropped during a panic.
    scenario(&cluster).expect("the scenario");
}

#[test]
#[ignore = "takes two minutes; run it with `make e2e SUITE=runbooks`"]
fn the_pages_on_hosts_and_security_work_as_written() {
    let cluster = Cluster::bare("pages", 5).expect("hosts");
    life_of_a_cluster(&cluster).expect("the scenario");
}

fn life_of_a_cluster(cluster: &Cluster) -> Result<()> {
    follow(cluster, "install", "Steps")?;
    shell(
        cluster,
        "h1",
        "kubectl create secret generic kept --from-literal key=value",
    )?;
    for (page, heading) in [
        ("hosts", "Operate a host"),
        ("hosts", "Backups"),
        ("hosts", "The virtual IP"),
        ("configure", "Change a setting"),
        ("configure", "Keep the configuration in a file"),
        ("configure", "Settings for some nodes"),
        ("configure", "Files"),
        ("configure", "When hosts differ"),
        ("../security", "Rotate the encryption key"),
        ("../cis-benchmark", "Checks that pass"),
        ("hosts", "Remove a host"),
        ("certificates", "Certificates"),
        ("certificates", "`admin.kubeconfig` has leaked"),
    ] {
        follow(cluster, page, heading)?;
    }
    shell(
        cluster,
        "h1",
        "corten token create node | ssh w1 corten join --token-file -",
    )?;
    follow(cluster, "restore", "Bring the workers back")?;
    cluster.lab().kill_host(WORKER, None)?;
    follow(cluster, "host-lost", "A host is lost")?;
    cluster.lab().kill_host("h2", None)?;
    has_the_secret_and_accepts_writes(cluster, "h1")?;
    follow(
        cluster,
        "replace-a-member",
        "On hosts set up by `init` and `join`",
    )?;
    // Ask the new server directly, not through the virtual IP, to check that this server has the rotated encryption
    // key.
    repeat(
        cluster,
        "h4",
        "kubectl --server https://$HOST_IP:6443 get secret kept",
    )?;
    follow(cluster, "store-users", "Enable authentication")?;
    has_the_secret_and_accepts_writes(cluster, "h3")?;
    follow(cluster, "certificates", "The API gets another name")
}

fn scenario(cluster: &Cluster) -> Result<()> {
    shell(
        cluster,
        "h1",
        "kubectl create secret generic kept --from-literal key=value",
    )?;
    for (page, heading) in [
        ("error-budget", "What to do"),
        ("audit-events-dropped", "What to do"),
        ("too-many-requests", "Find the level and the client"),
        ("scheduled-backups", "Set up backups"),
        ("scheduled-backups", "What to do"),
        ("restore", "Choose a backup"),
    ] {
        follow(cluster, page, heading)?;
    }
    cluster.lab().kill_host("h2", Some(Role::Scheduler))?;
    follow(cluster, "role-down", "What to do")?;
    follow(cluster, "slow-disk", "What to do")?;

    shell(cluster, "h1", "kubectl delete secret kept")?;
    follow(cluster, "restore", "Restore on the same servers")?;
    has_the_secret_and_accepts_writes(cluster, "h3")?;

    damage_wal(cluster, "h3")?;
    follow(cluster, "corrupt-member", "What to do")?;
    has_the_secret_and_accepts_writes(cluster, "h3")?;

    cluster.lab().kill_host("h2", None)?;
    cluster.lab().kill_host("h3", None)?;
    follow(cluster, "debug-bundle", "Take a debug bundle")?;
    follow(cluster, "no-quorum", "Recover from a survivor")?;
    has_the_secret_and_accepts_writes(cluster, "h2")?;

    shell(cluster, "h2", "corten reset")?;
    shell(
        cluster,
        "h1",
        "cp $(corten backup now | sed -n 1p) chosen.corten
        corten reset --force; rm -rf /etc/corten /var/lib/corten",
    )?;
    follow(cluster, "restore", "Restore when all servers are lost")?;
    has_the_secret_and_accepts_writes(cluster, "h1")?;

    exceed_quota(cluster)?;
    follow(cluster, "store-full", "What to do")?;
    has_the_secret_and_accepts_writes(cluster, "h1")
}

fn has_the_secret_and_accepts_writes(cluster: &Cluster, host: &str) -> Result<()> {
    repeat(
        cluster,
        host,
        "kubectl annotate secret kept --overwrite at=$(date +%s%N) -o json | grep dmFsdWU=",
    )
}

fn damage_wal(cluster: &Cluster, host: &str) -> Result<()> {
    // The test damages the checksum in the head of the last WAL segment, because the entries are scrambled.
    shell(cluster, host, "corten host stop store")?;
    let last = shell(
        cluster,
        host,
        "ls /var/lib/corten/store/wal/*.wal | tail -n 1",
    )?;
    let file = fs::File::options().write(true).open(last.trim())?;
    // This overwrites the checksum of the segment's first record.
    file.write_all_at(b"XXXX", 4)?;
    shell(cluster, host, "corten host start store").map(drop)
}

/// Fills h1's store with the history of one key.
fn exceed_quota(cluster: &Cluster) -> Result<()> {
    let limit = "mkdir -p /etc/corten/roles
        echo 'quota-backend-bytes = 20000000' > /etc/corten/roles/store.toml
        corten host restart store";
    shell(cluster, "h1", limit)?;
    repeat(
        cluster,
        "h1",
        "head -c 1000000 /dev/urandom | etcdctl put filler || true
        curl -sS http://$HOST_IP:2381/metrics | grep 'NOSPACE\"} 1'",
    )
}

/// Runs the commands in one section of a runbook, in order.
fn follow(cluster: &Cluster, page: &str, heading: &str) -> Result<()> {
    step(&format!("{page}: {heading}"));
    let lines = code(page, heading)?;
    let commands: Vec<_> = lines
        .iter()
        .filter_map(|line| line.split_once("# "))
        .collect();
    ensure!(!commands.is_empty(), "the section has no commands");
    for (hosts, command) in commands {
        for host in hosts.split(',') {
            if command.ends_with(REPEAT) {
                repeat(cluster, host, command)?;
            } else {
                shell(cluster, host, command)?;
            }
        }
    }
    Ok(())
}

/// The lines of the code blocks in one section of a runbook, with continuation lines joined.
fn code(page: &str, heading: &str) -> Result<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../docs/runbooks/{page}.md"));
    let text = fs::read_to_string(path)?.replace("\\\n", "");
    let (_, rest) = text
        .split_once(&format!("# {heading}\n"))
        .context("no such heading")?;
    let section = rest.lines().take_while(|line| !line.starts_with('#'));
    Ok(section
        .filter(|line| line.starts_with("    "))
        .map(|line| line.trim().to_owned())
        .collect())
}

fn repeat(cluster: &Cluster, host: &str, command: &str) -> Result<()> {
    until(command, Duration::from_secs(90), || {
        shell(cluster, host, command)
            .map(drop)
            .map_err(|error| format!("{error:#}"))
    })
}

/// Runs a runbook's command on a host, in a shell that is set up as the runbooks' README describes. Returns the
/// standard output.
fn shell(cluster: &Cluster, host: &str, command: &str) -> Result<String> {
    let host = &host.replace("w1", WORKER);
    let root = cluster.layout(host)?.root;
    let setup = code("README", "Set up your shell")?.join("\n");
    let [a, b, c] = cluster.lab().plan().subnet;
    let mut script = format!("{FUNCTIONS}\n{setup}\n{command}")
        .replace(" w1", &format!(" {WORKER}"))
        .replace("10.0.0.100", &format!("{a}.{b}.{c}.100"));
    for path in ["/etc/corten", "/var/lib/corten", "/run/corten"] {
        script = script.replace(path, &format!("$CORTEN_ROOT{path}"));
    }
    for (host, number) in cluster.lab().plan().hosts.iter().zip(1..) {
        script = script.replace(&format!("//10.0.0.{number}:"), &format!("//{}:", host.ip));
    }
    let mut bash = cluster.lab().on_host(host, "bash")?;
    bash.args(["-euo", "pipefail", "-c", &format!("cd\n{script}")]);
    bash.env("HOME", cluster.dir())
        .env("CORTEN_ROOT", root)
        .env("CORTEN", binary()?);
    output(&mut bash).with_context(|| format!("{host}# {command}"))
}
