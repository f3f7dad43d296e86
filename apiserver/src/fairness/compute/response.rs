//! Charges a tenant for the responses that outlive their requests: the memory of watches and other streams, and the CPU
//! time of lists, which are encoded while they are sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use corten_base::tenants::{Account, Open, Spent, cpu_time_of};
use http::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;

use super::{CURRENT, account};
use crate::dial::Payer;
use crate::http::request::{Body, BoxError};
use crate::http::respond::Buffering;

/// The memory that is charged for an open stream, in bytes. A watch whose client does not read takes about as much.
const STREAM_BYTES: u64 = 16 << 10;
/// The CPU time that is charged for encrypting and sending one KiB of a list. The connection's task does that work for all its
/// requests together, so it cannot be measured for one.
const CPU_PER_KIB: Duration = Duration::from_nanos(600);
/// The seconds after which a client may ask again for a stream that was refused.
const RETRY_SECONDS: u32 = 5;

/// Charges a new watch or other stream to the tenant of the current request, until the result is dropped.
///
/// Fails with 429 if memory is short and the tenant's streams alone take more than its share. A tenant that holds too
/// many objects can therefore still watch them.
pub(crate) fn admit_stream() -> Result<Option<Open>, Status> {
    let Some(account) = account() else {
        return Ok(None);
    };
    let shortage = CURRENT.with(|meter| meter.turns.budget.shortage());
    let streams = account.open_streams();
    match shortage.filter(|shortage| streams * STREAM_BYTES > shortage.share) {
        None => Ok(Some(account.open(STREAM_BYTES))),
        Some(shortage) => {
            account.spend(Spent {
                refusals: 1,
                ..Spent::default()
            });
            let message = format!(
                "the API server is short of memory, and {} has {streams} open watches and streams, which is more \
                 than its share of {}",
                account.tenant(),
                shortage.share / STREAM_BYTES
            );
            Err(Status::too_many_requests(message, RETRY_SECONDS))
        }
    }
}

/// The tenant of the current request, to which its streams through tunnels are charged. `None` outside a request.
pub(crate) fn payer() -> Option<Payer> {
    Some(Payer {
        tenant: account()?.tenant().clone(),
        budget: CURRENT.with(|meter| Arc::clone(&meter.turns.budget)),
    })
}

/// Makes the body of `response` keep `stream` until it ends. Without a stream, a body that is produced while it is sent
/// charges its CPU time to the tenant of the current request.
pub(crate) fn charge_response(response: Response<Body>, stream: Option<Open>) -> Response<Body> {
    if let Some(stream) = stream {
        let hold_stream = move |error| {
            let _held = &stream;
            error
        };
        return response.map(|body| body.map_err(hold_stream).boxed_unsync());
    }
    let is_streamed = response.extensions().get() == Some(&Buffering::Streamed);
    match is_streamed.then(account).flatten() {
        Some(account) => response.map(|body| MeteredBody { body, account }.boxed_unsync()),
        None => response,
    }
}

struct MeteredBody {
    body: Body,
    account: Arc<Account>,
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let (polled, cpu) = cpu_time_of(|| Pin::new(&mut self.body).poll_frame(context));
        let bytes = match &polled {
            Poll::Ready(Some(Ok(frame))) => frame.data_ref().map_or(0, Bytes::len),
            _ => 0,
        };
        self.account.spend(Spent {
            cpu: cpu + CPU_PER_KIB.mul_f64(bytes as f64 / 1024.0),
            ..Spent::default()
        });
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
