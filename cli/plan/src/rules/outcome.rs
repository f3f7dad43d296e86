//! What the rules of a plan read: the cluster before and after the change, and all that has happened in between.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_why::ObjectRef;
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::change::Made;
use crate::contents::Contents;
use crate::copy::{Event, Refusals, Remarks, Write};
use crate::state::{Object, State, is_workload};

pub(crate) struct Outcome<'a> {
    pub(crate) contents: &'a Contents,
    /// What the copy has done by itself, before the change.
    pub(crate) baseline: Vec<Event>,
    /// The state after the baseline.
    pub(crate) before: State,
    pub(crate) after: State,
    /// The last version of every object that has existed since the change began.
    pub(crate) known: State,
    /// The objects that have had an event.
    pub(crate) touched: BTreeSet<ObjectRef>,
    pub(crate) events: Vec<Event>,
    pub(crate) writes: Vec<Write>,
    /// The requests of the change that the copy could not answer, each as a phrase.
    pub(crate) unanswered: Vec<String>,
    pub(crate) made: Made,
    /// Whether the copy came to rest before the horizon.
    pub(crate) is_settled: bool,
    pub(crate) horizon: Duration,
    pub(crate) diagnosis_before: corten_why::Report,
    pub(crate) diagnosis_after: corten_why::Report,
    /// The workloads whose next pod was refused before the change, and those whose next pod is refused at the end.
    pub(crate) next_pods_before: Refusals,
    pub(crate) next_pods_after: Refusals,
    pub(crate) remarks: Remarks,
}

/// An object that the change has touched, as it was before and as it is at the end.
pub(super) struct Touched<'a> {
    pub(super) id: &'a ObjectRef,
    pub(super) before: Option<&'a Arc<Object>>,
    pub(super) after: Option<&'a Arc<Object>>,
}

/// The value of [`Outcome::known`].
pub(crate) fn known_objects(before: &State, events: &[Event]) -> State {
    let mut known = before.clone();
    for event in events {
        known.insert(Arc::clone(&event.object));
    }
    known
}

/// A simulated time as minutes and seconds, such as `5:50`.
pub(super) fn clock_time(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

impl Outcome<'_> {
    /// How a report names an object. The namespace of the plan goes without saying.
    pub(super) fn name(&self, id: &ObjectRef) -> String {
        if id.namespace.is_empty() || id.namespace == self.contents.namespace {
            id.to_string()
        } else {
            format!("{id} in {}", id.namespace)
        }
    }

    /// Each object that has had an event, once.
    pub(super) fn touched(&self) -> impl Iterator<Item = Touched<'_>> {
        self.touched.iter().map(|id| Touched {
            id,
            before: self.before.get(id),
            after: self.after.get(id),
        })
    }

    /// What stands for `id` across a change. For a pod or a ReplicaSet that is its workload, whose name is not random.
    pub(super) fn stable<'a>(&'a self, id: &'a ObjectRef) -> &'a ObjectRef {
        let object = self
            .known
            .get(id)
            .filter(|_| id.is::<Pod>() || is_workload(id));
        object.map_or(id, |object| self.known.workload_of(object))
    }

    /// Whether `id` is one of the nodes that the change has silenced.
    pub(super) fn is_lost(&self, id: &ObjectRef) -> bool {
        id.is::<Node>() && self.made.lost_nodes.contains(&id.name)
    }

    pub(super) fn is_on_lost_node(&self, pod: &Object) -> bool {
        self.made.lost_nodes.contains(&pod.node)
    }

    /// Whether the pods of `workload` belong to a controller that does not run in the copy, or that was not copied.
    pub(super) fn is_operated(&self, workload: &ObjectRef) -> bool {
        !workload.is::<Pod>() && (!is_workload(workload) || self.known.get(workload).is_none())
    }

    /// Whether the change has asked for the deletion of `id`, by its name or with its collection.
    pub(super) fn is_deleted_by_name(&self, id: &ObjectRef) -> bool {
        self.writes.iter().any(|write| {
            let target = &write.object;
            let is_target = target.kind == id.kind
                && target.group == id.group
                && target.namespace == id.namespace
                && (target.name == id.name || write.info.name.is_empty());
            write.is_accepted() && write.request.method() == http::Method::DELETE && is_target
        })
    }
}

impl Touched<'_> {
    /// Whether the object existed, and is gone or on its way out at the end. Another object may have its name by then.
    pub(super) fn is_deleted(&self) -> bool {
        let is_gone = |before: &Object| {
            self.after
                .is_none_or(|it| it.uid != before.uid || it.is_deleting)
        };
        self.before
            .is_some_and(|before| !before.is_deleting && is_gone(before))
    }
}
