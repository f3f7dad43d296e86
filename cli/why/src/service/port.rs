//! Explains why one port of a Service does not reach its ready pods.

use std::sync::Arc;

use corten_api::messages::proxy::Unreachable;
use corten_api::observation::Protocol;
use corten_api::rules::ip::Family;
use corten_api::rules::pod::{condition, is_ready, long_running_containers};
use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::{Subject, policy, selection};
use crate::finding::{Cause, ObjectRef, Output, kubectl};
use crate::limits;
use crate::listener::{Listeners, Port};
use crate::owner::{Case, Owner};
use crate::reason::Reason;
use crate::request::{Call, PodCall};
use crate::text::{list, or_empty, quote};

/// For how many seconds a ready pod may listen on no port. Without a readiness probe, a pod is ready from its start.
const LISTEN_SECONDS: i64 = 120;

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
        return Some(to_declared(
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
    if let Some(verdict) = by_sockets(subject, port, &servers) {
        return verdict;
    }
    // No connection is made while the pods' sockets may still be on their way.
    (!snapshot.is_incomplete() && protocol == "TCP")
        .then(|| by_connection(subject, port, pod, number))?
}

/// Judges the port by the sockets of its `servers`, each of which is a pod and its target port. The inner `None` means
/// that the port works, and the outer that no socket is known.
fn by_sockets(
    subject: &Subject<'_>,
    port: &ServicePort,
    servers: &[(&Pod, i32)],
) -> Option<Option<Cause>> {
    let snapshot = subject.snapshot;
    let protocol = Protocol::of_port(port.protocol.as_deref());
    let families = subject.spec.ip_families.iter().flatten();
    let family = families.filter_map(|it| Family::parse(it)).next();
    let observed = servers.iter().filter_map(|&(pod, number)| {
        let listeners = Listeners::of(snapshot, pod, protocol, family)?;
        Some((pod, number, listeners))
    });
    let (working, failing): (Vec<_>, Vec<_>) =
        observed.partition(|(_, number, it)| matches!(it.port(*number), Port::Open(_)));
    let Some((pod, number, listeners)) = failing.first() else {
        return (!working.is_empty()).then_some(None);
    };
    let owner = Owner::of_pod(snapshot, pod);
    if let Port::BoundElsewhere(address) = listeners.port(*number) {
        return Some(Some(listeners.bound_elsewhere(&owner, address)));
    }
    let evidence = listeners.evidence(ObjectRef::of(*pod));
    let elsewhere = || {
        other_protocol(subject, port, (pod, *number))
            .or_else(|| selection::with_port(subject, pod, *number))
    };
    if let Some(cause) = working.is_empty().then(elsewhere).flatten() {
        return Some(Some(cause.evidence(evidence)));
    }
    let cause = match working.first() {
        Some((other, ..)) => {
            partly_closed(subject, &owner, &Owner::of_pod(snapshot, other), *number)
        }
        None if listeners.open_ports().is_empty() => silent(subject, pod, *number)?,
        None => retarget(
            subject,
            port,
            closed(subject, *number),
            &listeners.open_ports(),
        ),
    };
    let since = condition(pod, "Ready").and_then(|it| it.last_transition_time.as_ref());
    let is_starting =
        snapshot.is_within(since, LISTEN_SECONDS) && listeners.open_ports().is_empty();
    let is_spare = working.is_empty() && is_spare(subject, pod, listeners);
    Some(Some(
        cause
            .evidence(evidence)
            .expected_if(is_starting || is_spare),
    ))
}

/// The cause for a ready `pod` that has no open port. Its program is at fault, and no other `targetPort` would help.
fn silent(subject: &Subject<'_>, pod: &Pod, number: i32) -> Option<Cause> {
    let case = Case::of(subject.snapshot, pod)?;
    let declares_it = |it: &&Container| {
        it.ports
            .iter()
            .flatten()
            .any(|port| port.container_port == number)
    };
    let containers = &case.spec.containers;
    let container = containers.iter().find(declares_it).or(containers.first())?;
    let unprobed = container
        .readiness_probe
        .is_none()
        .then(|| "Without a readiness probe, a pod counts as ready from its start.".to_owned());
    // A busy node may delay a start, but a program that waits for something else looks the same there.
    let busy_node = match limits::slowness(&case, container) {
        Some(cause) if cause.reason != Reason::NodeOverloaded => {
            return Some(cause.lines(unprobed));
        }
        other => other.map(|cause| format!("It may only be slow: {}.", cause.summary)),
    };
    let summary = format!("{} has not opened port {number}", container.name);
    let logs = case
        .object
        .kubectl("logs", &format!("-c {}", quote(&container.name)));
    let mut cause = Cause::new(Reason::NotListening, &case.owner.object, summary)
        .lines(unprobed.into_iter().chain(busy_node))
        .inspect(
            "See what the program waits for, and whether its command starts a server.",
            logs,
        );
    cause.output = Some(Output::log_of(&case.object, case.spec, &container.name));
    Some(cause)
}

/// Returns a cause if `pod` listens on the port `number` with the other one of TCP and UDP, which the Service lacks.
fn other_protocol(
    subject: &Subject<'_>,
    port: &ServicePort,
    (pod, number): (&Pod, i32),
) -> Option<Cause> {
    let own = Protocol::of_port(port.protocol.as_deref());
    let other = if own == Protocol::Tcp {
        Protocol::Udp
    } else {
        Protocol::Tcp
    };
    let ports = subject.spec.ports.as_ref()?;
    let has_other = |it: &ServicePort| {
        it.port == port.port && Protocol::of_port(it.protocol.as_deref()) == other
    };
    let listeners = Listeners::of(subject.snapshot, pod, other, None)?;
    if ports.iter().any(has_other) || !matches!(listeners.port(number), Port::Open(_)) {
        return None;
    }
    let summary = format!(
        "its port {} is for {}, but its pods listen for {}",
        port.port,
        own.as_str(),
        other.as_str()
    );
    let path = format!(
        "/spec/ports/{}/protocol",
        ports.iter().position(|it| it == port)?
    );
    let patch = json!([{"op": "add", "path": path, "value": other.as_str()}]);
    let cause = subject.cause(Reason::WrongProtocol, summary);
    Some(cause.fix(
        "Give the port that protocol. The default is TCP.",
        subject.object.json_patch(&patch),
    ))
}

/// Whether nobody may need a port that is closed. Charts often list ports for features that are turned off, and a
/// headless Service often has a port only because it once had to.
fn is_spare(subject: &Subject<'_>, pod: &Pod, listeners: &Listeners) -> bool {
    let ports = subject.spec.ports.iter().flatten();
    let mut targets = ports.filter_map(|it| target(it, pod));
    let has_open_port = targets.any(|it| matches!(listeners.port(it), Port::Open(_)));
    let is_headless = or_empty(&subject.spec.cluster_ip) == "None";
    let is_asked = subject.access.is_thorough || subject.access.port.is_some();
    !is_asked && (has_open_port || is_headless)
}

fn closed(subject: &Subject<'_>, number: i32) -> Cause {
    let summary = format!("nothing listens on port {number} of its pods");
    subject.cause(Reason::WrongTargetPort, summary)
}

/// The cause for a port that is closed in a pod of `failing`, and open in one of `working`.
fn partly_closed(subject: &Subject<'_>, failing: &Owner, working: &Owner, number: i32) -> Cause {
    let object = &failing.object;
    if *object == working.object {
        let summary = format!("some of its pods are ready, but do not listen on port {number}");
        let probe = json!({"readinessProbe": {"tcpSocket": {"port": number}}});
        let advice = format!(
            "Give the container a probe such as {probe}, so that such pods get no traffic."
        );
        return Cause::new(Reason::WrongTargetPort, object, summary)
            .inspect(advice, object.kubectl("get", "-o yaml"));
    }
    let summary =
        format!("its selector also takes in {object}, which does not listen on port {number}");
    only_of(
        subject,
        subject.cause(Reason::SelectorTooWide, summary),
        working,
        failing,
    )
}

/// Adds a fix to `cause` that lets the Service select the pods of `working`, and no longer those of `failing`.
pub(super) fn only_of(
    subject: &Subject<'_>,
    cause: Cause,
    working: &Owner,
    failing: &Owner,
) -> Cause {
    let object = &failing.object;
    let labels = |owner: &Owner| {
        owner
            .workload
            .as_ref()?
            .template()?
            .metadata
            .clone()?
            .labels
    };
    let others = labels(failing).unwrap_or_default();
    let mut own = labels(working).unwrap_or_default().into_iter();
    let telling = own.find(|(key, value)| {
        others.get(key) != Some(value) && !key.contains("version") && !key.contains("chart")
    });
    match telling.filter(|_| failing.workload.is_some()) {
        Some((key, value)) => cause.fix(
            format!("Select only the pods of {}.", working.object),
            subject
                .object
                .patch(&json!({"spec": {"selector": {key: value}}})),
        ),
        None => cause.inspect(
            format!(
                "Give {} a label of its own, and select that too.",
                working.object
            ),
            format!("{} get pods --show-labels", kubectl(&object.namespace)),
        ),
    }
}

/// Judges the port by a connection to one pod, if the user has asked about the Service or the port looks wrong.
fn by_connection(
    subject: &Subject<'_>,
    port: &ServicePort,
    pod: &Pod,
    number: i32,
) -> Option<Cause> {
    // A target port that the pod does not declare is only suspicious, because containers need not declare their ports.
    let ports = declared(port, pod);
    let is_suspicious = !ports.is_empty() && ports.iter().all(|it| it.container_port != number);
    if !(is_suspicious || subject.access.is_thorough) || !is_ready(pod) {
        return None;
    }
    let server = ObjectRef::of(pod);
    let call = Call::Pod(
        server.namespace.clone(),
        server.name.clone(),
        PodCall::Connect(number),
    );
    if !Unreachable::is_refused(&subject.snapshot.call(call)?.message()) {
        return None;
    }
    let cause = closed(subject, number).evidence(format!(
        "{server} refused a connection. A program that binds only to 127.0.0.1 does so too."
    ));
    Some(to_declared(subject, port, pod, cause))
}

/// The pod's ports with the protocol of `port`.
fn declared<'a>(port: &ServicePort, pod: &'a Pod) -> Vec<&'a ContainerPort> {
    let containers = pod.spec.iter().flat_map(long_running_containers);
    let ports = containers.flat_map(|it| it.ports.iter().flatten());
    ports.filter(|it| it.protocol == port.protocol).collect()
}

/// The port number on `pod` to which this Service port sends traffic. `None` if the target port is a name that the pod
/// does not declare.
pub(crate) fn target(port: &ServicePort, pod: &Pod) -> Option<i32> {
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

/// The TCP port of a Service that a client has probably meant by `wrong`, which is none of its `ports`. That is the port
/// with this `targetPort`, or else the first.
pub(crate) fn meant(ports: &[ServicePort], wrong: Option<i32>) -> Option<&ServicePort> {
    let is_tcp = |port: &&ServicePort| Protocol::of_port(port.protocol.as_deref()) == Protocol::Tcp;
    let tcp_ports = ports.iter().filter(is_tcp);
    tcp_ports.min_by_key(|port| port.target_port != wrong.map(IntOrString::Int))
}

/// Adds a fix to `cause` that points the Service port's `targetPort` at another port which `pod` declares.
fn to_declared(subject: &Subject<'_>, port: &ServicePort, pod: &Pod, cause: Cause) -> Cause {
    let ports = declared(port, pod);
    let named = ports
        .iter()
        .map(|it| format!("{} {}", it.container_port, or_empty(&it.name)));
    let shown = list(named.map(|it| it.trim_end().to_owned()));
    let numbers = ports.iter().map(|it| it.container_port);
    let other = numbers.filter(|it| Some(*it) != target(port, pod)).take(1);
    let cause = cause.evidence(format!("The pods declare the ports: {shown}."));
    retarget(subject, port, cause, &Vec::from_iter(other))
}

/// Adds a fix to `cause` that points the Service port's `targetPort` at the one of `candidates` that no other port of the
/// Service has. If there is not exactly one, the user must choose.
fn retarget(subject: &Subject<'_>, port: &ServicePort, cause: Cause, candidates: &[i32]) -> Cause {
    let ports = subject.spec.ports.as_deref().unwrap_or_default();
    let others = || ports.iter().filter(|it| *it != port);
    let is_taken = |number: i32| {
        others().any(|it| {
            it.protocol == port.protocol && it.target_port == Some(IntOrString::Int(number))
        })
    };
    let free = Vec::from_iter(candidates.iter().filter(|it| !is_taken(**it)));
    let other = match free[..] {
        [only] => json!(only),
        _ => json!("<PORT>"),
    };
    // A strategic merge patch finds a port by its number alone, which a TCP port and a UDP port may share.
    let is_shared = others().any(|it| it.port == port.port);
    let command = match ports.iter().position(|it| it == port) {
        Some(position) if is_shared => {
            let path = format!("/spec/ports/{position}/targetPort");
            let patch = json!([{"op": "add", "path": path, "value": other}]);
            subject.object.json_patch(&patch)
        }
        _ => {
            let patch = json!({"spec": {"ports": [{"port": port.port, "targetPort": other}]}});
            subject.object.patch(&patch)
        }
    };
    cause.fix(
        "Target the port that the program listens on.",
        command.with_number("<PORT>"),
    )
}
