//! The daemon's task that holds the virtual IP while this server has the Lease `kube-system/corten-vip` and a ready API server.
//!
//! Invariant: the address has a kernel lifetime that expires before the Lease does, so a daemon that is killed, hangs or is
//! cut off loses the address without doing anything.

mod interface;

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Result;
use corten_client::leader::{LeaderConfig, LeaderElector};
use corten_client::{Client, ClientConfig};
use prometheus_client::metrics::gauge::Gauge;

use self::interface::Interface;
use super::daemon::Context;
use super::{probe, tick};
use crate::cluster::{ports, url};
use crate::roles::Role;

/// Other servers take the Lease over after seeing no renewal for this long.
const LEASE_DURATION: Duration = Duration::from_secs(5);
/// Lifetime of the address, counted from when the renewal of the Lease was sent.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(3);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How often readiness and the Lease are read; a planned handover takes about this long.
const POLL: Duration = Duration::from_millis(250);

pub(super) async fn run(context: Context) {
    let installation = &context.installation;
    let Some(vip) = installation
        .cluster
        .vip
        .filter(|_| installation.is_server())
    else {
        return;
    };
    let held = Gauge::default();
    context.admin.with_registry(|registry| {
        registry.register(
            "corten_host_vip_held",
            "Whether this host holds the virtual IP",
            held.clone(),
        );
    });
    while let Err(error) = Box::pin(campaign(&context, vip.addr(), &held)).await {
        tracing::error!(%vip, "cannot hold the virtual IP: {error:#}");
        context
            .admin
            .readiness()
            .set("vip", Err(format!("{error:#}")));
        held.set(0);
        // Long enough for another server to take the Lease.
        if !tick(2 * LEASE_DURATION, &context.shutdown).await {
            return;
        }
    }
}

/// Runs until shutdown; fails when the interface cannot be configured.
async fn campaign(context: &Context, vip: Ipv4Addr, held: &Gauge) -> Result<()> {
    let interface = Interface::with_address(context.installation.host.ip)?;
    let mut elector = elector(context)?;
    context.admin.readiness().set("vip", Ok(()));
    let mut renewed: Option<Instant> = None;
    loop {
        let running = tick(POLL, &context.shutdown).await;
        let ready = running
            && probe::get(&context.installation, Role::Apiserver.into(), "/readyz")
                .await
                .is_ok();
        if ready && renewed.is_some_and(|at| at.elapsed() < RENEW_INTERVAL) {
            continue;
        }
        let sent = Instant::now();
        let holds = if ready {
            elector.attempt().await
        } else {
            Ok(false)
        };
        match (holds, lifetime_seconds(sent.elapsed())) {
            (Ok(true), Some(seconds)) => {
                interface.add(vip, seconds).await?;
                if renewed.replace(sent).is_none() {
                    tracing::info!(%vip, "holding the virtual IP");
                }
            }
            (Err(error), _) if renewed.is_none_or(|at| at.elapsed() < ADDRESS_LIFETIME) => {
                tracing::debug!(%error, "cannot read or renew the Lease of the virtual IP");
            }
            _ if renewed.take().is_some() => {
                // The address goes first: the next holder may act as soon as the Lease is free.
                interface.remove(vip).await?;
                elector.release().await;
                tracing::info!(%vip, "released the virtual IP");
            }
            _ => {}
        }
        held.set(i64::from(renewed.is_some()));
        if !running {
            return Ok(());
        }
    }
}

/// An elector that uses only this host's API server: each renewal then proves that this server can write.
fn elector(context: &Context) -> Result<LeaderElector> {
    let installation = &context.installation;
    let tls = installation.pki().tls(installation.identity());
    let client = Client::connect(&ClientConfig {
        servers: vec![url(Ipv4Addr::LOCALHOST, ports::API)],
        ca: Some(tls.ca),
        cert: Some(tls.cert),
        key: Some(tls.key),
        servers_file: None,
    })?;
    // The same after a restart of the daemon, which then keeps the address.
    let identity = format!("{}_{}", installation.host.name, installation.host.ip);
    let config = LeaderConfig {
        lease_duration: LEASE_DURATION,
        renew_deadline: ADDRESS_LIFETIME,
        ..LeaderConfig::new("corten-vip", &identity)
    };
    Ok(LeaderElector::new(client, config).0)
}

/// The kernel lifetime, in whole seconds, after a renewal that took `elapsed`; `None` when it took too long.
fn lifetime_seconds(elapsed: Duration) -> Option<u64> {
    Some(ADDRESS_LIFETIME.as_secs().saturating_sub(elapsed.as_secs())).filter(|left| *left > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_expires_a_second_before_the_lease_however_slow_the_renewal() {
        assert_eq!(lifetime_seconds(Duration::from_millis(5)), Some(3));
        for elapsed in (0..10_000).step_by(37).map(Duration::from_millis) {
            if let Some(seconds) = lifetime_seconds(elapsed) {
                assert!(
                    elapsed + Duration::from_secs(seconds + 1) <= LEASE_DURATION,
                    "{elapsed:?}"
                );
            }
        }
    }
}
