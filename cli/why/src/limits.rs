//! Finds running containers that are held back: by their CPU limit, by their memory limit, or by a starved node.

use corten_api::observation;
use corten_api::rules::quantity;
use corten_api::rules::storage::format_size;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Container, Node};
use serde_json::json;

use crate::finding::{Cause, Command, KUBECTL, ObjectRef};
use crate::owner::Case;
use crate::reason::Reason;
use crate::snapshot::STARTING_SECONDS;
use crate::text::or_empty;

/// The number of CFS periods in a second, with the default period of 100 ms.
const PERIODS_PER_SECOND: u64 = 10;
/// The number of periods in which a container must have wanted to run before its throttling is judged.
const PERIODS_MIN: u64 = 50;
/// The percentage of throttled periods from which a container is reported. Bursts are throttled in any container that has
/// a limit.
const THROTTLED_PERCENT: u64 = 50;
/// The percentage of throttled periods that explains a probe's timeout.
const THROTTLED_PERCENT_FOR_PROBES: u64 = 25;
/// The percentage of all time for which a container must be throttled to count as a problem in a check of its namespace.
const STARVED_PERCENT: u64 = 80;
/// The percentages of a node's pressure on CPU, memory and block devices that explain a probe's timeout.
const NODE_PRESSURE_PERCENT: [f32; 3] = [80.0, 20.0, 50.0];

/// Which limit a container that ran out of memory has met, and how to give it more.
pub(crate) struct MemoryShortage {
    pub(crate) reason: Reason,
    /// The limit as a phrase, such as `64Mi for its pod`. `None` if the node has run out of memory.
    pub(crate) limit: Option<String>,
    pub(crate) command: Command,
}

impl MemoryShortage {
    /// `own_limit` is the container's own limit in bytes, if it has one and has reached it.
    pub(crate) fn of(case: &Case<'_>, container: &Container, own_limit: Option<i64>) -> Self {
        let owner = &case.owner;
        let of_pod = case
            .spec
            .resources
            .as_ref()
            .and_then(|it| it.limits.as_ref());
        match (own_limit, quantity::of(of_pod, "memory")) {
            (Some(limit), _) => Self {
                reason: Reason::OutOfMemory,
                limit: Some(format_size(limit)),
                command: owner.set_resource(case.spec, container, "limits", "memory"),
            },
            (None, Some(limit)) => Self {
                reason: Reason::OutOfMemory,
                limit: Some(format!("{} for its pod", format_size(limit))),
                command: owner.patch(json!({"resources": {"limits": {"memory": "<AMOUNT>"}}})),
            },
            (None, None) => Self {
                reason: Reason::NodeOutOfMemory,
                limit: None,
                command: owner.set_resource(case.spec, container, "requests", "memory"),
            },
        }
    }
}

/// The causes for one running container. Unless the user has asked about its pod, only those that cannot be normal count
/// as problems.
pub(crate) fn causes(
    case: &Case<'_>,
    container: &Container,
    seen: &observation::Container,
    is_asked: bool,
) -> Vec<Cause> {
    let owner = &case.owner.object;
    let is_starved =
        seen.throttled_periods * 100 >= seen.seconds * PERIODS_PER_SECOND * STARVED_PERCENT;
    // A batch job is meant to use all that it gets, and many programs do while they start.
    let is_normal = owner.is::<Job>()
        || owner.is::<CronJob>()
        || seen.seconds < STARTING_SECONDS.unsigned_abs()
        || !is_starved;
    let throttled = throttled(case, container, seen, THROTTLED_PERCENT);
    let throttled = throttled.map(|it| it.expected_if(is_normal && !is_asked));
    killed(case, container, seen)
        .into_iter()
        .chain(throttled)
        .collect()
}

/// Returns a cause if a limit or a starved node explains why `container` answers slowly.
pub(crate) fn slowness(case: &Case<'_>, container: &Container) -> Option<Cause> {
    let observed = case.snapshot.observed_in_detail(case.pod)?;
    let seen = observed
        .containers
        .iter()
        .find(|it| it.name == container.name);
    let by_limit = seen.and_then(|it| throttled(case, container, it, THROTTLED_PERCENT_FOR_PROBES));
    by_limit.or_else(|| {
        starved_node(
            case,
            observed.node_pressure?,
            seen.and_then(|it| it.pressure),
        )
    })
}

fn throttled(
    case: &Case<'_>,
    container: &Container,
    seen: &observation::Container,
    percent_min: u64,
) -> Option<Cause> {
    let limits = container.resources.as_ref()?.limits.as_ref()?;
    let limit = &limits.get("cpu")?.0;
    let percent = (seen.throttled_periods * 100).checked_div(seen.periods)?;
    if seen.periods < PERIODS_MIN || percent < percent_min {
        return None;
    }
    let summary = format!(
        "{} is slowed down by its CPU limit of {limit}",
        container.name
    );
    let evidence = format!(
        "In the last {} s it used up its limit in {percent} % of the periods in which it ran.",
        seen.seconds
    );
    let cause = Cause::new(Reason::CPUThrottled, &case.owner.object, summary).evidence(evidence);
    let command = case
        .owner
        .set_resource(case.spec, container, "limits", "cpu");
    Some(cause.fix(
        "Raise the limit, unless the program should not be that busy.",
        command,
    ))
}

/// Returns a cause if the kernel has killed processes of a container that is still running.
fn killed(case: &Case<'_>, container: &Container, seen: &observation::Container) -> Option<Cause> {
    let kills = Some(seen.oom_kills).filter(|it| *it > 0)?;
    let name = &container.name;
    let limits = container
        .resources
        .as_ref()
        .and_then(|it| it.limits.as_ref());
    let shortage = MemoryShortage::of(case, container, quantity::of(limits, "memory"));
    let summary = match &shortage.limit {
        Some(limit) => format!("processes of {name} run out of memory, with a limit of {limit}"),
        None => format!("processes of {name} are killed when its pod or node runs out of memory"),
    };
    let evidence = format!(
        "The kernel has killed {kills} of them in the last {} s. The main process lives on, so no status shows that.",
        seen.seconds
    );
    let cause = Cause::new(shortage.reason, &case.owner.object, summary).evidence(evidence);
    Some(cause.fix("Give it more memory, or let it use less.", shortage.command))
}

/// Returns a cause if the node's tasks wait for a resource most of the time. If the container's own pressure is known,
/// the container must be among them.
fn starved_node(
    case: &Case<'_>,
    node: observation::Pressure,
    own: Option<observation::Pressure>,
) -> Option<Cause> {
    let figures = |it: observation::Pressure| [it.cpu, it.memory, it.io];
    let (position, resource) =
        ["a CPU", "memory", "a disk"]
            .into_iter()
            .enumerate()
            .find(|(at, _)| {
                let least = NODE_PRESSURE_PERCENT[*at];
                figures(node)[*at] >= least
                    && own.is_none_or(|own| figures(own)[*at] >= least / 2.0)
            })?;
    let name = or_empty(&case.spec.node_name);
    let summary = format!("the node {name} is overloaded, and its programs wait for {resource}");
    let percent = figures(node)[position];
    let cause = Cause::new(
        Reason::NodeOverloaded,
        &ObjectRef::named::<Node>("", name),
        summary,
    )
    .evidence(format!(
        "Some task has waited in {percent:.0} % of the last minute."
    ));
    let column = if resource == "memory" {
        "memory"
    } else {
        "cpu"
    };
    Some(cause.inspect(
        "Give this pod requests that cover its needs, or move the busiest pods away.",
        format!("{KUBECTL} top pods -A --sort-by={column}"),
    ))
}
