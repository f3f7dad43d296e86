//! etcd's KV gRPC service in the store: reads are served by this member, and writes go through the Raft log. Their
//! semantics are in `corten_store_core`. Invariant: a read that is not marked serializable passes the read barrier
//! first.

use corten_proto::corten::store::v1::{raft_reply, raft_request::Command};
use corten_proto::etcd::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, kv_server, request_op,
};
use corten_store_core::{Error, Revision, Span, Store, check};
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::access::Origin;
use super::context::{Context, mismatch, refused};
use crate::calls::counted;

/// The maximum nesting depth of transactions. prost decodes at most 100 levels of messages, and each transaction takes
/// two. The log entry and the reply add further levels, and must stay decodable.
const TXN_DEPTH_MAX: usize = 32;

pub(super) struct Kv(pub(super) Context);

counted! {
    Kv as kv_server::Kv {
        range(RangeRequest) -> RangeResponse = Range;
        put(PutRequest) -> PutResponse = Put;
        delete_range(DeleteRangeRequest) -> DeleteRangeResponse = DeleteRange;
        txn(TxnRequest) -> TxnResponse = Txn;
        compact(CompactionRequest) -> CompactionResponse = Compact;
    }
}

impl Kv {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let (origin, request) = Origin::split(request);
        check::range(&request).map_err(refused)?;
        if !request.serializable {
            self.0.read_barrier().await?;
        }
        let permit = self
            .0
            .permit(&origin, |_, auth, caller| {
                auth.check_read(caller, &Span::new(&request.key, &request.range_end))
            })
            .await?;
        // Only a single key is read on the async thread. A range can take long even with a limit, because all its keys
        // are counted.
        let read = |context: &Context, request: &RangeRequest| {
            context.read_in_headroom(|store, room| store.range_within(request, room))
        };
        let mut response = if request.range_end.is_empty() {
            read(&self.0, &request).map_err(refused)?
        } else {
            let context = self.0.clone();
            self.0.blocking(move |_| read(&context, &request)).await?
        };
        self.0.confirm(permit)?;
        response.get_mut().header = self.0.complete(&response.get_ref().header);
        Ok(response)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (origin, request) = Origin::split(request);
        check::put(&request).map_err(refused)?;
        self.0.check_quota(request.encoded_len()).await?;
        let _held = self.0.admit_put(&request)?;
        match self.0.propose_for(&origin, Command::Put(request)).await? {
            (revision, raft_reply::Result::Put(mut response)) => {
                response.header = self.0.header(revision);
                self.0.write_response(response)
            }
            _ => Err(mismatch()),
        }
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (origin, request) = Origin::split(request);
        check::delete_range(&request).map_err(refused)?;
        let command = Command::DeleteRange(request);
        match self.0.propose_for(&origin, command).await? {
            (revision, raft_reply::Result::DeleteRange(mut response)) => {
                response.header = self.0.header(revision);
                self.0.write_response(response)
            }
            _ => Err(mismatch()),
        }
    }

    /// Serves a Txn request. The lock and election services call it too.
    pub(super) async fn txn(
        &self,
        request: Request<TxnRequest>,
    ) -> Result<Response<TxnResponse>, Status> {
        let (origin, request) = Origin::split(request);
        if check::txn_ops(&request) > self.0.options().txn_ops_max
            || check::txn_depth(&request) > TXN_DEPTH_MAX
        {
            return Err(refused(Error::TooManyOps));
        }
        check::txn(&request).map_err(refused)?;
        if check::is_read_only(&request) {
            return self.read_txn(&origin, request).await;
        }
        if check::may_put(&request) {
            self.0.check_txn_quota(&request).await?;
        }
        let _held = self.0.admit_txn(&request)?;
        match self.0.propose_for(&origin, Command::Txn(request)).await? {
            (revision, raft_reply::Result::Txn(mut response)) => {
                response.header = self.0.header(revision);
                self.0.write_response(response)
            }
            _ => Err(mismatch()),
        }
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let (origin, request) = Origin::split(request);
        self.0.permit_root(&origin).await?;
        match self.0.propose(Command::Compact(request)).await? {
            (revision, raft_reply::Result::Compact(mut response)) => {
                if request.physical {
                    self.0
                        .replica()
                        .engine()
                        .compacted_on_disk(Revision::new(request.revision))
                        .await;
                }
                response.header = self.0.header(revision);
                Ok(Response::new(response))
            }
            _ => Err(mismatch()),
        }
    }
}

impl Kv {
    async fn read_txn(
        &self,
        origin: &Origin,
        request: TxnRequest,
    ) -> Result<Response<TxnResponse>, Status> {
        if !is_serializable(&request) {
            self.0.read_barrier().await?;
        }
        let permit = self
            .0
            .permit(origin, |store, _, caller| store.check_txn(caller, &request))
            .await?;
        let context = self.0.clone();
        let read =
            move |_: &Store| context.read_in_headroom(|store, room| store.read_txn(&request, room));
        let mut response = self.0.blocking(read).await?;
        self.0.confirm(permit)?;
        response.get_mut().header = self.0.complete(&response.get_ref().header);
        Ok(response)
    }
}

/// Whether a read-only transaction may skip the read barrier. As in etcd, all its ranges must be serializable, on both
/// branches.
fn is_serializable(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| match &op.request {
            Some(request_op::Request::RequestRange(range)) => range.serializable,
            Some(request_op::Request::RequestTxn(nested)) => is_serializable(nested),
            _ => false,
        })
}
