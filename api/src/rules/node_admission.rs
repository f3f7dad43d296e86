//! Whether a node takes a pod that is bound to it. A node checks this itself, because the scheduler may have raced or
//! been bypassed. The reasons and messages are the kubelet's.
//!
//! The checks that need to look at the host, for resource pressure and AppArmor, are in the node agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::api::core::v1::{Node, Pod};

use super::devices::extended::is_claimed;
use super::keys::LABEL_OS;
use super::node_affinity::RequiredNodeAffinity;
use super::pod::is_critical;
use super::resources::{Field, desired, pod_request};
use super::sysctls::{self, Allowed};
use super::taint::is_tolerated;
use super::{TaintEffect, host_port};
use crate::validation::resources::is_extended_resource;

/// The amount of each of a node's resources, by name, in base units: milli-CPU, bytes or counts.
pub type Capacity = BTreeMap<String, i64>;

/// Why a node rejects a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The pod's `status.reason`, such as `OutOfcpu`.
    pub reason: String,
    /// The cause, which becomes part of the pod's `status.message`.
    pub message: String,
}

/// A resource of which the node has too little for a pod. All amounts are in the resource's base unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The name of the resource, such as `cpu`.
    pub name: String,
    /// The amount that the pod requests.
    pub requested: i64,
    /// The amount that the node's other pods request.
    pub used: i64,
    /// The amount that the node can give to all its pods.
    pub capacity: i64,
}

impl Rejection {
    /// A rejection with this reason, and with `cause` as its message.
    pub fn new(reason: impl Into<String>, cause: &str) -> Self {
        Self {
            reason: reason.into(),
            message: cause.to_owned(),
        }
    }

    /// A rejection for a failed scheduling predicate. `name` is the name of the scheduler plugin, which tools match on.
    fn predicate(name: &str, cause: &str) -> Self {
        Self::new(name, &format!("Predicate {name} failed: {cause}"))
    }
}

impl Shortfall {
    /// The amount of the resource that must be freed for the pod to fit.
    pub fn missing(&self) -> i64 {
        let free = self.capacity.saturating_sub(self.used);
        self.requested.saturating_sub(free)
    }

    /// The rejection of a pod that lacks this resource.
    pub fn rejection(&self) -> Rejection {
        Rejection::new(format!("OutOf{}", self.name), &self.to_string())
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            requested,
            used,
            capacity,
        } = self;
        write!(
            f,
            "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        )
    }
}

/// Decides whether `pod` may run on `node` beside the pods `others`, whose specs must have their allocated resources.
///
/// An empty list admits the pod. A list of missing resources is returned only for a critical pod, which may preempt other
/// pods to get them.
pub fn check(
    node: &Node,
    allocatable: &Capacity,
    allowed_sysctls: &Allowed,
    others: &[&Pod],
    pod: &Pod,
) -> Result<Vec<Shortfall>, Rejection> {
    sysctls::settings(pod, allowed_sysctls)
        .map_err(|cause| Rejection::new("SysctlForbidden", &cause))?;
    check_system(pod)?;
    let shortfalls = shortfalls(allocatable, others, pod);
    if let Some(shortfall) = shortfalls.first().filter(|_| !is_critical(pod)) {
        return Err(shortfall.rejection());
    }
    check_affinity(node, pod)?;
    check_ports(others, pod)?;
    check_taints(node, pod)?;
    Ok(shortfalls)
}

/// Rejects pods for another operating system.
fn check_system(pod: &Pod) -> Result<(), Rejection> {
    let label = pod.metadata.labels.as_ref();
    let label = label.and_then(|labels| labels.get(LABEL_OS));
    if label.is_some_and(|system| system != "linux") {
        let cause = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return Err(Rejection::new("PodOSSelectorNodeLabelDoesNotMatch", cause));
    }
    let wanted = pod.spec.as_ref().and_then(|spec| spec.os.as_ref());
    if wanted.is_some_and(|system| system.name != "linux") {
        let cause = "Failed to admit pod as the OS field doesn't match node OS";
        return Err(Rejection::new("PodOSNotSupported", cause));
    }
    Ok(())
}

/// The resources of which too little is left for `pod` beside the pods `others`.
pub fn shortfalls(allocatable: &Capacity, others: &[&Pod], pod: &Pod) -> Vec<Shortfall> {
    let requests = pod
        .spec
        .iter()
        .flat_map(|spec| desired(spec, Field::Requests));
    let mut names: BTreeSet<String> = requests.map(|(name, _)| name.to_owned()).collect();
    // Skip extended resources that the node does not advertise. They may be managed outside the node, so their absence
    // is no reason to reject the pod.
    names.retain(|name| !is_extended_resource(name) || allocatable.contains_key(name));
    let first = ["pods", "cpu", "memory", "ephemeral-storage"];
    let rest = names.iter().map(String::as_str);
    let rest = rest.filter(|name| !first.contains(name));
    let all = first.into_iter().chain(rest);
    all.filter_map(|name| {
        let of = |pod: &Pod| match name {
            "pods" => 1,
            _ if is_claimed(pod, name) => 0,
            _ => pod_request(pod, name),
        };
        let shortfall = Shortfall {
            name: name.to_owned(),
            requested: of(pod),
            used: others
                .iter()
                .map(|other| of(other))
                .fold(0, i64::saturating_add),
            capacity: match (name, allocatable.get(name)) {
                ("pods", None) => i64::MAX,
                (_, found) => found.copied().unwrap_or(0),
            },
        };
        (shortfall.requested > 0 && shortfall.missing() > 0).then_some(shortfall)
    })
    .collect()
}

fn check_ports(others: &[&Pod], pod: &Pod) -> Result<(), Rejection> {
    let mut ours = host_port::UsedPorts::default();
    ours.add(&host_port::of_pod(pod));
    if others
        .iter()
        .any(|other| ours.conflicts(&host_port::of_pod(other)))
    {
        let cause = "node(s) didn't have free ports for the requested pod ports";
        return Err(Rejection::predicate("NodePorts", cause));
    }
    Ok(())
}

fn check_affinity(node: &Node, pod: &Pod) -> Result<(), Rejection> {
    let spec = pod.spec.as_ref();
    if spec.is_none_or(|spec| RequiredNodeAffinity::compile(spec).matches_node(node)) {
        return Ok(());
    }
    let cause = "node(s) didn't match Pod's node affinity/selector";
    Err(Rejection::predicate("NodeAffinity", cause))
}

/// Rejects a pod that does not tolerate a `NoExecute` taint of the node. `NoSchedule` taints are left to the scheduler.
fn check_taints(node: &Node, pod: &Pod) -> Result<(), Rejection> {
    let taints = node
        .spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten());
    let mut evicting = taints.filter(|taint| taint.effect == TaintEffect::NoExecute);
    let tolerations = || {
        pod.spec
            .iter()
            .flat_map(|spec| spec.tolerations.iter().flatten())
    };
    if evicting.all(|taint| is_tolerated(tolerations(), taint)) {
        return Ok(());
    }
    let cause = "node(s) had taints that the pod didn't tolerate";
    Err(Rejection::predicate("TaintToleration", cause))
}
