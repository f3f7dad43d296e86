//! The encryption of pod traffic with WireGuard. The judges are `wg` of wireguard-tools, and tcpdump on the hosts' links.
//!
//! The workers h2 and h3 are guests with Debian's kernel. The server h1 is not, so its own file turns encryption off, and
//! it plays the node without a key.

mod faults;
mod hosts;
mod switch;

use std::process::Command;

use anyhow::{Result, ensure};
use corten::cluster::Stack;
use corten_e2e::Cluster;
use corten_e2e::background::Background;
use corten_e2e::cluster::step;
use corten_e2e::guest::Guest;
use corten_e2e::wait::{eventually, has};

use self::hosts::{Hosts, ON, wait};

// WireGuard fails either because this machine's kernel lacks it, or else because its port is taken.
#[test]
fn a_host_that_cannot_encrypt_takes_the_change_back() -> Result<()> {
    let cluster = Cluster::install("wgback", 1, 0, &[])?;
    let refused = cluster.corten_fails("h1", &["config", "set", ON, "networks.plugin=cni"])?;
    has(&refused, &["turn on the provider's own encryption"])?;
    let mut hold = cluster.lab().on_host("h1", "perl")?;
    hold.arg("-e").arg(
        r#"$| = 1; socket(S, 2, 2, 17); bind(S, pack("S n x12", 2, 8471)) or die $!; print "bound\n"; sleep"#,
    );
    let holder = Background::spawn(hold, cluster.dir().join("holder.out"))?;
    holder.until_it_says("bound")?;

    let said = cluster.corten_fails("h1", &["config", "set", ON])?;
    let names_cause = said.contains("kernel has no WireGuard") || said.contains("UDP port 8471");
    ensure!(names_cause && said.contains("taken back"), "{said}");
    cluster.shows(&["get", "events"], &["WireGuardFailed"])?;
    eventually("nothing of WireGuard is left", || {
        hosts::is_clean(&cluster, "h1")
    })
}

#[test]
#[ignore = "needs QEMU: make e2e SUITE=wireguard"]
fn encryption_is_turned_on_and_off_under_open_connections() -> Result<()> {
    let hosts = Hosts::start("wgswitch", Stack::Dual, 1, None)?;
    switch::run(&hosts)
}

#[test]
#[ignore = "needs QEMU: make e2e SUITE=wireguard"]
fn an_encrypted_cluster_fails_closed() -> Result<()> {
    let mut hosts = Hosts::start("wgclosed", Stack::Ipv6, 2, Some(ON))?;
    faults::run(&mut hosts)
}

// Here the server is a guest too, so all nodes encrypt, and the commands are exactly those of the guide.
#[test]
#[ignore = "needs QEMU: make e2e SUITE=wireguard"]
fn a_closed_port_takes_the_change_back_and_an_open_one_ends_encrypted() -> Result<()> {
    let cluster = Cluster::bare("wgserver", 2)?;
    let mut guests = [
        Guest::create(&cluster, "h1")?,
        Guest::create(&cluster, "h2")?,
    ];
    // One emulated CPU is too slow for a debug build of the control plane.
    guests[0].cpus = 2;
    guests.iter_mut().try_for_each(Guest::power_on)?;
    guests.iter_mut().try_for_each(Guest::wait_until_up)?;
    cluster.init("h1", &["--network-encryption", "wireguard"])?;
    cluster.join("h2", &cluster.token("h1", "node")?, &[])?;
    let ping = || cluster.on("h2", &["ping", "-c", "1", "-W", "5", "10.244.0.1"]);
    let route = || cluster.on("h2", &["ip", "route", "get", "10.244.0.1"]);
    wait("the worker reaches the server's pod network", ping)?;
    has(&route()?, &["dev corten-wg"])?;

    step("encryption is turned off");
    let set = |setting| ["config", "set", "--ready-timeout=2m", setting];
    cluster.corten("h1", &set("networks.encryption=none"))?;
    wait("the route is direct", || has(&route()?, &["dev u0"]))?;

    step("it is turned on while the server's firewall drops WireGuard");
    let firewall =
        "add table inet wall; add chain inet wall input { type filter hook input priority 0; }
        add rule inet wall input udp dport 8471 drop";
    cluster.on("h1", &["nft", firewall])?;
    let said = cluster.corten_fails("h1", &set(ON))?;
    has(
        &said,
        &["taken back", "no WireGuard handshake with h1", ":8471"],
    )?;
    wait("the worker reaches the server's pod network", ping)?;

    step("it is turned on with the port open");
    cluster.on("h1", &["nft", "delete table inet wall"])?;
    let said = cluster.corten("h1", &set(ON))?;
    has(&said, &["pod traffic between nodes is encrypted"])?;
    has(&route()?, &["dev corten-wg"])?;
    ping().map(drop)
}

/// Prints the benchmark's figures for two emulated hosts, and asserts nothing about them.
#[test]
#[ignore = "needs QEMU: make e2e SUITE=wireguard"]
fn the_benchmark_runs() -> Result<()> {
    let hosts = Hosts::start("wgbench", Stack::Ipv4, 1, Some(ON))?;
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/bench/wireguard.sh"));
    for host in ["h2", "h3"] {
        command.arg(hosts.entry_command(host)?);
    }
    step(&corten_e2e::machine::output(&mut command)?);
    Ok(())
}
