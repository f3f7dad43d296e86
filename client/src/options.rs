//! The arguments of calls: which objects, which patch, how to delete. No IO.

use bytes::Bytes;
use serde_json::{Value, json};

/// Which objects of a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ListOptions {
    /// Only this namespace, or all if empty.
    pub namespace: String,
    /// A label selector, or empty.
    pub label_selector: String,
    /// A field selector, or empty.
    pub field_selector: String,
    /// For a watch of Nodes: only their addresses, pod CIDRs, the statuses of their conditions and the ingress's label and
    /// annotation. Other changes send no event, so a resourceVersion may be outdated.
    pub network_view: bool,
}

impl ListOptions {
    /// All objects of a namespace ("" for all).
    pub fn namespace(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            ..Self::default()
        }
    }

    /// Only what this label selector matches.
    #[must_use]
    pub fn labels(mut self, selector: &str) -> Self {
        selector.clone_into(&mut self.label_selector);
        self
    }

    /// Only what this field selector matches.
    #[must_use]
    pub fn fields(mut self, selector: &str) -> Self {
        selector.clone_into(&mut self.field_selector);
        self
    }
}

/// A patch and its kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Patch {
    /// RFC 6902: a list of operations.
    Json(Value),
    /// RFC 7386.
    Merge(Value),
    /// Strategic merge patch. Built-in kinds only.
    Strategic(Value),
    /// Server-side apply by this client's field manager.
    Apply {
        /// The object, with `apiVersion` and `kind`.
        object: Value,
        /// Take fields over from other managers.
        force: bool,
    },
}

/// The deletion propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Propagation {
    /// Dependents are kept and lose their owner reference.
    Orphan,
    /// The owner is deleted now, its dependents afterwards.
    Background,
    /// Dependents are deleted before the owner.
    Foreground,
}

/// How to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DeleteOptions {
    /// Only if the object still has this uid.
    pub uid: Option<String>,
    /// Only if the object is still at this revision.
    pub resource_version: Option<String>,
    /// Instead of the object's own grace period, in seconds.
    pub grace_period_seconds: Option<i64>,
    /// What becomes of dependents; the kind's default if absent.
    pub propagation: Option<Propagation>,
}

impl DeleteOptions {
    /// Only if the object still has this uid.
    pub fn uid(uid: &str) -> Self {
        Self {
            uid: Some(uid.to_owned()),
            ..Self::default()
        }
    }

    /// With this grace period.
    #[must_use]
    pub fn grace(mut self, seconds: i64) -> Self {
        self.grace_period_seconds = Some(seconds);
        self
    }

    /// With this propagation.
    #[must_use]
    pub fn propagation(mut self, propagation: Propagation) -> Self {
        self.propagation = Some(propagation);
        self
    }

    /// As metav1.DeleteOptions; empty when nothing is asked for.
    pub(crate) fn to_json(&self) -> Bytes {
        if *self == Self::default() {
            return Bytes::new();
        }
        let mut options = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
        if let Some(uid) = &self.uid {
            options["preconditions"]["uid"] = json!(uid);
        }
        if let Some(version) = &self.resource_version {
            options["preconditions"]["resourceVersion"] = json!(version);
        }
        if let Some(grace) = self.grace_period_seconds {
            options["gracePeriodSeconds"] = json!(grace);
        }
        if let Some(propagation) = self.propagation {
            options["propagationPolicy"] = json!(format!("{propagation:?}"));
        }
        Bytes::from(options.to_string())
    }
}
