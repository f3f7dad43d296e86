//! The program `etcd` among the assets: Corten's store in memory behind the flags of etcd 3.6.
//!
//! Invariant: every write that was acknowledged before SIGTERM or SIGINT is in the saved state. The process has one
//! thread, which serves no request once it has begun to save.

mod data_dir;
mod flags;
mod known;
mod settings;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context, Result};
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_store_services::services::ETCD_VERSION;
use tokio::net::TcpListener;

use self::data_dir::DataDir;
use self::flags::Command;
use self::settings::Settings;
use crate::process::{self, Parent};

/// The exit code for a wrong command line, as in Go's package `flag`.
const USAGE_ERROR: u8 = 2;

/// Runs the program with `arguments`, which do not include the program's name. It stops when `parent` ends.
pub(super) fn main(arguments: Vec<OsString>, parent: Parent) -> ExitCode {
    run(arguments, parent).unwrap_or_else(|error| {
        process::report(&error);
        ExitCode::from(USAGE_ERROR)
    })
}

fn run(arguments: Vec<OsString>, parent: Parent) -> Result<ExitCode> {
    let text = match Command::parse(arguments, |name| std::env::var(name).ok())? {
        Command::Help => known::help(),
        Command::Version => {
            let corten = corten_base::version::long();
            format!("etcd Version: {ETCD_VERSION}\nCorten Version: {corten}\n")
        }
        Command::Serve(flags) => {
            let settings = Settings::read(&flags)?;
            let work = async move |shutdown| serve(settings, parent, shutdown).await;
            return Ok(process::run_on_one_thread(work));
        }
    };
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

async fn serve(settings: Settings, parent: Parent, shutdown: Shutdown) -> Result<ExitCode> {
    let orphaned = Shutdown::new();
    parent.trigger_at_end(&orphaned);
    let mut listeners = Vec::new();
    for address in settings.listen {
        let listener = TcpListener::bind(address).await;
        listeners.push(listener.with_context(|| format!("cannot listen on {address}"))?);
    }
    let data_dir = DataDir::open(settings.data_dir)?;
    let store = data_dir.load(settings.store)?;
    for listener in listeners {
        tracing::info!(address = %listener.local_addr()?, "ready to serve client requests");
        let store = store.clone();
        // The server gets a token that is never triggered. It is dropped at the shutdown, and does not wait for watches.
        let serving = async move { store.serve(listener, Shutdown::new()).await };
        spawn_until("clients", &shutdown, serving);
    }
    // Both futures are cancel-safe.
    tokio::select! {
        biased;
        () = shutdown.wait() => data_dir.save(&store)?,
        // Nothing is saved for a test that was killed, because nobody would remove the file.
        () = orphaned.wait() => {}
    }
    Ok(ExitCode::SUCCESS)
}
