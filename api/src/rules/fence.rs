//! Fenced failover: what node agent and controller tell each other in the node's Lease. See
//! docs/decisions/0025-fenced-failover.md.
//!
//! Invariant: a pod that a renewal lists as guarded stops within [`DEADLINE`] after that renewal was sent, unless a
//! later renewal lists it too. A revoked pod is never listed again.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;

/// The pod annotation that opts in, with the value `fenced`.
pub const ANNOTATION: &str = "corten.dev/failover";
/// The `NoSchedule` taint of a node whose pods were revoked and that has not renewed its Lease since.
pub const TAINT: &str = "node.corten.dev/fenced";
/// How long a guarded container may run after the last acknowledged renewal was sent.
pub const DEADLINE: Duration = Duration::from_secs(8);
/// How long the controller waits after it saw a renewal. The margin covers clock rates and the time that a kill takes.
pub const TAKEOVER: Duration = Duration::from_secs(11);

const GUARDED: &str = "corten.dev/guarded-pods";
const REVOKED: &str = "corten.dev/revoked-pods";
const FENCED: &str = "corten.dev/fenced";

/// Whether the pod asks for fenced failover.
pub fn is_requested(pod: &Pod) -> bool {
    let annotations = pod.metadata.annotations.as_ref();
    annotations
        .and_then(|all| all.get(ANNOTATION))
        .is_some_and(|value| value == "fenced")
}

/// The fencing annotations of a node's Lease. The default is that of a node without such pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FenceState {
    /// Uids of the pods whose containers are killed at the deadline. Written by the node.
    pub guarded: BTreeSet<String>,
    /// Uids of the pods that may be replaced. The controller adds them; the node drops those that no longer exist.
    pub revoked: BTreeSet<String>,
    /// Set by the controller, and cleared by the next renewal.
    pub fenced: bool,
}

impl FenceState {
    /// Reads the state. An agent without fencing, after a rollback, keeps the annotations but clears `acquireTime`, so
    /// they count only together with it.
    pub fn of(lease: &Lease) -> Self {
        let current = lease.spec.iter().any(|spec| spec.acquire_time.is_some());
        let Some(annotations) = lease.metadata.annotations.as_ref().filter(|_| current) else {
            return Self::default();
        };
        let uids = |key: &str| {
            let list = annotations.get(key).map_or("", String::as_str);
            list.split_terminator(',').map(str::to_owned).collect()
        };
        Self {
            guarded: uids(GUARDED),
            revoked: uids(REVOKED),
            fenced: annotations.contains_key(FENCED),
        }
    }

    /// Writes the state into a Lease that has a `renewTime`.
    pub fn write(&self, lease: &mut Lease) {
        let list = |uids: &BTreeSet<String>| Vec::from_iter(uids.iter().cloned()).join(",");
        let fenced = if self.fenced { "true" } else { "" };
        let mut annotations = lease.metadata.annotations.take().unwrap_or_default();
        for (key, value) in [
            (GUARDED, list(&self.guarded)),
            (REVOKED, list(&self.revoked)),
            (FENCED, fenced.to_owned()),
        ] {
            match value.is_empty() {
                true => annotations.remove(key),
                false => annotations.insert(key.to_owned(), value),
            };
        }
        lease.metadata.annotations = Some(annotations).filter(|all| !all.is_empty());
        let spec = lease.spec.get_or_insert_default();
        spec.acquire_time = spec.renew_time.clone().filter(|_| *self != Self::default());
    }
}
