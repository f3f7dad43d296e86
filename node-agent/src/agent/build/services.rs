//! The services of a real host: images, volumes, devices, the pod network and the OCI runtime.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::ip::Family;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_client::Client;
use corten_client::events::{EventKind, Recorder};

use super::built_in::{self, cluster_cidrs};
use super::{BuildError, Services, addresses, setting};
use crate::api::ClusterApi;
use crate::cgroup::Cgroups;
use crate::config::{Config, PACKAGED_RUNTIME};
use crate::container::runtime::{OciRuntime, OciSettings, binary};
use crate::container::sandbox::share_mounts_of;
use crate::devices::Devices;
use crate::images::{
    Collector, CredentialProviders, Images, ImagesConfig, Thresholds, Verification,
};
use crate::network::cni::{self, CniConfig, CniNetwork};
use crate::traits::{ObjectSource, PodNetwork};
use crate::volumes::Volumes;
use crate::volumes::certificates::Certificates;
use crate::volumes::csi::Storage;

/// The number of concurrent image pulls for the pods of one namespace on one node. The node runs one more for other namespaces.
///
/// Beyond this limit, a pull waits for its turn.
const PULLS: usize = 5;
/// The maximum length of a Linux network interface name, in bytes.
const INTERFACE_MAX: usize = 15;

/// The name of a network interface that the agent creates: `corten-<kind>` with the default cgroup prefix. Hosts that
/// share one kernel have other prefixes, and get `<kind>-<node>`.
pub fn link_name(kind: &str, node: &str, cgroup_prefix: &str) -> String {
    let plain = cgroup_prefix == Config::default().cgroup_prefix;
    let name = if plain {
        format!("corten-{kind}")
    } else {
        format!("{kind}-{node}")
    };
    name.chars().take(INTERFACE_MAX).collect()
}

pub(super) async fn start(
    config: &Config,
    node: &str,
    objects: Arc<ClusterApi>,
    client: &Client,
    recorder: &Recorder,
    stop: &Shutdown,
) -> Result<(Services, Option<Arc<Collector>>), BuildError> {
    share(config.data_dir.join("pods"))?;
    share(config.run_dir.join("pods"))?;
    let runtime = oci_runtime(config)?;
    let root = config.data_dir.join("images");
    let images = Arc::new(open_images(config, &root)?);
    let thresholds = Thresholds {
        high: config.image_gc_high_threshold,
        low: config.image_gc_low_threshold,
        age_min: Duration::from_secs(config.image_age_min_seconds),
    };
    if let Some(dir) = config.image_import_dir.clone() {
        spawn_until("image-import", stop, Arc::clone(&images).import_from(dir));
    }
    let data_dir = config.data_dir.clone();
    let collector = Arc::new(Collector {
        images: images.clone(),
        root,
        in_use: Box::new(move || crate::worker::images_in_use(&data_dir)),
        thresholds: thresholds
            .check()
            .map_err(|error| setting("image_gc_high_threshold")(&error))?,
    });
    let unusable = |source| BuildError::Path {
        what: "preparing the kubelet directory",
        path: config.resolved_kubelet_dir(),
        source,
    };
    let storage = Storage::start(config, client, objects.clone(), stop).map_err(unusable)?;
    let devices = Devices::start(config, node, client, stop).map_err(unusable)?;
    let registry = config.resolved_kubelet_dir().join("plugins_registry");
    let handlers = devices
        .plugin_handlers()
        .into_iter()
        .chain([storage.plugin_handler()]);
    spawn_until(
        "plugins",
        stop,
        crate::plugins::watch(registry, handlers.collect()),
    );
    let objects: Arc<dyn ObjectSource> = objects;
    let services = Services {
        images,
        volumes: Arc::new(
            Volumes::new(objects)
                .with_storage(storage)
                .with_certificates(Certificates::new(client, recorder, stop)),
        ),
        devices: Some(devices),
        network: network(config, node, client, recorder, stop).await?,
        cgroups: runtime.cgroups.clone(),
        supervisor: runtime.settings.supervisor.clone(),
        runtime: Arc::new(runtime),
    };
    Ok((services, Some(collector)))
}

/// Starts the pod network, built-in or CNI as configured, and keeps it working until `stop`. Leftovers of the other
/// kind of network are removed first.
async fn network(
    config: &Config,
    node: &str,
    client: &Client,
    recorder: &Recorder,
    stop: &Shutdown,
) -> Result<Arc<dyn PodNetwork>, BuildError> {
    if config.cni {
        if !config.encryption.is_none() {
            let cause = "only the built-in pod network can be encrypted; a CNI provider has its own setting";
            return Err(setting("encryption")(&cause));
        }
        let removed = built_in::bridge(config, node)
            .remove(cluster_cidrs(config))
            .await;
        removed.map_err(|error| setting("removing the built-in pod network")(&error))?;
        return Ok(cni_network(config, stop)?);
    }
    for error in cni::detach_all(&config.data_dir.join(cni::STATE_DIR)).await {
        tracing::warn!(%error, "the former CNI provider may keep an address");
    }
    let pods = std::fs::read_dir(config.run_dir.join("pods"));
    let pods = pods.into_iter().flatten().flatten();
    let namespaces = pods.map(|pod| pod.path().join("net")).collect();
    let network = built_in::start(config, node, namespaces, client, recorder, stop).await?;
    let recorder = recorder.clone();
    let regarding = crate::node::event_reference(node);
    let warn = move |message| {
        recorder.record(
            regarding.clone(),
            EventKind::Warning,
            "CNIConfigIgnored",
            message,
        )
    };
    spawn_until(
        "cni-warning",
        stop,
        cni::warn_of_ignored(config.cni_conf_dir.clone(), warn),
    );
    Ok(network)
}

fn cni_network(config: &Config, stop: &Shutdown) -> Result<Arc<CniNetwork>, BuildError> {
    share(config.netns_dir.clone())?;
    let network = Arc::new(CniNetwork::new(CniConfig {
        state_dir: config.data_dir.join(cni::STATE_DIR),
        conf_dir: config.cni_conf_dir.clone(),
        netns_dir: config.netns_dir.clone(),
        programs: cni::Programs {
            dirs: config.cni_bin_dirs.clone(),
            timeout: Duration::from_secs(config.cni_timeout_seconds),
        },
        primary: config.cluster_cidr.map_or_else(
            || Family::of(addresses(config)[0]),
            |it| Family::of(it.primary()),
        ),
    }));
    spawn_until(
        "cni",
        stop,
        Box::pin(Arc::clone(&network).run(config.proxy_health)),
    );
    Ok(network)
}

/// The supervisor binary's path. If the disk is full or mounted noexec, falls back to the agent's own binary, which
/// uses more memory.
fn supervisor_binary(config: &Config) -> PathBuf {
    if !config.supervisor.as_os_str().is_empty() {
        return config.supervisor.clone();
    }
    binary::install(&config.data_dir).unwrap_or_else(|error| {
        tracing::warn!(
            "each container takes 2 MB more, as the supervisors' binary cannot be used: {error}"
        );
        // `/proc/self/exe` stays valid when an upgrade replaces the agent's file.
        PathBuf::from("/proc/self/exe")
    })
}

/// The OCI runtime executables by RuntimeClass handler. The release's runtime is replaced by a copy in the data
/// directory, because containers may outlive the release.
fn runtimes(config: &Config) -> BTreeMap<String, PathBuf> {
    let mut runtimes = config.resolved_runtimes();
    let Some(packaged) = corten_base::command::packaged(PACKAGED_RUNTIME) else {
        return runtimes;
    };
    match binary::install_runtime(&config.data_dir, &packaged) {
        Ok(copy) => {
            for path in runtimes.values_mut().filter(|it| **it == packaged) {
                path.clone_from(&copy);
            }
        }
        Err(error) => tracing::warn!(
            "keep this release while its containers run, as its runtime cannot be copied: {error}"
        ),
    }
    runtimes
}

fn oci_runtime(config: &Config) -> Result<OciRuntime, BuildError> {
    let cgroups = Cgroups::detect().map_err(|error| setting("cgroups")(&error))?;
    if let Some(warning) = crate::host::user_namespace_warning(&cgroups) {
        tracing::warn!("{warning}");
    }
    let runtimes = runtimes(config);
    if !runtimes.contains_key("") {
        let cause = "neither crun nor runc is installed, and `runtime` is not set";
        return Err(setting("runtime")(&cause));
    }
    let settings = OciSettings {
        runtimes,
        root: config.run_dir.join("oci"),
        supervisor: supervisor_binary(config),
        supervisor_cgroup: format!("{}/supervisors", config.cgroup_prefix.trim_end_matches('/')),
        request_timeout: Duration::from_secs(config.runtime_request_timeout_seconds.get().into()),
        log_max_bytes: config.log_max_bytes,
        log_max_files: config.log_max_files,
    };
    Ok(OciRuntime::new(settings, cgroups))
}

fn share(path: PathBuf) -> Result<(), BuildError> {
    share_mounts_of(&path).map_err(|source| BuildError::Path {
        what: "making a shared mount (the node agent must run as root) of",
        path,
        source,
    })
}

fn open_images(config: &Config, root: &std::path::Path) -> Result<Images, BuildError> {
    let load = |path| CredentialProviders::load(path, &config.image_credential_provider_bin_dir);
    let providers = config
        .image_credential_provider_config
        .as_deref()
        .map(load)
        .transpose();
    let providers =
        providers.map_err(|error| setting("image_credential_provider_config")(&error))?;
    let policy = config.image_pull_credentials_verification_policy;
    let allowlist = &config.preloaded_images_verification_allowlist;
    let verification = Verification::new(policy.unwrap_or_default(), allowlist)
        .map_err(|error| setting("preloaded_images_verification_allowlist")(&error))?;
    let auth_dirs = config
        .registries
        .iter()
        .cloned()
        .chain([config.resolved_kubelet_dir()]);
    Images::open(ImagesConfig {
        root: root.to_owned(),
        additional: config.additional_image_store.clone(),
        registries: config.registries.clone(),
        auth_files: auth_dirs.map(|it| it.join("config.json")).collect(),
        providers: providers.unwrap_or_default(),
        verification,
        pulls_max: PULLS,
    })
    .map_err(|error| setting("opening the image store")(&error))
}
