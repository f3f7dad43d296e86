//! Runs nft: one process per transaction, with the script on its standard input.

use corten_base::command::{CommandError, run};

/// Applies a script as one transaction.
pub async fn apply(script: &str) -> Result<(), CommandError> {
    run("nft", &["-f", "-"], script).await.map(drop)
}

/// Deletes a table if it is there, given its family and name.
pub async fn remove(family: &str, table: &str) -> Result<(), CommandError> {
    apply(&format!(
        "add table {family} {table}\ndelete table {family} {table}\n"
    ))
    .await
}
