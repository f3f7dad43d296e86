//! The built-in pod network on a host whose pods an upstream kubelet runs: the bridge, the routes to other hosts, and a CNI
//! configuration with which the container runtime attaches pods to that bridge. See docs/decisions/0043.

use std::io;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::ticks;
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions};
use corten_client::events::Recorder;
use corten_client::options::{ListOptions, Patch};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use super::build::{BuildError, addresses, built_in};
use crate::config::Config;
use crate::host::mounts::ignore_absent;
use crate::network::cni::OWN_CONFIG;
use crate::network::{BridgeNetwork, NetworkConfig};
use crate::node::Registration;
use crate::supervisor::record::{read_json, write_atomic};
use crate::traits::{NetworkError, PodNetwork};

/// How often the CNI configuration file for the kubelet's runtime is checked, so that a removed file is written again.
const INTERVAL: Duration = Duration::from_secs(1);

/// Maintains the built-in pod network for an upstream kubelet until `stop`, and tells `report` every second whether it
/// works. The network stays in place afterwards. In a cluster with a CNI provider, this only removes what is left of
/// the built-in network. Fails if the settings are invalid.
pub async fn run_network(
    config: Config,
    client: Client,
    report: impl Fn(Result<(), NetworkError>),
    stop: Shutdown,
) -> Result<(), BuildError> {
    let name = config.resolved_node_name();
    if config.cni {
        let file = config.cni_conf_dir.join(OWN_CONFIG);
        let removed = ignore_absent(std::fs::remove_file(&file))
            .map_err(|cause| NetworkError::Write(file, cause));
        let network = built_in::bridge(&config, &name);
        report(removed.and(network.remove(built_in::cluster_cidrs(&config)).await));
        return Ok(());
    }
    let mounted = std::fs::read_dir(&config.netns_dir).into_iter().flatten();
    let namespaces = mounted.flatten().map(|entry| entry.path()).collect();
    let recorder = Recorder::start(&client, "corten-host", &name, &stop);
    let network = built_in::start(&config, &name, namespaces, &client, &recorder, &stop).await?;
    let own = ListOptions::default().fields(&format!("metadata.name={name}"));
    let nodes = Cache::<Node>::start(&client, CacheOptions::all().select(own), &stop);
    let registration =
        Registration::new(&config, &addresses(&config)).map_err(|cause| BuildError::Setting {
            what: "registering the node",
            cause,
        })?;
    let mut configured = Vec::new();
    while !stop.is_triggered() {
        let node = nodes.get("", &name);
        if let Some(patch) = node.as_ref().and_then(|it| registration.host_ips_patch(it))
            && let Err(error) = client
                .patch::<Node>("", &name, &Patch::Strategic(patch))
                .await
        {
            tracing::warn!(%error, "the host's addresses were not written to its Node");
        }
        let cidrs = node
            .map(|it| corten_api::rules::ip::pod_cidrs(&it))
            .unwrap_or_default();
        report(configure(&config, &network, cidrs, &mut configured).await);
        ticks::next(INTERVAL).await;
    }
    Ok(())
}

async fn configure(
    config: &Config,
    network: &BridgeNetwork,
    cidrs: Vec<IpNet>,
    configured: &mut Vec<IpNet>,
) -> Result<(), NetworkError> {
    if !cidrs.is_empty() {
        if cidrs != *configured {
            network.configure(&cidrs).await?;
            *configured = cidrs;
        }
        write_list(config, network.config(), configured)
            .map_err(|cause| NetworkError::Write(config.cni_conf_dir.join(OWN_CONFIG), cause))?;
    }
    network.ready()
}

fn write_list(
    config: &Config,
    NetworkConfig { bridge, mtu, .. }: &NetworkConfig,
    cidrs: &[IpNet],
) -> io::Result<()> {
    let ranges: Vec<_> = cidrs.iter().map(|it| json!([{"subnet": it}])).collect();
    // Keep the IP leases in the data directory, so that they outlast a reboot. Otherwise a pod could get an address
    // that NetworkPolicy rules still know as another pod's.
    let ipam =
        json!({"type": "host-local", "ranges": ranges, "dataDir": config.data_dir.join("leases")});
    // The bridge plugin does not masquerade, because Corten's proxy does that for traffic that leaves the cluster.
    let plugins = [
        json!({"type": "bridge", "bridge": bridge, "mtu": mtu, "isDefaultGateway": true, "hairpinMode": true, "ipam": ipam}),
        json!({"type": "portmap", "capabilities": {"portMappings": true}}),
    ];
    let file = config.cni_conf_dir.join(OWN_CONFIG);
    // Leave the file alone if it starts with these plugins, because a service mesh may append its own plugin.
    let has_ours = |list: Value| {
        list["plugins"]
            .as_array()
            .is_some_and(|it| it.starts_with(&plugins))
    };
    if read_json(&file).is_ok_and(has_ours) {
        return Ok(());
    }
    let text = format!(
        "{:#}\n",
        json!({"cniVersion": "1.0.0", "name": "corten", "plugins": plugins})
    );
    std::fs::create_dir_all(&config.cni_conf_dir)?;
    write_atomic(&file, text.as_bytes())
}
