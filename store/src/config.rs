//! The configuration of a member, with etcd's flag names where the meaning is the same.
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

/// Raw values, from a file or from flags.
#[derive(Debug, Clone, Serialize, Deserialize, clap::Args)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Name of this member, as in --initial-cluster.
    #[arg(long, default_value = "default", env = "CORTEN_STORE_NAME")]
    pub name: String,
    /// Directory of this member's log and state.
    #[arg(
        long,
        default_value = "/var/lib/corten/store",
        env = "CORTEN_STORE_DATA_DIR"
    )]
    pub data_dir: PathBuf,
    /// Where to serve clients: http://, https:// or unix:///path. May be empty when embedded.
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    pub listen_client_urls: Vec<String>,
    /// Where to serve other members.
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:2380")]
    pub listen_peer_urls: Vec<String>,
    /// Where clients reach this member; shown to them. Default: the listen URLs.
    #[arg(long, value_delimiter = ',')]
    pub advertise_client_urls: Vec<String>,
    /// Where other members reach this member. Default: the listen URLs.
    #[arg(long, value_delimiter = ',')]
    pub initial_advertise_peer_urls: Vec<String>,
    /// All members as name=peer-url, separated by commas; a member with several URLs appears several times.
    /// Default: this member alone.
    #[arg(long, default_value = "")]
    pub initial_cluster: String,
    /// Whether to bootstrap a new cluster or to join one that this member was added to.
    #[arg(long, value_enum, default_value_t = ClusterState::New)]
    pub initial_cluster_state: ClusterState,
    /// Keeps clusters with the same addresses apart.
    #[arg(long, default_value = "corten-store")]
    pub initial_cluster_token: String,
    /// Certificate of the client port (server side).
    #[arg(long)]
    pub cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file.
    #[arg(long)]
    pub key_file: Option<PathBuf>,
    /// CA for client certificates. When set, clients must present one.
    #[arg(long)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Require client certificates, as in etcd. Implied by --trusted-ca-file.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub client_cert_auth: bool,
    /// Certificate for other members, as server and as client.
    #[arg(long)]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file.
    #[arg(long)]
    pub peer_key_file: Option<PathBuf>,
    /// CA for peer certificates.
    #[arg(long)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require peer certificates, as in etcd. Always the case with peer TLS.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub peer_client_cert_auth: bool,
    /// Accept only peer certificates with one of these common names, as in etcd.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub peer_cert_allowed_cn: Vec<String>,
    /// Accept only peer certificates with one of these DNS names or IP addresses (exact match).
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub peer_cert_allowed_hostname: Vec<String>,
    /// Address of the admin port (livez, readyz, metrics), as in 127.0.0.1:2381. Default: none.
    #[arg(long)]
    pub listen_metrics: Option<String>,
    /// Give other hosts only the health checks of that port, and not its metrics.
    #[arg(long)]
    pub private_metrics: bool,
    /// Milliseconds between heartbeats.
    #[arg(long, default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Election timeout in milliseconds. Writes resume one to two timeouts after the leader is lost. It must be
    /// at least three round trips between members.
    #[arg(long, default_value_t = 600)]
    pub election_timeout: u64,
    /// Log entries between snapshots.
    #[arg(long, default_value_t = 20_000)]
    pub snapshot_count: u64,
    /// Entries kept behind a snapshot for followers that lag.
    #[arg(long, default_value_t = 5_000)]
    pub snapshot_catchup_entries: u64,
    /// Log bytes after which a snapshot is taken even before --snapshot-count.
    #[arg(long, default_value_t = 256 << 20)]
    pub snapshot_log_bytes: u64,
    /// Seconds between checkpoints of the remaining lease TTLs. After a leader change a lease may live this much
    /// longer.
    #[arg(long, default_value_t = 60)]
    pub lease_checkpoint_interval: u64,
    /// Whether --auto-compaction-retention is a time or a number of revisions.
    #[arg(long, value_enum, default_value_t = CompactionMode::Periodic)]
    pub auto_compaction_mode: CompactionMode,
    /// History kept by automatic compaction: a duration such as 5m or 1h30m (a bare number means hours), or a number of
    /// revisions. 0 disables it; Corten's API server compacts regularly.
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
    /// Seconds between checks when --auto-compaction-mode is revision.
    #[arg(long, default_value_t = 300)]
    pub auto_compaction_interval: u64,
    /// Seconds between hash comparisons of all members, for which each reads all its keys. 0 disables them.
    #[arg(long, default_value_t = 3600)]
    pub corruption_check_interval: u64,
    /// Whether a damaged or diverged member repairs itself from the others, or waits for an operator. A repair needs a
    /// quorum of the others, runs at most once an hour, and sets the damaged files aside.
    #[arg(long, value_enum, default_value_t = Repair::Auto)]
    pub repair: Repair,
    /// Limit of the store's size in bytes; beyond it only reads, deletes and compaction work. 0: none.
    #[arg(long, default_value_t = 0)]
    pub quota_backend_bytes: u64,
    /// Free disk space in bytes reserved for the log, deletes and compaction. Below it, puts are rejected as with
    /// --quota-backend-bytes. 0: no reserve.
    #[arg(long, default_value_t = 256 << 20)]
    pub disk_reserve_bytes: u64,
    /// Quotas per key prefix, such as /registry/events/=512MiB, in bytes of keys and values at the current revision.
    /// Over its quota, only puts that grow the prefix are rejected.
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
    /// Cost of bcrypt for the passwords of users, from 4 to 31: each step doubles the time of a login.
    #[arg(long, default_value_t = 10)]
    pub bcrypt_cost: u32,
    /// Highest cluster level that this member accepts. The level rises automatically to what all members accept, and
    /// never falls. To keep a rollback possible after an upgrade, set this to the older version's level.
    #[arg(long, default_value_t = crate::known_level())]
    pub max_level: u32,
    /// When the cluster level rises. Give all members the same value: the leader's applies.
    #[arg(long, value_enum, default_value_t)]
    pub raise_level: crate::RaiseLevel,
    /// Memory for blocks of table files, in bytes.
    #[arg(long, default_value_t = 32 << 20)]
    pub block_cache_bytes: usize,
    /// Memory for the newest versions of keys that were written lately, in bytes.
    #[arg(long, default_value_t = 32 << 20)]
    pub head_cache_bytes: usize,
    /// Memory for rows not yet flushed, in bytes.
    #[arg(long, default_value_t = 32 << 20)]
    pub memtable_bytes: usize,
}

/// What the retention of automatic compaction counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum CompactionMode {
    /// Time.
    #[default]
    Periodic,
    /// Revisions.
    Revision,
}

/// What becomes of a damaged member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Repair {
    /// It repairs itself from the others.
    #[default]
    Auto,
    /// It serves no clients until an operator replaces it.
    Off,
}

/// Whether the cluster exists already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ClusterState {
    /// Bootstrap it together with the other members listed.
    #[default]
    New,
    /// Join it; a member added this one before.
    Existing,
}

impl Default for Config {
    fn default() -> Self {
        #[derive(clap::Parser)]
        struct Defaults {
            #[command(flatten)]
            config: Config,
        }
        // One place for defaults: the flags.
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

    /// What was given on the command line or in the environment wins over the file.
    pub fn merge(
        file: Self,
        flags: Self,
        given: &clap::ArgMatches,
    ) -> Result<Self, corten_base::config::ConfigError> {
        // These flags have etcd's defaults, so only clap knows which were given.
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
