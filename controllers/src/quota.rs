//! ResourceQuota controller: recomputes a namespace's usage. Watches quotas, Pods, Services, PersistentVolumeClaims and
//! the metadata of all other counted kinds; writes `resourcequotas/status`.
//!
//! Admission only adds usage; this controller releases it for deleted objects and failed creates. Invariant: a plan
//! writes all of `hard` and `used`, with a resourceVersion precondition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::quantity::{Format, Quantity};
use corten_api::rules;
use corten_api::rules::MetaExt;
use corten_api::rules::quota::{self, Quantities};
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::{Cache, Caches, Change};
use corten_client::object::Cached;
use corten_client::runner::{Action, Controller, Plan};
use corten_client::{ObjectName, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerStatus, PersistentVolumeClaim, Pod, ResourceQuota, Service,
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde::Serialize;
use serde_json::{Value, json};

use crate::garbage::Graph;
use crate::starter::Starter;

/// Period of the full recount, which releases charges for objects that were never stored. Upstream uses five minutes.
const RECOUNT: Duration = Duration::from_secs(60);
/// A count can undo the charge of an object that the caches do not show yet, so one that writes is repeated after this.
const CONFIRM: Duration = Duration::from_millis(500);
/// A quota is counted again once it has not changed for this long. By then the objects of its last charges are stored, or never will be.
const QUIET: Duration = Duration::from_secs(2);

/// The controller and the caches that it reads.
pub struct Quotas {
    /// All quotas.
    pub quotas: Cache<ResourceQuota>,
    /// All pods.
    pub pods: Cache<Pod>,
    /// All Services.
    pub services: Cache<Service>,
    /// All claims.
    pub claims: Cache<PersistentVolumeClaim>,
    /// All ResourceClaims.
    pub device_claims: Cache<ResourceClaim>,
    /// The metadata of all kinds.
    pub graph: Graph,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let graph = Graph::new(caches);
    let controller = Quotas {
        quotas: caches.of(),
        pods: caches.of(),
        services: caches.of(),
        claims: caches.of(),
        device_claims: caches.of(),
        graph: graph.clone(),
    };
    let mut runner = starter
        .runner(controller)
        .watch(&caches.of::<ResourceQuota>(), Quotas::of_quota)
        .watch(&caches.of::<Pod>(), Quotas::of_pod)
        .watch(&caches.of::<Service>(), Quotas::of_service)
        .watch(&caches.of::<PersistentVolumeClaim>(), Quotas::of_claim)
        .watch(&caches.of::<ResourceClaim>(), Quotas::of_counted);
    for kind in graph.built_in.iter() {
        if kind.namespaced && !needs_full_object(kind.cache.target()) {
            runner = runner.watch(&kind.cache, Quotas::of_counted);
        }
    }
    let queue = runner.queue();
    runner = runner.watch(&caches.of::<ResourceQuota>(), move |controller, change| {
        let (queue, quotas) = (queue.clone(), controller.quotas.clone());
        let key = ObjectName::of(&**change.object());
        let version = change.object().metadata.resource_version.clone();
        // A count that saw an object go before it saw the object's charge would otherwise stand until the periodic one.
        spawn("quota-quiet", TaskKind::Background, async move {
            tokio::time::sleep(QUIET).await;
            let now = quotas.get_named(&key);
            if now.is_some_and(|now| now.metadata.resource_version == version) {
                queue.add(key);
            }
        });
        Vec::new()
    });
    let (queue, quotas) = (runner.queue(), caches.of::<ResourceQuota>());
    graph.custom.listen(move |kind, change| {
        let candidates = match change {
            None => quotas.list(),
            Some(Change::Deleted(object)) => {
                quotas.list_namespace(&ObjectName::of(&**object).namespace)
            }
            Some(_) => return,
        };
        let name = quota::count_name(&kind.cache.target().group, &kind.cache.target().resource);
        for quota in candidates
            .iter()
            .filter(|quota| hard_of(quota).contains_key(&name))
        {
            queue.add(ObjectName::of(&**quota));
        }
    });
    starter.spawn(runner);
}

/// The inputs of one plan.
#[derive(Default)]
pub struct View {
    /// The quota; `None` if it is deleted.
    pub quota: Option<Arc<ResourceQuota>>,
    /// Objects whose usage depends on their content: group, resource, object.
    pub objects: Vec<(&'static str, &'static str, Value)>,
    /// Object counts of all other kinds, by quota resource name.
    pub counts: BTreeMap<String, i64>,
}

fn value(object: &impl Serialize) -> Value {
    serde_json::to_value(object).unwrap_or_default()
}

/// Whether usage depends on the content of a kind's objects. Other kinds are only counted.
pub(crate) fn needs_full_object(kind: &Target) -> bool {
    matches!(
        (kind.group.as_str(), kind.resource.as_str()),
        ("", "pods" | "services" | "persistentvolumeclaims")
            | ("resource.k8s.io", "resourceclaims")
    )
}

/// Whether an update changed a pod's resource usage, its quota scope, or the time at which its usage ends.
fn usage_changed(old: &Pod, new: &Pod) -> bool {
    let has_deadline = |pod: &Pod| {
        let spec = pod.spec.as_ref();
        spec.is_some_and(|spec| spec.active_deadline_seconds.is_some())
    };
    has_deadline(old) != has_deadline(new)
        || old.metadata.deletion_timestamp != new.metadata.deletion_timestamp
        || is_resized(old, new)
}

/// Whether a container's reported resources changed. The first report is ignored: admission already charged for it.
fn is_resized(old: &Pod, new: &Pod) -> bool {
    fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
        pod.status.iter().flat_map(|status| {
            let own = status.container_statuses.iter().flatten();
            own.chain(status.init_container_statuses.iter().flatten())
        })
    }
    let has =
        |status: &ContainerStatus| (status.resources.clone(), status.allocated_resources.clone());
    containers(old)
        .filter(|before| before.resources.is_some())
        .any(|before| {
            let mut now = containers(new).filter(|now| now.name == before.name);
            now.next().is_some_and(|now| has(now) != has(before))
        })
}

impl Quotas {
    /// Enqueues a quota if it is new, its limits changed or its usage lost a name. A recount on every charge would
    /// release the charges of objects that are still being stored.
    pub fn of_quota(&self, change: &Change<ResourceQuota>) -> Vec<ObjectName> {
        let quota = change.object();
        let hard = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
        let known = quota
            .status
            .as_ref()
            .and_then(|status| status.hard.as_ref());
        let counted = |quota: &ResourceQuota| Some(quota.status.as_ref()?.used.as_ref()?.len());
        if hard == known
            && change
                .old()
                .is_some_and(|old| counted(old) <= counted(quota))
        {
            return Vec::new();
        }
        vec![ObjectName::of(&**quota)]
    }

    /// Enqueues the namespace's quotas when a pod is deleted, finishes, or changes its usage or scope.
    pub fn of_pod(&self, change: &Change<Pod>) -> Vec<ObjectName> {
        let ended = rules::pod::is_terminal(change.object())
            && change
                .old()
                .is_some_and(|old| !rules::pod::is_terminal(old));
        let moved = change
            .old()
            .is_some_and(|old| usage_changed(old, change.object()));
        if ended || moved || change.is_removed() {
            self.in_namespace_of(&**change.object())
        } else {
            Vec::new()
        }
    }

    /// Keys to enqueue for a changed Service: an update may free ports.
    pub fn of_service(&self, change: &Change<Service>) -> Vec<ObjectName> {
        if change.old().is_some() || change.is_removed() {
            self.in_namespace_of(&**change.object())
        } else {
            Vec::new()
        }
    }

    /// Keys to enqueue for a changed claim: an update may give storage back, or change its class.
    pub fn of_claim(&self, change: &Change<PersistentVolumeClaim>) -> Vec<ObjectName> {
        if change.old().is_some() || change.is_removed() {
            self.in_namespace_of(&**change.object())
        } else {
            Vec::new()
        }
    }

    /// Keys to enqueue for a change of an object whose usage is fixed.
    pub fn of_counted<T: Cached>(&self, change: &Change<T>) -> Vec<ObjectName> {
        if change.is_removed() {
            self.in_namespace_of(&**change.object())
        } else {
            Vec::new()
        }
    }

    fn in_namespace_of<T: Cached>(&self, object: &T) -> Vec<ObjectName> {
        let namespace = object.meta().namespace();
        let quotas = self.quotas.list_namespace(namespace);
        quotas
            .iter()
            .map(|quota| ObjectName::of(&**quota))
            .collect()
    }

    /// Counts objects from the metadata caches, for the kinds that the quota limits.
    /// A kind that is not cached yet is left out: 0 would let creates exceed the limit.
    fn counts(&self, namespace: &str, hard: &Quantities) -> BTreeMap<String, i64> {
        let mut counts = BTreeMap::new();
        for kind in self.graph.kinds() {
            let (cache, target) = (&kind.cache, kind.cache.target());
            if !kind.namespaced || needs_full_object(target) || !cache.is_synced() {
                continue;
            }
            let names = quota::counted(&target.group, &target.resource).into_iter();
            for name in names.filter(|name| hard.contains_key(name)) {
                let count = cache.list_namespace(namespace).len();
                counts.insert(name, i64::try_from(count).unwrap_or(i64::MAX));
            }
        }
        counts
    }
}

impl Controller for Quotas {
    type Key = ObjectName;
    type View = View;

    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn view(&self, key: &ObjectName) -> View {
        let Some(quota) = self.quotas.get_named(key) else {
            return View::default();
        };
        let hard = hard_of(&quota);
        let pods = self.pods.list_namespace(&key.namespace);
        let services = self.services.list_namespace(&key.namespace);
        let pods = pods.iter().map(|pod| ("", "pods", value(&**pod)));
        let services = services
            .iter()
            .map(|service| ("", "services", value(&**service)));
        let claims = self.claims.list_namespace(&key.namespace);
        let claims = claims
            .iter()
            .map(|claim| ("", "persistentvolumeclaims", value(&**claim)));
        let devices = self.device_claims.list_namespace(&key.namespace);
        let devices = devices
            .iter()
            .map(|claim| ("resource.k8s.io", "resourceclaims", value(&**claim)));
        View {
            objects: pods.chain(services).chain(claims).chain(devices).collect(),
            counts: self.counts(&key.namespace, &hard),
            quota: Some(quota),
        }
    }

    fn plan(&self, view: &View, now: Timestamp) -> Plan {
        let Some(quota) = &view.quota else {
            return Plan::nothing();
        };
        let mut plan = Plan::nothing();
        plan.requeue(RECOUNT);
        let releases = view
            .objects
            .iter()
            .filter(|(_, resource, _)| *resource == "pods");
        let releases = releases.filter_map(|(.., pod)| quota::pod_released_at(pod));
        if let Some(next) = releases.filter(|time| *time > now).min() {
            plan.requeue(next.duration_since(now).unsigned_abs());
        }
        let (hard, before) = (hard_of(quota), value(&quota.status));
        // A name that nothing counts keeps its last value, or stays absent, which shows that the limit has no effect.
        let mut all = quota::quantities(&before["used"]);
        all.extend(used(&value(&quota.spec), &hard, view, now));
        all.retain(|name, _| hard.contains_key(name));
        let status = json!({"hard": quota::to_json(&hard), "used": quota::to_json(&all)});
        let same =
            |which: &str| quota::quantities(&status[which]) == quota::quantities(&before[which]);
        if !(same("hard") && same("used")) {
            let mut changed = (**quota).clone();
            changed.status = serde_json::from_value(status).ok();
            plan.push(Action::update_status(&changed));
            plan.requeue(CONFIRM);
        }
        plan
    }
}

fn hard_of(quota: &ResourceQuota) -> Quantities {
    quota::quantities(&value(&quota.spec)["hard"])
}

fn used(spec: &Value, hard: &Quantities, view: &View, now: Timestamp) -> Quantities {
    let mut used: Quantities = hard
        .iter()
        .filter(|(name, _)| quota::is_computed(name) || view.counts.contains_key(*name))
        .map(|(name, amount)| (name.clone(), Quantity::new(0, amount.format())))
        .collect();
    for (group, resource, object) in &view.objects {
        if !quota::matches_scopes(spec, group, resource, object) {
            continue;
        }
        for (name, amount) in quota::usage(group, resource, object, now) {
            if let Some(sum) = used.get_mut(&name) {
                *sum = sum.plus(amount);
            }
        }
    }
    for (name, count) in &view.counts {
        // Scopes apply to pods only.
        if quota::matches_scopes(spec, "", "", &Value::Null)
            && let Some(sum) = used.get_mut(name)
        {
            *sum = Quantity::new(*count, Format::DecimalSi);
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(
        quota: Value,
        objects: Vec<(&'static str, &'static str, Value)>,
        counts: &[(&str, i64)],
    ) -> Plan {
        let controller = Quotas {
            quotas: Cache::fixed([], corten_client::cache::CacheOptions::all()),
            pods: Cache::fixed([], corten_client::cache::CacheOptions::all()),
            services: Cache::fixed([], corten_client::cache::CacheOptions::all()),
            claims: Cache::fixed([], corten_client::cache::CacheOptions::all()),
            device_claims: Cache::fixed([], corten_client::cache::CacheOptions::all()),
            graph: Graph::default(),
        };
        let view = View {
            quota: Some(Arc::new(serde_json::from_value(quota).expect("quota"))),
            objects,
            counts: counts
                .iter()
                .map(|(name, count)| ((*name).to_owned(), *count))
                .collect(),
        };
        controller.plan(&view, Timestamp::UNIX_EPOCH)
    }

    fn quota(status: Value) -> Value {
        json!({
            "metadata": {"name": "q", "namespace": "d"},
            "spec": {"hard": {"pods": "5", "cpu": "2", "secrets": "3", "count/jobs.batch": "1"}},
            "status": status,
        })
    }

    fn pod(cpu: &str, phase: &str) -> (&'static str, &'static str, Value) {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        (
            "",
            "pods",
            json!({"spec": {"containers": [container]}, "status": {"phase": phase}}),
        )
    }

    #[test]
    fn usage_is_counted_and_written_once() {
        let objects = || {
            vec![
                pod("500m", "Running"),
                pod("1", "Pending"),
                pod("1", "Failed"),
            ]
        };
        let counts = [("secrets", 2), ("count/jobs.batch", 0)];
        let first = plan(quota(json!({})), objects(), &counts);
        let [Action::Update { object, .. }] = &first.actions[..] else {
            panic!("{first:?}")
        };
        let hard = json!({"pods": "5", "cpu": "2", "secrets": "3", "count/jobs.batch": "1"});
        let used = json!({"pods": "2", "cpu": "1500m", "secrets": "2", "count/jobs.batch": "0"});
        assert_eq!(object["status"], json!({"hard": hard, "used": used}));
        assert_eq!(first.requeue_after, Some(CONFIRM));
        let settled = plan(
            quota(json!({"hard": hard, "used": used})),
            objects(),
            &counts,
        );
        assert!(settled.actions.is_empty(), "{settled:?}");
        assert_eq!(settled.requeue_after, Some(RECOUNT));
    }

    fn written_usage(plan: &Plan) -> &Value {
        let [Action::Update { object, .. }] = &plan.actions[..] else {
            panic!("{plan:?}")
        };
        &object["status"]["used"]
    }

    #[test]
    fn a_pod_that_stays_terminating_is_released_on_time() {
        let deleted = |deadline: &str| {
            let mut pod = pod("1", "Running");
            pod.2["metadata"] =
                json!({"deletionTimestamp": deadline, "deletionGracePeriodSeconds": 10});
            pod
        };
        let pods = vec![
            deleted("1969-12-31T23:59:49Z"),
            deleted("1969-12-31T23:59:57Z"),
        ];
        let first = plan(quota(json!({})), pods.clone(), &[]);
        assert_eq!(written_usage(&first)["pods"], "1");
        let [Action::Update { object, .. }] = &first.actions[..] else {
            panic!("{first:?}")
        };
        let second = plan(quota(object["status"].clone()), pods, &[]);
        assert_eq!(second.requeue_after, Some(Duration::from_secs(7)));
        let mut terminating = Pod::default();
        terminating.metadata.deletion_timestamp =
            serde_json::from_value(json!("1970-01-01T00:00:00Z")).expect("a time");
        assert!(usage_changed(&Pod::default(), &terminating));
    }

    #[test]
    fn names_that_nothing_counts_have_no_usage() {
        let hard = json!({"limits.nvidia.com/gpu": "1", "count/typo": "1", "count/unsynced.example.com": "3"});
        let used = json!({"count/unsynced.example.com": "2"});
        let mut stored = quota(json!({"used": used}));
        stored["spec"]["hard"] = hard.clone();
        assert_eq!(written_usage(&plan(stored.clone(), Vec::new(), &[])), &used);
        stored["status"] = json!({"hard": hard});
        assert!(plan(stored, Vec::new(), &[]).actions.is_empty());
    }

    #[test]
    fn scopes_leave_everything_but_their_pods_out() {
        let mut scoped = quota(json!({}));
        scoped["spec"]["scopes"] = json!(["BestEffort"]);
        let best_effort = ("", "pods", json!({"spec": {"containers": [{"name": "c"}]}}));
        let plan = plan(
            scoped,
            vec![pod("1", "Running"), best_effort],
            &[("secrets", 2)],
        );
        let [Action::Update { object, .. }] = &plan.actions[..] else {
            panic!("{plan:?}")
        };
        assert_eq!(object["status"]["used"]["pods"], "1");
        assert_eq!(object["status"]["used"]["secrets"], "0");
    }

    #[test]
    fn storage_that_claims_ask_for_is_counted() {
        let mut stored = quota(json!({}));
        stored["spec"]["hard"] = json!({"requests.storage": "5Gi", "persistentvolumeclaims": "2"});
        let claim = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
        let claims = vec![("", "persistentvolumeclaims", claim)];
        let plan = plan(stored, claims, &[]);
        let [Action::Update { object, .. }] = &plan.actions[..] else {
            panic!("{plan:?}")
        };
        let used = json!({"requests.storage": "2Gi", "persistentvolumeclaims": "1"});
        assert_eq!(object["status"]["used"], used);
    }

    #[test]
    fn a_pod_that_moves_between_quotas_or_was_resized_is_counted_again() {
        let pod = |deadline: Value, cpu: &str| -> Pod {
            let resources = json!({"requests": {"cpu": cpu}});
            let container = json!({
                "name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0, "resources": resources,
            });
            let pod = json!({
                "spec": {"containers": [], "activeDeadlineSeconds": deadline}, "status": {"containerStatuses": [container]},
            });
            serde_json::from_value(pod).expect("a pod")
        };
        let before = pod(Value::Null, "1");
        assert!(!usage_changed(&before, &before));
        assert!(usage_changed(&before, &pod(json!(3000), "1")));
        assert!(usage_changed(&before, &pod(Value::Null, "500m")));
        let unsized_yet = Pod::default();
        assert!(!usage_changed(&unsized_yet, &before));
    }
}
