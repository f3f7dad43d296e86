//! Device binding conditions: if an allocated device must first be attached, its pod is not bound to the node until the
//! driver reports the device ready.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, ResourceClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{allocated_devices, allocation, id_of};
use crate::rules::conditions::find_true;

/// Whether the binding conditions of all devices allocated to the claim are true. An error means that they never will
/// be, because a failure condition is true or `timeout` has passed since the allocation.
pub fn is_ready(claim: &ResourceClaim, now: Timestamp, timeout: Duration) -> Result<bool, String> {
    if let Some(failed) = failure(claim) {
        return Err(format!(
            "device binding failed: {}: {}",
            failed.reason, failed.message
        ));
    }
    let ready = allocated_devices(claim).iter().all(|device| {
        let mut wanted = device.binding_conditions.iter().flatten();
        wanted.all(|type_| reported(claim, device, type_).is_some())
    });
    match allocation(claim).and_then(|it| it.allocation_timestamp.as_ref()) {
        Some(since)
            if !ready
                && Duration::try_from(now.duration_since(since.0))
                    .is_ok_and(|age| age > timeout) =>
        {
            Err("device binding timeout".to_owned())
        }
        _ => Ok(ready),
    }
}

/// The first of the `bindingFailureConditions` of the claim's allocated devices that is reported as true.
pub fn failure(claim: &ResourceClaim) -> Option<&Condition> {
    allocated_devices(claim).iter().find_map(|device| {
        let mut types = device.binding_failure_conditions.iter().flatten();
        types.find_map(|type_| reported(claim, device, type_))
    })
}

fn reported<'c>(
    claim: &'c ResourceClaim,
    device: &DeviceRequestAllocationResult,
    type_: &str,
) -> Option<&'c Condition> {
    let mut statuses = claim.status.as_ref()?.devices.iter().flatten();
    let status = statuses.find(|status| {
        (&*status.driver, &*status.pool, &*status.device) == id_of(device)
            && status.share_id == device.share_id
    })?;
    find_true(status.conditions.iter().flatten(), type_)
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn only_a_device_that_is_still_awaited_times_out() {
        let after = |seconds, conditions: &[&str]| {
            let result = json!({"request": "r", "driver": "d", "pool": "p", "device": "a", "bindingConditions": conditions});
            let allocation = json!({"allocationTimestamp": "1970-01-01T00:00:00Z", "devices": {"results": [result]}});
            is_ready(
                &typed(&json!({"status": {"allocation": allocation}})),
                Timestamp::from_second(seconds).unwrap(),
                Duration::from_secs(600),
            )
        };
        assert_eq!(after(600, &["Attached"]), Ok(false));
        assert_eq!(
            after(601, &["Attached"]),
            Err("device binding timeout".to_owned())
        );
        assert_eq!(after(601, &[]), Ok(true));
    }
}
