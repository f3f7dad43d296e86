//! Validation of the sources `clusterTrustBundle` and `podCertificate` of a projected volume.

use corten_json::Value;

use super::file_path;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::certificates::cluster_trust_bundle::name_errors;
use crate::kinds::certificates::signer::{validate_signer_name, validate_user_annotations};
use crate::kinds::core::pod::validate::id;
use crate::kinds::selectors::validate_label_selector;
use crate::rules::certificates::{KEY_TYPES, lifetime_seconds};

/// The fields of a `podCertificate` volume projection that each hold the path of a file to write.
pub(super) const FILES: [&str; 3] = ["credentialBundlePath", "keyPath", "certificateChainPath"];

pub(super) fn trust_bundle(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let selector = source.at("labelSelector");
    let selector_path = path.child("labelSelector");
    match (source.opt_text("name"), source.opt_text("signerName")) {
        (Some(_), Some(_)) => {
            errors.invalid(path, source, "only one of name and signerName may be used")
        }
        (None, None) => errors.required(path, "either name or signerName must be specified"),
        (Some(name), None) => {
            let at = path.child("name");
            if name.is_empty() {
                errors.required(&at, "must be a valid object name");
            }
            let signer = name.rsplit_once(':').map_or("", |(signer, _)| signer);
            for error in name_errors(signer, name, false) {
                errors.invalid(
                    &at,
                    name,
                    format!("not a valid clustertrustbundlename: {error}"),
                );
            }
            if !selector.is_null() {
                errors.invalid(
                    &selector_path,
                    selector,
                    "labelSelector must be unset if name is specified",
                );
            }
        }
        (None, Some(signer)) => {
            let at = path.child("signerName");
            if signer.is_empty() {
                errors.required(&at, "must be a valid signer name");
            }
            validate_signer_name(signer, &at, errors);
            validate_label_selector(selector, &selector_path, errors);
        }
    }
}

pub(super) fn pod_certificate(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let signer = source.text("signerName");
    validate_signer_name(signer, &path.child("signerName"), errors);
    validate_user_annotations(
        source.at("userAnnotations"),
        &path.child("userAnnotations"),
        errors,
    );
    id(source.at("user"), &path.child("user"), errors);
    if !KEY_TYPES.contains(&source.text("keyType")) {
        errors.not_supported(&path.child("keyType"), source.text("keyType"), &KEY_TYPES);
    }
    let allowed = lifetime_seconds(signer);
    if let Some(seconds) = source
        .int("maxExpirationSeconds")
        .filter(|it| !allowed.contains(it))
    {
        let rule = if seconds < *allowed.start() {
            format!(">= {}", allowed.start())
        } else {
            format!("<= {}", allowed.end())
        };
        let detail = format!("if provided, maxExpirationSeconds must be {rule}");
        errors.invalid(&path.child("maxExpirationSeconds"), seconds, detail);
    }
    for key in FILES {
        file_path(source.text(key), &path.child(key), errors);
    }
    if FILES.iter().all(|key| source.is_empty_at(key)) {
        errors.required(
            path,
            "specify at least one of credentialBundlePath, keyPath, and certificateChainPath",
        );
    }
}
