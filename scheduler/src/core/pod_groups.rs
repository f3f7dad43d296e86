//! The scheduler's cache of PodGroups and of their pods that have a node. Invariant: a terminating pod does not count,
//! so the pods that replace a whole gang start together again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use corten_api::rules::{MetaExt, pod_group};
use corten_client::ObjectName;
use corten_client::message::shortened;
use k8s_openapi::api::scheduling::v1beta1::PodGroup;

use super::pod::PodInfo;

/// The fields of a PodGroup that affect scheduling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    pub uid: String,
    pub min_count: usize,
    pub priority: i32,
    /// Whether the group's `preemptionPolicy` lets its pods preempt. `None` if it has no policy, as before API level 38.
    pub may_preempt: Option<bool>,
    pub is_preempted_whole: bool,
}

/// The PodGroups that exist, and the placed pods of each group. The two are kept apart because a pod can name a group
/// that does not exist.
#[derive(Clone, Debug, Default)]
pub struct PodGroups {
    specs: BTreeMap<ObjectName, GroupSpec>,
    /// Bound and assumed pods, by group and uid.
    placed: HashMap<ObjectName, BTreeMap<String, Arc<PodInfo>>>,
}

impl GroupSpec {
    /// Extracts the fields that affect scheduling from a PodGroup.
    pub fn read(group: &PodGroup) -> Self {
        let policy = group.spec.preemption_policy.as_deref();
        Self {
            uid: group.metadata.uid().to_owned(),
            min_count: pod_group::min_count(group),
            priority: group.spec.priority.unwrap_or(0),
            may_preempt: policy.map(|policy| policy != "Never"),
            is_preempted_whole: pod_group::is_preempted_whole(group),
        }
    }
}

impl PodGroups {
    /// Adds or updates a PodGroup, or removes it if `spec` is `None`. Returns whether that changed anything.
    pub fn set(&mut self, name: &ObjectName, spec: Option<GroupSpec>) -> bool {
        let before = match spec.clone() {
            Some(spec) => self.specs.insert(name.clone(), spec),
            None => self.specs.remove(name),
        };
        before != spec
    }

    /// The scheduling fields of the PodGroup `name`, if it exists.
    pub fn spec(&self, name: &ObjectName) -> Option<&GroupSpec> {
        self.specs.get(name)
    }

    /// The names of the PodGroups that exist.
    pub fn names(&self) -> impl Iterator<Item = &ObjectName> {
        self.specs.keys()
    }

    /// The group's bound and assumed pods.
    pub fn placed(&self, name: &ObjectName) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.placed.get(name).into_iter().flat_map(BTreeMap::values)
    }

    /// The number of bound and assumed pods of the PodGroup `name`.
    pub fn count(&self, name: &ObjectName) -> usize {
        self.placed.get(name).map_or(0, BTreeMap::len)
    }

    /// Whether some pods of the PodGroup `name` have a node, but fewer than `minCount`.
    pub fn is_partial(&self, name: &ObjectName) -> bool {
        self.spec(name)
            .is_some_and(|spec| (1..spec.min_count).contains(&self.count(name)))
    }

    /// The PodGroup of the placed `pod`, if preempting that pod means preempting the whole group.
    pub(super) fn preempted_with<'a>(&self, pod: &'a PodInfo) -> Option<&'a ObjectName> {
        let name = pod.group.as_ref().filter(|_| !pod.terminating)?;
        self.spec(name)?.is_preempted_whole.then_some(name)
    }

    /// Checks that the pending `pods` of a PodGroup agree with it and with each other on scheduler name, priority and
    /// preemption policy. If not, returns the reason in upstream's words
    /// (`pkg/scheduler/schedule_one_podgroup.go`).
    pub fn contradiction(&self, name: &ObjectName, pods: &[Arc<PodInfo>]) -> Option<String> {
        const ALL: &str = "all pods in a pod group hierarchy should have the same";
        let spec = self.spec(name)?;
        let priority = spec.priority;
        let first = pods.first()?;
        let may_preempt = spec.may_preempt.unwrap_or(first.may_preempt);
        let policy = |may_preempt: bool| {
            if may_preempt {
                "PreemptLowerPriority"
            } else {
                "Never"
            }
        };
        // One placed pod stands for all placed pods, because they were compared with each other while they were
        // pending.
        pods.iter()
            .chain(self.placed(name).take(1))
            .find_map(|pod| {
                if pod.scheduler_name != first.scheduler_name {
                    Some(format!(
                        "{ALL} .spec.schedulerName set, got: {:?} ({:?}) and {:?} ({:?})",
                        shortened(&*pod.scheduler_name),
                        pod.name,
                        first.scheduler_name,
                        first.name
                    ))
                } else if pod.priority != priority {
                    Some(format!(
                        "{ALL} priority as the root pod group's priority, got {} ({:?}) and {priority} (\"podgroup/{}/{}\")",
                        pod.priority, pod.name, name.namespace, name.name
                    ))
                } else if pod.may_preempt != may_preempt {
                    Some(format!(
                        "{ALL} preemption policy, got {} ({:?}) and {}",
                        policy(pod.may_preempt),
                        pod.name,
                        policy(may_preempt)
                    ))
                } else {
                    None
                }
            })
    }

    pub(super) fn add(&mut self, pod: &Arc<PodInfo>) {
        if let Some(name) = pod.group.as_ref().filter(|_| !pod.terminating) {
            let pods = self.placed.entry(name.clone()).or_default();
            pods.insert(pod.uid.clone(), Arc::clone(pod));
        }
    }

    pub(super) fn remove(&mut self, pod: &PodInfo) {
        if let Some(name) = &pod.group
            && let Some(pods) = self.placed.get_mut(name)
            && pods.remove(&pod.uid).is_some()
            && pods.is_empty()
        {
            self.placed.remove(name);
        }
    }
}
