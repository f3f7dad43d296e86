//! Decides which addresses a node dials, and when, so that it gets a tunnel to each API server. Does no IO.
//!
//! Each API server that has a tunnel lists the live API servers. While one of those has no tunnel, the node dials the
//! address that the server advertises. It also dials its configured addresses again and again, because a load balancer
//! may lead to that server the next time.
//!
//! Invariant: a server is wanted as long as any server with a tunnel lists it. So one server's outdated list cannot
//! hide another server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::{Address, Server};
use crate::upgrade::Failure;

/// The longest wait before the first attempt at an address. It spreads the nodes that have lost a server at once.
const DELAY_MIN: Duration = Duration::from_millis(500);
/// The longest wait between two attempts at an address while the node has no tunnel at all.
const DELAY_WITHOUT_TUNNELS_MAX: Duration = Duration::from_secs(4);
/// The longest wait between two attempts at an address otherwise, and the wait after a server has declined tunnels.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// The number of addresses whose errors a status names.
const ERRORS_SHOWN_MAX: usize = 3;

/// How complete a node's tunnels are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The number of API servers to which the node has a tunnel.
    pub held: usize,
    /// The number of further API servers that the node knows of. It is 1 if the node has no tunnel at all, and 0 if a
    /// server has declined tunnels, because behind a load balancer that server may be any of them.
    pub missing: usize,
    /// Why tunnels are missing. `None` if none is, or if no attempt has failed yet.
    pub cause: Option<String>,
}

/// The tunnels of a node, and its attempts to get the missing ones.
#[derive(Default)]
pub(crate) struct Plan {
    configured: Vec<Address>,
    /// The current tunnel to each API server, by the server's ID.
    held: BTreeMap<String, Held>,
    attempts: BTreeMap<Address, Attempts>,
    /// The IDs of the servers that needed a tunnel at the last call of [`Plan::start_due`].
    needed_before: BTreeSet<String>,
}

struct Held {
    /// Tells this tunnel apart from earlier tunnels to the same server.
    number: u64,
    /// The live API servers, as this tunnel's server has last listed them.
    servers: Vec<Server>,
    certificate: Vec<u8>,
    /// Whether the node has a newer certificate than this tunnel, which must therefore be replaced.
    is_outdated: bool,
}

#[derive(Default)]
struct Attempts {
    /// The number of attempts at this address that have failed in a row.
    failures: u32,
    last_failure: Option<Failure>,
    state: State,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unscheduled,
    Due(Instant),
    Dialing,
}

impl Plan {
    pub(crate) fn set_configured(&mut self, addresses: Vec<Address>) {
        self.configured = addresses;
    }

    /// Marks the tunnels that were opened with another certificate than `certificate` for replacement.
    pub(crate) fn set_certificate(&mut self, certificate: &[u8]) {
        for held in self.held.values_mut() {
            held.is_outdated = held.certificate != certificate;
        }
    }

    /// Records the tunnel `number` to the server `id`. Returns the number of the tunnel that it replaces, if any.
    pub(crate) fn opened(
        &mut self,
        address: &Address,
        id: String,
        number: u64,
        certificate: Vec<u8>,
    ) -> Option<u64> {
        self.attempts.remove(address);
        let replaced = self.held.remove(&id);
        let replaced_number = replaced.as_ref().map(|held| held.number);
        let held = Held {
            number,
            servers: replaced.map(|held| held.servers).unwrap_or_default(),
            certificate,
            is_outdated: false,
        };
        self.held.insert(id, held);
        replaced_number
    }

    pub(crate) fn failed(&mut self, address: &Address, failure: Failure) {
        let attempts = self.attempts.entry(address.clone()).or_default();
        attempts.failures = attempts.failures.saturating_add(1);
        attempts.last_failure = Some(failure);
        attempts.state = State::Unscheduled;
    }

    /// Records the list of live API servers that has arrived on the tunnel `number`.
    pub(crate) fn listed(&mut self, number: u64, servers: Vec<Server>) {
        if let Some(held) = self.held.values_mut().find(|held| held.number == number) {
            held.servers = servers;
        }
    }

    pub(crate) fn closed(&mut self, number: u64) {
        self.held.retain(|_, held| held.number != number);
    }

    /// The IDs of the servers that need no new tunnel.
    pub(crate) fn current(&self) -> Vec<String> {
        let current = self.held.iter().filter(|(_, held)| !held.is_outdated);
        current.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the addresses to dial at `now`, and schedules the others. The caller must report the outcome of each
    /// attempt. `jitter` returns a random number between 0.5 and 1.
    pub(crate) fn start_due(
        &mut self,
        now: Instant,
        mut jitter: impl FnMut() -> f64,
    ) -> Vec<Address> {
        let needed = self.needed();
        let wanted = self.wanted(&needed);
        let has_news = !needed.is_subset(&self.needed_before);
        self.needed_before = needed;
        self.attempts.retain(|address, attempts| {
            attempts.state == State::Dialing || (wanted.contains(address) && !has_news)
        });
        let ids: BTreeSet<&str> = self.servers().map(|server| server.id.as_str()).collect();
        let servers = u32::try_from(ids.len().max(1)).unwrap_or(u32::MAX);
        let longest = if self.held.is_empty() {
            DELAY_WITHOUT_TUNNELS_MAX
        } else {
            DELAY_MAX
        };
        let mut due = Vec::new();
        for address in wanted {
            let attempts = self.attempts.entry(address.clone()).or_default();
            let at = match attempts.state {
                State::Dialing => continue,
                State::Due(at) => at,
                State::Unscheduled => now + attempts.delay(servers, longest).mul_f64(jitter()),
            };
            if at <= now {
                attempts.state = State::Dialing;
                due.push(address);
            } else {
                attempts.state = State::Due(at);
            }
        }
        due
    }

    /// When the next attempt is due. `None` if none is scheduled.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let times = self.attempts.values().map(|attempts| match attempts.state {
            State::Due(at) => Some(at),
            State::Unscheduled | State::Dialing => None,
        });
        times.flatten().min()
    }

    pub(crate) fn status(&self) -> Status {
        let held = self.held.len();
        let needed = self.needed();
        let unreached = needed.iter().filter(|id| !self.held.contains_key(*id));
        let missing = if held == 0 { 1 } else { unreached.count() };
        let failures: Vec<(&Address, &Failure)> = self
            .attempts
            .iter()
            .filter_map(|(address, attempts)| Some((address, attempts.last_failure.as_ref()?)))
            .collect();
        let is_declined = failures
            .iter()
            .any(|(_, failure)| **failure == Failure::Unsupported);
        let shown = failures.iter().take(ERRORS_SHOWN_MAX);
        let shown = Vec::from_iter(shown.map(|(address, failure)| format!("{address}: {failure}")));
        let missing = if is_declined { 0 } else { missing };
        let has_cause = missing > 0 && !shown.is_empty();
        Status {
            held,
            missing,
            cause: has_cause.then(|| shown.join("; ")),
        }
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        self.held.values().flat_map(|held| &held.servers)
    }

    /// The IDs of the servers that have no tunnel, or an outdated one.
    fn needed(&self) -> BTreeSet<String> {
        let listed = self.servers().map(|server| &server.id);
        let is_needed = |id: &&String| self.held.get(*id).is_none_or(|held| held.is_outdated);
        let all = listed.chain(self.held.keys());
        all.filter(is_needed).cloned().collect()
    }

    /// The addresses that may lead to one of the `needed` servers.
    fn wanted(&self, needed: &BTreeSet<String>) -> BTreeSet<Address> {
        if needed.is_empty() && !self.held.is_empty() {
            return BTreeSet::new();
        }
        let mut wanted = BTreeSet::from_iter(self.configured.iter().cloned());
        let (missing, reached): (Vec<&Server>, Vec<&Server>) = self
            .servers()
            .partition(|server| needed.contains(&server.id));
        for server in reached {
            wanted.remove(&server.address.into());
        }
        wanted.extend(missing.iter().map(|server| Address::from(server.address)));
        wanted
    }
}

impl Attempts {
    /// The wait before the next attempt, without jitter. It doubles after as many failures as there are `servers`,
    /// because a load balancer needs about that many attempts to lead to a given server.
    fn delay(&self, servers: u32, longest: Duration) -> Duration {
        if self.last_failure == Some(Failure::Unsupported) {
            return DELAY_MAX;
        }
        let doublings = (self.failures / servers).min(16);
        (DELAY_MIN * (1 << doublings)).min(longest)
    }
}

#[cfg(test)]
mod tests;
