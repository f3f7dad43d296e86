//! Certificates of 60 seconds are renewed while everything runs: no request fails and no process restarts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten_e2e::Cluster;
use corten_e2e::cluster::step;

use super::{eventually, kubectl, run_web};

const LIFETIME: &str = "--certificate-lifetime=60s";

#[test]
#[ignore = "takes minutes: make e2e SUITE=install"]
fn a_cluster_outlives_its_first_certificates() {
    let cluster = Cluster::install("renew", 1, 2, &[LIFETIME]).expect("cluster");
    cluster.lab().stop_host("h3", None).expect("stopped");
    cluster.kubectl(&["cordon", "h3"]).expect("cordoned");
    outlive(&cluster, &["h1", "h2"], Duration::from_secs(65)).expect("renewals");
    step("a worker that was off until its certificate expired joins again");
    let token = cluster.token_for("h1", "h3").expect("token");
    cluster.join("h3", &token, &[]).expect("joined");
}

#[test]
#[ignore = "takes 11 minutes: make e2e SUITE=certificates"]
fn nothing_notices_ten_minutes_of_renewals() {
    let cluster = Cluster::install("renew10", 3, 1, &[LIFETIME]).expect("cluster");
    outlive(
        &cluster,
        &["h1", "h2", "h3", "h4"],
        Duration::from_secs(600),
    )
    .expect("renewals");
}

/// Keeps using the cluster for `duration` while its certificates are renewed, and checks that no request fails and no
/// process restarts. The last of `hosts` is a worker, and the others are servers.
fn outlive(cluster: &Cluster, hosts: &[&str], duration: Duration) -> Result<()> {
    let begin = Instant::now();
    let lab = cluster.lab();
    let (worker, servers) = hosts.split_last().context("no hosts")?;
    run_web(cluster, worker)?;
    let pids = || {
        hosts
            .iter()
            .flat_map(|host| Role::ALL.map(|role| lab.role_pid(host, role)))
            .collect::<Result<Vec<_>>>()
    };
    let before = pids()?;
    let mut rounds = 0;
    while begin.elapsed() < duration {
        // Each kubectl reads the kubeconfig anew and makes new TLS connections, to the API server and on to the agent.
        let server = format!(
            "--server=https://{}:6443",
            lab.plan().hosts[rounds % servers.len()].ip
        );
        cluster.kubectl(&[&server, "create", "configmap", &format!("round-{rounds}")])?;
        cluster.kubectl(&[&server, "exec", "web", "--", "true"])?;
        rounds += 1;
        std::thread::sleep(Duration::from_secs(2));
    }
    ensure!(pids()? == before, "a role restarted");
    step(&format!(
        "{rounds} writes and execs in {} s, none failed",
        duration.as_secs()
    ));
    // Connections to the store and the node agents outlive their certificates. Restarting the store and the API server
    // makes the other roles reconnect with the certificates that they have reloaded.
    for role in ["store", "apiserver"] {
        for server in servers {
            cluster.corten(server, &["host", "restart", role])?;
            eventually("all units are ready", || {
                cluster.corten(server, &["host", "status"])
            })?;
        }
    }
    kubectl(
        cluster,
        "create deployment later --image=registry.test/web:1",
    )?;
    kubectl(
        cluster,
        "wait deployment/later --for=condition=Available --timeout=5s",
    )
    .map(drop)
}
