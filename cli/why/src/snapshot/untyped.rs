//! Reads of a snapshot that work for objects of any kind: their metadata and status, and names that resemble a missing one.

use corten_api::rules::MetaExt;
use corten_api::selector::{FieldSelector, LabelSelector};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Item, Lookup, Snapshot};
use crate::discovery::Kinds;
use crate::finding::ObjectRef;
use crate::request::{Call, Query, Resource};
use crate::text;

/// The metadata and status of an object of any kind.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Untyped {
    pub(crate) metadata: ObjectMeta,
    pub(crate) status: Value,
}

impl Snapshot {
    /// The kinds that the cluster serves. `None` if discovery cannot be read.
    pub(crate) fn kinds(&self) -> Option<&Kinds> {
        let [core, others] = ["api", "apis"].map(|root| self.call(Call::Discovery(root)));
        let documents = [core?.body.as_str(), others?.body.as_str()];
        self.kinds.get_or_init(|| Kinds::parse(documents)).as_ref()
    }

    /// The resource that holds objects of the kind of `object`. `None` if the cluster does not serve that kind.
    pub(crate) fn resource_of(&self, object: &ObjectRef) -> Option<&Resource> {
        let is_its = |it: &&Resource| it.group == object.group && it.kind == object.kind;
        let read = self.tables.keys().map(|(it, _)| it).find(is_its);
        read.or_else(|| self.kinds()?.iter().map(|it| &it.resource).find(is_its))
    }

    /// Metadata and status of an object of any kind.
    pub(crate) fn untyped(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Option<Lookup<&Untyped>> {
        let query = Query {
            name: name.to_owned(),
            ..resource.query(namespace)
        };
        let found = self.items(&query)?.next().map(|(_, item)| item.untyped());
        Some(found.map_or(Lookup::Absent, Lookup::Found))
    }

    /// Metadata and status of all objects of a kind in `namespace`, or in the cluster if `namespace` is empty.
    pub(crate) fn list_untyped(
        &self,
        resource: &Resource,
        namespace: &str,
    ) -> Option<Vec<&Untyped>> {
        let items = self.items(&resource.query(namespace))?;
        Some(items.map(|(_, item)| item.untyped()).collect())
    }

    /// Lists a kind for which Corten's components have no decoder, such as Role. The objects are decoded on each call.
    pub(crate) fn list_by_serde<K>(&self, namespace: &str) -> Option<Vec<K>>
    where
        K: k8s_openapi::Resource + DeserializeOwned,
    {
        let items = self.items(&Resource::of::<K>().query(namespace))?;
        items
            .map(|(_, item)| serde_json::from_slice(&item.json).ok())
            .collect()
    }

    /// The metadata of `object`. `None` both if the object does not exist and if it cannot be read.
    pub(crate) fn meta(&self, object: &ObjectRef) -> Option<&ObjectMeta> {
        let resource = self.resource_of(object)?;
        let listed = self.stored(resource, true, &object.namespace, &object.name);
        Some(&listed.or_else(|| self.item(object))?.untyped().metadata)
    }

    /// All fields of `object`. `None` both if the object does not exist and if it cannot be read.
    pub(crate) fn whole(&self, object: &ObjectRef) -> Option<Value> {
        serde_json::from_slice(&self.item(object)?.json).ok()
    }

    fn item(&self, object: &ObjectRef) -> Option<&Item> {
        if object.name.is_empty() {
            return None;
        }
        let query = Query {
            name: object.name.clone(),
            ..self.resource_of(object)?.query(&object.namespace)
        };
        Some(self.items(&query)?.next()?.1)
    }

    /// The metadata of the objects of a kind. Their other fields are not fetched.
    pub(crate) fn metadata(
        &self,
        resource: &Resource,
        namespace: &str,
    ) -> Option<Vec<&ObjectMeta>> {
        self.select_metadata(resource, namespace, &LabelSelector::everything())
    }

    /// The metadata of those objects of a kind that have `labels`.
    pub(crate) fn select_metadata(
        &self,
        resource: &Resource,
        namespace: &str,
        labels: &LabelSelector,
    ) -> Option<Vec<&ObjectMeta>> {
        let query = Query {
            labels: labels.to_string(),
            ..resource.metadata_query(namespace)
        };
        let selected = self.items(&query)?;
        let selected = selected.filter(|(_, item)| labels.matches(&item.labels));
        Some(selected.map(|(_, item)| &item.untyped().metadata).collect())
    }

    /// The metadata of one object, from the list of its namespace. One call thus serves all objects of the kind.
    pub(crate) fn listed(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Option<&ObjectMeta> {
        self.items(&resource.metadata_query(namespace)).map(drop)?;
        let item = self.stored(resource, true, namespace, name)?;
        Some(&item.untyped().metadata)
    }

    /// The other namespaces that have an object of this resource and name. Empty if the user may not list them all.
    pub(crate) fn elsewhere(&self, resource: &Resource, namespace: &str, name: &str) -> Vec<&str> {
        if namespace.is_empty() {
            return Vec::new();
        }
        let query = Query {
            fields: FieldSelector::equals("metadata.name", name).to_string(),
            ..resource.metadata_query("")
        };
        let all = self.quietly(|| self.items(&query)).into_iter().flatten();
        let named = all.filter(|(other, _)| *other == name);
        let namespaces = named.map(|(_, item)| item.untyped().metadata.namespace());
        namespaces.filter(|it| *it != namespace).collect()
    }

    /// Sentences about an object that does not exist: the similar names in its namespace, and the other namespaces that
    /// have its name. `None` if there are neither.
    pub(crate) fn similar(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Option<String> {
        let key = (resource.metadata_query(namespace), name.to_owned());
        if let Some(known) = self.similar.borrow().get(&key) {
            return known.clone();
        }
        let names = self.items(&key.0).into_iter().flatten();
        let mut hints = Vec::from_iter(text::similar(name, names.map(|(name, _)| name)));
        let others = self.elsewhere(resource, namespace, name);
        if !others.is_empty() {
            hints.push(format!("There is one in namespace {}.", text::list(others)));
        }
        let hint = (!hints.is_empty()).then(|| hints.join(" "));
        self.similar.borrow_mut().insert(key, hint.clone());
        hint
    }
}
