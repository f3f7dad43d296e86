//! What the two ends of a tunnel say to each other, and the limits that both apply.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use tokio::io::{AsyncRead, AsyncWrite};

/// The subresource of its Node to which a node agent sends its request for a tunnel.
pub const SUBRESOURCE: &str = "tunnel";
/// The value of the header `Upgrade` in a request for a tunnel and in its response.
pub const PROTOCOL: &str = "corten-tunnel.v1";
/// The header in which an API server names itself when it accepts a tunnel.
pub const SERVER_HEADER: HeaderName = HeaderName::from_static("corten-server");
/// The query parameter that names an API server to which the node already has a tunnel. It may be repeated.
pub(crate) const HELD_PARAMETER: &str = "held";

/// The URL path of the API server's request for a connection. The query names the target.
pub(crate) const CONNECT_PATH: &str = "/connect";
/// The URL path of the request that tells the node which API servers are alive. The query lists them.
pub(crate) const SERVERS_PATH: &str = "/servers";
/// The header in which a node says why it has not made a connection.
const ERROR_HEADER: HeaderName = HeaderName::from_static("corten-error");
/// The length in characters to which a node's error message is cut, because the API server passes it on to users.
const ERROR_CHARS_MAX: usize = 300;

/// The HTTP/2 flow-control window of one stream, in bytes. It is the most that is buffered for a slow reader. It also
/// limits a stream to about 10 MB/s on a link with a round trip of 50 ms.
pub(crate) const STREAM_WINDOW: u32 = 512 << 10;
/// The number of concurrent streams that a node accepts on one tunnel. It is a little above the sum of the API
/// server's limits for each purpose, which leaves room for streams that are closing.
pub(crate) const STREAMS_MAX: u32 = 2_304;
/// The HTTP/2 flow-control window of a whole tunnel. It covers the windows of all streams, so that stalled streams
/// cannot use it up.
pub(crate) const CONNECTION_WINDOW: u32 = STREAM_WINDOW * STREAMS_MAX;
/// The largest HTTP/2 frame, in bytes. It holds several full TLS records.
pub(crate) const FRAME_BYTES_MAX: u32 = 64 << 10;
/// How many bytes of one stream may wait to be written to the tunnel.
pub(crate) const SEND_BUFFER_BYTES: usize = 128 << 10;
/// The memory in bytes that the HTTP/2 library may spend on tiny frames that it has not handed over yet. Each stream
/// takes its frames at once, so this only has to cover one burst.
pub(crate) const SMALL_FRAMES_BYTES_MAX: usize = 16 << 20;
/// For how long frames that were already on their way to a cancelled stream are ignored, instead of counting as errors
/// of the peer.
pub(crate) const RESET_MEMORY: Duration = Duration::from_secs(30);

/// The upgraded connection that carries a tunnel.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// What an API server asks a node to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The node agent's own HTTPS server.
    Agent,
    /// A port that one of the node's pods has on the node's own addresses.
    HostPort(u16),
    /// A port of one of the node's pods.
    Pod {
        /// The pod's namespace.
        namespace: String,
        /// The pod's name.
        name: String,
        /// One of the pod's IP addresses, and the port.
        address: SocketAddr,
    },
}

/// An API server that is alive, according to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The ID that tells this API server apart from others, also from those with the same address.
    pub id: String,
    /// The address that the API server advertises. It may be that of a load balancer, or unreachable for a node.
    pub address: SocketAddr,
}

/// A host name or IP address, and a port, at which a node may find an API server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// A host name, or an IP address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Target {
    pub(crate) fn to_query(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        match self {
            Self::Agent => query.append_pair("target", "agent"),
            Self::HostPort(port) => query
                .append_pair("target", "host")
                .append_pair("port", &port.to_string()),
            Self::Pod {
                namespace,
                name,
                address,
            } => query
                .append_pair("target", "pod")
                .append_pair("namespace", namespace)
                .append_pair("name", name)
                .append_pair("address", &address.to_string()),
        };
        query.finish()
    }

    /// Returns `None` if the query is malformed, or names a kind of target that this release does not know.
    pub(crate) fn from_query(query: &str) -> Option<Self> {
        let value = |wanted: &str| {
            let mut pairs = form_urlencoded::parse(query.as_bytes());
            Some(pairs.find(|(name, _)| name == wanted)?.1.into_owned())
        };
        match value("target")?.as_str() {
            "agent" => Some(Self::Agent),
            "host" => Some(Self::HostPort(value("port")?.parse().ok()?)),
            "pod" => Some(Self::Pod {
                namespace: value("namespace")?,
                name: value("name")?,
                address: value("address")?.parse().ok()?,
            }),
            _ => None,
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Whether the `query` of a request for a tunnel says that the node already has one to the API server `id`.
pub fn is_held(query: &str, id: &str) -> bool {
    form_urlencoded::parse(query.as_bytes())
        .any(|(name, value)| name == HELD_PARAMETER && value == id)
}

pub(crate) fn servers_to_query(servers: &[Server]) -> String {
    let pairs = servers
        .iter()
        .map(|server| (&server.id, server.address.to_string()));
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

pub(crate) fn servers_from_query(query: &str) -> Vec<Server> {
    let servers = form_urlencoded::parse(query.as_bytes()).filter_map(|(id, address)| {
        Some(Server {
            id: id.into_owned(),
            address: address.parse().ok()?,
        })
    });
    servers.collect()
}

pub(crate) fn set_error(headers: &mut HeaderMap, message: &str) {
    let message: String = message.chars().take(ERROR_CHARS_MAX).collect();
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let encoded = utf8_percent_encode(&message, ESCAPED).to_string();
    if let Ok(value) = HeaderValue::try_from(encoded) {
        headers.insert(ERROR_HEADER, value);
    }
}

/// The node's error message in `headers`. It is cut and has no control characters, because the node is not trusted and
/// the message reaches users' terminals.
pub(crate) fn error_of(headers: &HeaderMap) -> String {
    let encoded = headers.get(ERROR_HEADER).map(HeaderValue::as_bytes);
    let message = percent_decode(encoded.unwrap_or(b"no reason was given")).decode_utf8_lossy();
    let printable = message.chars().filter(|character| !character.is_control());
    printable.take(ERROR_CHARS_MAX).collect()
}
