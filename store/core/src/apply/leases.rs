//! Applies lease commands: grant, revoke, checkpoint. Keep-alives never enter the log.
//!
//! Invariant: a revocation deletes all attached keys in one revision, in key order. Only a lease that has expired with
//! more keys than one command may delete loses them in several revisions.

use std::ops::ControlFlow;

use bytes::Bytes;
use corten_proto::{
    corten::store::v1::{LeaseGrant, LeaseRevoke},
    etcd::etcdserverpb::{
        LeaseCheckpointRequest, LeaseCheckpointResponse, LeaseGrantResponse, LeaseRevokeResponse,
    },
};

use super::Pending;
use crate::{
    backend::Keyspace,
    check, codec,
    error::Error,
    ids::LeaseId,
    lease_rows::{self, LeaseChange, LeaseRecord},
    read::Live,
};

impl Pending {
    pub(super) fn lease_grant(
        &mut self,
        request: &LeaseGrant,
    ) -> Result<LeaseGrantResponse, Error> {
        let id = LeaseId(request.id);
        if self.alarms.no_space() {
            return Err(Error::NoSpace);
        }
        if !id.is_some() {
            return Err(Error::LeaseNotFound);
        }
        if request.ttl_seconds > check::LEASE_TTL_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if lease_rows::get(&self.view, id)?.is_some() {
            return Err(Error::LeaseExists);
        }
        let record = LeaseRecord {
            ttl: request.ttl_seconds,
            remaining: 0,
        };
        self.view.batch.put(
            Keyspace::Meta,
            codec::lease_row(id).to_vec(),
            record.encode(),
        );
        self.changes.leases.push(LeaseChange::Granted(id, record));
        let header = Some(self.header());
        Ok(LeaseGrantResponse {
            header,
            id: id.0,
            ttl: record.ttl,
            error: String::new(),
        })
    }

    pub(super) fn lease_revoke(
        &mut self,
        request: &LeaseRevoke,
    ) -> Result<LeaseRevokeResponse, Error> {
        let mut found = Vec::with_capacity(request.ids.len());
        for id in request.ids.iter().copied().map(LeaseId) {
            match lease_rows::get(&self.view, id)? {
                Some(_) if !found.contains(&id) => found.push(id),
                None if !request.expired => return Err(Error::LeaseNotFound),
                _ => {}
            }
        }
        for (position, id) in found.into_iter().enumerate() {
            let doomed = self.attached(id)?;
            let has_all_keys = !self.meter.is_exceeded();
            // A client revokes one lease at a time, and is refused before anything has changed.
            if !request.expired && position == 0 {
                self.meter.check()?;
            }
            for (key, live) in doomed {
                self.delete(key, live);
            }
            self.finish();
            if !has_all_keys {
                // The lease has more keys than one log entry may delete. It stays with its remaining keys, so the
                // leader proposes its expiry again, and the next entry deletes more of them.
                break;
            }
            let row = codec::lease_row(id).to_vec();
            self.view.batch.delete(Keyspace::Meta, row);
            self.changes.leases.push(LeaseChange::Revoked(id));
        }
        Ok(LeaseRevokeResponse {
            header: Some(self.header()),
        })
    }

    /// The keys that are attached to the lease `id`, with their values. The list ends early with the key that exceeds
    /// the command's limit on work.
    fn attached(&self, id: LeaseId) -> Result<Vec<(Bytes, Live)>, Error> {
        let mut found = Vec::new();
        lease_rows::walk_keys(&self.view, id, |key| {
            let live = self.latest(&key)?.filter(|live| live.lease == id);
            let live =
                live.expect("an attachment row exists only while the record names the lease");
            found.push((key, live));
            Ok(if self.meter.is_exceeded() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        Ok(found)
    }

    pub(super) fn lease_checkpoint(
        &mut self,
        request: &LeaseCheckpointRequest,
    ) -> Result<LeaseCheckpointResponse, Error> {
        for checkpoint in &request.checkpoints {
            let id = LeaseId(checkpoint.id);
            // The lease may have been revoked since the checkpoint was proposed.
            let Some(mut record) = lease_rows::get(&self.view, id)? else {
                continue;
            };
            record.remaining = checkpoint.remaining_ttl.min(record.ttl).max(0);
            self.view.batch.put(
                Keyspace::Meta,
                codec::lease_row(id).to_vec(),
                record.encode(),
            );
            self.changes
                .leases
                .push(LeaseChange::Checkpointed(id, record));
        }
        Ok(LeaseCheckpointResponse {
            header: Some(self.header()),
        })
    }
}
