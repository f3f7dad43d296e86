//! Port forwarding over the channels of a WebSocket, as client libraries use it. The request lists the ports, and the
//! port at index i has channel 2i for its data and channel 2i+1 for errors. Each channel begins with a message that
//! holds its port number as a 16-bit little-endian integer.
//!
//! WebSocket channels cannot be half-closed, so the forwarding of a port ends once the program in the pod has ended its
//! output. The forwarding of all ports ends when the WebSocket closes.

use bytes::Bytes;
use futures::future::{FusedFuture, FutureExt, join_all};
use tokio::sync::mpsc;

use super::{Outgoing, PodPorts, connect_and_copy};
use crate::server::allowance::STREAM_BACKLOG;
use crate::server::query::{Query, QueryError};
use crate::server::remote::{BACKLOG, LAST_INPUT, queue};
use crate::server::websocket::{Framing, Socket, close, split, write};

/// The maximum number of ports that one WebSocket can forward. Each port needs two channels, a channel's number is one
/// byte, and 255 is reserved.
const PORTS_MAX: usize = 127;
/// The number of a WebSocket channel, and the data to send on that channel.
type Frame = (u8, Bytes);

/// The write half of one port-forward channel of a WebSocket.
#[derive(Clone)]
pub(super) struct ChannelWriter {
    number: u8,
    frames: mpsc::Sender<Frame>,
}

impl ChannelWriter {
    /// Queues `data` for this WebSocket channel. If the WebSocket is gone, the data is dropped, and the forwarded
    /// connection ends soon afterwards.
    pub(super) async fn send(&self, data: Bytes) {
        let _ = self.frames.send((self.number, data)).await;
    }
}

/// Parses the ports of a port-forward request. The `port` parameter may be repeated, and may hold a comma-separated
/// list.
pub(super) fn ports(query: &Query) -> Result<Vec<u16>, QueryError> {
    let mut ports = Vec::new();
    for list in query.all("port") {
        for text in list.split(',') {
            match text.parse() {
                Ok(port @ 1..) => ports.push(port),
                _ => return Err(QueryError::Port(text.to_owned())),
            }
        }
    }
    match ports.len() {
        0 => Err(QueryError::NoPort),
        1..=PORTS_MAX => Ok(ports),
        count => Err(QueryError::TooManyPorts {
            count,
            max: PORTS_MAX,
        }),
    }
}

/// Forwards data between the WebSocket's channels and the pod's `ports`, until all connections have ended or the client
/// disconnects.
pub(super) async fn forward(socket: Socket, framing: Framing, ports: &[u16], pod: &PodPorts) {
    let (mut sink, mut source) = split(socket);
    let (frames, outgoing) = mpsc::channel(BACKLOG);
    let mut inputs = Vec::new();
    let mut connections = Vec::new();
    for (port, number) in ports.iter().copied().zip((0_u8..).step_by(2)) {
        let (sender, incoming) = mpsc::channel(STREAM_BACKLOG);
        inputs.push(sender);
        let writer = |number| ChannelWriter {
            number,
            frames: frames.clone(),
        };
        let data = writer(number);
        let error = writer(number + 1);
        connections.push(async move {
            let port_bytes = Bytes::copy_from_slice(&port.to_le_bytes());
            data.send(port_bytes.clone()).await;
            error.send(port_bytes).await;
            let data = Outgoing::Channel(data);
            let error = Outgoing::Channel(error);
            connect_and_copy(pod, port, incoming, &data, &error).await;
        });
    }
    drop(frames); // the socket closes with the last connection
    let reader = async {
        while let Some(message) = source.next().await {
            let Some((channel, data)) = framing.read(message) else {
                continue;
            };
            if channel % 2 == 0
                && let Some(input) = inputs.get(usize::from(channel / 2))
            {
                // If the connection to the pod's port has closed, the client's data for that port is dropped.
                queue(input, &data).await;
            }
        }
    };
    let writer = write(&mut sink, outgoing, |(channel, data)| {
        Some(framing.message(channel, &data))
    });
    let connections = join_all(connections).fuse();
    tokio::pin!(connections);
    // Run until `writer` ends, which it does after the last forwarded connection has closed. A disconnect of the client
    // ends both `reader` and `writer`.
    tokio::select! {
        biased;
        () = writer => {}
        () = reader => {}
        () = async { (&mut connections).await; std::future::pending().await } => {}
    }
    if !connections.is_terminated() {
        drop(inputs);
        let _ = tokio::time::timeout(LAST_INPUT, connections).await;
    }
    close(sink, source).await;
}
