//! The server side of one SPDY connection. A reader task hands out the streams and their data, and a writer task takes
//! frames from all streams. Their queues are bounded, so a stream that nobody reads blocks its own connection but no
//! other connection.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tenants::Share;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::frame::{self, Frame, FrameError, Frames};
use super::headers::{Decoder, Encoder, Headers};
use crate::server::allowance::{Allowance, STREAM_BACKLOG, STREAM_BYTES};

/// The capacity of the two queues of a whole SPDY connection, in outgoing frames or new streams.
const BACKLOG: usize = 32;

/// The server side of a SPDY connection, on which the client opens the streams.
pub(in crate::server) struct Connection {
    streams: mpsc::Receiver<IncomingStream>,
}

/// A stream that the client opened.
pub(in crate::server) struct IncomingStream {
    headers: Headers,
    data: mpsc::Receiver<Bytes>,
    writer: StreamWriter,
}

/// The write half of a stream.
#[derive(Clone)]
pub(in crate::server) struct StreamWriter {
    id: u32,
    frames: mpsc::Sender<Frame>,
    /// The charge for the stream's buffers.
    _share: Arc<Share>,
}

/// The error of writing to a SPDY stream whose connection has closed.
#[derive(Debug)]
pub(in crate::server) struct Gone;

impl StreamWriter {
    pub(in crate::server) async fn send(&self, data: Bytes) -> Result<(), Gone> {
        self.frames
            .send(Frame::Data {
                id: self.id,
                fin: false,
                data,
            })
            .await
            .map_err(|_| Gone)
    }

    /// Half-closes the stream.
    pub(in crate::server) async fn finish(&self) {
        // A send error is ignored, because a connection that has closed has already ended the stream.
        let _ = self
            .frames
            .send(Frame::Data {
                id: self.id,
                fin: true,
                data: Bytes::new(),
            })
            .await;
    }
}

impl IncomingStream {
    /// A header by its lower-case name.
    pub(in crate::server) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Splits the stream into its read and write halves.
    pub(in crate::server) fn split(self) -> (mpsc::Receiver<Bytes>, StreamWriter) {
        (self.data, self.writer)
    }
}

impl Connection {
    pub(in crate::server) fn start(
        io: impl AsyncRead + AsyncWrite + Send + 'static,
        allowance: Allowance,
    ) -> Self {
        let (read, write) = tokio::io::split(io);
        let (frames, outgoing) = mpsc::channel(BACKLOG);
        let (opened, streams) = mpsc::channel(BACKLOG);
        let of_writer = allowance.clone();
        spawn("spdy-write", TaskKind::Connection, async move {
            write_loop(write, outgoing).await;
            drop(of_writer);
        });
        spawn("spdy-read", TaskKind::Connection, async move {
            let reader = Reader {
                frames,
                opened,
                data: HashMap::new(),
                decoder: Decoder::new(),
                encoder: Encoder::new(),
                allowance,
            };
            if let Err(error) = reader.run(Box::pin(read)).await {
                tracing::debug!(%error, "SPDY connection ended");
            }
        });
        Self { streams }
    }

    /// The next stream; `None` when the connection has ended.
    pub(in crate::server) async fn accept(&mut self) -> Option<IncomingStream> {
        self.streams.recv().await
    }
}

async fn write_loop(write: impl AsyncWrite + Send, mut frames: mpsc::Receiver<Frame>) {
    let mut write = Box::pin(write);
    while let Some(next) = frames.recv().await {
        let mut sent = write.write_all(&frame::encode(&next)).await;
        if sent.is_ok() && frames.is_empty() {
            sent = write.flush().await;
        }
        if sent.is_err() {
            return;
        }
    }
    let _ = write.write_all(&frame::encode(&Frame::GoAway)).await;
    let _ = write.shutdown().await;
}

struct Reader {
    frames: mpsc::Sender<Frame>,
    opened: mpsc::Sender<IncomingStream>,
    data: HashMap<u32, mpsc::Sender<Bytes>>,
    decoder: Decoder,
    encoder: Encoder,
    allowance: Allowance,
}

impl Reader {
    async fn run(mut self, read: impl AsyncRead + Unpin) -> Result<(), FrameError> {
        let mut frames = Frames::new(read);
        while let Some(next) = frames.read().await? {
            match next {
                Frame::SynStream { id, fin, headers } => {
                    if !self.open(id, fin, &headers).await? {
                        return Ok(());
                    }
                }
                Frame::Data { id, fin, data } => {
                    // Data for a stream that nobody reads any more is discarded.
                    if let Some(sender) = self.data.get(&id)
                        && !data.is_empty()
                        && sender.send(data).await.is_err()
                    {
                        self.data.remove(&id);
                    }
                    if fin {
                        self.data.remove(&id);
                    }
                }
                Frame::Reset { id } => drop(self.data.remove(&id)),
                Frame::Ping { id } => {
                    if self.frames.send(Frame::Ping { id }).await.is_err() {
                        return Ok(());
                    }
                }
                Frame::GoAway => return Ok(()),
                Frame::SynReply { .. } | Frame::Other => {}
            }
        }
        Ok(())
    }

    /// Accepts a SPDY stream that the client has opened, or resets it if its namespace has too many. Returns false if
    /// the connection's writer or its owner has gone.
    async fn open(&mut self, id: u32, fin: bool, block: &[u8]) -> Result<bool, FrameError> {
        let headers = self
            .decoder
            .decode(block)
            .map_err(|_| FrameError::Malformed("header block"))?;
        let Ok(share) = self.allowance.reserve(STREAM_BYTES) else {
            return Ok(self.frames.send(Frame::Reset { id }).await.is_ok());
        };
        // A stream that nobody reads is no longer charged, so it must not keep its entry.
        self.data.retain(|_, sender| !sender.is_closed());
        let reply = Frame::SynReply {
            id,
            headers: self.encoder.encode(&[]),
        };
        let (sender, data) = mpsc::channel(STREAM_BACKLOG);
        if !fin {
            self.data.insert(id, sender);
        }
        let writer = StreamWriter {
            id,
            frames: self.frames.clone(),
            _share: Arc::new(share),
        };
        if self.frames.send(reply).await.is_err() {
            return Ok(false);
        }
        Ok(self
            .opened
            .send(IncomingStream {
                headers,
                data,
                writer,
            })
            .await
            .is_ok())
    }
}
