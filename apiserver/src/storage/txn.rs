//! The API server's conditional transactions on the store: either all guards hold and all operations apply, or the
//! guarded keys' values are returned.
//!
//! Invariants: a transaction takes effect at most once. `Applied` means that it took effect. `Refused`, and every error
//! but [`Error::UnknownOutcome`], mean that it never will.
//!
//! An attempt without a response is in doubt: a paused store member can still propose it much later. An update or
//! delete may be sent again, because its guard lets only one attempt through. If the second attempt is refused, the
//! write that won may be the first attempt or another writer's with the same bytes. A create must not be sent again,
//! because its key can become absent again.

use std::time::Duration;

use bytes::Bytes;
use corten_proto::etcd::etcdserverpb::{self as pb, compare, request_op, response_op};

use super::endpoints::{is_not_proposed, is_transient};
use super::history::Record;
use super::{Error, Exemption, ROOT, Revision, Store, Stored, number_of, prefix_end, revision_of};

/// The timeout for reading a key to learn whether a create without a response took effect. It is long enough to get
/// past one store member that hangs.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of guards or of operations at the top level of a transaction. The store allows 128 operations,
/// counted as the longest list of a transaction plus the longest list of each level nested in it. The top level gets
/// half of that. Further operations go into nested transactions, but guards cannot be nested.
const LIST_MAX: usize = 64;
/// The maximum number of operations in one nested transaction. With two nested levels, a transaction has room for
/// 65,536 operations.
const NESTED_LIST_MAX: usize = 32;
/// The maximum bytes of the operations that are batched into one transaction. It is well below the store's limit of 1.5
/// MiB for a request.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A precondition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Guard {
    /// The key does not exist.
    Absent(String),
    /// The key was last changed by this revision.
    Unchanged(String, Revision),
    /// No key with this prefix is newer than this revision.
    NoneNewer(String, Revision),
}

impl Guard {
    /// The key, or the key prefix, that this guard checks.
    pub fn key(&self) -> &str {
        match self {
            Self::Absent(key) | Self::Unchanged(key, _) | Self::NoneNewer(key, _) => key,
        }
    }
}

/// An operation of a transaction.
#[derive(Debug, Clone)]
pub enum Op {
    /// Writes a key; with a time to live it expires.
    Put {
        key: String,
        value: Bytes,
        ttl: Option<Duration>,
    },
    /// Writes a key that exists, and keeps the time at which it expires.
    Rewrite { key: String, value: Bytes },
    /// Removes a key.
    Delete { key: String },
}

/// A conditional transaction on the store: the operations apply only if all guards hold. The first guard and the first
/// operation concern the primary object.
#[derive(Debug, Clone, Default)]
pub struct Txn {
    pub guards: Vec<Guard>,
    pub ops: Vec<Op>,
    /// The history record of this change. It is stored together with the operations, unless the store refuses the
    /// record.
    pub record: Option<Record>,
    /// Why a full store should accept this transaction although it has puts. `None` if it should not.
    pub exemption: Option<Exemption>,
}

impl Txn {
    /// Creates a key that must not exist.
    pub fn create(key: &str, value: Bytes, ttl: Option<Duration>) -> Self {
        Self {
            guards: vec![Guard::Absent(key.to_owned())],
            ops: vec![Op::Put {
                key: key.to_owned(),
                value,
                ttl,
            }],
            ..Self::default()
        }
    }

    /// Replaces a key that must not have changed since a revision.
    pub fn update(key: &str, value: Bytes, since: Revision, ttl: Option<Duration>) -> Self {
        Self {
            guards: vec![Guard::Unchanged(key.to_owned(), since)],
            ops: vec![Op::Put {
                key: key.to_owned(),
                value,
                ttl,
            }],
            ..Self::default()
        }
    }

    /// Creates a key, or replaces it if it was last changed at the revision `old`.
    pub fn put(key: &str, value: Bytes, old: Option<Revision>, ttl: Option<Duration>) -> Self {
        match old {
            None => Self::create(key, value, ttl),
            Some(since) => Self::update(key, value, since, ttl),
        }
    }

    /// Removes a key that must not have changed since a revision.
    pub fn delete(key: &str, since: Revision) -> Self {
        Self {
            guards: vec![Guard::Unchanged(key.to_owned(), since)],
            ops: vec![Op::Delete {
                key: key.to_owned(),
            }],
            ..Self::default()
        }
    }

    /// Whether the transaction creates its primary object, that is, whether its first guard requires an absent key.
    fn is_create(&self) -> bool {
        matches!(self.guards.first(), Some(Guard::Absent(_)))
    }

    /// The size of the values that the transaction writes, with its history record.
    pub(super) fn bytes(&self) -> usize {
        let values = self.ops.iter().map(|op| match op {
            Op::Put { value, .. } | Op::Rewrite { value, .. } => value.len(),
            Op::Delete { .. } => 0,
        });
        let record = self.record.iter().map(|record| record.value.len());
        values.chain(record).sum()
    }

    /// Appends another transaction's guards and operations.
    pub fn and(mut self, other: Self) -> Self {
        self.guards.extend(other.guards);
        self.ops.extend(other.ops);
        self.record = self.record.or(other.record);
        self
    }

    /// Adds the history's record of this change.
    pub fn recording(self, record: Option<Record>) -> Self {
        Self { record, ..self }
    }

    /// Sets the reason why a full store should accept this transaction.
    pub fn exempt(self, exemption: Option<Exemption>) -> Self {
        Self { exemption, ..self }
    }
}

/// The result of a transaction.
#[derive(Debug, Clone)]
pub enum Committed {
    /// Everything was applied, at this revision.
    Applied(Revision),
    /// A guard failed. Has the current value of each guarded key, in guard order.
    Refused(Vec<Option<Stored>>),
}

/// Splits `items`, each of which needs one operation, into batches that fit a transaction, by number and by size.
pub fn batches<T>(mut items: &[T], bytes_of: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut all = Vec::new();
    while !items.is_empty() {
        let mut bytes = 0;
        let fitting = items.iter().take(LIST_MAX).take_while(|&item| {
            bytes += bytes_of(item);
            bytes <= BATCH_BYTES_MAX
        });
        let (batch, rest) = items.split_at(fitting.count().max(1));
        all.push(batch);
        items = rest;
    }
    all
}

pub(super) async fn commit(
    store: &Store,
    txn: &Txn,
    record: Option<&Record>,
    exemption: Option<Exemption>,
) -> Result<Committed, Error> {
    let mut request = encode(store, txn, record, exemption).await?;
    // The error of the latest attempt whose outcome is unknown. Such an attempt may have been applied, or may still be.
    let mut doubt = None;
    let mut outcome = send(store, txn, &request, &mut doubt).await;
    let expired = |status: &tonic::Status| status.message().contains("requested lease not found");
    if doubt.is_none() && outcome.as_ref().is_err_and(expired) {
        forget_leases(store, &request);
        request = encode(store, txn, record, exemption).await?;
        outcome = send(store, txn, &request, &mut doubt).await;
    }
    let response = match (outcome, doubt) {
        (Ok(response), _) if response.succeeded => {
            let header = response.header.ok_or(Error::Malformed { what: "header" })?;
            return Ok(Committed::Applied(revision_of(header.revision)));
        }
        (_, Some(source)) => {
            let created = created_at(store, txn).await.map(Committed::Applied);
            return created.ok_or(Error::UnknownOutcome { source });
        }
        (Ok(response), None) => response,
        (Err(status), None) => return Err(Error::from_status(status, Revision::default())),
    };
    let raw = response
        .responses
        .into_iter()
        .map(|response| match response.response {
            Some(response_op::Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        });
    let raw: Vec<_> = raw.collect();
    for kv in raw.iter().flatten() {
        store.prepare(kv).await?;
    }
    let states = raw
        .into_iter()
        .map(|kv| kv.map(|kv| store.open(kv)).transpose());
    Ok(Committed::Refused(states.collect::<Result<_, _>>()?))
}

async fn send(
    store: &Store,
    txn: &Txn,
    request: &pb::TxnRequest,
    doubt: &mut Option<tonic::Status>,
) -> Result<pb::TxnResponse, tonic::Status> {
    let attempt = |member: super::endpoints::Member| member.txn(request.clone());
    let may_repeat = |status: &tonic::Status| {
        if is_not_proposed(status) {
            return true;
        }
        if is_transient(status) {
            *doubt = Some(status.clone());
        }
        is_transient(status) && !txn.is_create()
    };
    store.inner.endpoints.writing(attempt, may_repeat).await
}

/// Reads the key of a create whose outcome is unknown, and returns the revision at which the create took effect. `None`
/// if the key does not show that it did. A new object has a fresh UID, so equal bytes identify the write.
async fn created_at(store: &Store, txn: &Txn) -> Option<Revision> {
    let Op::Put { key, value, .. } = txn.ops.first().filter(|_| txn.is_create())? else {
        return None;
    };
    let read = tokio::time::timeout(LOOKUP_TIMEOUT, store.get(key)).await;
    let stored = read.ok()?.ok()??;
    (stored.value == value).then_some(stored.create_revision)
}

async fn encode(
    store: &Store,
    txn: &Txn,
    record: Option<&Record>,
    exemption: Option<Exemption>,
) -> Result<pb::TxnRequest, Error> {
    let mut success = Vec::with_capacity(txn.ops.len() + 1);
    // With `lease` set to `None`, the key keeps the lease that it has. `Some(0)` writes the key without a lease.
    let put = |key: &String, value, lease: Option<i64>| {
        Ok::<_, Error>(request_op::Request::RequestPut(pb::PutRequest {
            key: key.clone().into(),
            value: store.seal(key, value)?,
            lease: lease.unwrap_or_default(),
            ignore_lease: lease.is_none(),
            ..Default::default()
        }))
    };
    for op in &txn.ops {
        let request = match op {
            Op::Put {
                key,
                value,
                ttl: None,
            } => put(key, value, Some(0))?,
            Op::Put {
                key,
                value,
                ttl: Some(ttl),
            } => put(key, value, Some(store.lease(*ttl, value.len()).await?))?,
            Op::Rewrite { key, value } => put(key, value, None)?,
            Op::Delete { key } => request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.clone().into(),
                ..Default::default()
            }),
        };
        success.push(pb::RequestOp {
            request: Some(request),
        });
    }
    if let Some(Record { key, value }) = record {
        success.push(pb::RequestOp {
            request: Some(put(key, value, Some(0))?),
        });
    }
    while success.len() > LIST_MAX {
        success = success.chunks(NESTED_LIST_MAX).map(nested).collect();
    }
    let mark = exemption.zip(txn.guards.first());
    let mark = mark.map(|(exemption, guard)| exemption.mark(&owner_of(guard.key())));
    Ok(pb::TxnRequest {
        compare: txn.guards.iter().map(compare_of).chain(mark).collect(),
        success,
        failure: txn
            .guards
            .iter()
            .map(|guard| read_of(guard.key()))
            .collect(),
    })
}

/// The key that names the owner of the object at `key`. A full store gives each owner a share of its room for deletions.
///
/// The owner is the object's namespace, which is the last directory of its key. For a cluster-scoped object that
/// directory is the resource, whose objects thus have one share together. The API server's own keys own themselves.
fn owner_of(key: &str) -> String {
    let path = key
        .strip_prefix(ROOT)
        .filter(|path| !path.starts_with("corten/"));
    match path.and_then(|path| path.rsplit('/').nth(1)) {
        Some(directory) => format!("{ROOT}namespaces/{directory}"),
        None => key.to_owned(),
    }
}

fn nested(ops: &[pb::RequestOp]) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request_op::Request::RequestTxn(pb::TxnRequest {
            success: ops.to_vec(),
            ..Default::default()
        })),
    }
}

fn compare_of(guard: &Guard) -> pb::Compare {
    use compare::CompareResult::{Equal, Less};
    let (result, revision, end) = match guard {
        Guard::Absent(_) => (Equal, 0, String::new()),
        Guard::Unchanged(_, revision) => (Equal, number_of(*revision), String::new()),
        Guard::NoneNewer(prefix, revision) => (Less, number_of(*revision) + 1, prefix_end(prefix)),
    };
    pb::Compare {
        result: result.into(),
        target: compare::CompareTarget::Mod.into(),
        key: guard.key().to_owned().into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        range_end: end.into(),
    }
}

fn read_of(key: &str) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request_op::Request::RequestRange(pb::RangeRequest {
            key: key.to_owned().into(),
            ..Default::default()
        })),
    }
}

fn forget_leases(store: &Store, request: &pb::TxnRequest) {
    for op in &request.success {
        if let Some(request_op::Request::RequestPut(put)) = &op.request {
            store.inner.leases.forget(put.lease);
        }
    }
}

#[cfg(test)]
mod tests;
