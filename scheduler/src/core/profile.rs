//! A scheduling profile: which filters and scores apply to the pods of one `schedulerName`, and with which arguments.
//!
//! A pending pod carries its profile. Invariant: whatever a profile changes in a cached result is part of that cache's
//! key, so the pods of different profiles can share the caches.

mod plugin;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use corten_api::rules::keys::{LABEL_HOSTNAME, LABEL_ZONE};
use corten_api::rules::node_affinity::NodeTerm;
use corten_api::validation::resources::is_extended_resource;

use super::hashed::Hashed;
use super::pod::{PodInfo, StaticSpec};

pub use plugin::{ExtensionPoint, Plugin, Plugins};

/// The time for provisioning and binding the volumes of one pod, after the scheduler has chosen its node. A scheduler
/// profile can change it with `bindTimeoutSeconds`.
///
/// Beyond this limit, the pod loses its place on the node, gets an event, and is scheduled again.
///
/// This is upstream's default (`pkg/scheduler/apis/config/v1/defaults.go`).
const BIND_TIMEOUT: Duration = Duration::from_secs(600);
/// How long allocated devices may take to meet their binding conditions. This is upstream's default.
const DEVICE_BINDING_TIMEOUT: Duration = Duration::from_secs(600);

/// The resources that the scores for resources look at, unless a profile lists others.
pub const CPU_AND_MEMORY: &[ScoredResource] = &[
    ScoredResource {
        name: ResourceName::Cpu,
        weight: 1,
    },
    ScoredResource {
        name: ResourceName::Memory,
        weight: 1,
    },
];

/// The settings by which the pods of one `schedulerName` are scheduled. The `Default` is upstream's default profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The search for feasible nodes ends once it has found this percentage of all nodes. 0 adapts to the size of the
    /// cluster.
    pub percentage_of_nodes_to_score: u8,
    /// The plugins whose filters apply.
    pub filters: Plugins,
    /// The plugins whose scores apply, each with its weight in a node's total score.
    pub weights: BTreeMap<Plugin, i64>,
    pub fit: Fit,
    /// The resources whose used shares NodeResourcesBalancedAllocation keeps alike. Their weights are all 1.
    pub balanced: Vec<ScoredResource>,
    pub default_spread: DefaultSpread,
    /// The weight with which a placed pod's required affinity draws the pods that it selects, from 0 to 100.
    pub hard_pod_affinity_weight: i32,
    /// Whether inter-pod affinity is scored only for pods that have preferred terms of their own.
    pub ignores_terms_of_placed_pods: bool,
    pub added_affinity: Option<Hashed<AddedAffinity>>,
    /// The score of a node by the share of its storage that the pod's unbound claims would use.
    pub storage_shape: Shape,
    pub volume_binding_timeout: Duration,
    pub device_binding_timeout: Duration,
    pub preemption: Preemption,
    /// Whether the scheduler looks for room for the deferred resizes of the profile's running pods.
    pub evaluates_resizes: bool,
}

/// The arguments of the plugin NodeResourcesFit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fit {
    pub strategy: Strategy,
    /// The resources that the score looks at.
    pub resources: Vec<ScoredResource>,
    /// The extended resources that the filter does not check.
    pub ignored_resources: Vec<String>,
    /// The domains, such as `example.com`, whose extended resources the filter does not check.
    pub ignored_groups: Vec<String>,
}

/// How NodeResourcesFit scores a node by the share of a resource that would be in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Strategy {
    LeastAllocated,
    MostAllocated,
    RequestedToCapacityRatio(Shape),
}

/// A resource, such as CPU or memory, whose usage on a node counts toward that node's score.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScoredResource {
    pub name: ResourceName,
    /// The weight among the other resources of the score, from 1 to 100.
    pub weight: i64,
}

/// The name of a resource. Those that nearly every pod requests need no comparison of strings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResourceName {
    Cpu,
    Memory,
    EphemeralStorage,
    Other(String),
}

/// A piecewise linear function from a utilization in percent to a score from 0 to 100. The points are pairs of
/// utilization and score, in strictly increasing order of utilization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shape(pub Vec<(i64, i64)>);

/// The topology spread constraints of pods that have none of their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultSpread {
    /// The constraints with `whenUnsatisfiable: DoNotSchedule`.
    pub hard: Vec<DefaultConstraint>,
    /// The constraints with `whenUnsatisfiable: ScheduleAnyway`.
    pub soft: Vec<DefaultConstraint>,
    /// Whether a node that lacks the label of a soft constraint scores worst. That is not so for the built-in
    /// constraints, since many clusters have no zones.
    pub requires_labels: bool,
}

/// A topology spread constraint without a selector. It counts the pods of the pod's controller or Services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultConstraint {
    pub topology_key: String,
    pub max_skew: i64,
    pub min_domains: i64,
    /// Whether only the nodes count that the pod's node affinity and selector allow.
    pub honor_affinity: bool,
    /// Whether only the nodes count whose taints the pod tolerates.
    pub honor_taints: bool,
}

/// The node affinity that a profile adds to that of each pod.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AddedAffinity {
    /// The terms of which a node must match one. `None` allows every node.
    pub required: Option<Vec<NodeTerm>>,
    /// The preferred terms, with their weights.
    pub preferred: Vec<(i32, NodeTerm)>,
}

/// Whether the pods of a profile preempt others, and on how many nodes victims are looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preemption {
    pub for_pods: bool,
    pub for_gangs: bool,
    /// The search goes on until it has this many candidate nodes.
    pub candidates_min: usize,
    /// The search also goes on until its candidates are this percentage of the nodes where preemption could help.
    pub candidates_percentage: usize,
}

impl Profile {
    /// The default profile, which a pod has until [`Self::assign`] gives it another.
    pub fn shared_default() -> Arc<Self> {
        static DEFAULT: LazyLock<Arc<Profile>> = LazyLock::new(Arc::default);
        Arc::clone(&DEFAULT)
    }

    /// Makes this the profile of a pending pod that has the default profile. Nothing changes in how the pod affects
    /// other pods.
    pub fn assign(self: &Arc<Self>, pod: &mut Arc<PodInfo>) {
        if pod.profile == *self {
            return;
        }
        let pod = Arc::make_mut(pod);
        pod.profile = Arc::clone(self);
        pod.statics = Hashed::new(StaticSpec {
            filters: self.filters,
            added_affinity: self.added_affinity.clone(),
            ..StaticSpec::clone(&pod.statics)
        });
        if !self.filters.has(Plugin::DynamicResources) {
            pod.device_claims.clear();
            pod.device_requests.clear();
        }
    }

    /// The weight of the plugin's score. It is 0 if the score is turned off.
    pub fn weight(&self, plugin: Plugin) -> i64 {
        self.weights.get(&plugin).copied().unwrap_or(0)
    }
}

impl Default for Profile {
    fn default() -> Self {
        let scoring = Plugin::ALL
            .into_iter()
            .filter(|plugin| plugin.extends(ExtensionPoint::Score));
        Self {
            percentage_of_nodes_to_score: 0,
            filters: Plugins::default_filters(),
            weights: scoring
                .map(|plugin| (plugin, i64::from(plugin.default_weight())))
                .collect(),
            fit: Fit {
                strategy: Strategy::LeastAllocated,
                resources: CPU_AND_MEMORY.to_vec(),
                ignored_resources: Vec::new(),
                ignored_groups: Vec::new(),
            },
            balanced: CPU_AND_MEMORY.to_vec(),
            default_spread: DefaultSpread::built_in(),
            hard_pod_affinity_weight: 1,
            ignores_terms_of_placed_pods: false,
            added_affinity: None,
            storage_shape: Shape(vec![(0, 100), (100, 0)]),
            volume_binding_timeout: BIND_TIMEOUT,
            device_binding_timeout: DEVICE_BINDING_TIMEOUT,
            preemption: Preemption {
                for_pods: true,
                for_gangs: true,
                candidates_min: 100,
                candidates_percentage: 10,
            },
            evaluates_resizes: true,
        }
    }
}

impl Fit {
    /// Whether the filter lets a pod onto a node that has too little of `resource`. Only extended resources can be
    /// ignored.
    pub fn ignores(&self, resource: &str) -> bool {
        let is_in = |group: &String| resource.split('/').next() == Some(group.as_str());
        let is_listed = self.ignored_resources.iter().any(|name| name == resource)
            || self.ignored_groups.iter().any(is_in);
        is_listed && is_extended_resource(resource)
    }
}

impl From<&str> for ResourceName {
    fn from(name: &str) -> Self {
        match name {
            "cpu" => Self::Cpu,
            "memory" => Self::Memory,
            "ephemeral-storage" => Self::EphemeralStorage,
            other => Self::Other(other.to_owned()),
        }
    }
}

impl Shape {
    /// The score for a `utilization` in percent. Outside the points, it is the score of the nearest one.
    pub fn at(&self, utilization: i64) -> i64 {
        let next = self.0.partition_point(|(at, _)| *at < utilization);
        match (self.0[..next].last(), self.0.get(next)) {
            (Some((from, low)), Some((to, high))) => {
                low + (high - low) * (utilization - from) / (to - from)
            }
            (Some((_, score)), None) | (None, Some((_, score))) => *score,
            (None, None) => 0,
        }
    }
}

impl DefaultSpread {
    /// Upstream's `System` defaults, which prefer to spread pods over hosts and zones.
    fn built_in() -> Self {
        let constraint = |key: &str, max_skew: i64| DefaultConstraint {
            topology_key: key.to_owned(),
            max_skew,
            min_domains: 1,
            honor_affinity: true,
            honor_taints: false,
        };
        Self {
            hard: Vec::new(),
            soft: vec![constraint(LABEL_HOSTNAME, 3), constraint(LABEL_ZONE, 5)],
            requires_labels: false,
        }
    }
}
