//! The node agent's side of its tunnels to the API servers (docs/decisions/0072). It answers their requests for
//! connections, and reports tunnels that are missing.
//!
//! Invariant: a tunnel leads only to the agent's own server and to this node's pods, and to nothing else in the node's
//! network.

mod problem;
mod targets;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use corten_base::admin::AdminServer;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::TlsFiles;
use corten_client::events::Recorder;
use corten_client::{Client, ClientConfig};
use corten_tunnel::{Address, Cut, Request, Status, Target};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::problem::Observed;
use crate::server::access::PodAccess;
use crate::server::{AgentServer, Entrance};

/// The time limit for connecting to a pod. It is below the time for which an API server waits for the answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For how long after its start the agent waits for a requested pod before it refuses the request. The pods that
/// outlived the last agent are taken over meanwhile.
const STARTUP: Duration = Duration::from_secs(5);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps a tunnel open to each API server, and serves the connections that they ask for.
pub(crate) struct Tunnels {
    name: String,
    client_config: ClientConfig,
    files: TlsFiles,
    pods: Arc<dyn PodAccess>,
    server: Entrance,
    observed: watch::Sender<Observed>,
    metrics: Metrics,
    started: Instant,
}

#[derive(Default)]
struct Metrics {
    held: Gauge,
    missing: Gauge,
    cuts: Counter,
    refusals: Counter,
}

impl Tunnels {
    /// Prepares the tunnels of the node `name`. Returns `None` if `client_config` has no credentials, as when the API
    /// server is in the same process.
    pub(crate) fn new(
        name: &str,
        client_config: &ClientConfig,
        server: &AgentServer,
        admin: &AdminServer,
    ) -> Option<Self> {
        let files = TlsFiles {
            ca: client_config.ca.clone()?,
            cert: client_config.cert.clone()?,
            key: client_config.key.clone()?,
        };
        Some(Self {
            name: name.to_owned(),
            client_config: client_config.clone(),
            files,
            pods: server.pods(),
            server: server.entrance(),
            observed: watch::Sender::default(),
            metrics: Metrics::register(admin),
            started: Instant::now(),
        })
    }

    /// Holds the tunnels, and reports their problems on the Node, whose latest version is in `node`. Never returns.
    pub(crate) async fn run(
        self,
        client: Client,
        recorder: Recorder,
        node: watch::Receiver<Option<Arc<Node>>>,
    ) {
        let name = self.name.clone();
        let files = self.files.clone();
        let observed = self.observed.subscribe();
        tokio::join!(
            corten_tunnel::hold(Arc::new(self), name.clone(), files),
            problem::publish(&client, &recorder, &name, node, observed),
        );
    }

    async fn serve_pod(&self, request: Request) {
        let is_local = |ip| {
            let assigned = corten_net::address::list().unwrap_or_default();
            assigned.iter().any(|it| it.address.addr() == ip)
        };
        let address = loop {
            match targets::resolve(&request.target, &*self.pods, is_local) {
                Ok(address) => break address,
                Err(_) if self.started.elapsed() < STARTUP => sleep(STARTUP_POLL_INTERVAL).await,
                Err(why) => {
                    self.metrics.refusals.inc();
                    return request.refuse(&why);
                }
            }
        };
        let pod = match connect(address).await {
            Ok(pod) => pod,
            Err(error) => return request.fail(&error.to_string()),
        };
        let Some(stream) = request.accept() else {
            return;
        };
        if let Err(error) = stream.relay(pod).await {
            tracing::debug!(%address, %error, "a connection from an API server to a pod has failed");
        }
    }
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream = connected.map_err(|_| io::Error::other("i/o timeout"))??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl corten_tunnel::Node for Tunnels {
    fn addresses(&self) -> BoxFuture<'_, Vec<Address>> {
        Box::pin(async {
            let known = corten_client::connect::addresses(&self.client_config).await;
            let addresses = known.into_iter().map(|(host, port)| Address { host, port });
            addresses.collect()
        })
    }

    fn connect(self: Arc<Self>, request: Request, peer: IpAddr) {
        spawn("tunnel-connection", TaskKind::Connection, async move {
            if request.target != Target::Agent {
                self.serve_pod(request).await;
            } else if let Some(stream) = request.accept() {
                self.server.admit(Box::new(stream), peer).await;
            }
        });
    }

    fn report(&self, status: Status) {
        let as_gauge = |count| i64::try_from(count).unwrap_or(i64::MAX);
        self.metrics.held.set(as_gauge(status.held));
        self.metrics.missing.set(as_gauge(status.missing));
        self.observed
            .send_modify(|observed| observed.set_status(status, Instant::now()));
    }

    fn report_cut(&self, cut: Cut) {
        self.metrics.cuts.inc();
        self.observed
            .send_modify(|observed| observed.set_cut(cut, Instant::now()));
    }
}

impl Metrics {
    fn register(admin: &AdminServer) -> Self {
        let metrics = Self::default();
        admin.with_registry(|registry| {
            registry.register(
                "corten_node_tunnels",
                "API servers to which this node holds a tunnel",
                metrics.held.clone(),
            );
            registry.register(
                "corten_node_tunnels_missing",
                "API servers that this node knows of and has no tunnel to",
                metrics.missing.clone(),
            );
            registry.register(
                "corten_node_tunnel_cuts",
                "Tunnels that ended while logs, execs or port-forwards went through them",
                metrics.cuts.clone(),
            );
            registry.register(
                "corten_node_tunnel_refusals",
                "Requests of API servers for a target that is none of this node's pods",
                metrics.refusals.clone(),
            );
        });
        metrics
    }
}
