//! The machine that Corten runs on: its address, its name, and where a cluster's files are on it. The submodules are about a
//! host installed by `corten init` or `corten join`: its settings, units, releases and certificates.

pub(crate) mod account;
pub mod certificates;
pub mod config;
pub mod context;
pub mod detach;
pub mod health;
pub mod identity;
pub(crate) mod kubelet;
pub mod layout;
pub(crate) mod listing;
pub mod logs;
pub mod pods;
pub mod probe;
pub(crate) mod registration;
pub mod release;
pub mod render;
pub mod seed;
pub mod steps;
pub mod token;
pub mod units;

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use corten_api::rules::ip::{Family, PerFamily};
use corten_api::rules::node::is_ready;
use corten_base::shutdown::Shutdown;
use corten_node_agent::traits::CNI_NOT_INITIALIZED;
use k8s_openapi::api::core::v1::Node;
use nix::unistd::{Uid, gethostname};

use crate::cluster::identities;
use crate::cluster::pki::Pki;
use crate::cluster::{HostSettings, NetworkFlags, Networks, address, ports};

const DATA_DIR: &str = "/var/lib/corten";
const RUN_DIR: &str = "/run/corten";
const CONFIG_DIR: &str = "/etc/corten";
/// The directory of a rootless cluster, below each of the user's XDG base directories.
const USERS_DIR: &str = "corten/rootless";

/// The directories of a one-machine cluster.
#[derive(Clone, Debug, Args, serde::Serialize, serde::Deserialize)]
pub struct Paths {
    /// The directory for state that survives a reboot.
    #[arg(long, default_value = DATA_DIR, env = "CORTEN_DATA_DIR")]
    pub data_dir: PathBuf,
    /// The directory for state that does not survive a reboot.
    #[arg(long, default_value = RUN_DIR, env = "CORTEN_RUN_DIR")]
    pub run_dir: PathBuf,
    /// The directory for keys, certificates, the kubeconfig and registry settings.
    #[arg(long, default_value = CONFIG_DIR, env = "CORTEN_CONFIG_DIR")]
    pub config_dir: PathBuf,
}

impl Paths {
    /// The directories of the user's rootless cluster: those that it was made with, or those that a new one gets. Fails
    /// if a flag contradicts the existing cluster, or if that cluster is another user's.
    pub fn of_user(&self) -> Result<Self> {
        let chosen = self.with_users_defaults()?;
        if chosen.is_rootless() {
            return self.saved_in(&chosen);
        }
        Ok(chosen)
    }

    /// These directories, with one below the home directory in place of each that has its default value. The run
    /// directory is not in `XDG_RUNTIME_DIR`, which differs between the ways to log in.
    fn with_users_defaults(&self) -> Result<Self> {
        let choose = |given: &Path, default: &str, variable: &str, in_home: &str| {
            if given != Path::new(default) {
                return Ok(given.to_owned());
            }
            let base = std::env::var_os(variable).map(PathBuf::from);
            base.filter(|base| base.is_absolute())
                .or_else(|| Some(std::env::home_dir()?.join(in_home)))
                .map(|base| base.join(USERS_DIR))
                .context("this user has no home directory")
        };
        let data_dir = choose(&self.data_dir, DATA_DIR, "XDG_DATA_HOME", ".local/share")?;
        let config_dir = choose(&self.config_dir, CONFIG_DIR, "XDG_CONFIG_HOME", ".config")?;
        let run_dir = if self.run_dir == Path::new(RUN_DIR) {
            data_dir.join("run")
        } else {
            self.run_dir.clone()
        };
        Ok(Self {
            data_dir,
            run_dir,
            config_dir,
        })
    }

    /// The directories that a command means: those of the caller's rootless cluster if there is one, and else these.
    /// Fails if a flag contradicts that cluster, or names the rootless cluster of another user.
    pub fn of_caller(&self) -> Result<Self> {
        let chosen = if Uid::effective().is_root() {
            Some(self.clone())
        } else {
            self.with_users_defaults().ok()
        };
        match chosen.filter(Self::is_rootless) {
            Some(chosen) => self.saved_in(&chosen),
            None => Ok(self.clone()),
        }
    }

    /// The directories that the rootless cluster in the configuration directory of `chosen` was made with. Only these
    /// may be used, because `corten down` signals the processes that they name and deletes their entries. `self` has
    /// the flags, which must not name other directories.
    fn saved_in(&self, chosen: &Self) -> Result<Self> {
        #[derive(serde::Deserialize)]
        struct Saved {
            paths: Paths,
        }
        let file = chosen.rootless_file();
        let config_dir = chosen.config_dir.display();
        ensure!(
            file.metadata()?.uid() == Uid::effective().as_raw(),
            "{config_dir} has the rootless cluster of another user: run this as that user"
        );
        let read = || anyhow::Ok(serde_json::from_slice::<Saved>(&std::fs::read(&file)?)?);
        let saved = read()
            .with_context(|| format!("cannot use {}", file.display()))?
            .paths;
        ensure!(
            is_same_dir(&chosen.config_dir, &saved.config_dir),
            "the rootless cluster in {config_dir} was made in {}: if it has moved, correct the directories in {}",
            saved.config_dir.display(),
            file.display()
        );
        for (flag, given, default, own) in [
            ("--data-dir", &self.data_dir, DATA_DIR, &saved.data_dir),
            ("--run-dir", &self.run_dir, RUN_DIR, &saved.run_dir),
        ] {
            ensure!(
                given == Path::new(default) || is_same_dir(given, own),
                "the rootless cluster in {config_dir} has {flag} {}, not {}: leave out that flag and its environment \
                 variable, or name another cluster with --config-dir",
                own.display(),
                given.display()
            );
        }
        Ok(saved)
    }

    /// Whether `corten up --rootless` has made a cluster in these directories.
    pub fn is_rootless(&self) -> bool {
        self.rootless_file().exists()
    }

    /// The file with the directories and the flags that a rootless cluster was last started with.
    pub fn rootless_file(&self) -> PathBuf {
        self.config_dir.join("rootless.json")
    }

    /// The file with the networks that `corten up` last ran with.
    pub fn networks_file(&self) -> PathBuf {
        self.config_dir.join("networks.toml")
    }

    /// Fails unless this process may use the cluster's files: as root, or as the user of a rootless cluster.
    pub fn require_access(&self) -> Result<()> {
        if self.is_rootless() {
            return Ok(());
        }
        require_root()
    }

    /// Fails on a host set up by `init` or `join`, whose files and containers `up` and `down` must not touch.
    pub fn refuse_installed(&self) -> Result<()> {
        if self.config_dir.join("host.toml").exists() {
            bail!("this host was set up by `corten init` or `join`; see `corten host --help`");
        }
        Ok(())
    }

    /// Whether `corten up` has made a cluster in these directories.
    pub fn is_standalone(&self) -> bool {
        self.networks_file().exists()
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.config_dir.join("admin.kubeconfig")
    }

    /// The networks that `corten up` last ran with.
    pub fn networks(&self) -> Result<Networks> {
        let path = self.networks_file();
        match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Networks::default()),
            text => {
                toml::from_str(&text?).with_context(|| format!("cannot use {}", path.display()))
            }
        }
    }

    /// The file that holds the process ID of a running `corten up`.
    pub fn pid_file(&self) -> PathBuf {
        self.run_dir.join("corten.pid")
    }

    /// The file that exists while the cluster of `corten up` is ready. It holds the startup time in milliseconds.
    pub fn ready_file(&self) -> PathBuf {
        self.run_dir.join("ready")
    }

    /// Parent of the pods' cgroups. It depends on the data directory, so that clusters do not touch each other's
    /// containers.
    pub fn cgroup_prefix(&self) -> String {
        if self.data_dir == Path::new(DATA_DIR) {
            return corten_node_agent::paths::CGROUP_PREFIX.to_owned();
        }
        let bytes = self.data_dir.as_os_str().as_encoded_bytes();
        let hash = bytes.iter().fold(5381_u32, |hash, byte| {
            hash.wrapping_mul(33) ^ u32::from(*byte)
        });
        format!("/corten-{hash:08x}")
    }

    /// Where `corten image import` puts images.
    pub fn image_store(&self) -> PathBuf {
        image_store(&self.data_dir)
    }

    /// The log of a detached `corten up`.
    pub fn log_file(&self) -> PathBuf {
        self.data_dir.join("corten.log")
    }
}

/// Whether two paths name one directory. Symbolic links are resolved if the directory exists.
fn is_same_dir(first: &Path, second: &Path) -> bool {
    let resolve = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    resolve(first) == resolve(second)
}

fn image_store(data_dir: &Path) -> PathBuf {
    data_dir.join("node").join("images")
}

/// The image store in the default data directory.
pub fn usual_image_store() -> PathBuf {
    image_store(Path::new(DATA_DIR))
}

/// Whether a node is Ready, or lacks only a CNI provider. The second case counts as up because nobody can install a
/// provider before `corten init` has returned.
pub fn is_node_up(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|it| it.conditions.iter().flatten());
    is_ready(node)
        || conditions.any(|condition| {
            condition
                .message
                .as_ref()
                .is_some_and(|message| message.starts_with(CNI_NOT_INITIALIZED))
        })
}

/// Fails unless this process runs as root, which the roles need for namespaces, mounts and nftables.
pub fn require_root() -> Result<()> {
    if !Uid::effective().is_root() {
        bail!("this must be run as root: try it with sudo");
    }
    Ok(())
}

/// Settings of a one-machine cluster. Creates missing keys and certificates.
pub fn settings(
    paths: &Paths,
    node_ip: Option<PerFamily<IpAddr>>,
    flags: &NetworkFlags,
) -> Result<HostSettings> {
    paths.refuse_installed()?;
    let name = name()?;
    let networks = checked_networks(paths, flags)?;
    let ips = addresses(node_ip, &networks)?;
    let ip = ips.primary();
    save_networks(paths, &networks)?;
    let pki = Pki::ensure(&paths.config_dir.join("pki"))?;
    let names = [
        &name,
        &ip.to_string(),
        "127.0.0.1",
        "kubernetes.default.svc.cluster.local",
    ];
    pki.issue(identities::apiserver(
        &networks,
        names.map(str::to_owned).into(),
    ))?;
    // Put the administrator in `system:masters`, because only `corten init` binds the usual administrators' group to a
    // role, and `corten up` does not.
    let mut admin = identities::admin();
    admin.request.organizations = vec![identities::MASTERS.to_owned()];
    pki.issue([
        admin,
        identities::scheduler(),
        identities::controllers(),
        identities::node_client(&name),
        identities::node_serving(&name, [ip.to_string()]),
    ])?;
    Ok(HostSettings {
        root: "/".into(),
        servers_file: None,
        name,
        ip,
        secondary_ip: ips.secondary(),
        data_dir: paths.data_dir.clone(),
        run_dir: paths.run_dir.clone(),
        pod_log_dir: PathBuf::from("/var/log/pods"),
        pki,
        cgroup_prefix: paths.cgroup_prefix(),
        additional_image_store: None,
        registries: Some(paths.config_dir.join("registries")),
        networks,
        servers: vec![format!("https://127.0.0.1:{}", ports::API)],
        members: Vec::new(),
    })
}

/// The networks of a one-machine cluster: the saved ones, changed by `flags`. Fails if the cluster cannot have them.
pub(crate) fn checked_networks(paths: &Paths, flags: &NetworkFlags) -> Result<Networks> {
    let saved = paths.networks()?;
    let networks = flags.over(&saved);
    config::ClusterConfig {
        networks: networks.clone(),
        ..Default::default()
    }
    .validate()?;
    ensure!(
        networks.extends(&saved) || !paths.data_dir.join("store").exists(),
        "this cluster has the networks {} and {}; they can only gain a second IP family",
        saved.pods,
        saved.services
    );
    Ok(networks)
}

/// Saves the networks of a one-machine cluster for its next start.
pub(crate) fn save_networks(paths: &Paths, networks: &Networks) -> Result<()> {
    let text = toml::to_string(networks)?;
    Ok(corten_base::pki::write_public(
        &paths.networks_file(),
        &text,
    )?)
}

/// The node's addresses from `--node-ip`, with the cluster's primary IP family first. Without the flag, the address in
/// the primary family is detected. As with the kubelet, `0.0.0.0` and `::` ask for the detected address too.
pub(crate) fn addresses(
    given: Option<PerFamily<IpAddr>>,
    networks: &Networks,
) -> Result<PerFamily<IpAddr>> {
    let family = networks.family();
    let Some(given) = given else {
        return address(family).map(PerFamily::single);
    };
    let primary = given.of(family).with_context(|| {
        format!("--node-ip needs an {family} address: that is the cluster's primary family")
    })?;
    let resolve = |ip: IpAddr| {
        if ip.is_unspecified() {
            address(Family::of(ip))
        } else {
            Ok(ip)
        }
    };
    let secondary = given.of(family.other()).map(resolve).transpose()?;
    Ok(PerFamily::single(resolve(primary)?).with(secondary))
}

/// Whether `--node-ip` leaves the node's address to be detected.
pub(crate) fn is_detected(given: Option<PerFamily<IpAddr>>) -> bool {
    given.is_none_or(|given| given.iter().all(IpAddr::is_unspecified))
}

/// The host name in lower case, as a node is named by default.
pub(crate) fn name() -> Result<String> {
    Ok(gethostname()?.to_string_lossy().to_lowercase())
}

/// Removes a file, link or directory tree, unless it is gone already. Fails at a mount point, whose files stay.
pub(crate) fn remove_path(path: &Path) -> std::io::Result<()> {
    named_removal(path, corten_node_agent::tree::remove(path))
}

/// Does [`remove_path`] for a directory of Corten at which an operator may have mounted a disk. Such a disk is emptied.
pub(crate) fn remove_or_empty_disk(dir: &Path) -> std::io::Result<()> {
    if corten_node_agent::host::mounts::is_mounted(dir) && dir.is_dir() {
        return named_removal(dir, corten_node_agent::tree::empty_own_disk(dir));
    }
    remove_path(dir)
}

/// Adds `path` to the error of its removal. A path that does not exist is no error.
fn named_removal(path: &Path, result: std::io::Result<()>) -> std::io::Result<()> {
    match result {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(|error| {
            let message = format!("cannot remove {}: {error}", path.display());
            std::io::Error::new(error.kind(), message)
        }),
    }
}

/// Sleeps for `interval`; returns false as soon as `shutdown` fires.
pub(crate) async fn tick(interval: Duration, shutdown: &Shutdown) -> bool {
    tokio::time::timeout(interval, shutdown.wait())
        .await
        .is_err()
}
