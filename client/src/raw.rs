//! The client's API calls on JSON bytes with an explicit target, for callers that work on any kind. The typed calls are
//! built on these. They return boxed futures, so that callers do not compile the gRPC client again. Invariant: each
//! call ends within the client's timeout.

use std::future::Future;

use bytes::Bytes;
use corten_base::tenants::{FairPermit, Tenant};
use corten_base::trace;
use corten_proto::corten::api::v1 as wire;
use futures::future::BoxFuture;
use prost::Message;
use serde::Deserialize;
use serde_json::Value;

use crate::client::{CONTROLLER_HEADER, Client, Protocol, stub};
use crate::error::{Error, Result};
use crate::object::{PartialObject, Revision, Target, without_managed_fields};
use crate::options::{DeleteOptions, ListOptions, Patch};
use crate::rest::path_of;

/// The maximum number of objects in one page of a list. Server and client each hold a page twice while they encode or
/// decode it, and a page of pods takes about 1 MiB.
const PAGE_LIMIT: i64 = 200;

type Stub = wire::resources_client::ResourcesClient<tonic::transport::Channel>;

/// The result of a list, with each object as JSON bytes.
#[derive(Clone, Debug, Default)]
pub struct RawList {
    /// The revision at which the list was read.
    pub revision: Revision,
    /// The listed objects, each as JSON.
    pub items: Vec<Bytes>,
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    /// The object has been removed.
    Gone,
    /// The object still exists at this revision. It has a deletion timestamp, and waits for its grace period or
    /// finalizers.
    Terminating(Revision),
}

impl Client {
    /// Reads one object.
    pub fn get_raw<'a>(&'a self, target: &'a Target) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            if self.protocol == Protocol::Rest {
                return self.get_path(&path_of(target)?).await;
            }
            let request = wire::GetRequest {
                target: Some(target.wire()),
                resource_version: String::new(),
            };
            let call = |mut stub: Stub| async move { stub.get(self.request(request)).await };
            let reply = self.bounded("get", target, call).await?;
            Ok(reply.object)
        })
    }

    /// Reads a whole collection, page by page.
    pub fn list_raw<'a>(
        &'a self,
        target: &'a Target,
        options: &'a ListOptions,
    ) -> BoxFuture<'a, Result<RawList>> {
        self.list_until(target, options, |_| false)
    }

    /// Lists a collection page by page, as [`Client::list_raw`] does, but stops early after the first page that has an
    /// object whose JSON satisfies `is_enough`.
    pub fn list_until<'a>(
        &'a self,
        target: &'a Target,
        options: &'a ListOptions,
        is_enough: fn(&[u8]) -> bool,
    ) -> BoxFuture<'a, Result<RawList>> {
        Box::pin(async move {
            let mut list = RawList::default();
            let mut continue_token = String::new();
            loop {
                let request = wire::ListRequest {
                    target: Some(target.wire()),
                    label_selector: options.label_selector.clone(),
                    field_selector: options.field_selector.clone(),
                    limit: PAGE_LIMIT,
                    continue_token,
                    resource_version: String::new(),
                    resource_version_match: String::new(),
                };
                let call = |mut stub: Stub| async move { stub.list(self.request(request)).await };
                let reply = self.bounded("list", target, call).await?;
                list.revision = Revision::parse(&reply.resource_version);
                let is_last =
                    reply.continue_token.is_empty() || reply.items.iter().any(|it| is_enough(it));
                list.items.extend(reply.items);
                if is_last {
                    return Ok(list);
                }
                continue_token = reply.continue_token;
            }
        })
    }

    /// Creates an object, or carries out a creating subresource (binding, eviction, token).
    pub fn create_raw<'a>(
        &'a self,
        target: &'a Target,
        object: impl Into<Bytes>,
    ) -> BoxFuture<'a, Result<Bytes>> {
        self.create_bytes(target, object.into())
    }

    fn create_bytes<'a>(
        &'a self,
        target: &'a Target,
        object: Bytes,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let request = self.create_request(target, object);
            let call = |mut stub: Stub| async move { stub.create(self.request(request)).await };
            let reply = self.bounded("create", target, call).await?;
            Ok(reply.object)
        })
    }

    /// Makes up to 64 creates in one call. Older servers fail it with 405.
    pub(crate) async fn create_many(&self, creates: &[(Target, Bytes)]) -> Result<Vec<Result<()>>> {
        let Some((first, _)) = creates.first() else {
            return Ok(Vec::new());
        };
        let creates = creates.iter().map(|(target, object)| {
            self.create_request(target, object.clone())
                .encode_length_delimited_to_vec()
        });
        let creates = creates.collect::<Vec<_>>().concat().into();
        let call = |mut stub: Stub| async move {
            let response = stub
                .create_many(self.request(wire::CreateManyRequest { creates }))
                .await?;
            let result = |failure: &Bytes| {
                if failure.is_empty() {
                    Ok(())
                } else {
                    Err(Error::from_status(decode(failure, || {
                        "a Status".to_owned()
                    })?))
                }
            };
            let results: Vec<_> = response.get_ref().failures.iter().map(result).collect();
            // If all creates failed with an outage error, the whole call is reported as failed, because the client
            // moves to another server only after failed calls.
            if results
                .iter()
                .all(|it| it.as_ref().is_err_and(Error::is_outage))
                && let Some(Err(error)) = results.first()
            {
                return Err(tonic::Status::unavailable(error.to_string()));
            }
            Ok(response.map(|_| results))
        };
        self.bounded("create", first, call).await
    }

    fn create_request(&self, target: &Target, object: Bytes) -> wire::CreateRequest {
        wire::CreateRequest {
            target: Some(target.wire()),
            object,
            field_manager: self.field_manager().to_owned(),
            dry_run: false,
        }
    }

    /// Replaces an object or one of its subresources.
    pub fn update_raw<'a>(
        &'a self,
        target: &'a Target,
        object: impl Into<Bytes>,
    ) -> BoxFuture<'a, Result<Bytes>> {
        self.update_bytes(target, object.into())
    }

    fn update_bytes<'a>(
        &'a self,
        target: &'a Target,
        object: Bytes,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let request = wire::UpdateRequest {
                target: Some(target.wire()),
                object,
                field_manager: self.field_manager().to_owned(),
                dry_run: false,
            };
            let call = |mut stub: Stub| async move { stub.update(self.request(request)).await };
            let reply = self.bounded("update", target, call).await?;
            Ok(reply.object)
        })
    }

    /// Patches an object or one of its subresources.
    pub fn patch_raw<'a>(
        &'a self,
        target: &'a Target,
        patch: &'a Patch,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            if self.protocol == Protocol::Rest {
                return self.patch_over_rest(target, patch).await;
            }
            let (kind, body, force) = match patch {
                Patch::Json(body) => (wire::patch_request::Kind::Json, body, false),
                Patch::Merge(body) => (wire::patch_request::Kind::Merge, body, false),
                Patch::Strategic(body) => (wire::patch_request::Kind::Strategic, body, false),
                Patch::Apply { object, force } => {
                    (wire::patch_request::Kind::Apply, object, *force)
                }
            };
            let request = wire::PatchRequest {
                target: Some(target.wire()),
                kind: kind.into(),
                patch: encode_value(body),
                field_manager: self.field_manager().to_owned(),
                force,
                dry_run: false,
            };
            let call = |mut stub: Stub| async move { stub.patch(self.request(request)).await };
            let reply = self.bounded("patch", target, call).await?;
            Ok(reply.object)
        })
    }

    /// Deletes an object.
    pub fn delete_raw<'a>(
        &'a self,
        target: &'a Target,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<Deleted>> {
        Box::pin(async move {
            let object = match self.protocol {
                Protocol::Rest => self.delete_over_rest(target, options).await?,
                Protocol::Grpc => {
                    let request = wire::DeleteRequest {
                        target: Some(target.wire()),
                        options: options.to_json(),
                    };
                    let call =
                        |mut stub: Stub| async move { stub.delete(self.request(request)).await };
                    self.bounded("delete", target, call).await?.object
                }
            };
            if object.is_empty() {
                return Ok(Deleted::Gone);
            }
            let left: PartialObject = without_managed_fields(&object, |json| {
                decode(json, || format!("answer to delete {target}"))
            })?;
            if left.kind == "Status" || left.metadata.deletion_timestamp.is_none() {
                return Ok(Deleted::Gone);
            }
            Ok(Deleted::Terminating(Revision::of(&left.metadata)))
        })
    }

    /// Deletes all objects of a collection that the selectors match.
    pub fn delete_collection_raw<'a>(
        &'a self,
        target: &'a Target,
        selectors: &'a ListOptions,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = wire::DeleteCollectionRequest {
                target: Some(target.wire()),
                label_selector: selectors.label_selector.clone(),
                field_selector: selectors.field_selector.clone(),
                options: options.to_json(),
            };
            let call =
                |mut stub: Stub| async move { stub.delete_collection(self.request(request)).await };
            self.bounded("delete collection", target, call)
                .await
                .map(drop)
        })
    }

    /// Runs a call under the client's timeout.
    async fn bounded<R, F>(
        &self,
        verb: &str,
        target: &Target,
        call: impl FnOnce(Stub) -> F,
    ) -> Result<R>
    where
        F: Future<Output = std::result::Result<tonic::Response<R>, tonic::Status>>,
    {
        let started = tokio::time::Instant::now();
        let deadline = started + self.timeout();
        let timed_out = |_| Error::timeout(format_args!("{verb} {target}"));
        let turn = tokio::time::timeout_at(deadline, self.turn(target));
        let _turn = turn.await.map_err(timed_out)?;
        let connected = self.calls.current();
        let call = call(stub(&connected));
        let result = match tokio::time::timeout_at(deadline, call).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(Error::from(status)),
            Err(elapsed) => Err(timed_out(elapsed)),
        };
        self.calls.observe(&connected, result.as_ref().err());
        self.metrics
            .observe(verb, result.as_ref().err(), started.elapsed());
        result
    }

    /// Waits until a call for `target` may be sent. Calls for cluster-scoped objects and for Leases never wait.
    async fn turn(&self, target: &Target) -> Option<FairPermit> {
        if target.namespace.is_empty() || target.resource == "leases" {
            return None;
        }
        Some(self.turns.acquire(&Tenant::of(&target.namespace), 1).await)
    }

    /// A request that carries the client's timeout as its gRPC deadline.
    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(self.timeout());
        if let Some(Ok(parent)) = trace::traceparent().map(|parent| parent.parse()) {
            request.metadata_mut().insert(trace::HEADER, parent);
        }
        if let Some(Ok(account)) = self.controller.map(str::parse) {
            request.metadata_mut().insert(CONTROLLER_HEADER, account);
        }
        request
    }
}

pub(crate) fn decode<T: for<'de> Deserialize<'de>>(
    json: &[u8],
    what: impl FnOnce() -> String,
) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| Error::Decode {
        what: what(),
        reason: error.to_string(),
    })
}

pub(crate) fn encode_value(value: &Value) -> Bytes {
    Bytes::from(value.to_string())
}
