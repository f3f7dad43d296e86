//! The parts of a pod that the scheduler needs, extracted once. Parts that many pods share (`StaticSpec`, affinity
//! terms) compare and hash by value, so that results computed for one pod serve the others.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use corten_api::rules::devices;
use corten_api::rules::devices::extended::ContainerRequest;
use corten_api::rules::host_port::{self, HostPort};
use corten_api::rules::keys::DEFAULT_SCHEDULER;
use corten_api::rules::node_affinity::{NodeTerm, RequiredNodeAffinity};
use corten_api::rules::selector::{self, LabelMap};
use corten_api::rules::{ConditionStatus, MetaExt};
use corten_api::rules::{node_features, pod_group};
use corten_api::selector::LabelSelector;
use corten_client::ObjectName;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Pod, PodAffinityTerm, PodSpec, Toleration, TopologySpreadConstraint,
};

use super::hashed::Hashed;
use super::preempt::resize::DeferredResize;
use super::profile::{AddedAffinity, DefaultConstraint, Plugin, Plugins, Profile};
use super::resources::{Resources, pod_requests, score_requests};
use super::volumes::PodClaim;
use super::volumes::disk::Disk;

/// The number of inter-pod affinity terms, anti-affinity terms and topology spread constraints in one pod together.
///
/// Beyond this limit, the pod stays Pending and says why. If it has a node already, other pods ignore its terms.
///
/// The work grows with the square of their number, and one task schedules all pods.
pub const TERMS_MAX: usize = 128;

/// The constraints of a pod that depend only on a node's labels, taints and declared features.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StaticSpec {
    /// The filters of the pod's profile.
    pub filters: Plugins,
    /// The node affinity that the pod's profile adds.
    pub added_affinity: Option<Hashed<AddedAffinity>>,
    pub required: RequiredNodeAffinity,
    /// Preferred node affinity terms, with their weights.
    pub preferred: Vec<(i32, NodeTerm)>,
    pub tolerations: Tolerations,
    /// The features that a node must list in `status.declaredFeatures` to run the pod.
    pub features: &'static [&'static str],
}

/// A pod's tolerations as part of a hash key; the API type implements neither `Eq` nor `Hash`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tolerations(pub Vec<Toleration>);

impl Eq for Tolerations {}

impl Hash for Tolerations {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for toleration in &self.0 {
            (&toleration.key, &toleration.operator, &toleration.value).hash(state);
            (&toleration.effect, toleration.toleration_seconds).hash(state);
        }
    }
}

/// The namespaces and labels that an affinity term selects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodSelector {
    /// The namespaces that the affinity term names, sorted.
    pub namespaces: Vec<String>,
    pub namespace_selector: Option<LabelSelector>,
    pub selector: LabelSelector,
}

/// A term of inter-pod affinity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Term {
    pub pods: Hashed<PodSelector>,
    pub topology_key: String,
}

impl Term {
    fn compile(term: &PodAffinityTerm, namespace: &str) -> Self {
        // The API server has already merged `matchLabelKeys` and `mismatchLabelKeys` into the selector.
        let selector = selector::compile(term.label_selector.as_ref());
        let mut namespaces = term.namespaces.clone().unwrap_or_default();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(namespace.to_owned());
        }
        namespaces.sort_unstable();
        let namespace_selector = term
            .namespace_selector
            .as_ref()
            .map(|selector| selector::compile(Some(selector)));
        let pods = PodSelector {
            namespaces,
            namespace_selector,
            selector,
        };
        Self {
            pods: Hashed::new(pods),
            topology_key: term.topology_key.clone(),
        }
    }
}

/// Selects the pods that a topology spread constraint counts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Siblings {
    /// The pods in `namespace` that match `selector`.
    Selected {
        namespace: String,
        selector: Hashed<LabelSelector>,
    },
    /// The pods whose controller has this UID.
    Owned { uid: String },
}

/// A topology spread constraint.
#[derive(Clone, Debug, PartialEq)]
pub struct Spread {
    pub topology_key: String,
    pub siblings: Siblings,
    pub max_skew: i64,
    pub min_domains: i64,
    /// Count only nodes that the pod's node affinity and selector allow.
    pub honor_affinity: bool,
    /// Count only nodes whose taints the pod tolerates.
    pub honor_taints: bool,
}

impl Spread {
    fn compile(constraint: &TopologySpreadConstraint, namespace: &str, labels: &LabelMap) -> Self {
        let mut selector = selector::compile(constraint.label_selector.as_ref());
        // `matchLabelKeys` is merged into the selector here, because API servers before 1.34 stored pods without doing
        // so.
        let own = constraint
            .match_label_keys
            .iter()
            .flatten()
            .filter_map(|key| Some((key.as_str(), labels.get(key)?.as_str())));
        if !selector.is_nothing() {
            selector = LabelSelector::new(
                [
                    selector.requirements(),
                    LabelSelector::exactly(own).requirements(),
                ]
                .concat(),
            );
        }
        Self {
            topology_key: constraint.topology_key.clone(),
            siblings: Siblings::Selected {
                namespace: namespace.to_owned(),
                selector: Hashed::new(selector),
            },
            max_skew: i64::from(constraint.max_skew),
            min_domains: i64::from(constraint.min_domains.unwrap_or(1)),
            honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
            honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
        }
    }
}

/// A pod as the scheduler sees it. The fields of its [`Template`] read and write like its own.
#[derive(Clone, Debug, PartialEq)]
pub struct PodInfo {
    pub uid: String,
    /// `metadata.generation`, reported as `observedGeneration` in conditions.
    pub generation: i64,
    pub name: String,
    pub created: Timestamp,
    pub started: Option<Timestamp>,
    pub terminating: bool,
    /// Whether the pod is terminating as a victim of preemption.
    pub preempted: bool,
    pub claims: Vec<PodClaim>,
    pub device_claims: Vec<devices::PodClaim>,
    /// The pods that default spreading counts if this pod has no `owner`: those that all of its Services select.
    pub default_siblings: Option<Siblings>,
    pub gated: bool,
    /// `status.nominatedNodeName`.
    pub nominated: Option<String>,
    pub template: Arc<Template>,
}

/// The parts of a pod that are usually the same in all pods of a workload, which then share one copy.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    pub namespace: String,
    pub labels: LabelMap,
    /// The `namespace/uid` of the pod's ReplicaSet, StatefulSet or ReplicationController, whose pods are spread by
    /// default. The namespace is included because a pod can name any UID as its owner.
    pub owner: Option<String>,
    pub scheduler_name: String,
    /// The profile by which the pod is scheduled while it is pending. [`Profile::assign`] sets it.
    pub profile: Arc<Profile>,
    /// The PodGroup that the pod belongs to, if any.
    pub group: Option<ObjectName>,
    pub priority: i32,
    /// Whether the pod may preempt other pods. `false` with `preemptionPolicy: Never`.
    pub may_preempt: bool,
    pub requests: Resources,
    /// The millicores and bytes of memory with which the pod counts in the score for free resources.
    pub score_requests: (i64, i64),
    /// The resize that the pod's node has deferred, if any. It is boxed, because few pods have one.
    pub deferred_resize: Option<Box<DeferredResize>>,
    pub disks: Vec<Disk>,
    pub ports: Vec<HostPort>,
    pub images: Vec<String>,
    /// The requests for extended resources, which a DeviceClass may serve.
    pub device_requests: Vec<ContainerRequest>,
    pub statics: Hashed<StaticSpec>,
    /// The pod's required pod affinity terms. `anti_affinity` has the required anti-affinity terms.
    pub affinity: Vec<Term>,
    pub anti_affinity: Vec<Term>,
    /// The preferred pod affinity and anti-affinity terms with their weights. The weight is negative for anti-affinity.
    pub preferred: Vec<(i32, Term)>,
    pub spread_hard: Vec<Spread>,
    pub spread_soft: Vec<Spread>,
    /// Whether the pod has more than [`TERMS_MAX`] affinity terms and spread constraints. They are then dropped, and
    /// the pod fits no node.
    pub has_too_many_terms: bool,
}

impl Deref for PodInfo {
    type Target = Template;

    fn deref(&self) -> &Template {
        &self.template
    }
}

/// A change gives the pod a template of its own.
impl DerefMut for PodInfo {
    fn deref_mut(&mut self) -> &mut Template {
        Arc::make_mut(&mut self.template)
    }
}

/// The `reason` in the `DisruptionTarget` condition of a pod that the scheduler has preempted.
pub const PREEMPTED: &str = "PreemptionByScheduler";

fn spreading_owner(pod: &Pod) -> Option<String> {
    let owner = corten_client::object::controller_of(&pod.metadata)?;
    let spreads = matches!(
        (&*owner.api_version, &*owner.kind),
        ("apps/v1", "ReplicaSet" | "StatefulSet") | ("v1", "ReplicationController")
    );
    spreads.then(|| [pod.metadata.namespace(), &owner.uid].join("/"))
}

fn is_preempted(pod: &Pod) -> bool {
    let mark = corten_api::rules::pod::condition(pod, "DisruptionTarget");
    pod.metadata.deletion_timestamp.is_some()
        && mark.is_some_and(|it| {
            it.status == ConditionStatus::True && it.reason.as_deref() == Some(PREEMPTED)
        })
}

impl Template {
    fn read(pod: &Pod) -> Self {
        let empty = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&empty);
        let meta = &pod.metadata;
        let namespace = meta.namespace().to_owned();
        let labels = meta.labels.clone().unwrap_or_default();
        let (affinity, anti_affinity, preferred) = terms(spec, &namespace);
        let requests = pod_requests(pod);
        let profile = Profile::shared_default();
        Self {
            owner: spreading_owner(pod),
            scheduler_name: spec
                .scheduler_name
                .as_deref()
                .unwrap_or(DEFAULT_SCHEDULER)
                .to_owned(),
            group: pod_group::of(pod).map(|name| ObjectName::new(&namespace, name)),
            priority: spec.priority.unwrap_or(0),
            may_preempt: spec.preemption_policy.as_deref() != Some("Never"),
            device_requests: if requests.extended.is_empty() {
                Vec::new()
            } else {
                ContainerRequest::all_of(spec)
            },
            requests,
            score_requests: score_requests(pod),
            deferred_resize: DeferredResize::of(pod).map(Box::new),
            disks: Disk::all_of(spec),
            ports: host_port::of_pod(pod),
            images: images(spec),
            statics: Hashed::new(static_spec(spec, &profile)),
            profile,
            affinity,
            anti_affinity,
            preferred,
            spread_hard: spreads(spec, &namespace, &labels, "DoNotSchedule"),
            spread_soft: spreads(spec, &namespace, &labels, "ScheduleAnyway"),
            has_too_many_terms: false,
            namespace,
            labels,
        }
        .within_limit()
    }

    fn within_limit(mut self) -> Self {
        let terms = self.affinity.len() + self.anti_affinity.len() + self.preferred.len();
        if terms + self.spread_hard.len() + self.spread_soft.len() > TERMS_MAX {
            (self.affinity, self.anti_affinity, self.preferred) = Default::default();
            (self.spread_hard, self.spread_soft) = Default::default();
            self.has_too_many_terms = true;
        }
        self
    }
}

impl PodInfo {
    /// Extracts what the scheduler needs from a Pod.
    pub fn read(pod: &Pod) -> Self {
        let meta = &pod.metadata;
        let status = pod.status.as_ref();
        Self {
            uid: meta.uid().to_owned(),
            generation: meta.generation.unwrap_or(0),
            name: meta.name().to_owned(),
            created: meta
                .creation_timestamp
                .as_ref()
                .map_or(Timestamp::UNIX_EPOCH, |time| time.0),
            started: status
                .and_then(|status| status.start_time.as_ref())
                .map(|time| time.0),
            terminating: meta.deletion_timestamp.is_some(),
            preempted: is_preempted(pod),
            claims: PodClaim::all_of(pod),
            device_claims: devices::PodClaim::all_of(pod),
            default_siblings: None,
            gated: (pod.spec.as_ref())
                .and_then(|spec| spec.scheduling_gates.as_ref())
                .is_some_and(|gates| !gates.is_empty()),
            nominated: status
                .and_then(|status| status.nominated_node_name.clone())
                .filter(|node| !node.is_empty()),
            template: Arc::new(Template::read(pod)),
        }
    }

    /// The pod's `namespace/name`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Whether the pod has a deferred resize for which the scheduler may have to make room.
    pub fn awaits_room_to_resize(&self) -> bool {
        let resize = self.deferred_resize.as_ref();
        resize.is_some_and(|resize| !resize.is_evaluated) && !self.terminating
    }

    /// Whether the pod has ResourceClaims, or requests extended resources that may need one.
    pub fn wants_devices(&self) -> bool {
        !self.device_claims.is_empty() || !self.device_requests.is_empty()
    }

    /// Whether the pod has topology spread constraints of its own. The defaults of its profile then do not apply.
    pub fn has_own_spread(&self) -> bool {
        !self.spread_hard.is_empty() || !self.spread_soft.is_empty()
    }

    /// The topology spread constraints that filter nodes for the pod: its own, or else those of its profile.
    pub fn filtering_spread(&self) -> Cow<'_, [Spread]> {
        if !self.profile.filters.has(Plugin::PodTopologySpread) {
            return Cow::Borrowed(&[]);
        }
        self.own_or_default(&self.spread_hard, &self.profile.default_spread.hard)
    }

    /// The topology spread constraints that score nodes for the pod: its own, or else those of its profile.
    pub fn scoring_spread(&self) -> Cow<'_, [Spread]> {
        self.own_or_default(&self.spread_soft, &self.profile.default_spread.soft)
    }

    /// Default constraints spread the pods of a controller or of a Service, so a pod that has neither gets none.
    fn own_or_default<'a>(
        &self,
        own: &'a [Spread],
        defaults: &[DefaultConstraint],
    ) -> Cow<'a, [Spread]> {
        if self.has_own_spread() || defaults.is_empty() {
            return Cow::Borrowed(own);
        }
        let constraint = |default: &DefaultConstraint| {
            let owned = || {
                Some(Siblings::Owned {
                    uid: self.owner.clone()?,
                })
            };
            Some(Spread {
                siblings: self.default_siblings.clone().or_else(owned)?,
                topology_key: default.topology_key.clone(),
                max_skew: default.max_skew,
                min_domains: default.min_domains,
                honor_affinity: default.honor_affinity,
                honor_taints: default.honor_taints,
            })
        };
        Cow::Owned(defaults.iter().filter_map(constraint).collect())
    }
}

fn spreads(spec: &PodSpec, namespace: &str, labels: &LabelMap, action: &str) -> Vec<Spread> {
    let constraints = spec.topology_spread_constraints.iter().flatten();
    constraints
        .filter(|constraint| constraint.when_unsatisfiable == action)
        .map(|constraint| Spread::compile(constraint, namespace, labels))
        .collect()
}

fn terms(spec: &PodSpec, namespace: &str) -> (Vec<Term>, Vec<Term>, Vec<(i32, Term)>) {
    let Some(affinity) = &spec.affinity else {
        return (Vec::new(), Vec::new(), Vec::new());
    };
    let compile = |term: &PodAffinityTerm| Term::compile(term, namespace);
    let near = affinity.pod_affinity.as_ref();
    let far = affinity.pod_anti_affinity.as_ref();
    let near_required = near.and_then(|near| {
        near.required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let far_required = far.and_then(|far| {
        far.required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let near_preferred = near.and_then(|near| {
        near.preferred_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let far_preferred = far.and_then(|far| {
        far.preferred_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let near_preferred = near_preferred
        .into_iter()
        .flatten()
        .map(|weighted| (weighted.weight, compile(&weighted.pod_affinity_term)));
    let far_preferred = far_preferred
        .into_iter()
        .flatten()
        .map(|weighted| (-weighted.weight, compile(&weighted.pod_affinity_term)));
    (
        near_required.into_iter().flatten().map(compile).collect(),
        far_required.into_iter().flatten().map(compile).collect(),
        near_preferred.chain(far_preferred).collect(),
    )
}

fn images(spec: &PodSpec) -> Vec<String> {
    let containers = spec
        .init_containers
        .iter()
        .flatten()
        .chain(&spec.containers);
    let volumes = spec
        .volumes
        .iter()
        .flatten()
        .filter_map(|it| it.image.as_ref()?.reference.clone());
    containers
        .filter_map(|it| it.image.clone())
        .chain(volumes)
        .collect()
}

fn static_spec(spec: &PodSpec, profile: &Profile) -> StaticSpec {
    let affinity = spec
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.node_affinity.as_ref());
    let preferred = affinity.and_then(|affinity| {
        affinity
            .preferred_during_scheduling_ignored_during_execution
            .as_ref()
    });
    StaticSpec {
        filters: profile.filters,
        added_affinity: profile.added_affinity.clone(),
        required: RequiredNodeAffinity::compile(spec),
        features: node_features::to_schedule(spec),
        preferred: preferred
            .into_iter()
            .flatten()
            .map(|weighted| (weighted.weight, NodeTerm::compile(&weighted.preference)))
            .collect(),
        tolerations: Tolerations(spec.tolerations.clone().unwrap_or_default()),
    }
}
