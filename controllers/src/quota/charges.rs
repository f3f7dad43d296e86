//! The recent rises of each quota's usage.
//!
//! Admission charges a quota before it stores the object, so a count in between finds less than is taken. Invariant: a
//! rise of unknown age counts as recent.

use std::collections::HashMap;
use std::time::Duration;

use corten_api::json::Value;
use corten_api::rules::quota::{self, Quantities};
use corten_client::cache::Change;
use corten_client::{ObjectName, Revision};
use k8s_openapi::api::core::v1::ResourceQuota;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long an object may take from its charge into the caches. A longer time would delay the release of short-lived ones.
pub(super) const IN_FLIGHT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct RecentCharges(Mutex<HashMap<ObjectName, Charges>>);

#[derive(Default)]
struct Charges {
    /// The newest version of the quota that was recorded.
    revision: Revision,
    /// The rises that may be in flight: when each was seen, and in which version.
    rises: Vec<(Instant, Revision, Quantities)>,
    /// The version of the newest rise that is no longer in flight.
    expired: Revision,
}

impl Charges {
    fn expire(&mut self, now: Instant) {
        for (_, revision, _) in self
            .rises
            .extract_if(.., |(seen, ..)| *seen + IN_FLIGHT <= now)
        {
            self.expired = revision;
        }
    }
}

impl RecentCharges {
    /// Must see every change: a release and a charge together leave the usage as it was.
    pub(super) fn record(&self, change: &Change<ResourceQuota>, now: Instant) {
        let (mut all, quota) = (self.0.lock(), change.object());
        if change.is_removed() {
            all.remove(&ObjectName::of(&**quota));
            return;
        }
        let before = change.old().map(|old| usage(old)).unwrap_or_default();
        let mut rise = usage(quota);
        rise.retain(|name, amount| {
            *amount = before.get(name).map_or(*amount, |old| amount.minus(*old));
            !amount.is_zero() && !amount.is_negative()
        });
        let charges = all.entry(ObjectName::of(&**quota)).or_default();
        // A resync can repeat an older version.
        charges.revision = charges.revision.max(Revision::of(&quota.metadata));
        charges.expire(now);
        if !rise.is_empty() {
            charges
                .rises
                .push((now, Revision::of(&quota.metadata), rise));
        }
    }

    /// What was charged during the last [`IN_FLIGHT`], and the revision of the last charge before that. The whole usage
    /// counts if this version of the quota is not recorded yet.
    pub(super) fn sum(&self, quota: &ResourceQuota, now: Instant) -> (Quantities, Revision) {
        let mut all = self.0.lock();
        let charges = all.get_mut(&ObjectName::of(quota));
        let Some(charges) = charges.filter(|it| it.revision >= Revision::of(&quota.metadata))
        else {
            return (usage(quota), Revision::default());
        };
        charges.expire(now);
        let mut sums = Quantities::new();
        for (name, amount) in charges.rises.iter().flat_map(|(.., rise)| rise) {
            let sum = sums.get(name).map_or(*amount, |sum| sum.plus(*amount));
            sums.insert(name.clone(), sum);
        }
        (sums, charges.expired)
    }
}

fn usage(quota: &ResourceQuota) -> Quantities {
    quota::quantities(&Value::of(&quota.status)["used"])
}
