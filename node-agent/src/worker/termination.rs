//! Checkpoints why a pod terminates in `<pod dir>/termination.json`, where the stored object does not say so.
//! Invariant: it is written before the first signal, so a restarted agent never starts what its predecessor stopped.
//! It is not synced, because an eviction cannot wait for the disk. After a power loss the API decides.

use std::path::Path;

use super::Shared;
use crate::pod::Termination;
use crate::supervisor::record::{read_json, write_json};

const FILE: &str = "termination.json";

pub(super) fn read(pod_dir: &Path) -> Termination {
    read_json(&pod_dir.join(FILE)).unwrap_or_default()
}

/// The pod stops all the same if this fails: it may be evicted because the disk is full.
pub(super) fn write(shared: &Shared, termination: &Termination) {
    // A rejected pod has no record yet.
    if !shared.pod_dir().join("pod.json").exists() {
        super::layout::write_record(shared, &shared.first);
    }
    if let Err(error) = write_json(&shared.pod_dir().join(FILE), termination) {
        tracing::warn!(pod = %shared.pod_ref, %error, "cannot checkpoint the pod's termination");
    }
}
