//! Opens a member's data and starts Raft.
//!
//! The order matters: peer port, identity, log, state, Raft, bootstrap. Invariant: until the vote and the log are
//! loaded, peers learn only that this member is starting.

mod memory;
mod open;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::ticks;
use corten_base::tls::{self, ClientAuth};
use corten_store_core::backend::Backend;
use corten_store_core::{Store as CoreStore, StoreOptions};
use openraft::SnapshotPolicy;
use openraft::errors::{InitializeError, RaftError};
use tonic::service::Routes;

use super::listen::{self, BoundSocket, Protocol};
use super::{Serving, StoreError};
use crate::config::{ClusterState, Settings};
use crate::metrics::Metrics;
use crate::raft::acks::Acks;
use crate::raft::applied::AppliedIndex;
use crate::raft::heartbeat;
use crate::raft::identity::{self, Identity};
use crate::raft::log_store::LogStore;
use crate::raft::machine::Machine;
use crate::raft::member::{self, Member, Parts, Raft};
use crate::raft::network::NetworkFactory;
use crate::raft::quorum_pause::{self, QuorumPause};
use crate::raft::snapshot;
use crate::raft::state_machine::{Applier, ApplyThread, Jobs, StateMachine};
use crate::raft::tables::Tables;
use crate::raft::transport::connect::Peers;
use crate::raft::transport::dial::{Dial, HostNetwork};
use crate::raft::wal::Wal;
use crate::recovery::corruption::run_comparisons;
use crate::recovery::repair::online::{Repairer, run_repairs};
use crate::recovery::repair::peers::persist_peers;
use crate::server::peers::{Opened, PeerService};
use corten_store_services::replica::Engine;

/// How often the size of the write-ahead log is checked, to decide whether a snapshot is due.
const LOG_CHECK: Duration = Duration::from_secs(1);

/// The running parts of a member.
pub(super) struct Started {
    pub(super) member: Arc<Member>,
    pub(super) apply: ApplyThread,
    pub(super) peers: Serving,
    pub(super) wal: Arc<Wal>,
}

/// Starts the member. All its tasks are spawned on the caller's runtime.
pub(super) async fn start(
    settings: Settings,
    peer_sockets: Vec<BoundSocket>,
    metrics: Metrics,
    background: Shutdown,
) -> Result<Started, StoreError> {
    let settings = &settings;
    let metrics = &metrics;
    let background = &background;
    let peer_tls = match &settings.peer_tls {
        Some(files) => {
            let admitted = settings.config.admitted_peers();
            let config = tls::server_config_for(files, ClientAuth::Required, admitted)?;
            Some(config)
        }
        None => None,
    };
    let opened = Opened::default();
    let wire = Protocol::Members(Routes::new(PeerService::server(Arc::clone(&opened))));
    let mut peers = Serving(Vec::new());
    for bound in peer_sockets {
        listen::serve_bound(&mut peers, bound, peer_tls.clone(), &wire, background)?;
    }
    let (member, wal, apply) = match Box::pin(begin(settings, metrics, &opened)).await {
        Ok(begun) => begun,
        Err(error) => {
            // Stop the peer listeners, so that their addresses are free again when the error is returned.
            background.trigger();
            peers.join(super::DRAIN).await;
            return Err(error);
        }
    };
    spawn_background(settings, &member, Arc::clone(&wal), metrics, background);
    let dir = settings.config.data_dir.clone();
    let peers_noted = persist_peers(Arc::clone(&member), dir, background.clone());
    spawn("note-peers", TaskKind::Background, peers_noted);
    let space = member::watch_space(Arc::clone(&member), background.clone());
    spawn("watch-space", TaskKind::Critical, space);
    let memory = memory::tend(
        settings,
        Arc::clone(&member),
        Arc::clone(&wal),
        background.clone(),
    );
    spawn("tend-memory", TaskKind::Critical, memory);
    Ok(Started {
        member,
        apply,
        peers,
        wal,
    })
}

type Begun = (Arc<Member>, Arc<Wal>, ApplyThread);

/// Opens the member's identity, log and tables, starts Raft, and bootstraps the cluster if this member is an initial
/// member.
async fn begin(
    settings: &Settings,
    metrics: &Metrics,
    opened: &Opened,
) -> Result<Begun, StoreError> {
    let known = identity::load(&settings.config.data_dir)?.is_some();
    let identity = Box::pin(identity::establish(settings)).await?;
    let (identity, wal) = Box::pin(open::log(settings, identity, known, metrics)).await?;
    let begun = Box::pin(open(settings, identity, wal, metrics)).await?;
    // Setting the cell cannot fail, because nothing else sets it.
    let _ = opened.set(Arc::clone(&begun.0));
    // A member that was added later, or rejoined under a new id, does not bootstrap.
    let founds = identity == identity::founding(settings);
    if settings.config.initial_cluster_state == ClusterState::New && founds {
        bootstrap(settings, &begun.0).await?;
    }
    Ok(begun)
}

async fn open(
    settings: &Settings,
    identity: Identity,
    wal: Arc<Wal>,
    metrics: &Metrics,
) -> Result<Begun, StoreError> {
    let state = open::state(settings, identity, &wal, metrics);
    let state = Box::pin(state).await?;
    let (handles, applier) = state.split();
    let apply = applier.start()?;
    let client_tls = match &settings.peer_tls {
        Some(files) => Some(tls::client_config(files)?),
        None => None,
    };
    let dialer = Arc::new(HostNetwork::new(client_tls));
    let log = LogStore::new(Arc::clone(&wal));
    let member = Box::pin(agree(settings, identity, metrics, dialer, log, handles)).await?;
    Ok((member, wal, apply))
}

/// A member's opened state machine: the handles on it, and the applier that has not been started yet.
pub(crate) struct State {
    handles: Handles,
    applier: Applier,
}

/// The handles through which a member uses its state machine: for openraft, for reads, and for jobs on the apply
/// thread.
pub(crate) struct Handles {
    engine: Engine,
    applied: AppliedIndex,
    jobs: Jobs,
    incoming: PathBuf,
}

impl State {
    /// Opens the state machine on `tables`. No entry is applied until the applier runs.
    pub(crate) fn open(
        settings: &Settings,
        tables: Arc<dyn Tables>,
        metrics: &Metrics,
    ) -> Result<Self, StoreError> {
        let dir = &settings.config.data_dir;
        let incoming = dir.join("incoming");
        let outgoing = dir.join("outgoing");
        snapshot::clear(&incoming)?;
        snapshot::clear(&outgoing)?;
        let backend: Arc<dyn Backend> = Arc::clone(&tables) as _;
        let options = StoreOptions {
            head_cache_bytes: settings.config.head_cache_bytes,
        };
        let (store, mut writer) = CoreStore::open_with(backend, options)?;
        writer.limit_level(settings.config.max_level)?;
        let engine = Engine::new(store, settings.lease_checkpoint)?;
        engine.count_prefixes(settings.prefix_quotas.clone())?;
        let applied = AppliedIndex::default();
        let machine = Machine::new(
            Arc::clone(&tables),
            writer,
            engine.clone(),
            applied.clone(),
            outgoing,
            metrics.clone(),
        )?;
        let (jobs, applier) = Applier::new(machine, tables);
        let handles = Handles {
            jobs,
            engine,
            applied,
            incoming,
        };
        Ok(Self { handles, applier })
    }

    /// The last applied index.
    fn applied(&self) -> Option<u64> {
        self.handles.applied.get()
    }

    /// Splits into the handles and the applier, which the caller must run.
    pub(crate) fn split(self) -> (Handles, Applier) {
        (self.handles, self.applier)
    }
}

/// Starts Raft on the opened log and state machine, and returns the running member. The apply thread must already be
/// running.
pub(crate) async fn agree(
    settings: &Settings,
    identity: Identity,
    metrics: &Metrics,
    dialer: Arc<dyn Dial>,
    log: LogStore,
    handles: Handles,
) -> Result<Arc<Member>, StoreError> {
    let peers = Arc::new(Peers::new(
        identity,
        dialer,
        settings.election,
        metrics.clone(),
    ));
    let config = Arc::new(
        raft_config(settings)
            .validate()
            .map_err(|error| StoreError::Consensus(error.to_string()))?,
    );
    let quorum_pause = QuorumPause::default();
    let acks = Acks::default();
    let network = NetworkFactory::new(
        Arc::clone(&peers),
        metrics.clone(),
        quorum_pause.clone(),
        acks.clone(),
        log.clone(),
    );
    let wal = Arc::clone(log.wal());
    let machine = StateMachine::new(handles.jobs.clone(), log.clone());
    let raft = Raft::new(identity.member, config, network, log, machine)
        .await
        .map_err(|error| StoreError::Consensus(error.to_string()))?;
    peers.follow(raft.server_metrics());
    Ok(Member::new(Parts {
        identity,
        raft,
        peers,
        applied: handles.applied,
        engine: handles.engine,
        jobs: handles.jobs,
        wal,
        data_dir: settings.config.data_dir.clone(),
        incoming: handles.incoming,
        quota_bytes: settings.config.quota_backend_bytes,
        disk_reserve: settings.config.disk_reserve_bytes,
        // The timeout is twice the time that the followers need to detect a lost leader and elect another.
        quorum_timeout: 4 * settings.election,
        quorum_pause,
        acks,
        metrics: metrics.clone(),
    }))
}

fn raft_config(settings: &Settings) -> openraft::Config {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let election = millis(settings.election);
    openraft::Config {
        cluster_name: settings.config.initial_cluster_token.clone(),
        // `heartbeat::run` sends the heartbeats, so this setting is only the deadline for their responses. It is the
        // largest value that openraft accepts.
        heartbeat_interval: election / 2 - 1,
        enable_heartbeat: false,
        // A follower stands for election once the leader's lease (`election_timeout_max`) and a further random time in
        // this range have passed.
        election_timeout_min: election / 2,
        election_timeout_max: election,
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(millis(quorum_pause::phase(settings.election))),
        // A restarted leader does not resume leading, but must be elected again. The commit position on disk lags,
        // because writing it never causes a sync. A leader that resumed would therefore serve reads that miss writes
        // which it had acknowledged.
        enable_leader_restore: Some(false),
        // openraft refuses a count of zero.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(settings.config.snapshot_count.max(1)),
        max_in_snapshot_log_to_keep: settings.config.snapshot_catchup_entries,
        purge_batch_size: 512,
        replication_lag_threshold: settings.config.snapshot_catchup_entries,
        // This limits only the number of entries in a replication message. The store's log reader additionally limits
        // each message in bytes.
        max_payload_entries: 1024,
        install_snapshot_timeout: 60_000,
        backoff: Some("50ms 100ms ...1s".to_owned()),
        // A follower that lost its log despite the identity check must not crash the leader. The other members hold the
        // committed entries, which are replicated to the follower again.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    }
}

/// Initializes Raft with the initial cluster's membership, unless that was done before. Every initial member does so,
/// with the same membership.
pub(crate) async fn bootstrap(settings: &Settings, member: &Arc<Member>) -> Result<(), StoreError> {
    match member
        .raft()
        .initialize(identity::founding_members(settings))
        .await
    {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(StoreError::Consensus(error.to_string())),
    }
}

/// Starts the background tasks of a member.
pub(crate) fn spawn_background(
    settings: &Settings,
    member: &Arc<Member>,
    wal: Arc<Wal>,
    metrics: &Metrics,
    stop: &Shutdown,
) {
    spawn(
        "engine",
        TaskKind::Critical,
        member.engine().clone().maintain(stop.clone()),
    );
    let lessor = member::run_lessor(Arc::clone(member), settings.election, stop.clone());
    spawn("lessor", TaskKind::Critical, lessor);
    spawn(
        "promote-learners",
        TaskKind::Critical,
        member::promote_learners(Arc::clone(member), stop.clone()),
    );
    spawn_raft_timers(settings, member, stop);
    let every = settings.corruption_check;
    spawn(
        "compare-members",
        TaskKind::Background,
        run_comparisons(Arc::clone(member), every, stop.clone()),
    );
    let compactor = member::run_compactor(Arc::clone(member), settings.retention, stop.clone());
    spawn("compactor", TaskKind::Background, compactor);
    spawn(
        "leaders",
        TaskKind::Background,
        member::watch_leader(Arc::clone(member), stop.clone()),
    );
    let leaderless = member::report_leaderless(Arc::clone(member), stop.clone());
    spawn("leaderless", TaskKind::Background, leaderless);
    spawn(
        "quota",
        TaskKind::Critical,
        member::run_quota(Arc::clone(member), stop.clone()),
    );
    let name = settings.config.name.clone();
    let urls = settings.advertise_client.clone();
    spawn(
        "publish",
        TaskKind::Background,
        member::publish_self(
            Arc::clone(member),
            name,
            urls,
            settings.config.max_level,
            stop.clone(),
        ),
    );
    let disk = member::watch_disk(Arc::clone(member), settings.election, stop.clone());
    spawn("watch-disk", TaskKind::Critical, disk);
    let policy = settings.config.raise_level;
    let raising = member::raise_level(Arc::clone(member), policy, stop.clone());
    spawn("raise-level", TaskKind::Critical, raising);
    let repairer = Repairer::new(settings.clone(), Arc::clone(&wal), metrics.clone());
    spawn(
        "repair",
        TaskKind::Background,
        run_repairs(Arc::clone(member), repairer, stop.clone()),
    );
    let limit = settings.config.snapshot_log_bytes;
    spawn(
        "log-size",
        TaskKind::Background,
        watch_log_size(Arc::clone(member), wal, limit, stop.clone()),
    );
}

/// Starts the tasks that send the leader's heartbeats and that pause replication when the leader has lost its quorum.
fn spawn_raft_timers(settings: &Settings, member: &Arc<Member>, stop: &Shutdown) {
    let heartbeats = heartbeat::run(member.raft().clone(), settings.heartbeat, stop.clone());
    spawn("heartbeat", TaskKind::Critical, heartbeats);
    let quorum_pause = quorum_pause::run(
        Arc::clone(member),
        member.quorum_pause().clone(),
        settings.election,
        stop.clone(),
    );
    spawn("quorum-pause", TaskKind::Critical, quorum_pause);
}

/// Triggers a Raft snapshot whenever the log has grown by `limit` bytes, so that entries with large values do not fill
/// the disk.
async fn watch_log_size(member: Arc<Member>, wal: Arc<Wal>, limit: u64, stop: Shutdown) {
    let mut tick = ticks::every(LOG_CHECK);
    let mut asked_at = 0;
    loop {
        tokio::select! {
            biased;
            () = stop.wait() => return,
            _ = tick.tick() => {}
        }
        let size = wal.disk_bytes();
        // Growth is measured from the smallest size since the last snapshot, because a purge shrinks the log. Entries
        // that are kept for followers then do not trigger a snapshot each second.
        asked_at = asked_at.min(size);
        if size < asked_at + limit {
            continue;
        }
        asked_at = size;
        if member.raft().trigger().snapshot().await.is_err() {
            return;
        }
    }
}
