//! Plans and their actions. They are plain data, so tests can compare them; `execute` performs them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use corten_api::rules::MetaExt;
use k8s_openapi::api::core::v1::ObjectReference;
use serde::Serialize;
use serde_json::Value;

use crate::events::EventKind;
use crate::message::shortened;
use crate::object::{Object, Target, reference};
use crate::options::{DeleteOptions, Patch};

/// The actions of one reconcile.
///
/// Its size is bounded by [`Plan::BYTES_MAX`]. An action that is left out takes with it all that its failure would have
/// aborted, so nothing that depends on it is written. The runner then reconciles the key again.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Executed in order; see [`Action`] for concurrency. The first failure aborts the plan, or its group.
    /// Add to it only with `push` and `extend`.
    pub actions: Vec<Action>,
    /// Where groups that do not depend on each other begin; see [`Plan::begin_group`].
    groups: Vec<usize>,
    /// The size of the actions' JSON, by namespace.
    bytes: BTreeMap<String, usize>,
    /// How many groups had begun when an action was last left out.
    cut: Option<usize>,
    /// Reconcile again after this delay, even if nothing changes.
    pub requeue_after: Option<Duration>,
    /// Set it if a stale cache could make the actions harmful. The runner then refreshes the watched caches, which is as
    /// good as live LISTs, and executes the plan that follows from them instead.
    pub needs_fresh_caches: bool,
}

impl Plan {
    /// With this much JSON for a namespace, a plan takes no more actions for it. As trees they take up to thirty times as
    /// much. A limit for all namespaces together would let the unwritable objects of one keep the others out.
    pub const BYTES_MAX: usize = 8 << 20;

    /// Nothing to do.
    pub fn nothing() -> Self {
        Self::default()
    }

    /// These actions.
    pub fn of(actions: impl IntoIterator<Item = Action>) -> Self {
        let mut plan = Self::default();
        plan.extend(actions);
        plan
    }

    /// Adds an action, if there is room for it.
    pub fn push(&mut self, action: Action) {
        if self.is_group_cut() {
            return;
        }
        let namespace = action.namespace();
        let used = self.bytes.get(namespace).copied().unwrap_or(0);
        if used >= Self::BYTES_MAX {
            self.cut = Some(self.groups.len());
            return;
        }
        if let Some(body) = action.body() {
            self.bytes
                .insert(namespace.to_owned(), used + json_bytes(body));
        }
        self.actions.push(action);
    }

    /// Whether an action was left out. A loop that builds large actions for one namespace stops then.
    pub fn is_full(&self) -> bool {
        self.cut.is_some()
    }

    /// Whether an action was left out of the current group, or before the first one.
    fn is_group_cut(&self) -> bool {
        self.cut
            .is_some_and(|group| group == 0 || group == self.groups.len())
    }

    /// Starts a group that lasts until the next call. A failure aborts only its own group. Use it when one plan covers
    /// many objects and one failing object must not block the others.
    pub fn begin_group(&mut self) {
        self.groups.push(self.actions.len());
    }

    /// The actions before the first group, and the groups.
    pub(super) fn split(self) -> (Vec<Action>, Vec<Vec<Action>>) {
        let mut shared = self.actions;
        let mut groups: Vec<Vec<Action>> = self
            .groups
            .into_iter()
            .rev()
            .map(|start| shared.split_off(start.min(shared.len())))
            .filter(|group| !group.is_empty())
            .collect();
        groups.reverse();
        (shared, groups)
    }

    /// Reconciles again after this delay; the shortest of several wins.
    pub fn requeue(&mut self, after: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(after, |before| before.min(after)));
    }
}

impl Extend<Action> for Plan {
    fn extend<I: IntoIterator<Item = Action>>(&mut self, actions: I) {
        for action in actions {
            self.push(action);
            if self.is_group_cut() {
                break;
            }
        }
    }
}

/// What must hold of an object before the next actions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expected {
    /// It exists under this uid and is not being deleted.
    Alive {
        /// The uid.
        uid: String,
    },
    /// It does not exist.
    Gone,
    /// None exists under this uid; there may be another one of this name.
    Replaced {
        /// The uid.
        uid: String,
    },
}

/// One write. Consecutive creates or deletes of one kind run concurrently, in slow-start batches that stop at the first
/// failure. All other actions run sequentially.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Creates an object, or posts to a subresource (binding, eviction).
    Create {
        /// The collection (with namespace), or the subresource.
        target: Target,
        /// The object.
        object: Value,
    },
    /// Replaces an object or its status. A conflict ends the run.
    Update {
        /// The object, or its `status`.
        target: Target,
        /// The object, with the `resourceVersion` it was read at.
        object: Value,
    },
    /// Patches an object or its status.
    Patch {
        /// The object, or its `status`.
        target: Target,
        /// The patch.
        patch: Patch,
    },
    /// Deletes an object. Succeeds if it is already deleted or replaced.
    Delete {
        /// The object.
        target: Target,
        /// How; with the uid as precondition.
        options: DeleteOptions,
    },
    /// Aborts the plan unless a live GET confirms this state. Use it before irreversible actions.
    Expect {
        /// The object.
        target: Target,
        /// What is expected of it.
        state: Expected,
    },
    /// Records an Event. Never fails the plan.
    Event {
        /// The involved object.
        regarding: Box<ObjectReference>,
        /// Normal or Warning.
        kind: EventKind,
        /// One word in CamelCase.
        reason: String,
        /// A sentence.
        message: String,
    },
}

impl Action {
    /// Creates a typed object in its namespace.
    pub fn create<K: Object>(object: &K) -> Self {
        let namespace = object.metadata().namespace();
        Self::Create {
            target: Target::of::<K>().in_namespace(namespace),
            object: object.to_value(),
        }
    }

    /// Posts to a subresource of an object.
    pub fn create_subresource<K: Object>(
        object: &K,
        subresource: &str,
        body: &impl Serialize,
    ) -> Self {
        Self::Create {
            target: target_of(object).sub(subresource),
            object: value(body),
        }
    }

    /// Replaces a typed object.
    pub fn update<K: Object>(object: &K) -> Self {
        Self::Update {
            target: target_of(object),
            object: object.to_value(),
        }
    }

    /// Replaces the status of a typed object.
    pub fn update_status<K: Object>(object: &K) -> Self {
        Self::Update {
            target: target_of(object).sub("status"),
            object: object.to_value(),
        }
    }

    /// Merges a JSON value into an object.
    pub fn merge<K: Object>(object: &K, patch: Value) -> Self {
        Self::Patch {
            target: target_of(object),
            patch: Patch::Merge(patch),
        }
    }

    /// Merges a JSON value, `{"status": {...}}`, into an object's status.
    pub fn merge_status<K: Object>(object: &K, patch: Value) -> Self {
        Self::Patch {
            target: target_of(object).sub("status"),
            patch: Patch::Merge(patch),
        }
    }

    /// Patches an object in any way.
    pub fn patch<K: Object>(object: &K, patch: Patch) -> Self {
        Self::Patch {
            target: target_of(object),
            patch,
        }
    }

    /// Deletes exactly this object (by uid), with the kind's defaults.
    pub fn delete<K: Object>(object: &K) -> Self {
        Self::delete_with(object, DeleteOptions::default())
    }

    /// Deletes exactly this object (by uid), with these options.
    pub fn delete_with<K: Object>(object: &K, mut options: DeleteOptions) -> Self {
        options.uid.clone_from(&object.metadata().uid);
        Self::Delete {
            target: target_of(object),
            options,
        }
    }

    /// Continues the plan only if exactly this object exists and is not being deleted.
    pub fn expect_alive<K: Object>(object: &K) -> Self {
        Self::Expect {
            target: target_of(object),
            state: Expected::Alive {
                uid: object.metadata().uid().to_owned(),
            },
        }
    }

    /// Continues the plan only if there is no object of this name.
    pub fn expect_gone<K: Object>(namespace: &str, name: &str) -> Self {
        Self::Expect {
            target: Target::of::<K>().in_namespace(namespace).named(name),
            state: Expected::Gone,
        }
    }

    /// Continues the plan only if there is no object of this name, or one with another uid than this. An empty uid is
    /// any.
    pub fn expect_gone_or_replaced<K: Object>(namespace: &str, name: &str, uid: &str) -> Self {
        let gone = Self::expect_gone::<K>(namespace, name);
        match gone {
            Self::Expect { target, .. } if !uid.is_empty() => Self::Expect {
                target,
                state: Expected::Replaced {
                    uid: uid.to_owned(),
                },
            },
            gone => gone,
        }
    }

    /// An event about a typed object.
    pub fn event<K: Object>(
        object: &K,
        kind: EventKind,
        reason: &str,
        message: impl Into<String>,
    ) -> Self {
        Self::Event {
            regarding: Box::new(reference(object)),
            kind,
            reason: reason.to_owned(),
            message: shortened(message),
        }
    }

    /// The namespace of the object; "" for cluster scope.
    pub(super) fn namespace(&self) -> &str {
        match self {
            Self::Create { target, .. }
            | Self::Update { target, .. }
            | Self::Patch { target, .. }
            | Self::Delete { target, .. }
            | Self::Expect { target, .. } => &target.namespace,
            Self::Event { regarding, .. } => regarding.namespace.as_deref().unwrap_or_default(),
        }
    }

    /// Only writes have one. Events and expectations recur in each plan, so they must not be able to fill it.
    fn body(&self) -> Option<&Value> {
        match self {
            Self::Create { object, .. } | Self::Update { object, .. } => Some(object),
            Self::Patch { patch, .. } => match patch {
                Patch::Json(body)
                | Patch::Merge(body)
                | Patch::Strategic(body)
                | Patch::Apply { object: body, .. } => Some(body),
            },
            Self::Delete { .. } | Self::Expect { .. } | Self::Event { .. } => None,
        }
    }

    /// Whether `self` and `next` may run concurrently.
    pub(super) fn batches_with(&self, next: &Self) -> bool {
        let same = |a: &Target, b: &Target| {
            (&a.group, &a.resource, &a.subresource) == (&b.group, &b.resource, &b.subresource)
        };
        match (self, next) {
            (Self::Create { target: a, .. }, Self::Create { target: b, .. })
            | (Self::Delete { target: a, .. }, Self::Delete { target: b, .. }) => same(a, b),
            _ => false,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create { target, object } => {
                let name = object
                    .pointer("/metadata/name")
                    .or(object.pointer("/metadata/generateName"));
                write!(f, "create {target}")?;
                match name.and_then(Value::as_str) {
                    Some(name) if target.name.is_empty() => write!(f, "{name}"),
                    _ => Ok(()),
                }
            }
            Self::Update { target, .. } => write!(f, "update {target}"),
            Self::Patch { target, .. } => write!(f, "patch {target}"),
            Self::Delete { target, .. } => write!(f, "delete {target}"),
            Self::Expect { target, state } => match state {
                Expected::Alive { .. } => write!(f, "expect {target}"),
                Expected::Gone => write!(f, "expect no {target}"),
                Expected::Replaced { uid } => write!(f, "expect no {target} with uid {uid}"),
            },
            Self::Event { reason, .. } => write!(f, "event {reason}"),
        }
    }
}

fn target_of<K: Object>(object: &K) -> Target {
    let meta = object.metadata();
    Target::of::<K>()
        .in_namespace(meta.namespace())
        .named(meta.name())
}

/// About the length of the value's JSON, without the cost of writing it.
fn json_bytes(value: &Value) -> usize {
    let content: usize = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(json_bytes).sum(),
        Value::Object(fields) => {
            let sizes = fields.iter().map(|(key, it)| key.len() + json_bytes(it));
            sizes.sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    content + 4
}

fn value(object: &impl Serialize) -> Value {
    serde_json::to_value(object).expect("API objects have string keys and finite numbers only")
}
