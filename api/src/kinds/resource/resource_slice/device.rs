//! Validation of one device in a ResourceSlice: its name, the attributes by which it can be selected, its capacities,
//! taints and counters.

use corten_json::{Map, Value};

use super::{counters, request_policy};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::resource::checks::{binding_conditions, bounded, label, qualified_name};
use crate::kinds::resource::taints::validate_taint;

const ATTRIBUTES_AND_CAPACITIES_MAX: usize = 32;
/// The maximum number of values in all attributes of one device, where each item of a list counts.
const VALUES_MAX: usize = 48;
const VALUE_BYTES_MAX: usize = 64;
/// The maximum number of digits in each number of a version attribute. Such a number always fits into 64 bits.
const VERSION_DIGITS_MAX: usize = 18;
/// The fields of a device attribute that hold lists.
const LISTS: [&str; 4] = ["bools", "ints", "strings", "versions"];
const TAINTS_MAX: usize = 16;

/// Validates one device of a ResourceSlice.
pub(super) fn validate_device(device: &Value, path: &Path<'_>, errors: &mut Errors) {
    label(device.text("name"), &path.child("name"), errors);
    let count = |key: &str| device.at(key).as_object().map_or(0, Map::len);
    let total = count("attributes") + count("capacity");
    if total > ATTRIBUTES_AND_CAPACITIES_MAX {
        let detail = format!(
            "the total number of attributes and capacities must not exceed {ATTRIBUTES_AND_CAPACITIES_MAX}"
        );
        errors.invalid(path, &Value::from(total), detail);
    }
    let attributes = device.entries("attributes");
    let values: usize = attributes.map(|(_, value)| value_count(value)).sum();
    if values > VALUES_MAX {
        let detail = format!("the total number of attribute values must not exceed {VALUES_MAX}");
        errors.invalid(path, &Value::from(values), detail);
    }
    let at = path.child("attributes");
    for (name, attribute) in device.entries("attributes") {
        qualified_name(name, &at, errors);
        validate_attribute(attribute, &at.key(name), errors);
    }
    let at = path.child("capacity");
    for (name, capacity) in device.entries("capacity") {
        qualified_name(name, &at, errors);
        let at = at.key(name);
        let at = at.child("requestPolicy");
        if device.flag("allowMultipleAllocations") {
            request_policy::validate(capacity, &at, errors);
        } else if capacity.has("requestPolicy") {
            errors.forbidden(&at, "allowMultipleAllocations must be true");
        }
    }
    let at = path.child("taints");
    let taints = bounded(device.list("taints"), TAINTS_MAX, &at, errors);
    for (i, taint) in taints.iter().enumerate() {
        validate_taint(taint, &at.index(i), errors);
    }
    counters::CONSUMPTIONS.validate(device, path, errors);
    binding_conditions(device, path, errors);
}

/// Whether the device uses a feature that takes much space, so that its ResourceSlice may have fewer devices.
pub(super) fn is_large(device: &Value) -> bool {
    let is_list = |attribute: &Value| LISTS.iter().any(|key| attribute.has(key));
    !device.is_empty_at("taints")
        || !device.is_empty_at("consumesCounters")
        || device
            .entries("attributes")
            .any(|(_, attribute)| is_list(attribute))
}

/// The number of values in a device attribute. An attribute that is not a list counts as one value.
fn value_count(attribute: &Value) -> usize {
    let lengths = LISTS.iter().map(|key| attribute.list(key).len());
    lengths.sum::<usize>().max(1)
}

fn validate_attribute(attribute: &Value, path: &Path<'_>, errors: &mut Errors) {
    if attribute.has("string") {
        validate_string(attribute.text("string"), &path.child("string"), errors);
    }
    if attribute.has("version") {
        validate_version(attribute.text("version"), &path.child("version"), errors);
    }
    let is_empty_list = |key: &str| attribute.at(key).as_array().is_some_and(Vec::is_empty);
    for key in LISTS.into_iter().filter(|key| is_empty_list(key)) {
        let detail = "must not be empty if specified";
        errors.invalid(&path.child(key), attribute.at(key), detail);
    }
    for (i, text) in attribute.strings("strings").iter().enumerate() {
        validate_string(text, &path.child("strings").index(i), errors);
    }
    for (i, text) in attribute.strings("versions").iter().enumerate() {
        validate_version(text, &path.child("versions").index(i), errors);
    }
    let kinds = [
        "int", "bool", "string", "version", "ints", "bools", "strings", "versions",
    ];
    let is_set = |key: &&str| attribute.has(key) && !is_empty_list(key);
    let one = || format!("one of: `{}`", kinds.join("`, `"));
    match &Vec::from_iter(kinds.into_iter().filter(is_set))[..] {
        [] => errors.invalid(path, "", format!("must specify {}", one())),
        [_] => {}
        given => errors.invalid(
            path,
            format!("{{{}}}", given.join(", ")),
            format!("must specify exactly {}", one()),
        ),
    }
}

fn validate_string(text: &str, path: &Path<'_>, errors: &mut Errors) {
    if text.len() > VALUE_BYTES_MAX {
        errors.too_long(path, VALUE_BYTES_MAX);
    }
}

fn validate_version(text: &str, path: &Path<'_>, errors: &mut Errors) {
    let digits_max = if Feature::DRAStrictValidation.is_on(errors.level()) {
        VERSION_DIGITS_MAX
    } else {
        usize::MAX
    };
    if !is_semantic_version(text, digits_max) {
        let detail = format!(
            "must be a string compatible with semver.org spec 2.0.0, with at most {VERSION_DIGITS_MAX} digits in numbers"
        );
        errors.invalid(path, text, detail);
    }
    validate_string(text, path, errors);
}

/// Whether `text` is a semantic version: three numbers, optionally followed by pre-release identifiers after a dash and
/// build identifiers after a plus. Outside of the build identifiers, a number may have at most `digits_max` digits.
fn is_semantic_version(text: &str, digits_max: usize) -> bool {
    let (text, build) = match text.split_once('+') {
        None => (text, None),
        Some((text, build)) => (text, Some(build)),
    };
    let (core, release) = match text.split_once('-') {
        None => (text, None),
        Some((core, release)) => (core, Some(release)),
    };
    let part = |part: &str| {
        let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        !part.is_empty() && part.bytes().all(inner)
    };
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    let no_leading_zero = |part: &str| part == "0" || !part.starts_with('0');
    let number = |part: &str| is_number(part) && no_leading_zero(part) && part.len() <= digits_max;
    let release_part = |text: &str| part(text) && (!is_number(text) || number(text));
    core.split('.').count() == 3
        && core.split('.').all(number)
        && release.is_none_or(|release| release.split('.').all(release_part))
        && build.is_none_or(|build| build.split('.').all(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        for good in ["1.2.3", "0.0.0-alpha.0", "1.0.0-0a.x-y+b.01", "10.20.30+a"] {
            assert!(is_semantic_version(good, 2), "{good}");
        }
        for bad in [
            "", "1.2", "01.2.3", "1.2.3.4", "1.2.3-", "1.2.3-01", "1.2.3+", "v1.2.3",
        ] {
            assert!(!is_semantic_version(bad, 2), "{bad}");
        }
        for long in ["100.2.3", "1.2.3-100"] {
            assert!(!is_semantic_version(long, 2), "{long}");
        }
    }
}
