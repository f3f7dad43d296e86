//! Booleans as Go's `strconv.ParseBool` reads them, which upstream uses for flags, query parameters and annotations.

/// Parses a boolean. `None` if `text` is none of the twelve spellings that Go accepts.
pub fn parse(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
