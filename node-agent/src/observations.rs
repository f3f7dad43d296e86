//! Observes this node's pods for `corten why`: their sockets, limits and mounts, and what the proxy has seen fail for
//! them (docs/decisions/0079).
//!
//! Invariant: a pod's observations hold nothing of another pod, including an earlier one with the same address.

pub mod connection;
mod files;
mod limits;
mod listeners;
mod lookups;
mod mounts;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_api::observation::{
    self, Claim, Dropped, FailedLookup, Observations, OfProxy, Unobserved,
};
use corten_api::rules::conditions::find_true;
use corten_base::tasks::blocking;
use corten_base::tenants::{FairSemaphore, Tenant};
use jiff::Timestamp;
use tokio::io::AsyncReadExt;

use self::files::Search;
use self::limits::Samples;
use crate::container::runtime::container_of;
use crate::container::sandbox::files::hosts;
use crate::supervisor::record::ContainerDir;
use crate::traits::{ClaimUsage, ContainerView, PodView, Resolver};
use crate::worker::context::NodeContext;

pub use self::limits::SAMPLE_INTERVAL;

/// How long the node agent waits for the proxy's observations. The API server waits twice as long for the node.
const PROXY_TIMEOUT: Duration = Duration::from_secs(4);
/// The size limit of the proxy's observations, which is above what its tables can hold.
const PROXY_BYTES_MAX: u64 = 32 << 20;
/// The number of requests for observations that are worked on at a time.
const READERS_MAX: u32 = 4;
/// The number of requests for one namespace's observations that are worked on at a time.
const READERS_PER_NAMESPACE: u32 = 2;

/// Reads observations on demand.
pub struct Observer {
    context: Arc<NodeContext>,
    proxy_socket: Option<PathBuf>,
    samples: Samples,
    readers: FairSemaphore,
}

impl Observer {
    pub fn new(context: Arc<NodeContext>, proxy_socket: Option<PathBuf>) -> Arc<Self> {
        Arc::new(Self {
            context,
            proxy_socket,
            samples: Samples::default(),
            readers: FairSemaphore::new(READERS_MAX, READERS_PER_NAMESPACE),
        })
    }

    /// Samples the counters of the containers' limits. Call it every [`SAMPLE_INTERVAL`]. Blocks.
    pub fn sample(&self, pods: &[PodView]) {
        self.samples.record(&self.context, pods);
    }

    /// The observations of all `pods`, and those of the node's ingress. `namespace` is that of the request, or empty.
    pub async fn of_node(
        self: &Arc<Self>,
        namespace: &str,
        pods: Vec<PodView>,
    ) -> io::Result<Observations> {
        let search = self.take_turn(namespace).await;
        self.with_proxy(search, move |observer, proxy| {
            let of_pod = |view| {
                let mut pod = observer.read(view, proxy);
                pod.containers
                    .retain(|it| it.throttled_periods > 0 || it.oom_kills > 0);
                pod
            };
            Observations {
                pods: pods.iter().map(of_pod).collect(),
                routes: proxy.routes.clone(),
                unobserved: Vec::new(),
            }
        })
        .await
    }

    /// The observations of one pod, with those that cost too much for all pods.
    pub async fn of_pod(self: &Arc<Self>, view: PodView) -> io::Result<Observations> {
        let search = self.take_turn(&view.pod_ref.namespace).await;
        let mounts = mounts::read(&self.context, &view, &search).await;
        let written = mounts::written(&self.context, &view, &search).await;
        self.with_proxy(search, move |observer, proxy| {
            let mut pod = observer.read(&view, proxy);
            pod.mounts = mounts;
            pod.written = written;
            limits::add_pressure(&observer.context, &view, &mut pod);
            Observations {
                pods: vec![pod],
                ..Observations::default()
            }
        })
        .await
    }

    /// The pod's `/etc/hosts` as the node has written it.
    pub fn hosts(&self, view: &PodView) -> String {
        hosts(&view.pod, &view.pod_ips, &self.context.dns.domain)
    }

    /// The resolver settings of a pod. They are computed again, because its containers can write to its `resolv.conf`.
    pub fn resolver(&self, view: &PodView) -> Resolver {
        self.context.dns.of_pod(&view.pod)
    }

    /// Waits until a request about `namespace` may be worked on. The turn ends with the last clone of the result, so a
    /// thread that outlives a cancelled request keeps it.
    async fn take_turn(&self, namespace: &str) -> Arc<Search> {
        let turn = self.readers.acquire(&Tenant::of(namespace), 1).await;
        Arc::new(Search::new(turn))
    }

    /// Asks the proxy, and then runs `read` on a blocking thread.
    async fn with_proxy(
        self: &Arc<Self>,
        turn: Arc<Search>,
        read: impl FnOnce(&Self, &OfProxy) -> Observations + Send + 'static,
    ) -> io::Result<Observations> {
        let asked = match &self.proxy_socket {
            Some(socket) => ask_proxy(socket).await,
            None => Err(io::Error::other("its socket is not configured")),
        };
        let observer = Arc::clone(self);
        let work = move || {
            let _turn = turn;
            let parsed = asked.and_then(|json| Ok(serde_json::from_slice::<OfProxy>(&json)?));
            let unobserved = parsed.as_ref().err().map(|error| Unobserved {
                node: observer.context.node_name.clone(),
                why: format!("has a proxy that does not answer: {error}"),
            });
            Observations {
                unobserved: Vec::from_iter(unobserved),
                ..read(&observer, &parsed.unwrap_or_default())
            }
        };
        Ok(blocking(work).await?)
    }

    fn read(&self, view: &PodView, proxy: &OfProxy) -> observation::Pod {
        let context = &self.context;
        let claims = context.volumes.claim_usage(&view.pod);
        let mut pod = observation::Pod {
            namespace: view.pod_ref.namespace.clone(),
            name: view.pod_ref.name.clone(),
            uid: view.pod_ref.uid.clone(),
            containers: self.samples.read(context, view),
            claims: claims.iter().filter_map(claim).collect(),
            ..observation::Pod::default()
        };
        // The sockets and the address of a pod in the host's network are those of the whole host.
        if view.host_network {
            return pod;
        }
        if view.gvisor.is_none() && view.containers.iter().any(|it| it.running) {
            pod.listeners = view.netns.as_deref().and_then(listeners::read);
        }
        if let Some(age) = address_age(view) {
            let searches = || self.resolver(view).searches;
            pod.lookups = lookups_of(view, age, proxy, searches);
            pod.drops = drops_of(view, age, proxy);
        }
        pod
    }
}

/// The failed lookups from the pod's addresses within the last `age` seconds. `searches` gives its search suffixes.
fn lookups_of(
    view: &PodView,
    age: u64,
    proxy: &OfProxy,
    searches: impl FnOnce() -> Vec<String>,
) -> Option<Vec<FailedLookup>> {
    let own = proxy.queries.as_ref()?.iter().filter(|(client, query)| {
        view.pod_ips.contains(client) && query.repeats.seconds_since_last < age
    });
    let own = Vec::from_iter(own.map(|(_, query)| query));
    if own.is_empty() {
        return Some(Vec::new());
    }
    Some(lookups::of_queries(&own, &searches()))
}

/// The packets that policies have dropped at the pod's addresses within the last `age` seconds.
fn drops_of(view: &PodView, age: u64, proxy: &OfProxy) -> Option<Vec<Dropped>> {
    let own = proxy.drops.as_ref()?.iter().filter(|drop| {
        let address = if drop.is_egress {
            drop.client
        } else {
            drop.server.ip()
        };
        view.pod_ips.contains(&address) && drop.seconds_since_last < age
    });
    Some(own.cloned().collect())
}

/// The directory of the latest run of a container.
fn run_dir(context: &NodeContext, view: &PodView, container: &ContainerView) -> ContainerDir {
    let uid = &view.pod_ref.uid;
    let attempt = u32::try_from(container.restart_count).unwrap_or(0);
    container_of(&context.paths.pod_dir(uid), uid, &container.name, attempt).dir
}

/// For how many whole seconds the pod has had its addresses, at least. `None` if they are not its own now.
fn address_age(view: &PodView) -> Option<u64> {
    if !view.has_network() {
        return None;
    }
    let conditions = view
        .pod
        .status
        .iter()
        .flat_map(|it| it.conditions.iter().flatten());
    let ready = find_true(conditions, "PodReadyToStartContainers");
    let since = ready.and_then(|it| it.last_transition_time.as_ref());
    let seconds = since.map_or(0, |time| Timestamp::now().as_second() - time.0.as_second());
    Some(u64::try_from(seconds).unwrap_or(0))
}

fn claim(usage: &ClaimUsage) -> Option<Claim> {
    let bytes = usage.bytes?;
    let inodes = usage.inodes.filter(|it| it.total > 0);
    Some(Claim {
        name: usage.claim.clone(),
        bytes: bytes.total,
        available_bytes: bytes.available,
        available_inodes: inodes.map(|it| it.available),
    })
}

async fn ask_proxy(socket: &Path) -> io::Result<Vec<u8>> {
    let read = async {
        let (_dir, path) = crate::plugins::shortened(socket)?;
        let stream = tokio::net::UnixStream::connect(path).await?;
        let mut json = Vec::new();
        stream.take(PROXY_BYTES_MAX).read_to_end(&mut json).await?;
        Ok(json)
    };
    tokio::time::timeout(PROXY_TIMEOUT, read).await?
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::traits::PodRef;

    /// A pod whose sandbox got ready, or was removed, five minutes ago.
    fn pod(has_sandbox: bool) -> PodView {
        let condition = json!({
            "type": "PodReadyToStartContainers",
            "status": if has_sandbox { "True" } else { "False" },
            "lastTransitionTime": Timestamp::now() - Duration::from_secs(300),
        });
        let pod = json!({"metadata": {}, "status": {"conditions": [condition]}});
        let pod = serde_json::from_value(pod).unwrap();
        PodView {
            pod_ref: PodRef::of(&pod),
            pod: Arc::new(pod),
            host_network: false,
            netns: has_sandbox.then(|| "/run/netns/p".into()),
            gvisor: None,
            pod_ips: vec!["10.0.0.5".parse().unwrap()],
            containers: Vec::new(),
        }
    }

    #[test]
    fn what_happens_at_the_address_of_an_ended_pod_is_not_its_own() {
        assert!(address_age(&pod(true)).is_some_and(|seconds| seconds >= 300));
        assert_eq!(address_age(&pod(false)), None);
    }
}
