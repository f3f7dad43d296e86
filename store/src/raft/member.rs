//! A running member: routes proposals and linearizable reads, and handles requests of peers.
//!
//! Invariant: a proposal with an unknown outcome is never sent again.

mod compactor;
mod confirm;
mod disk;
mod leaderless;
mod leases;
mod level;
mod membership;
mod publish;
mod quota;
mod renewals;
mod space;
mod stalls;
mod status;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::batcher::Batcher;
use corten_base::clock::{Clock as _, SystemClock};
use corten_proto::corten::store::v1 as pb;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::acks::Acks;
use super::applied::AppliedIndex;
use super::forward::{Answer, Attempt, Forwarder, Session};
use super::identity::Identity;
use super::quorum_pause::QuorumPause;
use super::read::{ReadError, ReadGate};
use super::state_machine::{Jobs, StateMachine};
use super::types::{Callback, Command, MemberId, Node, TypeConfig};
use super::wal::Wal;
use crate::disk::space::DiskFault;
use crate::metrics::Metrics;
use crate::raft::transport::connect::Peers;
use corten_store_services::replica::{Engine, ProposeError};

pub(crate) use compactor::run_compactor;
pub(crate) use confirm::FollowerVote;
pub(crate) use disk::watch_disk;
pub(crate) use leaderless::report_leaderless;
pub(crate) use leases::run_lessor;
pub(crate) use level::raise_level;
pub(crate) use membership::{LEARNERS_MAX, promote_learners};
pub(crate) use publish::publish_self;
pub(crate) use quota::run_quota;
pub(crate) use renewals::RENEWAL_BATCH_MAX;
pub(crate) use space::watch_space;
pub(crate) use status::watch_leader;

/// The handle of an openraft node, with the store's type configuration and state machine.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The maximum number of proposals from this member's clients that may be in flight. For comparison, etcd allows a gap
/// of 5,000 entries between commit and apply.
const PROPOSALS_MAX: usize = 10_000;
/// How long a proposal or a linearizable read may take, as in etcd. This is long enough for several leader elections.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// The longest wait for a leader change before a request that found no leader is tried again.
const LEADER_POLL: Duration = Duration::from_millis(50);

/// The components and settings from which `Member::new` builds a running member.
pub(crate) struct Parts {
    pub(crate) identity: Identity,
    pub(crate) raft: Raft,
    pub(crate) peers: Arc<Peers>,
    pub(crate) applied: AppliedIndex,
    pub(crate) engine: Engine,
    pub(crate) jobs: Jobs,
    pub(crate) wal: Arc<Wal>,
    pub(crate) data_dir: PathBuf,
    pub(crate) incoming: PathBuf,
    pub(crate) quota_bytes: u64,
    pub(crate) disk_reserve: u64,
    /// A member has no leader once it has not heard for this long from its leader or, if it leads, from a quorum.
    pub(crate) quorum_timeout: Duration,
    /// Pauses replication while this leader has no quorum.
    pub(crate) quorum_pause: QuorumPause,
    pub(crate) acks: Acks,
    pub(crate) metrics: Metrics,
}

/// One member of the cluster.
pub(crate) struct Member {
    parts: Parts,
    forwarder: Forwarder,
    gate: ReadGate,
    proposals: Semaphore,
    /// The lock that serializes membership changes. openraft refuses a second concurrent change, and callers would only
    /// retry.
    pub(crate) changes: tokio::sync::Mutex<()>,
    /// Signals each change of this member's vote or of its leader. `watch_leader` sends the signals.
    leader_signal: watch::Sender<()>,
    stalls: Mutex<stalls::Stalls>,
    counting: leases::LessorState,
    renewals: Batcher<renewals::Waiting>,
    /// The member that is being repaired with this leader's help, and when its repair began. It is set only on the
    /// leader.
    pub(crate) repairing: Mutex<Option<(MemberId, Instant)>>,
    /// Why this member is damaged and has not been repaired. `None` if there is no such problem.
    pub(crate) unrepaired: Mutex<Option<String>>,
    /// What was wrong with the disk when `watch_space` last checked it.
    disk_fault: Mutex<Option<DiskFault>>,
}

/// Where a proposal is sent: to the local Raft node, over the forwarding stream to the leader, or nowhere if no leader
/// is known.
enum Route {
    Here,
    Leader(Arc<Session>),
    Nowhere,
}

impl Member {
    #[expect(
        clippy::disallowed_methods,
        reason = "the store's clients are not tenants"
    )]
    pub(crate) fn new(parts: Parts) -> Arc<Self> {
        let me = parts.identity.member;
        let leader_signal = watch::Sender::new(());
        let source = confirm::ReadSource::new(&parts, me, leader_signal.clone());
        let gate = ReadGate::start(source, parts.applied.clone(), REQUEST_TIMEOUT);
        Arc::new_cyclic(|this| Self {
            forwarder: Forwarder::new(Arc::clone(&parts.peers)),
            gate,
            proposals: Semaphore::new(PROPOSALS_MAX),
            changes: tokio::sync::Mutex::new(()),
            leader_signal,
            stalls: Mutex::default(),
            counting: leases::LessorState::default(),
            renewals: renewals::start(this.clone()),
            repairing: Mutex::new(None),
            unrepaired: Mutex::new(None),
            disk_fault: Mutex::new(None),
            parts,
        })
    }

    pub(crate) fn id(&self) -> MemberId {
        self.parts.identity.member
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.parts.identity.cluster
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.parts.raft
    }

    pub(crate) fn quorum_pause(&self) -> &QuorumPause {
        &self.parts.quorum_pause
    }

    /// Whether this member has a CORRUPT alarm, or has halted applying because its tables are damaged.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.applied().is_halted() || self.engine().store().is_corrupt(self.id().0)
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.parts.peers
    }

    pub(crate) fn jobs(&self) -> &Jobs {
        &self.parts.jobs
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.parts.engine
    }

    pub(crate) fn incoming_dir(&self) -> &Path {
        &self.parts.incoming
    }

    pub(crate) fn applied(&self) -> &AppliedIndex {
        &self.parts.applied
    }

    /// The limit on the store's size in bytes. Zero means no limit.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.parts.quota_bytes
    }

    /// The number of proposals from this member's clients that are in flight.
    pub(crate) fn pending(&self) -> u64 {
        (PROPOSALS_MAX - self.proposals.available_permits()) as u64
    }

    /// The Raft term in which this member leads. `None` if it is not the leader.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        let metrics = self.parts.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_leader == Some(self.id())).then_some(metrics.vote.leader_id.term)
    }

    /// The leader and how to reach it, when one is known.
    pub(crate) fn leader(&self) -> Option<(MemberId, Node)> {
        leader_of(&self.parts.raft)
    }

    /// Proposes a command and waits until it is applied locally.
    pub(crate) async fn propose(
        &self,
        request: &pb::RaftRequest,
    ) -> Result<pb::RaftReply, ProposeError> {
        let reply = self.try_propose(request).await;
        if reply.is_err() {
            self.parts.metrics.proposals_failed.inc();
        }
        reply
    }

    async fn try_propose(&self, request: &pb::RaftRequest) -> Result<pb::RaftReply, ProposeError> {
        let _permit = self
            .proposals
            .try_acquire()
            .map_err(|_| ProposeError::TooManyRequests)?;
        let command = Bytes::from(request.encode_to_vec());
        let asked = SystemClock.now();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let attempt = async {
                match self.route() {
                    Route::Here => self.propose_to_self(command.clone()).await,
                    Route::Leader(session) => session.propose(command.clone()).await,
                    Route::Nowhere => Err(Attempt::NotProposed),
                }
            };
            match timeout_at(deadline, attempt).await {
                Ok(Ok((index, reply))) => {
                    let here = timeout_at(deadline, self.parts.applied.reached(index)).await;
                    return match here {
                        Ok(Ok(())) => {
                            self.parts.metrics.write_latency.answered(index, asked);
                            Ok(reply)
                        }
                        Ok(Err(_)) => Err(ProposeError::Stopped),
                        Err(_) => Err(ProposeError::Timeout),
                    };
                }
                Ok(Err(Attempt::NotProposed)) => {
                    if timeout_at(deadline, leader_may_change(&self.leader_signal))
                        .await
                        .is_err()
                    {
                        return Err(ProposeError::NoLeader);
                    }
                }
                Ok(Err(Attempt::Unknown)) => return Err(ProposeError::LeaderChanged),
                Ok(Err(Attempt::Busy)) => return Err(ProposeError::TooManyRequests),
                Ok(Err(Attempt::Stopped)) => return Err(ProposeError::Stopped),
                Err(_) => return Err(ProposeError::Timeout),
            }
        }
    }

    fn route(&self) -> Route {
        let metrics = self.parts.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let Some(leader) = metrics.current_leader else {
            return Route::Nowhere;
        };
        if leader == self.id() {
            return Route::Here;
        }
        match metrics.membership_config.get_node(&leader) {
            Some(node) => Route::Leader(self.forwarder.session(leader, node)),
            None => Route::Nowhere,
        }
    }

    async fn propose_to_self(&self, command: Bytes) -> Answer {
        let (answer, answered) = oneshot::channel();
        let callback = Callback::new(move |result: ClientWriteResult<TypeConfig>| {
            // The send error is ignored, because it only means that the proposer has timed out and no longer waits for
            // the result.
            let _ = answer.send(result);
        });
        if self.propose_here(Command(command), callback).await.is_err() {
            return Err(Attempt::Stopped);
        }
        match answered.await {
            Ok(Ok(written)) => match written.data {
                Some(reply) => Ok((written.log_id.index, reply)),
                // An empty reply means that the entry was committed, but was skipped because the tables are damaged.
                None => Err(Attempt::Unknown),
            },
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(Attempt::NotProposed),
            Ok(Err(_)) | Err(_) => Err(Attempt::Unknown),
        }
    }

    /// Proposes `command` to the local Raft node without forwarding it. `callback` gets the outcome, which is an error
    /// if this member does not lead.
    pub(crate) async fn propose_here(
        &self,
        command: Command,
        callback: Callback<ClientWriteResult<TypeConfig>>,
    ) -> Result<(), Fatal<TypeConfig>> {
        self.parts
            .raft
            .client_write_ff(command, Some(callback))
            .await
    }

    /// Waits until a read of this member's local state is linearizable.
    pub(crate) async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.gate.pass().await.map_err(|error| match error {
            ReadError::NoLeader => ProposeError::NoLeader,
            ReadError::Timeout => ProposeError::Timeout,
            ReadError::Busy => ProposeError::TooManyRequests,
            ReadError::Stopped => ProposeError::Stopped,
        })
    }
}

/// The leader and how to reach it, when one is known.
fn leader_of(raft: &Raft) -> Option<(MemberId, Node)> {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let leader = metrics.current_leader?;
    Some((leader, metrics.membership_config.get_node(&leader)?.clone()))
}

/// Waits until the leader may have changed, at most `LEADER_POLL`.
///
/// The wait also takes place after Raft has stopped, so that retrying callers do not spin.
async fn leader_may_change(signal: &watch::Sender<()>) {
    let mut changes = signal.subscribe();
    // Whether the wait ends with a change or a timeout makes no difference, because the caller looks for the leader
    // again. If Raft has stopped, the wait fails at once, so sleep instead to keep the caller from spinning.
    let _ = timeout(LEADER_POLL, changes.changed()).await;
}
