//! Tells a pod's owner for which file system the pod waits, and keeps a container from starting on a volume that does
//! not answer.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::sync::mpsc;

use super::Shared;
use crate::fs_calls;
use crate::pod::Event;

/// Wraps one of the pod's actions, so that the pod gets an event whenever the action waits long for a file system.
pub(super) fn with_events<F: Future>(
    shared: &Shared,
    action: F,
) -> impl Future<Output = F::Output> + use<F> {
    let sender = shared.sender.clone();
    fs_calls::observed(Box::new(move |message| report(&sender, message)), action)
}

/// Records the event `WaitingForFileSystem`. A report that finds the worker's queue full is dropped, because it is
/// repeated.
pub(super) fn report(sender: &mpsc::Sender<Event>, message: String) {
    let reason = "WaitingForFileSystem";
    let _ = sender.try_send(Event::Warning { reason, message });
}

/// Checks that the file systems of the `container`'s volumes answer. A mount can hang long after the setup of its
/// volume, and the OCI runtime would then wait without saying for what. Volumes that the agent fills itself are left
/// out.
pub(super) async fn probe_volumes(
    shared: &Shared,
    pod: &Pod,
    container: &Container,
) -> io::Result<()> {
    let mounts = container.volume_mounts.iter().flatten();
    let mounted = BTreeSet::from_iter(mounts.map(|mount| mount.name.as_str()));
    let external = crate::volumes::volumes(pod).filter(|volume| {
        volume.host_path.is_some()
            || volume.persistent_volume_claim.is_some()
            || volume.ephemeral.is_some()
            || volume.csi.is_some()
    });
    let paths: BTreeSet<PathBuf> = external
        .filter(|volume| mounted.contains(volume.name.as_str()))
        .filter_map(|volume| Some(shared.volumes.lock().get(&volume.name)?.host_path.clone()))
        .collect();
    for path in paths {
        fs_calls::probe(&path).await?;
    }
    Ok(())
}
