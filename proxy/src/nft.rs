//! Runs nft: one process per transaction, with the script on its standard input.

use std::borrow::Cow;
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
    let mut pending = vec![Cow::Borrowed(script)];
    while let Some(part) = pending.pop() {
        let mut nft = tokio::process::Command::new("nft");
        nft.args(["-f", "-"]).env("LC_ALL", "C");
        let Err(error) = run_within(nft, &part, TIMEOUT).await else {
            continue;
        };
        let is_too_long = error.to_string().contains("Message too long");
        match is_too_long.then(|| halves(&part)).flatten() {
            Some((first, second)) => pending.extend([second.into(), first.into()]),
            None => return Err(error),
        }
    }
    Ok(())
}

/// Splits a script into two that have the same effect, as near to its middle as possible: between two commands, or, if
/// its only command adds or deletes elements, between two of those. `None` if that is not possible.
fn halves(script: &str) -> Option<(String, String)> {
    if let Some(newline) = central_separator(script, b'\n', 0) {
        let (first, second) = script.split_at(newline + 1);
        return Some((first.to_owned(), second.to_owned()));
    }
    let (command, _) = script.split_once('{')?;
    if command.split_whitespace().nth(1) != Some("element") {
        return None;
    }
    let comma = central_separator(script, b',', 1)?;
    let first = format!("{} }}\n", &script[..comma]);
    let second = format!("{command}{{{}", &script[comma + 1..]);
    Some((first, second))
}

/// The index of the `separator` that is nearest to the middle of `script`, among those that are not quoted and are
/// inside exactly `wanted_depth` pairs of braces.
fn central_separator(script: &str, separator: u8, wanted_depth: usize) -> Option<usize> {
    let mut depth = 0_usize;
    let mut is_quoted = false;
    let mut indexes = Vec::new();
    for (index, byte) in script.trim_end().bytes().enumerate() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'{' => depth += 1,
            b'}' => depth = depth.saturating_sub(1),
            _ if byte == separator && depth == wanted_depth => indexes.push(index),
            _ => {}
        }
    }
    indexes
        .into_iter()
        .min_by_key(|index| index.abs_diff(script.len() / 2))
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
    fn a_script_is_split_between_commands_and_not_inside_a_block() {
        let block = "table ip t {\n  chain a { comment \"}}\"; }\n  chain b { }\n}\n";
        assert_eq!(halves(block), None);
        let script = format!("{block}flush table ip t\n");
        let expected = (block.to_owned(), "flush table ip t\n".to_owned());
        assert_eq!(halves(&script), Some(expected));
    }

    #[test]
    fn a_single_command_is_split_only_between_the_elements_of_a_named_set() {
        let script = "add element ip t s { 10.0.0.1 comment \"a, b\", 10.0.0.2 }\n";
        let (first, second) = halves(script).unwrap();
        assert_eq!(first, "add element ip t s { 10.0.0.1 comment \"a, b\" }\n");
        assert_eq!(second, "add element ip t s { 10.0.0.2 }\n");
        assert_eq!(halves(&first), None);
        assert_eq!(halves("add rule ip t c tcp dport { 1, 2 } drop\n"), None);
    }
}
