//! Makes plans for one reading of a cluster. This is the entry point of the crate.
//!
//! Invariant: the copies that run at once start within the memory limit together, unless one alone is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use corten_api::json::json;
use corten_api::meta;
use corten_api::rules::keys::LABEL_ZONE;
use corten_remote::Remote;
use corten_why::list;
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use tempfile::TempDir;

use crate::change::{Change, Nodes, Repetition};
use crate::contents::{Contents, Scope};
use crate::copy::{Files, Write};
use crate::live::Live;
use crate::report::{Loss, Report, Survey};
use crate::trial::{Trial, Tried};

/// How often a change is tried again if its pods barely fit. The scheduler breaks ties at random.
const FURTHER_TRIALS: usize = 2;
/// The most kinds of request of which a plan asks whether the user may make them.
const ACCESS_REVIEWS_MAX: usize = 32;

/// A cluster that has been read, on which changes can be planned.
pub struct Planner<'a> {
    live: Live<'a>,
    contents: Arc<Contents>,
    files: Arc<Files>,
    _directory: TempDir,
    /// How many copies may run at once.
    copies_max: usize,
}

/// What a survey loses at a time.
#[derive(Clone, Copy, Debug)]
pub enum Each {
    /// One node.
    Node,
    /// The nodes with one value of the label `topology.kubernetes.io/zone`.
    Zone,
}

impl<'a> Planner<'a> {
    /// Reads the cluster of `remote`.
    ///
    /// # Errors
    /// The cluster does not answer, the user may not list the pods of the scope's namespace, or a copy would exceed the
    /// scope's memory limit.
    pub async fn read(remote: &'a Remote, scope: &Scope) -> Result<Self> {
        let live = Live::new(remote);
        let contents = Box::pin(Contents::read(live, scope)).await?;
        tracing::info!(
            objects = contents.entries.len(),
            memory = contents.memory,
            "the cluster is read"
        );
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let fitting =
            usize::try_from(scope.memory_limit / contents.memory.max(1)).unwrap_or(usize::MAX);
        let (files, directory) = Files::create(&contents)?;
        Ok(Self {
            live,
            files: Arc::new(files),
            _directory: directory,
            contents: Arc::new(contents),
            copies_max: fitting.clamp(1, cores),
        })
    }

    /// Plans `change`. Dropping the future stops the plan, and kills the change's program.
    ///
    /// # Errors
    /// The change names something that does not exist, or its program fails before it has written anything.
    pub async fn plan(&self, change: &Change) -> Result<Report> {
        let tried = self.try_once(Repetition::Make(change.clone())).await?;
        self.complete(change, tried, self.copies_max).await
    }

    /// Plans `change`, passes the report and the path of a kubeconfig to `announce`, and serves the changed copy until the
    /// future is dropped.
    ///
    /// # Errors
    /// As for [`Self::plan`], and those of `announce`.
    pub async fn plan_and_serve(
        &self,
        change: &Change,
        announce: impl FnOnce(&Report, &Path) -> Result<()>,
    ) -> Result<()> {
        let mut trial = Trial::start(
            &self.contents,
            &self.files,
            Repetition::Make(change.clone()),
            true,
        )?;
        let mut tried = trial.finish(self.live).await?;
        let kubeconfig = tried.kubeconfig.take().unwrap_or_default();
        announce(&self.complete(change, tried, 1).await?, &kubeconfig)?;
        trial.serve(self.live).await;
        bail!("the copy has failed")
    }

    /// Plans the loss of each node or each zone. `progress` gets the numbers of the finished and of all losses.
    ///
    /// # Errors
    /// The user may not read the nodes, or no node has a zone.
    pub async fn survey(
        &self,
        each: Each,
        mut progress: impl FnMut(usize, usize),
    ) -> Result<Survey> {
        let mut units = BTreeMap::<String, Vec<String>>::new();
        for name in Nodes::Selected(String::new()).resolve(&self.contents)? {
            let node = self.contents.state.named::<Node>("", &name);
            let unit = match each {
                Each::Node => Some(name.as_str()),
                Each::Zone => node.and_then(|it| meta::label(it.value(), LABEL_ZONE)),
            };
            if let Some(unit) = unit.map(str::to_owned) {
                units.entry(unit).or_default().push(name);
            }
        }
        ensure!(!units.is_empty(), "no node has the label {LABEL_ZONE}");
        let total = units.len();
        let lose = async |(name, nodes)| {
            let change = Change::Lose(Nodes::Named(nodes));
            let tried = self.try_once(Repetition::Make(change.clone())).await?;
            let report = self.complete(&change, tried, 1).await?;
            anyhow::Ok(Loss { name, report })
        };
        let mut reports = stream::iter(units)
            .map(|unit| Box::pin(lose(unit)))
            .buffer_unordered(self.copies_max);
        let mut losses = Vec::new();
        while let Some(loss) = reports.try_next().await? {
            losses.push(loss);
            progress(losses.len(), total);
        }
        Ok(Survey::new(&format!("{each:?}").to_lowercase(), losses))
    }

    async fn try_once(&self, change: Repetition) -> Result<Tried> {
        Trial::start(&self.contents, &self.files, change, false)?
            .finish(self.live)
            .await
    }

    /// Adds to the report of a first trial what further trials and the live cluster have to say.
    async fn complete(&self, change: &Change, first: Tried, copies_max: usize) -> Result<Report> {
        let mut report = first.report;
        report.warnings.extend(self.forbidden(&first.writes).await?);
        if first.is_tight {
            let again = change.repeated(first.writes);
            let trials = stream::repeat(again)
                .take(FURTHER_TRIALS)
                .map(|it| self.try_once(it));
            // A trial fails if a write of a program cannot be repeated. It then tells nothing.
            for tried in trials
                .buffer_unordered(copies_max)
                .collect::<Vec<_>>()
                .await
                .into_iter()
                .flatten()
            {
                report.merge(tried.report);
            }
        }
        Ok(report)
    }

    /// The warning about those of `writes` that the live cluster would not let the user make.
    async fn forbidden(&self, writes: &[Write]) -> Result<Option<String>> {
        let mut requests = BTreeMap::new();
        for info in writes.iter().map(|write| &write.info) {
            let key = (
                info.verb.as_str(),
                &info.api_group,
                &info.resource,
                &info.subresource,
                &info.namespace,
            );
            requests.entry(key).or_insert(info);
        }
        let reviews = requests
            .into_values()
            .take(ACCESS_REVIEWS_MAX)
            .map(async |info| {
                let attributes = json!({
                    "verb": info.verb.as_str(),
                    "group": info.api_group,
                    "resource": info.resource,
                    "subresource": info.subresource,
                    "namespace": info.namespace,
                    "name": info.name,
                });
                let what = format!(
                    "{} {}/{}",
                    info.verb.as_str(),
                    info.resource,
                    info.subresource
                );
                anyhow::Ok(
                    self.live
                        .forbids(attributes)
                        .await?
                        .then(|| what.trim_end_matches('/').to_owned()),
                )
            });
        let forbidden = BTreeSet::from_iter(
            futures::future::try_join_all(reviews)
                .await?
                .into_iter()
                .flatten(),
        );
        Ok((!forbidden.is_empty())
            .then(|| format!("in the live cluster, you may not {}", list(forbidden))))
    }
}
