//! Caches the last measurement of each pod's disk usage. A pod's files are walked again only when a reader finds the
//! cached value too old.
//!
//! Invariant: at most one walk of a pod's files runs at a time, and no reader waits longer than `WAIT_MAX`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use corten_base::tasks::{TaskKind, spawn};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::PodDisk;
use crate::fs_calls;
use crate::paths::Paths;
use crate::traits::PodRef;

/// How long one reader waits for the disk usage of all its pods together. Metrics scrapers usually give up after 10 s.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The maximum number of pods whose files are walked at the same time. Each walk keeps a thread and the disk busy.
const WALKS_MAX: usize = 3;
/// The duration above which a walk of a pod's files counts as slow. Pods whose last walk was slow are measured one at a
/// time, so that they do not delay other pods.
const WALK_SLOW: Duration = Duration::from_millis(100);
/// The duration after which a walk no longer counts toward `WALKS_MAX`, so that walks that hang cannot stop the
/// measuring of other pods.
const WALK_STUCK: Duration = Duration::from_secs(300);

/// The disk usage of this node's pods.
pub struct PodDisks {
    by_uid: Mutex<HashMap<String, watch::Sender<Entry>>>,
    walks: Semaphore,
    slow_walk: Semaphore,
}

#[derive(Default)]
pub(crate) struct Reading {
    /// The last measured disk usage of each pod, by pod UID. A pod whose first measurement did not finish in time has
    /// no entry.
    pub(crate) by_uid: HashMap<String, Arc<PodDisk>>,
    /// Whether the disk usage of some pods is missing, or older than the reader asked for.
    pub(crate) is_late: bool,
    /// The UIDs of the pods whose files are being walked now, without the pods that still wait for their turn.
    pub(crate) running: HashSet<String>,
}

#[derive(Default)]
struct Entry {
    /// The pod's last measured disk usage, and when that measurement ended.
    last: Option<(Arc<PodDisk>, Instant)>,
    took: Duration,
    is_walking: bool,
    /// Whether the walk of the pod's files is running, and no longer waits for the walks of other pods.
    has_turn: bool,
}

impl Default for PodDisks {
    #[expect(
        clippy::disallowed_methods,
        reason = "each pod has one walk at a time, and slow walks share a single permit"
    )]
    fn default() -> Self {
        Self {
            by_uid: Mutex::default(),
            walks: Semaphore::new(WALKS_MAX),
            slow_walk: Semaphore::new(1),
        }
    }
}

impl PodDisks {
    /// Returns the disk usage of `pods`, after measuring those whose cached value is too old. `age_max` maps the
    /// duration of a pod's last measurement to the age that its value may reach. A measurement that does not finish
    /// within `WAIT_MAX` goes on for the next reader.
    pub(crate) async fn read(
        self: &Arc<Self>,
        paths: &Paths,
        pods: Vec<Arc<Pod>>,
        age_max: fn(Duration) -> Duration,
    ) -> Reading {
        let deadline = Instant::now() + WAIT_MAX;
        let mut entries = Vec::new();
        for pod in pods {
            let uid = PodRef::of(&pod).uid;
            let entry = self.by_uid.lock().entry(uid.clone()).or_default().clone();
            let mut is_due = false;
            let begins = entry.send_if_modified(|state| {
                let age = state.last.as_ref().map(|(_, ended)| ended.elapsed());
                is_due = age.is_none_or(|age| age >= age_max(state.took));
                is_due && !std::mem::replace(&mut state.is_walking, true)
            });
            entries.push((uid, entry.subscribe(), is_due));
            if begins {
                let walk = Arc::clone(self).walk(paths.clone(), pod, entry);
                spawn("disk-usage", TaskKind::Background, walk);
            }
        }
        let mut reading = Reading::default();
        for (uid, mut entry, is_due) in entries {
            if is_due {
                let ended = entry.wait_for(|it| !it.is_walking);
                reading.is_late |= tokio::time::timeout_at(deadline, ended).await.is_err();
            }
            if entry.borrow().has_turn {
                reading.running.insert(uid.clone());
            }
            let last = entry.borrow().last.clone();
            reading.by_uid.extend(last.map(|(disk, _)| (uid, disk)));
        }
        reading
    }

    /// Forgets all pods but those whose uids pass `keep`.
    pub(crate) fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.by_uid.lock().retain(|uid, _| keep(uid));
    }

    async fn walk(self: Arc<Self>, paths: Paths, pod: Arc<Pod>, entry: watch::Sender<Entry>) {
        let is_slow = entry.borrow().took > WALK_SLOW;
        let turn = if is_slow {
            Some(self.slow_walk.acquire().await)
        } else {
            None
        };
        let permit = self.walks.acquire().await;
        entry.send_modify(|it| it.has_turn = true);
        let begun = Instant::now();
        // The walk takes the lock of the pod's log directory. The lock of the pod's own directory would make the start
        // of a container wait for the walk.
        let files = paths.pod_logs(&PodRef::of(&pod));
        let measure = move || PodDisk::measure(&paths, &pod);
        let mut walking = Box::pin(fs_calls::run("measure a pod's files", &files, measure));
        let disk = match tokio::time::timeout(WALK_STUCK, &mut walking).await {
            Ok(disk) => disk,
            Err(_) => {
                drop((turn, permit));
                walking.await
            }
        };
        entry.send_replace(Entry {
            last: disk.ok().map(|disk| (Arc::new(disk), Instant::now())),
            took: begun.elapsed(),
            is_walking: false,
            has_turn: false,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the pod "u", which has no files.
    async fn read(disks: &Arc<PodDisks>, age_max: fn(Duration) -> Duration) -> Reading {
        let dir = tempfile::tempdir().expect("temp dir");
        let paths = Paths {
            data_dir: dir.path().into(),
            run_dir: dir.path().into(),
            pod_log_dir: dir.path().into(),
            kubelet_dir: dir.path().into(),
            cgroup_prefix: String::new(),
        };
        let mut pod = Pod::default();
        pod.metadata.uid = Some("u".to_owned());
        disks.read(&paths, vec![Arc::new(pod)], age_max).await
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_a_late_walk_and_take_the_last_value() {
        let disks = Arc::new(PodDisks::default());
        for values in [0, 1] {
            let busy = disks.walks.try_acquire_many(WALKS_MAX as u32);
            for _ in 0..2 {
                let late = read(&disks, |_| Duration::ZERO).await;
                assert_eq!((late.is_late, late.by_uid.len()), (true, values));
                assert!(late.running.is_empty());
            }
            assert_eq!(Arc::strong_count(&disks), 2, "one walk waits");
            drop(busy);
            assert!(!read(&disks, |_| Duration::ZERO).await.is_late);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_is_not_walked_while_its_value_is_young_enough() {
        let disks = Arc::new(PodDisks::default());
        let first = read(&disks, |_| Duration::MAX).await;
        let second = read(&disks, |_| Duration::MAX).await;
        assert!(Arc::ptr_eq(&first.by_uid["u"], &second.by_uid["u"]));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_pods_take_turns_and_leave_room_for_the_others() {
        let disks = Arc::new(PodDisks::default());
        let _other = disks.slow_walk.try_acquire();
        assert!(!read(&disks, |_| Duration::ZERO).await.is_late);
        disks.by_uid.lock()["u"].send_modify(|it| it.took = WALK_SLOW * 2);
        assert!(read(&disks, |_| Duration::ZERO).await.is_late);
        assert_eq!(disks.walks.available_permits(), WALKS_MAX);
    }
}
