//! Reads upstream's `KubeSchedulerConfiguration` (`kubescheduler.config.k8s.io/v1`), with upstream's defaults and
//! validation (`pkg/scheduler/apis/config`). No file is opened here.
//!
//! Invariant: a file that is accepted gives the same feasible nodes and scores as in kube-scheduler. What Corten does
//! not have is refused by name, and fields that have no effect give a warning.

mod arguments;
mod node_affinity;
mod plugins;
mod process;
mod resources;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use corten_api::field::{Errors, Path, aggregate};
use corten_api::rules::keys::DEFAULT_SCHEDULER;
use corten_client::leader::LeaderConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::arguments::PluginConfig;
use self::plugins::{PluginSet, PluginSets};
use self::process::{ClientConnection, LeaderElection};
use crate::core::profile::Profile;
use crate::queue::Backoff;

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";
const PLACEMENTS: &str = "percentageOfPlacementsToScore";

/// How the scheduler schedules: what a `KubeSchedulerConfiguration` says, with defaults filled in.
#[derive(Clone, Debug, PartialEq)]
pub struct Configuration {
    /// The profiles by their `schedulerName`. There is at least one.
    pub profiles: BTreeMap<String, Arc<Profile>>,
    pub backoff: Backoff,
    /// The Lease and the timing of the leader election, without an identity. `None` if there is no election.
    pub election: Option<LeaderConfig>,
    /// A message for each part of the file that has no effect, or that is likely a mistake.
    pub warnings: Vec<String>,
}

/// Why a `KubeSchedulerConfiguration` cannot be used. The text lists each problem with the path of its field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file is malformed, or breaks a rule of upstream's validation.
    #[error("{0}")]
    Invalid(String),
    /// The file asks for something that Corten's scheduler does not have.
    #[error(
        "{0}. Remove that from the file, or run kube-scheduler beside Corten's scheduler for the pods that need it"
    )]
    Unsupported(String),
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct File {
    #[serde(rename = "apiVersion")]
    _api_version: String,
    #[serde(rename = "kind")]
    _kind: String,
    profiles: Vec<Value>,
    percentage_of_nodes_to_score: i32,
    percentage_of_placements_to_score: Option<i32>,
    pod_initial_backoff_seconds: Option<i64>,
    pod_max_backoff_seconds: Option<i64>,
    extenders: Vec<Value>,
    leader_election: LeaderElection,
    client_connection: Option<ClientConnection>,
    parallelism: Option<i32>,
    enable_profiling: Option<bool>,
    enable_contention_profiling: Option<bool>,
    delay_cache_until_active: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct FileProfile {
    scheduler_name: Option<String>,
    percentage_of_nodes_to_score: Option<i32>,
    percentage_of_placements_to_score: Option<i32>,
    plugins: PluginSets,
    plugin_config: Vec<PluginConfig>,
}

/// The problems that have been found in a file so far.
#[derive(Default)]
struct Problems {
    /// What kube-scheduler refuses too.
    invalid: Errors,
    /// What only Corten refuses.
    unsupported: Errors,
    warnings: Vec<String>,
}

impl Configuration {
    /// The configuration of a scheduler without a file, which has one profile with upstream's default plugins.
    pub fn single(scheduler_name: &str, percentage_of_nodes_to_score: u8) -> Self {
        let profile = Profile {
            percentage_of_nodes_to_score,
            ..Profile::default()
        };
        Self {
            profiles: BTreeMap::from([(scheduler_name.to_owned(), Arc::new(profile))]),
            backoff: Backoff::default(),
            election: Some(process::default_election()),
            warnings: Vec::new(),
        }
    }

    /// Parses and validates the text of a `KubeSchedulerConfiguration`, in YAML or JSON.
    ///
    /// # Errors
    /// Fails with all invalid fields. If there are none, fails with all that Corten does not support.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut document: Value = corten_api::decode::parse_config(text).map_err(Error::Invalid)?;
        drop_nulls(&mut document);
        if document["apiVersion"] != API_VERSION || document["kind"] != KIND {
            return Err(Error::Invalid(format!(
                "the file must have `apiVersion: {API_VERSION}` and `kind: {KIND}`"
            )));
        }
        let file =
            File::deserialize(&document).map_err(|error| Error::Invalid(error.to_string()))?;
        let mut problems = Problems::default();
        if !file.extenders.is_empty() {
            problems.unsupported(&Path::new("extenders"), "extenders");
        }
        process::check_unused(&file, &mut problems);
        let profiles = profiles(&file, &mut problems);
        let backoff = backoff(&file, &mut problems);
        let election = file.leader_election.read(&mut problems);
        Ok(Self {
            profiles,
            backoff,
            election,
            warnings: problems.finish()?,
        })
    }
}

impl Problems {
    /// Records that Corten does not have `what`, which the field at `path` asks for.
    fn unsupported(&mut self, path: &Path<'_>, what: impl Display) {
        self.unsupported
            .forbidden(path, format!("Corten does not support {what}"));
    }

    /// Refuses a `percentage` of placements to score, as kube-scheduler does with its default feature gates.
    fn forbid_placements(&mut self, path: &Path<'_>, percentage: Option<i32>) {
        if percentage.is_some() {
            let detail = "needs topology-aware scheduling of PodGroups, which Corten does not have";
            self.invalid.forbidden(path, detail);
        }
    }

    fn warn(&mut self, path: &Path<'_>, message: impl Display) {
        self.warnings.push(format!("{path}: {message}"));
    }

    /// Records an error unless `value` is in `range`. Returns the nearest value that is in the range.
    fn within(
        &mut self,
        path: &Path<'_>,
        value: impl Into<i64>,
        range: RangeInclusive<i64>,
    ) -> i64 {
        let value = value.into();
        let (low, high) = range.into_inner();
        if !(low..=high).contains(&value) {
            let detail = match high {
                i64::MAX => format!("must be at least {low}"),
                _ => format!("must be from {low} to {high}"),
            };
            self.invalid.invalid(path, value, detail);
        }
        value.clamp(low, high)
    }

    /// Decodes the object at `path`. If that fails, records the error and returns the default.
    fn decode<T: DeserializeOwned + Default>(&mut self, path: &Path<'_>, value: &Value) -> T {
        let decoded = match value {
            Value::Object(_) => T::deserialize(value).map_err(|error| error.to_string()),
            _ => Err("must be an object".to_owned()),
        };
        decoded.unwrap_or_else(|error| {
            self.invalid.invalid_without_value(path, &error);
            T::default()
        })
    }

    /// Parses a duration in Go's notation, such as `1m30s`. Records an error and returns `None` if it is malformed.
    fn duration(&mut self, path: &Path<'_>, text: &str) -> Option<jiff::SignedDuration> {
        corten_api::duration::parse(text)
            .inspect_err(|error| self.invalid.invalid(path, text, error.clone()))
            .ok()
    }

    /// Returns the warnings, or fails if there are errors.
    fn finish(self) -> Result<Vec<String>, Error> {
        if !self.invalid.is_empty() {
            return Err(Error::Invalid(aggregate(&self.invalid.finish())));
        }
        if !self.unsupported.is_empty() {
            return Err(Error::Unsupported(aggregate(&self.unsupported.finish())));
        }
        Ok(self.warnings)
    }
}

fn profiles(file: &File, problems: &mut Problems) -> BTreeMap<String, Arc<Profile>> {
    let path = Path::new("percentageOfNodesToScore");
    let shared_percentage = problems.within(&path, file.percentage_of_nodes_to_score, 0..=100);
    let path = Path::new(PLACEMENTS);
    problems.forbid_placements(&path, file.percentage_of_placements_to_score);
    let list = Path::new("profiles");
    let mut listed: Vec<FileProfile> = Vec::new();
    for (index, profile) in file.profiles.iter().enumerate() {
        listed.push(problems.decode(&list.index(index), profile));
    }
    if listed.is_empty() {
        listed.push(FileProfile::default());
    }
    if let [only] = &mut listed[..] {
        only.scheduler_name
            .get_or_insert_with(|| DEFAULT_SCHEDULER.to_owned());
    }
    let mut profiles = BTreeMap::new();
    for (index, written) in listed.iter().enumerate() {
        let at = list.index(index);
        let mut profile = Profile::default();
        let percentage = written.percentage_of_nodes_to_score.map(|percentage| {
            problems.within(&at.child("percentageOfNodesToScore"), percentage, 0..=100)
        });
        profile.percentage_of_nodes_to_score =
            u8::try_from(percentage.unwrap_or(shared_percentage)).expect("it is at most 100");
        let path = at.child(PLACEMENTS);
        problems.forbid_placements(&path, written.percentage_of_placements_to_score);
        let enabled = plugins::read(&written.plugins, &at.child("plugins"), problems);
        enabled.apply(&mut profile);
        let path = at.child("pluginConfig");
        arguments::read(
            &written.plugin_config,
            &enabled,
            &path,
            &mut profile,
            problems,
        );
        if PluginSet::queue_sort(&written.plugins) != PluginSet::queue_sort(&listed[0].plugins) {
            let detail = "must be the same in all profiles, because they share one queue";
            let path = at.child("plugins.queueSort");
            problems.invalid.invalid_without_value(&path, detail);
        }
        let name = written.scheduler_name.as_deref().unwrap_or_default();
        if name.is_empty() {
            problems.invalid.required(&at.child("schedulerName"), "");
        } else if profiles
            .insert(name.to_owned(), Arc::new(profile))
            .is_some()
        {
            problems.invalid.duplicate(&at.child("schedulerName"), name);
        }
    }
    if !profiles.contains_key(DEFAULT_SCHEDULER) {
        let message = "none is named default-scheduler, so pods without a schedulerName need another scheduler";
        problems.warn(&list, message);
    }
    profiles
}

fn backoff(file: &File, problems: &mut Problems) -> Backoff {
    let default = Backoff::default();
    let or_default = |given: Option<i64>, default: Duration| {
        given.unwrap_or_else(|| default.as_secs().cast_signed())
    };
    let initial = or_default(file.pod_initial_backoff_seconds, default.initial);
    let initial = problems.within(
        &Path::new("podInitialBackoffSeconds"),
        initial,
        1..=i64::MAX,
    );
    let max = or_default(file.pod_max_backoff_seconds, default.max);
    let max = problems.within(&Path::new("podMaxBackoffSeconds"), max, initial..=i64::MAX);
    Backoff {
        initial: seconds(initial),
        max: seconds(max),
    }
}

/// Converts seconds that are not negative. The result is at most 136 years, so adding it to a time cannot overflow.
fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::from(u32::try_from(count).unwrap_or(u32::MAX)))
}

/// Removes the fields that are `null`, such as a YAML key without a value. Go reads them as absent.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}
