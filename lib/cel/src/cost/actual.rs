//! The actual cost of a CEL function call. The cost follows from the arguments, so it is charged before the function
//! runs.

use super::{
    CHECK_COST, Cost, LIST_COST, Meter, PER_CHARACTER, RANGE_MAX, regex, scan, scan_twice,
    selector, sort_factor, sum,
};
use crate::ast::Call;
use crate::error::Result;
use crate::types::Type;
use crate::value::Value;

pub(crate) fn of(call: &Call, args: &[Value<'_>], meter: &mut Meter) -> Result<u64> {
    let overload = call.overloads[0];
    let resolved = call.overloads.len() == 1;
    let size = |position: usize| args.get(position).map_or(0, size_of_value);
    let int = |position: usize| match args.get(position) {
        Some(Value::Int(int)) => u64::try_from(*int).unwrap_or(0),
        _ => 1,
    };
    let parse_address = || {
        if resolved && overload.parameters[1] == Type::String {
            scan(size(1))
        } else {
            0
        }
    };
    let new_list = |cost: u64| sum([cost, 1, LIST_COST]);
    Ok(match overload.function.cost {
        _ if call.free => 0,
        Cost::Check => CHECK_COST,
        Cost::Traverse | Cost::Includes => traversal(&args[0], meter)?,
        Cost::ContainsIp => scan(2 * size(0)) + parse_address(),
        Cost::ContainsCidr => scan(2 * size(0)) + scan(size(0)) + 1 + parse_address(),
        // Upstream applies the cost formulas below only to a call whose overload the type checker has chosen. Any other
        // call costs 1.
        _ if !resolved => 1,
        Cost::Unit | Cost::Dyn | Cost::ConcatLists | Cost::UrlPart(_) => 1,
        Cost::Equals if matches!(args[0], Value::Ip(_) | Value::Cidr(_)) => 1,
        Cost::Equals | Cost::Compare => scan(size(0).min(size(1))),
        Cost::Concat => scan(size(0) + size(1)),
        Cost::InList => size(1),
        Cost::Affix => scan(size(1)),
        Cost::ToBytes | Cost::FromBytes | Cost::Quote | Cost::Scan | Cost::Transform => {
            scan(size(0))
        }
        Cost::ScanTwice | Cost::Replace | Cost::Split => scan_twice(size(0)),
        Cost::Contains => scan(size(0)) * scan(size(1)),
        Cost::Matches | Cost::Find => regex(size(0), size(1)),
        Cost::Join => scan_twice(joined_length(&args[0], size(1), meter)?),
        Cost::Validate => match &args[0] {
            Value::Format(format) => regex(size(1), format.pattern_length),
            _ => 1,
        },
        Cost::Selector => selector(size(1)),
        Cost::Pairs(times) => 1 + size(0) * size(1) * u64::from(times),
        Cost::Slice if int(1) <= int(2) && int(2) <= size(0) => new_list(int(2) - int(1)),
        Cost::Slice => new_list(1),
        Cost::Range if matches!(args[0], Value::Int(0..=RANGE_MAX)) => new_list(int(0)),
        Cost::Range => new_list(1),
        Cost::Reverse => new_list(size(0)),
        Cost::Flatten if matches!(args.get(1), Some(Value::Int(..0))) => new_list(size(0)),
        Cost::Flatten => new_list(size(0).saturating_mul(int(1))),
        Cost::Sort => {
            let keys = args.len() - 1;
            let strings = matches!(&args[keys], Value::List(list) if matches!(list.get(0), Some(Ok(Value::String(_) | Value::Bytes(_)))));
            new_list(((size(keys) * size(keys)) as f64 * sort_factor(strings)) as u64)
        }
    })
}

fn size_of_value(value: &Value<'_>) -> u64 {
    match value {
        Value::Optional(Some(inner)) => size_of_value(inner),
        Value::Ip(ip) if ip.is_ipv4() => 4,
        Value::Ip(_) => 16,
        Value::Cidr(cidr) => cidr.prefix_len().div_ceil(8).into(),
        other => other.size().unwrap_or(1) as u64,
    }
}

fn joined_length(list: &Value<'_>, separator: u64, meter: &mut Meter) -> Result<u64> {
    let Value::List(list) = list else {
        return Ok(1);
    };
    let mut length = separator * list.len().saturating_sub(1) as u64;
    for item in list.iter().flatten() {
        meter.visit(item.byte_len())?;
        length += size_of_value(&item);
    }
    Ok(length)
}

fn traversal(value: &Value<'_>, meter: &mut Meter) -> Result<u64> {
    meter.visit(0)?;
    match value {
        Value::String(_) | Value::Bytes(_) => Ok((value.byte_len() as f64 * PER_CHARACTER) as u64),
        Value::List(list) => list.iter().map(|item| traversal(&item?, meter)).sum(),
        Value::Map(map) => map
            .iter()
            .map(|(key, value)| Ok(traversal(&key, meter)? + traversal(&value?, meter)?))
            .sum(),
        _ => Ok(1),
    }
}
