//! The filter chain: authentication, impersonation, flow control, authorization, then dispatch to a handler.
//!
//! `FilterChain::run_filters` has the steps in order. Invariant: every handler gets an authenticated [`Caller`]. REST
//! requests are authorized here; gRPC methods authorize their own calls, because the target is in the message.

mod dispatch;
#[cfg(test)]
pub(crate) mod fixture;
mod messages;
#[cfg(test)]
mod tests;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use corten_api::features::Feature;
use corten_api::level::ApiLevel;
use corten_api::status::Status;
use corten_base::admin::AdminServer;
use corten_base::clock;
use corten_base::tenants::{Budget, Open};
use corten_base::trace;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderName, HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use tower::Service;
use tracing::Instrument;

use self::messages::{Charge, Messages};
use crate::access::audit;
use crate::access::authn::front_proxy::{self, FrontProxies};
use crate::access::authn::{Authenticator, Peer, bearer, controller, impersonation};
use crate::access::authz::Attributes;
use crate::access::authz::live::ClusterAuthorizer;
use crate::access::denials::Denials;
use crate::access::user::{Caller, GROUP_MASTERS, User};
use crate::dial::{Credential, Dialer, Tunnels};
use crate::fairness::connections::ConnectionSlot;
use crate::fairness::max_in_flight::{InFlight, Limits, Slot};
use crate::fairness::seats::{ObjectCounter, RequestPermit, Seats, WorkEstimate};
use crate::fairness::throttle::available_cpus;
use crate::fairness::turns::Turns;
use crate::fairness::{compute, tenancy};
use crate::handlers::aggregation::Aggregator;
use crate::handlers::custom::Publisher;
use crate::handlers::discovery;
use crate::handlers::observations;
use crate::handlers::streaming::Streaming;
use crate::handlers::zpages::ZPages;
use crate::http::metrics::{Metrics, RequestLabels};
use crate::http::request::{self, Body, RequestInfo};
use crate::http::respond;
use crate::http::unread_body::UnreadBody;
use crate::http::verb::Verb;
use crate::registry::Registry;

/// Response header with the audit ID.
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

const GRPC_PREFIX: &str = "/corten.api.v1.";

/// Serves a request that has passed the filters.
pub type Handler =
    Arc<dyn Fn(Caller, Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Makes a handler out of tonic's services.
pub fn grpc_handler(routes: tonic::service::Routes) -> Handler {
    Arc::new(move |caller: Caller, mut request: Request<Body>| {
        // The authenticated caller is passed to the gRPC method as a request extension, because tonic generates the
        // methods' signatures and they cannot take another argument.
        request.extensions_mut().insert(caller);
        let mut routes = routes.clone();
        Box::pin(async move {
            let answered = routes.call(request.map(tonic::body::Body::new)).await;
            let response = answered.unwrap_or_else(|never| match never {});
            response.map(|body| body.map_err(Into::into).boxed_unsync())
        })
    })
}

/// The dependencies of a [`FilterChain`].
pub struct Parts {
    /// Authenticates requests.
    pub authenticator: Arc<Authenticator>,
    /// Authorizes requests.
    pub authorizer: Arc<ClusterAuthorizer>,
    /// The audit log.
    pub audit: audit::Log,
    /// Health checks and metrics of this process.
    pub admin: AdminServer,
    /// The `/statusz` and `/flagz` pages, which show the API server's versions and settings.
    pub zpages: ZPages,
    /// The handler of REST requests for API objects.
    pub rest: Handler,
    /// The handler of gRPC calls for API objects.
    pub grpc: Handler,
    /// Serves the discovery and OpenAPI documents that include custom resources.
    pub publisher: Option<Publisher>,
    /// The handler of log, exec, attach, port-forward and proxy requests.
    pub streaming: Streaming,
    /// The optional parts of the filter chain: API aggregation, admission of streaming requests, and front proxies.
    pub extensions: Extensions,
    /// Limits concurrent requests.
    pub load: FlowControl,
    /// The server's memory budget, with the ledger that requests are charged to.
    pub budget: Arc<Budget>,
}

/// The parts that connect to webhooks, aggregated servers and front proxies, and those that an embedding program can
/// change. The default has no connections and no changes.
#[derive(Default)]
pub struct Extensions {
    pub aggregator: Option<Arc<Aggregator>>,
    /// The registry that runs admission webhooks and policies on exec, attach, port-forward and proxy requests.
    pub stream_admission: Option<Arc<Registry>>,
    pub front_proxies: Option<FrontProxies>,
    /// Gives events to the pods whose requests are denied.
    pub denials: Option<Denials>,
    pub discovery: Arc<discovery::BuiltIn>,
    /// Whether requests for the health checks are authorized like any other, as upstream does.
    pub authorizes_health_checks: bool,
    /// Whether the URL paths and WebSocket handshakes that only Corten tolerates are refused.
    pub is_strict: bool,
}

/// The method of limiting concurrent requests.
pub enum FlowControl {
    /// Concurrent requests are limited by API Priority and Fairness.
    Fair {
        /// The API server's total number of seats, which the priority levels share.
        seats: u32,
        /// Object counts for estimating the work of lists.
        objects: ObjectCounter,
    },
    /// Max-in-flight limits for reads and for writes.
    Fixed(InFlight),
}

enum Gate {
    Fair(Arc<Seats>),
    Fixed(Box<Limits>),
}

/// The entry point of every request, shared by all connections.
pub struct FilterChain {
    authenticator: Arc<Authenticator>,
    authorizer: Arc<ClusterAuthorizer>,
    audit: Arc<audit::Log>,
    pub(crate) admin: AdminServer,
    zpages: ZPages,
    rest: Handler,
    grpc: Handler,
    publisher: Option<Publisher>,
    streaming: Streaming,
    pub(crate) extensions: Extensions,
    gate: Gate,
    pub(super) turns: Arc<Turns>,
    messages: Messages,
    metrics: Arc<Metrics>,
}

/// Request data for the audit log and metrics.
struct RequestRecord {
    audit: Arc<audit::Record>,
    info: Arc<RequestInfo>,
    /// Whether this is a server-side apply, which metrics count separately.
    applies: bool,
    grpc: bool,
    permit: Option<RequestPermit>,
    /// The charge for a tenant's watch or other stream.
    stream: Option<Open>,
    started: Instant,
}

impl RequestRecord {
    fn of(request: &Request<Body>, peer: &Peer, log: &Arc<audit::Log>) -> Self {
        let grpc = is_grpc(request);
        let mut info = RequestInfo::resolve(request.method(), request.uri());
        if grpc {
            // The verb of a gRPC call is its method name in lower case. Flow control and metrics use the verb to tell
            // reads from writes.
            let method = info.path.rsplit('/').next().unwrap_or_default();
            info.verb = Verb::parse(method.to_ascii_lowercase());
        }
        let arrival = audit::Request {
            id: audit::new_id(),
            source: peer.address.map(|address| address.ip()),
            uri: request
                .uri()
                .path_and_query()
                .map_or_else(|| "/".to_owned(), ToString::to_string),
            user_agent: request::user_agent(request.headers()).into(),
            // The audit log has the host's time, like every log.
            received: clock::host_now(),
        };
        let info = Arc::new(info);
        Self {
            audit: audit::Record::new(log, arrival, Arc::clone(&info)),
            info,
            applies: has_type(request, "application/apply-patch+yaml"),
            grpc,
            permit: None,
            stream: None,
            started: Instant::now(),
        }
    }

    fn is_long_running(&self) -> bool {
        self.info.is_long_running() || (self.grpc && self.info.verb == Verb::Watch)
    }

    /// Whether the request is an exec, a log stream or a similar stream that may be idle for hours, and so takes no
    /// flow control seat. Watches do not count, because they start with the work of sending initial events.
    fn is_stream(&self) -> bool {
        self.info.is_long_running() && self.info.verb != Verb::Watch
    }
}

impl FilterChain {
    pub fn new(parts: Parts) -> Arc<Self> {
        let metrics = Arc::new(Metrics::register(&parts.admin));
        parts
            .admin
            .with_registry(|registry| parts.audit.register(registry));
        let gate = match parts.load {
            FlowControl::Fair { seats, objects } => {
                Gate::Fair(Seats::new(seats, objects, &parts.admin, &metrics))
            }
            FlowControl::Fixed(sizes) => Gate::Fixed(Box::new(Limits::new(sizes, &metrics))),
        };
        Arc::new(Self {
            authenticator: parts.authenticator,
            authorizer: parts.authorizer,
            audit: Arc::new(parts.audit),
            admin: parts.admin,
            zpages: parts.zpages,
            rest: parts.rest,
            grpc: parts.grpc,
            publisher: parts.publisher,
            streaming: parts.streaming,
            extensions: parts.extensions,
            gate,
            turns: Turns::new(parts.budget, available_cpus()),
            messages: Messages::default(),
            metrics,
        })
    }

    /// The priority and fairness controller, if enabled. The caller must start it.
    pub fn seats(&self) -> Option<&Arc<Seats>> {
        match &self.gate {
            Gate::Fair(seats) => Some(seats),
            Gate::Fixed(_) => None,
        }
    }

    /// Whether the caches, the authorizer's rules and the priority levels have been loaded from the store.
    pub(super) fn is_loaded(&self) -> bool {
        self.authorizer.synced() && self.seats().is_none_or(|seats| seats.is_configured())
    }

    /// The dialer for nodes and pods.
    pub fn dialer(&self) -> &Arc<Dialer> {
        &self.streaming.dialer
    }

    /// Serves a request. Errors and panics become Status responses.
    pub async fn handle(&self, peer: &Peer, request: Request<Body>) -> Response<Body> {
        let mut record = RequestRecord::of(&request, peer, &self.audit);
        let head_only = request.method() == Method::HEAD;
        let unread_body = UnreadBody::default();
        // If the handler leaves part of the request body unread, the rest is read and discarded before the response is
        // sent. Long-running requests and gRPC calls are exempt, so their bodies are not wrapped.
        let request = if record.is_long_running() || record.grpc {
            request
        } else {
            request.map(|body| unread_body.watch(body))
        };
        let span = trace::request(
            "api",
            request.method().as_str(),
            &record.info.path,
            request.headers(),
        );
        // A panic fails this request with 500 and leaves the connection's other streams intact.
        let audit = Arc::clone(&record.audit);
        let outcome = AssertUnwindSafe(audit.scope(self.run_filters(peer, request, &mut record)))
            .catch_unwind()
            .instrument(span.clone())
            .await;
        let result = outcome.unwrap_or_else(|_| {
            self.metrics.panicked();
            record.audit.panicked();
            tracing::error!(uri = record.audit.request.uri, "request handler panicked");
            Err(Status::internal(
                "the request could not be completed because of a fault in the server",
            ))
        });
        let mut response = result.unwrap_or_else(|status| {
            if record.grpc {
                respond::grpc_status(&status)
            } else {
                respond::refusal(status)
            }
        });
        response = compute::charge_response(response, record.stream.take());
        if let Some(permit) = record.permit.take() {
            response = permit.attach_to(response, record.is_long_running());
        }
        unread_body.read().await;
        if let Ok(id) = HeaderValue::from_str(&record.audit.request.id) {
            response.headers_mut().insert(AUDIT_ID, id);
        }
        if !record.grpc {
            // Shared caches must not serve one user's response to another.
            let headers = response.headers_mut();
            headers
                .entry(CACHE_CONTROL)
                .or_insert(HeaderValue::from_static("no-cache, private"));
        }
        if record.info.verb == Verb::Watch {
            let watch = crate::server::drain::WatchResponse { grpc: record.grpc };
            response.extensions_mut().insert(watch);
        }
        if head_only {
            response = respond::without_body(response);
        }
        trace::answered(&span, respond::code_of(&response));
        let response = self.finish(record, response);
        if self.audit.is_blocking() {
            Box::pin(self.audit.written()).await;
        }
        response
    }

    async fn run_filters(
        &self,
        peer: &Peer,
        mut request: Request<Body>,
        record: &mut RequestRecord,
    ) -> Result<Response<Body>, Status> {
        let info = Arc::clone(&record.info);
        let query = request.uri().query().filter(|_| !record.is_long_running());
        let deadline = tokio::time::Instant::now() + request::timeout(query.unwrap_or_default())?;

        // Authentication first: every later step needs the user.
        let user = self.identify(peer, &mut request, record).await?;
        let own_tenant = tenancy::of_user(&user);
        compute::charge_to(&own_tenant);

        // Flow control needs the user for classification, and precedes authorization and all other work.
        let _slot = self.admit(&user, &mut request, record).await?;

        // Health checks need no authorization, so that they work even while the RBAC rules are still loading. gRPC
        // methods authorize their own calls.
        let is_open = is_health(&info.path) && !self.extensions.authorizes_health_checks;
        if !record.grpc && !is_open {
            compute::wait_for_turn().await;
            self.authorize(&user, &info).await?;
            let tenant = tenancy::of_request(&user, &info);
            if tenant != own_tenant {
                compute::charge_to(&tenant);
                compute::wait_for_turn().await;
            }
        }
        if record.is_long_running() && !tenancy::acts_for_cluster(&user) {
            record.stream = compute::admit_stream()?;
        }

        // A request for a tunnel is the only one whose handler needs the connection's certificate. A gRPC call has not
        // been authorized yet.
        if let Some(tunnels) = self
            .dialer()
            .tunnels()
            .filter(|_| !record.grpc && Tunnels::is_request(&info))
        {
            return tunnels.accept(&info, node_credential(peer, &user), request);
        }

        // The message is read only for Corten's own gRPC service. The gRPC handler rejects any other path at once,
        // including the paths that need no credentials.
        let (message, _charge) = if record.grpc && info.path.starts_with(GRPC_PREFIX) {
            within(deadline, self.read_message(&user, &info, &mut request)).await?
        } else {
            Default::default()
        };
        let caller = Caller {
            user,
            info,
            user_agent: Arc::clone(&record.audit.request.user_agent),
            request_id: Arc::clone(&record.audit.request.id),
        };
        if record.grpc {
            request.extensions_mut().insert(Arc::clone(&self.metrics));
            let is_costly = may_compute_long(&caller.user, &message);
            compute::isolate_if(is_costly && !record.is_long_running()).await;
        }
        let result = self.dispatch(caller, request, record.grpc);
        if record.is_long_running() {
            return result.await;
        }
        // A gRPC client need not set a deadline, so the server applies a timeout of its own. Otherwise a hung call
        // could hold its flow control seats forever.
        within(deadline, std::pin::pin!(result)).await
    }

    /// Authenticates a request, and returns the user that it acts as after impersonation.
    async fn identify(
        &self,
        peer: &Peer,
        request: &mut Request<Body>,
        record: &RequestRecord,
    ) -> Result<Arc<User>, Status> {
        let authenticated = self
            .authenticator
            .authenticate(peer, request.headers(), &record.info.path)
            .await;
        let user = authenticated.map_err(|error| {
            self.metrics.unauthenticated();
            tracing::debug!(%error, uri = record.audit.request.uri, "not authenticated");
            Status::unauthorized()
        })?;
        if let Some(slot) = request.extensions_mut().remove::<ConnectionSlot>() {
            slot.claim(&user);
        }
        let user = controller::resolve(request.headers_mut(), user)?;
        record.audit.authenticated(&user);
        if !record.grpc {
            record.audit.received(&record.info);
        }
        // Strip the credentials, so that no handler or node agent sees them.
        request.headers_mut().remove(AUTHORIZATION);
        bearer::strip(request.headers_mut());
        front_proxy::strip(request.headers_mut());

        // Impersonation precedes authorization, which must check the impersonated user.
        let user = match impersonation::wanted(request.headers())? {
            Some(wanted) => Box::pin(self.impersonate(&user, wanted, record)).await?,
            None => user,
        };
        impersonation::strip(request.headers_mut());
        Ok(user)
    }

    /// Authorizes a REST request, and counts it if it is denied.
    async fn authorize(&self, user: &User, info: &RequestInfo) -> Result<(), Status> {
        let attributes = observations::attributes(user, info)
            .filter(|_| !self.extensions.is_strict)
            .unwrap_or_else(|| Attributes::of_request(user, info));
        let outcome = self.authorizer.require(&attributes).await;
        if let Some(denials) = &self.extensions.denials
            && outcome.as_ref().is_err_and(|status| status.code() == 403)
        {
            denials.record(&attributes);
        }
        outcome
    }

    /// Reads the whole message of a gRPC call, and replaces the request's body with the buffered message. Returns the
    /// message and its charge against the sender's memory limit, if it has one.
    async fn read_message(
        &self,
        user: &User,
        info: &RequestInfo,
        request: &mut Request<Body>,
    ) -> Result<(bytes::Bytes, Option<Charge<'_>>), Status> {
        let sender = || {
            let level = self.seats().map(|seats| seats.level_of(user, info));
            (!user.in_group(GROUP_MASTERS)).then(|| (level.unwrap_or_default(), user.name.clone()))
        };
        let (message, charge) = self.messages.read(request.body_mut(), sender).await?;
        *request.body_mut() = request::full(message.clone());
        Ok((message, charge))
    }

    async fn impersonate(
        &self,
        user: &User,
        wanted: User,
        record: &RequestRecord,
    ) -> Result<Arc<User>, Status> {
        let level = match &self.publisher {
            Some(publisher) => publisher.level().await?,
            None => ApiLevel::LATEST,
        };
        // Constrained impersonation does not apply to gRPC. It depends on the request's target, which for a gRPC call
        // is in the message and not known here.
        let constrainable = !record.grpc && Feature::ConstrainedImpersonation.is_on(level);
        let request = constrainable.then_some(&*record.info);
        let (acting, constraint) =
            impersonation::authorize(user, wanted, request, &self.authorizer).await?;
        let acting = Arc::new(acting);
        record.audit.impersonated(&acting, constraint);
        Ok(acting)
    }

    /// Applies flow control to a request: waits for API Priority and Fairness seats, or for a slot under the
    /// max-in-flight limits. Fails with 429 if the request is rejected.
    async fn admit(
        &self,
        user: &Arc<User>,
        request: &mut Request<Body>,
        record: &mut RequestRecord,
    ) -> Result<Option<Slot<'_>>, Status> {
        let info = &record.info;
        let seats = match &self.gate {
            Gate::Fair(seats) => seats,
            Gate::Fixed(limits) => {
                // Administrators and health checks are exempt from the in-flight limits, because they must get through
                // when everything else is stuck. Long-running requests are exempt too.
                let exempt = record.is_long_running()
                    || is_health(&info.path)
                    || user.in_group(GROUP_MASTERS);
                return if exempt {
                    Ok(None)
                } else {
                    limits.enter(info.is_read_only()).await.map(Some)
                };
            }
        };
        let permit = RequestPermit::new(seats, user);
        record.permit = Some(permit.clone());
        if record.grpc {
            // For a gRPC call, the flow control seats are acquired later, by the gRPC method. Choosing the priority
            // level needs the call's target resource, which is known only once its message has been decoded.
            request.extensions_mut().insert(permit);
        } else if !record.is_stream() {
            let work = WorkEstimate::of_query(info, request.uri().query().unwrap_or_default());
            permit.enter(info, work).await?;
        }
        Ok(None)
    }

    fn finish(&self, record: RequestRecord, response: Response<Body>) -> Response<Body> {
        let code = respond::code_of(&response);
        let long_running = record.is_long_running();
        let info = record.audit.info();
        let audit = record.audit;
        let query = audit
            .request
            .uri
            .split_once('?')
            .map_or("", |(_, query)| query);
        let labels = RequestLabels::of(&info, query, record.applies);
        if !audit.is_split() {
            self.metrics.observe(labels, code, record.started.elapsed());
        }
        audit.responded(code, long_running);
        if !long_running || !audit.logs_completion() {
            return response;
        }
        // The response body owns the audit record, so that the last audit event is written when the stream ends.
        let hold_record = move |error| {
            let _held = &audit;
            error
        };
        response.map(|body| body.map_err(hold_record).boxed_unsync())
    }
}

/// The node's certificate with which the client has connected, if the request acts as that same `user`.
fn node_credential(peer: &Peer, user: &User) -> Option<Credential> {
    let holder = peer.user.as_deref().filter(|holder| *holder == user)?;
    Some(Credential {
        node: holder.node_name()?.to_owned(),
        expiry: Box::pin(super::connection::wait_until(peer.expires)),
    })
}

/// Whether a gRPC call may be CPU-heavy and should run in a task of its own. That is true for every call, with two
/// exceptions.
///
/// The first is a user in `system:masters`. The second is a small `message` from a cluster component that contains no DRA
/// device selectors, which must be compiled, and no YAML aliases or JSON patch `copy` operations, which can expand. An
/// exempt call is still moved to its own task later if it turns out to involve a large object.
fn may_compute_long(user: &User, message: &[u8]) -> bool {
    if message.is_empty() || user.in_group(GROUP_MASTERS) {
        return false;
    }
    // These byte strings mark a gRPC message as possibly costly: `*` for a YAML alias, `copy` for a JSON patch
    // operation, and `resource.k8s.io` for DRA device selectors. A backslash counts as well, because JSON escapes could
    // hide any of them from this search.
    let words: [&[u8]; 4] = [b"*", b"\\", b"copy", b"resource.k8s.io"];
    !tenancy::is_component(user)
        || message.len() > compute::SMALL_BYTES
        || words
            .iter()
            .any(|word| message.windows(word.len()).any(|it| it == *word))
}

fn within<T>(
    deadline: tokio::time::Instant,
    work: impl Future<Output = Result<T, Status>>,
) -> impl Future<Output = Result<T, Status>> {
    let late = |_| {
        Err(Status::timeout(
            "request did not complete within the allotted timeout",
            0,
        ))
    };
    tokio::time::timeout_at(deadline, work).map(move |timed| timed.unwrap_or_else(late))
}

fn is_grpc(request: &Request<Body>) -> bool {
    has_type(request, "application/grpc")
}

/// Whether `Content-Type` starts with `kind`.
fn has_type(request: &Request<Body>, kind: &str) -> bool {
    let found = request.headers().get(CONTENT_TYPE);
    found.is_some_and(|found| found.as_bytes().starts_with(kind.as_bytes()))
}

/// Health endpoints, which need no authorization.
fn is_health(path: &str) -> bool {
    ["/livez", "/readyz", "/healthz"].iter().any(|health| {
        path.strip_prefix(health)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}
