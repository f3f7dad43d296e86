//! The program `kube-apiserver` among the assets: Corten's API server behind upstream's flags.
//!
//! Invariant: each flag is honoured, or is ignored because it changes no response, or is refused by name.

mod access;
mod apis;
mod flags;
mod gates;
mod known;
mod settings;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Result;
use corten_api::level::ApiLevel;
use corten_apiserver::Server;
use corten_base::shutdown::Shutdown;

use self::flags::Command;
use self::settings::Settings;
use crate::additions::{Keys, With};
use crate::cluster::version;
use crate::process::{self, Parent};

/// Runs the program with `arguments`, which do not include the program's name. It stops when `parent` ends.
pub(super) fn main(arguments: Vec<OsString>, parent: Parent) -> ExitCode {
    run(arguments, parent).unwrap_or_else(|error| {
        process::report(&error);
        ExitCode::FAILURE
    })
}

fn run(arguments: Vec<OsString>, parent: Parent) -> Result<ExitCode> {
    let text = match Command::parse(arguments)? {
        Command::Help => known::help(),
        Command::Version => format!("Kubernetes {}\n", corten_base::version::kubernetes()),
        Command::Serve(flags) => {
            let settings = Settings::read(flags, version::from_environment()?)?;
            let with = With::from_environment()?.unwrap_or_default();
            return Ok(process::run(async move |shutdown| {
                serve(settings, with, parent, shutdown).await
            }));
        }
    };
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

async fn serve(
    settings: Settings,
    with: With,
    parent: Parent,
    shutdown: Shutdown,
) -> Result<ExitCode> {
    parent.trigger_at_end(&shutdown);
    settings.ensure_certificate()?;
    let Settings {
        config,
        mut embedding,
        ..
    } = settings;
    embedding.history = with.has_history();
    embedding.controller_work = with.needs_controller_work();
    embedding.simulated_nodes = true;
    let level = config.api_level.unwrap_or(ApiLevel::LATEST);
    let server = Server::build_embedded(&config, None, embedding).await?;
    let keys = Keys {
        root_ca_file: config.tls_cert_file,
        service_account_key_file: config.service_account_signing_key_file,
        signing_ca: None,
    };
    let additions = with.prepare(&server, keys, level)?.run(shutdown.clone());
    let serving = async { Ok(server.run(shutdown.clone()).await?) };
    tokio::try_join!(serving, additions)?;
    Ok(ExitCode::SUCCESS)
}
