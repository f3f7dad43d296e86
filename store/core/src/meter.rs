//! Measures what a request reads, so that no request can take unlimited time or memory.
//!
//! *Work* is the size of the keys and values that a request visits. Its limit is the same on all members. *Room* is the
//! memory that one member has for the result of a read, and plays no part when a log entry is applied.
//!
//! Invariant: work counts only live keys, and not the old versions that some members have yet to compact. So all members
//! refuse the same log entries.

use std::cell::Cell;

use crate::error::Error;

/// The bytes of keys and values that one transaction, deletion of a range or revocation of a lease may read or delete
/// in the store.
///
/// Beyond this limit, the request fails with `request is too large`, and an expired lease loses its keys in several steps.
///
/// Each key counts 512 bytes more than its size, and each range of keys 1 MiB. Members must agree on these numbers, so
/// changing one needs a new cluster level.
pub(crate) const WORK_BYTES_MAX: u64 = 256 << 20;
/// What a visited key costs apart from its size, which is about the memory that its deletion takes.
const KEY_BYTES: u64 = 512;
/// What a scan of a key range costs apart from its live keys. It may have to step over many deleted keys, so this cost
/// limits the number of scans.
const SCAN_BYTES: u64 = 1 << 20;
/// The memory that a key in a response takes apart from its size.
const RESULT_KEY_BYTES: usize = 128;

/// A function that is asked before the result of a read grows by some bytes, and returns whether it may.
pub type Room<'a> = &'a dyn Fn(usize) -> bool;

/// The work that one request has done, and its limits.
pub(crate) struct Meter<'a> {
    work: Cell<u64>,
    work_max: u64,
    room: Room<'a>,
}

impl Meter<'static> {
    /// A meter that limits only the work.
    pub(crate) fn new(work_max: u64) -> Self {
        Meter::with_room(work_max, &|_| true)
    }
}

impl<'a> Meter<'a> {
    pub(crate) fn with_room(work_max: u64, room: Room<'a>) -> Self {
        Self {
            work: Cell::new(0),
            work_max,
            room,
        }
    }

    /// The work so far, in bytes.
    pub(crate) fn work(&self) -> u64 {
        self.work.get()
    }

    /// Charges the visit of a key whose name and value have `bytes` together.
    pub(crate) fn visit(&self, bytes: usize) {
        self.work.update(|work| work + KEY_BYTES + bytes as u64);
    }

    /// Charges the start of a scan.
    pub(crate) fn scan(&self) {
        self.work.update(|work| work + SCAN_BYTES);
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.work.get() > self.work_max
    }

    /// Fails if the work so far exceeds the limit.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.is_exceeded() {
            return Err(Error::TooMuchWork);
        }
        Ok(())
    }

    /// Asks for the memory to return a key whose name and value have `bytes` together.
    pub(crate) fn may_keep(&self, bytes: usize) -> bool {
        (self.room)(RESULT_KEY_BYTES + bytes)
    }
}
