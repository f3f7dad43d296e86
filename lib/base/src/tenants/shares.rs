//! Divides a resource among tenants that may keep their part for as long as they like, as with the streams to a node.
//! Waiting for a turn would not help there, so a tenant that has more than its share is refused.
//!
//! A tenant that is alone gets 80 % of the limit. From there on the largest holders are refused, and from 90 % on all
//! tenants that hold a hundredth or more. The last 2 % are kept for the cluster itself.
//!
//! Invariant: it takes about ten tenants to use up what is left for a tenant that holds nothing.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Shortage, Tenant};

/// The percentage of the limit that all tenants together may hold.
const TENANTS_PERCENT: u64 = 98;

/// A limited resource, and what each tenant holds of it. Clones share both.
#[derive(Clone, Debug)]
pub struct Shares {
    limit: u64,
    /// The units that each tenant holds. A tenant that holds none has no entry.
    holdings: Arc<Mutex<HashMap<Tenant, u64>>>,
}

/// Some units of a resource, which count against their tenant until this is dropped.
#[derive(Debug)]
pub struct Share {
    shares: Shares,
    tenant: Tenant,
    units: u64,
}

impl Shares {
    /// Creates a resource of `limit` units, such as streams or bytes.
    pub fn new(limit: u64) -> Self {
        Self {
            limit,
            holdings: Arc::default(),
        }
    }

    /// Takes `units` for `tenant`. Returns `None` if the tenant has its share already, or if the units do not fit.
    pub fn take(&self, tenant: &Tenant, units: u64) -> Option<Share> {
        let mut holdings = self.holdings.lock();
        if !self.has_room(&holdings, tenant, units) {
            return None;
        }
        *holdings.entry(tenant.clone()).or_default() += units;
        Some(Share {
            shares: self.clone(),
            tenant: tenant.clone(),
            units,
        })
    }

    /// The units that all tenants hold together.
    pub fn used(&self) -> u64 {
        self.holdings.lock().values().sum()
    }

    fn has_room(&self, holdings: &HashMap<Tenant, u64>, tenant: &Tenant, units: u64) -> bool {
        // The limit and the holdings are multiplied by 100 here, so that the percentages of a small limit are exact.
        let limit = self.limit * 100;
        let total = (holdings.values().sum::<u64>() + units) * 100;
        if *tenant == Tenant::CLUSTER {
            return total <= limit;
        }
        let own = (holdings.get(tenant).copied().unwrap_or(0) + units) * 100;
        let others = holdings.iter().filter(|(holder, _)| *holder != tenant);
        let all = others.map(|(_, held)| held * 100).chain([own]);
        match Shortage::of(total, limit, all) {
            None => true,
            Some(_) if total > self.limit * TENANTS_PERCENT => false,
            Some(shortage) if shortage.is_critical() => own <= limit / 100,
            Some(shortage) => own <= shortage.share,
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut holdings = self.shares.holdings.lock();
        if let Some(held) = holdings.get_mut(&self.tenant) {
            *held -= self.units;
            if *held == 0 {
                holdings.remove(&self.tenant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_that_take_all_they_can_leave_room_for_the_next_and_for_the_cluster() {
        let shares = Shares::new(1000);
        let take_all =
            |tenant: Tenant| Vec::from_iter(std::iter::from_fn(|| shares.take(&tenant, 1)));
        let tenants = (0..12).map(|number| Tenant::of(&format!("team-{number}")));
        let held = Vec::from_iter(tenants.chain([Tenant::CLUSTER]).map(take_all));
        assert_eq!(
            Vec::from_iter(held.iter().map(Vec::len)),
            [799, 100, 10, 10, 10, 10, 10, 10, 10, 10, 1, 0, 20]
        );
        drop(held);
        assert!(shares.holdings.lock().is_empty());
    }

    #[test]
    fn one_large_request_cannot_take_the_room_of_others() {
        let shares = Shares::new(1000);
        assert!(shares.take(&Tenant::of("a"), 950).is_none());
        assert!(shares.take(&Tenant::of("a"), 700).is_some());
    }
}
