//! The Unix socket in a cluster's directory, through which `save`, `fork` and `skip` reach the cluster's process.
//!
//! A client sends one request as JSON and shuts down its side. The reply is one byte that says whether the request has
//! succeeded, followed by the result or the error message.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

use super::directory::Directory;

const SOCKET: &str = "control";
const SUCCEEDED: u8 = b'+';
const FAILED: u8 = b'-';
/// The largest request on a test cluster's control socket, in bytes. Real requests have a few dozen.
const REQUEST_BYTES_MAX: u64 = 1024;
/// How long one side of a test cluster's control socket waits for the other.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What a command asks of a running cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks for the cluster's saved state.
    State,
    /// Moves the cluster's clock forward. The result is the new time as text.
    Skip(Duration),
}

/// Sends `request` to the cluster in `directory`, and returns the result.
pub(crate) fn send(directory: &Directory, request: &Request) -> Result<Vec<u8>> {
    let exchange = || -> io::Result<Vec<u8>> {
        let mut stream = connect(directory)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(&serde_json::to_vec(request)?)?;
        stream.shutdown(std::net::Shutdown::Write)?;
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply)?;
        Ok(reply)
    };
    let exchanged = exchange();
    match exchanged.as_deref() {
        Ok([SUCCEEDED, result @ ..]) => return Ok(result.to_vec()),
        Ok([FAILED, message @ ..]) => bail!("{}", String::from_utf8_lossy(message)),
        _ => {}
    }
    let shown = directory.path().display();
    if directory.process().is_none() {
        bail!(
            "the cluster in {shown} is not running any more{}",
            directory.end_of_log()
        );
    }
    exchanged.with_context(|| format!("the cluster in {shown} does not answer"))?;
    bail!("the cluster in {shown} has closed the connection")
}

fn connect(directory: &Directory) -> io::Result<UnixStream> {
    let directory = directory.own_path()?;
    if let Ok(address) = SocketAddr::from_pathname(directory.join(SOCKET)) {
        return UnixStream::connect_addr(&address);
    }
    // A socket's path has at most 104 bytes on macOS and 108 on Linux, so a longer one is made relative. No other
    // thread of the callers uses the working directory.
    let previous = File::open(".")?;
    std::env::set_current_dir(directory)?;
    let connected = UnixStream::connect(SOCKET);
    rustix::process::fchdir(previous)?;
    connected
}

/// Binds the control socket, and makes `directory` the working directory, so that the socket's path is short.
pub(super) fn listen(directory: &Directory) -> Result<UnixListener> {
    std::env::set_current_dir(directory.path())
        .and_then(|()| UnixListener::bind(SOCKET))
        .with_context(|| format!("cannot create a socket in {}", directory.path().display()))
}

/// Answers requests for ever, one after the other, so that many forks at once need only one copy of the state here.
pub(super) async fn serve<F>(listener: UnixListener, answer: impl Fn(Request) -> F)
where
    F: Future<Output = Result<Vec<u8>>>,
{
    loop {
        let mut stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection to the control socket");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let exchange = async {
            let mut request = Vec::new();
            let mut limited = (&mut stream).take(REQUEST_BYTES_MAX);
            limited.read_to_end(&mut request).await?;
            let request = serde_json::from_slice(&request)
                .context("the cluster belongs to another release, and does not know this request");
            let (status, bytes) = match async { answer(request?).await }.await {
                Ok(result) => (SUCCEEDED, result),
                Err(error) => (FAILED, format!("{error:#}").into_bytes()),
            };
            stream.write_u8(status).await?;
            stream.write_all(&bytes).await
        };
        if !matches!(tokio::time::timeout(TIMEOUT, exchange).await, Ok(Ok(()))) {
            tracing::debug!("a client of the control socket has gone without its reply");
        }
    }
}
