//! Reserves the ports of the roles in a hardened cluster, so that no local user can take one while its role restarts.
//!
//! The daemon binds each port without listening, so a client is refused at once while the role is down. Linux lets a
//! second socket bind the port only if it has `SO_REUSEPORT` and belongs to the same user, as the role's socket does.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use corten_api::rules::ingress::GATEWAY_PORT;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::Uid;

use crate::cluster::roles::Role;
use crate::cluster::{Networks, Part, ports};
use crate::host::account::Account;
use crate::host::context::Context;
use crate::host::tick;

/// How often a port that another program has is tried again.
const RETRY: Duration = Duration::from_secs(2);

/// Holds the ports until the daemon stops.
pub(super) async fn run(context: Context) {
    let installation = &context.installation;
    let mut wanted = BTreeMap::new();
    for role in installation.roles() {
        let user = Account::of(*role).map_or(0, |account| account.id);
        let ports = ports_of(*role, &installation.cluster.networks);
        wanted.extend(ports.into_iter().map(|port| (port, user)));
    }
    let mut held = Vec::new();
    loop {
        wanted.retain(|port, user| {
            reserve(*port, *user)
                .map(|socket| held.push(socket))
                .is_err()
        });
        if wanted.is_empty() {
            return context.shutdown.wait().await;
        }
        tracing::debug!(?wanted, "some ports are not reserved yet");
        if !tick(RETRY, &context.shutdown).await {
            return;
        }
    }
}

/// The TCP ports of `role` that need no privilege. The daemon holds those of DNS in another way.
fn ports_of(role: Role, networks: &Networks) -> Vec<u16> {
    match role {
        Role::Store => vec![ports::STORE_CLIENT, ports::STORE_PEER, ports::STORE_METRICS],
        Role::Apiserver => vec![ports::API],
        Role::Scheduler => vec![ports::SCHEDULER],
        Role::Controllers => vec![ports::CONTROLLERS],
        Role::NodeAgent => vec![ports::NODE_AGENT, ports::NODE_AGENT_HEALTH],
        Role::Proxy if networks.runs(Part::Ingress) => vec![networks.proxy_port(), GATEWAY_PORT],
        Role::Proxy => vec![networks.proxy_port()],
    }
}

/// Binds `port` on all addresses for the user `uid`.
fn reserve(port: u16, uid: u32) -> Result<OwnedFd, Errno> {
    let open = |family| net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let (socket, everywhere) = match open(AddressFamily::INET6) {
        Ok(socket) => {
            sockopt::set_ipv6_v6only(&socket, false)?;
            (socket, IpAddr::from(Ipv6Addr::UNSPECIFIED))
        }
        Err(_) => (open(AddressFamily::INET)?, Ipv4Addr::UNSPECIFIED.into()),
    };
    rustix::fs::fchown(&socket, Some(Uid::from_raw(uid)), None)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    net::bind(&socket, &SocketAddr::new(everywhere, port))?;
    Ok(socket)
}
