//! Makes a new configuration document from a file or from single assignments, and says how two documents differ.
//!
//! Invariant: a document that this module returns is valid, and has the same fixed settings as the one it replaces.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use corten_base::config::to_table;
use toml::{Table, Value};

use crate::cluster::Networks;
use crate::host::config::{ClusterConfig, Labels};

/// The keys of `[networks]` that are chosen at `corten init`. A file that leaves one out keeps the cluster's value.
const FIXED_KEYS: [&str; 4] = ["pods", "services", "dns", "domain"];

/// The changes that `corten config set` makes to the document.
#[derive(Debug, Default)]
pub struct Edits {
    /// Assignments of the form `KEY=VALUE`, with a dotted TOML key.
    pub assignments: Vec<String>,
    /// The dotted keys to remove, or the names of files to remove.
    pub removals: Vec<String>,
    /// The files to add, as the name in the document and the local path with the content.
    pub files: Vec<(String, PathBuf)>,
    /// If not empty, the assignments and removals apply to the override with exactly these labels.
    pub labels: Labels,
}

/// Parses the `text` of a document. A file that a setting names and that the text lacks is read from `directory`.
/// `current` is the document to replace, and `None` for a new cluster.
pub fn read(
    text: &str,
    directory: &Path,
    current: Option<&ClusterConfig>,
) -> Result<ClusterConfig> {
    let mut table: Table = text.parse()?;
    if let Some(current) = current {
        ensure!(
            !table.is_empty(),
            "the file is empty; `corten config get` prints the cluster's configuration"
        );
        let fixed = to_table(&current.networks)?;
        let networks = descend(&mut table, &["networks".to_owned()])?;
        for key in FIXED_KEYS {
            networks.entry(key).or_insert_with(|| fixed[key].clone());
        }
    }
    let mut document: ClusterConfig = table.try_into()?;
    document.include_files(directory)?;
    if let Some(current) = current {
        ensure_fixed(current, &document)?;
    }
    ensure_new_files_are_read(current, &document)?;
    document.validate()?;
    Ok(document)
}

/// Returns `current` with `edits`. If `address` changes, the earlier address stays a name of the API, so that the
/// kubeconfigs that were handed out keep working.
pub fn edit(current: &ClusterConfig, edits: &Edits) -> Result<ClusterConfig> {
    let mut document = current.clone();
    let is_file = |key: &&String| current.files.contains_key(*key);
    let (files, keys): (Vec<_>, Vec<_>) = edits.removals.iter().partition(is_file);
    document.files.retain(|name, _| !files.contains(&name));
    for (name, path) in &edits.files {
        document.files.insert(name.clone(), read_file(path)?);
    }
    let mut table = to_table(&document)?;
    let target = if edits.labels.is_empty() {
        &mut table
    } else {
        override_for(&mut table, &edits.labels)?
    };
    for key in keys {
        let (parents, last) = parse_key(key)?;
        let removed = descend(target, &parents)?.remove(&last);
        ensure!(removed.is_some(), "{key} is not set");
    }
    for assignment in &edits.assignments {
        let (key, value) = assignment
            .split_once('=')
            .with_context(|| format!("{assignment:?} is not of the form KEY=VALUE"))?;
        let (parents, last) = parse_key(key)?;
        descend(target, &parents)?.insert(last, parse_value(value.trim()));
    }
    let mut document: ClusterConfig = table.try_into()?;
    document.roles.retain(|_, settings| !settings.is_empty());
    document.overrides.retain_mut(|entry| {
        entry.roles.retain(|_, settings| !settings.is_empty());
        !entry.roles.is_empty()
    });
    if let Some(earlier) = &current.address
        && document.address != current.address
        && !document.api_names.contains(earlier)
    {
        document.api_names.push(earlier.clone());
    }
    ensure_fixed(current, &document)?;
    ensure_new_files_are_read(Some(current), &document)?;
    document.validate()?;
    Ok(document)
}

/// Fails if `next` adds a file under a name that nothing reads.
fn ensure_new_files_are_read(current: Option<&ClusterConfig>, next: &ClusterConfig) -> Result<()> {
    let is_new = |name: &&String| current.is_none_or(|current| !current.files.contains_key(*name));
    let mut added = next.files.keys().filter(is_new);
    match added.find_map(|name| crate::host::config::unread::explain(name)) {
        Some(reason) => Err(anyhow::Error::msg(reason)),
        None => Ok(()),
    }
}

/// Fails if `next` changes a setting that is fixed at `corten init`. The networks may gain a second IP family.
pub fn ensure_fixed(current: &ClusterConfig, next: &ClusterConfig) -> Result<()> {
    let old = &current.networks;
    let new = &next.networks;
    ensure!(
        new.extends(old),
        "networks.pods and networks.services are fixed at `corten init` as {} and {}, and can only gain a second IP family",
        old.pods,
        old.services
    );
    ensure!(
        new.dns == old.dns && new.domain == old.domain,
        "networks.dns and networks.domain are fixed at `corten init` as {} and {}, because running pods have them",
        old.dns,
        old.domain
    );
    // Encryption together with a CNI provider is refused when the document is validated.
    let encrypts =
        |networks: &Networks| networks.plugin.is_built_in() && !networks.encryption.is_none();
    ensure!(
        new.plugin == old.plugin || !(encrypts(old) || encrypts(new)),
        "networks.plugin can change only while networks.encryption is none; make two changes, one after the other"
    );
    Ok(())
}

/// The value of the dotted `key` in `document`, or the content of the file with that name.
pub fn get(document: &ClusterConfig, key: &str) -> Result<Value> {
    if let Some(content) = document.files.get(key) {
        return Ok(content.as_str().into());
    }
    let (parents, last) = parse_key(key)?;
    let value = descend(&mut to_table(document)?, &parents)?.remove(&last);
    value.with_context(|| format!("{key} is not set"))
}

/// One line for each setting or file in which `next` differs from `current`. A line begins with `+` for an addition,
/// `-` for a removal and `~` for a change. The content of files is left out, because it may be secret.
pub fn diff(current: &ClusterConfig, next: &ClusterConfig) -> Result<Vec<String>> {
    let old = flatten(current)?;
    let mut new = flatten(next)?;
    let mut lines = Vec::new();
    for (key, before) in old {
        match new.remove(&key) {
            None => lines.push(format!("- {key} = {before}")),
            Some(after) if after != before => lines.push(format!("~ {key} = {before} -> {after}")),
            Some(_) => {}
        }
    }
    lines.extend(new.iter().map(|(key, value)| format!("+ {key} = {value}")));
    for (name, content) in &next.files {
        match current.files.get(name) {
            None => lines.push(format!("+ {name}")),
            Some(before) if before != content => lines.push(format!("~ {name}")),
            Some(_) => {}
        }
    }
    let removed = current.files.keys();
    let removed = removed.filter(|name| !next.files.contains_key(*name));
    lines.extend(removed.map(|name| format!("- {name}")));
    Ok(lines)
}

/// The settings of `document` by their dotted keys, without its files.
fn flatten(document: &ClusterConfig) -> Result<BTreeMap<String, Value>> {
    fn walk(prefix: &str, table: Table, found: &mut BTreeMap<String, Value>) {
        for (key, value) in table {
            match value {
                Value::Table(inner) => walk(&format!("{prefix}{key}."), inner, found),
                value => drop(found.insert(format!("{prefix}{key}"), value)),
            }
        }
    }
    let mut table = to_table(document)?;
    table.remove("files");
    table.remove("overrides");
    let mut found = BTreeMap::new();
    walk("", table, &mut found);
    for (index, entry) in document.overrides.iter().enumerate() {
        walk(
            &format!("overrides[{index}]."),
            to_table(entry)?,
            &mut found,
        );
    }
    Ok(found)
}

fn read_file(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Splits a dotted TOML key, whose parts may be quoted, into the names of the enclosing tables and the last name.
fn parse_key(key: &str) -> Result<(Vec<String>, String)> {
    let parsed = format!("{key} = 0").parse::<Table>();
    let mut value = Value::Table(
        parsed
            .ok()
            .with_context(|| format!("{key:?} is not a key"))?,
    );
    let mut names = Vec::new();
    while let Value::Table(table) = value {
        let (name, inner) = table.into_iter().next().context("the key is empty")?;
        names.push(name);
        value = inner;
    }
    let last = names.pop().context("the key is empty")?;
    Ok((names, last))
}

/// Reads a value from the command line. A text that is no TOML value is a string, or in brackets a list of strings.
fn parse_value(text: &str) -> Value {
    if let Ok(value) = text.parse::<Value>()
        && !value.is_datetime()
    {
        return value;
    }
    match text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(items) => Value::Array(items.split(',').map(|item| item.trim().into()).collect()),
        None => text.into(),
    }
}

/// The table at `path` below `table`. Missing tables are created.
fn descend<'a>(mut table: &'a mut Table, path: &[String]) -> Result<&'a mut Table> {
    for name in path {
        match table.entry(name).or_insert_with(|| Table::new().into()) {
            Value::Table(inner) => table = inner,
            _ => bail!("{name} is not a table"),
        }
    }
    Ok(table)
}

/// The entry of `overrides` with exactly these `labels`. It is appended if there is none.
fn override_for<'a>(document: &'a mut Table, labels: &Labels) -> Result<&'a mut Table> {
    let labels = Value::Table(to_table(labels)?);
    let entries = document.entry("overrides");
    let entries = entries.or_insert_with(|| Value::Array(Vec::new()));
    let entries = entries.as_array_mut().context("overrides is a list")?;
    let has_labels = |entry: &Value| entry.get("labels") == Some(&labels);
    let index = entries.iter().position(has_labels).unwrap_or(entries.len());
    if index == entries.len() {
        entries.push(Table::from_iter([("labels".to_owned(), labels)]).into());
    }
    entries[index]
        .as_table_mut()
        .context("an override is a table")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NETWORKS: &str =
        "networks = { pods = '10.42.0.0/16', services = '10.43.0.0/16', dns = '10.43.0.10' }";

    fn set(current: &ClusterConfig, assignments: &[&str]) -> Result<ClusterConfig> {
        let edits = Edits {
            assignments: assignments.iter().map(|text| (*text).to_owned()).collect(),
            ..Edits::default()
        };
        edit(current, &edits)
    }

    #[test]
    fn values_need_no_quotes_and_an_earlier_address_stays_a_name() {
        let current = ClusterConfig::parse("address = 'old.example.org'").unwrap();
        let assignments = [
            "address=192.0.2.9",
            "networks.disable=[ingress, dns]",
            "roles.node-agent.max_pods=7",
        ];
        assert_eq!(
            diff(&current, &set(&current, &assignments).unwrap()).unwrap(),
            [
                r#"~ address = "old.example.org" -> "192.0.2.9""#,
                r#"+ api_names = ["old.example.org"]"#,
                r#"+ networks.disable = ["dns", "ingress"]"#,
                "+ roles.node-agent.max_pods = 7",
            ]
        );
    }

    #[test]
    fn what_is_fixed_at_init_cannot_be_changed_or_lost() {
        let current = ClusterConfig::parse(NETWORKS).unwrap();
        for assignment in [
            "networks.pods=10.50.0.0/16",
            "networks.dns=10.43.0.11",
            "networks.domain=other",
        ] {
            let error = set(&current, &[assignment]).unwrap_err().to_string();
            assert!(error.contains("fixed at `corten init`"), "{error}");
        }
        let both = [
            "networks.pods=10.42.0.0/16,fd00:1::/56",
            "networks.services=10.43.0.0/16,fd00:2::/112",
        ];
        set(&current, &both).unwrap();
        let nowhere = Path::new("/nonexistent");
        let next = read("backup.keep = 3", nowhere, Some(&current)).unwrap();
        assert_eq!(next.networks, current.networks);
        let error = read("# nothing\n", nowhere, Some(&current)).unwrap_err();
        assert!(error.to_string().contains("empty"), "{error}");
    }

    #[test]
    fn an_override_comes_with_its_first_setting_and_goes_with_its_last() {
        let mut edits = Edits {
            assignments: vec!["roles.node-agent.max_pods=200".to_owned()],
            labels: Labels::from([("example.org/size".to_owned(), "large".to_owned())]),
            ..Edits::default()
        };
        let with = edit(&ClusterConfig::default(), &edits).unwrap();
        assert_eq!(edit(&with, &edits).unwrap().overrides.len(), 1);
        edits.assignments.clear();
        edits.removals = vec!["roles.node-agent.max_pods".to_owned()];
        assert_eq!(edit(&with, &edits).unwrap(), ClusterConfig::default());
    }

    #[test]
    fn a_named_file_is_read_from_beside_the_document() {
        let dir = tempfile::tempdir().unwrap();
        corten_base::pki::write_public(&dir.path().join("files/audit.yaml"), "rules").unwrap();
        let text = "roles.apiserver.security.audit_policy_file = 'files/audit.yaml'";
        let document = read(text, dir.path(), None).unwrap();
        assert_eq!(document.files["files/audit.yaml"], "rules");
        let printed = toml::to_string(&document).unwrap();
        assert_eq!(ClusterConfig::parse(&printed).unwrap(), document);
    }

    #[test]
    fn a_file_that_nothing_would_read_is_refused() {
        let with = |name| read(&format!("files.'{name}' = ''"), Path::new(""), None);
        assert!(with("manifests/apps/a.yaml").is_ok());
        for name in ["manifests/a", "registries/example.org.toml"] {
            let error = with(name).unwrap_err().to_string();
            assert!(error.contains("is not read"), "{error}");
        }
    }
}
