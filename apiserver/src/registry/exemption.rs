//! Decides which updates a full store should still accept.
//!
//! Invariant: no create is exempt, and no update that a deletion can do without.

use corten_api::meta;
use corten_json::Value;

use super::Target;
use crate::storage::Exemption;

/// The exemption for an update of `object`, which `target` names. `None` for an update that can wait for space.
///
/// A terminating object goes away only after updates of its status and finalizers. The controllers and node agents that
/// make those updates work only while they can renew their Leases.
pub(super) fn exemption_of(target: &Target, object: &Value) -> Option<Exemption> {
    if meta::is_deleting(object) {
        return Some(Exemption::Deletion);
    }
    let resource = (target.descriptor.group(), target.descriptor.resource());
    (resource == ("coordination.k8s.io", "leases")).then_some(Exemption::Renewal)
}
