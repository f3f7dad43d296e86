//! Explains why an object that was deleted still exists.

use std::collections::BTreeSet;

use corten_api::messages::namespace::RemainingContent;
use corten_api::rules::keys::{FINALIZER_CLAIM, FINALIZER_POD_GROUP, FINALIZER_VOLUME};
use corten_api::rules::storage::{local, pod_claims, volume};
use corten_api::rules::{ConditionStatus, MetaExt, conditions, pod, pod_group};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde_json::json;

use crate::discovery::Served;
use crate::file_system;
use crate::finding::{Cause, FINDINGS_MAX, Finding, ObjectRef, under};
use crate::nfs;
use crate::node;
use crate::owner::Workload;
use crate::reason::Reason;
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{list, or_empty};

/// A deletion that has taken longer than this many seconds is stuck.
const STUCK_SECONDS: i64 = 30;
/// The maximum depth to which objects that wait for each other's deletion are followed. Real chains of owners are far
/// shorter.
const DEPTH_MAX: usize = 16;

/// The findings that explain why a deleted object still exists. Empty if the object is not being deleted.
pub(crate) fn findings(snapshot: &Snapshot, object: &ObjectRef, meta: &ObjectMeta) -> Vec<Finding> {
    Search {
        snapshot,
        visited: BTreeSet::new(),
        depth: 0,
        revisits: 0,
    }
    .findings(object, meta)
}

/// Returns a cause if the APIService of an aggregated API is not available.
pub(crate) fn api_service(service: &APIService) -> Option<Cause> {
    let mut all = service.status.as_ref()?.conditions.iter().flatten();
    let available = all.find(|it| it.type_ == "Available" && it.status != ConditionStatus::True)?;
    let object = ObjectRef::of(service);
    let cause = Cause::new(
        Reason::APIServiceUnavailable,
        &object,
        format!("the API {} does not answer", object.name),
    )
    .evidence(format!(
        "{}: {}",
        or_empty(&available.reason),
        or_empty(&available.message)
    ))
    .evidence("No namespace can be deleted meanwhile, because it may have objects there.");
    Some(cause.fix(
        "Repair its server. If that is gone for good, remove the APIService.",
        object.change("delete", ""),
    ))
}

struct Search<'a> {
    snapshot: &'a Snapshot,
    /// The objects that the search has already examined. Owners can share dependents, and can form cycles.
    visited: BTreeSet<ObjectRef>,
    /// The recursion depth of the search: how many objects in a chain are waiting for the deletion of the object that
    /// is being examined.
    depth: usize,
    /// How many times the search skipped an object because that object's causes were already reported.
    revisits: usize,
}

impl Search<'_> {
    fn findings(&mut self, object: &ObjectRef, meta: &ObjectMeta) -> Vec<Finding> {
        let Some(due) = meta
            .deletion_timestamp
            .as_ref()
            .filter(|_| self.depth < DEPTH_MAX)
        else {
            return Vec::new();
        };
        if !self.visited.insert(object.clone()) {
            self.revisits += 1;
            return Vec::new();
        }
        let revisits = self.revisits;
        self.depth += 1;
        let mut found = Vec::new();
        if object.is::<Namespace>() {
            found = self.namespace(object).unwrap_or_default();
        } else if object.is::<Pod>() {
            found = self.pod(object).unwrap_or_default();
        }
        // The object's finalizers are examined only if no other cause was found, because a finalizer may just be
        // waiting for that other cause to go away.
        if found.is_empty() {
            for (position, finalizer) in meta
                .finalizers
                .iter()
                .flatten()
                .enumerate()
                .take(FINDINGS_MAX)
            {
                let known = match finalizer.as_str() {
                    FINALIZER_CLAIM => self.claim_users(object),
                    FINALIZER_POD_GROUP => self.group_members(object),
                    FINALIZER_VOLUME => self.volume_user(object),
                    "foregroundDeletion" => self.dependents(meta),
                    _ => Some(vec![
                        self.finalizer(object, meta, position, finalizer).into(),
                    ]),
                };
                found.extend(known.unwrap_or_default());
            }
        }
        self.depth -= 1;
        if found.is_empty() && (self.depth == 0 || revisits == self.revisits) {
            let cause = Cause::new(
                Reason::Deleting,
                object,
                "the control plane has not finished with it",
            )
            .describe(object);
            found.push(cause.expected_if(!self.is_overdue(meta)).into());
        }
        // The deletion timestamp is the end of the grace period, so the deletion began one grace period earlier.
        let grace =
            jiff::SignedDuration::from_secs(meta.deletion_grace_period_seconds.unwrap_or(0));
        let since = crate::text::age(
            due.0.saturating_sub(grace).unwrap_or(due.0),
            self.snapshot.now(),
        );
        under(object, format!("Terminating for {since}"), found)
    }

    /// Whether a deleted object should long be gone. Its deletion timestamp is the end of its grace period, and so may
    /// lie far in the future.
    fn is_overdue(&self, meta: &ObjectMeta) -> bool {
        let now = self.snapshot.now().as_second();
        let due = meta.deletion_timestamp.as_ref();
        due.is_some_and(|due| now - due.0.as_second() > STUCK_SECONDS)
    }

    fn finalizer(
        &self,
        object: &ObjectRef,
        meta: &ObjectMeta,
        position: usize,
        name: &str,
    ) -> Cause {
        let key = format!("v:{}", json!(name));
        let managers = meta.managed_fields.iter().flatten().filter(|entry| {
            entry
                .fields_v1
                .as_ref()
                .is_some_and(|fields| fields.0["f:metadata"]["f:finalizers"].get(&key).is_some())
        });
        let managers = Vec::from_iter(managers.map(|entry| or_empty(&entry.manager)));
        let path = format!("/metadata/finalizers/{position}");
        let patch =
            json!([{"op": "test", "path": path, "value": name}, {"op": "remove", "path": path}]);
        Cause::new(Reason::Finalizer, object, format!("the finalizer {name} has not been removed"))
            .lines((!managers.is_empty()).then(|| format!("It was added by {}.", list(managers))))
            .fix(
                "Repair the controller that owns it. If that is gone, remove it; what it was to clean up then stays.",
                // No manifest has the finalizers of a deleted object, so no manager is asked.
                object.json_patch(&patch).text,
            )
            .expected_if(!self.is_overdue(meta))
    }

    /// Explains a deleted pod whose containers have not been seen to stop. `None` if the pod has no node or no grace
    /// period.
    fn pod(&self, object: &ObjectRef) -> Option<Vec<Finding>> {
        let pod = self.snapshot.get::<Pod>(&object.namespace, &object.name)?;
        let meta = &pod.metadata;
        let name = pod.spec.as_ref()?.node_name.as_ref()?;
        let grace = meta
            .deletion_grace_period_seconds
            .filter(|seconds| *seconds > 0)?;
        if let Some(Lookup::Found(host)) = self.snapshot.lookup::<Node>("", name)
            && !corten_api::rules::node::is_ready(&host)
        {
            let lost = node::findings(self.snapshot, &host).into_iter().next();
            let summary =
                format!("{name} is not ready, and cannot confirm that its pods have stopped");
            let cause = Cause::new(Reason::NodeLost, &ObjectRef::of(&*host), summary)
                .lines(lost.into_iter().flat_map(|it| it.cause.evidence))
                .fix(
                    "Bring the node back. Only if you know that it is switched off, force the deletion.",
                    object.kubectl("delete", "--force --grace-period=0"),
                );
            return Some(vec![cause.into()]);
        }
        if self.is_overdue(meta) {
            return Some(vec![self.overdue_pod(object, &pod, name).into()]);
        }
        let cause = Cause::new(
            Reason::Stopping,
            object,
            format!("its containers are stopping, with a grace period of {grace}s"),
        )
        .fix(
            "Wait, or cut the grace period short.",
            object.kubectl("delete", "--now"),
        );
        Some(vec![cause.expected().into()])
    }

    /// Explains a deleted pod whose grace period has long ended although its `node` is ready. A shorter grace period
    /// would not help such a pod.
    fn overdue_pod(&self, object: &ObjectRef, pod: &Pod, node: &str) -> Cause {
        let failed = self.snapshot.events(&pod.metadata).iter().find(|event| {
            matches!(
                or_empty(&event.reason),
                "FailedKillPod" | "FailedUnmount" | "FailedPreStopHook" | "WaitingForFileSystem"
            )
        });
        let message = failed.map_or("", |event| or_empty(&event.message));
        nfs::outage(self.snapshot, pod)
            .map(|cause| cause.evidence(message))
            .or_else(|| file_system::unkillable(object, node, message))
            .or_else(|| file_system::wait(object, node, message))
            .unwrap_or_else(|| {
                let summary = format!("its grace period is over, and {node} is not done with it");
                Cause::new(Reason::Stopping, object, summary)
                    .evidence(message)
                    .describe(object)
            })
    }

    fn claim_users(&mut self, claim: &ObjectRef) -> Option<Vec<Finding>> {
        let mut found = Vec::new();
        for user in self.snapshot.list::<Pod>(&claim.namespace)? {
            let is_bound = user.spec.as_ref().is_some_and(|it| it.node_name.is_some());
            if !is_bound || !pod_claims(&user).any(|(_, name)| name == claim.name) {
                continue;
            }
            let object = ObjectRef::of(&*user);
            let cause = Cause::new(Reason::ClaimInUse, claim, format!("{object} still uses it"))
                .lines(
                    pod::is_terminal(&user)
                        .then(|| "A pod that has ended counts until it is deleted.".to_owned()),
                )
                .evidence(self.fate_of_data(claim))
                .fix(
                    "Only if the claim is meant to go, delete the pod. Otherwise undo the claim's deletion.",
                    object.kubectl("delete", ""),
                );
            found.extend(self.or_else(&object, &user.metadata, cause));
        }
        Some(found)
    }

    /// Says what becomes of a deleted claim's data once no pod uses the claim.
    fn fate_of_data(&self, claim: &ObjectRef) -> String {
        let found = self
            .snapshot
            .get::<PersistentVolumeClaim>(&claim.namespace, &claim.name);
        let name = found.and_then(|it| it.spec.as_ref()?.volume_name.clone());
        let volume = name.and_then(|name| {
            self.snapshot
                .quietly(|| self.snapshot.get::<PersistentVolume>("", &name))
        });
        let fate = match volume {
            Some(it) if volume::reclaim_policy(&it) == "Retain" => {
                "Its volume then keeps the data."
            }
            Some(it) if local::node_of(&it).is_some() => {
                "Its data then stays in the trash, by default for 24 hours."
            }
            _ => "Its data may then go for good.",
        };
        format!(
            "The claim goes with the last pod that uses it, and a StatefulSet's next pod gets an empty one. {fate}"
        )
    }

    fn group_members(&mut self, group: &ObjectRef) -> Option<Vec<Finding>> {
        let pods = self.snapshot.list::<Pod>(&group.namespace)?;
        let mut found = Vec::new();
        for user in pods
            .iter()
            .filter(|it| pod_group::used_by(it) == Some(&group.name))
        {
            let object = ObjectRef::of(&**user);
            // The pod's controller is named as the user of the PodGroup only if it is a known workload. The pod's
            // author can write any owner reference, including one that names something outside the namespace.
            let owner = ObjectRef::controller_of(&user.metadata)
                .filter(|it| Workload::get(self.snapshot, it).is_some())
                .unwrap_or_else(|| object.clone());
            let cause = Cause::new(
                Reason::PodGroupInUse,
                group,
                format!("{owner} still uses it"),
            )
            .fix(
                "Wait until its pods have ended, or delete them.",
                owner.kubectl("delete", ""),
            );
            found.extend(self.or_else(&object, &user.metadata, cause));
        }
        Some(found)
    }

    fn volume_user(&mut self, object: &ObjectRef) -> Option<Vec<Finding>> {
        let volume = self.snapshot.get::<PersistentVolume>("", &object.name)?;
        let bound = volume::claim_ref(&volume)?;
        let claim = self
            .snapshot
            .get::<PersistentVolumeClaim>(or_empty(&bound.namespace), or_empty(&bound.name))?;
        let user = ObjectRef::of(&*claim);
        let cause = Cause::new(
            Reason::VolumeInUse,
            object,
            format!("it is bound to {user} in namespace {}", user.namespace),
        )
        .fix(
            "Delete the claim. The volume and perhaps its data then go for good.",
            user.kubectl("delete", ""),
        );
        Some(self.or_else(&user, &claim.metadata, cause))
    }

    /// If `object` is being deleted, returns the findings for why it still exists. Otherwise returns `cause`.
    fn or_else(&mut self, object: &ObjectRef, meta: &ObjectMeta, cause: Cause) -> Vec<Finding> {
        match meta.deletion_timestamp {
            Some(_) => self.findings(object, meta),
            None => vec![cause.into()],
        }
    }

    fn dependents(&mut self, owner: &ObjectMeta) -> Option<Vec<Finding>> {
        let namespace = owner.namespace();
        let kinds = self.snapshot.kinds()?;
        let kinds = kinds
            .iter()
            .filter(|it| it.resource.kind != "Event" && (it.is_namespaced || namespace.is_empty()));
        let blocks = |meta: &ObjectMeta| {
            let mut references = meta.owner_references.iter().flatten();
            references.any(|it| it.uid == owner.uid() && it.block_owner_deletion == Some(true))
        };
        Some(self.among(kinds, namespace, &blocks))
    }

    fn namespace(&mut self, object: &ObjectRef) -> Option<Vec<Finding>> {
        let namespace = self.snapshot.get::<Namespace>("", &object.name)?;
        let message = |type_| {
            let all = namespace
                .status
                .iter()
                .flat_map(|it| it.conditions.iter().flatten());
            conditions::find_true(all, type_).map(|it| or_empty(&it.message))
        };
        let mut found: Vec<Finding> = Vec::new();
        for type_ in [
            "NamespaceDeletionDiscoveryFailure",
            "NamespaceDeletionContentFailure",
        ] {
            let Some(message) = message(type_) else {
                continue;
            };
            let services = self.snapshot.list::<APIService>("").unwrap_or_default();
            let mut causes = Vec::from_iter(services.iter().filter_map(|it| api_service(it)));
            if causes.is_empty() {
                causes.push(
                    Cause::new(
                        Reason::ContentNotDeleted,
                        object,
                        "its objects cannot all be listed or deleted",
                    )
                    .evidence(message)
                    .describe(object),
                );
            }
            found.extend(causes.into_iter().map(Finding::from));
        }
        let remaining = message("NamespaceContentRemaining").and_then(RemainingContent::parse);
        if let Some(remaining) = remaining {
            let names = Vec::from_iter(remaining.resources.iter().map(|(name, _)| *name));
            let kinds = self.snapshot.kinds()?;
            let kinds = kinds
                .iter()
                .filter(|it| names.contains(&it.resource.qualified().as_str()));
            found.extend(self.among(kinds, &object.name, &|_| true));
        }
        Some(found)
    }

    /// Explains why objects are stuck in deletion, for those objects in `namespace` that are of one of `kinds` and
    /// whose metadata satisfies `counts`.
    fn among<'k>(
        &mut self,
        kinds: impl Iterator<Item = &'k Served>,
        namespace: &str,
        counts: &dyn Fn(&ObjectMeta) -> bool,
    ) -> Vec<Finding> {
        let mut found = Vec::new();
        for Served { resource, .. } in kinds.filter(|it| it.is_stored) {
            for meta in self
                .snapshot
                .metadata(resource, namespace)
                .iter()
                .flatten()
                .filter(|it| counts(it))
            {
                let object = ObjectRef::new(
                    &resource.group,
                    &resource.kind,
                    meta.namespace(),
                    meta.name(),
                );
                found.extend(self.findings(&object, meta));
            }
        }
        found
    }
}
