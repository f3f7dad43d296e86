//! Session affinity entries live in nftables sets. Rebuilding the table or changing a timeout empties them, so the
//! entries are read first and restored with the Service's current timeout.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

use corten_base::command::run;
use serde_json::Value;

use super::ruleset::{Ruleset, Table};

/// Client addresses by set name, each with the seconds since its last connection.
pub type AffinityEntries = BTreeMap<String, Vec<(IpAddr, u64)>>;

/// The sets, with their time-out in seconds, that a change from `applied` (`None` when the table is built anew) empties.
pub fn emptied(applied: Option<&Ruleset>, wanted: &Ruleset) -> BTreeMap<String, u32> {
    let is_emptied = |set: &String, seconds: &u32| match applied {
        Some(applied) => applied.affinity.get(set).is_some_and(|old| old != seconds),
        None => true,
    };
    let sets = wanted
        .affinity
        .iter()
        .filter(|(set, seconds)| is_emptied(set, seconds));
    sets.map(|(set, seconds)| (set.clone(), *seconds)).collect()
}

/// Reads the affinity entries from the kernel; empty if the table does not exist.
pub async fn read(table: Table<'_>) -> AffinityEntries {
    match run(
        "nft",
        &[
            "-j",
            "list",
            "sets",
            "table",
            table.family.nft(),
            table.name,
        ],
        "",
    )
    .await
    {
        Ok(text) => parse(&text),
        Err(error) => {
            tracing::debug!(%error, "no earlier table");
            AffinityEntries::new()
        }
    }
}

/// Parses nft's JSON. Entries without an expiry were not made by this proxy and are skipped.
fn parse(text: &str) -> AffinityEntries {
    let all: Value = serde_json::from_str(text).unwrap_or_default();
    let sets = all["nftables"].as_array().into_iter().flatten();
    let named = sets.filter_map(|entry| Some((entry["set"]["name"].as_str()?, &entry["set"])));
    named
        .map(|(name, set)| {
            let clients = set["elem"].as_array().into_iter().flatten();
            let clients = clients.filter_map(|client| {
                let client = &client["elem"];
                // nft omits an element's timeout when it equals the set's.
                let given = client["timeout"].as_u64().or(set["timeout"].as_u64())?;
                let idle = given.saturating_sub(client["expires"].as_u64()?);
                Some((client["val"].as_str()?.parse().ok()?, idle))
            });
            (name.to_owned(), clients.collect())
        })
        .collect()
}

/// The nft script that restores the unexpired entries of these sets.
pub fn restore(
    table: Table<'_>,
    entries: &AffinityEntries,
    sets: &BTreeMap<String, u32>,
) -> String {
    let mut script = String::new();
    for (set, clients) in entries {
        let Some(seconds) = sets.get(set) else {
            continue;
        };
        let elements: Vec<String> = clients
            .iter()
            .filter_map(|(ip, idle)| {
                let left = u64::from(*seconds)
                    .checked_sub(*idle)
                    .filter(|left| *left > 0)?;
                Some(format!("{ip} timeout {seconds}s expires {left}s"))
            })
            .collect();
        if !elements.is_empty() {
            // Writing to a String cannot fail.
            let _ = writeln!(
                script,
                "add element {table} {set} {{ {} }}",
                elements.join(", ")
            );
        }
    }
    script
}

#[cfg(test)]
mod tests {
    use corten_api::rules::ip::Family;

    use super::*;

    const TABLE: Table = Table {
        family: Family::V4,
        name: "t",
    };

    #[test]
    fn affinity_entries_are_restored_to_remaining_sets_with_the_current_timeout() {
        let text = r#"{"nftables": [{"metainfo": {"version": "1.0.6"}},
            {"set": {"family": "ip", "name": "aff-1", "table": "corten", "timeout": 10800,
                "elem": [{"elem": {"val": "10.0.0.1", "expires": 499}}, {"elem": {"val": "10.0.0.2", "expires": 0}}]}},
            {"set": {"family": "ip", "name": "aff-2", "table": "corten",
                "elem": [{"elem": {"val": "10.0.0.3", "timeout": 90, "expires": 80}},
                    {"elem": {"val": "10.0.0.5", "timeout": 90, "expires": 20}}]}},
            {"set": {"family": "ip", "name": "aff-gone", "table": "corten",
                "elem": [{"elem": {"val": "10.0.0.4", "timeout": 60, "expires": 9}}]}}]}"#;
        let sets = [("aff-1".to_owned(), 10_800), ("aff-2".to_owned(), 60)].into();
        assert_eq!(
            restore(TABLE, &parse(text), &sets),
            "add element ip t aff-1 { 10.0.0.1 timeout 10800s expires 499s }\n\
             add element ip t aff-2 { 10.0.0.3 timeout 60s expires 50s }\n"
        );
        assert_eq!(restore(TABLE, &parse("nonsense"), &sets), "");
    }
}
