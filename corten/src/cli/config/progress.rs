//! Prints the state of the cluster's configuration, and follows a change of it to its end.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use corten_api::rules::wireguard::{self, State};
use corten_api::rules::{MetaExt, node};
use corten_client::Client;
use k8s_openapi::api::core::v1::Node;
use serde::Serialize;

use crate::cli::output::{Output, table};
use crate::configuration::objects::{self, Record};
use crate::configuration::state::{Change, Status};
use crate::host::config::{Installation, differences};
use crate::host::steps::retry;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `corten config` keeps following a change while the API server is unreachable. That is long enough for a
/// cluster's only API server to fail its health check and to get its earlier settings back.
const OUTAGE_MAX: Duration = Duration::from_secs(300);
/// How long a change waits for the report of the host on which it begins. A host inspects its files every 10 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long `corten config` waits for all nodes to drop unencrypted pod traffic, after the last one has got the setting.
const ENCRYPTION_TIMEOUT: Duration = Duration::from_secs(60);

/// What `corten config status` prints.
#[derive(Serialize)]
struct Overview {
    #[serde(flatten)]
    status: Status,
    /// How hosts differ from the configuration, as sentences by host name.
    differences: BTreeMap<String, Vec<String>>,
}

pub(super) async fn print_status(client: &Client, status: Status, output: Output) -> Result<()> {
    let nodes = objects::nodes(client).await?;
    let overview = Overview {
        status,
        differences: crate::configuration::differences(client, &nodes).await?,
    };
    output.print(&overview, |overview| {
        let status = &overview.status;
        let mut text = format!("in force:   revision {}\n", status.current);
        text.push_str(&format!("revisions:  {}\n", status.revisions.join(" ")));
        if let Some(change) = &status.change {
            text.push_str(&format!(
                "running:    revision {}: {}\n",
                change.to,
                activity(change)
            ));
        } else if let Some(last) = &status.last
            && let Some(failure) = &last.failure
        {
            text.push_str(&format!("taken back: revision {}: {failure}\n", last.to));
        }
        let mut rows = Vec::new();
        for (host, sentences) in &overview.differences {
            rows.extend(
                sentences
                    .iter()
                    .map(|sentence| [host.clone(), sentence.clone()]),
            );
        }
        if rows.is_empty() {
            return text + "no host differs\n";
        }
        text + "\n" + &table(["HOST", "DIFFERENCE"], rows)
    })
}

/// Prints the edits on hosts that any change overwrites or puts in force. `server` is the host that runs the command,
/// whose report may not show its latest edits yet.
pub(super) fn print_drift(server: &Installation, nodes: &[Node]) {
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let sentences = if name == server.host.name {
            differences(server)
        } else {
            let report = objects::report_of(node).filter(|report| report.has_drifted);
            report.unwrap_or_default().differences
        };
        for sentence in sentences {
            println!("on {name}: {}", corten_why::printable(&sentence));
        }
    }
}

/// Waits until the report of `server` shows the edits that were just made there. A change passes over a host that has its
/// settings and reports no edit.
pub(super) async fn wait_for_own_report(server: &Installation, client: &Client) {
    let begin = Instant::now();
    while begin.elapsed() < REPORT_TIMEOUT && !differences(server).is_empty() {
        let node = client.get::<Node>("", &server.host.name).await;
        let report = node.ok().and_then(|node| objects::report_of(&node));
        if report.is_some_and(|report| report.has_drifted) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What the hosts are doing for `change` now, as a phrase.
fn activity(change: &Change) -> String {
    let hosts = change.step.as_ref().map(|step| step.hosts.join(", "));
    match (&change.failure, hosts) {
        (None, Some(hosts)) => format!("applying on {hosts}"),
        (None, None) => "choosing the next hosts".to_owned(),
        (Some(_), Some(hosts)) => format!("taking back on {hosts}"),
        (Some(failure), None) => format!("taking back, because {failure}"),
    }
}

/// Prints each step of the change with this `id` until it has ended. Fails if it was taken back.
pub(super) async fn follow(client: &Client, id: &str) -> Result<()> {
    let mut answered = Instant::now();
    let mut printed = None;
    loop {
        match Record::load(client).await {
            Ok(record) => {
                answered = Instant::now();
                let status = record.unwrap_or_default().status;
                let Some(change) = status.change.filter(|change| change.id == id) else {
                    let last = status.last.filter(|last| last.id == id);
                    return conclude(
                        last.context("the change is gone; see `corten config status`")?,
                    );
                };
                if change.step.is_some() && change.step != printed {
                    println!("{}", activity(&change));
                    printed = change.step;
                }
            }
            Err(error) if answered.elapsed() >= OUTAGE_MAX => {
                return Err(error.context("the change goes on; see `corten host status`"));
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all Ready nodes say that their pod traffic is encrypted, and prints whether they do.
pub(super) async fn wait_for_encryption(client: &Client) {
    let check = || async {
        let nodes = objects::nodes(client).await?;
        for node in nodes.iter().filter(|node| node::is_ready(node)) {
            let message = match wireguard::state(node) {
                Some((State::Encrypted, _)) => continue,
                Some((_, message)) => message,
                None => "it lacks the setting",
            };
            bail!("on {}: {message}", node.metadata.name());
        }
        Ok(())
    };
    match retry(ENCRYPTION_TIMEOUT, check).await {
        Ok(()) => println!("pod traffic between nodes is encrypted"),
        Err(error) => println!(
            "warning: pod traffic is not yet encrypted everywhere: {}; see `corten why -A`",
            corten_why::printable(&format!("{error:#}"))
        ),
    }
}

fn conclude(change: Change) -> Result<()> {
    let behind = change.missed + change.without.len();
    if behind > 0 {
        println!(
            "hosts that were passed over: {behind}. They catch up by themselves; see `corten config status`"
        );
    }
    if let Some(failure) = change.failure {
        bail!(
            "the change was taken back: {failure}\nIts document is kept: `corten config get --revision {}`",
            change.to
        );
    }
    println!("revision {} is in force", change.to);
    Ok(())
}
