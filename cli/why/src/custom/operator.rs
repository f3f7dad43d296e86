//! Finds the operator of a custom kind. No object names it, so it is taken to be whatever runs with the right to watch
//! that kind.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::pod::is_ready;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::api::rbac::v1::PolicyRule;

use crate::finding::{Cause, Finding, KUBECTL, ObjectRef, Severity};
use crate::owner::{Owner, Workload, containers};
use crate::reason::Reason;
use crate::request::Resource;
use crate::snapshot::Snapshot;
use crate::text::{or_empty, quote};
use crate::{rbac, workload};

/// The variables by which operators from the Operator SDK, and many others, are limited to some namespaces.
const WATCHED_NAMESPACES: [&str; 2] = ["WATCH_NAMESPACE", "WATCH_NAMESPACES"];

/// The programs in the cluster that may watch one kind.
pub(super) struct Operator {
    resource: Resource,
    /// The ready pods whose roles name the kind's API group.
    ready: Vec<Arc<Pod>>,
    /// The problems of the workloads whose roles name the kind's API group.
    problems: Vec<Finding>,
    /// Whether a ready pod may watch every kind, and so could be the operator too.
    has_wildcard: bool,
}

impl Operator {
    /// Finds the operator of `resource`. `None` if roles or pods cannot be read.
    pub(super) fn of(snapshot: &Snapshot, resource: &Resource) -> Option<Self> {
        let bindings = rbac::bindings(snapshot, "")?;
        let accounts = |group: &str| {
            let watches = |rule: &PolicyRule| {
                rule.api_groups.iter().flatten().any(|it| it == group)
                    && rbac::allows(rule, "watch", &resource.group, &resource.plural)
            };
            let granting = bindings
                .iter()
                .filter(|it| it.rules.iter().flatten().any(watches));
            BTreeSet::from_iter(granting.flat_map(rbac::Binding::accounts))
        };
        let ready_pods = |accounts: &BTreeSet<(&str, &str)>| {
            let of_account = accounts.iter().map(|(namespace, name)| {
                snapshot.by_field::<Pod>(namespace, ("spec.serviceAccountName", name), |pod| {
                    pod.spec.as_ref()?.service_account_name.as_ref()
                })
            });
            // All lists are asked for before a missing one ends the search, so that they are fetched together.
            let lists: Option<Vec<_>> = Vec::from_iter(of_account).into_iter().collect();
            Some(Vec::from_iter(
                lists?.into_iter().flatten().filter(|it| is_ready(it)),
            ))
        };
        let named = accounts(&resource.group);
        let mut operator = Self {
            resource: resource.clone(),
            ready: ready_pods(&named)?,
            problems: Vec::new(),
            has_wildcard: false,
        };
        if operator.ready.is_empty() {
            operator.problems = named
                .iter()
                .flat_map(|account| problems(snapshot, *account))
                .collect();
            operator.has_wildcard = !ready_pods(&accounts("*"))?.is_empty();
        }
        Some(operator)
    }

    /// The findings that explain why nothing reconciles `object`. Empty if an operator seems to be there for it.
    pub(super) fn findings(&self, snapshot: &Snapshot, object: &ObjectRef) -> Vec<Finding> {
        if let Some(pod) = self.ready.first() {
            let limits: Option<Vec<_>> = self
                .ready
                .iter()
                .map(|it| limit(it, &object.namespace))
                .collect();
            let cause = limits
                .and_then(|limits| limited(snapshot, pod, limits.first()?, &object.namespace));
            return Vec::from_iter(cause.map(Finding::from));
        }
        if !self.problems.is_empty() || self.has_wildcard {
            return self.problems.clone();
        }
        let name = self.resource.qualified();
        let definition = ObjectRef::new(
            "apiextensions.k8s.io",
            "CustomResourceDefinition",
            "",
            &name,
        );
        let cause = Cause::new(Reason::OperatorAbsent, &definition, format!("no operator watches {name}"))
            .evidence("No running pod has the right to watch them. An operator outside the cluster would not be seen.")
            .inspect("Install the operator. If it is there, check its roles and bindings.", format!("{KUBECTL} get deployments -A"));
        vec![cause.into()]
    }
}

/// The problems of the workloads that run as the ServiceAccount with this namespace and name.
fn problems(snapshot: &Snapshot, (namespace, name): (&str, &str)) -> Vec<Finding> {
    let runs_as_it =
        |spec: &PodSpec| spec.service_account_name.as_deref().unwrap_or("default") == name;
    let workloads = Workload::topmost(snapshot, namespace);
    let own = workloads
        .iter()
        .filter(|it| it.replicas().is_some() && it.pod_spec().is_some_and(runs_as_it));
    let mut found = Vec::from_iter(own.flat_map(|it| workload::findings(snapshot, it)));
    found.retain(|it| it.cause.severity < Severity::Past);
    for finding in found
        .iter_mut()
        .filter(|it| it.cause.reason == Reason::ScaledToZero)
    {
        finding.cause.severity = Severity::Problem;
    }
    found
}

/// The name and value of a variable that limits the operator in `pod` to other namespaces than `namespace`.
fn limit<'a>(pod: &'a Pod, namespace: &str) -> Option<(&'a str, &'a str)> {
    let mut variables = containers(pod.spec.as_ref()?).flat_map(|it| it.env.iter().flatten());
    let variable = variables.find(|it| WATCHED_NAMESPACES.contains(&it.name.as_str()))?;
    let value = match &variable.value_from {
        Some(source) => source
            .field_ref
            .as_ref()
            .filter(|it| it.field_path == "metadata.namespace")
            .map(|_| pod.metadata.namespace())?,
        None => or_empty(&variable.value),
    };
    let is_watched = matches!(value, "" | "*")
        || namespace.is_empty()
        || value.split(',').any(|it| it.trim() == namespace);
    (!is_watched).then_some((&variable.name, value))
}

fn limited(
    snapshot: &Snapshot,
    pod: &Pod,
    (variable, value): &(&str, &str),
    namespace: &str,
) -> Option<Cause> {
    let owner = Owner::of_pod(snapshot, pod);
    let summary = format!(
        "the operator {} watches only the namespace {value}",
        owner.object
    );
    let command = owner.set("env", &quote(&format!("{variable}={value},{namespace}")))?;
    let cause = Cause::new(Reason::OperatorAbsent, &owner.object, summary)
        .evidence(format!("Its variable {variable} says so."));
    Some(cause.fix("Move the object there, or let the operator watch this namespace too. It needs rights here for that.", command))
}
