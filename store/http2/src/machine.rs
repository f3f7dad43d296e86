//! One connection of HTTP/2 (RFC 9113) as a state machine: bytes in, events out; answers in, bytes out.
//!
//! Does no IO, knows no service, and waits for nothing. Invariant: whatever a client sends, this holds no more than the bounds
//! below, and an answer of any length goes out as the client's windows allow.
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

/// What a client may send of a request before somebody has read it.
const STREAM_WINDOW: u32 = 1 << 20;
/// The same of all requests of a connection together.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Headers of one request, as they count in a table. Tokens are the longest.
const HEADERS_BYTES_MAX: usize = 32 << 10;
/// Of answers that wait for the client's window, before more is asked for.
const PENDING_BYTES: usize = 64 << 10;
/// Bytes ready to be written, before frames of further data are made, and before more is read from the client.
const OUT_BYTES: usize = 256 << 10;
/// Streams gone through that count as one more.
const STREAMS_PER_OVERHEAD: usize = 16;
/// Streams that were ended before their clients had said all, and of which more may be on its way.
const RECENT_RESETS_MAX: usize = 64;
/// Asks whether everything that was sent before we said that we leave has come.
const LAST_PING: [u8; 8] = *b"leaving!";

/// What a client may do before it is refused.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// Requests at a time.
    streams: u32,
    /// Frames of one header block.
    block_frames: usize,
    /// What a client may make us do for nothing, beyond the requests that were answered: each that it takes back counts as one.
    overhead: i64,
}

impl Limits {
    /// `streams`: requests that the client may have under way.
    pub(super) fn new(streams: u32) -> Self {
        Self {
            streams,
            // All but the last are full when a client is in its right mind.
            block_frames: 16,
            overhead: 10_000,
        }
    }
}

/// What a client has done.
#[derive(Debug)]
pub(super) enum Event {
    /// It asks for something.
    Request {
        stream: u32,
        request: Request,
        /// There is no body.
        ended: bool,
    },
    /// A part of a body. The bytes count against the windows until `consumed` and `consumed_of` say otherwise.
    Data {
        stream: u32,
        data: Bytes,
        ended: bool,
    },
    /// It does not want an answer any more, or has lost the right to one.
    Gone { stream: u32 },
}

/// The head of a request.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) method: Method,
    /// With the query.
    pub(super) path: Bytes,
    /// As the client spells it; etcdctl 3.4 puts a whole URL there.
    pub(super) headers: HeaderMap,
}

/// The client has broken the protocol: the connection ends.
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
    /// The client has said all.
    remote_closed: bool,
    /// What is left of the length that it has announced.
    announced: Option<u64>,
    /// What it may still send.
    receive_window: i64,
    /// What was read since it was last told so.
    consumed: u32,
    /// What it still takes.
    window: i64,
    /// What waits to be sent.
    pending: VecDeque<Bytes>,
    pending_bytes: usize,
    end: Option<End>,
    /// In `Machine::waiting`.
    waits: bool,
    /// Somebody wants to know when little is pending.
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
    /// For header blocks that are being made.
    scratch: BytesMut,
    streams: HashMap<u32, Stream>,
    limits: Limits,
    /// Newest that the client has begun.
    newest: u32,
    block: Option<Block>,
    /// The client has said that it speaks HTTP/2, and how.
    has_preface: bool,
    has_settings: bool,
    receive_window: i64,
    consumed: u32,
    window: i64,
    /// Of each new stream.
    stream_window: i64,
    content_max: usize,
    /// With something to send that only the connection holds back.
    waiting: VecDeque<u32>,
    unblocked: Vec<u32>,
    overhead: i64,
    cut: VecDeque<u32>,
    draining: Draining,
}

/// How far a connection is in being given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Draining {
    No,
    /// The client is told to begin nothing more, and what it had begun by then may still come.
    Announced,
    /// It knows which requests are the last.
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

    /// What is to be written.
    #[inline]
    pub(super) fn out(&mut self) -> &mut Outbox {
        &mut self.out
    }

    /// Whether to read more: a client that does not take answers is not heard either.
    #[inline]
    pub(super) fn wants_read(&self) -> bool {
        self.out.len() < OUT_BYTES * 2
    }

    /// Says that nothing new is to be begun. What was begun is answered.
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

    /// Nothing is left to be done here after `go_away`.
    pub(super) fn is_done(&self) -> bool {
        self.draining == Draining::Gone && self.streams.is_empty()
    }

    /// Time has passed.
    pub(super) fn relax(&mut self) {
        self.overhead /= 2;
    }

    /// Says why the connection ends.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.draining = Draining::Gone;
        frame::put_goaway(self.out.tail(), self.newest, failure.code, failure.why);
    }

    /// Asks the client for a sign of life.
    pub(super) fn ping(&mut self) {
        frame::put_ping(self.out.tail(), 0, *b"corten!?");
    }

    /// Ends a stream for a reason, and forgets it.
    pub(super) fn reset(&mut self, stream: u32, code: Code) {
        let open = self.streams.remove(&stream);
        self.record_reset(stream, open.as_ref());
        frame::put_reset(self.out.tail(), stream, code);
    }

    /// Whether a stream that has ended was cut before its client had said all.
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
