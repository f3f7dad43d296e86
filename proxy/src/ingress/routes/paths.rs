//! Whether an Ingress's path is literal or a regular expression.
//!
//! Invariant: a restricted path covers at least what it would under ingress-nginx. Else its requests could take a shorter
//! path without the restriction.

use corten_api::rules::ingress::regex;
use corten_ingress::model::{Match, Pattern};
use k8s_openapi::api::networking::v1::HTTPIngressPath;

use super::annotations::Annotations;

/// A path with one of these is not literal.
const OPERATORS: [char; 11] = ['(', ')', '[', '{', '*', '+', '?', '|', '^', '$', '\\'];

pub(super) fn written(entry: &HTTPIngressPath) -> &str {
    entry
        .path
        .as_deref()
        .filter(|it| !it.is_empty())
        .unwrap_or("/")
}

/// Once a host has one regular expression, ingress-nginx reads all its paths so. Here the literal paths of other Ingresses
/// keep the meaning that the API gives them, unless they are restricted.
pub(super) fn parse(
    entry: &HTTPIngressPath,
    annotations: &Annotations<'_>,
    host_has_regex: bool,
) -> Result<Match, String> {
    let (path, is_exact) = (written(entry), entry.path_type == "Exact");
    let has_operator = path.contains(OPERATORS);
    // Other controllers have other wildcards.
    if annotations.is_closed && has_operator {
        return Ok(cover(path));
    }
    let is_regex = annotations.uses_regex(path)
        || host_has_regex && (has_operator || annotations.is_restricted());
    if !is_regex || path == "/" {
        let mut matches = Match::path(path, is_exact);
        // For nginx this type is a prefix of the text, so `/admin` also guards `/admin.php`.
        if annotations.is_restricted()
            && entry.path_type == "ImplementationSpecific"
            && !path.ends_with('/')
        {
            matches.regex = Some(starts_with(&matches.path));
        }
        return Ok(matches);
    }
    let text = format!("(?i)^{path}");
    regex(&text).map_err(|why| format!("the path {path} is not served: {why}"))?;
    Ok(Match::regex(path, Pattern::new(text)))
}

/// A second match for a literal prefix with a final slash, which has lost it. Without one `/api/` ranks below `/(.*)`.
pub(super) fn with_final_slash(written: &str, parsed: &Match) -> Option<Match> {
    let is_prefix = !parsed.is_exact && parsed.regex.is_none() && !parsed.path.is_empty();
    let path = format!("{}/", parsed.path);
    (is_prefix && written.ends_with('/')).then(|| Match::regex(&path, starts_with(&path)))
}

fn starts_with(text: &str) -> Pattern {
    let escaped = String::from_iter(text.bytes().map(|it| format!(r"\x{it:02x}")));
    Pattern::new(format!("^{escaped}"))
}

/// Matches all that begins with the literal start of a path, in any dialect of regular expressions.
pub(super) fn cover(path: &str) -> Match {
    let (start, rest) = path.split_at(path.find(OPERATORS).unwrap_or(path.len()));
    let mut start = start.to_owned();
    if rest.starts_with(['?', '*', '{']) {
        start.pop();
    }
    let is_outside_groups = |at| path[..at].matches('(').count() <= path[..at].matches(')').count();
    if path.match_indices('|').any(|(at, _)| is_outside_groups(at)) {
        start.clear();
    }
    Match::regex(path, Pattern::new(format!("(?i)^{start}")))
}
