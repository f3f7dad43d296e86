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

/// The static properties of a kind, such as its scope and its rule for names. They configure the code that prepares and
/// validates writes for all kinds.
#[derive(Debug, Clone, Copy)]
pub struct KindProperties {
    /// Whether the objects of this kind live in a namespace.
    pub namespaced: bool,
    /// The rule that the names of this kind's objects must follow.
    pub name: NameRule,
    /// Whether the kind has a `status` field that only the `status` subresource may change.
    pub status: bool,
    /// Whether a new object keeps the `status` that it was sent with.
    pub status_on_create: bool,
    /// The validation rules for the `metadata` of this kind's objects.
    pub metadata: MetadataRule,
    /// When `metadata.generation` is incremented.
    pub generation: Generation,
    /// Whether a PUT to a missing object creates it.
    pub create_on_update: bool,
    /// Whether an update without `resourceVersion` is accepted.
    pub unconditional_update: bool,
    /// How many seconds an object of this kind is stored before it expires. `None` if the objects do not expire.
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
    /// The properties of a cluster-scoped kind with subdomain names, no status and no generation.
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
    /// The metadata validation rules of built-in kinds.
    BuiltIn,
    /// The metadata validation rules of custom resources and CustomResourceDefinitions, whose finalizers need no domain
    /// prefix.
    Extension,
    /// The metadata is not validated, because the object is never stored.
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
    /// The rule for Service names: an RFC 1123 label, or before API level 37 an RFC 1035 label.
    Service,
    /// The rule for the names of admission configuration objects: an RFC 1123 subdomain. From API level 37, the name
    /// must not end in `.static.k8s.io`, which is reserved for configuration loaded from files.
    Admission,
    /// The name may be any single URL path segment. RBAC objects use this rule.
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

    /// Returns a message for each way in which `name` breaks this rule. `prefix` is true if `name` is a `generateName`
    /// prefix.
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
    /// Objects of the kind have no `metadata.generation`.
    None,
    /// `metadata.generation` is set to 1 on create, and no update increments it.
    First,
    /// Every change of `spec` increments `metadata.generation`.
    Spec,
    /// Every change of `spec` increments `metadata.generation` while the feature is on. While the feature is off, the
    /// generation is neither set nor incremented.
    SpecWith(Feature),
    /// Every change outside `metadata` and `status` increments `metadata.generation`.
    Content,
}

/// The time and authenticated user of a request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// When the request arrived.
    pub now: Timestamp,
    /// The user's name.
    pub username: &'a str,
    /// The UID of the authenticated user, which stays the same if the user is renamed. May be empty.
    pub uid: &'a str,
    /// The groups of the authenticated user.
    pub groups: &'a [String],
    /// The extra attributes that the authenticator reported for the user.
    pub extra: &'a BTreeMap<String, Vec<String>>,
}

/// How a delete request is carried out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GracefulDelete {
    /// The object is removed at once, unless it has finalizers.
    Immediate,
    /// The object is marked as deleted, and the component that runs it removes it within the grace period. With a grace
    /// period of zero the object is removed at once, and watchers see 0 in `metadata.deletionGracePeriodSeconds`.
    After {
        /// The grace period.
        seconds: i64,
    },
}

/// The fields of one object that field selectors may name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fields<'a>(SmallVec<[(&'static str, Cow<'a, str>); 12]>);

impl<'a> Fields<'a> {
    /// Collects all fields of `object` that field selectors may name: those of its metadata and those that `strategy`
    /// adds for its kind.
    pub fn of(strategy: &dyn Strategy, object: &'a Value) -> Self {
        let mut fields = Self::of_metadata(object, strategy.properties().namespaced);
        strategy.add_fields(object, &mut fields);
        fields
    }

    /// Collects the fields that field selectors may name for every kind: `metadata.name`, and `metadata.namespace` if
    /// the kind is namespaced.
    pub fn of_metadata(object: &'a Value, namespaced: bool) -> Self {
        let meta = object.at("metadata");
        let mut fields = Self(SmallVec::new());
        fields.add("metadata.name", meta.text("name"));
        if namespaced {
            fields.add("metadata.namespace", meta.text("namespace"));
        }
        fields
    }

    /// Adds a field that field selectors may name, with its value in the object.
    pub fn add(&mut self, name: &'static str, value: impl Into<Cow<'a, str>>) {
        self.0.push((name, value.into()));
    }

    /// The object's value for the selectable field `name`. `None` if field selectors may not name that field for this
    /// kind.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(n, _)| *n == name)
            .map(|(_, v)| v.as_ref())
    }

    /// The name and value of each of the object's fields that field selectors may name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(n, v)| (*n, v.as_ref()))
    }
}

/// The hooks through which a kind defaults, validates and prints its objects. Every method except `properties` has a
/// default implementation.
pub trait Strategy: Send + Sync {
    /// The kind's static properties.
    fn properties(&self) -> &KindProperties;

    /// Fills in the API defaults of an object. Runs after every decode, whether the object comes from a client or from
    /// the store.
    fn default(&self, _object: &mut Value) {}

    /// Fills in defaults like [`Strategy::default`], but may skip the parts that `object` has in common with
    /// `defaulted`. `defaulted` is either an object that already has all its defaults, or null.
    fn default_changes(&self, object: &mut Value, _defaulted: &Value) {
        self.default(object);
    }

    /// Fills in those defaults of a written object that depend on the API level or on the stored object `old`, which is
    /// null for a create. Runs before field ownership is computed and before admission, and never on a read.
    fn default_for_level(&self, _new: &mut Value, _old: &Value, _level: ApiLevel) {}

    /// Sets the defaults and drops the values that depend on the API level. Runs for every write, after mutating
    /// admission and before the other hooks that prepare and validate the object.
    ///
    /// Dropping a whole field needs no code here, because [`crate::features`] lists such fields.
    fn prepare_for_level(&self, _new: &mut Value, _operation: Operation<'_>, _level: ApiLevel) {}

    /// Sets the server-owned fields of a new object.
    fn init(&self, _object: &mut Value) {}

    /// Completes the labels of a new object whose client gave none, after [`Operation::prepare`].
    fn init_labels(&self, _object: &mut Value) {}

    /// Records who sent a request and when, for kinds that keep it. Called between the preparation and the validation of
    /// any write; `old` is `None` for a new object.
    fn record_request(&self, _new: &mut Value, _old: Option<&Value>, _request: &Request<'_>) {}

    /// On an update of the main resource, copies from `old` to `new` the kind-specific fields that the client may not
    /// change. `status` and metadata have already been handled when this hook is called.
    fn carry_over(&self, _new: &mut Value, _old: &Value) {}

    /// On an update of the `status` subresource, copies from `old` to `new` the kind-specific fields that the client
    /// may not change. Everything outside metadata and `status` has already been copied when this hook is called.
    fn carry_over_status(&self, _new: &mut Value, _old: &Value) {}

    /// On an update of a subresource other than `status`, such as `finalize` or `resize`, copies from `old` to `new`
    /// the fields that the client may not change. The default implementation lets only metadata change.
    fn carry_over_subresource(&self, _subresource: &str, new: &mut Value, old: &Value) {
        keep_but_metadata(new, old, &[]);
        keep_system_metadata(new, old);
    }

    /// The strategy of the kind's storage version, if a write in this API version must first be converted to the
    /// storage version and then be prepared by that strategy. `None` if this strategy prepares its writes itself.
    fn prepared_by(&self) -> Option<&'static dyn Strategy> {
        None
    }

    /// Validation that runs before the kind's other validation hooks. If it finds errors, only those errors are
    /// returned. `old` is `None` for a create.
    fn validate_first(&self, _new: &Value, _old: Option<&Value>, _errors: &mut Errors) {}

    /// Validates the kind-specific fields of an object, on both create and update. The metadata has already been
    /// validated when this hook is called.
    fn validate(&self, _object: &Value, _errors: &mut Errors) {}

    /// Runs the validation that applies only when an object is created.
    fn validate_new(&self, _object: &Value, _errors: &mut Errors) {}

    /// Validates that an update changes only the fields that may change.
    fn validate_change(&self, _new: &Value, _old: &Value, _errors: &mut Errors) {}

    /// Checks an update of `status`.
    fn validate_status(&self, _new: &Value, _old: &Value, _errors: &mut Errors) {}

    /// Validates an update of the subresource `name`, which is any subresource other than `status`.
    fn validate_subresource(&self, _name: &str, _new: &Value, _old: &Value, _errors: &mut Errors) {}

    /// The API warnings, such as for deprecated fields, that a client gets when it writes this object.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Warnings about a new object, besides those of `warnings`.
    fn warnings_of_new(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Sets the name that the server generated from `generateName`. Called again with a new name if the first is
    /// already taken.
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

    /// The cells of the object's row in the table that `kubectl get` prints. The default is the name and the age.
    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        vec![
            meta.text("name").into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
        ]
    }

    /// Decides whether `object` is deleted at once or after a grace period. `requested` is the grace period in seconds
    /// that the client asked for, if any.
    fn graceful_delete(&self, _object: &Value, _requested: Option<i64>) -> GracefulDelete {
        GracefulDelete::Immediate
    }

    /// Changes an object when it is first marked as deleted.
    fn prepare_for_delete(&self, _object: &mut Value, _now: Timestamp) {}

    /// Converts an object from this API's form to the stored form. Only kinds that share their storage with another
    /// kind or version override it.
    fn encode_for_storage(&self, _object: &mut Value) {}

    /// Converts an object from the stored form to this API's form. Only kinds that share their storage with another
    /// kind or version override it.
    fn decode_from_storage(&self, _object: &mut Value) {}
}

/// Resets every top-level field of `new` to its value in `old`, except `metadata` and the fields named in `changeable`.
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

/// Copies from `old` to `new` the metadata that only the server may write, such as `creationTimestamp`. The UID is
/// copied only if `new` has none. A different UID is left in place, so that validation rejects it.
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
        // If an update omits `deletionTimestamp` or `deletionGracePeriodSeconds`, the old value is kept, because an
        // update cannot undo a deletion.
        if old.has(key) && !meta.has(key) {
            keep(meta, old, key);
        }
    }
    keep(meta, old, "generation");
    remove(meta, "selfLink");
}

/// Copies labels, annotations, finalizers and owner references from `old` to `new`. Used by kinds whose `status`
/// subresource may change nothing but the status.
pub(crate) fn keep_client_metadata(new: &mut Value, old: &Value) {
    let old = old.at("metadata");
    if let Some(meta) = object_at(new, "metadata") {
        for key in ["labels", "annotations", "finalizers", "ownerReferences"] {
            keep(meta, old, key);
        }
    }
}

/// Adds upstream's error "field is immutable" if `new` differs from `old`.
pub(crate) fn immutable(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    if !same(new, old) {
        errors.invalid(path, new, "field is immutable");
    }
}

/// Adds the error "field is immutable" if `new` differs from `old`. Unlike [`immutable`], it compares the values by the
/// schema of `field`, as decoded Go values would compare. This is needed for a field that holds structs or maps.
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

/// Adds the error "field is immutable" if `new` differs from `old`. Unlike with [`immutable`], the error shows null
/// instead of the value, as it does for the fields that upstream checks by declarative validation.
pub(crate) fn declared_immutable(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    if !same(new, old) {
        errors.invalid(path, &Value::Null, "field is immutable");
    }
}
