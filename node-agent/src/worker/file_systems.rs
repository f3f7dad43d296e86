//! Tells a pod's owner for which file system the pod waits, and keeps a container from starting on a volume that does
//! not answer.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use corten_api::rules::storage::is_external;
use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::sync::mpsc;

use super::{Shared, shares};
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
    let paths = external_paths(shared, pod, |name| mounted.contains(name));
    let on_nfs = shares::mounted(shared, paths.clone()).await;
    if let Some(message) = shares::problem(&on_nfs).await {
        return Err(io::Error::other(message));
    }
    for path in paths {
        crate::volumes::nfs::check_mounted(&shared.pod_dir(), &path)?;
        if !on_nfs.iter().any(|(checked, _)| *checked == path) {
            fs_calls::probe(&path).await?;
        }
    }
    Ok(())
}

/// The paths on the host of the pod's volumes that the agent does not fill itself, and whose name `is_wanted`.
pub(super) fn external_paths(
    shared: &Shared,
    pod: &Pod,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<PathBuf> {
    let prepared = shared.volumes.lock();
    let paths: BTreeSet<PathBuf> = crate::volumes::volumes(pod)
        .filter(|volume| is_external(volume) && is_wanted(&volume.name))
        .filter_map(|volume| Some(prepared.get(&volume.name)?.host_path.clone()))
        .collect();
    paths.into_iter().collect()
}
