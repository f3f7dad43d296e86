//! A lab's network: namespaces, a bridge per segment, the router, and the nftables table for partitions, all within the
//! lab's namespaces. Each host also has a UTS namespace, mounted in its directory.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, bail};
use corten_api::rules::ip::Family;
use ipnet::IpNet;

use super::plan::{Host, Plan};
use crate::cluster::Stack;

pub(super) fn underlay_namespace(plan: &Plan) -> String {
    format!("{}-net", plan.name)
}

pub(super) fn host_namespace(plan: &Plan, host: &Host) -> String {
    format!("{}-{}", plan.name, host.name)
}

/// Where a host's UTS namespace is mounted.
fn host_uts(plan: &Plan, host: &Host) -> PathBuf {
    plan.host_dir(host).join("uts")
}

/// The path of the symbolic link to a lab host's mount namespace. If the link does not exist, the host uses the mounts
/// of the machine.
pub(super) fn host_mount_namespace(plan: &Plan, host: &Host) -> PathBuf {
    plan.host_dir(host).join("mount-namespace")
}

/// The path of the symbolic link to a program that runs all commands of a lab host. Most hosts have none.
pub(super) fn host_command_wrapper(plan: &Plan, host: &Host) -> PathBuf {
    plan.host_dir(host).join("command-wrapper")
}

/// Prepares an `nsenter` command that enters the network namespace `namespace`. `ip netns exec` is not used, because it
/// would hide the cgroups behind a fresh `/sys`.
fn enter(namespace: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}"));
    command
}

/// Prepares a command that runs `program` in the namespaces of a lab host, with `CORTEN_ROOT` set to the host's
/// directory.
pub(super) fn on_host(plan: &Plan, host: &Host, program: &str) -> Command {
    let mut command = enter(&host_namespace(plan, host));
    let uts = host_uts(plan, host);
    // Enter the host's UTS namespace only if it exists. Labs that earlier versions of Corten created have no UTS
    // namespaces.
    if uts.exists() {
        command.arg(format!("--uts={}", uts.display()));
    }
    let mounts = host_mount_namespace(plan, host);
    if mounts.exists() {
        command.arg(format!("--mount={}", mounts.display()));
    }
    let wrapper = host_command_wrapper(plan, host);
    if wrapper.exists() {
        command.arg(wrapper);
    }
    command.arg(program).env("CORTEN_ROOT", plan.host_dir(host));
    command
}

/// Prepares a command that runs `program` in the network namespace of the lab's bridges, from which all of the lab's
/// hosts are reachable.
pub(super) fn beside(plan: &Plan, program: &str) -> Command {
    let mut command = enter(&underlay_namespace(plan));
    command.arg(program);
    command
}

pub(super) fn create(plan: &Plan) -> Result<()> {
    let underlay = underlay_namespace(plan);
    run("ip", &["netns", "add", &underlay], "")?;
    let mut bridges = "link set lo up\n".to_owned();
    for segment in 0..plan.segments {
        let bridge = format!("br{segment}");
        bridges.push_str(&format!("link add {bridge} type bridge\n"));
        bridges.push_str(&link_up(&bridge, &plan.gateway(segment)));
    }
    inside(&underlay, &["ip", "-batch", "-"], &bridges)?;
    if plan.segments > 1 {
        // The lab's router behaves like a real network that knows nothing about pods: it forwards packets between the
        // hosts' addresses, and strict reverse path filtering drops packets that come from pod addresses.
        let strict = ["net.ipv4.ip_forward=1", "net.ipv4.conf.all.rp_filter=1"];
        inside(&underlay, &[&["sysctl", "-qw"][..], &strict].concat(), "")?;
        if plan.stack != Stack::Ipv4 {
            inside(
                &underlay,
                &["sysctl", "-qw", "net.ipv6.conf.all.forwarding=1"],
                "",
            )?;
        }
    }
    inside(&underlay, &["nft", "-f", "-"], CUT_TABLE)?;
    for host in &plan.hosts {
        let namespace = host_namespace(plan, host);
        let port = port(host);
        run("ip", &["netns", "add", &namespace], "")?;
        let link = format!(
            "link add {port} type veth peer name u0 netns {namespace}\nlink set {port} master br{} up\n",
            host.segment
        );
        inside(&underlay, &["ip", "-batch", "-"], &link)?;
        let mut within = format!("link set lo up\n{}", link_up("u0", &plan.addresses(host)));
        // Add a default route for each IP family. It leads to the lab's other network segments, if there are any.
        for gateway in plan.gateway(host.segment).iter() {
            within.push_str(&format!("route add default via {}\n", gateway.addr()));
        }
        inside(&namespace, &["ip", "-batch", "-"], &within)?;
        inside(&namespace, &["sysctl", "-qw", "net.ipv4.ip_forward=1"], "")?;
        name_host(plan, host)?;
    }
    Ok(())
}

/// Lines of `ip -batch` that bring a link up with addresses that are usable at once.
fn link_up(link: &str, addresses: &[IpNet]) -> String {
    let add = |address: &IpNet| {
        format!(
            "address add {address} dev {link} {}\n",
            Family::of(*address).choose("", "nodad")
        )
    };
    addresses
        .iter()
        .map(add)
        .chain([format!("link set {link} up\n")])
        .collect()
}

/// Creates the host's UTS namespace and sets its host name.
fn name_host(plan: &Plan, host: &Host) -> Result<()> {
    let uts = host_uts(plan, host);
    std::fs::create_dir_all(plan.host_dir(host))?;
    std::fs::File::create(&uts)?;
    let uts = format!("--uts={}", uts.display());
    let name = format!("kernel.hostname={}", host.name);
    run("unshare", &[&uts, "sysctl", "-qw", &name], "").map(drop)
}

const CUT_TABLE: &str = "table bridge cut {
  set ports { type ifname; }
  chain forward {
    type filter hook forward priority 0; policy accept;
    iifname @ports drop
    oifname @ports drop
  }
  chain input {
    type filter hook input priority 0; policy accept;
    iifname @ports drop
  }
  chain output {
    type filter hook output priority 0; policy accept;
    oifname @ports drop
  }
}
";

/// The name of the veth interface that connects a lab host to its bridge.
fn port(host: &Host) -> String {
    format!("v{}", host.index)
}

/// Makes the lab's router treat the segment of `host` as a home router treats its network. Connections from the segment
/// get the router's address, and no connection is let in.
pub(super) fn masquerade(plan: &Plan, host: &Host) -> Result<()> {
    if host.segment == 0 {
        bail!(
            "{} is in the segment of the first server; create the lab with --segments, and choose a host of another segment",
            host.name
        );
    }
    let bridge = format!("br{}", host.segment);
    let table = format!(
        "table inet nat-{bridge}
delete table inet nat-{bridge}
table inet nat-{bridge} {{
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    iifname {bridge} oifname != {bridge} masquerade
  }}
  chain forward {{
    type filter hook forward priority 0; policy accept;
    iifname != {bridge} oifname {bridge} ct state != {{ established, related }} drop
  }}
}}
"
    );
    inside(&underlay_namespace(plan), &["nft", "-f", "-"], &table).map(drop)
}

pub(super) fn cut(plan: &Plan, host: &Host) -> Result<()> {
    change(plan, host, "add")
}

pub(super) fn heal(plan: &Plan, host: &Host) -> Result<()> {
    if is_cut(plan, host) {
        change(plan, host, "delete")
    } else {
        Ok(())
    }
}

fn change(plan: &Plan, host: &Host, verb: &str) -> Result<()> {
    let script = format!("{verb} element bridge cut ports {{ \"{}\" }}\n", port(host));
    inside(&underlay_namespace(plan), &["nft", "-f", "-"], &script).map(drop)
}

pub(super) fn is_cut(plan: &Plan, host: &Host) -> bool {
    let listed = inside(
        &underlay_namespace(plan),
        &["nft", "list", "set", "bridge", "cut", "ports"],
        "",
    );
    listed.is_ok_and(|text| text.contains(&format!("\"{}\"", port(host))))
}

/// Removes the lab's network namespaces, and with them everything inside. Namespaces that do not exist are skipped.
pub(super) fn delete(plan: &Plan) -> Result<()> {
    let existing = run("ip", &["netns", "list"], "")?;
    let ours = plan
        .hosts
        .iter()
        .map(|host| host_namespace(plan, host))
        .chain([underlay_namespace(plan)]);
    for namespace in ours {
        if existing
            .lines()
            .any(|line| line.split_whitespace().next() == Some(&namespace))
        {
            run("ip", &["netns", "delete", &namespace], "")?;
        }
    }
    Ok(())
}

fn inside(namespace: &str, command: &[&str], input: &str) -> Result<String> {
    let net = format!("--net=/run/netns/{namespace}");
    let mut args = vec![net.as_str()];
    args.extend_from_slice(command);
    run("nsenter", &args, input)
}

fn run(program: &str, args: &[&str], input: &str) -> Result<String> {
    let out = corten_base::command::output_within(
        Command::new(program).args(args),
        input,
        std::time::Duration::from_mins(2),
    )?;
    if !out.status.success() {
        bail!(
            "{program} {}: {}",
            args.join(" "),
            String::from_utf8_lossy(&out.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}
