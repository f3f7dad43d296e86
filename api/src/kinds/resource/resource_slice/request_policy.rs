//! Validation of the `requestPolicy` of a shared device's capacity: a list or a range of the amounts that a claim may
//! consume, and the default amount.

use corten_json::Value;

use crate::field::errors::NOT_NEGATIVE;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::resource::checks::bounded;
use crate::quantity::{Format, Quantity};

const VALUES_MAX: usize = 10;
const BOTH: &str = r#"exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time"#;

/// The values that a device capacity's `validValues` or `validRange` must agree with: the policy's default amount and
/// the total capacity.
#[derive(Clone, Copy)]
struct Bounds {
    default: Quantity,
    total: Quantity,
}

/// Validates the `requestPolicy` of one capacity of a device. `path` is the field path of that policy.
pub(super) fn validate(capacity: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policy = capacity.at("requestPolicy");
    let key = match (!policy.is_empty_at("validValues"), policy.has("validRange")) {
        (false, false) => return,
        (true, true) => return errors.forbidden(path, BOTH),
        (true, false) => "validValues",
        (false, true) => "validRange",
    };
    let Some(default) = quantity(policy.at("default")) else {
        return errors.required(
            &path.child("default"),
            &format!("required when {key} is defined"),
        );
    };
    let bounds = Bounds {
        default,
        total: quantity(capacity.at("value")).unwrap_or(Quantity::ZERO),
    };
    match policy.opt("validRange") {
        Some(range) => validate_range(range, bounds, &path.child(key), errors),
        None => validate_values(policy.list(key), bounds, &path.child(key), errors),
    }
}

fn validate_values(
    values: &[Value],
    Bounds { default, total }: Bounds,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let values = Vec::from_iter(
        bounded(values, VALUES_MAX, path, errors)
            .iter()
            .filter_map(quantity),
    );
    for (i, value) in values.iter().enumerate() {
        let at = path.index(i);
        let text = &*value.to_string();
        if values[..i].last() > Some(value) {
            errors.invalid(&at, text, "values must be sorted in ascending order");
        }
        if *value > total {
            errors.invalid(
                &at,
                text,
                format!("option is larger than capacity value: {total}"),
            );
        }
        if values[..i].contains(value) {
            errors.duplicate(&at, in_decimal(*value).to_string());
        }
    }
    if !values.contains(&default) {
        errors.invalid(
            path,
            default.to_string(),
            "default value is not valid according to the requestPolicy",
        );
    }
}

fn validate_range(
    range: &Value,
    Bounds { default, total }: Bounds,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let [Some(min), max, step] = ["min", "max", "step"].map(|key| quantity(range.at(key))) else {
        return errors.required(&path.child("min"), "required when validRange is defined");
    };
    let mut require = |holds: bool, key: &str, shown: Quantity, detail: &str| {
        if !holds {
            errors.invalid(&path.child(key), shown.to_string(), detail);
        }
        holds
    };
    let too_large = |what: &str| format!("{what} is larger than capacity value: {total}");
    require(min <= total, "min", min, &too_large("min"));
    let detail = format!("default is less than min: {min}");
    require(default >= min, "default", default, &detail);
    if let Some(max) = max {
        let detail = format!("min is larger than max: {max}");
        require(min <= max, "max", min, &detail);
        require(max <= total, "max", max, &too_large("max"));
        let detail = format!("default is more than max: {max}");
        require(default <= max, "default", default, &detail);
    }
    let named =
        ["default", "min", "max", "step"]
            .into_iter()
            .zip([Some(default), Some(min), max, step]);
    let named = Vec::from_iter(named.filter_map(|(key, value)| Some((key, value?))));
    let fractional = named.iter().any(|(_, it)| !it.is_integer());
    let mut exact = true;
    if fractional || step > Some(Quantity::ZERO) {
        for (key, value) in named {
            exact &=
                inexact(value, fractional).is_none_or(|detail| require(false, key, value, detail));
        }
    }
    if let Some(step) = step.filter(|_| exact)
        && require(
            step > Quantity::ZERO,
            "step",
            step,
            "must be greater than zero",
        )
    {
        let detail = too_large(&format!("one step {}", min + step));
        require(min + step <= total, "step", step, &detail);
        let detail = format!("value is not a multiple of a given step ({step}) from ({min})");
        for value in [default].into_iter().chain(max) {
            let is_on_step = (value - min).up_to_multiple(step) == Some(value - min);
            require(is_on_step, "step", value, &detail);
        }
    }
}

/// Returns an error detail if a value of a capacity's `validRange` cannot be represented exactly. Other schedulers
/// compute the range's steps in 64-bit integers: in thousandths if the range has a fraction (`fractional`), and
/// otherwise in whole units.
fn inexact(value: Quantity, fractional: bool) -> Option<&'static str> {
    if fractional {
        (Quantity::from_milli(value.milli_value()) != value)
            .then_some("value cannot be represented as a milli value")
    } else if value.is_negative() {
        Some(NOT_NEGATIVE)
    } else {
        (value > Quantity::new(i64::MAX, Format::DecimalSi))
            .then_some("must not be larger than 9223372036854775807")
    }
}

/// Converts the quantity `value` to decimal format. The error about a duplicate in a request policy shows it that way.
fn in_decimal(value: Quantity) -> Quantity {
    if value.is_integer() {
        Quantity::new(value.value(), Format::DecimalSi)
    } else {
        Quantity::from_milli(value.milli_value())
    }
}

fn quantity(value: &Value) -> Option<Quantity> {
    Quantity::from_json(value).ok().filter(|_| !value.is_null())
}
