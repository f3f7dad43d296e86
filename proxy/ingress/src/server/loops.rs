//! Ends forwarding loops: an endpoint may lead back to the ingress, on this node or another.
//!
//! Invariant: one request or connection passes a node at most [`HOPS_MAX`] times as HTTP, passed through, or encrypted again.

use std::convert::Infallible;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use quick_cache::sync::Cache;
use rustls::compress::{CertDecompressor, DecompressionFailed};
use rustls::{CertificateCompressionAlgorithm, ClientConfig};

use super::rate_limit::Slot;

/// The header that counts how often a request has passed the ingress.
pub(super) const HOPS: HeaderName = HeaderName::from_static("x-corten-hops");
/// Leaves room for pods that send a request on through the ingress, with its headers.
const HOPS_MAX: u16 = 16;
/// A ClientHello up to the end of its random value. What was read beyond the message may differ between hops.
const HELLO_PREFIX_BYTES: usize = 43;
/// A loop returns within milliseconds, so only recent connections matter.
const HELLOS_MAX: usize = 16_384;

/// The ClientHellos that were passed through. They cannot carry a count, but each hop of a loop sees the same one.
pub(super) struct Hellos(Cache<[u8; HELLO_PREFIX_BYTES], Slot>);

impl Default for Hellos {
    fn default() -> Self {
        Self(Cache::new(HELLOS_MAX))
    }
}

impl Hellos {
    /// `None` if too many open connections began with these bytes.
    pub(super) fn admit(&self, hello: &[u8]) -> Option<Slot> {
        let key: &[u8; HELLO_PREFIX_BYTES] = hello.first_chunk()?;
        let new = || Ok::<_, Infallible>(Slot::default());
        let Ok(slot) = self.0.get_or_insert_with(key, new);
        // The cache holds one reference.
        (Arc::strong_count(&slot) - 1 <= usize::from(HOPS_MAX)).then_some(slot)
    }
}

/// How often TLSRoutes have encrypted a connection again. The ClientHello to the backend carries the count as a certificate
/// compression algorithm of the experimental range (RFC 8879), which servers ignore. They may refuse an unknown ALPN protocol.
#[derive(Debug)]
pub(super) struct TlsHop(u8);

static TLS_HOPS: [TlsHop; 4] = [TlsHop(1), TlsHop(2), TlsHop(3), TlsHop(4)];
/// The algorithm's high byte. The count is its low byte.
const TLS_HOP_MARK: u8 = 0xc7;
/// The extension up to the count: its type, its length, the length of its list, and the mark.
const TLS_HOP_PREFIX: [u8; 6] = [0, 27, 0, 3, 2, TLS_HOP_MARK];

impl TlsHop {
    /// `None` if this ClientHello is from the last hop. A client that forges the count harms only its own connection.
    pub(super) fn after(hello: &[u8]) -> Option<&'static Self> {
        let mut windows = hello.windows(TLS_HOP_PREFIX.len() + 1);
        let count = windows.find_map(|it| it.strip_prefix(&TLS_HOP_PREFIX[..]));
        TLS_HOPS.get(count.map_or(0, |it| usize::from(it[0])))
    }

    pub(super) fn mark(&'static self, config: &mut ClientConfig) {
        let algorithm: &'static dyn CertDecompressor = self;
        config.cert_decompressors = vec![algorithm];
    }
}

impl CertDecompressor for TlsHop {
    fn decompress(&self, _: &[u8], _: &mut [u8]) -> Result<(), DecompressionFailed> {
        Err(DecompressionFailed)
    }

    fn algorithm(&self) -> CertificateCompressionAlgorithm {
        u16::from_be_bytes([TLS_HOP_MARK, self.0]).into()
    }
}

/// The value of [`HOPS`] for the backend. A client that forges the header harms only its own request.
pub(super) fn next_hop(headers: &HeaderMap) -> Result<HeaderValue, StatusCode> {
    let parse = |value: &HeaderValue| value.to_str().ok()?.parse::<u16>().ok();
    match headers.get(HOPS).and_then(parse).unwrap_or(0) {
        hops @ ..HOPS_MAX => Ok((hops + 1).into()),
        _ => Err(StatusCode::LOOP_DETECTED),
    }
}

#[cfg(test)]
mod tests {
    use corten_base::tls::external;
    use rustls::ClientConnection;
    use rustls::pki_types::ServerName;

    use super::*;

    #[test]
    fn a_connection_is_encrypted_again_a_limited_number_of_times() {
        let mut hello = Vec::new();
        for count in 1..=4 {
            let hop = TlsHop::after(&hello).unwrap();
            assert_eq!(hop.0, count);
            let mut config = external::verifying(Vec::new(), false, &[]);
            hop.mark(&mut config);
            let name = ServerName::try_from("a.test").unwrap();
            let mut connection = ClientConnection::new(Arc::new(config), name).unwrap();
            hello.clear();
            connection.write_tls(&mut hello).unwrap();
        }
        assert!(TlsHop::after(&hello).is_none());
    }
}
