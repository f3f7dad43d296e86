//! The decisions of kube-scheduler and corten-scheduler for one pod, and how the two differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::codec::Decode;
use corten_api::rules::keys::DEFAULT_SCHEDULER;
use corten_client::cache::Change;
use corten_scheduler::core::cluster::Cluster;
use corten_scheduler::core::disruption::Budget;
use corten_scheduler::core::explain::Reason;
use corten_scheduler::core::node::NodeSpec;
use corten_scheduler::core::place::rank;
use corten_scheduler::core::pod::PodInfo;
use corten_scheduler::core::preempt::{describe, preempt, still_waits};
use corten_scheduler::core::services::Services;
use corten_scheduler::core::{devices, volumes};
use corten_scheduler::upstream_config::Configuration;
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster::{Question, name, text};
use crate::oracle::process::Upstream;

/// The text under which all differences in node scores are grouped.
pub(super) const SCORES: &str = "scores";

/// The outcome of one scheduling attempt. `scheduler-oracle/main.go` describes the fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Decision {
    /// Why upstream refuses the configuration file. Cases have only files that Corten accepts.
    refusal: Option<String>,
    scores: BTreeMap<String, i64>,
    /// The scores by plugin and node. Only upstream's decision has them.
    plugins: BTreeMap<String, BTreeMap<String, i64>>,
    /// Why the filters refused nodes. Corten collects these reasons only if no node is feasible.
    reasons: BTreeMap<String, BTreeSet<String>>,
    pub(super) message: String,
    pub(super) nominated: String,
    pub(super) victims: BTreeSet<String>,
}

/// The decisions of upstream's scheduler and Corten's for the same pod.
#[derive(Clone)]
pub(super) struct Comparison {
    pub(super) upstream: Decision,
    pub(super) corten: Decision,
}

impl Decision {
    pub(super) fn best_node(&self) -> Option<&String> {
        self.scores.keys().max_by_key(|node| self.scores[*node])
    }

    /// The plugins that give the feasible nodes different scores.
    pub(super) fn deciding_plugins(&self) -> Vec<String> {
        let deciding = self
            .plugins
            .iter()
            .filter(|(_, scores)| scores.values().min() != scores.values().max());
        deciding.map(|(plugin, _)| plugin.clone()).collect()
    }

    /// Names the decision's outcome and the filters and scores that had a part in it, for counting what the test cases
    /// cover.
    pub(super) fn coverage(&self) -> BTreeSet<String> {
        let outcome = match (self.scores.is_empty(), self.victims.is_empty()) {
            (false, _) => "outcome: placed",
            (true, false) => "outcome: preempts",
            (true, true) => "outcome: unschedulable",
        };
        let filters = self
            .reasons
            .values()
            .flatten()
            .map(|reason| format!("filter: {}", reason.split(':').next().unwrap_or_default()));
        let scores = self
            .deciding_plugins()
            .into_iter()
            .map(|plugin| format!("score: {plugin}"));
        filters.chain(scores).chain([outcome.to_owned()]).collect()
    }

    /// How many points each node is behind the best one. These gaps are compared instead of the scores, because Corten
    /// leaves out scores that are the same for all nodes.
    fn gaps(&self) -> Vec<i64> {
        let best = self.scores.values().max().unwrap_or(&0);
        self.scores.values().map(|score| best - score).collect()
    }
}

impl Comparison {
    pub(super) fn of(question: &Question, upstream: &mut Upstream) -> Self {
        Self::between(question, question, upstream)
    }

    /// Gets a decision from each scheduler, for inputs that may differ between the two.
    pub(super) fn between(
        to_upstream: &Question,
        to_corten: &Question,
        upstream: &mut Upstream,
    ) -> Self {
        let mut answer = upstream.call(&json!(to_upstream));
        // Go writes the maps of an answer that has only a refusal as `null`.
        let fields = answer.as_object_mut().expect("an object");
        fields.retain(|_, field| !field.is_null());
        Self {
            upstream: serde_json::from_value(answer).expect("a decision"),
            corten: decide(to_corten),
        }
    }

    /// The most serious difference between the two decisions, as a text that cases with the same cause share. `None` if
    /// the schedulers agree.
    pub(super) fn signature(&self) -> Option<String> {
        let Self { upstream, corten } = self;
        if upstream.refusal.is_some() {
            return Some("only upstream refuses the configuration".to_owned());
        }
        for (side, refusing, other) in
            [("upstream", upstream, corten), ("Corten", corten, upstream)]
        {
            if let Some(node) = other
                .scores
                .keys()
                .find(|node| !refusing.scores.contains_key(*node))
            {
                let reason = refusing.reasons.get(node).and_then(BTreeSet::first);
                return Some(format!(
                    "only {side} refuses a node: {}",
                    reason.map_or("", String::as_str)
                ));
            }
        }
        if !upstream.scores.is_empty() {
            return (upstream.gaps() != corten.gaps()).then(|| SCORES.to_owned());
        }
        if upstream.victims != corten.victims {
            let reason = [upstream, corten]
                .into_iter()
                .find_map(|side| side.reasons.get(&side.nominated)?.first());
            return Some(format!(
                "victims, after: {}",
                reason.map_or("", String::as_str)
            ));
        }
        if upstream.nominated != corten.nominated {
            return Some("nominated node".to_owned());
        }
        for (node, ours) in &corten.reasons {
            if let Some(missing) = upstream
                .reasons
                .get(node)
                .and_then(|theirs| theirs.difference(ours).next())
            {
                return Some(format!("only upstream gives the reason: {missing}"));
            }
        }
        if summary(&upstream.message) != summary(&corten.message) {
            return Some("message about the filters".to_owned());
        }
        (upstream.message != without_details(&corten.message))
            .then(|| "message about preemption".to_owned())
    }
}

/// The part of a scheduler's message that sums up the filters.
pub(super) fn summary(message: &str) -> &str {
    message
        .split(". ")
        .next()
        .unwrap_or_default()
        .trim_end_matches('.')
}

/// The message of Corten's scheduler for an unschedulable pod, without the per-node details that Corten appends to
/// upstream's text.
fn without_details(message: &str) -> &str {
    message.split(" Node by node:").next().unwrap_or_default()
}

/// Corten's scheduler cache with the objects of `question`, and the pod to schedule with its profile.
fn prepare(question: &Question) -> (Cluster, Arc<PodInfo>) {
    let objects = &question.objects;
    let mut cluster = Cluster::new();
    for object in &objects.0 {
        add(&mut cluster, object);
    }
    let mut services = Services::default();
    for service in objects.all("Service") {
        services.apply(&added(service));
    }
    let pod = objects
        .all("Pod")
        .find(|pod| name(pod) == question.pod)
        .expect("the pod exists");
    let mut pod = Arc::new(PodInfo::read(&typed(pod)));
    services.set_default_siblings(&mut pod);
    let profiles = match &question.configuration {
        Value::Null => Configuration::single(DEFAULT_SCHEDULER, 0).profiles,
        file => {
            Configuration::parse(&file.to_string())
                .expect("a valid file")
                .profiles
        }
    };
    // Before the pod's own profile decides, rank a copy of the pod under each other profile. A cache that mixed up the
    // profiles would then change the decision, and the comparison would show it.
    for (_, other) in profiles
        .iter()
        .filter(|(name, _)| **name != pod.scheduler_name)
    {
        let mut twin = Arc::clone(&pod);
        other.assign(&mut twin);
        let _ = rank(&mut cluster, &twin);
    }
    profiles[&pod.scheduler_name].assign(&mut pod);
    (cluster, pod)
}

fn decide(question: &Question) -> Decision {
    let objects = &question.objects;
    let (mut cluster, pod) = prepare(question);
    let mut decision = Decision::default();
    let no_fit = match rank(&mut cluster, &pod) {
        Ok(ranking) => {
            let nodes = ranking
                .slots
                .iter()
                .map(|slot| cluster.node(*slot).name.clone());
            decision.scores = nodes.zip(ranking.scores).collect();
            return decision;
        }
        Err(no_fit) => no_fit,
    };
    for node in &no_fit.nodes {
        decision.reasons.insert(
            cluster.node(node.slot).name.clone(),
            node.all().map(Reason::text).collect(),
        );
    }
    let budgets = Vec::from_iter(
        objects
            .all("PodDisruptionBudget")
            .map(|budget| Budget::read(&typed(budget))),
    );
    let may_preempt = pod.profile.preemption.for_pods;
    let preemption =
        may_preempt.then(|| preempt(&mut cluster, &pod, &no_fit, &Vec::from_iter(&budgets), 0));
    decision.message = no_fit.message(&cluster, preemption.as_ref().map(describe).as_deref());
    if let Some(Ok(preemption)) = preemption {
        decision.nominated = preemption.node;
        decision.victims = preemption
            .victims
            .iter()
            .map(|victim| victim.name.clone())
            .collect();
    } else if still_waits(&cluster, &pod, &no_fit) {
        decision.nominated = pod.nominated.clone().unwrap_or_default();
    }
    decision
}

/// Puts an object into Corten's scheduler cache. Objects of kinds that the cache does not hold are ignored.
fn add(cluster: &mut Cluster, object: &Value) {
    let Cluster {
        storage, devices, ..
    } = cluster;
    match text(&object["kind"]) {
        "Node" => {
            cluster.set_node(name(object), NodeSpec::read(&typed(object)));
        }
        "Namespace" => {
            let labels = serde_json::from_value(object["metadata"]["labels"].clone());
            cluster.set_namespace(name(object), Some(labels.unwrap_or_default()));
        }
        "Pod" => {
            let pod = Arc::new(PodInfo::read(&typed(object)));
            if let Some(node) = object["spec"]["nodeName"].as_str() {
                cluster.add_pod(&pod, node);
            } else if let Some(node) = &pod.nominated {
                cluster.nominate(&pod, node);
            }
        }
        "PersistentVolumeClaim" => storage.apply(volumes::Update::Claim(added(object))),
        "PersistentVolume" => storage.apply(volumes::Update::Volume(added(object))),
        "StorageClass" => storage.apply(volumes::Update::Class(added(object))),
        "CSIDriver" => storage.apply(volumes::Update::Driver(added(object))),
        "CSINode" => storage.apply(volumes::Update::Node(added(object))),
        "CSIStorageCapacity" => storage.apply(volumes::Update::Capacity(added(object))),
        "VolumeAttachment" => storage.apply(volumes::Update::Attachment(added(object))),
        "DeviceClass" => devices.apply(devices::Update::Class(added(object))),
        "ResourceSlice" => devices.apply(devices::Update::Slice(added(object))),
        "ResourceClaim" => devices.apply(devices::Update::Claim(added(object))),
        _ => {}
    }
}

fn typed<K: Decode>(object: &Value) -> K {
    K::from_json(object.to_string().as_bytes()).expect("an object of its kind")
}

fn added<K: Decode>(object: &Value) -> Change<K> {
    Change::Added(Arc::new(typed(object)))
}
