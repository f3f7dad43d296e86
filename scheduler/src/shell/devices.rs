//! What the event loop does about ResourceClaims: assume their allocations, and free those that did not lead to a binding.

mod pre_bind;

use std::sync::Arc;
use std::time::Instant;

use corten_api::rules::devices::allocation;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::ObjectName;
use corten_client::cache::Cache;
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use self::pre_bind::{NOT_FINALIZED, Writer};
use super::Shell;
use super::bind::{BindError, PreBind};
use crate::core::devices::filter::{self, Conflict};
use crate::core::explain::{NoFit, Reason, waits};
use crate::core::pod::PodInfo;

impl Shell {
    /// Assumes the allocations of the pod's claims. `None` if it has none.
    pub(super) fn assume_devices(&mut self, pod: &Arc<PodInfo>, slot: usize) -> Option<PreBind> {
        if !pod.wants_devices() {
            return None;
        }
        let cluster = &mut self.state.cluster;
        let mut reservations = match filter::reservations(cluster, pod, slot) {
            Ok(none) if none.is_empty() => return None,
            Ok(reservations) => reservations,
            Err(conflict) => return Some(Box::pin(async move { Err(conflict.text().to_owned()) })),
        };
        for new in reservations
            .iter_mut()
            .filter(|it| allocation(&it.claim).is_none())
        {
            complete(&mut new.allocation);
        }
        cluster.devices.assume(&pod.uid, &reservations);
        let (node, writer) = (cluster.node(slot).name.clone(), self.writer(pod));
        Some(Box::pin(
            async move { writer.run(reservations, &node).await },
        ))
    }

    /// Frees what was assumed for the pod but not written.
    pub(super) fn finish_devices(&mut self, pod: &PodInfo) {
        if !pod.wants_devices() {
            return;
        }
        let claims = self.resource_claims();
        let is_written = |name: &ObjectName| {
            claims
                .get_named(name)
                .is_some_and(|claim| allocation(&claim).is_some())
        };
        if self.state.cluster.devices.finish(&pod.uid, is_written) {
            self.state.queue.wake(waits::DEVICES, Instant::now());
        }
    }

    /// Deallocates claims that tie an unschedulable pod to a node where it no longer fits.
    pub(super) fn release_devices(&self, pod: &Arc<PodInfo>, no_fit: &NoFit) {
        if !pod.wants_devices() {
            return;
        }
        let claims = filter::held_only_by(&self.state.cluster, pod);
        if claims.is_empty()
            || !no_fit
                .nodes
                .iter()
                .any(|node| node.first == Reason::Devices(Conflict::AllocatedElsewhere))
        {
            return;
        }
        let writer = self.writer(pod);
        spawn("deallocate", TaskKind::Background, async move {
            writer.release(&claims).await
        });
    }

    fn writer(&self, pod: &Arc<PodInfo>) -> Writer {
        Writer {
            client: self.caches.storage.client.clone(),
            recorder: self.binder.recorder.clone(),
            claims: self.resource_claims(),
            pods: self.caches.pods.clone(),
            pod: Arc::clone(pod),
        }
    }

    fn resource_claims(&self) -> Cache<ResourceClaim> {
        self.caches.storage.caches.of()
    }
}

/// Whether another attempt is of no use until the API level has risen.
pub(super) fn awaits_upgrade(error: &BindError) -> bool {
    matches!(error, BindError::PreBind(cause) if cause == NOT_FINALIZED)
}

/// Adds what needs the clock or randomness. The time is in whole seconds, so that it equals the stored one.
fn complete(allocation: &mut AllocationResult) {
    allocation.allocation_timestamp = Timestamp::from_second(Timestamp::now().as_second())
        .ok()
        .map(Time);
    let results = allocation
        .devices
        .iter_mut()
        .flat_map(|it| &mut it.results)
        .flatten();
    for id in results.filter_map(|it| it.share_id.as_mut()) {
        *id = uuid::Uuid::new_v4().to_string();
    }
}
