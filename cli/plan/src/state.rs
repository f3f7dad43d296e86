//! The objects of a cluster at one moment, and the workload that each pod belongs to. No I/O.
//!
//! Invariant: an object is parsed only when a rule reads it, because most objects of a cluster never take part in a
//! change.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use corten_api::codec::Decode;
use corten_api::json::{Get, Value};
use corten_api::rules::selector::selects_map;
use corten_api::rules::{MetaExt, pod};
use corten_api::{kinds, meta};
use corten_why::ObjectRef;
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Node, Pod, ReplicationController, Service};

/// What the copy appends to the API group of an owner that it lacks. No such kind is served, so the garbage collector
/// takes the owner for present.
pub(crate) const ABSENT_OWNER_SUFFIX: &str = ".not-copied.corten.dev";
/// What stands for the core group before [`ABSENT_OWNER_SUFFIX`], because a group's name cannot begin with a dot.
pub(crate) const CORE_GROUP_NAME: &str = "core";
/// The group and the kind of CustomResourceDefinitions.
pub(crate) const DEFINITIONS: (&str, &str) = ("apiextensions.k8s.io", "CustomResourceDefinition");

/// One version of an API object.
pub(crate) struct Object {
    pub(crate) id: ObjectRef,
    pub(crate) uid: String,
    /// The controller that owns the object. It has the object's namespace, even if its kind has none.
    pub(crate) controller: Option<ObjectRef>,
    /// The node of a pod. Empty for other kinds, and for a pod that is not scheduled.
    pub(crate) node: String,
    /// Whether the object has a `deletionTimestamp`.
    pub(crate) is_deleting: bool,
    pub(crate) json: Bytes,
    value: OnceLock<Value>,
    typed: OnceLock<Arc<dyn Any + Send + Sync>>,
}

/// The objects of one kind, by namespace and name.
type OfKind = BTreeMap<String, BTreeMap<String, Arc<Object>>>;

/// The objects of a cluster, by API group and kind.
#[derive(Clone, Default)]
pub(crate) struct State(BTreeMap<String, BTreeMap<String, OfKind>>);

/// The API group in an `apiVersion`. Empty for the core group.
pub(crate) fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').unwrap_or_default().0
}

/// Whether objects of this kind keep pods running, by a controller that runs in the copy.
pub(crate) fn is_workload(id: &ObjectRef) -> bool {
    id.is::<Deployment>()
        || id.is::<StatefulSet>()
        || id.is::<DaemonSet>()
        || id.is::<ReplicaSet>()
        || id.is::<ReplicationController>()
        || id.is::<Job>()
}

/// The revision of its workload's template that `pod` was made from.
pub(crate) fn revision_of(pod: &Pod) -> Option<&str> {
    let mut keys = ["pod-template-hash", "controller-revision-hash"].into_iter();
    keys.find_map(|key| pod.metadata.label(key))
}

impl Object {
    /// The object that `value` describes. `json` must be the text of `value`.
    pub(crate) fn new(value: &Value, json: Bytes) -> Arc<Self> {
        let namespace = meta::namespace(value);
        let reference = |to: &Value, name: &str| {
            let group = group_of(to.text("apiVersion")).trim_end_matches(ABSENT_OWNER_SUFFIX);
            let group = if group == CORE_GROUP_NAME { "" } else { group };
            ObjectRef::new(group, to.text("kind"), namespace, name)
        };
        let mut owners = value.at("metadata").list("ownerReferences").iter();
        let controller = owners.find(|owner| owner.flag("controller"));
        let id = reference(value, meta::name(value));
        let node = value["spec"]
            .opt_text("nodeName")
            .filter(|_| id.is::<Pod>());
        Arc::new(Self {
            uid: meta::uid(value).to_owned(),
            controller: controller.map(|owner| reference(owner, owner.text("name"))),
            node: node.unwrap_or_default().to_owned(),
            is_deleting: meta::is_deleting(value),
            id,
            json,
            value: OnceLock::new(),
            typed: OnceLock::new(),
        })
    }

    /// This version without what has been parsed of it, which takes several times the memory of its text.
    pub(crate) fn unparsed(&self) -> Arc<Self> {
        Arc::new(Self {
            id: self.id.clone(),
            uid: self.uid.clone(),
            controller: self.controller.clone(),
            node: self.node.clone(),
            is_deleting: self.is_deleting,
            json: self.json.clone(),
            value: OnceLock::new(),
            typed: OnceLock::new(),
        })
    }

    pub(crate) fn value(&self) -> &Value {
        self.value
            .get_or_init(|| Value::parse(&self.json).unwrap_or_default())
    }

    /// The object as its built-in kind `K`. One that cannot be decoded as `K` looks empty.
    pub(crate) fn typed<K: Decode + Default + Send + Sync + 'static>(&self) -> Arc<K> {
        let decode = || Arc::new(K::from_json(&self.json).unwrap_or_default()) as Arc<_>;
        let typed = Arc::clone(self.typed.get_or_init(decode));
        typed.downcast().unwrap_or_default()
    }

    pub(crate) fn pod(&self) -> Arc<Pod> {
        self.typed()
    }

    /// Whether this Service has a selector that matches the labels of `pod`.
    pub(crate) fn selects(&self, pod: &Pod) -> bool {
        let service = self.typed::<Service>();
        let selector = service.spec.as_ref().and_then(|it| it.selector.as_ref());
        selector.is_some_and(|it| selects_map(it, pod.metadata.labels.as_ref()))
    }

    /// The template of the pods of a workload or a CronJob. Null for other kinds.
    pub(crate) fn pod_template(&self) -> &Value {
        let spec = &self.value()["spec"];
        if self.id.is::<CronJob>() {
            &spec["jobTemplate"]["spec"]["template"]
        } else {
            &spec["template"]
        }
    }
}

impl State {
    pub(crate) fn insert(&mut self, object: Arc<Object>) {
        let id = object.id.clone();
        let of_kind = self.0.entry(id.group).or_default().entry(id.kind);
        let of_namespace = of_kind.or_default().entry(id.namespace);
        of_namespace.or_default().insert(id.name, object);
    }

    pub(crate) fn remove(&mut self, id: &ObjectRef) -> Option<Arc<Object>> {
        let of_kind = self.0.get_mut(&id.group)?.get_mut(&id.kind)?;
        of_kind.get_mut(&id.namespace)?.remove(&id.name)
    }

    pub(crate) fn get(&self, id: &ObjectRef) -> Option<&Arc<Object>> {
        self.find(&id.group, &id.kind, &id.namespace, &id.name)
    }

    /// The object of the built-in kind `K` with this name. `namespace` is empty for a kind that has none.
    pub(crate) fn named<K: Resource>(&self, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        self.find(K::GROUP, K::KIND, namespace, name)
    }

    fn find(&self, group: &str, kind: &str, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        self.0.get(group)?.get(kind)?.get(namespace)?.get(name)
    }

    /// The version that this state has of `object`. `None` if it has another object of that name, or none.
    pub(crate) fn version_of(&self, object: &Object) -> Option<&Arc<Object>> {
        self.get(&object.id).filter(|own| own.uid == object.uid)
    }

    /// All objects of a kind, in the order of their namespaces and names.
    pub(crate) fn of_kind(
        &self,
        (group, kind): (&str, &str),
    ) -> impl Iterator<Item = &Arc<Object>> + use<'_> {
        let of_kind = self.0.get(group).and_then(|kinds| kinds.get(kind));
        let namespaces = of_kind.into_iter().flat_map(BTreeMap::values);
        namespaces.flat_map(BTreeMap::values)
    }

    /// All objects of the built-in kind `K`.
    pub(crate) fn all<K: Resource>(&self) -> impl Iterator<Item = &Arc<Object>> + use<'_, K> {
        self.of_kind((K::GROUP, K::KIND))
    }

    /// The objects of the built-in kind `K` in `namespace`.
    pub(crate) fn within<K: Resource>(
        &self,
        namespace: &str,
    ) -> impl Iterator<Item = &Arc<Object>> + use<'_, K> {
        let of_kind = self.0.get(K::GROUP).and_then(|kinds| kinds.get(K::KIND));
        let of_namespace = of_kind.and_then(|namespaces| namespaces.get(namespace));
        of_namespace.into_iter().flat_map(BTreeMap::values)
    }

    /// The topmost built-in workload above `object`, such as the Deployment of a pod. For a pod of an operator it is the
    /// custom object. An object without a controller, and a static pod, is its own workload.
    pub(crate) fn workload_of<'a>(&'a self, object: &'a Object) -> &'a ObjectRef {
        let Some(owner) = object.controller.as_ref() else {
            return &object.id;
        };
        if !is_workload(owner) {
            let is_operated = object.id.is::<Pod>() && !owner.is::<Node>();
            return if is_operated { owner } else { &object.id };
        }
        // Among the workloads, only a Deployment owns another.
        let above = self.get(owner).and_then(|it| it.controller.as_ref());
        above.filter(|it| it.is::<Deployment>()).unwrap_or(owner)
    }

    /// The Deployments, StatefulSets, DaemonSets and CronJobs that will create another pod sooner or later.
    pub(crate) fn creators_of_pods(&self) -> impl Iterator<Item = &Arc<Object>> {
        let all = self.all::<Deployment>().chain(self.all::<StatefulSet>());
        let all = all
            .chain(self.all::<DaemonSet>())
            .chain(self.all::<CronJob>());
        all.filter(|object| {
            let spec = &object.value()["spec"];
            !object.is_deleting && spec.int("replicas") != Some(0) && !spec.flag("suspend")
        })
    }

    /// One running pod of each workload.
    pub(crate) fn running_pods(&self) -> BTreeMap<&ObjectRef, &Arc<Object>> {
        let mut samples = BTreeMap::new();
        let placed = self.all::<Pod>().filter(|it| !it.node.is_empty());
        for object in placed.filter(|it| !it.is_deleting) {
            let workload = self.workload_of(object);
            if !samples.contains_key(workload) && pod::is_active(&object.pod()) {
                samples.insert(workload, object);
            }
        }
        samples
    }

    /// The pods whose workload is `workload`.
    pub(crate) fn pods_of<'a>(
        &'a self,
        workload: &'a ObjectRef,
    ) -> impl Iterator<Item = &'a Arc<Object>> {
        let pods = self.within::<Pod>(&workload.namespace);
        pods.filter(move |pod| self.workload_of(pod) == workload)
    }

    /// The plural name of the kind of `id`, as in a URL. `None` if the kind is neither built in nor defined here.
    pub(crate) fn plural_of(&self, id: &ObjectRef) -> Option<&str> {
        let mut built_in = kinds::registry().all();
        if let Some(kind) = built_in.find(|it| it.group == id.group && it.kind == id.kind) {
            return Some(kind.resource);
        }
        let definitions = self.of_kind(DEFINITIONS);
        let of_group = definitions.filter(|it| it.id.name.ends_with(&id.group));
        let mut specs = of_group.map(|definition| &definition.value()["spec"]);
        let spec = specs.find(|it| it["group"] == *id.group && it["names"]["kind"] == *id.kind)?;
        spec["names"].opt_text("plural")
    }
}
