//! Stateless validation of requests before they are proposed: empty keys, conflicting options, limits, duplicates.
//!
//! Checks that depend on the state run at apply time. Invariant: no branch of a transaction that passes `txn` can
//! change a key twice.

use std::collections::BTreeSet;

use bytes::Bytes;
use corten_proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    range_request::{SortOrder, SortTarget},
    request_op::Request,
};

use crate::{error::Error, span::Span};

/// The default limit on the operations in a transaction, which is etcd's default for `--max-txn-ops`. Clients size
/// their batches by it. Larger transactions are allowed only from a certain cluster level on.
pub const TXN_OPS_MAX: usize = 128;
/// The default limit on the bytes of a request, and so of a Raft log entry. It is etcd's default for
/// `--max-request-bytes`.
pub const REQUEST_BYTES_MAX: usize = 1536 * 1024;
/// The largest value that `--max-request-bytes` may have. The size limits of messages and backups follow from it.
pub const REQUEST_BYTES_LIMIT: usize = 32 << 20;
/// The longest time to live that etcd grants, in seconds.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// Validates an etcd Range request: it needs a key and known sort options.
pub fn range(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    let known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if known {
        Ok(())
    } else {
        Err(Error::InvalidSortOption)
    }
}

/// Validates an etcd Put request: it needs a key, and must not both give and ignore a value or a lease.
pub fn put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Validates an etcd DeleteRange request: it needs a key.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

/// The size of a transaction as etcd counts it for `--max-txn-ops`: the length of the longest of its `compare`,
/// `success` and `failure` lists, plus the size of its largest nested transaction.
pub fn txn_ops(request: &TxnRequest) -> usize {
    let ops = request.success.iter().chain(&request.failure);
    let nested = ops.map(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => txn_ops(nested),
        _ => 0,
    });
    let lists = [
        request.compare.len(),
        request.success.len(),
        request.failure.len(),
    ];
    let longest = lists.into_iter().max().unwrap_or_default();
    longest + nested.max().unwrap_or_default()
}

/// How deeply transactions are nested in the request. 1 if there is no nested transaction.
pub fn txn_depth(request: &TxnRequest) -> usize {
    let ops = request.success.iter().chain(&request.failure);
    let nested = ops.map(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => txn_depth(nested),
        _ => 0,
    });
    1 + nested.max().unwrap_or_default()
}

/// Validates an etcd Txn request and its nested transactions. The size is not checked here, but by the member that
/// proposes the request.
pub fn txn(request: &TxnRequest) -> Result<(), Error> {
    shape(request)?;
    changes(&request.success)?;
    changes(&request.failure)?;
    Ok(())
}

/// Whether a transaction can only read, whichever branch it takes.
pub fn is_read_only(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| match &op.request {
            Some(Request::RequestRange(_)) | None => true,
            Some(Request::RequestTxn(nested)) => is_read_only(nested),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
        })
}

/// Whether any branch contains a put, which the NOSPACE alarm rejects.
pub fn may_put(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .any(|op| match &op.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestTxn(nested)) => may_put(nested),
            _ => false,
        })
}

/// Validates each comparison and operation of a transaction, and of its nested transactions. The recursion is bounded,
/// because the protobuf decoder limits how deeply messages nest.
fn shape(request: &TxnRequest) -> Result<(), Error> {
    if request
        .compare
        .iter()
        .any(|compare: &Compare| compare.key.is_empty())
    {
        return Err(Error::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(nested)) => range(nested)?,
            Some(Request::RequestPut(nested)) => put(nested)?,
            Some(Request::RequestDeleteRange(nested)) => delete_range(nested)?,
            Some(Request::RequestTxn(nested)) => shape(nested)?,
            // An operation without content is of a type that this server does not know.
            None => return Err(Error::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that a list of operations may change.
#[derive(Default)]
struct Changed {
    puts: BTreeSet<Bytes>,
    deletes: Vec<Span>,
}

impl Changed {
    /// Whether one of these deletions covers a key that `other` puts. It takes one lookup for each deletion, because
    /// nested transactions can have tens of thousands of both.
    fn deletes_put_of(&self, other: &Self) -> bool {
        self.deletes.iter().any(|span| {
            let (Span::Key(start) | Span::Range { start, .. }) = span;
            let first_put = other.puts.range::<Bytes, _>(start..).next();
            first_put.is_some_and(|key| span.contains(key))
        })
    }

    /// Fails if both sets could change the same key. Two deletions are allowed: the second finds nothing.
    fn refuse_overlap(&self, other: &Self) -> Result<(), Error> {
        let clash = other.puts.iter().any(|key| self.puts.contains(key))
            || self.deletes_put_of(other)
            || other.deletes_put_of(self);
        if clash {
            Err(Error::DuplicateKey)
        } else {
            Ok(())
        }
    }

    fn add(&mut self, other: Self) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}

/// Collects the keys that a transaction's list of operations may change, and fails if it could change a key twice. The
/// two branches of a nested transaction exclude each other, so they may overlap.
fn changes(ops: &[RequestOp]) -> Result<Changed, Error> {
    let mut all = Changed::default();
    for op in ops {
        let mut one = Changed::default();
        match &op.request {
            Some(Request::RequestPut(put)) => {
                one.puts.insert(put.key.clone());
            }
            Some(Request::RequestDeleteRange(delete)) => {
                one.deletes.push(Span::new(&delete.key, &delete.range_end));
            }
            Some(Request::RequestTxn(nested)) => {
                one = changes(&nested.success)?;
                one.add(changes(&nested.failure)?);
            }
            Some(Request::RequestRange(_)) | None => {}
        }
        all.refuse_overlap(&one)?;
        all.add(one);
    }
    Ok(all)
}
