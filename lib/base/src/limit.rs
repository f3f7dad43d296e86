//! A limit on concurrent connections or requests, in total and for each client. A client is an IP address, or another key.
//!
//! Invariant: a client is tracked in memory only while it holds a permit or waits for a permit.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits concurrent connections or requests, in total and for each client, by handing out permits. Clones share the
/// limits.
#[derive(Clone)]
pub struct ClientLimit<K = IpAddr>(Arc<Shared<K>>);

/// The permit for one connection or request. It counts toward the total limit and its client's limit until it is
/// dropped.
pub struct Permit<K: Ord = IpAddr> {
    _total: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
    _client: Client<K>,
}

struct Shared<K> {
    total: Arc<Semaphore>,
    per_client: usize,
    /// The semaphore of each client, with the number of [`Client`] guards that keep this entry in the table.
    clients: Mutex<BTreeMap<K, (Arc<Semaphore>, usize)>>,
}

/// A guard that keeps a client's entry in the table of semaphores while a permit is held or awaited.
struct Client<K: Ord> {
    shared: Arc<Shared<K>>,
    key: K,
}

impl<K: Ord + Clone> ClientLimit<K> {
    /// Creates a limit of `total` permits at once, of which one client can hold at most `per_client`.
    #[expect(
        clippy::disallowed_methods,
        reason = "these limits apply before a client's tenant is known"
    )]
    pub fn new(total: usize, per_client: usize) -> Self {
        Self(Arc::new(Shared {
            total: Arc::new(Semaphore::new(total)),
            per_client,
            clients: Mutex::default(),
        }))
    }

    /// Takes a permit for the client `key` without waiting. `None` if the total limit or that client's limit is
    /// reached.
    pub fn try_acquire(&self, key: K) -> Option<Permit<K>> {
        let (client, own) = self.enter(key);
        let own = own.try_acquire_owned().ok()?;
        Some(Permit {
            _total: Arc::clone(&self.0.total).try_acquire_owned().ok()?,
            _own: own,
            _client: client,
        })
    }

    /// Waits for a permit for the client `key`. A client's requests beyond its own limit delay no other client. The
    /// caller must bound the number of waiting calls. Cancel-safe.
    pub async fn acquire(&self, key: K) -> Permit<K> {
        let (client, own) = self.enter(key);
        let own = own.acquire_owned().await;
        let total = Arc::clone(&self.0.total).acquire_owned().await;
        Permit {
            _total: total.expect("the semaphore is never closed"),
            _own: own.expect("the semaphore is never closed"),
            _client: client,
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "these limits apply before a client's tenant is known"
    )]
    fn enter(&self, key: K) -> (Client<K>, Arc<Semaphore>) {
        let shared = Arc::clone(&self.0);
        let mut clients = self.0.clients.lock();
        let (own, users) = clients
            .entry(key.clone())
            .or_insert_with(|| (Arc::new(Semaphore::new(shared.per_client)), 0));
        *users += 1;
        (Client { shared, key }, Arc::clone(own))
    }
}

impl<K: Ord> Drop for Client<K> {
    fn drop(&mut self) {
        let mut clients = self.shared.clients.lock();
        if let Some((_, users)) = clients.get_mut(&self.key) {
            *users -= 1;
            if *users == 0 {
                clients.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn client(number: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, number])
    }

    #[test]
    fn both_limits_hold_and_no_client_is_remembered() {
        let limit = ClientLimit::new(3, 2);
        let permits = [1, 1, 1, 2, 3].map(|it| limit.try_acquire(client(it)));
        let given = permits.each_ref().map(Option::is_some);
        assert_eq!(given, [true, true, false, true, false]);
        assert!(limit.acquire(client(4)).now_or_never().is_none());
        drop(permits);
        assert!(limit.0.clients.lock().is_empty());
        assert_eq!(limit.0.total.available_permits(), 3);
    }

    #[test]
    fn a_client_does_not_wait_behind_the_backlog_of_another() {
        let limit = ClientLimit::new(1, 1);
        let first = limit.try_acquire(client(1));
        let mut waiting = [1, 1, 2].map(|it| Box::pin(limit.acquire(client(it))));
        let mut poll = || waiting.each_mut().map(|it| it.now_or_never().is_some());
        assert_eq!(poll(), [false; 3]);
        drop(first);
        assert_eq!(poll(), [false, false, true]);
    }
}
