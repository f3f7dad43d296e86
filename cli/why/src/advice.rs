//! Checks a suggested fix before it is shown: against the tool that manages its object, and against what the cluster
//! would then admit.
//!
//! Invariant: no suggested command deletes a working pod while its replacement is known to be refused.

use corten_api::messages::quota::Exceeded;
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodTemplateSpec};
use serde_json::json;

use crate::change::LastChange;
use crate::creation::{Refusal, overdrawn_quota};
use crate::finding::{Cause, Direct, KUBECTL, Next, ObjectRef};
use crate::manager::Manager;
use crate::owner::{Owner, Workload};
use crate::reason::Reason;
use crate::release;
use crate::request::Call;
use crate::snapshot::Snapshot;
use crate::text::quote;

/// How many managers of managers are followed, as from a StatefulSet to its database, HelmRelease and Kustomization.
const MANAGERS_MAX: usize = 5;

/// Replaces the fix of `cause` if it would do harm or would not last. `change` is the change that is blamed for the cause.
pub(crate) fn review(snapshot: &Snapshot, cause: &mut Cause, change: Option<&LastChange>) {
    let Some(mut next) = cause.next.take() else {
        return;
    };
    let replaced = next.effect.replaces.as_ref();
    if let Some(refusal) = replaced.and_then(|it| refusal(snapshot, it))
        && let Some(first) = refusal.next
    {
        cause.evidence.push(format!(
            "New pods would be refused, because {}.",
            refusal.summary
        ));
        next = Next {
            advice: format!(
                "Keep the present pods until that is solved. {}",
                first.advice
            ),
            ..first
        };
    }
    cause.next = Some(for_manager(snapshot, next, change));
}

/// Replaces the fix of `cause` if one of `objects` is a hook of Helm that needs an object which Helm creates only later.
pub(crate) fn for_early_hook<'a>(
    snapshot: &Snapshot,
    cause: &mut Cause,
    mut objects: impl Iterator<Item = &'a ObjectRef>,
) {
    let lacks_object = matches!(
        cause.reason,
        Reason::MissingClaim
            | Reason::MissingConfigMap
            | Reason::MissingSecret
            | Reason::MissingServiceAccount
            | Reason::UnknownHostName
    );
    let is_early = |object: &&ObjectRef| {
        let events = snapshot.quietly(|| snapshot.annotation(object, release::HOOK));
        events.is_some_and(|it| it.contains("pre-install") || it.contains("pre-upgrade"))
    };
    if let Some(hook) = lacks_object.then(|| objects.find(is_early)).flatten() {
        let evidence = format!(
            "{hook} is a hook, which Helm runs before it creates the chart's other objects."
        );
        let advice = "If the chart has what is missing, make that a hook with a lower weight, or run this hook after the install.";
        *cause = cause
            .clone()
            .evidence(evidence)
            .inspect(advice, hook.kubectl("get", "-o yaml"));
    }
}

/// Finds why the API server would refuse a pod that replaces one of `object`, which is a workload or a pod. `None` if
/// it would not, or if there is no pod to lose.
fn refusal(snapshot: &Snapshot, object: &ObjectRef) -> Option<Cause> {
    let (owner, template) = match Workload::get(snapshot, object) {
        Some(workload) => {
            workload.replicas().filter(|it| it.available > 0)?;
            (
                Owner::of_workload(snapshot, &workload),
                workload.template()?.clone(),
            )
        }
        None => {
            let pod = object
                .is::<Pod>()
                .then(|| snapshot.get::<Pod>(&object.namespace, &object.name))??;
            let template = PodTemplateSpec {
                metadata: Some(pod.metadata.clone()),
                spec: pod.spec.clone(),
            };
            (Owner::of_pod(snapshot, &pod), template)
        }
    };
    let spec = template.spec.as_ref()?;
    let message = dry_run(snapshot, &object.namespace, &template, spec);
    // A quota that is only full has room again as soon as an old pod has gone.
    let is_only_full = |message: &String| {
        Exceeded::parse(message).is_some_and(|it| {
            it.used
                .iter()
                .zip(&it.limited)
                .all(|(used, limit)| used.1 <= limit.1)
        })
    };
    match message.filter(|it| !is_only_full(it)) {
        Some(message) => {
            let refusal = Refusal {
                snapshot,
                owner: &owner,
                spec,
                message: &message,
                missing: 1,
            };
            // The template may be incomplete without what its controller adds, such as a StatefulSet's volumes.
            Some(refusal.cause()).filter(|it| it.reason != Reason::PodsRefused)
        }
        None => None,
    }
    .or_else(|| overdrawn_quota(snapshot, &object.namespace))
}

/// The message with which the API server refuses a dry run that creates a pod from `template`.
fn dry_run(
    snapshot: &Snapshot,
    namespace: &str,
    template: &PodTemplateSpec,
    spec: &PodSpec,
) -> Option<String> {
    let meta = template.metadata.clone().unwrap_or_default();
    let mut spec = spec.clone();
    spec.node_name = None;
    spec.ephemeral_containers = None;
    // A mount of a volume that the pod's controller adds would fail validation, which comes before the quota.
    let volumes = Vec::from_iter(spec.volumes.iter().flatten().map(|it| it.name.clone()));
    for container in spec
        .containers
        .iter_mut()
        .chain(spec.init_containers.iter_mut().flatten())
    {
        if let Some(mounts) = &mut container.volume_mounts {
            mounts.retain(|it| volumes.contains(&it.name));
        }
    }
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": spec,
        "metadata": {"generateName": "dry-run-", "labels": meta.labels, "annotations": meta.annotations}});
    let response = snapshot.call(Call::CreatePod {
        namespace: namespace.to_owned(),
        pod: pod.to_string(),
    })?;
    (!response.is_success()).then(|| response.message())
}

/// Sends the fix `next` to the source of the tool that manages its object.
fn for_manager(snapshot: &Snapshot, next: Next, change: Option<&LastChange>) -> Next {
    let Some(object) = next.effect.changes.clone() else {
        return next;
    };
    let managers = managers(snapshot, &object);
    let Some((first, top)) = managers.first().zip(managers.last()) else {
        return next;
    };
    // If somebody changed the object by hand, a direct rollback restores what its managing tool has applied.
    if next.effect.is_rollback && change.is_some_and(|it| !it.is_by_manager) {
        return next;
    }
    let mut sentence = format!("{object} belongs to {first}");
    for manager in &managers[1..] {
        sentence.push_str(&format!(", which belongs to {manager}"));
    }
    let (place, command, is_fix) = match top {
        Manager::Applier(_) => {
            let advice = format!(
                "{} {sentence}. Make the same change in its manifest, or the next apply conflicts with it.",
                next.advice
            );
            return Next { advice, ..next };
        }
        Manager::Helm(release) => {
            let rollback = change
                .and_then(|it| it.command.clone())
                .filter(|_| next.effect.is_rollback && managers.len() == 1);
            let upgrade = release.helm("upgrade", "<CHART> --reuse-values --set <KEY>=<VALUE>");
            ("with Helm", rollback.unwrap_or(upgrade), true)
        }
        Manager::Flux(kustomization) => {
            let columns = "-o custom-columns=KIND:.spec.sourceRef.kind,SOURCE:.spec.sourceRef.name,PATH:.spec.path";
            (
                "in the source that this shows",
                kustomization.kubectl("get", columns),
                false,
            )
        }
        Manager::Argo(name) => {
            let command = format!(
                "{KUBECTL} get applications.argoproj.io -A --field-selector metadata.name={} -o {}",
                quote(name),
                quote("jsonpath={.items[*].spec.source}{.items[*].spec.sources}")
            );
            ("in the source that this shows", command, false)
        }
        Manager::Operator(owner) => ("there", owner.kubectl("edit", ""), true),
    };
    let warning = match first {
        Manager::Helm(_) => {
            "The change is this one. If you make it directly, the next upgrade undoes it or fails with a conflict:"
        }
        _ => "The change is this one. If you make it directly, it may soon be undone:",
    };
    Next {
        advice: format!("{} {sentence}, so make the change {place}.", next.advice),
        direct: Some(Direct {
            warning: warning.to_owned(),
            command: next.command,
        }),
        command,
        is_fix,
        source: next.source,
        effect: next.effect,
    }
}

/// The manager of `object`, that manager's own manager, and so on.
fn managers(snapshot: &Snapshot, object: &ObjectRef) -> Vec<Manager> {
    let above = |manager: &Manager| match manager {
        // That an operator's object was applied by somebody does not change where the fix goes.
        Manager::Operator(owner) => {
            Manager::of(snapshot, owner).filter(|it| !matches!(it, Manager::Applier(_)))
        }
        _ => None,
    };
    std::iter::successors(Manager::of(snapshot, object), above)
        .take(MANAGERS_MAX)
        .collect()
}
