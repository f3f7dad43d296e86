//! The way out of a rootless node. `pasta` gives the node a link, and turns the packets on it into ordinary sockets of
//! the user. It forwards no port in either direction: the module `ports` does that.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, PipeReader};
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Child, Command};
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use ipnet::IpNet;
use rustix::process::Pid;

/// The address of every rootless node. It does not depend on the host's, which changes when a laptop moves.
pub(super) const NODE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 243, 0, 2));
/// The prefix length of the node's link, which has only the three addresses here.
const PREFIX_LENGTH: u8 = 29;
const GATEWAY: &str = "10.243.0.1";
/// The address at which `pasta` passes DNS queries on to the host's first name server.
const DNS_FORWARDER: &str = "10.243.0.3";
/// How many of the last lines that `pasta` has printed are shown when it ends.
const LINES_KEPT: usize = 5;

/// A `pasta` process.
pub(super) struct Pasta {
    child: Child,
    /// The thread that reads the process's output, and returns its last lines.
    reader: Option<JoinHandle<String>>,
}

impl Pasta {
    /// Starts `pasta` for the network namespace `namespace`. The calling thread must be in the host's.
    pub(super) fn start(namespace: File) -> Result<Self> {
        let (output, input) = std::io::pipe()?;
        // The namespace is passed as standard input. `pasta` drops its capabilities first, and could then not open
        // another process's entry in `/proc`.
        let child = Command::new("pasta")
            .args(arguments())
            .args(["--netns", "/proc/self/fd/0"])
            .stdin(namespace)
            .stdout(input.try_clone()?)
            .stderr(input)
            .spawn()
            .context("cannot run pasta")?;
        let reader = std::thread::spawn(|| last_lines(output));
        Ok(Self {
            child,
            reader: Some(reader),
        })
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub(super) fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// The last lines that the process has printed. Blocks until it has ended.
    pub(super) fn last_words(&mut self) -> String {
        let lines = self.reader.take().and_then(|reader| reader.join().ok());
        lines.unwrap_or_default()
    }
}

/// Whether `ip` is in the subnet of the node's link.
pub(super) fn is_on_link(ip: IpAddr) -> bool {
    IpNet::new_assert(NODE_IP, PREFIX_LENGTH).contains(&ip)
}

/// The options of `pasta`. Its releases since March 2023 have all of them.
fn arguments() -> Vec<String> {
    let line = [
        "--foreground --stderr --quiet --no-netns-quit --config-net --ipv4-only",
        // With `lo` as the template and all addresses given, `pasta` also starts on a host that is offline.
        "--interface lo --mac-addr 02:00:0a:f3:00:01 --ns-ifname eth0 --mtu 1500",
        &format!("--address {NODE_IP} --netmask {PREFIX_LENGTH} --gateway {GATEWAY}"),
        &format!("--dns-forward {DNS_FORWARDER}"),
        // By default, `pasta` would open the node's ports on all of the host's addresses, and the host's loopback
        // address to every pod.
        "--tcp-ports none --udp-ports none --tcp-ns none --udp-ns none --no-map-gw",
    ]
    .join(" ");
    line.split(' ').map(str::to_owned).collect()
}

fn last_lines(output: PipeReader) -> String {
    let mut lines = VecDeque::new();
    let all = BufReader::new(output).split(b'\n').map_while(Result::ok);
    // On a host without a system log, `pasta` complains about that after each of its messages.
    for line in all.filter(|line| !line.ends_with(b"to syslog")) {
        if lines.len() == LINES_KEPT {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(&line).into_owned());
    }
    Vec::from(lines).join("; ")
}

/// The node's `resolv.conf` for the text of the host's.
///
/// The node cannot reach name servers on the host's loopback address, such as systemd-resolved's, or over IPv6. If the
/// first IPv4 server is on loopback, `pasta` forwards to it. All other lines stay as they are.
pub(super) fn resolv_conf(of_host: &str) -> String {
    let mut text = String::new();
    let mut is_first = true;
    for line in of_host.lines() {
        let mut words = line.split_whitespace();
        if words.next() != Some("nameserver") {
            text.push_str(&format!("{line}\n"));
        } else if let Some(server) = words.next().and_then(|it| it.parse::<Ipv4Addr>().ok()) {
            if !server.is_loopback() {
                text.push_str(&format!("nameserver {server}\n"));
            } else if is_first {
                text.push_str(&format!("nameserver {DNS_FORWARDER}\n"));
            }
            is_first = false;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_gets_only_name_servers_that_it_can_reach() {
        for (of_host, expected) in [
            (
                "nameserver 127.0.0.53\noptions edns0\nsearch lan",
                "nameserver 10.243.0.3\noptions edns0\nsearch lan\n",
            ),
            (
                "nameserver ::1\nnameserver 192.0.2.1\nnameserver 127.0.0.1\n",
                "nameserver 192.0.2.1\n",
            ),
        ] {
            assert_eq!(resolv_conf(of_host), expected);
        }
    }
}
