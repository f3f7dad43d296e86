//! Rolling upgrades of installed hosts: N-1 → N → N-1 → N under load, and releases that must go back by themselves.
//!
//! The commands are those of docs/runbooks/upgrade.md. The tests on six hosts are ignored: `make e2e SUITE=upgrade` runs them,
//! and needs an otherwise idle machine.

mod false_reports;
mod handover;
mod kinds;
pub(crate) mod load;
mod packages;
mod releases;
mod workload;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten::dev::lab::Lab;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::shell::{ROOT, Shell};
use corten_e2e::wait::until;

use kinds::EveryKind;
use load::Load;
use releases::{OLD_LEVEL, Release};
use workload::Workload;

const HOSTS: [&str; 6] = ["h1", "h2", "h3", "h4", "h5", "h6"];
const SERVERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(90);
/// Flags for a quick `corten upgrade`. Every health check still runs, but a restarted unit is not watched for long.
const QUICK: [&str; 2] = ["--min-ready=0s", "--batch-percent=100"];
const HALTED: &str = "corten_upgrade_halted";
const SOAK_STARTED: &str = "corten_upgrade_soak_started_timestamp_seconds";

#[test]
#[ignore = "six hosts for several minutes: make e2e SUITE=upgrade"]
fn an_upgrade_and_its_rollback_fail_no_request_and_restart_no_container() {
    let cluster = releases::hosts("upgrade", 6).expect("hosts");
    there_and_back(&cluster, &QUICK).unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "takes ten minutes and an idle machine: make e2e SUITE=upgrade"]
fn the_default_gates_meet_the_time_targets() {
    let cluster = releases::hosts("upgtime", 6).expect("hosts");
    let (bad_release, write) =
        there_and_back(&cluster, &[]).unwrap_or_else(|error| panic!("{error:#}"));
    assert!(bad_release <= Duration::from_secs(60), "{bad_release:?}");
    assert!(write <= Duration::from_millis(1500), "{write:?}");
}

#[test]
fn a_single_host_recovers_from_a_bad_daemon_and_a_bad_api_server() {
    let cluster = releases::hosts("upgone", 1).expect("a host");
    single_host(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "waits for the timeouts of a silent host: make e2e SUITE=upgrade"]
fn an_upgrade_outlasts_a_full_disk_and_a_host_that_is_cut_off() {
    let cluster = releases::hosts("upgcut", 3).expect("hosts");
    full_disk_and_partition(&cluster)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", status(&cluster)));
}

fn full_disk_and_partition(cluster: &Cluster) -> Result<()> {
    let hosts = &HOSTS[..SERVERS];
    let (old, new) = install(cluster, hosts, true)?;
    new.install(cluster, hosts)?;
    let upgrade = [&["upgrade", &new.version], &QUICK[..]].concat();

    step("h3 has no room for the link to the new release");
    let links = cluster.layout("h3")?.links_dir().display().to_string();
    let fill = format!(
        "cp -a {links} {links}.copy && mount -t tmpfs -o size=1m,nr_inodes=32 none {links} && cp -a {links}.copy/. {links} && \
         rm -r {links}.copy && ! touch $(seq -f {links}/filler%g 32)"
    );
    cluster.on("h3", &["sh", "-c", &fill])?;
    contains(&cluster.corten_fails("h1", &upgrade)?, "No space left")?;
    all_run(cluster, hosts, &old)?;
    cluster.on("h3", &["umount", &links])?;

    step("h3 is cut off during the next attempt, and comes back");
    cluster.corten(
        "h1",
        &[&upgrade[..], &["--on-failure=pause", "--no-wait"]].concat(),
    )?;
    wait_for_cells(cluster, &format!("{}|{}", new.version, old.version))?;
    cluster.lab().cut("h3")?;
    // The timeout is long, because the upgrade waits 210 s for an unreachable host before it counts that host's step as
    // failed.
    until("the upgrade halts", 3 * TIMEOUT, || {
        let status = status(cluster);
        status.contains("Halted").then_some(()).ok_or(status)
    })?;
    cluster.kubectl(&["create", "configmap", "during-the-cut"])?;
    cluster.lab().heal("h3")?;
    until("the upgrade resumes", TIMEOUT, || {
        cluster
            .corten("h1", &["upgrade", "resume"])
            .map_err(|error| error.to_string())
    })?;
    cluster.get("configmap", "during-the-cut")?;
    all_run(cluster, hosts, &new)
}

/// Runs a defective upgrade, and then a good upgrade and its rollback, all under load. Returns the time from the
/// command until the defective release was gone again, and the duration of the longest write.
fn there_and_back(cluster: &Cluster, options: &[&str]) -> Result<(Duration, Duration)> {
    // Keep the API servers' default shutdown delay (`quick` is false). The test's background clients need more than a
    // second to use each of their pooled connections once, so a delay of one second would be too short.
    let (old, new) = install(cluster, &HOSTS, false)?;
    let upgrade = [&["upgrade", &new.version], options].concat();
    let workload = Workload::start(cluster)?;
    let mut objects = EveryKind::discover(cluster)?;
    objects.step(cluster)?;
    let load = Load::start(cluster, SERVERS)?;

    new.stage_defective(cluster, &HOSTS, "*'exec store'*", "exit 1")?;
    let began = Instant::now();
    contains(&cluster.corten_fails("h1", &upgrade)?, "keeps exiting")?;
    let bad_release = began.elapsed();
    step(&format!(
        "a release whose store crashes is gone after {bad_release:.1?}"
    ));
    all_run(cluster, &HOSTS, &old)?;
    wait_for_gauge(cluster, HALTED, |value| value == 1)?;
    new.remove(cluster, &HOSTS)?;
    new.install(cluster, &HOSTS)?;

    for (command, release) in [
        (&upgrade[..], &new),
        (&["upgrade", "rollback"], &old),
        (&upgrade, &new),
    ] {
        let term = store_gauge(cluster, "corten_store_raft_term")?;
        let progress = cluster.corten("h2", command)?;
        let elections = store_gauge(cluster, "corten_store_raft_term")? - term;
        step(&format!(
            "{command:?}, with {elections} store election(s):\n{progress}"
        ));
        // Check the number of store elections only in the run without options, which is meant for an idle machine. A
        // loaded machine causes elections of its own.
        ensure!(
            elections == 1 || !options.is_empty(),
            "leadership moved more than once"
        );
        all_run(cluster, &HOSTS, release)?;
        levels_are(cluster, OLD_LEVEL, releases::old_api_level())?;
        objects.step(cluster)?;
    }
    wait_for_gauge(cluster, HALTED, |value| value == 0)?;
    wait_for_gauge(cluster, SOAK_STARTED, |value| value > 0)?;
    cluster.corten("h3", &["upgrade", "finalize"])?;
    wait_for_gauge(cluster, SOAK_STARTED, |value| value == 0)?;
    levels_are(cluster, OLD_LEVEL + 1, 38)?;
    objects.step(cluster)?;
    step(&cluster.corten("h1", &["upgrade", "status"])?);
    let listed = std::fs::read_to_string(cluster.layout("h6")?.servers_file())?;
    ensure!(listed.lines().count() == SERVERS, "a worker lists {listed}");
    workload.verify(cluster)?;
    let longest_write = load.finish()?;
    uses_the_new_level(cluster)?;
    Ok((bad_release, longest_write))
}

fn single_host(cluster: &Cluster) -> Result<()> {
    let host = &HOSTS[..1];
    let (old, new) = install(cluster, host, true)?;
    let shell = Shell::new(cluster, "console")?;
    let upgrade =
        |options: &[&'static str]| [&["upgrade", &new.version], &QUICK[..], options].concat();

    refuses_unsigned(cluster, &new)?;
    step("a release whose daemon does not start");
    new.stage_defective(cluster, host, "host*", "exit 1")?;
    contains(
        &cluster.corten_fails("h1", &upgrade(&[]))?,
        &format!("host {} on h1", new.version),
    )?;
    all_run(cluster, host, &old)?;
    cluster.corten("h1", &["upgrade", "rollback"])?;
    wait_for_gauge(cluster, HALTED, |value| value == 0)?;
    new.remove(cluster, host)?;
    contains(
        &cluster.corten_fails("h1", &["release", "use", &new.version, "--role=store"])?,
        "not staged",
    )?;

    step("the only API server does not start, and daemon and executor are killed meanwhile");
    let fixed = cluster.dir().join("fixed");
    let tried = cluster.dir().join("tried");
    let defect = format!(
        "touch {}; test -e {} || exit 1",
        tried.display(),
        fixed.display()
    );
    new.stage_defective(cluster, host, "*'exec apiserver'*", &defect)?;
    cluster.corten("h1", &upgrade(&["--on-failure=pause", "--no-wait"]))?;
    until("the bad API server is started", TIMEOUT, || {
        tried.metadata().map_err(|error| error.to_string())
    })?;
    cluster.lab().kill_host("h1", None)?;
    cluster.on(
        "h1",
        &["sh", "-c", &format!("kill -9 {}", executor_pid(cluster)?)],
    )?;
    cluster.lab().start_host("h1", None)?;
    wait_for_status(cluster, "Halted")?;
    wait_for_console(&shell, &["Halted", "2 of 7 units run", "apiserver"])?;
    contains(
        &cluster.corten_fails("h1", &["release", "remove", &new.version])?,
        "host store",
    )?;
    std::fs::write(fixed, "")?;
    contains(&cluster.corten("h1", &["upgrade", "resume"])?, "Soaking")?;
    soak_and_finalize(&shell, &old, &new)?;
    all_run(cluster, host, &new)
}

fn refuses_unsigned(cluster: &Cluster, new: &Release) -> Result<()> {
    step("an unsigned release is not executed");
    new.install_unsigned(cluster, &["h1"])?;
    for command in [
        &["upgrade", &new.version][..],
        &["release", "use", &new.version, "--role=store"],
    ] {
        contains(&cluster.corten_fails("h1", command)?, "is not signed")?;
    }
    new.remove(cluster, &["h1"])
}

fn soak_and_finalize(shell: &Shell<'_>, old: &Release, new: &Release) -> Result<()> {
    step("a role that was put back by hand keeps the soak from expiring");
    let cluster = shell.cluster;
    cluster.corten("h1", &["upgrade", "pause"])?;
    cluster.corten("h1", &["release", "use", &old.version, "--role=proxy"])?;
    wait_for_cells(cluster, &format!("{}|{}|", new.version, old.version))?;
    wait_for_console(shell, &["Soaking", "Paused", "6 of 7 units run"])?;
    let patch = r#"{"data": {"soak": "1s", "paused": "false"}}"#;
    cluster.kubectl(&[
        "-n",
        "kube-system",
        "patch",
        "configmap",
        "corten-upgrade",
        "-p",
        patch,
    ])?;
    wait_for_status(cluster, "proxy on h1 runs")?;
    levels_are(cluster, OLD_LEVEL, releases::old_api_level())?;
    cluster.corten("h1", &["upgrade", "resume"])?;
    wait_for_status(cluster, "Complete")?;
    levels_are(cluster, OLD_LEVEL + 1, 38)?;
    contains(
        &cluster.corten_fails("h1", &["upgrade", "rollback"])?,
        "was finalized",
    )
}

/// Waits until the overview page of Corten's web console contains all of `parts`.
fn wait_for_console(shell: &Shell<'_>, parts: &[&str]) -> Result<()> {
    let script = format!("/usr/bin/python3 {ROOT}/e2e/tests/console/overview.py");
    shell
        .until(&script, |_, page| parts.iter().all(|it| page.contains(it)))
        .map(drop)
}

/// Installs the older release of an upgrade test on `hosts`, the first three of them as servers. Returns the older and
/// the newer release.
fn install(cluster: &Cluster, hosts: &[&str], quick: bool) -> Result<(Release, Release)> {
    install_servers(cluster, hosts, SERVERS, quick)
}

fn install_servers(
    cluster: &Cluster,
    hosts: &[&str],
    servers: usize,
    quick: bool,
) -> Result<(Release, Release)> {
    let (old, new) = Release::pair(cluster.dir())?;
    old.install_unsigned(cluster, hosts)?;
    releases::trust_new_key(cluster, hosts)?;
    let lab = Lab::open(&cluster.lab().plan().dir, &old.executable)?;
    for (index, host) in hosts.iter().enumerate() {
        if quick {
            lab.override_setting(host, Role::Apiserver, "shutdown_delay_seconds = 1")?;
        }
        if releases::previous().is_none() {
            lab.override_setting(host, Role::Apiserver, "api_level = 35")?;
        }
        if index == 0 {
            lab.corten(host, &["init"], "")?;
        } else {
            let kind = if index < servers { "server" } else { "node" };
            let token = lab.corten("h1", &["token", "create", kind], "")?;
            lab.corten(host, &["join", "--token-file", "-"], &token)?;
        }
    }
    if releases::previous().is_none() {
        store_zero_values_as_sent(cluster)?;
    }
    until("all hosts report to be healthy", TIMEOUT, || {
        let status = status(cluster);
        let rows = status
            .lines()
            .filter(|line| line.contains(&old.version))
            .count();
        (rows == hosts.len() && !status.contains("problem"))
            .then_some(())
            .ok_or(status)
    })?;
    Ok((old, new))
}

/// Deletes the store key that a cluster of release 0.2 lacks until its upgrade is finalized. Without the key, the API
/// server stores zero values as they were sent (`docs/decisions/0054-zero-values.md`).
fn store_zero_values_as_sent(cluster: &Cluster) -> Result<()> {
    let pki = cluster.layout("h1")?.root.join("etc/corten/pki");
    let script = format!(
        "cd {}; etcdctl-3.6 --endpoints https://{}:2379 --cacert store-ca.crt \
         --cert apiserver-store-client.pem --key apiserver-store-client.pem del /registry/corten/go-form",
        pki.display(),
        cluster.lab().plan().hosts[0].ip
    );
    contains(&cluster.on("h1", &["sh", "-ec", &script])?, "1")
}

fn all_run(cluster: &Cluster, hosts: &[&str], release: &Release) -> Result<()> {
    release.runs_on(cluster, hosts, SERVERS)
}

fn executor_pid(cluster: &Cluster) -> Result<String> {
    let arguments = format!("{}\0run-step", cluster.layout("h1")?.root.display());
    let found = std::fs::read_dir("/proc")?.flatten().find(|entry| {
        std::fs::read_to_string(entry.path().join("cmdline"))
            .is_ok_and(|line| line.contains(&arguments))
    });
    Ok(found
        .context("no executor runs")?
        .file_name()
        .to_string_lossy()
        .into_owned())
}

fn contains(output: &str, part: &str) -> Result<()> {
    ensure!(output.contains(part), "expected {part:?} in: {output}");
    Ok(())
}

fn status(cluster: &Cluster) -> String {
    cluster
        .corten("h1", &["upgrade", "status"])
        .unwrap_or_else(|error| error.to_string())
}

fn wait_for_status(cluster: &Cluster, part: &str) -> Result<()> {
    until("the status", TIMEOUT, || {
        contains(&status(cluster), part).map_err(|error| error.to_string())
    })
}

/// Waits until the table of `corten upgrade status` has neighbouring `cells`, which are written with `|` between them.
fn wait_for_cells(cluster: &Cluster, cells: &str) -> Result<()> {
    until("the status", TIMEOUT, || {
        contains(&with_bars(&status(cluster)), cells).map_err(|error| error.to_string())
    })
}

/// Replaces each gap between the columns of `table` with `|`.
fn with_bars(table: &str) -> String {
    let cells = table.split("  ").filter(|cell| !cell.is_empty());
    Vec::from_iter(cells.map(str::trim_start)).join("|")
}

fn wait_for_gauge(cluster: &Cluster, name: &str, holds: fn(u64) -> bool) -> Result<()> {
    until(name, TIMEOUT, || {
        match gauge(cluster, "127.0.0.1:10261", name) {
            Ok(value) if holds(value) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

fn levels_are(cluster: &Cluster, store: u32, api: u32) -> Result<()> {
    let found = store_gauge(cluster, "corten_store_cluster_level")?;
    ensure!(found == u64::from(store), "the store is at level {found}");
    cluster.shows(
        &["get", "--raw=/version"],
        &[&format!(r#""emulationMinor":"{api}""#)],
    )
}

/// Checks that controllers and node agents notice the raised API level without a restart. The wait is long, because a
/// node agent tries again only every five minutes.
fn uses_the_new_level(cluster: &Cluster) -> Result<()> {
    for (what, part) in [
        ("clustertrustbundles", "kube-apiserver-serving"),
        ("node/h6", "RestartAllContainersOnContainerExits"),
    ] {
        until(what, 4 * TIMEOUT, || {
            let shown = cluster.kubectl(&["get", what, "-o=yaml"]);
            shown
                .and_then(|shown| contains(&shown, part))
                .map_err(|error| error.to_string())
        })?;
    }
    Ok(())
}

fn store_gauge(cluster: &Cluster, name: &str) -> Result<u64> {
    gauge(
        cluster,
        &format!("{}:2381", cluster.lab().plan().hosts[0].ip),
        name,
    )
}

fn gauge(cluster: &Cluster, address: &str, name: &str) -> Result<u64> {
    let metrics = cluster.curl("h1", &format!("http://{address}/metrics"))?;
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.with_context(|| format!("no metric {name}"))
}
