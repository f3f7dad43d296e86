//! Runs the API server and the additions of a cluster over a store in memory, and answers the control socket.
//!
//! Invariant: when a cluster is ready, the Service `kubernetes` has the port of this API server, and not that of the
//! server from which a saved state came.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_apiserver::objects::{Objects, Resource};
use corten_apiserver::storage::{Endpoints, Store};
use corten_apiserver::{Config, Embedding, Server};
use corten_base::admin::{Loops, Readiness};
use corten_base::clock;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::tasks::{TaskKind, spawn};
use corten_base::ticks;
use corten_store_services::memory::Memory;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::control::{self, Request};
use super::directory::{Description, Directory};
use super::keys::KeyFiles;
use super::state::{self, Settings};
use crate::additions::Keys;

/// How long a test cluster may take to become ready. It is generous, because many may start at once on few cores.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a starting test cluster waits for a readiness check to be set, before it runs all checks again anyway.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a test cluster checks that its directory still exists.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The tasks of a cluster that has been started.
pub(super) struct Running {
    server: JoinHandle<std::io::Result<()>>,
    additions: JoinHandle<Result<()>>,
    shutdown: Shutdown,
}

impl Running {
    /// Starts a cluster on `store`, and returns when it is ready and its kubeconfig is in `directory`.
    pub(super) async fn start(
        directory: &Directory,
        settings: Settings,
        store: Memory,
        shutdown: &Shutdown,
    ) -> Result<Self> {
        let control = control::listen(directory)?;
        let files = settings.keys.write(directory)?;
        let config = config(&settings, &files);
        let channel = store.channel();
        forget_servers(&Store::new(Endpoints::in_process(channel.clone()), None)).await?;
        let embedding = embedding(&settings, &config)?;
        let has_endpoints = embedding.publishes_endpoints;
        let server = Server::build_embedded(&config, Some(channel), embedding).await?;
        let keys = Keys {
            root_ca_file: Some(files.ca_certificate.clone()),
            service_account_key_file: Some(files.service_account_key.clone()),
            signing_ca: Some((files.ca_certificate.clone(), files.ca_key.clone())),
        };
        let additions = settings.with.prepare(&server, keys, settings.level)?;
        let readiness = server.admin().readiness();
        let loops = server.admin().loops();
        let registry = Arc::clone(server.registry());
        let address = server.address()?;
        let description = Description {
            server: format!("https://{address}"),
            kubernetes_version: format!("1.{}", settings.level),
            with: settings.with.to_string(),
            started_at: clock::host_now(),
        };
        let additions = additions.run(shutdown.clone());
        let mut running = Self {
            server: spawn(
                "apiserver",
                TaskKind::Critical,
                server.run(shutdown.clone()),
            ),
            additions: spawn("additions", TaskKind::Critical, additions),
            shutdown: shutdown.clone(),
        };
        let kubeconfig = files.kubeconfig(&description.server)?;
        // Both futures are dropped for good when the other has finished.
        tokio::select! {
            biased;
            ended = running.ended() => {
                ended?;
                bail!("it got SIGTERM or SIGINT");
            }
            ready = until_ready(&readiness) => ready?,
        }
        // The cluster is of use even if the Service `kubernetes` of a loaded state cannot be corrected.
        if let Err(error) = adopt_service(&*registry, address.port(), has_endpoints).await {
            tracing::warn!("the Service kubernetes does not point to this API server: {error:#}");
        }
        directory.publish(&kubeconfig, &description)?;
        let answers = control::serve(control, move |request| {
            answer(request, settings.clone(), store.clone(), loops.clone())
        });
        spawn_until("control", shutdown, answers);
        let removal = stop_when_removed(directory.clone(), shutdown.clone());
        spawn_until("directory", shutdown, removal);
        Ok(running)
    }

    /// Waits until the cluster is told to stop, or fails.
    pub(super) async fn ended(&mut self) -> Result<()> {
        // All futures are cancel-safe.
        tokio::select! {
            biased;
            () = self.shutdown.wait() => Ok(()),
            ended = &mut self.server => ended?.context("the API server has failed"),
            ended = &mut self.additions => ended?,
        }
    }
}

fn config(settings: &Settings, files: &KeyFiles) -> Config {
    Config {
        bind_address: Some(Ipv4Addr::LOCALHOST.into()),
        advertise_address: Some(crate::host::address(true)),
        secure_port: Some(0),
        api_level: Some(settings.level),
        tls_cert_file: Some(files.serving_certificate.clone()),
        tls_private_key_file: Some(files.serving_key.clone()),
        client_ca_file: Some(files.ca_certificate.clone()),
        service_account_signing_key_file: Some(files.service_account_key.clone()),
        ..Config::default()
    }
}

fn embedding(settings: &Settings, config: &Config) -> Result<Embedding> {
    let mut embedding = Embedding::upstream();
    embedding.history = true;
    embedding.simulated_nodes = true;
    // On a host without a network the Service `kubernetes` can have no endpoint, which is not worth a warning here.
    embedding.publishes_endpoints = config.advertise_address.is_some_and(|ip| !ip.is_loopback());
    embedding.controller_work = settings.with.needs_controller_work();
    if !settings.with.makes_service_accounts() {
        embedding.admission.disable("ServiceAccount")?;
    }
    Ok(embedding)
}

/// Removes the records by which the API server of a loaded state has announced itself. Otherwise its port would stay
/// in the endpoints of the Service `kubernetes` until its lease expires.
async fn forget_servers(store: &Store) -> Result<()> {
    for (server, _) in store.announced().await? {
        store.withdraw(&server).await?;
    }
    Ok(())
}

/// Makes the Service `kubernetes` of a loaded state describe this API server, which listens on `port`.
async fn adopt_service(objects: &dyn Objects, port: u16, has_endpoints: bool) -> Result<()> {
    set_target_port(objects, port).await?;
    if !has_endpoints {
        clear_endpoints(objects).await?;
    }
    Ok(())
}

/// Removes the addresses from the Endpoints and the EndpointSlice `kubernetes` of a loaded state. An API server that has
/// no address to publish never writes these objects.
async fn clear_endpoints(objects: &dyn Objects) -> Result<()> {
    const SLICES: Resource = Resource {
        group: "discovery.k8s.io",
        name: "endpointslices",
    };
    for (resource, field) in [
        (Resource::core("endpoints"), "subsets"),
        (SLICES, "endpoints"),
    ] {
        let Some(mut object) = objects.latest(resource, "default", "kubernetes").await? else {
            continue;
        };
        if let Some(fields) = object.as_object_mut() {
            fields.remove(field);
        }
        objects.update(resource, "default", object).await?;
    }
    Ok(())
}

/// Points the Service `kubernetes` of a loaded state to `port`. The API server sets that port only in a new Service.
async fn set_target_port(objects: &dyn Objects, port: u16) -> Result<()> {
    const SERVICES: Resource = Resource::core("services");
    let service = objects.latest(SERVICES, "default", "kubernetes").await?;
    let mut service = service.context("it does not exist")?;
    let target = service.pointer_mut("/spec/ports/0/targetPort");
    if let Some(target) = target.filter(|target| **target != port) {
        *target = port.into();
        objects.update(SERVICES, "default", service).await?;
    }
    Ok(())
}

/// Waits until all readiness checks pass.
async fn until_ready(readiness: &Readiness) -> Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        // The future is created before the checks run, so that a change in between is not missed.
        let changed = readiness.changed();
        let mut outcomes = readiness.run().into_iter();
        let Some((check, Err(reason))) = outcomes.find(|(_, outcome)| outcome.is_err()) else {
            return Ok(());
        };
        ensure!(
            Instant::now() < deadline,
            "it is not ready after {READY_TIMEOUT:?}: {check}: {reason}"
        );
        let _ = tokio::time::timeout(RECHECK_INTERVAL, changed).await;
    }
}

async fn answer(
    request: Request,
    settings: Settings,
    store: Memory,
    loops: Loops,
) -> Result<Vec<u8>> {
    match request {
        Request::State => {
            let settings = Settings {
                skipped: clock::skipped(),
                ..settings
            };
            state::encode(&settings, &store.save())
        }
        Request::Skip(duration) => {
            crate::skip::skip(duration, &loops).await?;
            Ok(format!("{:.0}", clock::now()).into_bytes())
        }
    }
}

/// Stops the cluster if somebody removes its directory, because no command could find the cluster any more.
async fn stop_when_removed(directory: Directory, shutdown: Shutdown) {
    while directory.path().try_exists().unwrap_or(true) {
        ticks::next(DIRECTORY_CHECK_INTERVAL).await;
    }
    shutdown.trigger();
}
