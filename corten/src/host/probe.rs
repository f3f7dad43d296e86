//! Reads `/readyz`, `/version` or `/metrics` of a unit on this host.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::config::Installation;
use super::units::Unit;
use crate::cluster::ports;
use crate::cluster::roles::Role;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The path that tells whether `unit` has started well. It leaves out the checks that no restart can change: all of the
/// host daemon's readiness, which covers backups and certificates, and the speed of the store's disk.
pub(crate) fn path_of_health(unit: Unit) -> &'static str {
    match unit {
        Unit::Host => "/livez",
        Unit::Role(Role::Store) => "/readyz?exclude=disk-speed",
        Unit::Role(_) => "/readyz",
    }
}

/// The body of a GET on the unit's admin port. Fails unless a 2xx response arrives within two seconds.
pub async fn get(installation: &Installation, unit: Unit, path: &str) -> Result<String> {
    get_within(installation, unit, path, TIMEOUT).await
}

/// Sends a GET for `path` to the unit's admin port and returns the body, like [`get`]. Fails unless a 2xx response
/// arrives within `timeout`.
pub async fn get_within(
    installation: &Installation,
    unit: Unit,
    path: &str,
    timeout: Duration,
) -> Result<String> {
    let local = Ipv4Addr::LOCALHOST.into();
    let (scheme, ip, port) = match unit {
        Unit::Host => ("http", local, ports::HOST),
        Unit::Role(Role::Store) => ("http", installation.host.ip, ports::STORE_METRICS),
        Unit::Role(Role::Apiserver) => ("https", local, ports::API),
        Unit::Role(Role::Scheduler) => ("http", local, ports::SCHEDULER),
        Unit::Role(Role::Controllers) => ("http", local, ports::CONTROLLERS),
        Unit::Role(Role::NodeAgent) => ("http", local, ports::NODE_AGENT_HEALTH),
        Unit::Role(Role::Proxy) => ("http", local, installation.cluster.networks.proxy_port()),
    };
    let files = installation.pki().tls(installation.identity());
    let tls = (scheme == "https")
        .then(|| corten_base::tls::client_config(&files))
        .transpose()?;
    let request = http::Request::get(format!("{scheme}://{}{path}", SocketAddr::new(ip, port)))
        .body(Bytes::new())?;
    let response =
        tokio::time::timeout(timeout, Box::pin(crate::cluster::https::send(request, tls))).await;
    let response = response.context("no response")??;
    let body = String::from_utf8_lossy(response.body()).into_owned();
    let failed = || {
        body.lines()
            .filter(|line| !line.starts_with("[+]"))
            .collect::<Vec<_>>()
            .join("; ")
    };
    ensure!(
        response.status().is_success(),
        "{}: {}",
        response.status(),
        failed()
    );
    Ok(body)
}
