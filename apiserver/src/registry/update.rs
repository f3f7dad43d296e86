//! The optimistic concurrency loop for PUT, PATCH, subresources and internal changes. Each attempt goes through
//! `write`.
//!
//! An update is expressed as a function of the current object, so that it can be recomputed after a conflict.
//!
//! Invariant: an error or a no-op result that was computed from the watch cache is returned only if the store has the
//! same revision of the object.

use std::borrow::Cow;
use std::sync::Arc;

use corten_api::meta;
use corten_api::status::{Reason, Status};
use corten_json::Value;

use super::admission::{self, Operation, Review};
use super::identity::{check_names, check_uid};
use super::write::{Outcome, Ownership, Part, Write, part_of};
use super::{Context, Registry, Reply, Target, managed_fields};
use crate::access::authz::Attributes;
use crate::fairness::compute::isolate_for_bytes;
use crate::http::verb::Verb;
use crate::storage::cache::Item;
use crate::storage::{Committed, Stored, Txn};

/// How many times an update is attempted before the request times out. Each failed attempt means that another writer
/// changed the object.
pub(super) const ATTEMPTS_MAX: usize = 50;
/// After this many attempts, an update queues behind this API server's other writers of the same object. Without the
/// queue, the last of n concurrent writers would need n attempts. Updates do not queue from the start, because the
/// first conflict often comes only from a stale watch cache.
const ATTEMPTS_UNQUEUED: usize = 2;

/// Computes the new object from the current one.
pub(super) type Compute<'a> = dyn FnMut(&Value) -> Result<Value, Status> + Send + 'a;

/// The result of one attempt to update an object.
enum Attempt {
    Done(Reply),
    /// The update changes nothing, so nothing was written. Holds the warnings for the client.
    Unchanged(Vec<String>),
    /// Another writer changed the object first. Holds the value that the store has now, or `None` if the object is
    /// gone.
    Conflict(Option<Stored>),
}

impl Registry {
    /// PUT of an object or of a subresource.
    pub async fn update(
        &self,
        context: &Context,
        target: &Target,
        object: Value,
    ) -> Result<Reply, Status> {
        target.require_verb(Verb::Update)?;
        if target.subresource == "scale" {
            return self.update_scale(context, target, &object).await;
        }
        check_names(target, &object)?;
        let part = part_of(target)?;
        let mut compute = |_: &Value| Ok(object.clone());
        let updated = self.modify(context, target, part, &mut compute).await;
        let creates =
            part == Part::Main && target.descriptor.strategy().properties().create_on_update;
        match updated {
            Err(status) if target.is_missing(&status) && creates => {
                // The object does not exist, so this PUT will create it. If the body has a UID, the request fails
                // instead, because that UID is a precondition that no missing object can meet.
                check_uid(target, &object, &Value::Null)?;
                self.require_create(context, target).await?;
                let mut object = object;
                meta::set_revision(&mut object, None);
                meta::set_name(&mut object, target.name.clone());
                self.create_object(context, target, object, Ownership::Compute)
                    .await
            }
            other => other,
        }
    }

    /// Checks that the user may create the target object. A PUT or an apply was authorized only as `update` or `patch`,
    /// and also needs `create` if the object does not exist.
    pub(super) async fn require_create(
        &self,
        context: &Context,
        target: &Target,
    ) -> Result<(), Status> {
        let descriptor = &target.descriptor;
        let attributes = Attributes::resource(
            &context.user,
            Verb::Create,
            descriptor.group(),
            descriptor.resource(),
        );
        let attributes = attributes
            .in_namespace(&target.namespace)
            .named(&target.name);
        self.authorizer().require(&attributes).await
    }

    /// Changes an object on the server's behalf, without admission or validation.
    pub(crate) async fn modify_internal(
        &self,
        target: &Target,
        compute: &mut Compute<'_>,
    ) -> Result<(), Status> {
        let context = Context::internal();
        self.modify(&context, target, Part::Internal, compute)
            .await
            .map(drop)
    }

    /// Applies `compute` to the current object and stores the result, retrying on conflicts.
    pub(super) async fn modify(
        &self,
        context: &Context,
        target: &Target,
        part: Part<'_>,
        compute: &mut Compute<'_>,
    ) -> Result<Reply, Status> {
        self.modify_with(context, target, part, Ownership::Compute, compute)
            .await
    }

    /// Applies `compute` to the current object and stores the result, retrying on conflicts. Unlike
    /// [`Registry::modify`], it lets the caller choose with `ownership` whether `managedFields` is recomputed, which
    /// server-side apply has already done.
    pub(super) async fn modify_with(
        &self,
        context: &Context,
        target: &Target,
        part: Part<'_>,
        ownership: Ownership,
        compute: &mut Compute<'_>,
    ) -> Result<Reply, Status> {
        let (mut current, mut fresh) = self.current(context, target, Operation::Update).await?;
        let mut _turn = None;
        for attempts in 0..ATTEMPTS_MAX {
            if attempts == ATTEMPTS_UNQUEUED {
                _turn = Some(self.batches.turn(target.store_key()).await);
            }
            // The size of the stored object decides whether the request needs a task of its own. However small a change
            // is, the whole object is validated.
            isolate_for_bytes(current.json_length()).await;
            let attempt = self
                .attempt(context, target, (part, ownership), &current, compute)
                .await;
            let result = match attempt {
                Ok(Attempt::Done(reply)) => return self.presented(target, reply).await,
                Ok(Attempt::Conflict(stored)) => {
                    current = self.decode_stored(target, stored)?;
                    fresh = true;
                    continue;
                }
                Ok(Attempt::Unchanged(warnings)) => {
                    let reply = Reply::item(Arc::clone(&current)).warn(warnings);
                    self.presented(target, reply).await
                }
                // If the store is unavailable, the error is returned at once. Other errors may come from a stale cached
                // object and lead to a fresh read from the store, but here that read would only make the client wait
                // for a second timeout.
                Err(status) if status.is(&Reason::ServiceUnavailable) => return Err(status),
                // After a timeout the update is not retried, because the store may already have applied it.
                Err(status) if status.is(&Reason::Timeout) => return Err(status),
                Err(status) => Err(status),
            };
            if fresh {
                return result;
            }
            let stored = self.store.get(&target.store_key()).await?;
            if stored
                .as_ref()
                .is_some_and(|stored| stored.mod_revision == current.revision)
            {
                return result;
            }
            current = self.decode_stored(target, stored)?;
            fresh = true;
        }
        Err(Status::server_timeout(
            &target.group_resource(),
            "update",
            1,
        ))
    }

    /// Reads the object that a write starts from, and returns it with a flag that is true if it came from the store.
    /// The watch cache is used unless it lacks the object or an admission webhook or policy will see the write.
    pub(super) async fn current(
        &self,
        context: &Context,
        target: &Target,
        operation: Operation,
    ) -> Result<(Arc<Item>, bool), Status> {
        let cached = self
            .cache(target)?
            .snapshot()
            .get(&target.namespace, &target.name)
            .cloned();
        if let Some(item) = cached
            && !self
                .is_dynamically_admitted(&Review {
                    context,
                    target,
                    operation,
                })
                .await?
        {
            return Ok((item, false));
        }
        let stored = self.store.get(&target.store_key()).await?;
        Ok((self.decode_stored(target, stored)?, true))
    }

    pub(super) fn decode_stored(
        &self,
        target: &Target,
        stored: Option<Stored>,
    ) -> Result<Arc<Item>, Status> {
        let stored = stored.ok_or_else(|| target.not_found())?;
        let descriptor = &self.cache(target)?.descriptor;
        let item = Item::decode(
            descriptor,
            &target.key(),
            &stored.value,
            stored.mod_revision,
        )?;
        Ok(Arc::new(item))
    }

    async fn attempt(
        &self,
        context: &Context,
        target: &Target,
        (part, ownership): (Part<'_>, Ownership),
        current: &Arc<Item>,
        compute: &mut Compute<'_>,
    ) -> Result<Attempt, Status> {
        let mut stored = current.value();
        let old = self.in_request_version(target, current, &stored).await?;
        let operation = Operation::Update;
        admission::own_pod(
            self,
            &Review {
                context,
                target,
                operation,
            },
            &old,
        )?;
        let mut write = Write {
            registry: self,
            context,
            target: Cow::Borrowed(target),
            part,
            old: Some((&old, current.revision)),
            ownership,
            charge_quota: true,
        };
        let mut prepared = write.prepare(compute(&old)?).await?;
        if super::delete::is_released(&target.descriptor, &prepared.object) {
            return self
                .remove_released(context, target, current, prepared.object)
                .await;
        }
        meta::set_revision(&mut stored, None);
        if ownership == Ownership::Keep
            && managed_fields::differ_only_in_times(&prepared.object, &stored)
        {
            prepared.object.clone_from(&stored);
        }
        if prepared.object == stored && !target.descriptor.is_custom() {
            return Ok(Attempt::Unchanged(prepared.warnings));
        }
        // A custom object is pruned and defaulted when it is read, so it can differ from the stored bytes even if the
        // update changes nothing. In that case it is written again, which makes the pruning and defaulting permanent.
        if prepared.object == stored {
            match self.store.get(&target.store_key()).await? {
                Some(raw) if raw.mod_revision == current.revision => {
                    if serde_json::from_slice::<Value>(&raw.value).is_ok_and(|raw| raw == stored) {
                        let reply = Reply::item(Arc::clone(current)).warn(prepared.warnings);
                        return Ok(Attempt::Done(reply));
                    }
                }
                newer => return Ok(Attempt::Conflict(newer)),
            }
        }
        Ok(match write.commit(prepared, Some(&stored)).await? {
            Outcome::Written(reply) => Attempt::Done(reply),
            Outcome::Conflict(stored) => Attempt::Conflict(stored),
        })
    }

    /// Removes a terminating object whose last finalizer this update has cleared.
    ///
    /// `last` is the object as the update left it, and is used only for the response. It is never stored, so the
    /// cluster IPs and node ports to release are those of the stored object.
    async fn remove_released(
        &self,
        context: &Context,
        target: &Target,
        current: &Arc<Item>,
        last: Value,
    ) -> Result<Attempt, Status> {
        let mut revision = current.revision;
        if !context.dry_run {
            let stored = current.value();
            let plan = self.plan_allocations(target, Some(&stored), None)?;
            let txn = Txn::delete(&target.store_key(), current.revision).and(plan.txn);
            let txn = txn.recording(self.recorder(context, target).delete(&stored, None));
            revision = match self.store.commit(&txn).await? {
                Committed::Applied(removal) => removal,
                Committed::Refused(mut states) => {
                    return Ok(Attempt::Conflict(states.swap_remove(0)));
                }
            };
            self.delete_endpoints_of(context, target).await;
        }
        let descriptor = &self.cache(target)?.descriptor;
        let item = Item::from_value(descriptor, &target.key(), last, revision)?;
        Ok(Attempt::Done(Reply::item(Arc::new(item))))
    }
}
