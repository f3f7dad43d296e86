//! Watches the NFS shares that a pod has mounted, and tells the pod's owner when one stops working and when it works
//! again. The shares are found in the mount table, so those of CSI drivers and below a `hostPath` count too.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_api::messages::nfs::{
    NfsFault, NfsProblem, REPEAT_SECONDS, VOLUME_ABNORMAL, VOLUME_NORMAL,
};
use corten_base::tasks::{self, TaskKind};

use super::{Shared, file_systems};
use crate::host::mounts;
use crate::pod::machine::SetupState;
use crate::pod::{Event, PodMachine};
use crate::volumes::nfs;

/// The last warning about a pod's shares and its time, until the shares work again.
#[derive(Default)]
pub(super) struct Reported(Option<(String, Instant)>);

impl Reported {
    /// The event to record after a check that has found `problem`. `None` if the pod's owner already knows the state.
    fn update(&mut self, problem: Option<String>, now: Instant) -> Option<Event> {
        let Some(message) = problem else {
            return self.0.take().map(|_| Event::Normal {
                reason: VOLUME_NORMAL,
                message: "The pod's NFS shares work again".to_owned(),
            });
        };
        let repeat = Duration::from_secs(REPEAT_SECONDS.into());
        let is_known = |(last, at): &(String, Instant)| *last == message && now < *at + repeat;
        if self.0.as_ref().is_some_and(is_known) {
            return None;
        }
        self.0 = Some((message.clone(), now));
        let reason = VOLUME_ABNORMAL;
        Some(Event::Warning { reason, message })
    }
}

/// Checks the pod's NFS shares in a background task. A pod that is stopping is checked too, because a dead server can
/// keep its processes from exiting.
pub(super) fn watch(shared: &Arc<Shared>, machine: &PodMachine) {
    let paths = file_systems::external_paths(shared, &machine.pod, |_| true);
    if machine.volumes != SetupState::Ready || paths.is_empty() {
        return;
    }
    let shared = Arc::clone(shared);
    tasks::spawn("share-check", TaskKind::Background, async move {
        let Ok(mut reported) = shared.share_report.try_lock() else {
            return;
        };
        let shares = mounted(&shared, paths).await;
        if !shares.is_empty()
            && let Some(event) = reported.update(problem(&shares).await, Instant::now())
        {
            // The send fails only if the pod's worker has ended.
            let _ = shared.sender.send(event).await;
        }
    });
}

/// Those of `paths` that lie on NFS, each with the name of its share. No file system of a volume is asked.
pub(super) async fn mounted(shared: &Shared, paths: Vec<PathBuf>) -> Vec<(PathBuf, String)> {
    if paths.is_empty() {
        return Vec::new();
    }
    let kubelet_dir = shared.context.paths.kubelet_dir.clone();
    let found = tasks::blocking(move || mounts::nfs_table::shares(paths, &kubelet_dir));
    found.await.unwrap_or_default()
}

/// The message about the first of `shares` whose server does not answer, or whose file handle is stale.
pub(super) async fn problem(shares: &[(PathBuf, String)]) -> Option<String> {
    for (path, share) in shares {
        if let Err(fault @ (NfsFault::NoAnswer | NfsFault::Stale)) = nfs::usage(path).await {
            return Some(NfsProblem { share, fault }.to_string());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_reported_when_it_begins_changes_or_ends_and_is_repeated_rarely() {
        let begin = Instant::now();
        let mut reported = Reported::default();
        for (second, problem, expected) in [
            (0, None, None),
            (30, Some("dead"), Some(VOLUME_ABNORMAL)),
            (60, Some("dead"), None),
            (330, Some("dead"), Some(VOLUME_ABNORMAL)),
            (360, Some("stale"), Some(VOLUME_ABNORMAL)),
            (390, None, Some(VOLUME_NORMAL)),
            (420, None, None),
        ] {
            let now = begin + Duration::from_secs(second);
            let reason = match reported.update(problem.map(str::to_owned), now) {
                Some(Event::Warning { reason, .. } | Event::Normal { reason, .. }) => Some(reason),
                _ => None,
            };
            assert_eq!(reason, expected, "at {second} s");
        }
    }
}
