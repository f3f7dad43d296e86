//! A small HTTPS server that plays a webhook or an identity provider, and remembers what it was sent.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Arc, mpsc};

use corten_base::pki::{Authority, CertRequest, Usage};
use corten_base::tls::{self, ClientAuth, TlsFiles};
use serde_json::{Value, json};

use crate::harness::Sandbox;

/// A running server. Its threads end with the test's process.
pub(super) struct Peer {
    pub(super) url: String,
    /// The PEM of the CA that has signed the server's certificate.
    pub(super) ca: String,
    /// The JSON body of each request. It is sent before the request is answered.
    pub(super) bodies: mpsc::Receiver<Value>,
}

impl Peer {
    /// Starts a server whose response is the result of `answer` for the request's URL and body. `sandbox` gets the files
    /// `peer-ca.crt` and `peer.kubeconfig`, with which an API server reaches it.
    pub(super) fn start(
        sandbox: &Sandbox,
        answer: impl Fn(&str, &Value) -> Value + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let authority = Authority::create("peer-ca").unwrap();
        let config = tls_config(sandbox, &authority);
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "a", "cluster": {"server": url, "certificate-authority": "peer-ca.crt"}}],
            "users": [{"name": "a", "user": {}}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "current-context": "a",
        });
        sandbox.write("peer.kubeconfig", &kubeconfig.to_string());
        let (sender, bodies) = mpsc::channel();
        let base = url.clone();
        let handle = Arc::new(move |path: &str, body: Value| {
            let response = answer(&format!("{base}{path}"), &body);
            drop(sender.send(body));
            response
        });
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let connection = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
                let handle = Arc::clone(&handle);
                std::thread::spawn(move || {
                    serve(rustls::StreamOwned::new(connection, stream), &*handle)
                });
            }
        });
        Self {
            url,
            ca: authority.cert_pem().to_owned(),
            bodies,
        }
    }
}

fn tls_config(sandbox: &Sandbox, authority: &Authority) -> Arc<rustls::ServerConfig> {
    let request = CertRequest {
        common_name: "peer".to_owned(),
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        usage: Usage::Server,
        ..CertRequest::default()
    };
    let issued = authority.issue(&request).unwrap();
    let files = TlsFiles {
        ca: sandbox.write("peer-ca.crt", authority.cert_pem()),
        cert: sandbox.write("peer.crt", &issued.cert_pem),
        key: sandbox.write("peer.key", &issued.key_pem),
    };
    let mut config = Arc::unwrap_or_clone(tls::server_config(&files, ClientAuth::None).unwrap());
    // Without ALPN, clients speak HTTP/1.1.
    config.alpn_protocols.clear();
    Arc::new(config)
}

/// Answers the requests on one connection, until the client closes it.
fn serve(stream: impl Read + Write, handle: &impl Fn(&str, Value) -> Value) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let lines = (&mut stream).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else {
            return Ok(());
        };
        let length = head.iter().find_map(|line| {
            let line = line.to_ascii_lowercase();
            line.strip_prefix("content-length: ")?.parse().ok()
        });
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body)?;
        let response = handle(path, serde_json::from_slice(&body).unwrap_or_default()).to_string();
        let length = response.len();
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
        );
        stream.get_mut().write_all((head + &response).as_bytes())?;
        stream.get_mut().flush()?;
    }
}
