//! Finds the Services that keep ready endpoints, but send requests to the wrong pods or to none.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::json::Get;
use corten_api::rules::pod;
use corten_remote::history::Release;
use corten_why::{ObjectRef, list};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, Service};

use super::clients::Settings;
use super::outcome::Outcome;
use super::pods::Fates;
use super::ports::{declared_ports, numbers};
use crate::report::{Effect, Finding};
use crate::state::{Object, State};

pub(super) fn findings(outcome: &Outcome<'_>, fates: &Fates<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for service in outcome.after.all::<Service>() {
        let Some(old) = outcome.before.get(&service.id) else {
            found.extend(mixed_pods(outcome, service));
            continue;
        };
        found.extend(stale_address(outcome, old, service));
        found.extend(stray_pods(outcome, fates, old, service));
        found.extend(stranded_clients(outcome, old, service));
    }
    found
}

/// The finding for a new Service that selects both pods that declare its target port and pods that do not.
fn mixed_pods(outcome: &Outcome<'_>, service: &Object) -> Option<Finding> {
    let all = outcome.after.within::<Pod>(&service.id.namespace);
    let selected = Vec::from_iter(all.filter(|it| !it.is_deleting && service.selects(&it.pod())));
    numbers(service, "targetPort").into_iter().find_map(|port| {
        let declares = |pod: &Object| declared_ports(pod).contains(&port);
        selected.iter().find(|it| declares(it))?;
        let stray = selected.iter().find(|it| !declares(it))?;
        let cause = format!("they do not declare port {port}, as its other pods do");
        Some(astray(
            outcome,
            service,
            outcome.after.workload_of(stray),
            cause,
        ))
    })
}

fn astray(outcome: &Outcome<'_>, service: &Object, workload: &ObjectRef, cause: String) -> Finding {
    let summary = format!(
        "{} sends requests to pods of {}, which may not answer them",
        outcome.name(&service.id),
        outcome.name(workload)
    );
    Finding::new(Effect::ConnectionRefused, &service.id, summary)
        .because([cause])
        .uncertain_if(true)
}

/// The finding for a Service that is created again with another cluster IP, while running pods still have the old one.
fn stale_address(outcome: &Outcome<'_>, old: &Object, service: &Object) -> Option<Finding> {
    let address = old.value()["spec"].opt_text("clusterIP")?;
    if old.uid == service.uid || service.value()["spec"]["clusterIP"] == *address {
        return None;
    }
    let id = &service.id;
    let variable = format!("{}_SERVICE_HOST", id.name.to_uppercase().replace('-', "_"));
    let mut users = outcome.after.running_pods();
    users.retain(|_, pod| {
        let settings = Settings::of(&outcome.after, pod);
        let has_variable = pod.id.namespace == id.namespace && settings.have_word(&variable);
        outcome.before.version_of(pod).is_some() && (has_variable || settings.have_word(address))
    });
    users.first_key_value()?;
    let summary = format!(
        "{} gets another cluster IP, and the running pods of {} keep the old one",
        outcome.name(id),
        list(users.into_keys().map(|it| outcome.name(it)))
    );
    Some(Finding::new(Effect::ConnectionRefused, id, summary))
}

/// The finding for a Service that newly selects pods that do not look like its servers: they are those of a Job or of
/// another Helm release, or they lack a port that its earlier pods declare.
fn stray_pods(
    outcome: &Outcome<'_>,
    fates: &Fates<'_>,
    old: &Object,
    service: &Object,
) -> Option<Finding> {
    let namespace = &service.id.namespace;
    let of_namespace = fates.iter().filter(|(it, _)| it.namespace == *namespace);
    let created = of_namespace.filter_map(|(_, fate)| fate.created.values().next().copied());
    let mut joining = Vec::from_iter(created);
    if old.json != service.json {
        let all = outcome.after.within::<Pod>(namespace);
        joining.extend(all.filter(|it| !old.selects(&it.pod())));
    }
    joining.retain(|it| service.selects(&it.pod()));
    joining.first()?;
    let earlier = outcome.before.within::<Pod>(namespace);
    let earlier = Vec::from_iter(earlier.filter(|it| old.selects(&it.pod())));
    let is_of_job = |pod: &Object| outcome.known.workload_of(pod).is::<Job>();
    if earlier.is_empty() || earlier.iter().any(|it| is_of_job(it)) {
        return None;
    }
    let mut served = numbers(service, "targetPort");
    served.retain(|port| earlier.iter().all(|it| declared_ports(it).contains(port)));
    let release_of = |pod: &Object| {
        let workload = outcome.known.get(outcome.known.workload_of(pod))?;
        Release::of_object(workload.value())
    };
    let own_release = Release::of_object(service.value());
    let (stray, cause) = joining.into_iter().find_map(|pod| {
        let lacking = &served - &declared_ports(pod);
        let cause = if is_of_job(pod) {
            "its selector matches the labels of the Job's pods".to_owned()
        } else if let Some((own, other)) = own_release.as_ref().zip(release_of(pod))
            && *own != other
        {
            format!(
                "they belong to the Helm release {}, and not to {}",
                other.name, own.name
            )
        } else {
            let port = lacking.first()?;
            format!("they do not declare port {port}, as its earlier pods do")
        };
        Some((outcome.known.workload_of(pod), cause))
    })?;
    Some(astray(outcome, service, stray, cause))
}

/// The finding for a Service that keeps traffic on a node, and that newly has a client on a node without an endpoint.
fn stranded_clients(outcome: &Outcome<'_>, old: &Object, service: &Object) -> Option<Finding> {
    let stranded = stranded_in(&outcome.after, service);
    stranded.first()?;
    let new = &stranded - &stranded_in(&outcome.before, old);
    new.first()?;
    let summary = format!(
        "{} drops the requests of {}",
        outcome.name(&service.id),
        list(new.iter().map(|it| outcome.name(it)))
    );
    let cause = "its internalTrafficPolicy is Local, and a client's node has none of its endpoints";
    Some(Finding::new(Effect::ConnectionRefused, &service.id, summary).because([cause.to_owned()]))
}

/// The workloads that name `service`, and that have a ready pod on a node from which it cannot be reached.
fn stranded_in<'a>(state: &'a State, service: &Object) -> BTreeSet<&'a ObjectRef> {
    if service.value()["spec"].text("internalTrafficPolicy") != "Local" {
        return BTreeSet::new();
    }
    let is_ready = |it: &&Arc<Object>| !it.is_deleting && pod::is_ready(&it.pod());
    let servers = state.within::<Pod>(&service.id.namespace).filter(is_ready);
    let nodes = BTreeSet::from_iter(
        servers
            .filter(|it| service.selects(&it.pod()))
            .map(|it| &it.node),
    );
    // The rules for endpoints report a Service that has none at all.
    if nodes.is_empty() {
        return BTreeSet::new();
    }
    let mut clients = state.running_pods();
    clients.retain(|workload, sample| {
        let mut pods = state.pods_of(workload).filter(is_ready);
        Settings::of(state, sample).name(&service.id) && pods.any(|it| !nodes.contains(&it.node))
    });
    clients.into_keys().collect()
}
