//! Validation shared by the kinds of resource.k8s.io: pool and attribute names, selectors, configuration and list
//! sizes.

use std::collections::BTreeSet;

use corten_json::Value;

use super::formats::{self, DRIVER_BYTES_MAX, POOL_NAME_BYTES_MAX};
use crate::features::Feature;
use crate::field::errors::NOT_NEGATIVE;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::storage::validate_driver_name;
use crate::quantity::Quantity;
use crate::rules::devices::selector::Compiler;
use crate::rules::devices::{SKIP_ALL, SKIP_PREPARE, SKIP_UNPREPARE};
use crate::validation::declarative::long_name;
use crate::validation::names;
use crate::validation_rules::check_syntax_level;

/// The maximum number of conditions in the status of a ResourceClaim's device or of a DeviceTaintRule.
pub(super) const CONDITIONS_MAX: usize = 8;
const BINDING_CONDITIONS_MAX: usize = 4;
/// The maximum length of the name of a device attribute or capacity, without its domain.
const IDENTIFIER_BYTES_MAX: usize = 32;
/// The maximum number of capacities that a claim's request asks for, or that an allocated device consumes.
const CAPACITIES_MAX: usize = 32;
const SELECTORS_MAX: usize = 32;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;
/// The maximum size of opaque driver parameters, in bytes.
pub(super) const OPAQUE_BYTES_MAX: usize = 10 * 1024;
const IDENTIFIER: &str = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
    alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for validation is \
    '[A-Za-z_][A-Za-z0-9_]*')";

/// Returns `items` for further validation. If there are more than `max`, records a `Too many` error and returns an
/// empty list instead.
pub(super) fn bounded<'a>(
    items: &'a [Value],
    max: usize,
    path: &Path<'_>,
    errors: &mut Errors,
) -> &'a [Value] {
    if items.len() > max {
        errors.too_many(path, items.len(), max);
        return &[];
    }
    items
}

/// Records a `Duplicate value` error for each of `keys` that repeats an earlier key. `path` is the field path of the
/// list that the keys come from.
pub(super) fn unique<'a>(
    keys: impl Iterator<Item = &'a str>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let mut seen = BTreeSet::new();
    for (i, key) in keys.enumerate() {
        if !seen.insert(key) {
            errors.duplicate(&path.index(i), key);
        }
    }
}

/// Checks a name that is a DNS label.
pub(super) fn label(name: &str, path: &Path<'_>, errors: &mut Errors) {
    errors.invalid_each(path, name, names::label(name, false));
}

/// Validates the name of a device pool, which consists of DNS subdomains joined by slashes.
pub(super) fn pool_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    if name.len() > POOL_NAME_BYTES_MAX {
        errors.too_long(path, POOL_NAME_BYTES_MAX);
    }
    for part in name.split('/') {
        errors.invalid_each(path, part, names::subdomain(part, false));
    }
}

/// Validates the name of a device attribute or capacity, which is an identifier with an optional driver domain, as in
/// `domain/identifier`.
pub(super) fn qualified_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    let parts: Vec<&str> = name.split('/').collect();
    match parts[..] {
        [id] => identifier(id, path, errors),
        [domain, id] => {
            if domain.is_empty() {
                errors.invalid(path, "", "the domain must not be empty");
            } else {
                validate_driver_name(domain, path, errors);
            }
            if id.is_empty() {
                errors.invalid(path, "", "the name must not be empty");
            } else {
                identifier(id, path, errors);
            }
        }
        _ if Feature::DRAStrictValidation.is_on(errors.level()) => {
            errors.invalid(path, name, "must not contain more than one slash");
        }
        _ => {}
    }
}

/// Validates the name of a device attribute that must include its domain, as in `domain/identifier`.
pub(super) fn fully_qualified_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    match name.split('/').collect::<Vec<_>>()[..] {
        [domain, id] if Feature::DeclarativeValidationBeta.is_on(errors.level()) => {
            if domain.len() > DRIVER_BYTES_MAX {
                errors.too_long(path, DRIVER_BYTES_MAX);
            }
            match domain {
                "" => errors.invalid(path, "", "prefix must not be empty"),
                _ => errors.invalid_each(path, domain, long_name("prefix: ", domain)),
            }
            match id {
                "" => errors.invalid(path, "", "name must not be empty"),
                _ => identifier(id, path, errors),
            }
        }
        _ => qualified_name(name, path, errors),
    }
    if !name.contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errors.invalid(path, name, detail);
    }
}

fn identifier(id: &str, path: &Path<'_>, errors: &mut Errors) {
    if id.len() > IDENTIFIER_BYTES_MAX {
        errors.too_long(path, IDENTIFIER_BYTES_MAX);
    }
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let digit_first = id.as_bytes().first().is_none_or(u8::is_ascii_digit);
    if digit_first || !id.bytes().all(inner) {
        errors.invalid(path, id, IDENTIFIER);
    }
}

/// Validates the `bindingConditions` and `bindingFailureConditions` of a device in a ResourceSlice or in a claim's
/// allocation.
pub(super) fn binding_conditions(device: &Value, path: &Path<'_>, errors: &mut Errors) {
    let ready = "bindingConditions";
    let failed = "bindingFailureConditions";
    for (key, other) in [(ready, failed), (failed, ready)] {
        let at = path.child(key);
        let types = bounded(device.list(key), BINDING_CONDITIONS_MAX, &at, errors);
        let types = || types.iter().filter_map(Value::as_str);
        for (i, type_) in types().enumerate() {
            errors.invalid_each(&at.index(i), type_, names::qualified_name(type_));
            if key == failed && device.list(ready).iter().any(|it| it == type_) {
                errors.invalid(
                    &at.index(i),
                    type_,
                    format!("{failed} must not overlap with {ready}"),
                );
            }
        }
        unique(types(), &at, errors);
        if device.is_empty_at(key) && !device.is_empty_at(other) {
            errors.invalid(
                &at,
                device.at(key),
                format!("{key} are required to use {other}"),
            );
        }
    }
}

/// Validates the amounts of device capacities in the field `key` of `holder`, which is at `path`.
pub(super) fn capacities(holder: &Value, key: &str, path: &Path<'_>, errors: &mut Errors) {
    if !Feature::DRAStrictValidation.is_on(errors.level()) {
        return;
    }
    let at = path.child(key);
    for (name, _) in holder.entries(key) {
        qualified_name(name, &at, errors);
    }
    let count = holder.entries(key).count();
    if count > CAPACITIES_MAX {
        return errors.too_many(&at, count, CAPACITIES_MAX);
    }
    for (name, amount) in holder.entries(key) {
        non_negative(amount, &at.key(name), errors);
    }
}

/// Checks that the quantity `amount` is absent or not negative.
pub(super) fn non_negative(amount: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Ok(amount) = Quantity::from_json(amount)
        && amount.is_negative()
    {
        errors.invalid(path, amount.to_string(), NOT_NEGATIVE);
    }
}

/// Validates the `skipNodeOperations` of a ResourceSlice's spec or of a device in a claim's allocation.
pub(super) fn skipped_operations(holder: &Value, path: &Path<'_>, errors: &mut Errors) {
    let key = "skipNodeOperations";
    let at = path.child(key);
    let names = || holder.list(key).iter().filter_map(Value::as_str);
    let skips = |operation: &str| names().any(|name| name == operation);
    if skips(SKIP_PREPARE) && !skips(SKIP_UNPREPARE) && !skips(SKIP_ALL) {
        let detail =
            format!("{SKIP_PREPARE} cannot be skipped unless {SKIP_UNPREPARE} is also skipped");
        errors.invalid(&at, holder.at(key), detail);
    }
    unique(names(), &at, errors);
    let supported = [SKIP_ALL, SKIP_PREPARE, SKIP_UNPREPARE];
    for (i, name) in names().enumerate() {
        if !supported.contains(&name) {
            errors.not_supported(&at.index(i), name, &supported);
        }
    }
}

/// Validates the CEL selectors with which a DeviceClass or a claim's request chooses devices.
pub(super) fn selectors(
    selectors: &[Value],
    compiler: &mut Compiler,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    for (i, selector) in bounded(selectors, SELECTORS_MAX, path, errors)
        .iter()
        .enumerate()
    {
        let at = path.index(i);
        let at = at.child("cel");
        let Some(cel) = selector.opt("cel") else {
            errors.required(&at, "");
            continue;
        };
        let expression = cel.text("expression");
        let at = at.child("expression");
        if expression.len() > EXPRESSION_BYTES_MAX {
            errors.too_long(&at, EXPRESSION_BYTES_MAX);
            continue;
        }
        check_syntax_level(expression, &at, errors);
        match compiler.compile(expression) {
            Ok(selector) if selector.is_too_expensive() => {
                errors.forbidden(&at, "too complex, exceeds cost limit")
            }
            Ok(_) => {}
            Err(detail) => errors.invalid(&at, expression, detail),
        }
    }
}

/// Validates the opaque configuration for a device driver. `stored` says that the configuration is already stored, in
/// which case it may exceed the current size limit.
pub(super) fn configuration(config: &Value, stored: bool, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("opaque");
    let Some(opaque) = config.opt("opaque") else {
        errors.required(&at, "");
        return;
    };
    formats::driver(opaque.text("driver"), &at.child("driver"), errors);
    let max = if stored { usize::MAX } else { OPAQUE_BYTES_MAX };
    raw_object(
        opaque.at("parameters"),
        max,
        &at.child("parameters"),
        errors,
    );
}

/// Validates opaque JSON: an object of at most `bytes_max` bytes.
pub(super) fn raw_object(raw: &Value, bytes_max: usize, path: &Path<'_>, errors: &mut Errors) {
    if raw.is_null() {
        errors.required(path, "");
    } else if bytes_max < usize::MAX && raw.to_string().len() > bytes_max {
        errors.too_long(path, bytes_max);
    } else if !raw.is_object() {
        errors.invalid(path, "<value omitted>", "must be a valid JSON object");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_pools_and_attributes() {
        let details = |check: fn(&str, &Path<'_>, &mut Errors), name: &str| {
            let mut errors = Errors::new();
            check(name, &Path::new("x"), &mut errors);
            errors.len()
        };
        for (name, expected) in [("a", 0), ("a/b.c", 0), ("", 1), ("a/", 1), ("A", 1)] {
            assert_eq!(details(pool_name, name), expected, "{name}");
        }
        for (name, expected) in [
            ("model", 0),
            ("gpu.example.com/model", 0),
            ("/model", 1),
            ("a/", 1),
            ("1a", 1),
            ("a-b", 1),
            ("a/b/c", 1),
        ] {
            assert_eq!(details(qualified_name, name), expected, "{name}");
        }
        assert_eq!(details(fully_qualified_name, "model"), 1);
    }
}
