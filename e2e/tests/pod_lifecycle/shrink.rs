//! Tells differences that repeat from races, and makes their cases small.

use anyhow::Result;
use futures::future::try_join_all;

use super::case::Case;
use super::compare::Differences;
use super::run::Runner;

/// A difference counts if its case shows it this many more times in a row.
const REPETITIONS: usize = 3;
/// A round of shrinking runs the case once for each of its parts.
const ROUNDS_MAX: usize = 3;

/// Runs a case several more times, and returns the `differences` that showed in every run.
pub(super) async fn confirm(
    runner: &Runner<'_>,
    case: &Case,
    mut differences: Differences,
) -> Result<Differences> {
    for _ in 0..REPETITIONS {
        if differences.is_empty() {
            break;
        }
        let again = runner.run(case).await?.unwrap_or_default();
        differences.retain(|line| again.contains(line));
    }
    Ok(differences)
}

/// Leaves out the parts of a case that `difference` does not need.
pub(super) async fn shrink(runner: &Runner<'_>, mut case: Case, difference: &str) -> Result<Case> {
    let shows = async |candidate: Case| {
        let found = runner.run(&candidate).await?;
        anyhow::Ok(found.is_some_and(|lines| lines.contains(difference)))
    };
    for _ in 0..ROUNDS_MAX {
        let indexes = 0..case.parts.len();
        let shown =
            try_join_all(indexes.clone().map(|index| shows(case.without(&[index])))).await?;
        let needless: Vec<usize> = indexes.filter(|index| shown[*index]).collect();
        // Two parts may each be needless only while the other is there, so this tries to leave out more and more of them.
        let candidates = (1..=needless.len()).map(|count| shows(case.without(&needless[..count])));
        let Some(last) = try_join_all(candidates)
            .await?
            .iter()
            .rposition(|shown| *shown)
        else {
            break;
        };
        case = case.without(&needless[..=last]);
        if last + 1 == needless.len() {
            break;
        }
    }
    Ok(case)
}
