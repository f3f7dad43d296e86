//! Publishes a rootless node's ports on the host, for as long as something on the node serves them.
//!
//! Invariant: the API, and what a pod has bound to the node's loopback address, are published only on the host's
//! loopback address. All else is published only on `--publish-address`.

pub(super) mod sockets;

mod relay;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions};
use corten_client::events::{EventKind, Recorder};
use k8s_openapi::api::core::v1::{Pod, Service};
use serde::{Deserialize, Serialize};

use super::{Plan, pasta};
use crate::host::Paths;
use sockets::{Launcher, Transport};
use wanted::{Port, Target};

/// What is added to a port that the user may not bind on the host, so that 80 and 443 become 8080 and 8443.
const PRIVILEGED_OFFSET: u16 = 8_000;
/// How often the published ports are compared with the node's, and those that are in use on the host are tried again.
const INTERVAL: Duration = Duration::from_millis(500);

/// One port of a rootless node, as `corten status` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The port on the node, such as `30080/tcp`.
    pub port: String,
    /// What serves the port, such as `Service default/demo`.
    pub owner: String,
    /// The host's address at which the port answers, or why it does not.
    pub published: Result<SocketAddr, String>,
}

/// The ports of the running rootless cluster in `paths`.
pub fn statuses(paths: &Paths) -> Vec<Status> {
    let bytes = std::fs::read(status_file(paths)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(super) fn status_file(paths: &Paths) -> PathBuf {
    paths.run_dir.join("ports.json")
}

/// Publishes the API until `stop`. Fails if its port is in use on the host.
pub(super) fn publish_api(launcher: &Launcher, plan: &Plan, stop: &Shutdown) -> Result<()> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, plan.flags.api_port));
    let target = SocketAddr::new(pasta::NODE_IP, crate::cluster::ports::API);
    launcher
        .bind(Transport::Tcp, address)
        .and_then(|socket| relay::start(Transport::Tcp, socket, target, stop))
        .with_context(|| format!("the API cannot listen on {address}"))
}

/// Opens the host's ports of `--loopback-port` to the node until `stop`.
pub(super) fn open_loopback(launcher: &Arc<Launcher>, plan: &Plan, stop: &Shutdown) -> Result<()> {
    for &port in &BTreeSet::from_iter(plan.flags.loopback_ports.clone()) {
        relay::start_to_host(Arc::clone(launcher), port, stop)
            .with_context(|| format!("cannot open the host's port {port} to the node"))?;
    }
    Ok(())
}

/// Starts a task that publishes the ports of Services, of pods and of the ingress until `stop`.
pub(super) fn publish(
    client: &Client,
    node: &str,
    launcher: Arc<Launcher>,
    plan: &Plan,
    stop: &Shutdown,
) {
    let services = Cache::<Service>::start(client, CacheOptions::all(), stop);
    let pods = Cache::<Pod>::start(client, CacheOptions::all(), stop);
    let mut publisher = Publisher {
        launcher,
        plan: plan.clone(),
        recorder: Recorder::start(client, "corten-rootless", node, stop),
        node: node.to_owned(),
        ports: BTreeMap::new(),
        stop: stop.clone(),
    };
    spawn_until("published-ports", stop, async move {
        loop {
            let mut listening = wanted::listening_ports();
            // On these ports, the relay listens for the opposite direction.
            listening.retain(|port| !publisher.plan.flags.loopback_ports.contains(port));
            let wanted = wanted::of(&services.list(), &pods.list(), &listening);
            // Binding waits for the launcher, and the status is written to a disk.
            corten_base::tasks::isolated(true, || publisher.update(wanted));
            tokio::time::sleep(INTERVAL).await;
        }
    });
}

struct Publisher {
    launcher: Arc<Launcher>,
    plan: Plan,
    recorder: Recorder,
    node: String,
    ports: BTreeMap<Port, Published>,
    stop: Shutdown,
}

/// A port that the publisher has tried to publish.
struct Published {
    target: Target,
    address: Result<SocketAddr, String>,
    /// Closes the host's socket. TCP connections that are open stay so.
    stop: Shutdown,
}

impl Publisher {
    fn update(&mut self, wanted: BTreeMap<Port, Target>) {
        let before = self.statuses();
        // A port whose target has changed is bound again in the next round, when its old socket is closed.
        let mut changed = Vec::new();
        self.ports.retain(|port, published| {
            let is_kept = wanted
                .get(port)
                .is_some_and(|it| it.ip == published.target.ip);
            if !is_kept {
                published.stop.trigger();
                changed.push(*port);
            }
            is_kept
        });
        for (port, target) in wanted {
            match self.ports.get_mut(&port) {
                Some(published) if published.address.is_ok() => published.target = target,
                _ if changed.contains(&port) => {}
                _ => self.open(port, target),
            }
        }
        let after = self.statuses();
        if after != before {
            let text = serde_json::json!(after).to_string();
            let file = status_file(&self.plan.paths);
            if let Err(error) = corten_base::pki::write_private(&file, &text) {
                tracing::warn!(%error, "`corten status` will not show the published ports");
            }
        }
    }

    /// Publishes one port. A failure is reported once, as a warning in the log and as an event of the Node.
    fn open(&mut self, port: Port, target: Target) {
        let stop = self.stop.child();
        let address = self.relay(port, &target, &stop);
        let owner = &target.owner;
        match &address {
            Ok(address) => tracing::info!(%port, owner, %address, "published on the host"),
            Err(_) if self.ports.contains_key(&port) => {}
            Err(cause) => {
                let message =
                    format!("port {port} of {owner} does not answer on the host: {cause}");
                tracing::warn!("{message}");
                let node = corten_node_agent::node::event_reference(&self.node);
                self.recorder
                    .record(node, EventKind::Warning, "PortNotPublished", message);
            }
        }
        let published = Published {
            target,
            address,
            stop,
        };
        self.ports.insert(port, published);
    }

    /// Has the launcher bind `port` on the host, and relays from there to `target`. Returns the host's address.
    fn relay(&self, port: Port, target: &Target, stop: &Shutdown) -> Result<SocketAddr, String> {
        let transport = port.transport().ok_or("only TCP and UDP are published")?;
        let host_ip = if target.ip.is_loopback() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            self.plan.flags.publish_address
        };
        let mut address = SocketAddr::new(host_ip, port.number);
        let mut socket = self.launcher.bind(transport, address);
        let is_denied = |error: &io::Error| error.kind() == ErrorKind::PermissionDenied;
        if socket.as_ref().is_err_and(is_denied) {
            address.set_port(port.number.saturating_add(PRIVILEGED_OFFSET));
            socket = self.launcher.bind(transport, address);
        }
        let target = SocketAddr::new(target.ip, port.number);
        socket
            .and_then(|socket| relay::start(transport, socket, target, stop))
            .map_err(|error| format!("{address}: {error}"))?;
        Ok(address)
    }

    fn statuses(&self) -> Vec<Status> {
        let status = |(port, published): (&Port, &Published)| Status {
            port: port.to_string(),
            owner: published.target.owner.clone(),
            published: published.address.clone(),
        };
        self.ports.iter().map(status).collect()
    }
}
