//! Explains why one port of a Service does not reach its ready pods.

use std::sync::Arc;

use corten_api::messages::proxy::Unreachable;
use corten_api::rules::pod::{is_ready, long_running_containers};
use k8s_openapi::api::core::v1::{ContainerPort, Pod, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::{Subject, policy};
use crate::finding::{Cause, ObjectRef};
use crate::reason::Reason;
use crate::request::{Call, PodCall};
use crate::text::{list, or_empty};

pub(super) fn cause(subject: &Subject<'_>, port: &ServicePort, pods: &[Arc<Pod>]) -> Option<Cause> {
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let servers = Vec::from_iter(
        pods.iter()
            .filter_map(|it| Some((&**it, target(port, it)?))),
    );
    let Some(&(pod, number)) = servers.first() else {
        let IntOrString::String(name) = port.target_port.as_ref()? else {
            return None;
        };
        let summary = format!("no pod has a {protocol} port with the name {name}");
        return Some(retarget(
            subject,
            port,
            pods.first()?,
            subject.cause(Reason::UnknownPortName, summary),
        ));
    };
    let snapshot = subject.snapshot;
    let access = subject.access;
    if let Some(cause) = policy::refusal(snapshot, &servers, protocol, access.client) {
        return Some(cause);
    }
    // A target port that the pod does not declare is only suspicious, because containers need not declare their ports.
    // A test connection is needed to show that nothing listens on it.
    let ports = declared(port, pod);
    let is_suspicious = !ports.is_empty() && ports.iter().all(|it| it.container_port != number);
    if protocol != "TCP" || !(is_suspicious || access.is_thorough) || !is_ready(pod) {
        return None;
    }
    let server = ObjectRef::of(pod);
    let call = Call::Pod(
        server.namespace.clone(),
        server.name.clone(),
        PodCall::Connect(number),
    );
    if !Unreachable::is_refused(&snapshot.call(call)?.message()) {
        return None;
    }
    let summary = format!("nothing listens on port {number} of its pods");
    let cause = subject
        .cause(Reason::WrongTargetPort, summary)
        .evidence(format!(
            "{server} refused a connection. A program that binds only to 127.0.0.1 does so too."
        ));
    Some(retarget(subject, port, pod, cause))
}

/// The pod's ports with the protocol of `port`.
fn declared<'a>(port: &ServicePort, pod: &'a Pod) -> Vec<&'a ContainerPort> {
    let containers = pod.spec.iter().flat_map(long_running_containers);
    let ports = containers.flat_map(|it| it.ports.iter().flatten());
    ports.filter(|it| it.protocol == port.protocol).collect()
}

/// The port number on `pod` to which this Service port sends traffic. `None` if the target port is a name that the pod
/// does not declare.
fn target(port: &ServicePort, pod: &Pod) -> Option<i32> {
    match &port.target_port {
        None => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) => {
            let mut ports = declared(port, pod).into_iter();
            Some(
                ports
                    .find(|it| it.name.as_ref() == Some(name))?
                    .container_port,
            )
        }
    }
}

/// Adds a fix to `cause` that points the Service port's `targetPort` at another port which `pod` declares.
fn retarget(subject: &Subject<'_>, port: &ServicePort, pod: &Pod, cause: Cause) -> Cause {
    let ports = declared(port, pod);
    let named = ports
        .iter()
        .map(|it| format!("{} {}", it.container_port, or_empty(&it.name)));
    let shown = list(named.map(|it| it.trim_end().to_owned()));
    let other = ports
        .iter()
        .find(|it| Some(it.container_port) != target(port, pod));
    let other = other.map_or(json!("<PORT>"), |it| json!(it.container_port));
    let patch = json!({"spec": {"ports": [{"port": port.port, "targetPort": other}]}});
    let command = subject.object.patch(&patch).with_number("<PORT>");
    cause
        .evidence(format!("The pods declare the ports: {shown}."))
        .fix("Target the port that the program listens on.", command)
}
