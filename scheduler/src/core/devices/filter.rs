//! The scheduler's filter and score for Dynamic Resource Allocation: on which nodes a pod's ResourceClaims are
//! available or can be allocated.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::level::ApiLevel;
use corten_api::rules::devices::extended::Layout;
use corten_api::rules::devices::selector::Compiler;
use corten_api::rules::devices::{
    CONSUMERS_MAX, PodClaim, binding, consumers, has_finalizer, is_reserved_for, requested, results,
};
use corten_client::ObjectName;
use k8s_openapi::api::resource::v1::ResourceClaim;

use super::extended::Extended;
use super::inventory::{Inventory, Nodes, can_skip_operations};
use super::request::{self, Request};
use super::search::Search;
use super::{Devices, Reservation};
use crate::core::cluster::Cluster;
use crate::core::node::NodeInfo;
use crate::core::pod::PodInfo;

/// The score points for satisfying a device request with its first `firstAvailable` alternative. Each later alternative
/// gets one point less. A request has at most this many alternatives.
const FIRST_CHOICE: usize = 8;

/// Why a pod's ResourceClaims keep it off a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A problem with a claim itself, which rules out every node. The text describes the problem.
    Claim(Arc<str>),
    /// A claim is already allocated with devices that this node cannot reach or use.
    AllocatedElsewhere,
    NoDevices,
    SearchLimit,
}

/// The result of checking a pod's ResourceClaims against each node.
#[derive(Clone, Debug)]
pub struct Verdicts {
    /// For each node slot, the conflict, or else how far the chosen `firstAvailable` alternatives are from the
    /// preferred ones. 0 is best.
    by_slot: Vec<Result<usize, Conflict>>,
    /// The number of the pod's device requests that have `firstAvailable` alternatives.
    choices: usize,
    /// The pod's extended resources that a DeviceClass serves, so that a node need not advertise them.
    pub claimable: Vec<String>,
}

/// A pod's ResourceClaims, prepared for checking against nodes.
struct Demand<'d> {
    claims: Vec<&'d Arc<ResourceClaim>>,
    /// For each claim that is already allocated, the nodes on which it is available.
    allocated: Vec<Nodes>,
    /// Whether a claim that is already allocated has a device with `skipNodeOperations`.
    skips_operations: bool,
    /// The device requests of the claims that are not allocated yet.
    requests: Vec<Request<'d>>,
    inventory: Inventory<'d>,
}

impl Conflict {
    /// The text for this conflict in the pod's `PodScheduled` condition.
    pub fn text(&self) -> &str {
        match self {
            Self::Claim(text) => text,
            Self::AllocatedElsewhere => "resourceclaim not available on the node",
            Self::NoDevices => "cannot allocate all claims",
            Self::SearchLimit => "too many combinations of devices to try",
        }
    }
}

impl Verdicts {
    /// Checks the pod's ResourceClaims against all nodes. `None` for a pod that needs no claims.
    pub fn of(cluster: &Cluster, pod: &PodInfo) -> Option<Self> {
        if !pod.wants_devices() {
            return None;
        }
        let extended = Extended::of(&cluster.devices, pod);
        if pod.device_claims.is_empty() && extended.claimable.is_empty() {
            return None;
        }
        let mut slots_by_resources: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (slot, node) in cluster.nodes.iter().enumerate() {
            slots_by_resources
                .entry(extended.on(node))
                .or_default()
                .push(slot);
        }
        let mut by_slot = vec![Ok(0); cluster.nodes.len()];
        let mut choices = 0;
        for (resources, slots) in slots_by_resources {
            let claim = extended.claim(&resources);
            let checked = Demand::of(&cluster.devices, pod, claim.as_ref()).and_then(|demand| {
                let requests = demand
                    .claims
                    .iter()
                    .filter_map(|claim| {
                        corten_api::rules::devices::requested(claim)?
                            .requests
                            .as_ref()
                    })
                    .flatten();
                choices = requests.filter(|request| request.exactly.is_none()).count();
                let mut search = Search::new(&demand.requests);
                for slot in &slots {
                    by_slot[*slot] = match demand.check(pod, cluster.node(*slot), &mut search) {
                        Err(everywhere @ Conflict::Claim(_)) => return Err(everywhere),
                        verdict => verdict,
                    };
                }
                Ok(())
            });
            if let Err(conflict) = checked {
                slots
                    .iter()
                    .for_each(|slot| by_slot[*slot] = Err(conflict.clone()));
            }
        }
        let claimable = extended.claimable.into_iter().map(str::to_owned).collect();
        Some(Self {
            by_slot,
            choices,
            claimable,
        })
    }

    /// The conflict on a node, if any.
    pub fn check(&self, slot: usize) -> Option<Conflict> {
        self.by_slot[slot].clone().err()
    }

    /// Adds a score to each candidate node's entry in `totals` for how well the node satisfies the pod's
    /// `firstAvailable` device requests. Earlier alternatives earn more points. The points are scaled to a percentage
    /// of the best candidate's points, and multiplied by `WEIGHT`.
    pub fn add_scores(&self, weight: i64, candidates: &[usize], totals: &mut [i64]) {
        let ranks = candidates
            .iter()
            .map(|slot| self.by_slot[*slot].clone().unwrap_or_default());
        let points = ranks.map(|rank| (self.choices * FIRST_CHOICE).saturating_sub(rank));
        let best = points.clone().max().unwrap_or(0).max(1);
        for (total, points) in totals.iter_mut().zip(points) {
            *total += weight * (100 * points / best) as i64;
        }
    }
}

/// The allocations and reservations to write to the ResourceClaims of a pod that goes to the node in `slot`. Cannot
/// fail for a node that has just passed the filter.
pub fn reservations(
    cluster: &Cluster,
    pod: &PodInfo,
    slot: usize,
) -> Result<Vec<Reservation>, Conflict> {
    let node = cluster.node(slot);
    let extended = Extended::of(&cluster.devices, pod);
    let resources = extended.on(node);
    let extended_claim = extended.claim(&resources);
    let demand = Demand::of(&cluster.devices, pod, extended_claim.as_ref())?;
    let mut search = Search::new(&demand.requests);
    demand.check(pod, node, &mut search)?;
    let each = demand.claims.iter().enumerate().map(|(position, claim)| {
        let picks: Vec<_> = search
            .picks
            .iter()
            .filter(|pick| pick.alternative.claim == position)
            .cloned()
            .collect();
        let new = || match cluster.devices.assumed.get(&ObjectName::of(&***claim)) {
            Some(assumed) => Arc::clone(&assumed.allocation),
            None => Arc::new(request::allocation_of(requested(claim), &picks, &node.name)),
        };
        let is_extended = extended_claim.iter().any(|it| Arc::ptr_eq(it, claim));
        Reservation {
            claim: Arc::clone(claim),
            new_allocation: super::allocation(claim).is_none().then(new),
            mappings: is_extended.then(|| Layout::new(&pod.device_requests, &resources).mappings),
        }
    });
    Ok(each.collect())
}

/// The claims that an earlier attempt has allocated and reserved for this pod, which was then not bound.
pub fn held_by(cluster: &Cluster, pod: &PodInfo) -> Vec<Arc<ResourceClaim>> {
    let claims = pod
        .device_claims
        .iter()
        .filter_map(|entry| usable(&cluster.devices, pod, entry).ok());
    claims
        .chain(Extended::of(&cluster.devices, pod).existing)
        .filter(|claim| has_finalizer(claim) && is_reserved_for(claim, &pod.uid))
        .cloned()
        .collect()
}

impl<'d> Demand<'d> {
    fn of(
        devices: &'d Devices,
        pod: &PodInfo,
        extended: Option<&'d Arc<ResourceClaim>>,
    ) -> Result<Self, Conflict> {
        let everywhere = |text: String| Conflict::Claim(text.into());
        let mut claims = Vec::new();
        let mut allocated = Vec::new();
        let mut skips_operations = false;
        let mut requests = Vec::new();
        let mut compiler = Compiler::new(ApiLevel::LATEST);
        let named = pod
            .device_claims
            .iter()
            .map(|entry| usable(devices, pod, entry));
        for claim in named.chain(extended.map(|claim| available(devices, pod, claim))) {
            let claim = claim.map_err(everywhere)?;
            if claims
                .iter()
                .any(|known: &&Arc<_>| Arc::ptr_eq(known, claim))
            {
                continue;
            }
            if let Some(existing) = devices.allocation_of(claim) {
                allocated.push(Nodes::new(existing.node_selector.as_ref()));
                skips_operations |= results(existing).iter().any(|result| {
                    let skipped = result.skip_node_operations.as_ref();
                    skipped.is_some_and(|operations| !operations.is_empty())
                });
            } else if let Some(spec) = requested(claim) {
                for wanted in spec.requests.iter().flatten() {
                    requests.push(
                        request::compile(devices, claims.len(), spec, wanted, &mut compiler)
                            .map_err(everywhere)?,
                    );
                }
            }
            claims.push(claim);
        }
        let inventory = if requests.is_empty() {
            Inventory::default()
        } else {
            Inventory::new(devices)
        };
        Ok(Demand {
            claims,
            allocated,
            skips_operations,
            requests,
            inventory,
        })
    }

    fn check(
        &'d self,
        pod: &PodInfo,
        node: &NodeInfo,
        search: &mut Search<'d>,
    ) -> Result<usize, Conflict> {
        // Nodes that the pod's node affinity or the node's taints rule out are skipped first. CEL selectors must not
        // run on their devices, because an error there would fail the pod on every node.
        let eligible = node
            .spec
            .as_ref()
            .filter(|spec| pod.statics.evaluate(&node.name, spec).refusal.is_none());
        let spec = eligible.ok_or(Conflict::NoDevices)?;
        let reaches = |nodes: &Nodes| nodes.contains(&node.name, &spec.labels);
        if !self.allocated.iter().all(reaches)
            || (self.skips_operations && !can_skip_operations(spec))
        {
            return Err(Conflict::AllocatedElsewhere);
        }
        search.run(&self.inventory.reachable(&node.name, spec))
    }
}

fn usable<'d>(
    devices: &'d Devices,
    pod: &PodInfo,
    entry: &PodClaim,
) -> Result<&'d Arc<ResourceClaim>, String> {
    available(devices, pod, devices.claim_of(pod, entry)?)
}

fn available<'d>(
    devices: &Devices,
    pod: &PodInfo,
    claim: &'d Arc<ResourceClaim>,
) -> Result<&'d Arc<ResourceClaim>, String> {
    let key = ObjectName::of(&**claim);
    let joins = !is_reserved_for(claim, &pod.uid);
    let problem = if claim.metadata.deletion_timestamp.is_some() {
        "is being deleted"
    } else if joins
        && consumers(claim).len() + devices.assumed.get(&key).map_or(0, |it| it.pods.len())
            >= CONSUMERS_MAX
    {
        "has too many consumers"
    } else if joins && binding::failure(claim).is_some() {
        "has a device that failed to bind"
    } else if devices
        .assumed
        .get(&key)
        .is_some_and(|it| it.group.is_none() || it.group != pod.group)
    {
        "is in the process of being allocated"
    } else {
        return Ok(claim);
    };
    Err(format!("resourceclaim {:?} {problem}", key.name))
}
