//! Follows the runbooks for a stuck pod and a read-only disk, with those faults on a worker.

use std::time::Duration;

use anyhow::{Context, Result};
use corten::cluster::roles::Role;
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::image::web;
use corten_e2e::wait::{eventually, has};
use corten_node_agent::testing::HungMount;
use serde_json::json;

use super::{WORKER, code, follow, shell};

#[test]
#[ignore = "takes over a minute; run it with `make e2e SUITE=runbooks`"]
fn the_pages_on_stuck_pods_and_read_only_disks_work_as_written() {
    let cluster = Cluster::bare("stuck", 5).expect("hosts");
    scenario(&cluster).expect("the scenario");
}

fn scenario(cluster: &Cluster) -> Result<()> {
    cluster.init("h1", &[])?;
    cluster.join(WORKER, &cluster.token("h1", "node")?, &[])?;
    cluster.push(&web("1"), "web:1")?;
    stuck_pods(cluster)?;
    read_only_disk(cluster)
}

fn stuck_pods(cluster: &Cluster) -> Result<()> {
    let mounts = cluster.dir().join("mnt");
    let path = mounts.join("nfs");
    let hung = HungMount::at(&path)?;
    for name in ["web", "web-2", "web-3"] {
        create_pod(cluster, name, &path.to_string_lossy(), "sleep 600")?;
    }
    create_pod(
        cluster,
        "reader",
        &mounts.to_string_lossy(),
        "exec ls /data/nfs/file",
    )?;
    let expected = format!("{} of {WORKER} does not answer", path.display());
    why_says(cluster, "stuck-pod", "Find the cause", &expected)?;
    let mut requests = Vec::new();
    eventually("the reader waits in the kernel", || {
        requests.extend(hung.take_requests());
        requests
            .contains(&HungMount::LOOKUP)
            .then_some(())
            .context("no lookup")
    })?;
    shell(
        cluster,
        "h1",
        "kubectl delete pod reader --now --wait=false",
    )?;
    follow(cluster, "stuck-pod", "A file system does not answer")?;

    restart_agent(cluster)?;
    create_pod(cluster, "other", "/tmp", "sleep 600")?;
    cluster.ready(&["other"], Duration::from_secs(90))?;

    eventually("the reader is explained", || {
        let answer = shell(cluster, "h1", "corten why pod/reader || true")?;
        has(&answer, &["its container c cannot be killed"])
    })?;
    follow(cluster, "stuck-pod", "A process cannot be killed")?;
    drop(hung);
    cluster.ready(&["web"], Duration::from_secs(90))?;
    shell(
        cluster,
        "h1",
        "kubectl wait --for=delete pod/reader --timeout=90s",
    )
    .map(drop)
}

/// Ends the worker's node agent with SIGTERM alone, and starts another.
fn restart_agent(cluster: &Cluster) -> Result<()> {
    step("the agent exits on SIGTERM while the mount hangs");
    let pid = cluster
        .lab()
        .role_pid(WORKER, Role::NodeAgent)?
        .context("no agent")?;
    shell(cluster, WORKER, &format!("kill {pid}"))?;
    eventually("all threads of the agent have ended", || {
        // A process that has exited but is not reaped yet still has its main thread.
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        (threads <= 1).then_some(()).context("threads are left")
    })?;
    cluster
        .corten(WORKER, &["host", "restart", "node-agent"])
        .map(drop)
}

fn read_only_disk(cluster: &Cluster) -> Result<()> {
    let logs = cluster.layout(WORKER)?.pod_log_dir();
    let logs = logs.to_string_lossy();
    cluster.on(WORKER, &["mount", "--bind", "-o", "ro", &logs, &logs])?;
    let followed = why_says(cluster, "read-only-disk", "Find the disk", "is read-only")
        .and_then(|()| follow(cluster, "read-only-disk", "Find out why it has failed"));
    cluster.on(WORKER, &["umount", "--lazy", &logs])?;
    followed?;
    follow(cluster, "read-only-disk", "Check the node")
}

/// Repeats the `corten why` of a runbook's section until it says `expected`. The command fails if it finds a problem.
fn why_says(cluster: &Cluster, page: &str, heading: &str, expected: &str) -> Result<()> {
    let lines = code(page, heading)?;
    let command = lines.iter().find_map(|line| line.strip_prefix("h1# "));
    let command = command.context("the section has no command")?;
    let command = format!("{} || true", command.replace("/w1", &format!("/{WORKER}")));
    eventually(&command, || {
        has(&shell(cluster, "h1", &command)?, &[expected])
    })
}

/// Creates a pod on the worker whose container runs `line`, with the host's directory `path` at `/data`.
fn create_pod(cluster: &Cluster, name: &str, path: &str, line: &str) -> Result<()> {
    let container = json!({"name": "c", "image": "registry.test/web:1", "command": ["sh", "-c", line],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let volume = json!({"name": "data", "hostPath": {"path": path, "type": "Directory"}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"nodeName": WORKER, "containers": [container], "volumes": [volume]}});
    eventually("the pod is created", || cluster.apply(&pod.to_string())).map(drop)
}
