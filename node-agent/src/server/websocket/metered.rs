//! Charges a session for the large messages of its WebSocket while they arrive.
//!
//! The WebSocket library hands over only whole messages, and client libraries may send a whole file as one. The library
//! also keeps its buffer afterwards, so a session pays for its largest message until it ends.
//!
//! Invariant: at most one read of data is buffered before it has been charged.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use corten_base::tenants::Share;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::server::allowance::{Allowance, OverShare};

/// The size up to which a message is covered by the charge for its session, and the step by which the charge grows.
const STEP_BYTES: u64 = 128 << 10;
/// How often a message can be in memory: as it has arrived, joined from its fragments, and decoded from base64.
const COPIES: u64 = 3;

/// The connection below a WebSocket. Reading fails once the session's namespace cannot pay for the current message.
pub(in crate::server) struct Metered {
    io: TokioIo<Upgraded>,
    allowance: Allowance,
    /// The bytes that were read since the last whole message. The reader of the messages resets it.
    pub(super) unfinished: Arc<AtomicU64>,
    /// The charge for each step by which the largest message has exceeded the first.
    steps: Vec<Share>,
    /// Why reading has failed, if that was for lack of memory.
    pub(super) refusal: Option<OverShare>,
}

impl Metered {
    pub(super) fn new(upgraded: Upgraded, allowance: Allowance) -> Self {
        Self {
            io: TokioIo::new(upgraded),
            allowance,
            unfinished: Arc::default(),
            steps: Vec::new(),
            refusal: None,
        }
    }

    /// The connection, which is no longer metered, and the charge for its session.
    pub(super) fn into_parts(self) -> (TokioIo<Upgraded>, Allowance) {
        (self.io, self.allowance)
    }

    fn charge(&mut self, bytes: u64) -> Result<(), OverShare> {
        let unfinished = self.unfinished.fetch_add(bytes, Ordering::Relaxed) + bytes;
        while (self.steps.len() as u64) < unfinished / STEP_BYTES {
            self.steps
                .push(self.allowance.reserve(COPIES * STEP_BYTES)?);
        }
        Ok(())
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
        let charged = self.charge((buffer.filled().len() - before) as u64);
        Poll::Ready(charged.map_err(|refusal| {
            self.refusal = Some(refusal.clone());
            io::Error::other(refusal)
        }))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
