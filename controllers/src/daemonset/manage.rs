//! Keeps one pod on every eligible node: creates missing pods, and deletes finished, duplicate and misplaced ones.
//! Pure.

use std::sync::Arc;
use std::time::Duration;

use corten_api::rules;
use corten_api::rules::MetaExt;
use corten_client::events::EventKind;
use corten_client::runner::{Action, Plan};
use k8s_openapi::api::core::v1::Pod;

use super::{Snapshot, Verdict, pod, rolling};

/// Maximum pod creates, and deletes, per reconcile. Same as upstream.
pub(super) const BURST: usize = 250;

/// The pods to create and delete.
#[derive(Default)]
pub(super) struct PodChanges<'a> {
    /// Nodes that get a pod.
    pub(super) create: Vec<&'a str>,
    /// Pods to delete.
    pub(super) delete: Vec<&'a Arc<Pod>>,
}

/// Plans the creates and deletes; returns whether there are any.
pub(super) fn manage(snapshot: &Snapshot<'_>, plan: &mut Plan) -> bool {
    let mut work = PodChanges::default();
    plan.begin_group();
    for (node, verdict) in &snapshot.verdicts {
        plan_node(snapshot, node, *verdict, &mut work, plan);
    }
    // A pod that targets a deleted node is never bound, so the pod garbage collector would not remove it.
    for (_, pods) in snapshot
        .by_node
        .iter()
        .filter(|(node, _)| !snapshot.verdicts.contains_key(**node))
    {
        let pods = pods.iter().copied();
        let present = pods.filter(|pod| pod.metadata.deletion_timestamp.is_none());
        work.delete.extend(present.filter(|pod| !is_bound(pod)));
    }
    let any = !work.create.is_empty() || !work.delete.is_empty();
    push_actions(snapshot, &work, plan);
    any
}

fn is_bound(pod: &Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.is_some_and(|node| !node.is_empty())
}

/// Bound pods first, then by age: the first of a node is the one that counts.
pub(super) fn by_rank<'a>(pods: &[&'a Arc<Pod>]) -> Vec<&'a Arc<Pod>> {
    let mut ranked = pods.to_vec();
    ranked.sort_by_key(|pod| {
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (!is_bound(pod), created, pod.metadata.name.clone())
    });
    ranked
}

fn plan_node<'a>(
    snapshot: &'a Snapshot<'_>,
    node: &'a str,
    verdict: Verdict,
    work: &mut PodChanges<'a>,
    plan: &mut Plan,
) {
    let pods = snapshot.pods_on(node);
    let present = pods
        .iter()
        .copied()
        .filter(|pod| pod.metadata.deletion_timestamp.is_none());
    if verdict == Verdict::MustDelete {
        work.delete.extend(present);
        return;
    }
    let runs = verdict == Verdict::ShouldRun;
    if pods.is_empty() {
        if runs {
            work.create.push(node);
        }
        return;
    }
    let mut running = Vec::new();
    let mut waiting = false;
    for pod in present {
        if is_kept(snapshot, node, pod, plan) {
            running.push(pod);
        } else if wait_for(snapshot, pod).is_zero() {
            work.delete.push(pod);
        } else {
            waiting = true;
        }
    }
    let running = by_rank(&running);
    if !rolling::allows_surge(snapshot.set) {
        work.delete.extend(running.into_iter().skip(1));
    } else if running.is_empty() {
        // A replacement may overlap a terminating pod, but must wait for the back-off of a failed one.
        if runs && !waiting {
            work.create.push(node);
        }
    } else {
        surplus(snapshot, &running, work);
    }
}

fn wait_for(snapshot: &Snapshot<'_>, pod: &Pod) -> Duration {
    let uid = pod.metadata.uid();
    snapshot.waits.get(uid).copied().unwrap_or_default()
}

/// Whether to keep a pod. If not, records an event or requeues for the end of its back-off.
fn is_kept(snapshot: &Snapshot<'_>, node: &str, pod: &Pod, plan: &mut Plan) -> bool {
    let (kind, reason, word, end) = match rules::pod::phase(pod) {
        "Failed" => (EventKind::Warning, "FailedDaemonPod", "failed", "kill"),
        "Succeeded" => (
            EventKind::Normal,
            "SucceededDaemonPod",
            "succeeded",
            "delete",
        ),
        _ => return true,
    };
    let wait = wait_for(snapshot, pod);
    if !wait.is_zero() {
        plan.requeue(wait);
        return false;
    }
    let message = format!(
        "Found {word} daemon pod {}/{} on node {node}, will try to {end} it",
        pod.metadata.namespace(),
        pod.metadata.name(),
    );
    plan.push(Action::event(snapshot.set, kind, reason, message));
    false
}

/// With surge there may be two pods on a node, one old and one new: the old one until the new one is available or the old
/// one is not ready.
fn surplus<'a>(snapshot: &Snapshot<'_>, running: &[&'a Arc<Pod>], work: &mut PodChanges<'a>) {
    let is_new = |pod: &&&Arc<Pod>| pod::hash(pod) == snapshot.hash;
    let new = running.iter().find(is_new).copied();
    let old = running.iter().find(|pod| !is_new(pod)).copied();
    if running.len() < 2 {
        return;
    }
    let kept = [new, old];
    let is_first = |pod: &Arc<Pod>| {
        let mut kept = kept.iter().flatten();
        kept.any(|first| Arc::ptr_eq(first, pod))
    };
    let others = running.iter().copied().filter(|pod| !is_first(pod));
    work.delete.extend(others);
    if let (Some(new), Some(old)) = (new, old)
        && (!rules::pod::is_ready(old) || snapshot.is_available(new))
    {
        work.delete.push(old);
    }
}

/// Plans the creates as one group and the deletes as another: neither waits for the other.
pub(super) fn push_actions(snapshot: &Snapshot<'_>, work: &PodChanges<'_>, plan: &mut Plan) {
    let set = snapshot.set;
    plan.begin_group();
    for node in work
        .create
        .iter()
        .take(crate::pods::burst(BURST, &set.spec))
    {
        plan.push(Action::create(&pod::new_pod(set, snapshot.hash, node)));
    }
    plan.begin_group();
    let doomed = || work.delete.iter().take(BURST);
    plan.extend(doomed().map(|pod| Action::delete(&***pod)));
    for pod in doomed() {
        let name = pod.metadata.name();
        let message = format!("Deleted pod: {name}");
        plan.push(Action::event(
            set,
            EventKind::Normal,
            "SuccessfulDelete",
            message,
        ));
    }
}
