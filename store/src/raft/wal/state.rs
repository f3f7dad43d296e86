//! The in-memory state of the store's write-ahead log: the index of entries, the cache of recent entries, and the bytes
//! not yet written.
//!
//! This module does no I/O. Invariant: file positions are assigned here, in order, so each write of the flusher
//! continues where its previous write ended.

mod cache;

use std::collections::{BTreeMap, VecDeque};
use std::io;

use bytes::{Bytes, BytesMut};
use corten_proto::corten::store::v1 as pb;
use openraft::EntryPayload;
use prost::Message;

use super::record::{self, Kind};
use super::{Done, WalOptions};
use crate::raft::codec;
use crate::raft::types::{Entry, LogId, Vote};
use cache::entry_bytes;

/// The format version of WAL segments that every release can read. A segment with an unknown version is refused.
pub(super) const FORMAT: u32 = 1;
/// The format version of WAL segments whose entries are scrambled. Release 0.2 cannot read them.
pub(super) const FORMAT_SCRAMBLED: u32 = 2;
/// The bytes that are kept free in a WAL segment for its closing `End` record.
const END_LEN: u64 = 16;

/// The position of an entry's record in the WAL segments, and the checksum of the previous record, which is needed to
/// verify it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Location {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) len: u32,
    pub(super) chain: u32,
}

struct Slot {
    location: Location,
    log_id: LogId,
    entry: Option<Entry>,
    bytes: usize,
    has_command: bool,
}

/// A log entry that was looked up: either the cached entry, or the location from which to read it.
pub(super) enum Fetched {
    Cached(Entry),
    OnDisk(Location),
}

/// An operation that is queued for the WAL's flusher thread, which executes the operations in order.
pub(super) enum Op {
    Write {
        offset: u64,
        data: Bytes,
    },
    /// Frees the preallocated space after the offset `end`, where the current segment ends early.
    Shorten {
        end: u64,
    },
    /// Syncs the current segment, which is complete, and creates this segment as the next.
    Rotate {
        segment: u64,
    },
    /// Calls this callback once all earlier operations are durable.
    Done(Done),
    /// Deletes these purged segments once all earlier operations are durable.
    Delete(Vec<u64>),
}

/// The queued operations that the WAL's flusher thread takes at once. `mark` says how far the log reaches on disk once
/// they are written, and the flusher reports it back then.
pub(super) struct Batch {
    pub(super) ops: Vec<Op>,
    pub(super) mark: Mark,
}

/// The log index up to which a batch of WAL writes reaches. The mark is ignored if entries were truncated after the
/// batch was taken.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    next: u64,
    generation: u64,
}

impl Mark {
    /// Index of the last entry that is on disk once the batch is written.
    pub(super) fn last(self) -> Option<u64> {
        self.next.checked_sub(1)
    }
}

pub(super) struct State {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    committed_dirty: bool,
    slots: VecDeque<Slot>,
    /// The log index of the first element of `slots`. If `slots` is empty, the index of the next entry to be appended.
    first: u64,
    cached_bytes: usize,
    /// How many bytes of entries may stay cached once they are written.
    cache_bytes_max: usize,
    /// The lowest log index that is still cached in memory.
    cached_from: u64,
    /// The entries below this log index have been written to the segment files, and may be evicted from the cache.
    written: u64,
    generation: u64,
    /// Highest entry index ever written to each segment.
    segments: BTreeMap<u64, Option<u64>>,
    segment: u64,
    /// The format of the current segment.
    format: u32,
    /// The lowest format that new segments get. The format never falls.
    pub(super) next_format: u32,
    offset: u64,
    chain: u32,
    ops: Vec<Op>,
    buffer: BytesMut,
    buffer_offset: u64,
    ops_bytes: usize,
    closed: bool,
    failed: Option<String>,
    segment_bytes: u64,
    /// Whether purges are deferred, because a `PurgeGuard` exists.
    held: bool,
    put_off: Option<LogId>,
}

/// The value with which the chain of record checksums starts in the WAL segment with this number.
pub(super) fn first_chain(segment: u64) -> u32 {
    crc32c::crc32c(&segment.to_le_bytes())
}

impl State {
    /// Creates the state of an empty log. A segment must be begun or resumed before anything is written.
    pub(super) fn new(options: &WalOptions) -> State {
        State {
            vote: None,
            committed: None,
            purged: None,
            committed_dirty: false,
            slots: VecDeque::new(),
            first: 0,
            cached_bytes: 0,
            cache_bytes_max: options.cache_bytes,
            cached_from: 0,
            written: 0,
            generation: 0,
            segments: BTreeMap::new(),
            segment: 0,
            format: FORMAT,
            next_format: FORMAT,
            offset: 0,
            chain: 0,
            ops: Vec::new(),
            buffer: BytesMut::new(),
            buffer_offset: 0,
            ops_bytes: 0,
            closed: false,
            failed: None,
            segment_bytes: options.segment_bytes,
            held: false,
            put_off: None,
        }
    }

    pub(super) fn check(&self) -> io::Result<()> {
        if let Some(why) = &self.failed {
            return Err(io::Error::other(format!(
                "the log failed earlier and must be reopened: {why}"
            )));
        }
        if self.closed {
            Err(io::Error::other("the log is closed"))
        } else {
            Ok(())
        }
    }

    /// The number of the segment that new records are written to.
    pub(super) fn segment(&self) -> u64 {
        self.segment
    }

    pub(super) fn next_index(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.log_id).or(self.purged)
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.ops_bytes + self.buffer.len()
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        (self.segments.len() as u64).saturating_sub(1) * self.segment_bytes + self.offset
    }

    /// The bytes that are left in the current segment.
    pub(super) fn segment_room(&self) -> u64 {
        self.segment_bytes.saturating_sub(self.offset)
    }

    pub(super) fn append(&mut self, entry: Entry, options: &WalOptions) -> io::Result<()> {
        if entry.log_id.index != self.next_index() {
            let got = entry.log_id.index;
            let expected = self.next_index();
            return Err(io::Error::other(format!(
                "append of entry {got} where {expected} is next"
            )));
        }
        let message = codec::entry_to_pb(&entry);
        self.make_room(message.encoded_len(), options);
        let kind = match self.format {
            FORMAT => Kind::Entry,
            _ => Kind::ScrambledEntry,
        };
        let location = self.put_record(kind, &message);
        self.push(entry, location);
        Ok(())
    }

    /// Adds an entry to the in-memory index and the cache. `location` is the position that its record was given in a
    /// segment.
    pub(super) fn push(&mut self, entry: Entry, location: Location) {
        if self.slots.is_empty() {
            self.cached_from = self.cached_from.max(self.first);
        }
        let bytes = entry_bytes(&entry);
        self.cached_bytes += bytes;
        let highest = self.segments.entry(location.segment).or_default();
        *highest = (*highest).max(Some(entry.log_id.index));
        self.slots.push_back(Slot {
            location,
            log_id: entry.log_id,
            has_command: matches!(entry.payload, EntryPayload::Normal(_)),
            entry: Some(entry),
            bytes,
        });
        self.evict();
    }

    pub(super) fn save_vote(&mut self, vote: Vote, options: &WalOptions) {
        self.vote = Some(vote);
        self.put(Kind::Vote, &codec::vote_to_pb(&vote), options);
    }

    pub(super) fn save_committed(&mut self, committed: Option<LogId>) {
        self.committed = committed;
        self.committed_dirty = true;
    }

    pub(super) fn truncate_after(&mut self, last: Option<LogId>, options: &WalOptions) {
        self.forget_after(last.map(|id| id.index));
        // The log id is wrapped in `Matched`, because a bare log id of zeros encodes to nothing and would read back as
        // a truncation of all entries.
        let message = pb::Matched {
            log_id: last.as_ref().map(codec::log_id_to_pb),
        };
        self.put(Kind::Truncate, &message, options);
    }

    /// Drops entries from memory whose index is above `last`.
    pub(super) fn forget_after(&mut self, last: Option<u64>) {
        let next = last.map_or(0, |index| index + 1);
        while self.next_index() > next {
            let Some(slot) = self.slots.pop_back() else {
                self.first = next;
                break;
            };
            self.uncache(&slot);
        }
        self.generation += 1;
        self.written = self.written.min(next);
        self.cached_from = self.cached_from.min(next);
    }

    pub(super) fn purge(&mut self, upto: LogId, options: &WalOptions) {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        self.forget_upto(upto);
        self.put(Kind::Purge, &codec::log_id_to_pb(&upto), options);
        let current = self.segment;
        let mut dead = Vec::new();
        while let Some((&segment, &highest)) = self.segments.first_key_value() {
            if segment == current || highest.is_some_and(|index| index > upto.index) {
                break;
            }
            self.segments.remove(&segment);
            dead.push(segment);
        }
        if !dead.is_empty() {
            self.seal();
            self.ops.push(Op::Delete(dead));
        }
    }

    /// Starts deferring purges.
    pub(super) fn hold(&mut self) {
        self.held = true;
    }

    /// Stops deferring purges. Returns the deferred purge, if any.
    pub(super) fn release_hold(&mut self) -> Option<LogId> {
        self.held = false;
        self.put_off.take()
    }

    /// Defers the purge up to `upto` if purges are on hold, and returns whether it was deferred. A purge beyond the
    /// last entry is never deferred, because the next append would leave a gap.
    pub(super) fn defers_purge(&mut self, upto: LogId) -> bool {
        let wait = self.held && upto.index < self.next_index();
        if wait {
            self.put_off = Some(upto);
        }
        wait
    }

    /// Drops entries from memory whose index is at most `upto`.
    pub(super) fn forget_upto(&mut self, upto: LogId) {
        while self.first <= upto.index {
            let Some(slot) = self.slots.pop_front() else {
                self.first = upto.index + 1;
                break;
            };
            self.first += 1;
            self.uncache(&slot);
        }
        self.purged = Some(upto);
        self.cached_from = self.cached_from.max(self.first);
        self.written = self.written.max(self.first);
    }

    pub(super) fn sync(&mut self, done: Done) {
        self.seal();
        self.ops.push(Op::Done(done));
    }

    /// Whether there is something to write.
    pub(super) fn has_work(&self) -> bool {
        let last_words = self.closed && self.committed_dirty;
        !self.ops.is_empty() || !self.buffer.is_empty() || last_words
    }

    /// Takes all queued operations as one batch for the flusher. `None` if there is nothing to write.
    pub(super) fn take(&mut self, options: &WalOptions) -> Option<Batch> {
        if !self.has_work() {
            return None;
        }
        if std::mem::take(&mut self.committed_dirty)
            && let Some(committed) = self.committed
        {
            self.put(Kind::Committed, &codec::log_id_to_pb(&committed), options);
        }
        self.seal();
        self.ops_bytes = 0;
        let mark = Mark {
            next: self.next_index(),
            generation: self.generation,
        };
        Some(Batch {
            ops: std::mem::take(&mut self.ops),
            mark,
        })
    }

    /// Records that the batch with this mark has been written to the files, so that its entries can be evicted from the
    /// cache.
    pub(super) fn written(&mut self, mark: Mark) {
        if mark.generation == self.generation {
            self.written = self.written.max(mark.next);
        }
        self.evict();
    }

    /// Marks all entries as written, after recovery.
    pub(super) fn all_written(&mut self) {
        self.written = self.next_index();
    }

    pub(super) fn fail(&mut self, why: String) {
        self.failed = Some(why);
    }

    pub(super) fn close(&mut self) {
        self.closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Starts the segment with this number, and puts its head record into the write buffer.
    pub(super) fn begin_segment(&mut self, segment: u64) {
        self.seal();
        self.segment = segment;
        self.format = self.format.max(self.next_format);
        self.offset = 0;
        self.buffer_offset = 0;
        self.chain = first_chain(segment);
        self.segments.insert(segment, None);
        let head = pb::SegmentHead {
            format: self.format,
            segment,
            vote: self.vote.as_ref().map(codec::vote_to_pb),
            committed: self.committed.as_ref().map(codec::log_id_to_pb),
            purged: self.purged.as_ref().map(codec::log_id_to_pb),
            last: self.last().as_ref().map(codec::log_id_to_pb),
        };
        self.put_record(Kind::Head, &head);
    }

    /// Continues an existing segment after its last good record.
    pub(super) fn resume_segment(&mut self, segment: u64, offset: u64, chain: u32) {
        self.segment = segment;
        self.offset = offset;
        self.buffer_offset = offset;
        self.chain = chain;
    }

    /// Registers a segment that recovery found on disk, before its entries are replayed.
    pub(super) fn note_segment(&mut self, segment: u64, format: u32) {
        self.format = format;
        self.segments.entry(segment).or_default();
    }

    /// Sets the index of the first expected entry during recovery. `last` is the preceding entry, as named in the head
    /// record of the oldest segment.
    pub(super) fn start_after(&mut self, last: Option<LogId>) {
        self.first = last.map_or(0, |id| id.index + 1);
    }

    /// Whether entries between the purge position and the first entry are missing.
    pub(super) fn has_hole(&self) -> bool {
        self.first != self.purged.map_or(0, |id| id.index + 1)
    }

    fn put(&mut self, kind: Kind, message: &impl Message, options: &WalOptions) {
        self.make_room(message.encoded_len(), options);
        self.put_record(kind, message);
    }

    fn put_record(&mut self, kind: Kind, message: &impl Message) -> Location {
        let len = message.encoded_len();
        let offset = self.offset;
        let chain = self.chain;
        let padded = record::put(&mut self.buffer, &mut self.chain, kind, len, |out| {
            message.encode(out).expect("a BytesMut grows as needed");
        });
        self.offset += padded as u64;
        Location {
            segment: self.segment,
            offset,
            len: u32::try_from(padded).expect("records are bounded far below 4 GiB"),
            chain,
        }
    }

    /// Begins the next segment if the current one has no room for a message of `message_len` bytes, or has an old format.
    fn make_room(&mut self, message_len: usize, options: &WalOptions) {
        // A segment without entries is never full, so a record that is larger than a segment gets a segment to itself.
        let only_head = self.segments.get(&self.segment).is_none_or(Option::is_none);
        let padded = record::padded_len_max(message_len) as u64;
        let is_full = self.offset + padded + END_LEN > options.segment_bytes && !only_head;
        // A new format waits for the spare segment, because without that the disk may be full.
        let has_spare = || options.spare.as_ref().is_none_or(|spare| spare.bytes() > 0);
        let ends_early = self.format < self.next_format && has_spare();
        if !is_full && !ends_early {
            return;
        }
        self.put_record(Kind::End, &());
        if !is_full {
            self.ops.push(Op::Shorten { end: self.offset });
        }
        let next = self.segment + 1;
        self.seal();
        self.ops.push(Op::Rotate { segment: next });
        self.begin_segment(next);
    }

    /// Queues the buffered bytes as a write operation, so that later operations are ordered after those bytes.
    fn seal(&mut self) {
        if self.buffer.is_empty() {
            return;
        }
        let data = self.buffer.split().freeze();
        self.ops_bytes += data.len();
        let offset = self.buffer_offset;
        self.buffer_offset += data.len() as u64;
        self.ops.push(Op::Write { offset, data });
    }
}
