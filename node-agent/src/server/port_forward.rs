//! The node agent's side of port forwarding. With kubectl, each forwarded connection is a pair of SPDY streams, `error`
//! and `data`, with the same request ID. The SPDY connection is either direct or tunneled through a WebSocket. Client
//! libraries use the channels of a WebSocket instead.

mod channels;
mod ports;

use std::collections::HashMap;

use bytes::Bytes;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tenants::Share;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::allowance::{Allowance, CHUNK_BYTES, STREAM_BYTES};
use super::query::Query;
use super::route::{Body, HttpError};
use super::spdy::connection::{Connection, IncomingStream, StreamWriter};
use super::upgrade::{
    STREAM_PROTOCOL, UpgradeKind, negotiate, negotiate_channels, spdy_response, wanted,
    websocket_response,
};
use super::websocket;
use super::websocket::Framing;
use crate::traits::PodView;
use channels::ChannelWriter;
use ports::PodPorts;

/// The name of the port-forward protocol over SPDY, which has only this version. `TUNNEL_PROTOCOL` is its name when
/// SPDY is tunneled through a WebSocket.
const SPDY_PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const WEBSOCKET_PROTOCOLS: &[&str] = &[
    TUNNEL_PROTOCOL,
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
];
/// The maximum number of port-forward SPDY streams on one connection that wait for the other stream of their `data` and
/// `error` pair.
const UNPAIRED_STREAMS_MAX: usize = 256;

pub(super) fn serve(
    mut request: Request<Incoming>,
    query: &Query,
    pod: PodView,
    allowance: Allowance,
) -> Result<Response<Body>, HttpError> {
    let bad = |message: &str| HttpError(StatusCode::BAD_REQUEST, message.to_owned());
    let refused = |ours: &[&str]| {
        let message = format!(
            "unsupported subprotocol; this server supports {}",
            ours.join(", ")
        );
        HttpError(StatusCode::FORBIDDEN, message)
    };
    let headers = request.headers();
    let (way, response) = match wanted(headers) {
        None => return Err(bad("you must ask for an upgrade to SPDY/3.1 or WebSocket")),
        Some(UpgradeKind::Spdy) => {
            let protocol = negotiate(headers, &STREAM_PROTOCOL, &[SPDY_PROTOCOL]);
            protocol.ok_or_else(|| refused(&[SPDY_PROTOCOL]))?;
            (Transport::Spdy, spdy_response(SPDY_PROTOCOL))
        }
        Some(UpgradeKind::WebSocket) => {
            let protocol = negotiate_channels(headers, WEBSOCKET_PROTOCOLS)
                .ok_or_else(|| refused(WEBSOCKET_PROTOCOLS))?;
            let way = if protocol == TUNNEL_PROTOCOL {
                Transport::Tunnel
            } else {
                let ports = channels::ports(query)?;
                let share = allowance.reserve(2 * STREAM_BYTES * ports.len() as u64)?;
                Transport::Channels(Framing::of(protocol), ports, share)
            };
            (way, websocket_response(headers, protocol)?)
        }
    };
    if !pod.host_network && pod.netns.is_none() {
        return Err(bad("the pod has no network yet"));
    }
    let upgrade = hyper::upgrade::on(&mut request);
    spawn("port-forward", TaskKind::Connection, async move {
        match upgrade.await {
            Ok(upgraded) => carry(upgraded, way, PodPorts::of(pod), allowance).await,
            Err(error) => tracing::debug!(%error, "the client left before the upgrade"),
        }
    });
    Ok(response)
}

/// The port-forward transport.
enum Transport {
    Spdy,
    /// SPDY within a WebSocket.
    Tunnel,
    /// WebSocket channels, with their message framing, the pod's ports to forward, and the charge for their buffers.
    Channels(Framing, Vec<u16>, Share),
}

async fn carry(upgraded: Upgraded, way: Transport, pod: PodPorts, allowance: Allowance) {
    match way {
        Transport::Spdy => forward(TokioIo::new(upgraded), pod, allowance).await,
        Transport::Tunnel => {
            let socket = websocket::accept(upgraded, allowance.clone()).await;
            let (stream, pump) = websocket::tunnel(socket);
            tokio::join!(forward(stream, pod, allowance), pump);
        }
        Transport::Channels(framing, ports, _share) => {
            let socket = websocket::accept(upgraded, allowance).await;
            channels::forward(socket, framing, &ports, &pod).await;
        }
    }
}

async fn forward(
    io: impl AsyncRead + AsyncWrite + Send + 'static,
    pod: PodPorts,
    allowance: Allowance,
) {
    let mut connection = Connection::start(io, allowance);
    let mut halves: HashMap<String, IncomingStream> = HashMap::new();
    while let Some(stream) = connection.accept().await {
        let id = stream.header("requestid").unwrap_or_default().to_owned();
        let Some(other) = halves.remove(&id) else {
            if halves.len() >= UNPAIRED_STREAMS_MAX {
                return;
            }
            halves.insert(id, stream);
            continue;
        };
        let (data, error) = if stream.header("streamtype") == Some("data") {
            (stream, other)
        } else {
            (other, stream)
        };
        let pod = pod.clone();
        spawn("port-forward-stream", TaskKind::Connection, async move {
            pair(data, error, pod).await
        });
    }
}

async fn pair(data: IncomingStream, error: IncomingStream, pod: PodPorts) {
    let port = data
        .header("port")
        .and_then(|port| port.parse::<u16>().ok())
        .unwrap_or_default();
    let (incoming, data) = data.split();
    let data = Outgoing::Stream(data);
    let error = Outgoing::Stream(error.split().1);
    connect_and_copy(&pod, port, incoming, &data, &error).await;
    data.finish().await;
    error.finish().await;
}

/// The write half of a port-forward client's SPDY stream or WebSocket channel.
enum Outgoing {
    Stream(StreamWriter),
    Channel(ChannelWriter),
}

impl Outgoing {
    /// Sends data to the port-forward client. Returns false if the client's SPDY connection is gone, so that the caller
    /// stops. A WebSocket channel always returns true, because the socket's own task ends its connections.
    async fn send(&self, data: Bytes) -> bool {
        match self {
            Self::Stream(writer) => writer.send(data).await.is_ok(),
            Self::Channel(writer) => {
                writer.send(data).await;
                true
            }
        }
    }

    /// Half-closes the stream, if the transport supports it.
    async fn finish(&self) {
        if let Self::Stream(writer) = self {
            writer.finish().await;
        }
    }
}

/// Proxies one connection to a pod's port. A connect failure is sent on the error stream.
async fn connect_and_copy(
    pod: &PodPorts,
    port: u16,
    mut incoming: mpsc::Receiver<Bytes>,
    data: &Outgoing,
    error: &Outgoing,
) {
    let (mut read, mut write) = match pod.connect(port).await {
        Ok(halves) => halves,
        Err(reason) => {
            let message = format!("failed to connect to localhost:{port} inside the pod: {reason}");
            // A failure to send the message is ignored, because the client may have disconnected.
            let _ = error.send(Bytes::from(message)).await;
            return;
        }
    };
    let inward = async {
        while let Some(bytes) = incoming.recv().await {
            if write.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _ = write.shutdown().await;
    };
    let outward = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = read.read(&mut buffer).await {
            if !data.send(Bytes::copy_from_slice(&buffer[..count])).await {
                break;
            }
        }
        data.finish().await;
        // A client may wait for the end of both streams without closing its own side.
        error.finish().await;
    };
    if matches!(data, Outgoing::Stream(_)) {
        tokio::join!(inward, outward);
        return;
    }
    // WebSocket channels cannot signal EOF, so the connection ends when the output from the pod ends.
    let inward = async {
        inward.await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = outward => {}
        () = inward => {}
    }
}
