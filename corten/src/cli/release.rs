//! `corten stage` and `corten release`: the releases on this host. None of these verbs needs the API.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use corten::host::config::Installation;
use corten::host::layout::Layout;
use corten::host::release::{self, Version};
use corten::host::releases;
use corten::host::units::Unit;
use corten::upgrade::executor;
use corten::upgrade::state::ORDER;
use corten_base::telemetry::{self, TelemetryConfig};

#[derive(Debug, clap::Args)]
pub(super) struct Stage {
    #[command(flatten)]
    layout: Layout,
    /// A release's .tar.zst, or its `corten` executable.
    file: PathBuf,
    /// Refuse the file unless it has this SHA-256.
    #[arg(long, value_name = "HEX")]
    sha256: Option<String>,
}

impl Stage {
    pub(super) fn run(self) -> Result<()> {
        let version = release::stage(&self.layout, &self.file, self.sha256.as_deref())?;
        println!("staged  {version}");
        println!("next    stage it on every host, then: corten upgrade {version}");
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
    /// List the staged releases and the units that start from each.
    List,
    /// Restart roles from another staged release, without health gates: for when the API is down.
    Use {
        /// The release.
        version: Version,
        /// Roles, or `host` for the daemon; restarted in the order given.
        #[arg(long, required = true, value_delimiter = ',')]
        role: Vec<Unit>,
    },
    /// Delete a release that no unit starts from. Keep the previous one until the upgrade is finalized.
    Remove {
        /// The release.
        version: Version,
    },
    /// Carry out the journaled step of an upgrade; started by the host daemon.
    #[command(hide = true)]
    RunStep,
}

impl Release {
    pub(super) async fn run(self, telemetry: &TelemetryConfig) -> Result<()> {
        let layout = &self.layout;
        match self.subcommand {
            Subcommands::List => {
                for version in release::staged(layout) {
                    println!("{version}\t{}", users(layout, version));
                }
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

fn users(layout: &Layout, version: Version) -> String {
    let uses = |unit: &Unit| {
        releases::active(layout, *unit).is_ok_and(|active| active == version.to_string())
    };
    let names: Vec<_> = ORDER.into_iter().filter(uses).map(Unit::name).collect();
    names.join(" ")
}
