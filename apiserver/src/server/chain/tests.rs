//! Tests of the filter chain over an in-process connection, with fake handlers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_json::{Value, json};
use futures::StreamExt;
use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use super::*;
use crate::http::REQUEST_TIMEOUT;
use crate::http::request::{BoxError, empty, full};
use crate::objects::Change;
use crate::server::Local;

/// A handler that responds with the caller's name and verb.
fn echo(label: &'static str) -> Handler {
    Arc::new(move |caller: Caller, request: Request<Body>| {
        Box::pin(async move {
            assert!(
                request.headers().get(AUTHORIZATION).is_none(),
                "credentials end at the chain"
            );
            match caller.info.name.as_str() {
                "panic" => panic!("as the test asks for"),
                "large" => respond::json_bytes(vec![b'x'; 300_000].into()),
                _ => respond::json(
                    &json!({"by": label, "user": caller.user.name, "verb": caller.info.verb.as_str()}),
                ),
            }
        })
    })
}

fn chain() -> Arc<FilterChain> {
    chain_with(echo("rest"), echo("grpc"))
}

fn chain_with(rest: Handler, grpc: Handler) -> Arc<FilterChain> {
    let authorizer = ClusterAuthorizer::new();
    authorizer.apply(
        "clusterroles",
        Change::Set(json!({"metadata": {"name": "r"}, "rules": [
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["*"]}]})),
    );
    authorizer.apply("clusterrolebindings", Change::Set(json!({"metadata": {"name": "r"},
        "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "User", "name": "jane"}]})));
    FilterChain::new(Parts {
        grpc,
        ..fixture::parts(authorizer, rest)
    })
}

struct Client {
    sender: http1::SendRequest<Body>,
    /// The source of the client's in-process connection. It is kept because dropping it would close the connection.
    _local: Local,
}

impl Client {
    async fn new(user: User) -> Self {
        let local = Local::new(&chain(), user, &Shutdown::new());
        let stream = TokioIo::new(local.connect());
        let (sender, connection) = http1::handshake(stream).await.expect("connected");
        let kind = corten_base::tasks::TaskKind::Connection;
        corten_base::tasks::spawn("test-client", kind, connection);
        Self {
            sender,
            _local: local,
        }
    }

    async fn send(
        &mut self,
        request: http::request::Builder,
    ) -> (u16, http::HeaderMap, bytes::Bytes) {
        let request = request.body(empty()).expect("a request");
        let response = self.sender.send_request(request).await.expect("an answer");
        let (head, body) = response.into_parts();
        (
            head.status.as_u16(),
            head.headers,
            body.collect().await.expect("a body").to_bytes(),
        )
    }

    async fn get(&mut self, path: &str) -> (u16, Value) {
        let (code, _, body) = self.send(Request::get(path)).await;
        (code, serde_json::from_slice(&body).unwrap_or(Value::Null))
    }
}

fn jane() -> User {
    User::authenticated("jane", Vec::<String>::new())
}

#[tokio::test]
async fn requests_are_authorized_before_dispatch() {
    let mut client = Client::new(jane()).await;
    let (code, body) = client.get("/api/v1/namespaces/a/pods").await;
    assert_eq!(
        (code, body),
        (200, json!({"by": "rest", "user": "jane", "verb": "list"}))
    );
    let (code, body) = client.get("/api/v1/namespaces/a/secrets/s").await;
    assert_eq!(code, 403);
    assert_eq!(
        body["message"],
        "secrets \"s\" is forbidden: User \"jane\" cannot get resource \"secrets\" in API group \"\" in the namespace \"a\""
    );
    assert_eq!(body["details"], json!({"name": "s", "kind": "secrets"}));
    assert_eq!(client.get("/livez").await.0, 200);
}

#[tokio::test]
async fn administrators_can_read_non_resource_paths() {
    let mut client = Client::new(User::apiserver()).await;
    let (code, version) = client.get("/version").await;
    assert_eq!(
        (code, &version["major"], &version["minor"]),
        (200, &json!("1"), &json!("38"))
    );
    assert!(
        version["gitVersion"]
            .as_str()
            .expect("text")
            .starts_with("v1.38.0+corten.")
    );
    assert_eq!(client.get("/api").await.1["kind"], "APIVersions");
    assert_eq!(
        client.get("/apis/apps/v1").await.1["kind"],
        "APIResourceList"
    );
    assert!(
        client.get("/").await.1["paths"]
            .as_array()
            .is_some_and(|paths| paths.len() > 10)
    );
    let (code, body) = client.get("/nowhere").await;
    assert_eq!((code, &body["kind"]), (404, &json!("Status")));
    let (code, _, metrics) = client.send(Request::get("/metrics")).await;
    assert_eq!(code, 200);
    assert!(String::from_utf8_lossy(&metrics).contains("apiserver_request_total{"));
    let (code, ..) = client.send(Request::post("/version")).await;
    assert_eq!(code, 405);
    let (code, body) = client.get("/api/v1/namespaces/a/services/s/proxy/x").await;
    assert_eq!((code, &body["reason"]), (404, &json!("NotFound")));
}

#[tokio::test]
async fn the_verb_watch_does_not_reach_a_proxy() {
    let mut client = Client::new(User::apiserver()).await;
    for (prefix, is_looked_up) in [("", true), ("/watch", false)] {
        let path = format!("/api/v1{prefix}/namespaces/a/services/gone/proxy/x");
        let (code, _, body) = client.send(Request::post(path)).await;
        let body = String::from_utf8_lossy(&body);
        assert_eq!((code, body.contains("gone")), (404, is_looked_up), "{body}");
    }
}

#[tokio::test]
async fn impersonation_changes_the_caller() {
    let mut root = Client::new(User::apiserver()).await;
    let as_jane = |path: &str| Request::get(path).header("Impersonate-User", "jane");
    let (code, _, body) = root.send(as_jane("/api/v1/pods")).await;
    assert_eq!(code, 200);
    assert!(String::from_utf8_lossy(&body).contains("\"jane\""));
    assert_eq!(root.send(as_jane("/api/v1/secrets")).await.0, 403);
    let mut client = Client::new(jane()).await;
    assert_eq!(
        client
            .send(Request::get("/api/v1/pods").header("Impersonate-User", "root"))
            .await
            .0,
        403
    );
}

#[tokio::test]
async fn a_panic_is_a_500_and_the_connection_lives() {
    let mut client = Client::new(jane()).await;
    let (code, body) = client.get("/api/v1/namespaces/a/pods/panic").await;
    assert_eq!((code, &body["reason"]), (500, &json!("InternalError")));
    assert_eq!(client.get("/api/v1/pods").await.0, 200);
}

/// A request body of three chunks. `taken` counts the chunks that have been read.
fn counted(taken: &Arc<AtomicUsize>) -> Body {
    let taken = Arc::clone(taken);
    let parts = futures::stream::iter(0..3).map(move |_| {
        taken.fetch_add(1, Ordering::Relaxed);
        Ok::<_, BoxError>(http_body::Frame::data(bytes::Bytes::from_static(b"part")))
    });
    http_body_util::StreamBody::new(parts).boxed_unsync()
}

#[tokio::test]
async fn an_unread_body_is_drained_before_the_response() {
    let chain = chain();
    for (user, code) in [(jane(), 200), (User::anonymous(), 403)] {
        let taken = Arc::new(AtomicUsize::new(0));
        let peer = Peer {
            is_front_proxy: false,
            expires: None,
            user: Some(Arc::new(user)),
            address: None,
        };
        // Neither the fake handler nor a denial reads the request body, so the filter chain must drain it.
        let request = Request::put("/api/v1/namespaces/default/pods")
            .body(counted(&taken))
            .expect("a request");
        assert_eq!(chain.handle(&peer, request).await.status(), code);
        assert_eq!(
            taken.load(Ordering::Relaxed),
            3,
            "the client could send all of it"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_endless_body_does_not_block_the_response() {
    let endless = http_body_util::StreamBody::new(futures::stream::pending::<
        Result<http_body::Frame<bytes::Bytes>, BoxError>,
    >());
    let peer = Peer {
        is_front_proxy: false,
        expires: None,
        user: Some(Arc::new(jane())),
        address: None,
    };
    let request = Request::put("/api/v1/namespaces/default/pods").body(endless.boxed_unsync());
    let chain = chain();
    let reply = chain.handle(&peer, request.expect("a request"));
    let reply = tokio::time::timeout(Duration::from_secs(10), reply).await;
    assert_eq!(reply.expect("in time").status(), 200);
}

#[tokio::test]
async fn large_responses_are_compressed_on_request() {
    let mut client = Client::new(jane()).await;
    let path = "/api/v1/namespaces/a/pods/large";
    let (_, headers, plain) = client.send(Request::get(path)).await;
    assert!(!headers.contains_key("content-encoding"));
    let (_, headers, packed) = client
        .send(Request::get(path).header("accept-encoding", "gzip"))
        .await;
    assert_eq!(headers["content-encoding"], "gzip");
    let mut unpacked = Vec::new();
    std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(&*packed), &mut unpacked)
        .expect("gzip");
    assert_eq!(unpacked, plain);
}

#[tokio::test]
async fn grpc_calls_are_rejected_with_a_grpc_status() {
    let chain = chain();
    let request =
        Request::post("/corten.api.v1.Resources/Get").header(CONTENT_TYPE, "application/grpc");
    let response = chain
        .handle(&Peer::default(), request.body(full("")).expect("a request"))
        .await;
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["grpc-status"], "16");
    assert!(response.headers().contains_key("corten-status-bin"));
    let peer = Peer {
        is_front_proxy: false,
        expires: None,
        user: Some(Arc::new(jane())),
        address: None,
    };
    let request =
        Request::post("/corten.api.v1.Resources/Get").header(CONTENT_TYPE, "application/grpc");
    let response = chain
        .handle(&peer, request.body(full("")).expect("a request"))
        .await;
    assert!(
        !response.headers().contains_key("grpc-status"),
        "the method itself authorises"
    );
}

#[tokio::test]
async fn anonymous_requests_get_401_except_for_health_and_version() {
    let chain = chain();
    for (path, expected) in [("/livez", 200), ("/api/v1/pods", 401), ("/metrics", 401)] {
        let request = Request::get(path).body(empty()).expect("a request");
        assert_eq!(
            chain.handle(&Peer::default(), request).await.status(),
            expected,
            "{path}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_grpc_call_without_a_deadline_times_out() {
    let stuck: Handler = Arc::new(|_, _| Box::pin(std::future::pending()));
    let chain = chain_with(echo("rest"), stuck);
    let peer = Peer {
        is_front_proxy: false,
        expires: None,
        user: Some(Arc::new(jane())),
        address: None,
    };
    let call = |method: &str| {
        let uri = format!("/corten.api.v1.Resources/{method}");
        let request = Request::post(uri).header(CONTENT_TYPE, "application/grpc");
        request.body(full("")).expect("a request")
    };
    let response = chain.handle(&peer, call("Update")).await;
    // The gRPC status 4 is `DEADLINE_EXCEEDED`.
    assert_eq!(response.headers()["grpc-status"], "4");
    let watch = chain.handle(&peer, call("Watch"));
    let unlimited = tokio::time::timeout(10 * REQUEST_TIMEOUT, watch).await;
    assert!(unlimited.is_err(), "watches last");
    let never = futures::stream::pending::<Result<http_body::Frame<bytes::Bytes>, BoxError>>();
    let unfinished = call("Watch").map(|_| http_body_util::StreamBody::new(never).boxed_unsync());
    assert_eq!(
        chain.handle(&peer, unfinished).await.headers()["grpc-status"],
        "4"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_request_that_computes_leaves_the_workers_to_others() {
    let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
    let released = Arc::new(parking_lot::Mutex::new(released));
    let started = Arc::new(tokio::sync::Notify::new());
    let notify = Arc::clone(&started);
    let busy: Handler = Arc::new(move |_, _| {
        notify.notify_one();
        let was_released = released
            .lock()
            .recv_timeout(Duration::from_secs(30))
            .is_ok();
        Box::pin(async move { respond::json(&json!(was_released)) })
    });
    let chain = chain_with(echo("rest"), busy);
    let peer = Peer {
        user: Some(Arc::new(jane())),
        ..Peer::default()
    };
    let request =
        Request::post("/corten.api.v1.Resources/Patch").header(CONTENT_TYPE, "application/grpc");
    let request = request.body(full("small")).expect("a request");
    let kind = corten_base::tasks::TaskKind::Background;
    let turns = Arc::clone(&chain.turns);
    let call = compute::run(
        turns,
        Box::pin(async move { chain.handle(&peer, request).await }),
    );
    let call = corten_base::tasks::spawn("call", kind, call);
    started.notified().await;
    corten_base::tasks::spawn("other", kind, async move { release.send(()) });
    let body = call
        .await
        .expect("no panic")
        .expect("no panic")
        .into_body()
        .collect()
        .await
        .expect("a body");
    assert_eq!(body.to_bytes().trim_ascii(), b"true");
}

#[tokio::test(start_paused = true)]
async fn the_parameter_timeout_shortens_the_deadline() {
    let chain = chain_with(
        Arc::new(|_, _| Box::pin(std::future::pending())),
        echo("grpc"),
    );
    let peer = Peer {
        user: Some(Arc::new(jane())),
        ..Peer::default()
    };
    for (timeout, code, seconds) in [
        ("5s", 504, 5),
        ("0", 504, 60),
        ("1h", 504, 60),
        ("5", 400, 0),
    ] {
        let request = Request::get(format!("/api/v1/pods?timeout={timeout}"));
        let began = tokio::time::Instant::now();
        let response = chain
            .handle(&peer, request.body(empty()).expect("a request"))
            .await;
        assert_eq!(
            (response.status().as_u16(), began.elapsed().as_secs()),
            (code, seconds),
            "{timeout}"
        );
    }
}

#[test]
fn only_plain_messages_of_components_stay_on_the_workers() {
    let node = User::authenticated("system:node:a", ["system:nodes"]);
    for (user, message, is_costly) in [
        (&node, r#"{"status": {}}"#, false),
        (&node, "status: *other", true),
        (&node, r#"[{"op": "copy"}]"#, true),
        (&jane(), "{}", true),
    ] {
        assert_eq!(
            may_compute_long(user, message.as_bytes()),
            is_costly,
            "{message}"
        );
    }
}
