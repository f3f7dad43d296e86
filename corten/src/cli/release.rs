//! `corten stage` and `corten release`: the releases on this host. None of these verbs needs the API.

use std::path::PathBuf;

use super::output::Output;
use crate::host::config::Installation;
use crate::host::layout::Layout;
use crate::host::release::trust::{self, Basis};
use crate::host::release::{self, Checks, Version, installed};
use crate::host::units::Unit;
use crate::upgrade::executor;
use anyhow::{Result, ensure};
use corten_base::telemetry::{self, TelemetryConfig};

#[derive(Debug, clap::Args)]
pub(super) struct Stage {
    #[command(flatten)]
    layout: Layout,
    /// The release to stage: its .tar.zst archive, or its `corten` executable.
    file: PathBuf,
    #[command(flatten)]
    checks: Checks,
}

impl Stage {
    pub(super) fn run(self) -> Result<()> {
        let (version, basis) = release::stage(&self.layout, &self.file, &self.checks)?;
        println!("staged  {version}");
        print_basis(version, &basis);
        let hosts = match basis {
            Basis::Signed(_) => "once a server has it",
            Basis::Accepted => "once every host has it",
        };
        println!("next    {hosts}: corten upgrade {version}");
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct Release {
    #[command(flatten)]
    layout: Layout,
    #[command(subcommand)]
    subcommand: Subcommands,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommands {
    /// List the releases staged on this host, and the units that start from each release.
    List(Output),
    /// Check the signature and every file of a staged release.
    Verify {
        /// The version of the staged release to verify.
        version: Version,
    },
    /// Allow this host to run a staged release without checking its signature.
    ///
    /// This is meant for development builds.
    Accept {
        /// The version of the staged release to accept.
        version: Version,
    },
    /// Restart roles from another staged release, without health checks.
    ///
    /// This is meant for when the API server is down.
    Use {
        /// The version of the staged release to switch to.
        version: Version,
        /// The roles to restart, or `host` for the host daemon. They are restarted in the order given.
        #[arg(long, required = true, value_delimiter = ',')]
        role: Vec<Unit>,
    },
    /// Delete a staged release that no unit starts from.
    ///
    /// Keep the previous release until the upgrade is finalized.
    Remove {
        /// The version of the staged release to delete.
        version: Version,
    },
    /// Carry out the upgrade step that is recorded in this host's journal.
    ///
    /// The host daemon starts this command.
    #[command(hide = true)]
    RunStep,
}

impl Release {
    pub(super) async fn run(self, telemetry: &TelemetryConfig) -> Result<()> {
        let layout = &self.layout;
        match self.subcommand {
            Subcommands::List(output) => list(layout, output)?,
            Subcommands::Verify { version } => {
                print_basis(version, &trust::verify(layout, version)?);
            }
            Subcommands::Accept { version } => {
                trust::accept(layout, version)?;
                print_basis(version, &trust::verify(layout, version)?);
            }
            Subcommands::Use { version, role } => {
                let installation = Installation::load(layout)?;
                for unit in role {
                    executor::use_release(&installation, unit, version).await?;
                    println!("{} runs {version}", unit.name());
                }
            }
            Subcommands::Remove { version } => {
                let users = users(layout, version);
                ensure!(users.is_empty(), "release {version} is in use by: {users}");
                release::remove(layout, version)?;
            }
            Subcommands::RunStep => {
                let _guard = telemetry::init(telemetry, "upgrade")?;
                executor::run_step(&Installation::load(layout)?).await?;
            }
        }
        Ok(())
    }
}

/// One staged release in `corten release list`.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    version: Version,
    is_signed: bool,
    /// The units that start from the release.
    units: Vec<&'static str>,
}

fn list(layout: &Layout, output: Output) -> Result<()> {
    let row = |version: Version| Row {
        version,
        is_signed: trust::is_signed(&layout.release_dir(&version.to_string())),
        units: installed::users(layout, &version.to_string()),
    };
    let line = |row: &Row| {
        let mark = if row.is_signed { "" } else { " UNSIGNED" };
        format!("{}{mark}\t{}\n", row.version, row.units.join(" "))
    };
    let rows = Vec::from_iter(release::staged(layout).into_iter().map(row));
    output.print(&rows, |rows| rows.iter().map(line).collect())
}

fn print_basis(version: Version, basis: &Basis) {
    match basis {
        Basis::Signed(key) => println!("signed  by {key}"),
        Basis::Accepted => println!(
            "WARNING no trusted key has signed {version}; it may run as root because this host has accepted it"
        ),
    }
}

fn users(layout: &Layout, version: Version) -> String {
    installed::users(layout, &version.to_string()).join(" ")
}
