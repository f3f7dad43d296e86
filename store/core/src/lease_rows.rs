//! The replicated lease state: grants and attached keys. The leader's `lessor` tracks expiry.
//!
//! Invariant: a key's record names a lease exactly when the matching attachment row exists.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};

use crate::{
    backend::{BackendError, Keyspace, Read, Result},
    codec,
    ids::LeaseId,
};

/// The replicated record of a lease. Times are in seconds, as in etcd's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRecord {
    /// Time to live that was granted.
    pub ttl: i64,
    /// Remaining TTL at the last checkpoint; 0 without a checkpoint.
    pub remaining: i64,
}

/// A change of a lease that was applied from the Raft log. It is passed on to the lessor, which tracks expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    /// A new lease.
    Granted(LeaseId, LeaseRecord),
    /// The lease's remaining TTL was checkpointed.
    Checkpointed(LeaseId, LeaseRecord),
    /// The lease was revoked or has expired.
    Revoked(LeaseId),
}

impl LeaseRecord {
    pub(crate) fn encode(self) -> Bytes {
        let mut row = BytesMut::with_capacity(8);
        encode_varint(self.ttl.cast_unsigned(), &mut row);
        encode_varint(self.remaining.cast_unsigned(), &mut row);
        row.freeze()
    }

    fn decode(mut row: Bytes) -> Result<Self> {
        let mut field = || {
            decode_varint(&mut row).map_err(|_| BackendError::corrupt("lease row cannot be read"))
        };
        Ok(Self {
            ttl: field()?.cast_signed(),
            remaining: field()?.cast_signed(),
        })
    }
}

/// Reads the record of the lease `id`. `None` if there is no such lease.
pub(crate) fn get(view: &dyn Read, id: LeaseId) -> Result<Option<LeaseRecord>> {
    view.get(Keyspace::Meta, &codec::lease_row(id))?
        .map(LeaseRecord::decode)
        .transpose()
}

/// Reads all leases, in the byte order of their IDs.
pub(crate) fn all(view: &dyn Read) -> Result<Vec<(LeaseId, LeaseRecord)>> {
    let mut found = Vec::new();
    let mut cursor = view.scan(
        Keyspace::Meta,
        &[codec::META_LEASE],
        Some(&[codec::META_LEASE + 1]),
    )?;
    while let Some(row) = cursor.key() {
        let id = codec::lease_of_row(row)
            .ok_or_else(|| BackendError::corrupt("lease row of odd length"))?;
        found.push((id, LeaseRecord::decode(cursor.value_bytes())?));
        cursor.advance()?;
    }
    Ok(found)
}

/// The keys attached to a lease, in order.
pub(crate) fn keys(view: &dyn Read, id: LeaseId) -> Result<Vec<Bytes>> {
    let mut found = Vec::new();
    walk_keys(view, id, |key| {
        found.push(key);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Calls `visit` for the keys attached to a lease, in order, until it breaks.
pub(crate) fn walk_keys(
    view: &dyn Read,
    id: LeaseId,
    mut visit: impl FnMut(Bytes) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let from = codec::attachment_row(id, &[]);
    let to = codec::attachment_row(LeaseId(id.0.wrapping_add(1)), &[]);
    // The scan ends at the rows of the next lease ID. For ID -1, whose bytes sort last, the next ID wraps around to the
    // start, so the scan has no upper bound.
    let to = (to > from).then_some(to);
    let mut cursor = view.scan(Keyspace::Lease, &from, to.as_deref())?;
    while cursor.key().is_some() && visit(codec::attachment_key(&cursor.key_bytes()))?.is_continue()
    {
        cursor.advance()?;
    }
    Ok(())
}
