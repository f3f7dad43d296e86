//! `corten why` on real clusters: the broken examples, Helm and operators, a lost node, missing rights and bad input.

mod example;
mod examples;
mod limits;
mod observations;
mod tools;

use anyhow::Result;
use corten_e2e::shell::{ROOT, Shell, start};
use serde_json::Value;

/// Waits until `corten why` names this cause of a problem first, and returns that finding.
pub(crate) fn until_cause(shell: &Shell<'_>, question: &str, reason: &str) -> Result<Value> {
    until_finding(shell, question, reason, "Problem")
}

/// Waits until the first finding of `corten why` has this reason and severity, and returns that finding.
fn until_finding(shell: &Shell<'_>, question: &str, reason: &str, severity: &str) -> Result<Value> {
    let first =
        |text: &str| serde_json::from_str::<Value>(text).unwrap_or_default()["findings"][0].clone();
    let script = format!("corten why {question} -o json");
    Ok(first(&shell.until(&script, |code, text| {
        let cause = &first(text)["cause"];
        // A cause that is `Expected` has the exit code of a problem, and often becomes one after two minutes.
        code == i32::from(matches!(severity, "Problem" | "Expected"))
            && cause["reason"] == reason
            && (severity == "Problem" || cause["severity"] == severity)
    })?))
}
