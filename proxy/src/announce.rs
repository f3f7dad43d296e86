//! Addresses that move between hosts of one segment: those of load balancers, and the control plane's virtual IP.
//!
//! The holder of a Lease puts the address on its interface. Invariant: the address has a kernel lifetime that expires
//! before the Lease does, so a holder that is killed, hangs or is cut off loses the address without doing anything.

mod holder;
mod interface;

use std::time::Duration;

use corten_client::leader::LeaderConfig;

pub use holder::Announcer;
pub use interface::{Addresses, HostAddresses, Interface};

/// Other hosts take the Lease over after seeing no renewal for this long.
pub const LEASE_DURATION: Duration = Duration::from_secs(5);
/// Lifetime of the address after a prompt renewal of the Lease.
pub const ADDRESS_LIFETIME: Duration = Duration::from_secs(3);
pub const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How late the kernel may remove an address: it checks at most once a second, and rounds its timer up.
pub const EXPIRY_DELAY_MAX: Duration = Duration::from_millis(1_500);

/// The election for the Lease `kube-system/<name>`.
pub fn election(name: &str, identity: &str) -> LeaderConfig {
    LeaderConfig {
        lease_duration: LEASE_DURATION,
        renew_deadline: ADDRESS_LIFETIME,
        ..LeaderConfig::new(name, identity)
    }
}

/// The kernel lifetime, in whole seconds, of an address that is set `elapsed` after the renewal was sent; `None` when it
/// is too late.
pub fn lifetime_seconds(elapsed: Duration) -> Option<u32> {
    let left = (LEASE_DURATION - EXPIRY_DELAY_MAX).checked_sub(elapsed)?;
    u32::try_from(left.as_secs()).ok().filter(|left| *left > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_expires_a_second_before_the_lease_however_slow_the_renewal() {
        assert_eq!(lifetime_seconds(Duration::from_millis(5)), Some(3));
        for elapsed in (0..10_000).step_by(37).map(Duration::from_millis) {
            if let Some(seconds) = lifetime_seconds(elapsed) {
                let expiry = elapsed + Duration::from_secs(seconds.into());
                assert!(expiry <= Duration::from_millis(3_500), "{elapsed:?}");
            }
        }
    }
}
