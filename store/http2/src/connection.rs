//! The task of one connection: reads, has its requests answered, writes.
//!
//! All requests of a connection are worked on in its one task, so that those that come together are read, answered and written
//! together; what takes long is offloaded by the services themselves. Invariant: a request whose client has taken it back is dropped
//! where it is.

use std::collections::HashMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use corten_base::shutdown::Shutdown;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::poll_read_buf;

use super::Desk;
use super::alive::Alive;
use super::bell::{Bell, Rope};
use super::call::Call;
use super::fast_path::FastPath;
use super::frame::Code;
use super::machine::{Event, Limits, Machine};

/// Read at once.
const READ_BYTES: usize = 32 << 10;
/// Times in a row that a connection reads, answers and writes before others have their turn.
const TURNS: usize = 8;
/// Parts of messages whose rest is still to come, of all requests of a connection together.
const PARTS_BYTES_MAX: usize = 64 << 20;

pub(super) struct Connection<IO, F: FastPath> {
    io: IO,
    inbox: BytesMut,
    machine: Machine,
    calls: HashMap<u32, Call<F>>,
    /// Bytes in parts of messages.
    parts: usize,
    bell: Arc<Bell>,
    /// Streams that were woken; empty between two turns.
    rung: Vec<u32>,
    desk: Desk<F>,
    alive: Alive,
    stop: BoxFuture<'static, ()>,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Open,
    /// Answers what was begun, and ends.
    Leaving,
    /// Nothing more is heard; what is written is still sent.
    Ending,
}

impl<IO: AsyncRead + AsyncWrite + Unpin, F: FastPath> Connection<IO, F> {
    /// `inbox` holds what has been read of it.
    pub(super) fn new(io: IO, inbox: BytesMut, desk: Desk<F>, stop: Shutdown) -> Self {
        Self {
            io,
            inbox,
            machine: Machine::new(Limits::new(desk.streams_max)),
            calls: HashMap::new(),
            parts: 0,
            bell: Arc::default(),
            rung: Vec::new(),
            desk,
            alive: Alive::new(),
            stop: async move { stop.wait().await }.boxed(),
            stage: Stage::Open,
        }
    }

    /// Ready when the connection has ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.bell.listen(context.waker());
        if self.stage == Stage::Open && self.stop.poll_unpin(context).is_ready() {
            self.stage = Stage::Leaving;
            self.machine.leave();
        }
        self.alive.poll(context, &mut self.machine)?;
        for _ in 0..TURNS {
            let heard = self.hear(context)?;
            let woken = self.answer_woken();
            self.machine.consumed(self.bell.take_read());
            self.machine.pump();
            let fed = self.machine.fed();
            for stream in &fed {
                self.work(*stream);
            }
            let held_up = !self.machine.listens();
            let written = self.machine.out().poll_write(&mut self.io, context)?;
            if written.is_ready() {
                let flushed = Pin::new(&mut self.io).poll_flush(context)?;
                let done = self.stage == Stage::Ending
                    || self.stage == Stage::Leaving && self.machine.is_done();
                if done && flushed.is_ready() {
                    return Pin::new(&mut self.io).poll_shutdown(context);
                }
            }
            let more = written.is_ready() && (held_up || self.machine.has_more());
            if !heard && !woken && fed.is_empty() && !more {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// What it was read from and written to.
    pub(super) fn into_io(self) -> IO {
        self.io
    }

    /// Reads once, and takes what has come apart. Whether anything came.
    fn hear(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut heard = self.take_apart();
        if self.stage == Stage::Ending || !self.machine.listens() {
            return Ok(heard);
        }
        self.inbox.reserve(READ_BYTES);
        match poll_read_buf(Pin::new(&mut self.io), context, &mut self.inbox) {
            Poll::Ready(Ok(0)) => {
                // The client waits for no answer.
                self.calls.clear();
                self.stage = Stage::Ending;
            }
            Poll::Ready(Ok(_)) => {
                self.alive.heard();
                self.take_apart();
                // More may wait to be read.
                heard = true;
            }
            Poll::Ready(Err(error)) => return Err(error),
            Poll::Pending => {}
        }
        Ok(heard)
    }

    /// Whether there was anything.
    fn take_apart(&mut self) -> bool {
        let mut heard = false;
        while self.stage != Stage::Ending && self.machine.listens() {
            match self.machine.next(&mut self.inbox) {
                Ok(Some(event)) => self.take(event),
                Ok(None) => break,
                Err(failure) => {
                    tracing::debug!(?failure, "a client broke the protocol");
                    self.machine.fail(failure);
                    self.calls.clear();
                    self.stage = Stage::Ending;
                }
            }
            heard = true;
        }
        heard
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Request {
                stream,
                request,
                ended,
            } => {
                let rope = Rope::new(stream, &self.bell);
                let call = Call::begin(&self.desk, &rope, request, ended);
                self.calls.insert(stream, call);
                self.work(stream);
            }
            Event::Data {
                stream,
                data,
                ended,
            } => self.pass(stream, data, ended),
            Event::Gone { stream } => self.drop_call(stream),
        }
    }

    fn drop_call(&mut self, stream: u32) {
        if let Some(call) = self.calls.remove(&stream) {
            self.parts -= call.parts();
        }
    }

    fn pass(&mut self, stream: u32, data: Bytes, ended: bool) {
        let Some(call) = self.calls.get_mut(&stream) else {
            // It was answered before all was said.
            return self.bell.add_read(data.len());
        };
        if call.collects() {
            self.machine.consumed_of(stream, data.len());
        }
        self.parts -= call.parts();
        let has_work = call.add(&self.desk, data, ended, &self.bell);
        self.parts += call.parts();
        if self.parts > PARTS_BYTES_MAX {
            // Nothing was done for it: the client may try again.
            self.machine.reset(stream, Code::RefusedStream);
            self.drop_call(stream);
        } else if has_work {
            self.work(stream);
        }
    }

    fn answer_woken(&mut self) -> bool {
        let mut rung = std::mem::take(&mut self.rung);
        self.bell.rung(&mut rung);
        let woken = !rung.is_empty();
        for stream in rung.drain(..) {
            self.work(stream);
        }
        self.rung = rung;
        woken
    }

    /// Goes on with a request as far as it goes.
    fn work(&mut self, stream: u32) {
        let Some(call) = self.calls.get_mut(&stream) else {
            return;
        };
        let machine = &mut self.machine;
        let worked = catch_unwind(AssertUnwindSafe(|| call.work(stream, machine)));
        if worked.is_err() {
            // The panic itself was told where it happened. It ends this request, and no other of the connection.
            self.machine.reset(stream, Code::Internal);
        }
        if worked.is_ok_and(|worked| worked.is_pending()) {
            return;
        }
        self.drop_call(stream);
    }
}
