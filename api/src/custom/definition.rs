//! A stored CustomResourceDefinition, parsed as far as routing needs it.
//!
//! Invariant: a definition has at least one version, and its versions are in discovery's order.

use std::cmp::Reverse;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use corten_json::{Value, raw};
use serde::Deserialize;
use serde::de::Error as _;

use super::CustomKind;
use super::columns::PrinterColumn;
use crate::json::Get;
use crate::kinds::apiextensions::custom_resource_definition::Names;
use crate::kinds::apiextensions::custom_resource_definition::status::is_true;
use crate::structural::Schema;
use crate::validation_rules::CompiledRules;

/// A CustomResourceDefinition.
#[derive(Debug)]
pub struct Definition {
    /// `metadata.name`, which is `plural.group`.
    pub name: String,
    /// `metadata.uid`.
    pub uid: String,
    /// `metadata.generation`.
    pub generation: i64,
    /// The API group.
    pub group: String,
    /// The resource name in paths.
    pub plural: String,
    /// `group/plural`: the path below `/registry/`.
    pub storage_prefix: String,
    /// `status.acceptedNames`; a name that conflicts is empty or as it was before.
    pub names: Names,
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// All versions, served or not.
    pub versions: Arc<[Version]>,
    /// `spec.conversion.webhook`; `None` for the strategy `None`.
    pub webhook: Option<Value>,
    /// The condition `NamesAccepted`.
    pub names_accepted: bool,
    /// The condition `Established`, which publishes the kind in discovery and OpenAPI.
    pub established: bool,
    /// Whether the definition is being deleted.
    pub terminating: bool,
}

/// One entry of `spec.versions`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Version {
    /// Such as `v1beta1`.
    pub name: String,
    /// Whether requests may name it.
    pub served: bool,
    pub(super) storage: bool,
    pub(super) deprecated: bool,
    pub(super) deprecation_warning: Option<String>,
    pub(super) subresources: Subresources,
    pub(super) additional_printer_columns: Vec<PrinterColumn>,
    selectable_fields: Vec<SelectableField>,
    /// The entry's JSON, which shares the allocation of the cached definition.
    #[serde(skip)]
    json: Bytes,
    #[serde(skip)]
    compiled: OnceLock<Schema>,
    #[serde(skip)]
    rules: OnceLock<Option<CompiledRules>>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Subresources {
    pub(super) status: Option<serde::de::IgnoredAny>,
    pub(super) scale: Option<ScalePaths>,
}

/// Where the `scale` subresource finds its values. Paths look like `.spec.replicas`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScalePaths {
    /// The desired number of replicas.
    pub spec_replicas_path: String,
    /// The observed number of replicas.
    pub status_replicas_path: String,
    /// The pods' label selector as text; may be empty.
    pub label_selector_path: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SelectableField {
    json_path: String,
}

#[derive(Deserialize)]
struct Stored {
    metadata: Value,
    spec: Spec,
    #[serde(default)]
    status: Value,
}

#[derive(Deserialize)]
struct Spec {
    group: String,
    names: Names,
    scope: String,
    #[serde(default)]
    conversion: Value,
    versions: Vec<Version>,
}

impl Definition {
    /// Parses the JSON of a validated CustomResourceDefinition.
    pub fn parse(json: &Bytes) -> Result<Self, serde_json::Error> {
        let Stored {
            metadata,
            spec,
            status,
        } = serde_json::from_slice(json)?;
        let texts = raw::items(json, &["spec", "versions"]).unwrap_or_default();
        let mut versions = Vec::with_capacity(texts.len());
        for (mut version, text) in spec.versions.into_iter().zip(texts) {
            version.json = json.slice_ref(text);
            versions.push(version);
        }
        if versions.is_empty() {
            return Err(serde_json::Error::custom("spec.versions is empty"));
        }
        versions.sort_by(|a, b| version_priority(&a.name).cmp(&version_priority(&b.name)));
        Ok(Self {
            name: metadata.text("name").to_owned(),
            uid: metadata.text("uid").to_owned(),
            generation: metadata.int("generation").unwrap_or(0),
            storage_prefix: format!("{}/{}", spec.group, spec.names.plural),
            group: spec.group,
            plural: spec.names.plural,
            names: Names::deserialize(status.at("acceptedNames")).unwrap_or_default(),
            namespaced: spec.scope == "Namespaced",
            versions: versions.into(),
            webhook: spec
                .conversion
                .opt("webhook")
                .filter(|hook| hook.has("clientConfig"))
                .cloned(),
            names_accepted: is_true(&status, "NamesAccepted"),
            established: is_true(&status, "Established"),
            terminating: metadata.has("deletionTimestamp"),
        })
    }

    /// Whether requests are routed to the kind. The names are checked too, because clients can write the conditions.
    pub fn is_served(&self) -> bool {
        let named = self.names.plural == self.plural && !self.names.kind.is_empty();
        named && (self.established || self.names_accepted)
    }

    /// Whether stored objects read the same under both definitions, so that caches and watches can stay.
    pub fn reads_like(&self, other: &Self) -> bool {
        let same_webhook = |key| {
            let address = |of: &Self| {
                of.webhook
                    .as_ref()
                    .map(|hook| hook.at("clientConfig").at(key).clone())
            };
            address(self) == address(other)
        };
        // Clients order fields differently, so different bytes may be the same JSON.
        let same_version =
            |(a, b): (&Version, &Version)| a.json == b.json || a.value() == b.value();
        (&self.uid, &self.names, self.namespaced) == (&other.uid, &other.names, other.namespaced)
            && ["url", "service"].into_iter().all(same_webhook)
            && self.versions.len() == other.versions.len()
            && self
                .versions
                .iter()
                .zip(other.versions.iter())
                .all(same_version)
    }

    /// The served versions, preferred first.
    pub fn served(self: &Arc<Self>) -> impl Iterator<Item = CustomKind> {
        let indexes = (0..self.versions.len()).filter(|index| self.versions[*index].served);
        indexes.map(|index| CustomKind::new(self, index))
    }

    /// All versions, also those that are not served.
    pub fn kinds(self: &Arc<Self>) -> impl Iterator<Item = CustomKind> {
        (0..self.versions.len()).map(|index| CustomKind::new(self, index))
    }

    /// The version in which objects are written to the store.
    pub fn storage(self: &Arc<Self>) -> CustomKind {
        let index = self.versions.iter().position(|version| version.storage);
        CustomKind::new(self, index.unwrap_or(0))
    }

    /// The version that an `apiVersion` names; `None` if it was removed from the definition.
    pub fn version(&self, api_version: &str) -> Option<&Version> {
        let (_, name) = api_version.split_once('/')?;
        self.versions.iter().find(|version| version.name == name)
    }
}

impl Version {
    /// The structural schema.
    pub fn schema(&self) -> &Schema {
        self.compiled
            .get_or_init(|| Schema::of_resource(&self.open_api_schema()))
    }

    /// The validation rules, compiled at the first write.
    pub(super) fn rules(&self) -> Option<&CompiledRules> {
        self.rules
            .get_or_init(|| CompiledRules::compile(&self.open_api_schema()))
            .as_ref()
    }

    /// `schema.openAPIV3Schema`, parsed on each call.
    pub fn open_api_schema(&self) -> Value {
        let mut version = self.value();
        version
            .pointer_mut("/schema/openAPIV3Schema")
            .map(Value::take)
            .unwrap_or_default()
    }

    /// The fields that selectors may name besides name and namespace, such as `spec.color`.
    pub fn selectable_fields(&self) -> impl Iterator<Item = &str> {
        self.selectable_fields
            .iter()
            .map(|field| field.json_path.trim_start_matches('.'))
    }

    fn value(&self) -> Value {
        serde_json::from_slice(&self.json).unwrap_or_default()
    }
}

/// A sort key that puts the preferred version first: `v2`, `v1`, `v2beta1`, `v1alpha1`, then other names alphabetically.
pub fn version_priority(name: &str) -> impl Ord {
    let rank = || {
        let rest = name.strip_prefix('v')?;
        let (stability, (major, minor)) = match (rest.split_once("alpha"), rest.split_once("beta"))
        {
            (Some(parts), _) => (0, parts),
            (_, Some(parts)) => (1, parts),
            _ => (2, (rest, "0")),
        };
        Some((
            stability,
            major.parse::<u64>().ok()?,
            minor.parse::<u64>().ok()?,
        ))
    };
    (Reverse(rank()), name)
}
