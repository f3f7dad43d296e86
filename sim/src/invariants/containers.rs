//! Rules over the nodes' containers:
//!
//! - A container stops only if it has crashed, has finished, is fenced, or its pod is being deleted or has left the node.
//! - A crashed container restarts after its back-off, with or without the API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_sim_platform::net::HostId;

use super::{Verdict, require};
use crate::cluster::Cluster;
use crate::history::{History, is_terminating};
use crate::{log, roles};

/// The first back-off; it doubles with each restart.
const BACK_OFF: Duration = Duration::from_secs(10);
const DOUBLINGS_MAX: u32 = 5;
/// Time for the start itself, with calls to an API that does not answer.
const SLACK: Duration = Duration::from_secs(10);

/// The pods whose containers have served, by UID.
#[derive(Default)]
pub(crate) struct Containers(BTreeMap<String, Served>);

struct Served {
    pod: String,
    node: HostId,
    boot: u32,
    attempt: u32,
    /// When it last started, and since when it is down after a crash.
    started: Duration,
    down: Option<Duration>,
}

fn back_off(attempt: u32) -> Duration {
    BACK_OFF * (1 << attempt.min(DOUBLINGS_MAX))
}

impl Containers {
    /// The time until the back-off of every crashed container has ended.
    pub(crate) fn back_off_left(&self) -> Duration {
        let end = |served: &Served| Some(served.down? + back_off(served.attempt));
        let last = self.0.values().filter_map(end).max();
        last.unwrap_or_default().saturating_sub(log::now())
    }

    /// The container of this pod has been made to crash.
    pub(crate) fn crashed(&mut self, uid: &str) {
        if let Some(served) = self.0.get_mut(uid) {
            served.down = Some(log::now());
        }
    }

    /// Call it once a second, before a container is crashed.
    pub(crate) fn check(&mut self, cluster: &Cluster, history: &History) -> Verdict {
        let serving = self.sample(cluster);
        self.0.retain(|uid, served| {
            // A restore can bring a pod back from before its binding.
            let pod = history
                .get(&served.pod)
                .filter(|pod| pod["spec"]["nodeName"] == *roles::name(served.node));
            pod.is_some_and(|pod| pod["metadata"]["uid"] == **uid && !is_terminating(pod))
                && cluster.environment.kernels[&served.node].lock().boots == served.boot
        });
        for (_, served) in self.0.iter_mut().filter(|(uid, _)| !serving.contains(*uid)) {
            let pod = &served.pod;
            let down = served
                .down
                .as_mut()
                .ok_or_else(|| format!("{pod} was stopped without a reason"))?;
            // As the kubelet, a new agent has the pod's Secrets only once it has reached the API.
            let agent = cluster.running_since(served.node);
            let reaches = || {
                cluster
                    .healthy_servers()
                    .iter()
                    .any(|it| cluster.connects(served.node, *it))
            };
            if agent.is_none_or(|since| since > served.started && !reaches()) {
                *down = log::now();
            }
            let limit = back_off(served.attempt) + SLACK;
            require(log::now() <= *down + limit, || {
                format!("{pod} has not restarted within {limit:?}")
            })?;
        }
        Ok(())
    }

    /// Returns the UIDs of the pods that serve now. Fenced ones run only while the API does, and are left out.
    fn sample(&mut self, cluster: &Cluster) -> BTreeSet<String> {
        let mut serving = BTreeSet::new();
        for (node, kernel) in &cluster.environment.kernels {
            let kernel = kernel.lock();
            let runs = kernel.runs.values();
            for run in runs.filter(|run| run.is_serving() && run.fence.is_none()) {
                serving.insert(run.uid.clone());
                let known = self.0.get(&run.uid);
                if known.is_some_and(|it| it.down.is_none() && it.boot == kernel.boots) {
                    continue;
                }
                let served = Served {
                    pod: run.pod.clone(),
                    node: *node,
                    boot: kernel.boots,
                    attempt: run.attempt,
                    started: log::now(),
                    down: None,
                };
                self.0.insert(run.uid.clone(), served);
            }
        }
        serving
    }
}
