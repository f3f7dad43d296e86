//! The wanted or applied contents of the policy tables, and the nft script from one to another.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::rules::network_policy::TABLE;

/// The nftables families that have a policy table. Each has a chain `forward`.
pub(super) const FAMILIES: [&str; 2] = ["inet", "bridge"];

/// Both tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    pub(super) inet: Table,
    pub(super) bridge: Table,
    /// The namespaces whose isolated pods are allowed nothing, because their policies cost too much.
    pub(super) over_budget: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    /// Rules by chain. A chain that is named after a hook is attached to it.
    pub(super) chains: BTreeMap<String, Vec<String>>,
    sets: BTreeMap<String, Set>,
}

/// The text that follows each key: a verdict, a comment or nothing.
type Elements = BTreeMap<String, String>;

/// A set or a map.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Set {
    /// The declaration after `type`; it never changes for a name.
    kind: String,
    elements: Elements,
}

impl Tables {
    /// The script that removes the tables, if they exist.
    pub fn removal() -> String {
        FAMILIES
            .map(|family| format!("add table {family} {TABLE}\ndelete table {family} {TABLE}\n"))
            .concat()
    }

    /// The transaction that turns `applied` into these tables; empty if they are equal. `None` replaces what is there.
    pub fn script(&self, applied: Option<&Self>) -> String {
        let Some(applied) = applied else {
            let create = FAMILIES
                .map(|family| format!("add table {family} {TABLE}\n"))
                .concat();
            return Self::removal() + &create + &self.script(Some(&Self::default()));
        };
        self.inet.diff(&applied.inet, "inet") + &self.bridge.diff(&applied.bridge, "bridge")
    }
}

impl Table {
    /// The elements of a set, which is declared if it is new.
    pub(super) fn set(&mut self, name: &str, kind: &str) -> &mut Elements {
        let new = || Set {
            kind: kind.to_owned(),
            elements: Elements::new(),
        };
        &mut self
            .sets
            .entry(name.to_owned())
            .or_insert_with(new)
            .elements
    }

    pub(super) fn chain(&mut self, name: &str) -> &mut Vec<String> {
        self.chains.entry(name.to_owned()).or_default()
    }

    /// What is referred to is added before, and deleted after, what refers to it.
    fn diff(&self, old: &Self, family: &str) -> String {
        let mut script = String::new();
        let mut line = |command: &str, name: &str, rest: &str| {
            script += &format!("{command} {family} {TABLE} {name} {rest}\n")
        };
        for (name, _) in only_in(&self.chains, &old.chains) {
            let hook = match name.as_str() {
                // After DNAT, so that it sees the addresses of pods.
                "forward" => "{ type filter hook forward priority 0; }",
                "input" => "{ type filter hook input priority 0; }",
                // Before br_netfilter and reassembly, so that a forged packet does not reach connection tracking.
                "prerouting" => "{ type filter hook prerouting priority -450; }",
                _ => "",
            };
            line("add chain", name, hook);
        }
        for (name, set) in only_in(&self.sets, &old.sets) {
            line(
                &format!("add {}", set.noun()),
                name,
                &format!("{{ type {}; }}", set.kind),
            );
        }
        let empty = Elements::new();
        for (name, set) in &self.sets {
            let before = old.sets.get(name).map_or(&empty, |set| &set.elements);
            let deleted: Vec<_> = changed(before, &set.elements)
                .map(|(key, _)| key.clone())
                .collect();
            let added: Vec<_> = changed(&set.elements, before)
                .map(|(key, rest)| format!("{key} {rest}"))
                .collect();
            for (command, elements) in [("delete element", deleted), ("add element", added)] {
                if !elements.is_empty() {
                    line(command, name, &format!("{{ {} }}", elements.join(", ")));
                }
            }
        }
        for (name, _) in changed(&old.chains, &self.chains) {
            line("flush chain", name, "");
        }
        for (name, rules) in changed(&self.chains, &old.chains) {
            rules.iter().for_each(|rule| line("add rule", name, rule));
        }
        for (name, set) in only_in(&old.sets, &self.sets) {
            line(&format!("delete {}", set.noun()), name, "");
        }
        for (name, _) in only_in(&old.chains, &self.chains) {
            line("delete chain", name, "");
        }
        script
    }
}

impl Set {
    fn noun(&self) -> &'static str {
        if self.kind.ends_with("verdict") {
            "map"
        } else {
            "set"
        }
    }
}

fn only_in<'a, T>(
    these: &'a BTreeMap<String, T>,
    others: &BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    these.iter().filter(|(key, _)| !others.contains_key(*key))
}

fn changed<'a, T: PartialEq>(
    these: &'a BTreeMap<String, T>,
    others: &BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    these
        .iter()
        .filter(|(key, value)| others.get(*key) != Some(value))
}
