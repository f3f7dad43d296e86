//! API server addresses and client credentials: one struct for TOML and flags. No IO; see `connect`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// How to reach the API servers. Flatten it into a component's arguments and configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[serde(default, deny_unknown_fields)]
pub struct ClientConfig {
    /// API servers, as `https://host:6443`; tried in turn.
    #[arg(
        long = "server",
        env = "CORTEN_SERVERS",
        value_delimiter = ',',
        id = "servers"
    )]
    pub servers: Vec<String>,
    /// PEM file of the CA that signed the API servers' certificates.
    #[arg(long = "ca", id = "ca")]
    pub ca: Option<PathBuf>,
    /// PEM file of our client certificate.
    #[arg(long = "cert", id = "cert")]
    pub cert: Option<PathBuf>,
    /// PEM file of our client key.
    #[arg(long = "key", id = "key")]
    pub key: Option<PathBuf>,
    /// File with the live API servers, one URL a line; read for each connection and tried before `--server`.
    #[arg(long = "servers-file", id = "servers_file")]
    pub servers_file: Option<PathBuf>,
}
