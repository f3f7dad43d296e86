//! Connections take turns: one that has much to send lets the others go first after each piece.
//!
//! A client on a quick network takes a list of 50 MB as fast as it is encrypted, and the connection's task never has to wait: whoever
//! shares its thread waits instead. Does not bound how much is sent.
//! Invariant: who gives way is woken at once, so nothing waits for another event.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Sent in one turn: 0.2 to 0.4 ms of a processor, as a list of 52 MB takes 86 to 153 ms in all.
const YIELD_BYTES: usize = 128 << 10;

/// A stream whose writer gives way after each turn.
pub(crate) struct YieldingStream<S> {
    stream: S,
    /// Of this turn.
    left: usize,
}

impl<S> YieldingStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            left: YIELD_BYTES,
        }
    }

    fn write<W>(&mut self, cx: &mut Context<'_>, write: W) -> Poll<io::Result<usize>>
    where
        W: FnOnce(&mut S, &mut Context<'_>) -> Poll<io::Result<usize>>,
    {
        if self.left == 0 {
            self.left = YIELD_BYTES;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let written = write(&mut self.stream, cx);
        self.left = match written {
            Poll::Ready(Ok(bytes)) => self.left.saturating_sub(bytes),
            // It waits by itself.
            _ => YIELD_BYTES,
        };
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for YieldingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for YieldingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.write(cx, |stream, cx| Pin::new(stream).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        chunks: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.write(cx, |stream, cx| {
            Pin::new(stream).poll_write_vectored(cx, chunks)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn others_have_their_turn_while_much_is_sent() {
        let turns = Arc::new(AtomicUsize::new(0));
        let others = Arc::clone(&turns);
        let other = async move {
            loop {
                others.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        };
        // A sink takes everything at once.
        let mut stream = YieldingStream::new(tokio::io::sink());
        let much = vec![7; YIELD_BYTES];
        let send = async {
            for _ in 0..20 {
                stream.write_all(&much).await.expect("taken");
            }
        };
        tokio::select! {
            biased;
            () = send => {}
            () = other => {}
        }
        assert_eq!(turns.load(Ordering::Relaxed), 19, "one after each turn");
    }
}
