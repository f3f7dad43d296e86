//! Exec and attach over WebSocket. In `v4.channel.k8s.io` a message is one channel byte followed by data, and v5 can
//! also close a channel. The base64 protocols use a digit for the channel and base64 text for the data. The unversioned
//! protocols report the command's exit only if it failed, as plain text. Port forwarding uses the same framing.

mod metered;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{BufMut, Bytes, BytesMut};
use corten_base::linger;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use self::metered::Metered;
use super::allowance::{Allowance, CHUNK_BYTES};
use super::remote::{self, BACKLOG, Output, Remote, terminal_size};
use crate::traits::{StreamRequest, StreamSession, TerminalSize};

pub(super) type Socket = WebSocketStream<Metered>;

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;
/// The limit of a WebSocket's write buffer. It is many times the largest message, and each message is written out
/// before the next is queued.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// How long a WebSocket may go without output before a ping is sent. Proxies and load balancers cut idle connections
/// after a minute or more.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The size of the header of a client's control frame.
const CONTROL_HEADER_BYTES: u64 = 6;

/// The read half of a WebSocket.
pub(super) struct Source {
    messages: SplitStream<Socket>,
    /// The bytes that the connection has read since the last whole message.
    unfinished: Arc<AtomicU64>,
}

impl Source {
    /// The client's next message. `None` when the connection has ended or failed. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Message> {
        let message = self.messages.next().await?.ok()?;
        let left = if message.is_binary() || message.is_text() {
            0
        } else {
            // A control frame may come between the fragments of a message, which then still count.
            let unfinished = self.unfinished.load(Ordering::Relaxed);
            unfinished.saturating_sub(CONTROL_HEADER_BYTES + message.len() as u64)
        };
        self.unfinished.store(left, Ordering::Relaxed);
        Some(message)
    }
}

/// How a WebSocket channel subprotocol encodes its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Framing {
    base64: bool,
    /// Whether the command's exit is reported as a `metav1.Status` and not as plain text.
    status: bool,
}

impl Framing {
    /// The framing of the negotiated WebSocket subprotocol. `protocol` is "" if the client offered none.
    pub(super) fn of(protocol: &str) -> Self {
        Self {
            base64: protocol.contains("base64."),
            status: protocol.starts_with('v'),
        }
    }

    pub(super) fn message(self, channel: u8, bytes: &[u8]) -> Message {
        if self.base64 {
            // In the base64 protocols, channels above 9 use the ASCII characters that follow `9`.
            let digit = char::from(b'0'.saturating_add(channel));
            return Message::Text(format!("{digit}{}", BASE64.encode(bytes)).into());
        }
        let mut frame = BytesMut::with_capacity(bytes.len() + 1);
        frame.put_u8(channel);
        frame.put_slice(bytes);
        Message::Binary(frame.freeze())
    }

    /// The final WebSocket message that reports a command's exit, given as a JSON `metav1.Status`. `None` if the
    /// command succeeded and the protocol reports only failures.
    fn end(self, status: &[u8]) -> Option<Message> {
        if self.status {
            return Some(self.message(ERROR, status));
        }
        let status: serde_json::Value = serde_json::from_slice(status).unwrap_or_default();
        let message = status["message"].as_str().unwrap_or_default();
        (status["status"] != "Success").then(|| self.message(ERROR, message.as_bytes()))
    }

    /// Decodes a WebSocket message into its channel and data. Returns `None` for control messages and malformed
    /// messages. As upstream, text and binary messages are treated alike, because the Python client sends typed input
    /// as text in every protocol.
    pub(super) fn read(self, message: Message) -> Option<(u8, Bytes)> {
        let data = match message {
            Message::Binary(data) => data,
            Message::Text(text) => text.into(),
            _ => return None,
        };
        let channel = *data.first()?;
        let data = data.slice(1..);
        if !self.base64 {
            return Some((channel, data));
        }
        Some((channel.checked_sub(b'0')?, BASE64.decode(data).ok()?.into()))
    }
}

pub(super) async fn accept(upgraded: Upgraded, allowance: Allowance) -> Socket {
    let config = WebSocketConfig::default()
        .read_buffer_size(CHUNK_BYTES)
        .max_write_buffer_size(UNSENT_BYTES_MAX);
    let io = Metered::new(upgraded, allowance);
    WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await
}

/// Splits a WebSocket into its write and read halves.
pub(super) fn split(socket: Socket) -> (SplitSink<Socket, Message>, Source) {
    let unfinished = Arc::clone(&socket.get_ref().unfinished);
    let (sink, messages) = socket.split();
    (
        sink,
        Source {
            messages,
            unfinished,
        },
    )
}

/// Relays one exec or attach session over a WebSocket until the session ends.
pub(super) async fn remote(
    socket: Socket,
    framing: Framing,
    streams: &StreamRequest,
    session: StreamSession,
) {
    let (mut sink, mut source) = split(socket);
    // Clients take an empty message on the lowest output channel as the sign that the session is established.
    let lowest = match (streams.stdout, streams.stderr) {
        (true, _) => STDOUT,
        (false, true) => STDERR,
        (false, false) => ERROR,
    };
    // A send error is ignored. If the client has already disconnected, the input that it sent is still read afterwards.
    let _ = sink.send(framing.message(lowest, &[])).await;
    let (stdin, stdin_receiver) = mpsc::channel(BACKLOG);
    let (resize, resize_receiver) = mpsc::channel(BACKLOG);
    let (output, results) = mpsc::channel(BACKLOG);
    let reader = read(&mut source, framing, stdin, resize);
    let writer = write(&mut sink, results, |output| match output {
        Output::Stdout(bytes) => Some(framing.message(STDOUT, &bytes)),
        Output::Stderr(bytes) => Some(framing.message(STDERR, &bytes)),
        Output::Exit(bytes) => framing.end(&bytes),
    });
    let session = remote::run(
        session,
        Remote {
            stdin: stdin_receiver,
            resize: resize_receiver,
            output,
        },
    );
    // `writer` sends the session's output to the client, and ends after the session has ended. If the client
    // disconnects first, `writer` is dropped, which closes the session.
    let carrying = async {
        tokio::select! {
            biased;
            () = writer => {}
            () = reader => {}
        }
    };
    tokio::join!(session, carrying);
    close(sink, source).await;
}

/// Demultiplexes the client's messages until it disconnects.
async fn read(
    source: &mut Source,
    framing: Framing,
    stdin: mpsc::Sender<Bytes>,
    resize: mpsc::Sender<TerminalSize>,
) {
    let mut stdin = Some(stdin);
    // The loop ends when the connection ends or fails. It also ends after a WebSocket Close frame from the client, once
    // that frame has been acknowledged.
    while let Some(message) = source.next().await {
        let Some((channel, data)) = framing.read(message) else {
            continue;
        };
        match channel {
            STDIN => {
                if let Some(sender) = &stdin
                    && !remote::queue(sender, &data).await
                {
                    stdin = None;
                }
            }
            RESIZE => {
                if let Some(size) = terminal_size(&data) {
                    // If the queue is full, this terminal size is dropped. That does little harm, because the next
                    // resize message sets the size again.
                    let _ = resize.try_send(size);
                }
            }
            CLOSE if data.first() == Some(&STDIN) => stdin = None,
            _ => {}
        }
    }
}

/// Encodes and sends all output, then a Close frame.
pub(super) async fn write<T>(
    sink: &mut SplitSink<Socket, Message>,
    mut results: mpsc::Receiver<T>,
    message: impl Fn(T) -> Option<Message>,
) {
    loop {
        let next = match tokio::time::timeout(PING_INTERVAL, results.recv()).await {
            Err(_) => Some(Message::Ping(Bytes::new())),
            Ok(None) => break,
            Ok(Some(result)) => message(result),
        };
        if let Some(next) = next
            && sink.send(next).await.is_err()
        {
            return;
        }
    }
    let _ = sink.send(normal_close()).await;
}

/// A WebSocket Close message with the code for a normal closure. Clients take a Close without a code for a broken
/// connection, and lose the exit status.
fn normal_close() -> Message {
    Message::Close(Some(CloseFrame {
        code: CloseCode::Normal,
        reason: "".into(),
    }))
}

/// Closes the underlying connection gracefully, so that the last messages are not lost. A client whose message was too
/// large for its namespace's share is told so.
pub(super) async fn close(sink: SplitSink<Socket, Message>, source: Source) {
    let Ok(mut socket) = sink.reunite(source.messages) else {
        return;
    };
    if let Some(refusal) = socket.get_mut().refusal.take() {
        tracing::warn!(%refusal, "ended a session because of a large WebSocket message");
        let farewell = socket.send(Message::Close(Some(CloseFrame {
            code: CloseCode::Size,
            reason: "the message exceeds the namespace's share of the node agent's memory".into(),
        })));
        // The time limit is for a client that does not read.
        drop(tokio::time::timeout(linger::LINGER, farewell).await);
    }
    let (io, _allowance) = socket.into_inner().into_parts();
    linger::close(io).await;
}

/// The buffer size for each direction of a SPDY connection that is tunneled through a WebSocket.
const TUNNEL_BYTES: usize = 64 * 1024;

/// Turns a WebSocket's binary messages into a byte stream, for `SPDY/3.1+portforward.k8s.io`. Returns the stream and a
/// future that copies the data. The future ends when either side closes.
pub(super) fn tunnel(socket: Socket) -> (DuplexStream, impl Future<Output = ()>) {
    let (ours, theirs) = tokio::io::duplex(TUNNEL_BYTES);
    let pump = async move {
        let (mut sink, mut source) = split(socket);
        let (mut read, mut write) = tokio::io::split(theirs);
        let inward = async {
            while let Some(message) = source.next().await {
                if let Message::Binary(data) = message
                    && write.write_all(&data).await.is_err()
                {
                    break;
                }
            }
            let _ = write.shutdown().await;
        };
        let outward = async {
            let mut buffer = vec![0; TUNNEL_BYTES];
            while let Ok(count @ 1..) = read.read(&mut buffer).await {
                if sink
                    .send(Message::Binary(Bytes::copy_from_slice(&buffer[..count])))
                    .await
                    .is_err()
                {
                    return;
                }
            }
            let _ = sink.send(normal_close()).await;
        };
        tokio::select! {
            biased;
            () = outward => {}
            () = inward => {}
        }
        drop((read, write)); // writers need not wait for the client's Close frame
        close(sink, source).await;
    };
    (ours, pump)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_protocol_has_its_form() {
        let failed = br#"{"status": "Failure", "message": "exit 3"}"#;
        for (protocol, out, end) in [
            (
                "v5.channel.k8s.io",
                Message::binary(b"\x01hi".as_slice()),
                Some(Message::binary([b"\x03", failed.as_slice()].concat())),
            ),
            (
                "channel.k8s.io",
                Message::binary(b"\x01hi".as_slice()),
                Some(Message::binary(b"\x03exit 3".as_slice())),
            ),
            (
                "base64.channel.k8s.io",
                Message::text("1aGk="),
                Some(Message::text("3ZXhpdCAz")),
            ),
        ] {
            let framing = Framing::of(protocol);
            assert_eq!(framing.message(STDOUT, b"hi"), out, "{protocol}");
            assert_eq!(framing.end(failed), end, "{protocol}");
            assert_eq!(framing.read(out), Some((STDOUT, "hi".into())), "{protocol}");
            let good = framing.end(br#"{"status": "Success"}"#);
            assert_eq!(good.is_some(), protocol.starts_with('v'), "{protocol}");
        }
    }

    #[test]
    fn what_a_client_types_may_come_as_text() {
        let typed = Message::text("\0ls\n");
        let read = Framing::of("v4.channel.k8s.io").read(typed);
        assert_eq!(read, Some((STDIN, "ls\n".into())));
        assert_eq!(Framing::of("").read(Message::binary(b"".as_slice())), None);
    }

    #[test]
    fn channels_beyond_the_digits_have_a_character_too() {
        let framing = Framing::of("v4.base64.channel.k8s.io");
        let message = framing.message(12, b"hi");
        assert_eq!(message, Message::text("<aGk="));
        assert_eq!(framing.read(message), Some((12, "hi".into())));
    }
}
