//! Runs a history of requests and pod events on upstream's cluster and on Corten's in lockstep.
//!
//! Invariant: neither a request nor the fake scheduler and kubelet write before both clusters have settled. So
//! controllers do not race with those writes, and each intermediate state is compared.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_bench::api::client::Call;
use futures::future::try_join;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::cluster::{Cluster, body, collection};
use super::compare::{Difference, differences, known};
use super::history::{History, NAMESPACE, Request, UID, Which};
use super::object::{Object, RETRY};
use super::stand_in;

/// How many histories run concurrently. Each spends most of its time waiting.
const CONCURRENT_RUNS: usize = 100;
/// How many running histories may send requests at the same time. Many settle at the same moment, and their burst of
/// requests would make writes time out.
const CONCURRENT_SENDERS: usize = 8;
/// How long both clusters must stay unchanged to count as settled, if their objects are equal. Upstream's Job
/// controller batches changes for a second (`pkg/controller/job/job_controller.go`), and objects that are created in
/// different rounds must differ in their timestamps.
const SILENCE: Duration = Duration::from_millis(1200);
/// How long upstream's cluster and Corten's must stay unchanged before a difference between them is reported. It
/// exceeds the 15 s interval at which upstream binds PersistentVolumeClaims. Any pending back-off of a Job is added to
/// this time.
const SILENCE_MAX: Duration = Duration::from_secs(25);
/// How long upstream's cluster and Corten's must stay unchanged before a difference is reported, while pod garbage
/// collection or a namespace deletion is pending. It is long because collecting the pods of a deleted node takes up to
/// 80 s, and emptying a namespace takes a request for every kind.
const SLOW_SILENCE_MAX: Duration = Duration::from_secs(100);
/// The longest wait for both clusters to settle. Controllers that keep changing objects for this long are in a loop.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_PERIOD: Duration = Duration::from_millis(250);

/// A difference between upstream's and Corten's controllers, with the history up to the step after which it appeared.
pub(super) struct Finding {
    pub(super) history: History,
    pub(super) difference: Difference,
}

pub(super) struct Runner {
    /// The two compared clusters: first upstream's, then Corten's.
    pub(super) clusters: [Cluster; 2],
    permits: Semaphore,
    senders: Semaphore,
    /// A counter from which namespace names and pod addresses are made unique.
    serial: Cell<u32>,
    /// How many settled states were compared.
    compared: Cell<usize>,
    /// How many of the compared states had a known difference, by the reason for accepting it.
    known: RefCell<BTreeMap<&'static str, usize>>,
}

/// The state of one history while it runs on both clusters.
struct Run<'a> {
    runner: &'a Runner,
    namespace: String,
    subject: &'static str,
    /// The first difference found for each signature. Later differences with the same signature are ignored, so that
    /// one fault does not hide the next.
    found: Vec<Difference>,
    /// Whether the two clusters have diverged so far that the run cannot go on.
    ended: bool,
}

impl Runner {
    #[expect(clippy::disallowed_methods, reason = "a test has no tenants")]
    pub(super) fn new(clusters: [Cluster; 2]) -> Self {
        Self {
            clusters,
            permits: Semaphore::new(CONCURRENT_RUNS),
            senders: Semaphore::new(CONCURRENT_SENDERS),
            serial: Cell::new(0),
            compared: Cell::new(0),
            known: RefCell::default(),
        }
    }

    /// Runs a history in a new namespace, and returns the differences that are not known.
    pub(super) async fn run(&self, history: &History) -> Result<Vec<Finding>> {
        let _permit = self.permits.acquire().await?;
        let mut run = Run {
            runner: self,
            namespace: format!("history{}", self.next_serial()),
            subject: history.subject,
            found: Vec::new(),
            ended: false,
        };
        run.create_namespace().await?;
        let mut findings = Vec::new();
        for (index, step) in history.steps.iter().enumerate() {
            run.request(&step.request).await?;
            for _ in 0..step.rounds {
                if run.ended || !run.stand_in().await? {
                    break;
                }
                run.settle().await?;
            }
            for difference in &run.found[findings.len()..] {
                let steps = history.steps[..=index].to_vec();
                findings.push(Finding {
                    history: History { steps, ..*history },
                    difference: difference.clone(),
                });
            }
            if run.ended {
                break;
            }
        }
        Ok(findings)
    }

    pub(super) fn summary(&self) -> String {
        let mut text = format!("{} states were compared", self.compared.get());
        for (reason, count) in self.known.borrow().iter() {
            let _ = write!(text, "\n  {count} known: {reason}");
        }
        text
    }

    fn next_serial(&self) -> u32 {
        self.serial.replace(self.serial.get() + 1)
    }
}

impl Run<'_> {
    fn objects(&self) -> [Vec<Rc<Object>>; 2] {
        self.runner
            .clusters
            .each_ref()
            .map(|cluster| cluster.objects(&self.namespace))
    }

    /// Sends each cluster the API calls that `calls` derives from that cluster's objects. Returns upstream's status
    /// codes and Corten's.
    async fn send(
        &self,
        calls: impl Fn(&[Rc<Object>]) -> Vec<Call>,
    ) -> Result<(Vec<u16>, Vec<u16>)> {
        let to = async |cluster: &Cluster| {
            let mut codes = Vec::new();
            for call in calls(&cluster.objects(&self.namespace)) {
                codes.push(cluster.calls.fetch(call).await?.0);
            }
            anyhow::Ok(codes)
        };
        let _permit = self.runner.senders.acquire().await?;
        let [theirs, ours] = &self.runner.clusters;
        try_join(to(theirs), to(ours)).await
    }

    async fn create_namespace(&self) -> Result<()> {
        let namespace = body(&json!({"metadata": {"name": self.namespace}}));
        let create =
            |_: &[Rc<Object>]| vec![Call::post(collection("Namespace", ""), namespace.clone())];
        let began = Instant::now();
        let has = |kind: &str| {
            self.objects()
                .iter()
                .all(|side| side.iter().any(|it| it.kind == kind))
        };
        // Pods are admitted only once the namespace's default ServiceAccount exists.
        while !has("ServiceAccount") {
            if !has("Namespace") {
                self.send(create).await?;
                sleep(SILENCE).await;
            }
            ensure!(
                began.elapsed() < SETTLE_TIMEOUT,
                "{} gets no account",
                self.namespace
            );
            sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    async fn request(&mut self, request: &Request) -> Result<()> {
        let (theirs, ours) = self
            .send(|objects| Vec::from_iter(self.call(request, objects)))
            .await?;
        // Treat all success codes alike. Whether a delete is answered with 200 or 202 is covered by the comparison of
        // the API servers.
        let class = |codes: &[u16]| codes.first().map(|code| *code.max(&299));
        if class(&theirs) != class(&ours) {
            self.record(vec![Difference {
                signature: format!("{}: status code", self.subject),
                text: format!("the status code is upstream {theirs:?} corten {ours:?}"),
                is_final: true,
            }]);
        } else if !theirs.is_empty() {
            self.settle().await?;
        }
        Ok(())
    }

    /// The API call for one request of a history. `None` if the request's object is not among `objects`.
    fn call(&self, request: &Request, objects: &[Rc<Object>]) -> Option<Call> {
        let find = |kind: &str, which: &Which| {
            let mut of_kind = objects.iter().filter(|object| object.kind == kind);
            match which {
                Which::Named(name) => {
                    of_kind.find(|it| it.name() == name.replace(NAMESPACE, &self.namespace))
                }
                Which::Nth(position) => of_kind.clone().nth(position.checked_rem(of_kind.count())?),
            }
            .cloned()
        };
        let path = |kind: &str, which: &Which| {
            Some(format!(
                "{}/{}",
                collection(kind, &self.namespace),
                find(kind, which)?.name()
            ))
        };
        let filled = |value: &Value| {
            let mut text = value.to_string().replace(NAMESPACE, &self.namespace);
            while let Some((name, _)) = text
                .split_once(UID)
                .and_then(|(_, rest)| rest.split_once(')'))
            {
                let (kind, short) = name.split_once('/').unwrap_or_default();
                let owner = find(kind, &Which::Named(short.to_owned()));
                // Treat a terminating owner as absent, because upstream does not notice a new reference to an owner
                // that is already being deleted.
                let owner = owner.filter(|owner| !owner.is_terminating());
                let absent = format!("{}-{short}", self.namespace);
                let uid = owner
                    .as_ref()
                    .map_or(&*absent, |owner| owner.at("/metadata/uid"));
                text = text.replace(&format!("{UID}{name})"), uid);
            }
            text.into()
        };
        Some(match request {
            Request::Create(kind, object) => {
                Call::post(collection(kind, &self.namespace), filled(object))
            }
            Request::Patch(kind, which, patch) => {
                let subresource = patch.get("status").map_or("", |_| "/status");
                Call::merge_patch(path(kind, which)? + subresource, filled(patch))
            }
            Request::Delete(kind, which, policy) => {
                Call::delete(format!("{}?propagationPolicy={policy}", path(kind, which)?))
            }
            Request::Evict(which) => {
                let pod = find("Pod", which)?;
                let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name()}});
                Call::post(stand_in::path(&pod) + "/eviction", body(&eviction))
            }
            Request::Report(which, event) => stand_in::report(&*find("Pod", which)?, *event)?,
        })
    }

    /// Lets the fake scheduler and kubelet start or stop one pod in each cluster. Returns whether there was such a pod.
    async fn stand_in(&self) -> Result<bool> {
        let address = Ipv4Addr::from_bits(0x0a80_0001 + self.runner.next_serial()).to_string();
        let (theirs, ours) = self
            .send(|objects| stand_in::round(objects, &address))
            .await?;
        Ok(!theirs.is_empty() || !ours.is_empty())
    }

    /// Waits until both clusters are unchanged and equal, or unchanged for so long that their differences will stay.
    async fn settle(&mut self) -> Result<()> {
        let clusters = &self.runner.clusters;
        let began = Instant::now();
        let mut retried = None;
        loop {
            sleep(POLL_PERIOD).await;
            let changes = clusters
                .iter()
                .filter_map(|cluster| cluster.changed(&self.namespace));
            let changed = changes.fold(began, Instant::max);
            let caught_up = clusters[0].caught_up.get().min(clusters[1].caught_up.get());
            let silence = caught_up.saturating_duration_since(changed);
            let loops = changed - began > SETTLE_TIMEOUT;
            if silence < SILENCE && !loops {
                continue;
            }
            let [theirs, ours] = self.objects();
            let any = |holds: fn(&Object) -> bool| theirs.iter().chain(&ours).any(|it| holds(it));
            // While a namespace is terminating, compare only the final state. Upstream empties the namespace by polling
            // (`pkg/controller/namespace/namespace_controller.go`), so the namespace's intermediate conditions depend
            // on timing.
            let empties = any(|it| it.kind == "Namespace" && it.is_terminating());
            if empties && !loops && self.stand_in().await? {
                continue;
            }
            let mut found = differences(self.subject, &theirs, &ours);
            found.retain(|new| self.found.iter().all(|old| old.signature != new.signature));
            let collects =
                stand_in::awaits_collection(&theirs) || stand_in::awaits_collection(&ours);
            // A known difference normally lets the clusters count as equal. If it is one that would end the test run,
            // keep waiting instead, because it may be temporary.
            let is_same = !collects && found.iter().all(|it| !it.is_final && known(it).is_some());
            let limit = if collects || empties {
                SLOW_SILENCE_MAX
            } else {
                SILENCE_MAX + job_backoff(&ours)
            };
            if is_same || loops || silence > limit {
                self.runner.compared.set(self.runner.compared.get() + 1);
                self.record(found);
                return Ok(());
            }
            if retried.replace(changed) != Some(changed) {
                // Make upstream reconcile again, so that a stale status does not count as a difference. Upstream misses
                // some events, such as a node's new taint, or the failure of an endpoint's pod that was not ready.
                self.retry(&clusters[0]).await?;
                // If the namespace has a quota, make Corten's controllers reconcile again, as is done for upstream's.
                // No event tells a workload's controller that quota has become free, and its retry back-off grows to
                // minutes.
                if any(|it| it.kind == "ResourceQuota") {
                    self.retry(&clusters[1]).await?;
                }
            }
            sleep(SILENCE).await;
        }
    }

    /// Makes the controllers of `cluster` reconcile the run's Services, disruption budgets and workloads, by changing
    /// an annotation on each.
    async fn retry(&self, cluster: &Cluster) -> Result<()> {
        let serial = self.runner.next_serial().to_string();
        let patch = body(&json!({"metadata": {"annotations": {RETRY: serial}}}));
        let kinds = [
            "CronJob",
            "DaemonSet",
            "Job",
            "PodDisruptionBudget",
            "ReplicaSet",
            "ReplicationController",
            "Service",
            "StatefulSet",
        ];
        for owner in cluster.objects(&self.namespace) {
            if kinds.contains(&owner.kind) {
                let path = format!(
                    "{}/{}",
                    collection(owner.kind, &self.namespace),
                    owner.name()
                );
                cluster
                    .calls
                    .fetch(Call::merge_patch(path, patch.clone()))
                    .await?;
            }
        }
        Ok(())
    }

    fn record(&mut self, differences: Vec<Difference>) {
        for difference in differences {
            self.ended |= difference.is_final;
            if let Some(reason) = known(&difference) {
                *self.runner.known.borrow_mut().entry(reason).or_default() += 1;
            } else if self
                .found
                .iter()
                .all(|old| old.signature != difference.signature)
            {
                self.found.push(difference);
            }
        }
    }
}

/// The longest that a Job among `objects` may wait before it replaces a failed pod. Upstream cannot write the Job's
/// status meanwhile: see `findings/job-status-freezes-during-back-off.sh`.
fn job_backoff(objects: &[Rc<Object>]) -> Duration {
    let jobs = objects.iter().filter(|it| it.kind == "Job");
    let failures = jobs.filter_map(|job| job.raw["status"]["failed"].as_u64());
    let seconds = failures.max().map_or(0, |failed| 5 << failed.min(7));
    Duration::from_secs(seconds)
}
