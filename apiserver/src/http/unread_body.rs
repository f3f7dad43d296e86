//! Drains the part of a request body that the handler did not read.
//!
//! Responding early closes the HTTP/1.1 connection or resets the HTTP/2 stream, and the client may then miss the
//! response. Invariant: draining is limited in bytes, time and number, and buffers nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::http::request::{Body, BoxError};

/// The maximum number of bytes of an unread request body that are read and discarded. A client that sends more may miss
/// the response.
const BYTES_MAX: usize = 16 << 20;
/// The maximum number of request bodies that are drained concurrently. A limit is needed because such a request holds
/// no flow control seat and may be unauthenticated. Beyond the limit, bodies are not drained and clients may miss the
/// response.
const DRAINS_MAX: usize = 1_024;
/// How long the unread rest of a request body is drained before the response is sent anyway.
const WAIT: Duration = Duration::from_secs(5);

/// Holds a request body that the handler dropped before reading it to the end, so that the rest can be drained.
#[derive(Clone, Default)]
pub(crate) struct UnreadBody(Arc<Mutex<Option<Body>>>);

impl UnreadBody {
    /// Wraps a request body so that, if it is dropped before its end, the unread rest is handed to this `UnreadBody`.
    pub(crate) fn watch(&self, body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let watched = Watched {
            body: Some(body),
            home: self.clone(),
        };
        watched.boxed_unsync()
    }

    /// Reads and discards the part of the request body that the handler left unread, if any.
    pub(crate) async fn read(&self) {
        let Some(body) = self.0.lock().take() else {
            return;
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "nobody waits: without a permit, the body is not drained"
        )]
        static DRAINS: Semaphore = Semaphore::const_new(DRAINS_MAX);
        let Ok(_permit) = DRAINS.try_acquire() else {
            return;
        };
        // A timeout while draining the request body is ignored, and the response is sent anyway.
        let _ = tokio::time::timeout(WAIT, drain(body)).await;
    }
}

async fn drain(mut body: Body) {
    let mut read = 0;
    while read < BYTES_MAX {
        let Some(Ok(frame)) = body.frame().await else {
            return;
        };
        read += frame.data_ref().map_or(0, Bytes::len);
    }
}

struct Watched {
    /// The wrapped request body. `None` once it has ended or failed.
    body: Option<Body>,
    home: UnreadBody,
}

impl HttpBody for Watched {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let polled = Pin::new(body).poll_frame(context);
        if matches!(polled, Poll::Ready(None | Some(Err(_)))) {
            self.body = None;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(body) = self.body.take().filter(|body| !body.is_end_stream()) {
            *self.home.0.lock() = Some(body);
        }
    }
}
