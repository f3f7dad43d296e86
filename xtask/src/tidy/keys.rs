//! Checks the literal keys by which `api` and `apiserver` read JSON. A misspelt key reads as null, which in a deny rule
//! means "allowed".

use std::collections::BTreeSet;

/// The methods of `corten_api::json::Get`, and `[` for indexing. Each is followed by its key.
const READERS: [&str; 12] = [
    "[",
    ".at(",
    ".entries(",
    ".flag(",
    ".has(",
    ".int(",
    ".is_empty_at(",
    ".list(",
    ".opt(",
    ".opt_text(",
    ".strings(",
    ".text(",
];
const CHECKED: [&str; 2] = ["api/src/", "apiserver/src/"];
/// Where the fields of the built-in kinds are, one a line.
pub(super) const SCHEMA: &str = "api/src/generated/schema.tsv";
/// The keys of other formats, separated by white space.
const OTHERS: &str = include_str!("keys.txt");

/// All keys that may be read, given the text of [`SCHEMA`].
pub(super) fn known(schema: &str) -> BTreeSet<&str> {
    let fields = schema.lines().filter_map(|line| line.split('\t').next());
    let others = OTHERS.lines().filter(|line| !line.starts_with('#'));
    fields
        .chain(others.flat_map(str::split_whitespace))
        .collect()
}

/// Adds an error for each unknown key outside the tests.
pub(super) fn check(file: &str, text: &str, known: &BTreeSet<&str>, errors: &mut Vec<String>) {
    if !CHECKED.iter().any(|dir| file.starts_with(dir))
        || file.contains("/test")
        || file.ends_with("properties.rs")
    {
        return;
    }
    let code = text
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or(text);
    for reader in READERS {
        for (at, start) in code.match_indices(&format!("{reader}\"")) {
            // An array literal has no expression in front of it.
            let is_array = reader == "["
                && !code[..at].ends_with(|c: char| c.is_alphanumeric() || "_])?".contains(c));
            let key = code[at + start.len()..]
                .split('"')
                .next()
                .unwrap_or_default();
            let is_key = key
                .chars()
                .all(|c| c.is_alphanumeric() || "-_.".contains(c));
            if is_key && !is_array && !known.contains(key) {
                errors.push(format!("{file}: no built-in kind has the key {key:?}; if another format has, add it to xtask/src/tidy/keys.txt"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_key_is_found() {
        let known = known("=io.k8s.api.core.v1.PodSpec\t\nhostPID\tbool\t12\n");
        for (code, count) in [
            (r#"spec["hostPID"] == spec.flag("hostPID")"#, 0),
            (r#"spec["hostPid"] == spec.flag("hostPid")"#, 2),
            (r#"let names = ["hostPid"];"#, 0),
        ] {
            let mut errors = Vec::new();
            check("api/src/pod.rs", code, &known, &mut errors);
            assert_eq!(errors.len(), count, "{code}");
        }
    }
}
