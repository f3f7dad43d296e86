//! A running copy of a cluster: Corten's API server, controllers and scheduler on a store in memory.
//!
//! A copy needs a thread of its own, whose runtime has a paused clock. Time then jumps to the next timer whenever no task
//! can run.
//!
//! Invariant: that thread cannot open a network connection. The copy's only way out is the channel for dry runs.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! roles      the settings of the API server, the controllers and the scheduler
//! next_pods  whether the next pod of each workload would be admitted
//! stand_ins  the work of cloud controllers, provisioners and operators that a change waits for
//! model      how simulated nodes treat the pods of a real cluster
//! webhooks   has admission webhooks answered by dry runs in the live cluster
//! front      the copy's API, as the change and `corten why` see it
//! recorder   every change of an object, with its time
//! redact     keeps the values of Secrets out of refusals
//! files      the keys and the kubeconfig
//! time       holds the clock, or lets it run at the host's pace
//! ```

mod files;
mod front;
mod model;
mod next_pods;
mod recorder;
mod redact;
mod roles;
mod stand_ins;
mod time;
mod webhooks;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_api::json::{Get, Value};
use corten_api::rules::{TaintEffect, pod};
use corten_apiserver::storage::{Endpoints, Store};
use corten_apiserver::{Server, User};
use corten_base::net::{self, Incoming, Network, Stream};
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::tasks::{TaskKind, spawn};
use corten_client::Client;
use corten_controllers::SilentNodes;
use corten_store_services::memory::Memory;
use corten_why::{Question, STARTING_SECONDS};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use tokio::sync::mpsc;

pub(crate) use self::files::Files;
pub(crate) use self::front::{Caller, Front, Write};
use self::model::RealPods;
pub(crate) use self::next_pods::Refusals;
pub(crate) use self::recorder::{Event, Recorder};
pub(crate) use self::stand_ins::Abandoned;
use self::stand_ins::StandIns;
pub(crate) use self::time::pass_at_host_pace;
pub(crate) use self::webhooks::DryRunCall;
use self::webhooks::Webhooks;
use crate::contents::Contents;
use crate::state::{Object, is_workload};

/// The simulated time for which `corten plan` follows a change, besides ten seconds for each lost node.
///
/// Beyond this limit, the plan ends, and says that the change was still in progress.
const HORIZON: Duration = Duration::from_secs(30 * 60);
/// The time between the evictions of two silent nodes of one zone, at the default `--node-eviction-rate`.
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// How long nothing must have changed for a copy to count as settled, besides the timers of its objects. After that time
/// `corten why` no longer takes a pod for one that is starting. It also outlasts the grace period of a silent node.
const QUIET: Duration = Duration::from_secs(STARTING_SECONDS.unsigned_abs() + 5);
/// How long a controller that has been failing may take to try again.
const RETRY: Duration = Duration::from_secs(5 * 60);
/// The text of the error that a connection from a copy gets.
pub(crate) const NO_CONNECTION: &str = "a copy opens no connection";

/// A copy whose roles are running.
pub(crate) struct ClusterCopy {
    pub(crate) contents: Arc<Contents>,
    pub(crate) files: Arc<Files>,
    pub(crate) front: Arc<Front>,
    pub(crate) recorder: Arc<Recorder>,
    silent_nodes: SilentNodes,
    /// A client for the writes that nodes and other programs would make.
    pub(crate) client: Client,
    model: Arc<RealPods>,
    stand_ins: Arc<StandIns>,
    webhooks: Arc<Webhooks>,
    timers: Mutex<Timers>,
}

/// The longest timer that the changes so far have started.
#[derive(Default)]
struct Timers {
    /// How many of the recorder's events have been looked at.
    seen: usize,
    longest: Duration,
    /// How many nodes the change has silenced.
    lost_nodes: u32,
}

/// What a copy has assumed or could not check since the change began.
pub(crate) struct Remarks {
    /// The shortest and the longest time that a new pod took to get ready. `None` if no pod has started.
    pub(crate) startup: Option<(Duration, Duration)>,
    pub(crate) assumed: Vec<String>,
    pub(crate) not_checked: Vec<String>,
    pub(crate) abandoned: Vec<Abandoned>,
}

/// A network on which every connection fails, and on which nobody calls a listener.
#[derive(Default)]
struct Isolated {
    listeners: Mutex<Vec<mpsc::Sender<(Stream, std::net::SocketAddr)>>>,
}

impl Network for Isolated {
    fn connect(&self, _host: &str, _port: u16) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async { Err(io::Error::other(NO_CONNECTION)) })
    }

    fn listen(&self, _port: u16) -> Incoming {
        let (sender, incoming) = mpsc::channel(1);
        self.listeners.lock().push(sender);
        incoming
    }
}

impl ClusterCopy {
    /// Starts a copy on the calling thread, whose runtime must have a paused clock. It runs until `shutdown`.
    pub(crate) async fn start(
        contents: Arc<Contents>,
        files: Arc<Files>,
        dry_runs: mpsc::Sender<DryRunCall>,
        shutdown: &Shutdown,
    ) -> Result<Self> {
        net::simulate(Arc::new(Isolated::default()));
        corten_base::clock::follow_runtime(contents.now);
        let entries = contents.entries.iter();
        let entries =
            entries.map(|it| (it.key.clone().into(), it.object.json.clone(), it.revision));
        let memory = Memory::with_entries(entries.collect())?;
        let store = Store::new(Endpoints::in_process(memory.channel()), None);
        let recorder = Recorder::start(&contents, &store, shutdown).await?;
        let webhooks = Arc::new(Webhooks::new(&contents, dry_runs));
        let config = roles::api_server_config(&contents, &files);
        let embedding = roles::embedding(&contents, &webhooks)?;
        let server = Server::build_embedded(&config, Some(memory.channel()), embedding).await?;
        let client = |name| {
            Client::from_channel(server.channel(User::authenticated(name, ["system:masters"])))
        };
        let silent_nodes = SilentNodes::default();
        let controllers = roles::controllers(
            &contents,
            &files,
            &silent_nodes,
            client("system:kube-controller-manager"),
        )?;
        let scheduler = roles::scheduler(&contents, &files, client("system:kube-scheduler"))?;
        let client = client("corten:simulated-nodes");
        let front = Front::new(&contents, server.chain(), &recorder);
        let bootstrapped = server.bootstrapped();
        spawn(
            "apiserver",
            TaskKind::Critical,
            server.run(shutdown.clone()),
        );
        let started = tokio::time::timeout(QUIET, bootstrapped).await;
        started.context("the API server of the copy does not get ready")?;
        let model = Arc::new(RealPods::new(&contents, &recorder, &silent_nodes));
        spawn(
            "controllers",
            TaskKind::Critical,
            controllers.run(shutdown.clone()),
        );
        if let Some(scheduler) = scheduler {
            spawn(
                "scheduler",
                TaskKind::Critical,
                scheduler.run(shutdown.clone()),
            );
        }
        corten_testcluster::nodes::start_kubelets(
            client.clone(),
            Arc::clone(&model) as _,
            shutdown,
        );
        let stand_ins = Arc::new(StandIns::new(&contents, &recorder, client.clone()));
        spawn_until("stand-ins", shutdown, Arc::clone(&stand_ins).run());
        Ok(Self {
            contents,
            files,
            front,
            recorder,
            silent_nodes,
            client,
            model,
            stand_ins,
            webhooks,
            timers: Mutex::default(),
        })
    }

    /// Ends the baseline. Times count from now on, and what was recorded or assumed so far is forgotten. Returns the
    /// changes of the baseline. If the baseline `has_failures`, the copy waits for its controllers to try again.
    pub(crate) fn begin_change(&self, has_failures: bool) -> Vec<Event> {
        *self.timers.lock() = Timers {
            longest: if has_failures { RETRY } else { Duration::ZERO },
            ..Timers::default()
        };
        self.take_remarks();
        self.recorder.restart()
    }

    pub(crate) fn take_remarks(&self) -> Remarks {
        Remarks {
            startup: self.model.take_startup(),
            assumed: self.stand_ins.take_assumptions(),
            not_checked: self.webhooks.take_unchecked(),
            abandoned: self.stand_ins.take_abandoned(),
        }
    }

    /// Makes the node `name` stop reporting.
    pub(crate) fn silence(&self, name: &str) {
        self.silent_nodes.add(name);
        self.timers.lock().lost_nodes += 1;
    }

    /// The simulated time after which the copy stops following the change.
    pub(crate) fn horizon(&self) -> Duration {
        HORIZON + EVICTION_INTERVAL * self.timers.lock().lost_nodes
    }

    /// Lets time jump until nothing has changed for longer than every timer in play. Returns `false` if the
    /// horizon came first. Cancel-safe.
    pub(crate) async fn settle(&self) -> bool {
        loop {
            let left = self.time_to_settle();
            let to_horizon = self.horizon().saturating_sub(self.recorder.elapsed());
            if left.is_zero() || to_horizon.is_zero() {
                return left.is_zero();
            }
            tokio::time::sleep(left.min(to_horizon)).await;
        }
    }

    /// Whether [`Self::settle`] would return at once.
    pub(crate) fn is_at_end(&self) -> bool {
        self.time_to_settle().is_zero() || self.recorder.elapsed() >= self.horizon()
    }

    /// For how much longer nothing must change until the copy has settled.
    fn time_to_settle(&self) -> Duration {
        let mut timers = self.timers.lock();
        for event in self.recorder.events_from(timers.seen) {
            timers.seen += 1;
            if let Some(object) = &event.new {
                timers.longest = timers.longest.max(self.timer_of(&object.unparsed()));
            }
        }
        QUIET
            .saturating_add(timers.longest)
            .saturating_sub(self.recorder.quiet_for())
    }

    /// The longest time after which something may still follow from the present state of `object`.
    fn timer_of(&self, object: &Object) -> Duration {
        let seconds =
            |seconds: Option<i64>| Duration::from_secs(seconds.unwrap_or(0).max(0).unsigned_abs());
        if is_workload(&object.id) {
            return seconds(object.value()["spec"].int("minReadySeconds"));
        }
        if object.id.is::<Pod>() && !object.node.is_empty() {
            let typed = object.pod();
            if object.is_deleting {
                return seconds(typed.metadata.deletion_grace_period_seconds);
            }
            let is_starting = pod::is_active(&typed) && !pod::is_ready(&typed);
            return is_starting
                .then(|| self.model.startup_of(&typed))
                .flatten()
                .unwrap_or_default();
        }
        let evicts = |taint: &Value| taint["effect"] == *TaintEffect::NoExecute.to_string();
        if !object.id.is::<Node>() || !object.value()["spec"].list("taints").iter().any(evicts) {
            return Duration::ZERO;
        }
        self.recorder.read(|state| {
            let pods = state
                .all::<Pod>()
                .filter(|it| it.node == object.id.name && !it.is_deleting);
            let tolerations = pods.flat_map(|it| it.value()["spec"].list("tolerations"));
            seconds(
                tolerations
                    .filter_map(|it| it.int("tolerationSeconds"))
                    .max(),
            )
        })
    }

    /// The workloads whose next pod the copy's API server would refuse.
    pub(crate) async fn next_pods(&self) -> Refusals {
        next_pods::refusals(&self.front, &self.recorder).await
    }

    /// What `corten why` finds in the copy.
    pub(crate) async fn diagnose(&self) -> Result<corten_why::Report> {
        let question = Question {
            namespace: self.contents.coverage.namespace.clone().unwrap_or_default(),
            ..Question::default()
        };
        Box::pin(self.front.remote(Caller::Diagnosis).why(question)).await
    }
}
