//! `corten config`: shows and edits the cluster's configuration, and prints the progress of a change. The host daemons do
//! the work, so interrupting this command interrupts nothing.

mod progress;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_client::Client;
use corten_syntax::duration::parse_period;
use k8s_openapi::api::core::v1::ConfigMap;

use super::output::Output;
use crate::backup::destination;
use crate::configuration::change;
use crate::configuration::edit::{self, Edits};
use crate::configuration::objects::{self, Record};
use crate::host::config::{ClusterConfig, Installation};
use crate::host::layout::Layout;
use crate::host::seed::{NAMESPACE, ROTATION_CONFIG_MAP};
use crate::upgrade;

/// How many hosts are named in one line of what would restart.
const NAMES_SHOWN: usize = 8;

#[derive(Debug, clap::Args)]
pub(super) struct Config {
    #[command(flatten)]
    layout: Layout,
    #[command(subcommand)]
    subcommand: Subcommands,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommands {
    /// Print the cluster's configuration as TOML, or one of its values.
    Get {
        /// A dotted key such as `backup.every`, or the name of a file such as `files/audit.yaml`.
        key: Option<String>,
        /// Print this revision from `corten config status`, in place of the one in force.
        #[arg(long)]
        revision: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Show what `apply` would change, and which units it would restart on which hosts.
    Diff {
        /// The new configuration; `-` for standard input [default: /etc/corten/cluster.toml]
        file: Option<PathBuf>,
    },
    /// Change single settings or files.
    Set(Set),
    /// Replace the cluster's configuration with a file.
    ///
    /// This also restarts each unit that runs with other settings than it should.
    Apply {
        /// The new configuration; `-` for standard input. Files that its settings name are read from beside it
        /// [default: /etc/corten/cluster.toml]
        file: Option<PathBuf>,
        /// Without the API, give only this host the settings, for the next start of each unit. The host keeps them
        /// until the next change of the cluster's configuration.
        #[arg(long, conflicts_with_all = ["without", "no_wait", "ready_timeout"])]
        local: bool,
        #[command(flatten)]
        rollout: Rollout,
    },
    /// Show the revision in force, the change that is in progress, and the hosts that differ.
    Status {
        /// Follow the change that is in progress, and exit with 1 if it is taken back.
        #[arg(long, conflicts_with = "output")]
        wait: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Take back the change that is in progress.
    Abort,
}

#[derive(Debug, clap::Args)]
struct Set {
    /// Settings, as in `roles.node-agent.max_pods=200` or `api_names=[a.example.org,b.example.org]`.
    #[arg(value_name = "KEY=VALUE", required_unless_present_any = ["removals", "files"])]
    assignments: Vec<String>,
    /// Give a key its default again, or remove the file with this name. May be repeated.
    #[arg(long = "unset", value_name = "KEY")]
    removals: Vec<String>,
    /// Add or replace a file, as in `files/audit.yaml=./audit.yaml`. May be repeated.
    #[arg(long = "file", value_name = "NAME=PATH", value_parser = parse_pair)]
    files: Vec<(String, String)>,
    /// Change the settings only for the nodes with this label. If it is repeated, a node must have all.
    #[arg(long = "for", value_name = "LABEL=VALUE", value_parser = parse_pair)]
    labels: Vec<(String, String)>,
    /// Only show what would change and restart.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    rollout: Rollout,
}

#[derive(Debug, clap::Args)]
struct Rollout {
    /// Leave out a host that is down or faulty. It catches up by itself afterwards. May be repeated.
    #[arg(long, value_name = "HOST")]
    without: Vec<String>,
    /// How long a restarted unit may take to become healthy [default: 90s]
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    ready_timeout: Option<Duration>,
    /// Return at once instead of printing the progress.
    #[arg(long)]
    no_wait: bool,
}

fn parse_pair(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("it has no =")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// The cluster's configuration as one command has read it.
struct Cluster {
    server: Installation,
    client: Client,
    record: Record,
    document: ClusterConfig,
}

impl Config {
    pub(super) async fn run(self) -> Result<()> {
        let layout = &self.layout;
        let load = async || Box::pin(Cluster::load(layout)).await;
        match self.subcommand {
            Subcommands::Get {
                key,
                revision,
                output,
            } => load().await?.get(key, revision, output).await,
            Subcommands::Diff { file } => {
                let cluster = load().await?;
                let next = read(layout, file, &cluster.document)?;
                cluster.preview(&next).await
            }
            Subcommands::Set(set) => {
                let cluster = load().await?;
                let files = set.files.into_iter();
                let edits = Edits {
                    assignments: set.assignments,
                    removals: set.removals,
                    files: files.map(|(name, path)| (name, path.into())).collect(),
                    labels: set.labels.into_iter().collect(),
                };
                let next = edit::edit(&cluster.document, &edits)?;
                if set.dry_run {
                    return cluster.preview(&next).await;
                }
                Box::pin(cluster.apply(&next, set.rollout)).await
            }
            Subcommands::Apply {
                file, local: true, ..
            } => apply_locally(layout, file),
            Subcommands::Apply { file, rollout, .. } => {
                let cluster = load().await?;
                let next = read(layout, file, &cluster.document)?;
                Box::pin(cluster.apply(&next, rollout)).await
            }
            Subcommands::Status { wait, output } => {
                let cluster = load().await?;
                let status = cluster.record.status;
                match status.change.as_ref().filter(|_| wait) {
                    Some(change) => progress::follow(&cluster.client, &change.id).await,
                    None => progress::print_status(&cluster.client, status, output).await,
                }
            }
            Subcommands::Abort => {
                let client = super::hosts::server(layout)?.client()?;
                change::abort(&client).await?;
                println!("the change is being taken back; see `corten config status --wait`");
                Ok(())
            }
        }
    }
}

impl Cluster {
    async fn load(layout: &Layout) -> Result<Self> {
        let server = super::hosts::server(layout)?;
        let client = server.client()?;
        let record = Record::load(&client).await.context(
            "cannot read the cluster's configuration (without the API, see `corten config apply --local`)",
        )?;
        let record = record.context(
            "the cluster gets its configuration document some seconds after its upgrade is final; see `corten upgrade status`",
        )?;
        let document = objects::document(&client, &record.status.current).await?;
        Ok(Self {
            server,
            client,
            record,
            document,
        })
    }

    async fn get(
        self,
        key: Option<String>,
        revision: Option<String>,
        output: Output,
    ) -> Result<()> {
        let document = match revision {
            Some(revision) => objects::document(&self.client, &revision).await?,
            None => self.document,
        };
        let Some(key) = key else {
            let text = toml::to_string(&document)?;
            return output.print(&document, |_| text);
        };
        output.print(&edit::get(&document, &key)?, |value| match value {
            toml::Value::String(text) => format!("{}\n", text.strip_suffix('\n').unwrap_or(text)),
            toml::Value::Table(table) => table.to_string(),
            other => format!("{other}\n"),
        })
    }

    /// Checks `next`, and prints how it differs and what would restart.
    async fn preview(&self, next: &ClusterConfig) -> Result<()> {
        change::check_roles(&self.server, next)?;
        change::check_addresses(&self.server, &self.document, next).await?;
        let lines = edit::diff(&self.document, next)?;
        if lines.is_empty() {
            println!("no setting changes");
        }
        for line in lines {
            println!("{line}");
        }
        let nodes = objects::nodes(&self.client).await?;
        for (units, hosts) in change::restarts(&self.server, &nodes, &self.document, next)? {
            let mut names = hosts[..hosts.len().min(NAMES_SHOWN)].join(", ");
            if hosts.len() > NAMES_SHOWN {
                names.push_str(&format!(" and {} more", hosts.len() - NAMES_SHOWN));
            }
            println!("restarts {} on {names}", units.join(", "));
        }
        progress::print_drift(&self.server, &nodes);
        if next.backup.to != self.document.backup.to
            && let Some(to) = &next.backup.to
            && let Some(warning) = destination::warning(&self.server.layout, to).await
        {
            println!("warning: {warning}");
        }
        if next.networks.plugin != self.document.networks.plugin {
            println!("restarts every pod, because the network plugin changes");
        }
        if next.networks.encryption.is_none() && !self.document.networks.encryption.is_none() {
            println!("warning: pod traffic between nodes will no longer be encrypted");
        }
        Ok(())
    }

    async fn apply(self, next: &ClusterConfig, rollout: Rollout) -> Result<()> {
        let client = &self.client;
        let upgrade = upgrade::objects::Record::load(client).await?.status()?;
        ensure!(
            upgrade.is_none_or(|status| status.is_finished()),
            "an upgrade is not final, and the previous release might not read the new settings; see `corten upgrade status`"
        );
        let rotation = client.get_opt::<ConfigMap>(NAMESPACE, ROTATION_CONFIG_MAP);
        ensure!(
            rotation.await?.is_none(),
            "the CAs are being replaced; finish that with `corten certificates rotate`"
        );
        self.preview(next).await?;
        progress::wait_for_own_report(&self.server, client).await;
        let without = rollout.without.into_iter().collect();
        let ready_timeout = rollout.ready_timeout.unwrap_or(change::READY_TIMEOUT);
        let id = change::begin(client, self.record, next, without, ready_timeout).await?;
        if rollout.no_wait {
            println!("the change has begun; see `corten config status --wait`");
            return Ok(());
        }
        progress::follow(client, &id).await?;
        if self.document.networks.encryption.is_none() && !next.networks.encryption.is_none() {
            progress::wait_for_encryption(client).await;
        }
        Ok(())
    }
}

/// Reads the document that is to replace `current`, from `file`, standard input or the host's `cluster.toml`.
fn read(layout: &Layout, file: Option<PathBuf>, current: &ClusterConfig) -> Result<ClusterConfig> {
    let path = file.unwrap_or_else(|| layout.cluster_file());
    let read = || {
        let text = if path == Path::new("-") {
            std::io::read_to_string(std::io::stdin())?
        } else {
            std::fs::read_to_string(&path)?
        };
        edit::read(&text, path.parent().unwrap_or(&path), Some(current))
    };
    read().with_context(|| format!("cannot use {}", path.display()))
}

fn apply_locally(layout: &Layout, file: Option<PathBuf>) -> Result<()> {
    crate::host::require_root()?;
    let mut host = Installation::load(layout)?;
    let next = read(layout, file, &host.cluster)?;
    let next = next.part(host.host.kind, &host.cluster.node_labels);
    change::check_roles(&host, &next)?;
    next.save(layout)?;
    for line in edit::diff(&host.cluster, &next)? {
        println!("{line}");
    }
    host.cluster = next;
    for sentence in crate::host::config::differences(&host) {
        println!("{sentence}");
    }
    Ok(())
}
