//! Tests of the ingress from API objects to HTTP responses, with real routes, a real server and backends on loopback,
//! but without the API server.

mod access;
mod budgets;
mod changes;
mod connections;
mod external_names;
mod gateways;
mod ingresses;
mod nginx;
mod peers;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::Object;
use corten_client::cache::{Cache, CacheOptions};
use corten_ingress::Server;
use corten_ingress::control;
use corten_ingress_config::model::Config;
use corten_proxy_core::ingress::index::Index;
use corten_proxy_core::ingress::inputs::{Content, Inputs};
use corten_proxy_core::ingress::routes::backends::PodNetwork;
use corten_proxy_core::ingress::routes::{Need, Routes};
use corten_proxy_core::ingress::sources::Sources;
use corten_proxy_core::services::slices::ByPort;
use corten_proxy_core::services::slices::{BY_SERVICE, service_of};
use http::{HeaderMap, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::secrets;

/// An ingress server for tests, with the Services `a`, `b` and `c` as backends. Ephemeral ports stand in for its ports
/// 80 and 443.
struct Fixture {
    server: Server,
    sockets: [TcpListener; 2],
    objects: Vec<Value>,
    inputs: Inputs,
    log: tempfile::NamedTempFile,
    /// The endpoints of each Service, with their conditions.
    services: BTreeMap<&'static str, Vec<(SocketAddr, Value)>>,
    is_denied: bool,
    sent: Option<Config>,
}

impl Fixture {
    fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        let mut fixture = Self {
            server: Server::start(1000),
            sockets: [bind(), bind()],
            objects: Vec::new(),
            inputs: Inputs::default(),
            log: tempfile::NamedTempFile::new().unwrap(),
            services: ["a", "b", "c"]
                .map(|name| (name, vec![(backend(name), json!({}))]))
                .into(),
            is_denied: false,
            sent: None,
        };
        objects.into_iter().for_each(|object| fixture.add(object));
        fixture.apply();
        fixture
    }

    fn add(&mut self, object: Value) {
        self.objects.push(object);
    }

    /// Replaces the ingress's settings with the ConfigMap `data`, and returns the messages about invalid entries.
    fn configure(&mut self, data: Value) -> Vec<String> {
        let (settings, errors) = corten_proxy_core::ingress::settings::parse(Some(&typed(
            json!({"metadata": {}, "data": data}),
        )));
        self.inputs.settings = Arc::new(settings);
        self.apply();
        errors
    }

    /// Gives the Secret a new certificate, and returns that in DER.
    fn issue(&mut self, secret: &str, names: &[&str]) -> Vec<u8> {
        let made = rcgen::generate_simple_self_signed(Vec::from_iter(
            names.iter().map(ToString::to_string),
        ))
        .unwrap();
        let parsed = secrets::parse(
            made.cert.pem().as_bytes(),
            made.signing_key.serialize_pem().as_bytes(),
        );
        self.inputs
            .certificates
            .insert(format!("default/{secret}"), Arc::new(parsed.unwrap()));
        self.apply();
        made.cert.der().to_vec()
    }

    fn apply(&mut self) -> Routes {
        let sources = sources(&self.objects);
        let mut routes = Routes::default();
        routes.update(routes.all_objects(&sources), Some(&sources), &self.inputs);
        let loopback = "127.0.0.0/24".parse().unwrap();
        let mut all = Index::default();
        all.set(&String::new(), [loopback]);
        let network = PodNetwork {
            own: &[loopback],
            all: &all,
            admits: &|_, _| !self.is_denied,
        };
        let service =
            typed(json!({"metadata": {}, "spec": {"ports": [{"name": "web", "port": 80}]}}));
        let slice = |(address, conditions): &(SocketAddr, Value)| {
            typed(json!({
                "metadata": {}, "addressType": "IPv4", "ports": [{"name": "web", "port": address.port()}],
                "endpoints": [{"addresses": [address.ip()], "conditions": conditions}],
            }))
        };
        let backends = routes.services.iter().filter_map(|(key, used)| {
            let slices: Vec<EndpointSlice> = self
                .services
                .get(used.name.name.as_str())?
                .iter()
                .map(slice)
                .collect();
            let backend = used.resolve(&service, &ByPort::new(slices.iter()), &network)?;
            Some((key.clone(), Arc::new(backend)))
        });
        let config = Config {
            settings: Arc::clone(&self.inputs.settings),
            hosts: routes.hosts.clone(),
            backends: backends.collect(),
            certificates: self.inputs.certificates.clone(),
            users: self.inputs.users.clone(),
            ..Config::default()
        };
        let request = control::Request {
            ports: [(80, false), (443, true)].into(),
            update: config.since(self.sent.as_ref()),
        };
        let sockets = self
            .sockets
            .iter()
            .map(|socket| socket.try_clone().unwrap().into())
            .chain([self.log.as_file().try_clone().unwrap().into()])
            .collect();
        self.server.apply(typed(json!(request)), sockets).unwrap();
        self.sent = Some(config);
        routes
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.sockets[0].local_addr().unwrap())
            .await
            .unwrap()
    }

    async fn connect_tls(&self, name: &'static str) -> TlsStream<TcpStream> {
        handshake(self.sockets[1].local_addr().unwrap(), name).await
    }

    /// Sends raw bytes and reads until the server closes.
    async fn raw(&self, request: &str) -> String {
        exchange(self.connect().await, request).await
    }

    /// Sends one request for each line of `cases` and checks its outcome. A line has the form `METHOD host target
    /// [name:value] -> outcome`.
    async fn check(&self, cases: &str) {
        for case in cases.trim().lines().map(str::trim) {
            let (request, expected) = case.split_once(" -> ").unwrap();
            let words: Vec<&str> = request.split(' ').collect();
            let headers: String = words[3..]
                .iter()
                .flat_map(|header| [header, "\r\n"])
                .collect();
            let request = format!(
                "{} {} HTTP/1.1\r\nHost: {}\r\n{headers}Connection: close\r\n\r\n",
                words[0], words[2], words[1]
            );
            assert_eq!(outcome(&self.raw(&request).await), expected, "{case}");
        }
    }
}

/// Caches with these objects, in which all Ingresses have the built-in class.
fn sources(objects: &[Value]) -> Sources {
    fn cache<K: Object + serde::de::DeserializeOwned>(objects: &[Value], kind: &str) -> Cache<K> {
        Cache::fixed(
            objects
                .iter()
                .filter(|it| it["kind"] == kind)
                .cloned()
                .map(typed),
            CacheOptions::all(),
        )
    }
    let mut all = objects.to_vec();
    for ingress in all.iter_mut().filter(|it| it["kind"] == "Ingress") {
        ingress["spec"]["ingressClassName"] = json!("corten");
    }
    all.push(object(
        "IngressClass",
        "/corten",
        json!({"controller": "corten.dev/ingress"}),
    ));
    Sources {
        nodes: cache(&all, "Node"),
        namespaces: cache(&all, "Namespace"),
        classes: cache(&all, "IngressClass"),
        ingresses: cache(&all, "Ingress"),
        gateway_classes: cache(&all, "GatewayClass"),
        gateways: cache(&all, "Gateway"),
        http_routes: cache(&all, "HTTPRoute"),
        grpc_routes: cache(&all, "GRPCRoute"),
        tls_routes: cache(&all, "TLSRoute"),
        tls_policies: cache(&all, "BackendTLSPolicy"),
        settings: cache(&all, "ConfigMap"),
        grants: cache(&all, "ReferenceGrant"),
        services: cache(&all, "Service"),
        slices: cache(&all, "EndpointSlice").with_index(BY_SERVICE, service_of),
    }
}

/// Summarizes an HTTP response for comparison: the test backend that served it and the request target that the backend
/// saw, or else the status and any `Location`.
fn outcome(response: &str) -> String {
    let header = |name| response.lines().find_map(|line| line.strip_prefix(name));
    let status = || {
        format!(
            "{}{}",
            &response[9..12],
            header("location:").unwrap_or_default()
        )
    };
    header("seen: ").map_or_else(status, str::to_owned)
}

async fn handshake(address: SocketAddr, name: &'static str) -> TlsStream<TcpStream> {
    let connector = TlsConnector::from(corten_base::tls::unverified_client_config().unwrap());
    connector
        .connect(
            name.try_into().unwrap(),
            TcpStream::connect(address).await.unwrap(),
        )
        .await
        .unwrap()
}

fn presented(stream: &TlsStream<TcpStream>) -> Vec<u8> {
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    // A read error is ignored, because the server may reset the connection after the response.
    drop(soon(stream.read_to_end(&mut response)).await);
    String::from_utf8(response).unwrap()
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future)
        .await
        .unwrap()
}

fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn bind() -> TcpListener {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

fn service(name: &str) -> Value {
    json!({"service": {"name": name, "port": {"name": "web"}}})
}

/// An Ingress with `rules` of the form `host path type service`. The host `-` means a rule without a host.
fn ingress(name: &str, rules: &[&str], annotations: &[(&str, &str)]) -> Value {
    let rules = rules.iter().map(|rule| {
        let words: Vec<&str> = rule.split(' ').collect();
        let path = json!({"path": words[1], "pathType": words[2], "backend": service(words[3])});
        json!({"host": (words[0] != "-").then_some(words[0]), "http": {"paths": [path]}})
    });
    let annotations: Value = annotations
        .iter()
        .map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value))
        .collect();
    let mut ingress = object("Ingress", name, json!({"rules": rules.collect::<Value>()}));
    ingress["metadata"]["annotations"] = annotations;
    ingress
}

/// An API object of `kind` with this `spec`. `name` may have the form `namespace/name`, and is otherwise in `default`.
fn object(kind: &str, name: &str, spec: Value) -> Value {
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    json!({"kind": kind, "spec": spec, "metadata": {"namespace": namespace, "name": name, "creationTimestamp": "2020-01-02T00:00:00Z"}})
}

fn backend(name: &'static str) -> SocketAddr {
    let socket = tokio::net::TcpListener::from_std(bind()).unwrap();
    let address = socket.local_addr().unwrap();
    spawn("backend", TaskKind::Background, async move {
        while let Ok((stream, _)) = socket.accept().await {
            spawn("backend", TaskKind::Connection, async move {
                let service = hyper::service::service_fn(|request| echo(name, request));
                let http = auto::Builder::new(TokioExecutor::new());
                drop(
                    http.serve_connection_with_upgrades(TokioIo::new(stream), service)
                        .await,
                );
            });
        }
    });
    address
}

/// Responds with the request's headers and body, and with a trailer. After an upgrade, it echoes bytes.
async fn echo(
    name: &'static str,
    mut request: Request<Incoming>,
) -> hyper::Result<Response<BoxBody<Bytes, Infallible>>> {
    let mut response = Response::builder().header("seen", format!("{name} {}", request.uri()));
    // On `/verify` the test backend acts as an authentication service, and answers with the status in the request's
    // `verdict` header.
    if request.uri().path() == "/verify" {
        let status = request
            .headers()
            .get("verdict")
            .map_or("401", |it| it.to_str().unwrap());
        response = response
            .status(status)
            .header("x-user", "ann")
            .header("set-cookie", "s=1")
            .header("www-authenticate", "Bearer");
        response = response.header(
            "x-asked",
            format!(
                "{} {:?}",
                request.method(),
                request.headers().get("x-original-url")
            ),
        );
    }
    if let Some(protocol) = request.headers().get("upgrade").cloned() {
        let upgrade = hyper::upgrade::on(&mut request);
        spawn("echo", TaskKind::Connection, async move {
            let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
            tokio::io::copy(&mut reader, &mut writer).await
        });
        return Ok(response
            .status(101)
            .header("upgrade", protocol)
            .body(BoxBody::default())
            .unwrap());
    }
    let (head, body) = request.into_parts();
    let mut lines: Vec<_> = head
        .headers
        .iter()
        .map(|(name, value)| format!("{name}={}\n", value.to_str().unwrap()))
        .collect();
    lines.sort();
    let text = [lines.concat().as_bytes(), &body.collect().await?.to_bytes()].concat();
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    Ok(response
        .body(
            Full::from(text)
                .with_trailers(std::future::ready(Some(Ok(trailers))))
                .boxed(),
        )
        .unwrap())
}
