//! Competes for the Leases of load balancer addresses, with one task per address, and announces the addresses whose
//! Lease this node holds. The nodes elect the holder themselves, so a failover does not wait for the controllers, whose
//! leader may be lost too.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_api::rules::MetaExt;
use corten_api::rules::load_balancer::{self, ADDRESS, CANDIDATES, LEASE_LABEL, LEASE_NAMESPACE};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions};
use corten_client::leader::{LeaderConfig, claim};
use corten_client::options::ListOptions;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;

use super::{ADDRESS_LIFETIME, Addresses, RENEW_INTERVAL, election};

/// How often the task for a load balancer address checks the cached Lease. A failover takes the Lease's duration plus
/// up to two of these intervals.
const POLL: Duration = Duration::from_millis(100);

/// The state that the tasks for all load balancer addresses share. Each task competes for one address's Lease, and
/// announces the address while this node holds it.
#[derive(Clone)]
pub struct Announcer {
    client: Client,
    node: String,
    nodes: Cache<Node>,
    leases: Cache<Lease>,
    addresses: Arc<dyn Addresses>,
    shutdown: Shutdown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Acquire or renew the Lease, and announce its address.
    Hold,
    Release,
    Wait,
}

impl Announcer {
    /// Starts to announce load balancer addresses once `synced` says that the Service rules are in the kernel. `nodes`
    /// must contain this node's Node. A shutdown releases no Lease, so that a restarted proxy keeps its addresses and
    /// their connections.
    pub fn start(
        client: &Client,
        node: &str,
        nodes: Cache<Node>,
        addresses: Arc<dyn Addresses>,
        mut synced: watch::Receiver<bool>,
        shutdown: &Shutdown,
    ) {
        let select = ListOptions::namespace(LEASE_NAMESPACE).labels(LEASE_LABEL);
        let announcer = Self {
            client: client
                .clone()
                .with_timeout(ADDRESS_LIFETIME - RENEW_INTERVAL),
            node: node.to_owned(),
            nodes,
            addresses,
            leases: Cache::start(client, CacheOptions::all().select(select), shutdown),
            shutdown: shutdown.clone(),
        };
        spawn("announcer", TaskKind::Critical, async move {
            if synced.wait_for(|synced| *synced).await.is_err() {
                return;
            }
            announcer.nodes.wait_synced().await;
            let mut changes = announcer.leases.subscribe();
            while let Some(change) = changes.next().await {
                let lease = Arc::clone(change.object());
                let is_new = !change.is_removed()
                    && change
                        .old()
                        .is_none_or(|old| old.metadata.uid != lease.metadata.uid);
                if is_new && let Some(Ok(ip)) = annotation(&lease, ADDRESS).map(str::parse) {
                    spawn(
                        "announce",
                        TaskKind::Critical,
                        Box::pin(announcer.clone().compete(ip, lease)),
                    );
                }
            }
        });
    }

    /// Competes for the Lease of the address `ip`, and announces the address while this node holds it. Returns when the
    /// Lease is deleted. A Lease that is created again gets a new task.
    async fn compete(self, ip: IpAddr, mut lease: Arc<Lease>) {
        let config = election(lease.metadata.name(), &self.node);
        let mut cached = Arc::clone(&lease);
        let mut observed = lease.spec.clone();
        let mut since = Instant::now();
        let mut next_write = since;
        while !self.shutdown.is_triggered() {
            match self.leases.get(LEASE_NAMESPACE, &config.name) {
                // The cached Lease is used only if it has changed. Otherwise the response to this task's last write is
                // the newest version.
                Some(new) if new.metadata.uid == cached.metadata.uid => {
                    if !Arc::ptr_eq(&new, &cached) {
                        (lease, cached) = (Arc::clone(&new), new);
                    }
                }
                _ => {
                    self.withdraw(ip).await;
                    return;
                }
            }
            if observed != lease.spec {
                (observed, since) = (lease.spec.clone(), Instant::now());
            }
            let step = step(&config, &lease, since.elapsed(), self.is_excluded());
            if step != Step::Wait && Instant::now() >= next_write {
                next_write = Instant::now() + RENEW_INTERVAL;
                let written = match step {
                    Step::Hold => Box::pin(self.hold(ip, &config, &lease)).await,
                    _ => Box::pin(self.release(ip, &lease)).await,
                };
                match written {
                    Ok(written) => lease = Arc::new(written),
                    Err(error) => {
                        tracing::debug!(%ip, %error, "cannot write the Lease of a load balancer address");
                        // The Lease is read from the API server after a failed write, because the watch may be stalled.
                        let read = self.client.get::<Lease>(LEASE_NAMESPACE, &config.name);
                        if let Ok(new) = read.await
                            && new.metadata.uid == lease.metadata.uid
                        {
                            lease = Arc::new(new);
                        }
                    }
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn hold(
        &self,
        ip: IpAddr,
        config: &LeaderConfig,
        lease: &Lease,
    ) -> Result<Lease, corten_client::Error> {
        if !self.addresses.is_on_link(ip) {
            return Ok(lease.clone());
        }
        let sent = Instant::now();
        let renewed = self
            .client
            .update(&claim(config, lease.clone(), Timestamp::now()))
            .await?;
        if holder(lease) != self.node {
            tracing::info!(%ip, "holding a load balancer address");
        }
        if let Err(error) = self.addresses.add(ip, sent).await {
            tracing::error!(%ip, %error, "cannot announce a load balancer address");
            return self.release(ip, &renewed).await;
        }
        Ok(renewed)
    }

    async fn release(&self, ip: IpAddr, lease: &Lease) -> Result<Lease, corten_client::Error> {
        // The address is removed before the Lease is released, because the next holder announces it as soon as the
        // Lease is free.
        if !self.withdraw(ip).await {
            return Ok(lease.clone());
        }
        let mut lease = lease.clone();
        lease.spec.get_or_insert_default().holder_identity = None;
        self.client.update(&lease).await
    }

    /// Removes a load balancer address from this host. Returns whether the address is known to be gone.
    async fn withdraw(&self, ip: IpAddr) -> bool {
        let removed = self.addresses.remove(ip).await;
        if let Err(error) = &removed {
            tracing::warn!(%ip, %error, "cannot remove a load balancer address; it will expire");
        }
        removed.is_ok()
    }

    fn is_excluded(&self) -> bool {
        let node = self.nodes.get("", &self.node);
        node.is_none_or(|node| load_balancer::is_excluded(&node))
    }
}

/// Decides whether this node holds, releases or waits for an address's Lease, whose spec has not changed for the time
/// `unchanged`.
fn step(config: &LeaderConfig, lease: &Lease, unchanged: Duration, excluded: bool) -> Step {
    let listed = annotation(lease, CANDIDATES)
        .is_none_or(|nodes| nodes.split(',').any(|node| node == config.identity));
    let is_ours = holder(lease) == config.identity;
    // The Lease's own `leaseDurationSeconds` is not trusted, because another node has written it.
    let is_free = holder(lease).is_empty() || unchanged >= config.lease_duration;
    let may_hold = listed && !excluded;
    if may_hold && (is_ours || is_free) {
        Step::Hold
    } else if !may_hold && is_ours {
        Step::Release
    } else {
        Step::Wait
    }
}

fn holder(lease: &Lease) -> &str {
    let spec = lease.spec.as_ref();
    spec.and_then(|spec| spec.holder_identity.as_deref())
        .unwrap_or_default()
}

fn annotation<'a>(lease: &'a Lease, key: &str) -> Option<&'a str> {
    lease.metadata.annotation(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_moves_only_when_its_holder_is_silent_or_no_candidate() {
        for (holder, candidates, seconds, excluded, expected) in [
            ("", None, 0, false, Step::Hold),
            ("n1", Some("n2,n1"), 0, false, Step::Hold),
            ("n2", None, 4, false, Step::Wait),
            ("n2", None, 5, false, Step::Hold),
            ("n2", Some("n2,n11"), 5, false, Step::Wait),
            ("", Some(""), 5, false, Step::Wait),
            ("", None, 5, true, Step::Wait),
            ("n1", Some("n2"), 0, false, Step::Release),
            ("n1", None, 0, true, Step::Release),
        ] {
            let mut lease = claim(
                &election("a", holder),
                Lease::default(),
                Timestamp::UNIX_EPOCH,
            );
            lease.spec.get_or_insert_default().lease_duration_seconds = Some(3600);
            lease.metadata.annotations =
                candidates.map(|nodes: &str| [(CANDIDATES.to_owned(), nodes.to_owned())].into());
            let found = step(
                &election("a", "n1"),
                &lease,
                Duration::from_secs(seconds),
                excluded,
            );
            assert_eq!(
                found, expected,
                "{holder} {candidates:?} {seconds} {excluded}"
            );
        }
    }
}
