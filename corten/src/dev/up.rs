//! `corten up`: a one-machine cluster in one process, with all roles and an embedded one-member store, connected by
//! in-process channels. Roles start in order and stop in reverse order. Starting and stopping them does not affect
//! running containers.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use corten_apiserver::User;
use corten_base::pki::CertRequest;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::Client;
use k8s_openapi::api::core::v1::Node;
use tokio::task::JoinHandle;

use crate::cluster::HostSettings;
use crate::cluster::identities::{self, Identity};
use crate::cluster::pki::kubeconfig;
use crate::cluster::{DISK_LEFT_PERCENT, DISK_USED_PERCENT};
use crate::host::Paths;

/// How long `corten up` waits for its node to become ready, including the cluster's initialization at the first start.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one role may take to stop before the next is stopped.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A running role and its shutdown signal.
struct Running {
    name: &'static str,
    stop: Shutdown,
    task: JoinHandle<()>,
}

/// The parts of the configuration that a rootless cluster changes.
pub(super) struct Configs {
    /// The URL of the API in the administrator's kubeconfig.
    pub(super) api_url: String,
    pub(super) controllers: corten_controllers::Config,
    pub(super) node_agent: corten_node_agent::Config,
    pub(super) proxy: corten_proxy::Config,
}

impl Configs {
    /// The configuration of a cluster that root runs.
    pub(super) fn of(settings: &HostSettings) -> Self {
        Self {
            api_url: crate::cluster::url(settings.ip, crate::cluster::ports::API),
            controllers: corten_controllers::Config {
                leader_elect: Some(false),
                ..settings.controllers()
            },
            node_agent: node_agent(settings),
            proxy: proxy_config(settings),
        }
    }
}

/// Runs the cluster until `shutdown`, with a pid file.
pub async fn run(settings: HostSettings, paths: &Paths, shutdown: Shutdown) -> Result<()> {
    std::fs::create_dir_all(&settings.run_dir)?;
    std::fs::write(paths.pid_file(), std::process::id().to_string())
        .context("cannot write the pid file")?;
    let configs = Configs::of(&settings);
    let result = Box::pin(serve(&settings, configs, paths, &shutdown, |_| {})).await;
    let _ = std::fs::remove_file(paths.pid_file());
    result
}

/// Runs the cluster until `shutdown`. Once all roles have started, `on_start` gets the administrator's client.
pub(super) async fn serve(
    settings: &HostSettings,
    configs: Configs,
    paths: &Paths,
    shutdown: &Shutdown,
    on_start: impl FnOnce(&Client),
) -> Result<()> {
    let begin = Instant::now();
    let _ = std::fs::remove_file(paths.ready_file()); // left by a process that was killed
    let config = kubeconfig(&settings.pki, &configs.api_url, "corten", "admin")?;
    corten_base::pki::write_private(&paths.kubeconfig(), &config)?;
    let server = crate::cluster::url(settings.ip, crate::cluster::ports::API);
    let mut running = Vec::new();
    let started = Box::pin(start(settings, configs, &mut running, shutdown)).await;
    match &started {
        Ok(admin) => {
            on_start(admin);
            let node = wait_ready(admin, &settings.name, shutdown);
            if tokio::time::timeout(READY_TIMEOUT, node).await.is_err() {
                tracing::error!(
                    seconds = READY_TIMEOUT.as_secs(),
                    "the node is not Ready; the log says why"
                );
            } else if !shutdown.is_triggered() {
                if let Err(error) = crate::host::seed::dns(
                    &admin.clone().with_field_manager("corten-host"),
                    &settings.networks,
                )
                .await
                {
                    tracing::warn!("{error:#}");
                }
                for hint in settings.networks.hints(&server) {
                    tracing::warn!("{hint}");
                }
                let took = begin.elapsed();
                tracing::info!(
                    milliseconds = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
                    "cluster is ready"
                );
                std::fs::write(paths.ready_file(), took.as_millis().to_string())?;
            }
            shutdown.wait().await;
        }
        Err(error) => tracing::error!("cannot start: {error:#}"),
    }
    let _ = std::fs::remove_file(paths.ready_file());
    stop(running).await;
    started.map(drop)
}

async fn start(
    settings: &HostSettings,
    configs: Configs,
    running: &mut Vec<Running>,
    shutdown: &Shutdown,
) -> Result<Client> {
    let store = corten_store::Store::build(settings.embedded_store())
        .await
        .context("store")?;
    let channel = store.channel();
    launch(running, "store", shutdown, |stop| async move {
        store.run(stop).await.map_err(Into::into)
    });
    let server = corten_apiserver::Server::build_on(&apiserver(settings), channel)
        .await
        .context("apiserver")?;
    let client = |identity: Identity| {
        let CertRequest {
            common_name,
            organizations,
            ..
        } = identity.request;
        Client::from_channel(server.channel(User::authenticated(&common_name, organizations)))
    };
    let admin = client(identities::super_admin());
    let scheduler = client(identities::scheduler());
    let controllers = client(identities::controllers());
    let [node, proxy] = [(); 2].map(|()| client(identities::node_client(&settings.name)));
    launch(running, "apiserver", shutdown, |stop| async move {
        server.run(stop).await.map_err(Into::into)
    });
    let alone = corten_scheduler::Config {
        leader_elect: false,
        ..settings.scheduler()
    };
    let scheduler =
        corten_scheduler::Scheduler::build(alone, Some(scheduler)).context("scheduler")?;
    launch(running, "scheduler", shutdown, |stop| async move {
        scheduler.run(stop).await.map_err(Into::into)
    });
    let controllers =
        corten_controllers::Controllers::build(configs.controllers, Some(controllers))
            .context("controllers")?;
    launch(running, "controllers", shutdown, |stop| async move {
        controllers.run(stop).await.map_err(Into::into)
    });
    let agent = Box::pin(corten_node_agent::Agent::build(configs.node_agent, node)).await;
    let agent = agent.context("node-agent")?;
    launch(running, "node-agent", shutdown, |stop| async move {
        agent.run(stop).await;
        Ok(())
    });
    let proxy = corten_proxy::Proxy::build(configs.proxy, Some(proxy)).context("proxy")?;
    launch(running, "proxy", shutdown, |stop| async move {
        proxy.run(stop).await.map_err(Into::into)
    });
    Ok(admin)
}

/// The API server's configuration for `corten up`. As the only API server, it has no store members to discover, and no
/// other server to hand its clients to at shutdown.
fn apiserver(settings: &HostSettings) -> corten_apiserver::Config {
    corten_apiserver::Config {
        // Finalize an upgrade at once, because `corten up` upgrades all roles together and offers no rollback.
        finalize_upgrade: Some(true),
        store_discovery: None,
        startup_wait_seconds: None,
        shutdown_delay_seconds: None,
        ..settings.apiserver()
    }
}

/// The proxy's configuration for `corten up`, where there is no host daemon that could hold the sockets of cluster DNS
/// during a restart.
fn proxy_config(settings: &HostSettings) -> corten_proxy::Config {
    corten_proxy::Config {
        dns_handover_socket: None,
        ..settings.proxy()
    }
}

fn node_agent(settings: &HostSettings) -> corten_node_agent::Config {
    corten_node_agent::Config {
        image_gc_high_threshold: DISK_USED_PERCENT,
        image_gc_low_threshold: DISK_USED_PERCENT - 2,
        pressure_disk_percent: DISK_LEFT_PERCENT,
        // The only API server is in the same process.
        tunnel: false,
        ..settings.node_agent()
    }
}

/// Spawns a role as a task and adds it to `running`. If the role exits unexpectedly, `all` is triggered to stop the
/// other roles, because a restart is better than a partial cluster.
fn launch<F, R>(running: &mut Vec<Running>, name: &'static str, all: &Shutdown, role: R)
where
    F: Future<Output = Result<()>> + Send + 'static,
    R: FnOnce(Shutdown) -> F,
{
    let stop = Shutdown::new();
    let work = Box::pin(role(stop.clone()));
    let asked = stop.clone();
    let all = all.clone();
    let task = spawn(name, TaskKind::Critical, async move {
        let ended = work.await;
        if asked.is_triggered() {
            return;
        }
        match ended {
            Ok(()) => tracing::error!(role = name, "ended without being asked"),
            Err(error) => tracing::error!(role = name, "failed: {error:#}"),
        }
        all.trigger();
    });
    running.push(Running { name, stop, task });
}

async fn stop(running: Vec<Running>) {
    for role in running.into_iter().rev() {
        role.stop.trigger();
        if tokio::time::timeout(STOP_TIMEOUT, role.task).await.is_err() {
            tracing::warn!(role = role.name, "did not stop in time");
        }
    }
}

async fn wait_ready(admin: &Client, node: &str, shutdown: &Shutdown) {
    while !shutdown.is_triggered() {
        let found = admin.get_opt::<Node>("", node).await;
        if found.is_ok_and(|node| node.is_some_and(|node| crate::host::is_node_up(&node))) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
