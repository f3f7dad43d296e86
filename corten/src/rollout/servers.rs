//! Where a host finds the host daemons of the servers, which offer releases and the cluster's configuration.

use http::Uri;
use rand::seq::SliceRandom;

use crate::cluster::{ports, url};
use crate::host::config::Installation;

/// The URLs of the servers' host daemons. The order is random, which spreads the hosts over the servers.
/// The configured addresses follow those of the live servers, because a host behind NAT may reach only a load balancer.
pub(crate) fn daemon_urls(installation: &Installation) -> Vec<String> {
    let live = std::fs::read_to_string(installation.layout.servers_file()).unwrap_or_default();
    let mut apis: Vec<String> = live.lines().map(str::to_owned).collect();
    let mut configured = installation.servers();
    configured.retain(|server| !apis.contains(server));
    apis.shuffle(&mut rand::rng());
    configured.shuffle(&mut rand::rng());
    apis.extend(configured);
    let beside = |api: &String| {
        let api: Uri = api.parse().ok()?;
        Some(url(api.host()?.trim_matches(['[', ']']), ports::RELEASES))
    };
    apis.iter().filter_map(beside).collect()
}
