//! ComponentStatus: the health of scheduler, controllers and store members, computed on request.
//!
//! Scheduler and controllers are healthy while their leader Lease is renewed. A store member is healthy if it serves a
//! linearizable read.

use std::sync::Arc;

use corten_api::json::Get;
use corten_api::meta::GroupResource;
use corten_api::rules::ConditionStatus;
use corten_api::status::Status;
use corten_base::clock;
use corten_json::{Value, json};
use jiff::{SignedDuration, Timestamp};

use super::{List, Registry, Target};
use crate::storage::Revision;
use crate::storage::cache::{Item, Selection};

/// The components whose ComponentStatus comes from a leader election Lease: pairs of the component's name and its
/// Lease's name.
const LEADER_LEASES: [(&str, &str); 2] = [
    ("controller-manager", "kube-controller-manager"),
    ("scheduler", "kube-scheduler"),
];

impl Registry {
    /// Lists the ComponentStatus objects that match `selection`. The list has no pagination and no resource version.
    pub(super) async fn components(
        &self,
        target: &Target,
        selection: &Selection,
    ) -> Result<List, Status> {
        let mut items = self.all_components(target).await?;
        items.retain(|item| selection.matches(item));
        Ok(List {
            revision: Revision::ZERO,
            items,
            continue_token: None,
            remaining: None,
            shard: None,
        })
    }

    /// Computes the ComponentStatus that `target` names. Fails with 404 if there is no such component.
    pub(super) async fn component(&self, target: &Target) -> Result<Arc<Item>, Status> {
        let items = self.all_components(target).await?;
        let found = items.into_iter().find(|item| item.name() == target.name);
        // Upstream's "not found" message for a ComponentStatus uses the singular resource name.
        let one = GroupResource::new("", target.descriptor.singular().to_owned());
        found.ok_or_else(|| Status::not_found(&one, &target.name))
    }

    async fn all_components(&self, target: &Target) -> Result<Vec<Arc<Item>>, Status> {
        let now = clock::now();
        let mut states = Vec::new();
        for (name, lease) in LEADER_LEASES {
            states.push((name.to_owned(), self.leader_error(lease, now)?));
        }
        let members = self.store.member_errors().await.into_iter().enumerate();
        states.extend(members.map(|(i, lease_error)| (format!("etcd-{i}"), lease_error)));
        let item = |(name, lease_error): (String, Option<String>)| {
            let object = object(&name, lease_error);
            let item = Item::from_value(&target.descriptor, &name, object, Revision::ZERO)?;
            Ok(Arc::new(item))
        };
        states.into_iter().map(item).collect()
    }

    /// Checks the leader election Lease called `lease` in `kube-system`. Returns a message if its component has no live
    /// leader, and `None` if it is healthy.
    fn leader_error(&self, lease: &str, now: Timestamp) -> Result<Option<String>, Status> {
        let target = Target::of("coordination.k8s.io", "leases", "kube-system", lease)?;
        let snapshot = self.cache(&target)?.snapshot();
        let found = snapshot.get(&target.namespace, &target.name);
        Ok(match found {
            None => Some(format!("nobody has taken the lease {lease} yet")),
            Some(item) => lease_error(lease, &item.value()["spec"], now),
        })
    }
}

/// An error message if the Lease has no holder or has expired.
fn lease_error(lease: &str, spec: &Value, now: Timestamp) -> Option<String> {
    let renewed: Option<Timestamp> = spec["renewTime"].as_str().and_then(|it| it.parse().ok());
    let good_for = spec["leaseDurationSeconds"].as_i64().unwrap_or(0);
    let holder = spec.text("holderIdentity");
    match renewed {
        _ if holder.is_empty() => Some(format!("nobody holds the lease {lease}")),
        Some(at) if now.duration_since(at) <= SignedDuration::from_secs(good_for) => None,
        Some(at) => Some(format!(
            "{holder} renewed the lease {lease} last at {at:.0}"
        )),
        None => Some(format!("{holder} never renewed the lease {lease}")),
    }
}

fn object(name: &str, lease_error: Option<String>) -> Value {
    let healthy = ConditionStatus::from(lease_error.is_none());
    json!({
        "apiVersion": "v1",
        "kind": "ComponentStatus",
        "metadata": {"name": name},
        "conditions": [{
            "type": "Healthy",
            "status": healthy,
            "message": lease_error.unwrap_or_else(|| "ok".to_owned()),
        }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_healthy_while_its_lease_is_good() {
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().expect("a time");
        let said = |spec: Value| lease_error("kube-scheduler", &spec, now);
        let spec = |renewed: &str, holder: &str| json!({"renewTime": renewed, "holderIdentity": holder, "leaseDurationSeconds": 15});
        assert_eq!(said(spec("2026-01-01T00:00:50.000000Z", "a")), None);
        let cases = [
            (
                spec("2026-01-01T00:00:40.000000Z", "a"),
                "a renewed the lease kube-scheduler last at 2026-01-01T00:00:40Z",
            ),
            (
                spec("2026-01-01T00:00:50.000000Z", ""),
                "nobody holds the lease kube-scheduler",
            ),
            (
                json!({"holderIdentity": "a"}),
                "a never renewed the lease kube-scheduler",
            ),
        ];
        for (spec, expected) in cases {
            assert_eq!(said(spec).as_deref(), Some(expected));
        }
    }
}
