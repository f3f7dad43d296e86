//! Limits on what the NetworkPolicies of each namespace, and of all together, may cost on one node for each address
//! family. Does no I/O.
//!
//! Limits are needed because all namespaces share one policy compiler and one nft transaction, and the rules grow with
//! addresses times ports. Invariant: work is charged before it is done, and by counts instead of time, so equal
//! snapshots give equal rules.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::rule::{self, Direction};

/// The number of rules, ports, CIDRs, and terms and values of selectors in all NetworkPolicies of one namespace. 1,000
/// policies with one peer each have about 6,000.
///
/// Beyond this limit, the namespace's policies allow nothing, and each node's proxy logs a warning. If their
/// `podSelector`s alone exceed it, each policy also selects all pods of the namespace.
///
/// The items are matched against each pod that changes and each endpoint of the ingress.
const ITEMS_MAX: usize = 20_000;
/// The steps of work that turning one namespace's NetworkPolicies into rules may take on one node. A step is about one
/// comparison of a label, and 1,000 policies with one peer each need 60,000.
///
/// Beyond this limit, the namespace's policies allow nothing on that node, and it gets the event `PoliciesTooLarge`.
///
/// The limit amounts to a second or two.
const STEPS_MAX: usize = 50_000_000;
/// The steps that the work budget is charged for each address or range that is kept in memory. A full budget allows two
/// million entries, or about 100 MiB.
pub const ENTRY_STEPS: usize = 25;
/// The number of selected peers times ports in one namespace's NetworkPolicies, summed over each different set of
/// policies that the pods of one node have. CIDRs count more: about 20,000 pairs of CIDR and port fit.
///
/// Beyond this limit, the namespace's policies allow nothing on that node, and it gets the event `PoliciesTooLarge`.
///
/// The unit is one element of an nftables hash set. `nft` must load the elements, together with those of other
/// namespaces, within seconds.
const ELEMENTS_MAX: usize = 500_000;
/// How many hash set elements each prefix of an address or port range is charged as. Ranges cost more because the
/// kernel copies an interval set as it grows. A full budget allows about 20,000 pairs of CIDR and port.
pub const PREFIX_ELEMENTS: usize = 8;
/// The steps and set elements that the NetworkPolicies of all namespaces together may take on one node, as a multiple of
/// the limits for one namespace.
///
/// Beyond this limit, the policies of the namespaces that need most allow nothing on that node, and those namespaces get
/// the event `PoliciesTooLarge`.
const FULL_BUDGETS_MAX: usize = 4;

/// The steps of work and the nftables set elements that compiling a namespace's NetworkPolicies may still use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Budget {
    pub steps: usize,
    pub elements: usize,
}

#[derive(Debug)]
pub struct OverBudget;

impl Budget {
    pub const FULL: Self = Self {
        steps: STEPS_MAX,
        elements: ELEMENTS_MAX,
    };

    /// Charges `steps` for each of `count` items. Zero counts as one for both numbers, because finding that there is
    /// nothing to do is work too.
    pub fn work(&mut self, count: usize, steps: usize) -> Result<(), OverBudget> {
        let cost = count.max(1).saturating_mul(steps.max(1));
        self.steps = self.steps.checked_sub(cost).ok_or(OverBudget)?;
        Ok(())
    }

    /// Runs `compile` for each of `namespaces` within the node's budget, of which one namespace gets at most `self`.
    /// Returns the results in the same order.
    ///
    /// Each namespace first gets an equal part. Those that need more try once again, with an equal part of what the
    /// others have left.
    pub fn divide<N, T>(
        &self,
        namespaces: &[N],
        compile: impl Fn(&N, &mut Self) -> Result<T, OverBudget>,
    ) -> Vec<Result<T, OverBudget>> {
        let mut results = Vec::from_iter(namespaces.iter().map(|_| Err(OverBudget)));
        let mut steps_left = self.steps * FULL_BUDGETS_MAX;
        let mut elements_left = self.elements * FULL_BUDGETS_MAX;
        let mut tried = None;
        for _ in 0..2 {
            let waiting = results
                .iter()
                .filter(|result| result.is_err())
                .count()
                .max(1);
            let part = Self {
                steps: self.steps.min(steps_left / waiting),
                elements: self.elements.min(elements_left / waiting),
            };
            if tried.replace(part.clone()).as_ref() == Some(&part) {
                break;
            }
            let all = namespaces.iter().zip(&mut results);
            for (namespace, result) in all.filter(|(_, result)| result.is_err()) {
                let mut rest = part.clone();
                *result = compile(namespace, &mut rest);
                if result.is_ok() {
                    steps_left -= part.steps - rest.steps;
                    elements_left -= part.elements - rest.elements;
                }
            }
        }
        results
    }

    /// Charges for set elements that the kernel has to hold.
    pub fn store(&mut self, elements: usize) -> Result<(), OverBudget> {
        self.elements = self.elements.checked_sub(elements).ok_or(OverBudget)?;
        Ok(())
    }
}

/// Removes all rules from a namespace's policies if the policies exceed the item limit, so that they allow nothing.
/// Returns whether the rules were removed.
pub fn empty_if_too_large(policies: &mut [Arc<NetworkPolicy>]) -> bool {
    if !is_too_large(policies) {
        return false;
    }
    let selects_all = selects_all_pods(policies);
    for spec in policies
        .iter_mut()
        .filter_map(|it| Arc::make_mut(it).spec.as_mut())
    {
        (spec.ingress, spec.egress) = (None, None);
        if selects_all {
            spec.pod_selector = None;
        }
    }
    true
}

/// Whether a namespace's policies have more than [`ITEMS_MAX`] items.
pub(super) fn is_too_large(policies: &[Arc<NetworkPolicy>]) -> bool {
    let rules = policies
        .iter()
        .flat_map(|it| Direction::ALL.map(|to| rule::rules(it, to)))
        .flatten();
    let items = rules.map(|it| 1 + it.ports.len() + it.peers.iter().map(peer_items).sum::<usize>());
    is_over_limit(pod_selector_items(policies).chain(items))
}

/// Whether the `spec.podSelector`s of a namespace's policies exceed the item limit by themselves. They are then not
/// evaluated, and each policy isolates all pods of the namespace.
pub(super) fn selects_all_pods(policies: &[Arc<NetworkPolicy>]) -> bool {
    is_over_limit(pod_selector_items(policies))
}

fn is_over_limit(mut items: impl Iterator<Item = usize>) -> bool {
    items.try_fold(ITEMS_MAX, usize::checked_sub).is_none()
}

fn pod_selector_items(policies: &[Arc<NetworkPolicy>]) -> impl Iterator<Item = usize> {
    policies
        .iter()
        .filter_map(|it| it.spec.as_ref()?.pod_selector.as_ref())
        .map(selector_items)
}

pub fn selector_items(selector: &LabelSelector) -> usize {
    let expressions = selector.match_expressions.iter().flatten();
    let values = expressions.map(|it| 1 + it.values.as_ref().map_or(0, Vec::len));
    selector.match_labels.as_ref().map_or(0, |it| it.len()) + values.sum::<usize>()
}

pub fn peer_items(peer: &NetworkPolicyPeer) -> usize {
    let selectors = peer.pod_selector.iter().chain(&peer.namespace_selector);
    let cidrs = peer
        .ip_block
        .as_ref()
        .map_or(0, |it| 1 + it.except.as_ref().map_or(0, Vec::len));
    (cidrs + selectors.map(|it| 1 + selector_items(it)).sum::<usize>()).max(1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_namespaces_that_need_most_are_cut_when_all_together_need_too_much() {
        let full = Budget {
            steps: 100,
            elements: 100,
        };
        for (demands, cut) in [
            (vec![100; 4], 0),
            (vec![101, 1], 1),
            ([vec![100; 3], vec![5; 20]].concat(), 0),
            ([vec![100; 4], vec![5; 20]].concat(), 4),
            ([vec![100; 2], vec![50; 4], vec![1; 20]].concat(), 2),
        ] {
            let by_elements = full.divide(&demands, |demand, budget| budget.store(*demand));
            let by_steps = full.divide(&demands, |demand, budget| budget.work(*demand, 1));
            let expected = Vec::from_iter((0..demands.len()).map(|index| index < cut));
            for results in [by_elements, by_steps] {
                let found = Vec::from_iter(results.iter().map(Result::is_err));
                assert_eq!(found, expected, "{demands:?}");
            }
        }
    }

    #[test]
    fn each_cidr_of_a_peer_counts_as_an_item() {
        let peer = json!({"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.1/32"]}});
        for (count, expected) in [(ITEMS_MAX / 2 - 1, false), (ITEMS_MAX / 2, true)] {
            let spec = json!({"podSelector": {}, "ingress": [{"from": vec![&peer; count]}]});
            let policy: NetworkPolicy = serde_json::from_value(json!({"spec": spec})).unwrap();
            assert_eq!(is_too_large(&[Arc::new(policy)]), expected);
        }
    }

    #[test]
    fn each_value_of_any_selector_counts_as_an_item() {
        let selector = |count: usize| {
            let term = json!({"key": "a", "operator": "In", "values": vec!["b"; count]});
            json!({"matchExpressions": [term]})
        };
        for (own, peer, expected) in [
            (1, ITEMS_MAX / 2, (false, true)),
            (ITEMS_MAX / 2, ITEMS_MAX / 2, (true, true)),
            (ITEMS_MAX, 1, (true, false)),
        ] {
            let rule = json!({"from": [{"podSelector": selector(peer)}]});
            let spec = json!({"podSelector": selector(own), "ingress": [rule]});
            let policy: NetworkPolicy = serde_json::from_value(json!({"spec": spec})).unwrap();
            let mut policies = [Arc::new(policy)];
            let is_emptied = empty_if_too_large(&mut policies);
            let has_selector = policies[0].spec.as_ref().unwrap().pod_selector.is_some();
            assert_eq!((is_emptied, has_selector), expected);
        }
    }

    #[test]
    fn too_many_rules_allow_nothing_and_still_isolate() {
        for (count, left) in [(ITEMS_MAX, ITEMS_MAX), (ITEMS_MAX + 1, 0)] {
            let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": vec![json!({}); count]});
            let mut policies = [Arc::new(
                serde_json::from_value(json!({"spec": spec})).unwrap(),
            )];
            assert_eq!(empty_if_too_large(&mut policies), left == 0);
            assert_eq!(rule::rules(&policies[0], Direction::Ingress).len(), left);
            assert!(policies[0].spec.as_ref().unwrap().policy_types.is_some());
        }
    }
}
