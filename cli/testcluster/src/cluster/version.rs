//! The Kubernetes version that a test cluster serves, as users write it.

use anyhow::{Context, Result};
use corten_api::level::ApiLevel;

const VARIABLE: &str = "CORTEN_TEST_VERSION";

/// Parses a version such as `1.35`. A leading `v` and a patch version are allowed, as in `v1.35.2`.
pub(crate) fn parse(text: &str) -> Result<ApiLevel> {
    let minor = match Vec::from_iter(text.trim_start_matches('v').split('.'))[..] {
        ["1", minor] | ["1", minor, _] => minor.parse().ok(),
        _ => None,
    };
    minor.with_context(|| {
        let served = ApiLevel::list(|level| format!("1.{level}"));
        format!("this release serves Kubernetes {served}, not {text:?}")
    })
}

/// The version in `CORTEN_TEST_VERSION`, or `None` if that variable is unset or empty.
pub(crate) fn from_environment() -> Result<Option<ApiLevel>> {
    let text = std::env::var_os(VARIABLE).filter(|text| !text.is_empty());
    let level = text.map(|text| parse(&text.to_string_lossy()));
    level.transpose().context(VARIABLE)
}
