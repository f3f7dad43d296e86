//! Reads a profile's `pluginConfig`, with upstream's defaults and validation
//! (`pkg/scheduler/apis/config/validation/validation_pluginargs.go`).

use std::collections::BTreeSet;

use corten_api::field::Path;
use corten_api::validation::names;
use jiff::SignedDuration;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::plugins::Enabled;
use super::resources::{self, BalancedArgs, FitArgs, Point};
use super::{API_VERSION, Problems, node_affinity, seconds};
use crate::core::profile::{DefaultConstraint, DefaultSpread, Plugin, Profile};

/// An entry of a profile's `pluginConfig`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PluginConfig {
    name: String,
    args: Map<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct SpreadArgs {
    default_constraints: Vec<Constraint>,
    defaulting_type: String,
}

/// A topology spread constraint in `defaultConstraints`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Constraint {
    max_skew: i32,
    topology_key: String,
    when_unsatisfiable: String,
    label_selector: Option<Value>,
    min_domains: Option<i32>,
    node_affinity_policy: Option<String>,
    node_taints_policy: Option<String>,
    match_label_keys: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct PodAffinityArgs {
    hard_pod_affinity_weight: Option<i32>,
    ignore_preferred_terms_of_existing_pods: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct VolumeBindingArgs {
    bind_timeout_seconds: Option<i64>,
    shape: Vec<Point>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct PreemptionArgs {
    min_candidate_nodes_percentage: Option<i32>,
    min_candidate_nodes_absolute: Option<i32>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct DynamicResourcesArgs {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

/// The arguments of one plugin, as they stand in the file.
pub(super) trait Arguments: serde::de::DeserializeOwned + Default {
    /// Validates the arguments, which are at `path`, and sets them in `profile`.
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems);
}

/// Validates the entries of `pluginConfig`, which is at `path`, and sets their arguments in `profile`.
pub(super) fn read(
    entries: &[PluginConfig],
    enabled: &Enabled,
    path: &Path<'_>,
    profile: &mut Profile,
    problems: &mut Problems,
) {
    let mut seen = BTreeSet::new();
    for (index, entry) in entries.iter().enumerate() {
        let at = path.index(index);
        let name = entry.name.as_str();
        if !seen.insert(name) {
            problems.invalid.duplicate(&at, name);
        }
        let Some(plugin) = Plugin::named(name) else {
            // kube-scheduler ignores such an entry, and so hides a misspelled name.
            problems.unsupported(&at, format_args!("the plugin {name}"));
            continue;
        };
        let read = match plugin {
            // Upstream validates the values of these arguments only if the plugin is in use.
            Plugin::NodeResourcesFit if !enabled.has_anywhere(plugin) => {
                entry.decode::<FitArgs>(&at.child("args"), problems);
                continue;
            }
            Plugin::NodeResourcesFit => PluginConfig::read::<FitArgs>,
            Plugin::NodeResourcesBalancedAllocation => PluginConfig::read::<BalancedArgs>,
            Plugin::PodTopologySpread => PluginConfig::read::<SpreadArgs>,
            Plugin::InterPodAffinity => PluginConfig::read::<PodAffinityArgs>,
            Plugin::NodeAffinity => PluginConfig::read::<node_affinity::Args>,
            Plugin::VolumeBinding => PluginConfig::read::<VolumeBindingArgs>,
            Plugin::DefaultPreemption => PluginConfig::read::<PreemptionArgs>,
            Plugin::DynamicResources => PluginConfig::read::<DynamicResourcesArgs>,
            _ => {
                problems.warn(&at, format_args!("{plugin} has no arguments"));
                continue;
            }
        };
        read(entry, &at.child("args"), profile, problems);
    }
}

impl PluginConfig {
    fn read<T: Arguments>(&self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        self.decode::<T>(path, problems)
            .apply(path, profile, problems);
    }

    /// Decodes `args`, which may name their own `apiVersion` and `kind`.
    fn decode<T: Arguments>(&self, path: &Path<'_>, problems: &mut Problems) -> T {
        let mut args = self.args.clone();
        let kind = format!("{}Args", self.name);
        for (key, expected) in [("apiVersion", API_VERSION), ("kind", kind.as_str())] {
            if args
                .remove(key)
                .is_some_and(|given| given != expected && given != "")
            {
                let detail = format!("must be {expected}");
                problems
                    .invalid
                    .invalid_without_value(&path.child(key), &detail);
            }
        }
        problems.decode(path, &Value::Object(args))
    }
}

impl Arguments for SpreadArgs {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        let at = path.child("defaultingType");
        match self.defaulting_type.as_str() {
            "List" => {}
            "" | "System" if self.default_constraints.is_empty() => return,
            "" | "System" => {
                let detail = "must be List if there are defaultConstraints";
                problems.invalid.invalid(&at, "System", detail);
            }
            other => problems
                .invalid
                .not_supported(&at, other, &["List", "System"]),
        }
        let mut spread = DefaultSpread {
            hard: Vec::new(),
            soft: Vec::new(),
            requires_labels: true,
        };
        let list = path.child("defaultConstraints");
        for (index, written) in self.default_constraints.iter().enumerate() {
            let at = list.index(index);
            let constraint = written.read(&at, problems);
            let alike = match written.when_unsatisfiable.as_str() {
                "DoNotSchedule" => &mut spread.hard,
                "ScheduleAnyway" => &mut spread.soft,
                other => {
                    let actions = ["DoNotSchedule", "ScheduleAnyway"];
                    problems
                        .invalid
                        .not_supported(&at.child("whenUnsatisfiable"), other, &actions);
                    continue;
                }
            };
            if alike
                .iter()
                .any(|other| other.topology_key == constraint.topology_key)
            {
                problems
                    .invalid
                    .duplicate(&at, constraint.topology_key.as_str());
            }
            alike.push(constraint);
        }
        profile.default_spread = spread;
    }
}

impl Constraint {
    fn read(&self, path: &Path<'_>, problems: &mut Problems) -> DefaultConstraint {
        let key = &self.topology_key;
        let details = names::qualified_name(key);
        problems
            .invalid
            .invalid_each(&path.child("topologyKey"), key, details);
        if self.label_selector.is_some() {
            let detail = "the selector comes from each pod's controller or Services";
            problems
                .invalid
                .forbidden(&path.child("labelSelector"), detail);
        }
        if !self.match_label_keys.is_empty() {
            let message = "has no effect in a default constraint, as in kube-scheduler";
            problems.warn(&path.child("matchLabelKeys"), message);
        }
        // Upstream does not validate the policies, and takes any other word than `Honor` for `Ignore`.
        let honors = |policy: &str| policy == "Honor";
        DefaultConstraint {
            topology_key: key.clone(),
            max_skew: problems.within(&path.child("maxSkew"), self.max_skew, 1..=i64::MAX),
            min_domains: i64::from(self.min_domains.unwrap_or(1)),
            honor_affinity: self.node_affinity_policy.as_deref().is_none_or(honors),
            honor_taints: self.node_taints_policy.as_deref().is_some_and(honors),
        }
    }
}

impl Arguments for PodAffinityArgs {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        if let Some(weight) = self.hard_pod_affinity_weight {
            problems.within(&path.child("hardPodAffinityWeight"), weight, 0..=100);
            profile.hard_pod_affinity_weight = weight;
        }
        profile.ignores_terms_of_placed_pods = self.ignore_preferred_terms_of_existing_pods;
    }
}

impl Arguments for VolumeBindingArgs {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        if let Some(timeout) = self.bind_timeout_seconds {
            let timeout = problems.within(&path.child("bindTimeoutSeconds"), timeout, 0..=i64::MAX);
            profile.volume_binding_timeout = seconds(timeout);
        }
        if !self.shape.is_empty() {
            profile.storage_shape = resources::shape(&self.shape, &path.child("shape"), problems);
        }
    }
}

impl Arguments for PreemptionArgs {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        let preemption = &mut profile.preemption;
        let count = |value: i64| usize::try_from(value).expect("it is in a range from 0");
        if let Some(percentage) = self.min_candidate_nodes_percentage {
            let at = path.child("minCandidateNodesPercentage");
            preemption.candidates_percentage = count(problems.within(&at, percentage, 0..=100));
        }
        if let Some(nodes) = self.min_candidate_nodes_absolute {
            let at = path.child("minCandidateNodesAbsolute");
            preemption.candidates_min = count(problems.within(&at, nodes, 0..=i64::MAX));
        }
        if preemption.candidates_percentage == 0 && preemption.candidates_min == 0 {
            let detail =
                "minCandidateNodesPercentage and minCandidateNodesAbsolute cannot both be 0";
            problems.invalid.invalid_without_value(path, detail);
        }
    }
}

impl Arguments for DynamicResourcesArgs {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        let mut at_least = |key: &str, text: Option<String>, seconds: i64| {
            let at = path.child(key);
            let text = text?;
            let duration = problems.duration(&at, &text)?;
            if duration < SignedDuration::from_secs(seconds) {
                problems
                    .invalid
                    .invalid(&at, text, format!("must be at least {seconds}s"));
            }
            Some(duration.unsigned_abs())
        };
        if let Some(timeout) = at_least("bindingTimeout", self.binding_timeout, 1) {
            profile.device_binding_timeout = timeout;
        }
        if at_least("filterTimeout", self.filter_timeout, 0).is_some() {
            let message =
                "has no effect in Corten, which limits the steps of the search for devices";
            problems.warn(&path.child("filterTimeout"), message);
        }
    }
}
