//! The interface for unary gRPC methods that are served from bytes to bytes, without tonic's layers.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Extensions, HeaderMap};
use tonic::Status;

/// Length of the gRPC message prefix: the compression flag (1 byte) and the message length (4).
pub const PREFIX_BYTES: usize = 5;

/// Serves the most frequent unary methods. Its responses must equal those of the general routes.
///
/// The server is generic over it, so that a request costs no dynamic dispatch.
pub trait FastPath {
    /// Identifies one of the methods served here.
    type Method: Copy;

    /// The method at a request path; `None` sends the request to the general routes.
    fn method(path: &[u8]) -> Option<Self::Method>;

    /// The request path of `method`, for traces.
    fn path(method: Self::Method) -> &'static str;

    /// Size limit of a request message in bytes, without its prefix.
    fn message_bytes_max(&self) -> usize;

    /// Handles one request. `message` and the response both include the gRPC message prefix.
    fn call(
        &self,
        method: Self::Method,
        headers: HeaderMap,
        extensions: Extensions,
        message: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Status>>;
}

impl FastPath for () {
    type Method = std::convert::Infallible;

    fn method(_: &[u8]) -> Option<Self::Method> {
        None
    }

    fn path(method: Self::Method) -> &'static str {
        match method {}
    }

    fn message_bytes_max(&self) -> usize {
        0
    }

    fn call(
        &self,
        method: Self::Method,
        _: HeaderMap,
        _: Extensions,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Status>> {
        match method {}
    }
}

/// The status for an oversized message. The text is tonic's, as on the general routes, since clients may match it.
pub fn too_long(len: usize, bytes_max: usize) -> Status {
    Status::out_of_range(format!(
        "Error, decoded message length too large: found {len} bytes, the limit is: {bytes_max} bytes"
    ))
}
