//! Explains why a pod has no node. The explanation follows the scheduler's message, which names the nodes that come
//! closest to fitting, and which any reader of the pod may see.

mod claims;
mod constraints;
mod gang;
mod resources;

use corten_api::rules::keys::{DEFAULT_SCHEDULER, SCHEDULER_PROFILES, TAINT_UNSCHEDULABLE};
use corten_api::rules::storage::pod_claims;
use corten_api::rules::{ConditionStatus, node_features, pod};
use corten_scheduler::core::explain::{Reason as SchedulerReason, parse_details};
use corten_scheduler::core::resources::Shortage;
use corten_scheduler::core::volumes::filter::Conflict;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, PodSpec};
use serde_json::json;

use self::claims::{device_claim, unusable_claims, volumes};
use self::constraints::{pod_affinity, spread, taint};
use self::resources::{fewer, host_ports, insufficient};
use crate::finding::{Cause, Finding, KUBECTL, ObjectRef, kubectl};
use crate::node;
use crate::owner::Case;
use crate::reason::Reason;
use crate::text::{is_name, list, or_empty, quote};

pub(crate) use constraints::no_node_matches;
pub(crate) use gang::incomplete;

/// Whether neither a cordon nor a taint keeps a new pod with this spec from `node`.
pub(crate) fn is_open_to(node: &Node, spec: &PodSpec) -> bool {
    let Some(own) = &node.spec else {
        return true;
    };
    let mut taints = own
        .taints
        .iter()
        .flatten()
        .filter(|it| it.effect != "PreferNoSchedule");
    own.unschedulable != Some(true)
        && taints
            .all(|it| corten_api::rules::taint::is_tolerated(spec.tolerations.iter().flatten(), it))
}

/// The reasons for which a pod cannot be scheduled that removing another pod of the same workload would resolve, such
/// as too few free resources or a host port that is taken.
pub(crate) const LACKS_ROOM: [Reason; 5] = [
    Reason::InsufficientResources,
    Reason::TooManyPods,
    Reason::HostPortTaken,
    Reason::PodAntiAffinity,
    Reason::ClaimInUse,
];

type Details<'a> = [(&'a str, Vec<SchedulerReason>)];

pub(crate) fn findings(case: &Case<'_>) -> Vec<Finding> {
    let snapshot = case.snapshot;
    let pod = case.pod;
    let spec = case.spec;
    let object = &case.object;
    let owner = &case.owner;
    let gates = Vec::from_iter(spec.scheduling_gates.iter().flatten().map(|it| &it.name));
    let is_new = snapshot.is_recent(pod.metadata.creation_timestamp.as_ref());
    if !gates.is_empty() {
        let cause = Cause::new(
            Reason::SchedulingGated,
            &owner.object,
            format!("it waits behind the scheduling gate {}", list(gates)),
        )
        .fix(
            "The controller that owns the gate should remove it. If there is none, do it by hand.",
            object.patch(&json!({"spec": {"schedulingGates": null}})),
        );
        return vec![cause.expected_if(is_new).into()];
    }
    let found = unusable_claims(case);
    if !found.is_empty() {
        return found;
    }
    if let Some(found) = gang::findings(case) {
        return found;
    }
    let nominated = (pod.status.as_ref()).and_then(|status| status.nominated_node_name.as_deref());
    let Some(condition) =
        pod::condition(pod, "PodScheduled").filter(|it| it.status == ConditionStatus::False)
    else {
        if let Some(found) = gang::preparing(case) {
            return found;
        }
        // The scheduler has not reported on this pod. A missing ResourceClaim is checked first, because the scheduler
        // writes no `PodScheduled` condition while it waits for one.
        let is_just_created = snapshot.is_within(pod.metadata.creation_timestamp.as_ref(), 10);
        return vec![
            device_claim(case)
                .or_else(|| nominated.map(|node| preparing(case, node).expected_if(is_new)))
                .unwrap_or_else(|| unseen(case, is_just_created))
                .expected_if(is_just_created)
                .into(),
        ];
    };
    let message = or_empty(&condition.message);
    if let Some(node) = nominated {
        // A pod that has found room keeps the condition of its last failed attempt until it is bound.
        let is_preempting = message.contains("preempting") || message.contains("nominated node");
        let has_claims = spec.resource_claims.is_some() || pod_claims(pod).next().is_some();
        if has_claims && !is_preempting {
            return vec![preparing(case, node).into()];
        }
        return vec![
            Cause::new(
                Reason::Preempting,
                &owner.object,
                format!("it waits for pods of lower priority to leave {node}"),
            )
            .expected()
            .into(),
        ];
    }
    gang::does_not_fit(case, message).unwrap_or_else(|| no_fit(case, message))
}

/// Builds the cause for a pod whose `node` the scheduler has chosen, and that it cannot bind yet.
fn preparing(case: &Case<'_>, node: &str) -> Cause {
    let summary = format!("it waits for its volumes or devices to be ready for {node}");
    Cause::new(Reason::WaitsForBinding, &case.owner.object, summary).describe(&case.object)
}

/// Turns the scheduler's message about a pod that fits no node into findings.
fn no_fit(case: &Case<'_>, message: &str) -> Vec<Finding> {
    let details = parse_details(message);
    let Some((node, reasons)) = details.first().filter(|(node, _)| is_name(node)) else {
        return vec![
            device_claim(case)
                .unwrap_or_else(|| unschedulable(case, message))
                .into(),
        ];
    };
    let summary = message
        .split(" preemption: ")
        .next()
        .and_then(|it| it.split(" Node by node:").next())
        .unwrap_or_default();
    let mut found = Vec::from_iter(
        reasons
            .iter()
            .flat_map(|reason| explain(case, node, reason, &details)),
    );
    for finding in found.iter_mut().filter(|it| it.symptoms.is_empty()) {
        finding
            .cause
            .evidence
            .push(format!("The scheduler: {summary}"));
    }
    found
}

/// Builds the cause for a pod that no scheduler has tried to schedule yet.
fn unseen(case: &Case<'_>, is_just_created: bool) -> Cause {
    let owner = &case.owner;
    let name = case
        .spec
        .scheduler_name
        .as_deref()
        .unwrap_or(DEFAULT_SCHEDULER);
    // Few users may read the scheduler's Lease, so it is not asked for in the usual case of a new pod.
    let profiles = if is_just_created && name == DEFAULT_SCHEDULER {
        None
    } else {
        profiles(case)
    };
    let is_built_in = match &profiles {
        Some(profiles) => profiles.iter().any(|profile| profile == name),
        None => name == DEFAULT_SCHEDULER,
    };
    if is_built_in {
        let summary = "the scheduler has not looked at it yet";
        return Cause::new(Reason::SchedulerSilent, &owner.object, summary).inspect(
            "See whether a scheduler renews its Lease.",
            format!(
                "{} get lease kube-scheduler -o yaml",
                kubectl("kube-system")
            ),
        );
    }
    let summary = format!("the scheduler {name} has not looked at it");
    let cause = Cause::new(Reason::UnknownScheduler, &owner.object, summary);
    let Some(profiles) = profiles else {
        return cause.fix(
            "Check that this scheduler or scheduler profile runs, or use the default one.",
            owner.patch(json!({"schedulerName": DEFAULT_SCHEDULER})),
        );
    };
    let default = profiles
        .iter()
        .find(|profile| *profile == DEFAULT_SCHEDULER);
    cause
        .evidence(format!(
            "The profiles of the built-in scheduler: {}.",
            list(&profiles)
        ))
        .fix(
            "Start that scheduler, add a profile of that name, or use one that exists.",
            owner.patch(json!({"schedulerName": default.or(profiles.first())})),
        )
}

/// The names of the built-in scheduler's profiles. `None` if its Lease cannot be read or does not have them.
fn profiles(case: &Case<'_>) -> Option<Vec<String>> {
    let lease = case
        .snapshot
        .get::<Lease>("kube-system", "kube-scheduler")?;
    let names = lease
        .metadata
        .annotations
        .as_ref()?
        .get(SCHEDULER_PROFILES)?;
    Some(names.split(',').map(str::to_owned).collect())
}

/// Builds the cause for a pod whose scheduler profile adds a node affinity that `node`, the closest to fitting, lacks.
fn outside_profile(case: &Case<'_>, node: &str) -> Cause {
    let name = case
        .spec
        .scheduler_name
        .as_deref()
        .unwrap_or(DEFAULT_SCHEDULER);
    let summary = format!("its scheduler profile {name} does not allow {node}");
    Cause::new(Reason::NoNodeMatches, &case.owner.object, summary).inspect(
        "Compare the nodes' labels with addedAffinity in the scheduler's configuration.",
        format!("{KUBECTL} get nodes --show-labels"),
    )
}

fn unschedulable(case: &Case<'_>, message: &str) -> Cause {
    Cause::new(Reason::Unschedulable, &case.owner.object, "no node fits")
        .evidence(message)
        .describe(&case.object)
}

/// Explains one `reason` why the pod does not fit on `node`, the node that comes closest to fitting.
fn explain(
    case: &Case<'_>,
    node: &str,
    reason: &SchedulerReason,
    details: &Details<'_>,
) -> Vec<Finding> {
    let owner = &case.owner;
    let spec = case.spec;
    let cause = |reason, summary: String| Cause::new(reason, &owner.object, summary);
    let cause = match reason {
        SchedulerReason::Insufficient {
            resource,
            wanted,
            free,
            total,
        } => {
            let short = Shortage {
                name: resource,
                wanted: *wanted,
                total: *total,
                used: total.saturating_sub(*free),
            };
            insufficient(case, node, short, details)
        }
        SchedulerReason::TooManyPods => fewer(
            owner,
            cause(
                Reason::TooManyPods,
                "the nodes have as many pods as they allow".into(),
            ),
            None,
        ),
        SchedulerReason::Ports => host_ports(case),
        SchedulerReason::Features => missing_features(case, node),
        SchedulerReason::NodeAffinity => no_node_matches(case.snapshot, owner, spec),
        SchedulerReason::AddedAffinity => outside_profile(case, node),
        SchedulerReason::Unschedulable => {
            return unavailable(case, node, TAINT_UNSCHEDULABLE, details);
        }
        SchedulerReason::Taint { key, .. }
            if key.starts_with("node.kubernetes.io/")
                || key.starts_with("node.cloudprovider.kubernetes.io/") =>
        {
            return unavailable(case, node, key, details);
        }
        SchedulerReason::Taint { key, value } => taint(case, node, key, value),
        SchedulerReason::Affinity => pod_affinity(case),
        SchedulerReason::AntiAffinity | SchedulerReason::ExistingAntiAffinity => {
            let drop = (*reason == SchedulerReason::AntiAffinity)
                .then(|| owner.patch(json!({"affinity": {"podAntiAffinity": null}})));
            fewer(
                owner,
                cause(
                    Reason::PodAntiAffinity,
                    "every node has a pod that it must not be with".into(),
                ),
                drop,
            )
        }
        SchedulerReason::Spread | SchedulerReason::SpreadLabel => {
            spread(case, *reason == SchedulerReason::SpreadLabel)
        }
        SchedulerReason::TooManyTerms => cause(
            Reason::Unschedulable,
            "it has too many affinity terms and spread constraints".into(),
        ),
        SchedulerReason::Volumes(conflict) => volumes(case, node, conflict),
        SchedulerReason::Devices(conflict) => device_claim(case)
            .unwrap_or_else(|| no_devices(case, format!("{node}: {}", conflict.text()))),
    };
    vec![cause.into()]
}

/// Builds the cause for a pod whose ResourceClaims exist, but whose devices no node can provide.
fn no_devices(case: &Case<'_>, evidence: String) -> Cause {
    let summary = "no node has the devices that it claims";
    Cause::new(Reason::DevicesUnavailable, &case.owner.object, summary)
        .evidence(evidence)
        .inspect(
            "Compare the claims with the devices that drivers offer.",
            format!("{KUBECTL} describe resourceslices"),
        )
}

fn missing_features(case: &Case<'_>, node: &str) -> Cause {
    let features = node_features::to_schedule(case.spec).join(", ");
    Cause::new(Reason::NodeLacksFeature, &case.owner.object, format!("{node}, where it could run, does not declare the feature {features}"))
        .inspect("Compare the nodes' versions. After an upgrade is finalized, they declare features within 5 minutes.", format!("{KUBECTL} get nodes"))
}

/// The findings for a pod that is kept off the node `name` by `taint`, because the node is cordoned, not ready or under
/// pressure.
fn unavailable(case: &Case<'_>, name: &str, taint: &str, details: &Details<'_>) -> Vec<Finding> {
    let object = ObjectRef::named::<Node>("", name);
    let is_pinned = details
        .iter()
        .any(|(_, reasons)| reasons.contains(&SchedulerReason::Volumes(Conflict::Affinity)));
    if taint == TAINT_UNSCHEDULABLE {
        let cause = Cause::new(
            Reason::NodeCordoned,
            &object,
            format!("{name}, where it could run, is cordoned"),
        )
        .lines(is_pinned.then(|| "Its volume is on that node.".to_owned()));
        return vec![
            cause
                .fix(
                    "Once the work on the node is done, let it take pods.",
                    format!("{KUBECTL} uncordon {}", quote(name)),
                )
                .into(),
        ];
    }
    let found = node::named(case.snapshot, name);
    if is_pinned {
        let cause = Cause::new(
            Reason::VolumeOnLostNode,
            &object,
            format!("its volume is on {name}, which has the taint {taint}"),
        )
        .lines(found.into_iter().flat_map(|it| it.cause.evidence));
        return vec![
            cause
                .inspect(
                    "The data is only there. Bring the node back.",
                    format!("ssh {} corten status", quote(name)),
                )
                .into(),
        ];
    }
    if found.is_empty() {
        vec![
            Cause::new(
                Reason::NodeUnavailable,
                &object,
                format!("{name}, where it could run, has the taint {taint}"),
            )
            .describe(&object)
            .into(),
        ]
    } else {
        found
    }
}
