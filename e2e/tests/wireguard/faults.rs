//! What goes wrong in an encrypted IPv6 cluster whose workers are in two segments. Pods send the marker all the time, and
//! the hosts' links must never have it.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::wait::has;
use serde_json::json;

use super::hosts::{EXTERNAL_IP, Hosts, WORKERS, is_clean, wait};

/// The MTU of pods: 1500 bytes, less the headers of IPv6, UDP and WireGuard.
const MTU: u32 = 1420;
/// How long pods send while a fault lasts.
const EXPOSURE: Duration = Duration::from_secs(5);

pub(super) fn run(hosts: &mut Hosts) -> Result<()> {
    let capture = hosts.capture()?;
    let targets = format!("{} {}", hosts.pod_ips("h3")?[0], hosts.service_ip()?);
    hosts.bash(
        "h2",
        &format!(
            "detach pod bash -c 'flood {targets}'; detach bash -c 'flood {}'",
            hosts.pod_ips("h3")?[0]
        ),
    )?;
    let of_h2 = hosts.pod_ips("h2")?[0];
    hosts.bash("h3", &format!("detach pod bash -c 'flood {of_h2}'"))?;
    hosts.pods_have_mtu(MTU)?;
    hosts.wg_agrees_with_nodes(&[])?;
    without_a_key(hosts)?;
    with_a_foreign_key(hosts)?;
    without_agent_and_device(hosts)?;
    behind_nat(hosts)?;
    capture.has_only_ciphertext()?;
    after_a_power_cut(hosts)?;
    removed(hosts)?;
    capture.has_only_ciphertext()
}

/// Whether a ping from the pod on `from` to `ip` is answered.
fn answers(hosts: &Hosts, from: &str, ip: IpAddr) -> Result<bool> {
    let script = format!("if pod ping -c 3 -W 3 {ip} >/dev/null; then echo answered; fi");
    Ok(hosts.bash(from, &script)?.contains("answered"))
}

fn without_a_key(hosts: &Hosts) -> Result<()> {
    step("a node without a key is named, and its plain packets reach no pod");
    let cluster = &hosts.cluster;
    hosts.why_says(&["node/h1"], &["h1 publishes no WireGuard key"])?;
    cluster.shows(&["get", "events"], &["WireGuardPeerWithoutKey"])?;
    let pod = hosts.pod_ips("h3")?[0];
    let counter = "pod grep Icmp6InEchos /proc/net/snmp6";
    let before = hosts.bash("h3", counter)?;
    // h1 is in the segment of h3, and routes to its pods directly. It also claims the address of a pod of h2.
    let claimed = hosts.pod_ips("h2")?[0];
    let script = format!(
        "ip route get {pod} | grep 'dev u0'; ip address add {claimed} dev lo nodad
        for source in {} {claimed}; do busybox ping -6 -c 2 -W 2 -I $source {pod} | grep '2 packets transmitted'; done
        ip address delete {claimed} dev lo",
        hosts.host("h1")?.ip
    );
    hosts.bash("h1", &script)?;
    ensure!(
        hosts.bash("h3", counter)? == before,
        "the pod has got a plain packet"
    );
    ensure!(
        answers(hosts, "h2", pod)? && hosts.bash("h3", counter)? != before,
        "the counter does not count"
    );
    Ok(())
}

fn with_a_foreign_key(hosts: &Hosts) -> Result<()> {
    step("the oldest node publishes the key and the address of h3");
    let cluster = &hosts.cluster;
    cluster.corten("h1", &["host", "stop", "node-agent"])?;
    // `kubectl patch` would read the subresource first, which a node may not do.
    let claim_for = |name: &str| {
        let mut node = cluster.get("node", name)?;
        node["metadata"]["resourceVersion"] = "".into();
        let key = hosts.announcement("h3")?.to_string();
        node["metadata"]["annotations"]["corten.dev/wireguard"] = key.into();
        node["status"]["addresses"] =
            json!([{"type": "InternalIP", "address": hosts.host("h3")?.ip}]);
        let line = format!(
            "--as=system:node:h1 --as-group=system:nodes replace --raw /api/v1/nodes/{name}/status -f -"
        );
        cluster.kubectl_with(&Vec::from_iter(line.split(' ')), &node.to_string())
    };
    let refused = claim_for("h2").err().context("h1 has changed h2")?;
    has(&refused.to_string(), &["is not allowed to modify node"])?;
    claim_for("h1")?;
    wait("the claim is named", || {
        // Only problems with Ready nodes are reported, so the test keeps h1 Ready in place of its agent.
        let ready = r#"{"status": {"conditions": [{"type": "Ready", "status": "True"}]}}"#;
        cluster.kubectl(&["patch", "node", "h1", "--subresource=status", "-p", ready])?;
        let now = jiff::Timestamp::now().strftime("%FT%T.000000Z").to_string();
        let renewal = json!({"spec": {"renewTime": now}}).to_string();
        cluster.kubectl(&[
            "patch",
            "lease",
            "h1",
            "-n",
            "kube-node-lease",
            "-p",
            &renewal,
        ])?;
        let cause = ["h1 publishes the WireGuard key of another node"];
        has(&hosts.condition("h2")?, &cause)?;
        has(&hosts.why(&["-A"])?, &cause)
    })?;
    cluster.shows(&["get", "events"], &["WireGuardPeerWithForeignKey"])?;
    hosts.wg_agrees_with_nodes(&[])?;
    hosts.pods_have_mtu(MTU)?;
    cluster.corten("h1", &["host", "start", "node-agent"])?;
    Ok(())
}

fn without_agent_and_device(hosts: &Hosts) -> Result<()> {
    step("the device is deleted under the running agent");
    hosts.bash("h2", "ip link delete corten-wg")?;
    hosts.pods_have_mtu(MTU)?;
    step("with the agent stopped, the device is deleted, and then the nftables ruleset is flushed");
    let cluster = &hosts.cluster;
    cluster.corten("h2", &["host", "stop", "node-agent"])?;
    for fault in ["ip link delete corten-wg", "nft flush ruleset"] {
        hosts.bash("h2", fault)?;
        std::thread::sleep(EXPOSURE);
    }
    cluster.corten("h2", &["host", "start", "node-agent"])?;
    hosts.pods_have_mtu(MTU)
}

fn behind_nat(hosts: &Hosts) -> Result<()> {
    step("h3 is put behind masquerade, and h2 behind a firewall");
    let h2 = hosts.host("h2")?.ip;
    hosts.on_router(
        "nft 'add table ip6 nat
            add chain ip6 nat pre { type nat hook prerouting priority -100; }
            add chain ip6 nat post { type nat hook postrouting priority 100; }
            add chain ip6 nat forward { type filter hook forward priority 0; }
            add rule ip6 nat post oifname br1 udp dport 8471 masquerade fully-random
            add rule ip6 nat forward ct status dnat accept
            add rule ip6 nat forward udp dport 8471 drop'",
    )?;
    // A node counts a session as alive for minutes, unless its peer has a new key.
    WORKERS.iter().try_for_each(|host| hosts.rotate_key(host))?;
    let pair = [
        "h2 and h3 cannot reach each other's WireGuard port",
        EXTERNAL_IP,
    ];
    hosts.why_says(&["-A"], &pair)?;
    hosts.why_says(&["service/echo", "--from", "pod/h2"], &pair)?;
    hosts
        .cluster
        .shows(&["get", "events"], &["WireGuardPeerUnreachable"])?;

    step("the router forwards the port of h2's external address");
    hosts.on_router(&format!(
        "nft add rule ip6 nat pre ip6 daddr {EXTERNAL_IP} udp dport 8471 dnat to {h2}; conntrack -F"
    ))?;
    hosts.pods_have_mtu(MTU)?;
    let router = hosts.cluster.lab().plan().gateway(1).primary().addr();
    for (host, endpoint) in [("h2", router.to_string()), ("h3", EXTERNAL_IP.to_owned())] {
        has(
            &hosts.bash(host, "wg show corten-wg endpoints")?,
            &[&format!("[{endpoint}]:")],
        )?;
    }
    for host in WORKERS {
        hosts.rotate_key(host)?;
        hosts.pods_have_mtu(MTU)?;
    }
    wait("the problem is gone", || {
        ensure!(
            !hosts.condition("h2")?.contains("h3"),
            "it is still reported"
        );
        Ok(())
    })
}

fn after_a_power_cut(hosts: &mut Hosts) -> Result<()> {
    step("the power of h2 is cut");
    let published = hosts.announcement("h2")?;
    let pod = hosts.pod_ips("h3")?[0];
    hosts.bash("h2", "sync")?;
    let guest = &mut hosts.guests[0];
    guest.cut_power();
    guest.power_on()?;
    guest.wait_until_up()?;
    hosts.cluster.lab().start_host("h2", None)?;
    wait("the pod network is unreachable", || {
        hosts.bash("h2", "ip -6 route | grep ^unreachable")
    })?;
    hosts.bash(
        "h2",
        &format!("detach bash -c 'flood {pod}'; echo $! > /run/flood.pid"),
    )?;
    wait("the pod reaches the other one", || {
        hosts.bash("h2", &format!("pod ping -c 1 -W 5 {pod}"))
    })?;
    ensure!(
        hosts.announcement("h2")? == published,
        "the key or the phase has changed"
    );
    Ok(())
}

fn removed(hosts: &Hosts) -> Result<()> {
    step("h3 is removed from the cluster, but keeps its device and its key");
    let cluster = &hosts.cluster;
    let pod = wait("the pod has its new address", || {
        let pod = hosts.pod_ips("h2")?[0];
        ensure!(answers(hosts, "h3", pod)?, "no answer");
        Ok(pod)
    })?;
    cluster.corten("h3", &["host", "stop"])?;
    cluster.kubectl(&["delete", "node", "h3"])?;
    wait("h2 has no peer", || {
        hosts.bash("h2", r#"peers=$(wg show corten-wg peers); [ -z "$peers" ]"#)
    })?;
    ensure!(
        !answers(hosts, "h3", pod)?,
        "the removed node still reaches a pod"
    );

    step("h2 is reset");
    hosts.bash("h2", "kill $(< /run/flood.pid)")?;
    has(
        &cluster.corten("h2", &["reset"])?,
        &["kubectl delete node h2"],
    )?;
    cluster.kubectl(&["delete", "node", "h2"])?;
    is_clean(cluster, "h2")
}
