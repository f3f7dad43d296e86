//! Tells differences from chance, and shortens their histories.

use anyhow::Result;
use futures::future::try_join_all;

use super::history::History;
use super::run::{Finding, Runner};

/// How often a difference must come again with the same values. Upstream breaks ties at random, and controllers race
/// with each other; if one side tosses a coin, one in 64 such differences passes for real. A run has about ten.
const REPEATS: usize = 6;
/// Findings of one signature that are checked at once. Usually the first is confirmed.
const AT_ONCE: usize = 3;
/// Each pass takes as long as a history does.
const PASSES_MAX: usize = 3;

/// The shortest of these findings that repeats.
pub(super) async fn confirm(
    runner: &Runner,
    mut findings: Vec<Finding>,
) -> Result<Option<Finding>> {
    findings.sort_by_key(|finding| finding.history.steps.len());
    while !findings.is_empty() {
        let checks = findings
            .drain(..AT_ONCE.min(findings.len()))
            .map(async |finding| {
                let runs = try_join_all((0..REPEATS).map(|_| runner.run(&finding.history))).await?;
                let has_it =
                    |run: &Vec<Finding>| run.iter().any(|it| it.difference == finding.difference);
                anyhow::Ok(runs.iter().all(has_it).then_some(finding))
            });
        if let Some(confirmed) = try_join_all(checks).await?.into_iter().flatten().next() {
            return Ok(Some(confirmed));
        }
    }
    Ok(None)
}

/// Drops steps while a difference of the same signature remains.
pub(super) async fn shrink(runner: &Runner, mut finding: Finding) -> Result<Finding> {
    for _ in 0..PASSES_MAX {
        let without = async |dropped: Vec<usize>| {
            let steps = finding.history.steps.iter().enumerate();
            let kept = steps.filter(|(index, _)| !dropped.contains(index));
            let history = History {
                steps: kept.map(|(_, step)| step.clone()).collect(),
                ..finding.history
            };
            let mut found = runner.run(&history).await?.into_iter();
            anyhow::Ok(found.find(|it| it.difference.signature == finding.difference.signature))
        };
        let singles = (0..finding.history.steps.len()).map(|index| without(vec![index]));
        let singles = try_join_all(singles).await?;
        let needless: Vec<usize> = (0..singles.len())
            .filter(|index| singles[*index].is_some())
            .collect();
        // Steps that can each go may not all go together, so each prefix of them is tried.
        let prefixes = (2..=needless.len()).map(|count| without(needless[..count].to_vec()));
        let prefixes = try_join_all(prefixes).await?;
        let is_minimal = prefixes.last().is_none_or(Option::is_some);
        let shorter = singles.into_iter().chain(prefixes).flatten();
        finding = shorter
            .min_by_key(|it| it.history.steps.len())
            .unwrap_or(finding);
        if is_minimal {
            break;
        }
    }
    Ok(finding)
}
