//! Indexes, manifests and configurations of images, in the OCI's format and in Docker's. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::digest::Digest;
use crate::host::architectures;
use crate::traits::ImageConfig;

/// The most that is read of one of these documents. containerd has a quarter of it for manifests.
pub(super) const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
/// How many documents may lead to a manifest.
pub(super) const NESTING_MAX: usize = 8;
/// overlayfs takes no more lower directories.
const LAYERS_MAX: usize = 500;
/// The memory for an image's command, environment and the like, which each container's record has. Real images have a few
/// KiB. History and labels do not count.
const RUN_BYTES_MAX: usize = 512 << 10;
/// A parsed key or value takes hundreds of times the bytes of a short one's text. An entry of the history has about ten.
const JSON_ITEMS_MAX: usize = 200_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestError {
    #[error("the {0} is not valid: {1}")]
    Syntax(&'static str, serde_json::Error),
    #[error("no match for platform in manifest: this node's architecture is linux/{}, and the image is for [{}]", architectures()[0].0, .0.join(", "))]
    Platform(Vec<String>),
    #[error(
        "its manifest has Docker's schema 1, which is no longer supported: push it again with a current tool"
    )]
    Schema1,
    #[error("it is not a container image, but an artifact of type {0:?}")]
    Artifact(String),
    #[error("its manifest has {0} layers, and its configuration {1}")]
    LayerCount(usize, usize),
    #[error("it has more than {LAYERS_MAX} layers, or {NESTING_MAX} nested indexes")]
    TooDeep,
    #[error("the Env, Cmd, Entrypoint and other run settings of its configuration are larger than {} KiB together", RUN_BYTES_MAX >> 10)]
    RunTooLarge,
}

/// What a tag or a digest refers to.
pub(super) enum Document {
    Index(Vec<Descriptor>),
    Manifest(Box<Manifest>),
}

#[derive(Deserialize)]
pub(super) struct Manifest {
    pub(super) config: Descriptor,
    #[serde(default)]
    layers: Vec<Descriptor>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Descriptor {
    #[serde(default, rename = "mediatype")]
    media_type: String,
    pub(super) digest: Digest,
    /// In bytes.
    #[serde(default)]
    pub(super) size: u64,
    /// Where a blob is that the registry does not have.
    #[serde(default)]
    pub(super) urls: Vec<String>,
    #[serde(default)]
    pub(super) annotations: BTreeMap<String, String>,
    platform: Option<Platform>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
    variant: String,
}

/// What is needed of an image's configuration.
pub(super) struct Configuration {
    pub(super) diff_ids: Vec<Digest>,
    pub(super) run: Arc<ImageConfig>,
}

impl Document {
    /// The content decides which it is, because the media type is optional.
    pub(super) fn parse(text: &[u8]) -> Result<Self, ManifestError> {
        let invalid = |error| ManifestError::Syntax("manifest", error);
        let value: Value = from_json(text).map_err(invalid)?;
        match (value.get("manifests"), value.get("layers")) {
            _ if value.get("fslayers").is_some() => return Err(ManifestError::Schema1),
            (Some(_), Some(_)) => Err(serde::de::Error::custom(
                "it is both an index and a manifest",
            )),
            (Some(list), None) => Deserialize::deserialize(list).map(Self::Index),
            (None, _) => Deserialize::deserialize(&value).map(Self::Manifest),
        }
        .map_err(invalid)
    }
}

/// The entry of an index that suits this host best. One without a platform comes last.
pub(super) fn choose(index: &[Descriptor]) -> Result<&Descriptor, ManifestError> {
    let ranked = index.iter().filter_map(|entry| {
        Some((
            entry
                .platform
                .as_ref()
                .map_or(Some(usize::MAX), Platform::rank)?,
            entry,
        ))
    });
    ranked
        .min_by_key(|(rank, _)| *rank)
        .map(|(_, entry)| entry)
        .ok_or_else(|| {
            // BuildKit lists its attestations as `unknown/unknown`.
            let platforms = index
                .iter()
                .flat_map(|it| &it.platform)
                .filter(|it| it.os != "unknown");
            ManifestError::Platform(platforms.map(ToString::to_string).collect())
        })
}

impl Manifest {
    /// Reads the configuration, and returns it with the blob of each of its layers.
    pub(super) fn with_configuration(
        &self,
        text: &[u8],
    ) -> Result<(Configuration, Vec<Descriptor>), ManifestError> {
        let kind = &self.config.media_type;
        let configuration = Configuration::parse(text);
        let has_layers = configuration
            .as_ref()
            .is_ok_and(|it| !it.diff_ids.is_empty());
        if !has_layers && !kind.contains(".image.") {
            return Err(ManifestError::Artifact(kind.clone()));
        }
        let (configuration, mut blobs) = (configuration?, self.layers.clone());
        if blobs.len() > configuration.diff_ids.len() {
            blobs.retain(|it| it.media_type.contains(".image."));
        }
        configuration.check_layers(blobs.len())?;
        Ok((configuration, blobs))
    }
}

impl Platform {
    /// Lower is better; `None` if this host cannot run it.
    fn rank(&self) -> Option<usize> {
        let (architecture, variant) = (
            self.architecture.to_lowercase(),
            self.variant.to_lowercase(),
        );
        let normal = match (architecture.as_str(), variant.trim_start_matches('v')) {
            ("amd64" | "x86_64" | "x86-64", "" | "1") => ("amd64", ""),
            ("arm64" | "aarch64", "" | "8" | "8.0") => ("arm64", ""),
            ("i386", _) => ("386", ""),
            ("arm", "") | ("armhf", _) => ("arm", "7"),
            other => other,
        };
        let is_linux = self.os.is_empty() || self.os.eq_ignore_ascii_case("linux");
        architectures()
            .iter()
            .position(|it| is_linux && *it == normal)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{}/{}/{}", self.os, self.architecture, self.variant).trim_matches('/'))
    }
}

impl Configuration {
    pub(super) fn parse(text: &[u8]) -> Result<Self, ManifestError> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Raw {
            #[serde(flatten)]
            platform: Platform,
            config: Run,
            rootfs: RootFs,
        }
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct RootFs {
            diff_ids: Vec<Digest>,
        }
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Run {
            entrypoint: Vec<String>,
            cmd: Vec<String>,
            env: Vec<String>,
            workingdir: String,
            user: String,
            stopsignal: String,
            volumes: BTreeMap<String, Value>,
        }
        let Raw {
            platform,
            config,
            rootfs,
        } = from_json(text).map_err(|error| ManifestError::Syntax("configuration", error))?;
        let is_foreign = !platform.architecture.is_empty() && platform.rank().is_none();
        let run = ImageConfig {
            entrypoint: config.entrypoint,
            cmd: config.cmd,
            env: config.env,
            working_dir: config.workingdir,
            user: config.user,
            stop_signal: config.stopsignal,
            volumes: config.volumes.into_keys().collect(),
            foreign_platform: is_foreign.then(|| platform.to_string()),
        };
        if bytes_of(&run) > RUN_BYTES_MAX {
            return Err(ManifestError::RunTooLarge);
        }
        Ok(Self {
            diff_ids: rootfs.diff_ids,
            run: Arc::new(run),
        })
    }

    /// Fails unless the configuration has as many layers as the manifest.
    pub(super) fn check_layers(&self, in_manifest: usize) -> Result<(), ManifestError> {
        match self.diff_ids.len() {
            count if count != in_manifest => Err(ManifestError::LayerCount(in_manifest, count)),
            count if count > LAYERS_MAX => Err(ManifestError::TooDeep),
            _ => Ok(()),
        }
    }
}

/// The memory that a run configuration takes. An empty string takes some, too.
fn bytes_of(run: &ImageConfig) -> usize {
    let lists = [&run.entrypoint, &run.cmd, &run.env, &run.volumes];
    let texts = lists
        .into_iter()
        .flatten()
        .chain([&run.working_dir, &run.user, &run.stop_signal])
        .chain(&run.foreign_platform);
    texts.map(|text| size_of::<String>() + text.len()).sum()
}

/// About how many keys and values a JSON text has, by the punctuation before each.
fn count_items(text: &[u8]) -> usize {
    let (mut count, mut in_string, mut bytes) = (0, false, text.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => {
                bytes.next();
            }
            b'[' | b'{' | b',' | b':' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Reads JSON as Go does: the case of a field's name does not matter, and `null` is absence. `T` has lower-case names.
pub(super) fn from_json<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    fn fold(value: Value) -> Value {
        match value {
            Value::Array(items) => items.into_iter().map(fold).collect(),
            Value::Object(fields) => fields
                .into_iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(name, value)| match name.to_lowercase() {
                    // Its keys are paths.
                    name if name == "volumes" => (name, value),
                    name => (name, fold(value)),
                })
                .collect(),
            other => other,
        }
    }
    if count_items(text) > JSON_ITEMS_MAX {
        let cause = format!("it has more than {JSON_ITEMS_MAX} keys and values");
        return Err(serde::de::Error::custom(cause));
    }
    T::deserialize(fold(serde_json::from_str(&String::from_utf8_lossy(text))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_configuration_has_a_size_limit_that_the_history_does_not_count_against() {
        let long = "x".repeat(RUN_BYTES_MAX);
        let parse = |value: Value| Configuration::parse(value.to_string().as_bytes());
        assert!(parse(serde_json::json!({"history": [{"created_by": long}]})).is_ok());
        let refused = parse(serde_json::json!({"config": {"Env": [long]}}));
        assert!(matches!(refused, Err(ManifestError::RunTooLarge)));
    }

    #[test]
    fn a_document_has_a_limited_number_of_values() {
        assert_eq!(count_items(br#"{"a": ["\",[", 2]}"#), 4);
        let text = format!("[{}0]", "0,".repeat(JSON_ITEMS_MAX));
        assert!(from_json::<Value>(text.as_bytes()).is_err());
    }
}
