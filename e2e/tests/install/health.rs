//! A host that knows the cause of a failure says it: in `corten status`, `corten check`, `corten why` and its metrics.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::Cluster;
use corten_e2e::cluster::{binary, step};
use corten_e2e::wait::{eventually, has};
use serde_json::{Value, json};

use super::overwrite;

#[test]
fn the_commands_serve_scripts_and_outlast_unreadable_settings() {
    let cluster = Cluster::install("scripts", 1, 0, &[]).expect("a cluster");
    every_table_is_also_json(&cluster).expect("JSON");
    lab_exec_passes_on_the_exit_code(&cluster).expect("the exit code");
    unreadable_settings(&cluster).expect("unreadable settings");
}

#[test]
#[ignore = "takes minutes: make e2e SUITE=install"]
fn a_server_names_its_disk_and_its_key_without_the_api() {
    let cluster = Cluster::install("causes", 1, 0, &[]).expect("a cluster");
    missing_key(&cluster).expect("a missing key");
    emptied_key_files(&cluster).expect("emptied key files");
    read_only_store(&cluster).expect("a read-only disk");
}

#[test]
#[ignore = "takes two minutes: make e2e SUITE=install::health"]
fn the_problems_of_a_worker_are_named_on_the_server() {
    let cluster = Cluster::install("health", 1, 1, &[]).expect("a cluster");
    healthy_worker(&cluster).expect("a healthy worker");
    full_log_disk(&cluster).expect("a full disk");
    frozen_disk(&cluster).expect("a disk that does not answer");
    silent_worker(&cluster).expect("a silent worker");
}

fn every_table_is_also_json(cluster: &Cluster) -> Result<()> {
    cluster.token_for("h1", "w9")?;
    for (command, pointer, expected) in [
        ("status", "/hosts/0/state", json!("Ready")),
        ("status", "/store/members/0/state", json!("leader")),
        ("host status --wait", "/units/1/state", json!("ready")),
        ("host certificates", "/0/name", json!("admin")),
        ("member list", "/members/0/name", json!("h1")),
        ("token list", "/0/name", json!("w9")),
        ("release list", "/0/units/0", json!("host")),
        ("upgrade status", "/hosts/0/name", json!("h1")),
        ("encryption status", "/servers/0/resources", json!([])),
        ("bench --creates 2 --pods 0", "/0/count", json!(2)),
        ("image list", "", json!([])),
    ] {
        let printed = json_of(cluster, "h1", command)?;
        ensure!(
            printed.pointer(pointer) == Some(&expected),
            "{command}: {printed}"
        );
    }
    ensure!(json_of(cluster, "h1", "check")?.is_array());
    Ok(())
}

fn lab_exec_passes_on_the_exit_code(cluster: &Cluster) -> Result<()> {
    let dir = &cluster.lab().plan().dir;
    let mut lab = Command::new(binary()?);
    lab.args(["lab", "--dir"])
        .arg(dir.parent().context("a parent")?);
    lab.arg("--name").arg(dir.file_name().context("a name")?);
    let status = lab
        .args(["exec", "h1", "--", "sh", "-c", "exit 7"])
        .status()?;
    ensure!(status.code() == Some(7), "{status}");
    Ok(())
}

/// The fault: after a restore without the newest key, only the API server's log named the cause.
fn missing_key(cluster: &Cluster) -> Result<()> {
    step("the API server lacks the key of a stored Secret");
    cluster.kubectl(&["create", "secret", "generic", "kept", "--from-literal=a=b"])?;
    let file = cluster.layout("h1")?.pki_dir().join("encryption.key");
    let key = fs::read(&file)?;
    overwrite(&file, format!("{}=", "A".repeat(43)).as_bytes())?;
    cluster.corten("h1", &["host", "restart", "apiserver"])?;
    let cause = ["a key that this server does not have", "missing-key.md"];
    eventually("the cause", || {
        has(&cluster.corten_fails("h1", &["host", "status"])?, &cause)
    })?;
    overwrite(&file, &key)?;
    cluster
        .corten("h1", &["host", "status", "--wait"])
        .map(drop)
}

/// The fault: an empty certificate of a CA stopped the API server with an error that named no next step.
fn emptied_key_files(cluster: &Cluster) -> Result<()> {
    step("emptied certificates are repaired, and an emptied key is named");
    let pki = cluster.layout("h1")?.pki_dir();
    cluster.corten("h1", &["host", "stop"])?;
    for name in ["ca", "store-ca", "node-ca", "front-proxy-ca"] {
        fs::write(pki.join(format!("{name}.crt")), "")?;
    }
    for name in ["front-proxy-ca.key", "service-account.pub"] {
        fs::write(pki.join(name), "")?;
    }
    cluster.corten("h1", &["host", "start"])?;
    cluster.corten("h1", &["host", "status", "--wait"])?;
    let file = pki.join("service-account.key");
    let key = fs::read(&file)?;
    fs::write(&file, &key[..key.len() / 2])?;
    cluster.corten("h1", &["host", "restart", "apiserver"])?;
    let cause = format!(
        "apiserver keeps exiting: the key file {} is damaged",
        file.display()
    );
    eventually("the role's error", || {
        has(
            &cluster.corten_fails("h1", &["check"])?,
            &[&cause, "missing-key.md"],
        )
    })?;
    fs::write(&file, key)?;
    cluster
        .corten("h1", &["host", "status", "--wait"])
        .map(drop)
}

/// The fault: with its only store down because of a disk, `corten status` said that there is no quorum.
fn read_only_store(cluster: &Cluster) -> Result<()> {
    step("the store's disk is read-only");
    cluster.corten("h1", &["host", "stop", "store"])?;
    let store = cluster.layout("h1")?.data_dir().join("store");
    let store = store.display();
    let _mount = Undo(cluster, "h1", format!("umount -l {store}"));
    let script = format!("mount --bind {store} {store}; mount -o remount,ro,bind {store}");
    cluster.on("h1", &["sh", "-ec", &script])?;
    cluster.corten("h1", &["host", "start", "store"])?;
    let cause = format!("the disk of {store} is read-only");
    eventually("the cause", || {
        let text = cluster.corten_fails("h1", &["status"])?;
        has(
            &text,
            &[&cause, "failing", "Read-only file system", "DiskReadOnly"],
        )?;
        ensure!(!text.contains("quorum"), "{text}");
        Ok(())
    })?;
    has(&cluster.corten_fails("h1", &["check"])?, &[&cause])
}

/// The fault: a typo in the cluster's settings disabled the commands that find and stop things.
fn unreadable_settings(cluster: &Cluster) -> Result<()> {
    step("the cluster's settings cannot be read");
    for file in ["cluster.toml", "applied.json"] {
        let path = cluster.layout("h1")?.config_dir().join(file);
        fs::write(path, r#"address = ["a", "b"]"#)?;
    }
    cluster.corten("h1", &["host", "stop", "scheduler"])?;
    let status = cluster.corten_fails("h1", &["host", "status"])?;
    has(&status, &["stopped", "warning cannot use"])?;
    let log = cluster.corten("h1", &["host", "logs", "scheduler", "-n", "2"])?;
    ensure!(log.lines().count() == 2, "{log}");
    let bundle = cluster.dir().join("bundle.tar.zst");
    let index = cluster.corten("h1", &["debug", "bundle", "-o", &bundle.to_string_lossy()])?;
    has(&index, &["failed  settings.json", "store/log.txt"])
}

fn healthy_worker(cluster: &Cluster) -> Result<()> {
    eventually("the worker's report", || {
        let worker = &json_of(cluster, "h1", "status")?["hosts"][1];
        ensure!(
            worker["clockOffsetSeconds"] == 0
                && worker["diskFreeBytes"].is_u64()
                && worker["certificatesExpire"].is_string()
                && worker["isStale"] == false,
            "{worker}"
        );
        Ok(())
    })
}

/// The fault: the cause was only in a log on the full disk, which ended in the middle of a line.
fn full_log_disk(cluster: &Cluster) -> Result<()> {
    step("the worker's disk for logs is full, and its proxy keeps exiting");
    let layout = cluster.layout("h2")?;
    let logs = layout.root.join("var/log");
    let logs = logs.display();
    let mount = Undo(cluster, "h2", format!("umount -l {logs}"));
    let script = format!("mount -t tmpfs -o size=1M full {logs}; ! cat /dev/zero > {logs}/filler");
    cluster.on("h2", &["sh", "-ec", &script])?;
    cluster
        .lab()
        .override_setting("h2", Role::Proxy, "misspelt = 1")?;
    cluster.corten("h2", &["host", "stop", "proxy"])?;
    cluster.corten("h2", &["host", "start", "proxy"])?;
    let cause = format!("the disk of {logs} is full");
    eventually("the proxy's error", || {
        let status = cluster.corten_fails("h2", &["host", "status"])?;
        has(&status, &[&cause, "failing", "misspelt"])
    })?;
    is_named_everywhere(cluster, "DiskFull", &cause)?;
    drop(mount);
    fs::remove_file(layout.role_overrides(Role::Proxy))?;
    cluster
        .corten("h2", &["host", "status", "--wait"])
        .map(drop)
}

fn frozen_disk(cluster: &Cluster) -> Result<()> {
    step("a disk of the worker does not answer");
    let disk = cluster.layout("h2")?.data_dir().join("store");
    let disk = disk.display();
    let image = cluster.dir().join("disk.img");
    let image = image.display();
    let _mount = Undo(
        cluster,
        "h2",
        format!("fsfreeze -u {disk}; umount -l {disk}"),
    );
    let script = format!(
        "truncate -s 32M {image}; mkfs.ext4 -q {image}; mkdir {disk}; mount -o loop {image} {disk}; fsfreeze -f {disk}"
    );
    cluster.on("h2", &["sh", "-ec", &script])?;
    let cause = format!("the disk of {disk} has not answered");
    is_named_everywhere(cluster, "DiskNotAnswering", &cause)
}

fn silent_worker(cluster: &Cluster) -> Result<()> {
    step("the worker is switched off");
    eventually("a report without problems", || {
        let worker = &json_of(cluster, "h1", "status")?["hosts"][1];
        ensure!(worker["problems"] == json!([]), "{worker}");
        Ok(())
    })?;
    cluster.lab().kill_host("h2", None)?;
    eventually("a stale row", || {
        has(&cluster.corten("h1", &["status"])?, &["StaleReport"])
    })
}

/// Checks that the worker h2 has a problem of this `kind` in its metrics, and that each command names the `cause`.
fn is_named_everywhere(cluster: &Cluster, kind: &str, cause: &str) -> Result<()> {
    eventually("the server's table", || {
        has(&cluster.corten("h1", &["status"])?, &[kind, cause])
    })?;
    let metrics = cluster.curl("h2", "http://127.0.0.1:10261/metrics")?;
    has(
        &metrics,
        &[&format!("corten_host_problem{{problem=\"{kind}\"}} 1")],
    )?;
    has(&cluster.corten_fails("h2", &["check"])?, &[cause])?;
    for question in ["node/h2", "-A"] {
        has(&cluster.corten_fails("h1", &["why", question])?, &[cause])?;
    }
    Ok(())
}

fn json_of(cluster: &Cluster, host: &str, command: &str) -> Result<Value> {
    let arguments = Vec::from_iter(command.split(' ').chain(["-o", "json"]));
    let text = cluster.corten(host, &arguments)?;
    serde_json::from_str(&text).with_context(|| format!("{command}: {text}"))
}

/// A shell line that runs on a host when this is dropped, so that a test that fails leaves no mount behind.
struct Undo<'a>(&'a Cluster, &'a str, String);

impl Drop for Undo<'_> {
    fn drop(&mut self) {
        // The line fails if the test has failed before it made the mount.
        let _ = self.0.on(self.1, &["sh", "-c", &self.2]);
    }
}
