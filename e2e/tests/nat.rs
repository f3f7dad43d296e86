//! Tests workers that the API servers cannot connect to, and reach only through the tunnels that the workers hold open.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten::dev::lab::Shape;
use corten_e2e::background::Background;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::web;
use corten_e2e::wait::{eventually, has, until};

const LIMIT: Duration = Duration::from_secs(120);
const PROXIED: &str = "/api/v1/namespaces/default";

/// The nftables script with which a host drops all connections that others open to it.
pub(crate) const FIREWALL: &str = "add table inet closed; \
    add chain inet closed input { type filter hook input priority -10; }; \
    add rule inet closed input iifname u0 ct state new drop";

/// The pod `web` with a Service and the host port 8081, and the pod `host` in the host's network, both on `node`.
fn manifest(node: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: web, labels: {{app: web}}}}
spec:
  nodeName: {node}
  containers: [{{name: c, image: 'registry.test/web:1', ports: [{{containerPort: 8080, hostPort: 8081}}]}}]
---
apiVersion: v1
kind: Pod
metadata: {{name: host}}
spec:
  nodeName: {node}
  hostNetwork: true
  containers: [{{name: c, image: 'registry.test/web:1'}}]
---
apiVersion: v1
kind: Service
metadata: {{name: web}}
spec: {{selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}
"
    )
}

fn deploy(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.push(&web("1"), "web:1")?;
    eventually("the pods are created", || cluster.apply(&manifest(node)))?;
    cluster.ready(&["web", "host"], LIMIT)?;
    cluster.shows(&["logs", "web"], &["serving 1"])?;
    cluster.shows(&["logs", "host"], &["serving 1"])
}

/// Starts a lab with the server h1, and with the worker h2 behind NAT.
fn start_behind_nat(name: &str) -> Result<Cluster> {
    let shape = Shape {
        members: 1,
        nodes: 2,
        segments: 2,
    };
    let cluster = Cluster::prepare(name, shape)?;
    cluster.lab().masquerade("h2")?;
    cluster.run()
}

#[test]
fn logs_exec_proxy_metrics_and_extensions_work_behind_nat() {
    let cluster = start_behind_nat("nat").expect("a cluster");
    behind_nat(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
}

fn behind_nat(cluster: &Cluster) -> Result<()> {
    cluster.apply(&crate::admission::extensions(cluster)?)?;
    deploy(cluster, "h2")?;
    step("the server reaches neither the worker nor its pods");
    for pod in ["web", "host"] {
        let url = format!(
            "http://{}:8080/",
            cluster.field("pod", pod, "/status/podIP")?
        );
        ensure!(cluster.curl("h1", &url).is_err(), "{url} answers");
    }
    streams(cluster)?;
    proxies(cluster)?;
    step("resource metrics, an aggregated API and a webhook");
    cluster.shows(&["top", "pod", "web"], &["web", "Mi"])?;
    cluster.shows(&["get", "cups", "-o", "name"], &["cup.tea.example.org/"])?;
    let quota = ["create", "quota", "q", "--dry-run=server"];
    has(
        &cluster.kubectl_fails(&quota, "")?,
        &["denied the request: no tea"],
    )?;

    step(
        "an exec whose node agent is killed fails, and so does a webhook call until the agent is back",
    );
    let sessions = start_sessions(cluster)?;
    cluster.lab().kill_host("h2", Some(Role::NodeAgent))?;
    let waiting = Background::kubectl(cluster, "quota", &quota)?;
    expect_failures(sessions, "its connection was closed")?;
    let absent = "the node h2 has no tunnel to this api server";
    waiting.until_it_says(absent)?;
    cluster.lab().start_host("h2", Some(Role::NodeAgent))?;
    eventually("the webhook answers again", || {
        has(&cluster.kubectl_fails(&quota, "")?, &["no tea"])
    })
}

fn streams(cluster: &Cluster) -> Result<()> {
    step("exec with its exit code, a copy in both directions, and port-forward");
    let failed = cluster.kubectl_output(&["exec", "web", "--", "sh", "-c", "exit 7"], "")?;
    ensure!(failed.status.code() == Some(7), "{failed:?}");
    let [sent, returned] = ["sent", "returned"].map(|name| cluster.dir().join(name));
    let content: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
    std::fs::write(&sent, &content)?;
    cluster.kubectl(&["cp", &sent.to_string_lossy(), "web:/tmp/file"])?;
    cluster.kubectl(&["cp", "web:/tmp/file", &returned.to_string_lossy()])?;
    ensure!(std::fs::read(&returned)? == content, "the copy differs");

    let forward = Background::kubectl(cluster, "forward", &["port-forward", "web", "18080:8080"])?;
    forward.until_it_says("Forwarding from")?;
    let mut curl = cluster.lab().beside("curl");
    curl.args(["-fsS", "--noproxy", "*", "http://127.0.0.1:18080/"]);
    has(&corten_e2e::machine::output(&mut curl)?, &["1 web"])
}

fn proxies(cluster: &Cluster) -> Result<()> {
    step("the proxy of a pod, a Service and the node; other ports of the node are refused");
    for (path, expected) in [
        (format!("{PROXIED}/pods/web:8080/proxy/"), "1 web"),
        (format!("{PROXIED}/pods/host:8080/proxy/"), "1 h2"),
        (format!("{PROXIED}/services/web:80/proxy/"), "1 web"),
        ("/api/v1/nodes/h2:8081/proxy/".to_owned(), "1 web"),
        ("/api/v1/nodes/h2/proxy/stats/summary".to_owned(), "h2"),
    ] {
        has(&cluster.kubectl(&["get", "--raw", &path])?, &[expected])?;
    }
    for (path, expected) in [
        (
            format!("{PROXIED}/pods/web:81/proxy/"),
            "Connection refused",
        ),
        (
            "/api/v1/nodes/h2:10262/proxy/".to_owned(),
            "no running pod declares the node's TCP port 10262",
        ),
    ] {
        has(
            &cluster.kubectl_fails(&["get", "--raw", &path], "")?,
            &[expected],
        )?;
    }
    Ok(())
}

/// Starts an exec over WebSocket, one over SPDY, and a followed log, all of the pod `web`.
fn start_sessions(cluster: &Cluster) -> Result<[Background; 3]> {
    let exec = |websockets: &str| {
        let mut kubectl = cluster.lab().kubectl();
        kubectl
            .args(["exec", "web", "--", "sh", "-c", "echo serving; sleep 600"])
            .env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websockets);
        Background::spawn(
            kubectl,
            cluster.dir().join(format!("exec-{websockets}.out")),
        )
    };
    let log = Background::kubectl(cluster, "log", &["logs", "-f", "web"])?;
    let sessions = [exec("true")?, exec("false")?, log];
    for session in &sessions {
        session.until_it_says("serving")?;
    }
    Ok(sessions)
}

/// Checks that all `sessions` fail, and that the execs name the `cause` for which the tunnel was cut.
fn expect_failures(sessions: [Background; 3], cause: &str) -> Result<()> {
    for (index, mut session) in sessions.into_iter().enumerate() {
        let status = session.wait_without_input()?;
        ensure!(!status.success(), "success after: {}", session.said());
        if index < 2 {
            let lost = "lost the connection to the node agent";
            has(&session.said(), &[lost, "the node's tunnel was cut", cause])?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "waits for a roll-out: make e2e SUITE=nat"]
fn a_worker_behind_nat_takes_a_configuration_and_reports_its_health() -> Result<()> {
    let cluster = start_behind_nat("natconf")?;
    cluster.corten("h1", &["config", "set", "roles.node-agent.max_pods=77"])?;
    let capacity = ["get", "node", "h2", "-o=jsonpath={.status.capacity.pods}"];
    cluster.shows(&capacity, &["77"])?;
    eventually("both hosts are healthy", || {
        has(&cluster.corten("h1", &["status"])?, &["h2"])
    })?;
    let bundle = cluster.dir().join("bundle.tar.zst");
    let arguments = ["debug", "bundle", "--output", &bundle.to_string_lossy()];
    cluster.corten("h2", &arguments).map(drop)
}

#[test]
#[ignore = "four hosts, and waits for timeouts: make e2e SUITE=nat"]
fn tunnels_follow_firewalls_restarts_and_partitions() {
    let cluster = Cluster::install("natlong", 3, 1, &[]).expect("a cluster");
    faults(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
}

fn faults(cluster: &Cluster) -> Result<()> {
    let hosts = &cluster.lab().plan().hosts;
    let server = |index: usize| format!("--server=https://{}:6443", hosts[index].ip);
    let logs = |index| logs_through(cluster, index);
    deploy(cluster, "h4")?;
    for index in 0..3 {
        let metrics = [&server(index), "get", "--raw", "/metrics"];
        cluster.shows(&metrics, &["apiserver_node_tunnels 4"])?;
    }

    step("a node that can be dialed is dialed, so its pods answer while its agent is down");
    let pod_proxy = ["get", "--raw", &format!("{PROXIED}/pods/host:8080/proxy/")];
    cluster.lab().kill_host("h4", Some(Role::NodeAgent))?;
    has(&cluster.kubectl(&pod_proxy)?, &["1 h4"])?;
    cluster.lab().start_host("h4", Some(Role::NodeAgent))?;
    for index in 0..3 {
        eventually("the logs are back", || logs(index))?;
    }

    step("a connection that the node's network stops does not take the tunnel instead");
    let drop_port = "add table inet port; add chain inet port input { type filter hook input priority -10; }; \
                     add rule inet port input iifname u0 tcp dport 8080 drop";
    cluster.on("h4", &["nft", drop_port])?;
    has(&cluster.kubectl_fails(&pod_proxy, "")?, &["i/o timeout"])?;
    cluster.on("h4", &["nft", "delete table inet port"])?;

    step("once the node drops inbound connections, each server's next request uses the tunnel");
    cluster.on("h4", &["nft", FIREWALL])?;
    for index in 0..3 {
        has(&logs(index)?, &["serving 1"])?;
    }
    has(&cluster.kubectl(&pod_proxy)?, &["1 h4"])?;

    step("a restarted API server gets its tunnel back");
    cluster.lab().kill_host("h3", Some(Role::Apiserver))?;
    cluster.lab().start_host("h3", Some(Role::Apiserver))?;
    eventually("h3 serves the logs", || logs(2))?;

    partitions(cluster)
}

/// Reads the log of the pod `web` through the API server of the lab's host number `index`, counted from 0.
fn logs_through(cluster: &Cluster, index: usize) -> Result<String> {
    let ip = cluster.lab().plan().hosts[index].ip;
    cluster.kubectl(&[&format!("--server=https://{ip}:6443"), "logs", "web"])
}

fn partitions(cluster: &Cluster) -> Result<()> {
    let hosts = &cluster.lab().plan().hosts;
    let logs = |index| logs_through(cluster, index);
    step("a silent cut ends the sessions with an error, and the event and `corten why` name it");
    let sessions = eventually("sessions start", || start_sessions(cluster))?;
    cluster.lab().cut("h4")?;
    expect_failures(sessions, "nothing has arrived for")?;
    cluster.lab().heal("h4")?;
    reported(
        cluster,
        "TunnelCut",
        "which ended 3 log, exec or port-forward",
    )?;

    step("an API server that the node cannot reach is named");
    let block = format!(
        "add chain inet closed output {{ type filter hook output priority -10; }}; \
         add rule inet closed output ip daddr {} tcp dport 6443 reject with tcp reset",
        hosts[2].ip
    );
    cluster.on("h4", &["nft", &block])?;
    let missing = format!("only 2 of 3 API servers: {}:6443", hosts[2].ip);
    reported(cluster, "TunnelMissing", &missing)?;
    let error = logs(2).err().context("h3 has served the logs")?;
    has(
        &error.to_string(),
        &["the node h4 has no tunnel to this API server"],
    )?;
    cluster.on("h4", &["nft", "flush chain inet closed output"])?;
    eventually("h3 serves the logs again", || logs(2)).map(drop)
}

/// Waits until the node h4 has an event with `reason` and `message`, and checks that `corten why` says the same.
fn reported(cluster: &Cluster, reason: &str, message: &str) -> Result<()> {
    let selector = format!("--field-selector=reason={reason},involvedObject.name=h4");
    until(reason, LIMIT, || {
        let events = cluster.kubectl(&["get", "events", &selector]);
        let found = events.and_then(|events| has(&events, &[message]));
        found.map_err(|error| error.to_string())
    })?;
    eventually("`corten why` names the cause", || {
        let mut why = cluster.corten_command("h1", &["why", "node/h4", "-o", "json"])?;
        let output = why.env("KUBECONFIG", cluster.lab().kubeconfig()).output()?;
        has(&String::from_utf8_lossy(&output.stdout), &[reason, message])
    })
}
