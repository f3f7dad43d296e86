//! The subcommands that work both on an installed host and beside `corten up`: `status` and `kubeconfig`.

use std::path::PathBuf;
use std::time::Duration;

use super::output::Output;
use super::status;
use crate::cluster::pki::user_kubeconfig;
use crate::dev::rootless;
use crate::host::config::{HostConfig, Installation};
use crate::host::layout::Layout;
use crate::host::{self, Paths, health};
use anyhow::{Context, Result, ensure};
use corten_client::ClientConfig;
use corten_syntax::duration::parse_period;
use nix::unistd::Uid;

/// Where to look for a cluster: an installation below the root, or else the directories of `corten up`.
#[derive(Debug, clap::Args)]
pub(super) struct Place {
    #[command(flatten)]
    layout: Layout,
    #[command(flatten)]
    paths: Paths,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum KubeconfigSubcommands {
    /// Print a kubeconfig with a new client certificate for a user.
    ///
    /// The certificate cannot be revoked, so grant permissions through role bindings, which can be removed.
    Create {
        /// The user's name.
        user: String,
        /// A group of the user; may be repeated.
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
        /// How long the new certificate is valid, as in 12h or 90d.
        #[arg(long, value_name = "TIME", value_parser = parse_period, default_value = "90d")]
        ttl: Duration,
    },
}

impl Place {
    /// Whether this host is installed. It does not count as such if the user named other directories, which then belong
    /// to another cluster than the installed one.
    fn is_installed(&self) -> Result<bool> {
        let is_named =
            self.layout.is_system() && self.paths()?.config_dir != self.layout.config_dir();
        Ok(!is_named && HostConfig::load(&self.layout)?.is_some())
    }

    /// Loads the installation on this host. `None` unless [`Self::is_installed`].
    pub(super) fn installation(&self) -> Result<Option<Installation>> {
        self.is_installed()?
            .then(|| Installation::load(&self.layout))
            .transpose()
    }

    pub(super) fn paths(&self) -> Result<Paths> {
        if self.layout.is_system() {
            self.paths.of_caller()
        } else {
            Ok(self.layout.paths())
        }
    }

    /// The settings for an API client with the administrator's credentials. Requires root, except for a rootless
    /// cluster, and fails on a worker host.
    pub(super) fn admin(&self) -> Result<ClientConfig> {
        self.paths()?.require_access()?;
        if self.installation()?.is_some() {
            super::hosts::server(&self.layout)?;
        }
        self.client()
    }

    /// The settings for an API client with this host's own credentials. On a worker host, those are the node's
    /// credentials and not the administrator's.
    pub(super) fn client(&self) -> Result<ClientConfig> {
        if let Some(installation) = self.installation()? {
            return Ok(installation.client_config());
        }
        let paths = self.paths.of_caller()?;
        let server = if paths.is_rootless() {
            rootless::Plan::saved(&paths)?.api_url()
        } else {
            format!("https://127.0.0.1:{}", crate::cluster::ports::API)
        };
        let file = |name| Some(paths.config_dir.join("pki").join(name));
        Ok(ClientConfig {
            servers: vec![server],
            ca: file("ca.crt"),
            cert: file("admin.crt"),
            key: file("admin.key"),
            servers_file: None,
        })
    }

    pub(super) async fn status(&self, output: Output) -> Result<()> {
        if self.is_installed()? {
            host::require_root()?;
            let (installation, settings_error) = health::installation(&self.layout)?;
            return Box::pin(status::of_installation(
                &installation,
                settings_error,
                output,
            ))
            .await;
        }
        let paths = self.paths.of_caller()?;
        let pid = super::one_machine::running(&paths).context(if Uid::effective().is_root() {
            "no cluster is running; start one with `corten up --detach`, or `corten init`"
        } else {
            "no cluster is running; start one with `corten up --rootless --detach`"
        })?;
        if !output.is_json() {
            println!("running (pid {pid}), {}\n", describe_log(pid, &paths));
            print_published_ports(&paths, output)?;
        }
        Box::pin(status::of_one_machine(&self.admin()?, output)).await
    }

    pub(super) fn kubeconfig(&self, subcommand: Option<KubeconfigSubcommands>) -> Result<()> {
        let path: PathBuf = self.paths()?.kubeconfig();
        ensure!(
            self.installation()?.is_none_or(|it| it.is_server()),
            "this host is a worker; run this on a server"
        );
        ensure!(
            path.exists(),
            "there is no kubeconfig yet; `corten up` or `corten init` makes one"
        );
        let Some(KubeconfigSubcommands::Create { user, groups, ttl }) = subcommand else {
            println!("{}", path.display());
            return Ok(());
        };
        self.paths()?.require_access()?;
        println!(
            "{}",
            user_kubeconfig(
                &path,
                &self.paths()?.config_dir.join("pki"),
                &user,
                groups,
                ttl
            )?
        );
        eprintln!(
            "To give rights: kubectl create clusterrolebinding {user} --clusterrole=view --user={user}"
        );
        Ok(())
    }
}

/// Says where the `corten up` with this PID writes its log. Only one that was started with `--detach` uses the log file
/// in `paths`.
fn describe_log(pid: i32, paths: &Paths) -> String {
    let output = std::fs::read_link(format!("/proc/{pid}/fd/2"));
    let output = output.unwrap_or_else(|_| paths.log_file());
    if output.is_file() {
        format!("log in {}", output.display())
    } else {
        "log in the output of `corten up`".to_owned()
    }
}

/// Prints where the ports of a rootless cluster answer on this machine. Prints nothing if there are none.
fn print_published_ports(paths: &Paths, output: Output) -> Result<()> {
    let ports = rootless::ports::statuses(paths);
    if ports.is_empty() {
        return Ok(());
    }
    output.print_table(&ports, ["PORT", "OF", "ON THIS MACHINE"], |status| {
        let published = match &status.published {
            Ok(address) => address.to_string(),
            Err(cause) => format!("not published: {cause}"),
        };
        [status.port.clone(), status.owner.clone(), published]
    })?;
    println!();
    Ok(())
}
