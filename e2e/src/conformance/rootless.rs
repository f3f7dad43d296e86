//! The cluster of `make conformance ROOTLESS=1`: `corten up --rootless`, started by the ordinary user of a [`UserHost`].
//!
//! The suite runs on that host, and reaches the cluster as the user's programs do, through the published port of the
//! API. Unlike a lab, the cluster gets no setting for the suite's sake, except for a mirror of the images' registry.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Target, images};
use crate::cluster::step;
use crate::registry::{self, Registry};
use crate::user_host::UserHost;
use crate::wait::until;

/// How long the cluster may take to become ready. A build that is not optimized is slow on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(180);
/// The script that starts the host's name server, which knows no name. Without a name server, each lookup that leaves
/// the cluster would wait for its time limit.
const NAME_SERVER: &str = "dnsmasq --conf-file=/dev/null --pid-file= --user=root --no-resolv --address=/#/ \
                           --listen-address=127.0.0.53 --bind-interfaces";

/// A running rootless cluster, and the registry of the suite's images. Both end on drop.
pub(super) struct RootlessCluster {
    /// The command `corten up --rootless`, which stays in the foreground.
    up: Child,
    _registry: Registry,
    host: UserHost,
    kubeconfig: PathBuf,
    /// The host's mount table before the cluster started.
    mounts: String,
    /// Whether the cluster's cgroup has the controllers that enforce limits of CPU and memory.
    pub(super) has_limits: bool,
}

impl RootlessCluster {
    /// Starts the cluster on a new host called `name`, with the images that are built from the suite's `programs`. The
    /// cluster's output goes to the file `log`.
    pub(super) fn start(name: &str, programs: &Path, log: &Path) -> Result<Self> {
        let mut host = UserHost::make(name)?;
        host.as_root(NAME_SERVER)?;
        let controllers = host.delegate_cgroup()?;
        let has = |name: &str| controllers.iter().any(|controller| controller == name);
        let has_limits = has("cpu") && has("memory");
        if !has_limits {
            step("this machine's cgroup v2 lacks cpu or memory, so the tests of limits will fail");
        }

        let registry = host.start_registry(registry::PORT)?;
        host.add_mirror(images::UPSTREAM, &registry.url())?;
        images::push(programs, host.dir(), |recipe, tag| {
            registry.push(recipe, tag, host.dir(), |program| host.beside(program))
        })?;

        step(&format!("the cluster logs to {}", log.display()));
        let mounts = host.as_root("cat /proc/mounts")?;
        let mut up = host.start_service("corten up --rootless", File::create(log)?)?;
        let has_ended = until("the cluster is ready", READY_TIMEOUT, || {
            if !matches!(up.try_wait(), Ok(None)) {
                return Ok(true);
            }
            let ready = host.run("corten kubectl wait --for condition=Ready node --all");
            ready.map(|_| false).map_err(|error| format!("{error:#}"))
        })?;
        ensure!(!has_ended, "the cluster has ended; see {}", log.display());
        Ok(Self {
            up,
            _registry: registry,
            kubeconfig: host.run("corten kubeconfig")?.trim().into(),
            host,
            mounts,
            has_limits,
        })
    }

    /// How the suite reaches this cluster.
    pub(super) fn target(&self) -> Target<'_> {
        Target {
            beside: Box::new(|program| self.host.beside(program)),
            kubeconfig: self.kubeconfig.clone(),
            home: self.host.dir(),
            nodes: 1,
        }
    }

    /// Has the user stop and delete the cluster, and fails if a process, a mount, a cgroup or a file of it is left.
    pub(super) fn stop(mut self) -> Result<()> {
        self.host.run("corten down --delete")?;
        let status = self.up.wait()?;
        ensure!(status.success(), "corten up has ended with {status}");
        self.host.ensure_no_process_or_cgroup()?;
        self.host.ensure_no_new_mount(&self.mounts)?;
        let files = self
            .host
            .run("find .local .config ! -type d ! -name hosts.toml")?;
        ensure!(files.is_empty(), "files are left: {files}");
        step("corten down --delete has left no process, mount, cgroup or file");
        Ok(())
    }
}
