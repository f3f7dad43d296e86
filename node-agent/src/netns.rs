//! Opens sockets inside a pod's network namespace, for port forwarding and `corten why`. `setns` affects one thread, so
//! it runs on a temporary thread and never on a tokio worker.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Semaphore;

/// The time limit for connecting to a port on a pod's loopback interface. Loopback answers at once, unless the
/// listener's accept queue is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the temporary threads that create sockets inside pods' network namespaces. All pods share the limit, so such
/// a thread must never wait for a pod.
#[expect(
    clippy::disallowed_methods,
    reason = "a permit is held only while a socket is created"
)]
static THREADS: Semaphore = Semaphore::const_new(256);

/// Connects to a port on the loopback interface of the network namespace `netns`, or of the host if `netns` is `None`.
/// Tries IPv4 first, then IPv6.
pub(crate) async fn connect(netns: Option<&Path>, port: u16) -> io::Result<TcpStream> {
    let [v4, v6] = sockets(netns).await?;
    let first = match attempt(v4, (Ipv4Addr::LOCALHOST, port).into()).await {
        Ok(stream) => return Ok(stream),
        Err(error) => error,
    };
    let second = attempt(v6, (Ipv6Addr::LOCALHOST, port).into()).await;
    second.map_err(|_| first)
}

async fn attempt(socket: io::Result<TcpSocket>, address: SocketAddr) -> io::Result<TcpStream> {
    tokio::time::timeout(CONNECT_TIMEOUT, socket?.connect(address))
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Creates an IPv4 and an IPv6 TCP socket in the network namespace `netns`. Either may fail on a host without that IP
/// family.
async fn sockets(netns: Option<&Path>) -> io::Result<[io::Result<TcpSocket>; 2]> {
    within(netns, || [TcpSocket::new_v4(), TcpSocket::new_v6()]).await
}

/// Runs `create` in the network namespace `netns`, or in the host's if that is `None`. It must not wait for anything. A
/// socket stays in the namespace in which it was created.
pub(crate) async fn within<T: Send + 'static>(
    netns: Option<&Path>,
    create: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let netns = netns.map(Path::to_owned);
    let permit = THREADS.acquire().await.map_err(io::Error::other)?;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("netns-sockets".to_owned())
        .spawn(move || {
            let entered = || -> io::Result<_> {
                if let Some(path) = netns {
                    setns(
                        crate::supervisor::text::open(path)?,
                        CloneFlags::CLONE_NEWNET,
                    )?;
                }
                Ok(create())
            };
            // The send fails only if the client has gone, in which case nobody waits for the sockets.
            let _ = sender.send(entered());
            drop(permit);
        })?;
    receiver.await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connecting_holds_none_of_the_shared_threads() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let [v4, _] = sockets(None).await.unwrap();
        let _all = THREADS.acquire_many(256).await.unwrap();
        attempt(v4, listener.local_addr().unwrap()).await.unwrap();
    }
}
