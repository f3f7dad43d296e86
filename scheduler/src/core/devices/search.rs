//! A backtracking search for devices on one node that satisfy all requests of a pod. The first solution wins.
//! Invariant: it is bounded by steps instead of time, so the same input always gives the same result.

use std::collections::HashMap;

use corten_api::rules::devices::{DEVICES_MAX, DeviceId};
use corten_cel::{Budget, RUNTIME_BUDGET};

use super::filter::Conflict;
use super::inventory::{Candidate, Reachable};
use super::pick::{Earlier, Pick};
use super::request::{Alternative, Request};

/// The most steps that the scheduler's search for one pod's DRA devices may take on one node. A step looks at one
/// device.
///
/// Beyond this limit, the node is passed over, with "too many combinations of devices to try".
///
/// `ATTEMPT_STEPS_MAX` is the limit over all nodes. No other pod is scheduled during the search, so both limits amount
/// to fractions of a second.
const NODE_STEPS_MAX: usize = 200_000;
const ATTEMPT_STEPS_MAX: usize = 5_000_000;
/// How many checks of a device's counters or shared capacities count as one step of the device search, since they take
/// about as long.
const AMOUNTS_PER_STEP: usize = 4;
/// The number of devices that all ResourceClaims of one pod may be allocated together.
///
/// Beyond this limit, the pod stays Pending, with "cannot allocate all claims".
///
/// The limit bounds the recursion of the device search.
const PICKS_MAX: usize = 256;

/// The cache key for whether a device suits a request: the claim's index, the request's name, the pool's index and the
/// device. The pool's index is needed because two nodes may have pools of the same name.
type Selection<'d> = (usize, &'d str, usize, DeviceId<'d>);

/// The state of the device search in one scheduling attempt, shared by all nodes that the attempt checks.
pub(super) struct Search<'d> {
    requests: &'d [Request<'d>],
    /// Remembers whether a device suits a request. The value is `None` if it does not.
    selected: HashMap<Selection<'d>, Option<Pick<'d>>>,
    budget: Budget,
    steps: usize,
    step_limit: usize,
    /// The devices that were chosen, after a successful [`Search::run`].
    pub(super) picks: Vec<Pick<'d>>,
}

/// The result of a part of the device search: the sum of the indexes of the chosen `firstAvailable` alternatives, or
/// `None` for a dead end.
type Found = Result<Option<usize>, Conflict>;

/// What the device search needs while it fills one request: the node's devices, and the requests that remain
/// afterwards.
struct Goal<'g, 'd> {
    node: &'g Reachable<'d>,
    later: &'d [Request<'d>],
}

impl<'d> Search<'d> {
    pub(super) fn new(requests: &'d [Request<'d>]) -> Self {
        Search {
            requests,
            selected: HashMap::new(),
            budget: Budget::new(RUNTIME_BUDGET),
            steps: 0,
            step_limit: 0,
            picks: Vec::new(),
        }
    }

    /// Searches the node's devices for a solution to all requests. Returns how far the solution is from the preferred
    /// `firstAvailable` alternatives: 0 is best.
    pub(super) fn run(&mut self, node: &Reachable<'d>) -> Result<usize, Conflict> {
        self.picks.clear();
        self.step_limit = ATTEMPT_STEPS_MAX.min(self.steps + NODE_STEPS_MAX);
        self.satisfy(node, self.requests)?
            .ok_or(Conflict::NoDevices)
    }

    fn satisfy(&mut self, node: &Reachable<'d>, requests: &'d [Request<'d>]) -> Found {
        let Some((request, later)) = requests.split_first() else {
            return Ok(Some(0));
        };
        for (rank, alternative) in request.iter().enumerate() {
            let matching = self.matching(node, alternative)?;
            let count = alternative
                .count
                .unwrap_or(if node.partial { 0 } else { matching.len() });
            let in_claim = self
                .picks
                .iter()
                .filter(|pick| pick.alternative.claim == alternative.claim)
                .count();
            let room = (DEVICES_MAX - in_claim).min(PICKS_MAX - self.picks.len());
            if (1..=room).contains(&count)
                && let Some(ranks) =
                    self.choose(&Goal { node, later }, &Vec::from_iter(&matching), count)?
            {
                return Ok(Some(rank + ranks));
            }
        }
        Ok(None)
    }

    /// Tries each combination of `count` devices from `candidates` once, until one also lets the later requests be
    /// satisfied.
    fn choose(&mut self, goal: &Goal<'_, 'd>, candidates: &[&Pick<'d>], count: usize) -> Found {
        if count == 0 {
            return self.satisfy(goal.node, goal.later);
        }
        let amounts = candidates.iter().map(|choice| {
            choice.constrained_values() * self.picks.len()
                + choice.candidate.prepared.counters.len()
                + choice.share.as_ref().map_or(0, |share| share.len())
        });
        self.spend(candidates.len() + amounts.sum::<usize>() / AMOUNTS_PER_STEP)?;
        let earlier = Earlier::new(&self.picks);
        let is_open = |pick: &&Pick<'d>| goal.node.supports(&pick.candidate) && earlier.allow(pick);
        let open = Vec::from_iter(candidates.iter().copied().filter(is_open));
        for first in 0..(open.len() + 1).saturating_sub(count) {
            self.picks.push(open[first].clone());
            if let Some(ranks) = self.choose(goal, &open[first + 1..], count - 1)? {
                return Ok(Some(ranks));
            }
            self.picks.pop();
        }
        Ok(None)
    }

    fn matching(
        &mut self,
        node: &Reachable<'d>,
        alternative: &'d Alternative<'d>,
    ) -> Result<Vec<Pick<'d>>, Conflict> {
        self.spend(node.devices.len())?;
        let mut matching = Vec::new();
        // Devices that are already in use stay among the candidates in two cases: for admin access, and for a request
        // for all devices, which must fail if one of them is in use.
        let with_used = alternative.admin_access || alternative.count.is_none();
        for candidate in node
            .devices
            .iter()
            .filter(|candidate| with_used || !candidate.is_taken())
        {
            let key = (
                alternative.claim,
                &*alternative.name,
                candidate.pool,
                candidate.id,
            );
            if let Some(known) = self.selected.get(&key) {
                matching.extend(known.clone());
                continue;
            }
            let selected = self.select(alternative, candidate)?.then_some(*candidate);
            let pick = selected.and_then(|it| Pick::new(alternative, it, node.rules));
            matching.extend(pick.clone());
            self.selected.insert(key, pick);
        }
        Ok(matching)
    }

    fn select(
        &mut self,
        alternative: &Alternative<'_>,
        candidate: &Candidate<'_>,
    ) -> Result<bool, Conflict> {
        let mut results = alternative
            .selectors
            .iter()
            .map(|it| it.matches(&candidate.prepared.selectable, &mut self.budget));
        results.find(|result| *result != Ok(true)).unwrap_or(Ok(true)).map_err(|error| {
            let request = &alternative.name;
            let (driver, pool, device) = candidate.id;
            Conflict::Claim(format!("request {request}: CEL runtime error on device {driver}/{pool}/{device}: {error}").into())
        })
    }

    fn spend(&mut self, steps: usize) -> Result<(), Conflict> {
        self.steps += steps;
        if self.steps > self.step_limit {
            Err(Conflict::SearchLimit)
        } else {
            Ok(())
        }
    }
}
