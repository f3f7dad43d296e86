//! CEL's regular expressions, which have Go's syntax and meaning (RE2) and are translated for the `regex` crate. The
//! dialects differ: in Go, `\d`, `\w`, `\s` and `\b` are ASCII, classes neither nest nor have set operators, and a `{`
//! that starts no repetition is a literal. Invariant: literals are written as escapes, so no syntax of `regex` is
//! reached by accident.

use std::sync::Arc;

use regex_automata::meta::{Config, Regex};
use regex_automata::nfa::thompson::WhichCaptures;

use crate::cost::Meter;
use crate::error::{EvalError, failed};

/// The limits on the size of a compiled regular expression, in bytes. They are tried in turn and the first that fits is
/// charged, because `regex` does not tell how large a compiled expression is.
const SIZE_LIMITS: [usize; 3] = [32 << 10, 1 << 20, 16 << 20];
const SOURCE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of code points in the character classes of a case-insensitive regular expression. To ignore case,
/// `regex` visits each code point of a class, and this many take about a tenth of a second.
const FOLDED_MAX: usize = 16 * CODE_POINTS;
const CODE_POINTS: usize = 0x11_0000;
/// The bytes that are charged for each Unicode property class such as `\pL`: the size of the ranges of the largest
/// property, rounded up.
const PROPERTY_BYTES: usize = 8 << 10;
/// The bytes that are charged for each byte of a regular expression's source, for its syntax tree.
const SOURCE_BYTE_COST: usize = 64;
/// The largest count in a repetition `x{n,m}`, which is Go's limit.
const REPEAT_MAX: u32 = 1000;
const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

/// A compiled regular expression. It is unanchored. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct Pattern {
    source: Arc<str>,
    regex: Arc<Regex>,
    /// The bytes that compiling this regular expression counts toward the memory limit.
    cost_bytes: usize,
    /// The units of work that a search is charged for each byte of the searched text.
    cost_per_byte: usize,
}

/// Why a regular expression is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {problem}: `{pattern}`")]
pub struct PatternError {
    problem: &'static str,
    pattern: String,
    /// The bytes that the failed attempt to compile counts toward the memory limit.
    cost_bytes: usize,
}

const TOO_LARGE: &str = "expression too large";
const BAD_REPEAT: &str = "invalid repeat count";
const BAD_ESCAPE: &str = "invalid escape sequence";
const BAD_RANGE: &str = "invalid character class range";

type Translated<T = String> = Result<T, &'static str>;

impl Pattern {
    /// Compiles a regular expression in Go's syntax. Fails if it is invalid, if `source` exceeds 64 KiB, or if the
    /// compiled form exceeds 16 MiB.
    pub fn new(source: &str) -> Result<Pattern, PatternError> {
        let error = |problem| PatternError {
            problem,
            pattern: source.to_owned(),
            cost_bytes: SIZE_LIMITS[if problem == TOO_LARGE { 2 } else { 0 }]
                .max(source.len().min(SOURCE_BYTES_MAX) * SOURCE_BYTE_COST),
        };
        if source.len() > SOURCE_BYTES_MAX {
            return Err(error(TOO_LARGE));
        }
        let mut translator = Translator {
            rest: source,
            folded: None,
            properties: 0,
            size: Size::default(),
        };
        let translated = translator.expression().map_err(error)?;
        let folded = translator.folded.unwrap_or(0);
        // The work of parsing and case folding is checked before compiling, because `regex` does that work even for an
        // expression that it then refuses.
        let work =
            folded.max(translator.properties * PROPERTY_BYTES + source.len() * SOURCE_BYTE_COST);
        if work > FOLDED_MAX {
            return Err(error(TOO_LARGE));
        }
        let mut refusal = error(TOO_LARGE);
        for size_limit in SIZE_LIMITS {
            match Regex::builder()
                .configure(limited(size_limit))
                .build(&translated)
            {
                Ok(regex) => {
                    return Ok(Pattern {
                        source: source.into(),
                        regex: Arc::new(regex),
                        cost_bytes: size_limit.max(work),
                        cost_per_byte: source.len().div_ceil(4) + translator.size.copies,
                    });
                }
                Err(cause) if cause.size_limit().is_some() => {}
                Err(_) => {
                    refusal = error("invalid or unsupported syntax");
                    break;
                }
            }
        }
        refusal.cost_bytes = refusal.cost_bytes.max(work);
        Err(refusal)
    }

    /// Whether the expression matches anywhere in `text`.
    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }

    /// The expression as it was written.
    pub fn as_str(&self) -> &str {
        &self.source
    }

    pub(crate) fn metered(source: &str, meter: &mut Meter) -> Result<Pattern, EvalError> {
        let compiled = Pattern::new(source);
        meter.allocate(match &compiled {
            Ok(pattern) => pattern.cost_bytes,
            Err(error) => error.cost_bytes,
        })?;
        compiled.map_err(|error| failed(error.to_string()))
    }

    /// Charges one search of `text`.
    pub(crate) fn charge(&self, text: &str, meter: &mut Meter) -> Result<(), EvalError> {
        meter.allocate(text.len().saturating_mul(self.cost_per_byte))
    }

    /// Charges a search for a further match, which may read to the end of `text` again.
    pub(crate) fn charge_again(&self, text: &str, meter: &mut Meter) -> Result<(), EvalError> {
        meter.visit(text.len().saturating_mul(self.cost_per_byte))
    }

    pub(crate) fn find_all<'t>(&self, text: &'t str) -> impl Iterator<Item = &'t str> {
        self.regex.find_iter(text).map(|found| &text[found.range()])
    }
}

/// The configuration for compiling a regular expression within `size_limit` bytes. It disables the engines whose memory
/// use does not follow that limit. It also disables the full DFA, which takes longer to build than all other engines
/// together. Most patterns of a CRD are compiled only to validate them, and the lazy DFA searches about as fast.
fn limited(size_limit: usize) -> Config {
    Config::new()
        .nfa_size_limit(Some(size_limit))
        .hybrid_cache_capacity(size_limit.min(2 << 20))
        .which_captures(WhichCaptures::Implicit)
        .auto_prefilter(false)
        .dfa(false)
        .onepass(false)
        .backtrack(false)
}

struct Translator<'s> {
    rest: &'s str,
    /// The number of code points in the character classes since the first flag `i`, which `regex` has to case-fold.
    /// `None` before that flag.
    folded: Option<usize>,
    /// The number of Unicode property classes, such as `\pL`, in the expression so far.
    properties: usize,
    size: Size,
}

/// Tracks how much counted repetitions such as `x{100}` enlarge a regular expression.
#[derive(Default)]
struct Size {
    /// The number of atoms that repetitions add to the automaton beyond the atoms of the source.
    copies: usize,
    /// The innermost group of the regular expression that is still open at the current position.
    current: Group,
    outer: Vec<Group>,
    /// The last atom or closed group, which a repetition applies to.
    last: Group,
}

#[derive(Clone, Copy, Default)]
struct Group {
    atoms: usize,
    /// The largest product of nested repeat counts.
    repeats: u32,
}

impl Group {
    const ATOM: Self = Self {
        atoms: 1,
        repeats: 1,
    };
}

impl Size {
    fn add(&mut self, group: Group) {
        self.last = group;
        self.current.atoms += group.atoms;
        self.current.repeats = self.current.repeats.max(group.repeats);
    }

    fn add_piece(&mut self, piece: &str) -> Translated<()> {
        match (piece.starts_with('('), piece.ends_with(')')) {
            (true, false) => self.outer.push(std::mem::take(&mut self.current)),
            (false, true) => {
                let around = self.outer.pop().ok_or("unexpected )")?;
                let closed = std::mem::replace(&mut self.current, around);
                self.add(closed);
            }
            _ => self.add(Group::ATOM),
        }
        Ok(())
    }

    /// Accounts for repeating the last atom or group `count` times. Fails if the count exceeds the limit. As in Go, the
    /// limit also holds for the product of nested counts.
    fn repeat(&mut self, count: u32) -> Translated<()> {
        let repeats = self.last.repeats.max(1).saturating_mul(count);
        if repeats > REPEAT_MAX {
            return Err(BAD_REPEAT);
        }
        let atoms = self.last.atoms * (count as usize).saturating_sub(1);
        self.copies += atoms;
        self.add(Group { atoms, repeats });
        Ok(())
    }
}

impl<'s> Translator<'s> {
    fn expression(&mut self) -> Translated {
        let mut output = String::new();
        let mut after_repetition = false;
        while !self.rest.is_empty() {
            if let Some(operator) = self.repetition()? {
                if std::mem::replace(&mut after_repetition, true) {
                    return Err("invalid nested repetition operator");
                }
                output.extend([operator, if self.eat("?") { "?" } else { "" }]);
                continue;
            }
            if self.eat("\\Q") {
                let quoted = self.until("\\E");
                for c in quoted.unwrap_or_else(|| self.take(self.rest.len())).chars() {
                    after_repetition = false;
                    self.size.add(Group::ATOM);
                    output.push_str(&literal(c));
                }
                continue;
            }
            after_repetition = false;
            let piece = self.atom()?;
            self.size.add_piece(&piece)?;
            output.push_str(&piece);
        }
        if self.size.outer.is_empty() {
            Ok(output)
        } else {
            Err("missing closing )")
        }
    }

    fn repetition(&mut self) -> Translated<Option<&'s str>> {
        if self.rest.starts_with(['*', '+', '?']) {
            return Ok(Some(self.take(1)));
        }
        let Some(inner) = self.rest.strip_prefix('{') else {
            return Ok(None);
        };
        let after = inner.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
        let counts = &inner[..inner.len() - after.len()];
        let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
        let count = |digits: &str| {
            digits
                .parse::<u32>()
                .ok()
                .filter(|count| count.to_string() == digits)
        };
        let bounds = count(min).zip(count(if max.is_empty() { min } else { max }));
        match bounds.filter(|_| after.starts_with('}')) {
            Some((min, max)) if min > max => Err(BAD_REPEAT),
            Some((_, max)) => {
                self.size.repeat(max)?;
                Ok(Some(self.take(counts.len() + 2)))
            }
            None => Ok(None),
        }
    }

    fn atom(&mut self) -> Translated {
        if let Some(class) = self.class_escape()? {
            return Ok(class);
        }
        Ok(match self.rest.as_bytes() {
            [b'.' | b'^' | b'$' | b'|' | b')', ..] => self.take(1).to_owned(),
            [b'\\', b'A' | b'z', ..] => self.take(2).to_owned(),
            [b'\\', b'b' | b'B', ..] => format!("(?-u:{})", self.take(2)),
            _ if self.eat("(") => self.group()?,
            _ if self.eat("[") => self.class()?,
            _ => literal(self.character()?),
        })
    }

    /// Translates the text after a `(`, which opens a group or sets flags. Nothing reads captures, so every group
    /// becomes non-capturing.
    fn group(&mut self) -> Translated {
        if self.eat("?P<") || self.eat("?<") {
            let is_name = |name: &&str| {
                !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_')
            };
            self.until(">")
                .filter(is_name)
                .ok_or("invalid named capture")?;
        } else if self.eat("?") {
            let after = self.rest.trim_start_matches(['i', 'm', 's', 'U', '-']);
            if self.rest[..self.rest.len() - after.len()].contains('i') {
                self.folded.get_or_insert(0);
            }
            return if after.starts_with([':', ')']) {
                Ok(format!(
                    "(?{}",
                    self.take(self.rest.len() - after.len() + 1)
                ))
            } else {
                Err("invalid or unsupported Perl syntax")
            };
        }
        Ok("(?:".to_owned())
    }

    fn fold(&mut self, code_points: usize) {
        self.folded = self.folded.map(|it| it + code_points);
    }

    fn class(&mut self) -> Translated {
        let mut class = String::from(if self.eat("^") { "[^" } else { "[" });
        // A `]` directly after the opening bracket is a member of the class, so the end is looked for only after the
        // first member.
        loop {
            if self.rest.is_empty() {
                return Err("missing closing ]");
            }
            class.push_str(&self.class_member()?);
            if self.eat("]") {
                return Ok(class + "]");
            }
        }
    }

    fn class_member(&mut self) -> Translated {
        if let Some((name, _)) = self
            .rest
            .strip_prefix("[:")
            // Only the next 32 bytes are searched. POSIX class names are short, and searching all the rest each time
            // would take quadratic time.
            .and_then(|rest| rest[..rest.floor_char_boundary(32)].split_once(":]"))
        {
            let known = POSIX_CLASSES
                .split(' ')
                .any(|class| class == name.strip_prefix('^').unwrap_or(name));
            self.fold(if name.starts_with('^') {
                CODE_POINTS
            } else {
                0
            });
            return if known {
                Ok(self.take(name.len() + 4).to_owned())
            } else {
                Err(BAD_RANGE)
            };
        }
        if let Some(class) = self.class_escape()? {
            return Ok(class);
        }
        let low = self.character()?;
        if self.rest.starts_with("-]") || !self.eat("-") {
            return Ok(literal(low));
        }
        let high = self.character()?;
        if low <= high {
            self.fold((low..=high).count());
            Ok(format!("{}-{}", literal(low), literal(high)))
        } else {
            Err(BAD_RANGE)
        }
    }

    /// Translates a class escape such as `\d` or `\pL` into a bracketed class. `None` if the remaining source does not
    /// start with such an escape.
    fn class_escape(&mut self) -> Translated<Option<String>> {
        let [b'\\', letter, ..] = *self.rest.as_bytes() else {
            return Ok(None);
        };
        if !b"dswp".contains(&letter.to_ascii_lowercase()) {
            return Ok(None);
        }
        self.take(2);
        self.properties += usize::from(letter.eq_ignore_ascii_case(&b'p'));
        let mut negated = letter.is_ascii_uppercase();
        if negated || letter == b'p' {
            self.fold(CODE_POINTS);
        }
        let members = match letter.to_ascii_lowercase() {
            b'd' => "0-9".to_owned(),
            b's' => r"\t\n\f\r ".to_owned(),
            b'w' => "0-9A-Za-z_".to_owned(),
            _ if self.eat("{") => {
                negated ^= self.eat("^");
                let name = self
                    .until("}")
                    .filter(|name| name.bytes().all(|c| c.is_ascii_alphabetic() || c == b'_'));
                format!("\\p{{{}}}", name.ok_or(BAD_RANGE)?)
            }
            _ => format!(
                "\\p{}",
                self.next()
                    .filter(char::is_ascii_alphabetic)
                    .ok_or(BAD_RANGE)?
            ),
        };
        Ok(Some(format!(
            "[{}{members}]",
            if negated { "^" } else { "" }
        )))
    }

    /// Consumes one character of the source, plain or escaped, and returns the character that it stands for.
    fn character(&mut self) -> Translated<char> {
        if !self.eat("\\") {
            return self.next().ok_or("missing closing ]");
        }
        let code = |digits: &str, radix| {
            let code = u32::from_str_radix(digits, radix)
                .ok()
                .filter(|_| !digits.starts_with('+'));
            code.and_then(char::from_u32).ok_or(BAD_ESCAPE)
        };
        let octal = self
            .rest
            .bytes()
            .take(3)
            .take_while(|c| (b'0'..=b'7').contains(c))
            .count();
        // An octal escape has several digits or starts with 0. A single digit other than 0 would be a backreference.
        if octal > 1 || self.rest.starts_with('0') {
            return code(self.take(octal), 8);
        }
        match self
            .next()
            .ok_or("trailing backslash at end of expression")?
        {
            'x' if self.eat("{") => code(self.until("}").ok_or(BAD_ESCAPE)?, 16),
            'x' if self.rest.is_char_boundary(2) => code(self.take(2), 16),
            'a' => Ok('\x07'),
            'f' => Ok('\x0c'),
            'n' => Ok('\n'),
            'r' => Ok('\r'),
            't' => Ok('\t'),
            'v' => Ok('\x0b'),
            other if other.is_ascii() && !other.is_ascii_alphanumeric() => Ok(other),
            _ => Err(BAD_ESCAPE),
        }
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.take(next.len_utf8());
        Some(next)
    }

    fn take(&mut self, bytes: usize) -> &'s str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest
            .strip_prefix(prefix)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    /// Consumes the source up to and including the next `end`, and returns the text before `end`. `None` if `end` does
    /// not occur.
    fn until(&mut self, end: &str) -> Option<&'s str> {
        let (before, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(before)
    }
}

fn literal(c: char) -> String {
    if c.is_ascii_alphanumeric() {
        c.to_string()
    } else {
        format!("\\x{{{:x}}}", u32::from(c))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_has_no_prefilter() {
        assert!(!Pattern::new("apple|pear").unwrap().regex.is_accelerated());
    }

    #[test]
    fn a_refused_pattern_is_charged_for_the_work_before_its_error() {
        let valid = Pattern::new(r"(?i)\pN").unwrap();
        assert!(Pattern::new(r"(?i)\pN\pQ").unwrap_err().cost_bytes >= valid.cost_bytes);
    }
}
