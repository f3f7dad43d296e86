//! Computes the files of a configMap, secret, downwardAPI or projected volume, from the objects that an `ObjectSource`
//! provides. Does not decide where the files are written.

use std::collections::BTreeMap;

use corten_api::messages::references::MissingVolumeKey;
use corten_api::quote::quote;
use corten_base::tenants::FairPermit;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{
    ConfigMapProjection, Container, DownwardAPIVolumeFile, KeyToPath, SecretProjection, Volume,
    VolumeProjection,
};

use super::atomic::File;
use super::certificates::Certificates;
use super::tokens::Tokens;
use super::{fs_group, fs_user};
use crate::container::spec::SpecError;
use crate::container::spec::env::{PodFacts, field_value, resource_value};
use crate::traits::{ObjectSource, SetupError, SourceError, VolumeRequest};

/// The default mode of the files in configMap, secret, downwardAPI and projected volumes, as in the Kubernetes API.
const MODE_DEFAULT: i32 = 0o644;

/// The size of all `configMap`, `secret`, `downwardAPI` and `projected` volumes of one pod together. Each file counts
/// as at least 4 KiB.
///
/// Beyond this limit, the pod does not start, and gets the event `FailedMount`.
///
/// A pod can list objects and keys many times, so a small pod could otherwise ask for any amount of the agent's memory.
pub(super) const POD_BYTES_MAX: usize = 64 << 20;
/// The unit to which each file's size is rounded up for the pod's volume size limit, because a file takes whole pages
/// of a tmpfs. The value is the same on hosts with larger pages, so that a pod fits on every node or on none.
pub(super) const PAGE_BYTES: usize = 4096;
/// The bytes that a directory counts towards the pod's volume size limit, roughly the kernel's memory for it. The value
/// is less than a page, because it is charged again for each file below the directory.
const DIRECTORY_BYTES: usize = 1024;

/// The mode and the owner that a pod's spec gives to files. A volume sets defaults, which each of its items can override.
#[derive(Clone, Copy, Default)]
struct FileAccess {
    mode: Option<i32>,
    user: Option<i64>,
}

impl FileAccess {
    fn new(mode: Option<i32>, user: Option<i64>) -> Self {
        Self { mode, user }
    }

    /// These defaults, overridden by the `mode` and `user` of an item.
    fn with(self, mode: Option<i32>, user: Option<i64>) -> Self {
        Self::new(mode.or(self.mode), user.or(self.user))
    }
}

/// The files of one volume.
#[derive(Debug)]
pub(super) struct Payload {
    pub(super) files: BTreeMap<String, File>,
    /// Whether the volume has secret content, which must never be written to a disk.
    pub(super) sensitive: bool,
    /// The size that is charged for the volume's files and their paths. Files that a later file has replaced still
    /// count.
    pub(super) bytes: usize,
    /// The size of the pod's other volumes in bytes, which counts towards the same limit as this volume.
    bytes_elsewhere: usize,
    /// The size in bytes that the files may have in this turn.
    bytes_granted: usize,
    _turn: Option<FairPermit>,
}

impl Payload {
    /// Creates an empty payload that keeps `turn`, and may grow to `bytes_granted`.
    pub(super) fn within(
        bytes_granted: usize,
        turn: Option<FairPermit>,
        bytes_elsewhere: usize,
    ) -> Self {
        Self {
            files: BTreeMap::new(),
            sensitive: false,
            bytes: 0,
            bytes_elsewhere,
            bytes_granted,
            _turn: turn,
        }
    }

    /// Whether the files have outgrown their turn, but not the limit of their pod.
    pub(super) fn needs_larger_turn(&self) -> bool {
        self.bytes > self.bytes_granted && self.bytes + self.bytes_elsewhere <= POD_BYTES_MAX
    }
}

pub(super) struct Reader<'a> {
    pub(super) source: &'a dyn ObjectSource,
    pub(super) tokens: &'a Tokens,
    pub(super) certificates: Option<&'a Certificates>,
    pub(super) request: &'a VolumeRequest,
    pub(super) is_refresh: bool,
    /// The size of the pod's other volumes in bytes, which counts towards the same limit as the volume being read.
    pub(super) bytes_elsewhere: usize,
}

impl Reader<'_> {
    /// Reads the files of a configMap, secret, downwardAPI or projected volume into `payload`. Returns false for any
    /// other kind of volume.
    pub(super) async fn read(
        &self,
        volume: &Volume,
        payload: &mut Payload,
    ) -> Result<bool, SetupError> {
        if let Some(map) = &volume.config_map {
            let projection = ConfigMapProjection {
                items: map.items.clone(),
                name: map.name.clone(),
                optional: map.optional,
            };
            let access = FileAccess::new(map.default_mode, map.default_user);
            self.config_map(&projection, access, payload).await?;
        } else if let Some(secret) = &volume.secret {
            let projection = SecretProjection {
                items: secret.items.clone(),
                name: secret.secret_name.clone().unwrap_or_default(),
                optional: secret.optional,
            };
            let access = FileAccess::new(secret.default_mode, secret.default_user);
            self.secret(&projection, access, payload).await?;
        } else if let Some(downward) = &volume.downward_api {
            let access = FileAccess::new(downward.default_mode, downward.default_user);
            self.downward(downward.items.iter().flatten(), access, payload)?;
        } else if let Some(projected) = &volume.projected {
            let access = FileAccess::new(projected.default_mode, projected.default_user);
            for (index, source) in projected.sources.iter().flatten().enumerate() {
                self.projection((&volume.name, index), source, access, payload)
                    .await?;
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    async fn projection(
        &self,
        place: (&str, usize),
        source: &VolumeProjection,
        access: FileAccess,
        payload: &mut Payload,
    ) -> Result<(), SetupError> {
        if let Some(map) = &source.config_map {
            self.config_map(map, access, payload).await
        } else if let Some(secret) = &source.secret {
            self.secret(secret, access, payload).await
        } else if let Some(downward) = &source.downward_api {
            self.downward(downward.items.iter().flatten(), access, payload)
        } else if let Some(token) = &source.service_account_token {
            let content = self
                .tokens
                .get(self.source, self.request, place, token)
                .await?;
            payload.sensitive = true;
            self.insert_private(payload, &token.path, content, access.with(None, token.user))
        } else if let Some(bundle) = &source.cluster_trust_bundle {
            let content = self
                .certificates()?
                .trust_anchors(self.request, bundle)
                .await?;
            self.insert_private(
                payload,
                &bundle.path,
                content,
                access.with(None, bundle.user),
            )
        } else if let Some(certificate) = &source.pod_certificate {
            let access = access.with(None, certificate.user);
            payload.sensitive = true;
            let files = Box::pin(self.certificates()?.credential(self.request, place)).await?;
            files.into_iter().try_for_each(|(path, content)| {
                self.insert_private(payload, &path, content, access)
            })
        } else {
            // A source of a projected volume that has no field set is valid, and adds no files. The API server leaves
            // such an empty source behind when it drops the field of a disabled feature.
            Ok(())
        }
    }

    fn certificates(&self) -> Result<&Certificates, SetupError> {
        self.certificates.ok_or_else(|| {
            SetupError::Invalid("this node has no source of certificates".to_owned())
        })
    }

    /// Adds a token, trust bundle or certificate file to a projected volume's payload. Unless `access` names an owner,
    /// the file belongs to the pod's user. If an owner or an `fsGroup` is known, the file gets mode 0600. The group's
    /// mode bits are added when the file is written.
    fn insert_private(
        &self,
        payload: &mut Payload,
        path: &str,
        content: String,
        access: FileAccess,
    ) -> Result<(), SetupError> {
        let pod = &self.request.pod;
        let user = access.user.or(fs_user(pod).map(i64::from));
        let is_private = user.is_some() || fs_group(pod).is_some();
        let access = access.with(is_private.then_some(0o600), user);
        insert(payload, path, content.into_bytes(), access)
    }

    async fn config_map(
        &self,
        map: &ConfigMapProjection,
        access: FileAccess,
        payload: &mut Payload,
    ) -> Result<(), SetupError> {
        let namespace = &self.request.pod_ref.namespace;
        let read = if self.is_refresh {
            self.source.config_map_again(namespace, &map.name)
        } else {
            self.source.config_map(namespace, &map.name)
        };
        let found = match read.await {
            Err(SourceError::NotFound { .. }) if map.optional == Some(true) => return Ok(()),
            other => other?,
        };
        let missing = |key: &str| {
            MissingVolumeKey {
                is_secret: false,
                name: &map.name,
                key,
            }
            .to_string()
        };
        select(
            Data {
                text: found.data.as_ref(),
                binary: found.binary_data.as_ref(),
            },
            map.items.as_deref(),
            map.optional,
            access,
            payload,
            missing,
        )
    }

    async fn secret(
        &self,
        secret: &SecretProjection,
        access: FileAccess,
        payload: &mut Payload,
    ) -> Result<(), SetupError> {
        payload.sensitive = true;
        let namespace = &self.request.pod_ref.namespace;
        let read = if self.is_refresh {
            self.source.secret_again(namespace, &secret.name)
        } else {
            self.source.secret(namespace, &secret.name)
        };
        let found = match read.await {
            Err(SourceError::NotFound { .. }) if secret.optional == Some(true) => return Ok(()),
            other => other?,
        };
        let missing = |key: &str| {
            MissingVolumeKey {
                is_secret: true,
                name: &secret.name,
                key,
            }
            .to_string()
        };
        select(
            Data {
                text: None,
                binary: found.data.as_ref(),
            },
            secret.items.as_deref(),
            secret.optional,
            access,
            payload,
            missing,
        )
    }

    fn downward<'a>(
        &self,
        items: impl Iterator<Item = &'a DownwardAPIVolumeFile>,
        access: FileAccess,
        payload: &mut Payload,
    ) -> Result<(), SetupError> {
        let facts = PodFacts {
            node_name: self.request.node_name.clone(),
            host_ips: self.request.host_ips.clone(),
            pod_ips: self.request.pod_ips.clone(),
            allocatable: self.request.node_allocatable.clone(),
        };
        let pod = &self.request.pod;
        let invalid = |error: SpecError| SetupError::Invalid(error.to_string());
        for item in items {
            let text = match (&item.field_ref, &item.resource_field_ref) {
                (Some(field), _) => match field.field_path.as_str() {
                    "metadata.labels" => lines(pod.metadata.labels.as_ref()),
                    "metadata.annotations" => lines(pod.metadata.annotations.as_ref()),
                    _ => field_value(pod, field, &facts).map_err(invalid)?,
                },
                // In a volume, a `resourceFieldRef` always names its container, so the default container that is passed
                // here is never used.
                (None, Some(field)) => {
                    resource_value(pod, &Container::default(), field, &facts).map_err(invalid)?
                }
                (None, None) => continue,
            };
            insert(
                payload,
                &item.path,
                text.into_bytes(),
                access.with(item.mode, item.user),
            )?;
        }
        Ok(())
    }
}

/// `key="value"` lines with Go's quoting, in order of key.
fn lines(map: Option<&BTreeMap<String, String>>) -> String {
    let quoted = map
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", quote(value)));
    quoted.collect::<Vec<_>>().join("\n")
}

/// The keys and values of a ConfigMap or a Secret. They are borrowed, because a pod may list one object many times.
#[derive(Clone, Copy)]
struct Data<'a> {
    text: Option<&'a BTreeMap<String, String>>,
    binary: Option<&'a BTreeMap<String, ByteString>>,
}

impl<'a> Data<'a> {
    fn get(self, key: &str) -> Option<&'a [u8]> {
        let binary = self.binary.and_then(|map| map.get(key));
        let text = self.text.and_then(|map| map.get(key));
        binary
            .map(|it| it.0.as_slice())
            .or(text.map(String::as_bytes))
    }

    fn entries(self) -> impl Iterator<Item = (&'a String, &'a [u8])> {
        let text = self.text.into_iter().flatten();
        let binary = self.binary.into_iter().flatten();
        text.map(|(key, it)| (key, it.as_bytes()))
            .chain(binary.map(|(key, it)| (key, it.0.as_slice())))
    }
}

fn select(
    data: Data<'_>,
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
    access: FileAccess,
    payload: &mut Payload,
    missing: impl Fn(&str) -> String,
) -> Result<(), SetupError> {
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return data
            .entries()
            .try_for_each(|(key, content)| insert(payload, key, content.to_vec(), access));
    };
    for item in items {
        match data.get(&item.key) {
            Some(content) => insert(
                payload,
                &item.path,
                content.to_vec(),
                access.with(item.mode, item.user),
            )?,
            None if optional == Some(true) => {}
            None => return Err(SetupError::Invalid(missing(&item.key))),
        }
    }
    Ok(())
}

/// Drops empty and `.` components from a file's path, as upstream's atomic writer does
/// (`pkg/volume/util/atomic_writer.go`).
fn clean(path: &str) -> String {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    parts.collect::<Vec<_>>().join("/")
}

/// Adds a file to a volume's payload. Fails if the pod's volumes become too large, or if the path leaves the volume.
/// API validation already rejects such paths, so that check is defence in depth.
fn insert(
    payload: &mut Payload,
    path: &str,
    content: Vec<u8>,
    access: FileAccess,
) -> Result<(), SetupError> {
    let cleaned = clean(path);
    let leads_out = path.starts_with('/') || path.split('/').any(|part| part == "..");
    if leads_out || cleaned.is_empty() || cleaned.starts_with("..") {
        return Err(SetupError::Invalid(format!(
            "path {path:?} is not allowed in a volume"
        )));
    }
    payload.bytes += size_of::<(String, File)>()
        + path.len()
        + cleaned.matches('/').count() * DIRECTORY_BYTES
        + content.len().max(1).next_multiple_of(PAGE_BYTES);
    if payload.bytes + payload.bytes_elsewhere > POD_BYTES_MAX {
        return Err(SetupError::Invalid(format!(
            "the configMap, secret, downwardAPI and projected volumes of the pod are larger than {} MiB together",
            POD_BYTES_MAX >> 20
        )));
    }
    if payload.needs_larger_turn() {
        return Err(SetupError::Pending(
            "the volume needs a larger turn".to_owned(),
        ));
    }
    let mode = u32::try_from(access.mode.unwrap_or(MODE_DEFAULT)).unwrap_or_default() & 0o777;
    let file = File {
        content,
        mode,
        owner: access.user.and_then(|user| u32::try_from(user).ok()),
    };
    payload.files.insert(cleaned, file);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_volume_have_a_common_size_limit() {
        let mut payload = Payload::within(POD_BYTES_MAX, None, POD_BYTES_MAX - 2 * PAGE_BYTES);
        insert(&mut payload, "a", vec![0; 600], FileAccess::default()).unwrap();
        let error = insert(&mut payload, "b", Vec::new(), FileAccess::default()).unwrap_err();
        assert!(error.to_string().contains("larger than 64 MiB"), "{error}");
    }

    #[test]
    fn a_full_config_map_with_thousands_of_keys_fits() {
        let mut payload = Payload::within(POD_BYTES_MAX, None, 0);
        for key in 0..8192 {
            insert(
                &mut payload,
                &format!("a/{key}"),
                vec![0; 128],
                FileAccess::default(),
            )
            .unwrap();
        }
    }

    #[test]
    fn paths_are_cleaned_and_stay_in_the_volume() {
        let mut payload = Payload::within(POD_BYTES_MAX, None, 0);
        for path in ["./app.conf", "a//b", "c/./d/"] {
            insert(&mut payload, path, Vec::new(), FileAccess::default()).unwrap();
        }
        for path in ["", ".", "/a", "a/../b", "./..data"] {
            assert!(
                insert(&mut payload, path, Vec::new(), FileAccess::default()).is_err(),
                "{path}"
            );
        }
        let paths: Vec<String> = payload.files.into_keys().collect();
        assert_eq!(paths, ["a/b", "app.conf", "c/d"]);
    }
}
