//! The store's single writer. It opens and commits rounds (batches of Raft log entries), and holds the state's metadata
//! in memory. The commands themselves are in `apply`.
//!
//! Invariant: after every commit, the metadata in memory equals that in the backend.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use corten_proto::etcd::etcdserverpb::AlarmType;

use crate::{
    apply::Round,
    auth::{self, Auth},
    backend::{self, BackendError, Batch, Keyspace},
    codec,
    head_cache::LatestVersion,
    history::RevisionEvents,
    ids::{Position, Revision},
    lease_rows::LeaseChange,
    level,
    meter::WORK_BYTES_MAX,
    state::State,
    store::{self, Shared},
};

/// The only writer of a store, which applies the commands of the Raft log.
pub struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) state: State,
    pub(crate) alarms: Alarms,
    pub(crate) auth: Arc<Auth>,
    pub(crate) level_max: u32,
    /// The limit on the work of one command, in bytes. Only tests change it.
    pub(crate) work_max: u64,
    membership: Option<Bytes>,
}

/// The store's in-memory metadata after a batch of log entries: state row, alarms and auth.
pub(crate) struct Head {
    pub(crate) state: State,
    pub(crate) alarms: Alarms,
    pub(crate) auth: Arc<Auth>,
}

/// The changes that one committed batch of log entries has made, for the watch hub and the lessor.
#[derive(Debug, Default)]
pub struct Changes {
    /// The store's newest revision after the batch of entries.
    pub revision: Revision,
    /// The watch events, grouped by revision, in order.
    pub events: Vec<RevisionEvents>,
    /// Changes of leases, in order.
    pub leases: Vec<LeaseChange>,
    /// The new compacted revision, if the batch of entries contained a compaction.
    pub compacted: Option<Revision>,
}

/// The active alarms, each as a member ID and an alarm type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Alarms(pub(crate) BTreeSet<(u64, i32)>);

impl Alarms {
    pub(crate) fn no_space(&self) -> bool {
        self.0
            .iter()
            .any(|(_, alarm)| *alarm == AlarmType::Nospace as i32)
    }

    pub(crate) fn corrupt(&self) -> bool {
        self.0
            .iter()
            .any(|(_, alarm)| *alarm == AlarmType::Corrupt as i32)
    }
}

impl Writer {
    pub(crate) fn load(shared: Arc<Shared>) -> backend::Result<Self> {
        let view = shared.backend.as_ref();
        let state = State::load(view)?;
        let alarms = store::alarms(view)?
            .into_iter()
            .map(|alarm| (alarm.member_id, alarm.alarm));
        let alarms = Alarms(alarms.collect());
        let membership = view.get(Keyspace::Meta, codec::META_MEMBERSHIP)?;
        let auth = Arc::new(auth::load(view)?);
        Ok(Self {
            shared,
            state,
            alarms,
            auth,
            level_max: level::KNOWN,
            work_max: WORK_BYTES_MAX,
            membership,
        })
    }

    /// Reloads the state after a snapshot from another member replaced the backend's content.
    pub fn reload(&mut self) -> backend::Result<()> {
        self.shared.heads.clear();
        let level_max = self.level_max;
        *self = Self::load(Arc::clone(&self.shared))?;
        self.limit_level(level_max)?;
        self.shared.publish(&self.state, &self.alarms);
        self.shared.publish_auth(&self.auth);
        Ok(())
    }

    /// Limits the cluster level that this member supports to `max`. Fails if the stored state is already at a higher
    /// level, in which case the member must not use that state.
    pub fn limit_level(&mut self, max: u32) -> backend::Result<()> {
        self.level_max = max.min(level::KNOWN);
        if self.state.level > self.level_max {
            let message = level::beyond(self.state.level, self.level_max);
            return Err(BackendError::corrupt(message));
        }
        Ok(())
    }

    /// The last log position whose effect is in the state.
    pub fn applied(&self) -> Option<Position> {
        self.state.applied
    }

    /// Newest revision.
    pub fn revision(&self) -> Revision {
        self.state.revision
    }

    /// The cluster level that the store's members have agreed on.
    pub fn level(&self) -> u32 {
        self.state.level
    }

    /// The latest Raft membership, as bytes that this crate does not interpret.
    pub fn membership(&self) -> Option<&Bytes> {
        self.membership.as_ref()
    }

    /// Begins a round: any number of entries that are committed as one batch.
    pub fn begin(&mut self) -> Round<'_> {
        Round::new(self)
    }

    pub(crate) fn commit(
        &mut self,
        mut batch: Batch,
        heads: HashMap<Bytes, LatestVersion>,
        head: Head,
        membership: Option<Bytes>,
    ) -> backend::Result<()> {
        let Head {
            state,
            alarms,
            auth,
        } = head;
        assert!(
            state.revision >= self.state.revision,
            "the revision went back"
        );
        assert!(
            state.applied >= self.state.applied,
            "the applied position went back"
        );
        batch.put(Keyspace::Meta, codec::META_STATE, state.encode());
        if let Some(membership) = &membership {
            batch.put(Keyspace::Meta, codec::META_MEMBERSHIP, membership.clone());
        }
        self.shared.write(batch)?;
        for (key, head) in heads {
            self.shared.heads.set(&key, head);
        }
        self.state = state;
        self.alarms = alarms;
        if membership.is_some() {
            self.membership = membership;
        }
        self.shared.publish(&self.state, &self.alarms);
        if !Arc::ptr_eq(&self.auth, &auth) {
            self.auth = auth;
            self.shared.publish_auth(&self.auth);
        }
        Ok(())
    }
}
