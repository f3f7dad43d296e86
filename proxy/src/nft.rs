//! Runs nft: one process per transaction, with the script on its standard input.

use corten_base::command::{CommandError, run};

/// Applies a script as one transaction.
pub async fn apply(script: &str) -> Result<(), CommandError> {
    run("nft", &["-f", "-"], script).await.map(drop)
}
