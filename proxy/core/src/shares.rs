//! Divides a budget among the objects of all namespaces, such as the budget for the rules of Services. Does no I/O.
//!
//! While everything fits, nothing is cut. Otherwise the namespaces that ask for most are cut to a common level, and each
//! of them keeps its oldest objects.
//!
//! Invariant: the result depends only on the claims and not on the order in which they came, so all nodes cut alike.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

/// The claims of objects on one budget, and which of the objects are cut. `K` identifies an object.
pub struct Shares<K> {
    limit: usize,
    claims: BTreeMap<K, Claim>,
    /// The sum of the costs in `claims`.
    total: usize,
    cut: BTreeSet<K>,
    /// Whether a claim has changed since `cut` was computed.
    is_stale: bool,
}

/// What one object asks of a budget.
#[derive(Debug, PartialEq)]
pub struct Claim {
    namespace: String,
    created: Option<Time>,
    cost: usize,
}

impl Claim {
    /// The claim of the object with this `metadata`. `cost` is in the unit of the budget's limit.
    pub fn new(metadata: &ObjectMeta, cost: usize) -> Self {
        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            created: metadata.creation_timestamp.clone(),
            cost,
        }
    }
}

impl<K: Ord + Clone> Shares<K> {
    /// Creates a budget of `limit` without claims.
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            claims: BTreeMap::new(),
            total: 0,
            cut: BTreeSet::new(),
            is_stale: false,
        }
    }

    /// Replaces or removes the claim of an object. That takes effect at the next call of [`Self::divide`].
    pub fn set(&mut self, key: &K, claim: Option<Claim>) {
        let claim = claim.filter(|claim| claim.cost > 0);
        if self.claims.get(key) == claim.as_ref() {
            return;
        }
        self.is_stale = true;
        self.total -= self.claims.remove(key).map_or(0, |old| old.cost);
        if let Some(claim) = claim {
            self.total += claim.cost;
            self.claims.insert(key.clone(), claim);
        }
    }

    /// Decides which objects are cut. Returns those that are cut now and were not before, or the other way round.
    pub fn divide(&mut self) -> BTreeSet<K> {
        if !std::mem::take(&mut self.is_stale) {
            return BTreeSet::new();
        }
        let cut = self.over_limit();
        let before = std::mem::replace(&mut self.cut, cut);
        before.symmetric_difference(&self.cut).cloned().collect()
    }

    /// Whether the last call of [`Self::divide`] has found no room for the object.
    pub fn is_cut(&self, key: &K) -> bool {
        self.cut.contains(key)
    }

    /// Admits the objects in the order of what their namespace would hold with them, and returns those that do not fit.
    fn over_limit(&self) -> BTreeSet<K> {
        let mut cut = BTreeSet::new();
        if self.total <= self.limit {
            return cut;
        }
        let mut oldest_first = Vec::from_iter(&self.claims);
        oldest_first.sort_by_key(|&(_, claim)| &claim.created);
        let mut holdings = BTreeMap::<&str, usize>::new();
        let mut queue = Vec::new();
        for (key, claim) in oldest_first {
            let holding = holdings.entry(&claim.namespace).or_default();
            // An object that can never fit does not push back the younger objects of its namespace.
            if claim.cost <= self.limit {
                *holding += claim.cost;
            }
            queue.push((*holding, key, claim.cost));
        }
        queue.sort_by_key(|(holding, ..)| *holding);
        let mut left = self.limit;
        for (_, key, cost) in queue {
            match left.checked_sub(cost) {
                Some(rest) => left = rest,
                None => cut.extend([key.clone()]),
            }
        }
        cut
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The claim of an object that was created `second` seconds after the epoch.
    fn claim(namespace: impl ToString, second: usize, cost: usize) -> Option<Claim> {
        let created = jiff::Timestamp::from_second(second.try_into().unwrap()).unwrap();
        Some(Claim {
            namespace: namespace.to_string(),
            created: Some(Time(created)),
            cost,
        })
    }

    #[test]
    fn the_youngest_object_of_the_largest_namespace_makes_room_until_there_is_enough() {
        let mut shares = Shares::new(100);
        shares.set(&"z-old", claim("large", 1, 50));
        shares.set(&"a-young", claim("large", 2, 50));
        assert!(shares.divide().is_empty());
        shares.set(&"newest", claim("small", 3, 10));
        assert_eq!(shares.divide(), ["a-young"].into());
        assert!(shares.is_cut(&"a-young"));
        shares.set(&"newest", None);
        assert_eq!(shares.divide(), ["a-young"].into());
        assert!(!shares.is_cut(&"a-young"));
    }

    proptest! {
        #[test]
        fn the_limit_holds_and_a_namespace_within_an_equal_part_loses_nothing(objects in vec((0..4_usize, 1..30_usize), 0..20)) {
            let mut shares = Shares::new(100);
            let mut demands = [0; 4];
            for (key, &(namespace, cost)) in objects.iter().enumerate() {
                shares.set(&key, claim(namespace, key, cost));
                shares.divide();
                demands[namespace] += cost;
            }
            let mut served = 0;
            for (key, &(namespace, cost)) in objects.iter().enumerate() {
                if shares.is_cut(&key) {
                    prop_assert!(demands[namespace] > 25);
                } else {
                    served += cost;
                }
            }
            prop_assert!(served <= 100);
        }
    }
}
