//! Reads who owns the volumes that a pod's containers mount, what they cover in the image, and where the containers
//! write beside them. It goes by the OCI configuration of each container's latest run, so it also works for a container that has crashed.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_api::observation::{Mount, Written};
use corten_api::rules::container::containers;
use oci_spec::runtime::Spec;
use rustix::fs::FileType;

use super::files::Search;
use super::run_dir;
use crate::fs_calls;
use crate::supervisor::record::{ContainerDir, read_json};
use crate::traits::PodView;
use crate::worker::context::NodeContext;

/// The number of mounts that are observed for one pod.
const MOUNTS_MAX: usize = 64;
/// The number of names that are reported of an image's directory which a mount covers.
const HIDDEN_MAX: usize = 8;
/// The number of directories with written files that are reported for one container.
const WRITTEN_MAX: usize = 8;
/// The directories whose files nobody expects to last.
const TRANSIENT: [&str; 10] = [
    "/dev",
    "/etc",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/var/cache",
    "/var/log",
    "/var/run",
    "/var/tmp",
];
/// The names of such directories that can be anywhere.
const TRANSIENT_NAMES: [&str; 5] = ["/.cache", "/__pycache__", "/cache", "/logs", "/tmp"];
/// How long the volumes of a pod may take to answer. Those that have not answered by then are left out.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn read(
    context: &NodeContext,
    view: &PodView,
    search: &Arc<Search>,
) -> Vec<Mount> {
    let mut wanted = Vec::new();
    for (_, spec) in containers(&view.pod) {
        if let Some(container) = view.containers.iter().find(|it| it.name == spec.name) {
            let paths = Vec::from_iter(
                spec.volume_mounts
                    .iter()
                    .flatten()
                    .map(|it| it.mount_path.clone()),
            );
            wanted.push((
                container.name.clone(),
                run_dir(context, view, container),
                paths,
            ));
        }
    }
    let on_thread = Arc::clone(search);
    let describe = move || {
        let of_container = |(name, dir, paths): &(String, ContainerDir, Vec<String>)| {
            configured(&on_thread, name, dir, paths).unwrap_or_default()
        };
        Vec::from_iter(wanted.iter().flat_map(of_container).take(MOUNTS_MAX))
    };
    let described = corten_base::tasks::blocking(describe).await;
    let with_owners = described
        .into_iter()
        .flatten()
        .map(|it| with_owner(Arc::clone(search), it));
    let all = futures::future::join_all(with_owners).await;
    all.into_iter().flatten().collect()
}

/// The mounts at `paths` in the latest run of a container, each with its source on the host. `None` if the container has
/// not run, or has a user namespace, in which owners have other numbers than on the host.
fn configured(
    search: &Search,
    name: &str,
    dir: &ContainerDir,
    paths: &[String],
) -> Option<Vec<(Mount, PathBuf)>> {
    let run = dir.spec().ok().filter(|it| it.users.is_none())?;
    let config: Spec = read_json(&dir.oci_config()).ok()?;
    let user = config.process().as_ref()?.user();
    let supplementary = user.additional_gids().iter().flatten().copied();
    let groups = BTreeSet::from_iter(supplementary.chain([user.gid()]));
    let mounts = paths.iter().take(MOUNTS_MAX).filter_map(|path| {
        let mut all = config.mounts().iter().flatten();
        let source = all
            .rfind(|it| it.destination() == Path::new(path))?
            .source();
        let mount = Mount {
            container: name.to_owned(),
            path: path.clone(),
            user: user.uid(),
            groups: Vec::from_iter(groups.iter().copied()),
            hides: covered(search, &run.layers, path),
            ..Mount::default()
        };
        Some((mount, source.clone()?))
    });
    Some(mounts.collect())
}

async fn with_owner(search: Arc<Search>, (mount, source): (Mount, PathBuf)) -> Option<Mount> {
    let path = source.clone();
    // A volume that hangs must not keep the turn, so this thread gets the search only while the request lasts.
    let of_request = Arc::downgrade(&search);
    let read = move || {
        let metadata = std::fs::metadata(&path).ok()?;
        let found = of_request
            .upgrade()?
            .with_files(&path, |it| it == "/lost+found");
        Some((metadata, found.is_complete && found.directories.is_empty()))
    };
    let look = async {
        fs_calls::probe(&source).await?;
        fs_calls::run_within(&source, read).await
    };
    let (metadata, is_empty) = tokio::time::timeout(TIMEOUT, look).await.ok()?.ok()??;
    Some(Mount {
        is_empty,
        uid: metadata.uid(),
        gid: metadata.gid(),
        mode: metadata.mode() & 0o7777,
        ..mount
    })
}

/// The first names that the image's `layers` have in the directory `path`.
fn covered(search: &Search, layers: &[PathBuf], path: &str) -> Vec<String> {
    let mut names = BTreeSet::new();
    for layer in layers {
        for (name, kind) in search.entries(layer, path).unwrap_or_default() {
            if kind == FileType::CharacterDevice {
                names.remove(&name);
            } else {
                names.insert(name);
            }
        }
    }
    names.into_iter().take(HIDDEN_MAX).collect()
}

/// The directories in which the latest runs of the pod's containers have written files outside the pod's volumes.
pub(super) async fn written(
    context: &NodeContext,
    view: &PodView,
    search: &Arc<Search>,
) -> Vec<Written> {
    let containers = view.containers.iter();
    let runs = Vec::from_iter(containers.map(|it| (it.name.clone(), run_dir(context, view, it))));
    let search = Arc::clone(search);
    let find = move || {
        let of_run = |(container, dir): (String, ContainerDir)| {
            let directories = written_in(&search, &dir)
                .into_iter()
                .flatten()
                .take(WRITTEN_MAX);
            directories.map(move |directory| Written {
                container: container.clone(),
                directory,
            })
        };
        Vec::from_iter(runs.into_iter().flat_map(of_run))
    };
    let found = corten_base::tasks::blocking(find).await;
    found.into_iter().flatten().collect()
}

/// The directories with files in the copies of the image's `VOLUME`s, and in the writable layer of one run.
fn written_in(search: &Search, dir: &ContainerDir) -> Option<Vec<String>> {
    let config: Spec = read_json(&dir.oci_config()).ok()?;
    let mounts = config.mounts().as_deref().unwrap_or_default();
    let is_ignored = |path: &str| {
        // The runtime makes an empty file in the writable layer for each file that it mounts.
        mounts.iter().any(|it| it.destination() == Path::new(path))
            || TRANSIENT.contains(&path)
            || TRANSIENT_NAMES.iter().any(|name| path.ends_with(name))
    };
    let of_image = mounts.iter().filter(|mount| {
        let source = mount.source().as_ref();
        let copy = source.filter(|it| it.starts_with(dir.path("volumes")));
        copy.is_some_and(|it| !search.with_files(it, |_| false).directories.is_empty())
    });
    let mut directories = Vec::from_iter(of_image.map(|it| it.destination().display().to_string()));
    directories.extend(
        search
            .with_files(&dir.path("upper"), is_ignored)
            .directories,
    );
    directories.retain(|it| !it.is_empty() && !TRANSIENT.contains(&it.as_str()));
    Some(directories)
}
