//! Reads of a snapshot from the history of changes. Invariant: lists are ordered newest first.

use std::sync::Arc;

use corten_api::history::Change;
use k8s_openapi::api::core::v1::Namespace;
use serde::Deserialize;
use serde_json::Value;

use super::Snapshot;
use crate::finding::ObjectRef;
use crate::namespace_start::NamespaceStart;
use crate::request::Call;

impl Snapshot {
    /// The latest changes of `object`.
    pub(crate) fn changes_of(&self, object: &ObjectRef) -> Option<Arc<[Change]>> {
        if object.name.is_empty() {
            return None;
        }
        let resource = self.resource_of(object)?.qualified();
        self.changes(&resource, &object.namespace, &object.name)
    }

    /// The latest changes of an object. With an empty `name`, the latest deletions of the resource's objects. Changes
    /// from an earlier namespace of the same name are left out.
    pub(crate) fn changes(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<[Change]>> {
        let changes = self.parsed(Call::Changes {
            namespace: namespace.to_owned(),
            resource: resource.to_owned(),
            name: name.to_owned(),
        })?;
        if namespace.is_empty() || changes.is_empty() {
            return Some(changes);
        }
        // A failure to find the namespace's start is not reported. Users of a namespace often may not read the
        // Namespace, and for such users the API server already hides the earlier changes.
        let start = self.quietly(|| self.namespace_start(namespace).unwrap_or_default());
        if changes.iter().any(|it| start.is_after(it)) {
            return Some(
                changes
                    .iter()
                    .filter(|it| !start.is_after(it))
                    .cloned()
                    .collect(),
            );
        }
        Some(changes)
    }

    /// The latest updates of all objects in `namespace`, or in all namespaces if it is empty.
    pub(crate) fn updates(&self, namespace: &str) -> Option<Arc<[Change]>> {
        self.parsed(Call::Updates(namespace.to_owned()))
    }

    fn parsed(&self, call: Call) -> Option<Arc<[Change]>> {
        #[derive(Deserialize)]
        struct List {
            items: Vec<Change>,
        }
        let response = self.call(call.clone())?;
        let parse = || {
            Some(
                serde_json::from_str::<List>(&response.body)
                    .ok()?
                    .items
                    .into(),
            )
        };
        let mut known = self.changes.borrow_mut();
        known.entry(call).or_insert_with(parse).clone()
    }

    fn namespace_start(&self, name: &str) -> Option<NamespaceStart> {
        let changes = self.changes("namespaces", "", name).unwrap_or_default();
        let live = self.get::<Namespace>("", name)?;
        let review = if changes.iter().any(Change::is_by_undo) {
            self.call(Call::User)
        } else {
            None
        };
        let review: Value = review
            .and_then(|it| serde_json::from_str(&it.body).ok())
            .unwrap_or_default();
        let user = review["status"]["userInfo"]["username"]
            .as_str()
            .unwrap_or_default();
        Some(NamespaceStart::of(&live.metadata, &changes, user))
    }
}
