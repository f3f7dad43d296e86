//! The state machine: applies log entries to the store in batches, on one thread. `state_machine` adapts it to
//! openraft.
//!
//! Invariant: the applied position and the membership are written in the same batch as the rows. Replies are sent after
//! the batch is visible and its events are published to the watches.
//!
//! If the tables turn out to be damaged, further entries are skipped, and replayed from the log onto the replacement
//! tables (`recovery::repair::online`).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use corten_base::clock::{Clock as _, SystemClock};
use corten_proto::corten::store::v1 as pb;
use corten_store_core::backend::BackendError;
use corten_store_core::{Changes, Position, Writer};
use openraft::EntryPayload;
use openraft::storage::EntryResponder;
use prost::Message;

use super::applied::AppliedIndex;
use super::codec;
use super::snapshot::SnapshotDir;
use super::tables::Tables;
use super::types::{Applied, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::disk::space::is_full;
use crate::metrics::Metrics;
use crate::raft::mark;
use corten_store_services::replica::Engine;

/// The state machine of a store member. It applies committed Raft log entries, and is the only writer of the member's
/// state.
pub(crate) struct Machine {
    tables: Arc<dyn Tables>,
    writer: Writer,
    engine: Engine,
    applied: AppliedIndex,
    membership: StoredMembership,
    /// The directory in which checkpoints are created, to be sent to other members as snapshots.
    outgoing: PathBuf,
    metrics: Metrics,
    /// The last log entry that was skipped because the tables are damaged. `None` while entries are applied normally.
    halted: Option<LogId>,
    /// The position and membership with which the tables were opened. At least this state is on the disk.
    opened_at: SnapshotMeta,
}

/// Entries from openraft, each with its responder.
type Entries = [EntryResponder<TypeConfig>];

/// The result of applying a batch.
struct Applying {
    replies: Vec<Applied>,
    membership: Option<StoredMembership>,
    changes: Changes,
}

impl Machine {
    pub(crate) fn new(
        tables: Arc<dyn Tables>,
        writer: Writer,
        engine: Engine,
        applied: AppliedIndex,
        outgoing: PathBuf,
        metrics: Metrics,
    ) -> io::Result<Self> {
        let membership = read_membership(&writer)?;
        applied.set_membership(membership.clone());
        if let Some(position) = writer.applied() {
            applied.advance(position.index);
        }
        let mut machine = Self {
            tables,
            writer,
            engine,
            applied,
            membership,
            outgoing,
            metrics,
            halted: None,
            opened_at: SnapshotMeta::default(),
        };
        machine.opened_at = machine.meta();
        Ok(machine)
    }

    /// The last applied log id and the membership at that point, as openraft's snapshot metadata.
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.position(),
            last_membership: self.membership.clone(),
        }
    }

    fn set_membership(&mut self, membership: StoredMembership) {
        self.applied.set_membership(membership.clone());
        self.membership = membership;
    }

    /// The last entry received from openraft, applied or skipped.
    fn position(&self) -> Option<LogId> {
        self.halted.or_else(|| {
            let at = self.writer.applied()?;
            Some(LogId::new_term_index(at.term, at.index))
        })
    }

    /// Whether log entries are being skipped because the tables are damaged.
    pub(crate) fn is_halted(&self) -> bool {
        self.halted.is_some()
    }

    /// Applies entries that follow the applied position, in as few batches as their work allows.
    pub(crate) fn apply(&mut self, mut entries: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        while !entries.is_empty() {
            self.apply_batch(&mut entries)?;
        }
        Ok(())
    }

    /// Takes one batch from the front of `entries`, and applies it.
    fn apply_batch(&mut self, entries: &mut Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        if self.halted.is_some() {
            self.skip_entries(entries);
            return Ok(());
        }
        let began = SystemClock.now();
        let done = match self.write(entries) {
            Ok(done) => done,
            Err(why) if mark::of_io(&why).is_some() => {
                tracing::error!(%why, "the tables are damaged; no longer applying entries");
                self.applied.halt();
                self.skip_entries(entries);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        if let Some(membership) = done.membership {
            self.set_membership(membership);
        }
        self.engine.publish(done.changes);
        let count = done.replies.len();
        let last = entries[count - 1].0.log_id;
        // The batch's times are recorded before the waiters wake, because on a follower the waiters look those times up
        // at once.
        self.metrics.write_latency.applied(last.index, began);
        self.applied.advance(last.index);
        for ((_, responder), reply) in entries.drain(..count).zip(done.replies) {
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    /// Writes the first of `entries`, and those after it until the batch is full.
    fn write(&mut self, entries: &Entries) -> io::Result<Applying> {
        let mut replies = Vec::with_capacity(entries.len());
        let mut membership = None;
        let mut round = self.writer.begin();
        for (entry, _) in entries {
            let at = Position {
                term: entry.log_id.leader_id.term,
                index: entry.log_id.index,
            };
            replies.push(match &entry.payload {
                EntryPayload::Blank => {
                    round.skip(at);
                    None
                }
                EntryPayload::Normal(command) => {
                    // An entry whose command does not decode means that the log is corrupt. That is an error, because
                    // skipping the entry could lose a write that was acknowledged to a client.
                    let request = pb::RaftRequest::decode(command.0.clone());
                    let request = request.map_err(io::Error::other)?;
                    Some(round.apply(at, &request).map_err(backend)?)
                }
                EntryPayload::Membership(value) => {
                    let stored = StoredMembership::new(Some(entry.log_id), value.clone());
                    let row = codec::stored_membership_to_pb(&stored).encode_to_vec();
                    round.set_membership(at, Bytes::from(row));
                    membership = Some(stored);
                    None
                }
            });
            if round.is_full() {
                break;
            }
        }
        let began = SystemClock.now();
        let changes = round.commit().map_err(backend)?;
        let took = SystemClock.now().saturating_duration_since(began);
        self.metrics.backend_commit.observe(took.as_secs_f64());
        Ok(Applying {
            replies,
            membership,
            changes,
        })
    }

    /// Skips log entries while the tables are damaged. The entries remain in the log, and their proposers get an
    /// unknown outcome.
    fn skip_entries(&mut self, entries: &mut Vec<EntryResponder<TypeConfig>>) {
        for (entry, responder) in entries.drain(..) {
            self.halted = Some(entry.log_id);
            if let EntryPayload::Membership(value) = entry.payload {
                self.set_membership(StoredMembership::new(Some(entry.log_id), value));
            }
            if let Some(responder) = responder {
                responder.send(None);
            }
        }
    }

    fn resume(&mut self) {
        self.halted = None;
        self.applied.resume();
    }

    /// A checkpoint of the current state; `None` before anything was applied.
    pub(crate) fn checkpoint(&mut self) -> io::Result<Option<(SnapshotMeta, SnapshotDir)>> {
        let meta = self.meta();
        if meta.last_log_id.is_none() {
            return Ok(None);
        }
        let dir = SnapshotDir::fresh(&self.outgoing)?;
        match self.tables.checkpoint(&dir) {
            // If the checkpoint fails because the tables are damaged, the error is only logged, and sending this
            // snapshot fails later. Returning the error here would stop a member that can still be repaired.
            Err(error) if mark::of(&error).is_some() => {
                tracing::error!(%error, "cannot create a snapshot")
            }
            // openraft asks for a snapshot when it starts, and may purge the log up to that snapshot's position. So on a
            // full disk it gets a position that is known to be durable.
            Err(error) if is_full(&error) => {
                tracing::warn!(%error, "cannot create a snapshot on a full disk");
                return Ok(Some((self.opened_at.clone(), SnapshotDir::placeholder())));
            }
            made => made.map_err(backend)?,
        }
        Ok(Some((meta, dir)))
    }

    /// Replaces this member's damaged or diverged tables. `make` gets the current log position, and must return a
    /// directory with new tables at exactly that position. The old tables are moved to `aside`.
    pub(crate) fn replace(
        &mut self,
        aside: PathBuf,
        make: impl FnOnce(LogId) -> io::Result<SnapshotDir>,
    ) -> io::Result<()> {
        let at = self
            .position()
            .ok_or_else(|| io::Error::other("nothing was applied yet"))?;
        let dir = make(at)?;
        self.tables.replace(&dir, aside).map_err(backend)?;
        self.writer.reload().map_err(backend)?;
        self.resume();
        // `make` has already checked that the new tables are at the same log position. At any other position the next
        // entry would not be contiguous.
        assert_eq!(self.position(), Some(at), "the new tables stand elsewhere");
        self.set_membership(read_membership(&self.writer)?);
        self.engine.reset().map_err(backend)?;
        self.applied.advance(at.index);
        Ok(())
    }

    /// Replaces the state by a received snapshot.
    pub(crate) fn install(&mut self, meta: &SnapshotMeta, dir: &SnapshotDir) -> io::Result<()> {
        self.tables.install(dir).map_err(backend)?;
        self.writer.reload().map_err(backend)?;
        self.resume();
        if self.position() != meta.last_log_id {
            let got = self.position();
            let said = meta.last_log_id;
            return Err(io::Error::other(format!(
                "snapshot of {said:?} holds the state of {got:?}"
            )));
        }
        self.set_membership(read_membership(&self.writer)?);
        self.engine.reset().map_err(backend)?;
        if let Some(id) = meta.last_log_id {
            self.applied.advance(id.index);
        }
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.applied.close();
        // The flush is not needed for safety, since the log has every entry. It only saves the next start a replay.
        if let Err(error) = self.tables.flush() {
            tracing::warn!(%error, "cannot flush the state at shutdown");
        }
        // Readers may still hold the engine, so the tables are closed explicitly to free their files for the next
        // member that opens them.
        self.tables.close();
    }
}

fn read_membership(writer: &Writer) -> io::Result<StoredMembership> {
    match writer.membership() {
        None => Ok(StoredMembership::default()),
        Some(row) => {
            let message = pb::StoredMembership::decode(row.clone()).map_err(io::Error::other)?;
            codec::stored_membership(&message).map_err(io::Error::other)
        }
    }
}

fn backend(error: BackendError) -> io::Error {
    io::Error::other(error)
}
