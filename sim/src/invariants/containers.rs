//! Rules over the nodes' kernels:
//!
//! - A pod's name, such as a StatefulSet's ordinal, runs in at most one place, and an address has at most one holder.
//! - A container stops only if it has crashed, has finished, or its pod is being deleted.
//! - A crashed container restarts after its back-off, with or without the API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_sim_platform::net::HostId;

use super::{Verdict, require};
use crate::cluster::Cluster;
use crate::history::{History, is_terminating};
use crate::{log, roles};

/// The first back-off; it doubles with each crash.
const BACK_OFF: Duration = Duration::from_secs(10);
/// Time for the start itself, with calls to an API that does not answer.
const SLACK: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Containers {
    /// Pods whose containers have served, by UID.
    served: BTreeMap<String, Served>,
    /// Nodes whose object was deleted. The user has then vouched that their pods are gone.
    deleted: BTreeSet<HostId>,
}

struct Served {
    pod: String,
    node: HostId,
    crashes: u32,
    /// When it last started, and since when it is down after a crash.
    started: Duration,
    down: Option<Duration>,
}

impl Containers {
    /// The container of this pod has been made to crash.
    pub(crate) fn crashed(&mut self, uid: &str) {
        if let Some(served) = self.served.get_mut(uid) {
            served.crashes += 1;
            served.down = Some(log::now());
        }
    }

    /// Call it once a second, before a container is crashed.
    pub(crate) fn check(&mut self, cluster: &Cluster, history: &History) -> Verdict {
        let serving = self.sample(cluster, history)?;
        self.served.retain(|uid, served| {
            let pod = history.get(&served.pod);
            pod.is_some_and(|pod| pod["metadata"]["uid"] == **uid && !is_terminating(pod))
        });
        for (_, served) in self
            .served
            .iter_mut()
            .filter(|(uid, _)| !serving.contains(*uid))
        {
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
            let limit = BACK_OFF * (1 << (served.crashes - 1)) + SLACK;
            require(log::now() <= *down + limit, || {
                format!("{pod} has not restarted within {limit:?}")
            })?;
        }
        Ok(())
    }

    /// Returns the UIDs of the pods that serve now.
    fn sample(&mut self, cluster: &Cluster, history: &History) -> Result<BTreeSet<String>, String> {
        let (mut names, mut addresses, mut serving) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for (node, kernel) in &cluster.environment.kernels {
            let kernel = kernel.lock();
            if history
                .get(&format!("minions/{}", roles::name(*node)))
                .is_none()
                && !kernel.runs.is_empty()
            {
                self.deleted.insert(*node);
            }
            for address in kernel.addresses.values() {
                require(addresses.insert(*address), || {
                    format!("two pods have {address}")
                })?;
            }
            for run in kernel.runs.values().filter(|run| run.is_running()) {
                require(
                    self.deleted.contains(node) || names.insert(run.pod.clone()),
                    || format!("{} runs twice", run.pod),
                )?;
                if !run.is_serving() {
                    continue;
                }
                serving.insert(run.uid.clone());
                let served = self
                    .served
                    .entry(run.uid.clone())
                    .or_insert_with(|| Served {
                        pod: run.pod.clone(),
                        node: *node,
                        crashes: 0,
                        started: log::now(),
                        down: None,
                    });
                if served.down.take().is_some() {
                    served.started = log::now();
                }
            }
        }
        Ok(serving)
    }
}
