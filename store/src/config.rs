//! The configuration of a store member, with etcd's flag names where the meaning is the same.
//!
//! Invariant: all errors are reported together, and code past `Config::check` sees only validated values.

pub(crate) mod peer;
mod prefixes;
mod settings;

use std::path::PathBuf;

use corten_base::config::{to_table, with_overrides};
use corten_store_core::check;
use serde::{Deserialize, Serialize};

pub(crate) use settings::{Listen, ServerFiles, Settings};

/// The settings of a store member as given in a file or by flags, before validation.
#[derive(Debug, Clone, Serialize, Deserialize, clap::Args)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Name of this member, as it appears in `initial-cluster`.
    #[arg(long, default_value = "default", env = "CORTEN_STORE_NAME")]
    pub name: String,
    /// Directory for this member's Raft log and database.
    #[arg(
        long,
        default_value = "/var/lib/corten/store",
        env = "CORTEN_STORE_DATA_DIR"
    )]
    pub data_dir: PathBuf,
    /// URLs on which to serve clients, each beginning with `http://`, `https://` or `unix:///`. The flag separates them
    /// by commas. May be empty when the store is embedded in another process.
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    pub listen_client_urls: Vec<String>,
    /// URLs on which to serve the other members. The flag separates them by commas.
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:2380")]
    pub listen_peer_urls: Vec<String>,
    /// URLs at which clients can reach this member, as reported to clients. If empty, those of `listen-client-urls`.
    #[arg(long, value_delimiter = ',')]
    pub advertise_client_urls: Vec<String>,
    /// URLs at which the other members can reach this member. If empty, those of `listen-peer-urls`.
    #[arg(long, value_delimiter = ',')]
    pub initial_advertise_peer_urls: Vec<String>,
    /// All members of the cluster as `name=peer-url`, separated by commas. A member with several URLs appears several
    /// times. If empty, the cluster consists of this member alone.
    #[arg(long, default_value = "")]
    pub initial_cluster: String,
    /// Whether to bootstrap a new cluster or to join one that this member was added to.
    #[arg(long, value_enum, default_value_t = ClusterState::New)]
    pub initial_cluster_state: ClusterState,
    /// A name for the new cluster that keeps it apart from other clusters with the same member addresses.
    #[arg(long, default_value = "corten-store")]
    pub initial_cluster_token: String,
    /// TLS certificate file that this member presents to clients on `https://` URLs.
    #[arg(long)]
    pub cert_file: Option<PathBuf>,
    /// Private key file for `cert-file`.
    #[arg(long)]
    pub key_file: Option<PathBuf>,
    /// CA certificate file for verifying client certificates. When set, clients must present a certificate.
    #[arg(long)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Require client certificates, as in etcd. Implied by `trusted-ca-file`.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub client_cert_auth: bool,
    /// TLS certificate file that this member presents to other members, both as a server and as a client.
    #[arg(long)]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key file for `peer-cert-file`.
    #[arg(long)]
    pub peer_key_file: Option<PathBuf>,
    /// CA certificate file for verifying the certificates of other members.
    #[arg(long)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require certificates from other members, as in etcd. They are always required when peer TLS is on.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub peer_client_cert_auth: bool,
    /// Accept only peer certificates with one of these common names, as in etcd. If empty, the common name is not
    /// checked.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub peer_cert_allowed_cn: Vec<String>,
    /// Accept only peer certificates with one of these DNS names or IP addresses (exact match).
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub peer_cert_allowed_hostname: Vec<String>,
    /// Address of the admin port, which serves `/livez`, `/readyz` and `/metrics`, such as `127.0.0.1:2381`. If unset,
    /// they are not served.
    #[arg(long)]
    pub listen_metrics: Option<String>,
    /// Serve only the health checks of the `listen-metrics` port to other hosts, and the metrics only to this host.
    #[arg(long)]
    pub private_metrics: bool,
    /// Milliseconds between the Raft leader's heartbeats.
    #[arg(long, default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Election timeout in milliseconds. Writes resume one to two timeouts after the leader is lost. It must be
    /// at least three round trips between members.
    #[arg(long, default_value_t = 600)]
    pub election_timeout: u64,
    /// Number of Raft log entries between two snapshots.
    #[arg(long, default_value_t = 20_000)]
    pub snapshot_count: u64,
    /// Number of Raft log entries that are kept after a snapshot, so that lagging followers can catch up from the log.
    #[arg(long, default_value_t = 5_000)]
    pub snapshot_catchup_entries: u64,
    /// Size of the Raft log in bytes at which a snapshot is taken, even before `snapshot-count` is reached.
    #[arg(long, default_value_t = 256 << 20)]
    pub snapshot_log_bytes: u64,
    /// Seconds between checkpoints of the remaining lease TTLs. After a leader change a lease may live this much
    /// longer.
    #[arg(long, default_value_t = 60)]
    pub lease_checkpoint_interval: u64,
    /// Whether `auto-compaction-retention` is a time (`periodic`) or a number of revisions (`revision`).
    #[arg(long, value_enum, default_value_t = CompactionMode::Periodic)]
    pub auto_compaction_mode: CompactionMode,
    /// How much history automatic compaction keeps. If `auto-compaction-mode` is `periodic`, this is a duration such as
    /// 5m or 1h30m, and a bare number means hours. If it is `revision`, this is a number of revisions. 0 turns
    /// automatic compaction off, which suits Corten's API server because it compacts regularly itself.
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
    /// Seconds between automatic compactions when `auto-compaction-mode` is `revision`.
    #[arg(long, default_value_t = 300)]
    pub auto_compaction_interval: u64,
    /// Seconds between corruption checks, which compare the data hashes of all members. Each member reads all its keys
    /// for a check. 0 turns the checks off.
    #[arg(long, default_value_t = 3600)]
    pub corruption_check_interval: u64,
    /// Whether a damaged or diverged member repairs itself from the others (`auto`), or waits for an operator (`off`).
    /// A repair needs a quorum of the others, runs at most once an hour, and sets the damaged files aside.
    #[arg(long, value_enum, default_value_t = Repair::Auto)]
    pub repair: Repair,
    /// Limit on the store's size in bytes. Above the limit, only reads, deletes and compaction work. 0 means no limit.
    #[arg(long, default_value_t = 0)]
    pub quota_backend_bytes: u64,
    /// Free disk space in bytes that the store leaves for compaction. With less free space, the disk counts as full,
    /// and puts are rejected as with `quota-backend-bytes`. 0 means no reserve.
    #[arg(long, default_value_t = 256 << 20)]
    pub disk_reserve_bytes: u64,
    /// Size quotas for key prefixes, such as /registry/events/=512MiB. A quota counts the bytes of keys and values at
    /// the current revision. When a prefix is over its quota, only puts that make it larger are rejected.
    #[arg(long, value_delimiter = ',', value_name = "PREFIX=SIZE")]
    pub prefix_quota: Vec<String>,
    /// Size limit of a client request in bytes, enforced by the member that receives it.
    #[arg(long, default_value_t = check::REQUEST_BYTES_MAX)]
    pub max_request_bytes: usize,
    /// Maximum number of operations in a transaction, including nested ones.
    #[arg(long, default_value_t = check::TXN_OPS_MAX)]
    pub max_txn_ops: usize,
    /// Maximum concurrent streams per client connection. Older etcd clients use one per watcher.
    #[arg(long, default_value_t = 10_000)]
    pub max_concurrent_streams: u32,
    /// Lifetime of an auth token in seconds.
    #[arg(long, default_value_t = 300)]
    pub auth_token_ttl: u64,
    /// The bcrypt cost for hashing user passwords, from 4 to 31. Each step doubles the time of a login.
    #[arg(long, default_value_t = 10)]
    pub bcrypt_cost: u32,
    /// Highest cluster level that this member accepts. The cluster level is the set of log entry formats in use, like
    /// etcd's cluster version. It rises automatically to what all members accept, and never falls. To keep a rollback
    /// possible after an upgrade, set this to the older version's level.
    #[arg(long, default_value_t = crate::known_level())]
    pub max_level: u32,
    /// When to raise the cluster level, the set of log entry formats in use. With `auto` it rises as soon as all
    /// members support a higher level. With `held` it rises at once only in a new cluster, and later only up to the
    /// number in the key `/corten/finalized-level`. Give all members the same value, because the current leader's value
    /// applies.
    #[arg(long, value_enum, default_value_t)]
    pub raise_level: crate::RaiseLevel,
    /// Largest size in bytes of RocksDB's block cache, which holds recently read parts of the database files. A member
    /// with less than 128 MiB of such files and fewer than 8,000 requests a second uses only a part of it.
    #[arg(long, default_value_t = 32 << 20)]
    pub block_cache_bytes: usize,
    /// Largest size in bytes of the cache that holds the newest versions of recently written keys. A member uses the
    /// same part of it as of `block-cache-bytes`.
    #[arg(long, default_value_t = 32 << 20)]
    pub head_cache_bytes: usize,
    /// Size in bytes of RocksDB's memtables, which hold written data until it is flushed to the database files.
    #[arg(long, default_value_t = 32 << 20)]
    pub memtable_bytes: usize,
}

/// Whether the retention of automatic compaction is a duration or a number of revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum CompactionMode {
    /// Keep the history of a period of time.
    #[default]
    Periodic,
    /// Keep a fixed number of revisions.
    Revision,
}

/// What a store member does when its data is damaged or has diverged from the other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Repair {
    /// The member repairs itself with the data of the other members.
    #[default]
    Auto,
    /// The member serves no clients until an operator replaces it.
    Off,
}

/// Whether a starting store member creates a new cluster or joins an existing one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ClusterState {
    /// Bootstrap a new cluster together with the other members in --initial-cluster.
    #[default]
    New,
    /// Join an existing cluster to which this member has already been added.
    Existing,
}

impl Default for Config {
    fn default() -> Self {
        #[derive(clap::Parser)]
        struct Defaults {
            #[command(flatten)]
            config: Config,
        }
        // The defaults are defined only once, on the flags, so they are obtained by parsing an empty command line.
        let parsed: Defaults = clap::Parser::parse_from(["corten-store"]);
        parsed.config
    }
}

/// A configuration that cannot be used, with everything that is wrong with it.
#[derive(Debug, thiserror::Error)]
#[error("the configuration is not usable: {}", .0.join("; "))]
pub struct ConfigError(pub Vec<String>);

impl Config {
    /// The configuration of an embedded member, which serves only its own process and loopback peers.
    pub fn embedded(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen_client_urls: Vec::new(),
            listen_peer_urls: Vec::new(),
            ..Self::default()
        }
    }

    /// Combines the configuration `file` with the `flags`. A value that was given on the command line or in the
    /// environment overrides the file.
    pub fn merge(
        file: Self,
        flags: Self,
        given: &clap::ArgMatches,
    ) -> Result<Self, corten_base::config::ConfigError> {
        // Every flag has a default value, so only clap's `value_source` shows which flags were really given.
        let mut flags = to_table(&flags)?;
        flags.retain(|name, _| {
            let source = given.value_source(&name.replace('-', "_"));
            source.is_some_and(|source| source != clap::parser::ValueSource::DefaultValue)
        });
        with_overrides(&file, flags)
    }
}

#[cfg(test)]
mod tests;
