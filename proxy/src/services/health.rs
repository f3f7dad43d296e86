//! Serves `spec.healthCheckNodePort` of Services with `externalTrafficPolicy: Local`.
//!
//! Like kube-proxy, the health check returns 200 while this node has a ready endpoint and current rules, and 503
//! otherwise, so that load balancers avoid nodes that would drop the traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use corten_api::rules::ip::Family;
use corten_base::limit::{ClientLimit, Permit};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use http::Response;
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::model::Model;
use super::node_health::{Freshness, verdict};

/// Header with the number of local endpoints, for weighted load balancing.
const WEIGHT: &str = "x-load-balancing-endpoint-weight";
/// How long a connection to a health check node port may take to send its request. A limit is needed because these
/// ports are unauthenticated.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most concurrent connections to each health check node port, so that clients cannot exhaust the file descriptors.
const CONNECTIONS_MAX: usize = 256;
/// The most concurrent connections from one client address to a health check node port. One client must not get all
/// slots, because a load balancer whose checks are refused takes the node out of service.
const CONNECTIONS_PER_CLIENT_MAX: usize = 32;

/// Health check response for one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The namespace of the Service.
    pub namespace: String,
    /// The name of the Service.
    pub service: String,
    /// The number of the Service's ready pods on this node.
    pub pods: usize,
}

impl Health {
    /// The response while the proxy's rules are current, or else while they are stale.
    fn answer(&self, is_proxy_healthy: bool) -> Response<Full<Bytes>> {
        let body = json!({
            "service": {"namespace": self.namespace, "name": self.service},
            "localEndpoints": self.pods,
            "serviceProxyHealthy": is_proxy_healthy,
        });
        let mut response = verdict(self.pods > 0 && is_proxy_healthy, &body);
        response.headers_mut().insert(WEIGHT, self.pods.into());
        response
    }
}

/// The response of each health check node port.
pub fn pages(model: &Model) -> BTreeMap<u16, Health> {
    let mut ready: BTreeMap<u16, (&str, &str, BTreeSet<IpAddr>)> = BTreeMap::new();
    for (name, port) in model {
        if let Some(number) = port.health_port {
            let found = ready.entry(number);
            let (_, _, pods) =
                found.or_insert_with(|| (&name.namespace, &name.service, BTreeSet::new()));
            let here = port.endpoints.iter().filter(|e| e.local && e.ready);
            pods.extend(here.map(|endpoint| endpoint.ip));
        }
    }
    let responses = ready
        .into_iter()
        .map(|(number, (namespace, service, pods))| {
            let health = Health {
                namespace: namespace.to_owned(),
                service: service.to_owned(),
                pods: pods.len(),
            };
            (number, health)
        });
    responses.collect()
}

/// The open health check node ports, each served by its own task. Dropping this value closes them.
#[derive(Default)]
pub struct HealthPorts {
    open: BTreeMap<u16, Open>,
    freshness: Freshness,
}

struct Open {
    health: watch::Sender<Health>,
    close: Shutdown,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.close.trigger();
    }
}

impl HealthPorts {
    /// No ports yet. All ports will fail their checks while `freshness` says that the rules are stale.
    pub fn new(freshness: Freshness) -> Self {
        Self {
            open: BTreeMap::new(),
            freshness,
        }
    }

    /// Opens, closes and updates health check node ports to match `wanted`. A port that cannot be opened is tried again
    /// on the next call. With the family IPv6, the ports serve IPv4 too.
    pub async fn follow(&mut self, family: Family, wanted: BTreeMap<u16, Health>) {
        self.open.retain(|port, _| wanted.contains_key(port));
        for (port, health) in wanted {
            if let Some(open) = self.open.get(&port) {
                open.health.send_if_modified(|current| {
                    let differs = *current != health;
                    *current = health;
                    differs
                });
                continue;
            }
            match TcpListener::bind((family.unspecified(), port)).await {
                Ok(listener) => {
                    let (health, receiver) = watch::channel(health);
                    let close = Shutdown::new();
                    let task = listen(listener, receiver, self.freshness.clone(), close.clone());
                    spawn("service-health", TaskKind::Background, task);
                    self.open.insert(port, Open { health, close });
                }
                Err(error) => tracing::warn!(
                    %error, port, service = health.service, namespace = health.namespace,
                    "load balancers cannot ask for the health of a Service"
                ),
            }
        }
    }
}

async fn listen(
    listener: TcpListener,
    health: watch::Receiver<Health>,
    freshness: Freshness,
    close: Shutdown,
) {
    let slots = ClientLimit::new(CONNECTIONS_MAX, CONNECTIONS_PER_CLIENT_MAX);
    loop {
        let accepted = tokio::select! {
            biased;
            () = close.wait() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                if let Some(slot) = slots.try_acquire(peer.ip()) {
                    answer(stream, health.clone(), freshness.clone(), slot);
                }
            }
            // `accept` has failed, most likely because the process has too many open files. Wait for other tasks to
            // close some.
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

fn answer(stream: TcpStream, health: watch::Receiver<Health>, freshness: Freshness, slot: Permit) {
    spawn(
        "service-health-connection",
        TaskKind::Connection,
        async move {
            let service = service_fn(move |_| {
                let answer = health.borrow().answer(freshness.is_healthy());
                async move { Ok::<_, Infallible>(answer) }
            });
            // An error of the HTTP connection is not logged, because load balancers often disconnect early from a
            // health check.
            let _ = http1::Builder::new()
                // HTTP keep-alive is off, because only reads have a timeout, and the responses to many requests could
                // block a write for ever. A single response always fits into the socket's buffer, so its write cannot
                // block.
                .keep_alive(false)
                .timer(TokioTimer::new())
                .header_read_timeout(REQUEST_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service)
                .await;
            drop(slot);
        },
    );
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::services::model::{Endpoint, PortName, ServicePort};
    use corten_proxy_core::services::protocol::Protocol;

    fn model(health_port: u16, endpoints: Vec<Endpoint>) -> Model {
        let port = |name: &str, number| {
            let name = PortName {
                namespace: "ns".to_owned(),
                service: "web".to_owned(),
                port: name.to_owned(),
            };
            let port = ServicePort {
                protocol: Protocol::Tcp,
                cluster_ip: IpAddr::from([10, 96, 0, 9]),
                port: number,
                balancer_ips: Vec::new(),
                is_on_nodes: false,
                is_gateway: false,
                external_ips: Vec::new(),
                node_port: None,
                health_port: Some(health_port),
                affinity_seconds: None,
                preferred: None,
                external_local: true,
                internal_local: false,
                source_ranges: None,
                endpoints: endpoints.clone(),
                flow_targets: BTreeSet::new(),
            };
            (name, port)
        };
        Model::from([port("http", 80), port("https", 443)])
    }

    fn pod(last: u8, local: bool, ready: bool) -> Endpoint {
        Endpoint {
            ip: IpAddr::from([10, 244, 0, last]),
            port: 8080,
            local,
            ready,
        }
    }

    async fn ask(port: u16) -> String {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))
            .await
            .expect("the port is open");
        let request = b"GET / HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("text");
        answer
    }

    #[tokio::test]
    async fn idle_connections_of_one_client_do_not_fail_the_checks_of_another() {
        let port = corten_base::ports::free_port();
        let mut ports = HealthPorts::default();
        let pods = vec![pod(1, true, true)];
        ports.follow(Family::V4, pages(&model(port, pods))).await;
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            idle.push(
                corten_base::ports::connect_from(2, (Ipv4Addr::LOCALHOST, port).into()).await,
            );
        }
        assert!(ask(port).await.starts_with("HTTP/1.1 200"));
    }

    #[tokio::test]
    async fn a_node_says_whether_it_has_ready_pods_of_a_service() {
        let port = corten_base::ports::free_port();
        let pods = vec![pod(1, true, true), pod(2, true, false), pod(3, false, true)];
        let mut ports = HealthPorts::default();
        ports.follow(Family::V4, pages(&model(port, pods))).await;
        let answer = ask(port).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert!(
            answer.contains("x-load-balancing-endpoint-weight: 1"),
            "{answer}"
        );
        assert!(answer.contains(r#""localEndpoints":1"#), "{answer}");
        ports
            .follow(Family::V4, pages(&model(port, vec![pod(3, false, true)])))
            .await;
        assert!(ask(port).await.starts_with("HTTP/1.1 503"));
        ports.follow(Family::V4, BTreeMap::new()).await;
        let closed = async {
            while TcpStream::connect((Ipv4Addr::LOCALHOST, port))
                .await
                .is_ok()
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let closed = tokio::time::timeout(Duration::from_secs(10), closed).await;
        closed.expect("nobody listens for a Service that is gone");
    }
}
