//! Executes probes and lifecycle hooks: exec, HTTP, TCP, gRPC and sleep. The pod state machine interprets the results.

mod counts;
mod executor;
mod grpc;
mod http;

use std::net::IpAddr;
use std::time::Duration;

use corten_api::messages::probe::ProbeFailure;
use corten_api::quote::quote;
use k8s_openapi::api::core::v1::{
    Container as ContainerSpec, HTTPGetAction, LifecycleHandler, Probe, TCPSocketAction,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::container::runtime::{Container, ContainerRuntime};
use crate::container::spec::expand::expand_probe_command;

use ProbeError::{Failed, NotRun, TimedOut};
pub use counts::ProbeCounts;

/// The limit on the output that is kept from one probe or hook. It counts characters for a command's output, and bytes
/// for an HTTP response.
///
/// Beyond this limit, the output is cut off in the pod's event.
const OUTPUT_MAX: usize = 2048;
/// The version in the `User-Agent` header of probes and hooks, as in `kube-probe/1.38`.
const KUBERNETES_VERSION: &str = "1.38";

/// Why a probe or hook did not succeed. The text is for the pod's event.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The container responded with a failure, or refused the connection.
    #[error("{0}")]
    Failed(String),
    /// The container did not respond in time.
    #[error("{0}")]
    TimedOut(String),
    /// The probe or hook could not be run, so nothing is known about the container's health.
    #[error("{0}")]
    NotRun(String),
}

/// What a probe has found out about its container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    Success,
    Failure,
    /// The probe could not run. The kubelet discards such a result (`pkg/kubelet/prober/worker.go`).
    Unknown,
}

/// The container that a probe or hook targets.
pub struct Target<'a> {
    pub runtime: &'a dyn ContainerRuntime,
    pub container: &'a Container,
    pub spec: &'a ContainerSpec,
    pub pod_ip: Option<IpAddr>,
}

/// Sends a plain HTTP GET to a process on this host and returns the status code. Returns `None` if the request fails or
/// exceeds `timeout`.
pub async fn status(address: std::net::SocketAddr, path: &str, timeout: Duration) -> Option<u16> {
    let request = http::Request {
        https: false,
        h2c: false,
        host: address.ip().to_string(),
        port: address.port(),
        path: path.to_owned(),
        agent: "corten",
        headers: Vec::new(),
    };
    Some(
        tokio::time::timeout(timeout, http::get(&request))
            .await
            .ok()?
            .ok()?
            .status,
    )
}

/// Runs one probe. Returns an optional warning on success.
pub async fn probe(target: &Target<'_>, probe: &Probe) -> Result<Option<String>, ProbeError> {
    let seconds = probe.timeout_seconds.filter(|s| *s > 0).unwrap_or(1);
    let timeout = Duration::from_secs(u64::try_from(seconds).unwrap_or(1));
    let work = async {
        if let Some(exec) = &probe.exec {
            let argv = exec.command.as_deref().unwrap_or(&[]);
            let env = target.spec.env.as_deref().unwrap_or(&[]);
            let argv = expand_probe_command(argv, env).map_err(|it| NotRun(it.to_string()))?;
            return command(target, &argv, Some(timeout)).await.map(|()| None);
        }
        if let Some(get) = &probe.http_get {
            return http_probe(target, get, timeout).await;
        }
        if let Some(tcp) = &probe.tcp_socket {
            return tcp_connect(target, tcp).await.map(|()| None);
        }
        if let Some(action) = &probe.grpc {
            let host = host_of(target, None)?;
            let port = u16::try_from(action.port)
                .map_err(|_| NotRun("the port is out of range".to_owned()))?;
            let service = action.service.as_deref().unwrap_or("");
            let mode = match action.mode.as_deref() {
                Some("TLS") => grpc::Mode::Tls,
                _ => grpc::Mode::Plaintext,
            };
            return grpc::health(&host, port, service, mode)
                .await
                .map(|()| None)
                .map_err(Failed);
        }
        Err(NotRun("the probe names no action".to_owned()))
    };
    // Exec probes enforce the timeout themselves, so that they can kill their process.
    let limit = if probe.exec.is_some() {
        timeout + Duration::from_secs(5)
    } else {
        timeout
    };
    tokio::time::timeout(limit, work)
        .await
        .unwrap_or_else(|_| Err(TimedOut(ProbeFailure::TimedOut { seconds }.to_string())))
}

/// Runs one lifecycle hook. Returns an optional warning on success.
pub async fn hook(
    target: &Target<'_>,
    handler: &LifecycleHandler,
    timeout: Option<Duration>,
) -> Result<Option<String>, ProbeError> {
    let work = async {
        if let Some(exec) = &handler.exec {
            let argv = exec.command.as_deref().unwrap_or(&[]);
            return command(target, argv, timeout).await.map(|()| None);
        }
        if let Some(get) = &handler.http_get {
            let limit = timeout.unwrap_or(Duration::from_secs(30));
            return http_hook(target, get, limit).await;
        }
        if let Some(sleep) = &handler.sleep {
            tokio::time::sleep(Duration::from_secs(
                u64::try_from(sleep.seconds).unwrap_or(0),
            ))
            .await;
            return Ok(None);
        }
        // The API accepts `tcpSocket` in a hook, and documents that such a hook fails.
        Err(NotRun("a hook needs exec, httpGet or sleep".to_owned()))
    };
    match timeout {
        Some(limit) => tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
            Err(TimedOut(format!(
                "the grace period of {}s is over",
                limit.as_secs()
            )))
        }),
        None => work.await,
    }
}

async fn command(
    target: &Target<'_>,
    argv: &[String],
    timeout: Option<Duration>,
) -> Result<(), ProbeError> {
    match target
        .runtime
        .exec_sync(target.container, argv, timeout)
        .await
    {
        Ok(Some(output)) if output.code == 0 => Ok(()),
        Ok(Some(output)) if output.output.trim().is_empty() => {
            Err(Failed(format!("command exited with code {}", output.code)))
        }
        Ok(Some(output)) => Err(Failed(output.output.chars().take(OUTPUT_MAX).collect())),
        Ok(None) => {
            let seconds = timeout.map_or(0, |limit| limit.as_secs());
            let argv = quote(&argv.join(" "));
            let failure = ProbeFailure::CommandTimedOut {
                command: &argv,
                seconds,
            };
            Err(TimedOut(failure.to_string()))
        }
        Err(error) => Err(NotRun(error.to_string())),
    }
}

fn host_of(target: &Target<'_>, named: Option<&str>) -> Result<String, ProbeError> {
    match named.filter(|host| !host.is_empty()) {
        Some(host) => Ok(host.to_owned()),
        None => target
            .pod_ip
            .map(|ip| ip.to_string())
            .ok_or_else(|| NotRun("the pod has no address".to_owned())),
    }
}

/// Joins a host and a port as in a URL, where an IPv6 address has brackets.
fn authority(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Resolves the port of a probe or hook, which is given as a number or as the name of a container port.
fn port_of(target: &Target<'_>, port: &IntOrString) -> Result<u16, ProbeError> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let mut ports = target.spec.ports.iter().flatten();
            let named = ports.find(|port| port.name.as_deref() == Some(name));
            let number = named.map(|port| port.container_port);
            number
                .or_else(|| name.parse().ok())
                .ok_or_else(|| NotRun(ProbeFailure::UnknownPort { name }.to_string()))?
        }
    };
    let valid = u16::try_from(number).ok().filter(|number| *number > 0);
    valid.ok_or_else(|| NotRun(format!("invalid port number: {number}")))
}

fn http_request(
    target: &Target<'_>,
    get: &HTTPGetAction,
    agent: &'static str,
) -> Result<http::Request, ProbeError> {
    Ok(http::Request {
        https: get.scheme.as_deref() == Some("HTTPS"),
        h2c: false,
        host: host_of(target, get.host.as_deref())?,
        port: port_of(target, &get.port)?,
        path: get
            .path
            .clone()
            .filter(|path| !path.is_empty())
            .unwrap_or_else(|| "/".to_owned()),
        headers: get
            .http_headers
            .iter()
            .flatten()
            .map(|header| (header.name.clone(), header.value.clone()))
            .collect(),
        agent,
    })
}

/// Runs a request with a timeout, and turns failures into messages.
async fn http_within<T>(
    timeout: Duration,
    request: &http::Request,
    work: impl Future<Output = Result<T, http::Failure>>,
) -> Result<T, ProbeError> {
    tokio::time::timeout(timeout, work)
        .await
        .map_err(|_| {
            let url = &request.url();
            TimedOut(ProbeFailure::RequestTimedOut { url }.to_string())
        })?
        .map_err(|error| Failed(format!("Get \"{}\": {error}", request.url())))
}

/// Runs an `httpGet` lifecycle hook. Any HTTP status counts as success. Returns a warning if an HTTPS hook had to fall
/// back to plain HTTP.
async fn http_hook(
    target: &Target<'_>,
    get: &HTTPGetAction,
    timeout: Duration,
) -> Result<Option<String>, ProbeError> {
    let request = http_request(target, get, "kube-lifecycle")?;
    let in_plain_text = http_within(timeout, &request, http::send_hook(&request)).await?;
    Ok(in_plain_text.then(|| {
        format!(
            "request to HTTPS lifecycle hook {} got HTTP response, retry with HTTP succeeded",
            request.authority()
        )
    }))
}

async fn http_probe(
    target: &Target<'_>,
    get: &HTTPGetAction,
    timeout: Duration,
) -> Result<Option<String>, ProbeError> {
    let mut request = http_request(target, get, "kube-probe")?;
    // Only probes have a choice of protocol. The kubelet ignores the field in a hook (`pkg/kubelet/lifecycle/handlers.go`).
    request.h2c = !request.https && get.protocol.as_deref() == Some("HTTP2");
    let response = http_within(timeout, &request, http::get(&request)).await?;
    match response.status {
        200..300 => Ok(None),
        300..400 => Ok(Some(format!(
            "Probe terminated redirects, Response body: {}",
            response.body
        ))),
        status => Err(Failed(ProbeFailure::HttpStatus { status }.to_string())),
    }
}

async fn tcp_connect(target: &Target<'_>, tcp: &TCPSocketAction) -> Result<(), ProbeError> {
    let host = host_of(target, tcp.host.as_deref())?;
    let port = port_of(target, &tcp.port)?;
    tokio::net::TcpStream::connect((host.as_str(), port))
        .await
        .map(drop)
        .map_err(|error| Failed(format!("dial tcp {host}:{port}: {error}")))
}

/// The kind of a container probe: startup, liveness or readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    Startup,
    Liveness,
    Readiness,
}

impl ProbeKind {
    /// The name of this kind of probe in event messages.
    pub fn title(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}
