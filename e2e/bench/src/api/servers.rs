//! Starts an API server on a one-member store for a benchmark, Corten's or upstream's. Dropping the handle kills both
//! processes.
//!
//! Invariant: all compared servers have the same certificates, mutual TLS on every connection, RBAC, fsync, no audit
//! log and high concurrency limits, and keep their own defaults otherwise.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use corten_base::ports::free_port;

use super::client::{Call, Client, Connection, Format, Target};
use super::setup;
use crate::harness::cluster::Cluster;
use crate::harness::pki::Pki;
use crate::harness::process::Process;
use crate::harness::{Binaries, Side};

/// How long to wait for a server to become ready. kube-apiserver first creates its system objects, which takes a while
/// on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(180);
/// The number of connections that the clients of a load share, as a few processes with client-go would.
pub(crate) const CONNECTIONS: usize = 4;

/// The flags that give both API servers high concurrency limits. The benchmark's user is in the API Priority and
/// Fairness level `global-default`, which gets a twelfth of the total concurrency. With these limits, that share is
/// enough for 1,000 clients.
pub const UNLIMITED: [&str; 2] = [
    "--max-requests-inflight=10000",
    "--max-mutating-requests-inflight=5000",
];

/// The running API server and store of one compared implementation, with clients for them.
pub struct ControlPlane {
    pub(crate) side: Side,
    pub(crate) api: Process,
    pub(crate) store: Cluster,
    /// Connects to the API server as a member of `system:masters`.
    pub(crate) admin: Target,
    /// Connects to the API server as the user that sends the benchmark's loads.
    pub(crate) bench: Target,
    /// Connects to the API server as the controller manager's user, which has its own priority level.
    pub(crate) controller: Target,
    /// The open connections of the user that sends the benchmark's loads.
    pub(crate) client: Client,
    /// The bytes sent and received so far on all sockets to the API server.
    pub(crate) wire: Arc<AtomicU64>,
    /// Number of large ConfigMaps that exist for the list loads.
    pub(crate) big: usize,
    pub(crate) has_pods: bool,
    /// What a controller manager and a scheduler are started with.
    pub(super) launch: Launch,
}

pub(super) struct Launch {
    pub(super) controllers: PathBuf,
    pub(super) scheduler: PathBuf,
    pub(super) pki: Pki,
    pub(super) logs: PathBuf,
}

impl ControlPlane {
    /// Starts the store and the API server, waits until they are ready, and creates the namespaces and roles that the
    /// loads use.
    ///
    /// Data goes under `dir`. The servers log to `<side>-apiserver.log` and `<side>-store-0.log` in `logs`.
    pub async fn start(binaries: &Binaries, pki: &Pki, dir: &Path, logs: &Path) -> Result<Self> {
        Self::start_with(binaries, pki, dir, logs, &UNLIMITED.map(str::to_owned)).await
    }

    /// Like `start`, but passes `extra_flags` to the API server in place of the high concurrency limits.
    pub async fn start_with(
        binaries: &Binaries,
        pki: &Pki,
        dir: &Path,
        logs: &Path,
        extra_flags: &[String],
    ) -> Result<Self> {
        let side = binaries.side;
        let mut store = Cluster::start(binaries, dir, logs, 1, Some(pki), &[])?;
        listening(&mut store.members[0], &store.endpoints[0]).await?;
        let api_port = free_port();
        let mut flags = api_flags(side, pki, dir, &store.endpoints[0], api_port);
        // kube-apiserver refuses an authorization file together with a list of authorization modes.
        let names_file = |flag: &String| flag.starts_with("--authorization-config=");
        if extra_flags.iter().any(names_file) {
            flags.retain(|flag| !flag.starts_with("--authorization-mode="));
        }
        flags.extend_from_slice(extra_flags);
        let log = logs.join(format!("{}-apiserver.log", side.name()));
        let mut api = Process::start(&binaries.apiserver(), &flags, log)?;
        let wire = Arc::new(AtomicU64::new(0));
        let target = |name: &str| {
            pki.http2_client(name)
                .map(|tls| Target::new(api_port, tls, Arc::clone(&wire)))
        };
        let admin = target("admin")?;
        let bench = target("bench")?;
        ready(&mut api, &admin).await?;
        let plane = Self {
            side,
            api,
            store,
            client: bench.client(CONNECTIONS).await?,
            admin,
            bench,
            controller: target("controller")?,
            wire,
            big: 0,
            has_pods: false,
            launch: Launch {
                controllers: binaries.controllers(),
                scheduler: binaries.scheduler(),
                pki: pki.clone(),
                logs: logs.to_owned(),
            },
        };
        let prepared = setup::prepare(&plane).await;
        prepared.with_context(|| format!("{}: {}", side.name(), plane.api.last_lines()))?;
        Ok(plane)
    }

    /// Opens a connection as a member of `system:masters`.
    pub async fn connect_as_admin(&self) -> Result<Connection> {
        self.admin.connect().await
    }
}

fn api_flags(side: Side, pki: &Pki, dir: &Path, url: &str, port: u16) -> Vec<String> {
    let store_prefix = match side {
        Side::Ours | Side::Previous => "store",
        Side::Theirs => "etcd",
    };
    let mut flags = vec![
        format!("--secure-port={port}"),
        "--bind-address=127.0.0.1".to_owned(),
        "--advertise-address=127.0.0.1".to_owned(),
        "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local".to_owned(),
    ];
    for (flag, name, extension) in [
        (format!("{store_prefix}-cafile"), "ca", "crt"),
        (format!("{store_prefix}-certfile"), "admin", "crt"),
        (format!("{store_prefix}-keyfile"), "admin", "key"),
        ("tls-cert-file".to_owned(), "server", "crt"),
        ("tls-private-key-file".to_owned(), "server", "key"),
        ("kubelet-client-certificate".to_owned(), "admin", "crt"),
        ("kubelet-client-key".to_owned(), "admin", "key"),
        ("client-ca-file".to_owned(), "ca", "crt"),
        ("service-account-key-file".to_owned(), "sa", "pub"),
        ("service-account-signing-key-file".to_owned(), "sa", "key"),
    ] {
        flags.push(format!("--{flag}={}", pki.at(name, extension).display()));
    }
    match side {
        Side::Ours | Side::Previous => flags.push(format!("--store-endpoints={url}")),
        Side::Theirs => flags.extend([
            format!("--etcd-servers={url}"),
            format!("--cert-dir={}", dir.join("upstream-certs").display()),
            // Turn off kube-apiserver's endpoint reconciler, because it refuses to advertise a loopback address.
            "--endpoint-reconciler-type=none".to_owned(),
            "--authorization-mode=Node,RBAC".to_owned(),
            // Enable NodeRestriction in kube-apiserver for a fair comparison, because Corten always enables it.
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            // Allow privileged pods in kube-apiserver, to match Corten, which always allows them and leaves
            // restrictions to Pod Security admission.
            "--allow-privileged=true".to_owned(),
        ]),
    }
    flags
}

/// Waits until the server at `url` accepts TCP connections. Fails if `process` exits or takes too long.
async fn listening(process: &mut Process, url: &str) -> Result<()> {
    let until = Instant::now() + READY_TIMEOUT;
    while tokio::net::TcpStream::connect(url.trim_start_matches("https://"))
        .await
        .is_err()
    {
        pause_or_fail(process, until, "does not listen").await?;
    }
    Ok(())
}

pub(crate) async fn ready(process: &mut Process, target: &Target) -> Result<()> {
    let until = Instant::now() + READY_TIMEOUT;
    loop {
        let asked = async {
            let connection = target.connect().await?;
            let call = Call::get("/readyz".to_owned(), Format::Json);
            connection.call(call).await
        };
        match asked.await {
            Ok(_) => return Ok(()),
            Err(error) => pause_or_fail(process, until, &format!("{error:#}")).await?,
        }
    }
}

/// Sleeps before a retry. Fails if the process has exited or the deadline has passed.
async fn pause_or_fail(process: &mut Process, until: Instant, why: &str) -> Result<()> {
    if process.has_exited()? || Instant::now() >= until {
        bail!(
            "a server is not ready: {why}; it wrote\n{}",
            process.last_lines()
        );
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    Ok(())
}
