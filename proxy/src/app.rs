//! The node's proxy as a whole. It checks its configuration, prepares the host, starts its parts (Service rules,
//! NetworkPolicies, cluster DNS, ingress and load balancer addresses), and runs until shutdown.

use std::net::SocketAddr;
use std::sync::Arc;

use corten_api::rules::ip::Family;
use corten_base::admin::AdminServer;
use corten_base::config::ConfigError;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::tasks::{TaskKind, spawn};
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions, MetaCache};
use corten_client::events::Recorder;
use corten_client::object::Target;
use corten_proxy_core::services::slices::{BY_SERVICE, service_of};
use futures::future::BoxFuture;
use hickory_proto::rr::Name;
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::watch;

use crate::announce::{Announcer, HostAddresses};
use crate::config::{Config, Part};
use crate::dns::{self, BY_ADDRESS, BY_CLUSTER_IP, Upstreams, Zone, addresses_of, cluster_ip_of};
use crate::host;
use crate::observations::Observers;
use crate::services::node_health::{Freshness, NodeHealth};
use crate::services::sync::Sync;

/// Why the proxy could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The API client could not be made.
    #[error("cannot reach the API server")]
    Client(#[from] corten_client::Error),
    /// The host could not be prepared.
    #[error("cannot prepare the host's network")]
    Host(#[from] std::io::Error),
    /// A port could not be bound.
    #[error("cannot bind {addr} for {what}")]
    Bind {
        /// The purpose of the port that could not be bound, such as "cluster DNS".
        what: &'static str,
        /// The address that could not be bound.
        addr: SocketAddr,
        /// The operating system's error from binding the port.
        source: std::io::Error,
    },
}

/// The node's proxy with a validated configuration, ready to run.
pub struct Proxy {
    config: Config,
    client: Client,
    node: String,
    admin: AdminServer,
}

impl Proxy {
    /// Validates the configuration and creates the proxy. `client` is given by a launcher that runs several roles in
    /// one process. With `None`, the proxy creates its own API client.
    pub fn build(config: Config, client: Option<Client>) -> Result<Self, StartError> {
        let mut errors = Vec::new();
        let node = config.node_name.clone().unwrap_or_default();
        if node.is_empty() {
            errors.push("node_name is missing (--node-name)".to_owned());
        }
        if config.domain().parse::<Name>().is_err() {
            errors.push(format!(
                "cluster_domain {:?} is not a domain name",
                config.domain()
            ));
        }
        if config.pods().families() != config.services().families() {
            errors.push(
                "cluster_cidr and service_cidr must have the same IP families, in the same order"
                    .to_owned(),
            );
        }
        if !errors.is_empty() {
            return Err(ConfigError::Invalid(errors).into());
        }
        let client = match client {
            Some(client) => client,
            None => Client::connect(&config.client)?,
        };
        Ok(Self {
            config,
            client,
            node,
            admin: AdminServer::new("corten-proxy"),
        })
    }

    /// The admin endpoints, for registering more checks and metrics.
    pub fn admin(&self) -> &AdminServer {
        &self.admin
    }

    /// Registers the API client's metrics, and the histograms for the durations of Service rule syncs, with buckets
    /// from 1 ms to 16 s.
    fn register_metrics(&self) -> crate::services::sync::Durations {
        let histogram = || Histogram::new(exponential_buckets(0.001, 2.0, 15));
        let apply = histogram();
        let programming = histogram();
        self.admin.with_registry(|registry| {
            self.client.register_metrics(registry);
            registry.register("kubeproxy_sync_proxy_rules_duration_seconds", "Time to compute and apply the Service rules", apply.clone());
            registry.register("kubeproxy_network_programming_duration_seconds", "Time from the watch event of a Service or EndpointSlice until its rules are in the kernel", programming.clone());
        });
        crate::services::sync::Durations { apply, programming }
    }

    /// Runs the proxy until `shutdown`. Its nftables rules stay in the kernel afterwards.
    pub fn run(self, shutdown: Shutdown) -> BoxFuture<'static, Result<(), StartError>> {
        Box::pin(async move {
            let config = &self.config;
            self.prepare_host(&shutdown).await?;
            let own = format!("metadata.name={}", self.node);
            let own = CacheOptions::all()
                .select(corten_client::options::ListOptions::default().fields(&own));
            let nodes = Cache::start(&self.client, own, &shutdown);
            let freshness = self.serve_health(&nodes, &shutdown).await?;
            let services = Cache::<Service>::start(
                &self.client,
                CacheOptions::all().index(BY_CLUSTER_IP, cluster_ip_of),
                &shutdown,
            );
            let options = CacheOptions::all()
                .index(BY_SERVICE, service_of)
                .index(BY_ADDRESS, addresses_of)
                .strip(crate::services::model::strip_slice);
            let slices = Cache::<EndpointSlice>::start(&self.client, options, &shutdown);
            let dns = self.start_dns(&services, &slices, &shutdown).await?;
            let (synced, seen) = watch::channel(!config.runs(Part::Services));
            self.add_checks(seen);
            let sync = Sync {
                table: config.table().to_owned(),
                node: self.node.clone(),
                nodes,
                freshness,
                scopes: config.scopes(),
                services,
                slices,
                synced,
                durations: self.register_metrics(),
                recorder: Recorder::start(&self.client, "corten-proxy", &self.node, &shutdown),
            };
            let observers = Observers {
                dns: dns.as_ref().map(|it| Arc::clone(&it.failures)),
                ..self.start_policies_ingress_and_announcer(&sync, &shutdown)
            };
            // Services matter more than observations, whose absence the node agent reports to whoever asks.
            if let Some(path) = &config.observations_socket
                && let Err(error) = observers.serve(path, &shutdown)
            {
                tracing::warn!(path = %path.display(), %error, "cannot serve observations");
            }
            if config.runs(Part::Services) {
                let rules = sync.run(shutdown.clone());
                // The result is ignored, because a panic in a critical task ends the process.
                let _ = spawn("service-rules", TaskKind::Critical, rules).await;
            }
            shutdown.wait().await;
            if let Some(dns) = dns {
                dns.drain().await;
            }
            Ok(())
        })
    }

    /// Opens the health port, if one is configured. A proxy that implements Services answers the checks of load balancers
    /// there, and everything else only on loopback. Returns the handle through which the sync loop reports to those checks.
    async fn serve_health(
        &self,
        nodes: &Cache<Node>,
        shutdown: &Shutdown,
    ) -> Result<Freshness, StartError> {
        let config = &self.config;
        let freshness = Freshness::default();
        let Some(addr) = config.healthz_bind_address else {
            return Ok(freshness);
        };
        let mut admin = self.admin.clone();
        if config.runs(Part::Services) {
            let scopes = config.scopes();
            let health = NodeHealth {
                node: self.node.clone(),
                nodes: nodes.clone(),
                families: scopes.iter().map(|scope| scope.family()).collect(),
                freshness: freshness.clone(),
                had_rules: crate::services::sync::has_tables(config.table(), &scopes),
            };
            admin = admin.with_public_pages(move |path| health.respond(path));
        }
        match admin.serve(addr, None, shutdown.clone()).await {
            Ok(_) => Ok(freshness),
            Err(source) => Err(StartError::Bind {
                what: "health",
                addr,
                source,
            }),
        }
    }

    /// Sets up the host's addresses and routes for the parts of the proxy that are enabled, and removes the nftables
    /// rules of the parts that are disabled.
    async fn prepare_host(&self, shutdown: &Shutdown) -> std::io::Result<()> {
        let config = &self.config;
        // Bridged IPv6 traffic is also filtered in an IPv4 cluster with a CNI bridge, because CNI plugins leave pods an
        // IPv6 link-local address.
        host::sysctls(config.pods().of(Family::V6).is_some() || config.cni_bridge().is_some())
            .await;
        if config.runs(Part::Services) {
            config.conntrack.apply();
            let shares = crate::conntrack_shares::run(
                self.client.clone(),
                self.node.clone(),
                shutdown.clone(),
            );
            spawn_until("conntrack-shares", shutdown, shares);
        }
        let dns = config.runs(Part::Dns).then(|| config.dns_ip());
        if dns.is_none() {
            host::remove_dns(config.dns_ip()).await?;
        }
        let mut services = config.services().to_vec();
        let is_reserved = services.iter().any(|it| it.contains(&config.dns_ip()));
        if !config.runs(Part::Services) {
            for family in services.drain(..).map(|it| Family::of(it).nft()) {
                crate::nft::remove(family, config.table())
                    .await
                    .map_err(std::io::Error::other)?;
            }
        }
        if !config.runs(Part::Policies) {
            crate::policy::remove_tables()
                .await
                .map_err(std::io::Error::other)?;
        }
        let routed = services.clone();
        let node_ip = config.node_ip;
        let prepared = corten_base::tasks::blocking(move || {
            host::service_routes(&routed, node_ip);
            dns.map_or(Ok(()), host::dns_address)
        });
        prepared.await??;
        spawn_until(
            "host-network",
            shutdown,
            host::keep(dns, is_reserved, services, node_ip),
        );
        Ok(())
    }

    /// Registers the proxy's readiness checks. `tables` fails if the kernel has no rules for Services or DNS, and the
    /// node's readiness depends on it. Rules that are only outdated, as during an outage of the API server, pass
    /// `tables` and fail only the check `rules`.
    fn add_checks(&self, seen: watch::Receiver<bool>) {
        let attempts = seen.clone();
        let config = self.config.clone();
        let scopes = config.scopes();
        self.admin.readiness().check("tables", move || {
            let has_services = !config.runs(Part::Services)
                || crate::services::sync::has_tables(config.table(), &scopes);
            let has_dns = !config.runs(Part::Dns) || host::has_dns_rules(config.dns_ip());
            let has_tried = !config.runs(Part::Services) || attempts.has_changed().unwrap_or(false);
            (!has_tried || has_dns && has_services)
                .then_some(())
                .ok_or_else(|| "the kernel has no rules for Services or DNS".to_owned())
        });
        self.admin.readiness().check("rules", move || {
            if *seen.borrow() {
                Ok(())
            } else {
                Err("the kernel does not hold the current Services yet".to_owned())
            }
        });
    }

    /// Starts these three parts, and returns where their observations can be read.
    fn start_policies_ingress_and_announcer(&self, sync: &Sync, shutdown: &Shutdown) -> Observers {
        let config = &self.config;
        let policies = config.runs(Part::Policies).then(|| {
            let cni_cidrs = config.has_cni().then(|| config.pods().to_vec());
            let sources = crate::policy::Sources::start(
                &self.client,
                &self.node,
                cni_cidrs,
                config.cni_bridge(),
                shutdown,
            );
            let enforcement = crate::policy::Enforcer::start(&sources, &self.admin, shutdown);
            (sources, enforcement)
        });
        let (policies, enforcement) = policies.unzip();
        let (policy_changes, tables) = enforcement.map(|it| (it.changes, it.tables)).unzip();
        let (failures, routes) = watch::channel(Vec::new());
        let shared = crate::ingress::Shared {
            client: self.client.clone(),
            node: self.node.clone(),
            services: sync.services.clone(),
            slices: sync.slices.clone(),
            policies,
            // Without NetworkPolicy enforcement, the ingress gets a watch channel that has no sender and so never
            // signals a change.
            policy_changes: policy_changes.unwrap_or_else(|| watch::channel(()).1),
            failures,
        };
        crate::ingress::start(config, shared, &self.admin, shutdown);
        if config.runs(Part::LoadBalancer) {
            let nodes = sync.nodes.clone();
            let synced = sync.synced.subscribe();
            let addresses = Arc::new(HostAddresses);
            Announcer::start(&self.client, &self.node, nodes, addresses, synced, shutdown);
        }
        Observers {
            dns: None,
            policies: tables,
            routes,
        }
    }

    /// Starts the cluster DNS server. Returns `None` if cluster DNS is disabled.
    async fn start_dns(
        &self,
        services: &Cache<Service>,
        slices: &Cache<EndpointSlice>,
        shutdown: &Shutdown,
    ) -> Result<Option<dns::Serving>, StartError> {
        let config = &self.config;
        let holder = config.dns_handover_socket.clone();
        if !config.runs(Part::Dns) {
            if let Some(holder) = holder {
                // The host's daemon is told to close the DNS sockets that it holds. An error is ignored, because
                // without that daemon there is nothing to close.
                let _ = dns::handover::close(holder).await;
            }
            return Ok(None);
        }
        let ip = config.dns_ip();
        let resolv_conf = config
            .resolv_conf
            .clone()
            .unwrap_or_else(|| "/etc/resolv.conf".into());
        let upstreams = Upstreams::new(config.upstream_dns.clone(), resolv_conf, ip);
        let mut domain: Name = config.domain().parse().expect("checked when it was built");
        domain.set_fqdn(true);
        let zone = Zone {
            domain,
            namespaces: MetaCache::start_for(
                &self.client,
                &Target::of::<Namespace>(),
                CacheOptions::all(),
                shutdown,
            ),
            services: services.clone(),
            slices: slices.clone(),
            reverse: [&config.services()[..], &config.pods()].concat(),
        };
        let addr = SocketAddr::new(ip, host::DNS_PORT);
        let named = corten_client::options::ListOptions::namespace("kube-system").fields(&format!(
            "metadata.name={}",
            corten_proxy_core::dns::OBJECT_NAME
        ));
        let settings = Cache::start(&self.client, CacheOptions::all().select(named), shutdown);
        let recorder = corten_client::events::Recorder::start(
            &self.client,
            "corten-dns",
            &self.node,
            shutdown,
        );
        let settings = (settings, recorder);
        dns::handover::open(addr, holder, shutdown)
            .await
            .and_then(|sockets| dns::serve(sockets, zone, upstreams, settings, shutdown.clone()))
            .map(Some)
            .map_err(|source| StartError::Bind {
                what: "cluster DNS",
                addr,
                source,
            })
    }
}
