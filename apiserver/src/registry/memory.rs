//! Refuses the writes that would make a namespace grow beyond its share while the API server is short of memory.
//!
//! Invariant: deletes, writes that do not grow an object, and renewals of Leases are never refused here, so the namespace
//! can always stop its workloads and clean up. Nor are the controllers' updates of endpoints, which would otherwise keep the
//! addresses of pods that have ended, and lead to the pods of other tenants that get those addresses next.

use corten_api::meta::NAMESPACE_NODE_LEASE;
use corten_api::status::Status;
use corten_base::tenants::{Spent, Tenant};
use corten_json::Value;

use super::{Registry, Target};
use crate::access::user::User;
use crate::fairness::tenancy::acts_for_cluster;

/// The bytes by which one update may still grow an object of a namespace that is over its share. That is enough for a
/// status, and for the change that suspends a CronJob or scales a workload down.
const GROWTH_BYTES_MAX: usize = 4 << 10;
/// The size in bytes up to which the update of a Lease counts as a renewal.
const LEASE_BYTES_MAX: usize = 8 << 10;

impl Registry {
    /// Fails with 403 if `user` may not store `new_bytes` of JSON at `target` for lack of memory. `stored` is the object
    /// that the write replaces.
    pub(super) fn check_memory(
        &self,
        user: &User,
        target: &Target,
        stored: Option<&Value>,
        new_bytes: usize,
    ) -> Result<(), Status> {
        let is_lease = target.descriptor.resource() == "leases" && new_bytes <= LEASE_BYTES_MAX;
        let is_vital = is_lease
            && (stored.is_some()
                || target.namespace == NAMESPACE_NODE_LEASE
                || acts_for_cluster(user));
        let is_update_of_endpoints = stored.is_some()
            && matches!(target.descriptor.resource(), "endpoints" | "endpointslices")
            && !target.descriptor.is_custom()
            && acts_for_cluster(user);
        if is_vital || is_update_of_endpoints || target.namespace.is_empty() {
            return Ok(());
        }
        let Some(shortage) = self.budget.shortage() else {
            return Ok(());
        };
        let account = self.budget.ledger().account(&Tenant::of(&target.namespace));
        let held = account.held_bytes();
        // Many small updates add up, so in a critical shortage only the cluster's own components may still make them.
        let allowed = if shortage.is_critical() && !acts_for_cluster(user) {
            0
        } else {
            GROWTH_BYTES_MAX
        };
        let is_small = |stored: &Value| new_bytes <= stored.to_vec().len() + allowed;
        if held <= shortage.share || stored.is_some_and(is_small) {
            return Ok(());
        }
        account.spend(Spent {
            refusals: 1,
            ..Spent::default()
        });
        let why = format!(
            "the API server is short of memory, and the namespace {} holds {} of it, which is more than its share of \
             {}; delete objects that it does not need",
            target.namespace,
            mebibytes(held),
            mebibytes(shortage.share)
        );
        Err(Status::forbidden(
            Some(&target.group_resource()),
            &target.name,
            &why,
        ))
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
