//! The heartbeats of simulated nodes. Watches the simulated Nodes and the nodes' Leases; writes Leases and
//! `nodes/status`.
//!
//! The node lifecycle controller measures silence on the host's clock, so skipped time makes no node NotReady.

use std::sync::Arc;
use std::time::Duration;

use corten_api::meta::NAMESPACE_NODE_LEASE;
use corten_api::rules::{MetaExt, conditions};
use corten_api::validation::resources::is_extended_resource;
use corten_client::cache::Cache;
use corten_client::options::ListOptions;
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};

use super::object;
use super::starter::Starter;

/// How often a node renews its Lease, and for how long a renewal is valid. Both are the kubelet's defaults.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const LEASE_SECONDS: i32 = 40;

struct Heartbeats {
    nodes: Cache<Node>,
    leases: Cache<Lease>,
}

pub(super) fn start(starter: &Starter, nodes: &Cache<Node>) {
    let caches = &starter.caches;
    let leases = caches.selected(ListOptions::namespace(NAMESPACE_NODE_LEASE));
    let controller = Heartbeats {
        nodes: nodes.clone(),
        leases: leases.clone(),
    };
    let runner = starter
        .runner(controller)
        .watch(nodes, |_, change| {
            vec![change.object().metadata.name().to_owned()]
        })
        .wait_for(&leases);
    starter.spawn(runner);
}

impl Controller for Heartbeats {
    type Key = String;
    type View = Option<(Arc<Node>, Option<Arc<Lease>>)>;

    fn name(&self) -> &'static str {
        "simulated-heartbeats"
    }

    fn view(&self, name: &String) -> Self::View {
        let node = self.nodes.get("", name)?;
        Some((node, self.leases.get(NAMESPACE_NODE_LEASE, name)))
    }

    fn plan(&self, view: &Self::View, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let Some((node, lease)) = view else {
            return plan;
        };
        let renewed = lease
            .as_ref()
            .and_then(|lease| lease.spec.as_ref()?.renew_time.as_ref());
        let age = renewed.and_then(|time| Duration::try_from(now.duration_since(time.0)).ok());
        match age.filter(|age| *age < RENEW_INTERVAL) {
            Some(age) => plan.requeue(RENEW_INTERVAL - age),
            None => {
                plan.push(renew(node, lease.as_deref(), now));
                plan.requeue(RENEW_INTERVAL);
            }
        }
        let reported = reported(node, now);
        if reported.status != node.status {
            plan.push(Action::update_status(&reported));
        }
        plan
    }
}

/// Creates or renews the node's Lease. The node owns it, so the garbage collector deletes it with the node.
fn renew(node: &Node, old: Option<&Lease>, now: Timestamp) -> Action {
    let name = node.metadata.name();
    let lease = Lease {
        metadata: ObjectMeta {
            namespace: Some(NAMESPACE_NODE_LEASE.to_owned()),
            name: Some(name.to_owned()),
            owner_references: Some(vec![OwnerReference {
                api_version: "v1".to_owned(),
                kind: "Node".to_owned(),
                name: name.to_owned(),
                uid: node.metadata.uid().to_owned(),
                ..OwnerReference::default()
            }]),
            ..old.map(|old| old.metadata.clone()).unwrap_or_default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(name.to_owned()),
            lease_duration_seconds: Some(LEASE_SECONDS),
            renew_time: Some(MicroTime(now)),
            ..LeaseSpec::default()
        }),
    };
    match old {
        Some(_) => Action::update(&lease),
        None => Action::create(&lease),
    }
}

/// The node with the status that a kubelet would report. A kubelet overwrites its own conditions, and makes the extended
/// resources allocatable that somebody has added to the node's capacity.
fn reported(node: &Node, now: Timestamp) -> Node {
    let mut node = node.clone();
    let status = node.status.get_or_insert_default();
    let shown = status.conditions.get_or_insert_default();
    for healthy in object::healthy_conditions(now) {
        let old = conditions::find(shown.iter(), &healthy.type_);
        if old.is_none_or(|old| old.status != healthy.status) {
            conditions::set(shown, healthy);
        }
    }
    let allocatable = status.allocatable.get_or_insert_default();
    allocatable.retain(|name, _| !is_extended_resource(name));
    for (name, amount) in status.capacity.iter().flatten() {
        if is_extended_resource(name) {
            allocatable.insert(name.clone(), amount.clone());
        }
    }
    node
}
