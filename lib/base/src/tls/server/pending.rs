//! The connections that a TLS listener has accepted and not yet handed to its server.
//!
//! Invariant: a new connection is never refused. At a limit an old connection is evicted, because an address does not
//! tell honest clients from others: pods share their node's address.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

/// The connections that a TLS listener has not yet handed to its server, limited in total and for each client address.
pub(super) struct Pending {
    total_max: usize,
    per_client_max: usize,
    next_id: u64,
    table: Arc<Mutex<Table>>,
}

/// The registration of one pending connection. It counts toward the total limit and its address's limit until it is
/// dropped or evicted.
pub(super) struct Entry {
    table: Arc<Mutex<Table>>,
    address: IpAddr,
    id: u64,
    evicted: oneshot::Receiver<()>,
    /// A semaphore with one permit, which all connections from this address share. It lets only one of their handshakes
    /// at a time compete with other addresses.
    pub(super) address_permit: Arc<Semaphore>,
}

/// One client's connections, oldest first. Dropping a sender evicts its connection.
type Connections = BTreeMap<u64, (oneshot::Sender<()>, Arc<Semaphore>)>;

#[derive(Default)]
struct Table {
    /// The pending connections of each client address. An address without connections has no entry.
    clients: BTreeMap<IpAddr, Connections>,
    /// The client addresses, ordered so that the last has the most pending connections and, among equals, the oldest
    /// connection.
    by_size: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
    total: usize,
}

impl Pending {
    pub(super) fn new(total_max: usize, per_client_max: usize) -> Self {
        Self {
            total_max,
            per_client_max,
            next_id: 0,
            table: Arc::default(),
        }
    }

    /// Registers a new connection from `address`. If that address is over its limit, its oldest connection is evicted.
    /// If the total is over its limit, the oldest connection of the address with the most connections is evicted.
    #[expect(
        clippy::disallowed_methods,
        reason = "the permit belongs to one address"
    )]
    pub(super) fn insert(&mut self, address: IpAddr) -> Entry {
        let id = self.next_id;
        let (sender, evicted) = oneshot::channel();
        self.next_id += 1;
        let mut table = self.table.lock();
        let own = table.clients.get(&address);
        let address_permit = match own.and_then(|own| own.values().next()) {
            Some((_, permit)) => Arc::clone(permit),
            None => Arc::new(Semaphore::new(1)),
        };
        let connection = (sender, Arc::clone(&address_permit));
        let count = table.update(address, |own| drop(own.insert(id, connection)));
        if count > self.per_client_max {
            table.evict_oldest(address);
        } else if table.total > self.total_max
            && let Some((_, _, largest)) = table.by_size.last().copied()
        {
            table.evict_oldest(largest);
        }
        Entry {
            table: Arc::clone(&self.table),
            address,
            id,
            evicted,
            address_permit,
        }
    }
}

impl Entry {
    /// Completes when this pending connection has been evicted to make room for a newer one. The caller must then close
    /// the connection.
    pub(super) async fn evicted(mut self) {
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        table.update(self.address, |own| drop(own.remove(&self.id)));
    }
}

impl Table {
    /// Applies `edit` to a client's connections, and returns how many it then has.
    fn update(&mut self, address: IpAddr, edit: impl FnOnce(&mut Connections)) -> usize {
        let rank = |own: &Connections| Some((own.len(), Reverse(*own.keys().next()?), address));
        let mut own = self.clients.remove(&address).unwrap_or_default();
        if let Some(before) = rank(&own) {
            self.by_size.remove(&before);
        }
        self.total -= own.len();
        edit(&mut own);
        let count = own.len();
        self.total += count;
        if let Some(after) = rank(&own) {
            self.by_size.insert(after);
            self.clients.insert(address, own);
        }
        count
    }

    fn evict_oldest(&mut self, address: IpAddr) {
        self.update(address, |own| drop(own.pop_first()));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn at_a_limit_the_oldest_connection_of_the_largest_holder_is_evicted() {
        for (clients, expected) in [
            ([1, 2, 2, 2], [false, true, false, false]),
            ([1, 2, 2, 3], [false, true, false, false]),
            ([2, 3, 1, 4], [true, false, false, false]),
        ] {
            let mut pending = Pending::new(3, 2);
            let entries = clients.map(|it: u8| pending.insert(IpAddr::from([192, 0, 2, it])));
            let evicted = entries.map(|it| it.evicted().now_or_never().is_some());
            assert_eq!(evicted, expected, "{clients:?}");
            let table = pending.table.lock();
            assert!(table.clients.is_empty() && table.by_size.is_empty() && table.total == 0);
        }
    }
}
