//! Finds the requests that lead nowhere although every pod is ready: a Service loses a port or sends it to the wrong
//! one, or an Ingress names a Service, port or Secret that is not there.
//!
//! Invariant: a finding is certain only if an object names the missing port. What a program listens on is unknown.

use std::collections::BTreeSet;

use corten_api::json::{Get, Value};
use corten_api::rules::ingress;
use corten_why::{ObjectRef, list};
use k8s_openapi::api::core::v1::{Pod, Secret, Service};
use k8s_openapi::api::networking::v1::Ingress;

use super::clients::{self, Settings};
use super::outcome::Outcome;
use crate::report::{Effect, Finding};
use crate::state::{Object, State};

pub(super) fn findings(outcome: &Outcome<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut namespaces = BTreeSet::new();
    for touched in outcome.touched() {
        let id = touched.id;
        if id.is::<Service>() || id.is::<Ingress>() || id.is::<Secret>() {
            namespaces.insert(id.namespace.as_str());
        }
        let Some((before, after)) = touched.before.zip(touched.after) else {
            continue;
        };
        if id.is::<Service>() {
            found.extend(
                removed_port(outcome, before, after).or_else(|| wrong_target(outcome, after)),
            );
        } else if id.is::<Ingress>() {
            found.extend(classless_ingress(outcome, before, after));
        }
    }
    for namespace in namespaces {
        let ingresses = outcome.after.within::<Ingress>(namespace);
        found.extend(ingresses.filter_map(|it| broken_ingress(outcome, it)));
    }
    found
}

/// The values of `field` in the ports of a Service that are numbers.
pub(super) fn numbers(service: &Object, field: &str) -> BTreeSet<i64> {
    let ports = service.value()["spec"].list("ports").iter();
    ports.filter_map(|port| port.int(field)).collect()
}

/// The finding for a Service that no longer has one of its ports. It is a problem if a client seems to use that port.
fn removed_port(outcome: &Outcome<'_>, before: &Object, after: &Object) -> Option<Finding> {
    let id = &after.id;
    let left = numbers(after, "port");
    let removed = &numbers(before, "port") - &left;
    removed.first()?;
    let mut users = Vec::new();
    let mut is_certain = false;
    for (workload, pod) in outcome.after.running_pods() {
        let settings = Settings::of(&outcome.after, pod);
        let names_removed = removed.iter().any(|port| settings.name_port(id, *port));
        let names_left = left.iter().any(|port| settings.name_port(id, *port));
        if names_removed || (settings.name(id) && !names_left) {
            users.push(outcome.name(workload));
            is_certain |= names_removed;
        }
    }
    let summary = format!("{} no longer has port {}", outcome.name(id), list(&removed));
    let is_used = !users.is_empty();
    Some(
        Finding::new(Effect::ConnectionRefused, id, summary)
            .problem_if(is_used)
            .because(is_used.then(|| format!("it is named by {}", list(users))))
            .uncertain_if(is_used && !is_certain),
    )
}

/// The finding for a Service that newly sends requests to a port that its pods do not declare.
fn wrong_target(outcome: &Outcome<'_>, service: &Object) -> Option<Finding> {
    let id = &service.id;
    let known = undeclared_targets(&outcome.before, outcome.before.get(id)?);
    let new = &undeclared_targets(&outcome.after, service) - &known;
    let summary = format!(
        "{} sends requests to port {}, which its pods do not declare",
        outcome.name(id),
        list(&new)
    );
    (!new.is_empty())
        .then(|| Finding::new(Effect::ConnectionRefused, id, summary).uncertain_if(true))
}

/// The target ports of `service` that none of its pods declares. Empty if the pods declare no port at all.
fn undeclared_targets(state: &State, service: &Object) -> BTreeSet<i64> {
    let pods = state.within::<Pod>(&service.id.namespace);
    let pods = pods.filter(|it| service.selects(&it.pod()));
    let declared = BTreeSet::from_iter(pods.flat_map(|it| declared_ports(it)));
    if declared.is_empty() {
        return declared;
    }
    &numbers(service, "targetPort") - &declared
}

/// The ports that the containers of `pod` declare.
pub(super) fn declared_ports(pod: &Object) -> BTreeSet<i64> {
    let spec = &pod.value()["spec"];
    let containers = spec.list("containers").iter();
    let containers = containers.chain(spec.list("initContainers"));
    let ports = containers.flat_map(|container| container.list("ports"));
    ports.filter_map(|port| port.int("containerPort")).collect()
}

/// The finding for an Ingress that loses its class. The default class is given only to an Ingress that is new.
fn classless_ingress(outcome: &Outcome<'_>, before: &Object, after: &Object) -> Option<Finding> {
    let class = ingress::class_of(&before.typed())?.to_owned();
    let summary = format!(
        "{} no longer has the class {class}",
        outcome.name(&after.id)
    );
    let detail = "Many ingress controllers ignore an Ingress without a class.";
    ingress::class_of(&after.typed()).is_none().then(|| {
        Finding::new(Effect::Broken, &after.id, summary)
            .with_details([detail.to_owned()])
            .uncertain_if(true)
    })
}

fn broken_ingress(outcome: &Outcome<'_>, ingress: &Object) -> Option<Finding> {
    let id = &ingress.id;
    let old = outcome.before.get(id);
    let known = old.map(|it| lacks(outcome, &outcome.before, it));
    let new = &lacks(outcome, &outcome.after, ingress) - &known.unwrap_or_default();
    let (missing, cause) = new.first()?.clone();
    // The rules for deletions report a Service that goes while it is used.
    if missing.is::<Service>() && outcome.is_deleted_by_name(&missing) {
        return None;
    }
    let summary = format!("{} cannot serve all its requests", outcome.name(id));
    let may_be_issued = missing.is::<Secret>() && outcome.before.get(&missing).is_none();
    let issuer = "A program such as cert-manager may create the Secret.";
    Some(
        Finding::new(Effect::Broken, id, summary)
            .because([cause])
            .with_details(may_be_issued.then(|| issuer.to_owned()))
            .uncertain_if(may_be_issued),
    )
}

/// The objects that `ingress` names and cannot use in `state`, each with the clause that says so.
fn lacks(outcome: &Outcome<'_>, state: &State, ingress: &Object) -> BTreeSet<(ObjectRef, String)> {
    let namespace = &ingress.id.namespace;
    let mut all = BTreeSet::new();
    let mut require = |id: ObjectRef, port: &Value| {
        let is_it = |own: &Value| {
            port.int("number")
                .map_or(own["name"] == port["name"], |it| {
                    own.int("port") == Some(it)
                })
        };
        let clause = match state.get(&id).map(|it| &it.value()["spec"]) {
            _ if id.name.is_empty() || !outcome.contents.coverage.covers_object(&id) => return,
            None => format!("{id} does not exist"),
            Some(spec) if port.is_null() || spec["type"] == "ExternalName" => return,
            Some(spec) if spec.list("ports").iter().any(is_it) => return,
            Some(_) => {
                let number = port.int("number").map(|it| it.to_string());
                let port = number.unwrap_or_else(|| port.text("name").to_owned());
                format!("{id} has no port {port}")
            }
        };
        all.insert((id, clause));
    };
    for backend in clients::backends(ingress) {
        let id = ObjectRef::named::<Service>(namespace, backend.text("name"));
        require(id, &backend["port"]);
    }
    for tls in ingress.value()["spec"].list("tls") {
        let id = ObjectRef::named::<Secret>(namespace, tls.text("secretName"));
        require(id, &Value::Null);
    }
    all
}
