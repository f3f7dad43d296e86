//! The API client's basic types: object traits, request targets, names and revisions. This module does no I/O.

use std::fmt;

use corten_api::codec::{Decode, Encode};
use corten_api::json::raw;
use corten_api::rules::MetaExt;
use corten_proto::corten::api::v1 as wire;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde::Deserialize;

/// Any typed kind of the API that has metadata.
pub trait Object:
    k8s_openapi::Resource
    + k8s_openapi::Metadata<Ty = ObjectMeta>
    + Decode
    + Encode
    + Clone
    + fmt::Debug
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: k8s_openapi::Resource
        + k8s_openapi::Metadata<Ty = ObjectMeta>
        + Decode
        + Encode
        + Clone
        + fmt::Debug
        + Send
        + Sync
        + 'static
{
}

/// What a cache can hold: something with metadata that is read from JSON.
pub trait Cached: Decode + Clone + fmt::Debug + Send + Sync + 'static {
    /// The view of an object that a cache of this type asks the server for, such as only its metadata.
    const VIEW: wire::View = wire::View::WithoutManagedFields;

    /// The object's metadata.
    fn meta(&self) -> &ObjectMeta;
    /// The object's metadata, mutable, so that a cache can strip the fields that it need not keep.
    fn meta_mut(&mut self) -> &mut ObjectMeta;
}

impl<K: Object> Cached for K {
    fn meta(&self) -> &ObjectMeta {
        self.metadata()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.metadata_mut()
    }
}

/// An object of any kind of which only type and metadata are read.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartialObject {
    /// Group and version, as in `apps/v1`.
    #[serde(default)]
    pub api_version: String,
    /// The object's kind, as in `Deployment`.
    #[serde(default)]
    pub kind: String,
    /// The object's metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
}

impl Decode for PartialObject {
    // `from_json` is implemented explicitly instead of using the trait's default. The parsing code is thus compiled
    // once, in this crate, and not in each crate that calls it.
    fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        let mut object: Self = serde_json::from_slice(json)?;
        // A decoded list has room for four items, and most objects have one owner.
        if let Some(owners) = &mut object.metadata.owner_references {
            owners.shrink_to_fit();
        }
        Ok(object)
    }
}

impl Cached for PartialObject {
    const VIEW: wire::View = wire::View::Metadata;

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Identifies a collection, an object or a subresource in the API, by the parts of its REST path. Build one with
/// [`Target::of`] or [`Target::resource`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Target {
    /// The API group, or "" for the core group.
    pub group: String,
    /// The API version within the group, as in `v1`.
    pub version: String,
    /// The resource's plural name, as in the URL.
    pub resource: String,
    /// The namespace, "" for cluster scope or all namespaces.
    pub namespace: String,
    /// The object's name, "" for the collection.
    pub name: String,
    /// The subresource, or "".
    pub subresource: String,
}

impl Target {
    /// The collection of a typed kind, over all namespaces.
    pub fn of<K: Object>() -> Self {
        Self::resource(K::GROUP, K::VERSION, K::URL_PATH_SEGMENT)
    }

    /// The collection of any kind, over all namespaces.
    pub fn resource(group: &str, version: &str, resource: &str) -> Self {
        Self {
            group: group.to_owned(),
            version: version.to_owned(),
            resource: resource.to_owned(),
            ..Self::default()
        }
    }

    /// Restricts this target to the namespace `namespace`.
    #[must_use]
    pub fn in_namespace(mut self, namespace: &str) -> Self {
        namespace.clone_into(&mut self.namespace);
        self
    }

    /// Restricts this target to the object named `name`.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// Points this target at a subresource of its object, such as `status`.
    #[must_use]
    #[expect(
        clippy::should_implement_trait,
        reason = "nobody subtracts from a target"
    )]
    pub fn sub(mut self, subresource: &str) -> Self {
        subresource.clone_into(&mut self.subresource);
        self
    }

    /// The collection that this target belongs to, over all namespaces.
    pub fn collection(&self) -> Self {
        Self::resource(&self.group, &self.version, &self.resource)
    }

    /// The target's group and version in the form of an object's `apiVersion`, as in `apps/v1` or `v1`.
    pub fn api_version(&self) -> String {
        match self.group.as_str() {
            "" => self.version.clone(),
            group => format!("{group}/{}", self.version),
        }
    }

    pub(crate) fn wire(&self) -> wire::Target {
        wire::Target {
            group: self.group.clone(),
            version: self.version.clone(),
            resource: self.resource.clone(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            subresource: self.subresource.clone(),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.resource)?;
        if !self.group.is_empty() {
            write!(f, ".{}", self.group)?;
        }
        if !self.namespace.is_empty() {
            write!(f, " {}/{}", self.namespace, self.name)?;
        } else if !self.name.is_empty() {
            write!(f, " {}", self.name)?;
        }
        if !self.subresource.is_empty() {
            write!(f, " ({})", self.subresource)?;
        }
        Ok(())
    }
}

/// The name of an object within its kind: namespace ("" for cluster scope) and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectName {
    /// The namespace, "" for cluster scope.
    pub namespace: String,
    /// The object's `metadata.name`.
    pub name: String,
}

impl ObjectName {
    /// A name in a namespace ("" for cluster scope).
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// The name of an object.
    pub fn of<T: Cached>(object: &T) -> Self {
        Self::from_meta(object.meta())
    }

    /// The name that metadata carries.
    pub fn from_meta(meta: &ObjectMeta) -> Self {
        Self {
            namespace: meta.namespace().to_owned(),
            name: meta.name().to_owned(),
        }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.namespace.is_empty() {
            write!(f, "{}/", self.namespace)?;
        }
        f.write_str(&self.name)
    }
}

/// A point in the store's history. On the wire it is the opaque text of `resourceVersion`; [`Revision::parse`] and
/// `Display` are the only two conversions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Revision(pub u64);

impl Revision {
    /// Parses a `resourceVersion`. An empty or non-numeric one is revision 0.
    pub fn parse(text: &str) -> Self {
        Self(text.parse().unwrap_or(0))
    }

    /// The revision in an object's `metadata.resourceVersion`, or 0 if there is none.
    pub fn of(meta: &ObjectMeta) -> Self {
        meta.resource_version
            .as_deref()
            .map_or(Self(0), Self::parse)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Builds the `ObjectReference` with which an Event refers to `object`.
pub fn reference<K: Object>(object: &K) -> ObjectReference {
    let meta = object.metadata();
    ObjectReference {
        api_version: Some(K::API_VERSION.to_owned()),
        kind: Some(K::KIND.to_owned()),
        name: meta.name.clone(),
        namespace: meta.namespace.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}

/// The controller owner reference to `owner`, for an object that a controller manages on behalf of `owner`.
pub fn controller_reference<K: Object>(owner: &K) -> OwnerReference {
    let meta = owner.metadata();
    OwnerReference {
        api_version: K::API_VERSION.to_owned(),
        kind: K::KIND.to_owned(),
        name: meta.name().to_owned(),
        uid: meta.uid().to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// The object's owner reference that has `controller: true`, if there is one.
pub fn controller_of(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references
        .iter()
        .flatten()
        .find(|owner| owner.controller == Some(true))
}

/// Decodes an object with `decode`. If that fails, tries again with times in the last two days of the year 9999 moved
/// back. The API accepts times up to the end of that year, which is 26 hours more than a `Timestamp` holds.
pub(crate) fn with_times_in_range<T, E>(
    json: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, E>,
) -> Result<T, E> {
    decode(json).or_else(|_| {
        let earlier = String::from_utf8_lossy(json)
            .replace("\"9999-12-31T", "\"9999-12-29T")
            .replace("\"9999-12-30T", "\"9999-12-29T");
        decode(earlier.as_bytes())
    })
}

/// Decodes an object with `decode` after replacing its `managedFields` by null. Parsing `managedFields` takes longer
/// than all the rest of an object.
pub fn without_managed_fields<T>(json: &[u8], decode: impl FnOnce(&[u8]) -> T) -> T {
    if memchr::memmem::find(json, b"managedFields").is_none() {
        return decode(json);
    }
    let Some(skipped) = raw::field(json, &["metadata", "managedFields"]) else {
        return decode(json);
    };
    let start = skipped.as_ptr().addr() - json.as_ptr().addr();
    decode(&[&json[..start], b"null", &json[start + skipped.len()..]].concat())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::Deployment;
    use k8s_openapi::api::core::v1::Pod;

    use super::*;

    #[test]
    fn targets_read_well() {
        let pod = Target::of::<Pod>()
            .in_namespace("a")
            .named("b")
            .sub("status");
        assert_eq!(pod.to_string(), "pods a/b (status)");
        assert_eq!(pod.api_version(), "v1");
        let deployments = Target::of::<Deployment>();
        assert_eq!(
            (
                deployments.to_string().as_str(),
                deployments.api_version().as_str()
            ),
            ("deployments.apps", "apps/v1")
        );
    }

    #[test]
    fn revisions_order_as_numbers() {
        assert!(Revision::parse("9") < Revision::parse("10"));
        assert_eq!(Revision::parse(""), Revision(0));
        assert_eq!(Revision(12).to_string(), "12");
    }
}
