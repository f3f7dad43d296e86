//! Node-pressure eviction. Evicts pods that exceed their ephemeral storage limits and, while memory, disk or PIDs are
//! low, one pod at a time. Victim selection is pure.

mod limits;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_api::rules::pod::is_critical;
use corten_api::rules::qos::QosClass;
use corten_api::rules::resources::pod_request;
use corten_base::shutdown::Shutdown;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;

use crate::agent::Workers;
use crate::cgroup::{GroupLimits, cpu_shares};
use crate::host::pressure::{Gauge, Limits, Observed, Pressures, Resource};
use crate::images::Collector;
use crate::pod::Event;
use crate::stats::disk::PodDisk;
use crate::stats::disk::store::Reading;
use crate::traits::PodRef;
use crate::worker::context::NodeContext;
use crate::worker::{WorkerHandle, remove_ended_layers};

/// The interval between two checks for node pressure and storage limits. It is the same as the kubelet's
/// (`pkg/kubelet/kubelet.go`).
const ROUND: Duration = Duration::from_secs(10);
/// The longest time that the next eviction waits for the previous victim to be gone. Upstream waits 10 s for the pod to
/// stop, and 30 s for its volumes to go (`pkg/kubelet/eviction/eviction_manager.go`).
const VICTIM_WAIT: Duration = Duration::from_secs(40);
/// Limits the cost of enforcing storage limits: a pod's files are scanned during at most 1/`DISK_SHARE` of the time.
const DISK_SHARE: u32 = 20;

/// Monitors the node and evicts pods.
pub(crate) struct Evictor {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) workers: Workers,
    pub(crate) limits: Limits,
    /// Publishes the node's pressure conditions.
    pub(crate) pressures: watch::Sender<Pressures>,
    /// The image garbage collector, which removes unused images before any pod is evicted for disk pressure.
    pub(crate) images: Option<Arc<Collector>>,
}

/// An active pod and its usage of the scarce resource.
struct Candidate {
    worker: WorkerHandle,
    pod: Arc<Pod>,
    used: i64,
    requested: i64,
    /// The pod's usage above its request, by which [`victim`] ranks pods. `None` if the usage could not be measured.
    excess: Option<i64>,
}

impl Evictor {
    /// Monitors node pressure and pods' storage limits, and evicts pods, until `shutdown`.
    pub(crate) async fn run(self, shutdown: Shutdown) {
        tokio::select! {
            biased;
            // The two monitoring loops never end. They are separate, so that waiting for a scan of files does not delay
            // an eviction for memory.
            () = shutdown.wait() => {}
            () = self.monitor_pressure() => {}
            () = self.monitor_storage_limits() => {}
        }
    }

    async fn monitor_storage_limits(&self) {
        loop {
            self.enforce_storage_limits().await;
            tokio::time::sleep(ROUND).await;
        }
    }

    async fn monitor_pressure(&self) {
        let mut gauge = Gauge::default();
        let mut leaving: Option<(WorkerHandle, Instant)> = None;
        let mut evicted = BTreeSet::new();
        let mut enforced = None;
        let mut scarce = None;
        loop {
            self.enforce_allocatable(&mut enforced);
            let observed = self.observe().await;
            let short = Pressures::of(&observed, &self.limits);
            let now = self.context.now().mono;
            let shown = gauge.shown(short, self.limits.hold, now);
            self.pressures.send_if_modified(|known| {
                let changed = *known != shown;
                *known = shown;
                changed
            });
            // Evict one pod at a time: wait until the previous one has stopped and its emptyDirs are gone.
            leaving.take_if(|(worker, since)| {
                !is_awaited(
                    !worker.has_running_container() && worker.is_down(),
                    since.elapsed(),
                )
            });
            self.forget_removed(&mut evicted);
            let before = std::mem::replace(&mut scarce, observed.first_short(&self.limits));
            if leaving.is_none()
                && let Some(resource) = scarce
                && let Some(worker) = self.reclaim(resource, before.is_none(), &evicted).await
            {
                evicted.insert(worker.pod_ref.uid.clone());
                leaving = Some((worker, Instant::now()));
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    fn forget_removed(&self, uids: &mut BTreeSet<String>) {
        let workers = self.workers.read();
        uids.retain(|uid| workers.contains_key(uid));
        self.context.disks.retain(|uid| workers.contains_key(uid));
    }

    /// The memory in bytes that all pods together may use: the node's allocatable memory plus the eviction threshold.
    /// Usage beyond the allocatable amount triggers an eviction.
    fn usable_memory(&self) -> i64 {
        self.context
            .allocatable
            .get("memory")
            .map_or(i64::MAX, |bytes| {
                bytes.saturating_add(self.limits.memory_bytes)
            })
    }

    /// Sets the cgroup limits of all pods together, and gives each QoS class the CPU weight of its pods' requests, as
    /// the kubelet does (`pkg/kubelet/cm/qos_container_manager_linux.go`). `enforced` has the memory limit and the
    /// Burstable pods' CPU request that were last written.
    fn enforce_allocatable(&self, enforced: &mut Option<(Option<i64>, i64)>) {
        let paths = &self.context.paths;
        let cgroups = &self.context.cgroups;
        let burstable = self
            .active()
            .into_iter()
            .filter(|(_, pod)| QosClass::of(pod) == QosClass::Burstable);
        let requested = burstable.fold(0_i64, |sum, (_, pod)| {
            sum.saturating_add(pod_request(&pod, "cpu"))
        });
        // Set the memory limit of the cgroup of all pods only if their usage is below that limit. If the limit has
        // dropped because more memory is reserved for the host, eviction should bring the usage down, and not the OOM
        // killer.
        let used = cgroups
            .stats(&paths.qos_cgroup(QosClass::Guaranteed))
            .memory_working_set_bytes;
        let memory = Some(self.usable_memory()).filter(|it| used < it.unsigned_abs());
        if enforced.replace((memory, requested)) == Some((memory, requested)) {
            return;
        }
        let weight = |milli| GroupLimits {
            cpu_shares: Some(cpu_shares(milli)),
            ..GroupLimits::default()
        };
        let all = GroupLimits {
            memory_bytes: memory,
            // Limit the pods to 98 % of the process IDs, so that a fork bomb leaves the host 2 %.
            pids: Some(crate::host::process_ids().all / 50 * 49),
            ..weight(self.context.allocatable.get("cpu").copied().unwrap_or(0))
        };
        for (class, limits) in [
            (QosClass::Guaranteed, all),
            (QosClass::Burstable, weight(requested)),
            (QosClass::BestEffort, weight(0)),
        ] {
            let group = paths.qos_cgroup(class);
            if let Err(error) = cgroups
                .create(&group)
                .and_then(|()| cgroups.limit(&group, &limits))
            {
                tracing::warn!(group, %error, "cannot limit the pods together");
            }
        }
    }

    async fn observe(&self) -> Observed {
        let paths = &self.context.paths;
        // Images and emptyDirs may be on two file systems, so observe the fuller one.
        let directories = [paths.data_dir.clone(), paths.kubelet_dir.clone()];
        let fuller = move || {
            let [data, kubelet] = directories.map(|dir| crate::host::disk_and_inodes(&dir));
            std::cmp::min_by_key(data, kubelet, |(space, inodes)| {
                let percent_free = [space, inodes]
                    .map(|share| share.left.checked_div(share.all / 100).unwrap_or(100));
                percent_free.into_iter().min()
            })
        };
        // A disk that does not answer causes no evictions, and does not delay those for memory for long.
        let disk = crate::fs_calls::run_within(&paths.data_dir, fuller).await;
        Observed::now(
            disk.unwrap_or_default(),
            &self.context.cgroups,
            &paths.qos_cgroup(QosClass::Guaranteed),
            self.usable_memory(),
        )
    }

    /// Evicts the pods whose last measurement exceeds their storage limits.
    async fn enforce_storage_limits(&self) {
        let mut limited = self.active();
        limited.retain(|(_, pod)| limits::has_any(pod) && !is_critical(pod));
        let disks = self.measure(&limited, |took| took * DISK_SHARE).await;
        for (worker, pod) in limited {
            let disk = disks.by_uid.get(&worker.pod_ref.uid);
            if let Some(message) = disk.and_then(|disk| limits::exceeded(&pod, disk)) {
                tracing::warn!(pod = %worker.pod_ref, message, "evicting a pod over its limits");
                worker.send(Event::OverLimit { message }).await;
            }
        }
    }

    async fn measure(
        &self,
        pods: &[(WorkerHandle, Arc<Pod>)],
        age_max: fn(Duration) -> Duration,
    ) -> Reading {
        let pods: Vec<_> = pods.iter().map(|(_, pod)| pod.clone()).collect();
        let context = &self.context;
        context.disks.read(&context.paths, pods, age_max).await
    }

    /// Frees some of a scarce resource: by removing unused layers and images if that suffices, else by evicting a pod.
    /// Returns the evicted pod's worker, if any.
    async fn reclaim(
        &self,
        resource: Resource,
        is_first_round: bool,
        evicted: &BTreeSet<String>,
    ) -> Option<WorkerHandle> {
        let mut disks = Reading::default();
        if matches!(resource, Resource::Disk | Resource::Inodes) {
            let context = self.context.clone();
            let images = self.images.clone();
            let free = move || {
                remove_ended_layers(&context.paths.data_dir);
                images.map(|images| images.free_all())
            };
            let freed = tokio::task::spawn_blocking(free).await;
            tracing::info!(?freed, "disk pressure: removed unused layers and images");
            if self.observe().await.first_short(&self.limits) != Some(resource) {
                return None;
            }
            disks = self.measure(&self.active(), |_| ROUND).await;
            // At the start of disk pressure, most pods' files may never have been scanned. Give the scans one more
            // round before choosing a victim.
            if disks.is_late && is_first_round {
                return None;
            }
        }
        let candidates = self.candidates(resource, &disks);
        let pods: Vec<(&Pod, Option<i64>)> =
            candidates.iter().map(|c| (&*c.pod, c.excess)).collect();
        let observed = self.observe().await;
        let name = resource.name();
        let Some(at) = victim(&pods, evicted) else {
            tracing::warn!(
                resource = name,
                "the node is under pressure but has no evictable pod"
            );
            return None;
        };
        let chosen = &candidates[at];
        let (available, wanted) = observed.share_of(resource, &self.limits);
        let text = |amount: i64| resource.text(amount);
        let message = format!(
            "The node was low on resource: {name}. {} were available, {} are wanted. The pod used {} and requests {}.",
            text(available),
            text(wanted),
            text(chosen.used),
            text(chosen.requested),
        );
        tracing::warn!(pod = %PodRef::of(&chosen.pod), message, "evicting a pod");
        self.context.metrics.operations.evicted(resource);
        chosen.worker.send(Event::Evicted { message }).await;
        Some(chosen.worker.clone())
    }

    /// The admitted pods that have not stopped for good. A terminating pod still uses memory and disk.
    fn active(&self) -> Vec<(WorkerHandle, Arc<Pod>)> {
        let workers: Vec<WorkerHandle> = self.workers.read().values().cloned().collect();
        let found = workers
            .into_iter()
            .filter_map(|worker| worker.active().map(|pod| (worker, pod)));
        found.collect()
    }

    fn candidates(&self, resource: Resource, disks: &Reading) -> Vec<Candidate> {
        let mut found = Vec::new();
        for (worker, pod) in self.active() {
            let group = self.context.paths.pod_cgroup(&pod);
            let stats = || self.context.cgroups.stats(&group);
            let count = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
            let disk = disks.by_uid.get(&worker.pod_ref.uid).map(Arc::as_ref);
            let files = disk.map(PodDisk::total).unwrap_or_default();
            let (used, requested) = match resource {
                Resource::Memory => (
                    count(stats().memory_working_set_bytes),
                    pod_request(&pod, "memory"),
                ),
                Resource::Disk => (files.bytes, pod_request(&pod, "ephemeral-storage")),
                // Pods cannot request inodes or process IDs, so their request counts as 0.
                Resource::Inodes => (files.inodes, 0),
                Resource::ProcessIds => (count(stats().pids), 0),
            };
            let is_running = disks.running.contains(&worker.pod_ref.uid);
            found.push(Candidate {
                worker,
                pod,
                used,
                requested,
                excess: excess(resource, disk, is_running, used.saturating_sub(requested)),
            });
        }
        found
    }
}

/// A pod's usage of `resource` above its request, for ranking eviction victims.
///
/// For disk space and inodes, the usage may be unknown. The result is `None` if the pod has too many files to measure,
/// and `i64::MAX` if the first scan of its files is still running. If that scan has not even started, which is not the
/// pod's fault, the result is 1.
fn excess(
    resource: Resource,
    disk: Option<&PodDisk>,
    is_running: bool,
    measured: i64,
) -> Option<i64> {
    match (resource, disk) {
        (Resource::Memory | Resource::ProcessIds, _) => Some(measured),
        (_, Some(disk)) => (!disk.is_incomplete).then_some(measured),
        (_, None) => Some(if is_running { i64::MAX } else { 1 }),
    }
}

/// Whether the next eviction still waits for the previous victim to be gone. The wait is limited, because a victim that
/// cannot be killed must not end all eviction.
fn is_awaited(is_gone: bool, waited: Duration) -> bool {
    !is_gone && waited < VICTIM_WAIT
}

/// Picks the pod to evict from (pod, usage above request) pairs, and returns its index. Pods of unknown usage go first,
/// as upstream (`pkg/kubelet/eviction/helpers.go`), then pods above their request, then the lowest priority, then the
/// largest excess. `None` if all pods are critical or `evicted` already.
fn victim(pods: &[(&Pod, Option<i64>)], evicted: &BTreeSet<String>) -> Option<usize> {
    let priority = |pod: &Pod| pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0);
    let candidates = pods
        .iter()
        .enumerate()
        .filter(|(_, (pod, _))| !is_critical(pod) && !evicted.contains(&PodRef::of(pod).uid));
    candidates
        .min_by_key(|(_, (pod, over))| {
            over.map(|over| (over <= 0, priority(pod), std::cmp::Reverse(over)))
        })
        .map(|(at, _)| at)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(request: &str, priority: i32) -> Pod {
        let container = json!({"name": "c", "resources": {"requests": {"memory": request}}});
        serde_json::from_value(json!({"spec": {"priority": priority, "containers": [container]}}))
            .expect("a pod")
    }

    #[test]
    fn eviction_ranks_by_request_priority_and_excess() {
        let small = pod("10", 0);
        let large = pod("1000", 0);
        let low = pod("10", -5);
        let high = pod("10", 100);
        let critical = pod("0", 2_000_000_000);
        for (pods, expected) in [
            // A pod over its request is evicted before a pod within its request, however much that one uses.
            (vec![(&large, 900), (&small, 20)], Some(1)),
            // Among pods over their request, the lowest priority is evicted first.
            (vec![(&high, 900), (&small, 20), (&low, 11)], Some(2)),
            // At equal priority, the pod with the largest excess is evicted first.
            (vec![(&small, 20), (&small, 30)], Some(1)),
            // A pod is evicted even if all are within their requests.
            (vec![(&high, 5), (&large, 900)], Some(1)),
            (vec![(&critical, 5000), (&high, 5)], Some(1)),
            (vec![(&critical, 5000)], None),
            (vec![], None),
        ] {
            let over = |(pod, used): (_, i64)| (pod, Some(used - pod_request(pod, "memory")));
            let pods: Vec<(&Pod, Option<i64>)> = pods.into_iter().map(over).collect();
            assert_eq!(victim(&pods, &BTreeSet::new()), expected, "{pods:?}");
        }
    }

    #[test]
    fn a_pod_that_cannot_be_measured_is_evicted_first() {
        let low = pod("10", -5);
        let high = pod("10", 100);
        let pods = [(&low, Some(900)), (&high, None)];
        assert_eq!(victim(&pods, &BTreeSet::new()), Some(1));
    }

    #[test]
    fn eviction_goes_on_past_a_victim_that_does_not_stop() {
        assert!(is_awaited(false, ROUND));
        assert!(!is_awaited(true, ROUND) && !is_awaited(false, VICTIM_WAIT));
        let mut stuck = pod("10", 0);
        let other = pod("10", 0);
        stuck.metadata.uid = Some("stuck".to_owned());
        let evicted = BTreeSet::from(["stuck".to_owned()]);
        assert_eq!(
            victim(&[(&stuck, Some(900)), (&other, Some(1))], &evicted),
            Some(1)
        );
    }

    #[test]
    fn a_pod_that_waits_for_its_walk_ranks_after_a_measured_one_above_its_request() {
        let pod = pod("10", 0);
        let waiting = (&pod, excess(Resource::Disk, None, false, 0));
        let pods = [waiting, (&pod, Some(900))];
        assert_eq!(victim(&pods, &BTreeSet::new()), Some(1));
    }

    #[test]
    fn a_pod_whose_walk_is_late_keeps_its_priority() {
        let low = pod("10", -5);
        let high = pod("10", 100);
        let late = (&high, excess(Resource::Disk, None, true, 0));
        for pods in [[late, (&low, Some(1))], [(&high, Some(900)), late]] {
            assert_eq!(victim(&pods, &BTreeSet::new()), Some(1));
        }
    }
}
