//! Divides the API server's connections among those who hold them, once there are too many.
//!
//! A connection counts for its IP address until its first authenticated request, and then for its tenant. Each node and
//! component is a holder of its own, so the pods behind a node's address cannot shut out its node agent.
//!
//! Invariant: a holder with only a few connections never loses one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corten_base::shutdown::Shutdown;
use corten_base::tenants::Tenant;
use parking_lot::Mutex;

use super::tenancy;
use crate::access::user::{USER_ANONYMOUS, User};

/// A holder with at most this many connections keeps them all. A node has three: those of its node agent, its proxy and
/// its host daemon.
const KEPT: usize = 8;

/// The open connections of one listener. Clones share them.
#[derive(Clone)]
pub(crate) struct ConnectionTable(Arc<Mutex<Table>>);

/// One connection's place in the table. The place is free again when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct ConnectionSlot(Arc<Place>);

struct Place {
    table: ConnectionTable,
    number: u64,
    is_claimed: AtomicBool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Address(IpAddr),
    Tenant(Tenant),
}

#[derive(Default)]
struct Table {
    capacity: usize,
    next_number: u64,
    /// The holder of each connection and the signal that closes it, by the connection's number.
    open: BTreeMap<u64, (Holder, Shutdown)>,
    /// The numbers of each holder's connections. An older connection has a lower number.
    by_holder: BTreeMap<Holder, BTreeSet<u64>>,
    /// Each holder with the count of its connections, ordered by that count.
    by_count: BTreeSet<(usize, Holder)>,
}

impl ConnectionTable {
    /// Creates a table for `capacity` connections.
    pub(crate) fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Table {
            capacity,
            ..Table::default()
        })))
    }

    /// Enters a new connection from `address`, which `close` closes. In a full table it takes the place of the oldest
    /// connection of the largest holder. `None` if even that holder has only a few.
    pub(crate) fn admit(&self, address: IpAddr, close: Shutdown) -> Option<ConnectionSlot> {
        let mut table = self.0.lock();
        if table.open.len() >= table.capacity {
            let (count, largest) = table.by_count.last().filter(|(count, _)| *count > KEPT)?;
            tracing::debug!(?largest, count, "too many connections; closing one");
            let oldest = *table.by_holder.get(largest)?.first()?;
            table.remove(oldest)?.trigger();
        }
        let number = table.next_number;
        table.next_number += 1;
        table.insert(number, Holder::Address(address), close);
        Some(ConnectionSlot(Arc::new(Place {
            table: self.clone(),
            number,
            is_claimed: AtomicBool::new(false),
        })))
    }
}

impl ConnectionSlot {
    /// Whether the connection counts for a tenant already.
    pub(crate) fn is_claimed(&self) -> bool {
        self.0.is_claimed.load(Ordering::Relaxed)
    }

    /// Counts the connection for `user`, who has authenticated on it. Only the first user counts.
    pub(crate) fn claim(&self, user: &User) {
        if user.name == USER_ANONYMOUS || self.0.is_claimed.swap(true, Ordering::Relaxed) {
            return;
        }
        let tenant = if tenancy::acts_for_cluster(user) {
            Tenant::user(&user.name)
        } else {
            tenancy::of_user(user)
        };
        let mut table = self.0.table.0.lock();
        if let Some(close) = table.remove(self.0.number) {
            table.insert(self.0.number, Holder::Tenant(tenant), close);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.table.0.lock().remove(self.number);
    }
}

impl Table {
    fn insert(&mut self, number: u64, holder: Holder, close: Shutdown) {
        self.change(&holder, |numbers| numbers.insert(number));
        self.open.insert(number, (holder, close));
    }

    /// Returns the signal that closes the connection. `None` if the connection has already lost its place.
    fn remove(&mut self, number: u64) -> Option<Shutdown> {
        let (holder, close) = self.open.remove(&number)?;
        self.change(&holder, |numbers| numbers.remove(&number));
        Some(close)
    }

    /// Changes the set of a holder's connections, and keeps its count in step.
    fn change(&mut self, holder: &Holder, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let mut numbers = self.by_holder.remove(holder).unwrap_or_default();
        self.by_count.remove(&(numbers.len(), holder.clone()));
        change(&mut numbers);
        if !numbers.is_empty() {
            self.by_count.insert((numbers.len(), holder.clone()));
            self.by_holder.insert(holder.clone(), numbers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::user::GROUP_NODES;

    /// Opens a connection from the address that a node shares with its pods.
    fn connect(table: &ConnectionTable, user: &User) -> Option<(ConnectionSlot, Shutdown)> {
        let close = Shutdown::new();
        let slot = table.admit(IpAddr::from([192, 0, 2, 1]), close.clone())?;
        slot.claim(user);
        Some((slot, close))
    }

    fn node(number: usize) -> User {
        User::authenticated(format!("system:node:h{number}"), [GROUP_NODES])
    }

    #[test]
    fn a_pod_with_many_connections_loses_its_own_and_shuts_nobody_out() {
        let account =
            |namespace| User::authenticated(format!("system:serviceaccount:{namespace}:app"), [""]);
        for careless in [account("careless"), User::anonymous()] {
            let table = ConnectionTable::new(50);
            let connect = |user: &User| connect(&table, user).expect("a place");
            let mut others = vec![connect(&node(1)), connect(&account("quiet"))];
            let many = Vec::from_iter((0..100).map(|_| connect(&careless)));
            others.extend([connect(&node(1)), connect(&account("quiet"))]);
            assert!(others.iter().all(|(_, close)| !close.is_triggered()));
            let first_open = many.iter().position(|(_, close)| !close.is_triggered());
            assert_eq!(first_open, Some(100 - 46));
            drop((others, many));
            let table = table.0.lock();
            assert!(
                table.open.is_empty() && table.by_holder.is_empty() && table.by_count.is_empty()
            );
        }
    }

    #[test]
    fn a_table_that_nodes_have_filled_refuses_the_next_connection() {
        let table = ConnectionTable::new(50);
        let nodes = Vec::from_iter((0..51).map(|number| connect(&table, &node(number))));
        assert_eq!(nodes.iter().position(Option::is_none), Some(50));
    }
}
