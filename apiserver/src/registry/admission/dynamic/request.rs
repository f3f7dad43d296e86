//! One request on its way through a phase of dynamic admission.
//!
//! Invariant: each admission webhook and policy sees the objects in the API version that its rules name. Every mutated
//! object is decoded and defaulted like an object sent by a client.

use std::borrow::Cow;
use std::sync::Arc;

use corten_api::decode::{self, FieldValidation};
use corten_api::handle::Descriptor;
use corten_api::meta::{self, GroupVersionKind};
use corten_api::schema;
use corten_api::status::Status;
use corten_json::{Value, json};
use parking_lot::Mutex;

use super::authorizer::WebhookChecks;
use super::matching::Matcher;
use super::{Attributes, Operation, Review};
use crate::objects::{Objects, Resource};
use crate::registry::{Registry, Target, scale};

pub(super) struct Request<'a> {
    pub(super) registry: &'a Registry,
    pub(super) review: Review<'a>,
    pub(super) attributes: Attributes<'a>,
    versions: &'a [Descriptor],
    /// The object under admission with the mutations so far, in the request's API version. Null for a delete.
    pub(super) object: Cow<'a, Value>,
    /// The object before the request. Null unless the request is an update or a delete.
    old: Cow<'a, Value>,
    /// How many times mutators have changed the object during this admission phase.
    pub(super) changes: usize,
    /// The request as seen in each API version, at the same index as in `versions`. Each view is built on first use.
    views: Vec<Option<Arc<View>>>,
    /// The Namespace object of the request. Null until [`Request::load_namespace`] is called, and for cluster-scoped
    /// kinds.
    pub(super) namespace: Value,
    pub(super) webhook_checks: Mutex<WebhookChecks>,
}

/// An admission request as a webhook or policy sees it, with its objects converted to one API version.
pub(super) struct View {
    pub(super) descriptor: Descriptor,
    /// The group, version and kind of `object` and `old`. For a subresource such as `scale`, this differs from the
    /// descriptor's kind.
    pub(super) gvk: GroupVersionKind,
    /// The fields of the AdmissionRequest, except `uid`, `object` and `oldObject`.
    pub(super) request: Value,
    pub(super) object: Value,
    pub(super) old: Value,
}

impl<'a> Request<'a> {
    pub(super) fn new(
        registry: &'a Registry,
        attributes: Attributes<'a>,
        versions: &'a [Descriptor],
        object: &'a Value,
    ) -> Self {
        let target = attributes.review.target;
        // The write path handles a write to `scale` as an update of the parent object, so the Scale that admission must
        // see is derived from the parent here.
        let shown = |object: &'a Value| match target.subresource.as_str() {
            "scale" => Cow::Owned(scale::scale_of(target, object)),
            _ => Cow::Borrowed(object),
        };
        Self {
            registry,
            review: attributes.review,
            attributes,
            versions,
            object: shown(object),
            old: attributes.old.map(shown).unwrap_or_default(),
            changes: 0,
            views: vec![None; versions.len()],
            namespace: Value::Null,
            webhook_checks: Mutex::default(),
        }
    }

    /// Checks the request against the rules and selectors of `matcher`. If they match, returns the index of the API
    /// version to pass to [`Request::view`].
    pub(super) async fn matches(&mut self, matcher: &Matcher) -> Result<Option<usize>, Status> {
        let version = matcher.version(&self.review, self.versions);
        let version = version.filter(|_| matcher.selects([&self.object, &self.old]));
        if version.is_none() || matcher.namespaces.is_everything() {
            return Ok(version);
        }
        self.load_namespace().await?;
        let target = self.review.target;
        let labeled: &Value = if is_namespace(target) {
            if self.object.is_null() || !target.subresource.is_empty() {
                &self.old
            } else {
                &self.object
            }
        } else if target.namespace.is_empty() {
            return Ok(version);
        } else {
            &self.namespace
        };
        Ok(version.filter(|_| matcher.namespaces.matches_object(labeled)))
    }

    /// Loads the request's Namespace object into `self.namespace`. Fails with 404 only after a consistent read, because
    /// the namespace may be newer than the watch cache.
    pub(super) async fn load_namespace(&mut self) -> Result<(), Status> {
        let name = &self.review.target.namespace;
        if name.is_empty() || !self.namespace.is_null() {
            return Ok(());
        }
        self.namespace =
            match Objects::get(self.registry, Resource::core("namespaces"), "", name).await? {
                Some(cached) => cached,
                None => self
                    .registry
                    .item(&Target::of("", "namespaces", "", name)?, None)
                    .await?
                    .value(),
            };
        Ok(())
    }

    /// Returns the request with its objects converted to the API version at index `version`. The result is cached until
    /// the object changes. Fails if a conversion webhook fails.
    pub(super) async fn view(&mut self, version: usize) -> Result<Arc<View>, Status> {
        if let Some(view) = &self.views[version] {
            return Ok(Arc::clone(view));
        }
        let target = self.review.target;
        let descriptor = self.versions[version].clone();
        let mut object = Value::clone(&self.object);
        let mut old = Value::clone(&self.old);
        let mut gvk = target.gvk();
        if gvk == target.descriptor.gvk() {
            gvk = descriptor.gvk();
            if let Some(entries) = self.attributes.managed_fields.filter(|it| it.is_array()) {
                meta::metadata_mut(&mut object).insert("managedFields".to_owned(), entries.clone());
            }
            let from = match self.review.operation {
                Operation::Delete => self.registry.cache(target)?.descriptor.clone(),
                _ => target.descriptor.clone(),
            };
            for shown in [&mut object, &mut old] {
                if !shown.is_null() {
                    *shown = self
                        .registry
                        .convert(shown.take(), &from, &descriptor)
                        .await?;
                }
            }
        }
        to_go_form(&gvk, &mut object);
        to_go_form(&gvk, &mut old);
        let request = self.describe(&descriptor, &gvk);
        let view = Arc::new(View {
            descriptor,
            gvk,
            request,
            object,
            old,
        });
        self.views[version] = Some(Arc::clone(&view));
        Ok(view)
    }

    /// Replaces the object under admission with `mutated`, a mutation of `view.object`, after decoding, defaulting and
    /// converting it. Fails if `mutated` is not a valid object of its kind.
    pub(super) async fn mutate(&mut self, view: &View, mutated: Value) -> Result<(), Status> {
        if mutated == view.object {
            return Ok(());
        }
        let target = self.review.target;
        let mut object = if self.review.operation == Operation::Connect {
            mutated
        } else if view.gvk == view.descriptor.gvk() {
            let mut object = view
                .descriptor
                .check(mutated, FieldValidation::Ignore)?
                .object;
            meta::metadata_mut(&mut object).remove("managedFields");
            meta::drop_repeated_owners(&mut object);
            view.descriptor.strategy().default(&mut object);
            self.registry
                .convert(object, &view.descriptor, &target.descriptor)
                .await?
        } else {
            decode::check(mutated, &view.gvk, FieldValidation::Ignore)?.object
        };
        let mut shown = Value::clone(&self.object);
        to_go_form(&target.gvk(), &mut shown);
        schema::from_go_form(&self.object, &shown, &mut object);
        self.replace(object);
        Ok(())
    }

    /// Replaces the object under admission with `object`, which must be in the request's API version. Does nothing if
    /// the two are equal.
    pub(super) fn replace(&mut self, object: Value) {
        if object != *self.object {
            self.object = Cow::Owned(object);
            self.changes += 1;
            self.views.fill(None);
        }
    }

    /// Builds the 403 Status that rejects this request. If a new object has no name yet, the message uses its
    /// `generateName`.
    pub(super) fn forbidden(&self, why: &str) -> Status {
        match self.review.target {
            target if target.name.is_empty() => target
                .named(meta::generate_name(&self.object))
                .forbidden(why),
            target => target.forbidden(why),
        }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        let options = self.attributes.delete_options;
        self.review.context.dry_run || options.is_some_and(|options| options.dry_run)
    }

    fn describe(&self, version: &Descriptor, gvk: &GroupVersionKind) -> Value {
        let Review {
            context,
            target,
            operation,
        } = self.review;
        let kind = |gvk: &GroupVersionKind| json!({"group": &*gvk.group, "version": &*gvk.version, "kind": &*gvk.kind});
        let resource = |of: &Descriptor| json!({"group": of.group(), "version": of.version(), "resource": of.resource()});
        let user = &context.user;
        let user = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        without_empty(json!({
            "kind": kind(gvk),
            "resource": resource(version),
            "subResource": target.subresource,
            "requestKind": kind(&target.gvk()),
            "requestResource": resource(&target.descriptor),
            "requestSubResource": target.subresource,
            "name": target.name,
            "namespace": if is_namespace(target) { &target.name } else { &target.namespace },
            "operation": operation.as_str(),
            "userInfo": without_empty(user),
            "dryRun": self.is_dry_run(),
            "options": self.options(),
        }))
    }

    fn options(&self) -> Value {
        let manager = &self.review.context.field_manager;
        let mut options = match (self.review.operation, self.attributes.delete_options) {
            (Operation::Create, _) => json!({"kind": "CreateOptions", "fieldManager": manager}),
            (Operation::Update, _) => json!({"kind": "UpdateOptions", "fieldManager": manager}),
            (_, None) => return Value::Null,
            (_, Some(options)) => json!({
                "kind": "DeleteOptions",
                "gracePeriodSeconds": options.grace_period_seconds,
                "propagationPolicy": options.propagation.map(|policy| format!("{policy:?}")),
                "preconditions": without_empty(json!({"uid": options.uid, "resourceVersion": options.resource_version})),
            }),
        };
        options["apiVersion"] = "meta.k8s.io/v1".into();
        options["dryRun"] = json!(self.is_dry_run().then_some(["All"]));
        without_empty(options)
    }
}

/// Rewrites the zero values in a built-in object as upstream's Go structs would encode them. Custom resources have no
/// Go struct and are left unchanged.
pub(super) fn to_go_form(gvk: &GroupVersionKind, object: &mut Value) {
    if let Some(ty) = schema::lookup(gvk) {
        schema::to_go_form(ty, object);
    }
}

fn is_namespace(target: &Target) -> bool {
    (target.descriptor.group(), target.descriptor.resource()) == ("", "namespaces")
}

/// Removes the fields of a JSON object that are null, an empty string or an empty object, like Go's `omitempty`. Nested
/// objects are not changed.
fn without_empty(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !(value.is_null() || *value == "" || *value == json!({})));
    }
    object
}
