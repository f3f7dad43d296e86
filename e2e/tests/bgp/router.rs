//! Debian's BIRD on the router of a lab. It accepts a BGP session from each node, and installs all equal paths.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_e2e::background::Background;
use corten_e2e::cluster::Cluster;
use corten_e2e::machine::output;

use super::{NODES, addresses_of};

pub(super) const ROUTER_ASN: u32 = 64501;
pub(super) const NODES_ASN: u32 = 64500;
/// The password with which both sides sign the TCP segments of a session.
pub(super) const PASSWORD: &str = "s3cret";
/// How long the router keeps the routes of a node from which it hears nothing.
pub(super) const HOLD_TIME: Duration = Duration::from_secs(9);

/// Makes the kernel choose among equal paths by addresses, protocol and ports. By default it ignores the ports, and one
/// client would always take the same path.
const HASH_BY_PORTS: &str = "for family in ipv4 ipv6; do
    sysctl -qw net.$family.fib_multipath_hash_fields=0x37 net.$family.fib_multipath_hash_policy=3; done";

pub(super) struct Router<'a> {
    cluster: &'a Cluster,
    _bird: Background,
}

impl<'a> Router<'a> {
    pub(super) fn start(cluster: &'a Cluster) -> Result<Self> {
        std::fs::write(cluster.dir().join("bird.conf"), configuration(cluster))?;
        let mut command = cluster.lab().beside("bird");
        command.args(["-f", "-c", "bird.conf", "-s", "bird.sock"]);
        command.current_dir(cluster.dir());
        let bird = Background::spawn(command, cluster.dir().join("bird.out"))?;
        bird.until_it_says("Started")?;
        let router = Self {
            cluster,
            _bird: bird,
        };
        router.sh(HASH_BY_PORTS)?;
        Ok(router)
    }

    /// The next hops of the kernel's route to `address`.
    pub(super) fn next_hops(&self, address: IpAddr) -> Result<BTreeSet<IpAddr>> {
        let family = if address.is_ipv4() { 4 } else { 6 };
        let route = self.sh(&format!("ip -{family} route show {address}"))?;
        let hops = route.split(" via ").skip(1);
        hops.map(|rest| Ok(rest.split(' ').next().unwrap_or_default().parse()?))
            .collect()
    }

    /// One line for each session, with its state and the second at which that state began.
    pub(super) fn sessions(&self) -> Result<String> {
        self.sh("birdc -s bird.sock show protocols | grep BGP")
    }

    /// How many TCP segments the kernel has dropped because of their MD5 signature.
    pub(super) fn wrong_signatures(&self) -> Result<u64> {
        let counters = self.sh("nstat -asz TcpExtTCPMD5Failure | tail -n 1")?;
        let count = counters.split_whitespace().nth(1);
        Ok(count.context("nstat has no such counter")?.parse()?)
    }

    fn sh(&self, script: &str) -> Result<String> {
        let mut command = self.cluster.lab().beside("sh");
        output(command.current_dir(self.cluster.dir()).args(["-c", script]))
    }
}

fn configuration(cluster: &Cluster) -> String {
    let id = cluster.lab().plan().beside();
    let hold_time = HOLD_TIME.as_secs();
    // Without `error wait time`, BIRD refuses a node for a minute after its session has failed.
    let mut text = format!(
        "log stderr all; router id {id}; timeformat protocol iso long;
        protocol device {{}}
        protocol kernel {{ ipv4 {{ export all; }}; merge paths on; }}
        protocol kernel {{ ipv6 {{ export all; }}; merge paths on; }}
        template bgp node {{
            local as {ROUTER_ASN}; passive; password \"{PASSWORD}\"; hold time {hold_time}; error wait time 1, 2;
            graceful restart off;
        }}\n"
    );
    for node in NODES {
        for address in addresses_of(cluster, node) {
            let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
            text.push_str(&format!(
                "protocol bgp {node}_{family} from node {{
                    neighbor {address} as {NODES_ASN}; {family} {{ import all; export none; }};
                }}\n"
            ));
        }
    }
    text
}
