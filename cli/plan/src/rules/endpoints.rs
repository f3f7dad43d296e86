//! Follows the number of each Service's ready endpoints through the change.
//!
//! Invariant: an endpoint on a lost node does not count from the moment of the loss on, although the control plane
//! takes most of a minute to notice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::json::{Get, Value};
use corten_api::meta;
use corten_api::rules::keys::LABEL_SERVICE_NAME;
use corten_why::{ObjectRef, count, list};
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::outcome::{Outcome, clock_time};
use super::{clients, diagnosis};
use crate::report::{Effect, Endpoints, Finding, Severity};
use crate::state::Object;

/// The history of one Service's ready endpoints.
#[derive(Default)]
struct History<'a> {
    slices: BTreeMap<&'a str, &'a Arc<Object>>,
    /// The workloads whose pods were ready endpoints before the change.
    workloads: BTreeSet<ObjectRef>,
    before: usize,
    /// The number of ready endpoints from each time on.
    steps: Vec<(Duration, usize)>,
}

impl<'a> History<'a> {
    fn ready(&self) -> impl Iterator<Item = &'a Value> {
        let endpoints = self
            .slices
            .values()
            .flat_map(|slice| slice.value().list("endpoints"));
        endpoints.filter(|it| it["conditions"]["ready"] != false)
    }

    /// The number of ready endpoints that are not on one of the `lost` nodes. A pod with two addresses counts once.
    fn number(&self, lost: &BTreeSet<String>) -> usize {
        let alive = self
            .ready()
            .filter(|it| !lost.contains(it.text("nodeName")));
        BTreeSet::from_iter(alive.map(|it| {
            it["targetRef"]
                .opt_text("uid")
                .or(it["addresses"][0].as_str())
        }))
        .len()
    }

    /// Notes the number at the time `at`. Of several changes at one time, only the last counts.
    fn note(&mut self, at: Duration, lost: &BTreeSet<String>) {
        self.steps.pop_if(|(last, _)| *last == at);
        self.steps.push((at, self.number(lost)));
    }

    /// The start and the end of each time without an endpoint. The last one may have no end.
    fn gaps(&self) -> Vec<(Duration, Option<Duration>)> {
        let mut gaps: Vec<(Duration, Option<Duration>)> = Vec::new();
        for (at, number) in &self.steps {
            match gaps.last_mut() {
                Some((_, end @ None)) if *number > 0 => *end = Some(*at),
                None | Some((_, Some(_))) if *number == 0 => gaps.push((*at, None)),
                _ => {}
            }
        }
        gaps
    }
}

fn service_of(slice: &Object) -> Option<ObjectRef> {
    let name = meta::label(slice.value(), LABEL_SERVICE_NAME)?;
    Some(ObjectRef::named::<Service>(&slice.id.namespace, name))
}

/// The histories of the Services that had a ready endpoint, and whose EndpointSlices have changed.
fn histories<'a>(outcome: &'a Outcome<'_>) -> BTreeMap<ObjectRef, History<'a>> {
    let lost = &outcome.made.lost_nodes;
    let events = || {
        outcome
            .events
            .iter()
            .filter(|it| it.object.id.is::<EndpointSlice>())
    };
    let changed = BTreeSet::from_iter(events().filter_map(|it| service_of(&it.object)));
    let namespaces = BTreeSet::from_iter(changed.iter().map(|it| it.namespace.as_str()));
    let slices = outcome.before.all::<EndpointSlice>();
    let mut all = BTreeMap::<ObjectRef, History<'a>>::new();
    for slice in
        slices.filter(|it| !lost.is_empty() || namespaces.contains(it.id.namespace.as_str()))
    {
        if let Some(service) =
            service_of(slice).filter(|it| !lost.is_empty() || changed.contains(it))
        {
            all.entry(service)
                .or_default()
                .slices
                .insert(&slice.id.name, slice);
        }
    }
    for (service, history) in &mut all {
        history.before = history.number(&BTreeSet::new());
        let pods = history.ready().filter_map(|it| {
            outcome
                .before
                .named::<Pod>(&service.namespace, it["targetRef"].text("name"))
        });
        history.workloads = pods
            .map(|it| outcome.known.workload_of(it).clone())
            .collect();
        history.note(Duration::ZERO, lost);
    }
    for event in events() {
        if let Some(history) = service_of(&event.object).and_then(|it| all.get_mut(&it)) {
            match &event.new {
                Some(slice) => history.slices.insert(&slice.id.name, slice),
                None => history.slices.remove(event.object.id.name.as_str()),
            };
            history.note(event.at, lost);
        }
    }
    all.retain(|_, history| {
        history.before > 0
            && history
                .steps
                .iter()
                .any(|(_, number)| *number != history.before)
    });
    all
}

/// Adds a finding for each Service that reaches no endpoint, and tells in the findings of workloads how many endpoints
/// their Services keep. Returns the numbers of all Services whose endpoints change.
pub(super) fn add_findings(outcome: &Outcome<'_>, findings: &mut Vec<Finding>) -> Vec<Endpoints> {
    let mut services = Vec::new();
    for (service, history) in histories(outcome) {
        let gaps = history.gaps();
        let lowest = history
            .steps
            .iter()
            .map(|(_, number)| *number)
            .fold(history.before, usize::min);
        // The rules for deletions report a Service that is gone.
        let is_left = outcome.after.get(&service).is_some();
        if lowest == 0 && is_left {
            let finding = without_endpoints(outcome, &service, &history, findings);
            findings.push(finding);
        } else if is_left {
            let disrupts =
                |it: &&mut Finding| (Effect::Preempted..=Effect::Stopped).contains(&it.effect);
            for finding in findings
                .iter_mut()
                .filter(disrupts)
                .filter(|it| history.workloads.contains(&it.object))
            {
                finding.summary +=
                    &format!("; {service} keeps at least {}", count(lowest, "endpoint"));
            }
        }
        services.push(Endpoints {
            service,
            before: history.before,
            lowest,
            after: history
                .steps
                .last()
                .map_or(history.before, |(_, number)| *number),
            seconds_without: gaps
                .iter()
                .filter_map(|(start, end)| Some((*end)? - *start))
                .sum::<Duration>()
                .as_secs(),
        });
    }
    services
}

/// The finding for a Service that reaches no endpoint. The finding of its workload that explains this becomes its cause.
fn without_endpoints(
    outcome: &Outcome<'_>,
    service: &ObjectRef,
    history: &History<'_>,
    findings: &mut [Finding],
) -> Finding {
    let gaps = history.gaps();
    let is_for_good = gaps.last().is_some_and(|(_, end)| end.is_none());
    let times = gaps.iter().map(|(start, end)| match end {
        Some(end) => format!("from {} to {}", clock_time(*start), clock_time(*end)),
        None => format!("from {} on", clock_time(*start)),
    });
    let summary = format!(
        "{} has no ready endpoint {}",
        outcome.name(service),
        list(times)
    );
    let mut finding = Finding::new(Effect::NoEndpoints, service, summary);
    let is_cause = |it: &&mut Finding| {
        history.workloads.contains(&it.object)
            && it.effect <= Effect::Stopped
            && it.effect != Effect::NoEndpoints
    };
    match findings
        .iter_mut()
        .filter(is_cause)
        // A gap that ends comes from pods that go, and not from pods that are lacking at the end.
        .min_by_key(|it| (!is_for_good && it.effect < Effect::Preempted, it.effect))
    {
        Some(cause) => {
            finding.chain = [as_cause(cause)]
                .into_iter()
                .chain(cause.chain.clone())
                .collect();
            finding.details.clone_from(&cause.details);
            finding.is_certain = cause.is_certain || !is_for_good;
            cause.is_told_elsewhere = true;
            let before = outcome
                .before
                .get(&cause.object)
                .map(|it| &it.value()["spec"]);
            if cause.effect == Effect::Replaced && before.is_some_and(has_recreate_strategy) {
                finding.details.push(
                    "Its strategy Recreate stops all old pods before it starts a new one."
                        .to_owned(),
                );
            }
            if cause.severity == Severity::Disruption && !is_for_good && history.before == 1 {
                finding.details.push("It has only one pod.".to_owned());
            }
        }
        None => {
            let explanation = diagnosis::explain(outcome, service);
            finding = finding
                .because(explanation.chain)
                .with_details(explanation.evidence);
        }
    }
    let operated = history.workloads.iter().find(|it| outcome.is_operated(it));
    let mut in_front = clients::entrances(&outcome.after, service);
    in_front.extend(clients::extensions(outcome, service));
    let names = list(in_front.iter().map(|it| outcome.name(it)));
    finding
        .with_details(operated.map(|it| {
            format!(
                "The controller of {} may bring the pods back.",
                outcome.name(it)
            )
        }))
        .uncertain_if(operated.is_some())
        .with_details((!in_front.is_empty()).then(|| format!("In front of it: {names}.")))
        .with_details(clients::harm_of_unavailable(&in_front).filter(|_| is_for_good))
}

/// The summary of a workload's finding, with the verb that its label would otherwise give.
fn as_cause(finding: &Finding) -> String {
    let verb = match finding.effect {
        Effect::Preempted => ", preempted",
        Effect::Replaced => ", replaced",
        Effect::Moved => ", moved",
        Effect::Stopped => ", stopped",
        _ => "",
    };
    format!("{}{verb}", finding.summary)
}

/// Whether the Deployment or StatefulSet with this spec stops all its old pods before it starts a new one.
fn has_recreate_strategy(spec: &Value) -> bool {
    spec["strategy"]["type"] == "Recreate" || spec["updateStrategy"]["type"] == "Recreate"
}
