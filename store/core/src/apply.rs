//! Applies committed Raft commands to the store's state machine. A round applies any number of log entries as one
//! backend batch, and yields one list of changes.
//!
//! Transactions are in `txn`. Invariant: a rejected command changes nothing but the applied position.

mod alarms;
mod auth;
mod leases;
mod undo;

use std::{cell::RefCell, collections::HashMap, sync::Arc};

use bytes::Bytes;
use corten_proto::{
    corten::store::v1::{Noop, RaftReply, RaftRequest, Refusal, raft_reply, raft_request::Command},
    etcd::{
        etcdserverpb::{
            CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
            PutRequest, PutResponse, ResponseHeader,
        },
        mvccpb::{Event, KeyValue, event::EventType},
    },
};

use crate::{
    auth::Auth,
    backend::{self, BackendError, Keyspace, Read},
    check,
    codec::{self, Record},
    error::Error,
    head_cache::LatestVersion,
    history::RevisionEvents,
    ids::{LeaseId, Position, Revision},
    lease_rows, level,
    meter::Meter,
    operations::Counters,
    overlay::Overlay,
    read::{self, Live},
    span::Span,
    state::State,
    store::Shared,
    txn,
    writer::{Alarms, Changes, Head, Writer},
};

/// A batch of Raft log entries that is being applied to the store and is not committed yet. Dropping it without
/// `commit` discards its changes.
pub struct Round<'a> {
    writer: &'a mut Writer,
    work: Pending,
    membership: Option<Bytes>,
    /// The work of the commands so far, in bytes.
    work_bytes: u64,
}

/// The work in bytes from which a round should be committed. A round keeps the old values of all keys that it changes,
/// so even small log entries can make it large.
const ROUND_WORK_BYTES: u64 = 16 << 20;

/// The store's state with the changes of the entries applied so far in one batch (a round). It replaces the writer's
/// state when the round is committed.
pub(crate) struct Pending {
    pub(crate) view: Overlay,
    pub(crate) state: State,
    pub(crate) alarms: Alarms,
    pub(crate) auth: Arc<Auth>,
    /// The highest cluster level that this store member supports. The cluster level determines which commands may
    /// appear in the Raft log.
    level_max: u32,
    pub(crate) changes: Changes,
    /// The latest version of each key that this batch of log entries has written.
    heads: HashMap<Bytes, LatestVersion>,
    /// The result of the last backend lookup of a key that is not in `heads`. It saves a second lookup: a transaction
    /// first compares and then puts the same key, and a key that is being created is in no other cache.
    looked_up: RefCell<Option<(Bytes, Option<Live>)>>,
    known: Arc<Shared>,
    /// The watch events of the command that is being applied. They all get the next revision.
    events: Vec<Event>,
    /// For each of `events`, the entry of `heads` that the change has replaced.
    replaced_heads: Vec<Option<LatestVersion>>,
    /// The work of the command that is being applied.
    pub(crate) meter: Meter<'static>,
}

impl<'a> Round<'a> {
    pub(crate) fn new(writer: &'a mut Writer) -> Self {
        let work = Pending {
            view: Overlay::new(writer.shared.backend.clone()),
            state: writer.state,
            alarms: writer.alarms.clone(),
            auth: Arc::clone(&writer.auth),
            level_max: writer.level_max,
            changes: Changes::default(),
            heads: HashMap::new(),
            looked_up: RefCell::default(),
            known: Arc::clone(&writer.shared),
            events: Vec::new(),
            replaced_heads: Vec::new(),
            meter: Meter::new(u64::MAX),
        };
        Self {
            writer,
            work,
            membership: None,
            work_bytes: 0,
        }
    }

    /// Applies the command of the log entry at `at`. A rejected command is reported in the reply. Only a backend
    /// failure is an error, and the caller must then drop this round.
    pub fn apply(&mut self, at: Position, request: &RaftRequest) -> backend::Result<RaftReply> {
        self.skip(at);
        let is_limited = self.work.state.level >= level::WORK_LIMIT;
        self.work.meter = Meter::new(if is_limited {
            self.writer.work_max
        } else {
            u64::MAX
        });
        let reply = self.work.apply(at, request);
        self.work_bytes += self.work.meter.work();
        reply
    }

    /// Whether the round holds so much that it should be committed before the next entry. Where a round ends has no
    /// effect on the state.
    pub fn is_full(&self) -> bool {
        self.work_bytes >= ROUND_WORK_BYTES
    }

    /// Advances the applied position past an entry without a command.
    pub fn skip(&mut self, at: Position) {
        assert!(
            Some(at) > self.work.state.applied,
            "entry {at:?} was applied before"
        );
        self.work.state.applied = Some(at);
    }

    /// Applies a membership entry.
    pub fn set_membership(&mut self, at: Position, membership: Bytes) {
        self.skip(at);
        self.membership = Some(membership);
    }

    /// Writes all changes of the applied entries to the backend as one atomic batch, and makes them visible to readers.
    pub fn commit(self) -> backend::Result<Changes> {
        let Self {
            writer,
            work,
            membership,
            ..
        } = self;
        let mut changes = work.changes;
        changes.revision = work.state.revision;
        let head = Head {
            state: work.state,
            alarms: work.alarms,
            auth: work.auth,
        };
        writer.commit(work.view.batch, work.heads, head, membership)?;
        Ok(changes)
    }
}

impl Pending {
    fn apply(&mut self, at: Position, request: &RaftRequest) -> backend::Result<RaftReply> {
        let result = self.command(at, request);
        if matches!(result, Err(Error::TooMuchWork)) {
            self.undo();
        }
        let result = match result {
            Ok(result) => result,
            Err(Error::Backend(error)) => return Err(error),
            Err(refusal) => raft_reply::Result::Refusal(Refusal {
                code: refusal.code(),
                message: refusal.to_string(),
            }),
        };
        assert!(
            self.events.is_empty(),
            "a command left events without a revision"
        );
        Ok(RaftReply {
            revision: self.state.revision.get(),
            result: Some(result),
        })
    }

    fn command(
        &mut self,
        at: Position,
        request: &RaftRequest,
    ) -> Result<raft_reply::Result, Error> {
        use raft_reply::Result as R;
        if request.term != 0 && request.term != at.term {
            return Err(Error::TermPassed);
        }
        // Check the request's cluster level first, because while the cluster is below that level, not every member can
        // decode the command.
        if request.level > self.state.level {
            return Err(self.level_too_low(request.level));
        }
        let command = request.command.as_ref().ok_or(Error::UnknownCommand)?;
        if level::of(command) > self.state.level {
            return Err(self.level_too_low(level::of(command)));
        }
        if self.auth.is_enabled() {
            self.authorize(request, command)?;
        }
        match command {
            Command::Put(put) => self.put_command(put).map(R::Put),
            Command::DeleteRange(delete) => self.delete_command(delete).map(R::DeleteRange),
            Command::Txn(txn) => txn::write(self, txn).map(R::Txn),
            Command::Compact(compact) => self.compact(compact).map(R::Compact),
            Command::LeaseGrant(grant) => self.lease_grant(grant).map(R::LeaseGrant),
            Command::LeaseRevoke(revoke) => self.lease_revoke(revoke).map(R::LeaseRevoke),
            Command::LeaseCheckpoint(checkpoint) => {
                self.lease_checkpoint(checkpoint).map(R::LeaseCheckpoint)
            }
            Command::Alarm(alarm) => Ok(R::Alarm(self.alarm(alarm))),
            Command::ClusterLevel(level) => self.raise_level(level.level).map(R::Noop),
            Command::Auth(auth) => self.auth_command(auth).map(|()| R::Noop(Noop {})),
            Command::Noop(_) => Ok(R::Noop(Noop {})),
        }
    }

    fn level_too_low(&self, needed: u32) -> Error {
        Error::LevelTooLow {
            needed,
            level: self.state.level,
        }
    }

    /// Raises the cluster level to `wanted`, unless it is higher already. A level that this member does not support is
    /// a fatal error instead of a rejection, because the other members do apply it.
    fn raise_level(&mut self, wanted: u32) -> Result<Noop, Error> {
        if wanted > self.level_max {
            return Err(BackendError::corrupt(level::beyond(wanted, self.level_max)).into());
        }
        self.state.level = self.state.level.max(wanted);
        Ok(Noop {})
    }

    fn put_command(&mut self, request: &PutRequest) -> Result<PutResponse, Error> {
        check::put(request)?;
        if self.alarms.no_space() {
            return Err(Error::NoSpace);
        }
        self.check_put(request)?;
        let mut response = self.put(request)?;
        response.header = Some(self.finish());
        self.counters().put();
        Ok(response)
    }

    fn delete_command(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        check::delete_range(request)?;
        let mut response = self.delete_range(request)?;
        response.header = Some(self.finish());
        self.counters().delete();
        Ok(response)
    }

    /// Checks the preconditions of a put.
    pub(crate) fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        if (request.ignore_value || request.ignore_lease) && self.latest(&request.key)?.is_none() {
            return Err(Error::KeyNotFound);
        }
        let lease = LeaseId(request.lease);
        if lease.is_some() && lease_rows::get(&self.view, lease)?.is_none() {
            return Err(Error::LeaseNotFound);
        }
        Ok(())
    }

    /// The revision that the current command gets if it changes anything.
    pub(crate) fn next_revision(&self) -> Revision {
        self.state.revision.next()
    }

    /// The revision that reads within the command being applied see: the store's current revision, or the next one once
    /// the command has changed a key.
    pub(crate) fn visible_revision(&self) -> Revision {
        if self.events.is_empty() {
            self.state.revision
        } else {
            self.next_revision()
        }
    }

    /// The newest version of `key`, including changes by the current command. `None` if the key does not exist. The
    /// lookup is charged to the command, whichever cache serves it.
    pub(crate) fn latest(&self, key: &Bytes) -> backend::Result<Option<Live>> {
        let live = self.look_up(key)?;
        self.meter.visit(read::size(key, live.as_ref()));
        Ok(live)
    }

    fn look_up(&self, key: &Bytes) -> backend::Result<Option<Live>> {
        if let Some(head) = self.heads.get(key) {
            return Ok(head.live.clone());
        }
        if let Some(head) = self.known.heads.get(key, self.state.revision) {
            return Ok(head.live);
        }
        let mut looked_up = self.looked_up.borrow_mut();
        if let Some((_, live)) = looked_up.as_ref().filter(|(it, _)| it == key) {
            return Ok(live.clone());
        }
        let live = read::get(&self.view, key, self.next_revision())?;
        *looked_up = Some((key.clone(), live.clone()));
        Ok(live)
    }

    /// Puts a key as part of the current command.
    pub(crate) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Error> {
        let old = self.latest(&request.key)?;
        let revision = self.next_revision();
        let old_lease = old.as_ref().map_or(LeaseId::NONE, |old| old.lease);
        let new = Live {
            modified: revision,
            created: old.as_ref().map_or(revision, |old| old.created),
            version: old.as_ref().map_or(0, |old| old.version) + 1,
            lease: if request.ignore_lease {
                old_lease
            } else {
                LeaseId(request.lease)
            },
            value: match &old {
                Some(old) if request.ignore_value => old.value.clone(),
                _ => request.value.clone(),
            },
        };
        self.attach(&request.key, old_lease, new.lease);
        let record = Record::Value {
            created: new.created,
            version: new.version,
            lease: new.lease,
            value: new.value.clone(),
        };
        let prev_kv = old.map(|old| old.into_key_value(request.key.clone()));
        let response = PutResponse {
            header: None,
            prev_kv: if request.prev_kv {
                prev_kv.clone()
            } else {
                None
            },
        };
        let kv = new.into_key_value(request.key.clone());
        self.record(
            record,
            Event {
                r#type: EventType::Put as i32,
                kv: Some(kv),
                prev_kv,
            },
        );
        Ok(response)
    }

    /// Deletes the live keys of a range as part of the current command.
    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        let span = Span::new(&request.key, &request.range_end);
        let mut doomed = Vec::new();
        match &span {
            Span::Key(key) => doomed.extend(self.latest(key)?.map(|live| (key.clone(), live))),
            Span::Range { .. } => read::walk_metered(
                &self.view,
                &span,
                self.next_revision(),
                &self.meter,
                |cursor, modified| {
                    if let Some(live) = read::live(cursor, modified)? {
                        doomed.push((codec::user_key(&cursor.key_bytes())?, live));
                    }
                    Ok(std::ops::ControlFlow::Continue(()))
                },
            )?,
        }
        let mut response = DeleteRangeResponse {
            deleted: i64::try_from(doomed.len()).unwrap_or(i64::MAX),
            ..Default::default()
        };
        for (key, live) in doomed {
            let prev_kv = self.delete(key, live);
            if request.prev_kv {
                response.prev_kvs.push(prev_kv);
            }
        }
        Ok(response)
    }

    /// Deletes one live key and returns its previous key-value pair.
    fn delete(&mut self, key: Bytes, live: Live) -> KeyValue {
        self.attach(&key, live.lease, LeaseId::NONE);
        let prev_kv = live.into_key_value(key.clone());
        let kv = KeyValue {
            key,
            mod_revision: self.next_revision().get(),
            ..Default::default()
        };
        self.record(
            Record::Tombstone,
            Event {
                r#type: EventType::Delete as i32,
                kv: Some(kv),
                prev_kv: Some(prev_kv.clone()),
            },
        );
        prev_kv
    }

    fn attach(&mut self, key: &[u8], old: LeaseId, new: LeaseId) {
        if old == new {
            return;
        }
        if old.is_some() {
            self.view
                .batch
                .delete(Keyspace::Lease, codec::attachment_row(old, key));
        }
        if new.is_some() {
            self.view.batch.put(
                Keyspace::Lease,
                codec::attachment_row(new, key),
                Bytes::new(),
            );
        }
    }

    /// Writes a version and its history row, and queues the watch event.
    fn record(&mut self, record: Record, event: Event) {
        let revision = self.next_revision();
        let sub =
            u32::try_from(self.events.len()).expect("a command has far fewer than 2^32 changes");
        let kv = event.kv.as_ref().expect("both callers set the key");
        let row = codec::key_row(&kv.key, revision);
        assert!(
            self.view.batch.get(Keyspace::Key, &row).is_none(),
            "one command changed a key twice; the duplicate check let it through"
        );
        self.view.batch.put(Keyspace::Key, row, record.encode());
        let head = LatestVersion {
            modified: revision,
            live: Live::from_record(record, revision),
        };
        let replaced = self.heads.insert(kv.key.clone(), head);
        self.replaced_heads.push(replaced);
        self.view
            .batch
            .put(Keyspace::Rev, codec::rev_row(revision, sub), kv.key.clone());
        self.events.push(event);
    }

    /// Completes a command and returns its response header. If the command changed any key, the store's revision
    /// advances by one.
    pub(crate) fn finish(&mut self) -> ResponseHeader {
        if !self.events.is_empty() {
            self.state.revision = self.next_revision();
            let events = std::mem::take(&mut self.events);
            self.replaced_heads.clear();
            self.changes
                .events
                .push(RevisionEvents::new(self.state.revision, events));
        }
        self.header()
    }

    pub(crate) fn header(&self) -> ResponseHeader {
        ResponseHeader {
            revision: self.state.revision.get(),
            ..Default::default()
        }
    }

    fn compact(&mut self, request: &CompactionRequest) -> Result<CompactionResponse, Error> {
        let revision = Revision::new(request.revision);
        if revision <= self.state.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.state.revision {
            return Err(Error::FutureRevision);
        }
        self.state.compacted = revision;
        self.changes.compacted = Some(revision);
        Ok(CompactionResponse {
            header: Some(self.header()),
        })
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.known.counters
    }

    pub(crate) fn reader(&self) -> &dyn Read {
        &self.view
    }
}
