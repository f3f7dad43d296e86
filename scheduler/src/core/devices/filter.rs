//! On which nodes a pod's ResourceClaims are available or can be allocated.

use std::sync::Arc;

use corten_api::rules::devices::{
    CONSUMERS_MAX, PodClaim, allocation, consumers, has_finalizer, is_reserved_for,
};
use corten_client::ObjectName;
use k8s_openapi::api::resource::v1::ResourceClaim;

use super::inventory::{Inventory, Nodes};
use super::request::{self, Request};
use super::search::Search;
use super::{Devices, Reservation};
use crate::core::cluster::Cluster;
use crate::core::node::NodeInfo;
use crate::core::pod::PodInfo;

/// The score of the nodes with the most preferred `firstAvailable` alternatives: upstream's weight 2, times 100.
const PREFERENCE_SCORE: usize = 200;

/// Why a pod's claims keep it off a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// It holds for every node.
    Claim(Arc<str>),
    /// A claim has devices that this node cannot reach.
    AllocatedElsewhere,
    NoDevices,
    SearchLimit,
}

/// By slot, the conflict, or how far the node's devices are from the preferred alternatives.
#[derive(Clone, Debug)]
pub struct Verdicts(Arc<[Result<usize, Conflict>]>);

/// A pod's claims, ready to be checked against nodes.
struct Demand<'d> {
    claims: Vec<&'d Arc<ResourceClaim>>,
    /// Where each allocated claim is available.
    allocated: Vec<Nodes>,
    /// The requests of the other claims.
    requests: Vec<Request<'d>>,
    inventory: Inventory<'d>,
}

impl Conflict {
    /// The text in the pod's condition.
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
    /// `None` for a pod without claims.
    pub fn of(cluster: &Cluster, pod: &PodInfo) -> Option<Self> {
        if pod.device_claims.is_empty() {
            return None;
        }
        let each = Demand::of(&cluster.devices, pod).and_then(|demand| {
            let mut search = Search::new(&demand.requests);
            let verdicts =
                cluster
                    .nodes
                    .iter()
                    .map(|node| match demand.check(pod, node, &mut search) {
                        Err(everywhere @ Conflict::Claim(_)) => Err(everywhere),
                        verdict => Ok(verdict),
                    });
            verdicts.collect()
        });
        Some(Self(each.unwrap_or_else(|conflict| {
            vec![Err(conflict); cluster.nodes.len()].into()
        })))
    }

    /// The conflict on a node, if any.
    pub fn check(&self, slot: usize) -> Option<Conflict> {
        self.0[slot].clone().err()
    }

    /// Adds to the score of each candidate node that offers more preferred alternatives than the worst one.
    pub fn add_scores(&self, candidates: &[usize], totals: &mut [i64]) {
        let ranks = candidates
            .iter()
            .map(|slot| self.0[*slot].clone().unwrap_or_default());
        let (best, worst) = (
            ranks.clone().min().unwrap_or(0),
            ranks.clone().max().unwrap_or(0),
        );
        for (total, rank) in totals.iter_mut().zip(ranks) {
            *total += (PREFERENCE_SCORE * (worst - rank) / (worst - best).max(1)) as i64;
        }
    }
}

/// What to write for a pod that goes to the node in `slot`. It cannot fail for a node that has just passed the filter.
pub fn reservations(
    cluster: &Cluster,
    pod: &PodInfo,
    slot: usize,
) -> Result<Vec<Reservation>, Conflict> {
    let demand = Demand::of(&cluster.devices, pod)?;
    let mut search = Search::new(&demand.requests);
    demand.check(pod, cluster.node(slot), &mut search)?;
    let each = demand.claims.iter().enumerate().map(|(position, claim)| {
        let picks: Vec<_> = search
            .picks
            .iter()
            .copied()
            .filter(|pick| pick.alternative.claim == position)
            .collect();
        let new = || request::allocation_of(claim.spec.devices.as_ref(), &picks);
        Reservation {
            claim: Arc::clone(claim),
            allocation: allocation(claim).cloned().unwrap_or_else(new),
        }
    });
    Ok(each.collect())
}

/// The claims that an earlier attempt allocated for this pod alone, before its binding failed.
pub fn held_only_by(cluster: &Cluster, pod: &PodInfo) -> Vec<Arc<ResourceClaim>> {
    let claims = pod
        .device_claims
        .iter()
        .filter_map(|entry| usable(&cluster.devices, pod, entry).ok());
    claims
        .filter(|claim| {
            has_finalizer(claim) && matches!(consumers(claim), [only] if only.uid == pod.uid)
        })
        .cloned()
        .collect()
}

impl<'d> Demand<'d> {
    fn of(devices: &'d Devices, pod: &PodInfo) -> Result<Self, Conflict> {
        let everywhere = |text: String| Conflict::Claim(text.into());
        let (mut claims, mut allocated, mut requests) = (Vec::new(), Vec::new(), Vec::new());
        for entry in &pod.device_claims {
            let claim = usable(devices, pod, entry).map_err(everywhere)?;
            if claims
                .iter()
                .any(|known: &&Arc<_>| Arc::ptr_eq(known, claim))
            {
                continue;
            }
            if let Some(existing) = allocation(claim) {
                allocated.push(Nodes::new(existing.node_selector.as_ref()));
            } else if let Some(spec) = &claim.spec.devices {
                for wanted in spec.requests.iter().flatten() {
                    requests.push(
                        request::compile(devices, claims.len(), spec, wanted)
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
            requests,
            inventory,
        })
    }

    fn check(
        &self,
        pod: &PodInfo,
        node: &NodeInfo,
        search: &mut Search<'d>,
    ) -> Result<usize, Conflict> {
        // Selectors must not run, and fail, on the devices of nodes that the pod excludes.
        let eligible = node
            .spec
            .as_ref()
            .filter(|spec| pod.statics.evaluate(&node.name, spec).allows());
        let labels = &eligible.ok_or(Conflict::NoDevices)?.labels;
        if !self
            .allocated
            .iter()
            .all(|nodes| nodes.contains(&node.name, labels))
        {
            return Err(Conflict::AllocatedElsewhere);
        }
        search.run(&self.inventory.reachable(&node.name, labels))
    }
}

fn usable<'d>(
    devices: &'d Devices,
    pod: &PodInfo,
    entry: &PodClaim,
) -> Result<&'d Arc<ResourceClaim>, String> {
    let name = entry
        .claim
        .as_ref()
        .ok_or_else(|| format!("the ResourceClaim for {:?} is not created yet", entry.entry))?;
    let key = ObjectName::new(&pod.namespace, name);
    let problem = match devices.claims.get(&key) {
        None => "not found",
        Some(claim) if claim.metadata.deletion_timestamp.is_some() => "is being deleted",
        Some(claim) if !entry.accepts(claim, &pod.uid) => "was not created for this pod",
        Some(claim)
            if consumers(claim).len() >= CONSUMERS_MAX && !is_reserved_for(claim, &pod.uid) =>
        {
            "has too many consumers"
        }
        Some(_) if devices.assumed.contains_key(&key) => "is in the process of being allocated",
        Some(claim) => return Ok(claim),
    };
    Err(format!("resourceclaim {name:?} {problem}"))
}
