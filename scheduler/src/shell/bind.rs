//! Sends the scheduler's pod bindings concurrently and returns their results.
//!
//! Invariant: no scheduling attempt starts while `limit` bindings are in flight. `limit` is also the capacity of the
//! result channel, so sending a result rarely blocks. Pods with pre-bind steps may wait for minutes, so they do not
//! count as in flight. The room on the nodes bounds their number.

use std::sync::Arc;
use std::time::Duration;

use corten_base::clock::Instant;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::trace;
use corten_client::creates::Creates;
use corten_client::events::EventKind;
use corten_client::options::Patch;
use corten_client::{Client, Error, Target};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Binding, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;
use tokio::sync::mpsc;
use tracing::Instrument;

use super::recorders::Recorders;
use crate::core::pod::PodInfo;

/// A step that must succeed before an assumed pod is bound. Its error is shown in an event.
pub(super) type PreBind = BoxFuture<'static, Result<(), String>>;

/// Why a pod was not bound.
#[derive(Debug, thiserror::Error)]
pub(super) enum BindError {
    #[error("{0}")]
    PreBind(String),
    #[error(transparent)]
    Api(Error),
}

impl BindError {
    /// Whether the pod no longer exists.
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Api(error) if error.is_not_found())
    }
}

/// The result of a binding.
pub(super) struct BindResult {
    pub(super) pod: Arc<PodInfo>,
    pub(super) node: String,
    pub(super) result: Result<(), BindError>,
    /// Whether this binding counted towards the limit of bindings in flight. Those with pre-bind steps do not.
    counted: bool,
    /// When the pod entered the queue.
    pub(super) added: Instant,
    /// How long the API call that binds the pod took.
    pub(super) took: Duration,
}

impl BindResult {
    /// Whether the binding has written the node into the pod's `status.nominatedNodeName`.
    pub(super) fn has_nominated(&self) -> bool {
        !self.counted
    }
}

/// Binds pods to their nodes through the API server, concurrently, and counts the bindings in flight.
pub(super) struct Binder {
    client: Client,
    creates: Creates,
    pub(super) recorders: Recorders,
    results: mpsc::Sender<BindResult>,
    limit: usize,
    in_flight: usize,
}

impl Binder {
    pub(super) fn new(
        client: Client,
        recorders: Recorders,
        results: mpsc::Sender<BindResult>,
        limit: usize,
    ) -> Self {
        Self {
            creates: Creates::start(client.clone()),
            client,
            recorders,
            results,
            limit,
            in_flight: 0,
        }
    }

    /// Whether another binding may be sent.
    pub(super) fn has_room(&self) -> bool {
        self.in_flight < self.limit
    }

    /// The number of bindings awaiting a result.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Stops counting a binding as in flight, once its result has been received.
    pub(super) fn completed(&mut self, result: &BindResult) {
        self.in_flight -= usize::from(result.counted);
    }

    /// The pre-bind step that names the pod's node in `status.nominatedNodeName`. Without it the node looks empty while the
    /// pod waits for its volumes or devices, and an autoscaler may remove it. The step never fails, as the field is a hint.
    fn nominate(&self, pod: &Arc<PodInfo>, node: &str) -> PreBind {
        let client = self.client.clone();
        let pod = Arc::clone(pod);
        let patch = json!({"metadata": {"uid": pod.uid}, "status": {"nominatedNodeName": node}});
        Box::pin(async move {
            let patch = Patch::Strategic(patch);
            let written = client.patch_status::<Pod>(&pod.namespace, &pod.name, &patch);
            if let Err(error) = written.await {
                tracing::debug!(pod = pod.full_name(), %error, "cannot name the pod's node");
            }
            Ok(())
        })
    }

    pub(super) fn bind(
        &mut self,
        pod: &Arc<PodInfo>,
        node: &str,
        added: Instant,
        mut pre_binds: Vec<PreBind>,
    ) {
        let counted = pre_binds.is_empty();
        if !counted {
            pre_binds.insert(0, self.nominate(pod, node));
        }
        self.in_flight += usize::from(counted);
        let creates = self.creates.clone();
        let recorder = self.recorders.of(pod).clone();
        let results = self.results.clone();
        let pod = Arc::clone(pod);
        let node = node.to_owned();
        // Bindings run as `TaskKind::Connection` tasks, because that kind gets no tracing span of its own and there are
        // thousands of bindings per second.
        spawn("bind", TaskKind::Connection, async move {
            let prepared = in_order(pre_binds).await;
            let begin = Instant::now();
            let span = trace::run("schedule", "bind", &pod.full_name());
            let result = match prepared {
                Ok(_) => creates
                    .create(
                        Target::of::<Pod>()
                            .in_namespace(&pod.namespace)
                            .named(&pod.name)
                            .sub("binding"),
                        &binding(&pod, &node),
                    )
                    .instrument(span)
                    .await
                    .map_err(BindError::Api),
                Err(cause) => Err(BindError::PreBind(cause)),
            };
            match &result {
                Ok(()) => {
                    let message = format!("Successfully assigned {} to {node}", pod.full_name());
                    recorder.record(reference(&pod), EventKind::Normal, "Scheduled", message);
                }
                Err(error) if !error.is_not_found() => {
                    let message = format!("binding to {node} was refused: {error}");
                    recorder.record(
                        reference(&pod),
                        EventKind::Warning,
                        "FailedScheduling",
                        message,
                    );
                }
                Err(_) => {}
            }
            let bound = BindResult {
                pod,
                node,
                result,
                counted,
                added,
                took: begin.elapsed(),
            };
            recorder.wait_for_room().await;
            // The receiver is closed only during shutdown.
            let _ = results.send(bound).await;
        });
    }
}

/// Runs a pod's pre-bind steps one after another, and stops at the first error. They do not run concurrently, because a
/// step that is cancelled in the middle of a write would not know its result.
pub(super) async fn in_order(steps: Vec<PreBind>) -> Result<(), String> {
    for step in steps {
        step.await?;
    }
    Ok(())
}

fn binding(pod: &PodInfo, node: &str) -> Binding {
    Binding {
        metadata: ObjectMeta {
            namespace: Some(pod.namespace.clone()),
            name: Some(pod.name.clone()),
            // The uid keeps a pod of the same name that came later from being bound by mistake.
            uid: Some(pod.uid.clone()),
            ..ObjectMeta::default()
        },
        target: ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(node.to_owned()),
            ..ObjectReference::default()
        },
    }
}

/// A reference to the pod, for use in Events.
pub(super) fn reference(pod: &PodInfo) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: Some(pod.namespace.clone()),
        name: Some(pod.name.clone()),
        uid: Some(pod.uid.clone()),
        ..ObjectReference::default()
    }
}
