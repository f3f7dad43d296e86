//! A lab's topology: hosts, addresses and role placement. Written once, read by every later command.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use corten_api::rules::ip::PerFamily;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::cluster::Stack;
use crate::cluster::roles::Role;
use crate::host::layout::Layout;

/// The number of hosts in one lab of `corten lab`.
///
/// Beyond this limit, the command refuses to create the lab.
///
/// More would not fit into one machine's memory anyway.
const HOSTS_MAX: u8 = 20;
/// The most network segments in one lab. Each segment is a quarter of the lab's 256 addresses, which is large enough
/// for all hosts.
const SEGMENTS_MAX: u8 = 4;
const SEGMENT_SIZE: u8 = 64;
/// The longest name of a lab, in bytes. The name becomes part of the names of network namespaces and interfaces, which
/// must be short.
const NAME_BYTES_MAX: usize = 8;

/// How large a lab is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The number of store members (1, 3 or 5). Each runs on a host together with an API server, a scheduler and
    /// controllers.
    pub members: u8,
    /// The number of hosts that run pods.
    pub nodes: u8,
    /// The number of routed network segments (1 to 4), to which hosts are assigned round-robin. Pod traffic between
    /// segments uses VXLAN.
    pub segments: u8,
}

/// One host of a lab: its name, its address and the roles that it runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Host {
    /// The host's name: `h` followed by its index, as in `h1`.
    pub name: String,
    /// The host's number within the lab, starting at 1.
    pub index: u8,
    /// The host's address in the lab's primary IP family.
    pub ip: IpAddr,
    /// The number of the network segment that the host is on, starting at 0.
    #[serde(default)]
    pub segment: u8,
    /// The roles that run on the host, in the order in which they start.
    pub roles: Vec<Role>,
}

/// A lab's topology.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The lab's name, which is also the prefix of the names of its network namespaces.
    pub name: String,
    /// The lab's directory.
    pub dir: PathBuf,
    /// First three bytes of the hosts' IPv4 addresses.
    pub subnet: [u8; 3],
    /// How many segments the hosts are on.
    #[serde(default = "one")]
    pub segments: u8,
    /// The IP families of hosts, pods and Services.
    #[serde(default)]
    pub stack: Stack,
    /// The hosts.
    pub hosts: Vec<Host>,
}

fn one() -> u8 {
    1
}

impl Plan {
    pub(super) fn new(dir: &Path, name: &str, shape: Shape) -> Result<Self> {
        if !matches!(shape.members, 1 | 3 | 5) {
            bail!("a store has 1, 3 or 5 members, not {}", shape.members);
        }
        let count = shape.members.max(shape.nodes);
        if shape.nodes == 0 || count > HOSTS_MAX {
            bail!("a lab has 1 to {HOSTS_MAX} nodes");
        }
        if shape.segments == 0 || shape.segments > SEGMENTS_MAX {
            bail!("a lab has 1 to {SEGMENTS_MAX} segments");
        }
        let plain = name
            .bytes()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !plain {
            bail!("a lab's name is 1 to {NAME_BYTES_MAX} lower-case letters and digits");
        }
        // A hash of the lab's name selects its subnet, between 192.168.100.0/24 and 192.168.227.0/24.
        let hash = name
            .bytes()
            .fold(7_u8, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte));
        let subnet = [192, 168, 100 + hash % 128];
        let host = |index: u8| {
            let mut roles = Vec::new();
            if index <= shape.members {
                roles.extend([
                    Role::Store,
                    Role::Apiserver,
                    Role::Scheduler,
                    Role::Controllers,
                ]);
            }
            if index <= shape.nodes {
                roles.extend([Role::NodeAgent, Role::Proxy]);
            }
            let segment = (index - 1) % shape.segments;
            let last = segment * SEGMENT_SIZE + index;
            Host {
                name: format!("h{index}"),
                index,
                ip: IpAddr::from([subnet[0], subnet[1], subnet[2], last]),
                segment,
                roles,
            }
        };
        let dir = std::path::absolute(dir)?;
        Ok(Self {
            name: name.to_owned(),
            dir,
            subnet,
            segments: shape.segments,
            stack: Stack::Ipv4,
            hosts: (1..=count).map(host).collect(),
        })
    }

    /// Returns the lab's plan with the IP families `stack`, and with each host's primary address changed to match.
    pub(super) fn with_stack(mut self, stack: Stack) -> Self {
        self.stack = stack;
        let readdress = |host: &Host| Host {
            ip: self.addresses(host).primary().addr(),
            ..host.clone()
        };
        self.hosts = self.hosts.iter().map(readdress).collect();
        self
    }

    /// How large the lab is.
    pub fn shape(&self) -> Shape {
        let with = |role: Role| self.hosts.iter().filter(move |h| h.roles.contains(&role));
        let count = |role| u8::try_from(with(role).count()).unwrap_or(u8::MAX);
        Shape {
            members: count(Role::Store),
            nodes: count(Role::NodeAgent),
            segments: self.segments,
        }
    }

    /// A host's directory.
    pub fn host_dir(&self, host: &Host) -> PathBuf {
        self.dir.join(&host.name)
    }

    /// The address of the lab's bridge namespace, in which the image registry and kubectl run.
    pub fn beside(&self) -> IpAddr {
        self.gateway(0).primary().addr()
    }

    /// The bridge's address in a segment: its hosts' default gateway.
    pub fn gateway(&self, segment: u8) -> PerFamily<IpNet> {
        let last = if self.segments == 1 {
            254
        } else {
            segment * SEGMENT_SIZE + SEGMENT_SIZE - 2
        };
        self.in_segment(segment, last)
    }

    /// A host's addresses, with the prefix lengths of its segment.
    pub fn addresses(&self, host: &Host) -> PerFamily<IpNet> {
        self.in_segment(host.segment, host.segment * SEGMENT_SIZE + host.index)
    }

    fn in_segment(&self, segment: u8, last: u8) -> PerFamily<IpNet> {
        let [a, b, c] = self.subnet;
        let v4 = IpNet::new_assert(
            [a, b, c, last].into(),
            if self.segments == 1 { 24 } else { 26 },
        );
        let v6: [u16; 8] = [
            0xfd00,
            0x1ab,
            c.into(),
            segment.into(),
            0,
            0,
            0,
            last.into(),
        ];
        self.stack.select(v4, IpNet::new_assert(v6.into(), 64))
    }

    /// Parent of the cgroups of a host's pods.
    pub fn cgroup_prefix(&self, host: &Host) -> String {
        self.layout(host).paths().cgroup_prefix()
    }

    /// The directories of an installed host.
    pub(super) fn layout(&self, host: &Host) -> Layout {
        Layout {
            root: self.host_dir(host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_spread_and_sizes_checked() {
        let shape = Shape {
            members: 3,
            nodes: 4,
            segments: 1,
        };
        let plan = Plan::new(Path::new("/x"), "lab", shape).expect("fits");
        assert_eq!((plan.hosts.len(), plan.shape()), (4, shape));
        assert_eq!(plan.hosts[3].roles, [Role::NodeAgent, Role::Proxy]);
        assert_eq!(plan.hosts[0].roles.len(), 6);
        for (members, nodes, segments, name) in [
            (2, 3, 1, "lab"),
            (3, 0, 1, "lab"),
            (3, 3, 0, "lab"),
            (3, 3, 5, "lab"),
            (3, 3, 1, "a-b"),
            (3, 3, 1, "much-too-long"),
        ] {
            let shape = Shape {
                members,
                nodes,
                segments,
            };
            assert!(
                Plan::new(Path::new("/x"), name, shape).is_err(),
                "{members} {nodes} {segments} {name}"
            );
        }
    }

    #[test]
    fn segments_share_no_addresses() {
        let shape = Shape {
            members: 1,
            nodes: 5,
            segments: 2,
        };
        let plan = Plan::new(Path::new("/x"), "lab", shape).expect("fits");
        let plan = plan.with_stack(Stack::Dual);
        let [first, second] = [0, 1].map(|segment| plan.gateway(segment));
        for (host, gateways) in plan.hosts.iter().zip([first, second].iter().cycle()) {
            for (address, gateway) in plan.addresses(host).iter().zip(gateways.iter()) {
                assert!(address != gateway && address.trunc() == gateway.trunc());
            }
        }
        assert!(first.iter().zip(second.iter()).all(|(a, b)| !a.contains(b)));
    }
}
