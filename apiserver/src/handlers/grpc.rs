//! The gRPC service `corten.api.v1.Resources`, used by Corten's components.
//!
//! The gRPC service has the same verbs, admission and errors as the REST API, and carries objects as JSON. The filter
//! chain authenticates the caller, but each method authorizes its own call, because the target is in the request
//! message.
//!
//! Invariant: no call reaches the registry before its exact verb and target are authorized.

mod batch;
mod errors;
mod network_view;
#[cfg(test)]
mod tests;
mod watch;

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::decode::Encoding;
use corten_api::status::Status;
use corten_proto::corten::api::v1::{self as pb, resources_server};
use futures::Stream;
use tonic::{Request, Response};

use crate::access::audit;
use crate::access::authz::Attributes;
use crate::access::user::Caller;
use crate::fairness::seats::{RequestPermit, WorkEstimate};
use crate::fairness::{compute, tenancy};
use crate::handlers::rest::body::{self, MediaType};
use crate::http::request::{RequestInfo, pinned_name};
use crate::http::respond::limit_warnings;
use crate::http::verb::Verb;
use crate::registry::{
    Content, Context, DeleteOptions, FieldValidation, ListOptions, PatchKind, Registry, Reply,
    RevisionMatch, Target,
};
use errors::to_grpc;

/// The maximum size of a gRPC response in bytes. It is large enough for lists of API objects.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// The size in bytes at which a page of a gRPC list ends, however few objects it has. Clients accept messages of 256
/// MiB, which leaves room for objects that grow when they are converted.
const PAGE_BYTES: usize = 32 << 20;
/// Maximum request size: the REST body limit plus the message's other fields.
pub(crate) const REQUEST_BYTES_MAX: usize = (3 << 20) + (64 << 10);

/// The implementation of the gRPC service `corten.api.v1.Resources`, through which Corten's components read and write
/// API objects.
pub struct Resources {
    registry: Arc<Registry>,
}

/// Returns the gRPC service for API objects as tonic routes. They must be mounted behind the API server's filter chain,
/// which authenticates callers.
pub fn routes(registry: Arc<Registry>) -> tonic::service::Routes {
    let service = resources_server::ResourcesServer::new(Resources { registry })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(REPLY_BYTES_MAX);
    tonic::service::Routes::new(service).prepare()
}

/// A gRPC call that has been authorized, with its resolved target and request context.
struct Call {
    target: Target,
    context: Context,
}

impl Resources {
    /// Prepares a gRPC call for its handler: acquires the call's API Priority and Fairness seats, authorizes the call,
    /// and resolves the resource that `target` names.
    async fn enter<T: Sync>(
        &self,
        request: &Request<T>,
        target: Option<&pb::Target>,
        verb: Verb<&str>,
        selectors: (&str, &str),
        work: WorkEstimate,
    ) -> Result<Call, Status> {
        let target = target.ok_or_else(|| Status::bad_request("the request names no target"))?;
        let caller = request.extensions().get::<Caller>();
        let user = Arc::clone(&caller.ok_or_else(Status::unauthorized)?.user);
        let info = Arc::new(info_of(target, verb, selectors));
        if let Some(record) = audit::current() {
            record.received(&info);
        }
        if let Some(permit) = request.extensions().get::<RequestPermit>() {
            permit.enter(&info, work).await?;
        }
        let attributes = Attributes::of_request(&user, &info);
        self.registry.authorizer().require(&attributes).await?;
        // The parts of a batch may be of different namespaces, so a batch stays with the tenant of its user.
        if request.extensions().get::<batch::Part>().is_none() {
            compute::charge_to(&tenancy::of_request(&user, &info));
            compute::wait_for_turn().await;
        }
        let target = self
            .registry
            .resolve(
                &target.group,
                &target.version,
                &target.resource,
                &target.namespace,
                &target.name,
                if network_view::is_of_pods(target, verb) {
                    ""
                } else {
                    &target.subresource
                },
            )
            .await?;
        target.check_scope(verb)?;
        let mut context = Context::new(user);
        // Unknown fields produce warnings. The gRPC clients are Corten's components, built together with the API
        // server, so an unknown field is a bug that should be visible.
        context.validation = FieldValidation::Warn;
        Ok(Call { target, context })
    }

    async fn get_one(&self, request: Request<pb::GetRequest>) -> Result<pb::ObjectReply, Status> {
        let message = request.get_ref();
        let call = self
            .enter(
                &request,
                message.target.as_ref(),
                Verb::Get,
                NO_SELECTORS,
                SINGLE_OBJECT,
            )
            .await?;
        let revision = Some(message.resource_version.as_str());
        Ok(self.reply(
            &call.target,
            self.registry.get(&call.target, revision).await?,
        ))
    }

    async fn list_all(&self, request: Request<pb::ListRequest>) -> Result<pb::ListReply, Status> {
        let message = request.get_ref();
        let selectors = (
            message.label_selector.as_str(),
            message.field_selector.as_str(),
        );
        let call = self
            .enter(
                &request,
                message.target.as_ref(),
                Verb::List,
                selectors,
                page(message),
            )
            .await?;
        let options = ListOptions {
            label_selector: message.label_selector.clone(),
            field_selector: message.field_selector.clone(),
            shard_selector: String::new(),
            limit: message.limit,
            page_bytes: Some(PAGE_BYTES),
            continue_token: message.continue_token.clone(),
            resource_version: Some(message.resource_version.clone()),
            resource_version_match: match message.resource_version_match.as_str() {
                "Exact" => Some(RevisionMatch::Exact),
                "NotOlderThan" => Some(RevisionMatch::NotOlderThan),
                _ => None,
            },
        };
        let list = self.registry.list(&call.target, &options).await?;
        Ok(self.list_reply(&call.target, list))
    }

    async fn create_one(
        &self,
        request: Request<pb::CreateRequest>,
    ) -> Result<pb::ObjectReply, Status> {
        let message = request.get_ref();
        let mut call = self
            .enter(
                &request,
                message.target.as_ref(),
                Verb::Create,
                NO_SELECTORS,
                SINGLE_OBJECT,
            )
            .await?;
        call.write(&message.field_manager, message.dry_run);
        let (object, warnings) = call.decode(&message.object)?;
        audit::request_object(&object);
        let reply = self
            .registry
            .create(&call.context, &call.target, object)
            .await?;
        Ok(self.reply(&call.target, reply.warn(warnings)))
    }

    async fn update_one(
        &self,
        request: Request<pb::UpdateRequest>,
    ) -> Result<pb::ObjectReply, Status> {
        let message = request.get_ref();
        let mut call = self
            .enter(
                &request,
                message.target.as_ref(),
                Verb::Update,
                NO_SELECTORS,
                SINGLE_OBJECT,
            )
            .await?;
        call.write(&message.field_manager, message.dry_run);
        let (object, warnings) = call.decode(&message.object)?;
        audit::request_object(&object);
        let reply = self
            .registry
            .update(&call.context, &call.target, object)
            .await?;
        Ok(self.reply(&call.target, reply.warn(warnings)))
    }

    async fn patch_one(
        &self,
        request: Request<pb::PatchRequest>,
    ) -> Result<pb::ObjectReply, Status> {
        let message = request.get_ref();
        let mut call = self
            .enter(
                &request,
                message.target.as_ref(),
                Verb::Patch,
                NO_SELECTORS,
                SINGLE_OBJECT,
            )
            .await?;
        call.write(&message.field_manager, message.dry_run);
        audit::request_text(&message.patch);
        call.context.force = message.force;
        let kind = match message.kind() {
            pb::patch_request::Kind::Json => PatchKind::Json,
            pb::patch_request::Kind::Merge => PatchKind::Merge,
            pb::patch_request::Kind::Strategic => PatchKind::Strategic,
            pb::patch_request::Kind::Apply => PatchKind::Apply,
            pb::patch_request::Kind::Unspecified => {
                return Err(Status::bad_request("the patch has no kind"));
            }
        };
        let reply = self
            .registry
            .patch(&call.context, &call.target, kind, &message.patch)
            .await?;
        Ok(self.reply(&call.target, reply))
    }

    async fn delete_one(
        &self,
        request: Request<pb::DeleteRequest>,
    ) -> Result<pb::ObjectReply, Status> {
        let message = request.get_ref();
        let call = self
            .enter(
                &request,
                message.target.as_ref(),
                Verb::Delete,
                NO_SELECTORS,
                SINGLE_OBJECT,
            )
            .await?;
        let options = delete_options(&message.options)?;
        let reply = self
            .registry
            .delete(&call.context, &call.target, &options)
            .await?;
        Ok(self.reply(&call.target, reply))
    }

    async fn delete_all(
        &self,
        request: Request<pb::DeleteCollectionRequest>,
    ) -> Result<pb::ListReply, Status> {
        let message = request.get_ref();
        let selectors = (
            message.label_selector.as_str(),
            message.field_selector.as_str(),
        );
        let call = self
            .enter(
                &request,
                message.target.as_ref(),
                Verb::DeleteCollection,
                selectors,
                SINGLE_OBJECT,
            )
            .await?;
        let options = delete_options(&message.options)?;
        let which = ListOptions {
            label_selector: message.label_selector.clone(),
            field_selector: message.field_selector.clone(),
            ..ListOptions::default()
        };
        self.registry
            .delete_collection(&call.context, &call.target, &which, &options)
            .await?;
        // The reply leaves out the deleted objects. No component reads them, and the Events of one namespace can exceed
        // any limit on the message size.
        Ok(pb::ListReply::default())
    }

    fn reply(&self, target: &Target, reply: Reply) -> pb::ObjectReply {
        let object = match &reply.content {
            Content::Item(item) => watch::object_bytes(&self.registry, target, item.json()),
            Content::Value(value) => Bytes::from(value.to_string()),
            // A component waits until its cache shows the revision in the reply to a write. It expects no such
            // revision in the Status of a binding or an eviction.
            Content::Status(status) => {
                Bytes::from(status.clone().with_revision(None).to_json().to_string())
            }
        };
        audit::response_object(|| serde_json::from_slice(&object).unwrap_or_default());
        pb::ObjectReply {
            object,
            warnings: limit_warnings(reply.warnings),
        }
    }

    fn list_reply(&self, target: &Target, list: crate::registry::List) -> pb::ListReply {
        let bytes = |item: &Arc<crate::storage::cache::Item>| {
            watch::object_bytes(&self.registry, target, item.json())
        };
        audit::response_object(|| super::list_for_audit(target, &list));
        pb::ListReply {
            resource_version: list.revision.to_string(),
            continue_token: list.continue_token.unwrap_or_default(),
            remaining_item_count: list.remaining.unwrap_or(-1),
            items: list.items.iter().map(bytes).collect(),
        }
    }
}

/// The media type of the API objects in gRPC messages.
const JSON: MediaType = MediaType::Text(Encoding::Json);
const NO_SELECTORS: (&str, &str) = ("", "");
/// The flow control work estimate for gRPC calls other than list and watch.
const SINGLE_OBJECT: WorkEstimate = WorkEstimate {
    limit: 0,
    initial_events: false,
};

fn page(message: &pb::ListRequest) -> WorkEstimate {
    WorkEstimate {
        limit: usize::try_from(message.limit).unwrap_or_default(),
        ..SINGLE_OBJECT
    }
}

impl Call {
    fn write(&mut self, field_manager: &str, dry_run: bool) {
        field_manager[..field_manager.floor_char_boundary(corten_api::managed::MANAGER_MAX)]
            .clone_into(&mut self.context.field_manager);
        self.context.dry_run = dry_run;
    }

    fn decode(&self, object: &[u8]) -> Result<(corten_json::Value, Vec<String>), Status> {
        body::decode(object, JSON, &self.target, self.context.validation)
    }
}

fn delete_options(json: &[u8]) -> Result<DeleteOptions, Status> {
    if json.is_empty() {
        return Ok(DeleteOptions::default());
    }
    audit::request_text(json);
    DeleteOptions::from_json(&body::delete_options(json, JSON)?)
}

/// The `RequestInfo` of the equivalent REST request.
fn info_of(target: &pb::Target, verb: Verb<&str>, selectors: (&str, &str)) -> RequestInfo {
    let some = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    let namespace = if target.resource == "namespaces" && target.group.is_empty() {
        target.name.clone()
    } else {
        target.namespace.clone()
    };
    let name = if verb.reads_collection() && target.name.is_empty() {
        // As in the REST API, a field selector on `metadata.name` gives the request that name, so that an RBAC rule
        // with `resourceNames` can allow listing or watching one object.
        pinned_name(selectors.1).unwrap_or_default()
    } else {
        target.name.clone()
    };
    RequestInfo {
        is_resource_request: true,
        verb: verb.owned(),
        api_prefix: if target.group.is_empty() {
            "api"
        } else {
            "apis"
        }
        .to_owned(),
        api_group: target.group.clone(),
        api_version: target.version.clone(),
        namespace,
        resource: target.resource.clone(),
        subresource: target.subresource.clone(),
        name,
        label_selector: some(selectors.0),
        field_selector: some(selectors.1),
        ..RequestInfo::default()
    }
}

#[tonic::async_trait]
impl resources_server::Resources for Resources {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<pb::WatchReply, tonic::Status>> + Send>>;

    async fn get(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<pb::ObjectReply>, tonic::Status> {
        Box::pin(self.get_one(request))
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }

    async fn list(
        &self,
        request: Request<pb::ListRequest>,
    ) -> Result<Response<pb::ListReply>, tonic::Status> {
        Box::pin(self.list_all(request))
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }

    async fn watch(
        &self,
        request: Request<pb::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, tonic::Status> {
        let message = request.get_ref();
        let selectors = (
            message.label_selector.as_str(),
            message.field_selector.as_str(),
        );
        let work = WorkEstimate {
            initial_events: message.resource_version.is_empty(),
            ..WorkEstimate::default()
        };
        let target = message.target.as_ref();
        let before = self.registry.caches().observed();
        let stream = match (
            self.enter(&request, target, Verb::Watch, selectors, work)
                .await,
            target,
        ) {
            (Ok(call), _) => watch::open(&self.registry, call, message).await,
            (Err(status), Some(target))
                if status.code() == 404 && message.absent_is_empty && work.initial_events =>
            {
                watch::absent(&self.registry, target, before).ok_or(status)
            }
            (Err(status), _) => Err(status),
        };
        let stream = stream.map_err(to_grpc)?;
        Ok(Response::new(stream))
    }

    async fn create(
        &self,
        request: Request<pb::CreateRequest>,
    ) -> Result<Response<pb::ObjectReply>, tonic::Status> {
        Box::pin(self.create_one(request))
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }

    async fn create_many(
        &self,
        request: Request<pb::CreateManyRequest>,
    ) -> Result<Response<pb::CreateManyReply>, tonic::Status> {
        self.create_each(request)
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }

    async fn update(
        &self,
        request: Request<pb::UpdateRequest>,
    ) -> Result<Response<pb::ObjectReply>, tonic::Status> {
        Box::pin(self.update_one(request))
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }

    async fn patch(
        &self,
        request: Request<pb::PatchRequest>,
    ) -> Result<Response<pb::ObjectReply>, tonic::Status> {
        Box::pin(self.patch_one(request))
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }

    async fn delete(
        &self,
        request: Request<pb::DeleteRequest>,
    ) -> Result<Response<pb::ObjectReply>, tonic::Status> {
        Box::pin(self.delete_one(request))
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }

    async fn delete_collection(
        &self,
        request: Request<pb::DeleteCollectionRequest>,
    ) -> Result<Response<pb::ListReply>, tonic::Status> {
        Box::pin(self.delete_all(request))
            .await
            .map(Response::new)
            .map_err(to_grpc)
    }
}
