//! The `shardSelector` of a list or watch, with which the replicas of a controller divide a kind's objects among
//! themselves. Upstream's parser is `k8s.io/apiserver/pkg/sharding/parser.go`.
//!
//! Invariant: a selector reads only immutable fields, so an object never moves from one shard to another.

use std::fmt;
use std::ops::Range;

use corten_cel::{Syntax, Value};
use corten_syntax::quote::quote;

use super::SelectorError;

const UID: &str = "object.metadata.uid";
const NAMESPACE: &str = "object.metadata.namespace";
/// The number of hexadecimal digits of a hash.
const DIGITS: usize = 16;
/// The end of the range of all hashes, 2^64. It is the only bound that has more than [`DIGITS`] digits.
const END: &str = "0x10000000000000000";

/// Selects the objects whose UID, or whose namespace, has a hash in one of several ranges. The text form is
/// `shardRange(FIELD, 'START', 'END')`, and several ranges are joined by `||`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardSelector {
    field: Field,
    ranges: Vec<Range<u128>>,
}

/// The field of an object that a shard selector hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    Uid,
    Namespace,
}

/// One call of `shardRange`.
type Term = (Field, Range<u128>);

impl ShardSelector {
    /// Parses the value of the query parameter `shardSelector`.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        Self::read(text.trim())
            .map_err(|why| SelectorError(format!("invalid shard selector: {why}")))
    }

    fn read(text: &str) -> Result<Self, String> {
        let mut terms = Vec::new();
        if !text.is_empty() {
            let syntax = Syntax::parse(text).map_err(|why| format!("CEL parse error: {why}"))?;
            collect_terms(&syntax, &mut terms)?;
        }
        let Some(&(field, _)) = terms.first() else {
            let why =
                "empty shard selector is not allowed; omit the parameter for unfiltered lists";
            return Err(why.to_owned());
        };
        if let Some((other, _)) = terms.iter().find(|(other, _)| *other != field) {
            return Err(format!(
                "all shard ranges must use the same field, got {} and {}",
                quote(field.path()),
                quote(other.path())
            ));
        }
        let ranges = terms.into_iter().map(|(_, range)| range).collect();
        Ok(Self { field, ranges })
    }

    /// Whether the object with this UID and namespace is in the shard. The namespace of a cluster-scoped object is
    /// empty.
    pub fn matches(&self, uid: &str, namespace: &str) -> bool {
        let hash = u128::from(fnv1a(match self.field {
            Field::Uid => uid,
            Field::Namespace => namespace,
        }));
        self.ranges.iter().any(|range| range.contains(&hash))
    }
}

impl fmt::Display for ShardSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = self.field.path();
        for (index, Range { start, end }) in self.ranges.iter().enumerate() {
            if index > 0 {
                f.write_str(" || ")?;
            }
            write!(f, "shardRange({field}, '{start:#018x}', '{end:#018x}')")?;
        }
        Ok(())
    }
}

impl Field {
    fn path(self) -> &'static str {
        match self {
            Self::Uid => UID,
            Self::Namespace => NAMESPACE,
        }
    }
}

/// Appends the calls of `shardRange` in `syntax` to `terms`, from left to right.
fn collect_terms(syntax: &Syntax, terms: &mut Vec<Term>) -> Result<(), String> {
    let Syntax::Call {
        function,
        arguments,
    } = syntax
    else {
        return Err(format!(
            "unexpected expression kind {}; expected shardRange() call or || operator",
            kind_number(syntax)
        ));
    };
    match function.as_str() {
        "_||_" => arguments
            .iter()
            .try_for_each(|argument| collect_terms(argument, terms)),
        "shardRange" => {
            terms.push(term(arguments)?);
            Ok(())
        }
        other => Err(format!(
            "unsupported function {}; only shardRange() and || are allowed",
            quote(other)
        )),
    }
}

fn term(arguments: &[Syntax]) -> Result<Term, String> {
    let [path, start, end] = arguments else {
        return Err(format!(
            "shardRange() requires exactly 3 arguments, got {}",
            arguments.len()
        ));
    };
    let field = field(path)?;
    let start = bound(start, "hexStart")?;
    let end = bound(end, "hexEnd")?;
    if start >= end {
        return Err(format!(
            "shard range start {start:#018x} must be less than end {end:#018x}"
        ));
    }
    Ok((field, start..end))
}

fn field(syntax: &Syntax) -> Result<Field, String> {
    match syntax {
        Syntax::Name(path) if path == UID => Ok(Field::Uid),
        Syntax::Name(path) if path == NAMESPACE => Ok(Field::Namespace),
        Syntax::Name(path) => Err(format!(
            "unsupported field path {}; supported: {UID}, {NAMESPACE}",
            quote(path)
        )),
        // The error names the expression from which the field is selected.
        Syntax::Select(operand) if !matches!(**operand, Syntax::Name(_)) => field(operand),
        other => Err(format!(
            "shardRange() first argument: expected field path (e.g. {UID}), got expression kind {}",
            kind_number(other)
        )),
    }
}

/// Reads the start or the end of a range. `name` is the argument's name in error messages.
fn bound(syntax: &Syntax, name: &str) -> Result<u128, String> {
    let Syntax::Literal(value) = syntax else {
        return Err(format!(
            "{name} must be a string literal (e.g. '0xff'), got expression kind {}",
            kind_number(syntax)
        ));
    };
    let Some(text) = value.as_str() else {
        return Err(format!(
            "{name} must be a string literal, got {}",
            go_type(value)
        ));
    };
    let quoted = quote(text);
    let Some(digits) = text.strip_prefix("0x") else {
        return Err(format!("{name} must have '0x' prefix, got {quoted}"));
    };
    let length = digits.len();
    if length > END.len() - "0x".len() {
        return Err(format!(
            "{name}: hex value too long ({length} chars, max 17): {}",
            quote(digits)
        ));
    }
    if let Some(other) = digits.chars().find(|c| !matches!(c, '0'..='9' | 'a'..='f')) {
        return Err(format!(
            "{name}: invalid hex character {} in {quoted}",
            quote(&other.to_string())
        ));
    }
    match length {
        0 => Err(format!("{name}: hex value is required after '0x'")),
        1..DIGITS => Err(format!(
            "{name} must be a 0x-prefixed 16-digit hex value, got {quoted} (did you mean \"0x{digits:0>DIGITS$}\"?)"
        )),
        _ if length > DIGITS && text != END => Err(format!(
            "{name}: 17-digit hex value must be '{END}' (2^64), got {quoted}"
        )),
        _ => u128::from_str_radix(digits, 16).map_err(|error| format!("{name}: {error}")),
    }
}

/// The number by which upstream's error messages name a kind of expression. It is cel-go's `ExprKind`.
fn kind_number(syntax: &Syntax) -> u8 {
    match syntax {
        // Upstream parses a selector without macros, so a macro is an ordinary call.
        Syntax::Call { .. } | Syntax::Macro => 1,
        Syntax::Name(name) if !name.contains('.') => 3,
        Syntax::List => 4,
        Syntax::Literal(_) => 5,
        Syntax::Map => 6,
        Syntax::Name(_) | Syntax::Select(_) => 7,
        Syntax::Struct => 8,
    }
}

/// The Go type by which upstream's error messages name a literal that is not a string.
fn go_type(literal: &Value<'_>) -> &'static str {
    match literal {
        Value::Bool(_) => "bool",
        Value::Int(_) => "int64",
        Value::Uint(_) => "uint64",
        Value::Double(_) => "float64",
        Value::Bytes(_) => "[]uint8",
        _ => "structpb.NullValue",
    }
}

/// The 64-bit FNV-1a hash. It is part of the API, because clients compute it too.
fn fnv1a(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZERO: &str = "0x0000000000000000";

    fn range(field: &str, start: &str, end: &str) -> String {
        format!("shardRange({field}, '{start}', '{end}')")
    }

    #[test]
    fn a_range_includes_its_start_and_excludes_its_end() {
        // This is the FNV-1a hash of "a".
        let hash = "0xaf63dc4c8601ec8c";
        let selects = |text: String| ShardSelector::parse(&text).unwrap().matches("a", "");
        assert!(selects(range(UID, hash, "0xaf63dc4c8601ec8d")));
        assert!(!selects(range(UID, ZERO, hash)));
        assert!(selects(
            range(UID, ZERO, hash) + "||" + range(UID, hash, END).as_str()
        ));
        assert!(selects(range(
            NAMESPACE,
            "0xcbf29ce484222325",
            "0xcbf29ce484222326"
        )));
    }

    #[test]
    fn a_selector_prints_in_one_canonical_form() {
        let one = range(NAMESPACE, ZERO, END);
        let text = format!(" (shardRange( {NAMESPACE},\"{ZERO}\" , '{END}' ))||{one} ");
        let selector = ShardSelector::parse(&text).unwrap();
        assert_eq!(selector.to_string(), format!("{one} || {one}"));
    }

    #[test]
    fn a_malformed_selector_is_refused_in_the_words_of_upstream() {
        let all = range(UID, ZERO, END);
        let cases = [
            (" ".to_owned(), "empty shard selector is not allowed;"),
            ("shardRange(".to_owned(), "CEL parse error: Syntax error"),
            (UID.to_owned(), "unexpected expression kind 7;"),
            (format!("{all} && {all}"), "unsupported function \"_&&_\";"),
            (
                format!("shardRange({UID}, '0x0')"),
                "shardRange() requires exactly 3 arguments, got 2",
            ),
            (
                format!("shardRange({UID}, 0, 8)"),
                "hexStart must be a string literal, got int64",
            ),
            (
                range("object.metadata.name", ZERO, END),
                "unsupported field path \"object.metadata.name\";",
            ),
            (range(UID, "00", END), "hexStart must have '0x' prefix"),
            (range(UID, "0x", END), "hexStart: hex value is required"),
            (
                range(UID, "0x0F", END),
                "hexStart: invalid hex character \"F\" in \"0x0F\"",
            ),
            (
                range(UID, ZERO, "0xff"),
                "hexEnd must be a 0x-prefixed 16-digit hex value, got \"0xff\" (did you mean \"0x00000000000000ff\"?)",
            ),
            (
                range(UID, ZERO, "0x10000000000000001"),
                "hexEnd: 17-digit hex value must be",
            ),
            (
                range(UID, ZERO, ZERO),
                "shard range start 0x0000000000000000 must be less than end 0x0000000000000000",
            ),
            (
                format!("{all} || {}", range(NAMESPACE, ZERO, END)),
                "all shard ranges must use the same field",
            ),
        ];
        for (text, expected) in cases {
            let error = ShardSelector::parse(&text).unwrap_err().to_string();
            let expected = format!("invalid shard selector: {expected}");
            assert!(error.starts_with(&expected), "{text}: {error}");
        }
    }
}
