//! Read access to the store, through any number of cheap handles beside the single writer. For a linearizable read, the
//! server layer first waits for its Raft read barrier.
//!
//! Invariant: every read sees exactly one revision.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering},
};

use bytes::Bytes;
use corten_proto::etcd::etcdserverpb::{
    AlarmMember, AlarmType, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use parking_lot::RwLock;

use crate::{
    auth::{Auth, Caller},
    backend::{self, Backend, BackendError, Batch, Keyspace, Read, Size},
    codec,
    compaction::Compaction,
    error::Error,
    hash::{self, KvHash},
    head_cache::{HeadCache, LatestVersion},
    history,
    ids::{LeaseId, Revision},
    lease_rows::{self, LeaseRecord},
    meter::{Meter, Room, WORK_BYTES_MAX},
    operations::{Counters, Operations},
    page_counts::PageCounts,
    range,
    span::Span,
    state::State,
    txn,
    writer::{Alarms, Writer},
};

/// The tunable sizes of the store's state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreOptions {
    /// The size in bytes of the cache that holds the newest versions of recently written keys.
    pub head_cache_bytes: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            head_cache_bytes: 32 << 20,
        }
    }
}

/// A handle for reading the store's state. Clones share that state.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) backend: Arc<dyn Backend>,
    counts: PageCounts,
    pub(crate) counters: Counters,
    pub(crate) heads: HeadCache,
    /// The bytes of rows that were written to the backend since this process started.
    written: AtomicU64,
    no_space: AtomicBool,
    /// Whether any member has the CORRUPT alarm.
    corrupt: AtomicBool,
    revision: AtomicI64,
    compacted: AtomicI64,
    level: AtomicU32,
    /// Whether auth is enabled; every request checks this.
    auth_enabled: AtomicBool,
    auth: RwLock<Arc<Auth>>,
}

impl Shared {
    /// Writes a batch and counts its bytes.
    pub(crate) fn write(&self, batch: Batch) -> backend::Result<()> {
        let bytes = batch.bytes();
        self.backend.write(batch)?;
        self.written.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Makes a committed state visible to readers. The compacted revision is stored before the current revision,
    /// because readers load them in the opposite order.
    pub(crate) fn publish(&self, state: &State, alarms: &Alarms) {
        self.no_space.store(alarms.no_space(), Ordering::Release);
        self.corrupt.store(alarms.corrupt(), Ordering::Release);
        self.compacted
            .store(state.compacted.get(), Ordering::Release);
        self.revision.store(state.revision.get(), Ordering::Release);
        self.level.store(state.level, Ordering::Release);
    }

    /// Makes changed users and roles visible.
    pub(crate) fn publish_auth(&self, auth: &Arc<Auth>) {
        *self.auth.write() = Arc::clone(auth);
        self.auth_enabled
            .store(auth.is_enabled(), Ordering::Release);
    }
}

impl Store {
    /// Calls `open_with` with the default options.
    pub fn open(backend: Arc<dyn Backend>) -> backend::Result<(Self, Writer)> {
        Self::open_with(backend, StoreOptions::default())
    }

    /// Opens the store on `backend`, and returns a read handle and the only writer. It scans no keys, so the time does
    /// not depend on their number.
    pub fn open_with(
        backend: Arc<dyn Backend>,
        options: StoreOptions,
    ) -> backend::Result<(Self, Writer)> {
        let state = State::load(backend.as_ref())?;
        let shared = Arc::new(Shared {
            backend,
            counts: PageCounts::default(),
            counters: Counters::default(),
            heads: HeadCache::new(options.head_cache_bytes),
            written: AtomicU64::new(0),
            no_space: AtomicBool::new(false),
            corrupt: AtomicBool::new(false),
            revision: AtomicI64::new(state.revision.get()),
            compacted: AtomicI64::new(state.compacted.get()),
            level: AtomicU32::new(state.level),
            auth_enabled: AtomicBool::new(false),
            auth: RwLock::default(),
        });
        let writer = Writer::load(Arc::clone(&shared))?;
        shared.publish(&writer.state, &writer.alarms);
        shared.publish_auth(&writer.auth);
        Ok((Self { shared }, writer))
    }

    /// The newest revision that this member has applied.
    pub fn revision(&self) -> Revision {
        Revision::new(self.shared.revision.load(Ordering::Acquire))
    }

    /// Oldest revision that can still be read.
    pub fn compacted(&self) -> Revision {
        Revision::new(self.shared.compacted.load(Ordering::Acquire))
    }

    /// Size of the backend.
    pub fn size(&self) -> Size {
        self.shared.backend.size()
    }

    /// The total bytes of rows that this process has written to the backend. Its increase since the last call of `size`
    /// is an upper limit for how much the database has grown since then.
    pub fn written(&self) -> u64 {
        self.shared.written.load(Ordering::Relaxed)
    }

    /// The operations that this process has executed.
    pub fn operations(&self) -> Operations {
        self.shared.counters.so_far()
    }

    /// Whether any member has the NOSPACE alarm.
    pub fn no_space(&self) -> bool {
        self.shared.no_space.load(Ordering::Acquire)
    }

    /// Whether this member has the CORRUPT alarm. Reads no row unless some member has it.
    pub fn is_corrupt(&self, member: u64) -> bool {
        let is_it =
            |alarm: &AlarmMember| alarm.member_id == member && alarm.alarm() == AlarmType::Corrupt;
        // If the alarms cannot be read, the member counts as corrupt.
        self.shared.corrupt.load(Ordering::Acquire)
            && self
                .alarms()
                .map_or(true, |alarms| alarms.iter().any(is_it))
    }

    /// The cluster level that the store's members have agreed on.
    pub fn level(&self) -> u32 {
        self.shared.level.load(Ordering::Acquire)
    }

    /// Whether auth is enabled. Costs one atomic load.
    pub fn auth_enabled(&self) -> bool {
        self.shared.auth_enabled.load(Ordering::Acquire)
    }

    /// Users and roles as they are now.
    pub fn auth(&self) -> Arc<Auth> {
        Arc::clone(&self.shared.auth.read())
    }

    /// Authorizes a read-only transaction.
    pub fn check_txn(&self, caller: Caller<'_>, request: &TxnRequest) -> Result<(), Error> {
        let lease_keys = |id| self.lease_keys(LeaseId(id));
        self.auth().check_txn(caller, request, &lease_keys)
    }

    /// Checks write permission for every key attached to a lease.
    pub fn check_lease_write(&self, caller: Caller<'_>, id: LeaseId) -> Result<(), Error> {
        self.auth().check_lease(caller, || self.lease_keys(id))
    }

    /// The storage backend, for backups and hashes that need a snapshot for longer than one call.
    pub fn backend(&self) -> &Arc<dyn Backend> {
        &self.shared.backend
    }

    /// Changes the size of the cache that holds the newest versions of recently written keys.
    pub fn set_head_cache_bytes(&self, bytes: usize) {
        self.shared.heads.resize(bytes);
    }

    /// Executes a Range at one revision, however large its result is.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.range_within(request, &|_| true)
    }

    /// Executes a Range at one revision. If `room` refuses memory for the result, a page of a list ends early, and any
    /// other request fails with [`Error::NoMemory`].
    pub fn range_within(
        &self,
        request: &RangeRequest,
        room: Room<'_>,
    ) -> Result<RangeResponse, Error> {
        // A Range passes over the keys only once, so its work needs no limit.
        let meter = Meter::with_room(u64::MAX, room);
        let response = match self.cached_head(request) {
            Some((revision, head)) => range::of_one(revision, head.live, request, &meter)?,
            None => self.consistently(|view, revision, compacted| {
                let counts = Some(&self.shared.counts);
                range::range(view, revision, compacted, request, counts, &meter)
            })?,
        };
        self.shared.counters.range();
        Ok(response)
    }

    /// The latest revision and the key's version at it, if `request` reads a single key at that revision and the cache
    /// of each key's newest version has the key.
    fn cached_head(&self, request: &RangeRequest) -> Option<(Revision, LatestVersion)> {
        if !request.range_end.is_empty() || request.revision > 0 {
            return None;
        }
        let revision = self.revision();
        Some((revision, self.shared.heads.get(&request.key, revision)?))
    }

    /// Executes a read-only transaction, whose result gets its memory from `room`.
    pub fn read_txn(&self, request: &TxnRequest, room: Room<'_>) -> Result<TxnResponse, Error> {
        let meter = Meter::with_room(WORK_BYTES_MAX, room);
        let response = self.consistently(|view, revision, compacted| {
            txn::read(view, revision, compacted, request, &meter)
        })?;
        self.shared.counters.txn(&response);
        Ok(response)
    }

    /// Reads one chunk of past watch events, starting at the revision `from`. `interest` lists the watched key spans,
    /// each with the revision from which it is wanted.
    pub fn history(
        &self,
        from: Revision,
        interest: &[(Revision, &Span)],
    ) -> Result<history::Chunk, Error> {
        self.consistently(|view, revision, compacted| {
            history::read(view, from, revision, compacted, interest)
        })
    }

    /// The record of the lease `id`, with its granted TTL. `None` if there is no such lease.
    pub fn lease(&self, id: LeaseId) -> Result<Option<LeaseRecord>, Error> {
        Ok(lease_rows::get(
            self.shared.backend.snapshot().as_ref(),
            id,
        )?)
    }

    /// All leases.
    pub fn leases(&self) -> Result<Vec<(LeaseId, LeaseRecord)>, Error> {
        Ok(lease_rows::all(self.shared.backend.snapshot().as_ref())?)
    }

    /// The keys attached to a lease.
    pub fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Error> {
        Ok(lease_rows::keys(
            self.shared.backend.snapshot().as_ref(),
            id,
        )?)
    }

    /// Active alarms.
    pub fn alarms(&self) -> Result<Vec<AlarmMember>, Error> {
        Ok(alarms(self.shared.backend.snapshot().as_ref())?)
    }

    /// The `HashKV` of the store's content at `revision`, or at the newest revision if that is 0 or less. It is equal
    /// on members that have the same data.
    pub fn hash_kv(&self, revision: i64) -> Result<KvHash, Error> {
        self.consistently(|view, current, compacted| {
            let at = range::read_revision(revision, current, compacted)?;
            Ok(hash::kv(view, at, compacted)?)
        })
    }

    /// A hash of the backend's rows in their stored encoding. Only the row with the applied Raft log position is left
    /// out.
    pub fn hash(&self) -> Result<u32, Error> {
        Ok(hash::rows(self.shared.backend.snapshot().as_ref())?)
    }

    /// Starts a physical compaction. Its steps may run concurrently with the writer.
    pub fn compaction(&self) -> Compaction {
        Compaction::new(Arc::clone(&self.shared.backend), self.compacted())
    }

    /// Calls `read` with a snapshot of the backend, the current revision and the compacted revision. The snapshot
    /// contains every change up to that current revision. If a concurrent compaction has moved past that revision, a
    /// new snapshot is taken first.
    fn consistently<T>(
        &self,
        read: impl Fn(&dyn Read, Revision, Revision) -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            let revision = self.revision();
            let snapshot = self.shared.backend.snapshot();
            let compacted = self.compacted();
            if compacted <= revision {
                return read(snapshot.as_ref(), revision, compacted);
            }
        }
    }
}

/// Reads the active alarms of all members.
pub(crate) fn alarms(view: &dyn Read) -> backend::Result<Vec<AlarmMember>> {
    let mut found = Vec::new();
    let mut cursor = view.scan(
        Keyspace::Meta,
        &[codec::META_ALARM],
        Some(&[codec::META_ALARM + 1]),
    )?;
    while let Some(row) = cursor.key() {
        let (member_id, alarm) = codec::alarm_of_row(row)
            .ok_or_else(|| BackendError::corrupt("alarm row of odd length"))?;
        found.push(AlarmMember { member_id, alarm });
        cursor.advance()?;
    }
    Ok(found)
}
