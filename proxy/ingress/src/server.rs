//! The ingress process: drops its privileges, then serves what the control socket tells it to.
//!
//! Invariant: it holds no credentials of the cluster and sees no file, and it keeps serving while the proxy is away.

mod access;
mod access_log;
mod backend;
mod body;
mod connection;
mod exchange;
mod external_auth;
mod filters;
mod forward;
mod headers;
mod loops;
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
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::connection::Listener;
use self::table::Table;
use crate::control::{self, CURRENT, Counters, NEXT, Request};

/// The user and group `nobody`.
const NOBODY: u32 = 65534;
/// How often the process checks whether it is still in service.
const POLL: Duration = Duration::from_millis(250);
/// How long connections may last after a newer process took over.
const DRAIN_REPLACED: Duration = Duration::from_secs(600);
/// How long they may last once the node has no ingress any more.
const DRAIN_REMOVED: Duration = Duration::from_secs(5);
/// Bounds memory where the limit of open files does not.
const CONNECTIONS_MAX: u32 = 200_000;
/// File descriptors for listeners, their duplicates in control messages, and the runtime.
const FILES_RESERVED: u64 = 768;

/// The ingress process. The proxy starts it, with the control socket as standard input.
#[derive(Parser)]
struct Args {
    /// The directory of the control socket.
    dir: PathBuf,
    /// What the proxy compares to decide whether the process is out of date.
    #[arg(long)]
    identity: String,
    /// The inode of the control socket's file.
    #[arg(long)]
    inode: u64,
    /// Threads that serve requests.
    #[arg(long)]
    threads: usize,
    #[command(flatten)]
    telemetry: TelemetryConfig,
}

/// The listeners and the route table of the process.
pub struct Server {
    state: Arc<State>,
    /// `None` once the process drains.
    listeners: Mutex<Option<BTreeMap<u16, Listener>>>,
    connections_max: u32,
}

/// What all connections share.
struct State {
    table: ArcSwap<Table>,
    /// One permit for each connection of a client.
    permits: Arc<Semaphore>,
    /// One permit for each HTTP/2 stream beyond the first of its connection.
    streams: Arc<Semaphore>,
    responses: [AtomicU64; 5],
    access_log: access_log::AccessLog,
    passwords: access::Passwords,
    clients: rate_limit::Clients,
    mirrors: mirror::Budget,
    hellos: loops::Hellos,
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
    drop_privileges(&args.dir).map_err(|error| format!("cannot drop privileges: {error}"))?;
    let _guard = telemetry::init(&args.telemetry, "corten-ingress")?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.threads)
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    // A client needs a second descriptor for its backend. The last third is for the backends of further HTTP/2 streams.
    let connections = u32::try_from(files.saturating_sub(FILES_RESERVED) / 3).unwrap_or(u32::MAX);
    let server = Arc::new(Server::start(connections.clamp(1, CONNECTIONS_MAX)));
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
    // In the order of the rename, so that it is not missed.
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
            // Dropping the runtime would wait for the control thread.
            std::process::exit(0);
        }
    }
}

fn drop_privileges(dir: &Path) -> io::Result<()> {
    // The proxy is protected from the OOM killer, and a process that strangers can grow must not inherit that.
    // Best effort: lowering a positive score needs a capability.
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
    /// Starts without listeners. Call it inside a Tokio runtime.
    pub fn start(connections_max: u32) -> Self {
        corten_base::tls::install_provider();
        let state = Arc::new(State {
            table: ArcSwap::default(),
            permits: Arc::new(Semaphore::new(connections_max as usize)),
            streams: Arc::new(Semaphore::new(connections_max as usize)),
            responses: Default::default(),
            access_log: Default::default(),
            passwords: Default::default(),
            clients: Default::default(),
            mirrors: Default::default(),
            hellos: Default::default(),
        });
        let weak = Arc::downgrade(&state);
        spawn("idle-connections", TaskKind::Critical, async move {
            while weak
                .upgrade()
                .map(|state| state.table.load().close_idle())
                .is_some()
            {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        Self {
            state,
            listeners: Mutex::new(Some(BTreeMap::new())),
            connections_max,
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
            };
            control::send(stream, &counters, &[])?;
        }
    }

    /// Swaps the table, then opens and closes listeners.
    pub fn apply(&self, request: Request, files: Vec<OwnedFd>) -> io::Result<()> {
        let mut listeners = self.listeners.lock();
        let listeners = listeners
            .as_mut()
            .ok_or_else(|| io::Error::other("draining"))?;
        if !request.update.is_empty() {
            let table = self.state.table.load().updated(request.update);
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

    /// Writes the buffered lines. It blocks.
    pub fn flush_access_log(&self) {
        self.state.access_log.flush();
    }

    /// Stops accepting, and closes each connection when no request would be lost.
    pub fn drain(&self) {
        self.listeners.lock().take();
    }

    /// The number of open connections of clients.
    pub fn connections(&self) -> u32 {
        self.connections_max - u32::try_from(self.state.permits.available_permits()).unwrap_or(0)
    }
}
