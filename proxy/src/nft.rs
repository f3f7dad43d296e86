//! Runs nft: one process per transaction, with the script on its standard input.

use std::time::Duration;

use corten_base::command::{CommandError, run_within};

/// How long one run of `nft` may take. The limit is generous because `nft` loads sets in quadratic time. A rebuild that
/// times out starts again from the beginning, so a short limit would keep the rules stale for ever.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Applies an nftables script as one transaction.
///
/// A transaction must fit the send buffer of a netlink socket, which `nft` cannot enlarge in a user namespace, as on a
/// rootless node. A script that is too long for that is applied as several transactions, in order.
pub async fn apply(script: &str) -> Result<(), CommandError> {
    let mut pending = vec![script];
    while let Some(part) = pending.pop() {
        let mut nft = tokio::process::Command::new("nft");
        nft.args(["-f", "-"]).env("LC_ALL", "C");
        let Err(error) = run_within(nft, part, TIMEOUT).await else {
            continue;
        };
        let is_too_long = error.to_string().contains("Message too long");
        match halves(part).filter(|_| is_too_long) {
            Some((first, second)) => pending.extend([second, first]),
            None => return Err(error),
        }
    }
    Ok(())
}

/// Splits a script between two commands, as near to its middle as possible. `None` if it has only one command.
fn halves(script: &str) -> Option<(&str, &str)> {
    let mut depth = 0_usize;
    let mut is_quoted = false;
    let mut boundaries = Vec::new();
    for (index, byte) in script.trim_end().bytes().enumerate() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'{' => depth += 1,
            b'}' => depth = depth.saturating_sub(1),
            b'\n' if depth == 0 => boundaries.push(index + 1),
            _ => {}
        }
    }
    let middle = boundaries
        .into_iter()
        .min_by_key(|at| at.abs_diff(script.len() / 2))?;
    Some(script.split_at(middle))
}

/// Deletes the nftables table with this family and name. Succeeds if the table does not exist.
pub async fn remove(family: &str, table: &str) -> Result<(), CommandError> {
    apply(&format!(
        "add table {family} {table}\ndelete table {family} {table}\n"
    ))
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_split_only_between_commands() {
        let block = "table ip t {\n  chain a { comment \"}}\"; }\n  chain b { }\n}\n";
        assert_eq!(halves(block), None);
        let script = format!("{block}flush table ip t\n");
        assert_eq!(halves(&script), Some((block, "flush table ip t\n")));
    }
}
