//! `corten host`: the daemon for what no role owns. It renews certificates, follows the store's membership, holds the
//! virtual IP, takes backups and, without systemd, keeps the roles running.
//!
//! Invariant: the host daemon starts even while the API server is down, and killing the daemon stops no role.

mod address;
mod configuration;
mod health;
mod identity;
mod manifests;
pub(crate) mod members;
mod metrics;
mod reserved_ports;
mod vip;

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use corten_base::admin::AdminServer;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::{Cache, CacheOptions};
use corten_client::options::ListOptions;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cluster::roles::Role;
use crate::cluster::{DNS_HANDOVER_SOCKET, ports};
use crate::host::config::{Installation, Manager};
use crate::host::context::Context;
use crate::host::layout::Layout;
use crate::host::release::{Version, installed};
use crate::host::units::{self, Children, Systemd, Unit};
use crate::host::{certificates, kubelet, seed, tick};

/// Runs the host daemon until `shutdown`. On SIGHUP, the daemon re-executes itself from the release that its symbolic
/// link points to, which also reloads its settings.
pub async fn run(installation: Installation, shutdown: Shutdown) -> Result<()> {
    let hangups = signal(SignalKind::hangup())?;
    Box::pin(identity::admit(&installation)).await?;
    units::register(&installation, Unit::Host)?;
    crate::host::render::record_start(&installation, Unit::Host);
    spawn(
        "re-execute",
        TaskKind::Critical,
        re_execute(installation.layout.clone(), hangups),
    );
    installation.pki().repair();
    // Issue certificates first, because the API client below needs one. A failure, as on a full disk, must not keep the
    // roles from starting.
    if installation.is_server()
        && let Err(error) = certificates::issue(&installation)
    {
        tracing::error!("cannot issue certificates: {error:#}");
    }
    let client = installation.client();
    let client = client.map_err(|error| certificates::explain(&installation, error))?;
    let own = ListOptions::default().fields(&format!("metadata.name={}", installation.host.name));
    let context = Context {
        units: installation.units(),
        own_node: Cache::start(&client, CacheOptions::all().select(own), &shutdown),
        client,
        installation: Arc::new(installation),
        admin: AdminServer::new("host"),
        shutdown,
    };
    let address = SocketAddr::from(([127, 0, 0, 1], ports::HOST));
    let serving = context
        .admin
        .serve(address, None, context.shutdown.clone())
        .await;
    serving.with_context(|| format!("cannot listen on {address}"))?;
    hold_dns_sockets(context.installation.layout.clone());
    start_tasks(&context);
    configuration::start(&context);
    let vip = spawn(
        "vip",
        TaskKind::Critical,
        Box::pin(vip::run(context.clone())),
    );
    let installation = &context.installation;
    match installation.host.manager {
        Manager::Systemd => context.shutdown.wait().await,
        Manager::Children => {
            Children::new(&installation.layout)
                .supervise(installation.roles(), &context.shutdown)
                .await;
        }
    }
    Ok(vip.await?)
}

/// Holds the listening sockets of cluster DNS in the host daemon, so that pods' queries are not lost while the proxy
/// restarts. The sockets are not held if the proxy goes back to an older release than the daemon's, because the proxy
/// of Corten 0.2 does not ask for them and needs to bind their port itself.
fn hold_dns_sockets(layout: Layout) {
    let path = layout.run_dir().join(DNS_HANDOVER_SOCKET);
    let parse = |version: &str| version.parse::<Version>().ok();
    let are_wanted = move || {
        let next = installed::active(&layout, Unit::Role(Role::Proxy));
        next.is_ok_and(|next| parse(&next) >= parse(corten_base::version::version()))
    };
    if let Err(error) = corten_proxy::dns::handover::start_holder(&path, are_wanted) {
        tracing::warn!(%error, "DNS queries will be lost while the proxy restarts");
    }
}

/// Spawns the host daemon's background tasks that have nothing to hand over at shutdown, and so need not be waited for.
fn start_tasks(context: &Context) {
    spawn(
        "catch-up",
        TaskKind::Background,
        Box::pin(catch_up(context.clone())),
    );
    spawn(
        "health",
        TaskKind::Background,
        Box::pin(health::run(context.clone())),
    );
    spawn(
        "metrics",
        TaskKind::Background,
        Box::pin(metrics::run(context.clone())),
    );
    spawn(
        "certificates",
        TaskKind::Critical,
        Box::pin(certificates::run(context.clone())),
    );
    let file = context.installation.layout.servers_file();
    let servers =
        corten_client::servers::follow(context.client.clone(), file, context.shutdown.clone());
    spawn("api-servers", TaskKind::Critical, servers);
    spawn(
        "upgrade",
        TaskKind::Critical,
        crate::upgrade::run(context.clone()),
    );
    spawn(
        "rotation",
        TaskKind::Critical,
        Box::pin(crate::rotation::follow(context.clone())),
    );
    if context.installation.host.has_kubelet {
        spawn(
            "pod-network",
            TaskKind::Background,
            Box::pin(kubelet::run_network(context.clone())),
        );
    }
    if context.installation.cluster.hardened {
        spawn(
            "reserved-ports",
            TaskKind::Background,
            reserved_ports::run(context.clone()),
        );
    }
    if context.installation.is_server() {
        start_server_tasks(context);
    }
    spawn(
        "address",
        TaskKind::Background,
        Box::pin(address::run(context.clone())),
    );
    spawn(
        "identity",
        TaskKind::Critical,
        Box::pin(identity::run(context.clone())),
    );
}

/// Spawns the background tasks that only a server's daemon has.
fn start_server_tasks(context: &Context) {
    spawn(
        "members",
        TaskKind::Critical,
        Box::pin(members::run(context.clone())),
    );
    spawn(
        "manifests",
        TaskKind::Background,
        Box::pin(manifests::run(context.clone())),
    );
    spawn(
        "backups",
        TaskKind::Critical,
        Box::pin(crate::backup::server::run(context.clone())),
    );
}

/// Sets up what `corten init` and `corten join` of an older release did not: the current systemd units and, on a
/// server, the API objects for CA rotation, the cluster's configuration and DNS.
async fn catch_up(context: Context) {
    let installation = &context.installation;
    if installation.host.manager == Manager::Systemd
        && !installation.host.has_kubelet
        && Systemd::is_outdated()
        && let Err(error) = Systemd::install(installation).await
    {
        tracing::warn!("cannot bring the systemd units up to date: {error:#}");
    }
    while installation.is_server()
        && tick(std::time::Duration::from_secs(60), &context.shutdown).await
    {
        let seeded = async {
            let readers = [seed::rotation_readers(), seed::configuration_readers()];
            for object in readers.into_iter().flatten() {
                seed::apply_object(&context.client, object).await?;
            }
            seed::dns(&context.client, &installation.cluster.networks).await
        };
        match seeded.await {
            Ok(()) => return,
            Err(error) => tracing::debug!("{error:#}"),
        }
    }
}

/// Restarts the host daemon from its linked release on each SIGHUP, unless its settings are invalid. `execve` keeps the
/// process ID, so the roles remain this process's children.
async fn re_execute(layout: Layout, mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        if let Err(error) = Installation::load(&layout) {
            tracing::error!("not restarting: {error:#}");
            continue;
        }
        tracing::info!("SIGHUP received, restarting");
        let mut command = std::process::Command::new(layout.launcher(Unit::Host));
        let error = command.args(std::env::args_os().skip(1)).exec();
        tracing::error!(%error, "cannot execute the linked release; this one keeps running");
    }
}
