//! The simulation's model of a node's kernel and container runtime: containers, sandboxes, mounts and addresses. This
//! state survives a restart of the node agent.
//!
//! A container whose arguments are `sleep N` exits with 0 after N seconds. Any other container runs until it is
//! signalled, crashed or fenced. Invariant: every operation is idempotent, as the node agent's traits require.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use corten_api::rules::sysctls::Setting;
use corten_node_agent::container::runtime::{
    Container, ContainerRuntime, ExecOutput, RuntimeError, StartOutcome, StartRequest,
};
use corten_node_agent::container::sandbox::Sandbox;
use corten_node_agent::container::sandbox::owned::Owner;
use corten_node_agent::supervisor::fence;
use corten_node_agent::supervisor::record::{ContainerDir, ExitRecord, StartedRecord, boot_id};
use corten_node_agent::traits::{
    NetworkError, NetworkRequest, PodIps, PodNetwork, StreamRequest, StreamSession,
};
use corten_proxy::announce::{Addresses, EXPIRY_DELAY_MAX, lifetime_seconds};
use ipnet::IpNet;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::history::text;
use crate::log;

/// How long a container takes to exit after SIGTERM.
const TERMINATION: Duration = Duration::from_secs(1);

/// The simulated kernel and container runtime of one node. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Kernel(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    /// The runs of containers on the node, by container ID.
    pub(crate) runs: BTreeMap<String, Run>,
    pub(crate) sandboxes: BTreeSet<PathBuf>,
    /// The IP address of each pod, by pod UID.
    pub(crate) addresses: BTreeMap<String, IpAddr>,
    /// The handle of the volume at each path that the CSI driver has mounted.
    pub(crate) mounts: BTreeMap<String, String>,
    /// The load balancer addresses that the node holds, each with the simulated time at which it expires.
    pub(crate) announced: BTreeMap<IpAddr, Duration>,
    /// How many times the node has lost power.
    pub(crate) boots: u32,
    cidr: Option<IpNet>,
    allocated: usize,
}

/// One run of a container.
pub(crate) struct Run {
    /// The store key of the container's pod.
    pub(crate) pod: String,
    pub(crate) uid: String,
    /// The handles of the CSI volumes that the container has mounted.
    pub(crate) volumes: Vec<String>,
    /// The file with the container's fencing deadline, after which it is killed. `None` unless the pod is fenced.
    pub(crate) fence: Option<PathBuf>,
    /// How many runs of the same container came before this run.
    pub(crate) attempt: u32,
    dir: ContainerDir,
    started: StartedRecord,
    /// The simulated time at which the container will exit, and its exit code. `None` if no exit is planned.
    due: Option<(Duration, i32)>,
    exit: watch::Sender<Option<ExitRecord>>,
}

impl Run {
    pub(crate) fn is_running(&self) -> bool {
        self.exit.borrow().is_none()
    }

    /// Whether the container is running and has no planned exit.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_running() && self.due.is_none()
    }

    /// Makes the container exit with `code` after `delay`, unless an earlier exit is planned.
    pub(crate) fn exit_in(&mut self, delay: Duration, code: i32) {
        let due = (log::now() + delay, code);
        self.due = Some(self.due.map_or(due, |before| before.min(due)));
    }
}

impl Kernel {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Simulates a power loss, which clears all state in the node's memory. The count of allocated pod addresses stays,
    /// because a real node keeps those allocations in files.
    pub(crate) fn lose_power(&self) {
        let mut state = self.lock();
        *state = State {
            boots: state.boots + 1,
            allocated: state.allocated,
            ..State::default()
        };
    }

    /// Lets the containers exit whose time has come or whose fencing deadline has passed, and drops expired load
    /// balancer addresses.
    pub(crate) fn step(&self) {
        let mut state = self.lock();
        state.announced.retain(|_, until| *until > log::now());
        for run in state.runs.values_mut().filter(|run| run.is_running()) {
            if run.fence.as_deref().is_some_and(has_expired) {
                log::note("kernel", format_args!("{} is fenced", run.pod));
                run.exit_in(Duration::ZERO, 137);
            }
            let Some((_, exit_code)) = run.due.take_if(|(at, _)| *at <= log::now()) else {
                continue;
            };
            let record = exit_record(&run.started, exit_code);
            log::note("kernel", format_args!("{} exits with {exit_code}", run.pod));
            run.dir.write_exit(&record).expect("its directory exists");
            run.exit.send_replace(Some(record));
        }
    }
}

fn has_expired(deadline: &Path) -> bool {
    fence::read(deadline) <= fence::now()
}

fn exit_record(started: &StartedRecord, exit_code: i32) -> ExitRecord {
    ExitRecord {
        exit_code,
        signal: None,
        oom_killed: false,
        memory_peak: None,
        started_at: Some(started.started_at),
        finished_at: Timestamp::now(),
        start_error: None,
        lost: false,
    }
}

fn not_modelled<T>() -> Result<T, RuntimeError> {
    Err(RuntimeError::Failed("streams are not simulated".to_owned()))
}

#[async_trait]
impl ContainerRuntime for Kernel {
    async fn create_sandbox(
        &self,
        sandbox: Sandbox,
        _: String,
        _: Vec<Setting>,
        _: Option<Owner>,
    ) -> io::Result<()> {
        self.lock().sandboxes.insert(sandbox.run);
        Ok(())
    }

    fn has_sandbox(&self, sandbox: &Sandbox) -> bool {
        self.lock().sandboxes.contains(&sandbox.run)
    }

    async fn remove_sandbox(&self, sandbox: Sandbox) -> io::Result<()> {
        self.lock().sandboxes.remove(&sandbox.run);
        Ok(())
    }

    async fn start(&self, request: StartRequest) -> Result<StartOutcome, RuntimeError> {
        let logs = request
            .log_path
            .ancestors()
            .nth(2)
            .and_then(Path::file_name);
        let logs = logs.expect("a pod's log directory").to_string_lossy();
        let (name, uid) = logs.rsplit_once('_').expect("namespace_name_uid");
        let started = StartedRecord {
            pid: 0,
            pid_start_ticks: 0,
            supervisor_pid: 0,
            boot_id: boot_id(),
            started_at: Timestamp::now(),
        };
        let config = serde_json::json!(request.config);
        let seconds = text(&config["process"]["args"][1]).parse().ok();
        let mut env = config["process"]["env"].as_array().into_iter().flatten();
        let has_address = env.any(|it| text(it).starts_with("KUBERNETES_SERVICE_HOST="));
        assert!(has_address, "{name} starts without the API's address");
        let mut state = self.lock();
        let mounts = config["mounts"].as_array().into_iter().flatten();
        let sources = mounts.map(|mount| text(&mount["source"]));
        let volumes = sources
            .filter(|source| source.contains("~csi"))
            .map(|source| {
                let handle = state.mounts.get(source);
                handle.expect("a container's volume is mounted").clone()
            });
        let dir = request.container.dir;
        let attempt = dir.0.file_name().and_then(|it| it.to_str()?.parse().ok());
        dir.write_started(&started).expect("its directory exists");
        let run = Run {
            pod: format!("pods/{}", name.replace('_', "/")),
            uid: uid.to_owned(),
            volumes: volumes.collect(),
            fence: request.deadline_file,
            attempt: attempt.expect("a run's directory is its number"),
            dir,
            started: started.clone(),
            due: seconds.map(|seconds| (log::now() + Duration::from_secs(seconds), 0)),
            exit: watch::Sender::default(),
        };
        log::note("kernel", format_args!("{} starts", run.pod));
        let before = state.runs.insert(request.container.id, run);
        assert!(before.is_none(), "a container is started twice");
        Ok(StartOutcome::Running(started))
    }

    async fn recover(&self, container: &Container) -> Result<Option<StartOutcome>, RuntimeError> {
        if let Some(exit) = container.dir.exit() {
            return Ok(Some(StartOutcome::Ended(exit)));
        }
        if let Some(run) = self.lock().runs.get(&container.id) {
            return Ok(Some(StartOutcome::Running(run.started.clone())));
        }
        Ok(container.dir.started().map(|started| {
            let lost = ExitRecord {
                lost: true,
                ..exit_record(&started, corten_node_agent::container::UNKNOWN_EXIT_CODE)
            };
            container
                .dir
                .write_exit(&lost)
                .expect("its directory exists");
            StartOutcome::Ended(lost)
        }))
    }

    async fn wait(&self, container: &Container) -> Result<ExitRecord, RuntimeError> {
        let gone = || RuntimeError::NotRunning(container.id.clone());
        let exit = self
            .lock()
            .runs
            .get(&container.id)
            .map(|run| run.exit.subscribe());
        let mut exit = exit.ok_or_else(gone)?;
        let record = exit.wait_for(Option::is_some).await;
        record
            .ok()
            .and_then(|record| record.clone())
            .ok_or_else(gone)
    }

    async fn signal(&self, container: &Container, signal: i32) -> Result<(), RuntimeError> {
        if let Some(run) = self
            .lock()
            .runs
            .get_mut(&container.id)
            .filter(|run| run.is_running())
        {
            let delay = if signal == 9 {
                Duration::ZERO
            } else {
                TERMINATION
            };
            run.exit_in(delay, 128 + signal);
        }
        Ok(())
    }

    async fn exec_sync(
        &self,
        _: &Container,
        _: &[String],
        _: Option<Duration>,
    ) -> Result<Option<ExecOutput>, RuntimeError> {
        not_modelled()
    }

    async fn exec_stream(
        &self,
        _: &Container,
        _: &[String],
        _: &StreamRequest,
    ) -> Result<StreamSession, RuntimeError> {
        not_modelled()
    }

    async fn attach(
        &self,
        _: &Container,
        _: &StreamRequest,
    ) -> Result<StreamSession, RuntimeError> {
        not_modelled()
    }

    async fn remove(&self, container: &Container) -> Result<(), RuntimeError> {
        self.lock().runs.remove(&container.id);
        // The error is ignored, because the directory is absent if the container was never started.
        let _ = std::fs::remove_dir_all(&container.dir.0);
        Ok(())
    }

    fn is_gvisor(&self, _: &str) -> bool {
        false
    }
}

#[async_trait]
impl Addresses for Kernel {
    fn is_on_link(&self, _: IpAddr) -> bool {
        true
    }

    async fn add(&self, ip: IpAddr, sent: Instant) -> io::Result<bool> {
        let Some(seconds) = lifetime_seconds(sent.elapsed()) else {
            return Addresses::remove(self, ip).await.map(|()| false);
        };
        let until = log::now() + Duration::from_secs(seconds.into()) + EXPIRY_DELAY_MAX;
        if self.lock().announced.insert(ip, until).is_none() {
            log::note("kernel", format_args!("{ip} is announced"));
        }
        Ok(true)
    }

    async fn remove(&self, ip: IpAddr) -> io::Result<()> {
        self.lock().announced.remove(&ip);
        Ok(())
    }
}

#[async_trait]
impl PodNetwork for Kernel {
    async fn configure(&self, pod_cidrs: &[IpNet]) -> Result<(), NetworkError> {
        self.lock().cidr = pod_cidrs.first().copied();
        Ok(())
    }

    fn ready(&self) -> Result<(), NetworkError> {
        self.lock().cidr.map(drop).ok_or(NetworkError::NoPodCidr)
    }

    async fn setup(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError> {
        let mut state = self.lock();
        if let Some(address) = state.addresses.get(&request.sandbox_id) {
            return Ok(vec![*address]);
        }
        let cidr = state.cidr.ok_or(NetworkError::NoPodCidr)?;
        state.allocated += 1;
        let next = cidr.hosts().nth(state.allocated);
        let next = next.ok_or_else(|| NetworkError::Addresses("none is free".into()))?;
        state.addresses.insert(request.sandbox_id.clone(), next);
        Ok(vec![next])
    }

    async fn check(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError> {
        let address = self.lock().addresses.get(&request.sandbox_id).copied();
        Ok(vec![address.ok_or(NetworkError::NoAddress)?])
    }

    async fn has_policies(&self, _: &str, _: &[IpAddr]) -> bool {
        // The simulated proxies write no rules, and no simulation run has NetworkPolicies.
        false
    }

    async fn teardown(&self, sandbox_id: &str) -> Result<(), NetworkError> {
        self.lock().addresses.remove(sandbox_id);
        Ok(())
    }
}
