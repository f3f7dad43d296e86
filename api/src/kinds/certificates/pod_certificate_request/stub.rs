//! Validation of the PKCS#10 request in a PodCertificateRequest's `spec.stubPKCS10Request`. The request carries the
//! public key and proves that the node has the private key. Its subject and extensions are not checked.

use aws_lc_rs::signature::{self, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use corten_json::Value;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ECDSA_WITH_SHA256,
    OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519, Oid,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509CertificationRequest};
use x509_parser::public_key::PublicKey;

use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::kinds::certificates::ml_dsa;

/// The maximum size of a PodCertificateRequest's `spec.stubPKCS10Request`, in DER. Upstream has the same limit
/// (`pkg/apis/certificates/types.go`).
const BYTES_MAX: usize = 10 * 1024;

pub(super) fn validate(spec: &Value, errors: &mut Errors) {
    let der = der_of(spec);
    let path = Path::new("spec.stubPKCS10Request");
    if der.is_empty() {
        // The message is upstream's, which also names fields that exist only in v1beta1
        // (`pkg/apis/certificates/validation/validation.go`).
        let detail =
            "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set";
        return errors.invalid_without_value(&Path::new("spec"), detail);
    }
    if der.len() > BYTES_MAX {
        return errors.too_long(&path, BYTES_MAX);
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(&der) else {
        return errors.invalid_without_value(&path, "must be a valid PKCS#10 CSR");
    };
    let before = errors.len();
    validate_key(
        &request.certification_request_info.subject_pki,
        &path,
        errors,
    );
    if errors.len() == before && !is_signed(&request) {
        errors.invalid_without_value(&path, "invalid signature");
    }
}

/// Whether the PKCS#10 request in a PodCertificateRequest's `spec` is for the public key `key`.
pub(super) fn has_key(spec: &Value, key: &SubjectPublicKeyInfo<'_>) -> bool {
    X509CertificationRequest::from_der(&der_of(spec))
        .is_ok_and(|(_, request)| request.certification_request_info.subject_pki.raw == key.raw)
}

fn der_of(spec: &Value) -> Vec<u8> {
    STANDARD
        .decode(spec.text("stubPKCS10Request"))
        .unwrap_or_default()
}

fn validate_key(key: &SubjectPublicKeyInfo<'_>, path: &Path<'_>, errors: &mut Errors) {
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            if !matches!(bits, 3072 | 4096) {
                errors.invalid(
                    path,
                    format!("{bits}-bit modulus"),
                    "RSA keys must have modulus size 3072 or 4096",
                );
            }
        }
        Ok(PublicKey::EC(_)) => {
            if ![OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521]
                .iter()
                .any(|it| has_curve(key, it))
            {
                errors.invalid_without_value(
                    path,
                    "elliptic public keys must use curve P256, P384, or P521",
                );
            }
        }
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => {}
        _ if ml_dsa::is_key(key)
            && Feature::PodCertificateRequestMLDSAKeys.is_on(errors.level()) => {}
        _ => errors.invalid_without_value(
            path,
            "unknown public key type; supported types are Ed25519, ECDSA, RSA, and ML-DSA",
        ),
    }
}

fn has_curve(key: &SubjectPublicKeyInfo<'_>, curve: &Oid<'_>) -> bool {
    let named = key
        .algorithm
        .parameters
        .as_ref()
        .and_then(|it| it.as_oid().ok());
    named.is_some_and(|it| it.as_bytes() == curve.as_bytes())
}

fn is_signed(request: &X509CertificationRequest<'_>) -> bool {
    let info = &request.certification_request_info;
    // The x509-parser crate cannot verify these combinations of curve and hash, so they are verified here. It handles
    // all other combinations.
    let algorithms = [
        (
            OID_EC_P256,
            OID_SIG_ECDSA_WITH_SHA512,
            &signature::ECDSA_P256_SHA512_ASN1,
        ),
        (
            OID_NIST_EC_P384,
            OID_SIG_ECDSA_WITH_SHA512,
            &signature::ECDSA_P384_SHA512_ASN1,
        ),
        (
            OID_NIST_EC_P521,
            OID_SIG_ECDSA_WITH_SHA256,
            &signature::ECDSA_P521_SHA256_ASN1,
        ),
        (
            OID_NIST_EC_P521,
            OID_SIG_ECDSA_WITH_SHA384,
            &signature::ECDSA_P521_SHA384_ASN1,
        ),
        (
            OID_NIST_EC_P521,
            OID_SIG_ECDSA_WITH_SHA512,
            &signature::ECDSA_P521_SHA512_ASN1,
        ),
    ];
    for (curve, hash, algorithm) in algorithms {
        if has_curve(&info.subject_pki, &curve) && request.signature_algorithm.algorithm == hash {
            let key = UnparsedPublicKey::new(algorithm, &info.subject_pki.subject_public_key.data);
            return key.verify(info.raw, &request.signature_value.data).is_ok();
        }
    }
    ml_dsa::is_signed(request) || request.verify_signature().is_ok()
}
