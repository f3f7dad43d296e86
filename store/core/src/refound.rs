//! Turns a restored state into the initial state of a new cluster.
//!
//! Invariant: the old log position, membership and alarms are dropped; keys, revisions and leases stay.

use bytes::Bytes;

use crate::{
    backend::{Backend, Batch, Keyspace, Result},
    codec,
    ids::{Position, Revision},
    state::State,
    store,
};

/// The log position of a cluster's bootstrap entry. A restored state takes its place.
pub const FOUNDING: Position = Position { term: 0, index: 0 };

/// Revision adjustments for the new cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Refounding {
    /// Added to the revision, so that revisions which clients saw after the backup are not reused.
    pub bump_revision: u64,
    /// Marks everything before the new revision as compacted, so that watching clients relist.
    pub mark_compacted: bool,
}

/// Rewrites the metadata of a state that is not in use. Returns the new cluster's first revision.
pub fn refound(backend: &dyn Backend, membership: Bytes, how: Refounding) -> Result<Revision> {
    let mut state = State::load(backend)?;
    state.applied = Some(FOUNDING);
    let bump = i64::try_from(how.bump_revision).unwrap_or(i64::MAX);
    state.revision = Revision::new(state.revision.get().saturating_add(bump));
    if how.mark_compacted {
        state.compacted = state.revision;
    }
    let mut batch = Batch::default();
    for alarm in store::alarms(backend)? {
        let row = codec::alarm_row(alarm.member_id, alarm.alarm);
        batch.delete(Keyspace::Meta, row);
    }
    batch.put(Keyspace::Meta, codec::META_MEMBERSHIP, membership);
    batch.put(Keyspace::Meta, codec::META_STATE, state.encode());
    backend.write(batch)?;
    Ok(state.revision)
}
