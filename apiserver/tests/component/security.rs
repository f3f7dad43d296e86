//! Identity providers, authorizers, the admission file, audit and encryption, against peers on real sockets.

mod admission_file;
mod audit;
mod authorization;
mod encryption;
mod files;
mod identity;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use corten_apiserver::http::request::{empty, full};
use corten_base::pki::{Authority, CertRequest, Usage};
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{ClientAuth, TlsFiles, server_config};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::harness::Api;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// An HTTPS server that answers with JSON, and keeps the bodies of its requests.
pub(crate) struct Remote {
    pub(crate) url: String,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) requests: Arc<Mutex<Vec<Value>>>,
}

impl Remote {
    /// Starts an HTTPS server whose JSON responses are computed by `answer`, from the server's URL and the request's
    /// body.
    pub(crate) async fn start(
        clients: ClientAuth,
        answer: impl Fn(&str, &Value) -> Value + Send + Sync + 'static,
    ) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = Authority::create("remote-ca").expect("a CA");
        ca.write(dir.path(), "ca").expect("written");
        let file = |name: &str| dir.path().join(name);
        for (name, usage) in [("server", Usage::Server), ("client", Usage::Client)] {
            let request = CertRequest {
                common_name: name.to_owned(),
                ips: vec![[127, 0, 0, 1].into()],
                usage,
                ..CertRequest::default()
            };
            ca.issue_to_files(
                &request,
                &file(&format!("{name}.crt")),
                &file(&format!("{name}.key")),
            )
            .expect("issued");
        }
        let files = TlsFiles {
            ca: file("ca.crt"),
            cert: file("server.crt"),
            key: file("server.key"),
        };
        let tls = tokio_rustls::TlsAcceptor::from(server_config(&files, clients).expect("TLS"));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("bound"));
        let requests = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::new((url.clone(), Arc::clone(&requests), answer));
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
            let shared = Arc::clone(&shared);
            async move {
                let (url, requests, answer) = &*shared;
                let body = json_of(request.into_body()).await;
                let response = http::Response::new(answer(url, &body).to_string());
                requests.lock().push(body);
                Ok::<_, Infallible>(response)
            }
        });
        spawn("remote", TaskKind::Background, async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = tls.accept(stream).await else {
                    continue;
                };
                let connection = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service.clone());
                spawn("remote-connection", TaskKind::Connection, connection);
            }
        });
        Self { url, dir, requests }
    }

    fn write(&self, name: &str, content: &Value) -> Option<PathBuf> {
        let path = self.dir.path().join(name);
        corten_base::pki::write_private(&path, &content.to_string()).expect("written");
        Some(path)
    }

    /// Parses a sample file from `tests/data`, with the path of this server's kubeconfig in place of `$KUBECONFIG`.
    fn sample(&self, text: &str) -> Value {
        let kubeconfig = self.kubeconfig().expect("a path");
        let text = text.replace("$KUBECONFIG", &kubeconfig.to_string_lossy());
        serde_json::from_str(&text).expect("JSON")
    }

    fn kubeconfig(&self) -> Option<PathBuf> {
        let config = json!({"current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "b", "user": "c"}}],
            "clusters": [{"name": "b", "cluster": {"server": self.url, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "c", "user": {"client-certificate": "client.crt", "client-key": "client.key"}}]});
        self.write("kubeconfig", &config)
    }
}

async fn json_of(body: Incoming) -> Value {
    serde_json::from_slice(&body.collect().await.expect("a body").to_bytes()).unwrap_or_default()
}

/// Asks the API server which user a bearer token belongs to, as `kubectl auth whoami` does. `None` if the answer is
/// 401.
async fn whoami(api: &Api, token: &str) -> Option<Value> {
    let request =
        http::Request::post("https://127.0.0.1/apis/authentication.k8s.io/v1/selfsubjectreviews")
            .header("authorization", format!("Bearer {token}"));
    let mut sender = api.h2_of(api.tls_without_certificate().await).await;
    let response = sender
        .send_request(request.body(full("{}")).expect("a request"))
        .await
        .expect("an answer");
    if response.status() == 401 {
        return None;
    }
    assert_eq!(response.status(), 201);
    Some(json_of(response.into_body()).await["status"]["userInfo"].take())
}

async fn anonymous_get(api: &Api, path: &str) -> u16 {
    let request = http::Request::get(format!("https://127.0.0.1{path}")).body(empty());
    let mut sender = api.h2_of(api.tls_without_certificate().await).await;
    sender
        .send_request(request.expect("a request"))
        .await
        .expect("an answer")
        .status()
        .as_u16()
}

/// Creates a Secret with the password `hunter2`, which is `aHVudGVyMg` in base64.
async fn create_secret(api: &Api, name: &str) {
    let secret = json!({"metadata": {"name": name}, "stringData": {"password": "hunter2"}});
    let reply = api.rest("admin", "POST", SECRETS, Some(&secret)).await;
    assert_eq!(reply.code, 201, "{}", reply.json());
}
