//! Stops all pods before the host goes down, when asked over a Unix socket. It needs neither the API nor logind.
//!
//! Invariant: only a request on that socket stops pods for a shutdown. SIGTERM to the node agent means a restart or an
//! upgrade, and leaves pods running.

use std::io;
use std::path::Path;
use std::time::Duration;

use corten_api::rules::pod::is_critical;
use k8s_openapi::api::core::v1::Pod;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

use super::Workers;
use crate::pod::Event;
use crate::worker::WorkerHandle;

/// The file name of the socket at which the host asks the agent to stop its pods. It is in the agent's run directory,
/// which only root can enter.
const SOCKET: &str = "shutdown.sock";
/// The extra time after a pod's grace period for SIGKILL to take effect during a host shutdown.
const CLEANUP: Duration = Duration::from_secs(5);
/// The time allowed during a host shutdown for the pods' last statuses to reach the API, which may be gone, and then
/// for unmounting.
const REPORT: Duration = Duration::from_secs(5);

/// The longest time that stopping all pods for a host shutdown can take. `grace` has the grace period of ordinary pods,
/// and that of critical pods.
pub fn time_max(grace: [Duration; 2]) -> Duration {
    grace[0] + grace[1] + 3 * CLEANUP + 2 * REPORT
}

/// Asks the node agent with this run directory to stop its pods, and waits until they have stopped. The pods stay
/// stopped until the agent restarts. Fails if no agent runs, or if the agent exits first.
pub async fn request(run_dir: &Path) -> io::Result<()> {
    UnixStream::connect(run_dir.join(SOCKET))
        .await?
        .read_u8()
        .await
        .map(drop)
}

/// Listens on the shutdown socket, and stops all pods when a client connects. `grace` has the longest grace period of
/// ordinary pods, and then that of the critical and DaemonSet pods, which stop last.
pub(super) async fn serve(
    run_dir: std::path::PathBuf,
    grace: [Duration; 2],
    workers: Workers,
    is_stopping: watch::Sender<bool>,
) {
    let path = run_dir.join(SOCKET);
    let listener = match crate::host::mounts::ignore_absent(std::fs::remove_file(&path))
        .and_then(|()| UnixListener::bind(&path))
    {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::error!(%error, path = %path.display(), "pods will get no grace period at a shutdown");
        }
    };
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(REPORT).await;
            continue;
        };
        tracing::info!("the node is shutting down; stopping its pods");
        is_stopping.send_replace(true);
        let all: Vec<_> = workers
            .read()
            .values()
            .filter_map(|it| Some((it.clone(), it.counted()?)))
            .collect();
        for (is_last, grace) in [false, true].into_iter().zip(grace) {
            let mut stopping = Vec::new();
            for (worker, pod) in all
                .iter()
                .filter(|(_, pod)| serves_the_node(pod) == is_last)
            {
                worker
                    .send(Event::NodeShutdown {
                        grace,
                        is_final: controller(pod).is_some_and(|it| it != "DaemonSet"),
                    })
                    .await;
                stopping.push(worker);
            }
            until(grace + CLEANUP, || {
                stopping.iter().copied().all(WorkerHandle::is_down)
            })
            .await;
            until(REPORT, || {
                stopping.iter().copied().all(WorkerHandle::is_reported)
            })
            .await;
        }
        // Ignore a failed write of the confirmation, because the caller may have given up waiting.
        let _ = stream.write_u8(0).await;
    }
}

/// Whether other pods may depend on this pod, so that it stops last at a host shutdown. DaemonSet pods count too:
/// volume drivers and log shippers are DaemonSets, and not all of them have a critical priority.
fn serves_the_node(pod: &Pod) -> bool {
    is_critical(pod) || controller(pod) == Some("DaemonSet")
}

fn controller(pod: &Pod) -> Option<&str> {
    pod.metadata
        .owner_references
        .iter()
        .flatten()
        .find(|it| it.controller == Some(true))
        .map(|it| it.kind.as_str())
}

async fn until(limit: Duration, holds: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + limit;
    while !holds() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
