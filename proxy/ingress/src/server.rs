//! The ingress process: drops its privileges, then serves what the control socket tells it to.
//!
//! Invariant: the ingress process holds no credentials of the cluster and can read no files of the host. It keeps
//! serving while the node's proxy is down.

mod access;
mod access_log;
mod backend;
mod body;
mod connection;
mod exchange;
mod external_auth;
mod failures;
mod filters;
mod forward;
mod headers;
mod loops;
mod memory;
mod meter;
mod mirror;
mod origin;
mod preamble;
mod rate_limit;
mod small_frames;
mod table;
mod target;
mod tls;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use clap::Parser;
use corten_base::process::Failure;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::telemetry::{self, TelemetryConfig};
use corten_ingress_config::model::COMPILED;
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::connection::Listener;
use self::table::Table;
use crate::control::{self, CURRENT, Counters, NEXT, Request};

/// The UID and GID of `nobody`, which the ingress process runs as.
const NOBODY: u32 = 65534;
/// How often the ingress process checks whether it is still in service, checks its memory, and flushes its access log.
const POLL: Duration = Duration::from_millis(250);
/// How long an ingress process keeps serving its open connections after a newer process has taken over.
const DRAIN_REPLACED: Duration = Duration::from_secs(600);
/// How long an ingress process keeps serving its open connections once the node no longer has an ingress.
const DRAIN_REMOVED: Duration = Duration::from_secs(5);
/// The number of client connections to the ingress of one node. It is also at most about a third of the process's limit
/// on open files.
///
/// Beyond this limit, new connections wait until others close.
///
/// The limit bounds the memory on hosts where the limit of open files is too high to do so.
const CONNECTIONS_MAX: u32 = 200_000;
/// The number of file descriptors that are not available for connections. They are reserved for listeners, their
/// duplicates in control messages, and the tokio runtime.
const FILES_RESERVED: u64 = 768;

/// The ingress process. The proxy starts it, with the control socket as standard input.
#[derive(Parser)]
struct Args {
    /// The directory of the control socket.
    dir: PathBuf,
    /// An opaque string that the process reports to the proxy, which compares it to decide whether the process is out
    /// of date.
    #[arg(long)]
    identity: String,
    /// The inode number of the control socket's file. The process drains and exits once the socket in the directory is
    /// no longer this file.
    #[arg(long)]
    inode: u64,
    /// The number of threads that serve requests.
    #[arg(long)]
    threads: usize,
    #[command(flatten)]
    telemetry: TelemetryConfig,
}

/// The listeners and the route table of the ingress process.
pub struct Server {
    state: Arc<State>,
    /// The listeners by port. `None` once the process is draining.
    listeners: Mutex<Option<BTreeMap<u16, Listener>>>,
    connections_max: u32,
    shedder: Mutex<memory::Shedder>,
}

/// The state that all connections of the ingress process share.
struct State {
    table: ArcSwap<Table>,
    /// Limits the number of client connections. Each connection holds one permit.
    permits: Arc<Semaphore>,
    /// Limits the number of concurrent HTTP/2 streams. Each stream beyond the first of its connection holds one permit.
    streams: Arc<Semaphore>,
    responses: [AtomicU64; 5],
    failures: failures::Failures,
    access_log: access_log::AccessLog,
    passwords: access::Passwords,
    clients: rate_limit::Clients,
    mirrors: mirror::Budget,
    hellos: loops::Hellos,
    meters: Arc<meter::Meters>,
}

/// Runs the ingress process; the first of `args` is the word `ingress`. Call it before any thread is started.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    match run(Args::parse_from(args)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("corten-ingress: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: Args) -> Result<(), Failure> {
    let control = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let files = corten_base::process::raise_file_limit();
    corten_base::tls::external::load_system_roots();
    let gauge = memory::Gauge::open()?;
    COMPILED.set_limit(gauge.regex_limit());
    drop_privileges(&args.dir).map_err(|error| format!("cannot drop privileges: {error}"))?;
    let _guard = telemetry::init(&args.telemetry, "corten-ingress")?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.threads)
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    // Only a third of the file descriptors go to client connections. Each client needs a second descriptor for its
    // backend, and the last third is for the backends of further HTTP/2 streams.
    let connections = u32::try_from(files.saturating_sub(FILES_RESERVED) / 3).unwrap_or(u32::MAX);
    let server = Arc::new(Server::start(connections.clamp(1, CONNECTIONS_MAX)));
    // Memory is checked by a thread of its own, because the threads that serve requests may all be busy.
    let limited = Arc::clone(&server);
    runtime.spawn_blocking(move || {
        loop {
            std::thread::sleep(POLL);
            limited.limit_memory(gauge.used(), gauge.limit);
        }
    });
    let controlled = Arc::clone(&server);
    runtime.spawn_blocking(move || {
        for stream in control.incoming() {
            if let Err(error) =
                stream.and_then(|stream| controlled.serve_control(&stream, &args.identity))
            {
                tracing::debug!(%error, "the control connection ended");
                std::thread::sleep(POLL);
            }
        }
    });
    let inode = |name| std::fs::metadata(name).ok().map(|file| file.ino());
    // The proxy renames the control socket from `NEXT` to `CURRENT`. The names are checked in that order, so that a
    // concurrent rename cannot hide the socket.
    while [NEXT, CURRENT]
        .into_iter()
        .any(|name| inode(name) == Some(args.inode))
    {
        std::thread::sleep(POLL);
        server.flush_access_log();
    }
    server.drain();
    tracing::info!(
        connections = server.connections(),
        "the ingress process drains"
    );
    let began = Instant::now();
    loop {
        std::thread::sleep(POLL);
        let limit = inode(CURRENT).map_or(DRAIN_REMOVED, |_| DRAIN_REPLACED);
        let is_done = server.connections() == 0 || began.elapsed() > limit;
        server.flush_access_log();
        if is_done {
            // The process exits directly instead of returning, because dropping the tokio runtime would wait for the
            // thread that serves the control socket.
            std::process::exit(0);
        }
    }
}

fn drop_privileges(dir: &Path) -> io::Result<()> {
    // The OOM score is reset, because the proxy is protected from the OOM killer, and a process whose memory untrusted
    // clients can grow must not inherit that. This is best effort, because lowering a positive score needs a
    // capability.
    let _ = std::fs::write("/proc/self/oom_score_adj", "0");
    prctl::set_name(c"corten-ingress")?;
    std::os::unix::fs::chroot(dir)?;
    std::env::set_current_dir("/")?;
    setgroups(&[])?;
    setgid(Gid::from_raw(NOBODY))?;
    setuid(Uid::from_raw(NOBODY))?;
    prctl::set_dumpable(false)?;
    Ok(prctl::set_no_new_privs()?)
}

impl Server {
    /// Creates the ingress server, without listeners or routes. Call it inside a Tokio runtime.
    #[expect(
        clippy::disallowed_methods,
        reason = "a connection has no tenant when it is accepted"
    )]
    pub fn start(connections_max: u32) -> Self {
        corten_base::tls::install_provider();
        let state = Arc::new(State {
            table: ArcSwap::default(),
            permits: Arc::new(Semaphore::new(connections_max as usize)),
            streams: Arc::new(Semaphore::new(connections_max as usize)),
            responses: Default::default(),
            failures: Default::default(),
            access_log: Default::default(),
            passwords: Default::default(),
            clients: Default::default(),
            mirrors: Default::default(),
            hellos: Default::default(),
            meters: Arc::default(),
        });
        let weak = Arc::downgrade(&state);
        spawn("idle-connections", TaskKind::Critical, async move {
            while let Some(state) = weak.upgrade() {
                state.table.load().close_idle();
                state.failures.tick();
                drop(state);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        Self {
            state,
            listeners: Mutex::new(Some(BTreeMap::new())),
            connections_max,
            shedder: Mutex::default(),
        }
    }

    fn serve_control(&self, stream: &UnixStream, identity: &str) -> io::Result<()> {
        if !rustix::net::sockopt::socket_peercred(stream)?.uid.is_root() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        {
            let listeners = self.listeners.lock();
            let sockets: Vec<_> = listeners
                .iter()
                .flatten()
                .map(|(_, it)| it.socket.as_fd())
                .collect();
            control::send(stream, &identity, &sockets)?;
        }
        loop {
            let (request, sockets) = control::receive(stream, u32::MAX)?;
            self.apply(request, sockets)?;
            let counters = Counters {
                responses: self
                    .state
                    .responses
                    .each_ref()
                    .map(|count| count.swap(0, Ordering::Relaxed)),
                connections: self.connections(),
                lines_dropped: self.state.access_log.take_dropped(),
                failures: self.state.failures.read(),
            };
            control::send(stream, &counters, &[])?;
        }
    }

    /// Applies a control request from the proxy: replaces the route table, then opens and closes listeners. `files` has
    /// one socket for each port, followed by the access log's file if there is one.
    pub fn apply(&self, request: Request, files: Vec<OwnedFd>) -> io::Result<()> {
        let mut listeners = self.listeners.lock();
        let listeners = listeners
            .as_mut()
            .ok_or_else(|| io::Error::other("draining"))?;
        if !request.update.is_empty() {
            let table = self
                .state
                .table
                .load()
                .updated(request.update, &self.state.meters);
            self.state.table.store(Arc::new(table));
        }
        listeners.retain(|port, listener| request.ports.get(port) == Some(&listener.has_tls()));
        let mut files = files.into_iter();
        for ((port, tls), socket) in request.ports.into_iter().zip(&mut files) {
            if let std::collections::btree_map::Entry::Vacant(entry) = listeners.entry(port) {
                entry.insert(Listener::start(&self.state, port, tls, socket.into())?);
            }
        }
        self.state.access_log.set_file(files.next().map(Into::into));
        Ok(())
    }

    /// Frees memory of the largest holders if the process, which uses `used` out of `limit` bytes, is short of it. Also
    /// frees compiled regular expressions if those are near their own limit.
    pub fn limit_memory(&self, used: u64, limit: u64) {
        let table = self.state.table.load_full();
        memory::evict_expressions(
            table.all_routes(),
            COMPILED.used() as u64,
            COMPILED.limit() as u64,
        );
        self.shedder.lock().shed(&self.state.meters, used, limit);
    }

    /// Writes the buffered lines of the access log to its file. Blocks on the disk.
    pub fn flush_access_log(&self) {
        self.state.access_log.flush();
    }

    /// Stops accepting connections, and closes each open connection as soon as no request would be lost.
    pub fn drain(&self) {
        self.listeners.lock().take();
    }

    /// The number of open connections of clients.
    pub fn connections(&self) -> u32 {
        self.connections_max - u32::try_from(self.state.permits.available_permits()).unwrap_or(0)
    }
}
