//! The scheduler's filters that depend on the pods that a node already has. Placement, explanation and preemption all
//! run them from here.
//!
//! Invariant: on its node, a nominated pod counts as placed for every pod of the same or a lower priority. Yet no pod
//! may depend on a nominated pod, which may never arrive: a node must pass the filters both with and without its
//! nominated pods.

use std::borrow::Cow;

use super::cluster::Reservations;
use super::context::Context;
use super::explain::Reason;
use super::groups::Namespaces;
use super::node::{NodeInfo, Site};
use super::pod::PodInfo;
use super::volumes::Storage;

/// The most insufficient resources that are reported per node. A pod may request any number of extended resources.
const SHORTAGES_MAX: usize = 8;

/// The inputs of the filters that are the same for every node: the pod to be placed, and the state around it.
pub(super) struct Filter<'a> {
    pub(super) pod: &'a PodInfo,
    pub(super) context: &'a Context,
    pub(super) reservations: &'a Reservations,
    pub(super) namespaces: &'a Namespaces,
    pub(super) storage: &'a Storage,
}

impl Filter<'_> {
    /// Whether the node passes the filters. `node` is the node in `slot`, or a copy of that node without some of its
    /// pods.
    #[inline]
    pub(super) fn passes(&self, slot: usize, node: &NodeInfo) -> bool {
        let nominees = &self.reservations.before(node, self.pod);
        if !nominees.is_empty() {
            return self
                .reasons_at(Site {
                    slot,
                    node,
                    nominees,
                })
                .is_none();
        }
        // Nearly all nodes have no nominated pods. The constant empty slice lets the compiler drop the code for
        // nominated pods from this path.
        let site = Site {
            slot,
            node,
            nominees: &[],
        };
        // The state that was precomputed for the pod (`self.context`) is checked first. Its pod counts lie close
        // together in memory, so they rule out a node faster than the node's own fields do.
        (self.context.is_empty() || self.by_context(site).is_none())
            && site.has_room(self.pod, self.context.claimable())
            && !site.port_taken(self.pod)
    }

    /// Runs the filters in upstream's order, and returns the first reason and any further reasons of the first filter
    /// that refuses the node. `None` if the node passes.
    #[inline]
    pub(super) fn reasons(&self, slot: usize, node: &NodeInfo) -> Option<(Reason, Vec<Reason>)> {
        let nominees = &self.reservations.before(node, self.pod);
        self.reasons_at(Site {
            slot,
            node,
            nominees,
        })
    }

    fn reasons_at(&self, site: Site<'_>) -> Option<(Reason, Vec<Reason>)> {
        if site.port_taken(self.pod) {
            return Some((Reason::Ports, Vec::new()));
        }
        if !site.has_room(self.pod, self.context.claimable()) {
            let mut shortages = self.shortages(site).into_iter();
            return Some((shortages.next()?, shortages.collect()));
        }
        match self.by_context(site) {
            Some(first) => {
                let further = self.context.further_reasons(site.slot, &first);
                Some((first, further))
            }
            None if site.nominees.is_empty() => None,
            None => self.reasons_at(Site {
                nominees: &[],
                ..site
            }),
        }
    }

    #[inline(always)]
    fn by_context(&self, site: Site<'_>) -> Option<Reason> {
        self.context
            .check(self.pod, site, self.namespaces, self.storage)
    }

    fn shortages(&self, site: Site<'_>) -> Vec<Reason> {
        let spec = site
            .node
            .spec
            .as_ref()
            .expect("a node that does not exist fails the filters on labels and taints");
        let mut reasons =
            Vec::from_iter((site.pod_count() >= spec.pods_limit).then_some(Reason::TooManyPods));
        let used = site.requested();
        let shortages =
            self.pod
                .requests
                .exceeding(&spec.allocatable, &used, self.context.claimable());
        reasons.extend(
            shortages
                .filter(|short| !self.pod.profile.fit.ignores(short.name))
                .take(SHORTAGES_MAX)
                .map(|short| Reason::Insufficient {
                    resource: match short.name {
                        "cpu" => Cow::Borrowed("cpu"),
                        "memory" => Cow::Borrowed("memory"),
                        "ephemeral-storage" => Cow::Borrowed("ephemeral-storage"),
                        other => Cow::Owned(other.to_owned()),
                    },
                    wanted: short.wanted,
                    free: short.total - short.used,
                    total: short.total,
                }),
        );
        reasons
    }
}
