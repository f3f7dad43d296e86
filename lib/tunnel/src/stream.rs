//! One connection through a tunnel: an HTTP/2 stream that behaves like a TCP socket.
//!
//! A task moves each arriving frame into one buffer at once. If frames stayed in the HTTP/2 library until somebody read
//! them, a window of tiny frames would take hundreds of times its size in memory.
//!
//! Invariant: a stream that is cut gives its reader an error, and never an ordinary end of data.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use corten_base::tasks::{TaskKind, spawn};
use h2::{FlowControl, Reason, RecvStream, SendStream};
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf, copy_buf, split};
use tokio::sync::oneshot;

use crate::protocol::{self, FRAME_BYTES_MAX};

/// How long a dropped stream waits for the peer to close its side too, before it is reset. Data that was written
/// before the drop is delivered meanwhile.
const LINGER: Duration = Duration::from_secs(30);
/// The size in bytes of each of the two buffers of [`Stream::relay`].
const BUFFER_BYTES: usize = 32 << 10;

/// Why a tunnel was closed on purpose, such as for missing pings. Its streams put this into their errors.
pub(crate) type Cause = Arc<OnceLock<String>>;

/// A connection through a tunnel. Shutting it down closes only the sending side, as with TCP.
pub struct Stream {
    /// Shared only within [`Stream::relay`], which watches for a reset while it copies.
    sender: Arc<Mutex<SendStream<Bytes>>>,
    window: FlowControl,
    inbox: Arc<Mutex<Inbox>>,
    cause: Cause,
    is_shut_down: bool,
    /// Tells the receiving task that this stream was dropped.
    _alive: oneshot::Sender<()>,
}

/// What has arrived on a stream and has not been read. Flow control limits the data to one window.
#[derive(Default)]
struct Inbox {
    data: BytesMut,
    /// How the peer's data has ended: in order, or with this error message. `None` while more may come.
    end: Option<Result<(), String>>,
    reader: Option<Waker>,
}

impl Stream {
    /// Joins the two halves of an HTTP/2 stream. `slot` is dropped once the stream takes no more resources.
    pub(crate) fn new(
        sender: SendStream<Bytes>,
        mut receiver: RecvStream,
        cause: Cause,
        slot: impl Send + 'static,
    ) -> Self {
        let (alive, mut dropped) = oneshot::channel();
        let stream = Self {
            sender: Arc::new(Mutex::new(sender)),
            window: receiver.flow_control().clone(),
            inbox: Arc::default(),
            cause: Arc::clone(&cause),
            is_shut_down: false,
            _alive: alive,
        };
        let inbox = Arc::clone(&stream.inbox);
        spawn("tunnel-stream", TaskKind::Connection, async move {
            tokio::select! {
                biased;
                // Both arms are cancel-safe: a receive, and a loop that stores each frame before it waits again.
                _ = &mut dropped => linger(&mut receiver, &inbox).await,
                () = receive(&mut receiver, &inbox, &cause) => drop(dropped.await),
            }
            drop((receiver, slot));
        });
        stream
    }

    /// Copies data between this stream and `socket`, until both directions have ended, the stream is reset, or the
    /// tunnel is cut. If reading from `socket` fails, the peer gets all data that was read before, and then the error.
    pub async fn relay(self, socket: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let sender = Arc::clone(&self.sender);
        let (from_peer, mut to_peer) = split(self);
        let (from_socket, mut to_socket) = split(socket);
        let mut from_peer = BufReader::with_capacity(BUFFER_BYTES, from_peer);
        let mut from_socket = BufReader::with_capacity(BUFFER_BYTES, from_socket);
        let inbound = async {
            // A server may answer and close before it has read the whole request. So a failure here must not end the
            // other direction, which still has to deliver that answer.
            if copy_buf(&mut from_peer, &mut to_socket).await.is_ok() {
                drop(to_socket.shutdown().await);
            }
            Ok(())
        };
        let outbound = async {
            copy_buf(&mut from_socket, &mut to_peer).await?;
            to_peer.shutdown().await
        };
        // Without this, a socket that stays silent after the peer has closed its side would be kept for ever.
        let reset = poll_fn(|context| sender.lock().poll_reset(context));
        let outcome = tokio::select! {
            biased;
            // No arm needs to be cancel-safe, because the first to end ends the connection.
            copied = async { tokio::try_join!(inbound, outbound) } => copied.map(drop),
            _ = reset => Err(io::ErrorKind::ConnectionReset.into()),
        };
        if let Err(error) = &outcome {
            // The error goes into trailers, which follow the data. A reset would discard the data that is still queued.
            let mut trailers = HeaderMap::new();
            protocol::set_error(&mut trailers, &error.to_string());
            // Sending fails only if the stream is closed already.
            let _ = sender.lock().send_trailers(trailers);
        }
        outcome
    }

    fn write_error(&self, error: Option<h2::Error>) -> io::Error {
        let received = self.inbox.lock().end.clone().and_then(Result::err);
        let message = received.or_else(|| Some(describe(&error?, &self.cause)));
        let message = message.unwrap_or_else(|| "the connection is closed".to_owned());
        io::Error::new(io::ErrorKind::BrokenPipe, message)
    }
}

/// Moves the peer's data into `inbox` until it ends.
async fn receive(receiver: &mut RecvStream, inbox: &Mutex<Inbox>, cause: &Cause) {
    loop {
        let frame = receiver.data().await;
        let trailers = match frame {
            None => receiver.trailers().await.ok().flatten(),
            Some(_) => None,
        };
        let mut inbox = inbox.lock();
        match frame {
            Some(Ok(data)) => inbox.data.extend_from_slice(&data),
            // Trailers carry the error of the connection behind the peer.
            None => {
                inbox.end = Some(
                    trailers
                        .as_ref()
                        .map(protocol::error_of)
                        .map_or(Ok(()), Err),
                )
            }
            // An HTTP/2 server that has sent all its data and wants no more resets the stream with `NO_ERROR`.
            Some(Err(error)) if error.is_reset() && error.reason() == Some(Reason::NO_ERROR) => {
                inbox.end = Some(Ok(()));
            }
            Some(Err(error)) => inbox.end = Some(Err(describe(&error, cause))),
        }
        if let Some(reader) = inbox.reader.take() {
            reader.wake();
        }
        if inbox.end.is_some() {
            return;
        }
    }
}

/// Waits for the peer to close its side of a dropped stream. As with TCP, data that will never be read ends the wait,
/// and the stream is then reset.
async fn linger(receiver: &mut RecvStream, inbox: &Mutex<Inbox>) {
    let has_unread_data = !inbox.lock().data.is_empty();
    if !has_unread_data {
        drop(tokio::time::timeout(LINGER, receiver.data()).await);
    }
}

/// Describes the error of a stream for a user.
pub(crate) fn describe(error: &h2::Error, cause: &Cause) -> String {
    if error.is_reset() {
        return "connection reset by peer".to_owned();
    }
    let cause = cause.get().cloned().unwrap_or_else(|| why_closed(error));
    format!("the node's tunnel was cut: {cause}")
}

/// Describes the error of a whole tunnel for a user. The text of a GOAWAY frame is left out, because the peer chooses it.
pub(crate) fn why_closed(error: &h2::Error) -> String {
    let is_close = |kind| {
        matches!(
            kind,
            io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof
        )
    };
    match (error.get_io(), error.reason()) {
        (Some(failure), _) if !is_close(failure.kind()) => failure.to_string(),
        (None, Some(reason)) if reason != Reason::NO_ERROR => format!("HTTP/2 error {reason:?}"),
        _ => CLOSED.to_owned(),
    }
}

/// Why a tunnel has ended if its connection was simply closed.
pub(crate) const CLOSED: &str = "its connection was closed";

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inbox = self.inbox.lock();
        if inbox.data.is_empty() {
            return match inbox.end.clone() {
                Some(end) => Poll::Ready(
                    end.map_err(|message| io::Error::new(io::ErrorKind::ConnectionReset, message)),
                ),
                None => {
                    // An idle stream keeps no buffer.
                    inbox.data = BytesMut::new();
                    inbox.reader = Some(context.waker().clone());
                    Poll::Pending
                }
            };
        }
        let count = inbox.data.len().min(buffer.remaining());
        buffer.put_slice(&inbox.data[..count]);
        inbox.data.advance(count);
        drop(inbox);
        // Opening the window fails only on a closed stream, which the reader learns when it has read all data.
        let _ = self.window.release_capacity(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let offered: usize = slices.iter().map(|slice| slice.len()).sum();
        let wanted = offered.min(FRAME_BYTES_MAX as usize);
        if wanted == 0 {
            return Poll::Ready(Ok(0));
        }
        let mut sender = self.sender.lock();
        sender.reserve_capacity(wanted);
        while sender.capacity() == 0 {
            match ready!(sender.poll_capacity(context)) {
                Some(Ok(_)) => {}
                ended => return Poll::Ready(Err(self.write_error(ended.and_then(Result::err)))),
            }
        }
        let count = wanted.min(sender.capacity());
        let mut frame = Vec::with_capacity(count);
        for slice in slices {
            frame.extend_from_slice(&slice[..slice.len().min(count - frame.len())]);
        }
        match sender.send_data(frame.into(), false) {
            Ok(()) => Poll::Ready(Ok(count)),
            Err(_) => Poll::Ready(Err(self.write_error(None))),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The tunnel's own task writes queued frames without being asked.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.is_shut_down, true) {
            // Sending fails only if the stream is closed already, which is the wanted state.
            let _ = self.sender.lock().send_data(Bytes::new(), true);
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if !self.is_shut_down {
            // Sending fails only if the stream is closed already, which is the wanted state.
            let _ = self.sender.lock().send_data(Bytes::new(), true);
        }
    }
}
