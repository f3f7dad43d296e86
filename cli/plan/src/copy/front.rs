//! The API of a copy, as a change and `corten why` see it. The front passes requests on to the copy's API server, notes
//! the writes, and refuses what a copy cannot answer truthfully.
//!
//! Invariant: a list of objects that were not copied is forbidden. It never looks empty.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use corten_api::json::{Get, Value};
use corten_api::status::{Reason, Status};
use corten_api::{meta, observation};
use corten_apiserver::User;
use corten_apiserver::access::authn::Peer;
use corten_apiserver::http::request::{Body, RequestInfo, STREAM_SUBRESOURCES, full};
use corten_apiserver::http::respond;
use corten_apiserver::http::verb::Verb;
use corten_apiserver::server::chain::FilterChain;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{self, ClientAuth};
use corten_remote::Remote;
use corten_why::ObjectRef;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE};
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::files::Files;
use super::recorder::Recorder;
use super::redact;
use super::time::pass_at_host_pace;
use crate::contents::Contents;

/// The size of a request's body that the front reads. The API server has a lower limit, and says so.
const BODY_BYTES_MAX: usize = 16 << 20;
/// The number of connections whose TLS handshake may be in progress.
const HANDSHAKES_MAX: usize = 64;
/// How long after a request the same request counts as polling, on the host's clock.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(300);
/// How long after its last repeated request a client still counts as polling. kubectl and Helm poll every few seconds.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(8);
/// The API groups whose creations only ask a question.
const REVIEW_GROUPS: [&str; 2] = ["authentication.k8s.io", "authorization.k8s.io"];

/// The user in whose name [`Front::rehearse`] asks.
pub(super) const REHEARSING_USER: &str = "corten:plan";

/// Who sends a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The change. It may write objects of a kind that was not copied, and finds each of them absent before.
    Change,
    /// The rules of `corten why`, which must not take an object that was not copied for absent.
    Diagnosis,
}

/// A write of the change, and its outcome.
#[derive(Clone)]
pub(crate) struct Write {
    /// The simulated time since the change began.
    pub(crate) at: Duration,
    pub(crate) request: Request<Bytes>,
    pub(crate) info: RequestInfo,
    /// The object that is written. Its name is empty for the deletion of a collection.
    pub(crate) object: ObjectRef,
    pub(crate) code: u16,
    /// The server's message if it has refused the write. It has no value of a Secret.
    pub(crate) message: String,
}

/// What the change has asked for so far. The times are on the host's clock.
#[derive(Default)]
struct Activity {
    writes: Vec<Write>,
    /// The requests that the front has refused, each as a phrase such as `exec in pod/web`.
    unanswered: Vec<String>,
    open_watches: usize,
    requests_in_flight: usize,
    last_request: Option<Instant>,
    /// When each request was first made, since the last accepted write.
    first_made: HashMap<String, Instant>,
    last_poll: Option<Instant>,
}

pub(crate) struct Front {
    contents: Arc<Contents>,
    chain: Arc<FilterChain>,
    recorder: Arc<Recorder>,
    peer: Peer,
    activity: Mutex<Activity>,
    arrived: Notify,
    kubeconfig: Mutex<Option<PathBuf>>,
}

/// Counts a request or a watch for as long as it exists.
struct Counted {
    front: Arc<Front>,
    counter: fn(&mut Activity) -> &mut usize,
}

impl Counted {
    fn new(front: &Arc<Front>, counter: fn(&mut Activity) -> &mut usize) -> Self {
        *counter(&mut front.activity.lock()) += 1;
        let front = Arc::clone(front);
        Self { front, counter }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut activity = self.front.activity.lock();
        *(self.counter)(&mut activity) -= 1;
        activity.last_request = Some(Instant::now());
    }
}

impl Write {
    pub(crate) fn is_accepted(&self) -> bool {
        self.code < 300
    }
}

impl Front {
    pub(super) fn new(
        contents: &Arc<Contents>,
        chain: &Arc<FilterChain>,
        recorder: &Arc<Recorder>,
    ) -> Arc<Self> {
        let user = User::authenticated(contents.user_name(), contents.user.strings("groups"));
        Arc::new(Self {
            contents: Arc::clone(contents),
            chain: Arc::clone(chain),
            recorder: Arc::clone(recorder),
            peer: Peer {
                user: Some(Arc::new(user)),
                ..Peer::default()
            },
            activity: Mutex::default(),
            arrived: Notify::new(),
            kubeconfig: Mutex::default(),
        })
    }

    /// A client for this copy that needs no socket.
    pub(crate) fn remote(self: &Arc<Self>, caller: Caller) -> Remote {
        let front = Arc::clone(self);
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let front = Arc::clone(&front);
            async move {
                let (head, body) = request.into_parts();
                let request = Request::from_parts(head, body.collect_bytes().await?);
                Ok::<_, kube::Error>(front.handle(caller, request).await)
            }
        });
        Remote::over(
            kube::Client::new(service, &self.contents.namespace),
            "the copy",
        )
    }

    /// Serves the copy on a port of the loopback interface, unless it is served already. Returns the path of its
    /// kubeconfig, whose certificate every client needs.
    pub(crate) async fn listen(self: &Arc<Self>, files: &Files) -> Result<PathBuf> {
        if let Some(kubeconfig) = self.kubeconfig.lock().clone() {
            return Ok(kubeconfig);
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.context("cannot listen on 127.0.0.1")?;
        let kubeconfig = files.write_kubeconfig(&self.contents, listener.local_addr()?)?;
        let acceptor = TlsAcceptor::from(tls::server_config(&files.serving, ClientAuth::Required)?);
        spawn(
            "front",
            TaskKind::Background,
            Arc::clone(self).accept(listener, acceptor),
        );
        *self.kubeconfig.lock() = Some(kubeconfig.clone());
        Ok(kubeconfig)
    }

    /// Accepts and serves the connections to the copy. They have no timeout, because a jump of the copy's clock would
    /// fire it. So that idle connections of other local users cannot take all descriptors, the oldest unfinished TLS
    /// handshake is dropped when there are too many.
    async fn accept(self: Arc<Self>, listener: TcpListener, acceptor: TlsAcceptor) {
        let mut handshakes = VecDeque::<JoinHandle<_>>::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                pass_at_host_pace().await;
                continue;
            };
            drop(stream.set_nodelay(true));
            handshakes.retain(|it| !it.is_finished());
            if handshakes.len() >= HANDSHAKES_MAX
                && let Some(oldest) = handshakes.pop_front()
            {
                oldest.abort();
            }
            let handshake = acceptor.accept(stream);
            let front = Arc::clone(&self);
            handshakes.push_back(spawn("handshake", TaskKind::Connection, async move {
                let stream = TokioIo::new(handshake.await.ok()?);
                let service =
                    hyper::service::service_fn(move |request| Arc::clone(&front).serve(request));
                spawn("connection", TaskKind::Connection, async move {
                    let server = auto::Builder::new(TokioExecutor::new());
                    server.serve_connection(stream, service).await.ok()
                });
                Some(())
            }));
        }
    }

    async fn serve(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Infallible> {
        let _in_flight = Counted::new(&self, |it| &mut it.requests_in_flight);
        self.arrived.notify_waiters();
        let (head, body) = request.into_parts();
        Ok(match corten_base::body::read(body, BODY_BYTES_MAX).await {
            Ok(body) => {
                self.handle(Caller::Change, Request::from_parts(head, body))
                    .await
            }
            Err(error) => respond::status(&Status::bad_request(error.to_string())),
        })
    }

    pub(crate) async fn handle(
        self: &Arc<Self>,
        caller: Caller,
        mut request: Request<Bytes>,
    ) -> Response<Body> {
        let info = RequestInfo::resolve(request.method(), request.uri());
        // Compression would only cost time, and the front reads some responses.
        request.headers_mut().remove(ACCEPT_ENCODING);
        if caller == Caller::Change {
            self.note_request(&request, &info);
        }
        if info.path.trim_end_matches('/') == "/version" {
            return respond::json(&self.contents.version);
        }
        // No node of a copy observes anything.
        if info.api_group == observation::GROUP {
            return respond::status(&Status::no_such_path());
        }
        if let Some(unanswered) = self.unanswerable(caller, &info) {
            let message = format!("the copy on which the plan is made cannot answer {unanswered}");
            if caller == Caller::Change {
                self.activity.lock().unanswered.push(unanswered);
            }
            return respond::status(&Status::failure(Reason::Forbidden, message));
        }
        if caller == Caller::Change && is_write(&request, &info) {
            return Box::pin(self.write(request, info)).await;
        }
        let response = Box::pin(self.chain.handle(&self.peer, request.map(full))).await;
        if info.verb != Verb::Watch {
            return response;
        }
        let watch = Counted::new(self, |it| &mut it.open_watches);
        let hold_watch = move |error| {
            let _held = &watch;
            error
        };
        response.map(|body| body.map_err(hold_watch).boxed_unsync())
    }

    /// Has the copy's API server try to create `object` in the collection at `path`, as a dry run that no webhook of the
    /// live cluster sees. The error is the server's message.
    pub(super) async fn rehearse(&self, path: &str, object: &Value) -> Result<(), String> {
        let user = User::authenticated(REHEARSING_USER, ["system:masters"]);
        let peer = Peer {
            user: Some(Arc::new(user)),
            ..Peer::default()
        };
        let request = Request::post(format!("{path}?dryRun=All&fieldValidation=Ignore"))
            .header(CONTENT_TYPE, "application/json")
            .body(full(Bytes::from(object.to_vec())))
            .map_err(|error| error.to_string())?;
        let response = Box::pin(self.chain.handle(&peer, request)).await;
        if response.status().is_success() {
            return Ok(());
        }
        let body = response.into_body().collect().await;
        let body = body.map(|it| it.to_bytes()).unwrap_or_default();
        let status = Value::parse(&body).unwrap_or_default();
        Err(status.text("message").to_owned())
    }

    fn note_request(&self, request: &Request<Bytes>, info: &RequestInfo) {
        let now = Instant::now();
        let mut activity = self.activity.lock();
        activity.last_request = Some(now);
        let key = format!("{} {}", request.method(), request.uri());
        if info.is_resource_request
            && now - *activity.first_made.entry(key).or_insert(now) >= POLL_INTERVAL_MIN
        {
            activity.last_poll = Some(now);
        }
    }

    /// A phrase for the request, if the copy has no true answer to it.
    fn unanswerable(&self, caller: Caller, info: &RequestInfo) -> Option<String> {
        if STREAM_SUBRESOURCES.contains(&info.subresource.as_str()) {
            return Some(format!(
                "a request for {}/{}",
                info.resource, info.subresource
            ));
        }
        let coverage = &self.contents.coverage;
        let kind = coverage.served(&info.api_group, &info.resource)?;
        let namespace = if kind.is_namespaced {
            info.namespace.as_str()
        } else {
            ""
        };
        let spans_namespaces = kind.is_namespaced && namespace.is_empty();
        let is_copied = coverage.covers(&info.api_group, &kind.resource.kind, namespace)
            && !(spans_namespaces && coverage.namespace.is_some());
        let is_unknown = match (caller, &info.verb) {
            (Caller::Diagnosis, _) => !is_copied || !kind.is_stored || info.resource == "leases",
            (Caller::Change, Verb::List | Verb::Watch) => !is_copied && info.name.is_empty(),
            (Caller::Change, _) => false,
        };
        let is_review = REVIEW_GROUPS.contains(&info.api_group.as_str());
        (is_unknown && !is_review)
            .then(|| format!("a list of {}, which were not copied", info.resource))
    }

    async fn write(&self, mut request: Request<Bytes>, info: RequestInfo) -> Response<Body> {
        request
            .headers_mut()
            .insert(ACCEPT, HeaderValue::from_static("application/json"));
        let at = self.recorder.elapsed();
        let response = self
            .chain
            .handle(&self.peer, request.clone().map(full))
            .await;
        let (head, body) = response.into_parts();
        let body = body
            .collect()
            .await
            .map(|it| it.to_bytes())
            .unwrap_or_default();
        let answer = Value::parse(&body).unwrap_or_default();
        let is_accepted = head.status.is_success();
        let (object, message) = if is_accepted {
            (self.object_of(&info, &answer), String::new())
        } else {
            let mut sent = Value::parse(request.body()).unwrap_or_default();
            if meta::name(&sent).is_empty() {
                sent = corten_api::json::json!({"metadata": {"name": answer["details"]["name"]}});
            }
            let message = redact::message_of(&info.resource, &answer);
            (self.object_of(&info, &sent), message)
        };
        let mut activity = self.activity.lock();
        if is_accepted {
            activity.first_made.clear();
            activity.last_poll = None;
        }
        activity.writes.push(Write {
            at,
            object,
            code: head.status.as_u16(),
            message,
            request,
            info,
        });
        Response::from_parts(head, full(body))
    }

    /// The object that a request is about. `body` is that object, if it is known.
    fn object_of(&self, info: &RequestInfo, body: &Value) -> ObjectRef {
        let served = self
            .contents
            .coverage
            .served(&info.api_group, &info.resource);
        let in_body = body.opt_text("kind").filter(|kind| *kind != "Status");
        let kind = served.map(|it| it.resource.kind.as_str()).or(in_body);
        let is_namespaced = served.is_none_or(|it| it.is_namespaced);
        let name = Some(info.name.as_str()).filter(|it| !it.is_empty());
        ObjectRef::new(
            &info.api_group,
            kind.unwrap_or(&info.resource),
            if is_namespaced { &info.namespace } else { "" },
            name.unwrap_or(meta::name(body)),
        )
    }

    pub(crate) fn writes(&self) -> Vec<Write> {
        self.activity.lock().writes.clone()
    }

    /// The requests of the change that the copy could not answer, each as a phrase.
    pub(crate) fn unanswered(&self) -> Vec<String> {
        self.activity.lock().unanswered.clone()
    }

    /// Whether the change has sent any request.
    pub(crate) fn was_called(&self) -> bool {
        self.activity.lock().last_request.is_some()
    }

    /// Whether a client waits for the cluster, by a watch or by polling.
    pub(crate) fn is_awaited(&self) -> bool {
        let activity = self.activity.lock();
        activity.open_watches > 0
            || activity
                .last_poll
                .is_some_and(|it| it.elapsed() < POLL_INTERVAL_MAX)
    }

    /// For how long no request has been in flight, on the host's clock.
    pub(crate) fn idle_for(&self) -> Duration {
        let activity = self.activity.lock();
        let last = activity
            .last_request
            .filter(|_| activity.requests_in_flight == 0);
        last.map(|it| it.elapsed()).unwrap_or_default()
    }

    /// A future that ends when the next request arrives on a socket.
    pub(crate) fn arrived(&self) -> Notified<'_> {
        self.arrived.notified()
    }
}

fn is_write(request: &Request<Bytes>, info: &RequestInfo) -> bool {
    // A DELETE may have its options in its body.
    let is_dry_run = request
        .uri()
        .query()
        .is_some_and(|query| query.contains("dryRun=All"))
        || (info.verb == Verb::Delete
            && Value::parse(request.body()).is_ok_and(|it| !it.list("dryRun").is_empty()));
    info.is_resource_request
        && !info.is_read_only()
        && !is_dry_run
        && !REVIEW_GROUPS.contains(&info.api_group.as_str())
}
