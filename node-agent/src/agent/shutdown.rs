//! Stops all pods before the host goes down, when asked over a Unix socket. It needs neither the API nor logind.
//!
//! Invariant: nothing else stops pods for a shutdown. SIGTERM to the agent is a restart or an upgrade.

use std::io;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

use super::Workers;
use crate::pod::Event;
use crate::worker::WorkerHandle;

/// In the agent's run directory, which only root can enter.
const SOCKET: &str = "shutdown.sock";
/// After the grace period: for SIGKILL.
const CLEANUP: Duration = Duration::from_secs(5);
/// For the last statuses to reach the API, which may be gone, and then for unmounting.
const REPORT: Duration = Duration::from_secs(5);

/// The longest that pods take to stop with these grace periods.
pub fn time_max(grace: [Duration; 2]) -> Duration {
    grace[0] + grace[1] + 3 * CLEANUP + 2 * REPORT
}

/// Asks the agent with this run directory to stop its pods, and waits. They stay stopped until it restarts.
/// Fails if no agent runs, or if it ends first.
pub async fn request(run_dir: &Path) -> io::Result<()> {
    UnixStream::connect(run_dir.join(SOCKET))
        .await?
        .read_u8()
        .await
        .map(drop)
}

/// Serves requests. `grace` is the longest grace period of ordinary pods, and then that of the pods that they depend on.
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
        // The caller may have given up.
        let _ = stream.write_u8(0).await;
    }
}

/// Volume drivers and log shippers are DaemonSets, and not all of them say that they are critical.
fn serves_the_node(pod: &Pod) -> bool {
    super::preemption::is_critical(pod) || controller(pod) == Some("DaemonSet")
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
