//! The delete verb: immediate, graceful, or deferred by finalizers.
//!
//! A pure function plans the deletion and a retry loop executes it. Invariant: an object is removed only when it has no
//! finalizers and no remaining grace period.

use std::sync::Arc;

use bytes::Bytes;
use corten_api::field::{FieldError, Path};
use corten_api::handle::Descriptor;
use corten_api::json::Get;
use corten_api::level::ApiLevel;
use corten_api::meta;
use corten_api::status::{Details, Status};
use corten_api::strategy::GracefulDelete;
use corten_json::{Document, Value};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use jiff::{SignedDuration, Timestamp};

use super::exemption::exemption_of;
use super::write::{encode, time_to_live};
use super::{Context, List, ListOptions, Registry, Reply, Target};
use crate::fairness::compute::isolate_for_bytes;
use crate::http::verb::Verb;
use crate::registry::admission::dynamic::Attributes;
use crate::registry::admission::{Operation, Review, protection};
use crate::storage::cache::Item;
use crate::storage::{Committed, Exemption, Revision, Txn};

/// How many objects a `deletecollection` request deletes concurrently.
const CONCURRENT_MAX: usize = 64;
/// How many times a delete is attempted before the request times out. Each failed attempt means that another writer
/// changed the object.
const ATTEMPTS_MAX: usize = 50;

/// The propagation policy for dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

/// The parsed `metav1.DeleteOptions` of a delete request.
#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    pub grace_period_seconds: Option<i64>,
    pub propagation: Option<Propagation>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    pub dry_run: bool,
}

impl DeleteOptions {
    /// Parses DeleteOptions from JSON. Null and an empty object give the default options.
    pub fn from_json(body: &Value) -> Result<Self, Status> {
        let text = |value: &Value| {
            value
                .as_str()
                .filter(|text| !text.is_empty())
                .map(str::to_owned)
        };
        let orphan = body["orphanDependents"].as_bool();
        let policy = body["propagationPolicy"].as_str();
        if orphan.is_some() && policy.is_some() {
            return Err(invalid(FieldError::invalid(
                &Path::new("propagationPolicy"),
                policy.unwrap_or(""),
                "orphanDependents and deletionPropagation cannot be both set",
            )));
        }
        let propagation = match (policy, orphan) {
            (Some(policy), _) => Some(Self::policy(policy)?),
            (None, Some(true)) => Some(Propagation::Orphan),
            (None, Some(false)) => Some(Propagation::Background),
            (None, None) => None,
        };
        let dry_runs = body.list("dryRun");
        if let Some(other) = dry_runs.iter().find(|stage| **stage != "All") {
            let path = Path::new("dryRun");
            let other = other.as_str().unwrap_or_default();
            return Err(invalid(FieldError::not_supported(&path, other, ["All"])));
        }
        Ok(Self {
            // A negative `gracePeriodSeconds` is treated as one second instead of being rejected, because Kubernetes
            // once allowed negative values.
            grace_period_seconds: body["gracePeriodSeconds"]
                .as_i64()
                .map(|seconds| if seconds < 0 { 1 } else { seconds }),
            propagation,
            uid: body["preconditions"]["uid"].as_str().map(str::to_owned),
            resource_version: text(&body["preconditions"]["resourceVersion"]),
            dry_run: !dry_runs.is_empty(),
        })
    }

    /// Reads a propagation policy.
    pub fn policy(text: &str) -> Result<Propagation, Status> {
        match text {
            "Background" => Ok(Propagation::Background),
            "Foreground" => Ok(Propagation::Foreground),
            "Orphan" => Ok(Propagation::Orphan),
            other => Err(invalid(FieldError::not_supported(
                &Path::new("propagationPolicy"),
                other,
                ["Foreground", "Background", "Orphan"],
            ))),
        }
    }
}

fn invalid(error: FieldError) -> Status {
    let kind = meta::GroupKind::new("meta.k8s.io", "DeleteOptions");
    Status::invalid(&kind, "", &[error])
}

/// The action that a delete request results in.
#[derive(Debug, PartialEq)]
enum Deletion {
    /// Remove the object from the store.
    Remove,
    /// Store this terminating object, which waits for finalizers or its grace period.
    Mark(Value),
    /// The object is already terminating and does not change.
    Pending,
}

impl Deletion {
    /// The exemption with which a full store accepts this action on `old`. A repeated delete is an update like any
    /// other, because it can change the propagation policy or the grace period again and again.
    fn exemption(&self, context: &Context, target: &Target, old: &Value) -> Option<Exemption> {
        match self {
            Self::Mark(new) => exemption_of(&context.user, target, old, new),
            Self::Remove | Self::Pending => Some(Exemption::Deletion),
        }
    }
}

impl Registry {
    /// Deletes one object.
    pub async fn delete(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
    ) -> Result<Reply, Status> {
        let reply = self.delete_object(context, target, options).await?;
        let reply = self.presented(target, reply).await?;
        if super::custom::is_definition(&target.descriptor) {
            // After deleting a CustomResourceDefinition, the request waits for the watch cache, so that the client's
            // next create of that kind is refused. A failed wait is ignored, because the deletion has succeeded anyway.
            drop(self.caches.wait_fresh().await);
        }
        let warning = target.descriptor.strategy().deletion_warning();
        // Some kinds warn on deletion about what happens to their dependents by default. That warning is left out if
        // the client chose a propagation policy explicitly.
        let warning = warning.filter(|_| options.propagation.is_none());
        Ok(reply.warn(warning.map(str::to_owned).into_iter().collect()))
    }

    async fn delete_object(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
    ) -> Result<Reply, Status> {
        target.require_verb(Verb::Delete)?;
        let (mut current, mut fresh) = self.current(context, target, Operation::Delete).await?;
        for _ in 0..ATTEMPTS_MAX {
            isolate_for_bytes(current.json_length()).await;
            let old = current.value();
            let checked = self.check_delete(context, target, options, &old, &current);
            if let Err(status) = checked.await {
                if fresh {
                    return Err(status);
                }
                current = self.decode_stored(target, self.store.get(&target.store_key()).await?)?;
                fresh = true;
                continue;
            }
            let plan_deletion = plan_deletion(&target.descriptor, &old, options, context.now);
            if context.dry_run || options.dry_run {
                return Ok(dry(target, &current, old, plan_deletion, context.now));
            }
            let key = target.store_key();
            let plan_deletion = self.mark_before_removal(context, target, &old, plan_deletion);
            let exemption = plan_deletion.exemption(context, target, &old);
            let (txn, marked) = match plan_deletion {
                Deletion::Pending if fresh => return Ok(Reply::item(current)),
                Deletion::Pending => {
                    current = self.decode_stored(target, self.store.get(&key).await?)?;
                    fresh = true;
                    continue;
                }
                Deletion::Remove => {
                    let plan = self.plan_allocations(target, Some(&old), None)?;
                    (Txn::delete(&key, current.revision).and(plan.txn), None)
                }
                Deletion::Mark(mut new) => {
                    meta::set_revision(&mut new, None);
                    let new = Document::of(&new);
                    let ttl = time_to_live(target);
                    let own = self.cache(target)?.begin_write(target.key(), new.clone());
                    (
                        Txn::update(&key, Bytes::from_owner(new), current.revision, ttl),
                        Some(own),
                    )
                }
            };
            let marked_bytes = marked.as_ref().map(|_| current.json_length());
            let txn = txn.recording(self.recorder(context, target).delete(&old, marked_bytes));
            match (self.store.commit(&txn.exempt(exemption)).await?, marked) {
                (Committed::Applied(revision), None) => {
                    self.delete_endpoints_of(context, target).await;
                    return Ok(removed(target, old, revision, context.now));
                }
                (Committed::Applied(revision), Some(own)) => {
                    let marked = own.applied(revision)?;
                    Box::pin(self.remove_if_released(context, target, &marked)).await?;
                    return Ok(Reply::item(marked));
                }
                (Committed::Refused(mut states), _) => {
                    current = self.decode_stored(target, states.swap_remove(0))?;
                    fresh = true;
                }
            }
        }
        Err(Status::server_timeout(
            &target.group_resource(),
            "delete",
            1,
        ))
    }

    /// In a test cluster, turns the removal of a pod into a write that marks it as terminating, which a second write then
    /// removes. Upstream does that, and some operators look for the `deletionTimestamp`. Real clusters save the write.
    fn mark_before_removal(
        &self,
        context: &Context,
        target: &Target,
        old: &Value,
        plan: Deletion,
    ) -> Deletion {
        let marks = !self.embedding.has_additions()
            && plan == Deletion::Remove
            && is_graceful(target, old)
            && meta::deletion_grace_seconds(old) != Some(0);
        if marks {
            Deletion::Mark(without_grace(old.clone(), context.now))
        } else {
            plan
        }
    }

    /// Removes the pod `marked` if nothing keeps it, which is the second write of [`Self::mark_before_removal`].
    async fn remove_if_released(
        &self,
        context: &Context,
        target: &Target,
        marked: &Item,
    ) -> Result<(), Status> {
        if self.embedding.has_additions() {
            return Ok(());
        }
        let object = marked.value();
        if is_released(&target.descriptor, &object) {
            let txn = Txn::delete(&target.store_key(), marked.revision);
            let txn = txn.recording(self.recorder(context, target).delete(&object, None));
            // If another write comes first, that write removes the pod, because it finds it released.
            self.store
                .commit(&txn.exempt(Some(Exemption::Deletion)))
                .await?;
        }
        Ok(())
    }

    /// If `removed` is a Service, deletes the Endpoints of the same name. That includes hand-written Endpoints, which
    /// no controller owns. A failure is only logged.
    pub(super) async fn delete_endpoints_of(&self, context: &Context, removed: &Target) {
        let resource = (removed.descriptor.group(), removed.descriptor.resource());
        let is_own_job = || self.embedding.controller_work || self.caches.level() == ApiLevel::V35;
        if resource != ("", "services") || !is_own_job() {
            return;
        }
        let deletion = async {
            let target = Target::of("", "endpoints", &removed.namespace, &removed.name)?;
            let stored = self.store.get(&target.store_key()).await?;
            let item = self.decode_stored(&target, stored)?;
            let all = Target::of("", "endpoints", "", "")?;
            if let Some(txn) = self.unadmitted(context, &all, &item) {
                self.store.commit(&txn).await?;
            }
            Ok::<(), Status>(())
        };
        match Box::pin(deletion).await {
            Err(status) if status.code() != 404 => {
                tracing::warn!(service = removed.key(), %status, "cannot delete the Endpoints of a deleted Service");
            }
            _ => {}
        }
    }

    /// Deletes all selected objects and returns their previous states.
    pub async fn delete_collection(
        &self,
        context: &Context,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<List, Status> {
        target.require_verb(Verb::DeleteCollection)?;
        let found = self.list(target, list).await?;
        let deletions = (0..found.items.len()).map(|at| {
            let item = &found.items[at];
            let one = Target {
                namespace: item.namespace().to_owned(),
                ..target.named(item.name())
            };
            let deletion = async move {
                context.admission.restart();
                match self.delete(context, &one, options).await {
                    // Another client has already deleted this object, which is not an error for the collection.
                    Err(status) if one.is_missing(&status) => Ok(()),
                    other => other.map(|_| ()),
                }
            };
            // Each deletion's future is boxed, because the compiler otherwise fails to infer the lifetimes of what
            // these futures borrow.
            Box::pin(deletion) as BoxFuture<'_, Result<(), Status>>
        });

        futures::stream::iter(deletions)
            .buffer_unordered(CONCURRENT_MAX)
            .try_collect::<Vec<()>>()
            .await?;
        Ok(found)
    }

    async fn check_delete(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
        old: &Value,
        current: &Item,
    ) -> Result<(), Status> {
        let failed = |field: &str, wanted: &str, found: &str| {
            Err(Status::precondition_failed(
                &target.group_resource(),
                &target.name,
                field,
                wanted,
                found,
            ))
        };
        if let Some(uid) = &options.uid
            && uid != meta::uid(old)
        {
            return failed("uid", uid, meta::uid(old));
        }
        let revision = current.revision.to_string();
        if let Some(wanted) = &options.resource_version
            && *wanted != revision
        {
            return failed("resourceVersion", wanted, &revision);
        }
        let review = Review {
            context,
            target,
            operation: Operation::Delete,
        };
        let attributes = Attributes {
            review,
            old: Some(old),
            managed_fields: None,
            delete_options: Some(options),
        };
        self.mutate_dynamic(attributes, &Value::Null).await?;
        self.admission.validate(self, &review, None, Some(old))?;
        Box::pin(protection::check(self, &review, old)).await?;
        self.validate_dynamic(attributes, &Value::Null).await
    }
}

impl Registry {
    /// Builds the transaction that deletes `item`, or marks it as terminating, without running admission. Returns
    /// `None` if the object is already terminating and waits for its finalizers.
    pub(super) fn unadmitted(
        &self,
        context: &Context,
        collection: &Target,
        item: &Item,
    ) -> Option<Txn> {
        let key = format!("{}{}", collection.store_key(), item.key);
        let old = item.value();
        let (txn, marked_bytes) = match plan_deletion(
            &collection.descriptor,
            &old,
            &DeleteOptions::default(),
            context.now,
        ) {
            Deletion::Pending => return None,
            Deletion::Remove => (Txn::delete(&key, item.revision), None),
            Deletion::Mark(mut new) => {
                meta::set_revision(&mut new, None);
                (
                    Txn::update(&key, encode(&new), item.revision, None),
                    Some(item.json_length()),
                )
            }
        };
        let record = self
            .recorder(context, collection)
            .delete(&old, marked_bytes);
        Some(txn.recording(record).exempt(Some(Exemption::Deletion)))
    }
}

/// Whether a terminating object can be removed: no finalizers and no grace period remain.
pub(super) fn is_released(descriptor: &Descriptor, object: &Value) -> bool {
    meta::is_deleting(object)
        && !has_finalizers(descriptor, object)
        && meta::deletion_grace_seconds(object).is_none_or(|seconds| seconds == 0)
}

/// Whether the object has finalizers, including a Namespace's `spec.finalizers`.
fn has_finalizers(descriptor: &Descriptor, object: &Value) -> bool {
    let content = is_namespace(descriptor)
        && object["spec"]["finalizers"]
            .as_array()
            .is_some_and(|list| !list.is_empty());
    content || !meta::finalizers(object).is_empty()
}

fn is_namespace(descriptor: &Descriptor) -> bool {
    descriptor.group().is_empty() && descriptor.resource() == "namespaces"
}

fn plan_deletion(
    descriptor: &Descriptor,
    old: &Value,
    options: &DeleteOptions,
    now: Timestamp,
) -> Deletion {
    let mut new = old.clone();
    let graceful = descriptor
        .strategy()
        .graceful_delete(old, options.grace_period_seconds);
    if meta::is_deleting(old) && graceful == GracefulDelete::Immediate {
        // The object is already terminating, but no grace period is running. In this state a repeated delete may still
        // change the propagation policy.
        set_propagation(&mut new, options.propagation);
        return match new {
            new if !has_finalizers(descriptor, &new) => Deletion::Remove,
            new if new != *old => Deletion::Mark(new),
            _ => Deletion::Pending,
        };
    }
    if meta::is_deleting(old) {
        // A running grace period can only be shortened.
        let Some(running) = meta::deletion_grace_seconds(old) else {
            return if has_finalizers(descriptor, old) {
                Deletion::Pending
            } else {
                Deletion::Remove
            };
        };
        let Some(wanted) = options
            .grace_period_seconds
            .filter(|wanted| *wanted < running)
        else {
            return if is_released(descriptor, old) {
                Deletion::Remove
            } else {
                Deletion::Pending
            };
        };
        let end = meta::parse_time(meta::deletion_timestamp(old)).unwrap_or(now);
        let end = end - SignedDuration::from_secs(running - wanted);
        // If the shortened grace period has already ended, one second is kept unless the client asked for zero. The
        // deletion then stays graceful, so the node must still confirm it.
        let grace = if end < now { wanted.min(1) } else { wanted };
        meta::set_deletion(&mut new, end.max(now), grace);
        return if is_released(descriptor, &new) {
            Deletion::Remove
        } else {
            Deletion::Mark(new)
        };
    }
    let wanted = options
        .propagation
        .or_else(|| default_propagation(descriptor, old));
    set_propagation(&mut new, wanted);
    let grace = match graceful {
        GracefulDelete::Immediate => 0,
        // The grace period is capped, because a longer one could end beyond the range of timestamps.
        GracefulDelete::After { seconds } => seconds.min(i32::MAX.into()),
    };
    meta::set_deletion(&mut new, now + SignedDuration::from_secs(grace), grace);
    descriptor.strategy().prepare_for_delete(&mut new, now);
    if is_namespace(descriptor) {
        // A Namespace has no grace period; it is removed once it is empty.
        meta::metadata_mut(&mut new).remove("deletionGracePeriodSeconds");
    }
    if is_released(descriptor, &new) {
        return Deletion::Remove;
    }
    if meta::generation(old) > 0 {
        meta::set_generation(&mut new, meta::generation(old) + 1);
    }
    if is_namespace(descriptor) {
        new["status"]["phase"] = Value::from("Terminating");
    }
    Deletion::Mark(new)
}

/// The propagation policy for a delete that names none. Kinds that are older than the garbage collector orphan their
/// dependents, unless the object's finalizers already choose a policy. `None` leaves the finalizers as they are.
fn default_propagation(descriptor: &Descriptor, object: &Value) -> Option<Propagation> {
    let decided = meta::has_finalizer(object, meta::FINALIZER_ORPHAN)
        || meta::has_finalizer(object, meta::FINALIZER_FOREGROUND);
    (descriptor.strategy().orphans_by_default() && !decided).then_some(Propagation::Orphan)
}

/// Records the propagation policy as finalizers for the garbage collector.
fn set_propagation(object: &mut Value, wanted: Option<Propagation>) {
    let Some(wanted) = wanted else { return };
    for (finalizer, policy) in [
        (meta::FINALIZER_ORPHAN, Propagation::Orphan),
        (meta::FINALIZER_FOREGROUND, Propagation::Foreground),
    ] {
        if wanted == policy {
            meta::add_finalizer(object, finalizer);
        } else {
            meta::remove_finalizer(object, finalizer);
        }
    }
}

/// Whether the object is of a kind with graceful deletion.
fn is_graceful(target: &Target, object: &Value) -> bool {
    let strategy = target.descriptor.strategy();
    strategy.graceful_delete(object, Some(0)) != GracefulDelete::Immediate
}

/// Marks an object as terminating, with a grace period of zero.
fn without_grace(mut object: Value, now: Timestamp) -> Value {
    if !meta::is_deleting(&object) {
        let generation = meta::generation(&object) + 1;
        meta::set_generation(&mut object, generation);
    }
    meta::set_deletion(&mut object, now, 0);
    object
}

/// The response after an object was removed. `last` is its final state, and `revision` is the revision of the removal.
fn removed(target: &Target, mut last: Value, revision: Revision, now: Timestamp) -> Reply {
    meta::set_revision(&mut last, Some(revision));
    if is_graceful(target, &last) {
        // An object of a kind with graceful deletion is returned as if it had first been marked as terminating.
        return Reply::value(without_grace(last, now));
    }
    if target.descriptor.returns_deleted_object() {
        return Reply::value(last);
    }
    let details = Details {
        name: target.name.clone(),
        group: target.descriptor.group().to_owned(),
        kind: target.descriptor.resource().to_owned(),
        uid: meta::uid(&last).to_owned(),
        ..Details::default()
    };
    Reply::status(Status::success(Some(details)).with_revision(Some(revision)))
}

fn dry(
    target: &Target,
    current: &Arc<Item>,
    old: Value,
    plan_deletion: Deletion,
    now: Timestamp,
) -> Reply {
    match plan_deletion {
        Deletion::Remove => removed(target, old, current.revision, now),
        Deletion::Mark(new) => Reply::value(new),
        Deletion::Pending => Reply::item(Arc::clone(current)),
    }
}

#[cfg(test)]
mod tests;
