//! Lets pod traffic through the host firewalls of other programs, such as Docker and ufw. An accept in Corten's own
//! nftables table does not undo a drop in another table, so the rules must go into the other programs' chains.
//!
//! Invariant: only a chain's default is overridden. Every rule that an administrator wrote about some traffic comes first.

use std::net::IpAddr;

use corten_api::rules::ip::Family;
use corten_base::command::{CommandError, run};
use ipnet::IpNet;
use serde_json::{Value, json};

/// The rule comment that marks the rules that the node agent adds to other programs' firewall chains.
const COMMENT: &str = "corten-pods";

/// A class of pod traffic for which the agent adds an accept rule to the host's firewall. The rule matches only on the
/// fields of this struct, because iptables cannot read back other matches from a rule that nft has written.
#[derive(Clone, Debug)]
pub struct Opening {
    /// The netfilter hook at which the traffic is accepted: `forward` or `input`.
    hook: &'static str,
    link: Option<String>,
    /// The packet's address that is matched: `saddr` or `daddr`.
    field: &'static str,
    addresses: IpNet,
}

/// A base chain of another program, as `nft -j` lists it.
struct Chain {
    head: Value,
    rules: Vec<Value>,
}

/// The traffic that the host's firewall must accept: forwarding from and to the pod CIDRs, and input from the pod
/// bridge to the cluster DNS addresses. The proxy blocks all ports of those addresses except DNS.
pub(super) fn openings(pods: &[IpNet], bridge: &str, dns: &[IpAddr]) -> Vec<Opening> {
    let forward = pods.iter().flat_map(|cidr| {
        ["saddr", "daddr"].map(|field| Opening {
            hook: "forward",
            link: None,
            field,
            addresses: cidr.trunc(),
        })
    });
    let input = dns.iter().map(|ip| Opening {
        hook: "input",
        link: Some(bridge.to_owned()),
        field: "daddr",
        addresses: (*ip).into(),
    });
    forward.chain(input).collect()
}

/// Adds the missing accept rules for `openings` to each nftables chain that drops by default. If nft refuses the rules
/// for one chain, the other chains are still updated.
pub(super) async fn open(openings: &[Opening]) -> Result<(), CommandError> {
    let mut result = Ok(());
    for chain in chains().await?.iter().filter(|it| it.drops_by_default()) {
        let missing: Vec<Value> = openings
            .iter()
            .filter_map(|it| chain.command_for(it))
            .collect();
        if !missing.is_empty() {
            let applied = apply(missing).await;
            result = result.and(applied.inspect(|()| {
                tracing::info!(
                    chain = chain.name(),
                    "the host's firewall now lets pods through"
                )
            }));
        }
    }
    result
}

/// Adds the missing accept rules for `openings` to each iptables-legacy chain that drops by default. nft does not see
/// the tables of iptables-legacy.
pub(super) async fn open_legacy(openings: &[Opening]) -> Result<(), CommandError> {
    for family in Family::ALL.into_iter().filter(|it| has_legacy_table(*it)) {
        let program = format!("{}tables-legacy", family.nft());
        let listed = run(&program, &["-w", "-S"], "").await?;
        for opening in openings
            .iter()
            .filter(|it| Family::of(it.addresses) == family)
        {
            let chain = opening.hook.to_uppercase();
            let link = opening
                .link
                .as_ref()
                .map(|it| format!(" -i {it}"))
                .unwrap_or_default();
            let rule = format!(
                "-{:.1} {}{link} -m comment --comment {COMMENT} -j ACCEPT",
                opening.field, opening.addresses
            );
            if let Some(number) = legacy_default(&listed, &chain)
                && !listed.contains(&format!("-A {chain} {rule}"))
            {
                let rule = format!("-I {chain} {number} {rule}");
                run(
                    &program,
                    &rule.split(' ').chain(["-w"]).collect::<Vec<_>>(),
                    "",
                )
                .await?;
            }
        }
    }
    Ok(())
}

/// Removes all rules that the agent has added to other programs' firewall chains. Fails if nft fails.
pub async fn close() -> Result<(), CommandError> {
    for family in Family::ALL {
        // Rules are deleted with iptables first. After `iptables-save` and `iptables-restore`, only iptables can read a
        // rule's comment.
        for backend in ["nft"]
            .into_iter()
            .chain(has_legacy_table(family).then_some("legacy"))
        {
            let program = format!("{}tables-{backend}", family.nft());
            let listed = run(&program, &["-w", "-S"], "").await.unwrap_or_default();
            for rule in listed.lines().filter(|it| it.contains(COMMENT)) {
                // Errors are ignored, because nft afterwards deletes the rules that iptables cannot delete.
                let _ = run(
                    &program,
                    &["-w", "-D"]
                        .into_iter()
                        .chain(rule.split(' ').skip(1))
                        .collect::<Vec<_>>(),
                    "",
                )
                .await;
            }
        }
    }
    let rules = chains().await?.into_iter().flat_map(|it| it.rules);
    apply(
        rules
            .filter(|it| it["comment"] == COMMENT)
            .map(|it| json!({"delete": {"rule": it}}))
            .collect(),
    )
    .await
}

/// The names of other programs' nftables chains at `hook` (`input` or `forward`) that drop by default. A name looks
/// like `ip filter INPUT`.
pub async fn dropping_chains(hook: &str) -> Result<Vec<String>, CommandError> {
    Ok(chains()
        .await?
        .iter()
        .filter(|it| it.head["hook"] == hook && it.drops_by_default())
        .map(Chain::name)
        .collect())
}

/// Whether iptables-legacy's chain `INPUT` drops by default.
pub async fn drops_legacy_input(family: Family) -> bool {
    has_legacy_table(family)
        && run(&format!("{}tables-legacy", family.nft()), &["-w", "-S"], "")
            .await
            .is_ok_and(|it| legacy_default(&it, "INPUT").is_some())
}

/// Finds where `chain` drops or rejects all packets that no earlier rule has matched, and returns that position as a
/// rule number counted from 1. `listed` is the output of `iptables -S`. Returns `None` if the chain lets such packets
/// pass.
fn legacy_default(listed: &str, chain: &str) -> Option<usize> {
    let start = format!("-A {chain} ");
    let rules = || listed.lines().filter_map(|it| it.strip_prefix(&start));
    let catch_all = rules().position(|it| it == "-j DROP" || it.starts_with("-j REJECT "));
    Some(
        1 + catch_all.or_else(|| {
            listed
                .contains(&format!("-P {chain} DROP"))
                .then(|| rules().count())
        })?,
    )
}

/// Whether iptables-legacy has a `filter` table for this IP family. Reads `/proc`, because listing a table that does
/// not exist would create it.
fn has_legacy_table(family: Family) -> bool {
    std::fs::read_to_string(format!(
        "/proc/thread-self/net/{}_tables_names",
        family.nft()
    ))
    .is_ok_and(|it| it.contains("filter"))
}

async fn chains() -> Result<Vec<Chain>, CommandError> {
    let mut chains = Vec::new();
    let tables = corten_net::nftables::tables().map_err(|error| CommandError::Run {
        program: "nft".to_owned(),
        source: error.into(),
    })?;
    for (family, name) in tables {
        if name.starts_with("corten") {
            continue;
        }
        // A failure to list an nftables table is ignored. The table may have been deleted in the meantime, or may
        // contain something that the installed version of nft cannot print.
        let listed = run(
            "nft",
            &["--json", "--terse", "list", "table", family, &name],
            "",
        )
        .await
        .unwrap_or_default();
        let listed: Value = serde_json::from_str(&listed).unwrap_or_default();
        let all = |kind| {
            listed["nftables"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(move |it| it.get(kind))
        };
        for head in all("chain").filter(|it| it["type"] == "filter") {
            chains.push(Chain {
                head: head.clone(),
                rules: all("rule")
                    .filter(|it| it["chain"] == head["name"])
                    .cloned()
                    .collect(),
            });
        }
    }
    Ok(chains)
}

async fn apply(commands: Vec<Value>) -> Result<(), CommandError> {
    run(
        "nft",
        &["--json", "-f", "-"],
        &json!({"nftables": commands}).to_string(),
    )
    .await
    .map(drop)
}

impl Chain {
    fn name(&self) -> String {
        ["family", "table", "name"]
            .map(|key| self.head[key].as_str().unwrap_or_default())
            .join(" ")
    }

    fn drops_by_default(&self) -> bool {
        self.head["policy"] == "drop" || self.catch_all().is_some()
    }

    /// The index of the chain's first rule that drops or rejects every packet.
    fn catch_all(&self) -> Option<usize> {
        self.rules.iter().position(|rule| {
            matches!(statements(rule)[..], [only] if only.get("drop").or(only.get("reject")).is_some() || only["xt"]["name"] == "REJECT")
        })
    }

    /// The nft JSON command that adds an accept rule for `opening` to this chain. `None` if the opening does not apply
    /// to the chain's hook and family, or if the rule already exists.
    fn command_for(&self, opening: &Opening) -> Option<Value> {
        let head = &self.head;
        let protocol = Family::of(opening.addresses).nft();
        let net = opening.addresses;
        if head["hook"] != opening.hook || head["family"] != "inet" && head["family"] != protocol {
            return None;
        }
        let equal = |left, right| json!({"match": {"op": "==", "left": left, "right": right}});
        let addresses = if net.prefix_len() == net.max_prefix_len() {
            json!(net.addr())
        } else {
            json!({"prefix": {"addr": net.addr(), "len": net.prefix_len()}})
        };
        let mut wanted = Vec::from_iter(
            opening
                .link
                .as_ref()
                .map(|it| equal(json!({"meta": {"key": "iifname"}}), json!(it))),
        );
        wanted.extend([
            equal(
                json!({"payload": {"protocol": protocol, "field": opening.field}}),
                addresses,
            ),
            json!({"accept": null}),
        ]);
        if self
            .rules
            .iter()
            .take(self.catch_all().unwrap_or(usize::MAX))
            .any(|it| statements(it).into_iter().eq(&wanted))
        {
            return None;
        }
        wanted.insert(wanted.len() - 1, json!({"counter": null}));
        let mut rule = json!({"family": head["family"], "table": head["table"], "chain": head["name"], "comment": COMMENT, "expr": wanted});
        Some(match self.catch_all() {
            Some(index) => {
                rule["handle"] = self.rules[index]["handle"].clone();
                json!({"insert": {"rule": rule}})
            }
            None => json!({"add": {"rule": rule}}),
        })
    }
}

/// The statements of an nftables rule, without counters, logging and comments, which have no effect on the packet.
fn statements(rule: &Value) -> Vec<&Value> {
    let all = rule["expr"].as_array().into_iter().flatten();
    all.filter(|it| it.get("counter").or(it.get("log")).is_none() && it["xt"]["name"] != "comment")
        .collect()
}
