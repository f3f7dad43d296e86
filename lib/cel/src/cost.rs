//! The limits on evaluating a CEL expression. *Cost* is upstream's measure and part of the API: `estimate` bounds it at
//! compile time and `actual` counts it at run time. *Work* is Corten's additional measure: it counts the bytes
//! allocated and the values visited.

pub(crate) mod actual;
mod calls;
pub(crate) mod estimate;

use crate::error::{EvalError, Result};

/// The cost of one evaluation of a CEL expression, in CEL's cost units.
///
/// Beyond this limit, the expression fails with "actual cost limit exceeded".
pub const PER_CALL_LIMIT: u64 = 1_000_000;
/// The cost, in CEL's cost units, of all validation rules for one custom object, or of an admission policy's
/// validations for one binding and parameter.
///
/// Beyond this limit, the evaluation fails. The custom object is rejected, or the policy's `failurePolicy` applies.
pub const RUNTIME_BUDGET: u64 = 10_000_000;
/// The cost, in CEL's cost units, of the `matchConditions` of one admission webhook or policy for one request.
///
/// Beyond this limit, the evaluation fails, and the `failurePolicy` applies.
pub const MATCH_CONDITIONS_BUDGET: u64 = 2_500_000;

/// The maximum length of the list that `lists.range` builds, as in cel-go.
pub(crate) const RANGE_MAX: i64 = 1_000_000;
pub(crate) const LIST_COST: u64 = 10;
pub(crate) const MAP_COST: u64 = 30;
pub(crate) const OBJECT_COST: u64 = 40;
/// The CEL cost of one authorization check. At this cost, the limit of one evaluation allows two checks.
const CHECK_COST: u64 = 350_000;
/// The cost of reading one character of a string.
const PER_CHARACTER: f64 = 0.1;

/// The work of one evaluation of a CEL expression, in units of one allocated byte. This allows 128 MiB of memory, or
/// visits to 16 million values.
///
/// Beyond this limit, the expression fails with "actual cost limit exceeded".
pub(crate) const WORK_MAX: usize = 128 << 20;
/// The limit on the work (bytes allocated and values visited) of all evaluations that share a [`Budget`].
const BUDGET_WORK_MAX: usize = 4 * WORK_MAX;
/// The units of work that are charged for visiting one node or value. 16 million visits fit the limit of one
/// evaluation.
const VISIT_WORK: usize = 8;
/// Reading this many bytes of a string is one unit of work.
const BYTES_READ_PER_WORK: usize = 16;

/// The CEL cost that several evaluations may still use together.
#[derive(Debug, Clone)]
pub struct Budget {
    cost: u64,
    work: usize,
}

/// Counts the CEL cost and the work (bytes allocated and values visited) of one evaluation, and enforces their limits.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) cost: u64,
    work: usize,
}

/// Which formulas give a function's estimated and actual cost. Most are named after the function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    Unit,
    Dyn,
    Equals,
    Compare,
    Concat,
    ConcatLists,
    InList,
    /// The cost of `startsWith` and `endsWith`, which depends on the length of the prefix or suffix.
    Affix,
    Contains,
    Matches,
    ToBytes,
    FromBytes,
    Quote,
    /// The function reads its first argument once.
    Scan,
    ScanTwice,
    /// The function reads its first argument once, and its result is no longer than that argument.
    Transform,
    /// The function visits every value that is nested in its first argument.
    Traverse,
    /// The cost of `includes`, whose receiver may be a list or a single value.
    Includes,
    /// The function returns a part of a URL. The field says by which factor escaping can make that part longer.
    UrlPart(u8),
    Replace,
    Split,
    Join,
    Find,
    ContainsIp,
    ContainsCidr,
    Validate,
    Selector,
    Check,
    /// The function compares every item of one list with every item of another. The field says how many times it does
    /// so, and multiplies the cost.
    Pairs(u8),
    Slice,
    Range,
    Reverse,
    Flatten,
    /// The function compares all pairs of items of its last argument, as `sort` and `distinct` do.
    Sort,
}

impl Budget {
    /// A budget of so many cost units, such as [`RUNTIME_BUDGET`].
    pub fn new(units: u64) -> Budget {
        Budget {
            cost: units,
            work: BUDGET_WORK_MAX,
        }
    }

    /// The cost units left.
    pub fn remaining(&self) -> u64 {
        self.cost
    }

    pub(crate) fn spend(&mut self, meter: &Meter) -> Result<()> {
        // The work is capped at the limit of one evaluation, because an allocation beyond that limit was refused and
        // never made.
        let work = meter.work.min(WORK_MAX);
        let left = self
            .cost
            .checked_sub(meter.cost)
            .zip(self.work.checked_sub(work));
        (self.cost, self.work) = left.unwrap_or_default();
        left.map(drop).ok_or(EvalError::OutOfBudget)
    }
}

impl Meter {
    /// Creates a meter that refuses more than `bytes` of work, where an allocated byte counts 1.
    pub(crate) fn with_room(bytes: usize) -> Meter {
        Meter {
            cost: 0,
            work: WORK_MAX.saturating_sub(bytes),
        }
    }

    pub(crate) fn room(&self) -> usize {
        WORK_MAX.saturating_sub(self.work)
    }

    pub(crate) fn charge(&mut self, cost: u64) -> Result<()> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > PER_CALL_LIMIT {
            Err(EvalError::CostLimit)
        } else {
            Ok(())
        }
    }

    pub(crate) fn allocate(&mut self, bytes: usize) -> Result<()> {
        self.work = self.work.saturating_add(bytes);
        if self.work > WORK_MAX {
            Err(EvalError::CostLimit)
        } else {
            Ok(())
        }
    }

    pub(crate) fn allocate_values(&mut self, count: usize) -> Result<()> {
        self.allocate(count.saturating_mul(size_of::<crate::Value<'_>>()))
    }

    /// Counts one visited node or value, of which `bytes` are read.
    pub(crate) fn visit(&mut self, bytes: usize) -> Result<()> {
        self.allocate(VISIT_WORK + bytes / BYTES_READ_PER_WORK)
    }
}

/// Multiplies `size` by a cost factor, rounding up and saturating. It uses floating point because upstream does, and
/// the results must agree.
fn scale(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

fn scan(length: u64) -> u64 {
    scale(length, PER_CHARACTER)
}

fn scan_twice(length: u64) -> u64 {
    scale(length, 2.0 * PER_CHARACTER)
}

fn regex(text_length: u64, pattern_length: u64) -> u64 {
    scan(text_length.saturating_add(1)).saturating_mul(scale(pattern_length, 0.25))
}

/// The cost of parsing a label or field selector of `length` characters, which may have a requirement for every two
/// characters.
fn selector(length: u64) -> u64 {
    sum([
        LIST_COST,
        scan(length),
        scale(scale(length, 0.5), (LIST_COST + OBJECT_COST) as f64),
    ])
}

/// The cost of comparing one pair of items while sorting.
fn sort_factor(items_are_strings: bool) -> f64 {
    if items_are_strings {
        2.0 + PER_CHARACTER
    } else {
        2.0
    }
}

fn sum(costs: impl IntoIterator<Item = u64>) -> u64 {
    costs.into_iter().fold(0, u64::saturating_add)
}
