//! The queue of keys under a name that implements locks and elections, as in etcd's concurrency recipes.
//!
//! Each step calls the KV or Lease service as the caller, and is authorized there. Invariant: the oldest key is the
//! head, and each waiter watches only its predecessor, so a release wakes one waiter.

mod steps;

use bytes::Bytes;
use corten_base::tasks::{TaskKind, spawn};
use corten_proto::etcd::etcdserverpb::{
    LeaseGrantRequest, ResponseHeader, TxnRequest, TxnResponse,
};
use corten_proto::etcd::mvccpb::KeyValue;
use corten_store_core::hub::{Filters, Output, Request};
use corten_store_core::{Revision, Span};
use tokio::sync::oneshot;
use tonic::Status;

use super::access::Origin;
use super::context::Context;
use super::kv::Kv;
use super::lease::Lease;
use crate::replica::ProposeError;
use crate::replica::watches::Subscription;

pub(super) use steps::{all, below};
use steps::{
    always, before, created, delete, found, if_created, oldest, own_key, put, read, revision,
};

/// TTL in seconds of the lease granted to a caller without one, as for etcd's sessions.
const SESSION_TTL: i64 = 60;
/// About the bytes taken from the hub at once.
const POLL_BYTES_MAX: usize = 64 * 1024;

/// An authenticated client that joins or observes a queue.
pub(super) struct Caller {
    context: Context,
    origin: Origin,
}

/// A request to join a queue.
pub(super) struct QueueRequest {
    pub(super) name: Bytes,
    /// The entry is attached to this lease; 0 grants a new one.
    pub(super) lease: i64,
    /// The value of the key; `None` keeps the previous one.
    pub(super) value: Option<Bytes>,
}

/// A key in a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QueueEntry {
    pub(super) key: Bytes,
    /// Its create revision, which distinguishes it from a later entry with the same key.
    pub(super) created: i64,
    pub(super) lease: i64,
}

/// An entry at the head, with the response header that showed it there.
pub(super) struct Acquired {
    pub(super) place: QueueEntry,
    pub(super) header: Option<ResponseHeader>,
}

/// An entry that was just created or found.
struct Enqueued {
    held: Acquired,
    prefix: Bytes,
    at_head: bool,
    /// An earlier call acquired this entry, so it stays even if this call is cancelled.
    was_held: bool,
}

/// A watch on some keys.
pub(super) struct KeyWatch(Subscription);

impl Caller {
    /// Authenticates the caller once, so that it may wait beyond the lifetime of its token.
    pub(super) async fn new(context: &Context, origin: Origin) -> Result<Self, Status> {
        let origin = context.identify(origin).await?;
        let context = context.clone();
        Ok(Self { context, origin })
    }

    pub(super) fn context(&self) -> &Context {
        &self.context
    }

    /// Joins the queue and waits to reach its head. Cancelling the call removes the entry.
    pub(super) async fn acquire(self, queue_request: QueueRequest) -> Result<Acquired, Status> {
        let (answer, answered) = oneshot::channel();
        // A separate task, because a dropped future could not remove its key.
        spawn(
            "lock-queue",
            TaskKind::Connection,
            self.serve(queue_request, answer),
        );
        let failed = |_| Err(Status::internal("corten: the wait in line has failed"));
        answered.await.unwrap_or_else(failed)
    }

    async fn serve(
        self,
        queue_request: QueueRequest,
        mut answer: oneshot::Sender<Result<Acquired, Status>>,
    ) {
        let mut taken = match self.take(queue_request).await {
            Ok(taken) => taken,
            Err(status) => {
                // Here and below, the caller may have been cancelled.
                let _ = answer.send(Err(status));
                return;
            }
        };
        let place = taken.held.place.clone();
        if !taken.at_head {
            let waited = tokio::select! {
                biased;
                () = answer.closed() => Err(Status::cancelled("the caller has gone")),
                // Cancel-safe: it only reads.
                waited = self.until_head(&taken.prefix, &place) => waited,
            };
            match waited {
                Ok(header) => taken.held.header = header,
                Err(status) => {
                    self.leave(&place).await;
                    let _ = answer.send(Err(status));
                    return;
                }
            }
        }
        if answer.send(Ok(taken.held)).is_err() && !taken.was_held {
            self.leave(&place).await;
        }
    }

    /// Appends an entry, or finds that of an earlier call with the same lease.
    async fn take(&self, queue_request: QueueRequest) -> Result<Enqueued, Status> {
        let lease = self.lease(queue_request.lease).await?;
        let prefix = below(&queue_request.name);
        let key = own_key(&prefix, lease);
        let value = queue_request.value.clone().unwrap_or_default();
        let response = self.txn(TxnRequest {
            compare: vec![created(&key, 0)],
            success: vec![put(&key, value, lease), oldest(&prefix)],
            failure: vec![read(&key), oldest(&prefix)],
        });
        let response = response.await?;
        let [own, head] = found(&response)?;
        let new = revision(&response);
        let place = QueueEntry {
            key,
            created: own.as_ref().map_or(new, |own| own.create_revision),
            lease,
        };
        let at_head = head.is_some_and(|head| head.create_revision == place.created);
        if let (Some(own), Some(value)) = (&own, queue_request.value)
            && own.value != value
        {
            self.set_value(&place, value).await?;
        }
        Ok(Enqueued {
            held: Acquired {
                place,
                header: response.header,
            },
            prefix,
            at_head,
            was_held: at_head && own.is_some(),
        })
    }

    async fn lease(&self, id: i64) -> Result<i64, Status> {
        if id != 0 {
            return Ok(id);
        }
        let grant = LeaseGrantRequest {
            ttl: SESSION_TTL,
            id: 0,
        };
        let lease = Lease(self.context.clone());
        let granted = lease.lease_grant(self.origin.again(grant)).await?;
        Ok(granted.into_inner().id)
    }

    /// Waits until the entry is the head. Fails if it is deleted, for example because its lease expired.
    async fn until_head(
        &self,
        prefix: &Bytes,
        place: &QueueEntry,
    ) -> Result<Option<ResponseHeader>, Status> {
        loop {
            let look = vec![before(prefix, place.created), read(&place.key)];
            let response = self.txn(always(look)).await?;
            let [ahead, own] = found(&response)?;
            if own.is_none_or(|own| own.create_revision != place.created) {
                return Err(Status::unknown("mutex: session is expired"));
            }
            let Some(ahead) = ahead else {
                return Ok(response.header);
            };
            let either = [ahead.key, place.key.clone()].map(Span::Key);
            let deleted = Filters {
                no_put: true,
                ..Default::default()
            };
            let news = self.follow(either, deleted, revision(&response))?;
            news.next().await;
        }
    }

    /// Removes an entry, best effort. Otherwise it expires with its lease.
    async fn leave(&self, place: &QueueEntry) {
        if let Err(status) = self.remove(place).await {
            tracing::debug!(%status, "cannot remove an abandoned lock queue entry");
        }
    }

    /// Removes an entry if it exists.
    pub(super) async fn remove(&self, place: &QueueEntry) -> Result<TxnResponse, Status> {
        let removal = if_created(&place.key, place.created, delete(&place.key));
        self.txn(removal).await
    }

    /// Changes the value of an entry.
    pub(super) async fn set_value(
        &self,
        place: &QueueEntry,
        value: Bytes,
    ) -> Result<TxnResponse, Status> {
        let new = put(&place.key, value, place.lease);
        let response = self.txn(if_created(&place.key, place.created, new));
        let response = response.await?;
        if response.succeeded {
            Ok(response)
        } else {
            Err(Status::unknown("election: not leader"))
        }
    }

    /// The head of a queue, as a response with at most one key.
    pub(super) async fn head(
        &self,
        prefix: &Bytes,
    ) -> Result<(Option<ResponseHeader>, Option<KeyValue>), Status> {
        let response = self.txn(always(vec![oldest(prefix)])).await?;
        let [head] = found(&response)?;
        Ok((response.header, head))
    }

    /// Deletes a key regardless of its owner.
    pub(super) async fn delete(&self, key: &Bytes) -> Result<TxnResponse, Status> {
        self.txn(always(vec![delete(key)])).await
    }

    /// Every step goes through here.
    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        if self.context.replica().is_corrupt() {
            return Err(ProposeError::Corrupt.into());
        }
        let kv = Kv(self.context.clone());
        Ok(kv.txn(self.origin.again(request)).await?.into_inner())
    }

    /// Watches keys after a revision at which the caller was authorized to read them.
    pub(super) fn follow(
        &self,
        spans: impl IntoIterator<Item = Span>,
        filters: Filters,
        after: i64,
    ) -> Result<KeyWatch, Status> {
        let subscription = self.context.replica().engine().watches().subscribe();
        for span in spans {
            let request = Request {
                span,
                start: Revision::new(after + 1),
                filters,
                prev_kv: false,
                progress_notify: false,
                fragment: false,
            };
            let watched = subscription.watch(0, request);
            watched.map_err(|refused| Status::internal(refused.to_string()))?;
        }
        Ok(KeyWatch(subscription))
    }
}

impl KeyWatch {
    /// Waits for a non-empty batch of watch output. Cancel-safe.
    pub(super) async fn next(&self) -> Vec<Output> {
        loop {
            let news = self.0.poll(POLL_BYTES_MAX);
            if !news.is_empty() {
                return news;
            }
            self.0.ready().await;
        }
    }
}
