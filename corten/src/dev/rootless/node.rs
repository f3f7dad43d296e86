//! The process of a rootless node: the roles of `corten up`, with the settings that differ in a user namespace.

use std::sync::Arc;

use anyhow::Result;
use corten_api::rules::ip::PerFamily;
use corten_base::shutdown::Shutdown;
use corten_base::telemetry::TelemetryConfig;
use corten_client::Client;

use super::ports::{self, sockets};
use super::{Plan, mounts, pasta};
use crate::cluster::{HostSettings, NetworkFlags};
use crate::dev::up::{self, Configs};

/// Runs the cluster until SIGTERM, or until the connection to the launcher ends.
pub(super) fn run(plan: &Plan, telemetry: &TelemetryConfig) -> Result<()> {
    let launcher = Arc::new(sockets::Launcher::from_stdin()?);
    let runtime = corten_apiserver::runtime()?;
    let result = runtime.block_on(Box::pin(serve(plan, launcher, telemetry)));
    // The kernel is about to kill all processes of the node, so no blocking work is worth waiting for.
    runtime.shutdown_background();
    result
}

async fn serve(
    plan: &Plan,
    launcher: Arc<sockets::Launcher>,
    telemetry: &TelemetryConfig,
) -> Result<()> {
    let _guard = corten_base::process::init(telemetry, "corten")?;
    let shutdown = Shutdown::new();
    shutdown.on_signals()?;
    launcher.trigger_at_disconnect(shutdown.clone());
    let node_ip = Some(PerFamily::single(pasta::NODE_IP));
    let settings = HostSettings {
        run_dir: mounts::RUN_DIR.into(),
        cgroup_prefix: corten_node_agent::paths::CGROUP_PREFIX.to_owned(),
        ..crate::host::settings(&plan.paths, node_ip, &NetworkFlags::default())?
    };
    let mut configs = Configs::of(&settings);
    configs.api_url = plan.api_url();
    configs.controllers.local_class_of_directories = Some(true);
    configs.node_agent.kubelet_dir = Some("/var/lib/kubelet".into());
    configs.node_agent.runtime.clone_from(&plan.runtime);
    configs.node_agent.resolv_conf = mounts::RESOLV_CONF.into();
    configs.proxy.resolv_conf = Some(mounts::RESOLV_CONF.into());
    ports::publish_api(&launcher, plan, &shutdown)?;
    ports::open_loopback(&launcher, plan, &shutdown)?;
    let publish = |admin: &Client| ports::publish(admin, &settings.name, launcher, plan, &shutdown);
    let cluster = up::serve(&settings, configs, &plan.paths, &shutdown, publish);
    Box::pin(cluster).await
}
