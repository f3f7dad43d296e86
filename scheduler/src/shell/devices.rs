//! The pre-bind step of ResourceClaims: write the finalizer, the allocation and the reservation. Invariant: each write
//! has a resourceVersion precondition, and the step ends only when the cache shows its last known result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_api::rules::devices::{self, FINALIZER, allocation};
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::Cache;
use corten_client::{Client, Error, ObjectName, Revision};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;

use super::Shell;
use super::bind::PreBind;
use crate::core::devices::Reservation;
use crate::core::devices::filter::{self, Conflict};
use crate::core::explain::{NoFit, Reason, waits};
use crate::core::pod::PodInfo;

/// Pods that share a claim write it at the same time. One that runs out of attempts is scheduled again.
const ATTEMPTS_MAX: u32 = 10;
/// Grows with each attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const CACHE_TIMEOUT: Duration = Duration::from_secs(600);

impl Shell {
    /// Assumes the allocations of the pod's claims. `None` if it has none.
    pub(super) fn assume_devices(&mut self, pod: &Arc<PodInfo>, slot: usize) -> Option<PreBind> {
        if pod.device_claims.is_empty() {
            return None;
        }
        let cluster = &mut self.state.cluster;
        let reservations = filter::reservations(cluster, pod, slot);
        cluster
            .devices
            .assume(&pod.uid, reservations.as_deref().unwrap_or_default());
        let (client, claims, pod) = (
            self.caches.storage.client.clone(),
            self.resource_claims(),
            Arc::clone(pod),
        );
        Some(Box::pin(async move {
            for reservation in reservations.map_err(|conflict| conflict.text().to_owned())? {
                let mut latest = ResourceClaim::clone(&reservation.claim);
                let result = reserve(&client, &pod, &reservation, &mut latest).await;
                claims
                    .wait_revision(Revision::of(&latest.metadata), CACHE_TIMEOUT)
                    .await;
                result.map_err(|cause| {
                    format!(
                        "reserving resourceclaim {}: {cause}",
                        ObjectName::of(&latest).name
                    )
                })?;
            }
            Ok(())
        }))
    }

    /// Frees what was assumed for the pod but not written.
    pub(super) fn finish_devices(&mut self, pod: &PodInfo) {
        if pod.device_claims.is_empty() {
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
        let claims = filter::held_only_by(&self.state.cluster, pod);
        if claims.is_empty()
            || !no_fit
                .nodes
                .iter()
                .any(|node| node.first == Reason::Devices(Conflict::AllocatedElsewhere))
        {
            return;
        }
        let (client, pod) = (self.caches.storage.client.clone(), Arc::clone(pod));
        spawn("deallocate", TaskKind::Background, async move {
            if let Err(error) = deallocate(&client, &pod, &claims).await {
                tracing::info!(pod = pod.full_name(), %error, "claims stay allocated until the next attempt");
            }
        });
    }

    fn resource_claims(&self) -> Cache<ResourceClaim> {
        self.caches.storage.caches.of()
    }
}

/// Leaves the newest version that it saw in `latest`.
async fn reserve(
    client: &Client,
    pod: &PodInfo,
    wanted: &Reservation,
    latest: &mut ResourceClaim,
) -> Result<(), String> {
    let mut result = Ok(());
    for attempt in 1..=ATTEMPTS_MAX {
        let expected = [allocation(&wanted.claim), Some(&wanted.allocation)];
        if latest.metadata.uid != wanted.claim.metadata.uid
            || latest.metadata.deletion_timestamp.is_some()
        {
            return Err("it was deleted".to_owned());
        } else if !expected.contains(&allocation(latest)) {
            return Err("its allocation has changed".to_owned());
        }
        result = write(client, pod, wanted, latest).await;
        if matches!(result, Ok(()) | Err(Error::NotFound(_))) {
            break;
        }
        tokio::time::sleep(RETRY_PAUSE * attempt).await;
        // This also tells whether a write that got no response was stored.
        if let Ok(current) = client
            .get(&pod.namespace, &ObjectName::of(latest).name)
            .await
        {
            *latest = current;
        }
    }
    result.map_err(|error| error.to_string())
}

async fn write(
    client: &Client,
    pod: &PodInfo,
    wanted: &Reservation,
    latest: &mut ResourceClaim,
) -> Result<(), Error> {
    let mut claim = latest.clone();
    if allocation(&claim).is_none() && !devices::has_finalizer(&claim) {
        claim
            .metadata
            .finalizers
            .get_or_insert_default()
            .push(FINALIZER.to_owned());
        claim = client.update(&claim).await?;
    }
    claim.status.get_or_insert_default().allocation = Some(wanted.allocation.clone());
    devices::reserve(&mut claim, &pod.name, &pod.uid);
    *latest = client.update_status(&claim).await?;
    Ok(())
}

async fn deallocate(
    client: &Client,
    pod: &PodInfo,
    claims: &[Arc<ResourceClaim>],
) -> Result<(), Error> {
    // A binding that got no response may have been stored.
    let live: Pod = client.get(&pod.namespace, &pod.name).await?;
    if live.spec.and_then(|spec| spec.node_name).is_none() {
        for claim in claims {
            client
                .update_status(&ResourceClaim {
                    status: Some(Default::default()),
                    ..ResourceClaim::clone(claim)
                })
                .await?;
        }
    }
    Ok(())
}
