//! Finds the workloads that lack pods at the end, because pods stay Pending or a rollout stalls.
//!
//! Invariant: after the loss of nodes, a workload that still has enough ready pods is a disruption and not a problem.
//! Nobody can expect a cluster to be whole while it lacks nodes.

use std::collections::BTreeSet;

use corten_api::json::{Get, Value};
use corten_api::meta;
use corten_api::rules::selector::selects;
use corten_api::rules::{PodPhase, node, pod};
use corten_why::{ObjectRef, Reason, count, list};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::diagnosis::{self, Explanation};
use super::outcome::Outcome;
use super::pods::{Fates, template_fields};
use super::room::Room;
use crate::doomed;
use crate::report::{Effect, Finding, Severity};
use crate::state::{Object, State, is_workload};

/// The causes of a Pending pod that a new node may remove.
const LACKS_A_NODE: [Reason; 8] = [
    Reason::HostPortTaken,
    Reason::InsufficientResources,
    Reason::NoNodeMatches,
    Reason::NodeCordoned,
    Reason::NodeUnavailable,
    Reason::PodAntiAffinity,
    Reason::TooManyPods,
    Reason::TopologySpread,
];

/// The numbers of a workload's pods at one moment.
#[derive(Default)]
struct Counts {
    wanted: i64,
    ready: i64,
    /// The pods that a rollout has yet to replace. Zero if the workload does not replace them by itself.
    outdated: i64,
    pending: usize,
}

impl Counts {
    fn of(state: &State, workload: &ObjectRef) -> Self {
        let pods = Vec::from_iter(
            state
                .pods_of(workload)
                .filter(|it| !it.is_deleting)
                .map(|it| it.pod()),
        );
        let pending = pods
            .iter()
            .filter(|it| pod::phase(it) == PodPhase::Pending)
            .count();
        let object = state
            .get(workload)
            .filter(|it| is_workload(workload) && !it.is_deleting);
        let Some(value) = object
            .filter(|_| !workload.is::<Job>())
            .map(|it| it.value())
        else {
            return Self {
                pending,
                ..Self::default()
            };
        };
        let number = |field| value["status"].int(field).unwrap_or(0);
        let (wanted, ready, updated) = if workload.is::<DaemonSet>() {
            (
                number("desiredNumberScheduled"),
                number("numberReady"),
                number("updatedNumberScheduled"),
            )
        } else {
            (
                value["spec"].int("replicas").unwrap_or(1),
                number("readyReplicas"),
                number("updatedReplicas"),
            )
        };
        let outdated = if rolls_out(workload, &value["spec"]) {
            // With a surge, a Deployment can have all its new pods, and still the old ones.
            (wanted.max(number("replicas")) - updated).clamp(0, wanted)
        } else {
            0
        };
        Self {
            wanted,
            ready,
            outdated,
            pending,
        }
    }

    /// A clause such as "2 of 3 are ready".
    fn readiness(&self) -> String {
        format!(
            "{} of {} are ready",
            self.ready.min(self.wanted),
            self.wanted
        )
    }

    fn lacking(&self) -> i64 {
        (self.wanted - self.ready).max(0)
    }
}

/// Whether a workload with this spec replaces all its pods when its template changes.
fn rolls_out(workload: &ObjectRef, spec: &Value) -> bool {
    let strategy = &spec["updateStrategy"];
    if workload.is::<Deployment>() {
        !spec.flag("paused")
    } else {
        matches!(
            strategy["type"].as_str(),
            Some("RollingUpdate" | "Recreate")
        ) && strategy["rollingUpdate"].int("partition").unwrap_or(0) == 0
    }
}

pub(super) fn findings(outcome: &Outcome<'_>, fates: &Fates<'_>) -> Vec<Finding> {
    let touched = outcome
        .touched()
        .filter(|it| is_workload(it.id))
        .map(|it| outcome.stable(it.id));
    let workloads = BTreeSet::from_iter(touched.chain(fates.keys().copied()));
    let autoscaler = node_autoscaler(&outcome.after);
    let mut found = Vec::from_iter(
        workloads
            .into_iter()
            .filter_map(|it| of_workload(outcome, it, autoscaler)),
    );
    add_rivals(outcome, &mut found);
    found.extend(control_plane(outcome));
    let jobs = outcome.touched().filter(|it| it.id.is::<Job>());
    found.extend(jobs.filter_map(|it| failed_job(outcome, it.before?, it.after?)));
    found
}

/// Makes a finding about Pending pods uncertain if new pods of other workloads have only been quicker to take their
/// room, and adds a finding for each of those workloads that may be the one to wait.
fn add_rivals(outcome: &Outcome<'_>, found: &mut Vec<Finding>) {
    let is_pending = |finding: &Finding| finding.effect == Effect::Pending;
    if !found.iter().any(is_pending) || !outcome.contents.coverage.has_placement() {
        return;
    }
    let room = Room::of(outcome);
    let mut told = BTreeSet::from_iter(found.iter().map(|it| it.object.clone()));
    let mut added = Vec::new();
    for finding in found.iter_mut().filter(|it| is_pending(it)) {
        let rivals = room.rivals_of(&finding.object);
        if rivals.all.is_empty() {
            continue;
        }
        finding.is_certain = false;
        finding.details.push(format!(
            "It competes for room with {}, and the pod that is created first gets it.",
            list(rivals.all.iter().map(|it| outcome.name(it)))
        ));
        for rival in rivals.displaced {
            if !told.insert(rival.clone()) {
                continue;
            }
            let summary = format!("{}: a new pod stays Pending", outcome.name(rival));
            let cause = format!("{} may take its room", outcome.name(&finding.object));
            let mut instead = Finding::new(Effect::Pending, rival, summary)
                .problem_if(finding.severity == Severity::Problem)
                .uncertain_if(true)
                .because([cause]);
            instead.is_told_elsewhere = true;
            added.push(instead);
        }
    }
    found.extend(added);
}

/// The finding for a Job that fails for good, as when it may not retry a pod that is evicted.
fn failed_job(outcome: &Outcome<'_>, before: &Object, after: &Object) -> Option<Finding> {
    let failure = |job: &Object| {
        let mut conditions = job.value()["status"].list("conditions").iter();
        let failed = conditions.find(|it| {
            ["Failed", "FailureTarget"].contains(&it.text("type")) && it["status"] == "True"
        });
        failed.map(|it| it.text("message").to_owned())
    };
    let cause = failure(after).filter(|_| failure(before).is_none())?;
    let summary = format!("{} fails, and is not tried again", outcome.name(&after.id));
    Some(Finding::new(Effect::Stalled, &after.id, summary).because([cause]))
}

fn of_workload(
    outcome: &Outcome<'_>,
    workload: &ObjectRef,
    autoscaler: Option<&str>,
) -> Option<Finding> {
    let is_loss = !outcome.made.lost_nodes.is_empty();
    if is_loss && workload.is::<DaemonSet>() {
        return None;
    }
    let before = Counts::of(&outcome.before, workload);
    let after = Counts::of(&outcome.after, workload);
    let versions = outcome
        .before
        .get(workload)
        .zip(outcome.after.get(workload));
    let has_new_template = versions.is_some_and(|(old, new)| !template_fields(old, new).is_empty());
    let name = outcome.name(workload);
    let readiness = after.readiness();
    let (effect, summary) =
        if after.pending > before.pending || (after.pending > 0 && has_new_template) {
            let verb = if after.pending == 1 { "stays" } else { "stay" };
            let rest = if after.wanted > 0 {
                format!(", and {readiness}")
            } else {
                String::new()
            };
            (
                Effect::Pending,
                format!(
                    "{name}: {} {verb} Pending{rest}",
                    count(after.pending, "new pod")
                ),
            )
        } else if after.outdated > 0 && has_new_template {
            (
                Effect::Stalled,
                format!(
                    "{name}: its rollout stalls, and {} of {} keep the old template",
                    after.outdated, after.wanted
                ),
            )
        } else if after.lacking() > before.lacking() {
            (
                Effect::Stalled,
                format!("{name} lacks pods at the end: {readiness}"),
            )
        } else {
            return None;
        };
    let explanation = explain(outcome, workload);
    let autoscaler = autoscaler.filter(|_| {
        explanation
            .reason
            .is_some_and(|it| LACKS_A_NODE.contains(&it))
    });
    let unmet = is_loss
        .then(|| unmet_need(outcome, workload, &after))
        .flatten();
    let is_problem = !is_loss || after.ready == 0 || unmet.is_some();
    let finding = Finding::new(effect, workload, summary)
        .problem_if(is_problem)
        .because(explanation.chain)
        .with_details(explanation.evidence.into_iter().chain(unmet))
        .with_details(
            autoscaler.map(|it| format!("{it} runs in this cluster, and may add a node.")),
        )
        .uncertain_if(
            autoscaler.is_some()
                || !outcome.is_settled
                || explanation.reason == Some(Reason::SchedulingGated),
        );
    Some(finding)
}

/// Why `workload` lacks pods. In a copy, a pod that can never get ready only looks slow to `corten why`.
fn explain(outcome: &Outcome<'_>, workload: &ObjectRef) -> Explanation {
    let mut explanation = diagnosis::explain(outcome, workload);
    let mut placed = outcome
        .after
        .pods_of(workload)
        .filter(|it| !it.node.is_empty());
    if let Some(cause) = placed.find_map(|it| doomed::cause(&it.pod())) {
        explanation.chain = vec![cause];
    }
    explanation
}

/// Why the pods that are left of `workload` are too few, if its budget or its kind says so.
fn unmet_need(outcome: &Outcome<'_>, workload: &ObjectRef, counts: &Counts) -> Option<String> {
    let sample = outcome.after.pods_of(workload).next()?.pod();
    let is_unmet = |object: &&std::sync::Arc<Object>| {
        let budget = object.typed::<PodDisruptionBudget>();
        let selector = budget.spec.as_ref().and_then(|it| it.selector.as_ref());
        selector.is_some_and(|it| selects(it, sample.metadata.labels.as_ref()))
            && budget
                .status
                .as_ref()
                .is_some_and(|it| it.current_healthy < it.desired_healthy)
    };
    if let Some(budget) = outcome
        .after
        .within::<PodDisruptionBudget>(&workload.namespace)
        .find(is_unmet)
    {
        return Some(format!(
            "That is fewer than {} asks for.",
            outcome.name(&budget.id)
        ));
    }
    let lacks_majority =
        workload.is::<StatefulSet>() && counts.wanted >= 3 && 2 * counts.ready <= counts.wanted;
    lacks_majority.then(|| "That is no majority, which most replicated databases need.".to_owned())
}

/// The name of the program that adds nodes to the cluster, if one is seen.
fn node_autoscaler(state: &State) -> Option<&'static str> {
    if state.of_kind(("karpenter.sh", "NodePool")).next().is_some() {
        return Some("Karpenter");
    }
    // On a managed cluster, only the status of the autoscaler can be seen.
    let has_status = state
        .get(&ObjectRef::new(
            "",
            "ConfigMap",
            "kube-system",
            "cluster-autoscaler-status",
        ))
        .is_some();
    let has_pods = || {
        state
            .all::<Deployment>()
            .any(|it| it.id.name.contains("cluster-autoscaler"))
    };
    (has_status || has_pods()).then_some("The cluster autoscaler")
}

/// The finding for a loss that takes half of the control plane's nodes or more.
fn control_plane(outcome: &Outcome<'_>) -> Option<Finding> {
    let lost_nodes = &outcome.made.lost_nodes;
    lost_nodes.first()?;
    let servers = outcome
        .before
        .all::<Node>()
        .filter(|it| meta::label(it.value(), node::CONTROL_PLANE).is_some());
    let servers = Vec::from_iter(servers);
    let lost = Vec::from_iter(servers.iter().filter(|it| lost_nodes.contains(&it.id.name)));
    let left = servers
        .iter()
        .filter(|it| !lost_nodes.contains(&it.id.name) && node::is_ready(&it.typed()));
    let first = lost.first().filter(|_| 2 * left.count() <= servers.len())?;
    let summary = format!(
        "the control plane loses {} of its {}: {}",
        lost.len(),
        count(servers.len(), "node"),
        list(lost.iter().map(|it| &it.id.name))
    );
    let detail =
        "If its store runs on these nodes, it has no quorum, and no pod is replaced at all.";
    Some(
        Finding::new(Effect::ControlPlaneLost, &first.id, summary)
            .with_details([detail.to_owned()]),
    )
}
