//! ML-DSA (FIPS 204) keys and signatures in PKCS#10 requests, which the x509-parser crate does not verify.

use aws_lc_rs::signature::{self, PqdsaVerificationAlgorithm, UnparsedPublicKey};
use x509_parser::prelude::{SubjectPublicKeyInfo, X509CertificationRequest};

/// Whether `key` is an ML-DSA public key.
pub(super) fn is_key(key: &SubjectPublicKeyInfo<'_>) -> bool {
    algorithm_of(key).is_some()
}

/// Whether `request` has an ML-DSA key and a valid signature made with that key.
pub(super) fn is_signed(request: &X509CertificationRequest<'_>) -> bool {
    let info = &request.certification_request_info;
    let key = &info.subject_pki;
    let Some(algorithm) = algorithm_of(key) else {
        return false;
    };
    // One object identifier names both the type of an ML-DSA key and the algorithm of its signatures.
    request.signature_algorithm.algorithm == key.algorithm.algorithm
        && UnparsedPublicKey::new(algorithm, &key.subject_public_key.data)
            .verify(info.raw, &request.signature_value.data)
            .is_ok()
}

fn algorithm_of(key: &SubjectPublicKeyInfo<'_>) -> Option<&'static PqdsaVerificationAlgorithm> {
    match key.algorithm.algorithm.to_id_string().as_str() {
        "2.16.840.1.101.3.4.3.17" => Some(&signature::ML_DSA_44),
        "2.16.840.1.101.3.4.3.18" => Some(&signature::ML_DSA_65),
        "2.16.840.1.101.3.4.3.19" => Some(&signature::ML_DSA_87),
        _ => None,
    }
}
