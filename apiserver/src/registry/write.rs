//! The write path of create, update, patch, server-side apply and subresources.
//!
//! [`Write::prepare`] runs the steps of a write in order, and [`Write::commit`] stores the result. The modules `create`
//! and `update` handle retries. Deletion, which takes no object from the client, is in `delete`.
//!
//! Invariant: every transaction is conditional on the revision that the object was computed from.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use corten_api::custom::same_content;
use corten_api::field::{FieldError, Path};
use corten_api::kinds::core::service;
use corten_api::level::ApiLevel;
use corten_api::managed::{ObjectType, validate_given};
use corten_api::meta;
use corten_api::status::Status;
use corten_api::{schema, strategy};
use corten_json::{Map, Value};

use super::admission::dynamic::Attributes;
use super::admission::namespace::commit_while_active;
use super::admission::{Operation, Review};
use super::allocators::{AddressPool, Plan};
use super::custom::is_definition;
use super::exemption::exemption_of;
use super::{Context, Registry, Reply, Target, embedded, identity, managed_fields, names};
use crate::http::verb::Verb;
use crate::storage::cache::{Item, document_of, read_built_in};
use crate::storage::history::Record;
use crate::storage::{Committed, Revision, Stored, Txn};

/// The store's default limit on the size of a request, in bytes. The store itself enforces the limit, and may be
/// configured with a different one.
const STORE_BYTES_MAX: usize = 1536 << 10;
/// The margin in bytes below the store's request limit into which an object may not grow. It leaves room for marking
/// the object as deleted, and for the longer header of another encryption key.
const RESERVED_BYTES: usize = 4 << 10;
/// The JSON nesting levels below the parser's depth limit that a stored object may not use. Lists, watch events and
/// reviews wrap an object in further levels, and must still be parseable.
const RESERVED_LEVELS: usize = 4;

/// One attempt to write an object.
pub(super) struct Write<'a> {
    pub(super) registry: &'a Registry,
    pub(super) context: &'a Context,
    /// The object that is written. For a create with `generateName`, its name is empty until [`Write::prepare`] has
    /// picked one.
    pub(super) target: Cow<'a, Target>,
    pub(super) part: Part<'a>,
    /// The stored object in the API version of the request, and its revision; `None` for a create.
    pub(super) old: Option<(&'a Value, Revision)>,
    pub(super) ownership: Ownership,
    /// False if an earlier attempt has already charged the ResourceQuotas for this object.
    pub(super) charge_quota: bool,
}

/// Which part of an object a request writes: the main resource or a subresource. This decides which of the kind's
/// update and validation rules apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part<'a> {
    /// The main resource.
    Main,
    /// The `status` subresource.
    Status,
    /// Another subresource whose body is the object itself, such as `resize` or `finalize`.
    Sub(&'a str),
    /// A change computed by the server, such as a binding. Skips defaulting, field ownership, admission and validation.
    Internal,
}

/// Where `metadata.managedFields` comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ownership {
    /// The request's field manager becomes the owner of the fields that changed.
    Compute,
    /// The object's `managedFields` are kept as they are, because server-side apply has already computed them.
    Keep,
}

/// An object that is ready to be stored.
pub(super) struct Prepared {
    /// The object to store, in its storage version. It has no resourceVersion, except in a dry-run create.
    pub(super) object: Value,
    /// Texts of the `Warning` headers.
    pub(super) warnings: Vec<String>,
    /// Cluster IPs and node ports to claim or release in the same transaction.
    allocations: Plan,
}

/// The result of a commit.
pub(super) enum Outcome {
    /// The object was stored, or would have been in a dry run.
    Written(Reply),
    /// Another writer changed the object, or took a cluster IP or node port that it needs, first. Holds the current
    /// value of the object's key in the store, if there is one.
    Conflict(Option<Stored>),
}

impl Write<'_> {
    /// Turns a decoded object into the object to store, by running defaulting, admission and validation. The only side
    /// effects are webhook calls and the ResourceQuota charge.
    ///
    /// Fails with 409 for a failed precondition, 422 for an invalid object, and the plugin's status if admission rejects it.
    pub(super) async fn prepare(&mut self, mut object: Value) -> Result<Prepared, Status> {
        let registry = self.registry;
        let admission = &self.registry.admission;
        let old = self.old.map(|(old, _)| old);
        let level = registry.level_serving(&self.target).await?;

        // Preconditions come first, so that a stale object gets a conflict and not a validation error.
        self.identify(&mut object)?;
        let given = meta::metadata_mut(&mut object).remove("managedFields");
        if self.part == Part::Internal {
            managed_fields::set(&mut object, given.unwrap_or_default());
            return self.finish(object, Vec::new());
        }

        self.check_managed_fields(given.as_ref())?;
        self.check_list_limits(&object, level)?;
        let mut is_unlabelled = old.is_none() && meta::labels(&object).is_none_or(Map::is_empty);

        // Defaults are filled in at this point, so that field ownership, admission and validation all see a complete
        // object.
        if !self.is_unchanged_apply(&object) {
            let strategy = self.target.descriptor.strategy();
            strategy.default_changes(&mut object, old.unwrap_or(&Value::Null));
            strategy.default_for_level(&mut object, old.unwrap_or(&Value::Null), level);
        }
        self.normalize(&mut object);

        // `managedFields` is computed before admission runs, so that the client does not become the owner of fields
        // that an admission plugin adds.
        let managers =
            (self.part == Part::Main).then(|| self.managers(&mut object, given.as_ref()));

        // Mutating admission runs before the kind's strategy. The strategy then resets any field that this request may
        // not write, such as `status` in a write to the main resource, even if admission changed it.
        admission
            .admit(registry, &self.review(), &mut object, old)
            .await?;
        let owners = managers.as_ref().or(given.as_ref());
        if let Some(mutated) = registry
            .mutate_dynamic(self.attributes(owners), &object)
            .await?
        {
            object = mutated;
            self.normalize(&mut object);
            is_unlabelled = false;
            // The object's identity is checked again after mutating admission. A webhook or policy may set the name of
            // a new object, but cannot change the namespace or rename an existing object.
            self.identify(&mut object)?;
            meta::name(&object).clone_into(&mut self.target.to_mut().name);
        }
        self.apply_strategy(&mut object, level);
        if is_unlabelled {
            self.target.descriptor.strategy().init_labels(&mut object);
        }
        self.generate_name(&mut object)?;
        self.assign_ip_families(&mut object)?;

        // The kind's validation precedes validating admission, so that plugins can rely on a valid object.
        let mut warnings = self.validate(&object, level)?;
        admission.validate(registry, &self.review(), Some(&object), old)?;
        admission
            .validate_consistently(registry, &self.review(), &object, old)
            .await?;
        registry
            .validate_dynamic(self.attributes(owners), &object)
            .await?;
        if old.is_none() && !self.context.dry_run {
            // Upstream rejects a resourceVersion on a new object in its storage layer, which a dry run never reaches
            // (k8s.io/apiserver/pkg/registry/generic/registry/dryrun.go). The storage layer comes after admission, so a
            // webhook may remove the resourceVersion, and a denial by admission takes precedence.
            identity::check_no_revision(&object)?;
        }

        // ResourceQuotas are charged after all other admission steps, because the charge is written to the store.
        // Writes to a subresource are charged as well, since some of them, such as a pod resize, increase usage.
        if self.charge_quota {
            admission
                .charge(registry, &self.review(), &object, old)
                .await?;
        }

        // For a subresource, field ownership is computed only now, so that the client owns only the changes that the
        // kind's strategy let through.
        let managers = managers.unwrap_or_else(|| self.managers(&mut object, given.as_ref()));
        managed_fields::set(&mut object, managers);

        // Warnings and the allocation of cluster IPs and node ports come last, so that they apply to the final,
        // accepted object.
        warnings.extend(self.warnings(&object));
        let object = registry.in_storage_version(&self.target, object).await?;
        self.finish(object, warnings)
    }

    /// Stores the object, its allocations and its history in one transaction. `stored` is the old object in its stored version.
    ///
    /// Fails with 422 if the client asked for a cluster IP or node port that is taken, as a retry cannot help then.
    pub(super) async fn commit(
        &self,
        prepared: Prepared,
        stored: Option<&Value>,
    ) -> Result<Outcome, Status> {
        if self.context.dry_run {
            return self.dry_run(prepared).await;
        }
        let Prepared {
            mut object,
            warnings,
            allocations,
        } = prepared;
        let registry = self.registry;
        let target = &*self.target;
        let old = self.old_revision();
        let cache = registry.cache(target)?;
        let mut own = None;
        let value = document_of(&cache.descriptor, &object);
        let length = value.as_ref().len();
        let user = &self.context.user;
        let exemption = stored.and_then(|stored| exemption_of(user, target, stored, &object));
        self.check_size(stored, length)?;
        let record = self.record(stored, &object, length);
        let committed = if is_definition(&target.descriptor) {
            // Only the status changes from here on. A tree that is read from `value` copies the text of the schemas
            // when it is serialized again.
            object = value.value();
            let now = self.context.now;
            Box::pin(registry.commit_definition(target, &mut object, old, now, record, exemption))
                .await?
        } else {
            drop(object.take());
            let allocating = allocations.fitted(&registry.store).await?;
            own = Some(cache.begin_write(target.key(), value.clone()));
            let txn = Txn::put(
                &target.store_key(),
                bytes::Bytes::from_owner(value),
                old,
                time_to_live(target),
            );
            let txn = txn.and(allocating).recording(record).exempt(exemption);
            match old {
                Some(_) => registry.store.commit(&txn).await?,
                None => commit_while_active(registry, target, txn).await?,
            }
        };
        match committed {
            Committed::Applied(revision) => {
                let item = match own {
                    Some(own) => own.applied(revision)?,
                    None => Arc::new(Item::from_value(
                        &cache.descriptor,
                        &target.key(),
                        object,
                        revision,
                    )?),
                };
                Ok(Outcome::Written(Reply::item(item).warn(warnings)))
            }
            Committed::Refused(mut states) => {
                // The transaction's first guard is on the object's key. The other guards are on the keys of its cluster
                // IPs and node ports.
                let current = states.first_mut().and_then(Option::take);
                let taken = states.iter().flatten().map(|stored| stored.key.as_str());
                if current.as_ref().map(|stored| stored.mod_revision) == self.old_revision()
                    && let Some(error) = allocations.demanded(taken)
                {
                    return Err(self.invalid(&[error]));
                }
                Ok(Outcome::Conflict(current))
            }
        }
    }

    /// Fails if an object of `length` bytes is too large for the store, or for its namespace's share of memory.
    fn check_size(&self, stored: Option<&Value>, length: usize) -> Result<(), Status> {
        if (STORE_BYTES_MAX - RESERVED_BYTES..=STORE_BYTES_MAX).contains(&length)
            && stored.is_none_or(|stored| encode(stored).len() < length)
        {
            return Err(crate::storage::Error::TooLarge.into());
        }
        self.registry
            .check_memory(&self.context.user, &self.target, stored, length)
    }

    fn record(&self, stored: Option<&Value>, new: &Value, new_bytes: usize) -> Option<Record> {
        let recorder = self.registry.recorder(self.context, &self.target);
        match (self.part, stored.zip(self.old_revision())) {
            (Part::Status | Part::Internal, _) => None,
            (_, None) => recorder.create(new),
            (_, Some(old)) => recorder.update(old, new, new_bytes),
        }
    }

    /// Checks the client's preconditions and sets the metadata that the request path determines.
    fn identify(&self, object: &mut Value) -> Result<(), Status> {
        let target = &*self.target;
        let Some((old, revision)) = self.old else {
            return identity::assign(self.context, target, object);
        };
        let required = self.part != Part::Internal
            && !target
                .descriptor
                .strategy()
                .properties()
                .unconditional_update;
        identity::check_revision(target, required, object, revision)?;
        identity::check_uid(target, object, old)?;
        meta::set_gvk(object, &target.descriptor.gvk());
        meta::set_name(object, target.name.clone());
        meta::set_namespace(object, target.namespace.clone());
        Ok(())
    }

    /// Normalizes how the zero values in a built-in object are written, such as an absent field versus an empty one.
    /// Later steps then do not mistake a different spelling of the same value for a change.
    fn normalize(&self, object: &mut Value) {
        if let Some(ObjectType::BuiltIn(ty)) = self.target.descriptor.object_type() {
            let old = self.old.map_or(&Value::Null, |(old, _)| old);
            schema::normalize(ty, object, old, self.registry.caches.form());
        }
    }

    /// Whether this is a server-side apply that leaves a custom object unchanged, in which case defaulting is skipped.
    /// The stored object lacks the defaults that only the request's API version has, so adding them would count as a
    /// change on every apply.
    fn is_unchanged_apply(&self, object: &Value) -> bool {
        let same_metadata = |old: &Value| {
            let fields = ["labels", "annotations", "finalizers", "ownerReferences"];
            fields
                .iter()
                .all(|it| object["metadata"][it] == old["metadata"][it])
        };
        self.ownership == Ownership::Keep
            && self.target.descriptor.is_custom()
            && self
                .old
                .is_some_and(|(old, _)| same_content(object, old) && same_metadata(old))
    }

    /// Validates the `managedFields` that a client sent. Only an update of the main resource accepts them, so they are
    /// not checked in any other write.
    fn check_managed_fields(&self, given: Option<&Value>) -> Result<(), Status> {
        let errors = match (self.part, self.ownership, given.zip(self.old)) {
            (Part::Main, Ownership::Compute, Some((given, (old, _)))) => validate_given(given, old),
            _ => Vec::new(),
        };
        if errors.is_empty() {
            Ok(())
        } else {
            Err(self.invalid(&errors))
        }
    }

    /// Fails with 422 if a list in `object` has too many items. This is checked before defaulting and admission,
    /// because those add data to each item. Validation checks the limits again later.
    fn check_list_limits(&self, object: &Value, level: ApiLevel) -> Result<(), Status> {
        let strategy = self.target.descriptor.strategy();
        let errors = self
            .operation()
            .validate_list_limits(level, strategy, object);
        errors
            .into_result()
            .map(drop)
            .map_err(|errors| self.invalid(&errors))
    }

    /// Computes the `managedFields` of the object that is written. `given` is the `managedFields` value that the object
    /// arrived with.
    fn managers(&self, object: &mut Value, given: Option<&Value>) -> Value {
        match (self.ownership, self.old) {
            (Ownership::Keep, _) => given.cloned().unwrap_or_default(),
            (Ownership::Compute, None) => {
                managed_fields::after_create(self.context, &self.target, object)
            }
            (Ownership::Compute, Some((old, _))) => {
                if self.part == Part::Main {
                    // If the kind has a `status` subresource, a status sent to the main resource is ignored. The stored
                    // status is put back before `managedFields` is computed, so that the client does not become its
                    // owner.
                    self.target
                        .descriptor
                        .strategy()
                        .properties()
                        .keep_status(object, old);
                }
                managed_fields::after_update(self.context, &self.target, old, object, given)
            }
        }
    }

    fn operation(&self) -> strategy::Operation<'_> {
        match (self.old, self.part) {
            (None, _) => strategy::Operation::Create,
            (Some((old, _)), Part::Main | Part::Internal) => strategy::Operation::Update(old),
            (Some((old, _)), Part::Status) => strategy::Operation::Status(old),
            (Some((old, _)), Part::Sub(name)) => strategy::Operation::Subresource(name, old),
        }
    }

    fn apply_strategy(&self, object: &mut Value, level: ApiLevel) {
        let strategy = self.target.descriptor.strategy();
        let operation = self.operation();
        let embedding = &self.registry.embedding;
        embedded::drop_disabled(embedding, &self.target, object, operation.old());
        operation.prepare_at(level, strategy, object);
        if let (Part::Main, Some(old)) = (self.part, operation.old()) {
            embedded::raise_generation(embedding, &self.target, object, old);
        }
        strategy.record_request(object, operation.old(), &self.context.request());
    }

    /// Picks a name from `generateName` if the object has none.
    fn generate_name(&mut self, object: &mut Value) -> Result<(), Status> {
        if !self.target.name.is_empty() {
            return Ok(());
        }
        let prefix = meta::generate_name(object);
        if prefix.is_empty() {
            let path = Path::new("metadata.name");
            let error = FieldError::required(&path, "name or generateName is required");
            return Err(self.invalid(&[error]));
        }
        let target = self.target.to_mut();
        target.name = names::generate(prefix);
        target
            .descriptor
            .strategy()
            .set_generated_name(object, &target.name);
        Ok(())
    }

    /// Completes the `ipFamilies` of a Service. The Service strategy cannot do that, because the families depend on
    /// this API server's configured cluster IP ranges.
    fn assign_ip_families(&self, object: &mut Value) -> Result<(), Status> {
        let kind = &self.target.descriptor;
        if self.part != Part::Main || (kind.group(), kind.resource()) != ("", "services") {
            return Ok(());
        }
        let cluster = self.registry.allocators.service_cidr.families();
        let errors = service::assign_families(object, self.old.map(|(old, _)| old), &cluster);
        if errors.is_empty() {
            Ok(())
        } else {
            Err(self.invalid(&errors))
        }
    }

    /// Runs the kind's validation, which is in `api/src/kinds/<group>/<kind>.rs`, and returns its warnings.
    fn validate(&self, object: &Value, level: ApiLevel) -> Result<Vec<String>, Status> {
        let errors = self
            .operation()
            .validate_at(level, self.target.descriptor.strategy(), object);
        let warnings = errors
            .into_result()
            .map_err(|errors| self.invalid(&errors))?;
        let errors = embedded::validate(&self.registry.embedding, &self.target, self.part, object);
        if errors.is_empty() {
            Ok(warnings)
        } else {
            Err(self.invalid(&errors))
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let registry = self.registry;
        let strategy = self.target.descriptor.strategy();
        let old = self.old.map(|(old, _)| old);
        let mut warnings = match old {
            None => strategy.warnings_of_new(object),
            Some(_) => Vec::new(),
        };
        // Warnings about the spec are not repeated while it stays the same.
        let generation = meta::generation(object);
        let same_spec =
            generation > 0 && old.is_some_and(|old| meta::generation(old) == generation);
        if self.part == Part::Main && !same_spec {
            warnings.extend(strategy.warnings(object));
        }
        warnings.extend(
            registry
                .admission
                .warnings(registry, &self.review(), object, old),
        );
        warnings
    }

    /// Allocates a Service's cluster IP and node ports, and converts the object to its storage version.
    fn finish(&self, mut object: Value, warnings: Vec<String>) -> Result<Prepared, Status> {
        let target = &*self.target;
        let old = self.old.map(|(old, _)| old);
        let allocations = self
            .registry
            .plan_allocations(target, old, Some(&mut object))?;
        target.descriptor.strategy().encode_for_storage(&mut object);
        // The object is normalized as a read from the store would normalize it. The watch cache takes the written
        // object as it is, and the next update is compared with it, so both forms must be equal.
        if self.registry.caches.converts(&target.descriptor) {
            read_built_in(&self.registry.cache(target)?.descriptor, &mut object)
                .map_err(Status::internal)?;
        } else if !target.descriptor.is_custom() && self.part != Part::Internal {
            target
                .descriptor
                .strategy()
                .default_changes(&mut object, old.unwrap_or(&Value::Null));
        }
        // The depth is checked again, because a stored object must be parseable. JSON embedded in protobuf, defaults
        // and `managedFields` can make an object deeper than the request body was.
        let is_deep = |it: &Value| it.is_deeper_than(Value::DEPTH_MAX - RESERVED_LEVELS);
        if is_deep(&object)
            && (object.is_deeper_than(Value::DEPTH_MAX) || !old.is_some_and(is_deep))
        {
            return Err(Status::bad_request("exceeded max depth"));
        }
        // A dry-run create answers with the resourceVersion that the client has sent, as upstream does.
        if old.is_some() || !self.context.dry_run {
            meta::set_revision(&mut object, None);
        }
        Ok(Prepared {
            object,
            warnings,
            allocations,
        })
    }

    /// Completes a dry run by returning the object that would be stored. A dry-run create still conflicts with an
    /// existing object.
    async fn dry_run(&self, prepared: Prepared) -> Result<Outcome, Status> {
        if self.old.is_none()
            && let Some(existing) = self.registry.store.get(&self.target.store_key()).await?
        {
            return Ok(Outcome::Conflict(Some(existing)));
        }
        let mut object = prepared.object;
        let strategy = self.target.descriptor.strategy();
        if let Some(revision) = self.old_revision() {
            meta::set_revision(&mut object, Some(revision));
        }
        strategy.decode_from_storage(&mut object);
        Ok(Outcome::Written(
            Reply::value(object).warn(prepared.warnings),
        ))
    }

    fn old_revision(&self) -> Option<Revision> {
        self.old.map(|(_, revision)| revision)
    }

    fn review(&self) -> Review<'_> {
        Review {
            context: self.context,
            target: &self.target,
            operation: self.old.map_or(Operation::Create, |_| Operation::Update),
        }
    }

    fn attributes<'a>(&'a self, managed_fields: Option<&'a Value>) -> Attributes<'a> {
        Attributes {
            review: self.review(),
            old: self.old.map(|(old, _)| old),
            managed_fields,
            delete_options: None,
        }
    }

    fn invalid(&self, errors: &[FieldError]) -> Status {
        Status::invalid(&self.target.group_kind(), &self.target.name, errors)
    }
}

impl Registry {
    /// Plans a Service's cluster IP and node port allocations; empty for other kinds.
    pub(super) fn plan_allocations(
        &self,
        target: &Target,
        old: Option<&Value>,
        new: Option<&mut Value>,
    ) -> Result<Plan, Status> {
        let descriptor = &target.descriptor;
        if !(descriptor.group().is_empty() && descriptor.resource() == "services") {
            return Ok(Plan::default());
        }
        let services = self.cache(target)?.snapshot();
        let pool = AddressPool::of(&self.caches, self.allocators.service_cidr);
        let pool = pool.ok_or_else(|| target.method_not_allowed(Verb::Create))?;
        self.allocators
            .plan(&services, &pool, &target.key(), old, new)
            .map_err(|error| Status::invalid(&target.group_kind(), &target.name, &[error]))
    }
}

/// The part of the object that the request path writes.
pub(super) fn part_of(target: &Target) -> Result<Part<'_>, Status> {
    match (target.subresource.as_str(), target.sub()) {
        ("", _) => Ok(Part::Main),
        ("status", _) => Ok(Part::Status),
        (name, Some(sub)) if sub.kind == target.descriptor.kind() => Ok(Part::Sub(name)),
        (name, _) => Err(Status::not_implemented(format!(
            "writing {}/{name}",
            target.descriptor.resource()
        ))),
    }
}

/// Serializes an object for the store. The caller has removed its resourceVersion.
pub(super) fn encode(object: &Value) -> bytes::Bytes {
    object.to_vec().into()
}

pub(super) fn time_to_live(target: &Target) -> Option<Duration> {
    let seconds = target.descriptor.strategy().properties().ttl_seconds?;
    u64::try_from(seconds).ok().map(Duration::from_secs)
}
