//! A common view of all workload kinds for `corten why`, and the commands that change their pods. Invariant: a fix goes
//! to the topmost workload, because its controller would undo a change further down.

use std::sync::Arc;

use corten_api::rules::pod::is_ready;
use corten_api::rules::selector;
use corten_api::selector::LabelSelector;
use corten_client::Object;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodTemplateSpec, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::finding::{Command, ObjectRef};
use crate::snapshot::Snapshot;
use crate::text::quote;

/// An object of a built-in kind that creates pods from a template.
#[derive(Clone)]
pub(crate) enum Workload {
    Deployment(Arc<Deployment>),
    StatefulSet(Arc<StatefulSet>),
    DaemonSet(Arc<DaemonSet>),
    ReplicaSet(Arc<ReplicaSet>),
    ReplicationController(Arc<ReplicationController>),
    Job(Arc<Job>),
    CronJob(Arc<CronJob>),
}

/// Evaluates `$then` with `$it` bound to the object inside `$workload`, whatever its kind.
macro_rules! any_kind {
    ($workload:expr, $it:ident => $then:expr) => {
        match $workload {
            Workload::Deployment($it) => $then,
            Workload::StatefulSet($it) => $then,
            Workload::DaemonSet($it) => $then,
            Workload::ReplicaSet($it) => $then,
            Workload::ReplicationController($it) => $then,
            Workload::Job($it) => $then,
            Workload::CronJob($it) => $then,
        }
    };
}

/// The desired, existing and available replica counts of a workload that keeps pods running.
#[derive(Clone, Copy, Default)]
pub(crate) struct Replicas {
    pub(crate) desired: i32,
    pub(crate) existing: i32,
    pub(crate) available: i32,
}

/// The object that a suggested fix must change in order to change a pod.
pub(crate) struct Owner {
    /// The pod's topmost controller, or the pod itself if it has no controller.
    pub(crate) object: ObjectRef,
    /// The owning object as a workload. `None` if it is not of a built-in workload kind, or could not be read.
    pub(crate) workload: Option<Workload>,
    /// A pod or Job that keeps the old template after the owner is changed, and so must be deleted as part of a fix.
    stale: Option<ObjectRef>,
}

impl Workload {
    /// Reads the workload that `object` refers to. `None` if it is missing, cannot be read, or is not of a built-in
    /// workload kind.
    pub(crate) fn get(snapshot: &Snapshot, object: &ObjectRef) -> Option<Self> {
        fn get<K: Object>(
            snapshot: &Snapshot,
            object: &ObjectRef,
            wrap: fn(Arc<K>) -> Workload,
        ) -> Option<Workload> {
            object
                .is::<K>()
                .then(|| snapshot.get(&object.namespace, &object.name))?
                .map(wrap)
        }
        get(snapshot, object, Self::Deployment)
            .or_else(|| get(snapshot, object, Self::StatefulSet))
            .or_else(|| get(snapshot, object, Self::DaemonSet))
            .or_else(|| get(snapshot, object, Self::ReplicaSet))
            .or_else(|| get(snapshot, object, Self::ReplicationController))
            .or_else(|| get(snapshot, object, Self::Job))
            .or_else(|| get(snapshot, object, Self::CronJob))
    }

    /// The readable workloads of a namespace, except the ReplicaSets and Jobs that a Deployment or CronJob controls.
    pub(crate) fn topmost(snapshot: &Snapshot, namespace: &str) -> Vec<Self> {
        fn list<K: Object>(
            snapshot: &Snapshot,
            namespace: &str,
            wrap: fn(Arc<K>) -> Workload,
        ) -> Vec<Workload> {
            snapshot
                .list(namespace)
                .into_iter()
                .flatten()
                .map(wrap)
                .collect()
        }
        let mut all = [
            list(snapshot, namespace, Self::Deployment),
            list(snapshot, namespace, Self::StatefulSet),
            list(snapshot, namespace, Self::DaemonSet),
            list(snapshot, namespace, Self::ReplicaSet),
            list(snapshot, namespace, Self::ReplicationController),
            list(snapshot, namespace, Self::Job),
            list(snapshot, namespace, Self::CronJob),
        ]
        .concat();
        all.retain(|it| it.parent().is_none());
        all
    }

    /// The Deployment that controls this ReplicaSet, or the CronJob that controls this Job. `None` for other workloads.
    fn parent(&self) -> Option<ObjectRef> {
        ObjectRef::controller_of(self.meta()).filter(|parent| match self {
            Self::ReplicaSet(_) => parent.is::<Deployment>(),
            Self::Job(_) => parent.is::<CronJob>(),
            _ => false,
        })
    }

    pub(crate) fn object(&self) -> ObjectRef {
        any_kind!(self, it => ObjectRef::of(&**it))
    }

    pub(crate) fn meta(&self) -> &ObjectMeta {
        any_kind!(self, it => &it.metadata)
    }

    pub(crate) fn template(&self) -> Option<&PodTemplateSpec> {
        Some(match self {
            Self::Deployment(it) => &it.spec.template,
            Self::StatefulSet(it) => &it.spec.template,
            Self::DaemonSet(it) => &it.spec.template,
            Self::ReplicaSet(it) => it.spec.template.as_ref()?,
            Self::ReplicationController(it) => it.spec.as_ref()?.template.as_ref()?,
            Self::Job(it) => &it.spec.as_ref()?.template,
            Self::CronJob(it) => &it.spec.job_template.spec.as_ref()?.template,
        })
    }

    pub(crate) fn pod_spec(&self) -> Option<&PodSpec> {
        self.template()?.spec.as_ref()
    }

    /// The label selector for the workload's pods. `None` for a CronJob, which has no selector.
    pub(crate) fn selector(&self) -> Option<LabelSelector> {
        Some(selector::compile(match self {
            Self::Deployment(it) => Some(&it.spec.selector),
            Self::StatefulSet(it) => Some(&it.spec.selector),
            Self::DaemonSet(it) => Some(&it.spec.selector),
            Self::ReplicaSet(it) => Some(&it.spec.selector),
            Self::ReplicationController(it) => {
                return Some(selector::requiring(it.spec.as_ref()?.selector.as_ref()?));
            }
            Self::Job(it) => it.spec.as_ref()?.selector.as_ref(),
            Self::CronJob(_) => return None,
        }))
    }

    /// The workload's replica counts. `None` for Jobs and CronJobs.
    pub(crate) fn replicas(&self) -> Option<Replicas> {
        macro_rules! counts {
            ($it:ident, $spec:expr) => {{
                let status = $it.status.clone().unwrap_or_default();
                (
                    $spec.replicas.unwrap_or(1),
                    status.replicas.into(),
                    status.available_replicas,
                )
            }};
        }
        let (desired, existing, available): (i32, Option<i32>, Option<i32>) = match self {
            Self::Deployment(it) => counts!(it, it.spec),
            Self::StatefulSet(it) => counts!(it, it.spec),
            Self::ReplicaSet(it) => counts!(it, it.spec),
            Self::ReplicationController(it) => counts!(it, it.spec.as_ref()?),
            Self::DaemonSet(it) => {
                let status = it.status.as_ref()?;
                (
                    status.desired_number_scheduled,
                    Some(status.current_number_scheduled),
                    status.number_available,
                )
            }
            Self::Job(_) | Self::CronJob(_) => return None,
        };
        Some(Replicas {
            desired,
            existing: existing.unwrap_or(0),
            available: available.unwrap_or(0),
        })
    }
}

impl Owner {
    pub(crate) fn of_pod(snapshot: &Snapshot, pod: &Pod) -> Self {
        let itself = ObjectRef::of(pod);
        let Some(controller) = ObjectRef::controller_of(&pod.metadata) else {
            return Self {
                object: itself,
                workload: None,
                stale: None,
            };
        };
        let mut owner = match Workload::get(snapshot, &controller) {
            Some(workload) => Self::of_workload(snapshot, &workload),
            None => Self {
                object: controller,
                workload: None,
                stale: None,
            },
        };
        let object = &owner.object;
        // These controllers do not replace a broken pod when their template changes, so the fix must delete the pod. A
        // ready pod is not deleted, because that could cost an application its quorum.
        let keeps_it = object.is::<StatefulSet>()
            || object.is::<ReplicaSet>()
            || object.is::<ReplicationController>();
        if keeps_it && !is_ready(pod) {
            owner.stale = Some(itself);
        }
        owner
    }

    pub(crate) fn of_workload(snapshot: &Snapshot, workload: &Workload) -> Self {
        match workload.parent() {
            Some(parent) => Self {
                workload: Workload::get(snapshot, &parent),
                stale: parent.is::<CronJob>().then(|| workload.object()),
                object: parent,
            },
            None => Self {
                object: workload.object(),
                workload: Some(workload.clone()),
                stale: None,
            },
        }
    }

    /// A command that applies a strategic merge patch to the spec of the pods.
    pub(crate) fn patch(&self, spec: Value) -> Command {
        let object = &self.object;
        let template = json!({"spec": {"template": {"spec": spec}}});
        if object.is::<Pod>() {
            let mut patch = json!({"spec": spec});
            // `nodeName` is cleared, so that the recreated pod goes through the scheduler again.
            patch["spec"]["nodeName"] = Value::Null;
            object.recreate(&patch).replacing(object)
        } else if object.is::<Job>() {
            // The UID labels and the selector are removed, because the API server generates them for each new Job.
            let removed = corten_api::kinds::batch::job::UID_LABELS.map(|it| (it, Value::Null));
            let labels = json!({"labels": Value::from_iter(removed)});
            let template = json!({"metadata": labels, "spec": spec});
            object.recreate(
                &json!({"metadata": labels, "spec": {"selector": null, "template": template}}),
            )
        } else if object.is::<CronJob>() {
            self.then_delete(object.patch(&json!({"spec": {"jobTemplate": template}})))
        } else if self.has_template() {
            self.then_delete(object.patch(&template))
        } else {
            object.change("edit", "")
        }
    }

    /// A command that opens the pods' template in an editor. `None` for a pod or a Job, whose spec is immutable.
    pub(crate) fn edit(&self) -> Option<Command> {
        let is_immutable = self.object.is::<Pod>() || self.object.is::<Job>();
        (!is_immutable).then(|| self.then_delete(self.object.change("edit", "")))
    }

    /// A command that changes these fields of one container.
    pub(crate) fn patch_container(
        &self,
        spec: &PodSpec,
        container: &Container,
        fields: Value,
    ) -> Command {
        self.patch(container_patch(spec, container, fields))
    }

    /// Builds a `kubectl set WHAT` command for the owner, which is easier to read than a patch. `None` if `kubectl set`
    /// does not work for the owner's kind.
    pub(crate) fn set(&self, what: &str, arguments: &str) -> Option<Command> {
        let works = self.has_template() || (what == "image" && self.object.is::<Pod>());
        works.then(|| self.then_delete(self.object.change(&format!("set {what}"), arguments)))
    }

    /// A command that sets one of a container's `requests` or `limits` to an amount that the user fills in.
    pub(crate) fn set_resource(
        &self,
        spec: &PodSpec,
        container: &Container,
        field: &str,
        resource: &str,
    ) -> Command {
        let arguments = format!(
            "-c {} --{field}={}=<AMOUNT>",
            quote(&container.name),
            quote(resource)
        );
        let patch = json!({"resources": {field: {resource: "<AMOUNT>"}}});
        self.set("resources", &arguments)
            .unwrap_or_else(|| self.patch_container(spec, container, patch))
    }

    /// A command that replaces the pods with equal ones. `None` if kubectl cannot restart the owner's kind.
    pub(crate) fn restart(&self) -> Option<Command> {
        let object = &self.object;
        if object.is::<Pod>() {
            return Some(Command::from(self.patch(json!({})).text).replacing(object));
        }
        // No manifest has the annotation by which kubectl restarts a workload, so its manager does not mind.
        let can_roll =
            object.is::<Deployment>() || object.is::<StatefulSet>() || object.is::<DaemonSet>();
        can_roll.then(|| self.then_delete(object.kubectl("rollout restart", "").into()))
    }

    /// A command that scales the workload down to its available replicas. `None` if no replica or every replica is
    /// available, or if the workload cannot be scaled.
    pub(crate) fn scale_to_available(&self) -> Option<Command> {
        let replicas = self.workload.as_ref()?.replicas()?;
        let helps =
            (1..replicas.desired).contains(&replicas.available) && !self.object.is::<DaemonSet>();
        helps.then(|| {
            self.object
                .change("scale", &format!("--replicas={}", replicas.available))
        })
    }

    /// Whether the owner has a pod template that can be changed. A ReplicaSet counts only if it could be read, because
    /// otherwise a Deployment may control it.
    fn has_template(&self) -> bool {
        let object = &self.object;
        object.is::<Deployment>()
            || object.is::<StatefulSet>()
            || object.is::<DaemonSet>()
            || (object.is::<ReplicaSet>() && self.workload.is_some())
            || object.is::<ReplicationController>()
            || object.is::<CronJob>()
    }

    fn then_delete(&self, command: Command) -> Command {
        // A pod's own image is changed in place.
        let command = if self.has_template() {
            command.replacing(&self.object)
        } else {
            command
        };
        match &self.stale {
            Some(stale) => command.then(stale.kubectl("delete", "")),
            None => command,
        }
    }
}

/// The context for diagnosing one unhealthy pod: the pod, its spec, its owner and the snapshot of the cluster.
pub(crate) struct Case<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) pod: &'a Pod,
    pub(crate) spec: &'a PodSpec,
    pub(crate) object: ObjectRef,
    pub(crate) owner: Owner,
}

impl<'a> Case<'a> {
    /// Builds the context for diagnosing `pod`. `None` for a pod without a spec.
    pub(crate) fn of(snapshot: &'a Snapshot, pod: &'a Pod) -> Option<Self> {
        Some(Self {
            snapshot,
            pod,
            spec: pod.spec.as_ref()?,
            object: ObjectRef::of(pod),
            owner: Owner::of_pod(snapshot, pod),
        })
    }
}

/// A strategic merge patch of a pod's spec that changes these fields of one container.
pub(crate) fn container_patch(spec: &PodSpec, container: &Container, fields: Value) -> Value {
    let is_init = spec
        .init_containers
        .iter()
        .flatten()
        .any(|it| it.name == container.name);
    let mut entry = serde_json::Map::from_iter([("name".to_owned(), json!(container.name))]);
    entry.extend(fields.as_object().cloned().unwrap_or_default());
    json!({(if is_init { "initContainers" } else { "containers" }): [entry]})
}

/// All containers of a pod: the init containers in their order, then the app containers.
pub(crate) fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers
        .iter()
        .flatten()
        .chain(&spec.containers)
}
