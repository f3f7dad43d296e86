//! Custom resources in the registry: routing requests to them, and presenting objects in the requested version.
//!
//! Invariant: a resource is reported as unknown only after this API server has caught up with the store. A custom
//! resource can therefore be used on every API server as soon as its CustomResourceDefinition is created.

mod cleanup;
mod convert;
mod definitions;
mod read;

use std::sync::Arc;

use corten_api::custom::ANY_VERSION;
use corten_api::handle::Descriptor;
use corten_api::kinds;
use corten_api::status::Status;
use corten_json::Value;

pub use cleanup::maintain_definitions;
pub(super) use convert::Converter;
pub(super) use definitions::{NameLocks, is_definition};

use super::admission::{Operation, Review};
use super::{Content, Context, Registry, Reply, Target};
use crate::storage::Revision;
use crate::storage::cache::{CustomObjects, Item};

/// The part of a [`Target`] that only custom kinds have.
#[derive(Debug, Clone)]
pub struct CustomTarget {
    pub(super) objects: Arc<CustomObjects>,
    /// Whether the request named the API version [`ANY_VERSION`], in which case objects are returned as stored, without
    /// conversion.
    as_stored: bool,
    /// Whether a write stores the object in the target's API version and does not convert it to the storage version.
    keeps_version: bool,
}

impl Registry {
    /// Resolves the parts of a path to a built-in or custom resource, and loads the cache of a custom one.
    ///
    /// Fails with 404 if no such resource is served, and with 503 while the CustomResourceDefinitions are not loaded
    /// yet.
    pub async fn resolve(
        &self,
        group: &str,
        version: &str,
        resource: &str,
        namespace: &str,
        name: &str,
        subresource: &str,
    ) -> Result<Target, Status> {
        if !group.contains('.')
            || kinds::registry()
                .resource(group, version, resource)
                .is_some()
        {
            return Target::resolve(group, version, resource, namespace, name, subresource);
        }
        let find = || {
            let (descriptor, custom) = self
                .find(group, version, resource)
                .ok_or_else(Status::no_such_path)?;
            Ok::<_, Status>((
                Target::within(descriptor, namespace, name, subresource)?,
                custom,
            ))
        };
        let (mut target, mut custom) = match find() {
            Ok(found) => found,
            Err(_) if self.caches.observed() == Revision::ZERO => {
                return Err(definitions_not_loaded());
            }
            Err(_) => {
                self.caches.wait_fresh().await?;
                // If the CustomResourceDefinition exists but cannot be decoded, the request fails with that error. A
                // 404 would tell clients that the definition's objects are deleted.
                let definitions = self
                    .caches
                    .builtin("apiextensions.k8s.io", "customresourcedefinitions");
                definitions
                    .snapshot()
                    .try_get("", &format!("{resource}.{group}"))?;
                find()?
            }
        };
        Box::pin(custom.objects.load(&self.caches)).await?;
        // A change of the CustomResourceDefinition can retire the kind's cache before it is loaded. That cache would
        // look like a kind without objects, so the resource is resolved again.
        while custom.objects.is_retired() {
            (target, custom) = find()?;
            Box::pin(custom.objects.load(&self.caches)).await?;
        }
        Ok(Target {
            custom: Some(custom),
            ..target
        })
    }

    /// Converts an object from the API version `from` to the version `to` of the same resource. For a custom object,
    /// its own `apiVersion` is used and `from` is ignored.
    ///
    /// Fails with 500 if a conversion webhook fails.
    pub async fn convert(
        &self,
        mut object: Value,
        from: &Descriptor,
        to: &Descriptor,
    ) -> Result<Value, Status> {
        if let Some(to) = to.custom() {
            return self.converter.object(object, to).await;
        }
        if from.gvk() != to.gvk() {
            from.strategy().encode_for_storage(&mut object);
            to.present(&mut object);
        }
        Ok(object)
    }

    fn find(
        &self,
        group: &str,
        version: &str,
        resource: &str,
    ) -> Option<(Descriptor, CustomTarget)> {
        let catalog = self.caches.catalog();
        let found = catalog.served(group, resource)?;
        let storage = found.definition.storage();
        let mut served = found.definition.served();
        let kind = match version {
            ANY_VERSION if storage.version().served => storage,
            // If the storage version is not served, a served version is used, because writes must be validated and
            // admitted in a version that webhooks and policies can name.
            ANY_VERSION => served.next().unwrap_or(storage),
            _ => served.find(|kind| kind.version().name == version)?,
        };
        let objects = Arc::clone(&found.objects);
        let as_stored = version == ANY_VERSION;
        Some((
            Descriptor::Custom(kind),
            CustomTarget {
                objects,
                as_stored,
                keeps_version: false,
            },
        ))
    }

    /// If `patch` is a merge patch in [`ANY_VERSION`] that changes only a custom object's owner references and
    /// finalizers, returns a target in the version in which the object is stored. The garbage collector's patches thus
    /// need no conversion webhook.
    ///
    /// Returns `None` for any other patch, and if an admission webhook or policy must see the write.
    pub(super) async fn unconverted(
        &self,
        context: &Context,
        target: &Target,
        patch: &Value,
    ) -> Result<Option<Target>, Status> {
        let only = |value: &Value, names: &[&str]| {
            let fields = value.as_object();
            fields.is_some_and(|fields| fields.keys().all(|name| names.contains(&name.as_str())))
        };
        let (Some(kind), Some(custom)) = (target.descriptor.custom(), &target.custom) else {
            return Ok(None);
        };
        let fields = ["uid", "resourceVersion", "ownerReferences", "finalizers"];
        if !(custom.as_stored && only(patch, &["metadata"]) && only(&patch["metadata"], &fields)) {
            return Ok(None);
        }
        let review = Review {
            context,
            target,
            operation: Operation::Update,
        };
        if self.is_dynamically_admitted(&review).await? {
            return Ok(None);
        }
        let item = self.item(target, None).await?;
        let own = kind.definition().kinds().find(|kind| item.is_in(kind));
        Ok(own.map(|own| Target {
            descriptor: Descriptor::Custom(own),
            custom: Some(CustomTarget {
                keeps_version: true,
                ..custom.clone()
            }),
            ..target.clone()
        }))
    }

    /// Converts a stored object to the API version of the request. `stored` must be the parsed value of `item`.
    pub(super) async fn in_request_version(
        &self,
        target: &Target,
        item: &Arc<Item>,
        stored: &Value,
    ) -> Result<Value, Status> {
        let mut object = match target.descriptor.custom() {
            Some(kind) if !item.is_in(kind) => {
                self.converter.item(Arc::clone(item), kind).await?.value()
            }
            _ => stored.clone(),
        };
        // For a custom object, this step drops the field managers of removed API versions. Upstream keeps them.
        if self.embedding.has_additions() || !target.descriptor.is_custom() {
            let strategy = target.descriptor.strategy();
            strategy.decode_from_storage(&mut object);
        }
        Ok(object)
    }

    /// Converts a custom object to the storage version of its CustomResourceDefinition and fills in that version's
    /// defaults. Built-in objects are returned unchanged.
    pub(super) async fn in_storage_version(
        &self,
        target: &Target,
        mut object: Value,
    ) -> Result<Value, Status> {
        let keeps_version = target.custom.as_ref().is_some_and(|it| it.keeps_version);
        let Some(kind) = target.descriptor.custom().filter(|_| !keeps_version) else {
            return Ok(object);
        };
        let storage = kind.definition().storage();
        let converts = kind.definition().versions.len() > 1;
        if converts {
            object = self.converter.object(object, &storage).await?;
        }
        // Defaults are applied again for a kind with a `status` subresource, because a create has dropped the status,
        // and a later read would show the status's defaults.
        if converts || target.descriptor.strategy().properties().status {
            storage.schema().apply_defaults(&mut object);
        }
        Ok(object)
    }

    /// Converts the custom object in `reply` to the API version of the request. Other replies are returned unchanged.
    pub(super) async fn presented(
        &self,
        target: &Target,
        mut reply: Reply,
    ) -> Result<Reply, Status> {
        let as_stored = target
            .custom
            .as_ref()
            .is_some_and(|custom| custom.as_stored)
            && target.subresource != "scale";
        reply.content = match (
            target.descriptor.custom().filter(|_| !as_stored),
            reply.content,
        ) {
            (Some(kind), Content::Item(item)) => {
                Content::Item(self.converter.item(item, kind).await?)
            }
            (Some(kind), Content::Value(object)) => {
                Content::Value(self.converter.object(object, kind).await?)
            }
            (_, content) => content,
        };
        Ok(reply)
    }

    /// Fails with 403 if the target is a custom resource whose CustomResourceDefinition has been deleted or has started
    /// terminating since the request was resolved.
    pub(super) fn require_live_definition(&self, target: &Target) -> Result<(), Status> {
        let Some(resolved) = target.descriptor.custom().map(|kind| kind.definition()) else {
            return Ok(());
        };
        match self
            .caches
            .catalog()
            .served(&resolved.group, &resolved.plural)
        {
            Some(now) if !now.definition.terminating && now.definition.uid == resolved.uid => {
                Ok(())
            }
            _ => Err(target
                .forbidden("create not allowed while custom resource definition is terminating")),
        }
    }
}

/// The 503 error of an API server that is starting and has not loaded the CustomResourceDefinitions yet. A 404 would
/// tell controllers that the custom objects are gone.
pub fn definitions_not_loaded() -> Status {
    Status::service_unavailable("the server has not loaded the custom resource definitions yet")
}
