//! Small pieces of text. Invariant: nothing that comes from the cluster reaches a shell or a terminal unescaped.

use corten_api::rules::selector::LabelMap;
use corten_api::strategy::duration::human;
use jiff::Timestamp;

/// How alike two names must be, from 0 to 1, for one to be offered in place of the other.
const SIMILARITY_MIN: f64 = 0.5;
/// Beside a much better name, a poor one only confuses.
const SIMILARITY_GAP: f64 = 0.2;
const NEAREST_MAX: usize = 3;
const LISTED_MAX: usize = 5;

/// One word of a POSIX shell. A control character, which no terminal would show, is written as its escape.
pub fn quote(word: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./:=@,".contains(it);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", printable(word).replace('\'', r"'\''")),
    }
}

/// The words for a shell, each after a space.
pub(crate) fn arguments(words: &[String]) -> String {
    words.iter().map(|it| format!(" {}", quote(it))).collect()
}

/// `text` with control characters and those that reverse the direction of writing as escapes, such as `\u001b`. JSON
/// reads these as the characters that they stand for.
pub fn printable(text: &str) -> String {
    let escape = |it: char| match it.is_control()
        || matches!(it, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    {
        true => format!("\\u{:04x}", u32::from(it)),
        false => it.to_string(),
    };
    text.chars().map(escape).collect()
}

/// The time since `then`, as kubectl prints ages.
pub fn age(then: Timestamp, now: Timestamp) -> String {
    human(now.as_second().saturating_sub(then.as_second()).max(0))
}

/// How alike two names are, from 0 to 1.
pub(crate) fn similarity(a: &str, b: &str) -> f64 {
    // No name or label key is longer, and the distance is quadratic.
    if a.len().max(b.len()) > 512 {
        return 0.0;
    }
    let score = strsim::normalized_damerau_levenshtein(a, b);
    // Generated names and those of charts add a long suffix or prefix.
    let is_part = a.len().min(b.len()) > 2 && (a.contains(b) || b.contains(a));
    if is_part {
        score.max(SIMILARITY_MIN)
    } else {
        score
    }
}

/// Up to three other names that resemble `wanted`, the most similar first.
pub(crate) fn nearest<'a>(wanted: &str, names: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let others = names.into_iter().filter(|name| *name != wanted);
    let mut scored = Vec::from_iter(others.map(|name| (similarity(wanted, name), name)));
    scored.retain(|(score, _)| *score >= SIMILARITY_MIN);
    scored.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(b.1)));
    scored.dedup();
    let best = scored.first().map_or(0.0, |it| it.0);
    scored.retain(|(score, _)| best - score < SIMILARITY_GAP);
    scored
        .into_iter()
        .take(NEAREST_MAX)
        .map(|(_, name)| name)
        .collect()
}

/// A sentence that offers the nearest names, if there are any.
pub fn similar<'a>(wanted: &str, names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let names = nearest(wanted, names);
    (!names.is_empty()).then(|| format!("Did you mean {}?", names.join(" or ")))
}

/// The first few items, and the number of the others.
pub(crate) fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = Vec::from_iter(items.into_iter().map(|it| it.to_string()));
    match items.len().saturating_sub(LISTED_MAX) {
        0 if items.is_empty() => "none".to_owned(),
        0 => items.join(", "),
        more => {
            items.truncate(LISTED_MAX);
            format!("{} and {more} more", items.join(", "))
        }
    }
}

/// Labels as a selector in the short form: `a=b,c=d`.
pub(crate) fn labels(labels: &LabelMap) -> String {
    Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(",")
}

/// Whether a name that was read from a message is safe as a word of a command. Others could pass for flags.
pub(crate) fn is_name(word: &str) -> bool {
    word.starts_with(|it: char| it.is_ascii_alphanumeric())
}

/// A name that the API does not restrict, as a word of a command. One that could pass for a flag is left to the user.
pub(crate) fn quote_name(name: &str) -> String {
    match is_name(name) {
        true => quote(name),
        false => "<NAME>".to_owned(),
    }
}

/// The text between the first `before` and the next `after`, or the end.
pub(crate) fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    text.split_once(before)?.1.split(after).next()
}

/// The text of an optional field; empty if it is absent.
pub(crate) fn or_empty(field: &Option<String>) -> &str {
    field.as_deref().unwrap_or_default()
}
