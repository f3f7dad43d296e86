//! The scheduler's configuration. Flags override the configuration file, which overrides the defaults. No socket
//! is opened here, and no other file than upstream's `KubeSchedulerConfiguration`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use corten_api::rules::keys::DEFAULT_SCHEDULER;
use corten_base::config::ConfigError;
use corten_base::tls::TlsFiles;
use corten_client::ClientConfig;
use serde::{Deserialize, Serialize};

use crate::upstream_config::Configuration;

/// All settings of the scheduler.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// How to reach the API servers.
    pub client: ClientConfig,
    /// A file with upstream's `KubeSchedulerConfiguration` (`kubescheduler.config.k8s.io/v1`), which kube-scheduler
    /// takes as `--config`. It sets the profiles with their plugins, weights and scoring strategies, the back-offs and
    /// the leader election. It is read at the start, and replaces `scheduler_name` and `percentage_of_nodes_to_score`.
    pub kube_scheduler_config_file: Option<PathBuf>,
    /// The name of this scheduler. It schedules the pods that have this name in `spec.schedulerName`.
    pub scheduler_name: String,
    /// The address of the admin port, which serves `/livez`, `/readyz` and `/metrics`.
    pub admin_listen: Option<SocketAddr>,
    /// The TLS certificate file of the admin port. Set it together with `admin_key`. Without both, the admin port
    /// serves plain HTTP.
    pub admin_cert: Option<PathBuf>,
    /// The file with the private key of the admin port's TLS certificate. Set it together with `admin_cert`.
    pub admin_key: Option<PathBuf>,
    /// Whether to schedule only while holding the leader election Lease. May be turned off if there is a single
    /// replica.
    pub leader_elect: bool,
    /// The scheduler stops searching for a pod's node once it has found this percentage of all nodes feasible. 0 picks
    /// a percentage from the size of the cluster.
    pub percentage_of_nodes_to_score: u8,
    /// The maximum number of pods that are being bound to their nodes at the same time, at least 1.
    pub binds_at_once: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            client: ClientConfig::default(),
            kube_scheduler_config_file: None,
            scheduler_name: DEFAULT_SCHEDULER.to_owned(),
            admin_listen: Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 10_259))),
            admin_cert: None,
            admin_key: None,
            leader_elect: true,
            percentage_of_nodes_to_score: 0,
            binds_at_once: 256,
        }
    }
}

/// The scheduler's command-line flags. A flag that is given overrides the configuration file.
#[derive(Clone, Debug, Default, Serialize, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub client: ClientConfig,
    /// File with upstream's KubeSchedulerConfiguration: profiles, plugins and scoring strategies.
    #[arg(long)]
    pub kube_scheduler_config_file: Option<PathBuf>,
    /// Schedule the pods that have this name in `spec.schedulerName`.
    #[arg(long)]
    pub scheduler_name: Option<String>,
    /// Address of the admin port, which serves /livez, /readyz and /metrics.
    #[arg(long)]
    pub admin_listen: Option<SocketAddr>,
    /// TLS certificate file of the admin port. Without it, the port serves plain HTTP.
    #[arg(long)]
    pub admin_cert: Option<PathBuf>,
    /// TLS private key file of the admin port.
    #[arg(long)]
    pub admin_key: Option<PathBuf>,
    /// Schedule only while holding the leader election Lease `kube-system/kube-scheduler`.
    #[arg(long)]
    pub leader_elect: Option<bool>,
    /// Stop searching for a pod's node once this percentage of all nodes is found feasible. 0 picks a percentage from
    /// the size of the cluster.
    #[arg(long)]
    pub percentage_of_nodes_to_score: Option<u8>,
}

impl Config {
    /// Validates the configuration and reports all errors together.
    pub fn check(&self) -> Result<(), ConfigError> {
        let mut errors = Vec::new();
        if self.scheduler_name.is_empty() {
            errors.push("scheduler_name is empty".to_owned());
        }
        if self.percentage_of_nodes_to_score > 100 {
            errors.push("percentage_of_nodes_to_score is above 100".to_owned());
        }
        if self.kube_scheduler_config_file.is_some()
            && (self.scheduler_name != DEFAULT_SCHEDULER || self.percentage_of_nodes_to_score != 0)
        {
            errors.push(
                "with kube_scheduler_config_file, set scheduler_name and percentage_of_nodes_to_score in that file"
                    .to_owned(),
            );
        }
        if self.binds_at_once == 0 {
            errors.push("binds_at_once is 0".to_owned());
        }
        if self.admin_cert.is_some() != self.admin_key.is_some() {
            errors.push("admin_cert and admin_key go together".to_owned());
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(ConfigError::Invalid(errors))
        }
    }

    /// Reads and validates the file `kube_scheduler_config_file`, if there is one, without starting anything.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is invalid, or asks for something that Corten's scheduler does not have.
    pub fn check_files(&self) -> Result<(), ConfigError> {
        self.load_files().map(drop)
    }

    /// The profiles and the other settings of scheduling: from `kube_scheduler_config_file`, or else the defaults.
    pub(crate) fn load_files(&self) -> Result<Configuration, ConfigError> {
        let Some(path) = &self.kube_scheduler_config_file else {
            return Ok(Configuration::single(
                &self.scheduler_name,
                self.percentage_of_nodes_to_score,
            ));
        };
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
            path: path.clone(),
            source,
        })?;
        Configuration::parse(&text)
            .map_err(|error| ConfigError::Invalid(vec![format!("{}: {error}", path.display())]))
    }

    /// The admin port's TLS files, if configured. Client certificates are verified against the cluster CA.
    pub(crate) fn admin_tls(&self) -> Option<TlsFiles> {
        let cert = self.admin_cert.clone()?;
        let key = self.admin_key.clone()?;
        let ca = self.client.ca.clone().unwrap_or_default();
        Some(TlsFiles { ca, cert, key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_reported_together() {
        let config = Config {
            scheduler_name: String::new(),
            percentage_of_nodes_to_score: 101,
            ..Config::default()
        };
        let text = config.check().expect_err("faults").to_string();
        assert!(
            text.contains("scheduler_name") && text.contains("percentage"),
            "{text}"
        );
        assert!(Config::default().check().is_ok());
    }

    #[test]
    fn upstreams_file_is_checked_without_starting() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("profiles.yaml");
        let mut config = Config {
            kube_scheduler_config_file: Some(path.clone()),
            ..Config::default()
        };
        assert!(matches!(
            config.check_files(),
            Err(ConfigError::Read { .. })
        ));
        let head = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";
        std::fs::write(&path, format!("{head}parallelism: 0")).expect("written");
        let text = config.check_files().expect_err("invalid").to_string();
        assert!(text.contains("profiles.yaml: parallelism"), "{text}");
        std::fs::write(&path, head).expect("written");
        assert!(config.check_files().is_ok() && config.check().is_ok());
        config.scheduler_name = "other".to_owned();
        assert!(config.check().is_err());
    }
}
