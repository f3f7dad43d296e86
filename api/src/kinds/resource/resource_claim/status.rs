//! Validation of a ResourceClaim's status: allocation, consumers and device statuses.

use std::collections::BTreeSet;

use corten_json::{Value, json};

use crate::field::{Errors, Path};
use crate::json::{Get, object_at, remove};
use crate::kinds::conditions::validate_conditions;
use crate::kinds::resource::checks::{
    CONDITIONS_MAX, OPAQUE_BYTES_MAX, binding_conditions, bounded, capacities, configuration,
    label, pool_name, raw_object, skipped_operations, unique,
};
use crate::kinds::resource::claim_spec::{CONFIGS_MAX, REQUESTS_MAX, RequestNames};
use crate::kinds::resource::formats;
use crate::kinds::resource::taints::validate_tolerations;
use crate::kinds::selectors::validate_node_selector;
use crate::kinds::storage::validate_driver_name;
use crate::rules::devices::CONSUMERS_MAX;
use crate::schema::same_field;
use crate::validation::declarative::unique_by;

const ID_KEYS: [&str; 4] = ["driver", "pool", "device", "shareID"];
const ADDRESSES_MAX: usize = 16;
/// The string fields of a device's `networkData` in a ResourceClaim's status, each with its maximum length in bytes.
const INTERFACE_TEXTS: [(&str, usize); 2] = [("interfaceName", 256), ("hardwareAddress", 128)];

/// The key that identifies an allocated device, or one share of a device: `driver/pool/device`, followed by the
/// `shareID` if there is one.
fn id(device: &Value) -> String {
    let parts = ID_KEYS.map(|key| device.text(key));
    parts[..3 + usize::from(device.has("shareID"))].join("/")
}

fn results(status: &Value) -> &[Value] {
    status.at("allocation").at("devices").list("results")
}

/// Removes from a ResourceClaim's `status.devices` the entries of devices that are no longer allocated to the claim.
pub(super) fn drop_stale(new: &mut Value, old: &Value) {
    let given: BTreeSet<String> = results(new.at("status")).iter().map(id).collect();
    let before: BTreeSet<String> = results(old.at("status")).iter().map(id).collect();
    let Some(status) = object_at(new, "status") else {
        return;
    };
    if let Some(devices) = status.get_mut("devices").and_then(Value::as_array_mut) {
        devices.retain(|device| {
            let id = id(device);
            given.contains(&id) || !before.contains(&id)
        });
    }
    if status.is_empty_at("devices") {
        remove(status, "devices");
    }
}

/// Validates an update of a ResourceClaim's status.
pub(super) fn validate_status(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    let status = new.at("status");
    let before = old.at("status");
    users(status, &path.child("reservedFor"), errors);
    devices(status, &path.child("devices"), errors);
    let at = path.child("reservedFor");
    let reserved = status.list("reservedFor");
    if !reserved.is_empty() && !status.has("allocation") {
        let detail = "may not be specified when `allocated` is not set";
        errors.forbidden(&at, detail);
    } else if new.at("metadata").has("deletionTimestamp")
        && !reserved
            .iter()
            .all(|user| before.list("reservedFor").contains(user))
    {
        let detail = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errors.forbidden(&at, detail);
    }
    let at = path.child("allocation");
    match (status.opt("allocation"), before.opt("allocation")) {
        (Some(after), Some(before))
            if !same_field(
                ("resource.v1.ResourceClaimStatus", "allocation"),
                after,
                before,
            ) =>
        {
            errors.invalid(&at, &Value::Null, "field cannot be modified once set")
        }
        (Some(allocation), None) => {
            let known = RequestNames::of(new.at("spec"));
            validate_allocation(allocation, &known, &at, errors);
        }
        _ => {}
    }
}

fn users(status: &Value, path: &Path<'_>, errors: &mut Errors) {
    let users = bounded(status.list("reservedFor"), CONSUMERS_MAX, path, errors);
    for (i, user) in users.iter().enumerate() {
        let at = path.index(i);
        for key in ["resource", "name", "uid"] {
            if user.is_empty_at(key) {
                errors.required(&at.child(key), "");
            }
        }
    }
    unique_by(users, &["uid"], path, errors);
}

fn devices(status: &Value, path: &Path<'_>, errors: &mut Errors) {
    let given: BTreeSet<String> = results(status).iter().map(id).collect();
    let devices = status.list("devices");
    for (i, device) in devices.iter().enumerate() {
        let at = path.index(i);
        validate_driver_name(device.text("driver"), &at.child("driver"), errors);
        pool_name(device.text("pool"), &at.child("pool"), errors);
        name_and_share(device, &at, errors);
        if !given.contains(&id(device)) {
            let [driver, pool, name, share] = ID_KEYS.map(|key| device.text(key));
            let shown = json!({"Driver": driver, "Pool": pool, "Device": name, "ShareID": share});
            errors.invalid(&at, &shown, "must be an allocated device in the claim");
        }
        let conditions = device.list("conditions");
        let conditions_path = at.child("conditions");
        if conditions.len() > CONDITIONS_MAX {
            errors.too_many(&conditions_path, conditions.len(), CONDITIONS_MAX);
        }
        validate_conditions(conditions, &conditions_path, errors);
        if let Some(data) = device.opt("data") {
            raw_object(data, OPAQUE_BYTES_MAX, &at.child("data"), errors);
        }
        network(device.at("networkData"), &at.child("networkData"), errors);
    }
    unique_by(devices, &ID_KEYS, path, errors);
}

fn name_and_share(device: &Value, path: &Path<'_>, errors: &mut Errors) {
    label(device.text("device"), &path.child("device"), errors);
    if let Some(share) = device.opt_text("shareID") {
        formats::uuid(share, &path.child("shareID"), errors);
    }
}

fn network(data: &Value, path: &Path<'_>, errors: &mut Errors) {
    for (key, max) in INTERFACE_TEXTS {
        if data.text(key).len() > max {
            errors.too_long(&path.child(key), max);
        }
    }
    let at = path.child("ips");
    let addresses = bounded(data.list("ips"), ADDRESSES_MAX, &at, errors);
    let texts = || addresses.iter().map(|a| a.as_str().unwrap_or(""));
    for (i, address) in texts().enumerate() {
        let detail = match address.parse::<ipnet::IpNet>() {
            Err(_) => "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)"
                .to_owned(),
            Ok(parsed) if parsed.to_string() != address => {
                format!("must be in canonical form (\"{parsed}\")")
            }
            Ok(_) => continue,
        };
        errors.invalid(&at.index(i), address, detail);
    }
    unique(texts(), &at, errors);
}

fn validate_allocation(
    allocation: &Value,
    known: &RequestNames<'_>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let devices = allocation.at("devices");
    let devices_path = path.child("devices");
    let at = devices_path.child("results");
    let results = bounded(devices.list("results"), REQUESTS_MAX, &at, errors);
    for (i, result) in results.iter().enumerate() {
        let at = at.index(i);
        known.check(result.text("request"), &at.child("request"), errors);
        formats::driver(result.text("driver"), &at.child("driver"), errors);
        formats::pool(result.text("pool"), &at.child("pool"), errors);
        name_and_share(result, &at, errors);
        binding_conditions(result, &at, errors);
        validate_tolerations(result, &at, errors);
        skipped_operations(result, &at, errors);
        capacities(result, "consumedCapacity", &at, errors);
    }
    let at = devices_path.child("config");
    // An allocation holds the configurations of both the DeviceClass and the ResourceClaim, so it may have twice the
    // usual number.
    let configs = bounded(devices.list("config"), 2 * CONFIGS_MAX, &at, errors);
    for (i, config) in configs.iter().enumerate() {
        let at = at.index(i);
        let sources = ["FromClaim", "FromClass"];
        errors.one_of(&at.child("source"), config.text("source"), &sources);
        known.check_all(config.list("requests"), &at.child("requests"), errors);
        configuration(config, false, &at, errors);
    }
    if let Some(selector) = allocation.opt("nodeSelector") {
        validate_node_selector(selector, &path.child("nodeSelector"), errors);
    }
}
