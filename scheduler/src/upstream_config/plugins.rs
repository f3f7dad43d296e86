//! Works out which plugins a profile has at each extension point, by upstream's rules
//! (`pkg/scheduler/apis/config/v1/default_plugins.go` and `pkg/scheduler/framework/runtime/framework.go`).
//!
//! `multiPoint` is merged with the default plugins first. Each extension point then gets the plugins that it enables
//! itself, and those of `multiPoint` that it does not disable. The order of the plugins is not kept.

use std::collections::BTreeMap;

use corten_api::field::Path;
use serde::Deserialize;

use super::Problems;
use crate::core::profile::{ExtensionPoint, Plugin, Profile};

const MULTI_POINT: &str = "multiPoint";
/// The name in a list `disabled` that stands for all plugins.
const ALL: &str = "*";
/// The plugins of kube-scheduler whose work Corten's scheduler does not do. They belong to features that are off by
/// default in upstream.
const NOT_BUILT: [&str; 2] = ["PodGroupPodsCount", "TopologyPlacementGenerator"];

/// The field `plugins` of a profile. Its keys are the extension points and `multiPoint`.
pub(super) type PluginSets = BTreeMap<String, PluginSet>;

/// The plugins that a profile enables and disables under one key of `plugins`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PluginSet {
    enabled: Vec<Entry>,
    disabled: Vec<Entry>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Entry {
    name: String,
    /// The weight of the plugin's score. 0 stands for 1, and not for the plugin's weight in the default profile.
    weight: i32,
}

/// The plugins of a profile at each extension point, with the weights that the file gives them.
pub(super) struct Enabled(BTreeMap<ExtensionPoint, BTreeMap<Plugin, i32>>);

/// Merges a profile's `plugins` with the defaults, and validates the result.
pub(super) fn read(sets: &PluginSets, path: &Path<'_>, problems: &mut Problems) -> Enabled {
    let keys = ExtensionPoint::ALL.map(ExtensionPoint::key);
    for (key, set) in sets {
        if key != MULTI_POINT && !keys.contains(key) {
            let supported = Vec::from_iter(keys.iter().map(String::as_str).chain([MULTI_POINT]));
            problems.invalid.not_supported(path, key, &supported);
        }
        set.check_entries(&path.child(key), problems);
    }
    let empty = PluginSet::default();
    let multi_point = sets.get(MULTI_POINT).unwrap_or(&empty).with_defaults();
    let mut enabled = Enabled(BTreeMap::new());
    for (point, key) in ExtensionPoint::ALL.into_iter().zip(&keys) {
        let set = sets.get(key).unwrap_or(&empty);
        let plugins = set.expand(point, &multi_point, path, problems);
        enabled.0.insert(point, plugins);
    }
    for (point, plugin) in [
        (ExtensionPoint::QueueSort, Plugin::PrioritySort),
        (ExtensionPoint::Bind, Plugin::DefaultBinder),
    ] {
        if enabled.0[&point].is_empty() {
            let detail = format!("{plugin} must be enabled here or in {MULTI_POINT}");
            problems
                .invalid
                .required(&path.child(&point.key()), &detail);
        }
    }
    enabled.check_dependencies(path, problems);
    enabled
}

impl PluginSet {
    /// What a profile says about `queueSort`: the enabled entries and the disabled names. It must be the same in all
    /// profiles.
    pub(super) fn queue_sort(sets: &PluginSets) -> (&[Entry], Vec<&str>) {
        let Some(set) = sets.get(&ExtensionPoint::QueueSort.key()) else {
            return (&[], Vec::new());
        };
        let disabled = set.disabled.iter().map(|entry| entry.name.as_str());
        (&set.enabled, disabled.collect())
    }

    fn check_entries(&self, path: &Path<'_>, problems: &mut Problems) {
        let list = path.child("enabled");
        for (index, Entry { name, weight }) in self.enabled.iter().enumerate() {
            let at = list.index(index);
            if NOT_BUILT.contains(&name.as_str()) {
                problems.unsupported(&at, format_args!("the plugin {name}"));
            } else if Plugin::named(name).is_none() {
                let detail = "is no plugin of kube-scheduler, and Corten cannot load other plugins";
                problems.invalid.invalid(&at, name.as_str(), detail);
            } else if *weight < 0 {
                problems.unsupported(&at, "negative weights");
            }
        }
        let list = path.child("disabled");
        for (index, Entry { name, .. }) in self.disabled.iter().enumerate() {
            let at = list.index(index);
            match Plugin::named(name) {
                Some(plugin @ (Plugin::GangScheduling | Plugin::SchedulingGates)) => {
                    problems.unsupported(&at, format_args!("turning off {plugin}"));
                }
                // Upstream accepts any name here, and many files still disable plugins that no longer exist.
                None if name != ALL => {
                    problems.warn(&at, format_args!("there is no plugin {name}"))
                }
                _ => {}
            }
        }
    }

    fn disables(&self, plugin: Plugin) -> bool {
        let is_named = |entry: &Entry| entry.name == ALL || entry.name == plugin.to_string();
        self.disabled.iter().any(is_named)
    }

    /// The known plugins that this set enables, with their weights.
    fn listed(&self) -> impl Iterator<Item = (Plugin, i32)> {
        self.enabled
            .iter()
            .filter_map(|entry| Some((Plugin::named(&entry.name)?, entry.weight)))
    }

    /// Merges the set `multiPoint` with the default plugins. An entry replaces the default plugin of its name. A plugin
    /// that is listed twice is in the result twice.
    fn with_defaults(&self) -> Vec<(Plugin, i32)> {
        let mut merged = Vec::from_iter(self.listed());
        for plugin in Plugin::ALL {
            if !self.disables(plugin) && merged.iter().all(|(listed, _)| *listed != plugin) {
                merged.push((plugin, plugin.default_weight()));
            }
        }
        merged
    }

    /// The plugins at `point`, for which this set stands in the file. `path` is that of the profile's `plugins`.
    fn expand(
        &self,
        point: ExtensionPoint,
        multi_point: &[(Plugin, i32)],
        path: &Path<'_>,
        problems: &mut Problems,
    ) -> BTreeMap<Plugin, i32> {
        let key = point.key();
        let mut own = BTreeMap::new();
        for (plugin, weight) in self.listed() {
            if !plugin.extends(point) {
                let detail = "the plugin does not have this extension point";
                problems
                    .invalid
                    .invalid(&path.child(&key), plugin.to_string(), detail);
            } else if own.insert(plugin, weight).is_some() {
                problems
                    .invalid
                    .duplicate(&path.child(&key), plugin.to_string());
            }
        }
        let mut plugins = own.clone();
        for &(plugin, weight) in multi_point {
            let is_inherited =
                plugin.extends(point) && !self.disables(plugin) && !own.contains_key(&plugin);
            if is_inherited && plugins.insert(plugin, weight).is_some() {
                problems
                    .invalid
                    .duplicate(&path.child(MULTI_POINT), plugin.to_string());
            }
        }
        plugins
    }
}

impl Enabled {
    /// Whether the profile has `plugin` at any extension point.
    pub(super) fn has_anywhere(&self, plugin: Plugin) -> bool {
        self.0.values().any(|plugins| plugins.contains_key(&plugin))
    }

    /// Sets the filters, the weights of the scores, and whether `profile` preempts and evaluates resizes.
    pub(super) fn apply(&self, profile: &mut Profile) {
        profile.filters = self.0[&ExtensionPoint::Filter].keys().copied().collect();
        let scores = self.0[&ExtensionPoint::Score].iter();
        profile.weights = scores
            .map(|(plugin, weight)| (*plugin, i64::from(*weight).max(1)))
            .collect();
        let preempts = |point| self.has(Plugin::DefaultPreemption, point);
        profile.preemption.for_pods = preempts(ExtensionPoint::PostFilter);
        // Most files predate `podGroupPostFilter`, and turn preemption off at `postFilter` only.
        profile.preemption.for_gangs =
            profile.preemption.for_pods && preempts(ExtensionPoint::PodGroupPostFilter);
        profile.evaluates_resizes = [ExtensionPoint::Filter, ExtensionPoint::Bind]
            .into_iter()
            .all(|point| self.has(Plugin::DeferredPodScheduling, point));
    }

    fn has(&self, plugin: Plugin, point: ExtensionPoint) -> bool {
        self.0[&point].contains_key(&plugin)
    }

    /// Refuses a plugin that is enabled without another step that it needs.
    fn check_dependencies(&self, path: &Path<'_>, problems: &mut Problems) {
        for (point, plugins) in &self.0 {
            for plugin in plugins.keys() {
                let (other, points) = dependencies(*plugin, *point);
                if let Some(missing) = points.iter().find(|point| !self.has(other, **point)) {
                    let what = format!(
                        "{plugin} at {} without {other} at {}",
                        point.key(),
                        missing.key()
                    );
                    return problems.unsupported(path, what);
                }
            }
        }
    }
}

/// The plugin that `plugin` needs if it is enabled at `point`, and the extension points at which it needs it.
///
/// kube-scheduler starts without them. But most of its plugins then fail for every pod, because an earlier step has not
/// prepared their state. The other combinations would split a filter that is one step in Corten.
fn dependencies(plugin: Plugin, point: ExtensionPoint) -> (Plugin, &'static [ExtensionPoint]) {
    use ExtensionPoint::{Bind, Filter, PostFilter, PreBind, PreFilter, PreScore, Reserve, Score};
    match (plugin, point) {
        (Plugin::VolumeBinding, _) => (plugin, &[PreFilter, Filter, Reserve, PreBind]),
        // This plugin binds no pending pod, so it cannot be the only one at its extension point.
        (Plugin::DeferredPodScheduling, Bind) => (Plugin::DefaultBinder, &[Bind]),
        (Plugin::VolumeRestrictions, Filter) => (plugin, &[PreFilter]),
        (Plugin::VolumeRestrictions | Plugin::NodeVolumeLimits | Plugin::VolumeZone, _) => {
            (Plugin::VolumeBinding, &[Filter])
        }
        (Plugin::DynamicResources, _) => {
            (plugin, &[PreFilter, Filter, PostFilter, Reserve, PreBind])
        }
        // Upstream's step before this filter already keeps a pod to the nodes that it selects by name.
        (Plugin::NodeAffinity, PreFilter) => (plugin, &[Filter]),
        (
            Plugin::NodePorts
            | Plugin::NodeResourcesFit
            | Plugin::PodTopologySpread
            | Plugin::InterPodAffinity
            | Plugin::NodeDeclaredFeatures,
            Filter,
        ) => (plugin, &[PreFilter]),
        (Plugin::TaintToleration | Plugin::PodTopologySpread | Plugin::InterPodAffinity, Score) => {
            (plugin, &[PreScore])
        }
        _ => (plugin, &[]),
    }
}
