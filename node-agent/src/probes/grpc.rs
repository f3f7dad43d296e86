//! gRPC probes: one `grpc.health.v1.Health/Check` call on a new connection. The caller applies the timeout.
//! With TLS, the certificate is not verified: a probe checks health, not identity.

use std::error::Error;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use corten_base::tls::unverified_client_config;
use corten_proto::grpc::health::HealthCheckRequest;
use corten_proto::grpc::health::health_check_response::ServingStatus;
use corten_proto::grpc::health::health_client::HealthClient;
use futures::FutureExt;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Uri};

use super::executor::ScopedExecutor;
use super::{KUBERNETES_VERSION, authority};

const UNIMPLEMENTED: &str =
    "error: this server does not implement the grpc health protocol (grpc.health.v1.Health)";

/// Whether the connection of a gRPC probe is encrypted.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    Plaintext,
    Tls,
}

/// Succeeds if `service` reports `SERVING`. The error is the message for the pod's event.
pub(super) async fn health(host: &str, port: u16, service: &str, mode: Mode) -> Result<(), String> {
    let (executor, _guard) = ScopedExecutor::with_guard();
    let unavailable = |cause: &str| {
        let address = authority(host, port);
        format!("error: failed to connect service at \"{address}\": {cause}")
    };
    let channel = Box::pin(connect(host, port, mode, executor))
        .await
        .map_err(|error| unavailable(&root_cause(&error)))?;
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    let mut client = HealthClient::new(channel);
    // tonic panics at some malformed responses. The panic is caught, because otherwise this probe would never run
    // again.
    let response = AssertUnwindSafe(client.check(request)).catch_unwind().await;
    let response = response.map_err(|_| "error: malformed response")?;
    match response.map(|response| response.into_inner().status) {
        Ok(status) if status == i32::from(ServingStatus::Serving) => Ok(()),
        Ok(status) => Err(format!(
            "service unhealthy (responded with status {status})"
        )),
        Err(error) if error.code() == Code::Unavailable => Err(unavailable(error.message())),
        Err(error) if error.code() == Code::Unimplemented => Err(UNIMPLEMENTED.to_owned()),
        Err(error) => {
            let code = i32::from(error.code());
            let message = error.message();
            Err(format!("rpc error: code = {code} desc = {message}"))
        }
    }
}

async fn connect(
    host: &str,
    port: u16,
    mode: Mode,
    executor: ScopedExecutor,
) -> Result<Channel, tonic::transport::Error> {
    let address = authority(host, port);
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .user_agent(format!("kube-probe/{KUBERNETES_VERSION}"))?
        .executor(executor);
    match mode {
        Mode::Plaintext => endpoint.connect().await,
        Mode::Tls => {
            // For an endpoint with the scheme `https`, tonic would do a handshake of its own. So only the requests have
            // that scheme.
            let origin = Endpoint::from_shared(format!("https://{address}"))?
                .uri()
                .clone();
            let host = host.to_owned();
            let connector =
                tower::service_fn(move |_: Uri| Box::pin(connect_tls(host.clone(), port)));
            endpoint
                .origin(origin)
                .connect_with_connector(connector)
                .await
        }
    }
}

async fn connect_tls(host: String, port: u16) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let mut config = Arc::unwrap_or_clone(unverified_client_config().map_err(io::Error::other)?);
    // A gRPC server may refuse a client that does not offer HTTP/2 in the handshake.
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tcp = TcpStream::connect((host.as_str(), port)).await?;
    tcp.set_nodelay(true)?;
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let tls = TlsConnector::from(Arc::new(config)).connect(name, tcp);
    Ok(TokioIo::new(tls.await?))
}

/// The message of the innermost source of `error`. tonic's own message is only "transport error", and the operating
/// system's error is at the end of the chain.
fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use corten_base::tasks::{TaskKind, spawn};
    use corten_proto::grpc::health::HealthCheckResponse;
    use corten_proto::grpc::health::health_server::{Health, HealthServer};
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::{Identity, Server, ServerTlsConfig};
    use tonic::{Request, Response, Status};

    use super::*;

    /// A gRPC health server for tests, which chooses its response by the requested service name.
    struct Workload;

    #[tonic::async_trait]
    impl Health for Workload {
        type WatchStream = tokio_stream::Empty<Result<HealthCheckResponse, Status>>;

        async fn check(
            &self,
            request: Request<HealthCheckRequest>,
        ) -> Result<Response<HealthCheckResponse>, Status> {
            let status = match request.get_ref().service.as_str() {
                "" => ServingStatus::Serving.into(),
                "down" => ServingStatus::NotServing.into(),
                "old" => return Err(Status::unimplemented("")),
                _ => return Err(Status::not_found("no such service")),
            };
            Ok(Response::new(HealthCheckResponse { status }))
        }

        async fn watch(
            &self,
            _: Request<HealthCheckRequest>,
        ) -> Result<Response<Self::WatchStream>, Status> {
            Ok(Response::new(tokio_stream::empty()))
        }
    }

    #[tokio::test]
    async fn only_a_serving_service_passes_the_probe() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = Server::builder()
            .add_service(HealthServer::new(Workload))
            .serve_with_incoming(TcpListenerStream::new(listener));
        spawn("workload", TaskKind::Background, server);
        assert_eq!(health("127.0.0.1", port, "", Mode::Plaintext).await, Ok(()));
        for (service, message) in [
            ("down", "service unhealthy (responded with status 2)"),
            ("old", UNIMPLEMENTED),
            ("other", "rpc error: code = 5 desc = no such service"),
        ] {
            let error = health("127.0.0.1", port, service, Mode::Plaintext)
                .await
                .unwrap_err();
            assert_eq!(error, message);
        }
    }

    #[tokio::test]
    async fn a_probe_with_tls_accepts_any_certificate() {
        corten_base::tls::install_provider();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = rcgen::CertificateParams::new(["elsewhere".to_owned()]).unwrap();
        let identity =
            Identity::from_pem(params.self_signed(&key).unwrap().pem(), key.serialize_pem());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = Server::builder()
            .tls_config(ServerTlsConfig::new().identity(identity))
            .unwrap()
            .add_service(HealthServer::new(Workload))
            .serve_with_incoming(TcpListenerStream::new(listener));
        spawn("workload", TaskKind::Background, server);
        assert_eq!(health("127.0.0.1", port, "", Mode::Tls).await, Ok(()));
        assert!(
            health("127.0.0.1", port, "", Mode::Plaintext)
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn a_refused_probe_names_the_address() {
        let error = health("127.0.0.1", 1, "", Mode::Plaintext)
            .await
            .unwrap_err();
        let start = "error: failed to connect service at \"127.0.0.1:1\": ";
        assert!(error.starts_with(start), "{error}");
    }

    #[tokio::test]
    async fn a_probe_that_is_dropped_closes_its_connection() {
        use tokio::io::AsyncReadExt;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let accept = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream
        };
        let mut stream = tokio::select! {
            biased;
            _ = health("127.0.0.1", port, "", Mode::Plaintext) => panic!("nobody has answered"),
            stream = accept => stream,
        };
        stream.read_to_end(&mut Vec::new()).await.unwrap();
    }
}
