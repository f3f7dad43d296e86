//! Indexes, manifests and configurations of images, in the OCI's format and in Docker's. Pure.

use std::collections::BTreeMap;
use std::fmt;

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
    pub(super) run: ImageConfig,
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
        Ok(Self {
            diff_ids: rootfs.diff_ids,
            run,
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
    T::deserialize(fold(serde_json::from_str(&String::from_utf8_lossy(text))?))
}
