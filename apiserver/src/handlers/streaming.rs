//! Forwards requests for the pod subresources `log`, `exec`, `attach` and `portforward` to the pod's node agent. The
//! submodule `proxy` handles the `proxy` subresources.
//!
//! The node agent implements WebSocket and SPDY, and this module copies bytes. It only adds an exit status to a session
//! that has lost its node. A connection upgrade also requires permission for the verb `create`.
//!
//! Invariant: the node agent sees the API server's client certificate and none of the caller's credentials. Of the
//! agent's response headers, the caller sees only those that an upgrade needs.

pub(crate) mod admission;
mod agent;
mod container;
mod exit_status;
mod location;
mod pipe;
mod proxy;
mod shares;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use corten_api::json::Get;
use corten_api::meta::GroupResource;
use corten_api::rules::json::is_simulated_node;
use corten_api::status::{Reason, Status};
use corten_base::tasks::{TaskKind, spawn};
use corten_json::Value;
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use http::header::{TRANSFER_ENCODING, UPGRADE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;

pub use agent::Agents;
use location::Location;
pub(super) use pipe::pipe;
pub(super) use proxy::forwarded_headers;

use crate::access::authz::Attributes;
use crate::access::authz::live::ClusterAuthorizer;
use crate::access::user::Caller;
use crate::dial::{Dialer, Payer};
use crate::fairness::{compute, tenancy};
use crate::http::request::{Body, empty, relayed};
use crate::http::verb::Verb;
use crate::objects::{Objects, Resource};

/// The handler of streaming subresources.
pub struct Streaming {
    /// Where pods and nodes are read.
    pub objects: Arc<dyn Objects>,
    /// The authorizer that checks the verb `create`, which connection upgrades for exec, attach and port-forward
    /// require.
    pub authorizer: Arc<ClusterAuthorizer>,
    /// Opens the connections to pods, and to other ports of nodes.
    pub dialer: Arc<Dialer>,
    /// The client for connections to node agents. `None` if the API server has no client certificate for them.
    pub agents: Option<Agents>,
    /// Whether requests for simulated nodes and their pods are refused. Only a test cluster has such nodes.
    pub simulated_nodes: bool,
}

impl Streaming {
    /// Serves a request for the pod subresource `log`, `exec`, `attach` or `portforward` by forwarding it to the agent
    /// on the pod's node.
    pub async fn serve(
        &self,
        caller: &Caller,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let info = &caller.info;
        let upgrade = request.headers().contains_key(UPGRADE);
        self.check_method(caller, upgrade).await?;
        let pods = GroupResource::new("", "pods");
        // The pod is fetched with a consistent read, because the client may have seen it on another API server whose
        // cache is ahead of this one's.
        let pod = self
            .objects
            .latest(Resource::core("pods"), &info.namespace, &info.name)
            .await?
            .ok_or_else(|| Status::not_found(&pods, &info.name))?;
        let query = request.uri().query().unwrap_or_default();
        let location = Location::resolve(&info.subresource, &pod, query)?;
        let node_name = pod.at("spec").text("nodeName");
        let Some(node) = self
            .node_of(node_name, &info.subresource, &info.name)
            .await?
        else {
            // A pod that is not scheduled has an empty log, as in upstream (`pkg/registry/core/pod/strategy.go`).
            let mut nothing = Response::new(empty());
            *nothing.status_mut() = StatusCode::NO_CONTENT;
            return Ok(nothing);
        };
        self.refuse_simulated(&node)?;
        if !upgrade && info.subresource != "log" {
            return Err(Status::bad_request("Upgrade request required"));
        }
        let agents = self.agents.as_ref().ok_or_else(|| {
            Status::service_unavailable("this server has no certificate to reach node agents with")
        })?;
        // The request takes one of its tenant's stream slots on the node, and the response body holds that slot. An
        // upgrade response has no body and so frees the slot at once, which is right because the node agent no longer
        // counts an upgraded connection.
        let payer = payer_of(caller);
        let share = payer
            .as_ref()
            .map(|payer| agents.shares.take(node_name, &payer.tenant))
            .transpose()?;
        let connection = agents
            .connect(node_name, &node, None, payer.as_ref())
            .await?;
        let response = forward(connection, request, location, &info.subresource).await?;
        let hold_share = move |error| {
            let _held = &share;
            error
        };
        Ok(response.map(|body| body.map_err(hold_share).boxed_unsync()))
    }

    /// Checks that the request's verb is allowed for its streaming subresource. A connection upgrade must also be
    /// authorized for `create`, because a WebSocket opens with GET and read permission must not be enough to exec into
    /// a pod.
    async fn check_method(&self, caller: &Caller, upgrade: bool) -> Result<(), Status> {
        let info = &caller.info;
        let is_log = info.subresource == "log";
        let is_supported = info.verb == Verb::Get || (info.verb == Verb::Create && !is_log);
        if !is_supported {
            return Err(Status::method_not_allowed(
                &GroupResource::new("", "pods"),
                info.verb.as_str(),
            ));
        }
        if is_log || !upgrade {
            return Ok(());
        }
        let attributes = Attributes {
            verb: Verb::Create,
            ..Attributes::of_request(&caller.user, info)
        };
        self.authorizer.require(&attributes).await
    }

    async fn node_of(
        &self,
        name: &str,
        subresource: &str,
        pod: &str,
    ) -> Result<Option<Value>, Status> {
        if name.is_empty() {
            return match subresource {
                "log" => Ok(None),
                _ => Err(Status::bad_request(format!(
                    "pod {pod} does not have a host assigned"
                ))),
            };
        }
        let found = self.objects.get(Resource::core("nodes"), "", name).await?;
        found
            .map(Some)
            .ok_or_else(|| Status::not_found(&GroupResource::new("", "nodes"), name))
    }

    /// Refuses a request that needs the node agent of a test cluster's simulated node, because such a node has none.
    fn refuse_simulated(&self, node: &Value) -> Result<(), Status> {
        if !self.simulated_nodes || !is_simulated_node(node) {
            return Ok(());
        }
        Err(Status::bad_request(format!(
            "the node {} is simulated and runs no containers, so it has no logs, exec, attach, port-forward or proxy",
            node.at("metadata").text("name")
        )))
    }
}

/// The tenant to which the caller's connection to a node or a pod is charged. `None` for an administrator, who must be
/// able to reach the pods of a namespace that has used up its share.
pub(super) fn payer_of(caller: &Caller) -> Option<Payer> {
    compute::payer().filter(|_| !tenancy::acts_for_cluster(&caller.user))
}

/// The maximum size in bytes of the error body that is read from a node agent. Upstream has the same limit
/// (`k8s.io/apiserver/pkg/registry/generic/rest/response_checker.go`).
const REFUSAL_BYTES_MAX: usize = 50_000;

/// Hop-by-hop and sensitive headers, which are not forwarded.
const DROPPED: [&str; 7] = [
    "authorization",
    "cookie",
    "keep-alive",
    "proxy-authorization",
    "te",
    "trailer",
    "accept-encoding",
];

/// The response headers of the WebSocket and SPDY handshakes.
const HANDSHAKE: [&str; 6] = [
    "connection",
    "upgrade",
    "sec-websocket-accept",
    "sec-websocket-extensions",
    "sec-websocket-protocol",
    "x-stream-protocol-version",
];

fn copied_headers(from: &HeaderMap, upgrade: bool) -> HeaderMap {
    let hop: [HeaderName; 4] = [CONNECTION, UPGRADE, TRANSFER_ENCODING, HOST];
    let mut headers = HeaderMap::new();
    for (name, value) in from {
        let upgrading = upgrade && (name == CONNECTION || name == UPGRADE);
        if upgrading
            || !(hop.contains(name) || name == CONTENT_LENGTH || DROPPED.contains(&name.as_str()))
        {
            headers.append(name.clone(), value.clone());
        }
    }
    headers
}

async fn forward(
    mut connection: agent::Connection,
    mut request: Request<Body>,
    location: Location,
    subresource: &str,
) -> Result<Response<Body>, Status> {
    let upgrade = request.headers().contains_key(UPGRADE);
    let client_side = upgrade.then(|| hyper::upgrade::on(&mut request));
    let mut outgoing = Request::new(empty());
    *outgoing.method_mut() = request.method().clone();
    *outgoing.uri_mut() = location.uri().map_err(Status::internal)?;
    *outgoing.headers_mut() = copied_headers(request.headers(), upgrade);
    if let Ok(host) = connection.host.parse() {
        outgoing.headers_mut().insert(HOST, host);
    }
    let answered = connection.sender.send_request(outgoing).await;
    let mut reply = answered.map_err(|error| {
        Status::internal(format!(
            "error communicating with the node agent at {}: {error}",
            connection.host
        ))
    })?;
    let switched = reply.status() == StatusCode::SWITCHING_PROTOCOLS;
    if let (true, Some(client_side)) = (switched, client_side) {
        let agent_side = hyper::upgrade::on(&mut reply);
        let session = exit_status::Session::of_response(reply.headers(), &connection.host)
            .filter(|_| matches!(subresource, "exec" | "attach"));
        let piping = pipe::pipe_session(client_side, agent_side, session);
        spawn("stream", TaskKind::Connection, piping);
        let mut response = Response::new(empty());
        *response.status_mut() = reply.status();
        for (name, value) in reply.headers() {
            if HANDSHAKE.contains(&name.as_str()) {
                response.headers_mut().append(name.clone(), value.clone());
            }
        }
        return Ok(response);
    }
    if upgrade {
        require_failure(reply.status())?;
    } else if !reply.status().is_success() {
        return Err(refusal(reply).await);
    }
    // The node agent's response headers are not forwarded. With control over the headers, a node could serve web pages
    // and set cookies in the API server's origin.
    let (head, body) = reply.into_parts();
    let mut response: Response<Body> = Response::new(relayed(body));
    *response.status_mut() = head.status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}

/// Checks that a backend which did not accept a connection upgrade answered with an error status. Any other response,
/// such as a redirect, is not forwarded, because the client would follow a redirect with its own credentials.
fn require_failure(status: StatusCode) -> Result<(), Status> {
    match status.as_u16() {
        400.. => Ok(()),
        code => Err(Status::internal(format!(
            "invalid upgrade response: status code {code}"
        ))),
    }
}

/// Converts the agent's plain-text error into a Status.
async fn refusal(reply: Response<Incoming>) -> Status {
    let code = reply.status().as_u16();
    let body = corten_base::body::read(reply.into_body(), REFUSAL_BYTES_MAX).await;
    let text = body.map(|body| String::from_utf8_lossy(&body).trim().to_owned());
    let text = text.unwrap_or_default();
    match code {
        400 => Status::bad_request(text),
        404 => Status::with_code(code, Reason::NotFound, text),
        429 => Status::too_many_requests(text, 1),
        503 => Status::service_unavailable(text),
        code => {
            let message = format!(
                "an error on the server ({text:?}) has prevented the request from succeeding"
            );
            Status::with_code(code, Reason::InternalError, message)
        }
    }
}
