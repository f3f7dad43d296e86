//! The type conversions of CEL's standard library.

use corten_syntax::duration;
use corten_syntax::timestamp::Timestamp;

use super::{Args, Function, function, operators};
use crate::cost::Cost;
use crate::error::{Result, failed, no_overload};
use crate::value::Value;

const TO_STRING: &str = "string -> string; bool -> string; Summable -> string; timestamp -> string; IP -> string; CIDR -> string";

pub(crate) const FUNCTIONS: &[Function] = &[
    function("type", "A -> type(A)", |args| {
        Ok(Value::Type(args.values[0].type_name().into()))
    }),
    function("dyn", "A -> dyn", |args| Ok(args.values[0].clone())).cost(Cost::Dyn),
    function("bool", "bool -> bool; string -> bool", to_bool),
    function("bytes", "bytes -> bytes", to_bytes),
    function("bytes", "string -> bytes", to_bytes).cost(Cost::ToBytes),
    function(
        "int",
        "Summable -> int; string -> int; timestamp -> int",
        to_int,
    ),
    function("uint", "Number -> uint; string -> uint", to_uint),
    function("double", "Number -> double; string -> double", to_double),
    function("string", TO_STRING, to_string),
    function("string", "bytes -> string", to_string).cost(Cost::FromBytes),
    function(
        "duration",
        "duration -> duration; string -> duration",
        to_duration,
    ),
    function(
        "timestamp",
        "timestamp -> timestamp; int -> timestamp; string -> timestamp",
        to_timestamp,
    ),
];

/// Converts a value to text as CEL's `string(value)` does.
pub(crate) fn text(value: &Value<'_>) -> Result<String> {
    Ok(match value {
        Value::String(text) => text.to_string(),
        Value::Type(name) => name.to_string(),
        Value::Bool(value) => value.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Uint(number) => number.to_string(),
        Value::Double(number) => double_text(*number),
        Value::Bytes(bytes) => String::from_utf8(bytes.to_vec())
            .map_err(|_| failed("invalid UTF-8 in bytes, cannot convert to string"))?,
        Value::Duration(nanoseconds) => format!(
            "{}s",
            jiff::SignedDuration::from_nanos(*nanoseconds).as_secs_f64()
        ),
        Value::Timestamp(time) => time.to_string(),
        Value::Ip(ip) => ip.to_string(),
        Value::Cidr(cidr) => cidr.to_string(),
        _ => return Err(no_overload()),
    })
}

/// Formats a double like Go's `%g`.
fn double_text(number: f64) -> String {
    match split_exponent(&format!("{number:e}")) {
        Some((mantissa, exponent)) if !(-4..6).contains(&exponent) => {
            format!("{mantissa}e{exponent:+03}")
        }
        None if number > 0.0 => "+Inf".to_owned(),
        None if number < 0.0 => "-Inf".to_owned(),
        _ => number.to_string(),
    }
}

pub(super) fn split_exponent(scientific: &str) -> Option<(&str, i32)> {
    let (mantissa, exponent) = scientific.split_once('e')?;
    Some((mantissa, exponent.parse().ok()?))
}

/// Handles the cases that all type conversions share: a value of the target type is returned unchanged, and a string is
/// parsed with `parse`.
fn convert<'a>(
    args: &mut Args<'_, 'a>,
    parse: fn(&str) -> Option<Value<'static>>,
) -> Result<Value<'a>> {
    let target = args.overload.result.name();
    if args.values[0].type_name() == target {
        return Ok(args.values[0].clone());
    }
    parse(args.processed_str(0)?)
        .ok_or_else(|| failed(format!("type conversion error from 'string' to '{target}'")))
}

fn to_bool<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    convert(args, |text| {
        corten_syntax::boolean::parse(text).map(Value::from)
    })
}

fn to_bytes<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    convert(args, |text| Some(Value::Bytes(text.as_bytes().into())))
}

fn to_int<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    match args.values[0] {
        Value::Uint(number) => operators::int(Some(number.into())),
        Value::Double(number) => {
            operators::int((number > i64::MIN as f64).then_some(number as i128))
        }
        Value::Duration(nanoseconds) => Ok(nanoseconds.into()),
        Value::Timestamp(time) => Ok(time.unix_seconds().into()),
        _ => convert(args, |text| text.parse().ok().map(Value::Int)),
    }
}

fn to_uint<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    match args.values[0] {
        Value::Int(number) => operators::uint(Some(number.into())),
        Value::Double(number) => operators::uint((number >= 0.0).then_some(number as i128)),
        _ => convert(args, |text| {
            text.parse()
                .ok()
                .filter(|_| !text.starts_with('+'))
                .map(Value::Uint)
        }),
    }
}

fn to_double<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    if let Some(integer) = args.values[0].integer() {
        return Ok(Value::Double(integer as f64));
    }
    convert(args, |text| {
        let number: f64 = text.parse().ok()?;
        let overflowed = number.is_infinite() && text.contains(|c: char| c.is_ascii_digit());
        (!overflowed).then_some(Value::Double(number))
    })
}

fn to_string<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    text(&args.values[0]).map(Value::from)
}

fn to_duration<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    convert(args, |text| {
        duration::nanoseconds(text).map(Value::Duration)
    })
}

fn to_timestamp<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    match args.values[0] {
        Value::Int(seconds) => {
            let time = Timestamp::EPOCH.plus(jiff::SignedDuration::from_secs(seconds));
            time.map(Value::Timestamp)
                .ok_or_else(|| failed("timestamp overflow"))
        }
        _ => convert(args, |text| Timestamp::parse(text).map(Value::Timestamp)),
    }
}
