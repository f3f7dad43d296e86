//! Parsing, formatting and arithmetic of resource quantities: `500m`, `1.5Gi`, `2e3`. Invariant: a quantity is an exact
//! number of billionths. Finer values are rounded away from zero, so a non-zero request never becomes zero. Each value
//! has one canonical string per format.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use corten_json::Value;

mod parse;
#[cfg(test)]
mod tests;

/// The number of billionths in one whole unit of a quantity.
const NANO: i128 = 1_000_000_000;
/// The largest magnitude of a quantity, in billionths. Quantities saturate at plus or minus 10^29 units, far beyond any
/// resource.
const NANO_MAX: i128 = 100_000_000_000_000_000_000_000_000_000_000_000_000;

/// The family of suffixes with which a quantity is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Format {
    /// The suffixes are powers of 1024: Ki, Mi, Gi, Ti, Pi, Ei.
    BinarySi,
    /// The suffixes are powers of 1000: n, u, m, k, M, G, T, P, E.
    DecimalSi,
    /// The suffix is a decimal exponent, such as `e3`.
    DecimalExponent,
}

/// A Kubernetes resource quantity, such as `500m` or `1.5Gi`: an exact value and the format in which it is written.
/// Comparisons ignore the format.
#[derive(Debug, Clone, Copy)]
pub struct Quantity {
    nanos: i128,
    format: Format,
}

/// A quantity parse error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The text does not have the form of a number with a suffix.
    #[error(
        "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
    )]
    Form,
    /// The text has an unknown suffix.
    #[error("unable to parse quantity's suffix")]
    Suffix,
    /// The JSON value is neither a string nor a number.
    #[error("quantities must be a string or a number")]
    Type,
}

impl Quantity {
    /// The quantity zero, in decimal format.
    pub const ZERO: Quantity = Quantity {
        nanos: 0,
        format: Format::DecimalSi,
    };

    /// Creates a quantity of `value` whole units, to be written in `format`.
    pub fn new(value: i64, format: Format) -> Self {
        Quantity {
            nanos: i128::from(value) * NANO,
            format,
        }
    }

    /// Creates a quantity of `milli` thousandths, in decimal format.
    pub fn from_milli(milli: i64) -> Self {
        Quantity {
            nanos: i128::from(milli) * 1_000_000,
            format: Format::DecimalSi,
        }
    }

    /// Parses a quantity from its JSON form: a string, or a bare number.
    pub fn from_json(value: &Value) -> Result<Self, QuantityError> {
        match value {
            Value::String(text) => text.trim().parse(),
            Value::Number(number) => number.to_string().parse(),
            _ => Err(QuantityError::Type),
        }
    }

    /// The family of suffixes with which this quantity is written.
    pub fn format(self) -> Format {
        self.format
    }

    /// Whether the quantity is zero.
    pub fn is_zero(self) -> bool {
        self.nanos == 0
    }

    /// Whether the quantity is negative.
    pub fn is_negative(self) -> bool {
        self.nanos < 0
    }

    /// Whether the quantity is a whole number.
    pub fn is_integer(self) -> bool {
        self.nanos % NANO == 0
    }

    /// The value in whole units, rounded away from zero and clamped to `i64`.
    pub fn value(self) -> i64 {
        clamp(divide_away(self.nanos, NANO))
    }

    /// The value in thousandths, rounded away from zero and clamped to `i64`.
    pub fn milli_value(self) -> i64 {
        clamp(divide_away(self.nanos, 1_000_000))
    }

    /// Rounds away from zero to a multiple of one thousandth.
    #[must_use]
    pub fn up_to_milli(self) -> Quantity {
        const MILLI: i128 = NANO / 1000;
        Quantity {
            nanos: divide_away(self.nanos, MILLI) * MILLI,
            ..self
        }
    }

    /// Rounds away from zero to a multiple of `step`. The result has the format of `step`. `None` if `step` is not
    /// positive.
    pub fn up_to_multiple(self, step: Quantity) -> Option<Quantity> {
        (step.nanos > 0).then(|| Quantity {
            nanos: divide_away(self.nanos, step.nanos)
                .saturating_mul(step.nanos)
                .clamp(-NANO_MAX, NANO_MAX),
            ..step
        })
    }

    /// Whether the quantity is greater than the exact product of `a` and `b`. The signs of all three are ignored.
    pub fn exceeds_product(self, a: Quantity, b: Quantity) -> bool {
        let product = |x: i128, y: i128| {
            let (low, high) = x.unsigned_abs().carrying_mul(y.unsigned_abs(), 0);
            (high, low)
        };
        product(self.nanos, NANO) > product(a.nanos, b.nanos)
    }

    /// The quantity as a float, for ratios.
    #[expect(clippy::cast_precision_loss, reason = "a ratio does not need more")]
    pub fn as_f64(self) -> f64 {
        self.nanos as f64 / NANO as f64
    }

    /// The sum of two quantities. It has this quantity's format, or the format of `other` if this quantity is zero.
    #[must_use]
    pub fn plus(self, other: Quantity) -> Quantity {
        let format = if self.is_zero() {
            other.format
        } else {
            self.format
        };
        Quantity {
            nanos: self
                .nanos
                .saturating_add(other.nanos)
                .clamp(-NANO_MAX, NANO_MAX),
            format,
        }
    }

    /// This quantity minus `other`. The result has this quantity's format, or the format of `other` if this quantity is
    /// zero.
    #[must_use]
    pub fn minus(self, other: Quantity) -> Quantity {
        self.plus(Quantity {
            nanos: -other.nanos,
            ..other
        })
    }

    /// The quantity multiplied by `count`, saturating.
    #[must_use]
    pub fn times(self, count: u32) -> Quantity {
        Quantity {
            nanos: self
                .nanos
                .saturating_mul(i128::from(count))
                .clamp(-NANO_MAX, NANO_MAX),
            ..self
        }
    }

    fn write_binary(self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SUFFIXES: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
        let mut number = self.nanos / NANO;
        let mut power = 0;
        while number % 1024 == 0 {
            number /= 1024;
            power += 1;
        }
        match SUFFIXES.get(power) {
            Some(suffix) => write!(f, "{number}{suffix}"),
            None => self.write_decimal(Format::DecimalExponent, f),
        }
    }

    /// Writes the quantity with a decimal suffix. An exponent is written if `format` asks for one, or if the value is
    /// beyond the largest suffix.
    fn write_decimal(self, format: Format, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SUFFIXES: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
        let mut number = self.nanos;
        let mut power = 0;
        while number % 1000 == 0 {
            number /= 1000;
            power += 1;
        }
        if format == Format::DecimalExponent || power >= SUFFIXES.len() {
            let exponent = i32::try_from(power).expect("39 digits have few thousands") * 3 - 9;
            return if exponent == 0 {
                write!(f, "{number}")
            } else {
                write!(f, "{number}e{exponent}")
            };
        }
        write!(f, "{number}{}", SUFFIXES[power])
    }
}

fn divide_away(number: i128, divisor: i128) -> i128 {
    let quotient = number / divisor;
    if number % divisor == 0 {
        quotient
    } else {
        quotient + number.signum()
    }
}

fn clamp(number: i128) -> i64 {
    i64::try_from(number).unwrap_or(if number < 0 { i64::MIN } else { i64::MAX })
}

impl fmt::Display for Quantity {
    /// Writes the canonical text of the quantity, with the largest suffix that leaves no fraction.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_zero() {
            return f.write_str("0");
        }
        // Small and fractional values get no binary suffix.
        let binary =
            self.format == Format::BinarySi && self.is_integer() && self.nanos.abs() >= 1024 * NANO;
        if binary {
            self.write_binary(f)
        } else {
            self.write_decimal(self.format, f)
        }
    }
}

impl FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        parse::parse(text)
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.nanos == other.nanos
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nanos.cmp(&other.nanos)
    }
}

impl std::ops::Add for Quantity {
    type Output = Quantity;

    fn add(self, other: Quantity) -> Quantity {
        self.plus(other)
    }
}

impl std::ops::Sub for Quantity {
    type Output = Quantity;

    fn sub(self, other: Quantity) -> Quantity {
        self.minus(other)
    }
}

impl std::iter::Sum for Quantity {
    fn sum<I: Iterator<Item = Quantity>>(quantities: I) -> Quantity {
        quantities.fold(Quantity::ZERO, Quantity::plus)
    }
}
