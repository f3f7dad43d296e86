//! The readability checks of `xtask tidy`: retired words (style rule 8 in CONTRIBUTING.md) and the length of table
//! cells in docs (style rule 11).
//!
//! Words are matched whole, also inside `snake_case` and `CamelCase` names.

/// The private words that this code once used and that are now forbidden, each with the standard term to use instead.
const RETIRED: &[(&[&str], &str)] = &[
    (
        &["wish", "wishes", "wished"],
        "applied configuration, request",
    ),
    (&["lane", "lanes"], "fast path, channel"),
    (&["trail", "trails"], "latency breakdown"),
    (&["trickle", "trickles"], "gradual deletion"),
    (&["mend", "mends", "mended", "mending"], "repair"),
    (&["patience"], "timeout"),
    (&["seldom"], "rate-limited, rarely"),
    (&["crowd", "crowds"], "many clients"),
    (&["talk", "talks"], "request script"),
    (&["storm", "storms"], "burst"),
    (&["calm"], "baseline"),
    (&["under way"], "in flight"),
    (&["bell", "rope", "desk"], "ready list, waker, router"),
    (&["shelf", "spares"], "encoding cache"),
    (&["laws"], "properties"),
    (&["borne"], "tolerated"),
    (&["unshown"], "without value"),
    (&["in words"], "with an error message"),
];
/// The files that may contain retired words: this list itself, and the pages that are generated from upstream's test
/// names.
const EXEMPT: [&str; 4] = [
    "xtask/src/tidy/words.rs",
    "docs/record/conformance.md",
    "docs/record/rootless-conformance.md",
    "docs/record/upstream-tests.md",
];
const CHECKED_SUFFIXES: [&str; 5] = [".rs", ".md", ".sh", ".proto", "Makefile"];
const CELL_CHARS_MAX: usize = 120;

/// Adds an error for each retired word in the path or text of `file`, and for each overlong table cell.
pub(super) fn check(file: &str, text: &str, errors: &mut Vec<String>) {
    let checked = CHECKED_SUFFIXES.iter().any(|suffix| file.ends_with(suffix));
    if !checked || EXEMPT.contains(&file) || file.contains("/generated/") {
        return;
    }
    // The name of the HTTP/2 error code ENHANCE_YOUR_CALM (RFC 9113) is removed first, so that it does not count as the
    // use of a retired word.
    let words = (split_words(file) + &split_words(text)).replace("enhance your calm", "");
    for (retired, term) in RETIRED {
        for word in *retired {
            if words.contains(&format!(" {word} ")) {
                errors.push(format!(
                    "{file}: \"{word}\" is retired; use: {term} (style 8)"
                ));
            }
        }
    }
    if file.ends_with(".md") {
        for (number, line) in (1..).zip(text.lines()) {
            let too_long = |cell: &str| cell.trim().chars().count() > CELL_CHARS_MAX;
            if line.starts_with('|') && line.split('|').any(too_long) {
                errors.push(format!(
                    "{file}:{number}: a table cell has over {CELL_CHARS_MAX} characters (style 11)"
                ));
            }
        }
    }
}

/// Splits `text` into lowercase words, also at `CamelCase` boundaries, with a space before and after each word.
fn split_words(text: &str) -> String {
    let mut words = String::from(" ");
    let mut after_lowercase = false;
    for character in text.chars() {
        let is_letter = character.is_ascii_alphabetic();
        if !is_letter || (after_lowercase && character.is_ascii_uppercase()) {
            words.push(' ');
        }
        if is_letter {
            words.push(character.to_ascii_lowercase());
        }
        after_lowercase = character.is_ascii_lowercase();
    }
    words + " "
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(file: &str, text: &str) -> usize {
        let mut errors = Vec::new();
        check(file, text, &mut errors);
        errors.len()
    }

    #[test]
    fn retired_words_are_refused_in_names_comments_and_paths() {
        for text in [
            "struct FastLane;",
            "const READ_PATIENCE: u8",
            "fn under_way()",
            "// A wish.",
        ] {
            assert_eq!(count("a.rs", text), 1, "{text}");
        }
        assert_eq!(count("src/trail.rs", ""), 1);
    }

    #[test]
    fn words_that_only_contain_a_retired_one_are_allowed() {
        assert_eq!(
            count(
                "a.rs",
                "// control plane, trailers, recommended, properties"
            ),
            0
        );
    }

    #[test]
    fn table_cells_have_at_most_120_characters() {
        let row = |length| format!("| a | {} |", "µ".repeat(length));
        assert_eq!(count("a.md", &row(120)), 0);
        assert_eq!(count("a.md", &row(121)), 1);
    }
}
