//! A lease lives at least for its granted TTL, and eventually expires.
//!
//! This is etcd's guarantee across leader changes: never early, counted from the start of the last acknowledged
//! renewal. Lateness is not checked, only that no lease remains at the end.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Verdict;
use super::revisions::History;

/// What keys on leases begin with; no others do.
const PREFIX: &str = "lease-";
/// Host clocks run up to 2 % fast, so a TTL may elapse in this fraction of simulated time.
const SLOWEST: f64 = 0.98;

/// The key attached to a lease.
pub(in crate::sim) fn key(lease: i64) -> String {
    format!("{PREFIX}{lease}")
}

/// The lease that a key is attached to.
pub(in crate::sim) fn lease_of(key: &str) -> Option<i64> {
    key.strip_prefix(PREFIX)?.parse().ok()
}

/// Lives of all leases, in the world's time.
#[derive(Default)]
pub(in crate::sim) struct Leases(BTreeMap<i64, Life>);

#[derive(Debug, Clone, Copy, Default)]
struct Life {
    /// It was promised to live until then.
    until: Duration,
    /// When it was first known to be gone.
    gone: Option<Duration>,
}

impl Leases {
    /// A grant or renewal that began at `began` was answered with this time to live.
    pub(in crate::sim) fn promise(&mut self, lease: i64, began: Duration, ttl: i64) -> Verdict {
        let time = Duration::from_secs(u64::try_from(ttl).unwrap_or_default());
        let life = self.0.entry(lease).or_default();
        life.until = life.until.max(began + time.mul_f64(SLOWEST));
        life.check(lease)
    }

    /// Records that a client saw the lease as expired.
    pub(in crate::sim) fn gone(&mut self, lease: i64, now: Duration) -> Verdict {
        let life = self.0.entry(lease).or_default();
        life.gone.get_or_insert(now);
        life.check(lease)
    }

    /// How many were promised to live.
    pub(in crate::sim) fn count(&self) -> usize {
        let promised = self.0.values().filter(|life| !life.until.is_zero());
        promised.count()
    }
}

impl Life {
    /// Expiry before the promised time is a violation, in whichever order the two were observed.
    fn check(self, lease: i64) -> Verdict {
        match self.gone {
            Some(gone) if gone < self.until => Err(format!(
                "lease {lease} was promised to live until {:?}, and was gone at {gone:?}",
                self.until
            )),
            _ => Ok(()),
        }
    }
}

/// Checks that no attached key remains once all leases have expired.
pub(in crate::sim) fn verify(history: &History) -> Verdict {
    let mut left = BTreeMap::new();
    for (revision, key, value) in history.changes() {
        match value {
            _ if lease_of(key).is_none() => {}
            Some(_) => drop(left.insert(key, revision)),
            None => drop(left.remove(key)),
        }
    }
    match left.first_key_value() {
        Some((key, revision)) => Err(format!("{key} of revision {revision} outlived its lease")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::client::Change;

    #[test]
    fn early_expiry_and_remaining_keys_are_detected() {
        let at = Duration::from_secs;
        let mut leases = Leases::default();
        leases.promise(1, at(10), 5).expect("it lives");
        leases.gone(1, at(15)).expect("its time has passed");
        leases.promise(1, at(14), 5).expect_err("it was gone");
        leases.promise(2, at(10), 5).expect("it lives");
        leases.gone(2, at(14)).expect_err("a second was left");

        let mut history = History::default();
        let change = |revision, value: Option<&str>| Change {
            revision,
            key: key(3),
            value: value.map(str::to_owned),
        };
        history.learn(&change(2, Some("x")), "test").expect("new");
        verify(&history).expect_err("it stays");
        history.learn(&change(3, None), "test").expect("new");
        verify(&history).expect("it is gone");
    }
}
