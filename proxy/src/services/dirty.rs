//! The Services whose rules are out of date. Namespaces take turns, so that thousands of changed Services in one of them
//! do not delay a new Service in another.

use std::collections::{BTreeSet, HashSet};

use corten_base::tenants::{FairQueue, Tenant};
use corten_client::ObjectName;

/// The most changed Services with which a namespace counts as having no backlog.
const FEW: usize = 16;
/// How many batches in a row may leave out the namespaces with a backlog. A new Service often needs two batches, because its
/// endpoints come a moment later.
const SMALL_BATCHES_MAX: u32 = 2;

/// A queue in which each Service is at most once.
#[derive(Default)]
pub(super) struct Dirty {
    queue: FairQueue<ObjectName>,
    queued: HashSet<ObjectName>,
    /// How many of the last batches have left out the namespaces with a backlog.
    small_batches: u32,
}

impl Dirty {
    pub(super) fn extend(&mut self, names: impl IntoIterator<Item = ObjectName>) {
        for name in names {
            if self.queued.insert(name.clone()) {
                self.queue.push(&Tenant::of(&name.namespace), name);
            }
        }
    }

    /// Takes all Services if there are at most `count`. Otherwise the namespaces without a backlog get a batch of their own,
    /// because the kernel applies a small transaction sooner than a full one.
    pub(super) fn take(&mut self, count: usize) -> BTreeSet<ObjectName> {
        let mut first = HashSet::new();
        if self.queued.len() > count && self.small_batches < SMALL_BATCHES_MAX {
            let backlog = self.queue.backlog().into_iter();
            first
                .extend(backlog.filter_map(|(tenant, waiting)| (waiting <= FEW).then_some(tenant)));
        }
        self.small_batches = if first.is_empty() {
            0
        } else {
            self.small_batches + 1
        };
        let is_next = |tenant: &Tenant| first.is_empty() || first.contains(tenant);
        let next = || self.queued.take(&self.queue.pop_if(is_next)?.1);
        std::iter::from_fn(next).take(count).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_batch_has_the_service_of_a_namespace_without_a_backlog() {
        let many = || (0..3000).map(|number| ObjectName::new("careless", number.to_string()));
        let mut dirty = Dirty::default();
        dirty.extend(many().chain(many()));
        dirty.extend([ObjectName::new("quiet", "web")]);
        assert_eq!(dirty.take(250), [ObjectName::new("quiet", "web")].into());
        assert_eq!(dirty.take(usize::MAX).len(), 3000);
        assert!(dirty.is_empty());
    }

    #[test]
    fn a_backlog_advances_although_another_namespace_always_has_a_change() {
        let quiet = ObjectName::new("quiet", "web");
        let mut dirty = Dirty::default();
        dirty.extend((0..3000).map(|number| ObjectName::new("careless", number.to_string())));
        for expected in [1, 1, 250, 1, 1, 250] {
            dirty.extend([quiet.clone()]);
            let batch = dirty.take(250);
            assert!(batch.contains(&quiet));
            assert_eq!(batch.len(), expected);
        }
    }
}
