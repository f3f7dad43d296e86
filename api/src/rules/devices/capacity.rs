//! How much of a device's capacities a request takes, after rounding by the device's request policies.

use std::collections::BTreeMap;

use k8s_openapi::api::resource::v1::{Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use super::attributes::{effective, short_name};
use crate::quantity::Quantity;
use crate::rules::quantity::ResourceList;

/// Whether a DRA device can be allocated to several requests at once (`allowMultipleAllocations`), with each request
/// getting a share of the device's capacities.
pub fn is_shared(device: &Device) -> bool {
    device.allow_multiple_allocations == Some(true)
}

/// Parses a quantity from a stored object. Decoding has already checked it, so a malformed quantity is simply taken as
/// zero.
pub fn amount(text: &Text) -> Quantity {
    text.0.parse().unwrap_or(Quantity::ZERO)
}

/// How much of each of the device's capacities a claim with these capacity `requests` would consume. `None` if the
/// device could not serve the requests even when unused.
pub fn consumed<'d>(
    driver: &str,
    device: &'d Device,
    requests: Option<&ResourceList>,
) -> Option<BTreeMap<&'d str, Quantity>> {
    let mut taken = BTreeMap::new();
    for (name, capacity, requested) in paired(driver, device, requests)? {
        let share = share_of(capacity, requested)?;
        // Reject a share that exceeds the device's capacity. Also reject a negative share of a shared device, which
        // would leave other claims more capacity than the device has.
        if share > amount(&capacity.value) || (share.is_negative() && is_shared(device)) {
            return None;
        }
        taken.insert(name, share);
    }
    Some(taken)
}

/// Whether the device has at least the capacities in `requests`, regardless of its request policies. That is all that
/// admin access needs, because it consumes nothing.
pub fn is_large_enough(driver: &str, device: &Device, requests: Option<&ResourceList>) -> bool {
    paired(driver, device, requests).is_some_and(|pairs| {
        pairs.into_iter().all(|(_, capacity, requested)| {
            let possible = Quantity::ZERO..=amount(&capacity.value);
            requested.is_none_or(|text| possible.contains(&amount(text)))
        })
    })
}

/// The name of a device's capacity, that capacity, and the amount of it that a request asks for.
type Pair<'d, 'r> = (&'d str, &'d DeviceCapacity, Option<&'r Text>);

/// Pairs each capacity of a device of `driver` with its entry in `requests`. Either side may omit the driver's domain from
/// a name. `None` if `requests` names a capacity that the device lacks, or names one capacity in both ways.
fn paired<'d, 'r>(
    driver: &str,
    device: &'d Device,
    requests: Option<&'r ResourceList>,
) -> Option<Vec<Pair<'d, 'r>>> {
    let mut pairs: Vec<Pair<'d, 'r>> = effective(driver, device.capacity.as_ref())
        .into_iter()
        .map(|(name, capacity)| (name, capacity, None))
        .collect();
    for (name, text) in requests.into_iter().flatten() {
        let wanted = short_name(driver, name);
        let (_, _, requested) = pairs
            .iter_mut()
            .find(|(offered, _, _)| short_name(driver, offered) == wanted)?;
        if requested.replace(text).is_some() {
            return None;
        }
    }
    Some(pairs)
}

fn share_of(capacity: &DeviceCapacity, requested: Option<&Text>) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let default = policy.and_then(|it| it.default.as_ref());
    let wanted = amount(requested.or(default).unwrap_or(&capacity.value));
    if let Some(range) = policy.and_then(|it| it.valid_range.as_ref()) {
        let min = amount(&range.min);
        let share = match &range.step {
            Some(step) if wanted > min => min + (wanted - min).up_to_multiple(amount(step))?,
            _ => wanted.max(min),
        };
        return range
            .max
            .iter()
            .all(|max| share <= amount(max))
            .then_some(share);
    }
    match policy.and_then(|it| it.valid_values.as_deref()) {
        None | Some([]) => Some(wanted),
        Some(ascending) => ascending.iter().map(amount).find(|it| *it >= wanted),
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn a_request_is_rounded_up_to_what_the_policy_allows() {
        let range =
            json!({"default": "1", "validRange": {"min": "500m", "step": "250m", "max": "4"}});
        let values = json!({"default": "2", "validValues": ["2", "6"]});
        let none = json!({});
        for (policy, requests, expected) in [
            (&none, json!({}), Some("8")),
            (&none, json!({"a": "9"}), None),
            (&none, json!({"a": "-1"}), None),
            (&none, json!({"b": "1"}), None),
            (&none, json!({"d.io/a": "1"}), Some("1")),
            (&none, json!({"e.io/a": "1"}), None),
            (&none, json!({"a": "1", "d.io/a": "1"}), None),
            (&range, json!({}), Some("1")),
            (&range, json!({"a": "1m"}), Some("500m")),
            (&range, json!({"a": "1100m"}), Some("1250m")),
            (&range, json!({"a": "4001m"}), None),
            (&values, json!({"a": "3"}), Some("6")),
            (&values, json!({"a": "7"}), None),
        ] {
            let device = typed(&json!({"name": "d", "allowMultipleAllocations": true,
                "capacity": {"a": {"value": "8", "requestPolicy": policy}}}));
            let shares = consumed("d.io", &device, Some(&typed(&requests)));
            let share = shares.map(|shares| shares["a"].to_string());
            assert_eq!(share.as_deref(), expected, "{policy} {requests}");
        }
    }
}
