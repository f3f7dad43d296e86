//! Keys that stand in line below a name: what locks and elections are made of, as in etcd's concurrency recipes.
//!
//! Not another way to the store: each step is a call of the KV or the Lease service in the caller's name, and is judged as
//! such. Invariant: the key that was created first is at the head, and each of the others waits for the one before it alone,
//! so that whoever leaves wakes one.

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

/// Time to live of a lease that is granted to whoever names none: that of etcd's sessions.
const SESSION_TTL: i64 = 60;
/// About the bytes taken from the hub at once.
const POLL_BYTES_MAX: usize = 64 * 1024;

/// Somebody who stands in line, or looks at it.
pub(super) struct Caller {
    context: Context,
    origin: Origin,
}

/// What somebody wants a place for.
pub(super) struct QueueRequest {
    pub(super) name: Bytes,
    /// The place goes with it; 0: one is granted.
    pub(super) lease: i64,
    /// What the key is to say; none leaves what it said before.
    pub(super) value: Option<Bytes>,
}

/// A key in line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QueueEntry {
    pub(super) key: Bytes,
    /// Its create revision, which tells it from a later place under the same key.
    pub(super) created: i64,
    pub(super) lease: i64,
}

/// A place at the head, with the header of the answer that said so.
pub(super) struct Acquired {
    pub(super) place: QueueEntry,
    pub(super) header: Option<ResponseHeader>,
}

/// A place that was just taken, or found.
struct Enqueued {
    held: Acquired,
    prefix: Bytes,
    at_head: bool,
    /// An earlier call was told that it holds this place: it stays, whatever becomes of this call.
    was_held: bool,
}

/// What happens to some keys.
pub(super) struct KeyWatch(Subscription);

impl Caller {
    /// Refuses a token that is not good. From then on the caller may wait for longer than a token lives.
    pub(super) async fn new(context: &Context, origin: Origin) -> Result<Self, Status> {
        let origin = context.identify(origin).await?;
        let context = context.clone();
        Ok(Self { context, origin })
    }

    pub(super) fn context(&self) -> &Context {
        &self.context
    }

    /// Stands in line until the place is at the head. Whoever stops waiting leaves the line.
    pub(super) async fn acquire(self, queue_request: QueueRequest) -> Result<Acquired, Status> {
        let (answer, answered) = oneshot::channel();
        // In a task of its own: a call that is dropped half-way could not take back what it has put.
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
                // Whoever has gone needs no answer, here and below.
                let _ = answer.send(Err(status));
                return;
            }
        };
        let place = taken.held.place.clone();
        if !taken.at_head {
            let waited = tokio::select! {
                biased;
                () = answer.closed() => Err(Status::cancelled("the caller has gone")),
                // Cancel-safe: it only looks.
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

    /// Takes a place at the end, or finds that of an earlier call with the same lease.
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

    /// Waits until nobody is before a place. Fails once the place is gone, as it is when its lease has ended.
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

    /// Gives a place up if it is still there. What cannot be removed now ends with its lease.
    async fn leave(&self, place: &QueueEntry) {
        if let Err(status) = self.remove(place).await {
            tracing::debug!(%status, "cannot remove an abandoned lock queue entry");
        }
    }

    /// Removes a place, if it is there.
    pub(super) async fn remove(&self, place: &QueueEntry) -> Result<TxnResponse, Status> {
        let removal = if_created(&place.key, place.created, delete(&place.key));
        self.txn(removal).await
    }

    /// Gives a place another value.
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

    /// The key at the head of a line, as an answer with one key or none.
    pub(super) async fn head(
        &self,
        prefix: &Bytes,
    ) -> Result<(Option<ResponseHeader>, Option<KeyValue>), Status> {
        let response = self.txn(always(vec![oldest(prefix)])).await?;
        let [head] = found(&response)?;
        Ok((response.header, head))
    }

    /// Deletes a key, whoever stands there.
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

    /// What happens to keys after a revision at which the caller was allowed to read them.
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
    /// Waits for something, which is never nothing. Cancel-safe: what was not given is given the next time.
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
