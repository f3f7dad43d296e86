//! `corten status`: this host's units, a table of all hosts, the store's members, and the pods that do not run.
//!
//! Invariant: a part that cannot be read hides no other part. Without the API, the command still shows what this host
//! knows, and names a cause on this host in place of the API's guess.

use anyhow::{Result, bail};
use corten_client::{Client, ClientConfig};
use corten_why::{age, printable};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use serde::Serialize;

use super::host_status::HostStatus;
use super::output::{Output, table};
use crate::dev::status::{self, Pods};
use crate::host::config::Installation;
use crate::host::health;
use crate::install::member::{self, MemberState, Members};
use crate::install::overview::{self, Host};

/// The most groups of pods that the text lists. The JSON has all of them.
const POD_GROUPS_MAX: usize = 20;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    /// The units of the host on which the command runs. `None` for the cluster of `corten up`.
    this_host: Option<HostStatus>,
    hosts: Vec<Host>,
    /// The store's members. `None` on a worker, and if no member answers.
    store: Option<Members>,
    pods: Option<Pods>,
    /// Why parts are missing.
    errors: Vec<String>,
}

/// Prints the status of the cluster of `corten up`.
pub(super) async fn of_one_machine(config: &ClientConfig, output: Output) -> Result<()> {
    let client = Client::connect(config)?;
    let status = Status {
        hosts: rows(&overview::nodes(&client).await?),
        pods: Some(status::pods(&client, None).await?),
        ..Status::default()
    };
    output.print(&status, |status| status.text(""))
}

/// Prints the status of the cluster of an installed host. Fails if that host has a problem, or if the API does not
/// answer. `settings_error` says why the cluster's settings cannot be read, if they cannot.
pub(super) async fn of_installation(
    installation: &Installation,
    settings_error: Option<String>,
    output: Output,
) -> Result<()> {
    let members = async {
        if installation.is_server() {
            Some(member::list(installation).await)
        } else {
            None
        }
    };
    let (survey, from_api, members) = tokio::join!(
        Box::pin(health::survey(installation)),
        Box::pin(from_api(installation)),
        Box::pin(members),
    );
    let this_host = HostStatus::new(installation, &survey, settings_error);
    let (mut status, verdict) = match (from_api, this_host.cause()) {
        (Ok(status), None) => (status, this_host.require_ready()),
        (Ok(status), Some(cause)) => (status, Err(anyhow::anyhow!("{}", cause.message))),
        (Err(error), cause) => {
            let error = match cause {
                Some(cause) => format!("the API does not answer; on this host, {}", cause.message),
                None if matches!(members, Some(Err(_))) => "the API does not answer".to_owned(),
                None => health::node::unreachable(installation, &error),
            };
            let status = Status {
                errors: vec![error.clone()],
                ..Status::default()
            };
            (status, Err(anyhow::Error::msg(error)))
        }
    };
    let name = &installation.host.name;
    let position = status.hosts.iter().position(|host| host.name == *name);
    let position = position.unwrap_or_else(|| {
        status.hosts.push(Host {
            settings_differences: this_host.warnings.clone(),
            ..Host::default()
        });
        status.hosts.len() - 1
    });
    status.hosts[position].update(installation, &survey).await;
    match members.transpose() {
        Ok(members) => status.store = members,
        Err(error) => status.errors.push(format!("{error:#}")),
    }
    status.this_host = Some(this_host);
    output.print(&status, |status| status.text(name))?;
    if let Err(error) = verdict {
        bail!("{}", printable(&format!("{error:#}")));
    }
    Ok(())
}

/// The parts of the status that come from the API. Fails if the Nodes cannot be listed.
async fn from_api(installation: &Installation) -> Result<Status> {
    let client = installation.client()?;
    let nodes = overview::nodes(&client).await?;
    let mut status = Status {
        hosts: rows(&nodes),
        ..Status::default()
    };
    // A worker may read neither the cluster's configuration nor the pods of other nodes.
    let only = (!installation.is_server()).then_some(installation.host.name.as_str());
    if only.is_none() {
        match crate::configuration::differences(&client, &nodes).await {
            Ok(mut differences) => {
                for host in &mut status.hosts {
                    host.settings_differences = differences.remove(&host.name).unwrap_or_default();
                }
            }
            Err(error) => status
                .errors
                .push(format!("cannot compare the settings: {error:#}")),
        }
    }
    match status::pods(&client, only).await {
        Ok(pods) => status.pods = Some(pods),
        Err(error) => status
            .errors
            .push(format!("cannot list the pods: {error:#}")),
    }
    Ok(status)
}

fn rows(nodes: &[Node]) -> Vec<Host> {
    let now = Timestamp::now();
    nodes.iter().map(|node| Host::of(node, now)).collect()
}

impl Status {
    /// The names of the store's members that do not answer and have no Node. A cloud controller manager deletes the Node of
    /// a machine that is gone, and knows nothing of the store.
    fn members_without_node(&self) -> impl Iterator<Item = &str> {
        // The pods are known only if the API has answered, and so only then is the list of hosts complete.
        let store = self.store.iter().filter(|_| self.pods.is_some());
        let members = store.flat_map(|store| &store.members);
        members
            .filter(|member| member.state == MemberState::Unreachable)
            .map(|member| member.name.as_str())
            .filter(|name| !name.is_empty() && self.hosts.iter().all(|host| host.name != *name))
    }

    /// The status as text. The problems of the host `own` stand only below its units.
    fn text(&self, own: &str) -> String {
        let now = Timestamp::now();
        let header = [
            "HOST",
            "STATE",
            "ADDRESS",
            "DISK FREE",
            "CLOCK",
            "EXPIRY",
            "BACKUP",
            "RELEASE",
            "SETTINGS",
            "ALARMS",
        ];
        let mut hosts = table(header, self.hosts.iter().map(|host| cells(host, now)));
        for host in &self.hosts {
            for note in notes(host, host.name == own, now) {
                hosts.push_str(&format!("  {}: {}\n", host.name, printable(&note)));
            }
        }
        for name in self.members_without_node() {
            hosts.push_str(&printable(&format!(
                "  {name}: this server has no Node, but is still a member of the store; \
                 if its machine is gone for good, run `corten member remove {name}`"
            )));
            hosts.push('\n');
        }
        let errors = self.errors.iter();
        let errors = errors.map(|error| format!("error {}\n", printable(error)));
        let parts = [
            self.this_host.as_ref().map(HostStatus::text),
            Some(hosts),
            self.store.as_ref().map(members_text),
            self.pods.as_ref().map(pods_text),
            (!self.errors.is_empty()).then(|| errors.collect()),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join("\n")
    }
}

fn cells(host: &Host, now: Timestamp) -> [String; 10] {
    let health = &host.health;
    let expiry = host.certificates_expire.map(|time| {
        if time < now {
            "expired".to_owned()
        } else {
            format!("in {}", age(now, time))
        }
    });
    let backup = match host.last_backup {
        Some(time) => format!("{} ago", age(time, now)),
        None if host.is_server => "none".to_owned(),
        None => String::new(),
    };
    let mut alarms = Vec::from_iter(host.is_stale.then(|| "StaleReport".to_owned()));
    alarms.extend(
        health
            .problems
            .iter()
            .map(|problem| format!("{:?}", problem.kind)),
    );
    alarms.dedup();
    let differ = (!host.settings_differences.is_empty()).then_some("differ");
    [
        host.name.clone(),
        format!("{:?}", host.state),
        host.address.clone().unwrap_or_default(),
        health.disk_free_bytes.map(size).unwrap_or_default(),
        health.clock_offset_seconds.map(offset).unwrap_or_default(),
        expiry.unwrap_or_default(),
        backup,
        Vec::from_iter(host.releases.iter().map(String::as_str)).join(","),
        differ.unwrap_or_default().to_owned(),
        alarms.join(","),
    ]
}

/// The sentences that explain the row of `host`.
fn notes(host: &Host, is_own: bool, now: Timestamp) -> Vec<String> {
    let mut notes = Vec::from_iter(host.message.clone());
    if host.is_stale {
        let time = host.health.reported_at;
        let when = time.map(|time| format!(", from {} ago", age(time, now)));
        notes.push(format!(
            "its daemon is silent, and its row is its last report{}",
            when.unwrap_or_default()
        ));
    }
    if !is_own {
        notes.extend(host.health.problems.iter().map(ToString::to_string));
    }
    notes.extend(host.settings_differences.iter().cloned());
    notes
}

/// The table of the store's members, and a line on how many of them may fail.
pub(super) fn members_text(store: &Members) -> String {
    let rows = store.members.iter().map(|member| {
        let role = if member.is_learner {
            "learner"
        } else {
            "voter"
        };
        [
            member.name.clone(),
            member.id.clone(),
            role.to_owned(),
            format!("{:?}", member.state).to_lowercase(),
            member.peer_urls.join(","),
        ]
    });
    let members = table(["NAME", "ID", "ROLE", "STATE", "PEER"], rows);
    format!("{members}{}\n", store.fault_tolerance)
}

fn pods_text(pods: &Pods) -> String {
    let mut text = format!(
        "pods: {} of {} running or finished\n",
        pods.fine, pods.total
    );
    for group in pods.unhealthy.iter().take(POD_GROUPS_MAX) {
        let others = (group.count > 1).then(|| format!(" and {} more", group.count - 1));
        let why = [&group.reason, &group.message].map(String::as_str);
        let why = Vec::from_iter(why.into_iter().filter(|part| !part.is_empty())).join(": ");
        let why = (!why.is_empty()).then(|| format!(" ({why:.300})"));
        text.push_str(&printable(&format!(
            "  {}/{}{}: {}{}",
            group.namespace,
            group.first,
            others.unwrap_or_default(),
            group.phase,
            why.unwrap_or_default()
        )));
        text.push('\n');
    }
    let rest = pods.unhealthy.iter().skip(POD_GROUPS_MAX);
    let rest: usize = rest.map(|group| group.count).sum();
    if rest > 0 {
        text.push_str(&format!("  and {rest} more pods: see `corten why -A`\n"));
    }
    text
}

fn size(bytes: u64) -> String {
    match bytes >> 30 {
        0..10 => format!("{}Mi", bytes >> 20),
        gibibytes => format!("{gibibytes}Gi"),
    }
}

fn offset(seconds: i64) -> String {
    if seconds == 0 {
        return "ok".to_owned();
    }
    let sign = if seconds > 0 { '+' } else { '-' };
    let amount = SignedDuration::from_secs(seconds.saturating_abs());
    format!("{sign}{amount:#}").replace(' ', "")
}
