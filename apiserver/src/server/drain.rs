//! Moving clients away from a server that is stopping or has lost the store, without failing a request.
//!
//! ```text
//! SIGTERM ──── delay / 2 ──────────────────── delay ───────────────── timeout
//! not ready    GOAWAY and watches closed,     the port closes;        the rest
//!              one connection after another   requests finish         is cut
//! ```
//!
//! The first half lets load balancers and server lists notice; the spread keeps clients from all reconnecting at once.
//! An idle HTTP/1.1 connection outlasts the port, because only a response can tell its client to leave.
//! Invariant: a watch is closed between two events, so its client resumes elsewhere without a relist.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use corten_base::shutdown::Shutdown;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::CONNECTION;
use http::{HeaderMap, HeaderValue, Response, StatusCode, Version};
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::http::request::{Body, BoxError};

/// Time for a connection that was accepted just before the port closed to send its request.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(500);
/// How long a connection lasts on a server without the store, in seconds. It suffices for a request such as `/readyz`, and
/// keeps clients from reconnecting in a tight loop when no server has the store.
const STORE_LOST_GRACE: std::ops::Range<f64> = 1.0..3.0;
/// As long as a request may take.
const GRACEFUL_TIMEOUT: Duration = Duration::from_secs(60);

/// A response extension that marks a watch. Each frame of its body must hold whole events.
#[derive(Clone, Copy)]
pub(crate) struct WatchResponse {
    pub(crate) grpc: bool,
}

/// The stages of a stop, shared by the connections of one listener.
#[derive(Clone, Default)]
pub(super) struct Drain {
    delay: Duration,
    stopping: Shutdown,
    /// Fires when the port is to close.
    pub(super) closed: Shutdown,
    /// Whether the store is unreachable; `None` for connections within the process, which have no other server.
    store_lost: Option<watch::Receiver<bool>>,
    /// Whether a close cannot race with the connection's next request: it is HTTP/2, or its last response is a watch.
    closes_safely: Arc<AtomicBool>,
}

impl Drain {
    pub(super) fn new(
        stopping: Shutdown,
        delay: Duration,
        store_lost: watch::Receiver<bool>,
    ) -> Self {
        Self {
            delay,
            stopping,
            closed: Shutdown::new(),
            store_lost: Some(store_lost),
            closes_safely: Arc::default(),
        }
    }

    /// The same stages with a token of their own, so that connections do not contend for one lock.
    pub(super) fn for_connection(&self) -> Self {
        Self {
            stopping: self.stopping.child(),
            closes_safely: Arc::default(),
            ..self.clone()
        }
    }

    /// Waits for the stop and the delay, then closes the port.
    pub(super) async fn close_after_delay(self) {
        self.stopping.wait().await;
        sleep(self.delay).await;
        self.closed.trigger();
    }

    /// How long requests may run after the port has closed. Without a delay the operator wants a quick stop.
    pub(super) fn timeout(&self) -> Duration {
        match self.delay.is_zero() {
            true => super::DRAIN,
            false => GRACEFUL_TIMEOUT,
        }
    }

    /// Returns when the calling connection is to send GOAWAY.
    pub(super) async fn goaway_due(&self) {
        tokio::select! {
            biased;
            () = self.stopped() => {}
            () = self.lost_store() => {}
        }
    }

    /// Watches here have stalled, and another server may have a quorum.
    async fn lost_store(&self) {
        if let Some(mut lost) = self.store_lost.clone() {
            while lost.wait_for(|lost| *lost).await.is_ok() {
                sleep(Duration::from_secs_f64(rand::random_range(
                    STORE_LOST_GRACE,
                )))
                .await;
                if *lost.borrow() {
                    return;
                }
            }
        }
        std::future::pending().await
    }

    async fn stopped(&self) {
        self.stopping.wait().await;
        let spread = self.delay.mul_f64(rand::random_range(0.5..1.0));
        let early = sleep(spread).map(|()| self.closes_safely.load(Ordering::Relaxed));
        tokio::select! {
            biased;
            () = self.closed.wait() => sleep(self.delay.min(FIRST_REQUEST_GRACE)).await,
            true = early => {}
        }
    }

    /// Prepares a response for a stop. `goaway` fires when its connection has sent GOAWAY.
    pub(super) fn prepare(
        &self,
        mut response: Response<Body>,
        version: Version,
        goaway: &Shutdown,
    ) -> Response<Body> {
        let watch = response.extensions().get::<WatchResponse>().copied();
        if version >= Version::HTTP_2 || watch.is_some() {
            self.closes_safely.store(true, Ordering::Relaxed);
        }
        // HTTP/1.1 has no GOAWAY, and closing a connection between two requests would race with the second. A watch
        // may be ended by a stop long after its headers were sent.
        if version < Version::HTTP_2
            && response.status() != StatusCode::SWITCHING_PROTOCOLS
            && (watch.is_some() || self.stopping.is_triggered())
        {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        let Some(WatchResponse { grpc }) = watch else {
            return response;
        };
        if response.body().is_end_stream() || response.status() != StatusCode::OK {
            return response;
        }
        let goaway = goaway.clone();
        let goaway = Some(async move { goaway.wait().await }.boxed());
        response.map(|body| WatchBody { body, grpc, goaway }.boxed_unsync())
    }
}

/// A watch that finishes regularly at GOAWAY; otherwise it would keep its connection open until that is cut.
struct WatchBody {
    body: Body,
    grpc: bool,
    /// `None` once it has fired.
    goaway: Option<BoxFuture<'static, ()>>,
}

impl HttpBody for WatchBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { body, grpc, goaway } = &mut *self;
        let Some(signal) = goaway else {
            return Poll::Ready(None);
        };
        // Events that are ready go first, which keeps the signal's lock off the busy path.
        let frame = Pin::new(body).poll_frame(context);
        if frame.is_ready() || signal.poll_unpin(context).is_pending() {
            return frame;
        }
        *goaway = None;
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        Poll::Ready(grpc.then(|| Ok(Frame::trailers(trailers))))
    }
}
