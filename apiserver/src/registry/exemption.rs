//! Decides which updates a full store should still accept.
//!
//! Invariant: no create is exempt, and a tenant gets only a few exempt updates for each object that it has. The room that
//! the store keeps for exempt updates is small, and a namespace can delete no pod gracefully once it has used its share.

use corten_api::json::Get;
use corten_api::meta;
use corten_api::rules::pod::is_terminal_phase;
use corten_json::Value;

use super::Target;
use crate::access::authn::controller;
use crate::access::user::{GROUP_MASTERS, User};
use crate::storage::Exemption;

/// The namespaces with the Leases of the nodes and of the control plane.
const LEASE_NAMESPACES: [&str; 2] = ["kube-system", meta::NAMESPACE_NODE_LEASE];
/// The most finalizers that an exempt removal of a finalizer may leave. Without a limit, a tenant could have a large
/// object written once for each of thousands of finalizers.
const FINALIZERS_LEFT_MAX: usize = 4;
/// How many bytes a tenant's exempt update may add to an object. That leaves room for an entry in `managedFields`.
const GROWTH_BYTES_MAX: usize = 1 << 10;

/// The exemption for the update of `old` to `new` by `user`. `target` names the object. Returns `None` for an update
/// that can wait for space.
///
/// A terminating object goes away only after updates of its status and finalizers. The controllers and node agents that
/// make those updates work only while they can renew their Leases.
pub(super) fn exemption_of(
    user: &User,
    target: &Target,
    old: &Value,
    new: &Value,
) -> Option<Exemption> {
    if meta::is_deleting(new) {
        let is_needed = !meta::is_deleting(old)
            || is_trusted(user, target, new)
            || advances_deletion(target, old, new);
        return is_needed.then_some(Exemption::Deletion);
    }
    let is_system_lease = resource(target) == ("coordination.k8s.io", "leases")
        && LEASE_NAMESPACES.contains(&target.namespace.as_str());
    is_system_lease.then_some(Exemption::Renewal)
}

/// Whether `user` is a part of the cluster whose update of a terminating object to `new` is exempt, whatever it changes.
fn is_trusted(user: &User, target: &Target, new: &Value) -> bool {
    if user.node_name().is_some() {
        // A tenant's pod can make its node write statuses without end, for example by a readiness probe that flaps
        // during a long grace period. The deletion needs only the last status.
        let phase = new["status"]["phase"].as_str().unwrap_or_default();
        return resource(target) != ("", "pods") || is_terminal_phase(phase);
    }
    user.name == controller::MANAGER
        || user.in_group(controller::GROUP)
        || user.in_group(GROUP_MASTERS)
}

/// Whether the update of a terminating object is one of the few steps towards its removal: it removes one of the last
/// finalizers, or it cuts the grace period to a second or less.
fn advances_deletion(target: &Target, old: &Value, new: &Value) -> bool {
    let left = finalizer_count(target, new);
    let removes_finalizer = left < finalizer_count(target, old) && left <= FINALIZERS_LEFT_MAX;
    let grace = meta::deletion_grace_seconds(old).zip(meta::deletion_grace_seconds(new));
    let ends_grace = grace.is_some_and(|(before, after)| after < before && after <= 1);
    (removes_finalizer || ends_grace) && new.to_vec().len() <= old.to_vec().len() + GROWTH_BYTES_MAX
}

/// The number of an object's finalizers, including a Namespace's `spec.finalizers`.
fn finalizer_count(target: &Target, object: &Value) -> usize {
    let in_spec = match resource(target) {
        ("", "namespaces") => object["spec"].list("finalizers").len(),
        _ => 0,
    };
    meta::finalizers(object).len() + in_spec
}

fn resource(target: &Target) -> (&str, &str) {
    (target.descriptor.group(), target.descriptor.resource())
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::access::user::GROUP_NODES;

    fn tenant() -> User {
        User::authenticated("alice", ["tenants"])
    }

    /// A terminating pod in `phase`, with this number of finalizers and this grace period.
    fn terminating(finalizers: usize, grace_seconds: i64, phase: &str) -> Value {
        let mut pod = json!({"status": {"phase": phase}});
        meta::set_deletion(&mut pod, jiff::Timestamp::UNIX_EPOCH, grace_seconds);
        for number in 0..finalizers {
            meta::add_finalizer(&mut pod, &format!("example.org/{number}"));
        }
        pod
    }

    fn is_exempt(user: &User, old: &Value, new: &Value) -> bool {
        let target = Target::of("", "pods", "shop", "web").unwrap();
        exemption_of(user, &target, old, new) == Some(Exemption::Deletion)
    }

    #[test]
    fn only_the_leases_of_the_system_are_renewed() {
        for (namespace, expected) in [
            ("kube-system", Some(Exemption::Renewal)),
            ("kube-node-lease", Some(Exemption::Renewal)),
            ("shop", None),
        ] {
            let target = Target::of("coordination.k8s.io", "leases", namespace, "a").unwrap();
            let lease = json!({});
            assert_eq!(exemption_of(&tenant(), &target, &lease, &lease), expected);
        }
    }

    #[test]
    fn a_tenant_gets_only_the_few_updates_that_advance_a_deletion() {
        let pod = |finalizers, grace_seconds| terminating(finalizers, grace_seconds, "Running");
        let mut grown = pod(1, 30);
        meta::set_annotation(&mut grown, "a", "x".repeat(4096));
        for (what, old, new, expected) in [
            ("the first delete", json!({}), pod(0, 30), true),
            ("a finalizer less", pod(2, 30), pod(1, 30), true),
            ("all finalizers at once", pod(900, 30), pod(0, 30), true),
            ("kubectl delete --now", pod(0, 30), pod(0, 1), true),
            ("kubectl delete --force", pod(1, 1), pod(1, 0), true),
            ("a pod that stays", json!({}), json!({}), false),
            ("no progress", pod(1, 0), pod(1, 0), false),
            ("a status", pod(1, 30), terminating(1, 30, "Failed"), false),
            ("another propagation policy", pod(1, 0), pod(2, 0), false),
            ("one of many finalizers", pod(900, 30), pod(899, 30), false),
            ("one of many seconds", pod(0, 900), pod(0, 899), false),
            ("a finalizer less, and more data", pod(2, 30), grown, false),
        ] {
            assert_eq!(is_exempt(&tenant(), &old, &new), expected, "{what}");
        }
    }

    #[test]
    fn the_finalizer_in_the_spec_of_a_namespace_can_be_removed() {
        let target = Target::of("", "namespaces", "", "shop").unwrap();
        let new = terminating(1, 0, "Terminating");
        let mut old = new.clone();
        old["spec"] = json!({"finalizers": ["kubernetes"]});
        assert!(exemption_of(&tenant(), &target, &old, &new).is_some());
    }

    #[test]
    fn controllers_update_terminating_objects_and_a_node_writes_only_the_last_status() {
        let running = terminating(0, 30, "Running");
        let account = "system:serviceaccount:kube-system:namespace-controller";
        let controller = User::authenticated(account, [controller::GROUP]);
        assert!(is_exempt(&controller, &running, &running));
        assert!(is_exempt(&User::apiserver(), &running, &running));
        let node = User::authenticated("system:node:h2", [GROUP_NODES]);
        assert!(is_exempt(&node, &running, &terminating(0, 30, "Failed")));
        assert!(!is_exempt(&node, &running, &running));
    }
}
