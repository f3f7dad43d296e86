//! ClusterTrustBundle: CA certificates that pods of any namespace can mount.
//!
//! Invariant: a bundle's name begins with its signer's name, so nobody can take the names of a signer's bundles without
//! the right to attest for that signer.

use std::collections::BTreeMap;

use corten_json::Value;
use jiff::Timestamp;

use super::pem;
use super::signer::validate_signer_name;
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::rules::certificates::bundle_prefix;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, Fields, Generation, KindProperties, NameRule, ResourceDescriptor, Strategy,
    declared_immutable,
};
use crate::validation::names;

/// `clustertrustbundles` of certificates.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "certificates.k8s.io",
    version: "v1",
    kind: "ClusterTrustBundle",
    list_kind: "ClusterTrustBundleList",
    resource: "clustertrustbundles",
    singular: "clustertrustbundle",
    short_names: &[],
    categories: &[],
    namespaced: false,
    storage_prefix: "clustertrustbundles",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("SignerName", "The signer whose CAs these are."),
    ],
    strategy: &ClusterTrustBundle,
};

/// The maximum size of a ClusterTrustBundle's `spec.trustBundle`. Upstream has the same limit
/// (`pkg/apis/certificates/types.go`).
const BUNDLE_BYTES_MAX: usize = 1 << 20;

struct ClusterTrustBundle;

static PROPERTIES: KindProperties = KindProperties {
    // Here a ClusterTrustBundle's name is only required to be a valid URL path segment. The other rules for the name
    // depend on the bundle's signer, so `name_errors` checks them.
    name: NameRule::PathSegment,
    generation: Generation::SpecWith(Feature::CertificateKindsGeneration),
    unconditional_update: false,
    ..KindProperties::CLUSTER
};

impl Strategy for ClusterTrustBundle {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn validate(&self, object: &Value, errors: &mut Errors) {
        let signer = signer_of(object);
        for (key, is_prefix) in [("generateName", true), ("name", false)] {
            let name = object.at("metadata").text(key);
            if !name.is_empty() {
                errors.invalid_each(
                    &Path::new("metadata").child(key),
                    name,
                    name_errors(signer, name, is_prefix),
                );
            }
        }
        if !signer.is_empty() {
            validate_signer_name(signer, &Path::new("spec.signerName"), errors);
        }
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_bundle(object.at("spec").text("trustBundle"), errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        // Validate the bundle only if it changed, so that a stricter parser in a later release does not block all
        // updates of a stored object.
        if new.at("spec").at("trustBundle") != old.at("spec").at("trustBundle") {
            self.validate_new(new, errors);
        }
        errors.declarative(|errors| {
            declared_immutable(
                &signer_of(new).into(),
                &signer_of(old).into(),
                &Path::new("spec.signerName"),
                errors,
            );
        });
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        fields.add("spec.signerName", signer_of(object));
    }

    fn row(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let signer = Some(signer_of(object)).filter(|it| !it.is_empty());
        vec![
            object.at("metadata").text("name").into(),
            signer.unwrap_or("<none>").into(),
        ]
    }
}

fn signer_of(object: &Value) -> &str {
    object.at("spec").text("signerName")
}

/// Validates the name of a ClusterTrustBundle, and returns the error messages. `signer` is empty for a bundle without a
/// signer. `is_prefix` is set if `name` is a `generateName`.
pub(crate) fn name_errors(signer: &str, name: &str, is_prefix: bool) -> Vec<String> {
    let prefix = bundle_prefix(signer);
    match (signer, name.strip_prefix(&prefix)) {
        ("", _) if name.contains(':') => {
            vec![
                "ClusterTrustBundle without signer name must not have \":\" in its name".to_owned(),
            ]
        }
        ("", _) => names::subdomain(name, is_prefix),
        (_, Some(rest)) => names::subdomain(rest, is_prefix),
        (_, None) => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}

fn validate_bundle(text: &str, errors: &mut Errors) {
    let path = Path::new("spec.trustBundle");
    if text.len() > BUNDLE_BYTES_MAX {
        return errors.too_long(&path, BUNDLE_BYTES_MAX);
    }
    let mut details = Vec::new();
    let mut positions: BTreeMap<Vec<u8>, Vec<String>> = BTreeMap::new();
    for (i, block) in pem::blocks(text).enumerate() {
        details.extend(anchor_error(&block).map(|error| format!("entry {i} {error}")));
        positions
            .entry(block.bytes)
            .or_default()
            .push(i.to_string());
    }
    if positions.is_empty() {
        details.push("at least one trust anchor must be provided".to_owned());
    } else if details.is_empty() {
        let repeated = positions.values().filter(|it| it.len() > 1);
        details.extend(
            repeated.map(|it| format!("duplicate trust anchor (indices [{}])", it.join(" "))),
        );
    }
    errors.invalid_each(&path, "<value omitted>", details);
}

fn anchor_error(block: &pem::Block<'_>) -> Option<String> {
    Some(match block.certificate() {
        _ if block.label != pem::CERTIFICATE => format!("has bad block type: {}", block.label),
        _ if block.has_headers => "has PEM block headers".to_owned(),
        None => "does not parse as X.509".to_owned(),
        Some(certificate) if certificate.is_ca() => return None,
        Some(_) => "does not have the CA bit set".to_owned(),
    })
}
