//! Applies watch events to the scheduler cache and queue, and retries the pods that a change could make schedulable.

use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_base::clock::Instant;
use corten_client::ObjectName;
use corten_client::cache::Change;
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::scheduling::v1beta1::PodGroup;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{CachedPod, Event, State};
use crate::core::devices::Update;
use crate::core::disruption::Budget;
use crate::core::explain::waits;
use crate::core::node::NodeSpec;
use crate::core::pod::PodInfo;
use crate::core::pod_groups::GroupSpec;
use crate::core::profile::Profile;

/// Whether `new` is `old` without its nominated node. The scheduler makes that change itself, so it is no reason for
/// another attempt.
fn has_only_lost_nomination(old: &PodInfo, new: &PodInfo) -> bool {
    let without_nomination = || PodInfo {
        nominated: None,
        ..old.clone()
    };
    old.nominated.is_some() && without_nomination() == *new
}

impl State {
    pub(super) fn handle_event(&mut self, event: Event) {
        match event {
            Event::Pod(change) => self.pod(change),
            Event::Node(change) => self.node(&change),
            Event::Namespace(change) => self.namespace(&change),
            Event::Budget(change) => self.budget(&change),
            Event::Service(change) => self.service(&change),
            Event::PodGroup(change) => self.pod_group(&change),
            Event::Storage(update) => {
                self.cluster.storage.apply(update);
                self.queue.wake(waits::STORAGE, Instant::now());
            }
            Event::Devices(update) => {
                // A change of a DeviceClass also wakes pods that lack room, because the class can serve an extended
                // resource of which no node had enough.
                let room = if matches!(update, Update::Class(_)) {
                    waits::ROOM
                } else {
                    0
                };
                self.cluster.devices.apply(update);
                self.queue.wake(waits::DEVICES | room, Instant::now());
            }
            Event::BindResult(_) | Event::Look | Event::Stop => {}
        }
    }

    fn pod(&mut self, change: Change<CachedPod>) {
        match change {
            Change::Added(pod) => self.pod_is(None, &pod),
            Change::Updated { old, new } => self.pod_is(Some(&old), &new),
            Change::Deleted(pod) => self.pod_gone(&pod.metadata),
        }
    }

    fn pod_is(&mut self, old: Option<&CachedPod>, pod: &CachedPod) {
        let unchanged = old.is_some_and(|old| {
            (&old.info, &old.node, old.terminal) == (&pod.info, &pod.node, pod.terminal)
        });
        if let Some(before) = old.and_then(|old| old.info.nominated.as_ref())
            && pod.node.as_ref().or(pod.info.nominated.as_ref()) != Some(before)
        {
            // The pod is no longer nominated to its earlier node, so that node's room is free for other pods again.
            self.cluster.clear_nomination(&pod.info.uid);
            self.queue.wake(waits::ROOM | waits::PODS, Instant::now());
        }
        match &pod.node {
            _ if pod.terminal => self.pod_gone(&pod.metadata),
            Some(_) if unchanged => self.cluster.share_pod(&pod.info),
            Some(node) => self.pod_placed(&pod.info, node),
            None if pod.info.terminating => self.pod_gone(&pod.metadata),
            None => {
                let asks_the_same = unchanged
                    || old.is_some_and(|old| has_only_lost_nomination(&old.info, &pod.info));
                self.pod_pending(Arc::clone(&pod.info), !asks_the_same);
            }
        }
    }

    fn pod_placed(&mut self, info: &Arc<PodInfo>, node: &str) {
        self.queue.remove(&info.uid);
        self.assumed.remove(&info.uid);
        let before = self.cluster.remove_pod(&info.uid);
        self.cluster.add_pod(info, node);
        if let Some(group) = &info.group {
            self.gangs.changed.insert(group.clone());
            if before.is_none() {
                // This scheduler did not assume the pod, so another client has bound it. Fewer of the gang's other pods
                // now need to fit.
                self.gangs.to_wake.insert(group.clone());
            }
        }
        // Once its resize is deferred, a pod counts against other resizes only with what its node has granted.
        let shrank = before.is_some_and(|before| {
            before.requests != info.requests || before.deferred_resize != info.deferred_resize
        });
        let room = if shrank { waits::ROOM } else { 0 };
        self.queue.wake(waits::PODS | room, Instant::now());
        if info.awaits_room_to_resize() {
            self.queue_resize(Arc::clone(info));
        }
    }

    /// Queues a placed pod whose resize is deferred, if one of this scheduler's profiles evaluates it.
    fn queue_resize(&mut self, mut info: Arc<PodInfo>) {
        let profile = self.profiles.get(&info.scheduler_name);
        let Some(profile) = profile.filter(|profile| profile.evaluates_resizes) else {
            return;
        };
        profile.assign(&mut info);
        // The queued copy has no PodGroup, because the queue would count it as a pending member.
        Arc::make_mut(&mut info).group = None;
        self.queue.add(info, true, Instant::now());
    }

    fn pod_pending(&mut self, mut info: Arc<PodInfo>, asks_changed: bool) {
        let Some(profile) = self.profiles.get(&info.scheduler_name) else {
            return;
        };
        if self.assumed.contains(&info.uid) {
            // The pod is already assumed, so this update is from before its binding and is ignored.
            return;
        }
        profile.assign(&mut info);
        self.services.set_default_siblings(&mut info);
        if let Some(node) = &info.nominated {
            self.cluster.nominate(&info, node);
        }
        self.queue.add(info, asks_changed, Instant::now());
    }

    fn pod_gone(&mut self, meta: &ObjectMeta) {
        let uid = meta.uid();
        self.assumed.remove(uid);
        self.queue.remove(uid);
        let cleared = self.cluster.clear_nomination(uid).is_some();
        // The removed pod may be a preemption victim, so the pods nominated to its node skip their back-off. A
        // nomination reserves only room on the node. During a back-off, a pod of lower priority could take a claim that
        // the victim has freed, and use it on another node.
        if let Some(node) = self.cluster.node_of(uid) {
            for nominee in self.cluster.nominated_to(&node.name) {
                self.queue.skip_backoff(&nominee.uid);
            }
        }
        if self.cluster.remove_pod(uid).is_some() || cleared {
            self.queue.wake(waits::ROOM | waits::PODS, Instant::now());
        }
    }

    /// Removes an assumed pod from its node in the cache, after its binding has failed.
    pub(super) fn unassume(&mut self, uid: &str) {
        if self.assumed.remove(uid) && self.cluster.remove_pod(uid).is_some() {
            self.queue.wake(waits::ROOM | waits::PODS, Instant::now());
        }
    }

    fn node(&mut self, change: &Change<Node>) {
        let name = change.object().metadata.name();
        if let Change::Deleted(_) = change {
            self.cluster.remove_node(name);
            self.queue.wake(waits::PODS, Instant::now());
            return;
        }
        let changed = self.cluster.set_node(name, NodeSpec::read(change.object()));
        let mut bits = 0;
        if changed.added {
            bits |= waits::ROOM | waits::NODE | waits::PODS;
        }
        if changed.labels {
            bits |= waits::NODE | waits::PODS;
        }
        if changed.taints {
            // Pods that wait for devices are woken too, because some devices need a feature that the node declares.
            bits |= waits::NODE | waits::PODS | waits::DEVICES;
        }
        if changed.room {
            // Pods that wait for devices are woken too, because a new device plugin can serve an extended resource that
            // a DeviceClass could not.
            bits |= waits::ROOM | waits::DEVICES;
        }
        if bits != 0 {
            self.queue.wake(bits, Instant::now());
        }
    }

    fn service(&mut self, change: &Change<Service>) {
        // A pending pod keeps the selector that its Services had when it was queued, as long as that only affects
        // scores. With a default constraint that filters, an outdated selector could keep the pod pending.
        let filters_by_services = |profile: &Arc<Profile>| !profile.default_spread.hard.is_empty();
        if !self.services.apply(change) || !self.profiles.values().any(filters_by_services) {
            return;
        }
        let namespace = change.object().metadata.namespace();
        let pods = self.queue.pods().filter(|pod| pod.namespace == namespace);
        for mut pod in Vec::from_iter(pods.cloned()) {
            if self.services.set_default_siblings(&mut pod) {
                self.queue.add(pod, true, Instant::now());
            }
        }
    }

    fn namespace(&mut self, change: &Change<Namespace>) {
        let meta = &change.object().metadata;
        let name = meta.name();
        let labels = match change {
            Change::Deleted(_) => None,
            _ => Some(meta.labels.clone().unwrap_or_default()),
        };
        if self.cluster.set_namespace(name, labels) {
            self.queue.wake(waits::PODS, Instant::now());
        }
    }

    fn pod_group(&mut self, change: &Change<PodGroup>) {
        let name = ObjectName::of(&**change.object());
        let spec = (!change.is_removed()).then(|| GroupSpec::read(change.object()));
        if self.cluster.pod_groups.set(&name, spec) {
            self.gangs.to_wake.insert(name.clone());
        }
        self.gangs.changed.insert(name);
    }

    fn budget(&mut self, change: &Change<PodDisruptionBudget>) {
        let meta = &change.object().metadata;
        let key = (meta.namespace().to_owned(), meta.name().to_owned());
        match change {
            Change::Deleted(_) => self.budgets.remove(&key),
            _ => self.budgets.insert(key, Budget::read(change.object())),
        };
    }
}
