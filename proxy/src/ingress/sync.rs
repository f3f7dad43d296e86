//! The proxy's task for the ingress: rebuilds the configuration after changes, applies it, and reports the outcome in
//! events, metrics and the Node's annotation.
//!
//! Invariant: a running ingress process is left alone until all caches are synced.

mod sources;

use std::collections::{BTreeMap, HashSet};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::ingress::{PORTS_ANNOTATION, open_ports};
use corten_api::rules::ip::pod_cidrs;
use corten_api::rules::node::external_addresses;
use corten_base::admin::AdminServer;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::Cache;
use corten_client::events::{EventKind, Recorder};
use corten_client::options::Patch;
use corten_client::{Client, ObjectName};
use corten_ingress::model::Config;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::sources::{Sources, notify};
use super::routes::backends::PodNetwork;
use super::routes::{Need, Routes, Warning};
use super::secrets::Secrets;
use super::supervisor::{Applied, Supervisor};
use crate::services::sync::BY_SERVICE;

/// Without changes, how often the process is checked and taken ports are tried again.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long the first configuration waits for certificates, so that a new process does not start without them.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(60);
/// Short, because the process is not supervised meanwhile.
const PATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The default leaves most cores of a large node to pods.
const THREADS_DEFAULT_MAX: NonZeroUsize = NonZeroUsize::new(8).expect("not zero");

/// What the ingress uses of the rest of the proxy.
pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) node: String,
    pub(crate) services: Cache<Service>,
    /// With the index [`BY_SERVICE`].
    pub(crate) slices: Cache<EndpointSlice>,
    pub(crate) policies: crate::policy::Sources,
    pub(crate) policy_changes: watch::Receiver<()>,
}

struct Sync {
    shared: Shared,
    secrets: Secrets,
    supervisor: Arc<Mutex<Supervisor>>,
    routes: Routes,
    config: Config,
    /// By the keys in [`Need`].
    secret_errors: BTreeMap<String, String>,
    missing_services: HashSet<String>,
    /// The ports that LoadBalancer Services hold on this node, each with the explanation.
    held_ports: BTreeMap<u16, String>,
    /// The UIDs and messages of the warnings that have been recorded and still apply.
    recorded: HashSet<(Option<String>, String)>,
    /// Why the process cannot run. It fails the readiness check, which stops an upgrade.
    failure: Arc<Mutex<Option<String>>>,
    recorder: Recorder,
    responses: Family<[(&'static str, &'static str); 1], Counter>,
    connections: Gauge,
}

/// Runs the node's ingress until `shutdown`, which leaves its process serving. Does nothing without `ingress_dir`.
pub(crate) fn start(
    config: &crate::Config,
    shared: Shared,
    admin: &AdminServer,
    shutdown: &Shutdown,
) {
    let Some(dir) = config.ingress_dir.clone() else {
        return;
    };
    let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let threads = config
        .ingress_threads
        .unwrap_or(cores.min(THREADS_DEFAULT_MAX));
    let routes_changed = watch::Sender::new(());
    let sync = Sync {
        secrets: Secrets::new(config.client.clone(), routes_changed.clone()),
        supervisor: Arc::new(Mutex::new(Supervisor::new(dir, threads))),
        routes: Routes::default(),
        config: Config::default(),
        secret_errors: BTreeMap::new(),
        missing_services: HashSet::new(),
        held_ports: BTreeMap::new(),
        recorded: HashSet::new(),
        failure: Arc::default(),
        recorder: Recorder::start(&shared.client, "corten-ingress", &shared.node, shutdown),
        responses: Family::default(),
        connections: Gauge::default(),
        shared,
    };
    let failure = Arc::clone(&sync.failure);
    admin.readiness().check("ingress", move || {
        failure.lock().clone().map_or(Ok(()), Err)
    });
    admin.with_registry(|registry| {
        registry.register(
            "corten_ingress_responses",
            "Responses by class of status code",
            sync.responses.clone(),
        );
        registry.register(
            "corten_ingress_connections",
            "Open connections of clients",
            sync.connections.clone(),
        );
    });
    let shutdown = shutdown.clone();
    spawn("ingress", TaskKind::Critical, async move {
        tokio::select! {
            biased;
            () = shutdown.wait() => {}
            () = Box::pin(sync.run(routes_changed, &shutdown)) => {}
        }
    });
}

impl Sync {
    async fn run(mut self, routes_changed: watch::Sender<()>, shutdown: &Shutdown) {
        let backends_changed = watch::Sender::new(());
        let (mut routes, mut backends) = (routes_changed.subscribe(), backends_changed.subscribe());
        let sources = Sources::start(&self.shared.client, &routes_changed, shutdown).await;
        notify(&self.shared.services, &backends_changed, |it| {
            it.metadata.resource_version.clone()
        })
        .await;
        notify(&self.shared.slices, &backends_changed, |it| {
            it.metadata.resource_version.clone()
        })
        .await;
        self.shared.policies.wait_synced().await;
        self.build_routes(&sources);
        if timeout(SECRETS_TIMEOUT, self.secrets.wait_synced())
            .await
            .is_err()
        {
            tracing::warn!("the ingress starts without some of its certificates");
        }
        routes.mark_changed();
        loop {
            let (new_routes, new_backends) = tokio::select! {
                biased;
                // All are cancel-safe.
                Ok(()) = routes.changed() => (true, true),
                Ok(()) = backends.changed() => (false, true),
                Ok(()) = self.shared.policy_changes.changed() => (false, true),
                () = sleep(HEARTBEAT) => (false, false),
            };
            let began = Instant::now();
            if new_routes {
                self.build_routes(&sources);
            }
            if new_backends {
                backends.mark_unchanged();
                self.build_backends(&sources);
            }
            // A stream of changes takes at most half a core.
            let mut pause = began.elapsed().min(HEARTBEAT);
            let applied = self.apply().await;
            *self.failure.lock() = applied.as_ref().err().map(ToString::to_string);
            let applied = applied.unwrap_or_else(|error| {
                tracing::error!(%error, "cannot run the ingress process");
                pause = HEARTBEAT;
                Applied::default()
            });
            self.record_warnings(&sources, &applied);
            self.publish(&sources, &applied).await;
            sleep(pause).await;
        }
    }

    fn build_routes(&mut self, sources: &Sources) {
        let objects = sources.objects(&self.shared.node);
        if let Err(error) = self.secrets.watch(&objects.secrets()) {
            tracing::error!(%error, "cannot watch the ingress's Secrets");
        }
        let (certificates, errors) = self.secrets.read();
        self.routes = objects.build(&certificates);
        self.secret_errors = errors;
        self.config.hosts = Arc::clone(&self.routes.hosts);
        self.config.certificates = Arc::new(certificates);
    }

    fn build_backends(&mut self, sources: &Sources) {
        let Shared {
            node,
            services,
            slices,
            policies,
            ..
        } = &self.shared;
        let Some(node) = sources
            .nodes
            .get("", node)
            .filter(|_| !self.routes.ports.is_empty())
        else {
            return;
        };
        let network = PodNetwork {
            own: pod_cidrs(&node),
            all: sources
                .nodes
                .list()
                .iter()
                .flat_map(|node| pod_cidrs(node))
                .collect(),
            admits: &|from, to| policies.admits_ingress(from, to),
        };
        self.missing_services.clear();
        let mut backends = BTreeMap::new();
        for (key, reference) in &self.routes.services {
            let slices = slices.by_index(BY_SERVICE, &reference.name.to_string());
            let backend = services
                .get_named(&reference.name)
                .and_then(|it| reference.resolve(&it, &slices, &network));
            if backend.is_none() {
                self.missing_services.insert(key.clone());
            }
            if backend.is_some() || !reference.must_exist {
                backends.insert(key.clone(), Arc::new(backend.unwrap_or_default()));
            }
        }
        self.config.backends = Arc::new(backends);
        self.held_ports = held_ports(&node, &services.list());
    }

    async fn apply(&self) -> std::io::Result<Applied> {
        let mut ports = self.routes.ports.clone();
        ports.retain(|port, _| !self.held_ports.contains_key(port));
        let (supervisor, config) = (Arc::clone(&self.supervisor), self.config.clone());
        tokio::task::spawn_blocking(move || supervisor.lock().apply(&ports, &config)).await?
    }

    fn record_warnings(&mut self, sources: &Sources, applied: &Applied) {
        let node = &self.shared.node;
        let is_reporter = !self.routes.needs.is_empty() && sources.is_reporter(node);
        let unmet = self.routes.needs.iter().filter_map(|(owner, need)| {
            let (reason, message) = match need {
                Need::Port(port) => {
                    let why = self.held_ports.get(port).or(applied.failed.get(port))?;
                    ("PortUnavailable", format!("node {node} does not serve port {port}: {why}"))
                }
                _ if !is_reporter => return None,
                Need::Secret(key) => ("InvalidCertificate", format!("Secret {key}: {}", self.secret_errors.get(key)?)),
                Need::Service(key) => {
                    let service = self.routes.services.get(self.missing_services.get(key)?)?;
                    let (name, port) = (&service.name, service.port_name());
                    ("BackendNotFound", format!("Service {name} is missing, has no TCP port {port}, or is an ExternalName"))
                }
            };
            Some(Warning { owner: Arc::clone(owner), reason, message })
        });
        let mut current = HashSet::new();
        for Warning {
            owner,
            reason,
            message,
        } in unmet.chain(self.routes.warnings.iter().filter(|_| is_reporter).cloned())
        {
            let key = (owner.uid.clone(), message.clone());
            let is_known = self.recorded.contains(&key);
            if current.insert(key) && !is_known {
                self.recorder.record(
                    Arc::unwrap_or_clone(owner),
                    EventKind::Warning,
                    reason,
                    message,
                );
            }
        }
        self.recorded = current;
    }

    async fn publish(&self, sources: &Sources, applied: &Applied) {
        for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"]
            .into_iter()
            .zip(applied.counters.responses)
        {
            self.responses
                .get_or_create(&[("code", class)])
                .inc_by(count);
        }
        self.connections.set(applied.counters.connections.into());
        let Shared { client, node, .. } = &self.shared;
        if sources
            .nodes
            .get("", node)
            .is_none_or(|node| open_ports(&node) == applied.open)
        {
            return;
        }
        let ports: Vec<String> = applied.open.iter().map(u16::to_string).collect();
        let text = (!ports.is_empty()).then(|| ports.join(","));
        let patch = Patch::Merge(json!({"metadata": {"annotations": {PORTS_ANNOTATION: text}}}));
        if let Err(error) = client
            .clone()
            .with_timeout(PATCH_TIMEOUT)
            .patch::<Node>("", node, &patch)
            .await
        {
            tracing::warn!(%error, "cannot report the ingress's ports");
        }
    }
}

/// The TCP ports of LoadBalancer Services on the node's address. Their rules act before any socket would.
fn held_ports(node: &Node, services: &[Arc<Service>]) -> BTreeMap<u16, String> {
    let own = external_addresses(node);
    let mut held = BTreeMap::new();
    for service in services {
        let published = service
            .status
            .iter()
            .flat_map(|it| &it.load_balancer)
            .flat_map(|it| it.ingress.iter().flatten());
        if published
            .filter_map(|it| it.ip.as_ref()?.parse().ok())
            .any(|ip| own.contains(&ip))
        {
            let ports = service
                .spec
                .iter()
                .flat_map(|spec| spec.ports.iter().flatten());
            let ports = ports
                .filter(|it| it.protocol.as_deref() == Some("TCP"))
                .filter_map(|it| u16::try_from(it.port).ok());
            held.extend(ports.map(|port| {
                (
                    port,
                    format!(
                        "the LoadBalancer Service {} has it",
                        ObjectName::of(&**service)
                    ),
                )
            }));
        }
    }
    held
}
