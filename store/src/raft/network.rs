//! openraft's network over the peer service: a pipelined stream for the log, unary calls for the rest.
//!
//! openraft decides about retries and backoff. Invariant: a call that did not get a response is an error, never a
//! guess. In particular, a pre-vote is always requested from the peer and never assumed to be granted.

use std::collections::VecDeque;
use std::sync::Arc;

use corten_base::clock::{Clock as _, SystemClock};
use corten_base::tasks::{TaskKind, spawn};
use corten_proto::corten::store::v1 as pb;
use futures::channel::oneshot;
use futures::{FutureExt, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::acks::Acks;
use super::codec;
use super::log_store::LogStore;
use super::quorum_pause::QuorumPause;
use super::snapshot::SnapshotDir;
use super::types::{MemberId, Node, TypeConfig, Vote};
use crate::metrics::Metrics;
use crate::raft::transport::connect::{Client, PeerChannel, Peers};
use crate::raft::transport::transfer;

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// Creates the `Link` through which openraft sends its requests to another member.
pub(crate) struct NetworkFactory {
    peers: Arc<Peers>,
    metrics: Metrics,
    quorum_pause: QuorumPause,
    acks: Acks,
    log: LogStore,
}

impl NetworkFactory {
    pub(crate) fn new(
        peers: Arc<Peers>,
        metrics: Metrics,
        quorum_pause: QuorumPause,
        acks: Acks,
        log: LogStore,
    ) -> Self {
        Self {
            peers,
            metrics,
            quorum_pause,
            acks,
            log,
        }
    }

    fn link(&self, target: MemberId, node: &Node, peer_channel: PeerChannel) -> Link {
        Link {
            client: self.peers.client(target, node, peer_channel),
            peers: Arc::clone(&self.peers),
            target,
            peer_channel,
            round_trips: self.metrics.round_trips_to(&target),
            quorum_pause: self.quorum_pause.clone(),
            acks: self.acks.clone(),
            log: self.log.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Link;

    async fn new_client(&mut self, target: MemberId, node: &Node) -> Link {
        self.link(target, node, PeerChannel::Log)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &Node) -> Link {
        self.link(target, node, PeerChannel::Control)
    }

    async fn new_snapshot_client(&mut self, target: MemberId, node: &Node) -> Link {
        self.link(target, node, PeerChannel::Bulk)
    }
}

/// The gRPC client through which openraft sends one kind of traffic (log, control or snapshots) to one peer.
pub(crate) struct Link {
    client: Client,
    peers: Arc<Peers>,
    target: MemberId,
    peer_channel: PeerChannel,
    round_trips: Histogram,
    quorum_pause: QuorumPause,
    acks: Acks,
    log: LogStore,
}

impl NetBackoff<TypeConfig> for Link {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetStreamAppend<TypeConfig> for Link {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // openraft keeps a link for a whole term, even if the target member gets other peer URLs. So the client is
        // looked up again.
        if let Some(client) = self.peers.current(self.target, self.peer_channel) {
            self.client = client;
        }
        if self.peer_channel == PeerChannel::Control {
            // A heartbeat is a single message, for which a unary call is cheaper than opening a stream.
            let beat = Heartbeat {
                client: self.client.clone(),
                input,
                option,
                round_trips: self.round_trips.clone(),
                target: self.target,
                acks: self.acks.clone(),
            };
            return Box::pin(async move { Ok(heartbeats(beat)) });
        }
        Box::pin(async move {
            let mut input = input;
            // openraft holds back the first request while it pauses replication. That request is therefore taken before
            // connecting, so that a member is dialled only when there is something to send.
            let Some(first) = input.next().await else {
                let nothing: BoxStream<'s, _> = Box::pin(futures::stream::empty());
                return Ok(nothing);
            };
            if self.quorum_pause.is_active() {
                let reason = "replication is paused because this leader has lost its quorum";
                return Err(RPCError::Unreachable(Unreachable::from_string(reason)));
            }
            let quorum_pause = self.quorum_pause.clone();
            let log = self.log.clone();
            // End the replication stream once it is stuck because the next entry to send has been purged. The first
            // request is exempt from this check, because a request that only carries the commit index looks the same as
            // a stuck one.
            let input =
                input.take_while(move |request| std::future::ready(!is_stuck(&log, request)));
            // Further requests are taken only after the first response has been handled. openraft ends its backoff when
            // it sees a response, and a request that is polled before that would wait out another backoff.
            let (probing, probed) = oneshot::channel::<()>();
            let input = probed.map(|_| input).flatten_stream();
            let requests = futures::stream::once(std::future::ready(first)).chain(input);
            let requests =
                requests.take_while(move |_| std::future::ready(!quorum_pause.is_active()));
            // `unanswered` queues the requests that were sent, to match them with the follower's responses, which come
            // in the same order. Each successful response is recorded as an acknowledgement of this leader. Appends
            // have no deadline, so these acknowledgements confirm linearizable reads even when disks are slow.
            let unanswered = Arc::new(Mutex::new(VecDeque::new()));
            let sent = Arc::clone(&unanswered);
            let acks = self.acks.clone();
            let requests = requests.map(move |request| {
                sent.lock()
                    .push_back((request.vote.leader_id.term, acks.stamp()));
                codec::append_request_to_pb(&request)
            });
            let requests = poll_in_task(Box::pin(requests));
            let response = call(&option, self.client.append(requests)).await?;
            let results = response.map(|message| match message {
                Ok(message) => codec::append_result(&message).map_err(|error| network(&error)),
                Err(status) => Err(failed(&status)),
            });
            let acks = self.acks.clone();
            let target = self.target;
            let results = results.inspect(move |result| {
                let request = unanswered.lock().pop_front();
                if let (Some((term, sent)), Ok(Ok(_))) = (request, result) {
                    acks.record(target, term, sent);
                }
            });
            let results: BoxStream<'s, _> = Box::pin(drop_after_first(results, probing));
            Ok(results)
        })
    }
}

/// Polls `requests` in a task of its own, at most one request ahead of the returned stream.
///
/// HTTP/2 stops polling when a follower's flow control window is full, which can be in the middle of a read of the log.
/// openraft waits for that read before it purges the log, and its later commands wait behind the purge. A follower with
/// a stalled disk could thus block this member. The task completes each read that it begins. It ends when openraft ends
/// `requests`, or when the returned stream is dropped.
fn poll_in_task(
    mut requests: BoxStream<'static, pb::AppendRequest>,
) -> ReceiverStream<pb::AppendRequest> {
    let (sender, receiver) = mpsc::channel(1);
    spawn("append-requests", TaskKind::Connection, async move {
        while let Ok(slot) = sender.reserve().await {
            let Some(request) = requests.next().await else {
                return;
            };
            slot.send(request);
        }
    });
    ReceiverStream::new(receiver)
}

/// Wraps `stream` so that `guard` is dropped once the consumer has handled the first item, which is when it polls for
/// the second.
fn drop_after_first<S: Stream + Unpin>(
    mut stream: S,
    guard: impl Sized,
) -> impl Stream<Item = S::Item> {
    let mut guard = Some(guard);
    let mut has_yielded = false;
    futures::stream::poll_fn(move |context| {
        guard.take_if(|_| has_yielded);
        let polled = stream.poll_next_unpin(context);
        has_yielded |= polled.is_ready();
        polled
    })
}

/// Whether a replication stream is stuck: `request` is empty and the next entry to send has been purged. Such a stream
/// would send empty requests forever, and openraft takes up its next command for the follower only between streams.
pub(super) fn is_stuck(log: &LogStore, request: &AppendEntriesRequest<TypeConfig>) -> bool {
    let next = request.prev_log_id.map_or(0, |prev| prev.index + 1);
    request.entries.is_empty() && log.is_purged(next)
}

/// The state that a stream of heartbeats to one follower carries from one heartbeat to the next.
struct Heartbeat<S> {
    client: Client,
    input: S,
    option: RPCOption,
    round_trips: Histogram,
    target: MemberId,
    acks: Acks,
}

fn heartbeats<S>(beat: Heartbeat<S>) -> BoxStream<'static, Rpc<AppendResult<TypeConfig>>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    Box::pin(futures::stream::unfold(Some(beat), |beat| async move {
        let mut beat = beat?;
        let request = beat.input.next().await?;
        let term = request.vote.leader_id.term;
        let sent = beat.acks.stamp();
        let request = codec::append_request_to_pb(&request);
        let began = SystemClock.now();
        let result = call(&beat.option, beat.client.heartbeat(request)).await;
        if result.is_ok() {
            let took = SystemClock.now().saturating_duration_since(began);
            beat.round_trips.observe(took.as_secs_f64());
        }
        let result = result
            .and_then(|message| codec::append_result(&message).map_err(|error| network(&error)));
        // A follower that reports a log conflict has still accepted this member as the leader.
        if matches!(result, Ok(Ok(_) | Err(AppendError::Conflict { .. }))) {
            beat.acks.record(beat.target, term, sent);
        }
        let next = matches!(result, Ok(Ok(_))).then_some(beat);
        Some((result, next))
    }))
}

impl NetVote<TypeConfig> for Link {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let request = codec::vote_request_to_pb(&rpc);
        vote_response(&call(&option, self.client.request_vote(request)).await?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let request = codec::vote_request_to_pb(&rpc);
        vote_response(&call(&option, self.client.pre_vote(request)).await?)
    }
}

impl NetSnapshot<TypeConfig> for Link {
    type SnapshotData = SnapshotDir;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotDir>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // The transfer as a whole has no deadline, because a large store can take any amount of time. The connection's
        // keep-alive detects a peer that is gone, and openraft cancels the transfer when it has something better to
        // send.
        let sent = transfer::send(self.client.clone(), vote, snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            result = sent => match result {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(status) => Err(StreamingError::from(failed(&status))),
            },
        }
    }
}

impl NetTransferLeader<TypeConfig> for Link {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let request = pb::TransferLeaderRequest {
            from_leader: Some(codec::vote_to_pb(req.from_leader())),
            to: req.to_node_id().0,
            last_log_id: req.last_log_id().map(codec::log_id_to_pb),
        };
        let response = call(&option, self.client.transfer_leader(request)).await?;
        if response.accepted {
            return Ok(Ok(()));
        }
        Err(RPCError::Network(NetworkError::from_string(
            response.reason,
        )))
    }
}

fn vote_response(message: &pb::VoteResponse) -> Rpc<VoteResponse<TypeConfig>> {
    let vote = codec::required_vote(message.vote.as_ref()).map_err(|error| network(&error))?;
    let last = message.last_log_id.as_ref().map(codec::log_id);
    Ok(VoteResponse::new(vote, last, message.granted))
}

/// Runs one call with openraft's deadline, which is half an election timeout.
async fn call<T>(
    option: &RPCOption,
    future: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Rpc<T> {
    let deadline = option.hard_ttl();
    match tokio::time::timeout(deadline, future).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(failed(&status)),
        Err(_) => Err(RPCError::Unreachable(Unreachable::from_string(format!(
            "no answer in {deadline:?}"
        )))),
    }
}

fn failed(status: &tonic::Status) -> RPCError<TypeConfig> {
    match status.code() {
        tonic::Code::Unavailable | tonic::Code::FailedPrecondition | tonic::Code::Unknown => {
            RPCError::Unreachable(Unreachable::from_string(status.to_string()))
        }
        _ => RPCError::Network(NetworkError::from_string(status.to_string())),
    }
}

fn network(error: &codec::CodecError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    /// Waits until all other tasks are idle, which is when a paused clock advances.
    async fn idle() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    /// A follower with a stalled disk stopped HTTP/2 from polling in the middle of a read of the log, which blocked the
    /// leader's purge.
    #[tokio::test(start_paused = true)]
    async fn a_begun_read_of_the_log_completes_although_the_follower_takes_nothing() {
        let begun = Arc::new(AtomicUsize::new(0));
        let completed = Arc::new(AtomicUsize::new(0));
        let counters = (Arc::clone(&begun), Arc::clone(&completed));
        let reads = futures::stream::unfold(counters, |(begun, completed)| async move {
            begun.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(1)).await;
            completed.fetch_add(1, Ordering::Relaxed);
            Some((pb::AppendRequest::default(), (begun, completed)))
        });
        let counts = || [&begun, &completed].map(|count| count.load(Ordering::Relaxed));
        let mut requests = poll_in_task(Box::pin(reads));

        assert!(requests.next().now_or_never().is_none());
        idle().await;
        assert_eq!(counts(), [1, 1], "one request is read ahead");

        assert!(requests.next().await.is_some());
        idle().await;
        assert_eq!(counts(), [2, 2], "still only one request is read ahead");

        drop(requests);
        idle().await;
        assert_eq!(Arc::strong_count(&begun), 1, "the task has ended");
    }

    #[tokio::test]
    async fn the_requests_to_a_follower_end_when_openraft_ends_them() {
        let requests = futures::stream::iter(vec![pb::AppendRequest::default(); 3]);
        assert_eq!(poll_in_task(Box::pin(requests)).count().await, 3);
    }
}
