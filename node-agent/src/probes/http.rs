//! One HTTP GET for a probe or hook. Certificates are not verified: a probe checks health, not identity. Only redirects
//! to the same host are followed.

use bytes::Bytes;
use corten_base::tasks::{self, TaskKind};
use corten_base::tls::{LenientClose, unverified_client_config};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::rt::Executor;
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::KUBERNETES_VERSION;
use super::executor::ScopedExecutor;

/// The number of requests in one HTTP probe that follows redirects.
///
/// Beyond this limit, the probe fails.
///
/// Upstream has the same limit (`pkg/probe/http/http.go`).
const REDIRECTS_MAX: usize = 10;

/// The URL and headers of a GET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) https: bool,
    /// Whether the request uses HTTP/2 without TLS and without negotiation. Never set together with `https`.
    pub(super) h2c: bool,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) path: String,
    pub(super) headers: Vec<(String, String)>,
    /// The product name in the default `User-Agent` header, such as `kube-probe`.
    pub(super) agent: &'static str,
}

/// The response to an HTTP probe or hook. The body is read only for a redirect, because the warning about a redirect
/// that is not followed includes the body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HttpResponse {
    pub(super) status: u16,
    pub(super) location: Option<String>,
    pub(super) body: String,
}

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

impl Request {
    pub(super) fn authority(&self) -> String {
        super::authority(&self.host, self.port)
    }

    /// The request's URL, for error messages.
    pub(super) fn url(&self) -> String {
        let scheme = if self.https { "https" } else { "http" };
        format!("{scheme}://{}{}", self.authority(), self.path)
    }

    /// The request that follows a redirect of this request to `location`. `None` if the location is not a valid HTTP or
    /// HTTPS URL.
    fn redirected(&self, location: &str) -> Option<Self> {
        let scheme = if self.https { "https" } else { "http" };
        let absolute = if location.starts_with("//") {
            format!("{scheme}:{location}")
        } else if location.contains("://") {
            location.to_owned()
        } else if location.starts_with('/') {
            format!("{scheme}://{}{location}", self.authority())
        } else {
            let directory = self.path.split(['?', '#']).next().unwrap_or("/");
            let directory = directory
                .rsplit_once('/')
                .map_or("", |(directory, _)| directory);
            format!("{scheme}://{}{directory}/{location}", self.authority())
        };
        let uri: http::Uri = absolute.split('#').next()?.parse().ok()?;
        let https = match uri.scheme_str()? {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        Some(Self {
            https,
            h2c: self.h2c && !https,
            host: uri.host()?.trim_matches(['[', ']']).to_owned(),
            port: uri.port_u16().unwrap_or(if https { 443 } else { 80 }),
            path: path.to_owned(),
            headers: self.headers.clone(),
            agent: self.agent,
        })
    }

    /// A copy of this request that uses plain HTTP, and so omits the `Authorization` header.
    fn in_plain_text(&self) -> Self {
        let mut plain = self.clone();
        plain.https = false;
        plain
            .headers
            .retain(|(name, _)| !name.eq_ignore_ascii_case("authorization"));
        plain
    }
}

/// Follows same-host redirects and returns the final response.
pub(super) async fn get(request: &Request) -> Result<HttpResponse, Failure> {
    let mut current = request.clone();
    for _ in 0..REDIRECTS_MAX {
        let response = fetch(&current).await?;
        let next = response
            .location
            .as_deref()
            .and_then(|location| current.redirected(location));
        match next.filter(|next| next.host == request.host) {
            Some(next) => current = next,
            None => return Ok(response),
        }
    }
    Err(format!("stopped after {REDIRECTS_MAX} redirects").into())
}

/// Sends a hook request and ignores the response. Falls back to plain HTTP if the server does not speak TLS, and then
/// returns true.
pub(super) async fn send_hook(request: &Request) -> Result<bool, Failure> {
    match get(request).await {
        Ok(_) => Ok(false),
        Err(error) if request.https && is_not_tls(&error) => {
            let sent = get(&request.in_plain_text()).await;
            sent.map(|_| true).map_err(|_| error)
        }
        Err(error) => Err(error),
    }
}

/// Whether `error` means that the server answered the TLS handshake with data that is not TLS, as a plain HTTP server
/// does.
fn is_not_tls(error: &Failure) -> bool {
    let cause = error
        .downcast_ref::<std::io::Error>()
        .and_then(std::io::Error::get_ref)
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(
        cause,
        Some(rustls::Error::InvalidMessage(
            rustls::InvalidMessage::InvalidContentType
        ))
    )
}

async fn fetch(request: &Request) -> Result<HttpResponse, Failure> {
    let tcp = TcpStream::connect((request.host.as_str(), request.port)).await?;
    if request.h2c {
        return Box::pin(exchange_h2c(tcp, request)).await;
    }
    if !request.https {
        return exchange(tcp, request).await;
    }
    let name = ServerName::try_from(request.host.clone())?;
    let tls = tokio_rustls::TlsConnector::from(unverified_client_config()?)
        .connect(name, tcp)
        .await?;
    exchange(LenientClose(tls), request).await
}

/// The HTTP request target for `path`. Characters that are not allowed in a URI are percent-encoded.
fn target(path: &str) -> String {
    const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
    format!(
        "/{}",
        utf8_percent_encode(path.trim_start_matches('/'), ENCODED)
    )
}

async fn exchange<S>(stream: S, request: &Request) -> Result<HttpResponse, Failure>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The connection's task is aborted on drop, because a timeout drops this future and the socket must then close.
    let _driver = AbortOnDropHandle::new(tasks::spawn(
        "probe-http",
        TaskKind::Connection,
        async move {
            let _ = connection.await;
        },
    ));
    let sent = sender.send_request(message(request)?);
    read(sent.await?).await
}

async fn exchange_h2c(stream: TcpStream, request: &Request) -> Result<HttpResponse, Failure> {
    stream.set_nodelay(true)?;
    let (executor, _guard) = ScopedExecutor::with_guard();
    let handshake = http2::handshake::<_, _, Empty<Bytes>>(executor.clone(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await?;
    executor.execute(async move {
        let _ = connection.await;
    });
    let sent = sender.send_request(message(request)?);
    read(sent.await?).await
}

/// The HTTP message for `request`, with a default for each usual header that the request does not set.
fn message(request: &Request) -> Result<http::Request<Empty<Bytes>>, http::Error> {
    let header = |name: &str| {
        let mut headers = request.headers.iter();
        let found = headers.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.clone())
    };
    let host = header("host").unwrap_or_else(|| request.authority());
    let path = target(&request.path);
    // HTTP/2 has no `Host` header, and sends the authority of the URI in its place.
    let mut builder = if request.h2c {
        let uri = http::Uri::builder().scheme("http").authority(host);
        http::Request::get(uri.path_and_query(path).build()?)
    } else {
        http::Request::get(path).header("host", host)
    };
    if header("user-agent").is_none() {
        builder = builder.header(
            "user-agent",
            format!("{}/{KUBERNETES_VERSION}", request.agent),
        );
    }
    if header("accept").is_none() {
        builder = builder.header("accept", "*/*");
    }
    for (name, value) in &request.headers {
        if !name.eq_ignore_ascii_case("host") {
            builder = builder.header(name.as_str(), value.as_str());
        }
    }
    builder.body(Empty::new())
}

async fn read(response: http::Response<Incoming>) -> Result<HttpResponse, Failure> {
    let status = response.status().as_u16();
    if !matches!(status, 301 | 302 | 303 | 307 | 308) {
        return Ok(HttpResponse {
            status,
            ..HttpResponse::default()
        });
    }
    let location = response.headers().get("location");
    let location = location.and_then(|value| Some(value.to_str().ok()?.to_owned()));
    let mut body = response.into_body();
    let mut text = Vec::new();
    while text.len() < super::OUTPUT_MAX {
        match body.frame().await {
            Some(Ok(frame)) => text.extend(frame.data_ref().into_iter().flatten()),
            _ => break,
        }
    }
    text.truncate(super::OUTPUT_MAX);
    Ok(HttpResponse {
        status,
        location,
        body: String::from_utf8_lossy(&text).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_encoded_once() {
        assert_eq!(target("a b/c?d=e"), "/a%20b/c?d=e");
        assert_eq!(target("/a%20b"), "/a%20b");
    }

    #[test]
    fn where_redirects_lead() {
        let from = Request {
            https: false,
            h2c: false,
            host: "10.0.0.1".to_owned(),
            port: 8080,
            path: "/a/b?x=1".to_owned(),
            headers: vec![("k".to_owned(), "v".to_owned())],
            agent: "test",
        };
        for (location, wanted) in [
            ("/here?y", Some("http://10.0.0.1:8080/here?y")),
            ("c", Some("http://10.0.0.1:8080/a/c")),
            ("https://10.0.0.1/s#part", Some("https://10.0.0.1:443/s")),
            ("//other/x", Some("http://other:80/x")),
            ("http://[fd00::1]:81/", Some("http://[fd00::1]:81/")),
            ("ftp://10.0.0.1/", None),
            ("http://", None),
        ] {
            let to = from.redirected(location);
            assert_eq!(
                to.as_ref().map(Request::url).as_deref(),
                wanted,
                "{location}"
            );
            assert!(to.is_none_or(|to| to.headers == from.headers));
        }
    }

    #[tokio::test]
    async fn a_hook_falls_back_to_plain_http_without_credentials() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let server = server.expect("a port");
        let port = server.local_addr().expect("an address").port();
        let header = |name: &str| (name.to_owned(), "x".to_owned());
        let request = Request {
            https: true,
            h2c: false,
            host: "127.0.0.1".to_owned(),
            port,
            path: "/hook".to_owned(),
            headers: vec![header("Authorization"), header("Kept")],
            agent: "kube-lifecycle",
        };
        let serve = async {
            let mut received = vec![0; 4096];
            for _ in 0..2 {
                let (mut client, _) = server.accept().await.expect("a client");
                received.resize(4096, 0);
                let length = client.read(&mut received).await.expect("a request");
                received.truncate(length);
                let response = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n";
                client.write_all(response).await.expect("an answer");
            }
            String::from_utf8_lossy(&received).to_lowercase()
        };
        let (received, sent) = tokio::join!(serve, send_hook(&request));
        assert!(sent.expect("sent"));
        assert!(received.starts_with("get /hook http/1.1"), "{received}");
        assert!(received.contains("kept: x") && received.contains("user-agent: kube-lifecycle/"));
        assert!(!received.contains("authorization"), "{received}");
    }

    #[tokio::test]
    async fn an_h2c_request_reaches_a_server_that_speaks_only_http2() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let request = Request {
            https: false,
            h2c: true,
            host: "127.0.0.1".to_owned(),
            port: listener.local_addr().expect("an address").port(),
            path: "/ready".to_owned(),
            headers: vec![("Host".to_owned(), "shop".to_owned())],
            agent: "kube-probe",
        };
        let service = hyper::service::service_fn(|seen: http::Request<Incoming>| async move {
            assert_eq!(seen.uri().to_string(), "http://shop/ready");
            assert_eq!(seen.headers()["user-agent"], "kube-probe/1.38");
            http::Response::builder()
                .status(204)
                .body(Empty::<Bytes>::new())
        });
        // The server ends only when the probe has closed its connection.
        let serve = async {
            let (client, _) = listener.accept().await.expect("a client");
            let server =
                hyper::server::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
            let _ = server.serve_connection(TokioIo::new(client), service).await;
        };
        let ((), response) = tokio::join!(Box::pin(serve), Box::pin(get(&request)));
        assert_eq!(response.expect("a response").status, 204);
    }

    #[tokio::test]
    async fn a_request_that_is_dropped_closes_its_connection() {
        use tokio::io::AsyncReadExt;
        let request = Request {
            https: false,
            h2c: false,
            host: "pod".to_owned(),
            port: 80,
            path: "/".to_owned(),
            headers: Vec::new(),
            agent: "test",
        };
        let (client, mut server) = tokio::io::duplex(1);
        tokio::select! {
            biased;
            _ = exchange(client, &request) => panic!("nobody has answered"),
            first = server.read_u8() => assert_eq!(first.expect("a byte"), b'G'),
        }
        let mut rest = Vec::new();
        server.read_to_end(&mut rest).await.expect("closed");
        assert!(rest.len() <= 1, "{rest:?}");
    }
}
