//! An HTTPS server that is both an authorization webhook and an OpenID Connect issuer, with a directory for the files
//! that name it.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::Result;
use corten_base::jwt::Keys;
use corten_base::pki::{Authority, CertRequest, Usage, signing_key_pair};
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::{ClientAuth, TlsFiles, server_config};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub(super) struct Remote {
    pub(super) url: String,
    /// The ES256 key with which this issuer's tokens are signed.
    pub(super) keys: Keys,
    /// The directory with `ca.crt`, which verifies the server, and `kubeconfig`, which names it as a webhook.
    dir: tempfile::TempDir,
}

impl Remote {
    pub(super) async fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let files = TlsFiles {
            ca: dir.path().join("ca.crt"),
            cert: dir.path().join("server.crt"),
            key: dir.path().join("server.key"),
        };
        let ca = Authority::create("remote")?;
        ca.write(dir.path(), "ca")?;
        let request = CertRequest {
            common_name: "server".to_owned(),
            ips: vec![[127, 0, 0, 1].into()],
            usage: Usage::Server,
            ..CertRequest::default()
        };
        ca.issue_to_files(&request, &files.cert, &files.key)?;
        let mut tls = Arc::unwrap_or_clone(server_config(&files, ClientAuth::None)?);
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("https://{}", listener.local_addr()?);
        let keys = Keys::new(&signing_key_pair()?.0, &[])?;
        // One document serves as the issuer's discovery document and as its key set.
        let document = json!({"issuer": url, "jwks_uri": url, "keys": keys.jwks()["keys"]});
        let serving = serve(listener, TlsAcceptor::from(Arc::new(tls)), document);
        spawn("remote", TaskKind::Background, serving);
        let kubeconfig = json!({"apiVersion": "v1", "kind": "Config", "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "b", "user": "c"}}],
            "clusters": [{"name": "b", "cluster": {"server": url, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "c", "user": {"token": "t"}}]});
        let remote = Self { url, keys, dir };
        remote.write("kubeconfig", &kubeconfig.to_string())?;
        Ok(remote)
    }

    /// The absolute path of the file `name` in this server's directory.
    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Replaces the file `name` in this server's directory in one step, and returns its absolute path.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<String> {
        corten_base::pki::write_private(&self.dir.path().join(name), text)?;
        Ok(self.path(name))
    }
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, document: Value) {
    let service = hyper::service::service_fn(move |request| respond(request, document.clone()));
    while let Ok((stream, _)) = listener.accept().await {
        let Ok(stream) = tls.accept(stream).await else {
            continue;
        };
        let connection =
            http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone());
        spawn("remote-connection", TaskKind::Connection, connection);
    }
}

async fn respond(
    request: Request<Incoming>,
    document: Value,
) -> Result<Response<String>, Infallible> {
    let body = request.into_body().collect().await.unwrap_or_default();
    let answer =
        serde_json::from_slice(&body.to_bytes()).map_or(document, |review| answer(&review));
    let response = Response::builder().header("content-type", "application/json");
    Ok(response.body(answer.to_string()).unwrap_or_default())
}

/// Answers a SubjectAccessReview as the name of the requested object says. The reason repeats the review, so that
/// the comparison also covers what the API servers have sent.
fn answer(review: &Value) -> Value {
    let spec = &review["spec"];
    let asked = &spec["resourceAttributes"];
    let name = asked["name"].as_str().unwrap_or_default();
    if name == "fail" {
        return json!([]);
    }
    let mut seen = json!([review["apiVersion"], spec]);
    seen.sort_all_objects();
    json!({"apiVersion": review["apiVersion"], "kind": "SubjectAccessReview", "status": {
        "allowed": matches!(name, "allow" | "both"),
        "denied": matches!(name, "deny" | "both"),
        "reason": seen.to_string(),
    }})
}
