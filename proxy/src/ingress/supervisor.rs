//! Binds the ingress's ports, and starts, adopts, configures and replaces its process. All calls block.
//!
//! Invariant: both the proxy and the ingress process hold each listening socket, so no client is refused while one of
//! the two restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use corten_api::rules::ingress::{GATEWAY_PORT, HTTP_PORT, HTTPS_PORT};
use corten_ingress::control::{
    self, ACCESS_LOG_BYTES, CURRENT, Counters, NEXT, PORTS_MAX, Request,
};
use corten_ingress_config::model::{Config, Ports};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

/// The path from which the ingress process is started: the proxy's own executable. This path works even after the
/// executable's file was replaced or deleted.
const EXECUTABLE: &str = "/proc/self/exe";
/// The time limit for one response of the ingress process, which may have to load thousands of TLS keys first.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The size limit for a message from the ingress process. That process is not trusted. Its largest message lists the
/// 1,024 kinds of failed requests that it can remember.
const RESPONSE_BYTES_MAX: u32 = 4 << 20;
/// The listen backlog of the ingress's sockets, in which connections wait while a crashed ingress process is replaced.
/// The kernel caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

pub(super) struct Supervisor {
    dir: PathBuf,
    access_log: PathBuf,
    /// Whether the last attempt to open the access log has failed.
    is_log_broken: bool,
    threads: NonZeroUsize,
    sockets: BTreeMap<u16, TcpListener>,
    link: Option<Link>,
    /// The ingress processes that this proxy has started and not yet reaped.
    children: Vec<Child>,
}

/// The result of [`Supervisor::apply`].
#[derive(Default)]
pub(super) struct Applied {
    pub(super) open: BTreeSet<u16>,
    /// The ports that could not be bound, each with the reason.
    pub(super) failed: BTreeMap<u16, String>,
    pub(super) counters: Counters,
    /// Whether the supervisor of the ingress process has nothing to do: there is no port to bind, and no process to
    /// check or reap.
    pub(super) is_idle: bool,
}

struct Link {
    stream: UnixStream,
    sent: Option<Config>,
}

impl Supervisor {
    pub(super) fn new(dir: PathBuf, access_log: PathBuf, threads: NonZeroUsize) -> Self {
        Self {
            dir,
            access_log,
            is_log_broken: false,
            threads,
            sockets: BTreeMap::new(),
            link: None,
            children: Vec::new(),
        }
    }

    /// Makes an ingress process serve `config` on `ports`, and starts or replaces the process if needed. If there is no
    /// port to serve, no process runs.
    pub(super) fn apply(&mut self, ports: &Ports, config: &Config) -> io::Result<Applied> {
        self.children
            .retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        let was_linked = self.link.is_some();
        self.try_apply(ports, config).or_else(|error| {
            if !was_linked {
                return Err(error);
            }
            tracing::warn!(%error, "lost the connection to the ingress process");
            self.try_apply(ports, config)
        })
    }

    fn try_apply(&mut self, ports: &Ports, config: &Config) -> io::Result<Applied> {
        let link = match self.link.take() {
            Some(link) => Some(link),
            None => {
                remove(&self.dir.join(NEXT))?;
                // A failure to connect is expected. There may be no ingress process yet, or only one of another
                // release.
                self.connect(CURRENT).ok()
            }
        };
        let mut applied = self.bind(ports);
        if self.sockets.is_empty() {
            applied.is_idle = ports.is_empty() && self.children.is_empty();
            return remove(&self.dir.join(CURRENT)).map(|()| applied);
        }
        let is_new = link.is_none();
        let mut link = link.map_or_else(|| self.spawn(), Ok)?;
        let request = Request {
            ports: self
                .sockets
                .keys()
                .map(|port| (*port, ports[port]))
                .collect(),
            update: config.since(link.sent.as_ref()),
        };
        let log = config
            .settings
            .access_log
            .then(|| open_log(&self.access_log));
        if let (Some(Err(error)), false) = (&log, self.is_log_broken) {
            tracing::error!(%error, path = %self.access_log.display(), "cannot open the access log");
        }
        self.is_log_broken = matches!(log, Some(Err(_)));
        let mut sockets: Vec<_> = self.sockets.values().map(AsFd::as_fd).collect();
        sockets.extend(log.iter().flatten().map(AsFd::as_fd));
        control::send(&link.stream, &request, &sockets)?;
        applied.counters = control::receive(&link.stream, RESPONSE_BYTES_MAX)?.0;
        if is_new {
            // The rename makes the old ingress process begin to drain. It happens only now, because the new process is
            // serving.
            fs::rename(self.dir.join(NEXT), self.dir.join(CURRENT))?;
        }
        link.sent = Some(config.clone());
        self.link = Some(link);
        Ok(applied)
    }

    fn bind(&mut self, ports: &Ports) -> Applied {
        let mut open = std::mem::take(&mut self.sockets);
        let mut applied = Applied::default();
        for port in by_priority(ports, |port| open.contains_key(&port)) {
            let socket = if self.sockets.len() < PORTS_MAX {
                open.remove(&port).map_or_else(|| listen(port), Ok)
            } else {
                Err(io::Error::other(format!(
                    "{PORTS_MAX} ports are open already"
                )))
            };
            match socket {
                Ok(socket) => drop(self.sockets.insert(port, socket)),
                Err(error) => drop(applied.failed.insert(port, error.to_string())),
            }
        }
        applied.open = self.sockets.keys().copied().collect();
        applied
    }

    /// Connects to the ingress process at the control socket `name`, and takes over its listening sockets. Then fails
    /// if that process runs another executable or has other settings.
    fn connect(&mut self, name: &str) -> io::Result<Link> {
        let stream = UnixStream::connect(self.dir.join(name))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let (identity, sockets) = control::receive::<String>(&stream, RESPONSE_BYTES_MAX)?;
        for socket in sockets.into_iter().map(TcpListener::from) {
            self.sockets
                .entry(socket.local_addr()?.port())
                .or_insert(socket);
        }
        if identity != self.identity()? {
            return Err(io::Error::other("the process is out of date"));
        }
        Ok(Link { stream, sent: None })
    }

    fn identity(&self) -> io::Result<String> {
        let file = fs::metadata(EXECUTABLE)?;
        Ok(format!("{}-{}-{}", file.dev(), file.ino(), self.threads))
    }

    fn spawn(&mut self) -> io::Result<Link> {
        let path = self.dir.join(NEXT);
        fs::create_dir_all(&self.dir)?;
        // The unprivileged ingress process must be able to `stat` the control sockets in the directory, but only root
        // may connect to them.
        fs::set_permissions(&self.dir, Permissions::from_mode(0o711))?;
        let control = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        let child = Command::new(EXECUTABLE)
            .arg0("corten-proxy")
            .arg("ingress")
            .arg(&self.dir)
            .arg(format!("--identity={}", self.identity()?))
            .arg(format!("--inode={}", fs::metadata(&path)?.ino()))
            .arg(format!("--threads={}", self.threads))
            .env_clear()
            .envs(
                std::env::vars_os()
                    .filter(|(name, _)| name == "CORTEN_LOG" || name == "CORTEN_LOG_FORMAT"),
            )
            .stdin(OwnedFd::from(control))
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()?;
        tracing::info!(pid = child.id(), "started the ingress process");
        self.children.push(child);
        self.connect(NEXT)
    }
}

/// Orders `ports` by their priority for binding. The ports that all namespaces share come first, so that the Gateways
/// of one namespace cannot keep them closed. The ports that are already open come next.
fn by_priority(ports: &Ports, is_open: impl Fn(u16) -> bool) -> Vec<u16> {
    let is_shared = |port: u16| [HTTP_PORT, HTTPS_PORT, GATEWAY_PORT].contains(&port);
    let mut ports = Vec::from_iter(ports.keys().copied());
    ports.sort_by_key(|&port| (!is_shared(port), !is_open(port)));
    ports
}

/// Binds a listening socket for `port` that serves both IP families, or only IPv4 if the kernel has no IPv6.
fn listen(port: u16) -> io::Result<TcpListener> {
    let open = |family| net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let (socket, address): (_, SocketAddr) = match open(AddressFamily::INET6) {
        Ok(socket) => {
            sockopt::set_ipv6_v6only(&socket, false)?;
            (socket, (Ipv6Addr::UNSPECIFIED, port).into())
        }
        Err(_) => (
            open(AddressFamily::INET)?,
            (Ipv4Addr::UNSPECIFIED, port).into(),
        ),
    };
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // The other ports must not be shared with a web server of the host that also sets `SO_REUSEPORT`.
    let is_reserved =
        port == corten_api::rules::ingress::GATEWAY_PORT && corten_base::net::has_reserved_ports();
    sockopt::set_socket_reuseport(&socket, is_reserved)?;
    net::bind(&socket, &address)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Opens the ingress's access log, after rotating the file if it is full. The proxy calls this at each heartbeat and
/// passes the file to the ingress process. So if an external logrotate moves the file, it need not signal the ingress
/// process to reopen the log.
fn open_log(path: &Path) -> io::Result<File> {
    match fs::metadata(path) {
        Ok(file) if file.len() >= ACCESS_LOG_BYTES => {
            fs::rename(path, path.with_added_extension("1"))?
        }
        Ok(_) => {}
        Err(_) => fs::create_dir_all(path.parent().unwrap_or(path))?,
    }
    File::options()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_ports_come_before_open_ones_and_those_before_new_ones() {
        let ports = Ports::from([1, 2, 80, 443, GATEWAY_PORT].map(|port| (port, false)));
        let order = by_priority(&ports, |port| port == 2);
        assert_eq!(order, [80, 443, GATEWAY_PORT, 2, 1]);
    }
}
