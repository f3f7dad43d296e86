//! The settings of roles and the files in the cluster's configuration, and which part of them a host gets.
//!
//! Invariant: a worker's part has no setting of a server's role or of backups, and no file that only those name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::{Backup, ClusterConfig, Kind};
use crate::cluster::roles::Role;

/// The labels of a Node, or the labels that a Node must have.
pub type Labels = BTreeMap<String, String>;

/// The directory, below `/etc/corten`, of the files that settings name. A setting whose value begins with this text
/// means a file of the configuration.
pub(crate) const FILES: &str = "files/";
/// The directory, below `/etc/corten`, of the settings for image registries, which all hosts get.
const REGISTRIES: &str = "registries/";
/// The directory, below `/etc/corten`, of the manifests that servers apply.
const MANIFESTS: &str = "manifests/";
/// The roles that run on every node. Only their settings may depend on a Node's labels, because a label can change on
/// all hosts at once, and the other roles must restart on one server at a time.
const NODE_ROLES: [Role; 2] = [Role::NodeAgent, Role::Proxy];

/// One entry of `overrides` in `cluster.toml`: settings for the nodes that have certain labels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Override {
    /// The labels that a Node must all have, with these values.
    pub labels: Labels,
    /// The settings of the node agent and the proxy on those nodes.
    pub roles: BTreeMap<Role, Table>,
}

impl ClusterConfig {
    /// What a host of this `kind` gets of the configuration, if its Node has `labels`. A server gets all of it. In a
    /// worker's part, the matching overrides are merged into the settings of the roles.
    pub fn part(&self, kind: Kind, labels: &Labels) -> Self {
        let mut whole = self.clone();
        whole.node_labels = labels.clone();
        // Keep only the labels that an override asks for, so that other labels cannot make two parts differ.
        whole.node_labels.retain(|key, _| {
            let mut entries = self.overrides.iter();
            entries.any(|entry| entry.labels.contains_key(key))
        });
        if kind == Kind::Server {
            return whole;
        }
        let mut part = self.public_part();
        let mut names = BTreeSet::new();
        for role in NODE_ROLES {
            let settings = whole.settings_of(role);
            if !settings.is_empty() {
                names.extend(self.files_named_by(&settings).into_keys());
                part.roles.insert(role, settings);
            }
        }
        part.files = self.files.clone();
        part.files
            .retain(|name, _| name.starts_with(REGISTRIES) || names.contains(name.as_str()));
        part
    }

    /// The settings that anybody with a join token may read: the API's address, the cloud provider, whether the cluster is
    /// hardened, the networks and the lifetime of certificates.
    pub fn public_part(&self) -> Self {
        Self {
            address: self.address.clone(),
            vip: self.vip,
            cloud_provider: self.cloud_provider,
            hardened: self.hardened,
            networks: self.networks.clone(),
            certificates: self.certificates.clone(),
            backup: Backup::default(),
            ..Self::default()
        }
    }

    /// The settings that the configuration gives `role` on this host: those of a hardened cluster, on top of them
    /// those for all hosts, and then each matching override in order.
    pub(crate) fn settings_of(&self, role: Role) -> Table {
        let mut settings = if self.hardened {
            hardening(role)
        } else {
            Table::new()
        };
        let of_all_hosts = self.roles.get(&role).cloned().unwrap_or_default();
        corten_base::config::merge(&mut settings, of_all_hosts);
        for entry in &self.overrides {
            let has_label = |(key, value)| self.node_labels.get(key) == Some(value);
            if let Some(more) = entry.roles.get(&role)
                && entry.labels.iter().all(has_label)
            {
                corten_base::config::merge(&mut settings, more.clone());
            }
        }
        settings
    }

    /// The names and contents of the files that `settings` name, and of the files that those mention in turn, as an
    /// `AdmissionConfiguration` mentions the file of a plugin.
    pub(crate) fn files_named_by(&self, settings: &Table) -> BTreeMap<&str, &str> {
        let mut found = BTreeMap::new();
        let mut pending = file_names(settings);
        while let Some(name) = pending.pop() {
            let Some((name, content)) = self.files.get_key_value(&name) else {
                continue;
            };
            if found.insert(name.as_str(), content.as_str()).is_none() {
                let others = self.files.keys().filter(|other| !self.is_of_backups(other));
                let mentioned = others.filter(|other| mentions(name, content, other));
                pending.extend(mentioned.cloned());
            }
        }
        found
    }

    /// Whether the file `name` has a credential of the backups. No role gets those only because a word in one of its
    /// files looks like their path.
    fn is_of_backups(&self, name: &str) -> bool {
        let files = [
            &self.backup.s3_credentials_file,
            &self.backup.encryption_key_file,
        ];
        files.into_iter().flatten().any(|path| path.ends_with(name))
    }

    /// The names and contents of the files that the settings of backups name.
    pub(crate) fn files_of_backups(&self) -> BTreeMap<&str, &str> {
        self.files_named_by(&Table::try_from(&self.backup).unwrap_or_default())
    }

    /// Adds each file that a setting names and that the configuration lacks, if that file exists below `directory`.
    pub(crate) fn include_files(&mut self, directory: &Path) -> Result<()> {
        for name in self.named_files() {
            let path = directory.join(&name);
            if !self.files.contains_key(&name) && path.exists() {
                let content = std::fs::read_to_string(&path)
                    .with_context(|| format!("cannot read {}", path.display()))?;
                self.files.insert(name, content);
            }
        }
        Ok(())
    }

    /// The names of the files that any setting names, whether or not the configuration has them.
    fn named_files(&self) -> BTreeSet<String> {
        let of_overrides = self.overrides.iter().flat_map(|entry| entry.roles.values());
        let backup = Table::try_from(&self.backup).unwrap_or_default();
        let tables = self.roles.values().chain(of_overrides).chain([&backup]);
        tables.flat_map(file_names).collect()
    }

    /// What is wrong with the overrides and the files, as one sentence for each problem.
    pub(super) fn problems_of_parts(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for entry in &self.overrides {
            if entry.labels.is_empty() {
                problems.push("each of overrides needs labels".to_owned());
            }
            for (key, value) in &entry.labels {
                let mut faults = corten_api::names::qualified_name(key);
                faults.extend(corten_api::names::label_value(value));
                if !faults.is_empty() {
                    problems.push(format!("overrides: {key}={value} is not a valid label"));
                }
            }
            for role in entry.roles.keys().filter(|role| !NODE_ROLES.contains(role)) {
                problems.push(format!(
                    "overrides can have settings of node-agent and proxy, but not of {}",
                    role.name()
                ));
            }
        }
        for name in self.files.keys().filter(|name| !is_file_name(name)) {
            problems.push(format!(
                "files: {name:?} must be a plain path that begins with {FILES}, {REGISTRIES} or {MANIFESTS}"
            ));
        }
        for name in self.named_files() {
            if !self.files.contains_key(&name) {
                problems.push(format!(
                    "a setting names {name}, which is not among the files; add it with --file {name}=PATH"
                ));
            }
        }
        problems
    }
}

/// Whether `name` is a path that stays inside one of the directories to which the configuration may write.
fn is_file_name(name: &str) -> bool {
    let is_plain =
        |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains(char::is_control);
    let mut directories = [FILES, REGISTRIES, MANIFESTS].into_iter();
    directories.any(|directory| name.starts_with(directory)) && name.split('/').all(is_plain)
}

/// Whether the `content` of the file `own` has a path to the file `name`: an absolute one, or one from its own directory.
fn mentions(own: &str, content: &str, name: &str) -> bool {
    let is_in_path = |character: char| character.is_alphanumeric() || "._-/".contains(character);
    let leads_to_name = |word: &str| {
        if word.starts_with('/') {
            return Path::new(word).ends_with(name);
        }
        let mut path = PathBuf::from(own);
        path.pop();
        for part in word.split('/') {
            match part {
                ".." => drop(path.pop()),
                part => path.push(part),
            }
        }
        path == Path::new(name)
    };
    name.starts_with(FILES)
        && content
            .split(|character| !is_in_path(character))
            .any(leads_to_name)
}

/// The settings of `role` that differ in a hardened cluster.
fn hardening(role: Role) -> Table {
    match role {
        Role::Apiserver => toml::toml! {
            [security]
            hardened = true
        },
        // The limit on processes is that of OpenShift, which leaves room for large JVMs.
        Role::NodeAgent => toml::toml! {
            seccomp_default = true
            drop_net_raw = true
            pod_pids_limit = 4096
        },
        Role::Controllers => toml::toml! {
            load_balancer_restrict_nodes = true
            prune_leftover_endpoints = true
        },
        Role::Store | Role::Scheduler | Role::Proxy => Table::new(),
    }
}

fn file_names(settings: &Table) -> Vec<String> {
    let mut names = Vec::new();
    for_each_file_name(&mut settings.clone(), &mut |name| names.push(name.clone()));
    names
}

/// Calls `visit` with each value in `settings` that names a file of the configuration.
pub(crate) fn for_each_file_name(settings: &mut Table, visit: &mut dyn FnMut(&mut String)) {
    fn walk(value: &mut Value, visit: &mut dyn FnMut(&mut String)) {
        match value {
            Value::String(text) if text.starts_with(FILES) => visit(text),
            Value::Array(items) => items.iter_mut().for_each(|item| walk(item, visit)),
            Value::Table(table) => for_each_file_name(table, visit),
            _ => {}
        }
    }
    for (_, value) in settings.iter_mut() {
        walk(value, visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = r#"
        api_names = ["inner.example.org"]
        backup.s3_credentials_file = "files/s3"
        roles.apiserver.security.admission_control_config_file = "files/admission.yaml"
        roles.node-agent = { max_pods = 50, seccomp_default = true }

        [[overrides]]
        labels = { size = "large", zone = "a" }
        roles.node-agent = { max_pods = 200, image_credential_provider_config = "files/providers.yaml" }

        [files]
        "files/s3" = "secret"
        "files/admission.yaml" = "path: pod-security.yaml"
        "files/pod-security.yaml" = ""
        "files/security.yaml" = ""
        "files/providers.yaml" = "store: s3\npath: /etc/corten/files/a/token"
        "files/a/token" = ""
        "files/b/token" = ""
        "manifests/operator.yaml" = ""
        "registries/example.org/hosts.toml" = ""
    "#;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn a_worker_gets_only_its_own_part() {
        let whole = ClusterConfig::parse(DOCUMENT).unwrap();
        let plain = whole.part(Kind::Node, &labels(&[("size", "large")]));
        let expected = r#"
            roles.node-agent = { max_pods = 50, seccomp_default = true }
            files."registries/example.org/hosts.toml" = ""
        "#;
        assert_eq!(plain, ClusterConfig::parse(expected).unwrap());
        let large = whole.part(Kind::Node, &labels(&[("size", "large"), ("zone", "a")]));
        let agent = &large.roles[&Role::NodeAgent];
        assert_eq!(agent["max_pods"].as_integer(), Some(200));
        assert_eq!(agent["seccomp_default"].as_bool(), Some(true));
        assert_eq!(
            Vec::from_iter(large.files.keys()),
            [
                "files/a/token",
                "files/providers.yaml",
                "registries/example.org/hosts.toml"
            ]
        );
        assert_eq!(large.part(Kind::Node, &Labels::new()), large);
    }

    #[test]
    fn a_file_belongs_to_the_role_whose_file_mentions_it() {
        let whole = ClusterConfig::parse(DOCUMENT).unwrap();
        let files = whole.files_named_by(&whole.settings_of(Role::Apiserver));
        assert_eq!(
            Vec::from_iter(files.into_keys()),
            ["files/admission.yaml", "files/pod-security.yaml"]
        );
    }

    #[test]
    fn files_stay_in_their_directories_and_overrides_with_the_node_roles() {
        for (text, named) in [
            ("files.'pki/ca.key' = ''", "plain path"),
            ("files.'files/../host.toml' = ''", "plain path"),
            ("files.'files/' = ''", "plain path"),
            ("roles.proxy.x = 'files/absent'", "--file files/absent"),
            ("roles.kubelet.max_pods = 1", "kubelet"),
            ("[[overrides]]\nroles.proxy = {}", "needs labels"),
            ("[[overrides]]\nlabels.'a b' = 'c'", "not a valid label"),
            (
                "[[overrides]]\nlabels.a = 'b'\nroles.store = {}",
                "not of store",
            ),
        ] {
            let error = ClusterConfig::parse(text).unwrap_err().to_string();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
