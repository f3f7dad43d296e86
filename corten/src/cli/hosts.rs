//! The verbs for installed hosts: init, join, reset, token, member, encryption, certificates and host. Flags and printing only.

use std::time::Duration;

use super::output::{self, Output};
use super::{host_status, status};
use crate::cluster::roles::Role;
use crate::daemon;
use crate::dev::rootless::cgroup::Delegation;
use crate::host::config::{Installation, Kind};
use crate::host::layout::Layout;
use crate::host::steps::Progress;
use crate::host::units::Unit;
use crate::host::{self, certificates, health, identity, logs, render, token};
use crate::install::{check, encryption, init, join, member, reset, take_over};
use crate::rotation;
use anyhow::{Result, ensure};
use clap::Subcommand;
use corten_base::shutdown::Shutdown;
use corten_base::telemetry::TelemetryConfig;
use corten_syntax::duration::parse_period;

#[derive(Debug, Subcommand)]
pub(super) enum Subcommands {
    /// Check this host for problems that would keep a cluster from working, and say how to fix them.
    ///
    /// On an installed host, this also tests the disks, the clock, the keys and certificates, and the settings. On any
    /// other host, an ordinary user gets a check of what `corten up --rootless` needs.
    Check {
        #[command(flatten)]
        layout: Layout,
        /// Check what `corten up --rootless` needs, even as root or on an installed host.
        #[arg(long)]
        rootless: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Bootstrap a cluster with this host as its first server.
    Init(init::Options),
    /// Make this host a server or a worker of an existing cluster.
    Join(join::Options),
    /// Remove this host from its cluster, and delete its containers, keys and data.
    Reset(reset::Options),
    /// Create, list and revoke join tokens, on a server.
    Token {
        #[command(flatten)]
        layout: Layout,
        #[command(subcommand)]
        subcommand: TokenSubcommands,
    },
    /// List and remove store members, on a server.
    Member {
        #[command(flatten)]
        layout: Layout,
        #[command(subcommand)]
        subcommand: MemberSubcommands,
    },
    /// Show or rotate the key that encrypts Secrets and other resources in the store, on a server.
    Encryption {
        #[command(flatten)]
        layout: Layout,
        #[command(subcommand)]
        subcommand: EncryptionSubcommands,
    },
    /// Replace the cluster's CAs and its service account key, on a server.
    Certificates {
        #[command(flatten)]
        layout: Layout,
        #[command(subcommand)]
        subcommand: CertificateSubcommands,
    },
    /// Inspect, start and stop this host's processes.
    ///
    /// Without a subcommand, run the host daemon.
    Host {
        #[command(flatten)]
        layout: Layout,
        #[command(subcommand)]
        subcommand: Option<HostSubcommands>,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum TokenSubcommands {
    /// Create a join token and print it.
    ///
    /// A token admits one server, one named worker, or any number of new workers.
    Create {
        /// The kind of host that may join with the token.
        kind: Kind,
        /// How long the token is valid, as in 30m or 7d [default: 1h for a server, 24h for nodes]
        #[arg(long, value_name = "TIME", value_parser = parse_period)]
        ttl: Option<Duration>,
        /// The name of the only worker that may join with the token. A token without a name cannot be used to take the
        /// name of an existing Node.
        #[arg(long, value_name = "NODE")]
        name: Option<String>,
    },
    /// List the tokens, without their secrets.
    List(Output),
    /// Revoke a join token.
    ///
    /// Hosts that have already joined with the token are not affected.
    Delete {
        /// The token's ID, from `corten token list`.
        id: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum MemberSubcommands {
    /// List the store members and their state.
    List(Output),
    /// Remove a store member whose host is lost, together with that host's Node.
    Remove {
        /// The store member's name or ID.
        member: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum EncryptionSubcommands {
    /// Show each server's encryption key, and how many objects each key encrypts.
    Status(Output),
    /// Replace the store's encryption key.
    ///
    /// All servers get a new key, and all Secrets and other encrypted resources are encrypted again with it. Nothing
    /// restarts.
    Rotate,
}

#[derive(Debug, Subcommand)]
pub(super) enum CertificateSubcommands {
    /// Replace the certificates and tokens of all hosts and pods.
    ///
    /// Once all have their new credentials, the old credentials are no longer accepted. No container restarts.
    Rotate(rotation::Options),
}

#[derive(Debug, Subcommand)]
pub(super) enum HostSubcommands {
    /// Show the state and the last error of each unit (the host daemon and each role), and this host's problems.
    ///
    /// Exits with 1 if a unit is not ready or the host has a problem, such as that it reaches no server.
    Status(host_status::Options),
    /// Show the log of a role, or of the host daemon.
    Logs {
        /// The unit whose log to show: a role, or `host` for the host daemon.
        unit: Unit,
        /// Keep printing new lines.
        #[arg(short, long)]
        follow: bool,
        /// How many lines to show from the end of the log.
        #[arg(short = 'n', long, default_value_t = 100)]
        lines: usize,
    },
    /// Show when each certificate becomes valid, and when it expires.
    Certificates(Output),
    /// Print the settings that a role gets at its next start.
    Config {
        /// The role whose settings to print.
        role: Role,
    },
    /// Start the host daemon and the roles on this host, or only one of them.
    Start {
        /// The unit to start: a role, or `host` for the host daemon [default: all]
        unit: Option<Unit>,
    },
    /// Stop the host daemon and the roles on this host, or only one of them.
    ///
    /// Containers keep running, and the store's membership is unchanged.
    Stop {
        /// The unit to stop: a role, or `host` for the host daemon [default: all]
        unit: Option<Unit>,
    },
    /// Restart one role, or the host daemon, with the current settings.
    Restart {
        /// The unit to restart: a role, or `host` for the host daemon.
        unit: Unit,
    },
    /// Give the identity on this disk to this machine, after the disk has moved or hardware was replaced.
    ///
    /// Refused while the previous machine runs. If that machine comes back later, it no longer starts.
    TakeOver(take_over::Options),
    /// Stop all pods on this host with their grace periods, as at a shutdown.
    ///
    /// The pods stay stopped until the node agent restarts.
    StopPods {
        /// Do nothing unless systemd is shutting the host down.
        #[arg(long, hide = true)]
        at_shutdown: bool,
    },
    /// Write a role's settings, then replace this process with that role.
    ///
    /// This is the command that each role's unit runs.
    #[command(hide = true)]
    Exec { role: Role },
}

impl Subcommands {
    pub(super) async fn run(self, telemetry: &TelemetryConfig) -> Result<()> {
        let progress = |step: &str, outcome: &str| println!("{step:<8}{outcome}");
        match self {
            Self::Check {
                layout,
                rootless,
                output,
            } => check_host(&layout, rootless, output).await,
            Self::Init(options) => Box::pin(init::run(&options, &progress)).await,
            Self::Join(options) => Box::pin(join::run(&options, &progress)).await,
            Self::Reset(options) => Box::pin(reset::run(&options, &progress)).await,
            Self::Token { layout, subcommand } => Box::pin(subcommand.run(&server(&layout)?)).await,
            Self::Member { layout, subcommand } => {
                Box::pin(subcommand.run(&server(&layout)?)).await
            }
            Self::Encryption { layout, subcommand } => {
                let server = server(&layout)?;
                match subcommand {
                    EncryptionSubcommands::Status(output) => {
                        Box::pin(encryption_status(&server, output, &progress)).await
                    }
                    EncryptionSubcommands::Rotate => {
                        Box::pin(encryption::rotate(&server, &progress)).await
                    }
                }
            }
            Self::Certificates {
                layout,
                subcommand: CertificateSubcommands::Rotate(options),
            } => Box::pin(rotation::run(&server(&layout)?, &options, &progress)).await,
            Self::Host { layout, subcommand } => {
                Box::pin(run_host(&layout, subcommand, telemetry)).await
            }
        }
    }
}

async fn check_host(layout: &Layout, rootless: bool, output: Output) -> Result<()> {
    let is_root = host::require_root().is_ok();
    // A host whose settings the user may not look at can be an installed one.
    let may_be_installed = layout.host_file().try_exists().unwrap_or(true);
    ensure!(
        rootless || is_root || !may_be_installed,
        "the check of an installed host must be run as root: try it with sudo, or run `corten check --rootless`"
    );
    let found = if rootless || !is_root {
        eprintln!("checking this host for `corten up --rootless`");
        check::rootless::all(&layout.paths().of_user()?, &Delegation::probe())?
    } else {
        Box::pin(check::all(layout)).await?
    };
    let is_fine = found
        .iter()
        .all(|finding| matches!(finding, check::Finding::Warning(_)));
    output.print(&found, |found| {
        let lines = found.iter().map(|finding| format!("{finding}\n"));
        let verdict = match found.len() {
            0 => "no problem found\n",
            _ => "no problem found, but read the warnings above\n",
        };
        let verdict = is_fine.then(|| verdict.to_owned());
        lines.chain(verdict).collect()
    })?;
    ensure!(is_fine, "this host has problems");
    Ok(())
}

async fn encryption_status(
    server: &Installation,
    output: Output,
    progress: Progress<'_>,
) -> Result<()> {
    let silent = |_: &str, _: &str| {};
    let progress: Progress<'_> = if output.is_json() { &silent } else { progress };
    let status = encryption::status(server, progress).await?;
    output.print(&status, |_| String::new())
}

/// Runs `corten host`. If it runs a unit, the error that ends it also goes into that unit's termination log.
async fn run_host(
    layout: &Layout,
    subcommand: Option<HostSubcommands>,
    telemetry: &TelemetryConfig,
) -> Result<()> {
    let (unit, ended) = match subcommand {
        Some(exec @ HostSubcommands::Exec { role }) => (role.into(), exec.run(layout).await),
        Some(subcommand) => return subcommand.run(layout).await,
        None => (Unit::Host, Box::pin(run_daemon(layout, telemetry)).await),
    };
    ended.inspect_err(|error| health::units::record_exit(layout, unit, error))
}

async fn run_daemon(layout: &Layout, telemetry: &TelemetryConfig) -> Result<()> {
    let installation = Installation::load(layout)?;
    host::require_root()?;
    let _guard = corten_base::process::init(telemetry, "host")?;
    let shutdown = Shutdown::new();
    shutdown.on_signals()?;
    Box::pin(daemon::run(installation, shutdown)).await
}

pub(super) fn server(layout: &Layout) -> Result<Installation> {
    let installation = Installation::load(layout)?;
    host::require_root()?;
    identity::check(&installation)?;
    ensure!(
        installation.is_server(),
        "this host is a worker; run this on a server"
    );
    Ok(installation)
}

impl TokenSubcommands {
    async fn run(self, installation: &Installation) -> Result<()> {
        match self {
            Self::Create { kind, ttl, name } => {
                let hours = if kind == Kind::Server { 1 } else { 24 };
                let ttl = ttl.unwrap_or(Duration::from_secs(hours * 3600));
                println!(
                    "{}",
                    token::create(installation, kind, ttl, name.as_deref()).await?
                );
            }
            Self::List(output) => {
                let tokens = token::list(&installation.client()?).await?;
                let object = |[id, kind, expires, name]: &[String; 4]| serde_json::json!({"id": id, "kind": kind, "expires": expires, "name": name});
                let header = ["ID", "KIND", "EXPIRES", "NAME"];
                let objects = Vec::from_iter(tokens.iter().map(object));
                output.print(&objects, |_| output::table(header, tokens))?;
            }
            Self::Delete { id } => {
                let existed = token::delete(&installation.client()?, &id).await?;
                ensure!(existed, "there is no such token; see `corten token list`");
            }
        }
        Ok(())
    }
}

impl MemberSubcommands {
    async fn run(self, installation: &Installation) -> Result<()> {
        match self {
            Self::List(output) => {
                output.print(&member::list(installation).await?, status::members_text)?;
            }
            Self::Remove { member } => println!(
                "{member} removed. {}",
                member::remove(installation, &member).await?
            ),
        }
        Ok(())
    }
}

impl HostSubcommands {
    /// Runs the subcommand. Those that only look at the host or stop it also work if the cluster's settings cannot be
    /// read.
    async fn run(self, layout: &Layout) -> Result<()> {
        let (installation, _) = match self {
            Self::Status(_)
            | Self::Logs { .. }
            | Self::Certificates(_)
            | Self::Stop { .. }
            | Self::StopPods { .. } => health::installation(layout)?,
            _ => (Installation::load(layout)?, None),
        };
        host::require_root()?;
        let installation = &installation;
        let units = installation.units();
        let selected = |unit: Option<Unit>| {
            let mut all = installation.all_units();
            all.retain(|other| unit.is_none_or(|unit| unit == *other));
            ensure!(
                !all.is_empty(),
                "this host is a worker and does not run that role"
            );
            Ok(all)
        };
        match self {
            Self::Status(options) => Box::pin(options.run(layout)).await?,
            Self::Logs {
                unit,
                follow,
                lines,
            } => {
                selected(Some(unit))?;
                logs::show(installation, unit, lines, follow, &output::write_bytes)?;
            }
            Self::Certificates(output) => print_certificates(installation, output)?,
            Self::Config { role } => print!("{}", render::render(installation, role)?),
            Self::Start { unit } => {
                identity::check(installation)?;
                for unit in selected(unit)? {
                    units.start(unit).await?;
                }
            }
            Self::Stop { unit } => {
                for unit in selected(unit)?.into_iter().rev() {
                    units.stop(unit).await?;
                }
            }
            Self::Restart { unit } => {
                selected(Some(unit))?;
                identity::check(installation)?;
                // Validate the role's settings before the restart. A role with invalid overrides would stop and not
                // come back.
                if let Unit::Role(role) = unit {
                    render::render(installation, role)?;
                }
                units.restart(unit).await?;
            }
            Self::StopPods { at_shutdown } => host::pods::stop(installation, at_shutdown).await?,
            Self::TakeOver(options) => {
                let progress = |step: &str, outcome: &str| println!("{step:<8}{outcome}");
                Box::pin(take_over::run(installation, &options, &progress)).await?;
            }
            Self::Exec { role } => {
                identity::verify(installation).await?;
                match render::exec(installation, role)? {}
            }
        }
        Ok(())
    }
}

fn print_certificates(installation: &Installation, output: Output) -> Result<()> {
    let now = jiff::Timestamp::now();
    let header = ["NAME", "NOT BEFORE", "NOT AFTER", "STATE"];
    output.print_table(
        &certificates::validities(installation),
        header,
        |validity| {
            let state = if now < validity.not_before {
                "not yet valid"
            } else if validity.not_after < now {
                "expired"
            } else {
                "valid"
            };
            [
                validity.name.clone(),
                validity.not_before.to_string(),
                validity.not_after.to_string(),
                state.to_owned(),
            ]
        },
    )
}
