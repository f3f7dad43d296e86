//! Gathers the inputs of a container's OCI configuration from the host and the API: environment variables, users,
//! volume mounts and security profiles.
//!
//! `spec::generate` builds the OCI configuration from these inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_api::rules::container::ContainerKind;
use k8s_openapi::api::core::v1::{Container as ContainerSpec, FileKeySelector, VolumeMount};
use oci_spec::runtime::{LinuxSeccomp, Spec};

use super::env_files::EnvFiles;
use super::start::{Request, cgroup_path, previous_run};
use super::{Shared, file_systems, mount_points, selinux, subpath};
use crate::container::rootfs::RootFs;
use crate::container::runtime::Container;
use crate::container::sandbox::{Sandbox, hostname, is_pinned, users};
use crate::container::spec::apparmor::{self, Profile};
use crate::container::spec::env::{self, EnvSources};
use crate::container::spec::expand::expand_strictly;
use crate::container::spec::generate::{self, ContainerInputs, PidNamespace};
use crate::container::spec::mounts::{BindMount, Propagation};
use crate::container::spec::seccomp;
use crate::container::spec::{SpecError, gvisor, user};
use crate::fs_calls;
use crate::host;
use crate::supervisor::record::StartedRecord;
use crate::supervisor::record::{boot_id, read_json, write_json_durably};
use crate::traits::{ImageRecord, SourceError};

/// How many times the start of a container checks whether the Services have been listed, with `SERVICES_POLL` between
/// the checks. A new agent learns of its pods and of the Services at about the same time.
const SERVICES_POLLS: u32 = 40;
const SERVICES_POLL: std::time::Duration = std::time::Duration::from_millis(50);

/// The number of `VOLUME` paths in one image.
///
/// Beyond this limit, the container does not start, with the reason `CreateContainerError`.
///
/// Each costs a copy and a mount, and real images have only a few.
const IMAGE_VOLUMES_MAX: usize = 256;

/// Gathers all inputs for a container and returns its OCI configuration.
pub(super) async fn configuration(
    shared: &Arc<Shared>,
    request: &Arc<Request>,
    container: &Container,
) -> Result<Spec, SpecError> {
    file_systems::probe_volumes(shared, &request.pod, &request.spec)
        .await
        .map_err(|error| SpecError::Create(error.to_string()))?;
    let _reading = shared.reading.acquire().await;
    let env = environment(shared, request).await?;
    let container = container.clone();
    in_turn(shared, request, move |shared, request| {
        configure(shared, request, &container, &env)
    })
    .await?
}

/// Runs `work` on a thread of its own, for one container of the pod at a time. The image, the pod and its volumes
/// decide how long the work takes, and whether it ends at all.
async fn in_turn<T: Send + 'static>(
    shared: &Arc<Shared>,
    request: &Arc<Request>,
    work: impl FnOnce(&Shared, &Request) -> T + Send + 'static,
) -> Result<T, SpecError> {
    let own = Arc::clone(shared);
    let request = Arc::clone(request);
    let work = move || work(&own, &request);
    let done = fs_calls::run("configure a container", &shared.pod_dir(), work).await;
    done.map_err(|error| SpecError::Create(error.to_string()))
}

/// Prepares a container's mounts and files on the host, and generates its OCI configuration. Blocks on file I/O.
fn configure(
    shared: &Shared,
    request: &Request,
    container: &Container,
    env: &[(String, String)],
) -> Result<Spec, SpecError> {
    let context = &shared.context;
    let [passwd, group] =
        ["etc/passwd", "etc/group"].map(|it| RootFs(&request.image.layers).read_text(it));
    let image = &request.image.config;
    let mut user = user::resolve(&request.pod, &request.spec, &image.user, &passwd, &group)?;
    user.add_groups(crate::volumes::groups::of_pod(&shared.pod_dir()));
    let gids = user.additional_gids.iter().copied().chain([user.gid]);
    crate::supervisor::user_namespace::check_ids(Some(user.uid), gids)
        .map_err(|error| SpecError::Create(error.to_string()))?;
    std::fs::create_dir_all(&container.dir.0)
        .map_err(|error| SpecError::Create(error.to_string()))?;
    mount_points::refuse_reserved(&request.pod, &request.spec, RootFs(&request.image.layers))?;
    let mut volumes = bind_mounts(shared, request, env, &user)?;
    add_anonymous_volumes(&request.image, &container.dir.path("volumes"), &mut volumes)?;
    mount_points::make_nested(
        &request.pod,
        &request.spec,
        &volumes,
        &mut shared.directories_left.lock(),
    );
    make_termination_log(container)?;
    let sandbox = shared.sandbox(&request.pod);
    let privileged = request
        .spec
        .security_context
        .as_ref()
        .and_then(|c| c.privileged)
        == Some(true);
    let mut devices = if privileged {
        crate::host::devices()
    } else {
        Vec::new()
    };
    add_block_volumes(shared, &request.spec, sandbox.host_users, &mut devices)?;
    let first_id = (!sandbox.host_users)
        .then(|| users::first_id(&context.paths.data_dir, &shared.pod_ref.uid))
        .transpose()
        .map_err(|error| SpecError::Create(format!("finding user ids for the pod: {error}")))?;
    require_apparmor_profile(request)?;
    let mut config = generate::oci_config(&ContainerInputs {
        pod: &request.pod,
        container: &request.spec,
        image,
        env,
        user: &user,
        volumes: &volumes,
        files: &sandbox.pod_files(),
        termination_log: container.dir.termination_log(),
        namespaces: &sandbox.namespaces(),
        first_id,
        pid_namespace: pid_namespace(shared, request, &sandbox)?,
        hostname: &hostname(&request.pod, &context.dns.domain, &context.node_name),
        cgroup_path: &cgroup_path(shared, container),
        host: &context.host,
        devices: &devices,
        localhost_seccomp: localhost_seccomp(shared, request)?,
    })?;
    let Request { pod, spec, .. } = request;
    selinux::apply(shared, pod, spec, container, &volumes, &mut config)?;
    Ok(config)
}

fn pid_namespace(
    shared: &Shared,
    request: &Request,
    sandbox: &Sandbox,
) -> Result<PidNamespace, SpecError> {
    if super::gvisor::pause_of(shared).is_some() {
        let own = (request.spec.name.clone(), request.attempt);
        let (name, attempt) = request.target.as_ref().unwrap_or(&own);
        let owner = shared.container(name, *attempt);
        let is_running = owner.dir.started().is_some() && owner.dir.exit().is_none();
        if request.target.is_some() && !is_running {
            return Err(target_not_running(name));
        }
        return Ok(gvisor::pid_namespace(&request.pod, &owner.id));
    }
    let spec = request.pod.spec.as_ref();
    if spec.and_then(|s| s.host_pid) == Some(true) {
        return Ok(PidNamespace::Host);
    }
    if spec.and_then(|s| s.share_process_namespace) == Some(true) {
        return Ok(PidNamespace::Path(sandbox.pid_pin()));
    }
    let target = request
        .target
        .as_ref()
        .filter(|_| request.kind == ContainerKind::Ephemeral);
    let Some((name, attempt)) = target else {
        return Ok(PidNamespace::Own);
    };
    let target = shared.container(name, *attempt);
    // The target's PID namespace is bind-mounted in the pod's `subPath` directory. Every release of the agent unmounts
    // everything below that directory, so the pod can also be removed after a rollback.
    let pin = crate::paths::subpaths_dir(&shared.pod_dir()).join(format!(".pid-{}", target.id));
    namespace_of_target(name, target.dir.started(), pin)
}

/// The PID namespace of an ephemeral container's target container, bind-mounted at `pin`. The runtime gets that mount
/// instead of a path in `/proc`, because the PID may be reused before the runtime opens the path.
fn namespace_of_target(
    name: &str,
    started: Option<StartedRecord>,
    pin: PathBuf,
) -> Result<PidNamespace, SpecError> {
    let process = started
        .and_then(|it| it.process())
        .ok_or_else(|| target_not_running(name))?;
    if !is_pinned(&pin) {
        let made = pin.parent().map_or(Ok(()), std::fs::create_dir_all);
        made.and_then(|()| Sandbox::pin_pid_namespace(&process, &pin))
            .map_err(|error| {
                SpecError::Create(format!("joining the target container \"{name}\": {error}"))
            })?;
    }
    Ok(PidNamespace::Path(pin))
}

fn target_not_running(name: &str) -> SpecError {
    SpecError::Create(format!("the target container \"{name}\" is not running"))
}

fn require_apparmor_profile(request: &Request) -> Result<(), SpecError> {
    match apparmor::profile(&request.pod, &request.spec) {
        Some(Profile::Localhost(name)) if !host::apparmor::is_loaded(&name) => Err(
            SpecError::Create(format!("apparmor profile not found {name}")),
        ),
        _ => Ok(()),
    }
}

fn localhost_seccomp(
    shared: &Shared,
    request: &Request,
) -> Result<Option<LinuxSeccomp>, SpecError> {
    let profile = generate::effective_seccomp(&request.pod, &request.spec);
    let Some(name) = profile
        .filter(|p| p.type_ == "Localhost")
        .and_then(|p| p.localhost_profile)
    else {
        return Ok(None);
    };
    let path = shared.context.paths.kubelet_dir.join("seccomp").join(&name);
    let text = std::fs::read(&path).map_err(|error| {
        SpecError::Create(format!(
            "cannot load seccomp profile {}: {error}",
            path.display()
        ))
    })?;
    seccomp::parse(&text)
        .map(Some)
        .map_err(|error| SpecError::Create(format!("seccomp profile {}: {error}", path.display())))
}

/// Creates the container's empty termination log, which any user of the container may write.
fn make_termination_log(container: &Container) -> Result<(), SpecError> {
    use std::os::unix::fs::PermissionsExt;
    let path = container.dir.termination_log();
    std::fs::write(&path, b"")
        .and_then(|()| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)))
        .map_err(|error| SpecError::Create(format!("making the termination log: {error}")))
}

async fn environment(
    shared: &Arc<Shared>,
    request: &Arc<Request>,
) -> Result<Vec<(String, String)>, SpecError> {
    let context = &shared.context;
    // An agent that was started while the API server is unreachable knows neither Services nor Secrets. It reuses the
    // environment of the container's previous run.
    if context.api.services(&shared.pod_ref.namespace).is_none()
        && let Some(env) = in_turn(shared, request, previous_environment).await?
    {
        return Ok(env);
    }
    let host_network = request.pod.spec.as_ref().and_then(|s| s.host_network) == Some(true);
    let pod_ips = if host_network {
        context.host_ips.of(&request.pod)
    } else {
        request.ips.clone()
    };
    let sources = env_sources(shared, request).await?;
    let facts = context.pod_facts(&request.pod, pod_ips);
    in_turn(shared, request, move |shared, request| {
        let volumes = shared.volumes.lock().clone();
        let mut files = EnvFiles::new();
        let mut file_value = |selector: &FileKeySelector| {
            let name = &selector.volume_name;
            let volume = volumes.get(name).ok_or_else(|| {
                SpecError::Config(format!(
                    "cannot find the volume {name:?} referenced by FileKeyRef"
                ))
            })?;
            let root = &volume.host_path;
            fs_calls::using(root, || files.value(root, selector))
        };
        env::resolve(
            &request.pod,
            &request.spec,
            &sources,
            &facts,
            &mut file_value,
        )
    })
    .await?
}

/// The environment variables of the container's previous run, if that run had the same image and was started in this
/// boot. The same boot implies that the pod had the same addresses.
fn previous_environment(shared: &Shared, request: &Request) -> Option<Vec<(String, String)>> {
    let (dir, run) = previous_run(shared, request)?;
    if run.image.id != request.image.id || dir.started()?.boot_id != boot_id() {
        return None;
    }
    let process = crate::container::runtime::first_process(&dir).ok()?;
    let pairs = process
        .env()
        .as_ref()?
        .iter()
        .filter_map(|entry| entry.split_once('='));
    Some(
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
    )
}

/// The pod's environment variables for Services. They are also recorded on disk, for a host that boots while the API
/// server is unreachable. If neither the Services nor a record are available, this fails and the container must wait,
/// because it would lack the API server's address for its whole run.
async fn service_links(
    shared: &Arc<Shared>,
    request: &Arc<Request>,
) -> Result<BTreeMap<String, String>, SpecError> {
    let record = shared.pod_dir().join("service-links.json");
    for _ in 0..SERVICES_POLLS {
        if let Some(services) = shared.context.api.services(&shared.pod_ref.namespace) {
            return in_turn(shared, request, move |_, request| {
                let links = env::service_links(&request.pod, &services)?;
                if read_json(&record).ok().as_ref() != Some(&links) {
                    // A write error is ignored. Without the record, starting the container after the next boot needs
                    // the API server.
                    let _ = write_json_durably(&record, &links);
                }
                Ok(links)
            })
            .await?;
        }
        tokio::time::sleep(SERVICES_POLL).await;
    }
    if crate::pod::is_static(&request.pod) {
        // A static pod may be what makes the API reachable, so it starts without these variables.
        return Ok(read_json(&record).unwrap_or_default());
    }
    let unknown = "services have not been read yet, so the environment is not known";
    read_json(&record).map_err(|_| SpecError::Config(unknown.to_owned()))
}

async fn env_sources(
    shared: &Arc<Shared>,
    request: &Arc<Request>,
) -> Result<EnvSources, SpecError> {
    let (maps, secrets) = env::references(&request.spec);
    let namespace = &shared.pod_ref.namespace;
    let objects = &shared.context.objects;
    let mut sources = EnvSources {
        service_links: service_links(shared, request).await?,
        ..EnvSources::default()
    };
    // Absent objects are left out: `env::resolve` knows whether they were optional.
    let tolerate = |error: SourceError| match error {
        SourceError::NotFound { .. } => Ok(()),
        SourceError::Read { .. } => Err(SpecError::Config(error.to_string())),
    };
    for name in maps {
        match objects.config_map(namespace, &name).await {
            Ok(map) => {
                sources.config_maps.insert(name, map);
            }
            Err(error) => tolerate(error)?,
        }
    }
    for name in secrets {
        match objects.secret(namespace, &name).await {
            Ok(secret) => {
                sources.secrets.insert(name, secret);
            }
            Err(error) => tolerate(error)?,
        }
    }
    Ok(sources)
}

fn bind_mounts(
    shared: &Shared,
    request: &Request,
    env: &[(String, String)],
    user: &user::ResolvedUser,
) -> Result<Vec<BindMount>, SpecError> {
    // The IDs of a user in a user namespace are not the IDs that a file server would see.
    let user = shared.sandbox(&request.pod).host_users.then_some(user);
    let volumes = shared.volumes.lock().clone();
    let vars: BTreeMap<&str, &str> = env.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
    let sources: BTreeMap<&str, _> = crate::volumes::volumes(&request.pod)
        .map(|it| (it.name.as_str(), it))
        .collect();
    let mut mounts = Vec::new();
    for (index, wanted) in request.spec.volume_mounts.iter().flatten().enumerate() {
        let volume = volumes.get(&wanted.name).ok_or_else(|| {
            SpecError::Config(format!(
                "cannot find volume \"{}\" to mount into container \"{}\"",
                wanted.name, request.spec.name
            ))
        })?;
        let sub = match (&wanted.sub_path_expr, &wanted.sub_path) {
            (Some(text), _) if !text.is_empty() => {
                let lookup = |name: &str| vars.get(name).map(|value| (*value).to_owned());
                expand_strictly(text, &lookup)?
            }
            (_, Some(text)) => text.clone(),
            _ => String::new(),
        };
        if sub.starts_with('/') || sub.split('/').any(|part| part == "..") {
            return Err(SpecError::Config(format!(
                "subPath \"{sub}\" must be relative and without '..'"
            )));
        }
        let host_path = if sub.is_empty() {
            volume.host_path.clone()
        } else {
            let pin = crate::paths::subpaths_dir(&shared.pod_dir())
                .join(&request.spec.name)
                .join(index.to_string());
            let mut left = shared.directories_left.lock();
            let bind = || subpath::pin(&volume.host_path, &sub, &pin, user, &mut left);
            fs_calls::using(&volume.host_path, bind).map_err(|error| {
                SpecError::Config(format!(
                    "failed to prepare subPath for volumeMount \"{}\" of container \"{}\": {error}",
                    wanted.name, request.spec.name
                ))
            })?;
            pin
        };
        let propagation = Propagation::of(wanted.mount_propagation.as_deref());
        fs_calls::using(&host_path, || check_propagation(&host_path, propagation))?;
        if propagation == Propagation::Bidirectional && !shared.sandbox(&request.pod).host_users {
            // Mounts cannot propagate out of a user namespace.
            let cause = "mount propagation Bidirectional is not possible with `hostUsers: false`";
            return Err(SpecError::Create(cause.to_owned()));
        }
        let source = sources.get(wanted.name.as_str());
        mounts.push(BindMount {
            host_path,
            container_path: absolute(&wanted.mount_path),
            read_only: wanted.read_only == Some(true) || volume.read_only,
            read_only_below: read_only_below(wanted, shared.context.host.recursive_read_only)?,
            propagation,
            is_from_image: source.is_some_and(|it| it.image.is_some()),
            is_empty_dir: source.is_some_and(|it| it.empty_dir.is_some()),
            takes_label: selinux::takes_label(&shared.pod_dir(), volume),
        });
    }
    Ok(mounts)
}

/// Mounts a writable copy of each `VOLUME` of the image that the pod does not mount itself. The copy lasts for one run
/// of the container. It is not on overlayfs, which Docker in Docker depends on.
fn add_anonymous_volumes(
    image: &ImageRecord,
    parent: &Path,
    mounts: &mut Vec<BindMount>,
) -> Result<(), SpecError> {
    let volumes = &image.config.volumes;
    if volumes.len() > IMAGE_VOLUMES_MAX {
        return Err(SpecError::Create(format!(
            "the image has more than {IMAGE_VOLUMES_MAX} VOLUMEs"
        )));
    }
    let cleaned = |it: &str| RootFs(&[]).resolve(it.as_ref()).ok();
    let mounted = mounts.iter().map(|it| it.container_path.as_str());
    let mut taken = BTreeSet::from_iter(mounted.filter_map(cleaned));
    // Paths that lead to one directory of the image share one copy.
    let files = RootFs(&image.layers);
    let mut copies = BTreeMap::new();
    for (index, path) in volumes.iter().enumerate() {
        let path = absolute(path);
        if cleaned(&path).is_some_and(|it| !taken.insert(it)) {
            continue;
        }
        let failed = |error: std::io::Error| {
            SpecError::Create(format!("copying the image's VOLUME {path}: {error}"))
        };
        if mount_points::is_reserved(files, &path).map_err(failed)? {
            continue;
        }
        let resolved = files.resolve(path.as_ref()).map_err(failed)?;
        let first = *copies.entry(resolved).or_insert(index);
        let host_path = parent.join(first.to_string());
        if first == index {
            std::fs::create_dir_all(parent)
                .and_then(|()| files.copy(path.as_ref(), &host_path))
                .map_err(failed)?;
        }
        mounts.push(BindMount {
            host_path,
            container_path: path,
            read_only: false,
            read_only_below: false,
            propagation: Propagation::None,
            is_from_image: true,
            is_empty_dir: false,
            takes_label: true,
        });
    }
    Ok(())
}

/// Adds the container's `volumeDevices`. Every user of the container may open them.
fn add_block_volumes(
    shared: &Shared,
    container: &ContainerSpec,
    host_users: bool,
    devices: &mut Vec<host::Device>,
) -> Result<(), SpecError> {
    for wanted in container.volume_devices.iter().flatten() {
        // API validation refuses block volumes with `hostUsers: false` too, but release 0.1 has stored such pods.
        if !host_users {
            let message = "a pod with `hostUsers: false` cannot have block volumes";
            return Err(SpecError::Config(message.to_owned()));
        }
        let volume = shared.volumes.lock().get(&wanted.name).cloned();
        let found = volume.and_then(|it| Some((it.host_path.metadata().ok()?, it.read_only)));
        let (meta, read_only) = found
            .filter(|(meta, _)| meta.file_type().is_block_device())
            .ok_or_else(|| {
                SpecError::Config(format!("volume {:?} is not a block device", wanted.name))
            })?;
        let path = absolute(&wanted.device_path);
        devices.retain(|device| device.path != path);
        devices.push(host::Device {
            path,
            kind: 'b',
            major: nix::sys::stat::major(meta.rdev()),
            minor: nix::sys::stat::minor(meta.rdev()),
            mode: if read_only { 0o444 } else { 0o666 },
        });
    }
    Ok(())
}

/// Whether a volume mount is made recursively read-only, according to its `recursiveReadOnly`. `possible` says whether
/// the kernel supports that. Fails if the mode is required but unsupported, or conflicts with the mount's other
/// settings.
fn read_only_below(wanted: &VolumeMount, possible: bool) -> Result<bool, SpecError> {
    let mode = wanted.recursive_read_only.as_deref().unwrap_or("Disabled");
    if mode == "Disabled" {
        return Ok(false);
    }
    let propagation = wanted.mount_propagation.as_deref().unwrap_or("None");
    let cause = match mode {
        _ if wanted.read_only != Some(true) => "but it is not read-only".to_owned(),
        _ if propagation != "None" => {
            format!("but it is not compatible with propagation {propagation:?}")
        }
        "IfPossible" => return Ok(possible),
        _ if possible => return Ok(true),
        _ => "but it is not supported by the kernel".to_owned(),
    };
    Err(SpecError::Config(format!(
        "failed to resolve recursive read-only mode: volume {:?} requested recursive read-only mode, {cause}",
        wanted.name
    )))
}

/// Fails if the host mount does not permit the requested propagation.
fn check_propagation(host_path: &Path, wanted: Propagation) -> Result<(), SpecError> {
    if wanted == Propagation::None {
        return Ok(());
    }
    let refuse = |cause: String| SpecError::Create(format!("mount propagation: {cause}"));
    let found = crate::host::mounts::propagation_of(host_path)
        .map_err(|error| refuse(error.to_string()))?;
    let (fits, kind) = match wanted {
        Propagation::Bidirectional => (found.shared, "shared"),
        _ => (found.shared || found.slave, "shared or slave"),
    };
    if fits {
        return Ok(());
    }
    Err(refuse(format!(
        "path {host_path:?} is mounted on {:?} but it is not a {kind} mount",
        found.point
    )))
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/{path}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::process::start_ticks;

    #[test]
    fn an_ephemeral_container_joins_only_the_process_that_its_target_started() {
        let pid = i32::try_from(std::process::id()).unwrap();
        let ticks = start_ticks(pid).unwrap();
        let record = |pid_start_ticks: u64, boot_id: String| StartedRecord {
            pid,
            pid_start_ticks,
            supervisor_pid: pid,
            boot_id,
            started_at: jiff::Timestamp::UNIX_EPOCH,
        };
        let dir = tempfile::tempdir().unwrap();
        let pin = dir.path().join("pins/id");
        for ended in [
            None,
            Some(record(ticks + 1, boot_id())),
            Some(record(ticks, "earlier".to_owned())),
        ] {
            assert!(namespace_of_target("c", ended, pin.clone()).is_err());
        }
        for _ in 0..2 {
            let joined = namespace_of_target("c", Some(record(ticks, boot_id())), pin.clone());
            assert_eq!(joined, Ok(PidNamespace::Path(pin.clone())));
        }
        let inode = |path: &Path| path.metadata().unwrap().ino();
        assert_eq!(inode(&pin), inode(Path::new("/proc/self/ns/pid")));
        host::mounts::unmount_tree(dir.path()).expect("unmounted");
    }

    #[test]
    fn volumes_that_lead_to_one_directory_share_one_copy_and_reserved_paths_get_none() {
        let dir = tempfile::tempdir().unwrap();
        let layer = dir.path().join("layer");
        let copies = dir.path().join("volumes");
        std::fs::create_dir_all(layer.join("data")).unwrap();
        std::os::unix::fs::symlink("data", layer.join("link")).unwrap();
        let config = crate::traits::ImageConfig {
            volumes: ["/data", "/link", "/other", "/", "/dev"]
                .map(str::to_owned)
                .into(),
            ..Default::default()
        };
        let image = ImageRecord {
            layers: vec![layer],
            config: Arc::new(config),
            ..ImageRecord::default()
        };
        let mut mounts = Vec::new();
        add_anonymous_volumes(&image, &copies, &mut mounts).unwrap();
        let sources: Vec<_> = mounts.into_iter().map(|it| it.host_path).collect();
        assert_eq!(sources, ["0", "0", "2"].map(|it| copies.join(it)));
    }
}
