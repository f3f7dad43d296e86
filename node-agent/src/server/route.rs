//! Routes the requests of the node agent's HTTPS server to their handlers. Errors are plain text with a status code,
//! which the API server turns into `Status` objects.

use std::sync::Arc;

use bytes::Bytes;
use corten_base::admin::AdminServer;
use corten_base::limit::Permit;
use corten_base::tenants::Shares;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;

use super::access::{AccessError, PodAccess};
use super::allowance::{Allowance, OverShare};
use super::query::{Query, QueryError, decode};
use super::scrapers::{self, Peer, Scrapers};
use super::{cadvisor, logs, observations, port_forward, stats, upgrade};
use crate::stats::usage::Extra;
use crate::traits::{ContainerView, PodView, StreamRequest};

/// A streamed or buffered response body.
pub(super) type Body = BoxBody<Bytes, std::io::Error>;

/// Routes the requests of one connection.
#[derive(Clone)]
pub(super) struct Router {
    pub(super) access: Arc<dyn PodAccess>,
    pub(super) admin: AdminServer,
    /// Whether the connection's client certificate is authorized for every path.
    pub(super) allowed: bool,
    pub(super) scrapers: Option<Arc<Scrapers>>,
    pub(super) peer: Arc<Peer>,
    /// The memory for exec, attach and port-forward sessions, in bytes.
    pub(super) session_memory: Shares,
}

/// An error response: status code and message.
#[derive(Clone, Debug)]
pub(super) struct HttpError(pub(super) StatusCode, pub(super) String);

impl From<AccessError> for HttpError {
    fn from(error: AccessError) -> Self {
        let code = match &error {
            AccessError::PodNotFound(_) | AccessError::ContainerNotFound(_) => {
                StatusCode::NOT_FOUND
            }
            AccessError::NotRunning(_) => StatusCode::BAD_REQUEST,
            AccessError::Runtime(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self(code, error.to_string())
    }
}

impl From<QueryError> for HttpError {
    fn from(error: QueryError) -> Self {
        Self(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl From<OverShare> for HttpError {
    fn from(error: OverShare) -> Self {
        Self(StatusCode::TOO_MANY_REQUESTS, error.to_string())
    }
}

pub(super) fn text(code: StatusCode, message: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(message));
    *response.status_mut() = code;
    response.headers_mut().insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

pub(super) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed()
}

impl Router {
    pub(super) async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let _turn = match self.authorize(&path, request.headers()).await {
            Ok(turn) => turn,
            Err(HttpError(code, message)) => return text(code, message),
        };
        if matches!(path.as_str(), "/healthz" | "/livez" | "/readyz")
            && let Some(response) = self.admin.handle(&path, request.uri().query())
        {
            return response.map(|body| body.map_err(|never| match never {}).boxed());
        }
        match self.dispatch(&path, request).await {
            Ok(response) => response,
            Err(HttpError(code, message)) => text(code, message),
        }
    }

    /// Authorizes a request for `path`. A metrics scraper gets a permit that counts against the limit of concurrent
    /// scrapes. The API server and administrators need no permit and get `None`.
    async fn authorize(
        &self,
        path: &str,
        headers: &http::HeaderMap,
    ) -> Result<Option<Permit>, HttpError> {
        match (&self.scrapers, scrapers::subresource(path)) {
            _ if self.allowed => Ok(None),
            (Some(scrapers), Some(subresource)) => scrapers
                .authorize(&self.peer, headers, subresource)
                .await
                .map(Some),
            _ => Err(HttpError(
                StatusCode::FORBIDDEN,
                "this path is for the API server: send its client certificate\n".to_owned(),
            )),
        }
    }

    async fn dispatch(
        &self,
        path: &str,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, HttpError> {
        let parts: Vec<String> = path.trim_matches('/').split('/').map(decode).collect();
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let query = Query::parse(request.uri().query().unwrap_or_default());
        match parts.as_slice() {
            ["containerLogs", namespace, pod, container] if request.method() == Method::GET => {
                let (pod, container) = self.find(namespace, pod, container)?;
                logs::serve(&self.access, &pod, &container, &query).await
            }
            ["exec", namespace, pod, container] | ["exec", namespace, pod, _, container] => {
                let (_, container) = self.find(namespace, pod, container)?;
                let command = query.all("command");
                if command.is_empty() {
                    return Err(HttpError(
                        StatusCode::BAD_REQUEST,
                        "you must provide at least one command".to_owned(),
                    ));
                }
                let wanted = streams(&query);
                let id = running(&container)?;
                let session = self.access.exec(&id, &command, &wanted);
                upgrade::remote(request, &wanted, session, self.charge(namespace)?).await
            }
            ["attach", namespace, pod, container] | ["attach", namespace, pod, _, container] => {
                let (_, container) = self.find(namespace, pod, container)?;
                let wanted = StreamRequest {
                    tty: container.tty,
                    ..streams(&query)
                };
                let id = running(&container)?;
                let session = self.access.attach(&id, &wanted);
                upgrade::remote(request, &wanted, session, self.charge(namespace)?).await
            }
            ["portForward", namespace, pod] | ["portForward", namespace, pod, _] => {
                let view = self.pod(namespace, pod)?;
                port_forward::serve(request, &query, view, self.charge(namespace)?)
            }
            ["metrics"] | ["metrics", "slis"] => {
                let response = self.admin.respond(&request).unwrap_or_default();
                Ok(response.map(|body| body.map_err(|never| match never {}).boxed()))
            }
            ["metrics", "resource"] => {
                let usage = self.access.usage(Extra::Nothing).await;
                Ok(typed(stats::TEXT_FORMAT, stats::resource_metrics(&usage)))
            }
            ["metrics", "cadvisor"] => {
                let usage = self.access.usage(Extra::Details).await;
                Ok(typed(stats::TEXT_FORMAT, cadvisor::page(&usage)))
            }
            ["metrics", "probes"] => Ok(typed(stats::TEXT_FORMAT, self.access.probes())),
            ["stats", "summary"] => {
                let disk = !query.flag(&["only_cpu_and_memory"]);
                let extra = if disk { Extra::Disk } else { Extra::Nothing };
                let usage = self.access.usage(extra).await;
                let summary = stats::summary(&usage).to_string();
                Ok(typed("application/json", summary))
            }
            ["observations", rest @ ..] => {
                let json = Box::pin(self.observations(rest, &query)).await?;
                Ok(typed("application/json", json))
            }
            ["pods"] => Ok(self.list(|_| true)),
            ["runningpods"] => Ok(self.list(|pod| pod.containers.iter().any(|it| it.running))),
            _ => Err(HttpError(
                StatusCode::NOT_FOUND,
                format!("the node agent has nothing at {path}"),
            )),
        }
    }

    /// The JSON for the path `/observations`, followed by the segments `rest`.
    async fn observations(&self, rest: &[&str], query: &Query) -> Result<String, HttpError> {
        let missing = || HttpError(StatusCode::NOT_FOUND, "no such observations".to_owned());
        let observer = self.access.observer().ok_or_else(missing)?;
        match rest {
            [] | [_] => {
                let mut pods = self.access.pods();
                pods.retain(|pod| rest.iter().all(|it| *it == pod.pod_ref.namespace));
                let namespace = rest.first().copied().unwrap_or_default();
                observations::json(observer.of_node(namespace, pods).await)
            }
            [namespace, pod] => {
                observations::json(observer.of_pod(self.pod(namespace, pod)?).await)
            }
            [namespace, pod, "connection"] => {
                observations::connect(&observer, &self.pod(namespace, pod)?, query).await
            }
            _ => Err(missing()),
        }
    }

    fn charge(&self, namespace: &str) -> Result<Allowance, OverShare> {
        Allowance::new(&self.session_memory, namespace)
    }

    fn pod(&self, namespace: &str, name: &str) -> Result<PodView, HttpError> {
        self.access.find(namespace, name).ok_or_else(|| {
            HttpError(
                StatusCode::NOT_FOUND,
                format!("pod {name:?} does not run on this node"),
            )
        })
    }

    fn find(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
    ) -> Result<(PodView, ContainerView), HttpError> {
        let view = self.pod(namespace, pod)?;
        let found = view
            .containers
            .iter()
            .find(|c| c.name == container)
            .cloned();
        match found {
            Some(found) => Ok((view, found)),
            None => Err(HttpError(
                StatusCode::NOT_FOUND,
                format!("container {container:?} in pod {pod:?} is not available"),
            )),
        }
    }

    /// A response with a v1 `PodList` of this node's pods for which `is_wanted` is true, as the agent sees them.
    fn list(&self, is_wanted: fn(&PodView) -> bool) -> Response<Body> {
        corten_base::tasks::isolated(true, || {
            let views = self.access.pods().into_iter().filter(is_wanted);
            let items: Vec<_> = views.map(|view| view.pod).collect();
            let list = serde_json::json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": items});
            typed("application/json", list.to_string())
        })
    }
}

fn typed(content_type: &'static str, body: String) -> Response<Body> {
    let mut response = Response::new(full(body));
    let value = http::HeaderValue::from_static(content_type);
    let headers = response.headers_mut();
    headers.insert(http::header::CONTENT_TYPE, value);
    response
}

/// Reads from the query which streams an exec or attach request wants. Accepts both the kubelet's parameter names, such
/// as `input`, and those of the Kubernetes API, such as `stdin`.
fn streams(query: &Query) -> StreamRequest {
    let tty = query.flag(&["tty"]);
    StreamRequest {
        stdin: query.flag(&["input", "stdin"]),
        stdout: query.flag(&["output", "stdout"]),
        // A terminal merges stderr into stdout, so there is no stderr stream with a TTY.
        stderr: !tty && query.flag(&["error", "stderr"]),
        tty,
    }
}

fn running(container: &ContainerView) -> Result<String, HttpError> {
    if container.running && !container.id.is_empty() {
        return Ok(container.id.clone());
    }
    let reason = container
        .reason
        .as_deref()
        .map(|r| format!(": {r}"))
        .unwrap_or_default();
    Err(HttpError(
        StatusCode::BAD_REQUEST,
        format!("container {:?} is not running{reason}", container.name),
    ))
}
