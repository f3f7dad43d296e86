//! Keeps a mirror pod in the API for each static pod, with that pod's status, and deletes all other mirror pods of the node.
//!
//! Invariant: nothing that happens to a mirror pod reaches its static pod.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_api::rules::keys::MIRROR_POD;
use corten_base::ticks;
use corten_client::cache::Cache;
use corten_client::events::{EventKind, Recorder};
use corten_client::{Client, Revision};
use k8s_openapi::api::core::v1::{Node, Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::agent::Workers;
use crate::agent::admission::Admission;
use crate::message::shortened;
use crate::node::event_reference;
use crate::traits::{ApiFailure, PodApi, PodRef};

/// How often the mirror pods are compared with the static pods. That reads only memory.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after the API has refused a write for a static pod.
const RETRY: Duration = Duration::from_secs(10);

/// The task that maintains the node's mirror pods.
pub(in crate::agent) struct Mirrors {
    client: Client,
    api: Arc<dyn PodApi>,
    pub(super) recorder: Recorder,
    workers: Workers,
    /// The pods that are bound to this node.
    pods: Cache<Pod>,
    node: watch::Receiver<Option<Arc<Node>>>,
}

/// What has been written for one static pod.
#[derive(Default)]
struct Progress {
    /// The status that was last written, and the mirror pod that the API server returned for it.
    written: Option<(PodStatus, Pod)>,
    retry_at: Option<Instant>,
}

/// Whether the pod stands for a static pod in the API. No node runs such a pod.
pub(in crate::agent) fn is_mirror(pod: &Pod) -> bool {
    pod.metadata.annotation(MIRROR_POD).is_some()
}

impl Mirrors {
    pub(in crate::agent) fn new(
        gate: &Admission,
        recorder: &Recorder,
        workers: &Workers,
        pods: &Cache<Pod>,
    ) -> Self {
        Self {
            client: gate.client.clone(),
            api: Arc::clone(&gate.context.api),
            recorder: recorder.clone(),
            workers: Arc::clone(workers),
            pods: pods.clone(),
            node: gate.node.clone(),
        }
    }

    /// Maintains the mirror pods. Never returns.
    pub(super) async fn run(self) {
        self.pods.wait_synced().await;
        let mut all = BTreeMap::<String, Progress>::new();
        loop {
            ticks::next(INTERVAL).await;
            let running = super::running(&self.workers).into_iter();
            let statics =
                BTreeMap::from_iter(running.map(|it| (it.pod.metadata.uid().to_owned(), it.pod)));
            all.retain(|uid, _| statics.contains_key(uid));
            for mirror in self.pods.list().iter().filter(|pod| is_mirror(pod)) {
                let uid = mirror.metadata.annotation(MIRROR_POD).unwrap_or_default();
                let original = statics.get(uid);
                let is_current = original.is_some_and(|pod| super::has_same_name(pod, mirror));
                if (!is_current || mirror.metadata.deletion_timestamp.is_some())
                    && let Err(error) = self.api.delete(&PodRef::of(mirror)).await
                {
                    tracing::debug!(pod = %PodRef::of(mirror), %error, "mirror pod not deleted");
                }
            }
            for (uid, pod) in statics {
                let progress = all.entry(uid).or_default();
                if progress.retry_at.is_none_or(|time| time <= Instant::now())
                    && let Err(cause) = Box::pin(self.show(&pod, progress)).await
                {
                    progress.retry_at = Some(Instant::now() + RETRY);
                    self.warn(&pod, &cause);
                }
            }
        }
    }

    /// Creates the mirror pod of the static `pod`, or brings its status up to date. Fails only if the API refuses that;
    /// a write that an outage has lost is repeated in the next round.
    async fn show(&self, pod: &Pod, progress: &mut Progress) -> Result<(), String> {
        let Some(mirror) = self.pods.get(pod.metadata.namespace(), pod.metadata.name()) else {
            let node = self.node.borrow().clone();
            let Some(mirror) = node.and_then(|node| mirror_of(pod, &node)) else {
                return Ok(());
            };
            return match self.client.create(&mirror).await {
                Err(error) if !error.is_already_exists() && !error.is_outage() => {
                    Err(error.to_string())
                }
                _ => Ok(()),
            };
        };
        if !is_mirror(&mirror) {
            return Err("an ordinary pod has its name".to_owned());
        }
        let is_own = mirror.metadata.annotation(MIRROR_POD) == Some(pod.metadata.uid());
        let Some(mut status) = pod.status.clone().filter(|_| is_own) else {
            return Ok(());
        };
        // A restarted agent does not know when the pod started.
        let started = mirror
            .status
            .as_ref()
            .and_then(|shown| shown.start_time.clone());
        status.start_time = started.or(status.start_time);
        let is_shown = progress.written.as_ref().is_some_and(|(sent, stored)| {
            let is_overwritten = Revision::of(&mirror.metadata) > Revision::of(&stored.metadata)
                && mirror.status != stored.status;
            *sent == status && stored.metadata.uid == mirror.metadata.uid && !is_overwritten
        });
        if !is_shown {
            match self.api.write_status(&mirror, &status, None).await {
                Ok(stored) => progress.written = Some((status, stored)),
                Err(ApiFailure::Denied(cause)) => return Err(cause),
                Err(ApiFailure::Gone | ApiFailure::Refused(_)) => {}
            }
        }
        Ok(())
    }

    fn warn(&self, pod: &Pod, cause: &str) {
        let message = format!(
            "The static pod {} is not shown in the API: {cause}",
            PodRef::of(pod)
        );
        tracing::warn!("{message}");
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        let regarding = event_reference(node.unwrap_or_default());
        (self.recorder).record(
            regarding,
            EventKind::Warning,
            "FailedMirrorPod",
            shortened(&message),
        );
    }
}

/// The mirror pod of the static `pod`. `None` until `node`, which owns it, is registered.
fn mirror_of(pod: &Pod, node: &Node) -> Option<Pod> {
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: node.metadata.name().to_owned(),
        uid: node.metadata.uid.clone()?,
        controller: Some(true),
        block_owner_deletion: None,
    };
    let mut annotations = pod.metadata.annotations.clone().unwrap_or_default();
    annotations.insert(MIRROR_POD.to_owned(), pod.metadata.uid().to_owned());
    let mut spec = pod.spec.clone()?;
    // Admission computes the priority from the pod's class, and refuses any other.
    spec.priority = None;
    Some(Pod {
        metadata: ObjectMeta {
            uid: None,
            creation_timestamp: None,
            deletion_grace_period_seconds: None,
            annotations: Some(annotations),
            owner_references: Some(vec![owner]),
            ..pod.metadata.clone()
        },
        spec: Some(spec),
        status: None,
    })
}
