//! The node's side of fenced failover: which pods are guarded, and their deadline files. `node::lease` extends the
//! deadlines and each container's supervisor enforces them.
//!
//! Invariant: every container of a guarded pod runs under the deadline. So a pod becomes guarded only before its
//! containers start, and stays so if its annotation is removed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::fence::{DEADLINE, is_requested};
use corten_api::rules::pod::is_terminal;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::container::spec::SpecError;
use crate::supervisor::fence as deadline;

/// The guarded pods of this node.
pub struct Fence {
    /// Holds one deadline file per pod uid.
    dir: PathBuf,
    guarded: Mutex<BTreeSet<String>>,
    /// Asks for a renewal at once.
    pub(crate) added: Notify,
}

impl Fence {
    pub fn new(run_dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            dir: run_dir.join("fence"),
            guarded: Mutex::default(),
            added: Notify::new(),
        })
    }

    /// Guards the pod if it asks for it, or if an earlier agent did. Call it before the pod's worker starts.
    pub(crate) fn guard(&self, pod: &Pod, runs_unguarded: impl FnOnce() -> bool) {
        let Some(uid) = &pod.metadata.uid else { return };
        let wanted = is_requested(pod) || self.dir.join(uid).exists();
        if wanted && !is_terminal(pod) && !runs_unguarded() {
            self.guarded.lock().insert(uid.clone());
            self.added.notify_one();
        }
    }

    /// Call it when the pod's worker ends.
    pub(crate) fn forget(&self, uid: &str) {
        self.guarded.lock().remove(uid);
        // Most pods have none.
        let _ = std::fs::remove_file(self.dir.join(uid));
    }

    pub(crate) fn guarded(&self) -> BTreeSet<String> {
        self.guarded.lock().clone()
    }

    /// Extends the deadlines after an acknowledged renewal that listed `uids` and was sent at `sent` on the boot clock.
    pub(crate) fn extend(&self, uids: &BTreeSet<String>, sent: Duration) {
        for uid in self.guarded.lock().intersection(uids) {
            let write = |()| deadline::write(&self.dir.join(uid), sent + DEADLINE);
            if let Err(error) = std::fs::create_dir_all(&self.dir).and_then(write) {
                tracing::error!(uid, %error, "cannot extend a fencing deadline: the pod will be killed");
            }
        }
    }

    /// Waits until a container of the pod may start, and returns its deadline file if it is guarded.
    pub(crate) async fn permit(&self, uid: &str) -> Result<Option<PathBuf>, SpecError> {
        if !self.guarded.lock().contains(uid) {
            return Ok(None);
        }
        let (file, give_up) = (self.dir.join(uid), deadline::now() + DEADLINE);
        while deadline::read(&file) < deadline::now() + DEADLINE / 2 {
            if deadline::now() > give_up {
                let message = "a fenced pod runs only while its node renews its Lease";
                return Err(SpecError::Create(message.to_owned()));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(Some(file))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn changing_the_annotation_of_a_running_pod_has_no_effect() {
        let pod = |value: &str| -> Pod {
            let metadata = json!({"uid": "u", "annotations": {"corten.dev/failover": value}});
            from_value(json!({"metadata": metadata})).unwrap()
        };
        let dir = tempfile::tempdir().unwrap();
        let fence = Fence::new(dir.path());
        fence.guard(&pod("none"), || false);
        fence.guard(&pod("fenced"), || true);
        assert!(fence.guarded().is_empty());

        fence.guard(&pod("fenced"), || false);
        fence.extend(&fence.guarded(), deadline::now());
        let restarted = Fence::new(dir.path());
        restarted.guard(&pod("none"), || false);
        assert!(restarted.guarded().contains("u"));
    }
}
