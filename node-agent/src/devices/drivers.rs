//! The registered DRA drivers and the calls to them. The node's ResourceSlices of a driver that stays away are deleted,
//! so that the scheduler stops sending pods for it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_api::names::dns1123_subdomain;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_client::Client;
use corten_client::object::Target;
use corten_client::options::{DeleteOptions, ListOptions};
use corten_proto::plugins::dra::dra_plugin_client::DraPluginClient;
use corten_proto::plugins::dra::{
    Claim, NodePrepareResourcesRequest, NodeUnprepareResourcesRequest,
};
use k8s_openapi::api::resource::v1::ResourceSlice;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tonic::transport::Channel;

use super::{Checkpoint, Device};
use crate::plugins::{Handler, Plugin};

const SERVICE: &str = "v1.DRAPlugin";
/// How long a driver may be away, as for an update, and keep its slices; upstream's value.
const SLICE_GRACE: Duration = Duration::from_secs(30);
const UNANSWERED: &str = "the response lacks the claim";

#[derive(Default)]
pub(super) struct Drivers {
    /// Oldest first. During a rolling update, a driver has two.
    plugins: Mutex<Vec<Plugin>>,
    locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    departed: Notify,
}

pub(super) struct Connection(DraPluginClient<Channel>);

impl Drivers {
    pub(super) fn start(node: &str, client: &Client, stop: &Shutdown) -> Arc<Self> {
        let drivers = Arc::new(Drivers::default());
        spawn_until(
            "resource-slices",
            stop,
            drivers
                .clone()
                .delete_stale_slices(node.to_owned(), client.clone()),
        );
        drivers
    }

    /// Serializes the calls to one driver and the changes of its checkpoints. A stuck driver delays no other.
    pub(super) async fn lock(&self, driver: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            locks.entry(driver.to_owned()).or_default().clone()
        };
        lock.lock_owned().await
    }

    pub(super) fn connection(&self, driver: &str) -> Result<Connection, String> {
        match self
            .plugins
            .lock()
            .iter()
            .rfind(|plugin| plugin.name == driver)
        {
            Some(plugin) => Ok(Connection(DraPluginClient::new(plugin.channel.clone()))),
            None => Err(format!("DRA driver {driver} is not registered")),
        }
    }

    /// Runs after the agent's start, and after each departure.
    async fn delete_stale_slices(self: Arc<Self>, node: String, client: Client) {
        loop {
            while tokio::time::timeout(SLICE_GRACE, self.departed.notified())
                .await
                .is_ok()
            {}
            let present: String = self
                .plugins
                .lock()
                .iter()
                .map(|it| format!(",spec.driver!={}", it.name))
                .collect();
            let stale = ListOptions::default().fields(&format!("spec.nodeName={node}{present}"));
            match client
                .delete_collection_raw(
                    &Target::of::<ResourceSlice>(),
                    &stale,
                    &DeleteOptions::default(),
                )
                .await
            {
                Ok(()) => self.departed.notified().await,
                Err(error) => {
                    tracing::info!(%error, "stale ResourceSlices are not deleted yet, will retry")
                }
            }
        }
    }
}

#[async_trait]
impl Handler for Drivers {
    fn kind(&self) -> &str {
        "DRAPlugin"
    }

    async fn register(&self, plugin: &Plugin) -> Result<(), String> {
        if !dns1123_subdomain(&plugin.name.to_ascii_lowercase()).is_empty() {
            return Err(format!(
                "the driver name {:?} is not a DNS subdomain",
                plugin.name
            ));
        }
        if !plugin.versions.iter().any(|version| version == SERVICE) {
            return Err(format!(
                "the driver offers {:?}, but only {SERVICE} is supported",
                plugin.versions
            ));
        }
        self.plugins.lock().push(plugin.clone());
        Ok(())
    }

    async fn deregister(&self, plugin: &Plugin) {
        self.plugins
            .lock()
            .retain(|known| known.socket != plugin.socket);
        self.departed.notify_one();
    }
}

impl Connection {
    pub(super) async fn prepare(mut self, claim: &Checkpoint) -> Result<Vec<Device>, String> {
        let failed = |cause: &str| {
            format!(
                "{} did not prepare ResourceClaim {}: {cause}",
                claim.driver, claim.name
            )
        };
        let response = self
            .0
            .node_prepare_resources(NodePrepareResourcesRequest {
                claims: wire(claim),
            })
            .await;
        let mut answers = response
            .map_err(|status| failed(status.message()))?
            .into_inner()
            .claims;
        let answer = answers
            .remove(&claim.uid)
            .ok_or_else(|| failed(UNANSWERED))?;
        let devices = answer.devices.into_iter().map(|it| Device {
            requests: it.request_names,
            cdi_ids: it.cdi_device_ids,
        });
        if answer.error.is_empty() {
            Ok(devices.collect())
        } else {
            Err(failed(&answer.error))
        }
    }

    pub(super) async fn unprepare(mut self, claim: &Checkpoint) -> Result<(), String> {
        let failed = |cause: &str| {
            format!(
                "{} did not unprepare ResourceClaim {}: {cause}",
                claim.driver, claim.name
            )
        };
        let response = self
            .0
            .node_unprepare_resources(NodeUnprepareResourcesRequest {
                claims: wire(claim),
            })
            .await;
        let answers = response
            .map_err(|status| failed(status.message()))?
            .into_inner()
            .claims;
        match answers
            .get(&claim.uid)
            .map_or(UNANSWERED, |answer| &answer.error)
        {
            "" => Ok(()),
            cause => Err(failed(cause)),
        }
    }
}

fn wire(claim: &Checkpoint) -> Vec<Claim> {
    vec![Claim {
        namespace: claim.namespace.clone(),
        uid: claim.uid.clone(),
        name: claim.name.clone(),
    }]
}
