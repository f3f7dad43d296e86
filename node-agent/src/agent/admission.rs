//! Node admission: checks that a bound pod can run here, because the scheduler may have raced or been bypassed. Pure,
//! except that [`Admission`] reads the Node and its pods from the API.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_api::rules::keys::TAINT_MEMORY_PRESSURE;
use corten_api::rules::node_admission::{self, Capacity, Rejection, Shortfall};
use corten_api::rules::pod::{EVICTED, is_critical};
use corten_api::rules::qos::QosClass;
use corten_api::rules::sysctls::Allowed;
use corten_api::rules::taint::is_tolerated;
use corten_api::rules::{MetaExt, TaintEffect, quantity};
use corten_api::validation::resources::is_extended_resource;
use corten_base::shutdown::Shutdown;
use corten_client::cache::{CacheOptions, MetaCache};
use corten_client::options::ListOptions;
use corten_client::{Client, Error, Target};
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::sync::watch;

use super::allocation::Allocator;
use crate::container::spec::apparmor;
use crate::cpus::CpuManager;
use crate::devices::Resources;
use crate::host::pressure::Pressures;
use crate::node::NodeReporter;
use crate::pod::is_static;
use crate::worker::context::NodeContext;

/// The pause before the API is asked again to confirm that a pod must be rejected, as during an outage.
const RETRY: Duration = Duration::from_secs(1);
/// How long one admission check waits for the cached metadata of the node's pods to be brought up to date.
const REFRESH_WAIT: Duration = Duration::from_secs(10);
/// How many refreshes of the node's pod metadata may fail in one admission check while the API still answers. The limit
/// is low because all other pods wait meanwhile.
const REFRESHES_MAX: usize = 3;

/// The inputs for admitting new pods.
pub(super) struct Admission {
    pub(super) context: Arc<NodeContext>,
    pub(super) client: Client,
    pub(super) node: watch::Receiver<Option<Arc<Node>>>,
    pub(super) pressures: watch::Receiver<Pressures>,
    pub(super) is_stopping: watch::Receiver<bool>,
    /// A cache of the metadata of this node's pods, with which admission double-checks a rejection. It is started at
    /// the first rejection.
    ///
    /// The agent's main pod cache cannot be refreshed for this purpose. It may be blocked until its changes are
    /// consumed, by the same task that is waiting for admission.
    bound: OnceLock<MetaCache>,
    caches: Shutdown,
}

impl Admission {
    pub(super) fn new(
        context: &Arc<NodeContext>,
        node_reporter: &NodeReporter,
        node: &watch::Receiver<Option<Arc<Node>>>,
        caches: &Shutdown,
    ) -> Self {
        Self {
            context: context.clone(),
            client: node_reporter.client.clone(),
            node: node.clone(),
            pressures: node_reporter.pressures.clone(),
            is_stopping: node_reporter.is_stopping.clone(),
            bound: OnceLock::new(),
            caches: caches.clone(),
        }
    }

    /// Decides whether a new pod may run beside the admitted ones. An empty list admits the pod. A list of missing
    /// resources is returned only for a critical pod, which may preempt other pods to get them.
    pub(super) async fn admit(
        &self,
        allocator: &Allocator,
        pod: &Pod,
    ) -> Result<Vec<Shortfall>, Rejection> {
        let here = allocator.others(pod.metadata.uid());
        let evaluate = |node: &Node, others: &[&Pod]| {
            self.context
                .devices
                .iter()
                .for_each(|it| it.plugins.expect_those_of(node));
            let node_state = NodeState {
                node,
                allocatable: with_extended(
                    &self.context.allocatable,
                    node,
                    &self.context.device_resources().borrow(),
                ),
                pressures: *self.pressures.borrow(),
                sysctls: &self.context.sysctls,
                apparmor: self.context.host.apparmor,
                cpus: self.context.cpus.as_deref(),
            };
            node_state.evaluate(others, pod)
        };
        let known = self.node.borrow().clone().unwrap_or_default();
        let mut others: Vec<&Pod> = here.iter().map(|other| &**other).collect();
        let verdict = evaluate(&known, &others);
        // The verdict on a static pod is not confirmed, because such a pod must not wait for the API.
        if verdict.as_ref().is_ok_and(Vec::is_empty) || is_static(pod) {
            return verdict;
        }
        // Rejecting a pod is final, so first repeat the check with up-to-date objects. The cached Node may be ten
        // seconds old, and after a relist the pod cache reports new pods before it reports the deleted ones.
        let name = &self.context.node_name;
        let bound = self.bound.get_or_init(|| {
            let here = ListOptions::default().fields(&format!("spec.nodeName={name}"));
            let options = CacheOptions::without_labels().select(here);
            MetaCache::start_for(&self.client, &Target::of::<Pod>(), options, &self.caches)
        });
        // Refresh the cache instead of listing the pods, because a refresh costs only the changes since the last one.
        let read = || {
            let node = self.client.get_opt::<Node>("", name);
            futures::future::join(node, bound.refresh(REFRESH_WAIT))
        };
        match read_live(read).await {
            Ok(node) => {
                others.retain(|other| is_static(other) || exists(bound, other));
                evaluate(node.as_ref().unwrap_or(&known), &others)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot confirm that a pod does not fit");
                verdict
            }
        }
    }
}

/// Reads the current Node and refreshes the node's pods, by repeating `read` until both have succeeded. `read` returns
/// the Node and whether the refresh worked.
async fn read_live<F>(read: impl Fn() -> F) -> Result<Option<Node>, Error>
where
    F: Future<Output = (Result<Option<Node>, Error>, bool)>,
{
    let mut failed = 0;
    while failed < REFRESHES_MAX {
        match read().await {
            (Ok(node), true) => return Ok(node),
            (Ok(_), false) => failed += 1,
            // Retry without limit during an API outage. Blocking the admission of other pods does no harm then, because
            // no pod changes can arrive either.
            (Err(error), _) if error.is_outage() => {}
            (Err(error), _) => return Err(error),
        }
        tokio::time::sleep(RETRY).await;
    }
    Err(Error::timeout("a refresh of the node's pods"))
}

fn exists(bound: &MetaCache, pod: &Pod) -> bool {
    let found = bound.get(pod.metadata.namespace(), pod.metadata.name());
    found.is_some_and(|it| it.metadata.uid == pod.metadata.uid)
}

/// The resources that admission may hand out: the host's own, plus the Node's extended resources and the devices of
/// plugins. Unhealthy devices are counted, and a plugin that lists no devices yet is left out. A pod waits in both
/// cases, so neither is a reason to reject it.
fn with_extended(own: &Capacity, node: &Node, devices: &Resources) -> Capacity {
    let mut all = own.clone();
    let shown = node.status.as_ref().and_then(|s| s.allocatable.as_ref());
    for name in shown.into_iter().flat_map(|list| list.keys()) {
        if is_extended_resource(name) {
            all.insert(name.clone(), quantity::of(shown, name).unwrap_or(0));
        }
    }
    for (name, resource) in devices {
        match resource.devices.len() {
            0 => all.remove(name),
            count => all.insert(name.clone(), i64::try_from(count).unwrap_or(i64::MAX)),
        };
    }
    all
}

/// The node properties that admission checks.
struct NodeState<'a> {
    node: &'a Node,
    allocatable: Capacity,
    pressures: Pressures,
    sysctls: &'a Allowed,
    /// Whether the host can confine processes by AppArmor.
    apparmor: bool,
    /// The CPU manager, which sets aside the exclusive CPUs of a pod that it admits.
    cpus: Option<&'a CpuManager>,
}

impl NodeState<'_> {
    fn evaluate(&self, others: &[&Pod], pod: &Pod) -> Result<Vec<Shortfall>, Rejection> {
        check_pressures(self.pressures, pod)?;
        // The kubelet also asks its CPU manager before it adds up the requests, so this rejection precedes `OutOfcpu`.
        if let Some(Err(error)) = self.cpus.map(|cpus| cpus.admit(pod, others)) {
            let cause = format!("Allocate failed due to {error}, which is unexpected");
            return Err(Rejection::new("UnexpectedAdmissionError", &cause));
        }
        let shortfalls =
            node_admission::check(self.node, &self.allocatable, self.sysctls, others, pod)?;
        apparmor::check(pod, self.apparmor).map_err(|cause| Rejection::new("AppArmor", &cause))?;
        Ok(shortfalls)
    }
}

/// A node under pressure admits only critical pods. Under memory pressure alone it also admits pods that are not
/// BestEffort.
fn check_pressures(short: Pressures, pod: &Pod) -> Result<(), Rejection> {
    let named = [
        (short.memory, "MemoryPressure"),
        (short.disk, "DiskPressure"),
        (short.pids, "PIDPressure"),
    ];
    let names: Vec<&str> = named
        .into_iter()
        .filter_map(|(is, name)| is.then_some(name))
        .collect();
    if names.is_empty() || is_critical(pod) {
        return Ok(());
    }
    if names == ["MemoryPressure"] {
        let taint = k8s_openapi::api::core::v1::Taint {
            key: TAINT_MEMORY_PRESSURE.to_owned(),
            effect: TaintEffect::NoSchedule.to_string(),
            ..Default::default()
        };
        let tolerations = pod.spec.iter().flat_map(|s| s.tolerations.iter().flatten());
        if QosClass::of(pod) != QosClass::BestEffort || is_tolerated(tolerations, &taint) {
            return Ok(());
        }
    }
    let cause = format!("The node had condition: [{}]. ", names.join(" "));
    Err(Rejection::new(EVICTED, &cause))
}

#[cfg(test)]
mod tests;
