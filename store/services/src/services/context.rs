//! The context that all gRPC services of the store share: the replica, response headers, quota checks, and the
//! conversion of refusals to gRPC statuses. Invariant: a header has the revision at which its response was made, never
//! a later revision.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_base::clock::{Clock as _, SystemClock};
use corten_proto::corten::store::v1::{RaftReply, RaftRequest, raft_reply, raft_request::Command};
use corten_proto::etcd::etcdserverpb::{
    AlarmRequest, AlarmType, PutRequest, ResponseHeader, TxnRequest, alarm_request::AlarmAction,
};
use corten_proto::exemption::Exemption;
use corten_store_core::{Error, Revision, Room, Store, level};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Semaphore;
use tonic::{Code, Response, Status};

use super::access::Options;
use super::passwords::Passwords;
use super::quota::{self, Quota};
use crate::calls::Calls;
use crate::offload::offload;
use crate::replica::headroom::{Headroom, Held};
use crate::replica::usage::{OverQuota, Reservation};
use crate::replica::{ProposeError, Replica};

/// The maximum number of long reads that run concurrently. Each holds its result in memory, and shares the blocking
/// thread pool with Raft's log.
const LONG_READS_MAX: usize = 16;
/// How many bytes of a key an error message shows.
const SHOWN_KEY_BYTES_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Context {
    inner: Arc<Inner>,
}

struct Inner {
    replica: Arc<dyn Replica>,
    quota: Quota,
    options: Options,
    passwords: Passwords,
    calls: Calls,
    reads: Arc<Semaphore>,
}

impl Context {
    #[expect(
        clippy::disallowed_methods,
        reason = "the store's clients are not tenants"
    )]
    pub(super) fn new(replica: Arc<dyn Replica>, options: Options, calls: Calls) -> Self {
        let inner = Inner {
            replica,
            quota: Quota::default(),
            options,
            passwords: Passwords::new(options.bcrypt_cost),
            calls,
            reads: Arc::new(Semaphore::new(LONG_READS_MAX)),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub(super) fn options(&self) -> &Options {
        &self.inner.options
    }

    /// The statistics in which gRPC calls are recorded.
    pub(super) fn calls(&self) -> &Calls {
        &self.inner.calls
    }

    pub(super) fn passwords(&self) -> &Passwords {
        &self.inner.passwords
    }

    pub(super) fn replica(&self) -> &dyn Replica {
        self.inner.replica.as_ref()
    }

    pub(super) fn store(&self) -> &Store {
        self.replica().engine().store()
    }

    pub(super) fn headroom(&self) -> &Headroom {
        self.replica().engine().headroom()
    }

    /// Runs `read`, whose result takes its memory from the member's headroom. The response holds that memory.
    pub(super) fn read_in_headroom<T>(
        &self,
        read: impl FnOnce(&Store, Room<'_>) -> Result<T, Error>,
    ) -> Result<Response<T>, Error> {
        let held = RefCell::new(Held::default());
        let room = |bytes| self.headroom().grow(&mut held.borrow_mut(), bytes);
        let result = read(self.store(), &room)?;
        Ok(holding(result, held.into_inner()))
    }

    /// The response with the `result` of a write that has been applied. If the member lacks the memory for it, the
    /// error has the code by which clients know that a write may have taken effect.
    pub(super) fn write_response<T: Message>(&self, result: T) -> Result<Response<T>, Status> {
        match self.headroom().hold(result.encoded_len()) {
            Some(held) => Ok(holding(result, held)),
            None => Err(Status::unavailable(
                "corten: the request was applied, but the member lacks the memory for its response",
            )),
        }
    }

    /// A header for a response made at a revision.
    pub(super) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let identity = self.replica().identity();
        Some(ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.replica().term(),
        })
    }

    /// Completes a header that so far holds only its revision.
    pub(super) fn complete(&self, header: &Option<ResponseHeader>) -> Option<ResponseHeader> {
        self.header(header.as_ref().map_or(0, |header| header.revision))
    }

    /// A response header with the store's current revision, for a response that is not about keys.
    pub(super) fn header_now(&self) -> Option<ResponseHeader> {
        self.header(self.store().revision().get())
    }

    /// Proposes a command without a user, and returns the revision and the result. A refusal by the store becomes a
    /// gRPC error.
    pub(super) async fn propose(
        &self,
        command: Command,
    ) -> Result<(i64, raft_reply::Result), Status> {
        self.propose_request(RaftRequest {
            command: Some(command),
            ..Default::default()
        })
        .await
    }

    /// Proposes `request` after setting the cluster level that its command needs, and returns the revision and the
    /// result. Fails if the cluster level is too low, the request is too large, or the store refuses it.
    pub(super) async fn propose_request(
        &self,
        mut request: RaftRequest,
    ) -> Result<(i64, raft_reply::Result), Status> {
        request.level = request.command.as_ref().map_or(0, level::of);
        let level = self.store().level();
        if request.level > level {
            let needed = request.level;
            return Err(refused(Error::LevelTooLow { needed, level }));
        }
        let bytes = request.encoded_len();
        if bytes > self.options().request_bytes_max {
            return Err(refused(Error::RequestTooLarge));
        }
        let Some(_held) = self.headroom().hold(bytes) else {
            return Err(refused(Error::NoMemory));
        };
        let is_alarm = matches!(request.command, Some(Command::Alarm(_)));
        if self.store().no_space()
            && !is_alarm
            && !quota::fits_into_log(self.replica().log_room(), bytes as u64)
        {
            return Err(self.no_space());
        }
        let RaftReply { revision, result } = self.replica().propose(request).await?;
        match result {
            Some(raft_reply::Result::Refusal(refusal))
                if refusal.code == Error::NoSpace.code()
                    && refusal.message == Error::NoSpace.to_string() =>
            {
                Err(self.no_space())
            }
            Some(raft_reply::Result::Refusal(refusal)) => {
                Err(Status::new(Code::from_i32(refusal.code), refusal.message))
            }
            Some(result) => Ok((revision, result)),
            None => Err(mismatch()),
        }
    }

    /// Waits until a read of this member's local state is linearizable.
    pub(super) async fn read_barrier(&self) -> Result<(), Status> {
        Ok(self.replica().read_barrier().await?)
    }

    /// Refuses a request of `cost` bytes that does not fit into the store's quota or onto the disk. It then raises the
    /// NOSPACE alarm, which makes all members refuse such requests.
    pub(super) async fn check_quota(&self, cost: usize) -> Result<(), Status> {
        // During the alarm, the request is refused before it is proposed. It would be refused when it is applied too,
        // but would by then have taken space in the log of the member whose disk is full.
        if self.store().no_space() {
            return Err(self.no_space());
        }
        let limit = self.replica().quota_bytes();
        let room = || self.replica().disk_room();
        if self
            .inner
            .quota
            .admits(self.store(), limit, room, cost as u64)
        {
            return Ok(());
        }
        tracing::error!(
            limit,
            "the store is at its quota, or the disk is nearly full: raising the NOSPACE alarm"
        );
        self.propose(Command::Alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: self.replica().identity().member_id,
            alarm: AlarmType::Nospace as i32,
        }))
        .await?;
        Err(self.no_space())
    }

    /// Checks a transaction that may put as `check_quota` does, unless it asks for an exemption from the quota and the
    /// NOSPACE alarm, and there is still room for it.
    pub(super) async fn check_txn_quota(&self, txn: &TxnRequest) -> Result<(), Status> {
        let cost = txn.encoded_len();
        let exemption = Exemption::of(txn).filter(|_| self.store().level() >= level::EXEMPTIONS);
        let Some(exemption) = exemption else {
            return self.check_quota(cost).await;
        };
        let beyond_quota = match self.replica().quota_bytes() {
            0 => 0,
            limit => self.store().size().allocated.saturating_sub(limit),
        };
        let room = quota::exempt_room(exemption, beyond_quota, self.replica().log_room());
        if cost as u64 > room {
            return self.check_quota(cost).await;
        }
        let owner = quota::marked_key(txn, exemption);
        if exemption == Exemption::Renewal || self.inner.quota.take_share(owner, cost as u64, room)
        {
            return Ok(());
        }
        self.check_quota(cost).await.map_err(|status| {
            if status.code() != Code::ResourceExhausted {
                return status;
            }
            let owner = String::from_utf8_lossy(&owner[..owner.len().min(SHOWN_KEY_BYTES_MAX)]);
            Status::resource_exhausted(format!(
                "{}: the deletions in {owner} have used their share of the room that is kept for deletions",
                status.message()
            ))
        })
    }

    /// The error for a request that a full store refuses. It has etcd's text, followed by the cause if a disk is full.
    fn no_space(&self) -> Status {
        let status = refused(Error::NoSpace);
        match self.replica().full_disk() {
            Some(cause) => Status::new(status.code(), format!("{}: {cause}", status.message())),
            None => status,
        }
    }

    /// Rejects a put that exceeds a prefix quota. Hold the reservation until the put is applied.
    pub(super) fn admit_put(&self, put: &PutRequest) -> Result<Reservation<'_>, Status> {
        match self.replica().engine().usage() {
            Some(usage) => usage.admit_put(self.store(), put).map_err(over_quota),
            None => Ok(Reservation::default()),
        }
    }

    /// Rejects a transaction that exceeds a prefix quota. Hold the reservation until the transaction is applied.
    pub(super) fn admit_txn(&self, txn: &TxnRequest) -> Result<Reservation<'_>, Status> {
        match self.replica().engine().usage() {
            Some(usage) => usage
                .admit(self.store(), &txn.success, &txn.failure)
                .map_err(over_quota),
            None => Ok(Reservation::default()),
        }
    }

    /// Runs a read that may take long on the blocking thread pool, at most `LONG_READS_MAX` at a time.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let store = self.store().clone();
        // The permit moves to the blocking thread, because that thread keeps running if the request is cancelled.
        let turn = Arc::clone(&self.inner.reads).acquire_owned().await;
        let joined = offload(move || (read(&store), turn).0).await;
        joined
            .map_err(|error| Status::internal(format!("corten: read failed: {error}")))?
            .map_err(refused)
    }

    /// Fails while no leader is known, for clients that send the `hasleader` metadata.
    pub(super) fn require_leader(&self) -> Result<(), Status> {
        if self.replica().status().leader == 0 {
            Err(ProposeError::NoLeader.into())
        } else {
            Ok(())
        }
    }

    /// The store's current revision.
    pub(super) fn revision(&self) -> Revision {
        self.store().revision()
    }
}

/// The response with `result`, which keeps `held` in its extensions for as long as it exists.
fn holding<T>(result: T, held: Held) -> Response<T> {
    let mut response = Response::new(result);
    if held.is_counted() {
        response.extensions_mut().insert(Arc::new(held));
    }
    response
}

/// Converts an exceeded prefix quota to a gRPC status. The code is that of a full store, so that clients do not retry
/// at once.
fn over_quota(error: OverQuota) -> Status {
    Status::resource_exhausted(error.to_string())
}

/// The minimum interval between log lines about errors of the storage backend. Every client read may hit the same
/// unreadable table file, which would flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Logs a storage error that otherwise only the client would see, at most once per `LOG_INTERVAL`.
fn log_error(error: &Error) {
    static LAST_LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    let now = SystemClock.now();
    let mut last_logged = LAST_LOGGED.lock();
    if last_logged.is_none_or(|at| now.saturating_duration_since(at) >= LOG_INTERVAL) {
        *last_logged = Some(now);
        tracing::error!(%error, "client request failed");
    }
}

/// Converts an error of the store's core to its gRPC status. Errors of the storage backend are also logged.
pub(super) fn refused(error: Error) -> Status {
    if matches!(error, Error::Backend(_)) {
        log_error(&error);
    }
    Status::new(Code::from_i32(error.code()), error.to_string())
}

/// The gRPC error for a reply whose kind does not match the proposed command. The cause is a bug, or a log that was
/// written by a different version.
pub(super) fn mismatch() -> Status {
    Status::internal("corten: the reply does not belong to the command")
}
