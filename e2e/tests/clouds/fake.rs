//! The test's side of the cloud in e2e/conformance/fakecloud, which is a directory with three JSON files.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use corten_e2e::cluster::Cluster;
use corten_e2e::wait::eventually;
use serde_json::{Value, json};

/// The flags of the cloud controller manager, with shorter periods than its defaults.
pub(super) const FLAGS: [&str; 7] = [
    "--cloud-provider=fake",
    "--secure-port=0",
    "--use-service-account-credentials",
    "--allocate-node-cidrs",
    "--cluster-cidr=10.244.0.0/16",
    "--node-status-update-frequency=2s",
    "--route-reconciliation-period=2s",
];

pub(super) struct Cloud {
    pub(super) dir: PathBuf,
}

impl Cloud {
    /// A cloud without machines, in the directory of the test.
    pub(super) fn new(cluster: &Cluster) -> Result<Self> {
        let dir = cluster.dir().join("cloud");
        std::fs::create_dir_all(&dir)?;
        Ok(Self { dir })
    }

    /// The content of `machines.json`, `routes.json` or `balancers.json`.
    pub(super) fn read(&self, file: &str) -> Value {
        let text = std::fs::read(self.dir.join(file)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_else(|_| json!({}))
    }

    /// Creates or replaces a running machine, with addresses as pairs of type and address.
    pub(super) fn start(&self, name: &str, addresses: &[(&str, &str)]) -> Result<()> {
        let entry = |(type_, address): &(&str, &str)| json!({"type": type_, "address": address});
        let addresses = Vec::from_iter(addresses.iter().map(entry));
        self.edit(|machines| machines[name] = json!({"addresses": addresses}))
    }

    pub(super) fn switch_off(&self, name: &str) -> Result<()> {
        self.edit(|machines| machines[name]["isOff"] = true.into())
    }

    pub(super) fn delete(&self, name: &str) -> Result<()> {
        self.edit(|machines| drop(machines.as_object_mut().and_then(|all| all.remove(name))))
    }

    /// Waits until the load balancer of the Service `web` has exactly these `nodes`.
    pub(super) fn balances_over(&self, nodes: &[&str]) -> Result<()> {
        eventually("the load balancer's nodes", || {
            let balancers = self.read("balancers.json");
            ensure!(balancers["web"]["nodes"] == json!(nodes), "{balancers}");
            Ok(())
        })
    }

    fn edit(&self, change: impl FnOnce(&mut Value)) -> Result<()> {
        let mut machines = self.read("machines.json");
        change(&mut machines);
        let path = self.dir.join("machines.json");
        Ok(corten_base::pki::write_public(
            &path,
            &machines.to_string(),
        )?)
    }
}
