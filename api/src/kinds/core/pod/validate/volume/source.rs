//! Validation of pod volume sources. Sources that the node agent does not support get only basic checks, such as
//! required fields.

use std::collections::BTreeSet;

use corten_json::Value;

use super::{certificates, file_path};
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::core::persistent_volume_claim;
use crate::kinds::core::pod::validate::env::{FILE_FIELDS, field_ref, resource_ref};
use crate::kinds::core::pod::validate::id;
use crate::kinds::core::volume_source::{validate_host_path, validate_iscsi, validate_plugin};
use crate::kinds::storage::validate_driver_name;
use crate::quantity::Quantity;
use crate::validation::names;

const MODE_MAX: i64 = 0o777;
/// The largest mode of an `emptyDir` volume, which may have the sticky bit.
const DIRECTORY_MODE_MAX: i64 = 0o1777;
const MODE: &str = "must be a number between 0 and 0777 (octal), both inclusive";
/// The fields with the mode and the owner of all files of a volume.
const OF_VOLUME: [&str; 2] = ["defaultMode", "defaultUser"];
/// The fields with the mode and the owner of one file.
const OF_FILE: [&str; 2] = ["mode", "user"];
/// The source types of a pod's volume, each with its required fields, in the order in which upstream validates them
/// (`pkg/apis/core/validation/validation.go`).
const SOURCES: &[(&str, &[&str])] = &[
    ("emptyDir", &[]),
    ("hostPath", &[]),
    ("gitRepo", &["repository"]),
    ("gcePersistentDisk", &["pdName"]),
    ("awsElasticBlockStore", &["volumeID"]),
    ("secret", &["secretName"]),
    ("nfs", &["server", "path"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("glusterfs", &["endpoints", "path"]),
    ("flocker", &[]),
    ("persistentVolumeClaim", &["claimName"]),
    ("rbd", &["monitors", "image"]),
    ("cinder", &["volumeID"]),
    ("cephfs", &["monitors"]),
    ("quobyte", &["registry", "volume"]),
    ("downwardAPI", &[]),
    ("fc", &[]),
    ("flexVolume", &["driver"]),
    ("configMap", &["name"]),
    ("azureFile", &["secretName", "shareName"]),
    ("vsphereVolume", &["volumePath"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("storageos", &["volumeName"]),
    ("projected", &[]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("csi", &[]),
    ("ephemeral", &[]),
    ("image", &[]),
];

/// Checks that a pod's volume has exactly one source, and validates that source.
pub(super) fn source(volume: &Value, path: &Path<'_>, errors: &mut Errors) {
    let given = SOURCES.iter().filter(|(key, _)| volume.has(key));
    for (i, (key, required)) in given.clone().enumerate() {
        let at = path.child(key);
        if i > 0 {
            errors.forbidden(&at, "may not specify more than 1 volume type");
            continue;
        }
        let source = volume.at(key);
        for field in required.iter().filter(|field| source.is_empty_at(field)) {
            errors.required(&at.child(field), "");
        }
        one_source(key, source, &at, errors);
    }
    if given.count() == 0 {
        errors.required(path, "must specify a volume type");
    }
    let iscsi = volume.at("iscsi");
    let name = volume.text("name");
    let portal = iscsi.text("targetPortal");
    if iscsi.has("initiatorName") && name.len() + 1 + portal.len() > 64 {
        let detail = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
                      iscsi.initiatorName is specified.";
        errors.invalid(&path.child("name"), name, detail);
    }
}

fn one_source(key: &str, value: &Value, path: &Path<'_>, errors: &mut Errors) {
    match key {
        "emptyDir" => empty_dir(value, path, errors),
        "hostPath" => validate_host_path(value, path, errors),
        "secret" | "configMap" => files(value, path, errors),
        "downwardAPI" => {
            permissions(value, OF_VOLUME, path, errors);
            downward(value, path, errors);
        }
        "projected" => projected(value, path, errors),
        "ephemeral" => match value.opt("volumeClaimTemplate") {
            None => errors.required(&path.child("volumeClaimTemplate"), ""),
            Some(template) => {
                let at = path.child("volumeClaimTemplate");
                persistent_volume_claim::validate_template(template, &at, errors);
            }
        },
        _ => special(key, value, path, errors),
    }
}

/// Runs the checks, beyond required fields, that are specific to the volume source type `key`.
fn special(key: &str, value: &Value, path: &Path<'_>, errors: &mut Errors) {
    match key {
        "nfs" if !value.text("path").starts_with('/') => {
            let detail = "must be an absolute path";
            errors.invalid(&path.child("path"), value.text("path"), detail);
        }
        "csi" => csi(value, path, errors),
        "iscsi" => {
            let unknown = "must be valid format starting with iqn, eui, or naa";
            validate_iscsi(value, unknown, path, errors);
        }
        "cinder" | "storageos" => {
            if value
                .opt("secretRef")
                .is_some_and(|secret| secret.is_empty_at("name"))
            {
                errors.required(&path.child("secretRef").child("name"), "");
            }
            for key in ["volumeName", "volumeNamespace"] {
                let name = value.text(key);
                if !name.is_empty() {
                    errors.invalid_each(&path.child(key), name, names::label(name, false));
                }
            }
        }
        "image" => {
            let policies = ["Always", "IfNotPresent", "Never"];
            errors.one_of(
                &path.child("pullPolicy"),
                value.text("pullPolicy"),
                &policies,
            );
        }
        _ => validate_plugin(key, value, path, errors),
    }
}

fn csi(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    validate_driver_name(value.text("driver"), &path.child("driver"), errors);
    let Some(secret) = value.opt("nodePublishSecretRef") else {
        return;
    };
    let name = secret.text("name");
    if name.is_empty() {
        let at = path.child("nodePublishSecretRef");
        errors.required(&at.child("name"), "");
    } else {
        errors.invalid_each(&path.child("name"), name, names::subdomain(name, false));
    }
}

fn empty_dir(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(limit) = value.opt("sizeLimit")
        && Quantity::from_json(limit).is_ok_and(Quantity::is_negative)
    {
        errors.forbidden(
            &path.child("sizeLimit"),
            "SizeLimit field must be a valid resource quantity",
        );
    }
    if let Some(mode) = value.int("mode")
        && !(0..=DIRECTORY_MODE_MAX).contains(&mode)
    {
        let detail = "must be a number between 0 and 01777 (octal), both inclusive";
        errors.invalid(&path.child("mode"), mode, detail);
    }
}

/// Validates the default permissions and the `items` of a secret or configMap volume.
fn files(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    permissions(value, OF_VOLUME, path, errors);
    items(value, path, errors);
}

fn items(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("items");
    for (i, item) in value.list("items").iter().enumerate() {
        let at = at.index(i);
        if item.is_empty_at("key") {
            errors.required(&at.child("key"), "");
        }
        required_file(item, &at, errors);
        permissions(item, OF_FILE, &at, errors);
    }
}

fn required_file(item: &Value, path: &Path<'_>, errors: &mut Errors) {
    if item.is_empty_at("path") {
        errors.required(&path.child("path"), "");
    } else {
        file_path(item.text("path"), &path.child("path"), errors);
    }
}

/// Validates the mode and the owner of files, which `value` has in the fields that `keys` names.
fn permissions(value: &Value, keys: [&str; 2], path: &Path<'_>, errors: &mut Errors) {
    let [mode_key, user_key] = keys;
    if let Some(mode) = value.int(mode_key)
        && !(0..=MODE_MAX).contains(&mode)
    {
        errors.invalid(&path.child(mode_key), mode, MODE);
    }
    id(value.at(user_key), &path.child(user_key), errors);
}

fn downward(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    // Upstream's error paths for a downward API volume omit `items` and the index
    // (`pkg/apis/core/validation/validation.go`).
    for item in value.list("items") {
        required_file(item, path, errors);
        match (item.opt("fieldRef"), item.opt("resourceFieldRef")) {
            (Some(_), Some(_)) => {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(path, "resource", detail);
            }
            (Some(field), None) => {
                field_ref(field, FILE_FIELDS, false, &path.child("fieldRef"), errors)
            }
            (None, Some(resource)) => {
                resource_ref(resource, true, &path.child("resourceFieldRef"), errors);
            }
            (None, None) => {
                errors.required(path, "one of fieldRef and resourceFieldRef is required")
            }
        }
        permissions(item, OF_FILE, path, errors);
    }
}

fn projected(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    permissions(value, OF_VOLUME, path, errors);
    let at = path.child("sources");
    for (i, source) in value.list("sources").iter().enumerate() {
        let at = at.index(i);
        let mut given = 0;
        for (kind, value) in source
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(_, v)| !v.is_null())
        {
            let at = at.child(kind);
            given += 1;
            match kind.as_str() {
                "secret" | "configMap" => {
                    if value.is_empty_at("name") {
                        errors.required(&at.child("name"), "");
                    }
                    items(value, &at, errors);
                }
                "downwardAPI" => downward(value, &at, errors),
                "clusterTrustBundle" => {
                    certificates::trust_bundle(value, &at, errors);
                    id(value.at("user"), &at.child("user"), errors);
                    required_file(value, &at, errors);
                }
                "podCertificate" => certificates::pod_certificate(value, &at, errors),
                "serviceAccountToken" => token(value, &at, errors),
                _ => {}
            }
        }
        if given > 1 {
            errors.forbidden(&at, "may not specify more than 1 volume type per source");
        }
    }
    unique_files(value, path, errors);
}

fn token(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    let seconds = value.int("expirationSeconds").unwrap_or(0);
    let at = path.child("expirationSeconds");
    if seconds < 600 {
        errors.invalid(
            &at,
            seconds,
            "may not specify a duration less than 10 minutes",
        );
    } else if seconds > 1 << 32 {
        errors.invalid(
            &at,
            seconds,
            "may not specify a duration larger than 2^32 seconds",
        );
    }
    required_file(value, path, errors);
    id(value.at("user"), &path.child("user"), errors);
}

/// Rejects a projected volume in which two sources write the same file.
fn unique_files(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for source in value.list("sources") {
        let listed = ["secret", "configMap", "downwardAPI"]
            .into_iter()
            .flat_map(|kind| source.at(kind).list("items"));
        let files = listed
            .chain(source.opt("clusterTrustBundle"))
            .map(|item| item.text("path"))
            .chain(certificates::FILES.map(|key| source.at("podCertificate").text(key)));
        for file in files.filter(|file| !file.is_empty()) {
            if !seen.insert(file) {
                errors.invalid(path, file, "conflicting duplicate paths");
            }
        }
    }
}
