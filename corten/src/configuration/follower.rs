//! The host daemon's side of the cluster's configuration. It carries out the steps that name this host, and publishes the
//! host's report. Between changes it catches up by itself, as after the host was down or its Node got another label.
//!
//! Invariant: a report that carries a step's outcome shows the settings as they were after that step.

use std::time::Duration;

use anyhow::{Context as _, Result};
use corten_client::cache::Cache;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use tokio::time::Instant;

use super::change::READY_TIMEOUT;
use super::objects::{self, NAME, Record};
use super::state::{Change, Outcome, Report, Status, Step, digest};
use super::transfer;
use crate::host::config::journal::Journal;
use crate::host::config::{self, Applied, Installation, Labels, Stage};
use crate::host::context::Context;
use crate::host::render;
use crate::host::seed::NAMESPACE;
use crate::host::steps::retry_in_task;
use crate::rollout::log_new_failure;

/// The time between two looks at the labels of the host's Node. A change of the ConfigMap is acted on at once.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time between two comparisons of the host's files and units with its settings, and between two attempts after an
/// error.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout for publishing the host's report.
const API_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a host tries to get its part of the document for a step. The servers' daemons may just have restarted.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The beginning of the ID of a step that a host takes by itself. The digest of the new settings follows, so a host does
/// not try the same wrong settings again.
const CATCH_UP: &str = "catch-up-";

struct Follower<'a> {
    context: &'a Context,
    /// A cache with only this host's Node.
    nodes: Cache<Node>,
    report: Report,
    /// The revision and the Node's labels for which the host has last compared its settings with its part.
    compared: Option<(String, Labels)>,
    inspect_at: Instant,
    /// The time before which a catch-up that could not begin is not tried again.
    retry_at: Instant,
}

pub(super) async fn run(context: &Context, records: &Cache<ConfigMap>) {
    let layout = &context.installation.layout;
    let mut follower = Follower {
        context,
        nodes: context.own_node.clone(),
        report: Report::default(),
        compared: None,
        inspect_at: Instant::now(),
        retry_at: Instant::now(),
    };
    // Finish an interrupted step first, and without the API, which its settings may have stopped.
    match Journal::load(layout) {
        Ok(Some(journal)) => follower.record(journal.run(layout).await),
        Ok(None) => {}
        Err(error) => tracing::warn!("{error:#}"),
    }
    let mut last_failure = String::new();
    loop {
        let object = records.get(NAMESPACE, NAME);
        if let Some(object) = &object {
            let result = Box::pin(follower.reconcile(object)).await;
            log_new_failure(&mut last_failure, result, "cannot follow the configuration");
        }
        records
            .wait_until(INTERVAL, |cache| cache.get(NAMESPACE, NAME) != object)
            .await;
    }
}

impl Follower<'_> {
    async fn reconcile(&mut self, object: &ConfigMap) -> Result<()> {
        let status = Record::parse(object)?.status;
        let followed = match &status.change {
            Some(change) => match &change.step {
                Some(step) => Box::pin(self.take_step(&status, change, step)).await,
                None => Ok(()),
            },
            None => Box::pin(self.catch_up(&status.current)).await,
        };
        self.publish().await.and(followed)
    }

    async fn take_step(&mut self, status: &Status, change: &Change, step: &Step) -> Result<()> {
        let context = self.context;
        let layout = &context.installation.layout;
        if !step.hosts.contains(&context.installation.host.name) || self.has_finished(&step.id) {
            return Ok(());
        }
        self.report.accepted = Some(step.id.clone());
        self.publish().await?;
        let planned = async {
            let installation = Installation::load(layout)?;
            let revision = status.wanted();
            let fetch = || transfer::fetch(&installation, &context.client, revision);
            let part = retry_in_task(FETCH_TIMEOUT, fetch).await?;
            Journal::plan(&installation, &step.id, &part, change.ready_timeout)
        };
        let outcome = match Box::pin(planned).await {
            Ok(journal) => journal.run(layout).await,
            Err(error) => Outcome {
                step: step.id.clone(),
                error: Some(format!("{error:#}")),
            },
        };
        self.record(outcome);
        self.compared = None;
        Ok(())
    }

    /// Gives the host its part of `revision`, unless it has that part, or has settings of its own.
    async fn catch_up(&mut self, revision: &str) -> Result<()> {
        let context = self.context;
        let layout = &context.installation.layout;
        let Some(node) = self.nodes.get("", &context.installation.host.name) else {
            return Ok(());
        };
        let labels = node.metadata.labels.clone().unwrap_or_default();
        let wanted = Some((revision.to_owned(), labels));
        if self.compared == wanted || Instant::now() < self.retry_at {
            return Ok(());
        }
        let installation = Installation::load(layout)?;
        if installation.host.stage != Stage::Installed {
            return Ok(());
        }
        self.retry_at = Instant::now() + INSPECTION_INTERVAL;
        let part = transfer::fetch(&installation, &context.client, revision).await?;
        let mut applied = Applied::load(layout)?.context("this host has no settings")?;
        let step = format!("{CATCH_UP}{}", digest(&part));
        if own_digest(&installation) == digest(&part) {
            applied.follows_cluster = true;
        }
        if !applied.is_saved(layout) {
            applied.record(layout)?;
        }
        let is_behind = own_digest(&installation) != digest(&part);
        if is_behind && applied.follows_cluster && !self.has_failed(&step) {
            let outcome = match Journal::plan(&installation, &step, &part, READY_TIMEOUT) {
                Ok(journal) => journal.run(layout).await,
                Err(error) => Outcome {
                    step,
                    error: Some(format!("{error:#}")),
                },
            };
            self.record(outcome);
        }
        self.compared = wanted;
        self.retry_at = Instant::now();
        self.inspect_at = Instant::now();
        Ok(())
    }

    fn has_finished(&self, step: &str) -> bool {
        let outcome = self.report.outcome.as_ref();
        outcome.is_some_and(|outcome| outcome.step == step)
    }

    fn has_failed(&self, step: &str) -> bool {
        let outcome = self.report.outcome.as_ref();
        outcome.is_some_and(|outcome| outcome.step == step && outcome.error.is_some())
    }

    fn record(&mut self, outcome: Outcome) {
        self.report.accepted = Some(outcome.step.clone());
        self.report.outcome = Some(outcome);
        self.inspect_at = Instant::now();
    }

    /// Writes the report to the host's Node, unless the Node has it.
    async fn publish(&mut self) -> Result<()> {
        if Instant::now() >= self.inspect_at {
            self.inspect()?;
            self.inspect_at = Instant::now() + INSPECTION_INTERVAL;
        }
        let name = &self.context.installation.host.name;
        let Some(node) = self.nodes.get("", name) else {
            return Ok(());
        };
        let report = self.report.clone().sanitized();
        if objects::report_of(&node).as_ref() != Some(&report) {
            let client = self.context.client.clone().with_timeout(API_TIMEOUT);
            objects::publish(&client, name, &report).await?;
        }
        Ok(())
    }

    /// Fills in what the report says about the host's files and units.
    fn inspect(&mut self) -> Result<()> {
        let layout = &self.context.installation.layout;
        let installation = Installation::load(layout)?;
        let applied = Applied::load(layout)?;
        let report = &mut self.report;
        report.digest = own_digest(&installation);
        report.follows_cluster = applied.is_some_and(|applied| applied.follows_cluster);
        report.differences = config::differences(&installation);
        report.has_drifted = !report.differences.is_empty();
        if let Some(outcome) = &report.outcome
            && let Some(error) = &outcome.error
            && outcome.step.starts_with(CATCH_UP)
        {
            report
                .differences
                .push(format!("could not catch up: {error}"));
        }
        for role in installation.roles() {
            let local = render::local_overrides(layout, *role).unwrap_or_default();
            if !local.is_empty() {
                let keys = Vec::from_iter(local.keys().map(String::as_str)).join(", ");
                let name = role.name();
                report
                    .differences
                    .push(format!("roles/{name}.toml sets {keys}"));
            }
        }
        Ok(())
    }
}

/// The digest of the settings in force. A worker of an older release has a copy of all settings, so only its part of
/// them counts.
pub(super) fn own_digest(installation: &Installation) -> String {
    let settings = &installation.cluster;
    digest(&settings.part(installation.host.kind, &settings.node_labels))
}
