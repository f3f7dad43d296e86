//! Where the files of an installed host are. Every path is below one root, so that one machine can play several hosts.

use std::path::{Path, PathBuf};

use super::Paths;
use super::units::Unit;
use crate::cluster::AUDIT_DIR;
use crate::cluster::roles::Role;

/// The directories of a host made by `corten init` or `corten join`.
#[derive(Clone, Debug, clap::Args)]
pub struct Layout {
    /// Directory that holds the host's etc, opt, run and var.
    #[arg(long, default_value = "/", env = "CORTEN_ROOT", value_name = "DIR", value_parser = absolute)]
    pub root: PathBuf,
}

fn absolute(text: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(text)
}

impl Layout {
    /// Whether the root is `/`, so that the paths are the machine's own and not those of a lab host.
    pub fn is_system(&self) -> bool {
        self.root == Path::new("/")
    }

    /// The directory for settings, keys and kubeconfigs.
    pub fn config_dir(&self) -> PathBuf {
        self.root.join("etc/corten")
    }

    /// The directory for keys and certificates.
    pub fn pki_dir(&self) -> PathBuf {
        self.config_dir().join("pki")
    }

    /// The directory for state that survives a reboot.
    pub fn data_dir(&self) -> PathBuf {
        self.root.join("var/lib/corten")
    }

    /// The directory for state that does not survive a reboot.
    pub fn run_dir(&self) -> PathBuf {
        self.root.join("run/corten")
    }

    /// The directory for container logs.
    pub fn pod_log_dir(&self) -> PathBuf {
        self.root.join("var/log/pods")
    }

    /// The directory of the API server's audit log, unless a setting names another.
    pub fn audit_dir(&self) -> PathBuf {
        self.data_dir().join(AUDIT_DIR)
    }

    /// The default destination of backups.
    pub fn backup_dir(&self) -> PathBuf {
        self.data_dir().join("backups")
    }

    /// The file that records which directory has got this server's last backup.
    pub fn backup_destination_file(&self) -> PathBuf {
        self.data_dir().join("backup-destination")
    }

    /// The directory with the journal and the temporary files of a restore that is in progress.
    pub fn restore_dir(&self) -> PathBuf {
        self.data_dir().join("restore")
    }

    /// The file that exists while a restore exchanges the store's files. No unit starts meanwhile.
    pub fn swap_marker(&self) -> PathBuf {
        self.data_dir().join("restore-in-progress")
    }

    /// The host's part of the cluster's configuration, as it is in force.
    pub fn applied_file(&self) -> PathBuf {
        self.config_dir().join("applied.json")
    }

    /// The text that `cluster.toml` had before Corten last replaced it.
    pub fn previous_cluster_file(&self) -> PathBuf {
        self.config_dir().join("cluster.toml.previous")
    }

    /// A copy of the host's settings for operators to read and edit. `corten init` and `corten config apply` read it.
    pub fn cluster_file(&self) -> PathBuf {
        self.config_dir().join("cluster.toml")
    }

    /// This host's identity and installation progress; written by `init`, `join` and `reset`.
    pub fn host_file(&self) -> PathBuf {
        self.config_dir().join("host.toml")
    }

    /// The file with the ID under which the cluster's inventory of manifests knows this server.
    pub fn manifests_id_file(&self) -> PathBuf {
        self.data_dir().join("manifests-id")
    }

    /// The journal of this host's latest step in a change of the configuration.
    pub fn configuration_step_file(&self) -> PathBuf {
        self.data_dir().join("configuration-step.json")
    }

    /// The file that lists the store members as this host last saw them.
    pub fn members_file(&self) -> PathBuf {
        self.data_dir().join("members.json")
    }

    /// The file that lists the API servers as this host last saw them.
    pub fn servers_file(&self) -> PathBuf {
        self.data_dir().join("api-servers")
    }

    /// The administrator's kubeconfig, whose permissions come from a ClusterRoleBinding.
    pub fn kubeconfig(&self) -> PathBuf {
        self.config_dir().join("admin.kubeconfig")
    }

    /// The kubeconfig in `system:masters`, for when RBAC locks everybody out.
    pub fn break_glass_kubeconfig(&self) -> PathBuf {
        self.config_dir().join("super-admin.kubeconfig")
    }

    /// An optional TOML file that is merged over a role's rendered settings.
    pub fn role_overrides(&self, role: Role) -> PathBuf {
        self.config_dir()
            .join(format!("roles/{}.toml", role.name()))
    }

    /// The file with a role's complete settings, which is generated again each time the role starts.
    pub fn role_config(&self, role: Role) -> PathBuf {
        self.run_dir().join(format!("config/{}.toml", role.name()))
    }

    /// A unit's log when systemd does not run it.
    pub fn log_file(&self, unit: Unit) -> PathBuf {
        self.root
            .join(format!("var/log/corten/{}.log", unit.name()))
    }

    /// The file with the error that has last ended a unit. It is in the run directory, which is in memory, so that it
    /// can be written while the disks are full.
    pub fn termination_log(&self, unit: Unit) -> PathBuf {
        self.run_dir().join(format!("config/{}.error", unit.name()))
    }

    /// The symbolic link that provides the `corten` command, unless the newest release is a Debian package.
    /// `install.sh` or staging a release creates the link.
    pub fn command_link(&self) -> PathBuf {
        self.root.join("usr/local/bin/corten")
    }

    /// The directory that holds all releases. It is not below `/var`, because SELinux lets no service start from there.
    pub fn releases_dir(&self) -> PathBuf {
        self.root.join("opt/corten")
    }

    /// The directory of the release `version`, with its executables in `bin`.
    pub fn release_dir(&self, version: &str) -> PathBuf {
        self.releases_dir().join(version)
    }

    /// The public keys whose releases this host runs; optional, and written by the operator.
    pub fn release_keys_file(&self) -> PathBuf {
        self.config_dir().join("release-keys")
    }

    /// The file with the digests of a release that this host has accepted without a signature. It is outside the
    /// release's directory, so that no package can bring such a file along.
    pub fn accepted_file(&self, version: &str) -> PathBuf {
        self.data_dir().join(format!("accepted/{version}.sha256"))
    }

    /// The directory with one symbolic link for each unit, which points to the release that the unit starts from.
    pub fn links_dir(&self) -> PathBuf {
        self.releases_dir().join("run")
    }

    /// The symbolic link to the release that a unit starts from.
    pub fn link(&self, unit: Unit) -> PathBuf {
        self.links_dir().join(unit.name())
    }

    /// The `corten` executable behind a unit's link.
    pub fn launcher(&self, unit: Unit) -> PathBuf {
        self.link(unit).join("bin/corten")
    }

    /// This host's data, run and configuration directories, as the `Paths` type that `corten up` uses.
    pub fn paths(&self) -> Paths {
        Paths {
            data_dir: self.data_dir(),
            run_dir: self.run_dir(),
            config_dir: self.config_dir(),
        }
    }
}
