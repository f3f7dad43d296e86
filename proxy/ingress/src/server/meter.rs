//! Estimates the memory that one connection of a client or to a backend makes the ingress hold, and can end it.
//!
//! The HTTP libraries do not tell what they hold. So the connection's stream counts the HTTP/2 frames that arrive, and its
//! bodies count those that are taken out again.
//!
//! Invariant: ending a connection frees the frames of its bodies at once, even if nobody reads those bodies.

mod frames;

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use corten_base::process::Failure;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) use self::frames::Frames;

/// The estimated memory of an idle connection, and of each request that is open on it.
const CONNECTION_BYTES: u64 = 32 << 10;
const REQUEST_BYTES: u64 = 64 << 10;
/// The estimated memory of a queued HTTP/2 frame. Even a small frame can keep a read buffer of this size alive.
const FRAME_BYTES: u64 = 16 << 10;
/// What each HTTP/2 frame that a connection has ever received adds to its weight.
const FRAME_WEIGHT: u64 = 256;
const ENDED: &str = "the connection was ended to free memory";

/// What one connection holds.
pub(super) struct Meter {
    pub(super) holder: Holder,
    is_ended: AtomicBool,
    state: Mutex<State>,
}

/// Whom the memory of a connection is charged to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// The address of a client. For IPv6 it is that of the client's /64 network.
    Client(IpAddr),
    /// The namespace of a backend.
    Namespace(Arc<str>),
}

/// The meters of all connections of the ingress.
#[derive(Default)]
pub(super) struct Meters(Mutex<Vec<Weak<Meter>>>);

#[derive(Default)]
struct State {
    requests: u64,
    /// The DATA and HEADERS frames that have arrived and have not been taken out of the HTTP/2 library.
    queued_frames: u64,
    all_frames: u64,
    /// The bytes of responses that the HTTP library has got, but has not written yet.
    unsent_bytes: u64,
    bodies: Vec<Weak<Mutex<Slot>>>,
    /// Wakes the task that waits for the connection's stream.
    waker: Option<Waker>,
}

/// The place of a body, from which [`Meter::end`] can take it.
pub(super) struct Slot {
    body: Option<Incoming>,
    /// Wakes the task that waits for the body's next frame.
    reader: Option<Waker>,
}

/// Counts a request as open on its connection until it is dropped.
pub(super) struct OpenRequest(Arc<Meter>);

/// The stream of a connection, without TLS. It fails once the connection has been ended.
pub(super) struct MeteredStream<S> {
    stream: S,
    frames: Frames,
    meter: Arc<Meter>,
}

/// The body of a request or response that the ingress receives.
pub(super) enum MeteredBody {
    /// A body that can queue nothing, because it is empty or comes over HTTP/1.1.
    Plain(Incoming),
    Queued(Arc<Mutex<Slot>>, Arc<Meter>),
}

impl Holder {
    pub(super) fn client(address: IpAddr) -> Self {
        Self::Client(match address {
            IpAddr::V4(_) => address,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        })
    }
}

impl Meters {
    /// Creates the meter of a new connection.
    pub(super) fn add(&self, holder: Holder) -> Arc<Meter> {
        let meter = Arc::new(Meter {
            holder,
            is_ended: AtomicBool::new(false),
            state: Mutex::default(),
        });
        push_weak(&mut self.0.lock(), &meter);
        meter
    }

    /// The meters of the connections that have not been ended.
    pub(super) fn open(&self) -> Vec<Arc<Meter>> {
        let mut open = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        open.retain(|meter| !meter.is_ended());
        open
    }
}

impl Meter {
    /// The estimated memory of the connection.
    pub(super) fn held_bytes(&self) -> u64 {
        let state = self.state.lock();
        let of_requests = state.requests * REQUEST_BYTES;
        CONNECTION_BYTES + of_requests + state.queued_frames * FRAME_BYTES + state.unsent_bytes
    }

    /// A measure of how likely the connection is to hold memory that [`Self::held_bytes`] misses. Whatever a peer makes
    /// the HTTP/2 library hold, it must have sent frames for it.
    pub(super) fn weight(&self) -> u64 {
        let all_frames = self.state.lock().all_frames;
        self.held_bytes() + all_frames * FRAME_WEIGHT
    }

    pub(super) fn is_ended(&self) -> bool {
        self.is_ended.load(Relaxed)
    }

    /// Makes the connection and its bodies fail.
    pub(super) fn end(&self) {
        self.is_ended.store(true, Relaxed);
        let mut state = self.state.lock();
        let bodies = std::mem::take(&mut state.bodies);
        let waker = state.waker.take();
        drop(state);
        for slot in bodies.iter().filter_map(Weak::upgrade) {
            let mut slot = slot.lock();
            slot.body = None;
            slot.reader.take().into_iter().for_each(Waker::wake);
        }
        waker.into_iter().for_each(Waker::wake);
    }

    pub(super) fn open_request(self: &Arc<Self>) -> OpenRequest {
        self.state.lock().requests += 1;
        OpenRequest(Arc::clone(self))
    }

    /// Counts bytes of a response that are handed to the HTTP library, until the connection's stream gets them.
    pub(super) fn add_unsent(&self, bytes: usize) {
        self.state.lock().unsent_bytes += bytes as u64;
    }

    /// Wraps the body of a message whose headers have just arrived on this connection.
    pub(super) fn body(self: &Arc<Self>, body: Incoming, is_http2: bool) -> MeteredBody {
        if is_http2 {
            self.take_frame();
        }
        if !is_http2 || body.is_end_stream() {
            return MeteredBody::Plain(body);
        }
        let slot = Arc::new(Mutex::new(Slot {
            body: Some(body),
            reader: None,
        }));
        push_weak(&mut self.state.lock().bodies, &slot);
        MeteredBody::Queued(slot, Arc::clone(self))
    }

    fn take_frame(&self) {
        let mut state = self.state.lock();
        state.queued_frames = state.queued_frames.saturating_sub(1);
    }
}

/// Adds `value` to a list, and removes the values that are gone whenever the list would have to grow.
fn push_weak<T>(list: &mut Vec<Weak<T>>, value: &Arc<T>) {
    if list.len() == list.capacity() {
        list.retain(|weak| weak.strong_count() > 0);
        list.reserve(list.len());
    }
    list.push(Arc::downgrade(value));
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.requests -= 1;
        // The HTTP/2 library discards some frames, such as those of a stream that was reset. That error of the estimate
        // does not outlast the connection's requests.
        if state.requests == 0 {
            state.queued_frames = 0;
        }
    }
}

impl<S: Unpin> MeteredStream<S> {
    pub(super) fn new(stream: S, frames: Frames, meter: Arc<Meter>) -> Self {
        Self {
            stream,
            frames,
            meter,
        }
    }

    /// Runs one `operation` on the stream, and fails if the connection has been ended. `written` tells from the result how
    /// many bytes the operation has sent.
    fn operate<T>(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
        written: fn(&T) -> usize,
    ) -> Poll<io::Result<T>> {
        let result = if self.meter.is_ended() {
            Poll::Pending
        } else {
            operation(Pin::new(&mut self.stream), cx)
        };
        let mut state = self.meter.state.lock();
        match &result {
            Poll::Ready(Ok(done)) => {
                state.unsent_bytes = state.unsent_bytes.saturating_sub(written(done) as u64);
            }
            Poll::Ready(Err(_)) => {}
            // This check is under the lock, so that either it sees the end, or `Meter::end` sees the waker.
            Poll::Pending if self.meter.is_ended() => {
                return Poll::Ready(Err(io::Error::other(ENDED)));
            }
            Poll::Pending => remember(&mut state.waker, cx),
        }
        result
    }
}

fn remember(waker: &mut Option<Waker>, cx: &Context<'_>) {
    if !waker
        .as_ref()
        .is_some_and(|known| known.will_wake(cx.waker()))
    {
        *waker = Some(cx.waker().clone());
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let result = self.operate(cx, |stream, cx| stream.poll_read(cx, buffer), |()| 0);
        let count = self.frames.count(&buffer.filled()[start..]);
        if count.all > 0 {
            let mut state = self.meter.state.lock();
            state.all_frames += count.all;
            state.queued_frames += count.of_messages;
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.operate(
            cx,
            |stream, cx| stream.poll_write(cx, bytes),
            |count| *count,
        )
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.operate(
            cx,
            |stream, cx| stream.poll_write_vectored(cx, slices),
            |count| *count,
        )
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.operate(cx, |stream, cx| stream.poll_flush(cx), |()| 0)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.operate(cx, |stream, cx| stream.poll_shutdown(cx), |()| 0)
    }
}

impl Body for MeteredBody {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        let (slot, meter) = match &mut *self {
            Self::Plain(body) => return Pin::new(body).poll_frame(cx).map_err(Into::into),
            Self::Queued(slot, meter) => (slot, meter),
        };
        let mut slot = slot.lock();
        let Some(body) = &mut slot.body else {
            return Poll::Ready(Some(Err(ENDED.into())));
        };
        let frame = Pin::new(body).poll_frame(cx);
        match &frame {
            Poll::Ready(Some(Ok(_))) => meter.take_frame(),
            Poll::Ready(_) => {}
            Poll::Pending => remember(&mut slot.reader, cx),
        }
        frame.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Plain(body) => body.is_end_stream(),
            Self::Queued(slot, _) => slot.lock().body.as_ref().is_some_and(Body::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Plain(body) => body.size_hint(),
            Self::Queued(slot, _) => slot
                .lock()
                .body
                .as_ref()
                .map(Body::size_hint)
                .unwrap_or_default(),
        }
    }
}
