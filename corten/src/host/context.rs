//! What the tasks of the host daemon share.

use std::sync::Arc;

use corten_base::admin::AdminServer;
use corten_base::shutdown::Shutdown;
use corten_client::Client;
use corten_client::cache::Cache;
use k8s_openapi::api::core::v1::Node;

use super::config::Installation;
use super::units::Units;

/// What each task of the daemon is given.
#[derive(Clone)]
pub struct Context {
    /// The host's settings as they were at the daemon's start.
    pub installation: Arc<Installation>,
    /// Starts and stops the host's units.
    pub units: Arc<dyn Units>,
    /// The API client, with the host daemon's identity.
    pub client: Client,
    /// A cache that holds only this host's Node.
    pub own_node: Cache<Node>,
    /// The daemon's health checks and metrics.
    pub admin: AdminServer,
    /// The host daemon's shutdown signal, which fires at SIGTERM.
    pub shutdown: Shutdown,
}
