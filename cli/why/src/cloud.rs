//! Explains what a cloud controller manager has not done, or has reported, for a Node or a LoadBalancer Service.

use std::sync::Arc;

use corten_api::rules::cloud::{self, TAINT_SHUTDOWN, TAINT_UNINITIALIZED};
use corten_api::rules::{MetaExt, conditions, pod};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::finding::{Cause, Finding, KUBECTL, ObjectRef, command_about, kubectl, under};
use crate::program::program;
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::text::{or_empty, quote_name};

/// The namespace in which providers install their cloud controller manager.
const NAMESPACE: &str = "kube-system";
/// The Lease of a cloud controller manager's leader election, if it has one (`k8s.io/cloud-provider/options/options.go`).
const LEASE: &str = "cloud-controller-manager";
/// For how many seconds after its last renewal the Lease shows that a cloud controller manager runs.
const LEASE_SECONDS: i64 = 60;
/// Providers name the pods of their cloud controller manager with one of these words.
const POD_NAMES: [&str; 4] = ["cloud-controller", "cloud-provider", "-ccm-", "-cpi-"];

/// What the API shows of the cluster's cloud controller manager.
enum Controller {
    /// It runs. Its pod is `None` if it runs under an unknown name, or outside the cluster.
    Running(Option<Arc<Pod>>),
    /// None of its pods is ready. This is one of them.
    Down(Arc<Pod>),
    /// It has no pod, and renews no Lease.
    Absent,
    /// The user may not read its pods or its Lease.
    Unknown,
}

impl Controller {
    fn find(snapshot: &Snapshot) -> Self {
        let ((pods, lease), is_checked) = snapshot.checked(|| {
            let pods = snapshot.list::<Pod>(NAMESPACE);
            (pods, snapshot.get::<Lease>(NAMESPACE, LEASE))
        });
        let mut pods = pods.unwrap_or_default();
        pods.retain(|pod| (POD_NAMES.iter()).any(|word| pod.metadata.name().contains(word)));
        let renewed = lease.and_then(|lease| lease.spec.as_ref()?.renew_time.clone());
        let is_renewed = renewed
            .is_some_and(|time| snapshot.now().duration_since(time.0).as_secs() < LEASE_SECONDS);
        match (pods.iter().find(|it| pod::is_ready(it)), pods.first()) {
            (Some(ready), _) => Self::Running(Some(Arc::clone(ready))),
            (None, _) if is_renewed => Self::Running(None),
            (None, Some(first)) => Self::Down(Arc::clone(first)),
            (None, None) if is_checked => Self::Absent,
            (None, None) => Self::Unknown,
        }
    }

    /// The cause if no cloud controller manager runs. It is the same for all objects that wait for one.
    fn absence(&self) -> Option<Cause> {
        let summary = "no cloud controller manager runs";
        match self {
            Self::Absent => {
                let object = ObjectRef::named::<Lease>(NAMESPACE, LEASE);
                let cause = Cause::new(Reason::CloudControllerAbsent, &object, summary)
                    .evidence("Nodes have registered with the cloud provider `external`.")
                    .evidence(format!(
                        "No pod in {NAMESPACE} is named like one, and nobody renews its Lease."
                    ));
                Some(cause.inspect(
                    "Install that of your cloud (docs/guides/clouds.md). If you have, see why it has no pod.",
                    format!("{} why -n {NAMESPACE}\0", program()),
                ))
            }
            Self::Down(pod) => {
                let name = pod.metadata.name();
                let cause = Cause::new(
                    Reason::CloudControllerAbsent,
                    &ObjectRef::of(&**pod),
                    summary,
                )
                .evidence(format!("Its pod {name} is not ready."))
                .evidence(format!(
                    "That pod must tolerate the taint {TAINT_UNINITIALIZED}."
                ));
                Some(cause.inspect(
                    "See what the pod waits for.",
                    command_about("why", &ObjectRef::of(&**pod)),
                ))
            }
            Self::Running(_) | Self::Unknown => None,
        }
    }

    /// Adds to `cause` the command that leads to the cloud controller manager's log.
    fn with_log(&self, cause: Cause) -> Cause {
        let advice = "The log of the cloud controller manager has the reason.";
        match self {
            Self::Running(Some(pod)) => {
                let name = quote_name(pod.metadata.name());
                cause.inspect(advice, format!("{} logs {name}", kubectl(NAMESPACE)))
            }
            _ => cause.inspect(
                format!("{advice} Find its pod, unless it runs outside the cluster."),
                format!("{} get pods", kubectl(NAMESPACE)),
            ),
        }
    }
}

/// The findings for a node that waits for the cloud to initialize it, or to route its pod CIDR.
pub(crate) fn findings(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    let object = ObjectRef::of(node);
    let is_new = snapshot.is_recent(node.metadata.creation_timestamp.as_ref());
    if cloud::has_taint(node, TAINT_UNINITIALIZED) {
        let controller = Controller::find(snapshot);
        let cause = controller
            .absence()
            .unwrap_or_else(|| controller.with_log(uninitialized(node)).expected_if(is_new));
        let symptom = "takes no ordinary pods until the cloud has initialized it";
        return under(&object, symptom, [cause]);
    }
    let all = (node.status.iter()).flat_map(|status| status.conditions.iter().flatten());
    let Some(condition) = conditions::find_true(all, "NetworkUnavailable") else {
        return Vec::new();
    };
    let summary = format!(
        "the pod network of {} is reported as unavailable",
        object.name
    );
    let mut cause = Cause::new(Reason::NodeNetworkUnavailable, &object, summary)
        .evidence(or_empty(&condition.message));
    cause = if or_empty(&condition.reason) == "NoRouteCreated" {
        let failure = warning(snapshot, &node.metadata, "FailedToCreateRoute");
        Controller::find(snapshot).with_log(cause.lines(failure))
    } else {
        cause.describe(&object)
    };
    let symptom = "takes only pods on the host's network";
    under(&object, symptom, [cause.expected_if(is_new)])
}

/// The cause for a node that a running cloud controller manager leaves tainted. The controller logs why, and records no event.
fn uninitialized(node: &Node) -> Cause {
    let object = ObjectRef::of(node);
    let name = &object.name;
    let machine = match cloud::provider_id(node) {
        Some(id) => format!("The cloud must have a machine with the provider ID {id:.200}."),
        None => format!(
            "The Node has no provider ID, so the cloud must know its machine by the name {name}."
        ),
    };
    let addresses = cloud::provided_ips(node).map(|ips| {
        format!("The cloud must list the node's own addresses for that machine: {ips}.")
    });
    let summary = format!("the cloud controller manager has not initialized {name}");
    Cause::new(Reason::NodeUninitialized, &object, summary)
        .evidence(machine)
        .lines(addresses)
}

/// The cause for a silent node whose machine the cloud reports as switched off.
pub(crate) fn switched_off(node: &Node) -> Option<Cause> {
    let object = ObjectRef::of(node);
    let summary = format!(
        "the cloud reports that the machine of {} is switched off",
        object.name
    );
    let taint = "node.kubernetes.io/out-of-service=true:NoExecute";
    cloud::has_taint(node, TAINT_SHUTDOWN).then(|| {
        Cause::new(Reason::NodeSwitchedOff, &object, summary).fix(
            "Start the machine. If it is to stay off, release its pods and volumes, and remove this taint if it ever returns.",
            format!("{KUBECTL} taint node {} {taint} --overwrite", quote_name(&object.name)),
        )
    })
}

/// The cause for a LoadBalancer Service without a class and without an address, if the cloud should have given it one.
pub(crate) fn no_load_balancer(snapshot: &Snapshot, service: &Service) -> Option<Cause> {
    if let Some(message) = warning(snapshot, &service.metadata, "SyncLoadBalancerFailed") {
        let object = ObjectRef::of(service);
        let summary = "its load balancer could not be set up";
        let cause = Cause::new(Reason::NoLoadBalancerAddress, &object, summary);
        return Some(cause.evidence(message).describe(&object));
    }
    let nodes = snapshot.list::<Node>("")?;
    (nodes.iter()).find(|node| cloud::host_ips(node).is_some())?;
    Controller::find(snapshot).absence()
}

/// The message of the object's newest event with this `reason`.
fn warning(snapshot: &Snapshot, object: &ObjectMeta, reason: &str) -> Option<String> {
    let mut events = snapshot.events(object).iter();
    let event = events.find(|event| or_empty(&event.reason) == reason)?;
    event.message.clone()
}
