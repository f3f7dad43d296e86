//! HTTP/2 on the client port.
//!
//! Most of what a member did for a request was done by the general servers between the socket and its services: tasks, channels and
//! wake-ups for each. Here one task per connection reads requests that came together, has them answered, and writes the answers
//! together (docs/decisions/0010). Members speak to each other over tonic's own server, in few long streams. Invariant: everything that a
//! client may ask for is answered here as there.
//!
//! ```text
//!   socket ─▶ connection ─▶ machine ─▶ call ─┬▶ services::lane     reads and writes of keys
//!                                             └▶ routes             everything else
//! ```

mod body;
mod call;
mod connection;
mod deadline;
mod encoder;
mod fast_path;
mod frame;
mod hpack;
mod huffman;
mod keepalive;
mod machine;
mod outbox;
mod ready_list;

use std::future::poll_fn;
use std::io;

use bytes::BytesMut;
use corten_base::shutdown::Shutdown;
use http::Extensions;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::task::unconstrained;
use tokio::time::timeout_at;
use tonic::service::Routes;

use connection::Connection;
pub use fast_path::{FastPath, PREFIX_BYTES, too_long};

/// How long a connection is kept for a client that has yet to read its last answers.
const LINGER: std::time::Duration = std::time::Duration::from_secs(1);

/// Who answers the requests of a connection.
#[derive(Clone)]
pub struct Router<F> {
    /// Serves every request that the fast path does not.
    pub routes: Routes,
    /// Serves the most frequent unary methods.
    pub fast_path: F,
    /// Requests of one connection at a time.
    pub streams_max: u32,
    /// What is known of the client, for whoever answers it.
    pub extensions: Extensions,
}

/// Whether what a client has sent first is HTTP/2; none: that cannot be told yet.
pub fn has_preface(first: &[u8]) -> Option<bool> {
    let preface = frame::PREFACE;
    let here = first.len().min(preface.len());
    if first[..here] != preface[..here] {
        return Some(false);
    }
    (here == preface.len()).then_some(true)
}

/// Serves one connection, of which `read` has come already, until it ends. After `stop` it takes on nothing new.
pub async fn serve<IO>(
    io: IO,
    read: BytesMut,
    router: Router<impl FastPath>,
    stop: Shutdown,
) -> io::Result<()>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let mut connection = Connection::new(io, read, router, stop);
    // It has a measure of its own: the runtime's is for tasks that do one thing, and would run out within a turn of thousands.
    unconstrained(poll_fn(|context| connection.poll(context))).await?;
    let mut io = connection.into_io();
    // What comes now means nothing. Unread, it would make the system take back answers that the client has yet to get.
    let (mut rest, until) = ([0; 1024], tokio::time::Instant::now() + LINGER);
    while let Ok(Ok(1..)) = timeout_at(until, io.read(&mut rest)).await {}
    Ok(())
}

/// For fuzzing: what is read of one connection's bytes, and what would be written for it, if every request were answered.
#[doc(hidden)]
pub fn respond_to_all(bytes: &[u8]) -> (usize, usize) {
    let (mut machine, mut inbox, mut events) = (
        machine::Machine::new(machine::Limits::new(100)),
        BytesMut::from(bytes),
        0,
    );
    while let Ok(Some(event)) = machine.next(&mut inbox) {
        events += 1;
        if let machine::Event::Request { stream, .. } = event {
            machine.answer(stream, bytes::Bytes::from_static(b"answer"));
        }
        machine.pump();
    }
    (events, machine.out().len())
}
