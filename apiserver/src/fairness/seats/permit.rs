//! The request permit, which holds a request's seats until the response no longer needs them.
//!
//! A buffered response releases them immediately. A streamed list or watch keeps them until its body ends or first has
//! nothing to send. A stalled or very slow response loses its seats and continues without, so that it blocks no other
//! client. Invariant: seats never outlive the request and its response.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use http::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::metrics::Route;
use super::work::{self, WorkEstimate};
use super::{Seat, Seats};
use crate::access::user::User;
use crate::http::request::{Body, BoxError, RequestInfo};

/// A response that makes no progress for this interval loses its seats.
pub(super) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time that a response holds seats; beyond it the client is the bottleneck.
const HOLD_MAX: Duration = Duration::from_secs(10);

/// A request's claim on seats. Clones share it; gRPC methods find it in the request's extensions.
#[derive(Clone)]
pub(crate) struct RequestPermit(Arc<Inner>);

struct Inner {
    seats: Arc<Seats>,
    user: Arc<User>,
    route: OnceLock<Arc<Route>>,
    seat: Mutex<Option<Seat>>,
    /// Whether the body has produced data since the last stall check.
    progressed: AtomicBool,
}

impl RequestPermit {
    /// A permit that has no seats yet.
    pub(crate) fn new(seats: &Arc<Seats>, user: &Arc<User>) -> Self {
        Self(Arc::new(Inner {
            seats: Arc::clone(seats),
            user: Arc::clone(user),
            route: OnceLock::new(),
            seat: Mutex::new(None),
            progressed: AtomicBool::new(false),
        }))
    }

    /// A permit without seats for the same user, for one part of a batch.
    pub(crate) fn another(&self) -> Self {
        Self::new(&self.0.seats, &self.0.user)
    }

    /// Waits for seats, or fails with 429.
    pub(crate) async fn enter(&self, info: &RequestInfo, work: WorkEstimate) -> Result<(), Status> {
        let Inner { seats, user, .. } = &*self.0;
        seats.heartbeats.align(user, info).await;
        let (flow, route) = seats.classify(user, info);
        // A request enters once.
        drop(self.0.route.set(Arc::clone(&route)));
        let wanted = work::seats(info, work, &seats.objects);
        let seat = seats
            .enter(&flow, &route, wanted, info.is_read_only())
            .await?;
        let before = self.0.seat.lock().replace(seat);
        drop(before);
        Ok(())
    }

    /// Adds the flow control headers, and releases the seats now or ties them to the streamed body.
    pub(crate) fn attach_to(&self, mut response: Response<Body>) -> Response<Body> {
        if let Some(route) = self.0.route.get() {
            route.label(response.headers_mut());
        }
        let body = response.body();
        if body.is_end_stream() || body.size_hint().exact().is_some() || !self.0.holds() {
            self.0.release();
            return response;
        }
        self.0.seats.open_responses.add(&self.0);
        let permit = self.clone();
        response.map(|body| PermitBody { body, permit }.boxed_unsync())
    }
}

impl Inner {
    fn holds(&self) -> bool {
        self.seat.lock().is_some()
    }

    fn release(&self) {
        // Drop the seat outside this lock, because releasing takes another one.
        let seat = self.seat.lock().take();
        drop(seat);
    }
}

/// A streamed response body that holds a permit.
struct PermitBody {
    body: Body,
    permit: RequestPermit,
}

impl HttpBody for PermitBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(_))) => self.permit.0.progressed.store(true, Ordering::Relaxed),
            Poll::Pending | Poll::Ready(None | Some(Err(_))) => self.permit.0.release(),
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Responses that hold seats, plus those that finished since the last stall check.
#[derive(Default)]
pub(super) struct OpenResponses {
    all: Mutex<VecDeque<OpenResponse>>,
    added: Notify,
}

struct OpenResponse {
    permit: Weak<Inner>,
    since: Instant,
    check_at: Instant,
}

impl OpenResponses {
    fn add(&self, permit: &Arc<Inner>) {
        let since = Instant::now();
        self.all.lock().push_back(OpenResponse {
            permit: Arc::downgrade(permit),
            since,
            check_at: since + STALL_CHECK_INTERVAL,
        });
        self.added.notify_one();
    }

    pub(super) async fn wait_for_any(&self) {
        while self.all.lock().is_empty() {
            self.added.notified().await;
        }
    }

    /// Releases the seats of responses that have stalled or exceeded [`HOLD_MAX`].
    pub(super) fn release_stalled(&self) {
        let now = Instant::now();
        let due = {
            let mut responses = self.all.lock();
            // Entries are appended, so they are sorted by `check_at`.
            let due = responses.partition_point(|response| response.check_at <= now);
            responses.drain(..due).collect::<Vec<_>>()
        };
        for response in due {
            let Some(permit) = response.permit.upgrade().filter(|permit| permit.holds()) else {
                continue;
            };
            let progressed = permit.progressed.swap(false, Ordering::Relaxed);
            if !progressed || now.duration_since(response.since) >= HOLD_MAX {
                permit.release();
                continue;
            }
            self.all.lock().push_back(OpenResponse {
                check_at: now + STALL_CHECK_INTERVAL,
                ..response
            });
        }
    }
}
