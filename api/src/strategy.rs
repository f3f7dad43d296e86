//! The per-kind behaviour for writing, deleting, selecting and printing objects.
//!
//! [`Strategy`] has only hooks, which kinds override. [`Operation`] has the logic that all kinds share, and calls them. The API
//! server's registry assigns names, uids and timestamps. Invariant: no hook changes `metadata.resourceVersion`.

pub(crate) mod descriptor;
pub(crate) mod disabled;
pub mod duration;
pub(crate) mod legacy_addresses;
mod list_limits;
pub mod object_meta;
mod operation;

use std::borrow::Cow;
use std::collections::BTreeMap;

use corten_json::Value;
use jiff::Timestamp;
use smallvec::SmallVec;

use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, keep, object_at, remove, same, set};
use crate::level::ApiLevel;
use crate::schema::{FieldName, same_field};
use crate::validation::{addresses, names};

pub use descriptor::{Column, ResourceDescriptor, Subresource};
pub use operation::Operation;

/// Static properties of a kind that the generic code needs.
#[derive(Debug, Clone, Copy)]
pub struct KindProperties {
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// What names look like.
    pub name: NameRule,
    /// Whether there is a `status` that only its own subresource may change.
    pub status: bool,
    /// Whether a new object keeps the `status` that it was sent with.
    pub status_on_create: bool,
    /// Which rules its metadata follows.
    pub metadata: MetadataRule,
    /// When `metadata.generation` is incremented.
    pub generation: Generation,
    /// Whether a PUT to a missing object creates it.
    pub create_on_update: bool,
    /// Whether an update without `resourceVersion` is accepted.
    pub unconditional_update: bool,
    /// Objects expire after this many seconds.
    pub ttl_seconds: Option<i64>,
}

impl KindProperties {
    /// A namespaced kind with subdomain names, no status and no generation.
    pub const NAMESPACED: Self = Self {
        namespaced: true,
        name: NameRule::Subdomain,
        status: false,
        status_on_create: false,
        metadata: MetadataRule::BuiltIn,
        generation: Generation::None,
        create_on_update: false,
        unconditional_update: true,
        ttl_seconds: None,
    };
    /// The same without a namespace.
    pub const CLUSTER: Self = Self {
        namespaced: false,
        ..Self::NAMESPACED
    };
    /// A kind that is computed for each request and never stored, such as a review.
    pub const VIRTUAL: Self = Self {
        metadata: MetadataRule::Unchecked,
        ..Self::CLUSTER
    };

    /// Restores the status of `old` in `new`, if only the `status` subresource may change it.
    pub fn keep_status(&self, new: &mut Value, old: &Value) {
        if self.status {
            keep(new, old, "status");
        }
    }
}

/// Which rules a kind's metadata follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetadataRule {
    /// Those of the built-in kinds.
    BuiltIn,
    /// Those of custom kinds and their definitions, whose finalizers need no domain.
    Extension,
    /// None: the object is not stored.
    Unchecked,
}

/// What names a kind allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameRule {
    /// RFC 1123 subdomain, the usual rule.
    Subdomain,
    /// RFC 1123 label.
    Label,
    /// RFC 1035 label.
    Label1035,
    /// RFC 1123 label; before API level 37, RFC 1035 label.
    Service,
    /// RFC 1123 subdomain; from API level 37, without the suffix of admission configuration that comes from files.
    Admission,
    /// Any single path segment, for RBAC.
    PathSegment,
    /// An IP address in its canonical form.
    Ip,
}

impl NameRule {
    fn at(self, level: ApiLevel) -> Self {
        match self {
            Self::Service if !Feature::RelaxedServiceNameValidation.is_on(level) => Self::Label1035,
            Self::Admission if !Feature::ManifestBasedAdmissionControlConfig.is_on(level) => {
                Self::Subdomain
            }
            rule => rule,
        }
    }

    /// What is wrong with `name`; `prefix` when it is a `generateName`.
    pub fn check(self, name: &str, prefix: bool) -> Vec<String> {
        match self {
            Self::Admission if !prefix && name.ends_with(".static.k8s.io") => {
                vec![names::RESERVED_FOR_MANIFESTS.to_owned()]
            }
            Self::Subdomain | Self::Admission => names::subdomain(name, prefix),
            Self::Label | Self::Service => names::label(name, prefix),
            Self::Label1035 => names::label_1035(name, prefix),
            Self::PathSegment => names::path_segment(name, prefix),
            Self::Ip => addresses::ip_errors(name),
        }
    }
}

/// When `metadata.generation` is incremented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// The kind has none.
    None,
    /// Never: it is always 1.
    First,
    /// With every change of `spec`.
    Spec,
    /// Like `Spec` where the feature is on, and else like `None`.
    SpecWith(Feature),
    /// With every change outside `metadata` and `status`.
    Content,
}

/// The time and authenticated user of a request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// When the request arrived.
    pub now: Timestamp,
    /// The user's name.
    pub username: &'a str,
    /// Identifies the sender across renames; may be empty.
    pub uid: &'a str,
    /// The sender's groups.
    pub groups: &'a [String],
    /// Further facts about the sender.
    pub extra: &'a BTreeMap<String, Vec<String>>,
}

/// How a delete request is carried out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GracefulDelete {
    /// Remove at once (finalizers permitting).
    Immediate,
    /// Mark as deleted; whoever runs the object removes it within so many seconds. Zero removes at once but
    /// leaves zero in `metadata.deletionGracePeriodSeconds` for watchers.
    After {
        /// The grace period.
        seconds: i64,
    },
}

/// The fields of one object that field selectors may name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fields<'a>(SmallVec<[(&'static str, Cow<'a, str>); 12]>);

impl<'a> Fields<'a> {
    /// All fields of an object of the strategy's kind.
    pub fn of(strategy: &dyn Strategy, object: &'a Value) -> Self {
        let mut fields = Self::of_metadata(object, strategy.properties().namespaced);
        strategy.add_fields(object, &mut fields);
        fields
    }

    /// Name and namespace, which every kind has.
    pub fn of_metadata(object: &'a Value, namespaced: bool) -> Self {
        let meta = object.at("metadata");
        let mut fields = Self(SmallVec::new());
        fields.add("metadata.name", meta.text("name"));
        if namespaced {
            fields.add("metadata.namespace", meta.text("namespace"));
        }
        fields
    }

    /// Adds one field.
    pub fn add(&mut self, name: &'static str, value: impl Into<Cow<'a, str>>) {
        self.0.push((name, value.into()));
    }

    /// The value of a field; `None` when the kind does not offer it.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(n, _)| *n == name)
            .map(|(_, v)| v.as_ref())
    }

    /// All fields.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(n, v)| (*n, v.as_ref()))
    }
}

/// The hooks of a kind. Each has a default, except for its properties.
pub trait Strategy: Send + Sync {
    /// The kind's static properties.
    fn properties(&self) -> &KindProperties;

    /// Fills in the defaults of the API; run after every decode, on objects of clients and of the store alike.
    fn default(&self, _object: &mut Value) {}

    /// Like [`Strategy::default`], but it may skip what `defaulted` has too. That has all its defaults, or is null.
    fn default_changes(&self, object: &mut Value, _defaulted: &Value) {
        self.default(object);
    }

    /// Sets the defaults and drops the values that depend on the API level. Runs for every write, after mutating admission
    /// and before the hooks below. Whole fields need no code: [`crate::features`] lists them.
    fn prepare_for_level(&self, _new: &mut Value, _operation: Operation<'_>, _level: ApiLevel) {}

    /// Sets what the server owns in a new object.
    fn init(&self, _object: &mut Value) {}

    /// Completes the labels of a new object whose client gave none, after [`Operation::prepare`].
    fn init_labels(&self, _object: &mut Value) {}

    /// Records who sent a request and when, for kinds that keep it. Called between the preparation and the validation of
    /// any write; `old` is `None` for a new object.
    fn record_request(&self, _new: &mut Value, _old: Option<&Value>, _request: &Request<'_>) {}

    /// Carries over what an update of the main resource may not touch, besides `status` and metadata.
    fn carry_over(&self, _new: &mut Value, _old: &Value) {}

    /// Carries over what an update of `status` may not touch, besides everything outside metadata and `status`.
    fn carry_over_status(&self, _new: &mut Value, _old: &Value) {}

    /// Carries over what an update of another subresource (`finalize`, `resize`) may not touch. The default lets metadata
    /// through and nothing else.
    fn carry_over_subresource(&self, _subresource: &str, new: &mut Value, old: &Value) {
        keep_but_metadata(new, old, &[]);
        keep_system_metadata(new, old);
    }

    /// The strategy of the stored version, if writes of this version are to be prepared in that one.
    fn prepared_by(&self) -> Option<&'static dyn Strategy> {
        None
    }

    /// Validation that runs first; if it fails, only its errors are returned. `old` is `None` on create.
    fn validate_first(&self, _new: &Value, _old: Option<&Value>, _errors: &mut Errors) {}

    /// Checks what must hold of the object whether new or updated. Metadata is checked already.
    fn validate(&self, _object: &Value, _errors: &mut Errors) {}

    /// Checks what must hold of new objects only.
    fn validate_new(&self, _object: &Value, _errors: &mut Errors) {}

    /// Checks what an update may change.
    fn validate_change(&self, _new: &Value, _old: &Value, _errors: &mut Errors) {}

    /// Checks an update of `status`.
    fn validate_status(&self, _new: &Value, _old: &Value, _errors: &mut Errors) {}

    /// Checks an update of another subresource.
    fn validate_subresource(&self, _name: &str, _new: &Value, _old: &Value, _errors: &mut Errors) {}

    /// Warnings that a client is to see about what it sent.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Warnings about a new object, besides those of `warnings`.
    fn warnings_of_new(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Names an object whose client left the name to the server; called again when that name was taken.
    fn set_generated_name(&self, object: &mut Value, name: &str) {
        if let Some(meta) = object_at(object, "metadata") {
            set(meta, "name", name);
        }
    }

    /// Whether dependents are orphaned when a DELETE has no propagation policy.
    fn orphans_by_default(&self) -> bool {
        false
    }

    /// The warning for a DELETE without a propagation policy.
    fn deletion_warning(&self) -> Option<&'static str> {
        None
    }

    /// Adds the kind's own fields for field selectors.
    fn add_fields<'a>(&self, _object: &'a Value, _fields: &mut Fields<'a>) {}

    /// The cells of its table row.
    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        vec![
            meta.text("name").into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }

    /// How a delete with the requested grace period goes on.
    fn graceful_delete(&self, _object: &Value, _requested: Option<i64>) -> GracefulDelete {
        GracefulDelete::Immediate
    }

    /// Changes an object when it is first marked as deleted.
    fn prepare_for_delete(&self, _object: &mut Value, _now: Timestamp) {}

    /// Turns this view into what is stored; for kinds that share storage with another.
    fn encode_for_storage(&self, _object: &mut Value) {}

    /// Turns what is stored into this view.
    fn decode_from_storage(&self, _object: &mut Value) {}
}

/// Restores everything of `old` except metadata and the named fields.
pub(crate) fn keep_but_metadata(new: &mut Value, old: &Value, changeable: &[&str]) {
    let mut kept = old.clone();
    for key in std::iter::once(&"metadata").chain(changeable) {
        match remove(new, key) {
            Some(value) => set(&mut kept, key, value),
            None => {
                remove(&mut kept, key);
            }
        }
    }
    *new = kept;
}

/// Restores the metadata that only the server writes. A uid that differs is left for validation to reject; an absent one is
/// filled in.
pub(crate) fn keep_system_metadata(new: &mut Value, old: &Value) {
    let old = old.at("metadata");
    let Some(meta) = object_at(new, "metadata") else {
        return;
    };
    if meta.is_empty_at("uid") {
        keep(meta, old, "uid");
    }
    keep(meta, old, "creationTimestamp");
    for key in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
        // Omitting the deletion fields does not undo a deletion.
        if old.has(key) && !meta.has(key) {
            keep(meta, old, key);
        }
    }
    keep(meta, old, "generation");
    remove(meta, "selfLink");
}

/// Restores the metadata that clients write, for kinds whose `status` path changes the status alone.
pub(crate) fn keep_client_metadata(new: &mut Value, old: &Value) {
    let old = old.at("metadata");
    if let Some(meta) = object_at(new, "metadata") {
        for key in ["labels", "annotations", "finalizers", "ownerReferences"] {
            keep(meta, old, key);
        }
    }
}

/// Checks that a field is as it was, with upstream's wording.
pub(crate) fn immutable(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    if !same(new, old) {
        errors.invalid(path, new, "field is immutable");
    }
}

/// Like [`immutable`], for a field that holds structs or maps.
pub(crate) fn immutable_field(
    field: FieldName<'_>,
    new: &Value,
    old: &Value,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    if !same_field(field, new, old) {
        errors.invalid(path, new, "field is immutable");
    }
}

/// Like [`immutable`], for fields with upstream's declarative validation, which shows no value.
pub(crate) fn declared_immutable(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    if !same(new, old) {
        errors.invalid(path, &Value::Null, "field is immutable");
    }
}
