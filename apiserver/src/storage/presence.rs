//! Tracks live API servers through store keys with a lease.
//!
//! Only the store's leader measures time. The keys are upstream's, so both kinds of server see each other. Invariant: a
//! server that stops renewing disappears within its TTL plus one second.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;

use super::{Error, Op, RangeQuery, Store, Txn};

const PREFIX: &str = "/registry/masterleases/";

fn key(ip: IpAddr) -> String {
    format!("{PREFIX}{ip}")
}

impl Store {
    /// Registers the server at this address until its lease expires.
    pub async fn announce(&self, ip: IpAddr, value: Bytes, ttl: Duration) -> Result<(), Error> {
        let put = Op::Put {
            key: key(ip),
            value,
            ttl: Some(ttl),
        };
        self.presence(put).await
    }

    /// Deregisters the server at this address.
    pub async fn withdraw(&self, ip: IpAddr) -> Result<(), Error> {
        self.presence(Op::Delete { key: key(ip) }).await
    }

    /// The addresses of all live servers.
    pub async fn announced(&self) -> Result<BTreeSet<IpAddr>, Error> {
        let range = self.range(&RangeQuery::prefix(PREFIX)).await?;
        let ips = range.items.iter();
        Ok(ips
            .filter_map(|stored| stored.key[PREFIX.len()..].parse().ok())
            .collect())
    }

    /// Nobody else writes a server's own key: no guard is needed.
    async fn presence(&self, op: Op) -> Result<(), Error> {
        let txn = Txn {
            guards: Vec::new(),
            ops: vec![op],
        };
        self.commit(&txn).await.map(drop)
    }
}
