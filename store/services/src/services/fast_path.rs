//! The store's fast path for KV calls: it serves Range, Put, DeleteRange and Txn from request bytes to response bytes,
//! without tonic's layers.
//!
//! Invariant: the fast path calls the same service as the general routes, and gives the same responses.

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use corten_http2::{FastPath, PREFIX_BYTES, too_long};
use corten_proto::etcd::etcdserverpb::kv_server::Kv as Api;
use futures::future::BoxFuture;
use http::{Extensions, HeaderMap};
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::context::Context;
use super::kv::Kv;
use super::reject_if_corrupt;
use crate::offload::offload;
use crate::replica::headroom::Held;

/// Responses of this many bytes or more are encoded on a blocking thread.
const LONG_BYTES: usize = 64 << 10;

/// A method of etcd's KV service that `KvFastPath` can serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Range,
    Put,
    DeleteRange,
    Txn,
}

/// Serves the KV calls Range, Put, DeleteRange and Txn directly from request bytes to response bytes, without tonic's
/// layers. It is cheap to clone.
#[derive(Clone)]
pub struct KvFastPath {
    kv: Arc<Kv>,
}

impl KvFastPath {
    pub(super) fn new(context: Context) -> Self {
        Self {
            kv: Arc::new(Kv(context)),
        }
    }
}

impl FastPath for KvFastPath {
    type Method = Call;

    fn method(path: &[u8]) -> Option<Call> {
        let all = [Call::Range, Call::Put, Call::DeleteRange, Call::Txn];
        all.into_iter()
            .find(|call| Self::path(*call).as_bytes() == path)
    }

    fn path(call: Call) -> &'static str {
        match call {
            Call::Range => "/etcdserverpb.KV/Range",
            Call::Put => "/etcdserverpb.KV/Put",
            Call::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            Call::Txn => "/etcdserverpb.KV/Txn",
        }
    }

    fn message_bytes_max(&self) -> usize {
        self.kv.0.options().message_bytes_max()
    }

    fn call(
        &self,
        call: Call,
        headers: HeaderMap,
        extensions: Extensions,
        message: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Status>> {
        let kv = Arc::clone(&self.kv);
        let headers = MetadataMap::from_headers(headers);
        Box::pin(async move {
            reject_if_corrupt(&kv.0)?;
            let message = unprefixed(message, kv.0.options().message_bytes_max())?;
            // The KV service is called through its gRPC trait (`Api`) and not through its inherent methods, because the
            // trait's implementation records the metrics.
            let kv = kv.as_ref();
            match call {
                Call::Range => {
                    encode(Api::range(kv, read(headers, extensions, message)?).await?).await
                }
                Call::Put => encode(Api::put(kv, read(headers, extensions, message)?).await?).await,
                Call::DeleteRange => {
                    encode(Api::delete_range(kv, read(headers, extensions, message)?).await?).await
                }
                Call::Txn => encode(Api::txn(kv, read(headers, extensions, message)?).await?).await,
            }
        })
    }
}

/// Strips the gRPC prefix from the single message of a unary request.
fn unprefixed(mut frame: Bytes, bytes_max: usize) -> Result<Bytes, Status> {
    let Some([is_compressed, len @ ..]) = frame.first_chunk::<PREFIX_BYTES>().copied() else {
        return Err(Status::internal("corten: the request has no message"));
    };
    if is_compressed != 0 {
        return Err(Status::unimplemented(
            "corten: compressed requests are not supported",
        ));
    }
    let len = u32::from_be_bytes(len) as usize;
    if len > bytes_max {
        return Err(too_long(len, bytes_max));
    }
    let message = frame.split_off(PREFIX_BYTES);
    if message.len() == len {
        Ok(message)
    } else {
        Err(Status::internal("corten: the request is not one message"))
    }
}

fn read<T: Message + Default>(
    headers: MetadataMap,
    extensions: Extensions,
    message: Bytes,
) -> Result<Request<T>, Status> {
    let message = T::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Request::from_parts(headers, extensions, message))
}

/// An encoded response that counts against the member's memory until the client has read it.
struct Counted {
    bytes: BytesMut,
    _held: Arc<Held>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

async fn encode<T: Message + 'static>(answer: Response<T>) -> Result<Bytes, Status> {
    let (_, answer, mut extensions) = answer.into_parts();
    let held = extensions.remove::<Arc<Held>>();
    let len = answer.encoded_len();
    let write = move || {
        let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + len);
        bytes.put_u8(0);
        bytes.put_u32(u32::try_from(len).map_err(|_| {
            Status::resource_exhausted("corten: the response exceeds gRPC's size limit of 4 GiB")
        })?);
        // Encoding cannot fail, because the buffer has room for the whole message.
        answer
            .encode(&mut bytes)
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(match held {
            None => bytes.freeze(),
            Some(held) => Bytes::from_owner(Counted { bytes, _held: held }),
        })
    };
    if len < LONG_BYTES {
        return write();
    }
    let written = offload(write).await;
    written.map_err(|error| Status::internal(format!("corten: answer not written: {error}")))?
}
