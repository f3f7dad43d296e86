//! Parses the PKCS#10 request and the certificates of a signing request; both are base64-encoded PEM.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::prelude::{FromDer, parse_x509_certificate};

use super::super::{ml_dsa, pem};

/// Validates a PKCS#10 request in base64-encoded PEM, including its signature, which proves possession of the key.
/// Returns the error message, or `None` if the request is valid.
pub(super) fn request_error(encoded: &str) -> Option<String> {
    let text = decoded(encoded);
    let block = pem::blocks(&text).next();
    let Some(block) = block.filter(|block| block.label == "CERTIFICATE REQUEST") else {
        return Some("PEM block type must be CERTIFICATE REQUEST".to_owned());
    };
    let request = match X509CertificationRequest::from_der(&block.bytes) {
        Ok(([], request)) => request,
        Ok(_) => return Some("asn1: syntax error: trailing data".to_owned()),
        Err(error) => return Some(format!("asn1: structure error: {error}")),
    };
    if ml_dsa::is_key(&request.certification_request_info.subject_pki) {
        return Some("ML-DSA keys cannot be used for requests".to_owned());
    }
    let algorithm = request.signature_algorithm.algorithm.to_id_string();
    match request.verify_signature() {
        Ok(()) => None,
        Err(X509Error::SignatureVerificationError) => Some(unverified(&algorithm).to_owned()),
        Err(_) => Some("x509: cannot verify signature: algorithm unimplemented".to_owned()),
    }
}

/// Go's error message for a signature that fails verification, chosen by the OID of the signature algorithm.
fn unverified(algorithm: &str) -> &'static str {
    if algorithm.starts_with("1.2.840.10045.") {
        "x509: ECDSA verification failure"
    } else if algorithm.starts_with("1.3.101.") {
        "x509: Ed25519 verification failure"
    } else {
        "crypto/rsa: verification error"
    }
}

/// Validates a certificate chain in base64-encoded PEM. Returns the error message, or `None` if the chain is valid or
/// the string is empty.
pub(super) fn certificate_error(encoded: &str) -> Option<String> {
    if encoded.is_empty() {
        return None;
    }
    let text = decoded(encoded);
    let mut found = false;
    for block in pem::blocks(&text) {
        if block.label != "CERTIFICATE" {
            let label = crate::quote::quote(block.label);
            let detail = format!("only CERTIFICATE PEM blocks are allowed, found {label}");
            return Some(detail);
        }
        if block.has_headers {
            return Some("no PEM block headers are permitted".to_owned());
        }
        if block.bytes.is_empty() {
            return Some("found CERTIFICATE PEM block containing 0 certificates".to_owned());
        }
        found = true;
        let mut rest = block.bytes.as_slice();
        while !rest.is_empty() {
            match parse_x509_certificate(rest) {
                Ok((after, _)) => rest = after,
                Err(_) => return Some("x509: malformed certificate".to_owned()),
            }
        }
    }
    (!found).then(|| "must contain at least one CERTIFICATE PEM block".to_owned())
}

/// Extracts the DER of the PKCS#10 request from the PEM in a CertificateSigningRequest's `spec.request`. This is the
/// first PEM block, which is the block that validation checked. The result is empty if there is no block.
///
/// Approvers and signers must use `request_der` instead of another PEM parser, because PEM parsers disagree about where
/// a block starts.
pub fn request_der(pem: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(pem);
    let block = pem::blocks(&text).next();
    block.map(|block| block.bytes).unwrap_or_default()
}

/// The common names and the organizations in the subject of a PKCS#10 request, which are the requested user and groups.
/// `encoded` is base64-encoded PEM. Both lists are empty if the request is malformed.
pub fn subject(encoded: &str) -> (Vec<String>, Vec<String>) {
    let der = request_der(decoded(encoded).as_bytes());
    let Ok((_, request)) = X509CertificationRequest::from_der(&der) else {
        return Default::default();
    };
    let subject = &request.certification_request_info.subject;
    let text =
        |name: &x509_parser::x509::AttributeTypeAndValue<'_>| name.as_str().ok().map(str::to_owned);
    (
        subject.iter_common_name().filter_map(text).collect(),
        subject.iter_organization().filter_map(text).collect(),
    )
}

/// Decodes base64-encoded PEM into text. Invalid base64 gives an empty string. Bytes that are not UTF-8 become
/// replacement characters, which are invalid inside a PEM block.
fn decoded(encoded: &str) -> String {
    let bytes = STANDARD.decode(encoded).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}
