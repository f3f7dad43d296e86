//! Tests of streams from a client through the filter chain to a fake node agent, over TLS.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use corten_base::pki::{Authority, CertRequest, Usage};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{ClientAuth, TlsFiles, TlsListener, peer_identity, server_config};
use corten_json::json;
use http::header::{AUTHORIZATION, CONNECTION, UPGRADE};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::access::authz::live::ClusterAuthorizer;
use crate::access::user::User;
use crate::dial::{Dialer, TunnelUse};
use crate::handlers::streaming::{Agents, Streaming};
use crate::http::request::{Body, empty};
use crate::http::respond;
use crate::objects::Resource;
use crate::objects::fake::Fake;
use crate::server::Local;
use crate::server::chain::{FilterChain, Handler, Parts, fixture};

/// Issues the TLS files of a fake node agent and those of the API server. The agent's certificate is valid for the name
/// `n1`, and its common name identifies `holder`.
fn files(dir: &std::path::Path, holder: &str) -> (TlsFiles, TlsFiles) {
    let ca = Authority::create("ca").expect("a CA");
    ca.write(dir, "ca").expect("written");
    let issue = |name: &str, request: CertRequest| {
        let files = TlsFiles {
            ca: dir.join("ca.crt"),
            cert: dir.join(format!("{name}.crt")),
            key: dir.join(format!("{name}.key")),
        };
        ca.issue_to_files(&request, &files.cert, &files.key)
            .expect("issued");
        files
    };
    let agent = CertRequest {
        common_name: format!("system:node:{holder}"),
        organizations: vec!["system:nodes".into()],
        dns_names: vec!["n1".into()],
        usage: Usage::Both,
        ..CertRequest::default()
    };
    let client = CertRequest {
        common_name: "kube-apiserver-kubelet-client".into(),
        organizations: vec!["system:masters".into()],
        ..CertRequest::default()
    };
    (issue("agent", agent), issue("client", client))
}

/// The fake node agent's handler. It responds with a description of the request and the client's identity. After a
/// connection upgrade, it echoes its input.
async fn answer(
    client: String,
    mut request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    assert!(
        !request.headers().contains_key(AUTHORIZATION),
        "the caller's secret stays behind"
    );
    if request.uri().query() == Some("previous=true") {
        let mut response = Response::new(Full::from("previous terminated container not found"));
        *response.status_mut() = http::StatusCode::BAD_REQUEST;
        return Ok(response);
    }
    if request.uri().to_string().contains("command=moved") {
        let moved = Response::builder()
            .status(302)
            .header("location", "/version");
        return Ok(moved.body(Full::default()).expect("a response"));
    }
    let query = request.uri().query().unwrap_or_default();
    if let Some((_, code)) = query.rsplit_once('=')
        && matches!(code, "101" | "200" | "403")
    {
        let response = Response::builder()
            .status(code)
            .header("content-type", "text/html")
            .header("set-cookie", "a=b")
            .header("x-stream-protocol-version", "v4.channel.k8s.io");
        return Ok(response.body(Full::default()).expect("a response"));
    }
    if !request.headers().contains_key(UPGRADE) {
        return Ok(Response::new(Full::from(format!(
            "{client} asks {}",
            request.uri()
        ))));
    }
    let upgraded = hyper::upgrade::on(&mut request);
    spawn("test-echo", TaskKind::Connection, async move {
        let (mut reader, mut writer) =
            tokio::io::split(TokioIo::new(upgraded.await.expect("upgraded")));
        drop(tokio::io::copy(&mut reader, &mut writer).await);
    });
    let mut response = Response::new(Full::default());
    *response.status_mut() = http::StatusCode::SWITCHING_PROTOCOLS;
    response
        .headers_mut()
        .insert(UPGRADE, request.headers()[UPGRADE].clone());
    response
        .headers_mut()
        .insert(CONNECTION, "Upgrade".parse().expect("a value"));
    Ok(response)
}

async fn start_agent(files: &TlsFiles, shutdown: &Shutdown) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .expect("bound");
    let port = listener.local_addr().expect("an address").port();
    let tls = server_config(files, ClientAuth::Required).expect("TLS");
    let mut connections = TlsListener::start(listener, tls, shutdown.clone()).expect("started");
    spawn("test-agent", TaskKind::Background, async move {
        while let Some((stream, _)) = connections.next().await {
            let leaf = stream
                .get_ref()
                .1
                .peer_certificates()
                .and_then(<[_]>::first)
                .expect("required");
            let client = peer_identity(leaf).expect("an identity").common_name;
            let service = service_fn(move |request| answer(client.clone(), request));
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades();
            spawn("test-connection", TaskKind::Connection, connection);
        }
    });
    port
}

fn chain(dialer: Arc<Dialer>, port: u16) -> Arc<FilterChain> {
    let pod = json!({
        "metadata": {"namespace": "ns", "name": "p"},
        "spec": {"nodeName": "n1", "containers": [{"name": "main"}]},
    });
    // The label of a test cluster's simulated nodes must have no effect on a real server.
    let node = json!({
        "metadata": {"name": "n1", "labels": {"simulation.corten.dev/node": "true"}},
        "status": {
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        },
    });
    let waiting = json!({"metadata": {"namespace": "ns", "name": "w"}, "spec": {"containers": [{"name": "main"}]}});
    let pods = Resource::core("pods");
    let objects = Fake::with(&[
        (pods, pod),
        (pods, waiting),
        (Resource::core("nodes"), node),
    ]);
    let authorizer = ClusterAuthorizer::new();
    let unused: Handler =
        Arc::new(|_, _| Box::pin(async { respond::text(http::StatusCode::OK, "") }));
    FilterChain::new(Parts {
        streaming: Streaming {
            objects,
            authorizer: Arc::clone(&authorizer),
            agents: Agents::new(&dialer),
            dialer,
            simulated_nodes: false,
        },
        ..fixture::parts(authorizer, unused)
    })
}

async fn get(sender: &mut SendRequest<Body>, request: http::request::Builder) -> (u16, String) {
    let response = sender
        .send_request(request.body(empty()).expect("a request"))
        .await
        .expect("answered");
    let code = response.status().as_u16();
    let body = response
        .into_body()
        .collect()
        .await
        .expect("a body")
        .to_bytes();
    (code, String::from_utf8_lossy(&body).into_owned())
}

/// Starts a fake node agent and an API server, and returns an HTTP/1.1 connection to the API server.
async fn start(dir: &std::path::Path, holder: &str, shutdown: &Shutdown) -> SendRequest<Body> {
    let (agent_files, client_files) = files(dir, holder);
    let port = start_agent(&agent_files, shutdown).await;
    let dialer = Dialer::new(TunnelUse::Auto, Some(&client_files)).expect("a dialer");
    let local = Local::new(&chain(dialer, port), User::apiserver(), shutdown);
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(local.connect()))
        .await
        .expect("connected");
    spawn(
        "test-client",
        TaskKind::Connection,
        connection.with_upgrades(),
    );
    sender
}

#[tokio::test]
async fn an_agent_with_the_certificate_of_another_node_gets_no_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let shutdown = Shutdown::new();
    let mut sender = start(dir.path(), "n2", &shutdown).await;
    let (code, text) = get(
        &mut sender,
        Request::get("/api/v1/namespaces/ns/pods/p/log"),
    )
    .await;
    assert!(
        code >= 500 && text.contains("that of the node n2"),
        "{code} {text}"
    );
}

#[tokio::test]
async fn an_agent_cannot_redirect_an_upgrade() {
    let dir = tempfile::tempdir().expect("a directory");
    let shutdown = Shutdown::new();
    let mut sender = start(dir.path(), "n1", &shutdown).await;
    let exec = Request::get("/api/v1/namespaces/ns/pods/p/exec?command=moved&stdout=1");
    let exec = exec
        .header(UPGRADE, "websocket")
        .header(CONNECTION, "Upgrade");
    let (code, text) = get(&mut sender, exec).await;
    assert!(
        code == 500 && text.contains("status code 302"),
        "{code} {text}"
    );
}

#[tokio::test]
async fn only_the_headers_of_a_handshake_come_back_from_an_agent() {
    let dir = tempfile::tempdir().expect("a directory");
    let shutdown = Shutdown::new();
    let mut sender = start(dir.path(), "n1", &shutdown).await;
    let text = [None, Some("text/plain"), Some("nosniff"), None];
    let handshake = [None, None, None, Some("v4.channel.k8s.io")];
    for (path, code, expected) in [
        ("log?tailLines", 200, text),
        ("exec?stdout=1&command", 403, text),
        ("exec?stdout=1&command", 101, handshake),
    ] {
        let mut request = Request::get(format!("/api/v1/namespaces/ns/pods/p/{path}={code}"));
        if code != 200 {
            request = request
                .header(UPGRADE, "SPDY/3.1")
                .header(CONNECTION, "Upgrade");
        }
        sender.ready().await.expect("ready");
        let request = request.body(empty()).expect("a request");
        let response = sender.send_request(request).await.expect("answered");
        let names = [
            "set-cookie",
            "content-type",
            "x-content-type-options",
            "x-stream-protocol-version",
        ];
        let found = names.map(|name| response.headers().get(name)?.to_str().ok());
        assert_eq!((response.status().as_u16(), found), (code, expected));
        drop(response.into_body().collect().await);
    }
}

#[tokio::test]
async fn logs_and_upgrades_reach_the_agent_and_come_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let shutdown = Shutdown::new();
    let mut sender = start(dir.path(), "n1", &shutdown).await;
    let prefix = "/api/v1/namespaces/ns/pods";
    let log = Request::get(format!("{prefix}/p/log?tailLines=3")).header(AUTHORIZATION, "Bearer x");
    let (code, text) = get(&mut sender, log).await;
    let expected = "kube-apiserver-kubelet-client asks /containerLogs/ns/p/main?tailLines=3";
    assert_eq!((code, text.as_str()), (200, expected));
    let previous = Request::get(format!("{prefix}/p/log?previous=true"));
    let (code, text) = get(&mut sender, previous).await;
    let status: corten_json::Value = serde_json::from_str(&text).expect("a Status, not plain text");
    assert_eq!(
        (code, &status["reason"], &status["message"]),
        (
            400,
            &json!("BadRequest"),
            &json!("previous terminated container not found")
        )
    );
    let (code, text) = get(&mut sender, Request::get(format!("{prefix}/w/log"))).await;
    assert_eq!(
        (code, text.as_str()),
        (204, ""),
        "a pod without a node has no log yet"
    );
    assert_eq!(
        get(&mut sender, Request::get(format!("{prefix}/none/log")))
            .await
            .0,
        404
    );
    let (code, text) = get(
        &mut sender,
        Request::get(format!("{prefix}/p/exec?command=sh&stdout=1")),
    )
    .await;
    assert_eq!(code, 400);
    assert!(text.contains("Upgrade request required"), "{text}");

    let exec = Request::get(format!("{prefix}/p/exec?command=sh&stdin=1&stdout=1"));
    let exec = exec
        .header(UPGRADE, "websocket")
        .header(CONNECTION, "Upgrade");
    let mut response = sender
        .send_request(exec.body(empty()).expect("a request"))
        .await
        .expect("answered");
    assert_eq!(response.status(), 101);
    assert_eq!(response.headers()[UPGRADE], "websocket");
    let mut stream = TokioIo::new(hyper::upgrade::on(&mut response).await.expect("upgraded"));
    stream.write_all(b"hello agent").await.expect("written");
    let mut back = [0; 11];
    stream.read_exact(&mut back).await.expect("read");
    assert_eq!(&back, b"hello agent");
    shutdown.trigger();
}
