//! etcd's Watch gRPC service in the store: one task per stream, with many watchers on each stream. The watch hub
//! decides which watcher gets which event.
//!
//! Invariant: on a stream, a watcher's `created` response comes before its events, and nothing follows its `canceled`
//! response.

use std::time::Duration;

use corten_base::tasks::{TaskKind, spawn};
use corten_proto::etcd::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_create_request::FilterType,
    watch_request::RequestUnion, watch_server,
};
use corten_store_core::hub::{self, Filters, Output};
use corten_store_core::{Error, Revision, Span};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::access::Origin;
use super::context::Context;
use crate::calls::counted;
use crate::replica::headroom::SMALL_BYTES_MAX;
use crate::replica::watches::Subscription;

/// How many responses are buffered for one watch stream. The number is small, because the backlog belongs in the watch
/// hub, which limits it.
const RESPONSES_MAX: usize = 8;
/// The approximate limit on the bytes of events that a watch stream takes from the watch hub at once.
const POLL_BYTES_MAX: usize = 1024 * 1024;
/// The number of watchers that a store member accepts while its memory is almost used up. An API server cannot work without
/// its watch, so it must be able to open that again.
///
/// Beyond this limit, a stream that asks for another watcher ends with `Unavailable`.
const CRITICAL_WATCHERS_MAX: usize = 256;
/// Interval of progress notifications for idle watchers. Upstream's API server relies on about this value.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// How often a watch stream that requires a leader checks that a leader is known.
const LEADER_CHECK: Duration = Duration::from_secs(1);
/// How many consecutive checks may find no leader before a watch stream that requires a leader is closed. The tolerance
/// keeps an election from cancelling watches.
const LEADERLESS_CHECKS_MAX: u32 = 3;
/// The watch id in responses that concern no single watcher.
const NO_WATCH: i64 = -1;
/// The gRPC metadata key with which a client asks that its watch stream ends when the member has no leader.
const REQUIRE_LEADER: &str = "hasleader";
/// The error with which a member that is short of memory ends a watch stream. Its code is `Unavailable`, after which
/// etcd's clients resume their watches.
const SHORT_OF_MEMORY: &str =
    "corten: the member is short of memory, and has ended this watch stream";

pub(super) struct Watch(pub(super) Context);

/// The response stream of `Watch`.
type Responses = ReceiverStream<Result<WatchResponse, Status>>;

counted! {
    Watch as watch_server::Watch {
    }
    streams {
        watch(Streaming<WatchRequest>) -> WatchStream: Responses = Watch;
    }
}

impl Watch {
    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let requires_leader = request
            .metadata()
            .get(REQUIRE_LEADER)
            .is_some_and(|value| value == "true");
        if requires_leader {
            self.0.require_leader()?;
        }
        let (answers, receiver) = mpsc::channel(RESPONSES_MAX);
        let (origin, requests) = Origin::split(request);
        let stream = Stream {
            context: self.0.clone(),
            origin,
            subscription: self.0.replica().engine().watches().subscribe(),
            answers,
        };
        let requires_leader = requires_leader.then(|| corten_base::ticks::every(LEADER_CHECK));
        spawn(
            "watch-stream",
            TaskKind::Connection,
            stream.run(requests, requires_leader),
        );
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

/// The state of the task that serves one client's watch stream.
struct Stream {
    context: Context,
    origin: Origin,
    subscription: Subscription,
    answers: mpsc::Sender<Result<WatchResponse, Status>>,
}

/// Why a watch stream cannot go on.
enum Ended {
    /// The client has disconnected.
    Gone,
    /// The member lacks the memory for the stream.
    ShortOfMemory,
}

impl Stream {
    async fn run(
        self,
        mut requests: Streaming<WatchRequest>,
        leader_check: Option<tokio::time::Interval>,
    ) {
        // `serve` waits for as long as its client does not read, so the member's signal is awaited outside of it.
        let served = tokio::select! {
            biased;
            () = self.subscription.ended() => Err(Ended::ShortOfMemory),
            served = self.serve(&mut requests, leader_check) => served,
        };
        // The other outcomes are normal: the client disconnected, or it was sent the reason for closing.
        if let Err(Ended::ShortOfMemory) = served {
            drop(self.subscription);
            // Sending fails only if the client has disconnected meanwhile.
            let _ = self
                .answers
                .send(Err(Status::unavailable(SHORT_OF_MEMORY)))
                .await;
        }
    }

    async fn serve(
        &self,
        requests: &mut Streaming<WatchRequest>,
        mut leader_check: Option<tokio::time::Interval>,
    ) -> Result<(), Ended> {
        let mut progress = tokio::time::interval(PROGRESS_EVERY);
        let mut leaderless = 0;
        let mut open = true;
        loop {
            tokio::select! {
                biased;
                // Each arm of this `select!` is cancel-safe: what it waits for, such as a request or a timer tick, is
                // either taken completely or not at all.
                () = self.answers.closed() => return Err(Ended::Gone),
                request = requests.message(), if open => match request {
                    Ok(Some(request)) => {
                        self.context.calls().received(request.encoded_len());
                        self.handle(request).await?;
                    }
                    // The client has half-closed the stream and may still read responses. etcd's clients do not do
                    // this, but other clients may.
                    Ok(None) => open = false,
                    Err(_) => return Err(Ended::Gone),
                },
                () = self.subscription.ready() => self.deliver().await?,
                _ = progress.tick() => {
                    for output in self.subscription.idle_progress() {
                        self.send(self.answer(output)).await?;
                    }
                }
                () = tick(&mut leader_check) => {
                    let lost = self.context.require_leader();
                    leaderless = if lost.is_err() { leaderless + 1 } else { 0 };
                    if let (Err(status), true) = (lost, leaderless > LEADERLESS_CHECKS_MAX) {
                        return self.answers.send(Err(status)).await.map_err(|_| Ended::Gone);
                    }
                }
            }
        }
    }

    async fn handle(&self, request: WatchRequest) -> Result<(), Ended> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                if !self.subscription.cancel(cancel.watch_id) {
                    return Ok(());
                }
                let revision = self.subscription.revision();
                let response = self.response(cancel.watch_id, revision);
                self.send(WatchResponse {
                    canceled: true,
                    ..response
                })
                .await
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.subscription.request_progress();
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(&self, create: &WatchCreateRequest) -> Result<(), Ended> {
        let watches = self.context.replica().engine().watches();
        if self.context.headroom().is_critical() && watches.count() >= CRITICAL_WATCHERS_MAX {
            return Err(Ended::ShortOfMemory);
        }
        let wanted = wanted(create);
        // A watch is authorized only when it is created, so a running watch outlives a revoked permission.
        let permit = self.context.permit(&self.origin, |_, auth, caller| {
            auth.check_read(caller, &wanted.span)
        });
        if let Err(status) = permit.await {
            return self.refuse(denied(&status)).await;
        }
        match self.subscription.watch(create.watch_id, wanted) {
            Ok((watch, revision)) => {
                let response = self.response(watch, revision);
                self.send(WatchResponse {
                    created: true,
                    ..response
                })
                .await
            }
            Err(refused) => self.refuse(refused.to_string()).await,
        }
    }

    async fn refuse(&self, cancel_reason: String) -> Result<(), Ended> {
        let response = self.response(NO_WATCH, self.context.revision());
        self.send(WatchResponse {
            created: true,
            canceled: true,
            cancel_reason,
            ..response
        })
        .await
    }

    async fn deliver(&self) -> Result<(), Ended> {
        loop {
            let outputs = self.subscription.poll(POLL_BYTES_MAX);
            if outputs.is_empty() {
                return Ok(());
            }
            for output in outputs {
                self.send(self.answer(output)).await?;
            }
        }
    }

    fn answer(&self, output: Output) -> WatchResponse {
        match output {
            Output::Events {
                watch,
                revision,
                events,
                fragment,
            } => WatchResponse {
                events,
                fragment,
                ..self.response(watch, revision)
            },
            Output::Progress { watch, revision } => {
                self.response(watch.unwrap_or(NO_WATCH), revision)
            }
            Output::Compacted {
                watch,
                revision,
                compacted,
            } => WatchResponse {
                canceled: true,
                compact_revision: compacted.get(),
                cancel_reason: Error::Compacted.to_string(),
                ..self.response(watch, revision)
            },
        }
    }

    fn response(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse {
            header: self.context.header(revision.get()),
            watch_id,
            ..Default::default()
        }
    }

    async fn send(&self, response: WatchResponse) -> Result<(), Ended> {
        // Each stream encodes its own copy of an event, so one write can take as much memory as there are streams.
        if response.encoded_len() > SMALL_BYTES_MAX && self.context.headroom().is_critical() {
            return Err(Ended::ShortOfMemory);
        }
        self.answers
            .send(Ok(response))
            .await
            .map_err(|_| Ended::Gone)
    }
}

/// Formats a gRPC error as Go prints it, for the cancel reason of a refused watch. etcd's clients compare the whole
/// text, and fetch a new token if the text reports an invalid token.
fn denied(status: &Status) -> String {
    format!(
        "rpc error: code = {:?} desc = {}",
        status.code(),
        status.message()
    )
}

async fn tick(interval: &mut Option<tokio::time::Interval>) {
    match interval {
        Some(interval) => {
            interval.tick().await;
        }
        None => std::future::pending().await,
    }
}

fn wanted(create: &WatchCreateRequest) -> hub::Request {
    // An empty key means the first possible key.
    let key = if create.key.is_empty() {
        bytes::Bytes::from_static(&[0])
    } else {
        create.key.clone()
    };
    let mut filters = Filters::default();
    for filter in create.filters() {
        match filter {
            FilterType::Noput => filters.no_put = true,
            FilterType::Nodelete => filters.no_delete = true,
        }
    }
    hub::Request {
        span: Span::new(&key, &create.range_end),
        start: Revision::new(create.start_revision),
        filters,
        prev_kv: create.prev_kv,
        progress_notify: create.progress_notify,
        fragment: create.fragment,
    }
}
