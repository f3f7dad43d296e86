//! Reads and parses a server's directory of manifests, with its subfolders.
//!
//! Invariant: whatever cannot be read or parsed is recorded as an error, and never looks like a file that was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use anyhow::{Result, ensure};
use corten_api::kinds;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::dev::apply::documents;
use crate::host::config::unread::{self, Listing, SKIP_ENDING};
use crate::host::seed::text_at;

/// The file that the daemon leaves in each directory with manifests. It tells a directory whose last manifest was removed
/// from one that is new, or whose disk is not mounted.
pub(super) const MARKER: &str = ".corten";
/// The API version of k3s's kinds HelmChart and HelmChartConfig.
const HELM_API: &str = "helm.cattle.io/v1";

/// The bytes of a directory's manifests.
#[derive(Debug, Default, Serialize)]
pub(super) struct Files {
    /// The text of each file by its path in the directory, or why it cannot be read.
    pub(super) texts: BTreeMap<String, Result<String, String>>,
    pub(super) has_marker: bool,
    pub(super) unread: Unread,
}

/// The places in a directory that may have manifests which are not read. What those have made is not pruned.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Unread {
    /// The manifests that have a `.skip` file.
    pub(super) skipped: BTreeSet<String>,
    /// The files whose names are not those of manifests.
    misnamed: BTreeSet<String>,
    /// The subfolders that have neither a manifest nor the [`MARKER`], as when their disk is not mounted.
    blank_folders: BTreeSet<String>,
    hidden_folders: BTreeSet<String>,
}

/// The objects that a directory declares.
#[derive(Debug, Default)]
pub(super) struct Directory {
    /// The digest of the [`Files`] that this was parsed from.
    pub(super) digest: String,
    /// The objects, in the order of the files' names and of the documents in each file.
    pub(super) manifests: Vec<Manifest>,
    /// A message for each file that cannot be read or parsed.
    pub(super) errors: Vec<String>,
    /// The names of the files that have no object.
    pub(super) empty_files: BTreeSet<String>,
    /// Whether the directory is missing, or has neither a manifest nor the [`MARKER`].
    pub(super) is_blank: bool,
    pub(super) unread: Unread,
}

/// One object in a file.
#[derive(Clone, Debug)]
pub(super) struct Manifest {
    pub(super) id: ObjectId,
    pub(super) file: String,
    pub(super) object: Value,
    /// For a HelmChart, the HelmChartConfig of the same name.
    pub(super) config: Option<Value>,
    /// The digest of `object` and `config`.
    pub(super) digest: String,
}

/// Names an object of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObjectId {
    pub(super) api_version: String,
    pub(super) kind: String,
    /// Empty for a built-in kind without namespaces. An object of a custom kind always has one here, because the scope
    /// of its kind may not be known yet.
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Files {
    /// Reads the manifests in `path`, and leaves the [`MARKER`] beside them. Blocks.
    pub(super) fn read(path: &Path) -> Self {
        let listing = Listing::of(path);
        let mut unread = Unread {
            hidden_folders: listing.hidden_folders,
            ..Unread::default()
        };
        let mut texts = BTreeMap::new();
        for name in &listing.files {
            if let Some(skipped) = name.strip_suffix(SKIP_ENDING) {
                unread.skipped.insert(skipped.to_owned());
            } else if unread::is_misnamed_manifest(name) {
                unread.misnamed.insert(name.clone());
            } else if unread::is_manifest(name)
                && !listing.files.contains(&format!("{name}{SKIP_ENDING}"))
            {
                texts.insert(name.clone(), read_file(&path.join(name)));
            }
        }
        for folder in listing.folders {
            let marker = path.join(&folder).join(MARKER);
            if marker.exists() {
                continue;
            }
            let mut after = texts.range(folder.clone()..);
            let first = after.find(|(_, text)| text.is_ok());
            if first.is_some_and(|(name, _)| name.starts_with(&folder)) {
                // The folder may be read-only. Then only the removal of its last file goes without pruning.
                let _ = std::fs::File::create_new(&marker);
            } else if !folder.is_empty() {
                unread.blank_folders.insert(folder);
            }
        }
        for (name, error) in listing.errors {
            texts.insert(name, Err(error));
        }
        Self {
            texts,
            has_marker: path.join(MARKER).exists(),
            unread,
        }
    }

    pub(super) fn digest(&self) -> String {
        digest(self)
    }
}

impl Unread {
    /// If the manifest `file` may only be out of sight, a message that says where it may be and how to prune it.
    fn doubt_about(&self, file: &str) -> Option<String> {
        let has_file = |folder: &String| file.starts_with(folder.as_str());
        if let Some(folder) = self.blank_folders.iter().find(|folder| has_file(folder)) {
            return Some(format!(
                "{folder} has no manifest, so what {file} has made is kept; remove the folder to prune that"
            ));
        }
        let had_file = |hidden: &&String| {
            let name = unread::last_component(hidden.trim_end_matches('/'));
            has_file(&hidden.replacen(name, name.trim_start_matches('.'), 1))
                && !name.starts_with("..")
        };
        let renamed = self.misnamed.iter().find(|name| stem(name) == stem(file));
        let name = renamed.or_else(|| self.hidden_folders.iter().find(had_file))?;
        Some(format!(
            "{name} is not read, so what {file} has made is kept; remove {name} to prune that"
        ))
    }
}

impl Directory {
    pub(super) fn parse(files: &Files) -> Self {
        let mut directory = Self {
            digest: files.digest(),
            is_blank: files.texts.is_empty() && !files.has_marker,
            unread: files.unread.clone(),
            ..Self::default()
        };
        for (file, text) in &files.texts {
            let parsed = text
                .as_ref()
                .map_err(String::clone)
                .and_then(|text| parse_file(file, text).map_err(|error| format!("{error:#}")));
            match parsed {
                Ok(manifests) if manifests.is_empty() => {
                    directory.empty_files.insert(file.clone());
                }
                Ok(manifests) => directory.manifests.extend(manifests),
                // The further lines of an error quote the file, which may have a Secret, and the message becomes an Event.
                Err(error) => directory.errors.push(format!(
                    "{file}: {}; nothing is pruned until that is corrected",
                    error.lines().next().unwrap_or_default()
                )),
            }
        }
        directory.drop_duplicates();
        directory.attach_configs();
        directory
    }

    /// For an object that `file` no longer declares, a message if the file itself may only be out of sight.
    pub(super) fn doubt_about(&self, file: &str) -> Option<String> {
        let is_read = || self.manifests.iter().any(|manifest| manifest.file == file);
        self.unread.doubt_about(file).filter(|_| !is_read())
    }

    /// Drops each manifest whose object a later manifest of the directory declares too.
    fn drop_duplicates(&mut self) {
        let mut seen = BTreeSet::new();
        self.manifests.reverse();
        self.manifests
            .retain(|manifest| seen.insert(manifest.id.key()));
        self.manifests.reverse();
    }

    fn attach_configs(&mut self) {
        let configs = self.manifests.iter();
        let configs: BTreeMap<String, Value> = configs
            .filter(|manifest| manifest.id.is_chart_config())
            .map(|manifest| (manifest.id.key(), manifest.object.clone()))
            .collect();
        for chart in &mut self.manifests {
            if let Some(config) = chart.id.config_key().and_then(|key| configs.get(&key)) {
                chart.digest = digest(&[&chart.object, config]);
                chart.config = Some(config.clone());
            }
        }
    }
}

impl ObjectId {
    fn of(object: &Value) -> Result<Self> {
        let api_version = text_at(object, "/apiVersion");
        let kind = text_at(object, "/kind");
        let name = text_at(object, "/metadata/name");
        ensure!(
            ![api_version, kind, name].contains(&""),
            "an object lacks apiVersion, kind or metadata.name"
        );
        let built_in = kinds::registry().type_meta(api_version, kind);
        let namespace = match text_at(object, "/metadata/namespace") {
            _ if built_in.is_some_and(|resource| !resource.namespaced) => "",
            "" => "default",
            given => given,
        };
        Ok(Self {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }

    /// The object's API group, which is empty for the core group.
    pub(super) fn group(&self) -> &str {
        self.api_version
            .split_once('/')
            .map_or("", |(group, _)| group)
    }

    /// The object's key in the inventory. It is the same in all versions of the API group.
    pub(super) fn key(&self) -> String {
        format!(
            "{}/{}/{}/{}",
            self.group(),
            self.kind,
            self.namespace,
            self.name
        )
    }

    pub(super) fn is_chart(&self) -> bool {
        self.api_version == HELM_API && self.kind == "HelmChart"
    }

    pub(super) fn is_chart_config(&self) -> bool {
        self.api_version == HELM_API && self.kind == "HelmChartConfig"
    }

    /// For a HelmChart, the key that its HelmChartConfig has.
    pub(super) fn config_key(&self) -> Option<String> {
        let config = self.is_chart().then(|| Self {
            kind: "HelmChartConfig".to_owned(),
            ..self.clone()
        });
        config.map(|config| config.key())
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(formatter, "{} {}", self.kind, self.name),
            namespace => write!(formatter, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

/// The name of a file without its folder, its leading dot and all its endings.
fn stem(file: &str) -> Option<&str> {
    let mut parts = unread::last_component(file).split('.');
    parts.find(|part| !part.is_empty())
}

fn read_file(path: &Path) -> Result<String, String> {
    // Opening a named pipe would wait for a writer.
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Err("it is no regular file".to_owned());
    }
    std::fs::read_to_string(path).map_err(|error| error.to_string())
}

fn parse_file(file: &str, text: &str) -> Result<Vec<Manifest>> {
    let manifest = |object: Value| {
        Ok(Manifest {
            id: ObjectId::of(&object)?,
            file: file.to_owned(),
            digest: digest(&object),
            object,
            config: None,
        })
    };
    documents(text)?.into_iter().map(manifest).collect()
}

/// The first 128 bits of the SHA-256 of the value's JSON, in hexadecimal.
fn digest(value: &impl Serialize) -> String {
    let json = serde_json::to_vec(value).expect("all keys are strings");
    let hash = Sha256::digest(json);
    hash.iter()
        .take(16)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}
