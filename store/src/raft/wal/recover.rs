//! Reads the WAL segments at startup.
//!
//! Invariant: only a torn write at the end of the last segment is tolerated; any other unreadable data stops the
//! member.
//!
//! Deleted segments may reappear individually after a power loss, so segments before a gap count as deleted if the
//! later ones are complete without them. The records of the last segment are rewritten before they count as durable:
//! after a failed fsync they may exist only in the page cache, and no later fsync would report that.

use std::io;

use bytes::Bytes;
use corten_proto::corten::store::v1 as pb;
use prost::Message;

use super::flusher::create_segment;
use super::record::{self, Kind, Parsed};
use super::state::{FORMAT, FORMAT_SCRAMBLED, Location, State, first_chain};
use super::torn_tail;
use super::{WalError, WalOptions, decode_entry, in_file, segment_path};
use crate::disk::DiskFile;
use crate::raft::codec;

/// The offset and the chained checksum after the last valid record of a WAL segment.
struct Tail {
    offset: usize,
    chain: u32,
    /// The segment was closed properly and has, or should have, a successor.
    ended: bool,
}

/// Rebuilds the WAL's in-memory state from the segment files, and opens the segment to which the next record is
/// written.
pub(super) fn recover(options: &WalOptions) -> Result<(State, Box<dyn DiskFile>), WalError> {
    let disk = options.disk.as_ref();
    let io_error = |source| WalError::Io {
        dir: options.dir.clone(),
        source,
    };
    let (deleted, mut segments) = last_run(list(options).map_err(io_error)?);
    let mut state = State::new(options);
    let mut tail = None;
    let count = segments.len();
    for (position, &segment) in segments.clone().iter().enumerate() {
        let last = position + 1 == count;
        let path = segment_path(&options.dir, segment);
        let named = |error| io_error(in_file(&path, &error));
        let data = Bytes::from(disk.read(&path).map_err(named)?);
        match read_segment(options, &mut state, segment, &data, position == 0)? {
            Some(end) if end.ended || last => {
                // The end offset is capped at the file's length, because the padding after the last record may not have
                // been written.
                let records = data.slice(..end.offset.min(data.len()));
                tail = Some((segment, records, end));
            }
            Some(end) => return Err(corrupt(options, segment, end.offset, "more records")),
            // A last segment without a head record was being created at the crash. Nothing in it was acknowledged.
            None if last => {
                disk.remove(&path).map_err(named)?;
                segments.pop();
            }
            None => return Err(corrupt(options, segment, 0, "a head record")),
        }
    }
    if state.has_hole() {
        return Err(corrupt(
            options,
            segments.first().copied().unwrap_or(0),
            0,
            "entries after the purge position",
        ));
    }
    for segment in deleted {
        let path = segment_path(&options.dir, segment);
        tracing::info!(path = %path.display(), "deleting a purged WAL segment that reappeared after a power loss");
        disk.remove(&path).map_err(io_error)?;
    }
    state.all_written();
    let next = match tail {
        Some((segment, records, end)) => {
            let file = reopen(options, segment, &records)
                .map_err(|error| io_error(in_file(&segment_path(&options.dir, segment), &error)))?;
            if !end.ended {
                state.resume_segment(segment, end.offset as u64, end.chain);
                return Ok((state, file));
            }
            segment + 1
        }
        None => 1,
    };
    state.begin_segment(next);
    let file = create_segment(options, next)
        .map_err(|error| io_error(in_file(&segment_path(&options.dir, next), &error)))?;
    Ok((state, file))
}

/// Bytes per write when the last segment is rewritten.
const REWRITE: usize = 1 << 20;

/// Reopens the last segment for appending. Rewrites its valid records and zeroes the rest, so that stale bytes are
/// never read as a record. The file keeps its allocated space, which a full disk could not provide again.
fn reopen(options: &WalOptions, segment: u64, records: &[u8]) -> io::Result<Box<dyn DiskFile>> {
    let file = options.disk.open(&segment_path(&options.dir, segment))?;
    for (number, part) in records.chunks(REWRITE).enumerate() {
        file.write_all_at(part, (number * REWRITE) as u64)?;
    }
    let end = records.len() as u64;
    let size = file.size()?;
    file.wipe(end, size)?;
    if size < options.segment_bytes {
        file.reserve(options.segment_bytes)?;
    }
    file.sync_all()?;
    options.disk.sync_dir(&options.dir)?;
    Ok(file)
}

/// Replays the records of one segment into `state`, and returns where they end. `None` if the segment's head record was
/// never completely written.
fn read_segment(
    options: &WalOptions,
    state: &mut State,
    segment: u64,
    data: &Bytes,
    oldest: bool,
) -> Result<Option<Tail>, WalError> {
    let bad = |offset: usize, what: &str| corrupt(options, segment, offset, what);
    let Some(parsed) = record::parse(data, 0, first_chain(segment)) else {
        // The segment's first record (its head) is unreadable. If it was damaged and not merely left unfinished by a
        // crash, that is an error: the segment may hold Raft votes, which would be lost if it were discarded as
        // unfinished.
        if torn_tail::is_damaged(data, 0, first_chain(segment)) {
            return Err(bad(0, "a head record that matches its checksum"));
        }
        return Ok(None);
    };
    let head = match parsed.kind {
        Kind::Head => {
            pb::SegmentHead::decode(parsed.payload).map_err(|_| bad(0, "a head message"))?
        }
        _ => return Err(bad(0, "a head record")),
    };
    if ![FORMAT, FORMAT_SCRAMBLED].contains(&head.format) {
        return Err(WalError::Format {
            file: segment_path(&options.dir, segment),
            format: head.format,
        });
    }
    if head.segment != segment {
        return Err(bad(0, "a head of this number"));
    }
    state.note_segment(segment, head.format);
    if oldest {
        state.vote = head.vote.as_ref().map(codec::vote);
        state.committed = head.committed.as_ref().map(codec::log_id);
        state.purged = head.purged.as_ref().map(codec::log_id);
        state.start_after(head.last.as_ref().map(codec::log_id));
    }
    let mut tail = Tail {
        offset: parsed.end,
        chain: parsed.crc,
        ended: false,
    };
    while let Some(parsed) = record::parse(data, tail.offset, tail.chain) {
        let end = parsed.end;
        let crc = parsed.crc;
        let location = Location {
            segment,
            offset: tail.offset as u64,
            len: u32::try_from(end - tail.offset).expect("records are bounded far below 4 GiB"),
            chain: tail.chain,
        };
        if parsed.kind == Kind::End {
            tail.ended = true;
            tail.offset = end;
            break;
        }
        replay(state, parsed, location).map_err(|what| bad(tail.offset, &what))?;
        tail.offset = end;
        tail.chain = crc;
    }
    // A damaged record is an error. Dropping a record that was once complete would lose what this member had
    // acknowledged.
    if !tail.ended && torn_tail::is_damaged(data, tail.offset, tail.chain) {
        return Err(bad(tail.offset, "a record that matches its checksum"));
    }
    Ok(Some(tail))
}

fn replay(state: &mut State, parsed: Parsed, location: Location) -> Result<(), String> {
    let log_id = |payload: Bytes| {
        pb::LogId::decode(payload)
            .map(|id| codec::log_id(&id))
            .map_err(|error| error.to_string())
    };
    match parsed.kind {
        Kind::Entry | Kind::ScrambledEntry => {
            // The payload is copied, so that a cached entry does not keep the whole file's buffer alive.
            let payload = Bytes::copy_from_slice(&parsed.payload);
            let entry = decode_entry(payload).map_err(|error| error.to_string())?;
            if entry.log_id.index != state.next_index() {
                return Err(format!(
                    "entry {} but found {}",
                    state.next_index(),
                    entry.log_id.index
                ));
            }
            state.push(entry, location);
            state.all_written();
        }
        Kind::Vote => {
            let vote = pb::Vote::decode(parsed.payload).map_err(|error| error.to_string())?;
            state.vote = Some(codec::vote(&vote));
        }
        Kind::Committed => state.committed = Some(log_id(parsed.payload)?),
        Kind::Truncate => {
            let last = pb::Matched::decode(parsed.payload).map_err(|error| error.to_string())?;
            state.forget_after(last.log_id.map(|id| id.index));
        }
        Kind::Purge => state.forget_upto(log_id(parsed.payload)?),
        Kind::Head | Kind::End => return Err("no head or end inside a file".to_owned()),
    }
    Ok(())
}

fn list(options: &WalOptions) -> io::Result<Vec<u64>> {
    let names = options.disk.list(&options.dir)?;
    let number = |name: &String| u64::from_str_radix(name.strip_suffix(".wal")?, 16).ok();
    let mut segments: Vec<u64> = names.iter().filter_map(number).collect();
    segments.sort_unstable();
    Ok(segments)
}

/// Splits sorted segment numbers at their last gap. Returns the numbers before the gap, and the consecutive numbers
/// after it.
fn last_run(mut segments: Vec<u64>) -> (Vec<u64>, Vec<u64>) {
    let gap = segments.windows(2).rposition(|two| two[0] + 1 != two[1]);
    let run = segments.split_off(gap.map_or(0, |at| at + 1));
    (segments, run)
}

fn corrupt(options: &WalOptions, segment: u64, offset: usize, what: &str) -> WalError {
    WalError::Corrupt {
        file: segment_path(&options.dir, segment),
        offset: offset as u64,
        what: format!("expected {what}"),
    }
}
