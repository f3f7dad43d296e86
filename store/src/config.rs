//! What an operator may set, under etcd's flag names where the meaning is the same.
//!
//! Does nothing with the values beyond checking them. Invariant: all faults of a configuration are reported together,
//! and nothing past `Config::check` sees a value that was not checked.

pub(crate) mod peer;
mod prefixes;
mod settings;

use std::path::PathBuf;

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
    /// Folder of this member's log and state.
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
    /// Whether to found the cluster or to join one that this member was added to.
    #[arg(long, value_enum, default_value_t = ClusterState::New)]
    pub initial_cluster_state: ClusterState,
    /// Keeps clusters with the same addresses apart.
    #[arg(long, default_value = "corten-store")]
    pub initial_cluster_token: String,
    /// Certificate of the client port (server side).
    #[arg(long)]
    pub cert_file: Option<PathBuf>,
    /// Its key.
    #[arg(long)]
    pub key_file: Option<PathBuf>,
    /// Authority of client certificates; with it, clients must show one.
    #[arg(long)]
    pub trusted_ca_file: Option<PathBuf>,
    /// As in etcd: clients must show a certificate. They must whenever --trusted-ca-file is given, with or without this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub client_cert_auth: bool,
    /// Certificate for other members, as server and as client.
    #[arg(long)]
    pub peer_cert_file: Option<PathBuf>,
    /// Its key.
    #[arg(long)]
    pub peer_key_file: Option<PathBuf>,
    /// Authority of the members' certificates.
    #[arg(long)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// As in etcd: members must show a certificate. They always must where they speak TLS.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub peer_client_cert_auth: bool,
    /// Of those with a certificate of that authority, only these common names may speak as members. As in etcd.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub peer_cert_allowed_cn: Vec<String>,
    /// The same by DNS names and addresses in the certificates, letter by letter.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub peer_cert_allowed_hostname: Vec<String>,
    /// Address of the admin port (livez, readyz, metrics), as in 127.0.0.1:2381. Default: none.
    #[arg(long)]
    pub listen_metrics: Option<String>,
    /// Milliseconds between heartbeats.
    #[arg(long, default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Milliseconds that a leader may be silent before it counts as gone. Writes resume one to two of these later.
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
    /// Seconds between two checkpoints of what a lease has left. After a change of leader a lease may live this much longer.
    #[arg(long, default_value_t = 60)]
    pub lease_checkpoint_interval: u64,
    /// Whether --auto-compaction-retention is a time or a number of revisions.
    #[arg(long, value_enum, default_value_t = CompactionMode::Periodic)]
    pub auto_compaction_mode: CompactionMode,
    /// History that is kept when the store compacts by itself: a time as in 5m or 1h30m (a bare number: hours), or a number
    /// of revisions. 0: it does not; Corten's API server compacts regularly.
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
    /// Seconds between two looks at the number of revisions, when --auto-compaction-mode is revision.
    #[arg(long, default_value_t = 300)]
    pub auto_compaction_interval: u64,
    /// Seconds between two comparisons of all members' keys, for which each reads all of its own; 0: none.
    #[arg(long, default_value_t = 3600)]
    pub corruption_check_interval: u64,
    /// What a member does that finds its own files damaged, or whose keys differ from the others': repair itself from the
    /// others while they are a quorum (at most once an hour, the damaged files are set aside), or wait for an operator.
    #[arg(long, value_enum, default_value_t = Repair::Auto)]
    pub repair: Repair,
    /// Limit of the store's size in bytes; beyond it only reads, deletes and compaction work. 0: none.
    #[arg(long, default_value_t = 0)]
    pub quota_backend_bytes: u64,
    /// Bytes of the disk that puts leave free, so that the log, deletes and compaction go on when it is full otherwise. With
    /// less, the store is full as with --quota-backend-bytes, until there is more. 0: none.
    #[arg(long, default_value_t = 256 << 20)]
    pub disk_reserve_bytes: u64,
    /// Limits for keys that begin with something, as in /registry/events/=512MiB: bytes of keys and values at the newest
    /// revision. Beyond one, puts below its prefix are refused unless they make nothing larger; everything else goes on.
    #[arg(long, value_delimiter = ',', value_name = "PREFIX=SIZE")]
    pub prefix_quota: Vec<String>,
    /// Largest request of a client, in bytes. Members may differ: whoever is asked judges.
    #[arg(long, default_value_t = check::REQUEST_BYTES_MAX)]
    pub max_request_bytes: usize,
    /// Operations that a transaction may have, those of transactions within it included.
    #[arg(long, default_value_t = check::TXN_OPS_MAX)]
    pub max_txn_ops: usize,
    /// Requests that a client may have under way on one connection. Each watcher of etcd's older clients is one.
    #[arg(long, default_value_t = 10_000)]
    pub max_concurrent_streams: u32,
    /// Seconds that a token of Authenticate is good for.
    #[arg(long, default_value_t = 300)]
    pub auth_token_ttl: u64,
    /// Cost of bcrypt for the passwords of users, from 4 to 31: each step doubles the time of a login.
    #[arg(long, default_value_t = 10)]
    pub bcrypt_cost: u32,
    /// Highest cluster level that this member admits. The level rises by itself to what all members admit, and never goes
    /// down: hold it at the older version's after an upgrade, as long as going back is to stay possible.
    #[arg(long, default_value_t = corten_store_core::level::KNOWN)]
    pub max_level: u32,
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
    /// It serves nobody until an operator replaces it.
    Off,
}

/// Whether the cluster exists already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ClusterState {
    /// Found it, together with the other members listed.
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
    /// A member for one process, which serves nobody but its own process and loopback peers.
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
    ) -> Result<Self, serde_json::Error> {
        let mut merged = serde_json::to_value(file)?;
        let flags = serde_json::to_value(flags)?;
        if let (Some(merged), Some(flags)) = (merged.as_object_mut(), flags.as_object()) {
            for (name, value) in flags {
                let source = given.value_source(&name.replace('-', "_"));
                if source.is_some_and(|source| source != clap::parser::ValueSource::DefaultValue) {
                    merged.insert(name.clone(), value.clone());
                }
            }
        }
        serde_json::from_value(merged)
    }

    /// The configuration as a file would have it.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        toml::to_string_pretty(self)
    }
}

#[cfg(test)]
mod tests;
