//! Starts the parts of the built-in pod network from the agent's settings: the bridge and its repair, the routes to other
//! nodes, and their encryption. A host with an upstream kubelet starts the same parts.

use std::path::PathBuf;
use std::sync::Arc;

use corten_api::rules::ip::PerFamily;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::tasks::blocking;
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions};
use corten_client::events::Recorder;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::services::link_name;
use super::{BuildError, addresses, setting};
use crate::config::Config;
use crate::network::encryption::{Encryption, EncryptionConfig, Reporter};
use crate::network::mtu::{self, Encapsulation};
use crate::network::{BridgeNetwork, NetworkConfig, Repair, RouteReconciler, VXLAN};

/// Starts the tasks that keep the built-in pod network working until `stop`, and returns the network. `namespaces` has
/// the paths at which the network namespaces of running pods may be mounted.
pub(crate) async fn start(
    config: &Config,
    node: &str,
    namespaces: Vec<PathBuf>,
    client: &Client,
    recorder: &Recorder,
    stop: &Shutdown,
) -> Result<Arc<BridgeNetwork>, BuildError> {
    let network = Arc::new(bridge(config, node));
    let nodes = Cache::<Node>::start(client, CacheOptions::network_view(), stop);
    let routes = RouteReconciler {
        node: node.to_owned(),
        hosts: hosts(config),
        vxlan: VXLAN.to_owned(),
        mtu: network.config().mtu,
        overlay: config.overlay,
        cluster_cidr: config.cluster_cidr,
        nodes: nodes.clone(),
    };
    let settings = encryption_config(config, node)?;
    let shared = Arc::clone(&network);
    let encryption = blocking(move || {
        let NetworkConfig { bridge, mtu, .. } = shared.config();
        if let Err(error) = mtu::change(bridge, *mtu, &namespaces) {
            tracing::warn!(%error, "running pods keep their MTU");
        }
        Encryption::start(settings, shared, nodes)
    });
    let encryption = encryption
        .await
        .map_err(|error| setting("encryption")(&error))?;
    let regarding = crate::node::event_reference(node);
    let reporter = Reporter::new(&encryption, client.clone(), recorder.clone(), regarding);
    spawn_until("encryption-report", stop, Box::pin(reporter.run()));
    spawn_until(
        "routes",
        stop,
        Box::pin(routes.run(encryption, stop.clone())),
    );
    let repair = Repair {
        network: Arc::clone(&network),
        node_ip: addresses(config)[0],
        cluster_cidrs: cluster_cidrs(config),
        cluster_dns: config.cluster_dns.clone(),
        open_firewall: config.open_firewall,
        probe_firewall: config.probe_firewall,
        proxy: config.proxy_health,
    };
    spawn_until("network-repair", stop, repair.run());
    Ok(network)
}

/// Creates the built-in pod network's handle, without changing anything in the kernel yet.
pub(crate) fn bridge(config: &Config, node: &str) -> BridgeNetwork {
    BridgeNetwork::new(NetworkConfig {
        state_dir: config.data_dir.join("network"),
        bridge: link_name("br", node, &config.cgroup_prefix),
        table: "corten-hostports".to_owned(),
        mtu: if config.encryption.is_none() {
            let fitting = || fitting_mtu(config, Encapsulation::Vxlan);
            config.pod_mtu.unwrap_or_else(fitting)
        } else {
            wireguard_mtu(config)
        },
    })
}

pub(crate) fn cluster_cidrs(config: &Config) -> Vec<IpNet> {
    config
        .cluster_cidr
        .map(|it| it.to_vec())
        .unwrap_or_default()
}

fn encryption_config(config: &Config, node: &str) -> Result<EncryptionConfig, BuildError> {
    let is_on = !config.encryption.is_none();
    if is_on && config.cluster_cidr.is_none() {
        let cause = "it needs `cluster_cidr`, to know which packets must not leave unencrypted";
        return Err(setting("encryption")(&cause));
    }
    Ok(EncryptionConfig {
        is_on,
        node: node.to_owned(),
        hosts: hosts(config),
        pods: cluster_cidrs(config),
        services: config
            .service_cidr
            .iter()
            .flat_map(|all| all.to_vec())
            .collect(),
        port: config.wireguard_port.get(),
        mtu: wireguard_mtu(config),
        data_dir: config.data_dir.clone(),
        run_dir: config.run_dir.clone(),
    })
}

fn hosts(config: &Config) -> PerFamily<std::net::IpAddr> {
    let addresses = addresses(config);
    PerFamily::single(addresses[0]).with(addresses.get(1).copied())
}

/// The MTU of the WireGuard device. The setting `pod_mtu` can only lower it, because a value that suits direct routes
/// would have every full packet fragmented.
fn wireguard_mtu(config: &Config) -> u32 {
    let fitting = fitting_mtu(config, Encapsulation::WireGuard);
    config.pod_mtu.map_or(fitting, |given| given.min(fitting))
}

fn fitting_mtu(config: &Config, encapsulation: Encapsulation) -> u32 {
    let has_ipv6 = config
        .cluster_cidr
        .is_none_or(|all| all.iter().any(|it| it.addr().is_ipv6()));
    let saved = config.data_dir.join("uplink-mtu");
    mtu::for_pods(addresses(config)[0], encapsulation, has_ipv6, &saved)
}
