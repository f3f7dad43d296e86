//! Turns encryption on and off on a running dual-stack cluster whose hosts route directly, while connections of every
//! kind stay open.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use corten_e2e::background::Background;
use corten_e2e::cluster::step;
use corten_e2e::wait::has;

use super::hosts::{Hosts, MARKER, ON, WORKERS, is_clean, wait};

pub(super) fn run(hosts: &Hosts) -> Result<()> {
    let cluster = &hosts.cluster;
    hosts.pods_have_mtu(1450)?;
    let plain = hosts.capture()?;
    hosts.bash(
        "h3",
        "detach pod socat TCP6-LISTEN:9000,fork,reuseaddr,ipv6only=0 PIPE",
    )?;
    let mut streams = Streams {
        hosts,
        count: 0,
        outside: Vec::new(),
    };
    streams.open("plain")?;
    streams.are_alive()?;
    ensure!(
        plain.markers()? > 0,
        "the capture does not show plain traffic"
    );
    drop(plain);

    turn_on(hosts)?;
    let capture = hosts.capture()?;
    streams.are_alive()?;
    streams.open("encrypted")?;
    streams.are_alive()?;
    hosts.pods_have_mtu(1440)?;
    let url = format!("http://{}/?{MARKER}", hosts.host("h2")?.ip);
    wait("the ingress answers", || {
        has(&cluster.curl("h1", &url)?, &["1 h3"])
    })?;
    // h2 has made connections to the pod from its own addresses, while it routed directly.
    let of_h2 = cluster.lab().plan().addresses(hosts.host("h2")?);
    let of_h2: Vec<IpAddr> = of_h2.iter().map(|address| address.addr()).collect();
    hosts.wg_agrees_with_nodes(&of_h2)?;
    disturb(hosts, &streams, &of_h2)?;
    capture.has_only_ciphertext()?;

    step("encryption is turned off");
    cluster.corten("h1", &["host", "start", "node-agent"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "node/h1", "--timeout=2m"])?;
    let said = cluster.corten(
        "h1",
        &[
            "config",
            "set",
            "networks.encryption=none",
            "--ready-timeout=5m",
        ],
    )?;
    has(&said, &["no longer be encrypted"])?;
    for host in WORKERS {
        wait("nothing of WireGuard is left", || is_clean(cluster, host))?;
    }
    streams.are_alive()?;
    hosts.pods_have_mtu(1450)?;
    ensure!(capture.markers()? > 0, "traffic is still encrypted");
    let restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    let restarts = cluster.kubectl(&["get", "pods", "-o", restarts])?;
    ensure!(restarts == "0 0", "restarts: {restarts}");
    Ok(())
}

/// Turns encryption on, and returns as soon as one worker says that its traffic is encrypted.
fn turn_on(hosts: &Hosts) -> Result<()> {
    let cluster = &hosts.cluster;
    step("encryption is turned on");
    cluster.corten(
        "h1",
        &["config", "set", "--no-wait", "--ready-timeout=5m", ON],
    )?;
    cluster.corten("h1", &["config", "status", "--wait"])?;
    step("the workers wait for h1, which is Ready and has no key, and still reach it");
    for host in WORKERS {
        wait("the worker waits only for h1", || {
            has(
                &hosts.condition(host)?,
                &["WireGuardStarting: pod traffic with h1 is not"],
            )
        })?;
    }
    let pod = hosts.pod_ips("h3")?[0];
    cluster.curl("h1", &format!("http://{pod}:8080/"))?;
    cluster.corten("h1", &["host", "stop", "node-agent"])?;
    let down = r#"{"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}"#;
    cluster.kubectl(&["patch", "node", "h1", "--subresource=status", "-p", down])?;
    cluster.kubectl(&[
        "wait",
        "--for=condition=PodTrafficEncrypted",
        "node/h2",
        "--timeout=3m",
    ])?;
    step("h2 says that its traffic is encrypted");
    Ok(())
}

/// Does to an encrypting node what must cost no connection.
fn disturb(hosts: &Hosts, streams: &Streams<'_>, host_addresses: &[IpAddr]) -> Result<()> {
    let cluster = &hosts.cluster;
    step("each worker's key is replaced");
    for host in WORKERS {
        hosts.rotate_key(host)?;
        streams.are_alive()?;
    }
    hosts.wg_agrees_with_nodes(host_addresses)?;
    cluster.shows(
        &["get", "events"],
        &["WireGuardKeyRotated", "WireGuardEnforced"],
    )?;

    step("traffic flows while the agent is stopped, and its key stays");
    let published = hosts.announcement("h3")?;
    cluster.corten("h3", &["host", "stop", "node-agent"])?;
    streams.are_alive()?;
    cluster.corten("h3", &["host", "start", "node-agent"])?;

    step("the nftables table is deleted under the running agent");
    hosts.bash("h2", "nft delete table inet corten-wireguard")?;
    wait("the table is back", || {
        hosts.bash("h2", "nft list table inet corten-wireguard")
    })?;
    hosts.wg_agrees_with_nodes(host_addresses)?;
    hosts.pods_have_mtu(1440)?;
    ensure!(
        hosts.announcement("h3")? == published,
        "the key has changed"
    );
    Ok(())
}

/// The open TCP connections to the pod on h3.
struct Streams<'a> {
    hosts: &'a Hosts,
    count: usize,
    /// The clients on h1, which come in through a node port of h2.
    outside: Vec<Background>,
}

impl Streams<'_> {
    /// Opens a connection from h2's pod and one from its host to each address of the pod on h3 and to its Service, and
    /// one through a node port. Their names begin with `prefix`.
    fn open(&mut self, prefix: &str) -> Result<()> {
        let hosts = self.hosts;
        let mut targets = hosts.pod_ips("h3")?;
        targets.push(hosts.service_ip()?);
        for ip in targets {
            wait("the port answers", || {
                hosts.bash(
                    "h2",
                    &format!("timeout 10 bash -c ': <>/dev/tcp/{ip}/9000'"),
                )
            })?;
            let script = format!(
                "detach pod bash -c 'stream {prefix}-pod-{ip} {ip} 9000'; detach bash -c 'stream {prefix}-host-{ip} {ip} 9000'"
            );
            hosts.bash("h2", &script)?;
            self.count += 2;
        }
        let node = hosts.host("h2")?.ip;
        let script = format!(
            "{}\nstream {prefix}-node-port {node} 30900",
            include_str!("functions.sh")
        );
        let mut command = hosts.cluster.lab().on_host("h1", "bash")?;
        command.args(["-c", &script]);
        let out = hosts.cluster.dir().join(format!("{prefix}.out"));
        self.outside.push(Background::spawn(command, out)?);
        self.count += 1;
        Ok(())
    }

    /// The content of each connection's file, by the file's name.
    fn echoes(&self) -> Result<BTreeMap<String, String>> {
        let mut echoes = BTreeMap::new();
        for host in ["h1", "h2"] {
            for line in self
                .hosts
                .bash(host, r#"cd "$state"; grep -H . stream-*"#)?
                .lines()
            {
                let (name, content) = line.rsplit_once(':').context("no content")?;
                echoes.insert(name.to_owned(), content.to_owned());
            }
        }
        ensure!(echoes.len() == self.count, "only {echoes:?}");
        Ok(echoes)
    }

    /// Waits until every connection has had one more echo. Fails at once if one has ended.
    fn are_alive(&self) -> Result<()> {
        let before = wait("all connections are open", || self.echoes())?;
        let now = wait("all connections get echoes", || {
            let now = self.echoes()?;
            let is_stalled = |name: &&String| now[*name] == before[*name] && now[*name] != "ended";
            let stalled: Vec<&String> = now.keys().filter(is_stalled).collect();
            ensure!(stalled.is_empty(), "stalled: {stalled:?}");
            Ok(now)
        })?;
        ensure!(now.values().all(|content| content != "ended"), "{now:?}");
        Ok(())
    }
}
