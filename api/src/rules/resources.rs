//! The effective requests and limits of a pod.
//!
//! For each resource, a pod needs the larger of two sums: its app containers and sidecars, or an init container and the
//! sidecars that start before it. A pod-level value (`spec.resources`) replaces that result. Overhead is added last.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSpec, ResourceRequirements};

use super::pod::{RESIZE_PENDING, condition, containers, is_sidecar};
use super::quantity::{self, ResourceList, entries};
use crate::quantity::Quantity;

/// Parsed quantities by resource name. The names are borrowed from the pod.
pub type Totals<'a> = BTreeMap<&'a str, Quantity>;

/// Whether to read the requests or the limits from a pod's or container's `resources`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// Read `resources.requests`.
    Requests,
    /// Read `resources.limits`. A container without a limit adds nothing to the total. For the limit that actually
    /// applies to the pod, see [`enforced_limit`].
    Limits,
}

impl Field {
    pub(super) fn of(self, resources: &Option<ResourceRequirements>) -> Option<&ResourceList> {
        match self {
            Self::Requests => resources.as_ref()?.requests.as_ref(),
            Self::Limits => resources.as_ref()?.limits.as_ref(),
        }
    }
}

/// A pod's effective requests or limits according to its spec, including pod-level resources and overhead.
pub fn desired(spec: &PodSpec, field: Field) -> Totals<'_> {
    with_pod_level_and_overhead(of_containers(spec, field), spec, field)
}

/// The pod's effective request for the resource `name`, as in [`desired`], in base units (millicores, bytes). 0 if the
/// pod does not request that resource.
pub fn pod_request(pod: &Pod, name: &str) -> i64 {
    let Some(spec) = &pod.spec else { return 0 };
    let request = desired(spec, Field::Requests).remove(name);
    request.map_or(0, |request| quantity::base_units(name, request))
}

/// The requests or limits with which a pod counts against a node or a quota. They differ from [`desired`] during an
/// in-place resize, when the pod counts with the largest of its desired, allocated and actual totals.
pub fn in_use(pod: &Pod, field: Field) -> Totals<'_> {
    in_use_with_defaults(pod, field, &[])
}

/// The requests or limits with which a pod counts against a node, like [`in_use`]. A container that lacks one of the
/// resources in `defaults` counts with the quantity given there.
pub fn in_use_with_defaults<'a>(
    pod: &'a Pod,
    field: Field,
    defaults: &[(&'a str, Quantity)],
) -> Totals<'a> {
    // If a pod's pending resize is marked infeasible, the node will never carry it out. The desired resources in the
    // pod's spec then do not count as in use.
    let pending = condition(pod, RESIZE_PENDING);
    let infeasible = pending.is_some_and(|c| c.reason.as_deref() == Some("Infeasible"));
    largest_of_stages(pod, field, defaults, infeasible)
}

/// The requests that a pod's node has granted to it: the larger of its allocated and actual totals, without what a
/// pending resize asks for.
pub fn granted_requests(pod: &Pod) -> Totals<'_> {
    largest_of_stages(pod, Field::Requests, &[], true)
}

/// The largest of a pod's totals at each [`Stage`]. The desired totals are left out if its resize is `infeasible`.
fn largest_of_stages<'a>(
    pod: &'a Pod,
    field: Field,
    defaults: &[(&'a str, Quantity)],
    infeasible: bool,
) -> Totals<'a> {
    let Some(spec) = &pod.spec else {
        return Totals::new();
    };
    let statuses = container_statuses(pod);
    let list_at = |stage: Stage, container| stage.of(&statuses, container, field, infeasible);
    let total = |stage: Stage| {
        aggregate(spec, |container| {
            let list = list_at(stage, container);
            let lacks =
                move |(name, _): &(&str, Quantity)| list.is_none_or(|it| !it.contains_key(*name));
            entries(list).chain(defaults.iter().copied().filter(lacks))
        })
    };
    let mut totals = total(Stage::Actual);
    for stage in [Stage::Allocated, Stage::Desired] {
        let differs = |container| list_at(stage, container) != list_at(Stage::Actual, container);
        if !(infeasible && stage == Stage::Desired) && containers(spec).any(differs) {
            raise(&mut totals, total(stage));
        }
    }
    let mut totals = with_pod_level_and_overhead(totals, spec, field);
    let Some(status) = &pod.status else {
        return totals;
    };
    // The pod-level resources in the status already include the overhead, so it is not added again.
    let allocated = status
        .allocated_resources
        .as_ref()
        .filter(|_| field == Field::Requests);
    for (name, _) in entries(field.of(&spec.resources)) {
        let actual = quantity::get(field.of(&status.resources), name);
        let reported = actual
            .max(quantity::get(allocated, name))
            .map(|it| (name, it));
        if infeasible {
            totals.extend(reported)
        } else {
            raise(&mut totals, reported)
        }
    }
    totals
}

/// The stages that a container's resources go through in an in-place resize: desired in the spec, allocated by the
/// node, and actually applied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Desired,
    Allocated,
    Actual,
}

impl Stage {
    /// A container's requests or limits at this stage of an in-place resize. If its status does not report requests for
    /// a stage, those of the previous stage apply. For example, a container that waits for a restart reports only what
    /// is allocated. A container without a status has its desired resources at every stage.
    fn of<'a>(
        self,
        statuses: &BTreeMap<&str, &'a ContainerStatus>,
        container: &'a Container,
        field: Field,
        is_infeasible: bool,
    ) -> Option<&'a ResourceList> {
        let desired = field.of(&container.resources);
        let Some(status) = statuses.get(container.name.as_str()).copied() else {
            return desired;
        };
        let reported = |list: Option<&'a ResourceList>| list.filter(|list| !list.is_empty());
        let actual = field.of(&status.resources);
        let allocated =
            reported(status.allocated_resources.as_ref()).or(desired.filter(|_| !is_infeasible));
        match (self, field) {
            (Self::Desired, _) => desired,
            (Self::Allocated, Field::Requests) => allocated,
            (Self::Actual, Field::Requests) => reported(actual).or(allocated),
            (_, Field::Limits) if status.resources.is_none() => desired,
            (_, Field::Limits) => actual,
        }
    }
}

/// The requests or limits of the containers alone, without pod-level resources and overhead.
pub fn of_containers(spec: &PodSpec, field: Field) -> Totals<'_> {
    aggregate(spec, |container| entries(field.of(&container.resources)))
}

/// Whether the pod as a whole has a limit for the resource `name`, either at the pod level or in every container.
pub fn is_limited(spec: &PodSpec, name: &str) -> bool {
    let has_limit = |resources| quantity::positive(Field::Limits.of(resources), name).is_some();
    has_limit(&spec.resources) || containers(spec).all(|it| has_limit(&it.resources))
}

/// The limit of the resource `name` for the pod's cgroup, including overhead, in base units (millicores, bytes). `None`
/// if there is no pod-level limit and any container is unlimited.
pub fn enforced_limit(pod: &Pod, name: &str) -> Option<i64> {
    let spec = pod.spec.as_ref().filter(|spec| is_limited(spec, name))?;
    let limit = match quantity::positive(Field::Limits.of(&spec.resources), name) {
        Some(pod_level) => pod_level,
        None => of_containers(spec, Field::Limits).remove(name)?,
    };
    let overhead = quantity::get(spec.overhead.as_ref(), name).unwrap_or(Quantity::ZERO);
    Some(quantity::base_units(name, limit + overhead))
}

/// Whether a pod's pod-level `spec.resources` has any request or limit. An empty `spec.resources` is treated as absent.
pub fn has_pod_level(spec: &PodSpec) -> bool {
    let is_set = |field: Field| {
        field
            .of(&spec.resources)
            .is_some_and(|list| !list.is_empty())
    };
    is_set(Field::Requests) || is_set(Field::Limits)
}

/// Whether the resource `name` can have a limit but no request.
pub(crate) fn is_limit_only(name: &str) -> bool {
    matches!(name, "pids" | "swap")
}

/// The limits of `container` that exceed the pod-level limits of `spec`. Each item has the resource's name, the
/// container's limit and the pod's limit.
pub(crate) fn limits_above_pod<'a>(
    spec: &'a PodSpec,
    container: &'a Container,
) -> impl Iterator<Item = (&'a str, Quantity, Quantity)> {
    entries(Field::Limits.of(&container.resources)).filter_map(move |(name, limit)| {
        let of_pod = quantity::get(Field::Limits.of(&spec.resources), name)?;
        (limit > of_pod).then_some((name, limit, of_pod))
    })
}

/// Whether a resize from the spec `old` to the spec `new` changes a request of the pod or of one of its containers.
pub fn requests_differ(new: &PodSpec, old: &PodSpec) -> bool {
    let differ = |new: &Option<ResourceRequirements>, old: &Option<ResourceRequirements>| {
        entries(Field::Requests.of(new)).ne(entries(Field::Requests.of(old)))
    };
    let mut pairs = containers(new).zip(containers(old));
    differ(&new.resources, &old.resources)
        || pairs.any(|(new, old)| differ(&new.resources, &old.resources))
}

/// Totals the resources of a pod's containers. For each resource, the result is the larger of the sum over app
/// containers and sidecars, and the peak while an init container runs. `of` returns the resources of one container.
fn aggregate<'a, I>(spec: &'a PodSpec, of: impl Fn(&'a Container) -> I) -> Totals<'a>
where
    I: IntoIterator<Item = (&'a str, Quantity)>,
{
    let mut running = Totals::new();
    let mut sidecars = Totals::new();
    let mut init_peak = Totals::new();
    for container in &spec.containers {
        add(&mut running, of(container));
    }
    for container in spec.init_containers.iter().flatten() {
        if is_sidecar(container) {
            add(&mut sidecars, of(container));
            continue;
        }
        for (name, own) in of(container) {
            let started = sidecars.get(name).copied().unwrap_or(Quantity::ZERO);
            raise(&mut init_peak, [(name, started + own)]);
        }
    }
    add(&mut running, sidecars);
    raise(&mut running, init_peak);
    running
}

fn with_pod_level_and_overhead<'a>(
    mut totals: Totals<'a>,
    spec: &'a PodSpec,
    field: Field,
) -> Totals<'a> {
    totals.extend(entries(field.of(&spec.resources)));
    for (name, overhead) in entries(spec.overhead.as_ref()) {
        // Add the pod's overhead to every request, but to a limit only if the resource already has a limit. Otherwise
        // the overhead alone would become the limit of an unlimited resource.
        if field == Field::Requests || totals.contains_key(name) {
            add(&mut totals, [(name, overhead)]);
        }
    }
    totals
}

/// The status of an app or init container, if it reports the actual resources.
pub fn status_with_resources<'a>(pod: &'a Pod, name: &str) -> Option<&'a ContainerStatus> {
    let status = pod.status.as_ref()?;
    let lists = status
        .container_statuses
        .iter()
        .chain(&status.init_container_statuses);
    lists
        .flatten()
        .find(|status| status.name == name && status.resources.is_some())
}

/// The statuses of all app and init containers, by name.
fn container_statuses(pod: &Pod) -> BTreeMap<&str, &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    let mut by_name = BTreeMap::new();
    for status in lists.flatten().flatten() {
        by_name.entry(status.name.as_str()).or_insert(status);
    }
    by_name
}

fn add<'a>(totals: &mut Totals<'a>, more: impl IntoIterator<Item = (&'a str, Quantity)>) {
    for (name, quantity) in more {
        let total = totals.entry(name).or_insert(Quantity::ZERO);
        *total = total.plus(quantity);
    }
}

fn raise<'a>(totals: &mut Totals<'a>, floors: impl IntoIterator<Item = (&'a str, Quantity)>) {
    for (name, floor) in floors {
        let total = totals.entry(name).or_insert(floor);
        *total = (*total).max(floor);
    }
}

#[cfg(test)]
mod tests;
