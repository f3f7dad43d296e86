//! Holds a sandbox's containers back until the proxy has put the pod's NetworkPolicy rules into the kernel.
//!
//! The proxy learns the pod's addresses from its status, and lists them in an nftables set in the transaction that
//! writes the rules. Invariant: in a namespace with policies no container runs before that, also after a reboot.

use std::net::IpAddr;
use std::time::Duration;

use super::Shared;
use crate::container::spec::SpecError;
use crate::supervisor::record::boot_id;
use crate::traits::Policies;

/// How long one start waits. It then fails, which shows in the pod's status, and is tried again.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest pause between reads of the kernel.
const POLL: (Duration, Duration) = (Duration::from_millis(4), Duration::from_millis(50));

/// Waits until containers may start in the sandbox with these addresses; a hostNetwork pod has none.
pub(super) async fn wait(shared: &Shared, ips: &[IpAddr]) -> Result<(), SpecError> {
    // With this record, containers restart while the API or the proxy is down.
    let record = shared.pod_dir().join("policies-applied");
    let sandbox = format!("{} {ips:?}", boot_id());
    if ips.is_empty()
        || !shared.context.waits_for_policies
        || std::fs::read_to_string(&record).is_ok_and(|text| text == sandbox)
    {
        return Ok(());
    }
    let policies = || shared.context.api.policies(&shared.pod_ref.namespace);
    let network = &shared.context.network;
    let applied = tokio::time::timeout(TIMEOUT, async {
        let mut pause = POLL.0;
        while policies() != Policies::None && !network.has_policies(&shared.pod_ref.uid, ips).await
        {
            tokio::time::sleep(pause).await;
            pause = (pause + pause / 2).min(POLL.1);
        }
    });
    // A pod that no policy can select only waits so that its first packets are not dropped.
    if applied.await.is_err() && policies() != Policies::InOtherNamespaces {
        let message = "the node's proxy has not applied the NetworkPolicies to this pod yet";
        return Err(SpecError::Create(message.to_owned()));
    }
    // Without the record the next start checks again.
    let _ = std::fs::write(record, sandbox);
    Ok(())
}
