//! The estimated cost and result size of a CEL function call, without the cost of its operands.

use super::estimate::{Estimate, Origin, Size};
use super::{
    CHECK_COST, Cost, LIST_COST, regex, scale, scan, scan_twice, selector, sort_factor, sum,
};
use crate::ast::{Call, Expr};
use crate::library::Overload;
use crate::types::{Opaque, Type};
use crate::value::Value;

const ADDRESS_BYTES_MAX: u64 = 16;
const FORMAT_NAME_MAX: u64 = 64;
/// The cost factor for validating a string against a named format. Upstream assumes a regular expression of 128
/// characters for that (`k8s.io/apiserver/pkg/cel/library/cost.go`).
const FORMAT_FACTOR: f64 = 32.0;

/// Estimates the cost and result size of a call, as the worst case over the overloads that fit.
pub(super) fn estimate<'e>(call: &Call, exprs: &[Expr], args: &[Estimate<'e>]) -> Estimate<'e> {
    let operands = Operands { exprs, args };
    let each = call
        .overloads
        .iter()
        .map(|overload| operands.estimate(overload));
    each.fold(Estimate::default(), |worst, next| Estimate {
        cost: worst.cost.max(next.cost),
        size: worst.size.into_iter().chain(next.size).reduce(Size::union),
        entries: worst.entries.or(next.entries),
        origin: Origin::Computed,
    })
}

struct Operands<'o, 'e> {
    exprs: &'o [Expr],
    args: &'o [Estimate<'e>],
}

impl<'e> Operands<'_, 'e> {
    fn estimate(&self, overload: &Overload) -> Estimate<'e> {
        let first = self.size(0);
        let second = self.size(1);
        let costing = Estimate::costing;
        let sized = Estimate::sized;
        let parse_address = || self.address_parsing(overload);
        let count = |position, default| self.count(position).unwrap_or(default);
        let scanning = |min, max| sized(scan(first.max), Size { min, max });
        match overload.function.cost {
            Cost::Unit => costing(1),
            Cost::Dyn => Estimate {
                cost: 1,
                ..self.args[0]
            },
            Cost::Equals => costing(
                self.opaque_equality()
                    .unwrap_or(scan(first.max.min(second.max))),
            ),
            Cost::Compare => costing(scan(first.max.min(second.max))),
            Cost::Concat => self.concat(scan(sum([first.max, second.max]))),
            Cost::ConcatLists => self.concat(1),
            Cost::InList => costing(scale(second.max, 1.0)),
            Cost::Affix => costing(scan(second.max)),
            Cost::Contains => costing(scan(first.max).saturating_mul(scan(second.max))),
            Cost::Matches => costing(regex(first.max, second.max)),
            Cost::Find => sized(regex(first.max, second.max), Size::up_to(first.max)),
            Cost::ToBytes => scanning(first.min, first.max.saturating_mul(4)),
            Cost::FromBytes => scanning(first.min / 4, first.max),
            Cost::Quote => scanning(sum([first.min, 2]), sum([first.max, first.max, 2])),
            Cost::Transform => scanning(first.min, first.max),
            Cost::Scan => costing(scan(first.max)),
            Cost::ScanTwice => costing(scan_twice(first.max)),
            Cost::Traverse => costing(self.traversal()),
            Cost::Includes => costing(self.membership()),
            Cost::UrlPart(growth) => sized(1, first.stretched(growth.into())),
            Cost::Replace => sized(scan_twice(first.max), replaced(first, second, self.size(2))),
            Cost::Split => sized(
                scan_twice(first.max),
                Size::up_to(self.literal(2).map_or(first.max, i64::cast_unsigned)),
            ),
            Cost::Join => self.join(),
            Cost::ContainsIp => costing(scan(2 * ADDRESS_BYTES_MAX) + parse_address()),
            Cost::ContainsCidr => {
                costing(scan(2 * ADDRESS_BYTES_MAX) + scan(ADDRESS_BYTES_MAX) + 1 + parse_address())
            }
            Cost::Validate => costing(scale(scan(second.max), FORMAT_FACTOR)),
            Cost::Selector => costing(selector(second.max)),
            Cost::Check => costing(CHECK_COST),
            Cost::Pairs(times) => costing(sum([
                1,
                scale(first.max.saturating_mul(second.max), times.into()),
            ])),
            Cost::Slice => new_list(
                Size::exactly(count(2, first.max).wrapping_sub(count(1, 0))),
                1.0,
            ),
            Cost::Range => new_list(Size::exactly(count(0, u64::MAX)), 1.0),
            Cost::Flatten if self.args.len() == 2 => new_list(first, count(1, u64::MAX) as f64),
            Cost::Flatten | Cost::Reverse => new_list(first, 1.0),
            Cost::Sort => self.sort(overload),
        }
    }

    fn size(&self, position: usize) -> Size {
        self.args
            .get(position)
            .map_or(Size::exactly(0), Estimate::bounds)
    }

    fn literal(&self, position: usize) -> Option<i64> {
        match self.exprs.get(position)?.constant()? {
            Value::Int(int) => Some(*int),
            _ => None,
        }
    }

    fn count(&self, position: usize) -> Option<u64> {
        self.literal(position).map(|int| int.max(0) as u64)
    }

    fn address_parsing(&self, overload: &Overload) -> u64 {
        match overload.parameters[1] {
            Type::String => scan(self.size(1).max),
            _ => 0,
        }
    }

    /// The size of the receiver's items, which is known only for a declared list.
    fn item_size(&self) -> Size {
        match self.args[0].origin {
            Origin::Declared(list) => list
                .element()
                .map_or(Size::UNKNOWN, |item| Size::up_to(item.max_size)),
            _ => Size::UNKNOWN,
        }
    }

    fn opaque_equality(&self) -> Option<u64> {
        match &self.exprs[0].ty {
            ty if *ty != self.exprs[1].ty => None,
            Type::Opaque(Opaque::Format) => Some(scan(FORMAT_NAME_MAX)),
            Type::Opaque(Opaque::Url) => Some(scan(self.args[1].size.map_or(1, |size| size.max))),
            Type::Opaque(_) => Some(1),
            _ => None,
        }
    }

    fn concat(&self, cost: u64) -> Estimate<'e> {
        let size = self.size(0).combine(self.size(1), u64::saturating_add);
        Estimate {
            entries: self.args[0].entries_with(&self.args[1]),
            ..Estimate::sized(cost, size)
        }
    }

    fn traversal(&self) -> u64 {
        let length = self.size(0).max;
        match &self.exprs[0].ty {
            list if holds_strings(list) => length.saturating_mul(1 + scan(self.item_size().max)),
            Type::List(_) => length,
            _ => scan(length),
        }
    }

    /// The cost of `includes`. A receiver whose type has no items, such as `dyn`, counts as a list of its size.
    fn membership(&self) -> u64 {
        let length = self.size(0).max;
        match self.exprs[0].ty.parameters().next() {
            Some(Type::String | Type::Bytes) => {
                length.saturating_mul(1 + scan(self.item_size().max))
            }
            _ => length,
        }
    }

    fn sort(&self, overload: &Overload) -> Estimate<'e> {
        let keys = self.args.len() - 1;
        let pairs = self
            .size(keys)
            .combine(self.size(keys), u64::saturating_mul);
        let factor = sort_factor(holds_strings(&overload.parameters[keys]));
        new_list(pairs, factor)
    }

    fn join(&self) -> Estimate<'e> {
        let items = match self.exprs[0].ty {
            Type::List(_) => self.size(0).combine(self.item_size(), u64::saturating_mul),
            _ => Size::exactly(0),
        };
        let gaps = self.size(0).combine(Size::exactly(1), u64::saturating_sub);
        let size = gaps
            .combine(self.size(1), u64::saturating_mul)
            .combine(items, u64::saturating_add);
        Estimate::sized(scan(size.max), size)
    }
}

/// The estimate for a function that builds a list of `size` items, each of which costs `factor`.
fn new_list<'e>(size: Size, factor: f64) -> Estimate<'e> {
    Estimate::sized(sum([scale(size.max, factor), 1, LIST_COST]), size)
}

fn holds_strings(ty: &Type) -> bool {
    matches!(ty, Type::List(item) if matches!(**item, Type::String | Type::Bytes))
}

/// The bounds on the size of `text.replace(old, new)`. Each bound is reached by replacing either everything or nothing.
fn replaced(text: Size, old: Size, new: Size) -> Size {
    let bound = |text: u64, old: u64, new: u64, untouched: bool| match old {
        0 => text
            .saturating_add(1)
            .saturating_mul(new)
            .saturating_add(text),
        _ if untouched => text,
        _ => ((text as f64 / old as f64).ceil() as u64).saturating_mul(new),
    };
    Size {
        min: bound(text.min, old.max, new.min, old.max <= new.min),
        max: bound(text.max, old.min, new.max, new.max <= old.min),
    }
}
