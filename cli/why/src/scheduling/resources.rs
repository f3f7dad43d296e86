//! Explains why a pod cannot be scheduled when no node has room for its resource requests or host ports.

use corten_api::rules::storage::format_size;
use corten_api::rules::{MetaExt, host_port, pod, quantity};
use corten_scheduler::core::explain::Reason as SchedulerReason;
use corten_scheduler::core::resources::Shortage;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use serde_json::{Value, json};

use super::Details;
use crate::finding::{Cause, Command, KUBECTL, ObjectRef};
use crate::owner::{Case, Owner, containers};
use crate::reason::Reason;
use crate::snapshot::{Key, Snapshot};
use crate::text::{list, quote};

/// Builds the cause for a pod whose request of a resource fits on no node. `short` is what is lacking on `node`, the
/// node that comes closest.
pub(super) fn insufficient(
    case: &Case<'_>,
    node: &str,
    short: Shortage<'_>,
    details: &Details<'_>,
) -> Cause {
    let Shortage {
        name,
        wanted,
        total,
        used,
    } = short;
    if total == 0 {
        return not_offered(case, name);
    }
    let owner = &case.owner;
    let free = total.saturating_sub(used);
    let show = |value: i64| amount(name, value.max(0));
    let reasons = details.iter().flat_map(|(_, reasons)| reasons);
    let sum = reasons.fold(0_i64, |sum, reason| match reason {
        SchedulerReason::Insufficient { resource, free, .. } if resource == name => {
            sum.saturating_add(*free.max(&0))
        }
        _ => sum,
    });
    let summary = match name {
        "cpu" => format!("no node has {} CPUs free", show(wanted)),
        _ => format!("no node has {} of {name} free", show(wanted)),
    };
    let has = show(free);
    let of = show(total);
    let fragmented = format!(
        "Several nodes have {} free together, but a pod runs on one.",
        show(sum)
    );
    let cause = Cause::new(Reason::InsufficientResources, &owner.object, summary)
        .evidence(format!(
            "{node} comes closest: {has} of {of} are free. Requests count, not usage."
        ))
        .lines((sum >= wanted).then_some(fragmented));
    let is_divisible = ["cpu", "memory", "ephemeral-storage"].contains(&name);
    let lacking = wanted.saturating_sub(free);
    let largest = largest(case, name).filter(|(_, request)| is_divisible && *request > lacking);
    let Some((container, request)) = largest else {
        return fewer(owner, cause, None);
    };
    let advice = format!(
        "Add a node, or request less. There is room for {} in the container {}.",
        show(request.saturating_sub(lacking)),
        container.name
    );
    cause.fix(
        advice,
        owner.set_resource(case.spec, container, "requests", name),
    )
}

/// The container with the largest request of a resource, and that request.
fn largest<'a>(case: &Case<'a>, resource: &str) -> Option<(&'a Container, i64)> {
    let requests = containers(case.spec).filter_map(|container| {
        let requests = container.resources.as_ref()?.requests.as_ref();
        Some((container, quantity::of(requests, resource)?))
    });
    requests.max_by_key(|(_, request)| *request)
}

fn not_offered(case: &Case<'_>, resource: &str) -> Cause {
    let summary = format!("no node that it may run on offers {resource}");
    let cause = Cause::new(Reason::ResourceNotOffered, &case.owner.object, summary);
    let patch = json!({"resources": {"requests": {resource: null}, "limits": {resource: null}}});
    match largest(case, resource) {
        Some((container, _)) => cause.fix(
            "Add such a node and what reports the resource, or do without it.",
            case.owner.patch_container(case.spec, container, patch),
        ),
        None => cause.describe(&case.object),
    }
}

pub(super) fn host_ports(
    Case {
        snapshot,
        pod,
        spec,
        owner,
        ..
    }: &Case<'_>,
) -> Cause {
    let ports = list(host_port::of_pod(pod).iter().map(|it| it.port));
    let drop = (spec.host_network != Some(true)).then(|| owner.patch(without_host_ports(spec)));
    let summary = format!("the host port {ports} is taken on every node");
    let cause = Cause::new(Reason::HostPortTaken, &owner.object, summary).lines(
        snapshot.cached(Key::PortHolder(owner.object.clone()), || {
            holder(snapshot, pod)
        }),
    );
    // A DaemonSet's port is its purpose.
    if owner.object.is::<DaemonSet>() {
        let advice = "Choose another port, or remove the pods that have this one.";
        let columns = quote(
            "custom-columns=NAMESPACE:.metadata.namespace,NAME:.metadata.name,NODE:.spec.nodeName,HOST-PORTS:..hostPort",
        );
        return cause.inspect(advice, format!("{KUBECTL} get pods -A -o {columns}"));
    }
    fewer(owner, cause, drop)
}

/// A patch of `spec` that removes the host ports of all its containers.
fn without_host_ports(spec: &PodSpec) -> Value {
    let init_containers = spec.init_containers.as_deref().unwrap_or_default();
    let mut patch = json!({});
    for (field, containers) in [
        ("initContainers", init_containers),
        ("containers", &spec.containers),
    ] {
        let entries = Vec::from_iter(containers.iter().filter_map(|container| {
            let ports = container.ports.iter().flatten();
            let ports = ports
                .filter(|port| port.host_port.is_some())
                .map(|port| json!({"containerPort": port.container_port, "hostPort": null}));
            let ports = Vec::from_iter(ports);
            (!ports.is_empty()).then(|| json!({"name": container.name, "ports": ports}))
        }));
        if !entries.is_empty() {
            patch[field] = json!(entries);
        }
    }
    patch
}

/// A sentence about a running pod that has one of the host ports of `pod`.
fn holder(snapshot: &Snapshot, pod: &Pod) -> Option<String> {
    let wanted = host_port::of_pod(pod);
    let all = snapshot.quietly(|| {
        snapshot
            .list::<Pod>("")
            .or_else(|| snapshot.list(pod.metadata.namespace()))
    })?;
    let other = all.iter().find(|other| {
        let is_placed = other.spec.as_ref().is_some_and(|it| it.node_name.is_some());
        let has_one = || {
            host_port::of_pod(other)
                .iter()
                .any(|theirs| wanted.iter().any(|it| it.port == theirs.port))
        };
        is_placed && pod::is_active(other) && has_one()
    })?;
    let object = ObjectRef::of(&**other);
    Some(format!(
        "{object} in namespace {} has that port.",
        object.namespace
    ))
}

/// Adds a next step to `cause`: scaling down to the replicas that fit if that is possible, or else the command `drop`,
/// which removes the constraint.
pub(super) fn fewer(owner: &Owner, cause: Cause, drop: Option<Command>) -> Cause {
    match (owner.scale_to_available(), drop) {
        (Some(command), _) => cause.fix("Add nodes, or keep to the replicas that fit.", command),
        (None, Some(command)) => cause.fix("Add a node, or do without this constraint.", command),
        (None, None) => cause.inspect(
            "Add a node, or remove other pods.",
            format!("{KUBECTL} get pods -A -o wide"),
        ),
    }
}

/// Formats an amount of `resource` for a message: millicores as a decimal number of CPUs, and bytes rounded down to
/// mebibytes or gibibytes.
pub(super) fn amount(resource: &str, value: i64) -> String {
    match resource {
        "cpu" => (value as f64 / 1_000.0).to_string(),
        "memory" | "ephemeral-storage" if value > 10 << 30 => format_size(value >> 30 << 30),
        "memory" | "ephemeral-storage" if value >= 1 << 20 => format_size(value >> 20 << 20),
        _ => value.to_string(),
    }
}
