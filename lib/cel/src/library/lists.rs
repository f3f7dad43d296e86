//! Kubernetes' CEL functions for lists, and cel-go's extensions for lists (version 3) and sets.

use std::cmp::Ordering;

use super::{Args, Function, function, method, operators};
use crate::cost::{Cost, Meter, RANGE_MAX};
use crate::error::{Result, failed};
use crate::types::Type;
use crate::value::Value;
use crate::value::list::List;

const SETS: &str = "list(A), list(A) -> bool";

pub(super) const FUNCTIONS: &[Function] = &[
    method("isSorted", "list(Ordered) -> bool", is_sorted).cost(Cost::Traverse),
    method("sum", "list(Summable) -> Summable", sum).cost(Cost::Traverse),
    method("min", "list(Ordered) -> Ordered", |args| {
        extreme(args, Ordering::Less)
    })
    .cost(Cost::Traverse),
    method("max", "list(Ordered) -> Ordered", |args| {
        extreme(args, Ordering::Greater)
    })
    .cost(Cost::Traverse),
    method("indexOf", "list(A), A -> int", |args| {
        index_of(args, 0..args.list(0)?.len())
    })
    .cost(Cost::Traverse),
    method("lastIndexOf", "list(A), A -> int", |args| {
        index_of(args, (0..args.list(0)?.len()).rev())
    })
    .cost(Cost::Traverse),
    method("includes", "dyn, dyn -> bool", includes).cost(Cost::Includes),
    method("slice", "list(A), int, int -> list(A)", slice).cost(Cost::Slice),
    method("flatten", "list(list(A)) -> list(A)", flatten).cost(Cost::Flatten),
    method("flatten", "list(dyn), int -> list(dyn)", flatten).cost(Cost::Flatten),
    method("sort", "list(Ordered) -> list(Ordered)", sort).cost(Cost::Sort),
    method(
        "@sortByAssociatedKeys",
        "list(A), list(Ordered) -> list(A)",
        sort,
    )
    .cost(Cost::Sort),
    method("distinct", "list(A) -> list(A)", distinct).cost(Cost::Sort),
    method("reverse", "list(A) -> list(A)", |args| {
        args.list(0)?.iter().rev().collect()
    })
    .cost(Cost::Reverse),
    function("lists.range", "int -> list(int)", range).cost(Cost::Range),
    function("sets.contains", SETS, |args| {
        Ok(is_superset(args, 0, 1)?.into())
    })
    .cost(Cost::Pairs(1)),
    function("sets.equivalent", SETS, |args| {
        Ok((is_superset(args, 0, 1)? && is_superset(args, 1, 0)?).into())
    })
    .cost(Cost::Pairs(2)),
    function("sets.intersects", SETS, |args| {
        Ok((shared(args, 0, 1)? > 0).into())
    })
    .cost(Cost::Pairs(1)),
];

fn range<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    match args.int(0)? {
        size @ 0..=RANGE_MAX => Ok((0..size).map(Value::Int).collect()),
        size @ ..0 => Err(failed(format!(
            "lists.range: size must be non-negative, got {size}"
        ))),
        size => Err(failed(format!(
            "lists.range: size {size} exceeds maximum allowed ({RANGE_MAX})"
        ))),
    }
}

fn is_sorted<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let list = args.list(0)?;
    for (earlier, later) in list.iter().zip(list.iter().skip(1)) {
        if earlier?.compare(&later?)?.is_gt() {
            return Ok(false.into());
        }
    }
    Ok(true.into())
}

fn sum<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let zero = match args.overload.result {
        Type::Uint => Value::Uint(0),
        Type::Double => Value::Double(0.0),
        Type::Duration => Value::Duration(0),
        _ => Value::Int(0),
    };
    args.list(0)?
        .iter()
        .try_fold(zero, |sum, item| operators::add(&sum, &item?, args.meter))
}

fn extreme<'a>(args: &Args<'_, 'a>, better: Ordering) -> Result<Value<'a>> {
    let mut items = args.list(0)?.iter();
    let first = items.next().ok_or_else(|| {
        failed(format!(
            "{} called on empty list",
            args.overload.function.name
        ))
    })?;
    items.try_fold(first?, |best, item| {
        let item = item?;
        Ok(if item.compare(&best)? == better {
            item
        } else {
            best
        })
    })
}

fn index_of<'a>(
    args: &mut Args<'_, 'a>,
    indices: impl Iterator<Item = usize>,
) -> Result<Value<'a>> {
    let found = args.list(0)?.find(&args.values[1], indices, args.meter)?;
    Ok(Value::Int(found.map_or(-1, |index| index as i64)))
}

/// Whether the receiver is a list that has the argument as an item, or is another value that equals the argument.
fn includes<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let wanted = &args.values[1];
    let found = match &args.values[0] {
        Value::List(list) => list.contains(wanted, args.meter)?,
        other => other.equals(wanted, args.meter)?,
    };
    Ok(found.into())
}

fn slice<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let list = args.list(0)?;
    let start = args.int(1)?;
    let end = args.int(2)?;
    let problem = if start < 0 || end < 0 {
        "negative indexes not supported".to_owned()
    } else if start > end {
        "start index must be less than or equal to end index".to_owned()
    } else if end as usize > list.len() {
        format!("list is length {}", list.len())
    } else {
        return (start..end)
            .filter_map(|index| list.get(index as usize))
            .collect();
    };
    Err(failed(format!("cannot slice({start}, {end}), {problem}")))
}

fn flatten<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let levels = u64::try_from(args.optional_int(1)?.unwrap_or(1))
        .map_err(|_| failed("level must be non-negative"))?;
    let mut flat = Vec::new();
    flatten_into(&mut flat, args.list(0)?, levels, args.meter)?;
    Ok(Value::from_iter(flat))
}

fn flatten_into<'a>(
    flat: &mut Vec<Value<'a>>,
    list: &List<'a>,
    levels: u64,
    meter: &mut Meter,
) -> Result<()> {
    meter.allocate_values(list.len())?;
    for item in list.iter() {
        match item? {
            Value::List(inner) if levels > 0 => flatten_into(flat, &inner, levels - 1, meter)?,
            other => {
                meter.allocate(other.unshared_bytes())?;
                flat.push(other);
            }
        }
    }
    Ok(())
}

/// Sorts the first argument by the keys in the last, which may be the same list.
fn sort<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let keys = args.list(args.values.len() - 1)?;
    let mut pairs: Vec<(Value<'a>, Value<'a>)> = Vec::new();
    for (key, item) in keys.iter().zip(args.list(0)?.iter()) {
        let key = key?;
        args.meter
            .allocate(2 * size_of_val(&key) + key.byte_len())?;
        // Sorting needs a total order. So each key must be comparable with itself, which excludes NaN, and all keys
        // must have the same type.
        key.compare(&key)?;
        if pairs
            .first()
            .is_some_and(|(first, _)| first.type_name() != key.type_name())
        {
            return Err(failed("list elements must have the same type"));
        }
        pairs.push((key, item?));
    }
    pairs.sort_by(|(a, _), (b, _)| a.order(b).unwrap_or(Ordering::Equal));
    Ok(pairs.into_iter().map(|(_, item)| item).collect())
}

fn distinct<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let list = args.list(0)?;
    let mut unique = Vec::new();
    for (index, item) in list.iter().enumerate() {
        let item = item?;
        if list.find(&item, 0..index, args.meter)?.is_none() {
            unique.push(item);
        }
    }
    Ok(Value::from_iter(unique))
}

fn is_superset(args: &mut Args<'_, '_>, whole: usize, part: usize) -> Result<bool> {
    Ok(shared(args, whole, part)? == args.list(part)?.len())
}

/// How many items of the argument at `part` occur in the argument at `whole`.
fn shared(args: &mut Args<'_, '_>, whole: usize, part: usize) -> Result<usize> {
    let whole = args.list(whole)?;
    let part = args.list(part)?;
    if whole.len() == 0 {
        return Ok(0);
    }
    part.iter()
        .map(|item| whole.contains(&item?, args.meter).map(usize::from))
        .sum()
}
