//! The `main` that all role binaries share: configuration file, logging, signals and exit status.
//!
//! Invariant: a fatal error goes to stderr as well as to the log, which may not be initialized yet.

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::config;
use crate::shutdown::Shutdown;
use crate::telemetry::{self, TelemetryConfig};

/// The limit of open files (`RLIMIT_NOFILE`) that a process tries to get. Corten's systemd units set the same limit.
const FILES_WANTED: u64 = 1 << 20;

/// The fatal error of a role (one of Corten's server processes), at its start or later.
pub type Failure = Box<dyn Error + Send + Sync>;

/// The flags that all roles have.
#[derive(Debug, clap::Args)]
pub struct Common {
    /// Path of the configuration file, in TOML. Flags override the settings in the file.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the configuration that results from the configuration file and the flags, and exit.
    #[arg(long)]
    dump_config: bool,
    #[command(flatten)]
    telemetry: TelemetryConfig,
}

impl Common {
    /// Runs `role` until it returns, with the settings from the configuration file and `flags`, and returns the exit
    /// code. SIGTERM and SIGINT trigger the shutdown token that `role` gets.
    pub async fn run<C: Serialize + DeserializeOwned + Default>(
        &self,
        name: &'static str,
        flags: &impl Serialize,
        role: impl AsyncFnOnce(C, Shutdown) -> Result<(), Failure>,
    ) -> ExitCode {
        let result = async {
            let config = config::with_flags(&config::load(self.config.as_deref())?, flags)?;
            if self.dump_config {
                return Ok(write!(std::io::stdout(), "{}", config::to_table(&config)?)?);
            }
            let _guard = init(&self.telemetry, name)?;
            let shutdown = Shutdown::new();
            shutdown.on_signals()?;
            let result = role(config, shutdown).await;
            if let Err(error) = &result {
                tracing::error!("{}", chain(error.as_ref()));
            }
            result
        };
        match result.await {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                last_word(name, error.as_ref());
                ExitCode::FAILURE
            }
        }
    }
}

/// Prepares a server process: calls [`raise_file_limit`] and then [`telemetry::init`], whose guard or error it returns.
pub fn init(
    config: &TelemetryConfig,
    name: &'static str,
) -> Result<telemetry::Guard, telemetry::TelemetryError> {
    raise_file_limit();
    telemetry::init(config, name)
}

/// Raises the limit of open files as far as this process may, and returns the new limit. The usual soft limit of 1,024
/// is less than the connections that a single client may open to one port.
pub fn raise_file_limit() -> u64 {
    let hard = getrlimit(Resource::Nofile).maximum;
    // The first attempt may raise the hard limit, which needs `CAP_SYS_RESOURCE`. The second only raises the soft limit
    // to the hard limit.
    for maximum in [hard.max(Some(FILES_WANTED)), hard] {
        let limit = Rlimit {
            current: maximum,
            maximum,
        };
        if setrlimit(Resource::Nofile, limit).is_ok() {
            break;
        }
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn last_word(name: &str, error: &dyn Error) {
    let error = chain(error);
    crate::termination::record(&error);
    // A failure is ignored, because stderr may be a file on the full disk that has ended this process.
    let _ = writeln!(std::io::stderr(), "{name}: {error}");
}

/// An error with its causes, on one line.
fn chain(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |error: &&dyn Error| (*error).source());
    let causes: Vec<String> = causes.map(ToString::to_string).collect();
    causes.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_opens_more_files_than_its_inherited_soft_limit() {
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = Some(1_024);
        setrlimit(Resource::Nofile, limit).unwrap();
        let _guard = init(&TelemetryConfig::default(), "test");
        let files = (0..2_000).map(|_| std::fs::File::open("/dev/null"));
        files.collect::<Result<Vec<_>, _>>().unwrap();
    }

    #[test]
    fn an_error_is_printed_with_its_causes() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot start")]
        struct Outer(#[source] std::io::Error);
        let error = Outer(std::io::Error::other("no such port"));
        assert_eq!(chain(&error), "cannot start: no such port");
    }
}
