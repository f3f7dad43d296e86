//! The runtime, the logs and the signals of a process that serves a test cluster.
//!
//! Invariant: the number of worker threads does not grow with the host's cores, because a large host runs a hundred of
//! these processes at once.

use std::io::Write as _;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::ValueEnum as _;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::telemetry::{LogFormat, TelemetryConfig};
use corten_base::ticks;
use tokio::runtime::Builder;

/// The most worker threads of a process. With two, one slow request does not hold up all others.
const WORKERS_MAX: usize = 2;
/// How often a process checks that its parent still exists.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work` on a runtime that suits the API server, and prints its error if it fails. SIGTERM and SIGINT trigger the
/// shutdown token that `work` gets. The caller must let the process exit afterwards.
pub(crate) fn run(work: impl AsyncFnOnce(Shutdown) -> Result<ExitCode>) -> ExitCode {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(cores.min(WORKERS_MAX))
        .thread_stack_size(corten_api::decode::STACK_BYTES);
    run_on(builder, work)
}

/// Like [`run`], but all tasks run on the calling thread, and none runs after `work` has returned.
pub(crate) fn run_on_one_thread(work: impl AsyncFnOnce(Shutdown) -> Result<ExitCode>) -> ExitCode {
    run_on(Builder::new_current_thread(), work)
}

fn run_on(mut builder: Builder, work: impl AsyncFnOnce(Shutdown) -> Result<ExitCode>) -> ExitCode {
    let run = || {
        let _logs = corten_base::process::init(&logs()?, "corten-test")?;
        let runtime = builder.enable_all().build();
        let runtime = runtime.context("cannot start the runtime")?;
        let result = runtime.block_on(Box::pin(async {
            let shutdown = Shutdown::new();
            shutdown.on_signals().context("cannot handle signals")?;
            work(shutdown).await
        }));
        // Dropping the runtime would wait for its blocking tasks and free every object, which only delays the exit.
        std::mem::forget(runtime);
        result
    };
    run().unwrap_or_else(|error| {
        report(&error);
        ExitCode::FAILURE
    })
}

/// The settings of the log, which has only warnings unless `CORTEN_LOG` says otherwise. No spans are exported, because
/// the variables of OpenTelemetry in a test's environment are meant for the program under test.
fn logs() -> Result<TelemetryConfig> {
    let variable = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
    let format = variable("CORTEN_LOG_FORMAT").map(|text| LogFormat::from_str(&text, false));
    let log_format = format.transpose();
    Ok(TelemetryConfig {
        log_format: log_format.map_err(|error| anyhow!("CORTEN_LOG_FORMAT: {error}"))?,
        log_level: variable("CORTEN_LOG").or_else(|| Some("warn".to_owned())),
        otlp_endpoint: None,
    })
}

/// Prints `error` with its causes on one line of stderr, after the name of the program.
pub(crate) fn report(error: &anyhow::Error) {
    // A failed write is ignored, because stderr is the only place to report it.
    let _ = writeln!(std::io::stderr(), "{} (Corten): {error:#}", program_name());
}

/// The file name by which this process was started.
pub(crate) fn program_name() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&path).file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// The process that has started this one.
#[derive(Clone, Copy)]
pub(crate) struct Parent(u32);

impl Parent {
    /// Looks up the parent. Call it before any other work: once the parent has ended, init takes its place.
    pub(crate) fn current() -> Self {
        Self(parent_id())
    }

    /// Triggers `shutdown` when the parent has ended. It must be called inside the runtime.
    ///
    /// The parent is polled. Linux's `PR_SET_PDEATHSIG` would also fire when only the thread that has started this
    /// process ends, which is common in Go and Java.
    pub(crate) fn trigger_at_end(self, shutdown: &Shutdown) {
        let stop = shutdown.clone();
        spawn_until("parent", shutdown, async move {
            while parent_id() == self.0 {
                ticks::next(PARENT_CHECK_INTERVAL).await;
            }
            tracing::info!("the parent process has ended, stopping");
            stop.trigger();
        });
    }
}
