//! The API group `history.corten.dev`: what a Change is, and which writes make one. See docs/decisions/0041.
//!
//! Invariant: a Change needs no other Change to be read, because older ones are dropped and older servers record none.

mod field;

use corten_json::Value;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use field::{Field, Segment, diff};

use crate::account_token::USER_PREFIX;
use crate::json::Get;
use crate::meta;
use crate::rules::keys::{LABEL_ENDPOINTS_MANAGED_BY, LAST_APPLIED, ROOT_CA_CONFIG_MAP};
use crate::rules::storage::claim;

/// The API group.
pub const GROUP: &str = "history.corten.dev";
/// Its only version.
pub const VERSION: &str = "v1";
/// The resource with the changes of namespaced objects.
pub const CHANGES: &str = "changes";
/// The resource with the changes of cluster-scoped objects.
pub const CLUSTER_CHANGES: &str = "clusterchanges";
/// The resource of Secrets. It is also the subresource of [`CHANGES`] on which their history needs the verb `get`.
pub const SECRETS: &str = "secrets";
/// The field selector for the changed object's resource, such as `deployments.apps`.
pub const FIELD_RESOURCE: &str = "object.resource";
/// The field selector for the changed object's name.
pub const FIELD_NAME: &str = "object.name";
/// The field selector for the [`Operation`].
pub const FIELD_OPERATION: &str = "operation";
/// The field manager of `corten undo`, by which it recognizes its own writes.
pub const UNDO_MANAGER: &str = "corten-undo";

/// Fields that a summary names.
const SUMMARY_FIELDS_MAX: usize = 3;

/// One write of one object.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Change {
    /// Revision, namespace and time.
    pub metadata: Metadata,
    /// What was changed.
    pub object: Object,
    /// What was done to it.
    pub operation: Operation,
    /// The authenticated user, after impersonation.
    pub user: String,
    /// The field manager, which the client chooses.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub manager: String,
    /// What an update changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<Field>,
    /// The object before an update, without `status` and `managedFields`; or the whole object before its deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// Why `fields` and `before` are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<String>,
}

/// The metadata of a [`Change`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Metadata {
    /// The store's revision of the write, in decimal.
    pub name: String,
    /// That of the object; empty for a cluster-scoped one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// When the request arrived, in whole seconds.
    pub creation_timestamp: Timestamp,
}

/// The identity of a changed object.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Object {
    /// The version in which it is stored, as in `apps/v1`.
    pub api_version: String,
    /// Such as `Deployment`.
    pub kind: String,
    /// Plural and group, as in `deployments.apps`.
    pub resource: String,
    /// `metadata.name`.
    pub name: String,
    /// `metadata.uid`.
    pub uid: String,
}

/// The type of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// The object was created.
    Create,
    /// Something other than its status was changed.
    Update,
    /// Its deletion was requested. Finalizers may have kept it for longer.
    Delete,
}

impl Operation {
    /// The name in JSON and in field selectors.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "Create",
            Self::Update => "Update",
            Self::Delete => "Delete",
        }
    }
}

impl Change {
    /// The revision, by which changes are ordered; 0 if the name is no number.
    pub fn revision(&self) -> u64 {
        self.metadata.name.parse().unwrap_or_default()
    }

    /// The object as an update left it. `None` for other operations, and if the content is omitted.
    pub fn after(&self) -> Option<Value> {
        let mut object = self
            .before
            .clone()
            .filter(|_| self.operation == Operation::Update)?;
        for field in &self.fields {
            field.apply(&mut object);
        }
        Some(object)
    }

    /// Whether one of the cluster's own components made it, and not a person or a deployment tool.
    pub fn is_by_system(&self) -> bool {
        match self.user.strip_prefix(USER_PREFIX) {
            Some(account) => {
                account.starts_with("kube-system:") && self.manager == "kube-controller-manager"
            }
            None => ["system:apiserver", "system:kube-", "system:node:"]
                .iter()
                .any(|it| self.user.starts_with(it)),
        }
    }

    /// Whether it is an update that a controller would make again: one by the system, or an operator's finalizer or owner
    /// reference. `corten why` does not blame such a change, and `corten undo` passes over it.
    pub fn is_upkeep(&self) -> bool {
        let is_claim = |it: &Field| matches!(&it.path[..], [Segment::Key(top), Segment::Key(key), ..] if top == "metadata" && (key == "finalizers" || key == "ownerReferences"));
        let is_adoption = self.user.starts_with(USER_PREFIX)
            && self.omitted.is_none()
            && self.fields.iter().all(is_claim);
        self.operation == Operation::Update && (self.is_by_system() || is_adoption)
    }

    /// Whether `corten undo` made it.
    pub fn is_by_undo(&self) -> bool {
        self.manager == UNDO_MANAGER
    }

    /// One line, such as `replicas: 3 -> 1`. It has no value of a Secret.
    pub fn summary(&self) -> String {
        match (self.operation, &self.omitted) {
            (Operation::Create, _) => "created".to_owned(),
            (Operation::Delete, _) => "deleted".to_owned(),
            (Operation::Update, Some(why)) => format!("changed; {why}"),
            (Operation::Update, None) => summary(&self.fields, self.object.resource == SECRETS),
        }
    }
}

/// The first fields in one line, each with its values unless they are secret.
pub fn summary(fields: &[Field], is_secret: bool) -> String {
    let mut shown = Vec::from_iter(fields.iter().filter(|it| !it.is_annotation(LAST_APPLIED)));
    if shown.is_empty() {
        shown.extend(fields);
    }
    let mut parts = Vec::from_iter(
        shown
            .iter()
            .take(SUMMARY_FIELDS_MAX)
            .map(|it| it.describe(is_secret)),
    );
    if shown.len() > SUMMARY_FIELDS_MAX {
        parts.push(format!("and {} more", shown.len() - SUMMARY_FIELDS_MAX));
    }
    parts.join(", ")
}

/// Plural and group as [`Object::resource`] has them.
pub fn qualified(group: &str, resource: &str) -> String {
    match group {
        "" => resource.to_owned(),
        _ => format!("{resource}.{group}"),
    }
}

/// Whether any object of this resource has a history. The others are the components' own bookkeeping.
pub fn has_history(group: &str, resource: &str) -> bool {
    !matches!(
        (group, resource),
        ("" | "events.k8s.io", "events")
            | ("coordination.k8s.io", _)
            | (
                "certificates.k8s.io",
                "certificatesigningrequests" | "podcertificaterequests"
            )
            | ("networking.k8s.io", "ipaddresses")
            | ("resource.k8s.io", "resourceslices")
            | (
                "storage.k8s.io",
                "csinodes" | "csistoragecapacities" | "volumeattachments"
            )
            | ("autoscaling.k8s.io", "verticalpodautoscalercheckpoints")
    )
}

/// Whether this object has a history. It has none if its controller would make an equivalent one again.
///
/// Other dependents have one: an operator's new Secret or claim lacks the old password or data.
pub fn is_kept(group: &str, resource: &str, object: &Value) -> bool {
    let controller = || {
        let mut owners = object.at("metadata").list("ownerReferences").iter();
        owners.find(|it| it.flag("controller"))
    };
    match (group, resource) {
        ("", "pods")
        | ("apps", "replicasets" | "controllerrevisions")
        | ("batch", "jobs")
        | ("discovery.k8s.io", "endpointslices")
        | ("resource.k8s.io", "resourceclaims") => controller().is_none(),
        ("", "persistentvolumeclaims") => !controller().is_some_and(|it| {
            claim::is_ephemeral(meta::name(object), it.text("kind"), it.text("name"))
        }),
        ("", "endpoints") => meta::label(object, LABEL_ENDPOINTS_MANAGED_BY).is_none(),
        ("", "configmaps") => meta::name(object) != ROOT_CA_CONFIG_MAP,
        _ => has_history(group, resource),
    }
}
