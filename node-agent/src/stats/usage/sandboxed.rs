//! The usage of containers in gVisor sandboxes. The host's cgroups count only a sandbox as a whole, so the runtime is
//! asked for each container. That starts a process, so it is done periodically and never for a request.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::StreamExt;
use parking_lot::Mutex;

use super::rates::Rate;
use crate::cgroup::ContainerStats;
use crate::container::runtime::{Container, container_of, gvisor};
use crate::paths::Paths;
use crate::traits::PodView;

/// The pause between two rounds of questions. The kubelet's cAdvisor samples as often.
pub const INTERVAL: Duration = Duration::from_secs(10);
/// How many sandboxes are asked at the same time.
const CALLS_MAX: usize = 8;

/// The latest answers of the runtime, by container ID.
#[derive(Default)]
pub struct SandboxedUsage(Mutex<HashMap<String, Sample>>);

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    stats: ContainerStats,
    /// The CPU rate since the sample before this one. `None` for the first.
    rate: Option<Rate>,
}

impl SandboxedUsage {
    /// Asks for the usage of each running container of those `pods` that are in a gVisor sandbox.
    pub async fn sample(&self, paths: &Paths, pods: &[PodView]) {
        let sandboxed = pods.iter().filter(|pod| pod.gvisor.is_some());
        let sandboxes = Vec::from_iter(sandboxed.map(|pod| running_containers(paths, pod)));
        let is_running = |id: &String| sandboxes.iter().flatten().any(|it| it.id == *id);
        self.0.lock().retain(|id, _| is_running(id));
        futures::stream::iter(sandboxes)
            .for_each_concurrent(CALLS_MAX, |containers| self.sample_sandbox(containers))
            .await;
    }

    /// The latest usage of a container, and its CPU rate. Both are empty until the runtime has answered.
    pub(super) fn of(&self, id: &str) -> (ContainerStats, Option<Rate>) {
        let sample = self.0.lock().get(id).copied();
        sample.map(|it| (it.stats, it.rate)).unwrap_or_default()
    }

    /// Asks for the containers of one sandbox in turn. After a failure, all of them count as unknown until the next
    /// round, so that a sandbox that hangs delays the others by one time limit only.
    async fn sample_sandbox(&self, containers: Vec<Container>) {
        for container in &containers {
            match gvisor::usage(&container.dir).await {
                Ok(stats) => self.record(&container.id, stats, Instant::now()),
                Err(error) => {
                    tracing::debug!(container = container.id, %error, "cannot read the usage in a sandbox");
                    let is_other = |id: &String| containers.iter().all(|it| it.id != *id);
                    return self.0.lock().retain(|id, _| is_other(id));
                }
            }
        }
    }

    fn record(&self, id: &str, mut stats: ContainerStats, at: Instant) {
        let mut samples = self.0.lock();
        let mut rate = None;
        if let Some(before) = samples.get(id) {
            // gVisor estimates a container's share of the sandbox's CPU time, and the estimate can go down.
            let earlier_nanos = before.stats.cpu_usage_nanos;
            stats.cpu_usage_nanos = stats.cpu_usage_nanos.max(earlier_nanos);
            rate = Rate::over(stats.cpu_usage_nanos - earlier_nanos, at - before.at);
        }
        samples.insert(id.to_owned(), Sample { at, stats, rate });
    }
}

fn running_containers(paths: &Paths, pod: &PodView) -> Vec<Container> {
    let uid = &pod.pod_ref.uid;
    let running = pod.containers.iter().filter(|container| container.running);
    let containers = running.map(|container| {
        let attempt = u32::try_from(container.restart_count).unwrap_or(0);
        container_of(&paths.pod_dir(uid), uid, &container.name, attempt)
    });
    containers.collect()
}
