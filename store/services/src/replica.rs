//! The `Replica` trait: what the etcd services need from a member, whether it runs on Raft and RocksDB or in memory.
//!
//! Invariant: a proposal returns only after it is applied locally and its events are published to this member's
//! watches.

pub mod engine;
pub mod headroom;
pub mod health;
pub mod usage;
pub mod watches;

use async_trait::async_trait;
use corten_proto::{
    corten::store::v1::{RaftReply, RaftRequest},
    etcd::etcdserverpb::Member,
};
use corten_store_core::LeaseId;

pub use engine::Engine;

/// The cluster id and member id that every etcd response header carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id, fixed at bootstrap.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
}

/// The Raft part of etcd's Status response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// Member id of the leader; 0 when there is none.
    pub leader: u64,
    /// The current Raft term.
    pub term: u64,
    /// The last log index that this member knows to be committed.
    pub committed_index: u64,
    /// The last log index that this member has applied.
    pub applied_index: u64,
    /// The index of the last entry that was purged from the log. Zero if nothing was purged.
    pub purged_index: u64,
    /// Whether this member does not vote.
    pub is_learner: bool,
    /// Descriptions of current problems; empty when healthy.
    pub errors: Vec<String>,
    /// Limit of the store's size in bytes; 0 means none.
    pub quota_bytes: u64,
}

/// Time to live of a lease, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTtl {
    /// The TTL in seconds with which the lease was granted.
    pub granted: i64,
    /// The seconds left until the lease expires. Zero when expiry is due but not yet applied.
    pub remaining: i64,
}

/// A change to the cluster's membership that a client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member; its id is chosen by the replica.
    Add {
        /// The URLs at which the other members reach the new member.
        peer_urls: Vec<String>,
        /// Whether the new member stays a learner, without a vote, until a client promotes it.
        learner: bool,
    },
    /// Removes a member.
    Remove(u64),
    /// Promotes a learner to a voter.
    Promote(u64),
    /// Replaces the peer addresses of a member.
    Update {
        /// The id of the member to update.
        id: u64,
        /// The member's new peer URLs.
        peer_urls: Vec<String>,
    },
}

/// Why a request to the cluster did not succeed. The messages and gRPC codes are those of etcd, because clients use
/// them to decide whether to retry.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum ProposeError {
    /// No leader is known; nothing was proposed.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The call must go to the leader.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The leader changed while the proposal was in flight; the outcome is unknown.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// No response in time; the outcome is unknown.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// The member is shutting down.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The queue of proposals is full; nothing was proposed.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// This member is a learner, and learners do not serve this call.
    #[error("etcdserver: rpc not supported for learner")]
    NotSupportedForLearner,
    /// The cluster has not enough healthy members for the change.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    /// The cluster has no member with the given id.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// A member with this id already exists.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// Another member already has one of the given peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// The given member URLs are missing or invalid.
    #[error("etcdserver: given member URLs are invalid")]
    BadUrls,
    /// The member to promote is already a voter.
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    /// The learner to promote has not caught up with the leader's log.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// Adding the member would exceed the maximum number of learners.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// The membership change would leave the cluster without a quorum.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The target of a leadership transfer is not a voting member.
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    /// This kind of replica does not support the operation.
    #[error("corten: {0}")]
    Unsupported(&'static str),
    /// This member's data differs from that of the other members.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// The storage failed; the member is about to stop.
    #[error("etcdserver: corrupt cluster: {0}")]
    Storage(String),
}

impl From<ProposeError> for tonic::Status {
    fn from(error: ProposeError) -> Self {
        use ProposeError as E;
        let code = match &error {
            E::NoLeader
            | E::LeaderChanged
            | E::Timeout
            | E::Stopped
            | E::NotSupportedForLearner
            | E::Unhealthy => tonic::Code::Unavailable,
            E::TooManyRequests => tonic::Code::ResourceExhausted,
            E::MemberNotFound => tonic::Code::NotFound,
            E::BadUrls => tonic::Code::InvalidArgument,
            E::NotLeader
            | E::MemberExists
            | E::PeerUrlExists
            | E::NotLearner
            | E::LearnerNotReady
            | E::TooManyLearners
            | E::NotEnoughStarted
            | E::BadLeaderTransferee => tonic::Code::FailedPrecondition,
            E::Unsupported(_) => tonic::Code::Unimplemented,
            E::Corrupt | E::Storage(_) => tonic::Code::DataLoss,
        };
        Self::new(code, error.to_string())
    }
}

/// One replica of the store. Calls that only the leader can answer are forwarded by the replica itself.
#[async_trait]
pub trait Replica: Send + Sync + 'static {
    /// The cluster id and member id.
    fn identity(&self) -> Identity;

    /// The state machine of this member: reads, watches, lease times.
    fn engine(&self) -> &Engine;

    /// Commits a command and waits until it is applied on this member. If the store rejects the command, that is a
    /// reply and not an error.
    async fn propose(&self, request: RaftRequest) -> Result<RaftReply, ProposeError>;

    /// Waits until every write that was acknowledged before the call is applied on this member, so that the next local
    /// read is linearizable.
    async fn read_barrier(&self) -> Result<(), ProposeError>;

    /// Renews a lease at the leader, outside the log. Returns the new TTL in seconds, or `None` for an unknown lease.
    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<i64>, ProposeError>;

    /// Asks the leader for the granted and remaining TTL of a lease. `None` for an unknown lease.
    async fn lease_ttl(&self, id: LeaseId) -> Result<Option<LeaseTtl>, ProposeError>;

    /// The member's Raft status: leader, term, log indexes and current problems.
    fn status(&self) -> Status;

    /// The limit on the store's size in bytes, which is checked on every put. Zero means no limit.
    fn quota_bytes(&self) -> u64 {
        self.status().quota_bytes
    }

    /// Bytes that the disk has left beyond what is kept in reserve for deletes, compaction and the log.
    fn disk_room(&self) -> u64 {
        u64::MAX
    }

    /// Bytes that this member can still append to its Raft log: the log's preallocated space and the free disk space.
    fn log_room(&self) -> u64 {
        u64::MAX
    }

    /// A clause for error messages that says which member's disk is full. `None` if no disk is known to be full.
    fn full_disk(&self) -> Option<String> {
        None
    }

    /// The current Raft term, which goes into every response header.
    fn term(&self) -> u64 {
        self.status().term
    }

    /// Whether this replica's data was found to be wrong, so that it must not be served to any client.
    fn is_corrupt(&self) -> bool {
        false
    }

    /// The members as this replica knows them.
    fn members(&self) -> Vec<Member>;

    /// Adds, removes, promotes or updates a member. Returns the affected member and the member list after the change.
    async fn change_members(
        &self,
        change: MemberChange,
    ) -> Result<(Option<Member>, Vec<Member>), ProposeError>;

    /// Transfers the Raft leadership to the member with the id `target`.
    async fn move_leader(&self, target: u64) -> Result<(), ProposeError>;
}
