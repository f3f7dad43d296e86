//! Finds the declared names that are similar to an undeclared one, for the "did you mean" of a compile error. The
//! limits and the order of the suggestions are cel-go's (`common/env/catalog.go`).

use crate::env::Env;

/// The names of macros and types, which are not in the table of functions.
const KEYWORDS: &str = "all exists existsOne exists_one filter has list map null_type optFlatMap optMap sortBy \
    transformList transformMap transformMapEntry";
/// No declared name is similar to a name with more bytes than this. The limit bounds the time of the search.
const NAME_BYTES_MAX: usize = 256;
const SUGGESTIONS_MAX: usize = 2;

/// The names in `env` that are the fewest edits away from `name`, or else those that begin with `name`. Shorter names
/// come first.
pub(super) fn similar<'e>(name: &str, env: &'e Env) -> Vec<&'e str> {
    let mut known = env.names();
    for keyword in KEYWORDS.split(' ') {
        known.push(keyword);
    }
    if name.len() > NAME_BYTES_MAX || known.contains(&name) {
        return Vec::new();
    }
    known.retain(|other| other.contains('.') == name.contains('.'));
    known.sort_by_key(|other| (other.len(), *other));
    known.dedup();
    let edits_max = match name.len() {
        0..=3 => 1,
        4..=8 => 2,
        length => length / 3,
    };
    let distance = |other: &str| edits(name.as_bytes(), other.as_bytes());
    let fewest = known.iter().filter_map(|other| distance(other)).min();
    match fewest {
        Some(count) if count <= edits_max => known.retain(|other| distance(other) == fewest),
        _ => known.retain(|other| name.len() > 1 && other.starts_with(name)),
    }
    known.truncate(SUGGESTIONS_MAX);
    known
}

/// The number of insertions, deletions, substitutions and swaps of neighbours that turn `from` into `to`. `None` if
/// even a prefix of `from` needs more edits than a third of the longer name's length.
fn edits(from: &[u8], to: &[u8]) -> Option<usize> {
    let limit = from.len().max(to.len()) / 3;
    let mut before_previous: Vec<usize> = Vec::new();
    let mut previous = Vec::from_iter(0..=to.len());
    for (i, ours) in from.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, theirs) in to.iter().enumerate() {
            let substituted = previous[j] + usize::from(ours != theirs);
            let mut best = substituted.min(previous[j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && *ours == to[j - 1] && *theirs == from[i - 1] {
                best = best.min(before_previous[j - 1] + 1);
            }
            row.push(best);
        }
        if row.iter().all(|count| *count > limit) {
            return None;
        }
        before_previous = std::mem::replace(&mut previous, row);
    }
    previous.last().copied()
}
