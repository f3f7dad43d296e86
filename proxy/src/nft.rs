//! Runs nft: one process per transaction, with the script on its standard input.

use std::time::Duration;

use corten_base::command::{CommandError, run_within};

/// nft loads sets in quadratic time. A rebuild that is cut off starts anew, so a short limit would keep the rules stale for ever.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Applies a script as one transaction.
pub async fn apply(script: &str) -> Result<(), CommandError> {
    let mut nft = tokio::process::Command::new("nft");
    nft.args(["-f", "-"]);
    run_within(nft, script, TIMEOUT).await.map(drop)
}

/// Deletes a table if it is there, given its family and name.
pub async fn remove(family: &str, table: &str) -> Result<(), CommandError> {
    apply(&format!(
        "add table {family} {table}\ndelete table {family} {table}\n"
    ))
    .await
}
