//! `corten reset`: takes this host out of its cluster and removes its processes, containers, network and state.
//!
//! Releases, backups and their encryption key, the units' logs, role overrides and registry settings stay.
//!
//! Invariant: without `--force`, store data is deleted only after the other members have committed the removal of this
//! one. On a machine that does not hold the identity on its disk, a reset changes nothing in the cluster.

mod copy;

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_api::rules::ip::Family;
use corten_base::command;
use corten_node_agent::host::mounts;
use corten_store_backup::Location;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;

use super::member::REMOVE_TIMEOUT;
use crate::backup::isolation;
use crate::cluster::membership::{self, peer_ip};
use crate::cluster::{CNI_CONF_DIR, ports};
use crate::host::config::{ClusterConfig, HostConfig, Installation, Manager, Stage};
use crate::host::identity;
use crate::host::layout::Layout;
use crate::host::steps::{Progress, delete, retry};
use crate::host::units::Systemd;
use crate::host::{detach, remove_or_empty_disk, remove_path};

/// How long `corten reset` tries to reach the API server to deregister the node. After that, the host is reset all the
/// same.
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Begins the error of a reset that stops to protect data.
const NOTHING_DELETED: &str = "nothing was deleted (--force deletes this host's data regardless; to repair the host instead, see `corten check`)";

/// The flags of `corten reset`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Delete a server's data even if it cannot leave the store, because it is the last member or there is no quorum.
    /// On a host with an upstream kubelet, reset even while the kubelet runs.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    layout: Layout,
}

/// Resets the host, or continues an interrupted run. On a host that belongs to no cluster it changes nothing.
pub async fn run(options: &Options, progress: Progress<'_>) -> Result<()> {
    let layout = &options.layout;
    let _lock = super::lock(layout)?;
    let Some(host) = HostConfig::load(layout)? else {
        progress("host", "belongs to no cluster");
        return Ok(());
    };
    let cluster = ClusterConfig::load_if_any(layout)?;
    let mut installation = Installation {
        layout: layout.clone(),
        cluster: cluster.unwrap_or_default(),
        host,
    };
    if let Some(to) = &installation.cluster.backup.to {
        let location = Location::Directory(to.into());
        isolation::wait_for(&location, |notice| progress("backups", notice)).await?;
    }
    refuse_to_delete_backups(&installation)?;
    ensure!(
        !installation.host.has_kubelet
            || options.force
            || TcpStream::connect((installation.host.ip, ports::NODE_AGENT)).is_err(),
        "the kubelet still runs, and its pods would lose their network: drain the node and stop the kubelet first, then run `crictl rmp -fa`"
    );
    let may_have_node = match identity::verify(&installation).await {
        Ok(()) => Box::pin(leave(&installation, options.force, progress)).await?,
        Err(refusal) => {
            Box::pin(copy::discard(
                &installation,
                &refusal,
                options.force,
                progress,
            ))
            .await?;
            false
        }
    };
    if !may_have_node {
        // This host has no Node to delete, so remove its client certificate now. If the reset is interrupted and
        // repeated, the next run only sees the stage `Leaving`, and with the certificate it could delete another host's
        // Node of the same name.
        remove_path(&installation.pki().tls(installation.identity()).cert)?;
    }
    // A failure to stop the pods is ignored, so that a host whose node agent does not run is reset all the same.
    if crate::host::pods::stop(&installation, false).await.is_ok() {
        progress("pods", "stopped");
    }
    installation.advance(Stage::Leaving)?;
    let steps = async {
        stop_units(&installation).await?;
        progress("units", "stopped");
        stop_pods(&installation).await?;
        if may_have_node {
            progress("node", &deregister(&installation).await);
        }
        remove_state(layout)
    };
    Box::pin(steps)
        .await
        .context("reset is incomplete (correct the cause, and run it again)")?;
    progress(
        "host",
        "reset; releases, volumes and backups were kept; audit and container logs were deleted",
    );
    Ok(())
}

/// Takes a server's member out of the store. Returns whether the host may have a Node, which is then to be deleted.
async fn leave(installation: &Installation, force: bool, progress: Progress<'_>) -> Result<bool> {
    match installation.host.stage {
        // If `init` or `join` stopped before this host got its credentials, the host has no Node of its own. A Node
        // with the same name may then belong to another host, and must not be deleted.
        Stage::Bootstrapping | Stage::Enrolling => Ok(false),
        Stage::Starting | Stage::Installed if installation.is_server() => {
            match Box::pin(leave_store(installation)).await {
                Ok(remaining) => {
                    progress("store", &format!("left. {remaining}"));
                    Ok(true)
                }
                Err(error) if force => {
                    progress("store", &format!("not left: {error:#}"));
                    keep_keys(installation, progress)?;
                    Ok(false)
                }
                Err(error) => Err(error.context(NOTHING_DELETED)),
            }
        }
        _ => Ok(true),
    }
}

/// Fails if `[backup]` puts the backups or their encryption key into a directory that a reset empties.
fn refuse_to_delete_backups(installation: &Installation) -> Result<()> {
    let backup = &installation.cluster.backup;
    let paths = [
        backup.to.as_deref().map(PathBuf::from),
        backup_key_file(&installation.layout, &installation.cluster),
    ];
    for path in paths.into_iter().flatten() {
        ensure!(
            !(path.exists() && is_deleted(&installation.layout, &path)),
            "a reset would delete {}, which backups need; move it away and correct the setting with `corten config set`",
            path.display()
        );
    }
    Ok(())
}

/// The path of the key that encrypts backups, if `settings` name one. A relative path starts at the configuration
/// directory.
fn backup_key_file(layout: &Layout, settings: &ClusterConfig) -> Option<PathBuf> {
    let file = settings.backup.encryption_key_file.as_ref()?;
    Some(layout.config_dir().join(file))
}

fn is_deleted(layout: &Layout, path: &Path) -> bool {
    let is_in = |path: &Path, data: &Path, pki: &Path| {
        (path.starts_with(data) || path.starts_with(pki)) && !path.starts_with(data.join("backups"))
    };
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let data = layout.data_dir();
    let pki = layout.pki_dir();
    // Check the path both as written and with its links resolved. Either the path is itself a link that would be
    // deleted, or links lead to files that would be deleted.
    is_in(path, &data, &pki) || is_in(&real(path), &real(&data), &real(&pki))
}

/// Removes this host's member from the store, if it has one. Returns a sentence on how many failures the remaining
/// members tolerate.
async fn leave_store(installation: &Installation) -> Result<String> {
    // Renew the certificates first, because the host may have been switched off for longer than they last.
    crate::host::certificates::issue(installation)?;
    let members = retry(REMOVE_TIMEOUT, async || {
        installation.store().members().await
    })
    .await?;
    // Save the member list, so that a repeated run knows which members to ask once this host's member is gone.
    installation.save_members(&membership::addresses(&members))?;
    let store = installation.store();
    // Identify this host's member by its ID if the member responds. The member list may still have an address that this
    // host has left, or list another member at the address that this host has taken over.
    let host = &installation.host;
    let id = store.id_at(installation.host.ip).await.ok();
    let (own, others): (Vec<_>, Vec<_>) =
        members
            .into_iter()
            .partition(|member| match (id, peer_ip(member)) {
                (Some(id), _) => member.id == id,
                (None, ip) => {
                    (ip == Some(host.ip) && member.name.is_empty())
                        || (member.name == host.name
                            && [Some(host.ip), host.previous_ip].contains(&ip))
                }
            });
    let voters: Vec<_> = others.iter().filter(|member| !member.is_learner).collect();
    ensure!(
        !voters.is_empty(),
        "this is the last member, and resetting it destroys the cluster"
    );
    if let Some(own) = own.first() {
        // If this member is the leader, transfer the leadership first, which saves the cluster an election timeout. The
        // removal also works without the transfer.
        for voter in voters {
            if store
                .status_of(voter)
                .await
                .is_ok_and(|status| status.leader == own.id)
                && store.move_leader(voter.id).await.is_ok()
            {
                break;
            }
        }
        retry(REMOVE_TIMEOUT, async || store.remove(own.id).await)
            .await
            .context("cannot remove the store member")?;
    }
    Ok(membership::fault_tolerance(&others))
}

/// Copies the cluster's shared keys to a directory that the reset leaves alone. This host may have the last copy of the
/// keys, and backups are of little use without them.
fn keep_keys(installation: &Installation, progress: Progress<'_>) -> Result<()> {
    let name = format!("pki.before-reset-{}", jiff::Timestamp::now().as_second());
    let kept = installation.layout.config_dir().join(name);
    std::fs::create_dir_all(&kept).with_context(|| format!("cannot create {}", kept.display()))?;
    for name in crate::cluster::pki::SHARED_FILES {
        let path = installation.pki().path(name);
        if path.exists() {
            std::fs::copy(&path, kept.join(name))
                .with_context(|| format!("cannot copy {} to {}", path.display(), kept.display()))?;
        }
    }
    progress(
        "keys",
        &format!(
            "copied to {}; delete them unless you may restore a backup",
            kept.display()
        ),
    );
    Ok(())
}

async fn stop_units(installation: &Installation) -> Result<()> {
    let units = installation.all_units();
    if installation.host.manager == Manager::Systemd {
        return Systemd::uninstall(&units).await;
    }
    for unit in units.into_iter().rev() {
        installation.units().stop(unit).await?;
    }
    Ok(())
}

async fn stop_pods(installation: &Installation) -> Result<()> {
    let networks = &installation.cluster.networks;
    detach::remove_pods(
        &installation.layout.paths(),
        &installation.host.name,
        networks.dns,
    )?;
    for (pods, services) in networks.pods.iter().zip(networks.services.iter()) {
        let routes = format!("route flush root {pods}\nroute flush exact {services}\n");
        let family = Family::of(*pods).choose("-4", "-6");
        command::run("ip", &[family, "-batch", "-"], &routes).await?;
    }
    Ok(())
}

/// Frees the node's name by deleting its Lease and, on a server, its Node. Returns a message that says what was done or
/// what is left for the operator to do.
async fn deregister(installation: &Installation) -> String {
    let name = &installation.host.name;
    let deleted = async {
        let client = installation.client()?.with_timeout(API_TIMEOUT);
        retry(API_TIMEOUT, async || {
            // Only a server deletes its own Node. A worker is not allowed to, because a compromised worker could shed
            // its taints that way.
            if installation.is_server() {
                delete::<Node>(&client, "", name).await?;
            }
            delete::<Lease>(&client, "kube-node-lease", name).await
        })
        .await
    };
    match deleted.await {
        Ok(()) if installation.is_server() => format!("{name} deleted"),
        Ok(()) => format!("run `kubectl delete node {name}` unless the host joins again"),
        Err(error) => format!("not deregistered ({error:#}); check `kubectl get node {name}`"),
    }
}

pub(super) fn remove_credentials(layout: &Layout) -> std::io::Result<()> {
    remove_path(&layout.kubeconfig())?;
    remove_path(&layout.break_glass_kubeconfig())?;
    remove_or_empty_disk(&layout.pki_dir())?;
    remove_path(&crate::host::kubelet::dir(layout))
}

/// Removes the files of the cluster's configuration, except the key that encrypts backups. The backups outlast a reset,
/// and cannot be read without that key.
fn remove_configured_files(layout: &Layout) -> std::io::Result<()> {
    let settings = ClusterConfig::load_if_any(layout).ok().flatten();
    let settings = settings.unwrap_or_default();
    let key = backup_key_file(layout, &settings).and_then(|path| path.canonicalize().ok());
    for name in settings.files.keys() {
        let path = layout.config_dir().join(name);
        let is_key = key.is_some() && path.canonicalize().ok() == key;
        if !is_key {
            remove_path(&path)?;
        }
    }
    Ok(())
}

fn remove_state(layout: &Layout) -> Result<()> {
    remove_credentials(layout)?;
    remove_configured_files(layout)?;
    corten_node_agent::container::log_links::remove(&layout.pod_log_dir(), &layout.pod_log_dir())?;
    let entries = |dir| {
        std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    // Remove only the contents of these directories, because each may be a mount point.
    let state = [layout.data_dir(), layout.run_dir(), layout.pod_log_dir()]
        .into_iter()
        .flat_map(entries);
    // The node agent's directory is not searched for volume files by name, because it has unpacked images in which any
    // file name can occur. Its `volume-dir` link says whether it holds volumes.
    let node_dir = layout.data_dir().join("node");
    remove_pod_volumes(&node_dir)?;
    let volume_dir = std::fs::read_link(node_dir.join("volume-dir")).unwrap_or_default();
    let holds_volumes = |path: &Path| {
        if path == node_dir {
            volume_dir.starts_with(path)
        } else {
            has_volume_files(path)
        }
    };
    // Of the mount points, only a disk at the store's or the node agent's directory is emptied. Any other mount may
    // lead to an operator's data.
    let store_dir = layout.data_dir().join("store");
    if let Some(point) = mounts::below(&store_dir).first() {
        bail!(
            "{} is a mount point among the store's data; unmount it",
            point.display()
        );
    }
    let has_mount = |path: &Path| {
        (path != store_dir && path != node_dir && mounts::is_mounted(path))
            || !mounts::below(path).is_empty()
    };
    // `host.toml` is removed last, because its presence marks the reset as unfinished.
    let settings = [
        layout
            .root
            .join(CNI_CONF_DIR)
            .join(corten_node_agent::network::cni::OWN_CONFIG),
        layout.links_dir(),
        layout.previous_cluster_file(),
        layout.applied_file(),
        layout.cluster_file(),
        layout.host_file(),
    ];
    for path in state
        .filter(|path| {
            ![layout.backup_dir(), layout.data_dir().join("images")].contains(path)
                && !has_mount(path)
                && !holds_volumes(path)
        })
        .chain(settings)
    {
        if path == store_dir || path == node_dir {
            remove_or_empty_disk(&path)?;
        } else {
            remove_path(&path)?;
        }
    }
    Ok(())
}

/// Unmounts the volumes of the pods that the node agent has stored in `node_dir`, and removes the pods' directories in
/// the kubelet directory.
fn remove_pod_volumes(node_dir: &Path) -> std::io::Result<()> {
    corten_node_agent::worker::stored_pods(node_dir)
        .iter()
        .filter_map(|pod| corten_node_agent::paths::kubelet_pod_dir(pod))
        .try_for_each(|dir| mounts::remove_tree(&dir))
}

/// Whether the path is a local volume's file or directory, or has one below it. A directory that cannot be read may
/// have one.
fn has_volume_files(path: &Path) -> bool {
    if path.is_symlink() || !path.is_dir() {
        return path.extension() == Some("img".as_ref());
    }
    path.extension() == Some("dir".as_ref())
        || std::fs::read_dir(path).map_or(true, |entries| {
            entries
                .flatten()
                .any(|entry| has_volume_files(&entry.path()))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_stay_wherever_they_are_in_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let files = [
            "volumes/a.img",
            "disk1/volumes/a.img",
            "node/images/a.img",
            "store/a",
            "disk2/a.dir/data",
        ];
        let files = files.map(|name| layout.data_dir().join(name));
        for file in &files {
            corten_base::pki::write_public(file, "").unwrap();
        }
        remove_state(&layout).unwrap();
        assert_eq!(
            files.map(|file| file.exists()),
            [true, true, false, false, true]
        );
    }

    #[test]
    fn of_all_mounts_only_the_disks_of_store_and_agent_are_emptied() {
        use nix::mount::{MsFlags, mount};

        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let files = ["store", "node", "share", "disks/one"].map(|name| {
            let point = layout.data_dir().join(name);
            corten_base::pki::write_public(&point.join("a"), "").unwrap();
            mount(
                Some(&point),
                &point,
                None::<&str>,
                MsFlags::MS_BIND,
                None::<&str>,
            )
            .expect("needs root");
            point.join("a")
        });
        let removed = remove_state(&layout);
        mounts::unmount_tree(dir.path()).unwrap();
        removed.unwrap();
        assert_eq!(files.map(|file| file.exists()), [false, false, true, true]);
    }

    #[test]
    fn the_files_of_a_pods_mounted_share_survive() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let [share, kubelet] = ["share", "kubelet/pods/u"].map(|it| dir.path().join(it));
        let pod = layout.data_dir().join("node/pods/u");
        corten_base::pki::write_public(&share.join("kept"), "").unwrap();
        std::fs::create_dir_all(&pod).unwrap();
        std::os::unix::fs::symlink(&kubelet, pod.join("kubelet")).unwrap();
        for name in ["volumes/kubernetes.io~nfs/v", "volume-subpaths/c/0"] {
            std::fs::create_dir_all(kubelet.join(name)).unwrap();
            rustix::mount::mount_bind(&share, kubelet.join(name)).expect("needs root");
        }
        let refused = remove_path(&kubelet.join("volume-subpaths/c/0"));
        let removed = remove_state(&layout);
        mounts::unmount_tree(dir.path()).unwrap();
        refused.unwrap_err();
        removed.unwrap();
        assert!(share.join("kept").exists() && !kubelet.exists());
    }

    #[test]
    fn only_the_links_to_this_hosts_logs_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let links = dir.path().join("var/log/containers");
        std::fs::create_dir_all(&links).unwrap();
        let targets = [
            ("own", layout.pod_log_dir().join("p/c/0.log")),
            ("other", "/elsewhere".into()),
        ];
        for (name, target) in targets {
            std::os::unix::fs::symlink(target, links.join(name)).unwrap();
        }
        remove_state(&layout).unwrap();
        assert!(!links.join("own").is_symlink() && links.join("other").is_symlink());
    }

    #[test]
    fn backup_paths_are_detected_behind_a_linked_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout {
            root: dir.path().to_owned(),
        };
        let at = |name: &str| dir.path().join(name);
        for name in ["var/lib", "disk/own", "disk/backups"] {
            std::fs::create_dir_all(at(name)).unwrap();
        }
        std::os::unix::fs::symlink(at("disk"), layout.data_dir()).unwrap();
        assert!(is_deleted(&layout, &at("disk/own")));
        assert!(!is_deleted(&layout, &at("disk/backups")));
    }

    #[test]
    fn backup_paths_in_emptied_directories_are_detected() {
        let layout = Layout { root: "/".into() };
        for (path, deleted) in [
            ("/var/lib/corten/nfs", true),
            ("/etc/corten/pki/backup.key", true),
            ("/var/lib/corten/backups/nfs", false),
            ("/etc/corten/backup.key", false),
        ] {
            assert_eq!(is_deleted(&layout, Path::new(path)), deleted, "{path}");
        }
    }

    #[test]
    fn the_key_of_the_backups_is_never_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let mut installation = Installation::example(dir.path());
        let layout = installation.layout.clone();
        let settings = "backup.encryption_key_file = 'files/backup.key'\n\
                        files = { 'files/backup.key' = 'key', 'files/other' = 'text' }";
        installation.cluster = ClusterConfig::parse(settings).unwrap();
        installation.advance(Stage::Installed).unwrap();
        installation.cluster.save(&layout).unwrap();
        refuse_to_delete_backups(&installation).unwrap();
        remove_state(&layout).unwrap();
        assert!(layout.config_dir().join("files/backup.key").exists());
        assert!(!layout.config_dir().join("files/other").exists());

        corten_base::pki::write_private(&layout.pki_dir().join("backup.key"), "key").unwrap();
        installation.cluster.backup.encryption_key_file = Some("pki/backup.key".into());
        assert!(refuse_to_delete_backups(&installation).is_err());
    }
}
