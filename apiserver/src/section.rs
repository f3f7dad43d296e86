//! Reads upstream's configuration files one mapping at a time, so that each error has the full path of its field.
//!
//! Invariant: an unknown field is an error, and `null` counts as absent. Both are so in upstream's strict decoder, and
//! files that Go programs write have `null` for empty lists.

use std::fmt::Display;
use std::path::Path;

use corten_api::decode::parse_config;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// One mapping of a configuration file, such as the entry `authorizers[1].webhook`. Errors of its methods have the
/// form `PATH.FIELD: reason`.
#[derive(Debug)]
pub(crate) struct Section {
    /// A JSON object, or null if the mapping is absent.
    value: Value,
    /// The path of the mapping in its file. Empty for the whole file.
    path: String,
}

impl Section {
    /// Parses a whole file in YAML or JSON. The caller goes on with [`Section::expect_kind`].
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Self::new(parse_config(text)?, String::new())
    }

    fn new(value: Value, path: String) -> Result<Self, String> {
        match (&value, path.as_str()) {
            (Value::Object(_) | Value::Null, _) => Ok(Self { value, path }),
            (_, "") => Err("it must be a mapping with apiVersion and kind".to_owned()),
            _ => Err(format!("{path}: must be a mapping")),
        }
    }

    /// Checks that this mapping is a `kind` in one of `api_versions`, and that it has no fields besides those two and
    /// `known`.
    pub(crate) fn expect_kind(
        &self,
        kind: &str,
        api_versions: &[&str],
        known: &[&str],
    ) -> Result<(), String> {
        if self.get::<String>("kind")? != kind {
            return Err(self.error("kind", format!("must be {kind}")));
        }
        if !api_versions.contains(&self.get::<String>("apiVersion")?.as_str()) {
            let choices = api_versions.join(" or ");
            return Err(self.error("apiVersion", format!("must be {choices}")));
        }
        self.expect_only(&[&["apiVersion", "kind"], known].concat())
    }

    fn expect_only(&self, known: &[&str]) -> Result<(), String> {
        let mut keys = self
            .value
            .as_object()
            .into_iter()
            .flat_map(|map| map.keys());
        match keys.find(|key| !known.contains(&key.as_str())) {
            Some(key) => {
                let reason = format!("unknown field; the known ones are {}", known.join(", "));
                Err(self.error(key, reason))
            }
            None => Ok(()),
        }
    }

    /// Whether the field `key` is set.
    pub(crate) fn has(&self, key: &str) -> bool {
        !self.value[key].is_null()
    }

    /// The value of the field `key`, or the type's default if the field is absent.
    pub(crate) fn get<T: DeserializeOwned + Default>(&self, key: &str) -> Result<T, String> {
        if self.has(key) {
            T::deserialize(&self.value[key]).map_err(|error| self.error(key, error))
        } else {
            Ok(T::default())
        }
    }

    /// The value of the field `key`. Fails if the field is absent or an empty string.
    pub(crate) fn required<T: DeserializeOwned>(&self, key: &str) -> Result<T, String> {
        if !self.has(key) || self.value[key] == "" {
            return Err(self.error(key, "is required"));
        }
        T::deserialize(&self.value[key]).map_err(|error| self.error(key, error))
    }

    /// The mapping at `key`, whose fields the caller checks with [`Section::expect_kind`].
    pub(crate) fn embedded(&self, key: &str) -> Result<Self, String> {
        Self::new(self.value[key].clone(), self.path_of(key))
    }

    /// The mapping at `key`, which may have only the fields `known`. An absent mapping has no fields.
    pub(crate) fn section(&self, key: &str, known: &[&str]) -> Result<Self, String> {
        let section = self.embedded(key)?;
        section.expect_only(known)?;
        Ok(section)
    }

    /// The mappings in the list at `key`, each of which may have only the fields `known`.
    pub(crate) fn sections(&self, key: &str, known: &[&str]) -> Result<Vec<Self>, String> {
        let mut sections = Vec::new();
        for (index, item) in self.get::<Vec<Value>>(key)?.into_iter().enumerate() {
            let section = Self::new(item, format!("{}[{index}]", self.path_of(key)))?;
            section.expect_only(known)?;
            sections.push(section);
        }
        Ok(sections)
    }

    /// An error message about the field `key`, which begins with the field's path.
    pub(crate) fn error(&self, key: &str, reason: impl Display) -> String {
        format!("{}: {reason}", self.path_of(key))
    }

    fn path_of(&self, key: &str) -> String {
        match self.path.as_str() {
            "" => key.to_owned(),
            path => format!("{path}.{key}"),
        }
    }
}

/// Reads the file at `path`, and calls `parse` with its text and its directory. An error begins with `path`.
pub(crate) fn read_file<T>(
    path: &Path,
    parse: impl FnOnce(&str, &Path) -> Result<T, String>,
) -> Result<T, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("cannot be read: {error}"));
    text.and_then(|text| parse(&text, path.parent().unwrap_or(path)))
        .map_err(|reason| format!("{}: {reason}", path.display()))
}
