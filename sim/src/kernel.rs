//! What a node's kernel and runtime hold: containers, sandboxes and addresses. It outlives the agent.
//!
//! A container whose arguments are `sleep N` exits with 0 after N seconds; any other runs until it is signalled or crashed.
//! Invariant: every operation is idempotent, as the agent's traits require.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_node_agent::cgroup::ContainerStats;
use corten_node_agent::runtime::{
    Container, ContainerRuntime, ExecOutput, RuntimeError, StartOutcome, StartRequest,
};
use corten_node_agent::sandbox::Sandbox;
use corten_node_agent::sandbox::owned::Owner;
use corten_node_agent::spec::sysctls::Setting;
use corten_node_agent::supervisor::record::{ContainerDir, ExitRecord, StartedRecord};
use corten_node_agent::traits::{
    NetworkError, NetworkRequest, PodIps, PodNetwork, StreamRequest, StreamSession,
};
use ipnet::IpNet;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::history::text;
use crate::log;

/// How long a container takes to exit after SIGTERM.
const TERMINATION: Duration = Duration::from_secs(1);

/// One node's; clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Kernel(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    /// By container ID.
    pub(crate) runs: BTreeMap<String, Run>,
    pub(crate) sandboxes: BTreeSet<PathBuf>,
    /// By pod UID.
    pub(crate) addresses: BTreeMap<String, IpAddr>,
    cidr: Option<IpNet>,
    allocated: usize,
}

/// One run of a container.
pub(crate) struct Run {
    /// The pod's key in the store.
    pub(crate) pod: String,
    pub(crate) uid: String,
    dir: ContainerDir,
    started: StartedRecord,
    /// When it exits, and with which code.
    due: Option<(Duration, i32)>,
    exit: watch::Sender<Option<ExitRecord>>,
}

impl Run {
    pub(crate) fn is_running(&self) -> bool {
        self.exit.borrow().is_none()
    }

    /// Whether it runs and will not exit by itself.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_running() && self.due.is_none()
    }

    /// Makes it exit after `delay`, unless it exits sooner.
    pub(crate) fn exit_in(&mut self, delay: Duration, code: i32) {
        let due = (log::now() + delay, code);
        self.due = Some(self.due.map_or(due, |before| before.min(due)));
    }
}

impl Kernel {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Ends the containers that are due.
    pub(crate) fn step(&self) {
        for run in self.lock().runs.values_mut() {
            let Some((_, exit_code)) = run.due.take_if(|(at, _)| *at <= log::now()) else {
                continue;
            };
            let record = ExitRecord {
                exit_code,
                signal: None,
                oom_killed: false,
                started_at: Some(run.started.started_at),
                finished_at: Timestamp::now(),
                start_error: None,
                lost: false,
            };
            log::note("kernel", format_args!("{} exits with {exit_code}", run.pod));
            run.dir.write_exit(&record).expect("its directory exists");
            run.exit.send_replace(Some(record));
        }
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
            boot_id: String::new(),
            started_at: Timestamp::now(),
        };
        let seconds = text(&request.config["process"]["args"][1]).parse().ok();
        let run = Run {
            pod: format!("pods/{}", name.replace('_', "/")),
            uid: uid.to_owned(),
            dir: request.container.dir,
            started: started.clone(),
            due: seconds.map(|seconds| (log::now() + Duration::from_secs(seconds), 0)),
            exit: watch::Sender::default(),
        };
        log::note("kernel", format_args!("{} starts", run.pod));
        let before = self.lock().runs.insert(request.container.id, run);
        assert!(before.is_none(), "a container is started twice");
        Ok(StartOutcome::Running(started))
    }

    async fn recover(&self, container: &Container) -> Result<Option<StartOutcome>, RuntimeError> {
        Ok(self.lock().runs.get(&container.id).map(|run| {
            let running = StartOutcome::Running(run.started.clone());
            run.exit
                .borrow()
                .clone()
                .map_or(running, StartOutcome::Ended)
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
        // It is absent if nothing was ever started.
        let _ = std::fs::remove_dir_all(&container.dir.0);
        Ok(())
    }

    fn stats(&self, _: &Container) -> ContainerStats {
        ContainerStats::default()
    }
}

fn no_network(cause: &str) -> NetworkError {
    let cause = cause.to_owned();
    NetworkError { cause }
}

#[async_trait]
impl PodNetwork for Kernel {
    async fn configure(&self, pod_cidrs: &[IpNet]) -> Result<(), NetworkError> {
        self.lock().cidr = pod_cidrs.first().copied();
        Ok(())
    }

    fn ready(&self) -> Result<(), String> {
        self.lock().cidr.map(drop).ok_or("no pod CIDR".to_owned())
    }

    async fn setup(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError> {
        let mut state = self.lock();
        state.allocated += 1;
        let next = state
            .cidr
            .and_then(|cidr| cidr.hosts().nth(state.allocated));
        let next = next.ok_or_else(|| no_network("no free address"))?;
        Ok(vec![
            *state
                .addresses
                .entry(request.sandbox_id.clone())
                .or_insert(next),
        ])
    }

    async fn check(&self, request: &NetworkRequest) -> Result<PodIps, NetworkError> {
        let address = self.lock().addresses.get(&request.sandbox_id).copied();
        Ok(vec![address.ok_or_else(|| no_network("no address"))?])
    }

    async fn has_policies(&self, _: &str, _: &[IpAddr]) -> bool {
        // No proxy writes rules here, and no run has policies.
        false
    }

    async fn teardown(&self, sandbox_id: &str, _: Option<&Path>) -> Result<(), NetworkError> {
        self.lock().addresses.remove(sandbox_id);
        Ok(())
    }
}
