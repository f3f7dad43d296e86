//! Copies bytes between an upgraded client connection and a backend.
//!
//! Invariant: data sent before a close reaches the other side, even after a reset or a missing TLS `close_notify`.
//! `tokio::io::copy_bidirectional` would discard its buffer on such errors.

use std::io::ErrorKind;

use corten_base::linger::{LINGER, discard};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::exit_status::Session;

/// The size of the buffer that copies a stream's bytes. It matches the maximum size of a TLS record.
const CHUNK_BYTES: usize = 16 * 1024;
/// Why a stream has ended if its sender has closed it.
const CLOSED: &str = "the connection was closed";

/// Waits until the connections to the client and to the backend are both upgraded, then copies bytes between them. The
/// request's audit record stays open until the connections close.
pub(crate) fn pipe(client: OnUpgrade, far_side: OnUpgrade) -> impl Future<Output = ()> {
    pipe_session(client, far_side, None)
}

/// Like [`pipe`]. If the backend's data belongs to an exec or attach `session`, the client always gets an exit status.
pub(super) fn pipe_session(
    client: OnUpgrade,
    far_side: OnUpgrade,
    session: Option<Session>,
) -> impl Future<Output = ()> {
    let audit = crate::access::audit::current();
    async move {
        upgrade_and_join(client, far_side, session).await;
        drop(audit);
    }
}

async fn upgrade_and_join(client: OnUpgrade, far_side: OnUpgrade, session: Option<Session>) {
    match futures::try_join!(client, far_side) {
        Ok((client, far_side)) => join(TokioIo::new(client), TokioIo::new(far_side), session).await,
        Err(error) => tracing::debug!(%error, "stream was not upgraded"),
    }
}

/// Copies both ways until both sides close, or until [`LINGER`] after the backend closes. Upstream disconnects the
/// client immediately.
async fn join<C, F>(client: C, far_side: F, session: Option<Session>)
where
    C: AsyncRead + AsyncWrite,
    F: AsyncRead + AsyncWrite,
{
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_far_side, mut to_far_side) = tokio::io::split(far_side);
    let inward = async {
        copy(&mut from_client, &mut to_far_side, None).await;
        // After copying to the backend has ended, the client's input is still read and discarded. Closing a socket with
        // unread input would reset the connection while the backend's output is still on its way to the client.
        let _ = discard(&mut from_client).await;
    };
    let outward = copy(&mut from_far_side, &mut to_client, session);
    tokio::pin!(inward, outward);
    tokio::select! {
        biased;
        () = &mut outward => {
            if tokio::time::timeout(LINGER, inward).await.is_err() {
                tracing::debug!("disconnected a client that stayed after the end of its stream");
            }
        }
        () = &mut inward => outward.await,
    }
}

/// Copies until EOF or an error, then shuts the writer down. A `session` holds back frames that are not whole yet, and
/// may add frames at the end.
async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut session: Option<Session>,
) {
    let mut pending = Vec::new();
    let cause = loop {
        pending.reserve(CHUNK_BYTES);
        match from.read_buf(&mut pending).await {
            Ok(0) => break CLOSED.to_owned(),
            Ok(_) => {}
            // TLS reports this if its connection is closed without `close_notify`.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => break CLOSED.to_owned(),
            Err(error) => break error.to_string(),
        }
        let count = match &mut session {
            Some(session) => session.forwardable(&pending),
            None => pending.len(),
        };
        if let Err(error) = send(to, &pending[..count]).await {
            session = None;
            break error.to_string();
        }
        pending.drain(..count);
    };
    tracing::debug!(cause, "one direction of a stream has ended");
    if let Some(session) = session {
        // An error is ignored, because the client may already be gone.
        let _ = send(to, &session.missing_end(&cause)).await;
    }
    // An error from the shutdown is ignored, because the peer may already be gone.
    let _ = to.shutdown().await;
}

/// Writes `bytes` and flushes them, because TLS buffers whatever the socket did not accept at once.
async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::{DuplexStream, ReadBuf, duplex};

    use super::*;

    /// A stream that delivers its data and then fails with a reset.
    struct Reset(DuplexStream);

    impl AsyncRead for Reset {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let before = buffer.filled().len();
            match Pin::new(&mut self.0).poll_read(cx, buffer) {
                Poll::Ready(Ok(())) if buffer.filled().len() == before => {
                    Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
                }
                other => other,
            }
        }
    }

    impl AsyncWrite for Reset {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &[u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn data_before_a_reset_reaches_a_slow_client() {
        let said: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let (mut program, far_side) = duplex(64 * 1024);
        let (client, mut client_side) = duplex(100);
        let speak = async {
            program.write_all(&said).await.expect("taken");
            drop(program);
        };
        let listen = async {
            client_side
                .write_all(b"nobody reads this")
                .await
                .expect("taken");
            let mut heard = Vec::new();
            client_side
                .read_to_end(&mut heard)
                .await
                .expect("an end, not an error");
            drop(client_side);
            heard
        };
        let ((), (), heard) = tokio::join!(join(client, Reset(far_side), None), speak, listen);
        assert!(heard == said, "{} of {} bytes", heard.len(), said.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_lingering_client_is_disconnected() {
        let (program, far_side) = duplex(100);
        let (client, client_side) = duplex(100);
        drop(program);
        join(client, far_side, None).await;
        drop(client_side);
    }

    #[tokio::test(start_paused = true)]
    async fn a_half_closed_client_gets_the_response() {
        let (mut program, far_side) = duplex(100);
        let (client, mut client_side) = duplex(100);
        let response = async {
            let mut question = String::new();
            program.read_to_string(&mut question).await.expect("text");
            tokio::time::sleep(LINGER * 6).await;
            program
                .write_all(question.to_uppercase().as_bytes())
                .await
                .expect("taken");
            drop(program);
        };
        let ask = async {
            client_side.write_all(b"well").await.expect("taken");
            client_side.shutdown().await.expect("half closed");
            let mut response = String::new();
            client_side
                .read_to_string(&mut response)
                .await
                .expect("text");
            response
        };
        let ((), (), response) = tokio::join!(join(client, far_side, None), response, ask);
        assert_eq!(response, "WELL");
    }
}
