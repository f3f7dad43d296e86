//! Decodes and rewrites the paths of requests in the ingress. Routes match the percent-decoded path with repeated
//! slashes merged. Backends get the path as the client wrote it.
//!
//! Invariant: no path with a dot segment is forwarded, since a backend might resolve it to another route's path.

use std::borrow::Cow;

use corten_api::rules::gateway::objects::PathFilter;
use regex_automata::util::captures::Captures;

/// The number of regular expression capture groups that a rewrite can use: the whole match, and `$1` to `$9`.
const GROUPS_MAX: usize = 10;

/// A request's path as routes match it: percent-decoded, with repeated slashes merged.
pub fn decode(path: &str) -> Cow<'_, [u8]> {
    if !path.contains('%') && !path.contains("//") {
        return Cow::Borrowed(path.as_bytes());
    }
    merged(path).map(|(_, byte)| byte).collect()
}

/// Whether a decoded path has a segment `.` or `..`. Backslashes and path parameters count as delimiters too.
pub fn has_dot_segment(path: &[u8]) -> bool {
    let mut segments = path.split(|byte| matches!(byte, b'/' | b'\\' | b';'));
    segments.any(|segment| matches!(segment, b"." | b".."))
}

/// Applies `filter` to a path whose first `matched` decoded bytes are the route's prefix. `None` if it changes nothing.
pub fn rewrite(path: &str, matched: usize, filter: &PathFilter) -> Option<String> {
    let rewritten = filter.replace_full_path.clone().or_else(|| {
        let prefix = filter.replace_prefix_match.as_ref()?.trim_end_matches('/');
        let rest = merged(path)
            .nth(matched)
            .and_then(|(offset, _)| path.get(offset..));
        Some(format!("{prefix}{}", rest.unwrap_or_default()))
    })?;
    Some(if rewritten.starts_with('/') {
        rewritten
    } else {
        format!("/{rewritten}")
    })
}

/// The parts of a request's `path` that the capture groups of a regular expression have matched. `captures` are from a
/// match of the percent-decoded path, but each part is returned as the client has encoded it.
pub fn groups<'a>(path: &'a str, captures: &Captures) -> Vec<&'a str> {
    let offsets: Vec<_> = merged(path)
        .map(|(offset, _)| offset)
        .chain([path.len()])
        .collect();
    let all = captures.iter().take(GROUPS_MAX);
    all.map(|group| {
        group
            .and_then(|it| path.get(offsets[it.start]..offsets[it.end]))
            .unwrap_or_default()
    })
    .collect()
}

/// The decoded value of the first query parameter with this name.
pub fn parameter(query: &str, name: &str) -> Option<Vec<u8>> {
    let decode =
        |text: &str| Vec::from_iter(unescaped(&text.replace('+', " ")).map(|(_, byte)| byte));
    let mut pairs = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs
        .find(|pair| decode(pair.0) == name.as_bytes())
        .map(|pair| decode(pair.1))
}

fn merged(path: &str) -> impl Iterator<Item = (usize, u8)> {
    let mut previous = 0;
    unescaped(path)
        .filter(move |&(_, byte)| (std::mem::replace(&mut previous, byte), byte) != (b'/', b'/'))
}

/// Percent-decodes `text`, and yields each decoded byte with its offset in `text`. A malformed escape sequence is
/// yielded unchanged.
fn unescaped(text: &str) -> impl Iterator<Item = (usize, u8)> {
    let bytes = text.as_bytes();
    let mut next = 0;
    std::iter::from_fn(move || {
        let offset = next;
        let digit = |at: usize| u8::try_from(char::from(*bytes.get(at)?).to_digit(16)?).ok();
        let (byte, length) = match (*bytes.get(offset)?, digit(offset + 1), digit(offset + 2)) {
            (b'%', Some(high), Some(low)) => (high * 16 + low, 3),
            (byte, ..) => (byte, 1),
        };
        next += length;
        Some((offset, byte))
    })
}
