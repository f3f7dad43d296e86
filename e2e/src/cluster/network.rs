//! The pod networks that the network's tests run on.

use std::time::Duration;

use anyhow::Result;
use corten::cluster::{PartFlags, Plugin};
use serde_json::{Value, json};

use super::Cluster;
use crate::wait::until;

/// What connects a lab's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Corten's own.
    BuiltIn,
    /// Debian's `bridge`, `host-local` and `portmap`, with routes between the hosts of one segment.
    Cni,
}

impl Cluster {
    /// As [`Self::run`], on this network.
    pub fn run_on(self, network: Network) -> Result<Self> {
        if network == Network::BuiltIn {
            return self.run();
        }
        let flags = PartFlags {
            network_plugin: Some(Plugin::Cni),
            disable: None,
        };
        self.lab().set_parts(&flags)?;
        let cluster = self.run()?;
        for host in &cluster.lab().plan().hosts {
            cluster.install_bridge(&host.name)?;
        }
        cluster.kubectl(&[
            "wait",
            "--for=condition=Ready",
            "nodes",
            "--all",
            "--timeout=120s",
        ])?;
        Ok(cluster)
    }

    /// Gives a host the configuration [`Self::bridge_list`], and the other hosts routes to its pods.
    pub fn install_bridge(&self, host: &str) -> Result<()> {
        let file = self
            .layout(host)?
            .root
            .join("etc/cni/net.d/10-bridge.conflist");
        corten_base::pki::write_public(&file, &self.bridge_list(host)?.to_string())?;
        let plan = self.lab().plan();
        let own = plan
            .hosts
            .iter()
            .filter(|it| it.name == host)
            .flat_map(|it| plan.addresses(it).to_vec());
        for (cidr, address) in self.pod_cidrs(host)?.iter().zip(own) {
            for other in plan.hosts.iter().filter(|it| it.name != host) {
                self.on(
                    &other.name,
                    &[
                        "ip",
                        "route",
                        "replace",
                        cidr,
                        "via",
                        &address.addr().to_string(),
                    ],
                )?;
            }
        }
        Ok(())
    }

    /// A CNI configuration for the host's pod CIDRs. Its leases are in `var/lib/cni/pods` below the host's root.
    pub fn bridge_list(&self, host: &str) -> Result<Value> {
        let ranges: Vec<_> = self
            .pod_cidrs(host)?
            .iter()
            .map(|it| json!([{"subnet": it}]))
            .collect();
        let ipam = json!({"type": "host-local", "ranges": ranges, "dataDir": self.layout(host)?.root.join("var/lib/cni")});
        Ok(json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [
            {"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ]}))
    }

    fn pod_cidrs(&self, host: &str) -> Result<Vec<String>> {
        until("the node has pod CIDRs", Duration::from_secs(60), || {
            let node = self.get("node", host).map_err(|error| error.to_string())?;
            serde_json::from_value(node["spec"]["podCIDRs"].clone())
                .map_err(|error| error.to_string())
        })
    }
}
