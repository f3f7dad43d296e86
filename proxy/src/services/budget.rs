//! The budgets that the Services of all namespaces share in one IP family: one for rules, and one for session affinity.
//!
//! Invariant: which Services are cut depends only on the Services and their EndpointSlices, so all nodes agree.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use corten_client::ObjectName;
use corten_proxy_core::shares::{Claim, Shares};
use k8s_openapi::api::core::v1::Service;
use tokio::time::Instant;

use super::model::{Cost, ENTRIES_MAX};

/// The cost of the rules of all Services in the cluster together, in the points of the limit for one Service. That allows
/// 10,000 Services with two ports and 15 endpoints each.
///
/// Beyond this limit, the youngest Services of the namespaces that use most get no rules, so they cannot be reached. The
/// event `TooManyServices` says so.
const TOTAL_ENTRIES_MAX: usize = 12_000_000;
/// The number of ports times endpoints of all Services with session affinity in the cluster together.
///
/// Beyond this limit, the youngest Services of the namespaces that use most are served without session affinity. The
/// event `TooMuchSessionAffinity` says so.
///
/// Affinity takes one nftables set for each port and endpoint, and nft loads sets in quadratic time: 4,000 in 4 s,
/// 8,000 in 17 s. No change of a Service takes effect during a full rebuild.
const AFFINITY_SETS_MAX: usize = 5_000;
/// The time for which a node records no further event about the same cut in one namespace. All nodes cut the same
/// Services, so one event for each Service would flood the API server.
const EVENT_PAUSE: Duration = Duration::from_secs(600);

/// What a Service loses because its namespace is over its share of a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Cut {
    Rules,
    Affinity,
}

pub(super) struct Budget {
    rules: Shares<ObjectName>,
    affinity: Shares<ObjectName>,
    /// When each namespace was last told about a kind of cut, if that was within [`EVENT_PAUSE`].
    told: HashMap<(String, Cut), Instant>,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            rules: Shares::new(TOTAL_ENTRIES_MAX),
            affinity: Shares::new(AFFINITY_SETS_MAX),
            told: HashMap::new(),
        }
    }
}

impl Budget {
    /// Records the cost of the Service `name`. `None` means that the Service is gone.
    pub(super) fn set(&mut self, name: &ObjectName, service: Option<(&Service, Cost)>) {
        // A Service that is too large by itself gets no rules, and so costs nothing.
        let service = service.filter(|(_, cost)| cost.entries <= ENTRIES_MAX);
        let claims = service.map(|(service, cost)| {
            let claim = |cost| Claim::new(&service.metadata, cost);
            (claim(cost.entries), claim(cost.affinity_sets))
        });
        let (rules, affinity) = claims.unzip();
        self.rules.set(name, rules);
        self.affinity.set(name, affinity);
    }

    /// Divides the budgets again, and returns the Services that lose something or get it back.
    pub(super) fn divide(&mut self) -> BTreeSet<ObjectName> {
        self.told.retain(|_, at| at.elapsed() < EVENT_PAUSE);
        let mut changed = self.rules.divide();
        changed.extend(self.affinity.divide());
        changed
    }

    pub(super) fn cut(&self, name: &ObjectName) -> Option<Cut> {
        if self.rules.is_cut(name) {
            return Some(Cut::Rules);
        }
        self.affinity.is_cut(name).then_some(Cut::Affinity)
    }

    /// The reason and message of the event that the Service should get now. `None` if the Service is not cut, or if its
    /// namespace has just been told.
    pub(super) fn take_event(&mut self, name: &ObjectName) -> Option<(&'static str, &'static str)> {
        let cut = self.cut(name)?;
        let key = (name.namespace.clone(), cut);
        if self.told.contains_key(&key) {
            return None;
        }
        self.told.insert(key, Instant::now());
        Some(match cut {
            Cut::Rules => (
                "TooManyServices",
                "This Service cannot be reached, and neither may younger ones of its namespace. The cluster's Services \
                 need more rules than a node holds, and this namespace uses more than its share. Remove Services, \
                 ports or endpoints.",
            ),
            Cut::Affinity => (
                "TooMuchSessionAffinity",
                "This Service is served without session affinity, and so may be younger ones of its namespace. The \
                 cluster's Services with affinity have more ports times endpoints than a node holds, and this \
                 namespace uses more than its share.",
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::ip::Family;
    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use serde_json::{from_value, json};

    use super::*;

    /// Adds a Service with 100 endpoints and this number of ports.
    fn add(budget: &mut Budget, name: &ObjectName, ports: usize, affinity: &str) {
        let service: Service = from_value(json!({
            "metadata": {"namespace": name.namespace, "name": name.name},
            "spec": {"clusterIP": "10.96.0.7", "sessionAffinity": affinity, "ports": vec![json!({"port": 80}); ports]},
        }))
        .unwrap();
        let endpoints = vec![json!({"addresses": ["10.244.0.2"]}); 100];
        let slice: EndpointSlice =
            from_value(json!({"addressType": "IPv4", "endpoints": endpoints})).unwrap();
        let cost = Cost::of(&service, &[&slice], Family::V4);
        budget.set(name, Some((&service, cost)));
    }

    #[test]
    fn two_namespaces_that_fill_the_affinity_budget_make_room_for_a_third() {
        let mut budget = Budget::default();
        for (namespace, name, ports) in [("a", "1", 20), ("a", "2", 10), ("b", "1", 20)] {
            add(
                &mut budget,
                &ObjectName::new(namespace, name),
                ports,
                "ClientIP",
            );
        }
        assert!(budget.divide().is_empty());
        let small = ObjectName::new("c", "web");
        let youngest = ObjectName::new("a", "2");
        add(&mut budget, &small, 1, "ClientIP");
        assert_eq!(budget.divide(), [youngest.clone()].into());
        assert_eq!(budget.cut(&youngest), Some(Cut::Affinity));
        budget.set(&small, None);
        assert_eq!(budget.divide(), [youngest.clone()].into());
        assert_eq!(budget.cut(&youngest), None);
    }

    #[test]
    fn only_the_largest_namespace_loses_rules_and_it_is_told_once() {
        let mut budget = Budget::default();
        for number in 0..30 {
            add(
                &mut budget,
                &ObjectName::new("large", format!("{number:02}")),
                400,
                "None",
            );
        }
        add(&mut budget, &ObjectName::new("small", "web"), 400, "None");
        let cut = Vec::from_iter(budget.divide());
        let expected = (24..30).map(|number| ObjectName::new("large", number.to_string()));
        assert_eq!(cut, Vec::from_iter(expected));
        let events = cut.iter().filter_map(|name| budget.take_event(name));
        assert_eq!(
            Vec::from_iter(events.map(|(reason, _)| reason)),
            ["TooManyServices"]
        );
    }
}
