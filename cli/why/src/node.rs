//! Explains why a node is not ready, or takes no pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::messages::node::DiskProblem;
use corten_api::rules::keys::TAINT_OUT_OF_SERVICE;
use corten_api::rules::node::{external_addresses, host_addresses, is_ready};
use corten_api::rules::{ConditionStatus, MetaExt, conditions};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition};

use crate::finding::{Cause, Finding, KUBECTL, ObjectRef, under};
use crate::reason::Reason;
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{age, list, or_empty, quote, quote_name};

/// A command that shows the free space and the free inodes of each file system of a host.
const DISK_USE: &str = "df -h --output=target,size,avail,iavail";
/// The node's pressure conditions. Each has its condition type, the reason of its cause, the resource that is short,
/// and a command that shows that resource's use on the host.
const PRESSURES: [(&str, Reason, &str, &str); 3] = [
    (
        "MemoryPressure",
        Reason::MemoryPressure,
        "memory",
        "ps -eo rss,comm --sort=-rss",
    ),
    ("DiskPressure", Reason::DiskPressure, "disk space", DISK_USE),
    (
        "PIDPressure",
        Reason::PIDPressure,
        "process IDs",
        "ps -eo nlwp,comm --sort=-nlwp",
    ),
];

/// The findings from the node's conditions, and from the report of its host.
pub(crate) fn findings(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    let mut found = of_conditions(snapshot, node);
    let mut of_host = crate::host::findings(node, snapshot.now());
    // The node agent and the host daemon both notice a disk that takes no writes.
    if found
        .iter()
        .any(|finding| finding.cause.reason == Reason::NodeDiskFailed)
    {
        of_host.retain(|finding| finding.cause.reason != Reason::HostDiskUnwritable);
    }
    found.extend(of_host);
    found.extend(crate::cloud::findings(snapshot, node));
    found.extend(under(
        &ObjectRef::of(node),
        "runs no pods",
        left_out_of_service(node),
    ));
    found
}

/// The findings for the node `name` of a pod that is Ready. A pod can stay so although its node is gone or not ready.
pub(crate) fn of_ready_pod(snapshot: &Snapshot, name: &str) -> Vec<Finding> {
    match snapshot.quietly(|| snapshot.lookup::<Node>("", name)) {
        Some(Lookup::Found(node)) if !corten_api::rules::node::is_ready(&node) => {
            findings(snapshot, &node)
        }
        Some(Lookup::Absent) if !name.is_empty() => {
            let summary = format!("the node {name} does not exist");
            let cause = Cause::new(
                Reason::MissingNode,
                &ObjectRef::named::<Node>("", name),
                summary,
            );
            let advice = "Its pods are deleted within a minute, unless the node registers again.";
            vec![cause.inspect(advice, format!("{KUBECTL} get nodes")).into()]
        }
        _ => Vec::new(),
    }
}

/// Returns a cause if a node is ready again, but still has the taint that released its pods while it was down.
fn left_out_of_service(node: &Node) -> Option<Cause> {
    let object = ObjectRef::of(node);
    let is_left = corten_api::rules::node::is_ready(node)
        && corten_api::rules::cloud::has_taint(node, TAINT_OUT_OF_SERVICE);
    let command = format!(
        "{KUBECTL} taint node {} {TAINT_OUT_OF_SERVICE}-",
        quote_name(&object.name)
    );
    let summary = format!(
        "{} is ready, but still has the taint {TAINT_OUT_OF_SERVICE}",
        object.name
    );
    is_left.then(|| {
        Cause::new(Reason::NodeOutOfService, &object, summary)
            .fix("If its old pods are gone, remove the taint.", command)
    })
}

fn of_conditions(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    let object = ObjectRef::of(node);
    let host = quote(node.metadata.name());
    let all = || {
        node.status
            .iter()
            .flat_map(|it| it.conditions.iter().flatten())
    };
    let ready = conditions::find(all(), "Ready");
    let since = |condition: &NodeCondition| snapshot.age(condition.last_transition_time.as_ref());
    let Some(ready) = ready.filter(|it| it.status != ConditionStatus::Unknown) else {
        let symptom = ready.map_or_else(
            || "NotReady".to_owned(),
            |it| format!("NotReady for {}", since(it)),
        );
        let is_new =
            ready.is_none() && snapshot.is_recent(node.metadata.creation_timestamp.as_ref());
        let last_words = crate::host::last_known_problems(node, snapshot.now());
        let cause = crate::cloud::switched_off(node)
            .unwrap_or_else(|| silent(snapshot, &object).lines(last_words));
        return under(&object, symptom, [cause.expected_if(is_new)]);
    };
    let mut found = Vec::new();
    if ready.status != ConditionStatus::True {
        let known = disk(&object, ready).or_else(|| crate::wireguard::failure(node));
        let cause = known.unwrap_or_else(|| {
            Cause::new(
                Reason::NodeNotReady,
                &object,
                "its agent reports that it cannot run pods",
            )
            .evidence(or_empty(&ready.message))
            .inspect("Look at the host.", format!("ssh {host} corten status"))
            .expected_if(snapshot.is_recent(node.metadata.creation_timestamp.as_ref()))
        });
        found = under(&object, format!("NotReady for {}", since(ready)), [cause]);
    }
    for (type_, reason, what, command) in PRESSURES {
        if let Some(condition) = conditions::find_true(all(), type_) {
            let cause = disk(&object, condition).unwrap_or_else(|| {
                Cause::new(
                    reason,
                    &object,
                    format!("{} is short of {what}", object.name),
                )
                .evidence(or_empty(&condition.message))
                .inspect(
                    format!("Find out what takes the {what}."),
                    format!("ssh {host} {command}"),
                )
            });
            found.extend(under(
                &object,
                format!(
                    "{type_} for {}: it evicts pods and takes no new ones",
                    since(condition)
                ),
                [cause],
            ));
        }
    }
    found
}

/// Returns a cause if the message of the node's `condition` names a disk.
fn disk(node: &ObjectRef, condition: &NodeCondition) -> Option<Cause> {
    let message = or_empty(&condition.message);
    let problem = DiskProblem::parse(message)?;
    let host = quote(&node.name);
    let summary = format!(
        "the disk {} of {} {}",
        problem.mount,
        node.name,
        problem.state.predicate()
    );
    let cause = if problem.state.is_shortage() {
        // The command does not name the directory, because the remote shell would interpret that text from the node.
        Cause::new(Reason::DiskPressure, node, summary).inspect(
            "Find out what takes the space or the inodes.",
            format!("ssh {host} {DISK_USE}"),
        )
    } else {
        Cause::new(Reason::NodeDiskFailed, node, summary).inspect(
            "Read the kernel's errors, and repair the disk. The node then gets ready by itself.",
            format!("ssh {host} dmesg --level=emerg,alert,crit,err"),
        )
    };
    Some(cause.evidence(message))
}

/// One cause for each address that several ready `nodes` give as their own, with the names of those nodes. Nodes behind
/// NAT may have equal addresses, and are told apart by their external ones.
pub(crate) fn shared_addresses(nodes: &[Arc<Node>]) -> Vec<(Cause, Vec<&str>)> {
    let mut claims = BTreeMap::<_, Vec<&Node>>::new();
    for node in nodes.iter().filter(|node| is_ready(node)) {
        if let Some(ip) = host_addresses(node).first() {
            claims.entry(*ip).or_default().push(node);
        }
    }
    claims.retain(|ip, nodes| {
        let outer = BTreeSet::from_iter(nodes.iter().map(|node| external_addresses(node)));
        let is_behind_nat =
            outer.len() == nodes.len() && !outer.iter().flatten().any(|it| it == ip);
        nodes.len() > 1 && !is_behind_nat
    });
    let cause = |ip: IpAddr, nodes: &[&Node]| {
        let names = list(nodes.iter().map(|node| node.metadata.name()));
        let summary = format!("the nodes {names} give the same address {ip} as their own");
        Cause::new(Reason::NodeAddressShared, &ObjectRef::of(nodes[0]), summary)
            .evidence("Only the host that has the address is reached there. The pods of the others are cut off.")
            .inspect(
                "Correct --node-ip on the other hosts, or remove them if they are not to be trusted.",
                format!("{KUBECTL} get nodes -o wide"),
            )
    };
    let mut found = Vec::new();
    for (ip, nodes) in claims {
        let names = nodes.iter().map(|node| node.metadata.name()).collect();
        found.push((cause(ip, &nodes), names));
    }
    found
}

/// The finding for a node that gives the same address as others.
pub(crate) fn shares_address(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    let nodes = snapshot.list::<Node>("").unwrap_or_default();
    let mut shared = shared_addresses(&nodes);
    shared.retain(|(_, names)| names.contains(&node.metadata.name()));
    shared.into_iter().map(|(cause, _)| cause.into()).collect()
}

/// The findings for the node `name`. Empty if the node does not exist or cannot be read.
pub(crate) fn named(snapshot: &Snapshot, name: &str) -> Vec<Finding> {
    snapshot
        .get::<Node>("", name)
        .map(|node| findings(snapshot, &node))
        .unwrap_or_default()
}

fn silent(snapshot: &Snapshot, node: &ObjectRef) -> Cause {
    let lease = snapshot.get::<Lease>("kube-node-lease", &node.name);
    let renewed = lease.and_then(|it| it.spec.as_ref()?.renew_time.clone());
    let renewed = renewed.map(|time| {
        format!(
            "It last renewed its Lease {} ago.",
            age(time.0, snapshot.now())
        )
    });
    let cause = certificate(snapshot, node).unwrap_or_else(|| {
        Cause::new(
            Reason::NodeSilent,
            node,
            format!("the agent of {} has stopped reporting", node.name),
        )
        .inspect(
            "The host is down or cut off, or its agent does not run.",
            format!("ssh {} corten status", quote(&node.name)),
        )
    });
    cause.lines(renewed)
}

/// Returns a cause if the node's newest request for a client certificate has not been fulfilled, or if the certificate
/// that was issued for it has expired.
fn certificate(snapshot: &Snapshot, node: &ObjectRef) -> Option<Cause> {
    let user = format!("system:node:{}", node.name);
    let requests = snapshot.list::<CertificateSigningRequest>("")?;
    let own = requests.iter().filter(|request| {
        request.spec.signer_name == corten_api::rules::keys::SIGNER_KUBELET_CLIENT
            && request.spec.username.as_ref() == Some(&user)
    });
    let request = own.max_by_key(|it| &it.metadata.creation_timestamp)?;
    let status = request.status.clone().unwrap_or_default();
    let name = request.metadata.name();
    if let Some(pem) = &status.certificate {
        let expiry = expiry(&pem.0).filter(|expiry| *expiry < snapshot.now())?;
        let summary = format!(
            "the certificate of {} expired {} ago",
            node.name,
            age(expiry, snapshot.now())
        );
        let advice = "It can no longer renew it. Join the host again with a new token.";
        return Some(
            Cause::new(Reason::NodeCertificateExpired, node, summary)
                .inspect(advice, format!("ssh {} corten status", quote(&node.name))),
        );
    }
    let cause = Cause::new(
        Reason::NodeCertificateNotIssued,
        node,
        format!("{} has not been given a new certificate", node.name),
    );
    Some(match status.conditions.iter().flatten().next_back() {
        Some(condition) => cause
            .evidence(format!(
                "Its request {name} is {}. {}",
                condition.type_,
                or_empty(&condition.message)
            ))
            .describe(&ObjectRef::of(&**request)),
        None => cause
            .evidence(format!("Its request {name} waits for approval."))
            .fix(
                "If the host is yours, approve it.",
                format!("{KUBECTL} certificate approve {}", quote_name(name)),
            ),
    })
}

/// When the first certificate of a PEM chain expires.
pub(crate) fn expiry(chain: &[u8]) -> Option<jiff::Timestamp> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(chain).ok()?;
    let seconds = pem.parse_x509().ok()?.validity().not_after.timestamp();
    jiff::Timestamp::from_second(seconds).ok()
}
