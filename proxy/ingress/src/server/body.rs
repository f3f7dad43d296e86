//! The bodies of the requests and responses that pass through the ingress. Invariant: bodies are streamed, never
//! buffered.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use corten_base::process::Failure;
use corten_ingress_config::model::Limits;
use http::StatusCode;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::backend::Lease;
use super::connection::InFlight;
use super::meter::MeteredBody;
use super::mirror;
use super::small_frames::SmallFrames;

type NextFrame = Poll<Option<Result<Frame<Bytes>, Failure>>>;

#[derive(Default)]
pub(super) enum RequestBody {
    #[default]
    Empty,
    Client(
        MeteredBody,
        Arc<Mutex<Upload>>,
        Vec<mirror::Feed>,
        SmallFrames,
    ),
    Mirror(mirror::Copy, SmallFrames),
}

/// The progress of a request's body, for the task that waits for the response.
pub(super) struct Upload {
    /// The route's limits for this request. Their `body_bytes` counts down as the body is read.
    limits: Limits,
    /// When the request times out. Each frame of the request's body moves the deadline.
    pub(super) deadline: Instant,
    /// The status to send to the client, if the upload failed through the client's fault.
    pub(super) error: Option<StatusCode>,
}

pub(super) struct ResponseBody {
    pub(super) content: Content,
    pub(super) in_flight: InFlight,
    pub(super) small: SmallFrames,
}

pub(super) enum Content {
    Text(Bytes),
    Backend(MeteredBody, Lease),
}

impl Default for Content {
    fn default() -> Self {
        Self::Text(Bytes::new())
    }
}

impl RequestBody {
    pub(super) fn new(body: MeteredBody, limits: Limits, mirrors: Vec<mirror::Feed>) -> Self {
        if body.is_end_stream() {
            return Self::Empty;
        }
        let upload = Upload {
            limits,
            deadline: Instant::now() + limits.send,
            error: None,
        };
        Self::Client(
            body,
            Arc::new(Mutex::new(upload)),
            mirrors,
            SmallFrames::default(),
        )
    }

    pub(super) fn upload(&self) -> Option<Arc<Mutex<Upload>>> {
        match self {
            Self::Client(_, upload, ..) => Some(Arc::clone(upload)),
            _ => None,
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> NextFrame {
        let (body, upload, mirrors, small) = match &mut *self {
            Self::Empty => return Poll::Ready(None),
            Self::Mirror(copy, small) => {
                ready!(small.poll_ready(cx));
                return copy.poll_data(cx).map_ok(|it| Frame::data(small.count(it)));
            }
            Self::Client(body, upload, mirrors, small) => (body, upload, mirrors, small),
        };
        ready!(small.poll_ready(cx));
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx)).transpose();
        let mut upload = upload.lock();
        // A request's trailers are dropped, because they have not passed the checks that headers get.
        let frame = frame
            .inspect_err(|_| upload.error = Some(StatusCode::BAD_REQUEST))?
            .filter(Frame::is_data);
        let length = frame
            .as_ref()
            .and_then(Frame::data_ref)
            .map_or(0, Bytes::len);
        let Some(left) = upload.limits.body_bytes.checked_sub(length as u64) else {
            upload.error = Some(StatusCode::PAYLOAD_TOO_LARGE);
            return Poll::Ready(Some(Err("the body is too large".into())));
        };
        upload.limits.body_bytes = left;
        let is_complete = frame.is_none() || body.is_end_stream();
        mirrors.retain(|mirror| {
            mirror
                .send(frame.as_ref().and_then(Frame::data_ref), is_complete)
                .is_some()
        });
        upload.deadline = Instant::now()
            + if is_complete {
                upload.limits.read
            } else {
                upload.limits.send
            };
        Poll::Ready(frame.map(|it| Ok(it.map_data(|data| small.count(data)))))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Client(body, ..) => body.is_end_stream(),
            Self::Mirror(..) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Client(body, ..) => body.size_hint(),
            Self::Mirror(..) => SizeHint::default(),
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> NextFrame {
        // Wait until few enough small frames of this body are queued for the client. The response counts as blocked on
        // the client during this wait, because returning the previous frame has marked it so.
        ready!(self.small.poll_ready(cx));
        let frame = match &mut self.content {
            Content::Text(text) => {
                Poll::Ready((!text.is_empty()).then(|| Ok(Frame::data(std::mem::take(text)))))
            }
            Content::Backend(_, lease) if lease.denied().is_triggered() => {
                Poll::Ready(Some(Err("denied by a NetworkPolicy".into())))
            }
            Content::Backend(body, _) => Pin::new(body).poll_frame(cx),
        };
        if let Poll::Ready(Some(Ok(frame))) = &frame {
            let length = frame.data_ref().map_or(0, Bytes::len);
            self.in_flight.client.meter.add_unsent(length);
            if let Some(entry) = &mut self.in_flight.entry {
                entry.bytes += length as u64;
            }
        }
        self.in_flight.set_blocked(frame.is_ready());
        frame.map_ok(|it| it.map_data(|data| self.small.count(data)))
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Text(text) => text.is_empty(),
            Content::Backend(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Text(text) => SizeHint::with_exact(text.len() as u64),
            Content::Backend(body, _) => body.size_hint(),
        }
    }
}
