//! Connects an exec or attach session to its transport: bounded queues in both directions, and one exit status.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{FusedFuture, FutureExt};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::allowance::CHUNK_BYTES;
use crate::traits::{StreamExit, StreamSession, TerminalSize};

/// The number of chunks that an exec or attach session queues in each direction. When a queue is full, the sender waits
/// for the slow side.
pub(super) const BACKLOG: usize = 16;

/// Time for the process to read the input that a client sent just before disconnecting.
pub(super) const LAST_INPUT: Duration = Duration::from_secs(1);

/// The output of an exec or attach session that is sent to the client.
#[derive(Debug)]
pub(super) enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
    /// The final output of a session: how the process exited, as a `metav1.Status` in JSON.
    Exit(Bytes),
}

/// The queues that connect an exec or attach session to its client.
pub(super) struct Remote {
    /// The data for the process's stdin. The queue is closed when the client has ended its input.
    pub(super) stdin: mpsc::Receiver<Bytes>,
    pub(super) resize: mpsc::Receiver<TerminalSize>,
    pub(super) output: mpsc::Sender<Output>,
}

/// Relays an exec or attach session until its process exits or the client disconnects. After a disconnect the session
/// is dropped, which ends a process that exec has started.
pub(super) async fn run(session: StreamSession, remote: Remote) {
    let StreamSession {
        stdin,
        stdout,
        stderr,
        resize,
        exit,
    } = session;
    let Remote {
        stdin: mut input,
        resize: mut sizes,
        output,
    } = remote;
    let feed = async {
        let Some(mut stdin) = stdin else { return };
        while let Some(bytes) = input.recv().await {
            if stdin.write_all(&bytes).await.is_err() {
                return; // the process has closed its input
            }
            // Each chunk of input is flushed, because terminals and line-based programs wait for it.
            let _ = stdin.flush().await;
        }
        let _ = stdin.shutdown().await;
    };
    let feed = feed.fuse();
    tokio::pin!(feed);
    let sizes = async {
        let Some(resize) = resize else { return };
        while let Some(size) = sizes.recv().await {
            if resize.send(size).await.is_err() {
                return;
            }
        }
    };
    let work = async {
        tokio::join!(
            pump(stdout, &output, Output::Stdout),
            pump(stderr, &output, Output::Stderr)
        );
        let ended = exit.await.unwrap_or_else(|_| {
            StreamExit::Failed("the session ended without an exit code".to_owned())
        });
        // A failure to send the exit status is ignored, because the client may have disconnected by now.
        let _ = output.send(Output::Exit(status(&ended))).await;
    };
    tokio::pin!(work);
    let input = async {
        tokio::join!(&mut feed, sizes);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = &mut work => return,
        () = output.closed() => {}
        () = input => {}
    }
    if !feed.is_terminated() {
        // The client has disconnected, but the process still gets the input that was already sent. `work` must not be
        // dropped before then, because that closes the session. The timeout is for a process that does not read its
        // stdin.
        let _ = tokio::time::timeout(LAST_INPUT, feed).await;
    }
}

/// Queues a client's message in small chunks, and returns false if the queue is closed. The chunks are copies, because a
/// slice would keep the whole message in memory.
pub(super) async fn queue(to: &mpsc::Sender<Bytes>, message: &[u8]) -> bool {
    for chunk in message.chunks(CHUNK_BYTES) {
        if to.send(Bytes::copy_from_slice(chunk)).await.is_err() {
            return false;
        }
    }
    true
}

async fn pump(
    from: Option<Box<dyn AsyncRead + Send + Unpin>>,
    to: &mpsc::Sender<Output>,
    wrap: fn(Bytes) -> Output,
) {
    let Some(mut from) = from else { return };
    let mut buffer = vec![0; CHUNK_BYTES];
    // A read error counts as the end of the output, because a pseudo-terminal reports EOF as an error.
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if to
            .send(wrap(Bytes::copy_from_slice(&buffer[..count])))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Encodes how a command exited as the JSON `metav1.Status` from which kubectl takes the exit code.
pub(super) fn status(exit: &StreamExit) -> Bytes {
    let value = match exit {
        StreamExit::Code(0) | StreamExit::Detached => json!({"metadata": {}, "status": "Success"}),
        StreamExit::Code(code) => json!({
            "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
            "message": format!("command terminated with non-zero exit code: exit status {code}"),
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        StreamExit::Failed(message) => json!({
            "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
            "message": format!("Internal error occurred: error executing command in container: {message}"),
        }),
    };
    Bytes::from(value.to_string())
}

/// Parses a terminal resize message such as `{"Width":80,"Height":24}`. All exec and attach protocols use this format.
pub(super) fn terminal_size(bytes: &[u8]) -> Option<TerminalSize> {
    // At most 256 bytes are parsed, because a JSON tree takes many times the memory of its text.
    let value: serde_json::Value = serde_json::from_slice(&bytes[..bytes.len().min(256)]).ok()?;
    let side = |name: &str| {
        value
            .get(name)
            .and_then(serde_json::Value::as_u64)
            .and_then(|n| u16::try_from(n).ok())
    };
    Some(TerminalSize {
        width: side("Width")?,
        height: side("Height")?,
    })
}
