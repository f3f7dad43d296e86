//! Keeps the ingress process within its memory, so that the kernel need not kill it. When memory is short, the clients and
//! namespaces that hold most lose connections and compiled regular expressions.
//!
//! Invariant: while the process is below its limit, a holder of less than a hundredth of it loses nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use corten_base::tenants::{Budget, Ledger, Shortage};
use corten_ingress_config::model::{Pattern, Route};

use super::meter::{Holder, Meter, Meters};

/// The memory of one node's ingress process, in percent of the limit of the proxy's cgroup, or of three quarters of the
/// host's memory if that is less.
///
/// Beyond this limit, and already from nine tenths of it, the ingress ends connections of the client addresses and of the
/// backends' namespaces that hold most. It logs whose they were.
///
/// The rest is left to the proxy, to an older ingress process that drains, and to pods.
const PROCESS_PERCENT: u64 = 50;
/// The memory of the ingress's compiled regular expressions, in percent of the limit for the ingress process.
///
/// Beyond this limit, and already from four fifths of it, the namespaces that hold most must compile their expressions
/// again. That slows their requests, and a request that would have to compile thousands gets 503.
const REGEX_PERCENT: u64 = 25;

/// Reads how much memory the process uses.
pub(super) struct Gauge {
    /// The file `/proc/self/status`, which stays readable after the process has changed its root directory.
    status: File,
    /// What the process may use, in bytes.
    pub(super) limit: u64,
}

/// Decides which connections are ended.
#[derive(Default)]
pub(super) struct Shedder {
    /// The use at which connections were last ended by their weight, in bytes. Zero once memory is no longer critical.
    last_resort_at: u64,
}

impl Gauge {
    /// Finds the process's limit, and opens the file with its use. Call it while `/proc` and `/sys` can be reached.
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self {
            status: File::open("/proc/self/status")?,
            limit: Budget::new(Ledger::default(), None).limit() / 100 * PROCESS_PERCENT,
        })
    }

    /// The limit for compiled regular expressions, in bytes.
    pub(super) fn regex_limit(&self) -> usize {
        usize::try_from(self.limit / 100 * REGEX_PERCENT).unwrap_or(usize::MAX)
    }

    /// The bytes that the process needs. Near the limit, what the allocator keeps for reuse is first given back.
    pub(super) fn used(&self) -> u64 {
        let resident = self.resident();
        if !is_critical(resident, self.limit) {
            return resident;
        }
        release_free_memory();
        self.resident()
    }

    /// The process's anonymous memory in bytes. Zero if the kernel does not tell.
    fn resident(&self) -> u64 {
        let mut buffer = [0; 4096];
        let length = self.status.read_at(&mut buffer, 0).unwrap_or(0);
        let text = String::from_utf8_lossy(&buffer[..length]);
        let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kibibytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kibibytes.unwrap_or(0) << 10
    }
}

impl Shedder {
    /// Ends connections if the process's use of `used` out of `limit` bytes is critical.
    pub(super) fn shed(&mut self, meters: &Meters, used: u64, limit: u64) {
        if !is_critical(used, limit) {
            self.last_resort_at = 0;
            return;
        }
        let has_ended_any = end_over_share(meters.open(), used, limit);
        // The estimates do not explain the use, or it is spread over very many holders. Connections are then ended only
        // while the use keeps growing, because it may be that of the route table.
        if !has_ended_any && used > limit.max(self.last_resort_at.saturating_add(limit / 100)) {
            self.last_resort_at = used;
            end_heaviest(meters.open());
        }
    }
}

fn is_critical(used: u64, limit: u64) -> bool {
    Shortage::of(used, limit, std::iter::empty()).is_some_and(|shortage| shortage.is_critical())
}

/// Ends the largest connections of each holder that is over its share. Returns whether there was such a holder.
fn end_over_share(meters: Vec<Arc<Meter>>, used: u64, limit: u64) -> bool {
    let mut by_holder = BTreeMap::<Holder, Vec<_>>::new();
    for meter in meters {
        let connections = by_holder.entry(meter.holder.clone()).or_default();
        connections.push((meter.held_bytes(), meter));
    }
    let surplus = over_share(by_holder, used, limit);
    for (holder, meters) in &surplus {
        meters.iter().for_each(|meter| meter.end());
        tracing::warn!(
            ?holder,
            connections = meters.len(),
            used,
            limit,
            "memory is short; ended connections of a large holder"
        );
    }
    !surplus.is_empty()
}

/// Ends the heaviest connections, which together have a quarter of the weight of all.
fn end_heaviest(meters: Vec<Arc<Meter>>) {
    let weighed = Vec::from_iter(meters.into_iter().map(|meter| (meter.weight(), meter)));
    let quarter = total(&weighed) / 4;
    let heaviest = largest(weighed, quarter);
    heaviest.iter().for_each(|meter| meter.end());
    let first = heaviest.first().map(|meter| &meter.holder);
    tracing::warn!(
        ?first,
        connections = heaviest.len(),
        "memory is used up; ended the busiest connections"
    );
}

/// Frees the largest compiled expressions of the namespaces that are over their share, if the expressions of all `routes`
/// take `used` out of `limit` bytes.
pub(super) fn evict_expressions<'a>(
    routes: impl Iterator<Item = &'a Route>,
    used: u64,
    limit: u64,
) {
    if Shortage::of(used, limit, std::iter::empty()).is_none() {
        return;
    }
    let mut by_namespace = BTreeMap::<&str, Vec<(u64, &Pattern)>>::new();
    for route in routes {
        let namespace = route.source.as_ref().map_or("", |source| &source.namespace);
        let sized = route
            .patterns()
            .map(|pattern| (pattern.held_bytes() as u64, pattern));
        by_namespace
            .entry(namespace)
            .or_default()
            .extend(sized.filter(|(bytes, _)| *bytes > 0));
    }
    for (namespace, patterns) in over_share(by_namespace, used, limit) {
        let bytes: usize = patterns.into_iter().map(Pattern::evict).sum();
        tracing::warn!(
            namespace,
            bytes,
            "the namespace's regular expressions take too much memory, and will be compiled again"
        );
    }
}

/// The largest things of each holder that must go to bring it down to its share. Each thing comes with its bytes.
fn over_share<H, T>(
    holders: BTreeMap<H, Vec<(u64, T)>>,
    used: u64,
    limit: u64,
) -> Vec<(H, Vec<T>)> {
    let holdings = holders.values().map(|things| total(things));
    let share = Shortage::of(used, limit, holdings).map_or(u64::MAX, |shortage| shortage.share);
    let surplus = holders.into_iter().filter_map(|(holder, things)| {
        let excess = total(&things).saturating_sub(share);
        (excess > 0).then(|| (holder, largest(things, excess)))
    });
    surplus.collect()
}

/// Picks the largest of `things`, each given with its size, until their sizes add up to `amount` or none is left.
fn largest<T>(mut things: Vec<(u64, T)>, amount: u64) -> Vec<T> {
    things.sort_by_key(|(size, _)| Reverse(*size));
    let mut sum = 0;
    let needed = things.into_iter().take_while(|(size, _)| {
        let is_needed = sum < amount;
        sum += size;
        is_needed
    });
    needed.map(|(_, thing)| thing).collect()
}

fn total<T>(things: &[(u64, T)]) -> u64 {
    things.iter().map(|(size, _)| size).sum()
}

/// Returns the allocator's free memory to the kernel. glibc would otherwise keep the memory of ended connections.
#[expect(unsafe_code, reason = "only the C library has this call")]
fn release_free_memory() {
    // SAFETY: `malloc_trim` takes the allocator's locks, and touches only free memory.
    unsafe { nix::libc::malloc_trim(0) };
}

#[cfg(test)]
mod tests {
    use corten_ingress_config::model::{self, Action, Match, Source};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Opens a connection of the client with this number, which holds about `mebibytes`.
    fn connection(meters: &Meters, client: u8, mebibytes: usize) -> Arc<Meter> {
        let meter = meters.add(Holder::client([192, 0, 2, client].into()));
        meter.add_unsent(mebibytes << 20);
        meter
    }

    #[test]
    fn only_the_largest_connections_of_the_largest_holder_are_ended() {
        let meters = Meters::default();
        let sizes = [(1, 150), (1, 140), (1, 130), (1, 120), (1, 1), (2, 200)];
        let all = sizes.map(|(client, mebibytes)| connection(&meters, client, mebibytes));
        Shedder::default().shed(&meters, 890 * MIB, 1000 * MIB);
        assert_eq!(meters.open().len(), 6);
        Shedder::default().shed(&meters, 900 * MIB, 1000 * MIB);
        assert_eq!(
            all.map(|meter| meter.is_ended()),
            [true, true, false, false, false, false]
        );
    }

    #[test]
    fn small_holders_lose_connections_only_while_the_use_grows_beyond_the_limit() {
        let meters = Meters::default();
        let _all = Vec::from_iter((0..16).map(|client| connection(&meters, client, 1)));
        let mut shedder = Shedder::default();
        for (used, left) in [(990, 16), (1050, 12), (1050, 12), (1100, 9)] {
            shedder.shed(&meters, used * MIB, 1000 * MIB);
            assert_eq!(meters.open().len(), left, "{used}");
        }
    }

    #[test]
    fn the_expressions_of_the_largest_namespace_are_evicted_first() {
        let route = |namespace: &str| {
            let route = Route {
                source: Some(Arc::new(Source {
                    kind: "Ingress".to_owned(),
                    namespace: namespace.to_owned(),
                    name: "web".to_owned(),
                })),
                matches: Match::regex("/", Pattern::new("^/a+".to_owned())),
                requires_tls: false,
                access: None,
                action: Action::Refuse(503),
            };
            assert!(route.matches.has_path(b"/a", &mut model::Budget::full()));
            route
        };
        let routes = Vec::from_iter(["small"; 2].into_iter().chain(["large"; 18]).map(route));
        let held = |routes: &[Route]| {
            let patterns = routes.iter().flat_map(Route::patterns);
            patterns.map(Pattern::held_bytes).sum::<usize>() as u64
        };
        let used = held(&routes);
        evict_expressions(routes.iter(), used, used);
        assert_eq!(held(&routes[..2]), used / 10);
        assert!((used * 6 / 10..=used * 7 / 10).contains(&held(&routes)));
    }

    #[test]
    fn the_gauge_sees_memory_that_was_taken_after_it_was_opened() {
        let gauge = Gauge::open().unwrap();
        assert!(gauge.used() > 0);
        let ballast = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(gauge.used() >= ballast.len() as u64);
    }
}
