//! The faults of the pod network that make the node not Ready.
//!
//! Invariant: a fault counts only after it has lasted, because it takes all the node's pods out of their Services.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_base::ticks;
use parking_lot::Mutex;

use crate::traits::NetworkError;

/// Longer than the reload of a firewall, the renewal of a DHCP lease, or the rewriting of a file.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// Longer than a restart of the proxy, during which its rules keep working.
const PROXY_GRACE: Duration = Duration::from_secs(20);
const PROXY_INTERVAL: Duration = Duration::from_secs(3);

/// The present faults, by the part that each concerns.
#[derive(Default)]
pub(super) struct Faults(Mutex<BTreeMap<&'static str, Fault>>);

struct Fault {
    since: Instant,
    /// `None` until it has lasted.
    error: Option<Arc<NetworkError>>,
}

impl Faults {
    /// Records the latest result of a part. An error counts once the part has failed for `grace`.
    pub(super) fn report(
        &self,
        part: &'static str,
        grace: Duration,
        result: Result<(), NetworkError>,
    ) {
        let mut faults = self.0.lock();
        let Err(error) = result else {
            faults.remove(part);
            return;
        };
        let fault = faults.entry(part).or_insert_with(|| Fault {
            since: Instant::now(),
            error: None,
        });
        if fault.error.is_some() {
            fault.error = Some(Arc::new(error));
        } else if fault.since.elapsed() >= grace {
            tracing::warn!(%error, "the node is not ready");
            fault.error = Some(Arc::new(error));
        }
    }

    /// The first fault that has lasted.
    pub(super) fn check(&self) -> Result<(), NetworkError> {
        let first = self.0.lock().values().find_map(|it| it.error.clone());
        first.map_or(Ok(()), |it| Err(NetworkError::Lasting(it)))
    }

    /// Reports on the node's proxy, given its admin port. Returns only if there is none.
    pub(super) async fn watch_proxy(&self, proxy: Option<SocketAddr>) {
        while let Some(address) = proxy {
            let result =
                match crate::probes::status(address, "/readyz/tables", PROXY_INTERVAL).await {
                    None => Err(NetworkError::NoProxy(address)),
                    Some(500) => Err(NetworkError::NoProxyRules),
                    // The proxy of an older release has no such check.
                    Some(_) => Ok(()),
                };
            self.report("proxy", PROXY_GRACE, result);
            ticks::next(PROXY_INTERVAL).await;
        }
    }
}
