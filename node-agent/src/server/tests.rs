//! Tests of the node agent's HTTPS server over real TLS, with fake pods: logs with every filter, and which clients are
//! authorized.

mod limits;
mod streams;

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use corten_base::pki::{Authority, CertRequest, Usage};
use corten_base::tls::{ClientAuth, TlsFiles, client_config, server_config};
use http_body_util::{BodyExt, Empty};
use tokio_rustls::TlsConnector;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Mutex, mpsc, oneshot};

use tokio::net::{TcpListener, TcpStream};

use super::access::AccessError;
use super::*;
use crate::traits::{ContainerView, PodRef, PodView, StreamExit, StreamRequest, StreamSession};

/// A fake `PodAccess` with a pod "p" that has ended and a pod "live" that is running.
struct TwoPods {
    log: PathBuf,
    typed: mpsc::Sender<String>,
}

/// The 4 MB of output that the fake exec command `much` prints.
fn much() -> Vec<u8> {
    (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect()
}

#[async_trait]
impl PodAccess for TwoPods {
    fn observer(&self) -> Option<Arc<crate::observations::Observer>> {
        None
    }

    fn pods(&self) -> Vec<PodView> {
        self.find("d", "p").into_iter().collect()
    }

    fn find(&self, namespace: &str, name: &str) -> Option<PodView> {
        let container = ContainerView {
            name: "c".to_owned(),
            id: "id".to_owned(),
            running: name == "live",
            tty: false,
            stdin: false,
            log_path: Some(self.log.clone()),
            previous_log_path: None,
            restart_count: 0,
            reason: None,
        };
        (namespace == "d" && matches!(name, "p" | "live")).then(|| PodView {
            pod_ref: PodRef {
                namespace: "d".into(),
                name: name.into(),
                uid: "u".into(),
            },
            pod: Arc::default(),
            host_network: true,
            netns: None,
            gvisor: None,
            pod_ips: Vec::new(),
            containers: vec![container],
        })
    }

    async fn exec(
        &self,
        _: &str,
        command: &[String],
        _: &StreamRequest,
    ) -> Result<StreamSession, AccessError> {
        assert_eq!(command, ["much"]);
        let (mut out, stdout) = tokio::io::duplex(1 << 16);
        let (sender, exit) = oneshot::channel();
        spawn("command", TaskKind::Connection, async move {
            out.write_all(&much()).await.expect("taken");
            drop(out);
            drop(sender.send(StreamExit::Code(7)));
        });
        Ok(StreamSession {
            stdin: Some(Box::new(tokio::io::sink())),
            stdout: Some(Box::new(stdout)),
            stderr: None,
            resize: None,
            exit,
        })
    }

    /// Attaches to a fake container, which forwards everything on its stdin to the test.
    async fn attach(&self, _: &str, _: &StreamRequest) -> Result<StreamSession, AccessError> {
        let (stdin, mut input) = tokio::io::duplex(1 << 16);
        let (sender, exit) = oneshot::channel();
        let typed = self.typed.clone();
        spawn("program", TaskKind::Connection, async move {
            let mut all = String::new();
            input.read_to_string(&mut all).await.expect("text");
            drop(typed.send(all).await);
            drop(sender);
        });
        Ok(StreamSession {
            stdin: Some(Box::new(stdin)),
            stdout: None,
            stderr: None,
            resize: None,
            exit,
        })
    }

    async fn usage(&self, _: crate::stats::usage::Extra) -> crate::stats::usage::NodeUsage {
        crate::stats::usage::NodeUsage::default()
    }

    fn probes(&self) -> String {
        String::new()
    }
}

struct Fixture {
    dir: tempfile::TempDir,
    authority: Authority,
    addr: SocketAddr,
    shutdown: Shutdown,
    session_memory: Shares,
    typed: Mutex<mpsc::Receiver<String>>,
}

fn files(dir: &Path, authority: &Authority, user: &str, group: &str) -> TlsFiles {
    let request = CertRequest {
        common_name: user.to_owned(),
        organizations: vec![group.to_owned()],
        ips: vec![std::net::Ipv4Addr::LOCALHOST.into()],
        usage: Usage::Both,
        ..CertRequest::default()
    };
    let cert = dir.join(format!("{user}.crt"));
    let key = dir.join(format!("{user}.key"));
    authority
        .issue_to_files(&request, &cert, &key)
        .expect("issue");
    TlsFiles {
        ca: dir.join("ca.crt"),
        cert,
        key,
    }
}

async fn start(log: &str) -> Fixture {
    let dir = tempfile::tempdir().expect("temp dir");
    let authority = Authority::create("test").expect("ca");
    authority.write(dir.path(), "ca").expect("write");
    let log_path = dir.path().join("0.log");
    std::fs::write(&log_path, log).expect("log");
    let tls = server_config(
        &files(dir.path(), &authority, "node", "system:nodes"),
        ClientAuth::Optional,
    )
    .expect("tls");
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let (typed, typed_receiver) = mpsc::channel(1);
    let access = Arc::new(TwoPods {
        log: log_path,
        typed,
    });
    let server = AgentServer::bind(any, tls, access, AdminServer::new("test"))
        .await
        .expect("bind");
    let addr = server.local_addr().expect("addr");
    let shutdown = Shutdown::new();
    let session_memory = server.session_memory.clone();
    spawn("server", TaskKind::Background, server.run(shutdown.clone()));
    Fixture {
        dir,
        authority,
        addr,
        shutdown,
        session_memory,
        typed: Mutex::new(typed_receiver),
    }
}

impl Fixture {
    async fn connect(&self, user: &str, group: &str) -> tokio_rustls::client::TlsStream<TcpStream> {
        self.connect_from(1, user, group).await
    }

    async fn connect_from(
        &self,
        client: u8,
        user: &str,
        group: &str,
    ) -> tokio_rustls::client::TlsStream<TcpStream> {
        let config =
            client_config(&files(self.dir.path(), &self.authority, user, group)).expect("client");
        let name = rustls::pki_types::ServerName::try_from("127.0.0.1").expect("name");
        let tcp = corten_base::ports::connect_from(client, self.addr).await;
        TlsConnector::from(config)
            .connect(name, tcp)
            .await
            .expect("handshake")
    }

    async fn get(&self, user: &str, group: &str, path: &str) -> (u16, String) {
        let tls = self.connect(user, group).await;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls))
            .await
            .expect("http");
        spawn("client", TaskKind::Connection, async move {
            drop(connection.await)
        });
        let request = http::Request::get(path)
            .header("host", "node")
            .body(Empty::<bytes::Bytes>::new())
            .expect("request");
        let response = sender.send_request(request).await.expect("answer");
        let code = response.status().as_u16();
        let body = response
            .into_body()
            .collect()
            .await
            .expect("body")
            .to_bytes();
        (code, String::from_utf8_lossy(&body).into_owned())
    }
}

const LOG: &str = "2026-01-01T00:00:01Z stdout F one\n2026-01-01T00:00:02Z stderr P tw\n\
2026-01-01T00:00:02Z stderr F o\n2026-01-01T00:00:03Z stdout F three\n";

#[tokio::test]
async fn logs_are_filtered_as_asked() {
    let fixture = start(LOG).await;
    for (query, expected) in [
        ("", "one\ntwo\nthree\n"),
        ("tailLines=1", "three\n"),
        ("tailLines=0", ""),
        ("tailLines=9", "one\ntwo\nthree\n"),
        ("limitBytes=5", "one\nt"),
        ("sinceTime=2026-01-01T00:00:03Z", "three\n"),
        ("stream=Stderr", "two\n"),
        (
            "timestamps=true&tailLines=1",
            "2026-01-01T00:00:03Z three\n",
        ),
        ("follow=true&tailLines=1", "three\n"),
    ] {
        let (code, body) = fixture
            .get(ALLOWED_USER, "x", &format!("/containerLogs/d/p/c?{query}"))
            .await;
        assert_eq!((code, body.as_str()), (200, expected), "{query}");
    }
    fixture.shutdown.trigger();
}

/// A CRI log with a stdout line that is split into several entries, a stderr line between those entries, and final
/// output without a newline.
const PIECES: &str = "2026-01-01T00:00:01Z stdout F a\n2026-01-01T00:00:02Z stdout P {\"long\n\
2026-01-01T00:00:03Z stderr F warning\n2026-01-01T00:00:04Z stdout P er\n2026-01-01T00:00:05Z stdout F \":1}\n\
2026-01-01T00:00:06Z stdout P end\n";

#[tokio::test]
async fn a_line_has_one_time_and_counts_once_whatever_pieces_it_is_in() {
    let fixture = start(PIECES).await;
    for (query, expected) in [
        (
            "stream=Stdout&timestamps=true",
            "2026-01-01T00:00:01Z a\n2026-01-01T00:00:02Z {\"longer\":1}\n2026-01-01T00:00:06Z end",
        ),
        ("stream=Stdout&tailLines=2", "{\"longer\":1}\nend"),
        ("tailLines=2", "warning\nend"),
        ("tailLines=1", "end"),
        ("tailLines=0", ""),
        (
            "sinceTime=2026-01-01T00:00:04Z&timestamps=true&tailLines=2",
            "2026-01-01T00:00:04Z er\":1}\n2026-01-01T00:00:06Z end",
        ),
    ] {
        let path = format!("/containerLogs/d/p/c?{query}");
        let (code, body) = fixture.get(ALLOWED_USER, "x", &path).await;
        assert_eq!((code, body.as_str()), (200, expected), "{query}");
    }
    fixture.shutdown.trigger();
}

#[tokio::test]
async fn unauthorized_clients_and_unknown_paths_are_rejected() {
    let fixture = start(LOG).await;
    assert_eq!(
        fixture
            .get("system:node:n2", "system:nodes", "/containerLogs/d/p/c")
            .await
            .0,
        403
    );
    assert_eq!(
        fixture
            .get("system:node:n2", "system:nodes", "/healthz")
            .await
            .0,
        403
    );
    for (path, code) in [
        ("/healthz", 200),
        ("/runningpods/", 200),
        ("/containerLogs/d/p/x", 404),
        ("/containerLogs/d/q/c", 404),
        ("/containerLogs/d/p/c?tailLines=-3", 400),
        ("/containerLogs/d/p/c?previous=1", 400),
        ("/exec/d/p/c?command=sh", 400),
        ("/what", 404),
    ] {
        let (seen, body) = fixture.get("admin", ALLOWED_GROUP, path).await;
        assert_eq!(seen, code, "{path}: {body}");
    }
    fixture.shutdown.trigger();
}

// Regression test: hyper omits the body of a response to HEAD only over HTTP/1.1, so over HTTP/2 curl reported a broken
// stream.
#[tokio::test]
async fn the_response_to_head_has_no_body_over_http2() {
    let fixture = start(LOG).await;
    let stream = TokioIo::new(fixture.connect("admin", ALLOWED_GROUP).await);
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, connection) = handshake.await.unwrap();
    spawn("client", TaskKind::Connection, async move {
        drop(connection.await)
    });
    let request = http::Request::head("https://node/what").body(Empty::<bytes::Bytes>::new());
    let response = sender.send_request(request.unwrap()).await.unwrap();
    assert_eq!(response.status(), 404);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "");
    fixture.shutdown.trigger();
}
