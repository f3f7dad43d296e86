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

/// Maximum bytes to discard; a client that sends more may miss the response.
const BYTES_MAX: usize = 16 << 20;
/// A request that is drained has no seat, and may be anybody's. Beyond this many, clients may miss the response.
const DRAINS_MAX: usize = 1_024;
/// Timeout for draining.
const WAIT: Duration = Duration::from_secs(5);

/// Receives a request body that was dropped before its end.
#[derive(Clone, Default)]
pub(crate) struct UnreadBody(Arc<Mutex<Option<Body>>>);

impl UnreadBody {
    /// Wraps a body so that its unread part is returned here on drop.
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

    /// Drains the unread part, if any.
    pub(crate) async fn read(&self) {
        let Some(body) = self.0.lock().take() else {
            return;
        };
        static DRAINS: Semaphore = Semaphore::const_new(DRAINS_MAX);
        let Ok(_permit) = DRAINS.try_acquire() else {
            return;
        };
        // On timeout the response is sent anyway.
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
    /// `None` after the end.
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
