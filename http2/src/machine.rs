//! One HTTP/2 connection (RFC 9113) as a state machine without IO: bytes to events, responses to bytes.
//!
//! Invariant: memory stays within the limits below for any input, and a response of any length is sent as flow control
//! allows.
//!
//! ```text
//!   bytes ──▶ next ──▶ Request, Data, Gone          (receive.rs, headers.rs)
//!   bytes ◀── pump ◀── answer, begin, data, end     (send.rs)
//! ```

mod headers;
mod receive;
mod send;

use std::collections::{HashMap, VecDeque};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Method};

use super::encoder::Encoder;
use super::frame::{self, Code};
use super::hpack::Decoder;
use super::outbox::Outbox;

pub(super) use send::End;

/// Receive window of a stream, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
/// Receive window of the connection, in bytes.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// SETTINGS_MAX_HEADER_LIST_SIZE. It is generous for tokens and impersonation.
const HEADERS_BYTES_MAX: usize = 64 << 10;
/// Iterating over this many streams counts as one unit of overhead.
const STREAMS_PER_OVERHEAD: usize = 16;
/// Streams remembered after we closed them early, since their frames may still be in flight.
const RECENT_RESETS_MAX: usize = 64;
/// Payload of the PING after the first GOAWAY. Its ACK shows that all earlier requests have arrived.
const LAST_PING: [u8; 8] = *b"leaving!";

/// Per-connection limits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// Concurrent streams.
    streams: u32,
    /// Response bytes buffered per stream before its body is no longer polled.
    pending_bytes: usize,
    /// Output buffered before DATA framing pauses. Reading pauses at twice that.
    out_bytes: usize,
    /// Frames of one header block.
    block_frames: usize,
    /// Budget for wasted work, such as rapid resets. A cancelled request costs one; a completed one earns one back.
    overhead: i64,
}

impl Limits {
    /// `streams`: the limit of concurrent streams.
    pub(super) fn new(streams: u32, pending_bytes: usize) -> Self {
        Self {
            streams,
            pending_bytes,
            out_bytes: 4 * pending_bytes,
            // A well-behaved client fills all frames but the last.
            block_frames: 16,
            overhead: 10_000,
        }
    }
}

/// An event decoded from the client's frames.
#[derive(Debug)]
pub(super) enum Event {
    /// A new request.
    Request {
        stream: u32,
        request: Request,
        /// There is no body.
        ended: bool,
    },
    /// Body data. It occupies the receive windows until `consumed` and `consumed_of` release it.
    Data {
        stream: u32,
        data: Bytes,
        ended: bool,
    },
    /// The stream was reset, by the client or for a stream error.
    Gone { stream: u32 },
}

/// The head of a request.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) method: Method,
    /// Path and query.
    pub(super) path: Bytes,
    /// Not validated, because etcdctl 3.4 puts a whole URL there.
    pub(super) authority: Option<Bytes>,
    /// Regular header fields.
    pub(super) headers: HeaderMap,
}

/// A connection error: the client violated the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) code: Code,
    pub(super) why: &'static str,
}

impl Failure {
    fn protocol(why: &'static str) -> Self {
        Self {
            code: Code::Protocol,
            why,
        }
    }
}

#[derive(Debug)]
struct Stream {
    /// The client has sent END_STREAM.
    remote_closed: bool,
    /// Bytes remaining of the declared content-length.
    announced: Option<u64>,
    /// Bytes that the client may still send.
    receive_window: i64,
    /// Bytes consumed since the last WINDOW_UPDATE.
    consumed: u32,
    /// Send window in bytes.
    window: i64,
    /// Response data not yet framed.
    pending: VecDeque<Bytes>,
    pending_bytes: usize,
    end: Option<End>,
    /// In `Machine::waiting`.
    waits: bool,
    /// The call waits for `pending` to shrink.
    wants_capacity: bool,
}

/// A header block that comes in several frames.
#[derive(Debug)]
struct Block {
    stream: u32,
    bytes: Vec<u8>,
    frames: usize,
    ended: bool,
}

/// The state of one connection.
#[derive(Debug)]
pub(super) struct Machine {
    decoder: Decoder,
    encoder: Encoder,
    out: Outbox,
    /// Buffer for encoding header blocks.
    scratch: BytesMut,
    streams: HashMap<u32, Stream>,
    limits: Limits,
    /// Highest stream id that the client has opened.
    newest: u32,
    block: Option<Block>,
    /// Whether the preface, and then the first SETTINGS, have arrived.
    has_preface: bool,
    has_settings: bool,
    receive_window: i64,
    consumed: u32,
    window: i64,
    /// Initial send window of a new stream.
    stream_window: i64,
    content_max: usize,
    /// Streams with data that only the connection's window or output buffer holds back.
    waiting: VecDeque<u32>,
    unblocked: Vec<u32>,
    overhead: i64,
    cut: VecDeque<u32>,
    draining: Draining,
}

/// Progress of a graceful shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Draining {
    No,
    /// The first GOAWAY was sent; requests in flight may still arrive.
    Announced,
    /// The final GOAWAY, with the last stream id, was sent.
    Gone,
}

impl Machine {
    pub(super) fn new(limits: Limits) -> Self {
        let mut out = Outbox::default();
        let settings = [
            (frame::MAX_CONCURRENT_STREAMS, limits.streams),
            (frame::INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            (frame::MAX_HEADER_LIST_SIZE, number(HEADERS_BYTES_MAX)),
        ];
        frame::put_settings(out.tail(), &settings);
        let usual = u32::try_from(frame::WINDOW).unwrap_or_default();
        frame::put_window(out.tail(), 0, CONNECTION_WINDOW - usual);
        Self {
            decoder: Decoder::new(),
            encoder: Encoder::default(),
            out,
            scratch: BytesMut::new(),
            streams: HashMap::new(),
            limits,
            newest: 0,
            block: None,
            has_preface: false,
            has_settings: false,
            receive_window: i64::from(CONNECTION_WINDOW),
            consumed: 0,
            window: frame::WINDOW,
            stream_window: frame::WINDOW,
            content_max: frame::CONTENT_BYTES_MAX,
            waiting: VecDeque::new(),
            unblocked: Vec::new(),
            overhead: 0,
            cut: VecDeque::new(),
            draining: Draining::No,
        }
    }

    /// The output buffer.
    #[inline]
    pub(super) fn out(&mut self) -> &mut Outbox {
        &mut self.out
    }

    /// Whether to read more. A client that does not read its responses gets backpressure.
    #[inline]
    pub(super) fn wants_read(&self) -> bool {
        self.out.len() < self.limits.out_bytes * 2
    }

    /// Starts a graceful shutdown. Requests in flight are completed.
    pub(super) fn go_away(&mut self) {
        if self.draining == Draining::No {
            self.draining = Draining::Announced;
            frame::put_goaway(self.out.tail(), i32::MAX.cast_unsigned(), Code::No, "");
            frame::put_ping(self.out.tail(), 0, LAST_PING);
        }
    }

    fn answered_ping(&mut self, content: [u8; 8]) {
        if self.draining == Draining::Announced && content == LAST_PING {
            self.draining = Draining::Gone;
            frame::put_goaway(self.out.tail(), self.newest, Code::No, "");
        }
    }

    /// Whether the graceful shutdown is complete.
    pub(super) fn is_done(&self) -> bool {
        self.draining == Draining::Gone && self.streams.is_empty()
    }

    /// Called periodically to reduce the accumulated overhead.
    pub(super) fn relax(&mut self) {
        self.overhead /= 2;
    }

    /// Sends GOAWAY for a connection error.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.draining = Draining::Gone;
        frame::put_goaway(self.out.tail(), self.newest, failure.code, failure.why);
    }

    /// Sends a keepalive PING.
    pub(super) fn ping(&mut self) {
        frame::put_ping(self.out.tail(), 0, *b"corten!?");
    }

    /// Sends RST_STREAM and removes the stream.
    pub(super) fn reset(&mut self, stream: u32, code: Code) {
        let open = self.streams.remove(&stream);
        self.record_reset(stream, open.as_ref());
        frame::put_reset(self.out.tail(), stream, code);
    }

    /// Remembers a stream that was closed before the client's END_STREAM. Returns whether that was the case.
    fn record_reset(&mut self, stream: u32, open: Option<&Stream>) -> bool {
        let is_cut = open.is_some_and(|open| !open.remote_closed);
        if is_cut {
            self.cut.truncate(RECENT_RESETS_MAX - 1);
            self.cut.push_front(stream);
        }
        is_cut
    }
}

fn number(limit: usize) -> u32 {
    u32::try_from(limit).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
